//! The uncached decision path. Calls [`writ_postgres::decision`] with this session's context and builds a
//! `PostgresDecision` from the result.

use std::sync::Arc;

use writ_audit::EncodedInputs;
use writ_decision::flows::StatementFlows;
use writ_decision::simulation::{CATALOG_SNAPSHOT_QUERY, may_read_catalog};
use writ_decision::{PolicyContext, builtin_denial, opaque_facts};
use writ_enforcement::disclosure::DisclosureScope;
use writ_model::row_images::RowImageCall;
use writ_model::{
    ColumnMasks, Decision, Denial, OpaqueReason, StatementFacts, Timestamp, Verdict, sqlstate,
};
use writ_policy::RequestContext;
use writ_postgres::decision::row_images::{CallPlanner, ROW_IMAGES_RULE};
use writ_postgres::decision::{DecisionOutcome, DecisionRequest};
use writ_postgres::hardening::replace_own_schema_creation;
use writ_postgres::{Analysis, ShapeTemplate, StatementHints};

use super::login_choice::SESSION_LOGIN_QUERY;
use super::{catalog_export, recorded_inputs, staleness, statement_profile};
use crate::gate::PostgresDecision;
use crate::policy_gate::StatementEvaluator;
use crate::{disclosure, secrets, stop_session};

impl StatementEvaluator {
    /// Analyzes the SQL `text`, and decides whether policy allows it, denies it or requires an
    /// approval. The result also has any rewritten SQL, and the statement's audit details.
    ///
    /// `row_estimate` is `None` if the planner was not asked how many rows the statement affects,
    /// `Some(None)` if it gave no answer, and `Some(Some(rows))` otherwise.
    pub(super) fn decide(
        &self,
        text: &[u8],
        row_estimate: Option<Option<u64>>,
        now: Timestamp,
    ) -> PostgresDecision {
        // If it is not known which columns are hidden from this user, nothing may run.
        let masks = match &self.scope.masks {
            Ok(masks) => masks,
            Err(denial) => return self.refuse_for_mask_error(text, denial.clone()),
        };
        let context = self.request_context(text, row_estimate, now);
        let request = self.decision_request(&context, masks);

        // Invalid text and the edge's own calls are decided without SQL analysis.
        let Ok(sql) = std::str::from_utf8(text) else {
            let reason = OpaqueReason::Syntax("the statement is not valid UTF-8".into());
            let mut facts = opaque_facts(reason);
            facts.statements = 1;
            return self.decide_on_facts(text, facts, None, &request, row_estimate);
        };
        if let Some(decision) = self.decide_call_answered_by_edge(sql, &request, row_estimate) {
            return decision;
        }

        // Analysis reduces the SQL to its "facts" (the tables, columns and functions that it uses),
        // and the closure supplies policy's verdict on them. It also sets `source`, which has the
        // complete decision on earlier SQL with the same facts, if the verdict came from the cache.
        let analysis = request.analyze(sql);
        let mut source = DecisionSource::default();
        let mut outcome = request.decide_analyzed(sql, &analysis, |facts| {
            let (policy, policy_source) = self.evaluate_policy(&request, text, facts);
            source = policy_source;
            policy
        });
        if let Some(role) = &self.role
            && let Some(replacement) = replace_own_schema_creation(sql, &outcome.facts, role)
        {
            outcome.qualified = Some(replacement);
        }

        // Copying that earlier decision is cheaper than building a new one. It is not valid if a
        // row estimate or a hint (such as a bind value) is involved, because the facts omit those.
        let may_reuse = row_estimate.is_none()
            && !self.inputs.state().policies.needs_row_estimates()
            && request.names.hints == StatementHints::default();
        if may_reuse
            && let Some(cached) = &source.cached
            && let Some(decision) = self.reuse_decision(cached, sql, &outcome, masks)
        {
            return decision;
        }

        self.build_decision(text, Some(&analysis), outcome, source.inputs, &request, row_estimate)
    }

    /// Copies `cached`, the decision on other SQL with the same facts, for `sql`. Returns `None` if
    /// `outcome` would give a decision that differs in more than its text.
    #[inline]
    fn reuse_decision(
        &self,
        cached: &Arc<PostgresDecision>,
        sql: &str,
        outcome: &DecisionOutcome,
        masks: &ColumnMasks,
    ) -> Option<PostgresDecision> {
        if !matches_cached_decision(cached, outcome, masks) {
            return None;
        }
        let qualified = outcome.qualified.clone().map(sql_bytes);
        let decision = cached.reuse_for_sql(sql, qualified)?;
        self.scope.index_sql_with_same_facts(&decision, cached);
        Some(decision)
    }

