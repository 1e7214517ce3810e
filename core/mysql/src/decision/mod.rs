//! Decides one statement for a MySQL or MariaDB database.

mod flows;
mod snapshot;

use std::sync::Arc;

use writ_decision::SensitiveColumns;
use writ_decision::deployment::{UnapprovedEffects, hold_unapproved_effects};
use writ_decision::flows::{FlowContext, SessionFlowState, StatementFlows, hold_exposures};
use writ_decision::mask_refusals::{
    computation_refusal, describe_way_to_access, refuse_unmaskable, suggest_access_request,
};
use writ_decision::missing_features::missing_feature_refusal;
use writ_decision::observe::apply_observe_mode;
use writ_decision::opaque::{
    APPROVAL_REQUEST_COMMENT, is_denied_as_opaque, suggest_approval_comment,
};
use writ_decision::rare_sql::{self, RARE_SQL_RULE, REWRITE_CHECK_RULE};
use writ_decision::sensitivity::{
    KnownColumns, SYSTEM_SENSITIVE, ServerColumn, add_sensitive_user_columns,
};
use writ_model::engine::DatabaseEngine;
use writ_model::lineage::generated_columns;
use writ_model::mask::MaskMisuse;
use writ_model::mask::{SERVER_ACTIVITY_TAG, SERVER_STATISTICS_TAG};
use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    ColumnMasks, Decision, Denial, OpaqueReason, StatementFacts, StatementKind, Verdict,
};
use writ_policy::session::deployment::DROP_RULE;
use writ_policy::session::{PolicyContext, builtin_denial};

pub use self::flows::{build_catalog, result_positions_of};
pub use self::snapshot::{catalog_snapshot, listing_of_snapshot};
use crate::catalog::MysqlCatalog;
use crate::{
    DiscardedData, NameScope, SERVER_COUNTERS_COLUMN, SERVER_DATA_COLUMN, SERVER_STATISTICS_COLUMN,
    StatementAnalysis, quote_name,
};

/// The columns that stand for the server's own data in policy.
pub const SERVER_COLUMNS: &[ServerColumn] = &[
    ServerColumn { path: SERVER_DATA_COLUMN, tag: SYSTEM_SENSITIVE },
    ServerColumn { path: SERVER_COUNTERS_COLUMN, tag: SERVER_ACTIVITY_TAG },
    ServerColumn { path: SERVER_STATISTICS_COLUMN, tag: SERVER_STATISTICS_TAG },
];

/// A catalog with the classification of its columns.
#[derive(Debug)]
pub struct ClassifiedMysqlCatalog {
    /// The catalog.
    pub catalog: Arc<MysqlCatalog>,
    /// The column classifications.
    pub known: KnownColumns,
    /// The columns that hold, or may hold, sensitive data.
    pub sensitive: SensitiveColumns,
}

impl ClassifiedMysqlCatalog {
    /// Determines the sensitive columns of `catalog`.
    #[must_use]
    pub fn new(catalog: Arc<MysqlCatalog>, known: KnownColumns) -> Self {
        let shared = &catalog.shared;
        let of_server = SERVER_COLUMNS.iter().filter_map(ServerColumn::sensitivity).collect();
        let derived = Vec::from_iter(generated_columns(shared.implicit_code()));

        let all = add_sensitive_user_columns(shared, &known, &derived, |_| false, of_server);
        let sensitive =
            SensitiveColumns::new(all).with_untrusted_text_columns(shared, &known, &derived);
        Self { catalog, known, sensitive }
    }
}

impl MysqlOutcome {
    /// Returns true if the result has masks in place of values.
    #[must_use]
    pub fn reads_masked_values(&self, masks: &ColumnMasks) -> bool {
        self.analysis.masked_sql.is_some() && reads_masked_column(&self.analysis.facts, masks)
    }
}

/// Returns true if a statement reads a column that has a mask.
#[must_use]
pub fn reads_masked_column(facts: &StatementFacts, masks: &ColumnMasks) -> bool {
    facts.reads.iter().any(|read| {
        let of_table = masks.masks_of_relation(&read.schema, &read.name);
        of_table.is_some_and(|masks| read.columns.iter().any(|it| masks.contains_key(it)))
    })
}

/// All inputs of a decision except the SQL (E5).
#[derive(Debug, Clone, Copy)]
pub struct MysqlRequest<'a> {
    /// The principal, policies and request context.
    pub policy: PolicyContext<'a>,
    /// The database's tables.
    pub database: &'a ClassifiedMysqlCatalog,
    /// The state of the session.
    pub names: &'a NameScope,
    /// The principal's masks.
    pub masks: &'a ColumnMasks,
    /// What the session's earlier statements mean for flows of sensitive data.
    pub session: &'a SessionFlowState,
}

