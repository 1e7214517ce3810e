//! Analyses SQL against a catalog snapshot, and rewrites it to read masked values.
//!
//! The analysis is pure and never fails. Anything that it cannot determine is reported as `opaque`
//! in the statement facts (E2). A statement that uses masked relations is either rewritten to mask
//! them at the source (E3) or refused.
//!
//! A statement that stores what it reads (INSERT … SELECT, CREATE TABLE AS, UPDATE … FROM) stores
//! the masked values, so a principal cannot copy data that it cannot see.
//!
//! View definitions in the snapshot should use schema-qualified names, as `pg_get_viewdef` prints
//! them when `search_path` is `pg_catalog`. An unqualified name is resolved only if it is unique.

mod analyzer;
mod builtin_functions;
mod charset;
mod compiled_functions;
mod ddl;
mod hints;
mod impact;
mod lineage;
mod mask_sql;
mod masking;
mod names;
mod resolve;
mod routines;
mod side_channels;
mod sql_text;
mod statements;
mod syntax_tree;
mod system_catalogs;

use std::collections::{BTreeMap, BTreeSet};

use analyzer::Analyzer;
pub use charset::{Charset, CharsetError};
pub use ddl::deployment_guard::{DestroyedData, GuardedEffects, guarded_effects};
pub use hints::{ParameterValues, StatementHints, UNBOUND_SETTING, setting_name_from_bind_value};
pub use impact::{
    DryRunObstacle, DryRunScope, ImpactContext, assess_impact, dry_run_scope, is_undone_by_rollback,
};
pub use lineage::assignments::column_assignments;
pub use lineage::{MaskComputation, unmasked_view_columns};
pub use mask_sql::hmac_masks::MASK_KEY_SETTINGS;
pub use mask_sql::write_back::MaskWriteBack;
pub use mask_sql::write_back::OmissionRule;
pub use masking::mask_write_back::{MASK_INSERT_ERROR, MASK_OVERWRITE_ERROR};
pub use names::search_path::{DefaultSearchPath, NameContext, parse_search_path};
use pg_query::protobuf as pb;
pub use resolve::dependencies::{CatalogDependencies, find_dependencies, named_relations};
pub use resolve::qualify::original_error_position;
pub use routines::deferred_calls::are_functions_still_safe;
pub use routines::derived_columns::{DerivedColumn, derived_columns};
pub use routines::fast_path::function_call_as_select;
pub use routines::trigger_writes::trigger_writes;
pub use side_channels::{
    SERVER_ACTIVITY_COLUMN, SERVER_ACTIVITY_TAG, SERVER_STATISTICS_COLUMN, SERVER_STATISTICS_TAG,
    mask_server_activity, may_read_server_activity, show_server_activity, unclassified_builtins,
};
pub use sql_text::ascii::to_ascii_sql;
pub use sql_text::escape_strings::convert_to_escape_strings;
pub use sql_text::given_values::{GivenValue, find_literals_and_parameters};
pub use sql_text::literal_settings::{may_depend_on_date_order, parse_constant_settings};
pub use sql_text::normalize::{NormalizedStatement, may_return_rows, normalize_statements};
pub use sql_text::redact::{LITERAL_PLACEHOLDER, redact_literals};
pub use sql_text::shape::{SHAPED_TEXT_BYTES_MAX, ShapeTemplate, StatementShape};
pub use sql_text::template::{
    check_template, fill_template, matches_template, may_use_date_or_time, suggest_template,
    template_key,
};
pub use sql_text::transaction_history::{RecordedQuery, annotate_uncommitted_queries};
pub use statements::settings::is_startup_setting_allowed;
pub use syntax_tree::limits::{NESTING_MAX, STATEMENTS_MAX, TEXT_BYTES_MAX};
pub use system_catalogs::{SystemColumn, sensitive_system_columns};
use writ_model::facts::SessionEffect;
use writ_model::mask::ColumnMask;
use writ_model::{
    Catalog, ColumnMasks, Lineage, OpaqueReason, Relation, RelationKind, RelationUse,
    StatementFacts, StatementKind,
};

use crate::analyzer::writes::ProposedRows;
use crate::mask_sql::named_columns::NamedColumns;
use crate::masking::mask_write_back::writes_masked_columns;
use crate::names::overlay::{CatalogOverlay, RelationChangeList};
use crate::syntax_tree::parse;