    /// Decides `text` if it is one of the special calls that the edge implements itself. Returns
    /// `None` for any other SQL, which must be analyzed as usual.
    ///
    /// Such a call is not analyzed. Each kind has fixed `facts` that describe it to policy, and
    /// `replacement` SQL that the edge writes. The server gets none of the client's text.
    fn decide_call_answered_by_edge(
        &self,
        text: &str,
        request: &DecisionRequest<'_>,
        row_estimate: Option<Option<u64>>,
    ) -> Option<PostgresDecision> {
        let stop_request = stop_session::parse_stop_request(text);
        let (facts, replacement) = if let Some(stop) = stop_request {
            // The call cancels or terminates a session.
            let is_own_session = match &self.connection.own_sessions {
                Some(is_own_process) => is_own_process(stop.process_id),
                None => false,
            };
            (stop_session::policy_facts(stop), stop_session::replacement_sql(stop, is_own_session))
        } else if text == CATALOG_SNAPSHOT_QUERY {
            // The call exports the catalog.
            let actor = self.inputs.authorization().actor();
            let query =
                catalog_export::export_query_if_allowed(actor, self.inputs.state(), &self.names)?;
            (catalog_export::policy_facts(), query)
        } else if text == SESSION_LOGIN_QUERY {
            self.answer_session_login_call()
        } else {
            let call = RowImageCall::from_sql(text)?;
            let planner = CallPlanner {
                catalog: request.catalog,
                sees_all_changes: may_read_catalog(self.inputs.authorization().actor()),
                visible_columns: &|table| self.visible_columns(table),
            };
            match planner.plan(&call) {
                Ok(planned) => planned,
                Err(denial) => return Some(self.refuse_row_image_call(text, denial, request)),
            }
        };

        let mut decision =
            self.decide_on_facts(text.as_bytes(), facts, None, request, row_estimate);
        // `qualified` is the SQL that is sent in place of the client's.
        decision.qualified = Some(sql_bytes(replacement));
        decision.stop_request = stop_request;
        Some(decision)
    }

    fn refuse_row_image_call(
        &self,
        text: &str,
        denial: Denial,
        request: &DecisionRequest<'_>,
    ) -> PostgresDecision {
        let mut facts = opaque_facts(OpaqueReason::UnknownNode(denial.reason.clone()));
        facts.statements = 1;

        let decision = builtin_denial(ROW_IMAGES_RULE, denial, request.policy.subject.epoch);
        let outcome = DecisionOutcome::new(facts, decision, sqlstate::REFUSED);
        self.build_decision(text.as_bytes(), None, outcome, None, request, None)
    }

    /// Returns a template that applies `decision` to other statements of the same shape. A statement
    /// with different literals is decided from scratch to confirm it, so a cached decision equals a
    /// fresh one (E5).
    pub(super) fn build_shape_cache_template(
        &self,
        decision: &PostgresDecision,
        now: Timestamp,
    ) -> Option<ShapeTemplate> {
        let text = std::str::from_utf8(&decision.text).ok()?;
        let sent = decision.changed_sql().map(std::str::from_utf8).transpose().ok()?;

        // With a `Match` right, the literal itself is compared with the masked column.
        let matches = self.scope.masks.as_ref().is_ok_and(|masks| masks.may_match_any_column());
        if (matches && decision.is_rewritten_for_masking())
            || secrets::may_contain_secret(&decision.text)
        {
            return None;
        }

        let assignments = decision.rewritten.is_none() && !decision.redact_binds;
        ShapeTemplate::new(text, sent, assignments, |probe| {
            let fresh = self.decide(probe.as_bytes(), None, now);
            let sql = fresh.changed_sql();
            (decision.reuse_for_other_literals(probe, sql.map(Box::from))? == fresh)
                .then(|| sql.map(|sql| String::from_utf8_lossy(sql).into_owned()))
        })
    }

    /// Decides an EXECUTE. `facts` includes the facts of the prepared statements that it runs, and `executed` has
    /// their flows of sensitive data.
    pub(super) fn decide_execute(
        &self,
        outer: &PostgresDecision,
        facts: StatementFacts,
        executed: &[&StatementFlows],
        expected: Option<Option<u64>>,
        now: Timestamp,
    ) -> PostgresDecision {
        let none = ColumnMasks::default();
        let masks = self.scope.masks.as_deref().unwrap_or(&none);
        let context = self.request_context(&outer.text, expected, now);
        let question = self.decision_request(&context, masks);
        self.decide_on_facts(&outer.text, facts, Some((outer, executed)), &question, expected)
    }

