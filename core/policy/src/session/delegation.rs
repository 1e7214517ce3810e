//! The rules for a delegation's sessions that apply in addition to policy.

use writ_model::{
    Actor, Decision, DelegatedContext, Denial, SessionChannel, StatementFacts, StatementKind,
    Verdict,
};

/// Adds the delegation's budget to the limits of a decision.
pub(crate) fn add_budget(
    decision: &mut Decision,
    actor: &Actor,
    delegated: &DelegatedContext,
    facts: &StatementFacts,
) {
    decision.limits.add_budget(delegated.delegation.output_budget(&actor.principal.id));
    // A statement whose rows cannot be counted, such as TRUNCATE, needs the person and an approver.
    let is_approved =
        matches!(&decision.verdict, Verdict::Hold(terms) if terms.confirm && terms.quorum > 0);
    if !(facts.uncounted_changes && is_approved) {
        // Any limit makes the session count changed rows. It charges them as they are reported.
        decision.limits.rows_affected_max.get_or_insert(u64::MAX);
    }
}

/// Returns the rule ID and denial if an MCP tool does not accept this kind of statement.
///
/// A call is one statement, and it leaves no state behind. Calls can therefore share a session.
pub(crate) fn mcp_tool_denial(
    channel: SessionChannel,
    facts: &StatementFacts,
) -> Option<(&'static str, Denial)> {
    use StatementKind as K;
    let is_stateful = |kind: &K| {
        matches!(kind, K::Set | K::SetRole | K::Transaction | K::Cursor | K::Prepare | K::Discard)
    };
    let (rule, reason, next_step) = match channel {
        SessionChannel::Postgres => return None,
        _ if facts.statements > 1 => (
            "mcp.one-statement",
            "a call runs exactly one statement",
            "send each statement in a call of its own, without BEGIN and COMMIT",
        ),
        _ if facts.kinds.iter().any(is_stateful)
            || !facts.settings.is_empty()
            || facts.affects_other_sessions() =>
        {
            (
                "mcp.no-session-state",
                "settings, transactions, cursors, locks and notifications are not available in a call",
                "send the statement by itself, qualify names with their schema, and read a setting with current_setting()",
            )
        }
        _ if facts.kinds.contains(&K::CopyIn) || facts.kinds.contains(&K::CopyOut) => {
            ("mcp.no-copy", "COPY is not available in a call", "use SELECT or INSERT")
        }
        // Policy explains a statement that cannot be analyzed, such as one with a syntax error.
        SessionChannel::Query if facts.may_write() && !facts.kinds.contains(&K::Unknown) => {
            ("mcp.read-only", "the tool query is read-only", "send changes with propose_change")
        }
        _ => return None,
    };
    Some((rule, Denial { reason: reason.to_owned(), next_step: next_step.to_owned() }))
}

/// Turns a hold into a denial in the tool `query`, which returns no handle to wait on.
pub(crate) fn deny_hold_in_mcp_query_tool(channel: SessionChannel, decision: &mut Decision) {
    if let (SessionChannel::Query, Verdict::Hold(terms)) = (channel, &decision.verdict) {
        decision.verdict = Verdict::Deny(Denial {
            reason: format!("this query needs approval: {}", terms.reason),
            next_step:
                "send the same SQL with propose_change, which returns the rows after approval"
                    .to_owned(),
        });
    }
}
