//! The uncached decision path. Calls [`writ_postgres::decision`] with this session's context and builds a
//! `PostgresDecision` from the result.

use std::sync::Arc;

use writ_audit::EncodedInputs;
use writ_decision::simulation::CATALOG_SNAPSHOT_QUERY;
use writ_decision::{PolicyContext, opaque_facts};
use writ_enforcement::disclosure::DisclosureScope;
use writ_model::{
    ColumnMasks, Decision, Denial, OpaqueReason, StatementFacts, Timestamp, Verdict, sqlstate,
};
use writ_policy::RequestContext;
use writ_postgres::decision::{DecisionOutcome, DecisionRequest};
use writ_postgres::{Analysis, ShapeTemplate, StatementHints};

use super::role_calls::RoleCall;
use super::{catalog_export, recorded_inputs, staleness, statement_profile};
use crate::gate::PostgresDecision;
use crate::policy_gate::StatementEvaluator;
use crate::{disclosure, secrets, stop_session};

impl StatementEvaluator {
    /// Decides `text`. `expected` is the planner's answer, if it was asked for a row estimate.
    pub(super) fn decide(
        &self,
        text: &[u8],
        expected: Option<Option<u64>>,
        now: Timestamp,
    ) -> PostgresDecision {
        let masks = match &self.scope.masks {
            Ok(masks) => masks,
            Err(denial) => return self.refuse_for_mask_error(text, denial.clone()),
        };

        let context = self.request_context(text, expected, now);
        let request = self.decision_request(&context, masks);

        let Ok(sql) = std::str::from_utf8(text) else {
            let mut facts =
                opaque_facts(OpaqueReason::Syntax("the statement is not valid UTF-8".into()));
            facts.statements = 1;
            return self.decide_on_facts(text, facts, None, &request, expected);
        };
        if let Some(decision) = self.decide_call_answered_by_edge(sql, &request, expected) {
            return decision;
        }

        let analysis = request.analyze(sql);
        let mut source = DecisionSource::default();
        let outcome = request.decide_analyzed(sql, &analysis, |facts| {
            let (policy, policy_source) = self.evaluate_policy(&request, text, facts);
            source = policy_source;
            policy
        });

        // Different SQL with the same facts may have a different row estimate.
        let may_share = expected.is_none()
            && !self.inputs.state().policies.needs_row_estimates()
            && request.names.hints == StatementHints::default();
        if may_share
            && let Some(cached) = &source.cached
            && matches_cached_decision(cached, &outcome, masks)
        {
            let qualified = outcome.qualified.clone().map(sql_bytes);
            if let Some(decision) = cached.reuse_for_sql(sql, qualified) {
                self.scope.index_sql_with_same_facts(&decision, cached);
                return decision;
            }
        }

        self.build_decision(text, Some(&analysis), outcome, source.inputs, &request, expected)
    }

    /// Decides a call that the edge answers itself. The server gets SQL that the edge wrote, and nothing of the client's.
    fn decide_call_answered_by_edge(
        &self,
        text: &str,
        question: &DecisionRequest<'_>,
        expected: Option<Option<u64>>,
    ) -> Option<PostgresDecision> {
        let stop_request = stop_session::parse_stop_request(text);
        let (facts, replacement) = if let Some(stop) = stop_request {
            let own_sessions = self.connection.own_sessions.as_ref();
            let is_own = own_sessions.is_some_and(|is_own| is_own(stop.process_id));
            (stop_session::policy_facts(stop), stop_session::replacement_sql(stop, is_own))
        } else if text == CATALOG_SNAPSHOT_QUERY {
            let actor = self.inputs.authorization().actor();
            let query =
                catalog_export::export_query_if_allowed(actor, self.inputs.state(), &self.names)?;
            (catalog_export::policy_facts(), query)
        } else {
            let call = RoleCall::parse(text)?;
            let facts = call.policy_facts();
            let replacement = call.replacement_sql(self.inputs.state(), self.login)?;
            (facts, replacement)
        };

        let mut decision = self.decide_on_facts(text.as_bytes(), facts, None, question, expected);
        decision.qualified = Some(sql_bytes(replacement));
        decision.stop_request = stop_request;
        Some(decision)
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

    /// Decides an EXECUTE. `facts` includes the facts of the prepared statements that it runs.
    pub(super) fn decide_execute(
        &self,
        outer: &PostgresDecision,
        facts: StatementFacts,
        expected: Option<Option<u64>>,
        now: Timestamp,
    ) -> PostgresDecision {
        let none = ColumnMasks::default();
        let masks = self.scope.masks.as_deref().unwrap_or(&none);
        let context = self.request_context(&outer.text, expected, now);
        let question = self.decision_request(&context, masks);
        self.decide_on_facts(&outer.text, facts, Some(outer), &question, expected)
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
        }
    }

    /// Returns policy's decision on these facts, and its source.
    fn evaluate_policy(
        &self,
        question: &DecisionRequest<'_>,
        text: &[u8],
        facts: &StatementFacts,
    ) -> (Decision, DecisionSource) {
        let corrected =
            self.rolled_back_changes(text).and_then(|changes| changes.correct_facts(facts));
        let facts = corrected.as_ref().unwrap_or(facts);

        if let Some(refusal) = self.refuse_if_stale(facts) {
            return (refusal, DecisionSource::default());
        }
        if let Some(refusal) = self.misconfigured_role_refusal(question, facts) {
            return (refusal, DecisionSource::default());
        }

        // A different estimate or rolled-back row count can change the decision for the same facts.
        let RequestContext { rows_expected, rows_undone, .. } = question.policy.context;
        let depends_on_text = rows_expected.is_some() || rows_undone.is_some();
        if !depends_on_text && let Some(cached) = self.scope.get_by_facts(facts) {
            let policy = Decision::clone(&cached.policy);
            let source = DecisionSource { inputs: cached.inputs.clone(), cached: Some(cached) };
            return (policy, source);
        }

        let PolicyContext { context, policies, .. } = question.policy;
        let inputs = recorded_inputs::encode_inputs(facts, question.sensitive, context, policies);
        let policy = question.evaluate_policy(facts);
        (policy, DecisionSource { inputs: Some(inputs), cached: None })
    }

