//! Analyses SQL against a catalog snapshot, and rewrites it to read masked values.
//!
//! The analysis is pure and never fails. Anything that it cannot determine is reported as `opaque`
//! in the statement facts (E2). A statement that uses masked relations is either rewritten to mask
//! them at the source (E3) or refused.
//!
//! A statement that stores what it reads (INSERT … SELECT, CREATE TABLE AS, UPDATE … FROM) stores
//! the masked values, so a principal cannot copy data that it cannot see.
//!
//! Only [`decision`] and [`hardening`] know about policy. The other modules get the masks from their caller.
//!
//! View definitions in the snapshot should use schema-qualified names, as `pg_get_viewdef` prints
//! them when `search_path` is `pg_catalog`. An unqualified name is resolved only if it is unique.

mod analyzer;
mod builtin_functions;
mod charset;
mod compiled_functions;
mod ddl;
pub mod decision;
pub mod hardening;
mod hints;
mod impact;
mod index_order;
mod lineage;
mod mask_sql;
mod masking;
mod names;
mod partitions;
mod rare_sql;
mod relation_masks;
mod resolve;
mod rewrite;
mod rewrite_check;
mod routines;
mod side_channels;
mod sql_text;
mod statements;
mod syntax_tree;
mod system_catalogs;

use std::collections::BTreeSet;

use analyzer::{Analyzer, CodeTracker, FactCollector};
pub use charset::{Charset, CharsetError};
pub use ddl::deployment_guard::{DestroyedData, GuardedEffects, guarded_effects};
pub use hints::{ParameterValues, StatementHints, UNBOUND_SETTING, setting_name_from_bind_value};
pub use impact::{
    DryRunObstacle, DryRunRefusal, DryRunScope, ImpactContext, SamplePlan, assess_impact,
    check_single_guess, dry_run_scope, is_undone_by_rollback, plan_sample, predict_undo,
};
pub use index_order::{indexes_ordered_by_masks, probes_index_order};
pub use lineage::{HashParameter, MaskComputation, MaskUses, unmasked_view_columns};
pub use mask_sql::hmac_masks::MASK_KEY_SETTINGS;
pub use mask_sql::json_masks::MASKED_KEY_ERROR;
pub use mask_sql::write_back::{AssignedNumber, MaskWriteBack, OmissionRule, ZeroMaskUses};
pub use masking::mask_write_back::{
    DOCUMENT_OVERWRITE_ERROR, MASK_INSERT_ERROR, MASK_OVERWRITE_ERROR,
};
pub use masking::safe_views::safe_view_tag;
pub use names::search_path::{DefaultSearchPath, NameContext, parse_search_path};
pub use names::temporary_copies::TemporaryCopies;
use pg_query::protobuf as pb;
pub use rare_sql::RareSql;
pub use relation_masks::{
    readable_columns, relation_masks, relations_sharing_rows, row_may_hold_masked_value,
};
pub use resolve::dependencies::{CatalogDependencies, find_dependencies, named_relations};
pub use resolve::qualify::original_error_position;
pub use rewrite_check::{CheckedRewrite, RewriteFault};
pub use routines::deferred_calls::are_functions_still_safe;
pub use routines::derived_columns::derived_columns;
pub use routines::fast_path::function_call_as_select;
pub use routines::raised_messages::may_raise_masked_value;
pub use routines::trigger_writes::{has_unmeasurable_trigger, trigger_writes};
pub use side_channels::{
    SERVER_ACTIVITY_COLUMN, SERVER_STATISTICS_COLUMN, apply_declared_views, mask_server_activity,
    may_read_server_activity, show_server_activity, unclassified_builtins,
};
pub use sql_text::ascii::to_ascii_sql;
pub use sql_text::escape_strings::convert_to_escape_strings;
pub use sql_text::given_values::{GivenValue, find_literals_and_parameters};
pub use sql_text::literal_settings::{may_depend_on_date_order, parse_constant_settings};
pub use sql_text::normalize::{
    NormalizeError, NormalizedStatement, may_return_rows, normalize_statements,
};
pub use sql_text::redact::{LITERAL_PLACEHOLDER, redact_literals, redact_literals_except_keys};
pub use sql_text::shape::{SHAPED_TEXT_BYTES_MAX, ShapeTemplate, StatementShape};
pub use sql_text::split::{QueryPart, TransactionCommand, split_query_string};
pub use sql_text::template::{
    TemplateSqlError, check_template, fill_template, matches_template, may_use_date_or_time,
    suggest_template, template_key,
};
pub use sql_text::transaction_history::annotate_uncommitted_queries;
pub use statements::lock_timeout::{LOCK_TIMEOUT, cap_lock_timeout, is_timeout_within};
pub use statements::setting_names::has_installed_extension_prefix;
pub use statements::settings::is_startup_setting_allowed;
pub use syntax_tree::limits::{NESTING_MAX, STATEMENTS_MAX, TEXT_BYTES_MAX};
pub use system_catalogs::{SystemColumn, sensitive_system_columns};
use writ_model::facts::SessionEffect;
use writ_model::{
    Catalog, ColumnMasks, Lineage, OpaqueReason, RelationKind, RelationUse, StatementFacts,
    StatementKind,
};

