//! Decides running statements again when access may have been reduced. A long COPY would otherwise keep
//! delivering values that its principal may no longer see.

use std::sync::Arc;

use writ_enforcement::LostAccess;
use writ_model::{DurationMs, OpaqueReason, Timestamp, Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision};
use crate::session::freshness::ddl_race::{dependency_digest, statements_run_by};
use crate::session::protocol::pending::PendingReply;
use crate::session::{Session, StepContext};

/// The time from its start in which a write without result rows may finish although its access has ended.
const WRITE_GRACE: DurationMs = DurationMs(250);

/// Returns the time to wait before [`lost_access_reason`], if only short writes are in flight. They would probably commit
/// before a cancel request arrives, and then be reported as errors (E10).
pub fn write_grace_period<G: Gate>(session: &Session<G>, now: Timestamp) -> Option<DurationMs> {
    let left = WRITE_GRACE.0.checked_sub(now.since(session.running_since()?).0)?;
    let mut running = session
        .protocol
        .replies
        .pending
        .iter()
        .filter_map(PendingReply::running_statement)
        .map(|run| &run.decision);
    running
        .all(|it| {
            it.facts.may_write()
                && !writ_postgres::may_return_rows(&String::from_utf8_lossy(&it.text))
        })
        .then_some(DurationMs(left))
}

/// Checks whether the statements that the server is still running have lost their access.
///
/// A statement is authorized before it is forwarded, but the configuration can change while it
/// runs. If one would now be denied or masked more strictly, this returns the reason, and the
/// caller cancels it and ends the session. `None` means that all of them may continue.
pub fn lost_access_reason<G: Gate>(
    session: &mut Session<G>,
    cx: &mut StepContext<'_>,
) -> Option<LostAccess> {
    let Session { gate, protocol, freshness, masking, .. } = session;

    // A statement that the edge has refused returns no data, so it needs no check.
    let running: Vec<Arc<PostgresDecision>> = protocol
        .replies
        .pending
        .iter()
        .filter_map(PendingReply::running_statement)
        .filter(|run| run.refusal.is_none())
        .map(|run| Arc::clone(&run.decision))
        .collect();
    if running.is_empty() {
        return None;
    }

    // Load the latest configuration.
    let version_before = gate.version();
    let has_uncommitted_ddl = freshness.stale.catalog_in_transaction;
    let digest_before = has_uncommitted_ddl.then(|| dependency_digest(gate, &running));
    if let Err(error) = gate.refresh(cx.now) {
        return Some(LostAccess::Session(error));
    }
    if gate.version() != version_before {
        freshness.ddl_race.note_config_refreshed(&protocol.replies);
    }

    // The check of the result can only compare with the definitions that have now been loaded.
    if digest_before.is_some_and(|digest| digest != dependency_digest(gate, &running)) {
        freshness.ddl_race.note_changed_dependencies();
    }

    // The earlier decisions stand unless the principal or the rules that apply to it have changed.
    // Changed table definitions are handled by `ddl_race`, which keeps the session.
    if !gate.take_access_change() {
        return None;
    }

    let names = Arc::clone(gate.names());
    for decision in &running {
        // Policy must still permit the statement. Its original analysis is reused, because the
        // statement itself may have changed what its names mean. A denial with UNAVAILABLE does not
        // count as lost access.
        let current_decision = gate.decide_execute(decision, &[], cx.now);
        let is_denied = matches!(current_decision.policy.verdict, Verdict::Deny(_));
        if is_denied && current_decision.sqlstate != sqlstate::UNAVAILABLE {
            return Some(LostAccess::Reduced);
        }

        // The cursors that it runs must not have been opened with wider access.
        if !decision.facts.cursors.is_empty() {
            let refusal =
                masking.screening.refuse_outdated_cursor(decision, gate, &protocol.replies, cx);
            if refusal.is_some() {
                return Some(LostAccess::Reduced);
            }
        }

        // The SQL on the server has the masks of the old decision, so it must stop if any column
        // that it reads has a stricter mask now.
        for statement in statements_run_by(&protocol.prepared, decision) {
            let decided_again = gate.decide_with_names(&statement, &names, cx.now);
            if has_stricter_masks(&statement, &decided_again) {
                return Some(LostAccess::Reduced);
            }
        }
    }
    None
}

/// Returns true if the decision `now` hides something that `before`, on the same SQL, did not.
fn has_stricter_masks(before: &PostgresDecision, now: &PostgresDecision) -> bool {
    if now.facts.reads != before.facts.reads {
        // Other definitions are a matter for `ddl_race`.
        return false;
    }
    if now.facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Rewrite(_))) {
        return true;
    }
    let masked = |it: &PostgresDecision| {
        it.profile.decode_profile().map(|it| it.masked_columns).unwrap_or_default()
    };
    let masked_before = masked(before);
    let masked_now = masked(now);
    let has_fewer_masks = masked_now.len() < masked_before.len()
        && masked_now.iter().all(|column| masked_before.contains(column));
    now.is_rewritten_for_masking() && now.sql_to_send() != before.sql_to_send() && !has_fewer_masks
}
