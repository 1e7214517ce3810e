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
    #[must_use]
    pub fn measures_changes(&self, facts: &StatementFacts, limits: &Limits) -> bool {
        use StatementKind as K;
        let is_service = self.subject.actor.principal.id.kind() == PrincipalKind::Service;
        if (is_service && limits.rows_affected_max.is_none()) || self.context.deployment().is_some()
        {
            return false;
        }

        // Some commands cannot run in a transaction. The server puts several statements into one anyway.
        let is_utility =
            |kind: &K| kind.is_modifying() && !matches!(kind, K::Create | K::Alter | K::AlterNew);
        let is_command = facts.statements == 1
            && (facts.has_permanent_ddl() || facts.kinds.iter().any(is_utility));

        // A function that policy has permitted can change anything.
        let has_expressions = [K::Select, K::CopyOut, K::Explain, K::Create, K::Alter, K::AlterNew]
            .iter()
            .any(|it| facts.kinds.contains(it));
        let runs_unknown_code =
            !facts.opaque.is_empty() && has_expressions && facts.prepares.is_empty() && !is_command;

        // A procedure can commit, which it may not do in the edge's transaction.
        let may_commit = [K::Do, K::Call].iter().any(|it| facts.kinds.contains(it));
        (facts.changes_rows() || runs_unknown_code) && !may_commit
    }

    /// Adds the session's limits, and denies a statement for which they could not be enforced.
    pub fn apply_session_rules(
        &self,
        mut decision: Decision,
        facts: &StatementFacts,
        role: &str,
    ) -> Decision {
        decision.limits.tighten(self.session.limits);
        let delegated = self.context.delegated.as_deref();
        if let Some(delegated) = delegated {
            delegation::add_budget(&mut decision, self.subject.actor, delegated, facts);
        }

        let channel = self.context.channel;
        let is_denied = matches!(decision.verdict, Verdict::Deny(_));
        let mut refusal = channels::channel_denial(channel, facts);
        if refusal.is_none() && !is_denied {
            refusal = roles::role_change_denial(self.session.role, role, facts).or_else(|| {
                limit_checks::session_limit_denial(facts, &decision.limits, self.session.read_only)
            });
        }

        if let Some((rule, denial)) = refusal {
            decision.rules = rule.parse::<RuleId>().into_iter().collect();
            decision.verdict = Verdict::Deny(denial);
        }

        channels::deny_hold_in_mcp_query_tool(channel, &mut decision);
        decision
    }
}

/// Returns a denial by one of Writ's built-in rules, without evaluating policy.
#[must_use]
pub fn builtin_denial(rule: &str, denial: Denial, epoch: Epoch) -> Decision {
    Decision {
        verdict: Verdict::Deny(denial),
        rules: rule.parse::<RuleId>().into_iter().collect(),
        epoch,
        strict: true,
        limits: Limits::default(),
    }
}

/// The rule that the record of a statement names if policy allowed it, and a budget was used up.
pub const BUDGET_EXHAUSTED_RULE: &str = "budget.exhausted";

/// The rule that the record of a refused write also names if its agent has read untrusted text. A detection looks for it.
pub const READ_UNTRUSTED_TEXT_RULE: &str = "delegation.read-untrusted-text";
