//! Prevents masks from being written back over real values.
//!
//! Forms and ORMs write all columns of a record. A user who was shown `***`, edits another field
//! and saves would overwrite the real value with `***`. So an assigned value that equals the mask
//! of the current value leaves the column unchanged. A new row that consists of masks is refused if
//! the table holds real values (docs/concepts/masking.md).
//!
//! PostgreSQL compares each value, row by row, with the expression that masks the column. This
//! reveals nothing new, because the client has already seen the mask. A constant mask must not name
//! its column, so [`omission`] leaves it out, and the statement fails if one remains. A value that may differ between evaluations (a call, a subquery) is
//! evaluated once, in its own subquery.

mod documents;
mod inserts;
mod numbers;
pub(crate) mod omission;

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::mask::ColumnMask;
use writ_model::{Catalog, Column, MaskKind, Relation, StatementFacts, StatementKind};

use crate::analyzer::{MaskRewriter, NameResolver};
use crate::mask_sql::mask::{self, quote_ident};
use crate::mask_sql::mask_expressions;
use crate::mask_sql::write_back::MaskWriteBack;
use crate::masking::client_values::{self, fill_placeholders, placeholder_number};
use crate::masking::self_assignment::{coalesced_value, is_target_column};
use crate::names::scope::{ColumnLookup, RangeEntry, RangeSource};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Visitor, visit_node_children};

/// The text in PostgreSQL's invalid-value error when it rejects a new row that consists of masks.
pub const MASK_INSERT_ERROR: &str = "writ: masks would be stored as data";
/// The text in PostgreSQL's invalid-value error when it rejects a mask that the edge could not omit.
pub const MASK_OVERWRITE_ERROR: &str = "writ: a mask would overwrite a real value";
/// The text in PostgreSQL's invalid-value error when it rejects a changed copy of a masked document.
pub const DOCUMENT_OVERWRITE_ERROR: &str = "writ: a masked copy would overwrite a real document";
/// The alias of the subquery that supplies the values to compare.
const NEW_VALUES_ALIAS: &str = "writ_given";

/// The place where an assigned value can be evaluated for the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvaluationSite {
    /// Anywhere, because every evaluation gives the same result.
    Anywhere,
    /// Once, in its own subquery.
    Once,
    /// In the subquery of `(a, b) = (SELECT …)`, as the column with this number.
    InRow(i32),
}

/// One assignment to a masked column.
struct MaskedAssignment<'m> {
    index: usize,
    column: Column,
    mask: &'m ColumnMask,
    site: EvaluationSite,
    relation: &'m Relation,
    /// True if the client wrote `COALESCE(value, column)`.
    keeps_on_null: bool,
}

