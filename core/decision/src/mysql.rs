//! Decides one statement for a MySQL or MariaDB database.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    ColumnMasks, ColumnRef, Decision, Denial, OpaqueReason, StatementFacts, StatementKind, Tag,
    Verdict,
};
use writ_mysql::catalog::MysqlCatalog;
use writ_mysql::{NameScope, SERVER_DATA_COLUMN, StatementAnalysis};
use writ_policy::RequestContext;
use writ_policy::session::{PolicyContext, builtin_denial};

use crate::classified_catalog::SensitiveColumns;
use crate::mask_computations::computation_refusal;
use crate::observe::apply_observe_mode;
use crate::renames::{explain_override_change, renamed_column_ref};
use crate::request::unmaskable_denial;
use crate::sensitivity::{
    KnownColumns, SYSTEM_SENSITIVE, add_sensitive_user_columns, column_ref, column_sensitivity,
};
use crate::unverified_calls::{
    APPROVAL_REQUEST_COMMENT, is_denied_as_opaque, suggest_approval_comment,
};

/// The rule in the refusal of a statement whose rules need something that Writ does not have for MySQL.
pub const MISSING_FEATURE_RULE: &str = "engine.unsupported";

/// The next step after such a refusal.
pub const MISSING_FEATURE_HINT: &str = "ask a policy author to limit that rule to PostgreSQL databases, with context.engine == \"postgresql\"";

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
        let (schema, relation, column) = SERVER_DATA_COLUMN;
        let of_server = SYSTEM_SENSITIVE
            .parse::<Tag>()
            .map(|tag| column_sensitivity(schema, relation, column, &tag));
        let all = add_sensitive_user_columns(
            &catalog.shared,
            &known,
            |_| false,
            of_server.into_iter().collect(),
        );
        let sensitive =
            SensitiveColumns::new(all).with_untrusted_text_columns(&catalog.shared, &known);
        Self { catalog, known, sensitive }
    }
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
}