/// The number of tree levels that the rewrite adds when it replaces a relation other than a view.
const REWRITE_EXTRA_DEPTH: usize = 16;

/// The result of analysing a query string. It keeps the SQL, which the rewrite parses again.
#[derive(Debug, Clone, PartialEq)]
pub struct Analysis {
    text: String,
    facts: StatementFacts,
    /// True if a statement of the query string defines something that a later one may use.
    has_own_definitions: bool,
    /// True if the query string reads a setting whose name is a parameter.
    reads_bound_setting: bool,
    /// The functions that policy may permit by name, with their reads.
    code_reads: Vec<(String, StatementFacts)>,
    /// The number of rows that INSERTs propose, and their ON CONFLICT clauses.
    proposed: ProposedRows,
    /// True if similar rows of a bulk INSERT were removed from `text`.
    is_shortened: bool,
    /// The schema qualifiers to insert into `text`.
    qualifiers: analyzer::state::SchemaQualifiers,
}

/// The SQL to run for a client's query string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Rewrite {
    /// Run the client's SQL unchanged. It reads no relation with masked columns.
    #[default]
    Unchanged,
    /// Run this SQL, which reads masked values instead of the columns.
    Text(String),
}

/// The SQL to run, and the findings of the rewrite.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RewriteOutcome {
    /// The SQL to run.
    pub rewrite: Rewrite,
    /// The assigned values that may be masks which the client is writing back.
    pub write_backs: Vec<MaskWriteBack>,
    /// The definitions over masked columns. Policy must decide each of them before the SQL may run.
    pub masked_definitions: BTreeSet<OpaqueReason>,
    /// True if the statement names a relation with masked columns but uses none of them, and was
    /// rewritten only as a precaution.
    pub is_precaution: bool,
    /// The masked columns that the statement filters, joins, groups or aggregates. Its result is computed from their masks.
    pub mask_computations: Vec<MaskComputation>,
    /// True if the statement is an EXPLAIN that asked for estimates, and the rewrite turned them off.
    pub costs_disabled: bool,
}

/// Returns true if an error that quotes a row of this relation would reveal a masked value.
#[must_use]
pub fn row_may_hold_masked_value(
    catalog: &Catalog,
    masks: &ColumnMasks,
    schema: &str,
    name: &str,
) -> bool {
    mask_sql::mask::row_may_hold_masked_value(catalog, masks, schema, name)
}

/// Returns a relation's masks by column, including those of its partitions, parents and children.
#[must_use]
pub fn relation_masks(
    catalog: &Catalog,
    masks: &ColumnMasks,
    relation: &Relation,
) -> BTreeMap<String, ColumnMask> {
    mask_sql::mask::effective_column_masks(catalog.into(), masks, relation, false)
}

/// Returns a relation with its parents, partitions and children.
#[must_use]
pub fn relations_sharing_rows<'a>(
    catalog: &'a Catalog,
    relation: &'a Relation,
) -> Vec<&'a Relation> {
    names::scope::relatives_sharing_rows(catalog.into(), relation, false)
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
        let names = NameContext::default();
        let walk = Analyzer::new(catalog.into(), &names, None);
        walk.resolver.view_exposes_masked(relation, masks, &walk.code)
            && walk.resolver.must_refuse_matview(relation, masks, &walk.code)
    };
    if relation.definition.is_some()
        && syntax_tree::parse::on_large_stack(is_closed).unwrap_or(true)
    {
        return Vec::new();
    }
    let masked = relation_masks(catalog, masks, relation);
    let open =
        relation.columns.iter().map(|c| c.name.as_str()).filter(|c| !masked.contains_key(*c));
    // These count the changes of a row, which may have been to a masked value.
    let of_changes = ["xmax", "cmin", "cmax"].into_iter().filter(|_| masked.is_empty());
    let system = masking::system_columns::EXPOSED_SYSTEM_COLUMNS
        .into_iter()
        .chain(of_changes)
        .filter(|_| mask_sql::mask::may_show_system_columns(relation));
    open.chain(system).map(str::to_owned).collect()
}