impl MaskedAssignment<'_> {
    /// Returns the SQL for this assignment's value, number `n`, inside the assignment `from`.
    /// Returns `None` if it is not available there.
    fn value_sql(&self, n: usize, from: &MaskedAssignment<'_>) -> Option<String> {
        let own = self.index == from.index;
        match (self.site, from.site) {
            (EvaluationSite::Anywhere, _) => Some(format!("${}", placeholder_number(n))),
            (EvaluationSite::Once, _) => own.then(|| format!("{NEW_VALUES_ALIAS}.c1")),
            (EvaluationSite::InRow(column), EvaluationSite::InRow(other)) => {
                let first = |at: usize, column: i32| {
                    i64::try_from(at).ok().map(|at| at - i64::from(column))
                };
                (first(self.index, column) == first(from.index, other))
                    .then(|| format!("{NEW_VALUES_ALIAS}.c{column}"))
            }
            (EvaluationSite::InRow(_), _) => None,
        }
    }

    /// Casts a value to the column's type.
    fn cast_to_column_type(&self, value: &str) -> String {
        format!("({value})::{}", strip_type_modifier(&self.column.type_name))
    }

    /// Returns a condition that is true if `value` equals the mask of the column in the row
    /// `alias`.
    fn equals_mask_sql(&self, value: &str, alias: &str) -> String {
        let typed = self.cast_to_column_type(value);
        if is_user_defined_type(&self.column.type_name) {
            // The mask is NULL, which a domain may reject. The dead branch gives a parameter its
            // type.
            return format!("(CASE WHEN false THEN {typed} IS NULL ELSE {value} IS NULL END)");
        }
        let name = format!("{}.{}", quote_ident(alias), quote_ident(&self.column.name));
        let shown = mask::mask_sql(self.relation, &self.column, self.mask, &name);
        let as_text = comparison_cast(&self.column.type_name);
        format!("(({typed}){as_text} IS NOT DISTINCT FROM ({shown}){as_text})")
    }

    fn could_mask_be_real_value(&self) -> bool {
        match self.mask.kind {
            MaskKind::Null | MaskKind::Bucket(_) => true,
            MaskKind::Redact => mask_expressions::redacted_text(&self.column, self.mask)
                .is_none_or(|text| mask_expressions::could_be_real_value(&text)),
            _ => false,
        }
    }

    /// Returns true if `value` is a string literal that differs from the mask.
    fn differs_from_mask(&self, value: &Node) -> bool {
        let is_text =
            mask_expressions::is_text(&self.column.type_name) && self.mask.kind == MaskKind::Redact;
        if !is_text {
            return false;
        }

        constant_text(value).is_some_and(|given| {
            mask_expressions::redacted_text(&self.column, self.mask).as_deref()
                != Some(mask_expressions::trim_padding(&given))
        })
    }

    fn as_possible_write_back(&self, value: &Node) -> Option<MaskWriteBack> {
        let mask = match self.mask.kind {
            MaskKind::Redact => mask_expressions::redacted_text(&self.column, self.mask),
            _ => None,
        };
        let parameter = match strip_casts(value) {
            Some(NodeEnum::ParamRef(parameter)) => Some(u32::try_from(parameter.number).ok()?),
            Some(NodeEnum::AConst(_))
                if mask.is_some() && mask.as_deref() == constant_text(value).as_deref() =>
            {
                None
            }
            _ => return None,
        };
        let column = self.column.name.clone();
        let is_ordinary_value = self.could_mask_be_real_value();
        Some(MaskWriteBack { column, parameter, mask, is_ordinary_value, omission: None })
    }
}

/// Strips the casts from a value.
fn strip_casts(value: &Node) -> Option<&NodeEnum> {
    match value.node.as_ref()? {
        NodeEnum::TypeCast(cast) => strip_casts(cast.arg.as_deref()?),
        other => Some(other),
    }
}

/// The text of a constant.
fn constant_text(value: &Node) -> Option<String> {
    use pb::a_const::Val;
    let Some(NodeEnum::AConst(constant)) = strip_casts(value) else { return None };
    match constant.val.as_ref()? {
        Val::Sval(text) => Some(text.sval.clone()),
        Val::Ival(number) => Some(number.ival.to_string()),
        Val::Fval(number) => Some(number.fval.clone()),
        Val::Boolval(yes) => Some(yes.boolval.to_string()),
        Val::Bsval(_) => None,
    }
}

/// Strips the modifier from a type name. A cast would silently truncate a value that the assignment
/// rejects.
fn strip_type_modifier(type_name: &str) -> String {
    if let Some(element) = type_name.strip_suffix("[]") {
        return format!("{}[]", strip_type_modifier(element));
    }
    mask_expressions::qualified_type(match mask_expressions::split_type_and_length(type_name).0 {
        "character" => "bpchar",
        // Keep the extension's schema.
        "citext" => type_name,
        // Without its length it would be one bit.
        "bit" => type_name,
        base => base,
    })
}

/// Returns true for a user-defined type that is not an array. Its values are masked as NULL.
fn is_user_defined_type(type_name: &str) -> bool {
    type_name.contains('.') && !type_name.ends_with("[]") && !mask_expressions::is_text(type_name)
}

