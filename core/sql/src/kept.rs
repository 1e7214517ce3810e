//! Masks that come back. Who was shown `***`, changes another field and saves the record writes `***` over what is there: forms
//! and mappers write all columns. So a value that is the mask of what it would replace leaves that as it is, and a new row made
//! of masks is refused where the table holds real values (docs/masking.md).
//!
//! The server compares, row by row, with the expression that the value was shown by: whatever way the value comes, and whatever
//! the kind of mask. That tells nothing new, since it is what was shown. What may be another value when it is looked at again
//! (a call, a subquery) is worked out once, in a subquery of its own.

mod new;

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{Column, MaskKind, Relation, StatementFacts, StatementKind};

use crate::children::{Visitor, descend};
use crate::given::{self, filled, place};
use crate::kinds;
use crate::mask::{self, quoted};
use crate::parse;
use crate::scope::{Entry, Hit, Source};
use crate::walk::Walk;

/// What the server says where it refuses a new row made of masks: part of an error about a value.
pub const MASKS_AS_DATA: &str = "writ: masks would be stored as data";
/// The subquery that gives values to look at.
const GIVEN: &str = "writ_given";

/// A value that may be a mask which came back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WrittenBack {
    /// The column.
    pub column: String,
    /// The parameter that gives the value; `None`: the text does, and it is the mask.
    pub parameter: Option<u32>,
    /// The mask as text; `None`: it differs from row to row.
    pub mask: Option<String>,
    /// Whether the mask is a value that people write, such as 0: alone it is meant.
    pub ordinary: bool,
}

/// Where the value of an assignment can be looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Seen {
    /// Wherever one likes: it is the same each time.
    Anywhere,
    /// In a subquery of its own.
    Once,
    /// In the subquery that gives this column, by its number, and others: `(a, b) = (SELECT …)`.
    InRow(i32),
}

/// One assignment to a masked column.
struct Back<'m> {
    at: usize,
    column: Column,
    mask: &'m ColumnMask,
    seen: Seen,
}

impl Back<'_> {
    /// Value `n`, where `from` is assigned; `None`: it is not to be had there.
    fn given(&self, n: usize, from: &Back<'_>) -> Option<String> {
        let own = self.at == from.at;
        match (self.seen, from.seen) {
            (Seen::Anywhere, _) => Some(format!("${}", place(n))),
            (Seen::Once, _) => own.then(|| format!("{GIVEN}.c1")),
            (Seen::InRow(column), Seen::InRow(other)) => {
                let first = |at: usize, column: i32| {
                    i64::try_from(at).ok().map(|at| at - i64::from(column))
                };
                (first(self.at, column) == first(from.at, other))
                    .then(|| format!("{GIVEN}.c{column}"))
            }
            (Seen::InRow(_), _) => None,
        }
    }

    /// A value as one of the column's type.
    fn typed(&self, value: &str) -> String {
        format!("({value})::{}", unbounded(&self.column.type_name))
    }

    /// Whether a value is what is shown of the column in the row called `alias`.
    fn comparison(&self, value: &str, alias: &str) -> String {
        let typed = self.typed(value);
        if is_of_users(&self.column.type_name) {
            // NULL is shown, which is no value of every domain. The branch that is never taken gives a parameter its type.
            return format!("(CASE WHEN false THEN {typed} IS NULL ELSE {value} IS NULL END)");
        }
        let name = format!("{}.{}", quoted(alias), quoted(&self.column.name));
        let shown = kinds::value(&self.column, self.mask, &name);
        let as_text = as_text(&self.column.type_name);
        format!("(({typed}){as_text} IS NOT DISTINCT FROM ({shown}){as_text})")
    }

    fn is_ordinary(&self) -> bool {
        match self.mask.kind {
            MaskKind::Null | MaskKind::Bucket(_) => true,
            MaskKind::Redact => match kinds::redacted(&self.column, self.mask) {
                Some(text) => {
                    matches!(
                        text.as_str(),
                        "" | "0" | "false" | "00:00:00" | "00:00:00+00" | "(0,0)"
                    )
                }
                None => true,
            },
            _ => false,
        }
    }

    /// Whether the text itself gives another text than the mask.
    fn surely_differs(&self, value: &Node) -> bool {
        let is_text = kinds::is_text(&self.column.type_name) && self.mask.kind == MaskKind::Redact;
        let given = given_text(value).filter(|_| is_text);
        given.is_some_and(|given| kinds::redacted(&self.column, self.mask) != Some(given))
    }

    fn written(&self, value: &Node) -> Option<WrittenBack> {
        let mask = match self.mask.kind {
            MaskKind::Redact => kinds::redacted(&self.column, self.mask),
            _ => None,
        };
        let parameter = match inner(value) {
            Some(NodeEnum::ParamRef(parameter)) => Some(u32::try_from(parameter.number).ok()?),
            Some(NodeEnum::AConst(_))
                if mask.is_some() && mask.as_deref() == given_text(value).as_deref() =>
            {
                None
            }
            _ => return None,
        };
        let (column, ordinary) = (self.column.name.clone(), self.is_ordinary());
        Some(WrittenBack { column, parameter, mask, ordinary })
    }
}

