//! The error that a client gets when its statement raced with DDL.

use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::sqlstate;

use crate::gate::PostgresDecision;
use crate::session::ending::SessionEnd;

const RESULT_WITHHELD_MESSAGE: &str =
    "result withheld: objects that the statement uses were redefined while it ran";
const RETRY_HINT: &str = "run it again";
const CHECK_BEFORE_RETRY_HINT: &str =
    "its changes may have been applied; check before you run it again";

/// Returns the error that replaces a discarded result. `undone` means that the statement is rolled
/// back.
pub(super) fn ddl_race_error(decision: &PostgresDecision, undone: bool) -> DiagnosticMessage {
    let facts = &decision.facts;
    let changes = !undone
        && (facts.may_run_user_code(crate::ENGINE)
            || facts.kinds.iter().any(|kind| kind.is_modifying()));
    // Drivers retry serialization failures automatically, which is unsafe if changes may have been
    // applied.
    let code = if changes { sqlstate::OUTCOME_UNKNOWN } else { sqlstate::SERIALIZATION_FAILURE };
    let message = DiagnosticMessage::error(
        code,
        RESULT_WITHHELD_MESSAGE,
        if changes { CHECK_BEFORE_RETRY_HINT } else { RETRY_HINT },
    );
    message.with_decision(decision, None)
}

/// Returns the end of a session that cannot continue after a discarded result.
pub(super) fn end_on_ddl_race() -> SessionEnd {
    SessionEnd::error(
        sqlstate::SERIALIZATION_FAILURE,
        RESULT_WITHHELD_MESSAGE,
        EndReason::Unavailable,
    )
}