/// Returns the cast, if any, that lets values of a type be compared with built-in equality.
fn comparison_cast(type_name: &str) -> &'static str {
    let base = mask_expressions::split_type_and_length(type_name.trim_end_matches("[]")).0;
    let has_equality =
        !type_name.contains('.') && !matches!(base, "json" | "xml" | "point" | "citext");
    if has_equality { "" } else { "::pg_catalog.text" }
}

/// A visitor that collects the column references of an expression.
#[derive(Default)]
struct ColumnRefCollector(Vec<Vec<String>>);

impl Visitor for ColumnRefCollector {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(column)) => self.0.push(parse::strings(&column.fields)),
            // A subquery has its own scope.
            None | Some(NodeEnum::SelectStmt(_)) => {}
            Some(inner) => drop(visit_node_children(inner, self)),
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, _: &mut pb::SelectStmt) {}
}

/// Returns true if a statement inserts or updates masked columns.
pub(crate) fn writes_masked_columns(
    masks: &writ_model::ColumnMasks,
    facts: &StatementFacts,
) -> bool {
    use StatementKind as K;
    let writes = [K::Insert, K::Update, K::Merge].iter().any(|kind| facts.kinds.contains(kind));
    writes
        && facts.writes.iter().any(|write| {
            let masked = masks.masks_of_relation(&write.schema, &write.name);
            masked
                .is_some_and(|columns| columns.keys().any(|column| write.columns.contains(column)))
        })
}