impl MysqlRequest<'_> {
    /// Analyzes and decides a statement. `evaluate` returns the result of [`Self::evaluate_policy`], perhaps from a cache.
    pub fn decide(
        &self,
        text: &[u8],
        evaluate: impl FnOnce(&StatementFacts) -> Arc<Decision>,
    ) -> MysqlOutcome {
        let mut analysis =
            writ_mysql::analyze(text, &self.database.catalog, self.names, self.masks);
        if let Some(reason) = self.explain_lost_override(&analysis.facts) {
            analysis.facts.opaque.insert(OpaqueReason::Rewrite(reason));
            analysis.is_unmaskable = true;
        }
        self.make_calls_approvable(text, &mut analysis.facts);
        let mut decision = evaluate(&analysis.facts);
        let computed = analysis.computed_on.iter().find(|it| !self.masks.may_compute_on_mask(it));
        let mut code = sqlstate::REFUSED;
        match (&decision.verdict, computed) {
            (Verdict::Deny(_), _) => {
                code = self.refine_denial(&analysis.facts, Arc::make_mut(&mut decision))
            }
            // E3: policy can permit opaque statements, but not a leak.
            _ if analysis.is_unmaskable => {
                Arc::make_mut(&mut decision).verdict = Verdict::Deny(unmaskable_denial())
            }
            (_, Some(column)) => {
                decision = Arc::new(computation_refusal(column, self.policy.subject.epoch))
            }
            (_, None) => {}
        }
        MysqlOutcome { analysis, decision, sqlstate: code }
    }

    /// Applies policy and the session's rules to a statement's facts.
    #[must_use]
    pub fn evaluate_policy(&self, facts: &StatementFacts) -> Decision {
        let sensitive = &self.database.sensitive;
        let used = sensitive.used_by_statement(facts);
        let decision = self.policy.evaluate(facts, &used);
        if let Some((rules, feature)) = self.find_missing_feature(facts, &decision) {
            let reason = format!(
                "a rule for this statement needs {feature}, which Writ does not have for MySQL"
            );
            let denial = Denial { reason, next_step: MISSING_FEATURE_HINT.to_owned() };
            let mut refusal = builtin_denial(MISSING_FEATURE_RULE, denial, decision.epoch);
            refusal.rules.extend(rules);
            return refusal;
        }
        let decision = apply_observe_mode((&self.policy, self.masks), sensitive, facts, decision);
        self.policy.apply_session_rules(decision, facts, "")
    }

    /// Returns the rules that would be skipped for lack of a feature, and that feature.
    fn find_missing_feature(
        &self,
        facts: &StatementFacts,
        decision: &Decision,
    ) -> Option<(Vec<writ_model::RuleId>, &'static str)> {
        use StatementKind as K;
        let PolicyContext { policies, context, .. } = self.policy;
        match &decision.verdict {
            Verdict::Deny(_) => return None,
            Verdict::Hold(terms) if terms.dry_run && policies.demands_dry_run(&decision.rules) => {
                return Some((decision.rules.clone(), "a dry run"));
            }
            Verdict::Hold(_) | Verdict::Allow => {}
        }
        let has_plan = facts
            .kinds
            .iter()
            .all(|it| matches!(it, K::Select | K::Insert | K::Update | K::Delete));
        if !(has_plan && policies.needs_row_estimates())
            || (facts.reads.is_empty() && facts.writes.is_empty())
        {
            return None;
        }
        // The estimate matters if some order of magnitude would give another decision.
        let used = self.database.sensitive.used_by_statement(facts);
        let mut estimates =
            [u64::MAX, 0].into_iter().chain((0..10).map(|exponent| 5 * 10_u64.pow(exponent)));
        estimates.find_map(|rows| {
            let context = RequestContext { rows_expected: Some(rows), ..context.clone() };
            let other = PolicyContext { context: &context, ..self.policy }.evaluate(facts, &used);
            let rules = other.rules.into_iter().filter(|it| !decision.rules.contains(it));
            ((&other.verdict, &other.limits) != (&decision.verdict, &decision.limits))
                .then(|| (rules.collect(), "a row estimate"))
        })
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

    /// MySQL gives a table no identity apart from its name, so an override cannot follow a rename.
    fn explain_lost_override(&self, facts: &StatementFacts) -> Option<String> {
        facts.ddl.moves.iter().find_map(|moved| {
            let relation = self.database.catalog.shared.relation_by_oid(moved.oid)?;
            let names = relation.columns.iter().map(|it| column_ref(relation, &it.name));
            let mut sensitive = names.filter(|it| self.database.sensitive.tag(it).is_some());
            sensitive.find_map(|old: ColumnRef| {
                explain_override_change(
                    &self.database.known,
                    &old,
                    &renamed_column_ref(moved, &old.column),
                )
            })
        })
    }

    /// Words the refusal of an opaque statement as MySQL's tools expect it, and returns its SQLSTATE.
    fn refine_denial(&self, facts: &StatementFacts, decision: &mut Decision) -> SqlState {
        if has_untrusted_call(facts) && self.policy.subject.actor.chain.is_empty() {
            suggest_approval_comment(decision);
        }
        match (is_denied_as_opaque(decision), facts.opaque.first(), &mut decision.verdict) {
            (true, Some(OpaqueReason::Syntax(_)), _) => sqlstate::SYNTAX_ERROR,
            (true, Some(OpaqueReason::UnknownRelation(name)), Verdict::Deny(denial)) => {
                denial.reason = format!("Table '{name}' doesn't exist");
                denial.next_step = "check its name and its database".to_owned();
                sqlstate::UNDEFINED_TABLE
            }
            _ => sqlstate::REFUSED,
        }
    }
}

fn has_untrusted_call(facts: &StatementFacts) -> bool {
    facts.opaque.iter().any(|it| matches!(it, OpaqueReason::UntrustedFunction(_)))
}