/// Analyses a query string. Never fails: anything unknown is reported in
/// [`StatementFacts::opaque`].
#[must_use]
pub fn analyze(text: &str, catalog: &Catalog, names: &NameContext) -> Analysis {
    if names.standard_conforming_strings
        && let Some(short) = sql_text::bulk_values::dedup_values_rows_by_shape(text)
    {
        return Analysis { is_shortened: true, ..analyze(&short, catalog, names) };
    }
    let found =
        syntax_tree::parse::with_enough_stack(text, 0, || collect_facts(text, catalog, names));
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
        (facts, AnalysisExtras::default())
    });
    let AnalysisExtras {
        has_own_definitions,
        reads_bound_setting,
        code_reads,
        proposed,
        qualifiers,
    } = more;
    Analysis {
        text: text.to_owned(),
        facts,
        has_own_definitions,
        reads_bound_setting,
        code_reads,
        proposed,
        is_shortened: false,
        qualifiers,
    }
}

/// The results of the analysis besides the facts. See [`Analysis`].
#[derive(Default)]
struct AnalysisExtras {
    has_own_definitions: bool,
    reads_bound_setting: bool,
    code_reads: Vec<(String, StatementFacts)>,
    proposed: ProposedRows,
    qualifiers: analyzer::state::SchemaQualifiers,
}

/// Analyses `text`. Returns `None` if the definitions of its views do not fit on this stack.
fn collect_facts(
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
) -> Result<Option<(StatementFacts, AnalysisExtras)>, OpaqueReason> {
    if !names.standard_conforming_strings && text.contains('\\') {
        let why = "the statement contains a backslash while standard_conforming_strings is off"
            .to_owned();
        return Err(OpaqueReason::Session(why));
    }
    let mut tree = syntax_tree::parse::parse(text)?;
    let changes = RelationChangeList::default();
    let mut walk = Analyzer::new(CatalogOverlay::new(catalog, &changes), names, None);
    let counted =
        statements::guardrails::record_facts(&tree, catalog, names, &mut walk.collector.facts);
    let destroys_existing = analyze_statements(&mut walk, &mut tree);
    ddl::new_relations::finalize_ddl_facts(
        &walk.script,
        destroys_existing,
        &walk.resolver,
        &mut walk.collector,
    );
    ddl::temporary_relations::reconcile_temp_schema_facts(&walk.script, &mut walk.collector);
    let rebound = routines::named_relations::find_code_referencing_relations(
        catalog,
        &walk.script.created.changed_names,
    );
    walk.collector.facts.ddl.code.extend(rebound);
    let qualifiers = std::mem::take(&mut walk.resolver.qualifiers).into_offsets(text, &tree);
    let qualifiers =
        qualifiers.map_err(|reason| walk.collector.mark_opaque(reason)).unwrap_or_default();
    routines::skipped_calls::mark_opaque_if_call_skipped(&walk.code, tree, &mut walk.collector);
    let more = AnalysisExtras {
        has_own_definitions: walk.script.has_earlier_ddl(&walk.resolver),
        reads_bound_setting: walk.collector.reads_bound_setting,
        code_reads: std::mem::take(&mut walk.code.code_reads),
        proposed: std::mem::take(&mut walk.collector.proposed),
        qualifiers,
    };
    walk.collector.facts.uncounted_changes |= walk.collector.extents.write_count() > counted;
    Ok((!walk.resolver.too_deep).then(|| (walk.into_facts(), more)))
}

/// Analyses every statement of a query string in order. Returns true if one alters or drops an object that
/// is not temporary.
fn analyze_statements(walk: &mut Analyzer<'_>, tree: &mut pb::ParseResult) -> bool {
    let mut destroys_existing = false;
    for raw in &mut tree.stmts {
        let Some(statement) = raw.stmt.as_deref_mut() else { continue };
        walk.collector.facts.statements = walk.collector.facts.statements.saturating_add(1);
        let keeps_code = statement.node.as_ref().is_some_and(Analyzer::changes_no_routines);
        let keeps_relations = statement.node.as_ref().is_some_and(Analyzer::drops_no_relations);
        let (is_on_new, before) = (
            ddl::new_relations::targets_only_temporary(&walk.script, statement, &walk.resolver),
            walk.collector.extents.alterations,
        );
        walk.analyze_statement(statement);
        destroys_existing |= !is_on_new && walk.collector.extents.alterations > before;
        walk.script.code_changed |= !keeps_code;
        walk.script.temp_maybe_dropped |= !keeps_relations;
        let ran_code = std::mem::take(&mut walk.code.ran_code);
        if std::mem::take(&mut walk.script.names_changing) {
            if ran_code {
                let why = "a statement that changes name resolution also calls user-defined code";
                walk.collector.mark_opaque(OpaqueReason::Session(why.to_owned()));
            }
            walk.script.names_changed = true;
            walk.code.bodies.clear();
        }
    }
    walk.implicit().record_implicit_code();
    if walk.collector.facts.statements == 0 {
        walk.collector.facts.kinds.insert(StatementKind::Empty);
    }
    destroys_existing
}