impl MaskRewriter<'_> {
    /// Rewrites a SET list so that a masked column keeps its value if its mask is written back. For
    /// a constant mask, such a statement fails instead.
    fn guard_set_list_write_back(
        &mut self,
        targets: &mut [Node],
        relation: &Relation,
        entry: &RangeEntry,
        masked: &BTreeMap<String, ColumnMask>,
        resolver: &NameResolver<'_>,
    ) {
        self.refuse_copied_masks(targets, relation, resolver);
        if masked.is_empty() {
            return;
        }

        self.guard_document_keys(targets, relation, &entry.alias, masked);
        let assignments = masked_assignments(targets, relation, entry, masked);
        let extent = SetListExtent::from_set_list(resolver.catalog, targets, relation);
        self.guard_masked_assignments(targets, &assignments, &entry.alias, extent);
    }

    /// Protects masked columns from a write-back, in which a client saves the mask that it was
    /// shown, such as `***`, over the real value.
    ///
    /// The value of each of the `assignments` in the SET list `targets` is replaced with a guard:
    /// an SQL expression that keeps the old value, or fails, if the new value equals the mask.
    /// `alias` names the updated row, and `extent` says how much of that row the SET list assigns.
    fn guard_masked_assignments(
        &mut self,
        targets: &mut [Node],
        assignments: &[MaskedAssignment<'_>],
        alias: &str,
        extent: SetListExtent,
    ) {
        // The guards refer to the client's values through placeholders, numbered by assignment.
        let mut owned_values = Vec::new();
        for assignment in assignments {
            owned_values.extend(assigned_value_at(targets, assignment.index));
        }
        let values: Vec<&Node> = owned_values.iter().collect();

        // The columns of `(a, b) = (SELECT …)` share one subquery, so their guards are collected
        // and applied together after the loop. The keys are the position of `a` in the SET list,
        // and then the column's number within the parentheses.
        let mut row_guards: BTreeMap<usize, BTreeMap<i32, String>> = BTreeMap::new();
        for (number, assignment) in assignments.iter().enumerate() {
            let Some(guard) = guarded_value_sql(assignments, number, alias, extent) else {
                continue;
            };
            // A guard mentions the value several times. `site` says whether that is safe, or the
            // value must be evaluated only once.
            match assignment.site {
                EvaluationSite::Anywhere => {
                    self.replace_assigned_value(targets, assignment.index, &guard, &values)
                }
                EvaluationSite::Once => {
                    let subquery = Self::evaluate_once_sql(assignment, number, &guard);
                    self.replace_assigned_value(targets, assignment.index, &subquery, &values);
                }
                EvaluationSite::InRow(column) => {
                    // Column numbers start at 1.
                    let column_number = usize::try_from(column).unwrap_or_default();
                    let first_target = (assignment.index + 1).saturating_sub(column_number);
                    row_guards.entry(first_target).or_default().insert(column, guard);
                }
            }
            if let Some(value) = values.get(number) {
                self.report_possible_write_back(assignment, value, extent);
            }
        }

        for (first_target, guards) in row_guards {
            self.guard_multi_column_assignment(targets, first_target, &guards, &values);
        }
    }

    /// Wraps `guard` in a subquery that evaluates the value of assignment `number` only once.
    fn evaluate_once_sql(assignment: &MaskedAssignment<'_>, number: usize, guard: &str) -> String {
        let placeholder = format!("${}", placeholder_number(number));
        let value = assignment.cast_to_column_type(&placeholder);
        // OFFSET 0 keeps the planner from inlining the value into each of its uses.
        format!("(SELECT {guard} FROM (SELECT {value} AS c1 OFFSET 0) AS {NEW_VALUES_ALIAS})")
    }

    /// Reports `value` if it may be the column's mask. Constant masks are reported by `omission`.
    fn report_possible_write_back(
        &mut self,
        assignment: &MaskedAssignment<'_>,
        value: &Node,
        extent: SetListExtent,
    ) {
        if mask_expressions::is_constant(assignment.mask) {
            return;
        }
        let Some(mut write_back) = assignment.as_possible_write_back(value) else { return };

        // When a whole row is saved, even an ordinary value such as 0 counts as a mask.
        if extent == SetListExtent::WholeRow {
            write_back.is_ordinary_value = false;
        }
        self.write_backs.push(write_back);
    }

    /// Adds the comparisons to a multi-column assignment from a subquery, which starts at target
    /// `first`.
    fn guard_multi_column_assignment(
        &mut self,
        targets: &mut [Node],
        first: usize,
        texts: &BTreeMap<i32, String>,
        values: &[&Node],
    ) {
        let guarded =
            targets.get(first).and_then(|target| guarded_row_source(target, texts, values));
        let Some((source, column_count)) = guarded else {
            self.refuse_rewrite("cannot check the values that are assigned to masked columns");
            return;
        };

        self.is_changed = true;
        for target in targets.iter_mut().skip(first).take(column_count) {
            if let Some(part) = client_values::multi_assignment_mut(target) {
                part.source = Some(Box::new(source.clone()));
            }
        }
    }

    fn replace_assigned_value(
        &mut self,
        targets: &mut [Node],
        at: usize,
        text: &str,
        values: &[&Node],
    ) {
        let Some(expression) = fill_placeholders(text, values) else {
            return self
                .refuse_rewrite("cannot check the value that is assigned to a masked column");
        };
        self.is_changed = true;
        if let Some(NodeEnum::ResTarget(target)) = targets.get_mut(at).and_then(|t| t.node.as_mut())
        {
            target.val = Some(Box::new(expression));
        }
    }

    /// Refuses assignments from masked columns of other relations, which would overwrite every row
    /// with masks.
    fn refuse_copied_masks(
        &mut self,
        targets: &[Node],
        relation: &Relation,
        resolver: &NameResolver<'_>,
    ) {
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = &target.node else { continue };
            let Some(value) = target.val.as_deref() else { continue };
            if let Some(source) = self.find_copied_mask(value, resolver) {
                self.refuse_rewrite(format!(
                    "{}.{} would be overwritten with masks, because {source} is masked for you",
                    relation.name, target.name
                ));
                return;
            }
        }
    }

    /// Detects an assignment such as `UPDATE t SET a = s.ssn FROM s`, which would store masks
    /// because the user sees `s.ssn` only masked.
    ///
    /// Returns the first masked column, as `relation.column`, that the assigned `value` may read
    /// from a FROM item (entry) other than the written table.
    fn find_copied_mask(&self, value: &Node, resolver: &NameResolver<'_>) -> Option<String> {
        let masks = self.masks?;
        let level = resolver.levels.last()?;
        // Collect the column references in `value`, each as its dot-separated parts. The visitor
        // needs a mutable tree, so it gets a copy.
        let mut references = ColumnRefCollector::default();
        references.node(&mut value.clone());

        for fields in references.0 {
            let (qualifier, column) = match fields.as_slice() {
                [column] => (None, column),
                [.., table, column] => (Some(table), column),
                [] => continue,
            };
            for entry in &level.entries {
                // An unqualified name may refer to any entry.
                let may_be_meant = qualifier.is_none_or(|table| entry.alias == *table);
                if entry.target || !may_be_meant {
                    continue;
                }
                if let Some(source) = masked_column_name(resolver.catalog, masks, entry, column) {
                    return Some(source);
                }
            }
        }
        None
    }
}

