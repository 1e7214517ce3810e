//! SQL text and a catalog snapshot in; statement facts and the masked rewrite out. Pure, total:
//! what cannot be known is `opaque` in the facts (E2), and a text with masked relations is rewritten
//! at the source (E3) or refused.
//!
//! A statement that stores what it reads (INSERT … SELECT, CREATE TABLE AS, UPDATE … FROM) stores the
//! masked values: what a principal cannot see it cannot copy.
//!
//! View definitions in the snapshot should name relations with their schema, as `pg_get_viewdef` does
//! in a session whose `search_path` is `pg_catalog`; a bare name is understood only if it is unique.

mod alter;
mod ascii;
mod behind;
mod below;
mod block;
mod bodies;
mod bounds;
mod calls;
mod change;
mod charset;
mod children;
mod columns;
mod compares;
mod compiled;
mod copies;
mod ddl;
mod define;
mod derived;
mod discard;
mod existing;
mod extent;
mod foreign;
mod function_call;
mod functions;
mod given;
mod grouping;
mod guard;
mod keeping;
mod kept;
mod kind_documents;
mod kind_keyed;
mod kind_values;
mod kinds;
mod labelled;
mod late;
mod limits;
mod lineage;
mod logged;
mod mask;
mod matching;
mod names;
mod offered;
mod operands;
mod oracles;
mod outputs;
mod overlay;
mod own;
mod parse;
mod places;
mod plpgsql;
mod qualified;
mod query;
mod reach;
mod redacted;
mod refcursors;
mod repeats;
mod scope;
mod session;
mod shape;
mod splice;
mod stored;
mod syntax;
mod system;
mod trigger_writes;
mod triggers;
mod utility;
mod views;
mod walk;
mod widening;
mod work;
mod written;

pub use ascii::in_ascii;
pub use charset::{Charset, Unreadable};
pub use derived::{DerivedColumn, derived_columns};
pub use function_call::function_call_text;
pub use kept::{MASKS_AS_DATA, WrittenBack};
pub use kind_keyed::MASK_KEY_SETTINGS;
pub use late::code_may_run;
pub use limits::{NESTING_MAX, STATEMENTS_MAX, TEXT_BYTES_MAX};
pub use names::{DefaultPath, Names, schemas_of};
pub use qualified::Qualified;
pub use reach::{Reached, named_relations, reached};
pub use redacted::{VALUE, without_values};
pub use session::may_begin_with;
pub use shape::{SHAPED_TEXT_BYTES_MAX, Shape, Template};
pub use system::{SystemColumn, sensitive_system_columns};
pub use trigger_writes::trigger_writes;
pub use work::{WORK_COLUMN, WORK_TAG, hide_work, unclassified};
pub use written::{Written, written};

use std::collections::{BTreeMap, BTreeSet};

use pg_query::protobuf as pb;
use writ_model::facts::SessionEffect;
use writ_model::mask::ColumnMask;
use writ_model::{
    Catalog, ColumnMasks, ColumnRef, Lineage, OpaqueReason, Relation, RelationKind, RelationUse,
    StatementFacts, StatementKind,
};

use offered::Offered;
use overlay::{Changes, Seen};
use walk::Walk;

/// By how much the rewrite of a relation that is no view is deeper than its name, in levels of the tree.
const REWRITE_LEVELS: usize = 16;

/// What a text does, and the text, which the rewrite starts from again.
#[derive(Debug, Clone, PartialEq)]
pub struct Analysis {
    text: String,
    facts: StatementFacts,
    /// Whether a part of the text defines what a later one may use.
    defines_for_itself: bool,
    /// Whether it reads settings whose names are given later.
    asks_settings: bool,
    /// Functions that policy may open by their names, with what they read.
    code_reads: Vec<(String, StatementFacts)>,
    /// The rows that INSERTs offer, and their ON CONFLICTs.
    offered: Offered,
    /// Whether rows that look like others were left out of `text`.
    is_shortened: bool,
    /// The schemas that have to be written out in `text`.
    qualified: qualified::Places,
}