    /// Decides on facts alone. The statement keeps the rewrite of `outer`, if that has one.
    fn decide_on_facts(
        &self,
        text: &[u8],
        facts: StatementFacts,
        outer: Option<&PostgresDecision>,
        question: &DecisionRequest<'_>,
        expected: Option<Option<u64>>,
    ) -> PostgresDecision {
        let (answer, answered) = self.evaluate_policy(question, text, &facts);
        // A deployment's guard has read the SQL, which the facts do not replace.
        let is_guarded = question.policy.context.deployment().is_some()
            && !matches!(answer.verdict, Verdict::Deny(_));
        let answer = match outer {
            Some(outer) if is_guarded => Decision::clone(&outer.policy),
            _ => answer,
        };
        let (policy, sqlstate) = question.apply_session_rules(&facts, answer);

        let mut decided = DecisionOutcome::new(facts, policy, sqlstate);
        if let Some(PostgresDecision { rewritten: Some(sql), masking, .. }) = outer {
            decided.rewritten = Some(String::from_utf8_lossy(sql).into_owned());
            decided.masking = masking.clone();
        }
        self.build_decision(text, None, decided, answered.inputs, question, expected)
    }

    fn build_decision(
        &self,
        text: &[u8],
        analysis: Option<&Analysis>,
        mut decided: DecisionOutcome,
        inputs: Option<Arc<EncodedInputs>>,
        question: &DecisionRequest<'_>,
        expected: Option<Option<u64>>,
    ) -> PostgresDecision {
        if staleness::is_stale_refusal(&decided.decision) {
            decided.sqlstate = sqlstate::UNAVAILABLE;
        }

        // This build exists to test the second barrier on its own.
        if cfg!(feature = "test-pass-through") && question.masks.is_for_limited_role() {
            decided.decision.verdict = Verdict::Allow;
            decided.rewritten = None;
            decided.qualified = None;
        }

        let redacts = self.inputs.state().policies.redacts_record(&decided.decision.rules);
        let by_triggers =
            writ_postgres::trigger_writes(&decided.facts, question.catalog, question.names);
        let mut decision = statement_profile::build_decision(
            text,
            decided,
            &by_triggers,
            question.masks,
            question.sensitive,
        );

        if !matches!(decision.policy.verdict, Verdict::Deny(_)) {
            let mut screen = self.screening_rules(&decision.facts, question.policy.context.now);
            if decision.masking.costs_disabled {
                screen.get_or_insert_default().adds_costs = true;
            }
            decision.screening = screen.map(Arc::new);
            decision.masking.replaces_screened = super::screening::screened_columns_updated_by(
                self,
                &decision.facts,
                question.policy.context.now,
            );
            decision.disclosure = self.disclosure_scope(question).and_then(|scope| {
                disclosure::plan_disclosures(scope, &decision, analysis, question)
            });
        }

        decision.may_sync_at_commit = decision.policy.strict
            && !self.inputs.state().policies.demands_strict_audit(&decision.policy.rules)
            && writ_postgres::is_undone_by_rollback(
                &decision.facts,
                question.catalog,
                question.names,
            );
        // A query string that controls its transaction is split, or else approved without a row limit.
        decision.is_measured = !decision.facts.mixes_transaction_control()
            && question.policy.measures_changes(&decision.facts, &decision.policy.limits);
        decision.inputs = inputs;
        decision.row_estimate = expected;

        if redacts {
            decision.redact_binds = true;
            decision.common.profile =
                decision.profile.without_text().unwrap_or(decision.common.profile);
        }

        decision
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

/// Returns whether `decided` would give the decision `known`, which has the same facts, apart from the text. Every field is named,
/// so that a new one cannot be left out of the comparison.
fn matches_cached_decision(
    known: &PostgresDecision,
    decided: &DecisionOutcome,
    masks: &ColumnMasks,
) -> bool {
    let DecisionOutcome {
        facts,
        decision,
        sqlstate,
        rewritten: None,
        masking,
        qualified: _,
        mask_write_backs,
        may_leak_via_constraint,
        guess_count,
        leaks_after_commit,
    } = decided
    else {
        return false;
    };

    *known.policy == *decision
        && crate::gate::MaskingEffect { replaces_screened: None, ..known.masking.clone() }
            == *masking
        && mask_write_backs.is_empty()
        && known.guesses_per_row
            == masks.leaked_bits_per_changed_row(facts).max(u32::from(*may_leak_via_constraint))
        && (known.sqlstate, known.values_tested, known.leaks_after_commit)
            == (*sqlstate, *guess_count, *leaks_after_commit)
}

/// Returns true if the planner can estimate a statement: a single query or DML statement, possibly
/// wrapped in a command that runs it later.
pub(super) fn can_planner_estimate_rows(facts: &StatementFacts) -> bool {
    use writ_model::StatementKind as K;
    let plannable = |k: &K| matches!(k, K::Select | K::Insert | K::Update | K::Delete | K::Merge);
    facts.statements == 1 && !facts.kinds.is_empty() && facts.kinds.iter().all(plannable)
}