/// How much of a row a SET list assigns. This decides whether an ordinary value such as 0 is a mask.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetListExtent {
    /// One of several columns. The client means the value.
    OneColumn,
    /// Some columns, or a table's only column beside its key. The client's intent is unknown.
    Ambiguous,
    /// Several columns, which are all but the generated ones and the primary key.
    WholeRow,
}

impl SetListExtent {
    fn from_set_list(catalog: &Catalog, targets: &[Node], relation: &Relation) -> Self {
        let assigned = crate::syntax_tree::nodes::assigned_columns(targets);
        let mut keys = catalog.constraints(relation.oid);
        let key =
            keys.find(|it| it.kind == writ_model::implicit_code::RelationConstraintKind::Primary);
        let is_covered = |it: &Column| {
            it.generated
                || assigned.contains(&it.name)
                || key.is_some_and(|key| key.columns.contains(&it.number))
        };

        match (assigned.len() > 1, relation.columns.iter().all(is_covered)) {
            (true, true) => Self::WholeRow,
            (false, false) => Self::OneColumn,
            // A subquery is the way to store such a value on purpose.
            (false, true)
                if assigned_value_at(targets, 0)
                    .is_some_and(|it| matches!(it.node, Some(NodeEnum::SubLink(_)))) =>
            {
                Self::OneColumn
            }
            (true, false) | (false, true) => Self::Ambiguous,
        }
    }
}

fn assigned_value_at(targets: &[Node], at: usize) -> Option<Node> {
    match &targets.get(at)?.node {
        Some(NodeEnum::ResTarget(target)) => target.val.as_deref().cloned(),
        _ => None,
    }
}

/// Returns the assignments in the SET list `targets` that may store a column's mask, such as `***`,
/// over its real value. The caller wraps each in a guard, an expression that compares the value
/// with the mask. `entry` is the FROM item of the written `relation`.
///
/// As a side effect, `COALESCE(value, column)` is replaced with `value` in `targets`.
fn masked_assignments<'m>(
    targets: &mut [Node],
    relation: &'m Relation,
    entry: &RangeEntry,
    masked: &'m BTreeMap<String, ColumnMask>,
) -> Vec<MaskedAssignment<'m>> {
    let mut assignments = Vec::new();
    for (index, target) in targets.iter_mut().enumerate() {
        let Some(NodeEnum::ResTarget(target)) = target.node.as_mut() else { continue };
        let Some(mask) = masked.get(&target.name) else { continue };
        let Some(column) = relation.column(&target.name).cloned() else { continue };
        let assigns_part_of_column = !target.indirection.is_empty();
        if assigns_part_of_column {
            continue;
        }
        let Some(value) = target.val.as_deref_mut() else { continue };

        // The guard takes over the work of COALESCE: it keeps the column if the value is NULL.
        let coalesced = coalesced_value(value, &column.name, entry).cloned();
        let keeps_on_null = coalesced.is_some();
        if let Some(given) = coalesced {
            *value = given;
        }

        // DEFAULT and `SET name = name` store nothing that the client was shown.
        let is_default = matches!(value.node, Some(NodeEnum::SetToDefault(_)));
        if is_default || is_target_column(value, &column.name, entry) {
            continue;
        }

        // The guard uses the value more than once, so decide where it can be evaluated.
        let site = if let Some(NodeEnum::MultiAssignRef(part)) = &value.node {
            EvaluationSite::InRow(part.colno)
        } else if client_values::is_safe_to_evaluate_twice(value) {
            EvaluationSite::Anywhere
        } else if client_values::contains_input_value(value) {
            EvaluationSite::Once
        } else {
            // A value without inputs, such as `now()`, cannot be a mask that the client was shown.
            continue;
        };

        let assignment = MaskedAssignment { index, column, mask, site, relation, keeps_on_null };
        // A literal that visibly differs from the mask needs no guard.
        if !assignment.differs_from_mask(value) {
            assignments.push(assignment);
        }
    }
    assignments
}