    pub(super) fn request_context(
        &self,
        text: &[u8],
        expected: Option<Option<u64>>,
        now: Timestamp,
    ) -> RequestContext {
        RequestContext {
            rows_expected: expected.flatten(),
            rows_undone: self.rolled_back_changes(text).map(|it| it.rows),
            ..self.inputs.authorization().request_context(now)
        }
    }

    /// Builds the decision request for this session.
    pub(super) fn decision_request<'a>(
        &'a self,
        context: &'a RequestContext,
        masks: &'a ColumnMasks,
    ) -> DecisionRequest<'a> {
        DecisionRequest {
            policy: self.inputs.policy_context(context, self.connection.label.as_ref()),
            names: &self.sql_names,
            catalog: self.catalog(),
            sensitive: self.sensitive_columns(),
            masks,
            shared: self.inputs.state().classified_catalog(),
            session: self.flow_state(),
        }
    }

    /// Returns policy's verdict on the `facts` of the statement `text`: the tables, columns and
    /// functions that it uses.
    ///
    /// The `DecisionSource` has the encoded inputs of the evaluation for the audit record, and the
    /// cache entry if there was one. It is empty if the statement was refused without asking
    /// policy.
    fn evaluate_policy(
        &self,
        request: &DecisionRequest<'_>,
        text: &[u8],
        facts: &StatementFacts,
    ) -> (Decision, DecisionSource) {
        // This statement may be the retry of a run that was rolled back because of what it changed.
        // The changes that were measured then replace the predicted ones.
        let undone_changes = self.rolled_back_changes(text);
        let corrected_facts = undone_changes.and_then(|changes| changes.correct_facts(facts));
        let facts = corrected_facts.as_ref().unwrap_or(facts);

        // Refuse without asking policy if the edge's inputs are out of date, or if the session's
        // database role is not set up correctly for one of the tables.
        if let Some(refusal) = self.refuse_if_stale(facts) {
            return (refusal, DecisionSource::default());
        }
        if let Some(refusal) = self.misconfigured_role_refusal(request, facts) {
            return (refusal, DecisionSource::default());
        }

        // Equal facts get equal verdicts, so the cache is keyed by facts. It cannot be used if the
        // verdict may also depend on an estimated or a measured number of rows.
        let RequestContext { rows_expected, rows_undone, .. } = request.policy.context;
        let has_row_count = rows_expected.is_some() || rows_undone.is_some();
        if !has_row_count && let Some(cached) = self.scope.get_by_facts(facts) {
            let policy = Decision::clone(&cached.policy);
            let source = DecisionSource { inputs: cached.inputs.clone(), cached: Some(cached) };
            return (policy, source);
        }

        // The inputs of a fresh evaluation are kept for the audit record.
        let PolicyContext { context, policies, .. } = request.policy;
        let inputs = recorded_inputs::encode_inputs(facts, request.sensitive, context, policies);
        let policy = request.evaluate_policy(facts);
        (policy, DecisionSource { inputs: Some(inputs), cached: None })
    }

    /// Decides a statement from `facts` (the tables, columns and functions that it uses) that the
    /// caller supplies, instead of analyzing `text`.
    ///
    /// For an EXECUTE, `facts` includes those of the prepared statement, and `execute` has the
    /// decision on the EXECUTE's own SQL and the flows of the prepared statements. `row_estimate` is the planner's answer, if it was asked
    /// for one.
    fn decide_on_facts(
        &self,
        text: &[u8],
        facts: StatementFacts,
        execute: Option<(&PostgresDecision, &[&StatementFlows])>,
        request: &DecisionRequest<'_>,
        row_estimate: Option<Option<u64>>,
    ) -> PostgresDecision {
        let outer = execute.map(|(outer, _)| outer);
        let (on_facts, source) = self.evaluate_policy(request, text, &facts);

        // In a deployment (an approved run of a migration tool), the verdict also depends on a
        // check of the SQL itself, which only `outer` has had. That verdict is kept, unless the
        // facts are denied.
        let is_deployment = request.policy.context.deployment().is_some();
        let is_denied = matches!(on_facts.verdict, Verdict::Deny(_));
        let chosen = match outer {
            Some(outer) if is_deployment && !is_denied => Decision::clone(&outer.policy),
            _ => on_facts,
        };

        // The session has rules of its own, which can add limits or deny the statement.
        let (policy, sqlstate) = request.apply_session_rules(&facts, chosen);

        // If the EXECUTE's own SQL was rewritten to mask columns, that rewrite still applies.
        let mut outcome = DecisionOutcome::new(facts, policy, sqlstate);
        if let Some(outer) = outer
            && let Some(sql) = &outer.rewritten
        {
            outcome.rewritten = Some(String::from_utf8_lossy(sql).into_owned());
            outcome.masking = outer.masking.clone();
        }
        if let Some((_, executed)) = execute {
            request.follow_tags(&String::from_utf8_lossy(text), &mut outcome, executed);
        }
        self.build_decision(text, None, outcome, source.inputs, request, row_estimate)
    }

    /// Turns `outcome`, which has policy's verdict on the statement `text`, into the complete
    /// decision that the session enforces and records.
    ///
    /// `inputs` has what policy was given, encoded for the audit record. `row_estimate` is the
    /// planner's answer, if it was asked for one.
    fn build_decision(
        &self,
        text: &[u8],
        analysis: Option<&Analysis>,
        mut outcome: DecisionOutcome,
        inputs: Option<Arc<EncodedInputs>>,
        request: &DecisionRequest<'_>,
        row_estimate: Option<Option<u64>>,
    ) -> PostgresDecision {
        let DecisionRequest { catalog, names, masks, sensitive, .. } = *request;
        let policies = &self.inputs.state().policies;

        // A refusal because the edge's inputs are out of date is temporary, and its SQLSTATE says
        // so.
        if staleness::is_stale_refusal(&outcome.decision) {
            outcome.sqlstate = sqlstate::UNAVAILABLE;
        }

        // Only in a test build: let everything through unchanged, to check that the privileges of
        // the database role protect the data even without the edge.
        writ_decision::mark_test_build!("test-pass-through");
        if cfg!(feature = "test-pass-through") && masks.is_for_limited_role() {
            outcome.decision.verdict = Verdict::Allow;
            outcome.rewritten = None;
            outcome.qualified = None;
        }

        let redacts_record = policies.redacts_record(&outcome.decision.rules);
        let trigger_writes = writ_postgres::trigger_writes(&outcome.facts, catalog, names);
        let mut decision = statement_profile::build_decision(
            text,
            outcome,
            &trigger_writes,
            masks,
            sensitive,
            catalog,
        );
        decision.inputs = inputs;
        decision.row_estimate = row_estimate;

        // If the statement may run, plan how its results are scanned for sensitive values.
        if !matches!(decision.policy.verdict, Verdict::Deny(_)) {
            self.plan_result_inspection(&mut decision, analysis, request);
        }

        // "Strict" means that the audit record must be on disk before the statement runs. That can
        // wait until the commit if a rollback would undo all of its effects, unless a rule says
        // otherwise (E6).
        decision.may_sync_at_commit = decision.policy.strict
            && !policies.demands_strict_audit(&decision.policy.rules)
            && writ_postgres::is_undone_by_rollback(&decision.facts, catalog, names);

        // A "measured" statement has its changed rows counted before they commit. That is not
        // possible if the query string controls the transaction itself. Such a string is either
        // split into its statements, or approved without a row limit.
        decision.is_measured = !decision.facts.mixes_transaction_control()
            && request.policy.measures_changes(&decision.facts, &decision.policy.limits);

        // A rule can keep the SQL and its values out of the audit record.
        if redacts_record {
            decision.redact_binds = true;
            decision.recorded_keys = None;
            if let Some(redacted_profile) = decision.profile.without_text() {
                decision.common.profile = redacted_profile;
            }
        }

        decision
    }

    /// Adds the screening rules and the disclosure plan to a decision that may run.
    fn plan_result_inspection(
        &self,
        decision: &mut PostgresDecision,
        analysis: Option<&Analysis>,
        request: &DecisionRequest<'_>,
    ) {
        let now = request.policy.context.now;

        // An EXPLAIN whose estimates were turned off gets constant ones during screening.
        let mut screening = self.screening_rules(&decision.facts, now);
        if decision.masking.costs_disabled {
            screening.get_or_insert_default().adds_costs = true;
        }
        decision.screening = screening.map(Arc::new);
        decision.masking.replaces_screened =
            super::screening::screened_columns_updated_by(self, &decision.facts, now);

        let scope = self.disclosure_scope(request);
        decision.common.disclosure = scope.and_then(|scope| {
            disclosure::plan_disclosures(scope, &decision.common, analysis, request)
        });
    }

    fn disclosure_scope(&self, request: &DecisionRequest<'_>) -> Option<&DisclosureScope> {
        let config = &self.inputs.state().config;
        let actor = self.inputs.authorization().actor();
        let scope = || DisclosureScope::new(config, actor, request.sensitive.list(), request.masks);
        self.scope.disclosures.get_or_init(scope).as_ref()
    }

    /// Returns true if policy does not let the principal read every column of a relation without an approval.
    pub(super) fn forbids_reading_all_columns(
        &self,
        schema: &str,
        name: &str,
        masks: &ColumnMasks,
    ) -> bool {
        if self.catalog().relation(schema, name).is_none() {
            return false;
        }
        let [schema, name] = [schema, name].map(|it| it.replace('"', "\"\""));
        let text = format!("TABLE \"{schema}\".\"{name}\"");
        let context = self.inputs.context_at_refresh();
        let question = self.decision_request(&context, masks);
        let analysis = question.analyze(&text);
        question.evaluate_policy(analysis.facts()).verdict != Verdict::Allow
    }

    /// Refuses a statement because the masks could not be evaluated (C5).
    fn refuse_for_mask_error(&self, text: &[u8], denial: Denial) -> PostgresDecision {
        let decision =
            writ_decision::builtin_denial("masks", denial, self.inputs.state().config.epoch);
        self.decision_without_relations(
            text,
            DecisionOutcome::new(StatementFacts::default(), decision, sqlstate::REFUSED),
        )
    }

    /// Builds a `PostgresDecision` for a statement that uses no relation.
    pub(super) fn decision_without_relations(
        &self,
        text: &[u8],
        decided: DecisionOutcome,
    ) -> PostgresDecision {
        statement_profile::build_decision(
            text,
            decided,
            &[],
            &ColumnMasks::default(),
            self.sensitive_columns(),
            self.catalog(),
        )
    }
}