const TOO_LONG_TO_REWRITE: &str = "the INSERT is too long to be rewritten, and it reads a masked column or may store a mask; send fewer rows at a time";
const MASKED_DDL_IN_MULTI_STATEMENT: &str =
    "a definition over masked columns cannot be part of a multi-statement query; send it by itself";

impl Analysis {
    /// Adds the facts that follow from the session's channel.
    #[must_use]
    pub fn for_channel(mut self, channel: writ_model::SessionChannel) -> Self {
        channel.amend_facts(&mut self.facts);
        self
    }

    /// Returns the statement facts.
    #[must_use]
    pub fn facts(&self) -> &StatementFacts {
        &self.facts
    }

    /// Returns `text` with schema-qualified names, or `None` if no name lacks its schema. `text` must be
    /// the SQL that was analysed.
    #[must_use]
    pub fn qualified_sql(&self, text: &str) -> Option<String> {
        if self.qualifiers.is_empty() {
            return None;
        }
        // Removed rows contain no names, so only the offsets after them shift.
        let same = text.bytes().zip(self.text.bytes()).take_while(|(a, b)| a == b).count();
        let moved = text.len().saturating_sub(self.text.len());
        let place = |at: usize| if at < same { at } else { at + moved };
        let places = self.qualifiers.iter().map(|(at, schema)| (place(*at), schema.clone()));
        Some(resolve::qualify::insert_qualifiers(text, &places.collect()))
    }

    /// Returns the column lineage of the query string. No decision depends on it, so it is computed
    /// on demand.
    #[must_use]
    pub fn lineage(&self, catalog: &Catalog, names: &NameContext) -> Lineage {
        let unknown = || Lineage { partial: true, ..Lineage::default() };
        if self.has_own_definitions {
            // The snapshot does not have the new definitions.
            return unknown();
        }
        let of_tree = || {
            Ok(Some(lineage::trace_statements(
                &syntax_tree::parse::parse(&self.text)?,
                catalog,
                names,
            )))
        };
        syntax_tree::parse::with_enough_stack(&self.text, 0, of_tree).unwrap_or_else(|_| unknown())
    }

    /// Returns true if the facts show a read of a masked column. Anything unknown is in `opaque`,
    /// for policy to decide.
    #[must_use]
    pub fn reads_masked_columns(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        !masks.is_empty() && mask_sql::mask::reads_masked_column(catalog.into(), masks, &self.facts)
    }

    /// Returns true if the query string reads a materialized view and involves user-defined
    /// functions. They may have read more at the last refresh than they would now.
    fn uses_matview_and_user_functions(&self, catalog: &Catalog) -> bool {
        let stores = |read: &RelationUse| {
            let relation = catalog.relation_by_oid(read.oid);
            relation.is_some_and(|relation| relation.kind == RelationKind::MaterializedView)
        };
        let of_users = |name: &String| !name.starts_with("pg_catalog.");
        self.facts.functions.iter().any(of_users) && self.facts.reads.iter().any(stores)
    }

    /// Returns true if the query string explains a prepared statement, whose SQL is not available
    /// here.
    fn explains_prepared_statement(&self, masks: &ColumnMasks) -> bool {
        let explains = self.facts.kinds.contains(&StatementKind::Explain);
        explains && !self.facts.executes.is_empty() && !masks.is_empty()
    }