use crate::analyzer::references::NamedRelation;
use crate::analyzer::writes::ProposedRows;
use crate::statements::settings::is_unlisted_setting;
use crate::syntax_tree::parse;

/// The number of tree levels that the rewrite adds when it replaces a relation other than a view.
const REWRITE_EXTRA_DEPTH: usize = 16;

/// The result of analysing a query string. It keeps the SQL, which the rewrite parses again.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Analysis {
    text: String,
    facts: StatementFacts,
    /// See [`Analysis::needs_splitting`].
    needs_splitting: bool,
    rare_sql: BTreeSet<RareSql>,
    named_relations: BTreeSet<NamedRelation>,
    /// True if the query string reads a setting whose name is a parameter.
    reads_bound_setting: bool,
    /// The functions that policy may permit by name, with their reads.
    code_reads: Vec<(String, StatementFacts)>,
    /// The number of rows that INSERTs propose, and their ON CONFLICT clauses.
    proposed: ProposedRows,
    /// True if similar rows of a bulk INSERT were removed from `text`.
    is_shortened: bool,
    /// True if `text` stands for a known tool's statement.
    is_replaced: bool,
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
    /// The numbers that are assigned to columns whose mask is 0.
    pub assigned_numbers: Vec<AssignedNumber>,
    /// The definitions over masked columns. Policy must decide each of them before the SQL may run.
    pub masked_definitions: BTreeSet<OpaqueReason>,
    /// True if the statement names a relation with masked columns but uses none of them, and was
    /// rewritten only as a precaution.
    pub is_precaution: bool,
    /// What the statement does with masks.
    pub mask_uses: MaskUses,
    /// True if the statement is an EXPLAIN that asked for estimates, and the rewrite turned them off.
    pub costs_disabled: bool,
    /// The number of values that `Match` filters compare with real values.
    pub matched_values: usize,
}

/// Analyses a query string. Never fails: anything unknown is reported in
/// [`StatementFacts::opaque`].
#[must_use]
pub fn analyze(text: &str, catalog: &Catalog, names: &NameContext) -> Analysis {
    // A bulk INSERT can have megabytes of rows, but a few of them determine the facts.
    if names.standard_conforming_strings
        && let Some(shortened) = sql_text::bulk_values::dedup_values_rows_by_shape(text)
    {
        return Analysis { is_shortened: true, ..analyze(&shortened, catalog, names) };
    }

    // Some statements of known tools would be refused, so equivalent SQL takes their place.
    if let Some(replacement) = sql_text::tool_statements::replacement_of(text) {
        return Analysis { is_replaced: true, ..analyze(&replacement, catalog, names) };
    }

    let extra_depth = 0;
    let analysis =
        parse::with_enough_stack(text, extra_depth, || collect_facts(text, catalog, names));
    analysis.unwrap_or_else(|reason| opaque_analysis(text, reason))
}

