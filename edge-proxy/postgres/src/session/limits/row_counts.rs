//! Measures the rows that a statement changes, before they commit (E11, C4).
//!
//! The edge reads the server's counts of changed rows before and after the statement, in the statement's
//! own transaction. The counts include cascades and triggers. The statement's completion is withheld
//! until the second reading is in. If policy or an approval does not cover the difference, the statement
//! fails as it would for any other limit, and its transaction is rolled back.

use writ_enforcement::MeterStage;
use writ_model::Timestamp;
use writ_model::approval::impact::RowCounts;

use crate::gate::approval_support::{ROW_COUNTS_QUERY, RUN_DEFERRED_CONSTRAINTS_SQL};
use crate::gate::{Gate, PostgresDecision};
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::{Probe, REPLIES_PER_PROBE_STATEMENT, encode_probe_messages};
use crate::session::masking::server_messages::forward_notice;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::{ReplyTracker, rows_affected};
use crate::session::{PostgresEnforcer, PostgresUsage, StepContext};
use crate::wire::frame::{self, client_tag, field_tag, server_tag};
use crate::wire::write;

/// The name of the statement and the portal that read the counts.
const ROW_COUNT_PROBE_NAME: &[u8] = b"writ_row_counts";

/// The SQLSTATE of the server's warning about [`RUN_DEFERRED_CONSTRAINTS_SQL`] in an implicit transaction.
const NO_TRANSACTION_SQLSTATE: &[u8] = b"25P01";

/// The state of a measurement.
#[derive(Debug, Default)]
pub(crate) struct PendingMeasurement {
    /// The server's counts before the statement.
    counts_before: Option<RowCounts>,
    /// The statement's last completion message, once it has arrived.
    completion: Option<Vec<u8>>,
}

fn pending_measurement(usage: &mut PostgresUsage) -> Option<&mut PendingMeasurement> {
    usage.meter.as_mut()?.engine.measurement.as_mut()
}

/// Sends `texts`, and returns the replies to expect.
fn send_row_count_probe(
    prepared: &PreparedNames,
    texts: &[&str],
    freshness: &mut FreshnessTracker,
    cx: &mut StepContext<'_>,
) -> Vec<PendingReply> {
    // A failed reading leaves its statement behind. If the name is the client's, Parse fails instead.
    let closes = prepared.statements.get(ROW_COUNT_PROBE_NAME).is_none()
        && !prepared.by_sql.contains_key(ROW_COUNT_PROBE_NAME);
    if closes {
        write::close_frame(b'S', ROW_COUNT_PROBE_NAME, cx.out.control_buffer());
    }
    texts.iter().for_each(|text| {
        encode_probe_messages(ROW_COUNT_PROBE_NAME, text, cx.out.control_buffer())
    });
    freshness.probe = Some(Probe::for_row_counts());
    let replies = usize::from(closes) + REPLIES_PER_PROBE_STATEMENT * texts.len();
    (1..=replies).map(|at| PendingReply::Own { last: at == replies }).collect()
}

/// Sends the first reading, if the statement that is about to be forwarded is measured.
pub(crate) fn send_initial_row_count_probe(
    decision: &PostgresDecision,
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) {
    let Some(meter) = &mut usage.meter else { return };
    if decision.is_measured || meter.check.is_some() {
        meter.engine.measurement = Some(PendingMeasurement::default());
        let replies = send_row_count_probe(&protocol.prepared, &[ROW_COUNTS_QUERY], freshness, cx);
        protocol.replies.pending.extend(replies);
    }
}

/// Sends the second reading, followed by `end`, which is Flush or Sync.
fn send_final_row_count_probe(
    protocol: &mut ProtocolState,
    end: u8,
    freshness: &mut FreshnessTracker,
    usage: &PostgresUsage,
    cx: &mut StepContext<'_>,
) {
    // An approved limit comes from a dry run, which includes the deferred triggers.
    let texts: &[&str] = match usage.meter.as_ref().is_some_and(|it| it.check.is_some()) {
        true => &[RUN_DEFERRED_CONSTRAINTS_SQL, ROW_COUNTS_QUERY],
        false => &[ROW_COUNTS_QUERY],
    };

    let replies = send_row_count_probe(&protocol.prepared, texts, freshness, cx);
    replies.into_iter().rev().for_each(|reply| protocol.replies.pending.push_front(reply));
    write::empty_frame(end, cx.out.control_buffer());
}