/// A value without its casts.
fn inner(value: &Node) -> Option<&NodeEnum> {
    match value.node.as_ref()? {
        NodeEnum::TypeCast(cast) => inner(cast.arg.as_deref()?),
        other => Some(other),
    }
}

/// The text of a constant.
fn given_text(value: &Node) -> Option<String> {
    use pb::a_const::Val;
    let Some(NodeEnum::AConst(constant)) = inner(value) else { return None };
    match constant.val.as_ref()? {
        Val::Sval(text) => Some(text.sval.clone()),
        Val::Ival(number) => Some(number.ival.to_string()),
        Val::Fval(number) => Some(number.fval.clone()),
        Val::Boolval(yes) => Some(yes.boolval.to_string()),
        Val::Bsval(_) => None,
    }
}

/// A type without what bounds its values: a cast to that would cut them, where an assignment fails.
fn unbounded(type_name: &str) -> String {
    if let Some(element) = type_name.strip_suffix("[]") {
        return format!("{}[]", unbounded(element));
    }
    match kinds::split_type(type_name).0 {
        "character" => "bpchar".to_owned(),
        // In the schema that it is in.
        "citext" => type_name.to_owned(),
        // Without its length it would be one bit.
        "bit" => type_name.to_owned(),
        base => base.to_owned(),
    }
}

/// Whether a type is one that users made, and no array: of its values NULL is shown.
fn is_of_users(type_name: &str) -> bool {
    type_name.contains('.') && !type_name.ends_with("[]") && !kinds::is_text(type_name)
}

/// The cast under which values of a type are compared by the server's own equality.
fn as_text(type_name: &str) -> &'static str {
    let base = kinds::split_type(type_name.trim_end_matches("[]")).0;
    let has_equality =
        !type_name.contains('.') && !matches!(base, "json" | "xml" | "point" | "citext");
    if has_equality { "" } else { "::pg_catalog.text" }
}

/// The columns that an expression names.
#[derive(Default)]
struct Named(Vec<Vec<String>>);

impl Visitor for Named {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(column)) => self.0.push(parse::strings(&column.fields)),
            // Its names are its own.
            None | Some(NodeEnum::SelectStmt(_)) => {}
            Some(inner) => drop(descend(inner, self)),
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, _: &mut pb::SelectStmt) {}
}

/// Whether a text writes masked columns of rows that are there, or makes rows of such a table.
pub(crate) fn may_come_back(masks: &writ_model::ColumnMasks, facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let writes = [K::Insert, K::Update, K::Merge].iter().any(|kind| facts.kinds.contains(kind));
    writes
        && facts.writes.iter().any(|write| {
            let masked = masks.relation(&write.schema, &write.name);
            masked
                .is_some_and(|columns| columns.keys().any(|column| write.columns.contains(column)))
        })
}

