//! Finds the statements that use a session's temporary tables, which no other connection has.

use crate::gate::{Gate, PostgresDecision};

/// The length in bytes from which a name may be the truncated form of a longer one.
const TRUNCATED_NAME_BYTES_MIN: usize = 60;

pub(crate) fn mentions_temp_schema(decision: &PostgresDecision) -> bool {
    // The edge has qualified every name.
    let sent = String::from_utf8_lossy(decision.sql_to_send());
    sent.contains("pg_temp.") || sent.contains("pg_temp\".")
}

/// Returns true if a statement may name a temporary relation of the current connection. On another connection,
/// that name would mean a permanent relation or none.
pub(crate) fn may_reference_temp_relation(gate: &impl Gate, decision: &PostgresDecision) -> bool {
    let temporary = &gate.names().temp_relations;
    if temporary.is_empty() {
        return false;
    }
    let text = String::from_utf8_lossy(&decision.text).to_lowercase().replace("\"\"", "\"");
    let is_word = |name: &str| {
        let is_part = |c: char| c.is_alphanumeric() || c == '_';
        text.match_indices(name).any(|(at, _)| {
            let before = text.get(..at).unwrap_or_default();
            let after = text.get(at + name.len()..).unwrap_or_default();
            !before.ends_with(is_part)
                && (!after.starts_with(is_part) || name.len() >= TRUNCATED_NAME_BYTES_MIN)
        })
    };
    mentions_temp_schema(decision)
        || text.contains("u&")
        || temporary.iter().any(|name| is_word(&name.to_lowercase()))
}