/// Holds back the message `whole`, which reports a statement's success, if the rows that the
/// statement has changed must be counted first. It may still be rolled back for changing too many.
///
/// Returns true if the message was stored, to be handled once the count arrives. Returns false if
/// the caller must handle it now.
pub(crate) fn defer_command_complete(
    protocol: &mut ProtocolState,
    whole: &[u8],
    freshness: &mut FreshnessTracker,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) -> bool {
    let Some(meter) = &mut usage.meter else { return false };
    // A statement that has already exceeded a limit fails anyway.
    if meter.stage != MeterStage::Counting {
        return false;
    }
    let Some(measurement) = &mut meter.engine.measurement else { return false };

    match protocol.replies.pending.front() {
        // A Query can have several statements. Only its last completion is held back, and the count
        // is requested when its ReadyForQuery arrives.
        Some(PendingReply::Query(run)) => {
            let is_last_statement =
                meter.engine.completed_count + 1 >= run.decision.facts.statements;
            if !is_last_statement {
                return false;
            }
            measurement.completion = Some(whole.to_vec());
        }
        // For an Execute, request the count now. Even if the server has only suspended the portal,
        // it has made all of the statement's changes.
        Some(PendingReply::Execute(_)) => {
            measurement.completion = Some(whole.to_vec());
            send_final_row_count_probe(protocol, client_tag::FLUSH, freshness, usage, cx);
        }
        _ => return false,
    }
    true
}

/// Replaces the ReadyForQuery of such a statement with the second reading, which ends with another.
/// Returns true if it did.
pub(crate) fn defer_ready_for_query(
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) -> bool {
    let is_query = matches!(protocol.replies.pending.front(), Some(PendingReply::Query(_)));
    let defers = is_query && pending_measurement(usage).is_some_and(|it| it.completion.is_some());
    if defers {
        send_final_row_count_probe(protocol, b'S', freshness, usage, cx);
    }
    defers
}

/// Handles `row`, a reading of the server's counters of changed rows. The edge takes one reading
/// before a write and one after it, and holds back the write's completion message in between.
///
/// The first reading is only stored, and the result is `None`. After the second, this records in
/// the statement's meter whether its changes are permitted, and returns the completion message. The
/// caller's handling of that message enforces the result.
#[must_use]
pub(crate) fn on_row_counts(
    gate: &impl Gate,
    row: Option<&[u8]>,
    replies: &ReplyTracker,
    enforcer: &mut PostgresEnforcer,
    now: Timestamp,
) -> Option<Vec<u8>> {
    let values = row.and_then(frame::read_data_row);
    let counts = values.and_then(|values| gate.parse_row_counts(&values));
    let meter = enforcer.usage.meter.as_mut()?;
    let PendingMeasurement { counts_before, completion } = meter.engine.measurement.take()?;

    // Without a completion, this is the first reading. Keep it until the second one arrives.
    let Some(completion) = completion else {
        meter.engine.measurement =
            Some(PendingMeasurement { counts_before: counts, completion: None });
        return None;
    };

    // The difference between the two readings is what the statement has changed.
    let changed = match (counts_before, counts) {
        (Some(before), Some(after)) => Some(after.excess_over(&before)),
        _ => None,
    };

    // `meter.check` is set if the statement was approved for a limited number of rows.
    let body = frame::body(&completion);
    if let Some(check) = &mut meter.check {
        let command_tag = body.strip_suffix(b"\0").unwrap_or(body);
        let reported = rows_affected(command_tag);
        enforcer.admission.approved.complete_row_limit_check(check, changed.as_ref(), reported);
    }
    // Policy reviews the changes too, because they may differ from what was predicted.
    if let Some(run) = replies.pending.front().and_then(PendingReply::running_statement) {
        let review = gate.review_write(&run.decision, changed.as_ref(), now);
        meter.on_measured(&run.decision, changed, review);
    }

    Some(completion)
}

/// Handles a notice or an error in the answer to the edge's own query for counting changed rows.
/// That query is sent once before a client's write and once after it (the two "readings").
///
/// Returns false for a notice. Returns true for an error, such as that of a deferred constraint or
/// a cancel request, which the caller must handle as if the client's statement had raised it.
#[must_use]
pub(crate) fn on_row_count_notice_or_error(
    gate: &impl Gate,
    tag: u8,
    whole: &[u8],
    protocol: &mut ProtocolState,
    freshness: &mut FreshnessTracker,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) -> bool {
    let body = frame::body(whole);
    if tag == server_tag::NOTICE {
        // The edge's own SQL causes this warning in an implicit transaction, so it is hidden.
        let code = frame::error_field(body, field_tag::SQLSTATE);
        if code != Some(NO_TRANSACTION_SQLSTATE) {
            forward_notice(gate, whole, body, protocol, &freshness.ddl_race, usage, cx);
        }
        return false;
    }

    // The error ends the reading, so its remaining replies will not arrive.
    freshness.probe = None;
    protocol.replies.pending.retain(|pending| !matches!(pending, PendingReply::Own { .. }));
    let is_first_reading = match pending_measurement(usage) {
        Some(measurement) => {
            // Only the second reading has a withheld completion.
            let withheld_completion = measurement.completion.take();
            withheld_completion.is_none()
        }
        None => false,
    };

    let is_query_next = matches!(protocol.replies.pending.front(), Some(PendingReply::Query(_)));
    if is_first_reading && is_query_next {
        // After an error the server skips everything until Sync, including the client's Query. A
        // client that has sent a simple query sends no Sync, so the edge must.
        write::empty_frame(client_tag::SYNC, cx.out.control_buffer());
    }

    true
}