pub(super) fn sql_bytes(sql: String) -> Box<[u8]> {
    sql.into_bytes().into_boxed_slice()
}

/// The source of a policy decision.
#[derive(Default)]
struct DecisionSource {
    /// The inputs to policy evaluation.
    inputs: Option<Arc<EncodedInputs>>,
    /// The cached `PostgresDecision` with the same facts, if the decision came from one.
    cached: Option<Arc<PostgresDecision>>,
}

/// Returns true if `cached`, the decision on other SQL with the same facts (tables, columns and
/// functions), can be copied instead of building a new decision from `outcome`. That requires
/// everything except the SQL text to come out the same.
fn matches_cached_decision(
    cached: &PostgresDecision,
    outcome: &DecisionOutcome,
    masks: &ColumnMasks,
) -> bool {
    // Every field is named, so that a new one cannot be left out of the comparison.
    let DecisionOutcome {
        facts,
        decision,
        sqlstate,
        rewritten,
        masking,
        qualified: _,
        mask_write_backs,
        may_leak_via_constraint,
        guess_count,
        leaks_after_commit,
        flows,
    } = outcome;

    // Rewritten SQL, and the written values that may be masks, are specific to one SQL string.
    if rewritten.is_some() || *flows != cached.flows || !mask_write_backs.is_empty() {
        return false;
    }

    // The verdict and the masking must agree. `replaces_screened` is left out of the comparison,
    // because it is set only when the decision is built, so `outcome` does not have it yet.
    let mut cached_masking = cached.masking.clone();
    cached_masking.replaces_screened = None;
    if *cached.policy != *decision || cached_masking != *masking {
        return false;
    }

    // The remaining fields include how much the statement could reveal about masked values, which
    // is counted in "guesses". Compute that as `statement_profile::build_decision` does.
    let leaked_bits = masks.leaked_bits_per_changed_row(facts);
    let guesses_per_row = leaked_bits.max(u32::from(*may_leak_via_constraint));
    cached.guesses_per_row == guesses_per_row
        && cached.sqlstate == *sqlstate
        && cached.values_tested == *guess_count
        && cached.leaks_after_commit == *leaks_after_commit
}

/// Returns true if the planner can estimate a statement: a single query or DML statement, possibly
/// wrapped in a command that runs it later.
pub(super) fn can_planner_estimate_rows(facts: &StatementFacts) -> bool {
    use writ_model::StatementKind as K;
    let plannable = |k: &K| matches!(k, K::Select | K::Insert | K::Update | K::Delete | K::Merge);
    facts.statements == 1 && !facts.kinds.is_empty() && facts.kinds.iter().all(plannable)
}