    /// Returns the number of values that the query string could probe through a constraint: the
    /// rows that it lists or selects by key.
    ///
    /// Returns `None` if the number is unknown, or if the statement reveals more than whether each
    /// value exists.
    #[must_use]
    pub fn probed_value_count(&self, catalog: &Catalog, masks: &ColumnMasks) -> Option<u32> {
        use StatementKind as K;
        let has = |kinds: &[K]| kinds.iter().any(|kind| self.facts.kinds.contains(kind));
        let silent =
            has(&[K::Merge, K::CopyIn]) || self.proposed.updates_by_masked_key(catalog, masks);
        let unbounded = has(&[K::Update, K::Delete]) && !self.facts.are_writes_bounded();
        self.proposed.rows.filter(|_| !silent && !unbounded).map(|rows| rows.max(1))
    }

    /// Returns a reason for each function that reads masked columns. Policy may permit such a
    /// function by name.
    fn masked_reads_by_functions(
        &self,
        catalog: &Catalog,
        masks: &ColumnMasks,
    ) -> Vec<OpaqueReason> {
        let shows = |(_, facts): &&(String, StatementFacts)| {
            mask_sql::mask::reads_masked_column(catalog.into(), masks, facts)
        };
        let found = self.code_reads.iter().filter(shows);
        found.map(|(name, _)| OpaqueReason::UntrustedFunction(name.clone())).collect()
    }

    /// Returns the constraints that could reveal masked values through an error or a row count, as
    /// `schema.relation.constraint`.
    #[must_use]
    pub fn probed_constraints(&self, catalog: &Catalog, masks: &ColumnMasks) -> BTreeSet<String> {
        masking::constraint_oracles::probed_constraints(catalog, masks, &self.facts)
    }

    /// Returns true if a unique constraint on masked columns leaks information even when the
    /// statement commits. Either it answers without an error, or the statement removes values whose
    /// earlier insertion was itself a probe.
    #[must_use]
    pub fn leaks_masked_keys(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        self.proposed.can_do_nothing_leak_masked_value(catalog, masks)
            || masking::constraint_oracles::removes_masked_unique_values(
                catalog,
                masks,
                &self.facts,
            )
    }

    /// Returns the code that the query string stores (E9), as reasons for policy to decide.
    pub fn stored_code_reasons(&self) -> impl Iterator<Item = OpaqueReason> {
        self.facts.ddl.code.iter().cloned().map(OpaqueReason::StoredCode)
    }

    /// Returns every way in which the query string can probe masked values (E3), as reasons for
    /// policy to decide. No rewrite can stop a unique constraint from revealing that a value
    /// exists.
    #[must_use]
    pub fn mask_oracle_reasons(&self, catalog: &Catalog, masks: &ColumnMasks) -> Vec<OpaqueReason> {
        // Errors are counted like the writes that they undo, and so is each row that ON CONFLICT
        // skips.
        let counted = self.probed_value_count(catalog, masks).is_some();
        let mut found = self.probed_constraints(catalog, masks);
        found.retain(|_| !counted);
        found.extend(masking::ordering_leaks::find_noop_update_trigger_leaks(
            catalog,
            masks,
            &self.facts,
        ));
        let found = found.into_iter().map(OpaqueReason::Oracle);
        let replaced = self.facts.ddl.replaces.iter().filter(|_| masks.masks_non_system_column());
        found
            .chain(masking::ordering_leaks::find_leaks(catalog, masks, &self.facts))
            .chain(replaced.cloned().map(OpaqueReason::Replacement))
            .chain(side_channels::server_activity_call_reasons(catalog, masks, &self.facts))
            .chain(self.masked_reads_by_functions(catalog, masks))
            .collect()
    }