/// Returns the result for a query string that cannot be analysed. Such a string is assumed to
/// change names and definitions, and to end or undo the transaction.
fn opaque_analysis(text: &str, reason: OpaqueReason) -> Analysis {
    let session_effects = [
        SessionEffect::Names,
        SessionEffect::Definitions,
        SessionEffect::TransactionEnd,
        SessionEffect::Undo,
    ];
    let facts = StatementFacts {
        kinds: [StatementKind::Unknown].into(),
        statements: 1,
        opaque: [reason].into(),
        session: session_effects.into(),
        ..StatementFacts::default()
    };
    Analysis { text: text.to_owned(), facts, ..Analysis::default() }
}

/// Parses `text` and collects the facts on which policy decides. An error says why the text cannot
/// be analysed at all.
///
/// `Ok(None)` means that the stack was too small for the definitions of its views, and that the
/// caller must try again on a larger one.
fn collect_facts(
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
) -> Result<Option<Analysis>, OpaqueReason> {
    // With this setting off, the server and our parser may disagree on where a string ends.
    if !names.standard_conforming_strings && text.contains('\\') {
        let why = "the statement contains a backslash while standard_conforming_strings is off";
        return Err(OpaqueReason::Session(why.to_owned()));
    }

    // Analyse the statements. The analyzer gets no masks, so it records facts and rewrites nothing.
    let mut tree = parse::parse(text)?;
    let mut analyzer = Analyzer::new(catalog, names, None);
    let writes_with_row_count =
        statements::guardrails::record_facts(&tree, catalog, names, &mut analyzer.collector.facts);
    let alters_permanent_object = analyze_statements(&mut analyzer, &mut tree);
    let Analyzer { resolver, script, mut collector, code, .. } = analyzer;

    // ALTER and DROP of only temporary objects get their own kind, because no other session can use
    // those. That is known only after the last statement.
    if !alters_permanent_object {
        ddl::new_relations::mark_ddl_as_temporary(&mut collector);
    }
    ddl::temporary_relations::reconcile_temp_schema_facts(&script, &mut collector);
    // DDL on a relation also changes the meaning of the stored code that names it.
    record_code_affected_by_ddl(&script.changed_names, catalog, &mut collector.facts);

    // Schema names are inserted into the SQL, so that the server resolves each name as the analysis
    // did. If their offsets cannot be found, the statement is opaque (not understood).
    let qualifiers = resolver.qualifiers.into_offsets(text, &tree).unwrap_or_else(|reason| {
        collector.mark_opaque(reason);
        Default::default()
    });

    // A function call that the analysis did not reach could do anything.
    routines::skipped_calls::mark_opaque_if_call_skipped(&code, tree, &mut collector);
    // The server reports row counts only for some writes, and not for one inside a CTE.
    collector.facts.uncounted_changes |= collector.extents.write_count() > writes_with_row_count;

    if resolver.too_deep {
        return Ok(None);
    }
    record_unlisted_settings(&mut collector, catalog);
    Ok(Some(build_analysis(text, qualifiers, collector, code, catalog, names)))
}

/// Records the stored code that names one of `changed_names`. DDL on a relation also changes the
/// meaning of that code.
fn record_code_affected_by_ddl(
    changed_names: &BTreeSet<String>,
    catalog: &Catalog,
    facts: &mut StatementFacts,
) {
    let affected_code =
        routines::named_relations::find_code_referencing_relations(catalog, changed_names);
    facts.ddl.code.extend(affected_code);
}

/// Records each change of an unlisted setting as rare SQL.
fn record_unlisted_settings(collector: &mut FactCollector, catalog: &Catalog) {
    for setting in &collector.facts.settings {
        if is_unlisted_setting(setting, catalog) {
            collector.rare_sql.insert(RareSql::UnlistedSetting(setting.clone()));
        }
    }
}