/// Returns the real name of `column` of `entry`, as `relation.column`, if that column is masked.
fn masked_column_name(
    catalog: &Catalog,
    masks: &writ_model::ColumnMasks,
    entry: &RangeEntry,
    column: &str,
) -> Option<String> {
    let RangeSource::Relation { schema, name, only, .. } = &entry.source else { return None };
    let ColumnLookup::Column(real_name) = entry.look_up_column(column) else { return None };
    let source = catalog.relation(schema, name)?;
    let masked = mask::effective_column_masks(catalog, masks, source, *only);
    masked.contains_key(&real_name).then(|| format!("{name}.{real_name}"))
}

/// The maximum number of other columns that are checked to decide whether an ordinary value is a
/// mask. Without a limit, the SQL would grow quadratically for wide records.
const COMPARED_COLUMNS_MAX: usize = 8;

/// Returns the expression that replaces value `n`, or `None` if the value is always taken as intended.
fn guarded_value_sql(
    backs: &[MaskedAssignment<'_>],
    n: usize,
    alias: &str,
    extent: SetListExtent,
) -> Option<String> {
    let back = backs.get(n)?;
    let guard = write_back_guard_sql(backs, n, alias, extent);
    if !back.keeps_on_null {
        return guard;
    }

    let value = back.cast_to_column_type(&back.value_sql(n, back)?);
    let name = format!("{}.{}", quote_ident(alias), quote_ident(&back.column.name));
    let otherwise = guard.as_ref().unwrap_or(&value);
    Some(format!("CASE WHEN {value} IS NULL THEN {name} ELSE {otherwise} END"))
}

/// Returns the SQL that replaces the value of `assignments[number]` to prevent a write-back, in
/// which a client saves the mask that it was shown over the real value. Returns `None` if the value
/// needs no check. `alias` names the updated row.
///
/// A mask such as `***` is never real data, but a mask such as 0 or NULL may be. In that case
/// `extent`, which says how much of the row the statement assigns, suggests the client's intent.
fn write_back_guard_sql(
    assignments: &[MaskedAssignment<'_>],
    number: usize,
    alias: &str,
    extent: SetListExtent,
) -> Option<String> {
    let assignment = assignments.get(number)?;
    let uncast_value = assignment.value_sql(number, assignment)?;
    let equals_mask = assignment.equals_mask_sql(&uncast_value, alias);
    let value = assignment.cast_to_column_type(&uncast_value);

    // A client that sets just one column to a value such as 0 means that value.
    let mask_may_be_real_data = assignment.could_mask_be_real_value();
    if mask_may_be_real_data && extent == SetListExtent::OneColumn {
        return None;
    }

    if mask_expressions::is_json(&assignment.column.type_name) && !mask_may_be_real_data {
        return Some(documents::guard_sql(assignment, &value, alias));
    }

    // Keeping the old value would read the column, and SQL for a constant mask must never do that.
    // So the statement fails instead.
    if mask_expressions::is_constant(assignment.mask) {
        return Some(raise_if_sql(&equals_mask, MASK_OVERWRITE_ERROR, &value));
    }

    // The value is a write-back if the mask cannot be real data, or if the client saves the whole
    // row. The column then keeps its old value.
    let column = format!("{}.{}", quote_ident(alias), quote_ident(&assignment.column.name));
    if !mask_may_be_real_data || extent == SetListExtent::WholeRow {
        return Some(format!("CASE WHEN {equals_mask} THEN {column} ELSE {value} END"));
    }

    // Otherwise the intent is unknown. The column keeps its value if another column gets its mask
    // too, and the statement fails if none does.
    let mut evidence = other_mask_tests(assignments, number, assignment, alias);
    // If both the value and the mask are NULL, the column keeps its value without an error.
    evidence.push(format!("{value} IS NULL"));

    let has_evidence = evidence.join(" OR ");
    let checked = raise_if_sql(&equals_mask, MASK_OVERWRITE_ERROR, &value);
    Some(format!("CASE WHEN {equals_mask} AND ({has_evidence}) THEN {column} ELSE {checked} END"))
}

/// Returns conditions that test whether the assignments other than `guarded`, which has the index
/// `number`, write their masks back.
fn other_mask_tests(
    assignments: &[MaskedAssignment<'_>],
    number: usize,
    guarded: &MaskedAssignment<'_>,
    alias: &str,
) -> Vec<String> {
    let mut others: Vec<_> =
        assignments.iter().enumerate().filter(|(index, _)| *index != number).collect();
    // A mask that is not an ordinary value is the strongest evidence.
    others.sort_by_key(|(_, other)| other.could_mask_be_real_value());

    let mut tests = Vec::new();
    for (index, other) in others.into_iter().take(COMPARED_COLUMNS_MAX) {
        if let Some(other_value) = other.value_sql(index, guarded) {
            tests.push(other.equals_mask_sql(&other_value, alias));
        }
    }
    tests
}

/// Returns an expression that raises an error with `marker` if `condition` holds, and is `value` otherwise.
fn raise_if_sql(condition: &str, marker: &str, value: &str) -> String {
    // Not a constant: that would fail before anything is compared.
    let fails = format!(
        "(({} OPERATOR(pg_catalog.||) pg_catalog.left(pg_catalog.random()::pg_catalog.text, 0))::pg_catalog.int4 IS NULL)",
        mask_expressions::quote_literal(marker)
    );
    format!(
        "CASE WHEN CASE WHEN {condition} THEN {fails} ELSE false END THEN NULL ELSE {value} END"
    )
}

/// Adds guards to `SET (a, b) = (SELECT …)`, of which `target` is the first column. A guard is an
/// SQL expression that keeps a mask from being stored over a real value. `guards` holds them by
/// column number, and `values` fill their `$n` placeholders.
///
/// Returns the new right side, `(SELECT guard1, guard2 FROM (SELECT …) AS alias (c1, c2))`, and its
/// column count. Returns `None` if it cannot be built.
fn guarded_row_source(
    target: &Node,
    guards: &BTreeMap<i32, String>,
    values: &[&Node],
) -> Option<(Node, usize)> {
    let assignment = client_values::multi_assignment(target)?;

    // The subquery's columns are named c1, c2 and so on. A column without a guard is passed on.
    let mut names = Vec::new();
    let mut outputs = Vec::new();
    for number in 1..=assignment.ncolumns {
        let name = format!("c{number}");
        let output = match guards.get(&number) {
            Some(guard) => guard.clone(),
            None => format!("{NEW_VALUES_ALIAS}.{name}"),
        };
        outputs.push(output);
        names.push(name);
    }

    // The wrapper is parsed with an empty subquery, which is then replaced by the client's.
    let wrapper_sql = format!(
        "(SELECT {} FROM (SELECT) AS {NEW_VALUES_ALIAS} ({}))",
        outputs.join(", "),
        names.join(", ")
    );
    let mut wrapper = fill_placeholders(&wrapper_sql, values)?;
    let subquery = assignment.source.as_deref()?;
    client_values::replace_from_clause_subquery(&mut wrapper, subquery)?;

    let column_count = usize::try_from(assignment.ncolumns).ok()?;
    Some((wrapper, column_count))
}