/// The outcome of deciding one statement.
#[derive(Debug, Clone, PartialEq)]
pub struct MysqlOutcome {
    /// The facts, and the SQL to send.
    pub analysis: StatementAnalysis,
    /// The decision.
    pub decision: Arc<Decision>,
    /// The SQLSTATE of a refusal.
    pub sqlstate: SqlState,
    /// A query that returns 0 if a deployment's held statement discards no data, and so needs no approval.
    pub data_check: Option<String>,
    /// What must happen because of the sensitive data that the statement stores, if anything must (E12).
    pub flows: Option<Arc<StatementFlows>>,
}

impl MysqlRequest<'_> {
    /// Analyzes the SQL in `text`, and decides whether it may run.
    ///
    /// Policy decides first: `evaluate` returns the result of [`Self::evaluate_policy`], perhaps
    /// from a cache. Built-in checks can then refuse a statement that policy did not deny.
    pub fn decide(
        &self,
        text: &[u8],
        evaluate: impl FnOnce(&StatementFacts) -> Arc<Decision>,
    ) -> MysqlOutcome {
        let mut analysis = self.analyze_for_policy(text);
        let mut decision = evaluate(&analysis.facts);

        // Some masks replace every value of a column with one constant. Filtering or computing on
        // such a column would give a plausible but wrong answer, so it must be enabled explicitly.
        let forbidden_computation =
            analysis.computed_on.iter().find(|column| !self.masks.may_compute_on_mask(column));

        // Nobody is asked to approve what cannot run. Otherwise a denial by policy stands, or else the first built-in
        // refusal that applies is used.
        let mut error_code = sqlstate::REFUSED;
        if let Some(denial) = analysis.session.impossibility.clone() {
            error_code = sqlstate::NOT_SUPPORTED;
            decision = Arc::new(builtin_denial(RARE_SQL_RULE, denial, self.policy.subject.epoch));
        } else if matches!(decision.verdict, Verdict::Deny(_)) {
            error_code = self.refine_denial(&analysis.facts, Arc::make_mut(&mut decision));
        } else if let Some((refusal_code, refusal)) = self.refuse_rare_sql(&analysis) {
            error_code = refusal_code;
            decision = Arc::new(refusal);
        } else if analysis.is_unmaskable {
            // The statement could show the real values of masked columns, which no policy can
            // permit (E3).
            refuse_unmaskable(Arc::make_mut(&mut decision));
        } else if let Some(column) = forbidden_computation {
            let of_table = self.masks.masks_of_relation(&column.schema, &column.relation);
            let mask = of_table.and_then(|masks| masks.get(&column.column));
            let stores_rows = [StatementKind::Create, StatementKind::Insert]
                .iter()
                .any(|kind| analysis.facts.kinds.contains(kind));
            let misuse = match mask.map_or(MaskMisuse::Constant, MaskMisuse::of_constant) {
                MaskMisuse::Constant if stores_rows => MaskMisuse::Stored,
                misuse => misuse,
            };
            let hint = self.describe_way_to_real_values(text, &analysis.facts);
            decision = Arc::new(computation_refusal(&self.policy.subject, column, misuse, &hint));
        }

        if analysis.is_unmaskable {
            self.suggest_access(text, &analysis.facts, Arc::make_mut(&mut decision));
        }

        // A deployment's statement can still be held for approval. `data_check` is then an optional
        // query that tells whether the data that it would drop exists.
        let data_check = self.apply_deployment_guard(&analysis, &mut decision);
        let flows = self.follow_tags(&analysis, &mut decision);
        self.make_owners_view_independent(&mut analysis);
        MysqlOutcome { analysis, decision, sqlstate: error_code, data_check, flows }
    }

    fn describe_way_to_real_values(&self, text: &[u8], facts: &StatementFacts) -> String {
        let used_columns = self.database.sensitive.used_by_statement(facts);
        describe_way_to_access(&self.policy, &used_columns, |masks| {
            self.can_run_with_masks(text, masks)
        })
    }

    fn suggest_access(&self, text: &[u8], facts: &StatementFacts, decision: &mut Decision) {
        let used_columns = self.database.sensitive.used_by_statement(facts);
        suggest_access_request(decision, &self.policy, facts, &used_columns, |masks| {
            self.can_run_with_masks(text, masks)
        });
    }

    /// Returns true if `masks` can be applied to the statement, and give no wrong answer.
    fn can_run_with_masks(&self, text: &[u8], masks: &ColumnMasks) -> bool {
        let analysis = crate::analyze(text, &self.database.catalog, self.names, masks);
        !analysis.is_unmaskable
            && analysis.computed_on.iter().all(|it| masks.may_compute_on_mask(it))
    }

    /// Makes a masked owner's new view use the privileges of its reader. The owner's account is dropped when its masks change.
    fn make_owners_view_independent(&self, analysis: &mut StatementAnalysis) {
        let facts = &analysis.facts;
        let creates_view =
            facts.kinds.contains(&StatementKind::Create) && facts.ddl.kinds.contains("view");
        if creates_view && crate::masks_user_data(self.masks) && self.policy.is_owners_change(facts)
        {
            let sql = analysis.masked_sql.as_ref().unwrap_or(&analysis.sql);
            let rewritten =
                crate::hardening::with_invoker_security(sql, &self.database.catalog, self.names);
            analysis.masked_sql = rewritten.or(analysis.masked_sql.take());
        }
    }

    /// Returns the flows of sensitive data in a statement that may run, and holds it if it exposes any (E12).
    fn follow_tags(
        &self,
        analysis: &StatementAnalysis,
        decision: &mut Arc<Decision>,
    ) -> Option<Arc<StatementFlows>> {
        if matches!(decision.verdict, Verdict::Deny(_)) {
            return None;
        }

        let ClassifiedMysqlCatalog { catalog, known, sensitive } = self.database;
        let context = FlowContext {
            facts: &analysis.facts,
            catalog: &catalog.shared,
            // DDL commits at once.
            committed: &catalog.shared,
            sensitive,
            known,
            masks: self.masks,
            session: self.session,
            delegated: self.policy.context.delegated.as_deref(),
        };
        let uses_variables = analysis.session.uses_variables;
        let flows =
            flows::trace_flows(&analysis.sql, catalog, self.names, uses_variables, context)?;

        hold_exposures(&self.policy, &flows, Arc::make_mut(decision));
        Some(Arc::new(flows))
    }

    /// Analyzes a statement, and completes its facts for policy.
    fn analyze_for_policy(&self, text: &[u8]) -> StatementAnalysis {
        let mut analysis = crate::analyze(text, &self.database.catalog, self.names, self.masks);

        // Masks make an unmaskable statement opaque, so its effects are those of an analysis without masks.
        let is_owners_change = || {
            let unmasked = ColumnMasks::default();
            let plain = crate::analyze(text, &self.database.catalog, self.names, &unmasked);
            self.policy.is_owners_change(&plain.facts)
        };
        if analysis.is_unmaskable && is_owners_change() {
            let names = NameScope { is_owners_change: true, ..self.names.clone() };
            analysis = crate::analyze(text, &self.database.catalog, &names, self.masks);
        }

        writ_decision::wrong_analysis::falsify_in_test_build(&mut analysis.facts);
        if writ_decision::wrong_analysis::forwards_unchanged_in_test_build(text) {
            analysis.masked_sql = None;
        }
        self.policy.context.channel.amend_facts(&mut analysis.facts);
        self.make_calls_approvable(text, &mut analysis.facts);
        analysis
    }

    /// Applies the built-in checks that no policy can override (E11). Returns the SQLSTATE and the
    /// denial of the first check that fails, or `None` if the statement passes all of them.
    fn refuse_rare_sql(&self, analysis: &StatementAnalysis) -> Option<(SqlState, Decision)> {
        let epoch = self.policy.subject.epoch;

        // SQL that was rewritten to mask columns is analyzed a second time. A fault found there
        // could leak real values, so nobody may run the statement.
        if let Some(fault) = &analysis.rewrite_fault {
            let denial = rare_sql::rewrite_check_denial(fault);
            return Some((sqlstate::REFUSED, builtin_denial(REWRITE_CHECK_RULE, denial, epoch)));
        }

        // Deployments, and services without masks, are exempt from the remaining checks.
        let has_masked_data = crate::masks_user_data(self.masks);
        if !rare_sql::restricts_principal(&self.policy, has_masked_data) {
            return None;
        }

        // Nothing is known about a table that the catalog lacks, so it is reported as undefined.
        if let Some(name) = rare_sql::unresolved_relation(&analysis.facts) {
            let denial = unknown_table_denial(name);
            return Some((sqlstate::UNDEFINED_TABLE, builtin_denial(RARE_SQL_RULE, denial, epoch)));
        }

        // Test suites and restores turn constraint checks off, so that is refused only in a
        // protected environment.
        if self.policy.subject.is_protected
            && let Some(variable) = analysis.skipped_check
        {
            let reason =
                format!("the statement could break a constraint, because {variable} is off");
            let next_step =
                format!("run SET {variable} = 1 first, or make the change with `writ migrate`");
            let denial = Denial { reason, next_step };
            return Some((sqlstate::REFUSED, builtin_denial(RARE_SQL_RULE, denial, epoch)));
        }

        None
    }

    /// Changes `decision` from allowed to held for approval if the statement belongs to a
    /// deployment, and has effects that the deployment's request did not name, such as dropping a
    /// table.
    ///
    /// If it is held only because it drops data, returns a query that tells whether that data
    /// exists. Returns `None` in every other case.
    fn apply_deployment_guard(
        &self,
        analysis: &StatementAnalysis,
        decision: &mut Arc<Decision>,
    ) -> Option<String> {
        let deployment = self.policy.context.deployment()?;
        if decision.verdict != Verdict::Allow {
            return None;
        }

        // Collect the tables and columns that the statement discards without permission.
        let mut unapproved_discards = Vec::new();
        for data in &analysis.discards {
            if !deployment.allowance.allows_drop(&data.schema, &data.table, data.column.as_deref())
            {
                unapproved_discards.push(data);
            }
        }

        // The decision stays the same if there are no unapproved effects.
        let may_grant = deployment.allowance.may_grant;
        let effects = unapproved_effects(&analysis.facts, &unapproved_discards, may_grant);
        let guarded = hold_unapproved_effects(deployment, effects, Decision::clone(decision));
        *decision = Arc::new(guarded);

        // Dropping an empty table or column destroys nothing, and needs no approval. If the drop is
        // the only reason for the hold, the caller can run the query to find that out.
        let is_held_only_for_drop =
            matches!(decision.rules.as_slice(), [rule] if rule.as_str() == DROP_RULE);
        if !is_held_only_for_drop {
            return None;
        }
        let conditions: Vec<String> =
            unapproved_discards.into_iter().map(data_exists_condition).collect();
        Some(format!("SELECT {} LIMIT 1", conditions.join(" OR ")))
    }

    /// Applies policy and the session's rules to a statement's facts.
    #[must_use]
    pub fn evaluate_policy(&self, facts: &StatementFacts) -> Decision {
        let sensitive = &self.database.sensitive;
        let used = sensitive.used_by_statement(facts);
        let decision = self.policy.evaluate(facts, &used);
        // A deployment's approval replaces policy and the session's rules.
        if self.policy.context.deployment().is_some() {
            return decision;
        }
        if let Some(refusal) =
            missing_feature_refusal(DatabaseEngine::Mysql, &self.policy, facts, &used, &decision)
        {
            return refusal;
        }
        let decision = apply_observe_mode(&self.policy, self.masks, sensitive, facts, decision);
        self.policy.apply_session_rules(decision, facts, "")
    }

    /// Lets a statement be approved although it calls stored code, if its author asks for that.
    fn make_calls_approvable(&self, text: &[u8], facts: &mut StatementFacts) {
        let comment = APPROVAL_REQUEST_COMMENT.as_bytes();
        if has_untrusted_call(facts)
            && text.windows(comment.len()).any(|it| it == comment)
            && is_denied_as_opaque(&self.evaluate_policy(facts))
        {
            let approvable = |reason| match reason {
                OpaqueReason::UntrustedFunction(name) => OpaqueReason::UnverifiedCall(name),
                other => other,
            };
            facts.opaque = std::mem::take(&mut facts.opaque).into_iter().map(approvable).collect();
        }
    }

    /// Improves the message of a denial in `decision`, and returns the SQLSTATE to send with it.
    ///
    /// A statement is opaque if the analysis could not determine what it does. If the cause is a
    /// syntax error or an unknown table, the client gets the SQLSTATE that MySQL's tools expect.
    fn refine_denial(&self, facts: &StatementFacts, decision: &mut Decision) -> SqlState {
        if is_denied_as_opaque(decision) {
            reword_for_stored_code(facts, decision);
        }

        // A principal that acts for itself is told how to ask for approval of an untrusted call. No approval lifts a mask.
        let acts_for_itself = self.policy.subject.actor.chain.is_empty();
        if acts_for_itself && has_untrusted_call(facts) && masking_obstacle(facts).is_none() {
            suggest_approval_comment(decision);
        }

        if !is_denied_as_opaque(decision) {
            return sqlstate::REFUSED;
        }

        // The server's own tables are not in the catalog, so they have OID 0.
        let mut relations = facts.reads.iter().chain(&facts.writes);
        let uses_only_server_tables =
            facts.ddl.kinds.is_empty() && relations.all(|relation| relation.oid == 0);
        let is_plan = facts.kinds.contains(&StatementKind::Explain);

        // The first reason why the statement is opaque determines the error.
        match (facts.opaque.first(), &mut decision.verdict) {
            (Some(OpaqueReason::Syntax(_)), _) => sqlstate::SYNTAX_ERROR,
            (Some(OpaqueReason::UnknownRelation(name)), Verdict::Deny(denial)) => {
                *denial = unknown_table_denial(name);
                sqlstate::UNDEFINED_TABLE
            }
            // The statement could not be masked. Selecting other columns does not help with EXPLAIN
            // or with the server's own tables, so the advice is replaced.
            (Some(OpaqueReason::Rewrite(_)), Verdict::Deny(denial))
                if is_plan || uses_only_server_tables =>
            {
                let advice =
                    "this needs a session in which nothing is masked; ask an administrator";
                denial.next_step = advice.to_owned();
                sqlstate::REFUSED
            }
            _ => sqlstate::REFUSED,
        }
    }
}

