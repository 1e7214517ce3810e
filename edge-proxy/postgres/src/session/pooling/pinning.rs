//! Determines which statements leave session state in a connection, and so pin it.

use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::{StatementFacts, StatementKind};

/// The built-in functions that leave state in the connection or change its later behaviour.
const STATEFUL_FUNCTIONS: &[&str] = &[
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
    "pg_advisory_unlock",
    "pg_advisory_unlock_shared",
    "pg_advisory_unlock_all",
    "set_config",
    "setseed",
    "pg_create_logical_replication_slot",
    "pg_create_physical_replication_slot",
    "pg_copy_logical_replication_slot",
    "pg_copy_physical_replication_slot",
    "pg_replication_origin_session_setup",
    "pg_replication_origin_session_reset",
];
/// The schema prefix of built-in functions.
const PG_CATALOG_PREFIX: &str = "pg_catalog.";

/// Returns true if calling `function` may leave session state. User-defined functions may do
/// anything (E2).
fn may_leave_session_state(function: &str) -> bool {
    function.strip_prefix(PG_CATALOG_PREFIX).is_none_or(|name| STATEFUL_FUNCTIONS.contains(&name))
}

fn pin_reason_for_statement_kind(kind: StatementKind) -> Option<&'static str> {
    use StatementKind as Kind;
    Some(match kind {
        Kind::SetRole => "a role",
        Kind::Notify => "LISTEN",
        Kind::Do | Kind::Call => "code",
        Kind::Discard => "DISCARD",
        Kind::Server => "a change of the server",
        Kind::Unknown => "a statement that is not known",
        _ => return None,
    })
}

/// Returns the reason that a statement pins its connection, or `None` if it leaves no state after
/// its transaction.
pub(crate) fn pin_reason(facts: &StatementFacts) -> Option<&'static str> {
    let held = |cursor: &CursorUse| matches!(cursor, CursorUse::Declare { hold: true, .. });
    let session = |effect| facts.session.contains(&effect);

    if !facts.opaque.is_empty() {
        Some("a part that is not known")
    } else if !facts.settings.is_empty() || session(SessionEffect::ReadWrite) {
        Some("SET")
    } else if !facts.prepares.is_empty() || !facts.executes.is_empty() {
        Some("PREPARE")
    } else if let Some(why) =
        facts.kinds.iter().find_map(|kind| pin_reason_for_statement_kind(*kind))
    {
        Some(why)
    } else if session(SessionEffect::Names) {
        Some("temporary relations or names")
    } else if facts.cursors.iter().any(held) {
        Some("a cursor WITH HOLD")
    } else if facts.functions.iter().any(|function| may_leave_session_state(function)) {
        Some("a function that may keep something")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts<T>(change: impl FnOnce(&mut StatementFacts) -> T) -> StatementFacts {
        let mut facts = StatementFacts::default();
        facts.kinds.insert(StatementKind::Select);
        change(&mut facts);
        facts
    }

    #[test]
    fn transaction_scoped_state_does_not_pin_the_connection() {
        for plain in [
            facts(|_| {}),
            facts(|f| f.functions.insert("pg_catalog.now".into())),
            facts(|f| f.functions.insert("pg_catalog.pg_advisory_xact_lock".into())),
            facts(|f| f.kinds.insert(StatementKind::Lock)),
            // DEALLOCATE only removes state.
            facts(|f| f.kinds.insert(StatementKind::Prepare)),
            facts(|f| f.session.insert(SessionEffect::TransactionEnd)),
            facts(|f| f.cursors.insert(CursorUse::Declare { name: "c".into(), hold: false })),
        ] {
            assert_eq!(pin_reason(&plain), None, "{plain:?}");
        }
    }

    #[test]
    fn session_scoped_state_pins_the_connection() {
        for (pinning, why) in [
            (facts(|f| f.settings.insert("work_mem".into())), "SET"),
            (facts(|f| f.prepares.insert("p".into())), "PREPARE"),
            (facts(|f| f.executes.insert("p".into())), "PREPARE"),
            (facts(|f| f.session.insert(SessionEffect::ReadWrite)), "SET"),
            (facts(|f| f.kinds.insert(StatementKind::Notify)), "LISTEN"),
            (facts(|f| f.kinds.insert(StatementKind::SetRole)), "a role"),
            (facts(|f| f.session.insert(SessionEffect::Names)), "temporary relations or names"),
            (
                facts(|f| f.cursors.insert(CursorUse::Declare { name: "c".into(), hold: true })),
                "a cursor WITH HOLD",
            ),
            (
                facts(|f| f.functions.insert("pg_catalog.pg_advisory_lock".into())),
                "a function that may keep something",
            ),
            (
                facts(|f| f.functions.insert("public.dblink_connect".into())),
                "a function that may keep something",
            ),
        ] {
            assert_eq!(pin_reason(&pinning), Some(why), "{pinning:?}");
        }
    }
}