    /// Rewrites the query string to read masked values in place of masked columns (E3). `catalog`
    /// and `names` must be those of the analysis.
    ///
    /// Fails if no sound rewrite is known. The statement must not run then.
    pub fn rewrite(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> Result<Rewrite, OpaqueReason> {
        let mut rewritten = self.rewrite_with_findings(catalog, names, masks)?;
        match rewritten.masked_definitions.pop_first() {
            Some(reason) => Err(reason),
            None => Ok(rewritten.rewrite),
        }
    }

    /// Like [`Self::rewrite`], but also returns the findings that policy must decide or the client
    /// must be told about.
    pub fn rewrite_with_findings(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> Result<RewriteOutcome, OpaqueReason> {
        let constants = side_channels::masks_for_estimates(masks, &self.facts);
        let with_estimates =
            constants.and_then(|it| self.rewrite_with_masks(catalog, names, (&it, true)).ok());
        match with_estimates.filter(|it| it.mask_computations.is_empty()) {
            Some(outcome) => Ok(outcome),
            None => self.rewrite_with_masks(catalog, names, (masks, false)),
        }
    }

    fn rewrite_with_masks(
        &self,
        catalog: &Catalog,
        names: &NameContext,
        (masks, keeps_estimates): (&ColumnMasks, bool),
    ) -> Result<RewriteOutcome, OpaqueReason> {
        let expects =
            self.reads_masked_columns(catalog, masks) || self.explains_prepared_statement(masks);
        let tells = side_channels::options_may_leak(catalog, masks, &self.facts);
        if let Some(moved) = mask_sql::mask::masked_rename_refusal(catalog, masks, &self.facts) {
            return Err(moved);
        }
        let filled = !masks.is_empty() && self.uses_matview_and_user_functions(catalog);
        // E7: the relations decide whether to rewrite, because the analysis may have missed a column.
        let names_masked = mask_sql::mask::references_masked_relation(catalog, masks, &self.facts);
        if !names_masked && !expects && !tells && !filled && !self.reads_bound_setting {
            return Ok(RewriteOutcome::default());
        }
        // Policy decides on untrusted functions. Any other opaque part could hide a masked read.
        let unseen = |r: &&OpaqueReason| !matches!(r, OpaqueReason::UntrustedFunction(_));
        if let Some(reason) = self.facts.opaque.iter().find(unseen) {
            return Err(reason.clone());
        }
        let text = resolve::qualify::insert_qualifiers(&self.text, &self.qualifiers);
        parse::with_enough_stack(&self.text, REWRITE_EXTRA_DEPTH, || {
            let mut tree = parse::parse(&text)?;
            let mask_computations = match expects {
                true => lineage::find_computations_on_masks(&tree, catalog, names, masks),
                false => Vec::new(),
            };
            let changes = RelationChangeList::default();
            let mut walk =
                Analyzer::new(CatalogOverlay::new(catalog, &changes), names, Some(masks));
            walk.rewriter.known_reads = Some(&self.facts.reads);
            walk.rewriter.named_columns = NamedColumns::find(&mut tree);
            analyze_statements(&mut walk, &mut tree);
            if walk.resolver.too_deep {
                return Ok(None);
            }
            // Policy saw only the original facts, so the rewrite must add no opaque part.
            let added = walk.collector.facts.opaque.difference(&self.facts.opaque).next();
            if let Some(reason) = walk.rewriter.refusal.as_ref().or(added) {
                return Err(reason.clone());
            }
            if !walk.collector.masked_definitions.is_empty() {
                if self.facts.statements > 1 {
                    return Err(OpaqueReason::Rewrite(MASKED_DDL_IN_MULTI_STATEMENT.to_owned()));
                }
                let masked_definitions = std::mem::take(&mut walk.collector.masked_definitions);
                let outcome = RewriteOutcome { masked_definitions, ..RewriteOutcome::default() };
                return Ok(Some(outcome));
            }
            if !expects && !tells && !walk.rewriter.is_changed {
                return Ok(Some(RewriteOutcome::default()));
            }
            if self.is_shortened {
                return Err(OpaqueReason::Limit(TOO_LONG_TO_REWRITE.to_owned()));
            }
            let stripped = (tells, expects && !keeps_estimates);
            let costs_disabled = side_channels::strip_leaking_options(&mut tree, masks, stripped);
            let write_backs = std::mem::take(&mut walk.rewriter.write_backs);
            let is_precaution = !expects && !tells && !writes_masked_columns(masks, &self.facts);
            let spliced =
                mask_sql::splice::apply(&text, std::mem::take(&mut walk.rewriter.splices), &tree);
            let rewrite = Rewrite::Text(spliced.map_or_else(|| parse::print(tree), Ok)?);
            let outcome = RewriteOutcome { rewrite, write_backs, ..RewriteOutcome::default() };
            Ok(Some(RewriteOutcome { is_precaution, mask_computations, costs_disabled, ..outcome }))
        })
    }
}