/// Returns the effects of a statement that its deployment's request does not name, or the reason
/// why they are unknown. `discards` has the data that the request does not allow it to drop.
fn unapproved_effects(
    facts: &StatementFacts,
    discards: &[&DiscardedData],
    may_grant: bool,
) -> Result<UnapprovedEffects, OpaqueReason> {
    use StatementKind as K;

    // Unknown syntax could hide any effect, unless the statement only reads or changes rows.
    let only_uses_rows = facts
        .kinds
        .iter()
        .all(|kind| matches!(kind, K::Select | K::Insert | K::Update | K::Delete));
    let unknown_node =
        facts.opaque.iter().find(|reason| matches!(reason, OpaqueReason::UnknownNode(_)));
    if !only_uses_rows && let Some(reason) = unknown_node {
        return Err(reason.clone());
    }

    let changes_privileges = facts.kinds.iter().any(|kind| matches!(kind, K::Grant | K::Role));
    Ok(UnapprovedEffects {
        destroyed: discards.iter().copied().map(discarded_data_name).collect(),
        changes_privileges: changes_privileges && !may_grant,
        is_unbounded: facts.kinds.contains(&K::Server),
    })
}

/// Replaces the words of a denial that assume a function, or a statement that the client could change.
fn reword_for_stored_code(facts: &StatementFacts, decision: &mut Decision) {
    let Verdict::Deny(denial) = &mut decision.verdict else { return };
    let is_call = facts.kinds.contains(&StatementKind::Call);
    if is_call && let Some(reason) = masking_obstacle(facts) {
        denial.reason = reason.detail().to_owned();
        denial.next_step = "ask for unmasked access, or query the tables yourself".to_owned();
        return;
    }

    let [OpaqueReason::UntrustedFunction(name)] = Vec::from_iter(&facts.opaque)[..] else { return };
    if !facts.functions.contains(name) {
        denial.reason = format!("the trigger {name} could leave a masked value in your session");
    } else if is_call {
        denial.reason = format!("no rule permits the procedure {name}");
    } else {
        return;
    }
    denial.next_step = "ask an administrator to permit Action::\"Call\" on it".to_owned();
}