impl Walk<'_> {
    /// SET of rows that are there: what is masked stays where its mask comes back.
    pub(crate) fn keep_masked(
        &mut self,
        targets: &mut [Node],
        relation: Option<&Relation>,
        entry: &Entry,
    ) {
        let Some(relation) = relation else { return };
        self.refuse_masks_of_others(targets, relation);
        let masked = self.masks_of_target(relation);
        if masked.is_empty() {
            return;
        }
        let backs = backs(targets, relation, &masked);
        let values: Vec<Node> =
            backs.iter().filter_map(|back| value_at(targets, back.at)).collect();
        let values: Vec<&Node> = values.iter().collect();
        let mut rows: BTreeMap<usize, BTreeMap<i32, String>> = BTreeMap::new();
        for (n, back) in backs.iter().enumerate() {
            let Some(text) = kept(&backs, n, &entry.alias) else { continue };
            match back.seen {
                Seen::Anywhere => self.put(targets, back.at, &text, &values),
                Seen::Once => {
                    let value = back.typed(&format!("${}", place(n)));
                    let text =
                        format!("(SELECT {text} FROM (SELECT {value} AS c1 OFFSET 0) AS {GIVEN})");
                    self.put(targets, back.at, &text, &values);
                }
                Seen::InRow(column) => {
                    let before = usize::try_from(column).unwrap_or_default();
                    let first = (back.at + 1).saturating_sub(before);
                    rows.entry(first).or_default().insert(column, text);
                }
            }
            self.kept.extend(values.get(n).and_then(|value| back.written(value)));
        }
        for (first, texts) in rows {
            self.put_row(targets, first, &texts, &values);
        }
    }

    /// Looks at the columns of a subquery that gives several, from the target `first` on.
    fn put_row(
        &mut self,
        targets: &mut [Node],
        first: usize,
        texts: &BTreeMap<i32, String>,
        values: &[&Node],
    ) {
        let source = targets.get(first).and_then(given::row_at).and_then(|part| {
            let names: Vec<String> = (1..=part.ncolumns).map(|n| format!("c{n}")).collect();
            let list = (1..=part.ncolumns).zip(&names).map(|(n, name)| {
                texts.get(&n).cloned().unwrap_or_else(|| format!("{GIVEN}.{name}"))
            });
            let list: Vec<String> = list.collect();
            let text = format!(
                "(SELECT {} FROM (SELECT) AS {GIVEN} ({}))",
                list.join(", "),
                names.join(", ")
            );
            let mut looked_at = filled(&text, values)?;
            given::put_behind(&mut looked_at, part.source.as_deref()?)?;
            Some((looked_at, usize::try_from(part.ncolumns).ok()?))
        });
        let Some((source, count)) = source else { return self.refuse("values for masked columns") };
        self.is_changed = true;
        for target in targets.iter_mut().skip(first).take(count) {
            if let Some(part) = given::row_at_mut(target) {
                part.source = Some(Box::new(source.clone()));
            }
        }
    }

    fn put(&mut self, targets: &mut [Node], at: usize, text: &str, values: &[&Node]) {
        let Some(expression) = filled(text, values) else {
            return self.refuse("a value for a masked column");
        };
        self.is_changed = true;
        if let Some(NodeEnum::ResTarget(target)) = targets.get_mut(at).and_then(|t| t.node.as_mut())
        {
            target.val = Some(Box::new(expression));
        }
    }

    /// Values that are masked where they come from would be written over others, in every row.
    fn refuse_masks_of_others(&mut self, targets: &[Node], relation: &Relation) {
        let Some(masks) = self.masks else { return };
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = &target.node else { continue };
            let mut named = Named::default();
            if let Some(value) = target.val.as_deref() {
                named.node(&mut value.clone());
            }
            for fields in named.0 {
                let (table, column) = match fields.as_slice() {
                    [column] => (None, column),
                    [.., table, column] => (Some(table), column),
                    [] => continue,
                };
                let entries =
                    self.levels.last().map(|level| level.entries.clone()).unwrap_or_default();
                let others =
                    entries.iter().filter(|e| !e.target && table.is_none_or(|t| e.alias == *t));
                let hidden = others.filter_map(|entry| match (&entry.source, entry.hit(column)) {
                    (Source::Relation { schema, name, only, .. }, Hit::Column(real)) => {
                        let found = self.catalog.relation(schema, name)?;
                        mask::of(self.catalog, masks, found, *only)
                            .contains_key(&real)
                            .then(|| format!("{name}.{real}"))
                    }
                    _ => None,
                });
                if let Some(source) = hidden.into_iter().next() {
                    return self.refuse(format!(
                        "{}.{} would be overwritten with masks, because {source} is masked for you",
                        relation.name, target.name
                    ));
                }
            }
        }
    }
}

fn value_at(targets: &[Node], at: usize) -> Option<Node> {
    match &targets.get(at)?.node {
        Some(NodeEnum::ResTarget(target)) => target.val.as_deref().cloned(),
        _ => None,
    }
}

fn backs<'m>(
    targets: &[Node],
    relation: &Relation,
    masked: &'m BTreeMap<String, ColumnMask>,
) -> Vec<Back<'m>> {
    let back = |(at, target): (usize, &Node)| {
        let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
        let value = target.val.as_deref().filter(|_| target.indirection.is_empty())?;
        let seen = match &value.node {
            Some(NodeEnum::SetToDefault(_)) => return None,
            Some(NodeEnum::MultiAssignRef(part)) => Seen::InRow(part.colno),
            _ if given::is_steady(value) => Seen::Anywhere,
            // `now()` is nothing that anybody was shown.
            _ if !given::is_made_of_any(value) => return None,
            _ => Seen::Once,
        };
        let (column, mask) = (relation.column(&target.name)?.clone(), masked.get(&target.name)?);
        let back = Back { at, column, mask, seen };
        (!back.surely_differs(value)).then_some(back)
    };
    targets.iter().enumerate().filter_map(back).collect()
}

/// With so many others a value is compared that may be meant as it is: of a record with hundreds of columns each would be with each.
const OTHERS_MAX: usize = 8;

/// What takes the place of value `n`, where that is looked at; `None`: it is meant, whatever it is.
fn kept(backs: &[Back<'_>], n: usize, alias: &str) -> Option<String> {
    let back = backs.get(n)?;
    let seen = back.given(n, back)?;
    let own = back.comparison(&seen, alias);
    let condition = if back.is_ordinary() {
        let others = backs.iter().enumerate().filter(|(other, _)| *other != n);
        // A mask that is no ordinary value says most.
        let (ordinary, telling): (Vec<_>, Vec<_>) = others.partition(|(_, b)| b.is_ordinary());
        let others = telling.into_iter().chain(ordinary).take(OTHERS_MAX);
        let others =
            others.filter_map(|(n, other)| Some(other.comparison(&other.given(n, back)?, alias)));
        let others: Vec<String> = others.collect();
        if others.is_empty() {
            return None;
        }
        format!("{own} AND ({})", others.join(" OR "))
    } else {
        own
    };
    let name = format!("{}.{}", quoted(alias), quoted(&back.column.name));
    Some(format!("CASE WHEN {condition} THEN {name} ELSE {} END", back.typed(&seen)))
}
