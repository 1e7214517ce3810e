//! The rules of a session that apply in addition to policy, whatever the database engine.

mod channels;
mod delegation;
pub mod deployment;
mod limit_checks;
mod roles;

pub use roles::{ROLE_RULE, SessionRules, authorize_connection, mapped_role};
use writ_model::{
    Decision, Denial, Epoch, Limits, PrincipalKind, RuleId, StatementFacts, StatementKind, Verdict,
};

use crate::{ColumnSensitivity, Policies, PolicySubject, RequestContext};

/// The inputs of a decision other than the SQL and the database: the principal, the policies and
/// the request context.
#[derive(Debug, Clone, Copy)]
pub struct PolicyContext<'a> {
    /// The policy set in force.
    pub policies: &'a Policies,
    /// The principal and the target database.
    pub subject: PolicySubject<'a>,
    /// The time, the client's origin, and what is known about the statement before it runs.
    pub context: &'a RequestContext,
    /// The rules that apply to every statement of the session.
    pub session: SessionRules<'a>,
}

impl PolicyContext<'_> {
    /// Decides a statement from its facts alone, such as those in a past audit record. `used` lists
    /// the sensitive columns among them. `role` is the session's role as reported by the database.
    #[must_use]
    pub fn decide(
        &self,
        facts: &StatementFacts,
        used: &[ColumnSensitivity],
        role: &str,
    ) -> Decision {
        self.apply_session_rules(self.evaluate(facts, used), facts, role)
    }

    /// Evaluates policy, without the rules of the session.
    pub fn evaluate(&self, facts: &StatementFacts, used: &[ColumnSensitivity]) -> Decision {
        let approved = self
            .context
            .deployment()
            .and_then(|_| deployment::deployment_decision(facts, self.subject.epoch));
        approved.unwrap_or_else(|| self.policies.decide(&self.subject, self.context, facts, used))
    }

    /// Returns true if the rows that a statement changes must be counted before they commit (E11).
    /// The edge proxy does this by running the statement in a transaction, which it can roll back.
    #[must_use]
    pub fn measures_changes(&self, facts: &StatementFacts, limits: &Limits) -> bool {
        use StatementKind as K;
        let has_any_kind = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));

        // Deployments are never measured, and services only if they have a row limit.
        let is_service = self.subject.actor.principal.id.kind() == PrincipalKind::Service;
        let is_unlimited_service = is_service && limits.rows_affected_max.is_none();
        if is_unlimited_service || self.context.deployment().is_some() {
            return false;
        }

        // A procedure can commit, which it may not do in the edge's transaction.
        if has_any_kind(&[K::Do, K::Call]) {
            return false;
        }

        if facts.changes_rows() {
            return true;
        }

        // Some DDL and utility commands, such as VACUUM, cannot run in a transaction. This matters
        // only for a single statement, because the server runs several in one transaction anyway.
        let is_utility =
            |kind: &K| kind.is_modifying() && !matches!(kind, K::Create | K::Alter | K::AlterNew);
        let may_reject_transaction =
            facts.has_permanent_ddl() || facts.kinds.iter().any(is_utility);
        if may_reject_transaction && facts.statements == 1 {
            return false;
        }

        // No change of rows is visible here, but a function that the analysis cannot see into (an
        // opaque one) could make any. It runs only if the statement evaluates expressions, and is
        // not merely being prepared.
        let is_opaque = !facts.opaque.is_empty();
        let has_expressions =
            has_any_kind(&[K::Select, K::CopyOut, K::Explain, K::Create, K::Alter, K::AlterNew]);
        is_opaque && has_expressions && facts.prepares.is_empty()
    }

    /// Adds the session's limits to policy's `decision`, and denies a statement that breaks a rule
    /// of the session. `role` is the session's role as reported by the database.
    pub fn apply_session_rules(
        &self,
        mut decision: Decision,
        facts: &StatementFacts,
        role: &str,
    ) -> Decision {
        decision.limits.tighten(self.session.limits);
        if let Some(delegated) = self.context.delegated.as_deref()
            && delegated.delegation.job.is_none()
        {
            delegation::add_budget(&mut decision, self.subject.actor, delegated, facts);
        }

        // If a built-in rule refuses the statement, the decision names only that rule.
        if let Some((rule, denial)) = self.find_broken_session_rule(&decision, facts, role) {
            decision.rules = rule.parse::<RuleId>().into_iter().collect();
            decision.verdict = Verdict::Deny(denial);
        }

        if decision.verdict == Verdict::Allow && self.is_owners_change(facts) {
            decision.rules.extend(SCHEMA_OWNER_RULE.parse().ok());
        }

        channels::deny_hold_in_mcp_query_tool(self.context.channel, &mut decision);
        decision
    }

    /// Returns true if a statement changes something, and only in schemas that the principal owns.
    #[must_use]
    pub fn is_owners_change(&self, facts: &StatementFacts) -> bool {
        let owned = &self.session.limits.owned_schemas;
        if owned.is_empty() {
            return false;
        }

        let changed = facts.changed_schemas();
        !changed.is_empty() && changed.iter().all(|schema| owned.contains(*schema))
    }

    /// Returns the id and the denial of the first session rule that the statement breaks.
    fn find_broken_session_rule(
        &self,
        decision: &Decision,
        facts: &StatementFacts,
        role: &str,
    ) -> Option<(&'static str, Denial)> {
        // The channel's refusal replaces even an earlier denial.
        if let Some(refusal) = channels::channel_denial(self.context.channel, facts) {
            return Some(refusal);
        }

        // The role and the limits are checked only for a statement that could otherwise run.
        if matches!(decision.verdict, Verdict::Deny(_)) {
            return None;
        }
        roles::role_change_denial(self.session.role, role, facts)
            .or_else(|| limit_checks::session_limit_denial(facts, &decision.limits, &self.session))
    }
}

/// Returns a denial by one of Writ's built-in rules, without evaluating policy.
#[must_use]
pub fn builtin_denial(rule: &str, denial: Denial, epoch: Epoch) -> Decision {
    Decision {
        verdict: Verdict::Deny(denial),
        rules: rule.parse::<RuleId>().into_iter().collect(),
        permits: Vec::new(),
        epoch,
        strict: true,
        limits: Limits::default(),
    }
}

/// The rule that the record of a statement names if policy allowed it, and a budget was used up.
pub const BUDGET_EXHAUSTED_RULE: &str = "budget.exhausted";

/// The rule that the record of a refused write also names if its agent has read untrusted text. A detection looks for it.
pub const READ_UNTRUSTED_TEXT_RULE: &str = "delegation.read-untrusted-text";

/// The rule that a statement's record also names if it changes only its principal's own schemas. The evidence pack looks for it.
pub(crate) const SCHEMA_OWNER_RULE: &str = "schema-owner";