fn masking_obstacle(facts: &StatementFacts) -> Option<&OpaqueReason> {
    facts.opaque.iter().find(|reason| matches!(reason, OpaqueReason::Rewrite(_)))
}

fn unknown_table_denial(name: &str) -> Denial {
    Denial {
        reason: format!("Table '{name}' doesn't exist"),
        next_step: "check its name and its database".to_owned(),
    }
}

fn has_untrusted_call(facts: &StatementFacts) -> bool {
    facts.opaque.iter().any(|it| matches!(it, OpaqueReason::UntrustedFunction(_)))
}

/// Returns `schema.table`, or `schema.table.column`.
fn discarded_data_name(DiscardedData { schema, table, column }: &DiscardedData) -> String {
    match column {
        Some(column) => format!("{schema}.{table}.{column}"),
        None => format!("{schema}.{table}"),
    }
}

/// Returns an SQL condition that is true if the table or the column has data.
fn data_exists_condition(data: &DiscardedData) -> String {
    let schema = quote_name(&data.schema);
    let table = quote_name(&data.table);
    let filter = match &data.column {
        Some(column) => format!(" WHERE {} IS NOT NULL", quote_name(column)),
        None => String::new(),
    };
    // A locking read sees the latest rows, also in a transaction that has an older snapshot.
    format!("EXISTS (SELECT 1 FROM {schema}.{table}{filter} LOCK IN SHARE MODE)")
}