/// Assembles the analysis of `text` from a completed pass over its statements. `collector` has the
/// facts of that pass, `code` what it learned about functions, and `qualifiers` the schema names to
/// insert into the SQL.
fn build_analysis(
    text: &str,
    qualifiers: analyzer::state::SchemaQualifiers,
    mut collector: FactCollector,
    code: CodeTracker,
    catalog: &Catalog,
    names: &NameContext,
) -> Analysis {
    let rare_sql = std::mem::take(&mut collector.rare_sql);

    // DDL, PREPARE or a change of the search path can change what a later statement means, which
    // the analysis cannot predict. Such a query string must be decided one statement at a time, and
    // is opaque (not understood) as a whole.
    let affects_later_statements = collector.facts.session.contains(&SessionEffect::Definitions)
        || !collector.facts.prepares.is_empty()
        || collector.uses_stale_name;
    let needs_splitting = collector.facts.statements > 1 && affects_later_statements;
    if needs_splitting {
        collector.mark_opaque(OpaqueReason::UnknownNode(UNSPLIT_QUERY_STRING.to_owned()));
    }

    let named_relations = std::mem::take(&mut collector.named_relations);
    let reads_bound_setting = collector.reads_bound_setting;
    let proposed = std::mem::take(&mut collector.proposed);
    let mut facts = collector.into_facts();
    routines::trigger_writes::record_schemas_reached(&mut facts, catalog);

    Analysis {
        text: text.to_owned(),
        needs_splitting,
        rare_sql,
        named_relations,
        reads_bound_setting,
        code_reads: code.code_reads,
        proposed,
        is_shortened: false,
        is_replaced: false,
        qualifiers,
        facts: routines::trigger_writes::mark_if_unmeasurable(facts, catalog, names),
    }
}

/// Analyses every statement of a query string in order, and carries over what each one changes for
/// the next. Returns true if one alters or drops an object that is not temporary.
fn analyze_statements(analyzer: &mut Analyzer<'_>, tree: &mut pb::ParseResult) -> bool {
    let mut alters_permanent_object = false;
    for raw in &mut tree.stmts {
        let Some(statement) = raw.stmt.as_deref_mut() else { continue };
        analyzer.collector.facts.statements = analyzer.collector.facts.statements.saturating_add(1);

        // Inspect the statement first, because its analysis can change the tree and the known
        // names.
        let keeps_all_routines =
            statement.node.as_ref().is_some_and(routines::function_bodies::changes_no_routines);
        let is_on_temporary =
            ddl::new_relations::targets_only_temporary(statement, &analyzer.resolver);
        let alterations_before = analyzer.collector.extents.alterations;

        analyzer.analyze_statement(statement);

        // The analysis counts each ALTER and DROP, so a higher count means that this was one.
        let alters_object = analyzer.collector.extents.alterations > alterations_before;
        alters_permanent_object |= alters_object && !is_on_temporary;
        analyzer.script.code_changed |= !keeps_all_routines;

        // The analysis sets these two flags for the current statement, and `take` resets them.
        // `names_changing` means that it may change how names resolve, as SET search_path does.
        let ran_code = std::mem::take(&mut analyzer.code.ran_code);
        let changes_names = std::mem::take(&mut analyzer.script.names_changing);
        if changes_names {
            if ran_code {
                // The code could run before or after the change, so its names are uncertain.
                let why = "a statement that changes name resolution also calls user-defined code";
                analyzer.collector.mark_opaque(OpaqueReason::Session(why.to_owned()));
            }
            analyzer.script.names_changed = true;
            // The cached function bodies were analysed under the old name resolution.
            analyzer.code.bodies.clear();
        }
    }

    // Add the code that the statements run without naming it, such as triggers and casts.
    analyzer.record_implicit_code();
    if analyzer.collector.facts.statements == 0 {
        analyzer.collector.facts.kinds.insert(StatementKind::Empty);
    }
    alters_permanent_object
}

