//! The statements that MCP tools and the console do not accept, whatever policy allows.

use writ_model::{Decision, Denial, SessionChannel, StatementFacts, StatementKind, Verdict};

/// A built-in rule that refuses a statement, and its message.
struct ChannelRefusal {
    rule: &'static str,
    reason: &'static str,
    next_step: &'static str,
}

/// Returns the rule ID and denial if the channel does not accept this kind of statement.
pub(crate) fn channel_denial(
    channel: SessionChannel,
    facts: &StatementFacts,
) -> Option<(&'static str, Denial)> {
    let ChannelRefusal { rule, reason, next_step } = match channel {
        SessionChannel::Native | SessionChannel::Script { .. } => None,
        SessionChannel::Query | SessionChannel::ProposeChange => mcp_tool_refusal(channel, facts),
        SessionChannel::Console | SessionChannel::ConsoleExport => console_refusal(channel, facts),
    }?;
    Some((rule, Denial { reason: reason.to_owned(), next_step: next_step.to_owned() }))
}

/// Returns the refusal if the console's query page does not accept the statement.
fn console_refusal(channel: SessionChannel, facts: &StatementFacts) -> Option<ChannelRefusal> {
    use StatementKind as K;
    let has_any_kind = |kinds: &[K]| facts.kinds.iter().any(|kind| kinds.contains(kind));

    if facts.statements > 1 {
        return Some(ChannelRefusal {
            rule: "console.one-statement",
            reason: "the query page runs one statement at a time",
            next_step: "select one statement, and run it",
        });
    }

    // Each run has a session of its own. A `BEGIN` or a `SET` would seem to apply to the next run,
    // and would not (E10).
    let is_session_command =
        has_any_kind(&[K::SetRole, K::Transaction, K::Cursor, K::Prepare, K::Discard]);
    let is_set_with_effect = has_any_kind(&[K::Set]) && !facts.session.is_empty();
    if is_session_command || is_set_with_effect || !facts.settings.is_empty() {
        return Some(ChannelRefusal {
            rule: "console.no-session-state",
            reason: "settings, transactions and cursors are not available on the query page, because each statement has a session of its own and commits at once",
            next_step: "qualify names with their schema, or use a database client",
        });
    }

    match channel {
        SessionChannel::Console if has_any_kind(&[K::CopyIn, K::CopyOut]) => Some(ChannelRefusal {
            rule: "console.no-copy",
            reason: "COPY is not available on the query page",
            next_step: "run a SELECT and choose Export CSV, or use a database client",
        }),
        // A statement that cannot be analyzed is left to policy, which explains the cause.
        SessionChannel::ConsoleExport if facts.may_write() && !has_any_kind(&[K::Unknown]) => {
            Some(ChannelRefusal {
                rule: "console.export-reads-only",
                reason: "an export runs its statement again, so the statement must not change anything",
                next_step: "export a SELECT",
            })
        }
        _ => None,
    }
}

/// Returns the refusal if the MCP tool of `channel` does not accept the statement.
fn mcp_tool_refusal(channel: SessionChannel, facts: &StatementFacts) -> Option<ChannelRefusal> {
    use StatementKind as K;

    if facts.statements > 1 {
        return Some(ChannelRefusal {
            rule: "mcp.one-statement",
            reason: "a call runs exactly one statement",
            next_step: "send each statement in a call of its own, without BEGIN and COMMIT",
        });
    }

    // Calls can share a session, so a call must leave no state behind.
    let stateful_kinds = [K::Set, K::SetRole, K::Transaction, K::Cursor, K::Prepare, K::Discard];
    let leaves_state = facts.kinds.iter().any(|kind| stateful_kinds.contains(kind))
        || !facts.settings.is_empty()
        || facts.affects_other_sessions();
    if leaves_state {
        return Some(ChannelRefusal {
            rule: "mcp.no-session-state",
            reason: "settings, transactions, cursors, locks and notifications are not available in a call",
            next_step: "send the statement by itself, qualify names with their schema, and read a setting with current_setting()",
        });
    }

    if facts.kinds.contains(&K::CopyIn) || facts.kinds.contains(&K::CopyOut) {
        return Some(ChannelRefusal {
            rule: "mcp.no-copy",
            reason: "COPY is not available in a call",
            next_step: "use SELECT or INSERT",
        });
    }

    // A statement that cannot be analyzed, such as one with a syntax error, is left to policy,
    // which explains the cause.
    let is_query_tool = matches!(channel, SessionChannel::Query);
    let is_analyzed = !facts.kinds.contains(&K::Unknown);
    if is_query_tool && is_analyzed && facts.may_write() {
        return Some(ChannelRefusal {
            rule: "mcp.read-only",
            reason: "the tool query is read-only",
            next_step: "send changes with propose_change",
        });
    }

    None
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