/// The text to run in place of the client's.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Rewrite {
    /// The client's own text: it reads no relation with masked columns.
    #[default]
    Unchanged,
    /// A text that reads masked values instead of the columns.
    Text(String),
}

/// The text to run, and what was found on the way to it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rewritten {
    /// The text.
    pub rewrite: Rewrite,
    /// Values that may be masks which came back.
    pub written_back: Vec<WrittenBack>,
    /// Definitions over masked columns: policy has to judge each before the text may run.
    pub defined_over: BTreeSet<OpaqueReason>,
    /// Whether the statement was changed only because it names a relation with masked columns, and uses none of them.
    pub is_precaution: bool,
    /// The masked columns that the statement filters, joins, groups or aggregates. Its result is computed from their masks.
    pub computed_on: Vec<ColumnRef>,
}

/// Whether an error that quotes a row of this relation would show a masked value.
#[must_use]
pub fn rows_are_masked(catalog: &Catalog, masks: &ColumnMasks, schema: &str, name: &str) -> bool {
    mask::rows_are(catalog, masks, schema, name)
}

/// The masks of a relation by column, with those of the relations that share its rows.
#[must_use]
pub fn masks_of(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> BTreeMap<String, ColumnMask> {
    mask::of(catalog.into(), masks, relation, false)
}

/// Returns the columns of a table or materialized view that a role may read without seeing masked data, with the system columns
/// that the rewrite passes through.
#[must_use]
pub fn readable_columns(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> Vec<String> {
    let is_closed = || {
        let names = Names::default();
        let walk = Walk::new(catalog.into(), &names, None);
        walk.view_reaches(relation, masks) && walk.closed_store(relation, masks)
    };
    if relation.definition.is_some() && parse::on_large_stack(is_closed).unwrap_or(true) {
        return Vec::new();
    }
    let masked = masks_of(catalog, masks, relation);
    let open =
        relation.columns.iter().map(|c| c.name.as_str()).filter(|c| !masked.contains_key(*c));
    // These count the changes of a row, which may have been to a masked value.
    let of_changes = ["xmax", "cmin", "cmax"].into_iter().filter(|_| masked.is_empty());
    let system = places::SHOWN.into_iter().chain(of_changes).filter(|_| mask::has_places(relation));
    open.chain(system).map(str::to_owned).collect()
}

/// Analyses a text. Never fails: what is not known is in [`StatementFacts::opaque`].
#[must_use]
pub fn analyze(text: &str, catalog: &Catalog, names: &Names) -> Analysis {
    if names.standard_conforming_strings
        && let Some(short) = repeats::without_repeats(text)
    {
        return Analysis { is_shortened: true, ..analyze(&short, catalog, names) };
    }
    let found = parse::with_stack(text, 0, || facts_of(text, catalog, names));
    let (facts, more) = found.unwrap_or_else(|why| {
        let facts = StatementFacts {
            kinds: [StatementKind::Unknown].into(),
            statements: 1,
            opaque: [why].into(),
            session: [
                SessionEffect::Names,
                SessionEffect::Definitions,
                SessionEffect::TransactionEnd,
                SessionEffect::Undo,
            ]
            .into(),
            ..StatementFacts::default()
        };
        (facts, More::default())
    });
    let More { defines_for_itself, asks_settings, code_reads, offered, qualified } = more;
    Analysis {
        text: text.to_owned(),
        facts,
        defines_for_itself,
        asks_settings,
        code_reads,
        offered,
        is_shortened: false,
        qualified,
    }
}

/// What a walk finds beside the facts: see [`Analysis`].
#[derive(Default)]
struct More {
    defines_for_itself: bool,
    asks_settings: bool,
    code_reads: Vec<(String, StatementFacts)>,
    offered: Offered,
    qualified: qualified::Places,
}

/// `None` where a small stack cannot hold the definitions of the views that the text names.
fn facts_of(
    text: &str,
    catalog: &Catalog,
    names: &Names,
) -> Result<Option<(StatementFacts, More)>, OpaqueReason> {
    if !names.standard_conforming_strings && text.contains('\\') {
        let why = "a backslash while standard_conforming_strings is off".to_owned();
        return Err(OpaqueReason::Session(why));
    }
    let mut tree = parse::parse(text)?;
    let changes = Changes::default();
    let mut walk = Walk::new(Seen::new(catalog, &changes), names, None);
    let counted = guard::note(&tree, catalog, names, &mut walk.facts);
    walk_all(&mut walk, &mut tree);
    let more = More {
        defines_for_itself: walk.has_defined(),
        asks_settings: walk.asks_settings,
        code_reads: std::mem::take(&mut walk.code_reads),
        offered: std::mem::take(&mut walk.offered),
        qualified: std::mem::take(&mut walk.qualified).places(text, &tree),
    };
    walk.facts.uncounted_changes |= walk.changes.seen() > counted;
    Ok((!walk.too_deep).then(|| (walk.into_facts(), more)))
}

/// Walks every statement of a text in order.
fn walk_all(walk: &mut Walk<'_>, tree: &mut pb::ParseResult) {
    for raw in &mut tree.stmts {
        let Some(statement) = raw.stmt.as_deref_mut() else { continue };
        walk.facts.statements = walk.facts.statements.saturating_add(1);
        let keeps_code = statement.node.as_ref().is_some_and(Walk::keeps_code);
        let keeps_relations = statement.node.as_ref().is_some_and(Walk::keeps_relations);
        walk.statement(statement);
        walk.code_changed |= !keeps_code;
        walk.temporary_gone |= !keeps_relations;
        let ran_code = std::mem::take(&mut walk.ran_code);
        if std::mem::take(&mut walk.names_changing) {
            if ran_code {
                let why = "code of users in a statement that changes what its names mean";
                walk.opaque(OpaqueReason::Session(why.to_owned()));
            }
            walk.names_changed = true;
            walk.bodies.forget();
        }
    }
    walk.settle();
    if walk.facts.statements == 0 {
        walk.facts.kinds.insert(StatementKind::Empty);
    }
}

impl Analysis {
    /// What the text does.
    #[must_use]
    pub fn facts(&self) -> &StatementFacts {
        &self.facts
    }

    /// The text with the schemas of its relations written out; `None`: its names can mean nothing else. `text`: the one that was
    /// analysed.
    #[must_use]
    pub fn qualified(&self, text: &str) -> Option<Qualified> {
        if self.qualified.is_empty() {
            return None;
        }
        // Rows that were left out have no names in them: what is behind them is moved.
        let same = text.bytes().zip(self.text.bytes()).take_while(|(a, b)| a == b).count();
        let moved = text.len().saturating_sub(self.text.len());
        let place = |at: usize| if at < same { at } else { at + moved };
        let places = self.qualified.iter().map(|(at, schema)| (place(*at), schema.clone()));
        Some(Qualified::new(text, &places.collect()))
    }

    /// Where the values of the text come from. Nothing is decided by it, so that it is worked out when it is asked for.
    #[must_use]
    pub fn lineage(&self, catalog: &Catalog, names: &Names) -> Lineage {
        let unknown = || Lineage { partial: true, ..Lineage::default() };
        if self.defines_for_itself {
            // The snapshot is from before the text.
            return unknown();
        }
        let of_tree = || Ok(Some(lineage::of(&parse::parse(&self.text)?, catalog, names)));
        parse::with_stack(&self.text, 0, of_tree).unwrap_or_else(|_| unknown())
    }

    /// Whether the text reads a masked column, as far as the facts know. What they do not know is
    /// in `opaque`, and for policy to judge.
    #[must_use]
    pub fn touches_masked(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        !masks.is_empty() && mask::touched(catalog.into(), masks, &self.facts)
    }

    /// Returns the refusal of a query string that renames a masked relation among other statements.
    fn moves_among_others(&self, catalog: &Catalog, masks: &ColumnMasks) -> Option<OpaqueReason> {
        if self.facts.statements < 2 {
            return None;
        }
        self.facts.defined.moves.iter().find_map(|moved| {
            let relation = catalog.relation_by_oid(moved.oid)?;
            let masked = mask::of(catalog.into(), masks, relation, false);
            // One column alone, or all with their relation.
            let goes = |column| moved.columns.is_empty() || moved.columns.contains_key(column);
            let loses = masked.keys().any(goes);
            let moved = format!("{}.{}", relation.schema, relation.name);
            loses.then(|| {
                OpaqueReason::Rewrite(format!(
                    "{moved} gets another name, or a column of it does, among other statements, which would find no masks under it: send that one by itself"
                ))
            })
        })
    }

    /// Whether it reads a materialised view that code of users took part in: that may have read more than it would now.
    fn reads_what_code_filled(&self, catalog: &Catalog) -> bool {
        let stores = |read: &RelationUse| {
            let relation = catalog.relation_by_oid(read.oid);
            relation.is_some_and(|relation| relation.kind == RelationKind::MaterializedView)
        };
        let of_users = |name: &String| !name.starts_with("pg_catalog.");
        self.facts.functions.iter().any(of_users) && self.facts.reads.iter().any(stores)
    }

    /// Whether the text shows the plan of a prepared statement, whose own text is not at hand.
    fn explains_prepared(&self, masks: &ColumnMasks) -> bool {
        let explains = self.facts.kinds.contains(&StatementKind::Explain);
        explains && !self.facts.executes.is_empty() && !masks.is_empty()
    }

    /// How many values a constraint would answer about: rows that are listed, or named by a key. `None`: nobody knows, or more than that
    /// is told of each.
    #[must_use]
    pub fn values_tried(&self, catalog: &Catalog, masks: &ColumnMasks) -> Option<u32> {
        use StatementKind as K;
        let has = |kinds: &[K]| kinds.iter().any(|kind| self.facts.kinds.contains(kind));
        let silent = has(&[K::Merge, K::CopyIn]) || self.offered.finds_by_masked(catalog, masks);
        let unbounded = has(&[K::Update, K::Delete]) && !self.facts.is_bounded();
        self.offered.rows.filter(|_| !silent && !unbounded).map(|rows| rows.max(1))
    }

    /// Functions that would show what is masked: for policy to open by name, or not.
    fn code_that_reads_masked(&self, catalog: &Catalog, masks: &ColumnMasks) -> Vec<OpaqueReason> {
        let shows =
            |(_, facts): &&(String, StatementFacts)| mask::touched(catalog.into(), masks, facts);
        let found = self.code_reads.iter().filter(shows);
        found.map(|(name, _)| OpaqueReason::UntrustedFunction(name.clone())).collect()
    }

    /// The constraints that would answer about masked values, by an error or by a count of rows: `schema.relation.constraint`.
    #[must_use]
    pub fn constraints_asked(&self, catalog: &Catalog, masks: &ColumnMasks) -> BTreeSet<String> {
        oracles::of(catalog, masks, &self.facts)
    }

    /// Whether what a UNIQUE over masked columns tells is told also where the text is committed: it answers without an error, or values
    /// are taken away about which it has answered when they were stored.
    #[must_use]
    pub fn tells_of_masked_keys(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        self.offered.answers_always(catalog, masks) || oracles::frees(catalog, masks, &self.facts)
    }

    /// All through which the text can ask about masked values (E3), each as a reason for policy to judge: no rewrite can
    /// keep a UNIQUE from answering.
    #[must_use]
    pub fn oracles(&self, catalog: &Catalog, masks: &ColumnMasks) -> Vec<OpaqueReason> {
        // An error is counted, like the changes that it undoes, and so is each row that ON CONFLICT leaves out.
        let counted = self.values_tried(catalog, masks).is_some();
        let mut found = self.constraints_asked(catalog, masks);
        found.retain(|_| !counted);
        found.extend(compares::suppressed(catalog, masks, &self.facts));
        let found = found.into_iter().map(OpaqueReason::Oracle);
        found
            .chain(compares::of(catalog, masks, &self.facts))
            .chain(late::of(catalog, masks, &self.facts))
            .chain(work::functions(catalog, masks, &self.facts))
            .chain(self.code_that_reads_masked(catalog, masks))
            .collect()
    }

    /// The text that reads masked values in place of masked columns (E3). `catalog` and `names` must
    /// be those of the analysis. Errors where no sound rewrite is known; nothing may run then.
    pub fn rewrite(
        &self,
        catalog: &Catalog,
        names: &Names,
        masks: &ColumnMasks,
    ) -> Result<Rewrite, OpaqueReason> {
        let mut rewritten = self.rewrite_noting(catalog, names, masks)?;
        match rewritten.defined_over.pop_first() {
            Some(reason) => Err(reason),
            None => Ok(rewritten.rewrite),
        }
    }

    /// The same, with what somebody has to judge or be told.
    pub fn rewrite_noting(
        &self,
        catalog: &Catalog,
        names: &Names,
        masks: &ColumnMasks,
    ) -> Result<Rewritten, OpaqueReason> {
        let expects = self.touches_masked(catalog, masks) || self.explains_prepared(masks);
        let tells = work::may_tell(catalog, masks, &self.facts);
        if let Some(moved) = self.moves_among_others(catalog, masks) {
            return Err(moved);
        }
        let filled = !masks.is_empty() && self.reads_what_code_filled(catalog);
        // E7: the relations decide whether to rewrite, because the analysis may have missed a column.
        let names_masked = mask::names_masked(catalog, masks, &self.facts);
        if !names_masked && !expects && !tells && !filled && !self.asks_settings {
            return Ok(Rewritten::default());
        }
        // An untrusted function is a question of policy; anything else leaves masked reads unseen.
        let unseen = |r: &&OpaqueReason| !matches!(r, OpaqueReason::UntrustedFunction(_));
        if let Some(reason) = self.facts.opaque.iter().find(unseen) {
            return Err(reason.clone());
        }
        let text = qualified::written(&self.text, &self.qualified);
        parse::with_stack(&self.text, REWRITE_LEVELS, || {
            let mut tree = parse::parse(&text)?;
            let computed_on = match expects {
                true => lineage::masked_in_computations(&tree, catalog, names, masks),
                false => Vec::new(),
            };
            let changes = Changes::default();
            let mut walk = Walk::new(Seen::new(catalog, &changes), names, Some(masks));
            walk.known_reads = Some(&self.facts.reads);
            walk_all(&mut walk, &mut tree);
            if walk.too_deep {
                return Ok(None);
            }
            // Policy has judged the facts of the client's text. The rewrite must not add anything that it would object to.
            let added = walk.facts.opaque.difference(&self.facts.opaque).next();
            if let Some(reason) = walk.refusal.as_ref().or(added) {
                return Err(reason.clone());
            }
            if !walk.defined_over.is_empty() {
                if self.facts.statements > 1 {
                    let why = "a definition over masked columns, which later statements of the text would use: send it by itself";
                    return Err(OpaqueReason::Rewrite(why.to_owned()));
                }
                let defined_over = std::mem::take(&mut walk.defined_over);
                return Ok(Some(Rewritten { defined_over, ..Rewritten::default() }));
            }
            if !expects && !tells && !walk.is_changed {
                return Ok(Some(Rewritten::default()));
            }
            if self.is_shortened {
                let why = "a text of this length cannot be changed for what is masked in it: send fewer rows at a time";
                return Err(OpaqueReason::Limit(why.to_owned()));
            }
            work::quiet(&mut tree, tells, expects);
            let written_back = std::mem::take(&mut walk.kept);
            let is_precaution = !expects && !tells && !kept::may_come_back(masks, &self.facts);
            let rewrite = match splice::apply(&text, std::mem::take(&mut walk.splices), &tree) {
                Some(spliced) => Rewrite::Text(spliced),
                None => Rewrite::Text(parse::print(tree)?),
            };
            let defined_over = BTreeSet::new();
            Ok(Some(Rewritten { rewrite, written_back, defined_over, is_precaution, computed_on }))
        })
    }
}