const UNSPLIT_QUERY_STRING: &str =
    "a query string in which one statement can change the meaning of another";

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

    /// Returns true if a statement of the query string can change what a later one means, as DDL and PREPARE do.
    /// The facts are then incomplete. Each statement must be decided after the previous one has run (E11).
    #[must_use]
    pub fn needs_splitting(&self) -> bool {
        self.needs_splitting
    }

    /// Returns the constructs that users, agents and masked services may not use freely.
    pub fn rare_sql(&self) -> impl Iterator<Item = &RareSql> {
        self.rare_sql.iter()
    }

    /// Checks the SQL that the server will get in place of the analysed SQL (E11). It must name the same relations.
    /// It may read a column in `masks` only to compute its mask, to keep its value, or for a permitted `Match`.
    pub fn check_rewrite(
        &self,
        sql: &str,
        catalog: &Catalog,
        names: &NameContext,
        masks: &ColumnMasks,
    ) -> Result<CheckedRewrite, RewriteFault> {
        let shortened =
            self.is_shortened.then(|| sql_text::bulk_values::dedup_values_rows_by_shape(sql));
        let sql = shortened.as_ref().and_then(Option::as_deref).unwrap_or(sql);

        let check =
            rewrite_check::RewriteCheck { catalog, names, masks, relations: &self.named_relations };
        parse::with_enough_stack(sql, 0, || Ok(check.run(sql)))?
    }

    /// Returns true if the query string names a relation that has masked columns.
    #[must_use]
    pub fn names_masked_relation(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        mask_sql::mask::references_masked_relation(catalog, masks, &self.facts)
    }

    /// Returns true if the statement changes existing rows that may have masked values. The server then evaluates
    /// their checks, generated columns and index expressions, whose errors can quote those values.
    #[must_use]
    pub fn changes_masked_rows(&self, catalog: &Catalog, masks: &ColumnMasks) -> bool {
        use StatementKind as K;
        let facts = &self.facts;
        let updates =
            facts.rows.upserts || [K::Update, K::Merge].iter().any(|it| facts.kinds.contains(it));
        let has_masks = |table: &RelationUse| {
            row_may_hold_masked_value(catalog, masks, &table.schema, &table.name)
        };

        // A foreign key's action updates the rows of a table that the statement does not name.
        let has_action = |table: &RelationUse| {
            catalog.constraints(table.oid).any(|key| key.has_action && key.referenced == table.oid)
        };
        let may_cascade =
            (updates || facts.kinds.contains(&K::Delete)) && masks.masks_non_system_column();
        facts.writes.iter().any(|it| (updates && has_masks(it)) || (may_cascade && has_action(it)))
    }

    /// Returns `text` with schema-qualified names, or `None` if no name lacks its schema. `text` must be
    /// the SQL that was analysed.
    #[must_use]
    pub fn qualified_sql(&self, text: &str) -> Option<String> {
        if self.is_replaced {
            return Some(self.text.clone());
        }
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
        if self.needs_splitting {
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
        !masks.is_empty() && mask_sql::mask::reads_masked_column(catalog, masks, &self.facts)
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

    /// Returns the number of rows that the query string lists or selects by key, and at least 1. If it fails, each of
    /// them may have tested a guess.
    #[must_use]
    pub fn guessed_row_count(&self) -> u32 {
        self.proposed.rows.unwrap_or(0).saturating_add(self.proposed.keyed_rows).max(1)
    }

    /// Returns the number of values that the query string could probe through a constraint.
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
        if silent || unbounded {
            return None;
        }
        self.proposed.rows.map(|_| self.guessed_row_count())
    }

    /// Returns a reason for each function that reads masked columns. Policy may permit such a
    /// function by name.
    fn masked_reads_by_functions(
        &self,
        catalog: &Catalog,
        masks: &ColumnMasks,
    ) -> Vec<OpaqueReason> {
        let shows = |(_, facts): &&(String, StatementFacts)| {
            mask_sql::mask::reads_masked_column(catalog, masks, facts)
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

        let mut reasons: Vec<_> = found.into_iter().map(OpaqueReason::Oracle).collect();
        reasons.extend(masking::ordering_leaks::find_leaks(catalog, masks, &self.facts));
        let partition_check = partitions::PartitionCheck { catalog, masks };
        for facts in std::iter::once(&self.facts).chain(self.code_reads.iter().map(|(_, it)| it)) {
            reasons.extend(partition_check.find_leaks(facts));
        }
        let replaced = &self.facts.ddl.replaces;
        if !replaced.is_empty() && masks.masks_non_system_column() {
            reasons.extend(replaced.iter().cloned().map(OpaqueReason::Replacement));
        }
        reasons.extend(side_channels::server_activity_call_reasons(catalog, masks, &self.facts));
        reasons.extend(self.masked_reads_by_functions(catalog, masks));
        reasons
    }
}
