//! Enforces limits while a statement runs. Rows and bytes are counted as they pass, and a statement
//! that exceeds a limit is ended.
//!
//! A metered statement runs alone. Later client messages wait for its reply, so that nothing runs
//! that its failure would have prevented. When a limit is exceeded, the edge cancels the statement,
//! drops its remaining output, and replaces the server's error with its own. If the statement
//! finished before the cancel arrived, the server is made to raise an error instead (E4). Either
//! way, the server's transaction fails.
//!
//! Nothing is forwarded until the cancel request has completed, because it could hit the next
//! statement.

use writ_enforcement::{CutoffReason, DiagnosticMessage, MeterStage, StatementMeter};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::{CursorUse, ValueRetention};
use writ_model::{BudgetWindow, Limits, RelationUse, StatementFacts, StatementKind, sqlstate};

use super::implicit_transaction::ImplicitTransaction;
use super::row_counts::PendingMeasurement;
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::approval::change_tracker::ChangeTracker;
use crate::session::freshness::FreshnessTracker;
use crate::session::masking::rollback_oracle::UncommittedGuesses;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::replies::{CopyInState, ReplyTracker, command_tag, rows_affected};
use crate::session::protocol::transaction_block::is_multi_statement_ending_tx;
use crate::session::{PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, FrameHeader, server_tag, tx_status};
use crate::wire::write;

/// The protocol's state for a metered statement.
#[derive(Debug, Default)]
pub(crate) struct MeteredReply {
    /// The number of completed statements in the query string.
    pub(super) completed_count: u32,
    pub(crate) implicit_tx: ImplicitTransaction,
    /// `None` if the statement is not measured, and once it has been.
    pub(super) measurement: Option<PendingMeasurement>,
}

/// The action to take on a frame from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameAction {
    Pass,
    Drop,
}

/// Returns true if a statement may create a table from a query. Its command tag is then `SELECT`.
fn may_create_table_as(facts: &StatementFacts) -> bool {
    facts.kinds.contains(&StatementKind::Create) && facts.rows.retention != ValueRetention::No
}

/// Returns true if a query makes changes and returns rows, and leaves its transaction to the server. Rows that lose a
/// DDL race are replaced by an error, so the changes must not have committed by then (E10).
#[inline]
fn writes_and_returns_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let has = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    (facts.rows.has_returning || (facts.statements > 1 && has(&[K::Select, K::CopyOut])))
        && facts.may_write()
        && !has(&[K::Transaction, K::Do])
}

impl<G: Gate> Session<G> {
    /// Reports that the request for [`Effect::CancelUpstream`] has completed. Call
    /// [`Session::on_client_bytes`] afterwards.
    pub fn on_cancel_sent(&mut self) {
        self.enforcer.usage.is_cancelling = false;
    }

    /// Accounts for the server message at the start of `input` before the client gets it. Counts it
    /// against the statement's row and byte limits (the "meter"), and records the sensitive values
    /// in it for the audit log (the "disclosure index").
    ///
    /// Returns whether to pass the message on or drop it, or `None` if more of it must arrive
    /// first.
    #[inline]
    pub(crate) fn meter_and_index_frame(
        &mut self,
        header: FrameHeader,
        input: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<FrameAction> {
        let Session { enforcer, protocol, freshness, masking, changes, .. } = self;
        let replies = &mut protocol.replies;

        // A row's values can be indexed only when the whole row has arrived.
        let is_indexed = enforcer.disclosures.is_some();
        if is_indexed && replies.awaits_indexed_row(header, input, enforcer) {
            return None;
        }

        let usage = &mut enforcer.usage;
        if usage.meter.is_some() {
            match replies.meter_frame(header, input, freshness, usage) {
                Ok(FrameAction::Pass) => {}
                Ok(FrameAction::Drop) => return Some(FrameAction::Drop),
                Err(excess) => {
                    // This message exceeds a limit, so the client must not get it.
                    replies.cancel_over_limit(&excess, &mut masking.guesses, changes, usage, cx);
                    return Some(FrameAction::Drop);
                }
            }
        }

        if is_indexed {
            masking.collect_disclosures(header, input, protocol, enforcer, cx);
        }
        Some(FrameAction::Pass)
    }
}

impl ReplyTracker {
    /// Counts the server message at the start of `input` against the row and byte limits of the
    /// running statement, if it has any.
    ///
    /// Returns `Err` with the limit if this is the message that exceeds it, `Ok(Drop)` for the rest
    /// of such a statement's result, and `Ok(Pass)` otherwise.
    #[inline]
    fn meter_frame(
        &self,
        header: FrameHeader,
        input: &[u8],
        freshness: &FreshnessTracker,
        usage: &mut PostgresUsage,
    ) -> Result<FrameAction, CutoffReason> {
        let Some(meter) = &mut usage.meter else { return Ok(FrameAction::Pass) };

        // A notice can carry data, so it counts as a row. The answer to a probe, which is one of
        // the edge's own queries, never reaches the client and does not count.
        let is_notice = header.tag == server_tag::NOTICE;
        let is_row = matches!(header.tag, server_tag::DATA_ROW | server_tag::COPY_DATA);
        let is_data = (is_row || is_notice) && freshness.probe.is_none();

        // After a limit has been exceeded, the rest of the statement's result is dropped.
        if meter.stage != MeterStage::Counting {
            let is_result_metadata = matches!(
                header.tag,
                server_tag::ROW_DESCRIPTION
                    | server_tag::PARAMETER_DESCRIPTION
                    | server_tag::NO_DATA
                    | server_tag::COPY_OUT_RESPONSE
                    | server_tag::COPY_DONE
            );
            // Metadata is dropped only if it belongs to the statement itself. If a Describe is
            // still ahead of the statement in the queue, the client needs that reply.
            let has_begun =
                self.pending.front().and_then(PendingReply::running_statement).is_some();
            if is_data || (has_begun && is_result_metadata) {
                return Ok(FrameAction::Drop);
            }
            return Ok(FrameAction::Pass);
        }

        // A row is seen here once, when its header arrives. A notice is seen on every call until it
        // is complete, so it is counted only then.
        let can_count = !is_notice || input.len() >= header.total_len;
        if !is_data || !can_count {
            return Ok(FrameAction::Pass);
        }

        // The caller adds real rows to the session's total, but not notices.
        if is_notice {
            usage.rows_seen += u64::from(usage.is_counting);
        }
        match meter.on_row(header.total_len as u64) {
            Some(excess) => Err(excess),
            None => Ok(FrameAction::Pass),
        }
    }

    /// Applies the limit on changed rows when a statement completes. `whole` is its CommandComplete
    /// or an equivalent message, and `usage.meter` has the counters of a statement with limits.
    ///
    /// Returns `Pass` if the client gets the message now. Returns `Drop` if a limit was exceeded,
    /// or if the message has been stored until the edge's own COMMIT.
    pub(crate) fn meter_command_complete(
        &mut self,
        whole: &[u8],
        gate: &mut impl Gate,
        guesses: &mut UncommittedGuesses,
        changes: &mut ChangeTracker,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) -> FrameAction {
        let Some(meter) = &mut usage.meter else { return FrameAction::Pass };
        meter.engine.completed_count = meter.engine.completed_count.saturating_add(1);

        // Count the changed rows. If they exceed a limit, `fail_over_limit` sets the stage to
        // `Cut`.
        if meter.stage == MeterStage::Counting
            && let Some(run) = self.pending.front().and_then(PendingReply::running_statement)
            && let Some(excess) = count_changed_rows(meter, &run.decision, whole, gate, cx)
        {
            self.fail_over_limit(&excess, guesses, changes, usage);
        }

        // The stage is still `Counting` if no limit was exceeded.
        let statement_count = match self.pending.front() {
            Some(PendingReply::Query(run)) => run.decision.facts.statements,
            _ => 0,
        };
        let Some(meter) = &mut usage.meter else { return FrameAction::Pass };
        if meter.stage == MeterStage::Counting {
            let is_last_statement = meter.engine.completed_count >= statement_count;
            // If the edge has wrapped the query in a transaction, its last completion is held back
            // until the commit succeeds, as the server does for an implicit transaction.
            if is_last_statement && meter.engine.implicit_tx.withhold_command_complete(whole) {
                return FrameAction::Drop;
            }
            return FrameAction::Pass;
        }

        // A limit was exceeded, but the server considers the statement successful. It must be made
        // to fail the transaction, so that the changes are undone. For an Execute that happens now,
        // and for a Query in `meter_ready_for_query`.
        if matches!(self.pending.front(), Some(PendingReply::Execute(_))) {
            self.fail_tx_after_over_limit_execute(usage, cx);
        }
        FrameAction::Drop
    }

    /// Returns true if the statement must be metered. `portal` is the portal that it executes, if
    /// any.
    #[inline(always)]
    pub(crate) fn needs_meter(
        &self,
        facts: &StatementFacts,
        limits: &Limits,
        portal: Option<&[u8]>,
        gate: &impl Gate,
        freshness: &FreshnessTracker,
        usage: &PostgresUsage,
    ) -> bool {
        self.may_need_ddl_race_rollback(facts, gate, freshness)
            || usage.needs_meter(facts, limits, portal)
    }

    /// Returns true if a statement must run alone and in a transaction, so that it can be rolled
    /// back after a DDL race (see [`crate::session::freshness::ddl_race`]). This applies if it stores what it reads,
    /// if it would commit before its rows are checked, or if the session has uncommitted DDL.
    #[inline]
    pub(crate) fn may_need_ddl_race_rollback(
        &self,
        facts: &StatementFacts,
        gate: &impl Gate,
        freshness: &FreshnessTracker,
    ) -> bool {
        (facts.rows.retention != ValueRetention::No
            || freshness.stale.catalog_in_transaction
            || (writes_and_returns_rows(facts) && self.may_autocommit()))
            && is_exposed_to_ddl_race(gate, facts)
    }

    /// Cancels a running statement.
    pub(in crate::session) fn cancel_over_limit(
        &mut self,
        excess: &CutoffReason,
        guesses: &mut UncommittedGuesses,
        changes: &mut ChangeTracker,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        self.fail_over_limit(excess, guesses, changes, usage);
        usage.is_cancelling = true;
        cx.out.effects.push(Effect::CancelUpstream);
    }

    /// Records that the running statement has exceeded the limit `excess`. The rest of its output
    /// will be dropped, and the client will get the edge's error. The caller must make the server
    /// fail it.
    fn fail_over_limit(
        &mut self,
        excess: &CutoffReason,
        guesses: &mut UncommittedGuesses,
        changes: &mut ChangeTracker,
        usage: &mut PostgresUsage,
    ) {
        changes.note_rollback();

        // A write to a masked column that is rolled back can test a guess at each row's value, so
        // it is charged to the user's budget. If a limit on changed rows is the cause, the client
        // learns nothing about individual rows, and the write counts as a single guess.
        match excess {
            CutoffReason::Affected { .. }
            | CutoffReason::ChangedOfDelegation
            | CutoffReason::Refused(_)
            | CutoffReason::NeedsApproval(_)
            | CutoffReason::Approved(_) => guesses.on_row_limit_exceeded(self),
            _ => guesses.on_command_failed(self),
        }

        if let Some(meter) = &mut usage.meter {
            meter.stage = MeterStage::Cut;
        }

        // Attach the error to the first statement in the queue. Its Parse or Bind may precede it.
        let metered = self.pending.iter_mut().find(|pending| pending.running_statement().is_some());
        if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = metered {
            run.refusal = Some(Box::new(excess.message(&run.decision)));
        }
    }

    /// Makes the server fail the transaction after an Execute that completed but exceeded a limit
    /// (E4).
    fn fail_tx_after_over_limit_execute(
        &mut self,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        if let Some(meter) = &mut usage.meter {
            meter.stage = MeterStage::Refused;
        }
        if let Some(PendingReply::Execute(run)) = self.pending.pop_front() {
            let out = cx.out.control_buffer();
            write::parse_frame(
                crate::session::protocol::prepared_names::REFUSAL_STATEMENT_NAME,
                write::FAILING_SUBSTITUTE_SQL,
                &[],
                out,
            );
            write::empty_frame(b'H', out);
            self.pending.push_front(PendingReply::Parse(UndoRecord::Nothing, Some(run)));
        }
    }

    /// Finishes a simple query whose rows were counted against limits, when its ReadyForQuery
    /// arrives. `body` is the transaction status in that message.
    ///
    /// Returns `Drop` if the edge has sent the server another command, so that the client must wait
    /// for a later ReadyForQuery. Otherwise returns `Pass`.
    pub(crate) fn meter_ready_for_query(
        &mut self,
        body: &[u8],
        guesses: &mut UncommittedGuesses,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) -> FrameAction {
        let Some(meter) = &mut usage.meter else { return FrameAction::Pass };
        let Some(PendingReply::Query(run)) = self.pending.front_mut() else {
            return FrameAction::Pass;
        };
        let has_server_error = run.sqlstate.is_some();

        // Changed rows are counted after the last statement of the query. If that has not happened,
        // the server ran fewer statements than the edge expected. Uncounted changes must not
        // commit, so treat this like an exceeded limit (E11).
        let is_measurement_open = meter.engine.measurement.is_some();
        if !has_server_error && meter.stage == MeterStage::Counting && is_measurement_open {
            meter.stage = MeterStage::Cut;
            run.refusal = Some(Box::new(DiagnosticMessage::error(
                sqlstate::REFUSED,
                "the statement was rolled back because its changes could not be counted",
                "send each statement by itself",
            )));
        }

        // `Cut` means that a limit was exceeded. If the server has nevertheless completed the
        // query, send it a statement that fails, so that the transaction is rolled back.
        if meter.stage == MeterStage::Cut && !has_server_error {
            // Outside a transaction that comes too late, so the error must not claim a rollback.
            let has_committed = body == [tx_status::IDLE] && run.decision.facts.changes_rows();
            if has_committed && let Some(refusal) = run.refusal.as_mut() {
                refusal.code = sqlstate::OUTCOME_UNKNOWN;
                refusal.hint =
                    "the change may have committed; check before you run it again".to_owned();
            }

            meter.stage = MeterStage::Refused;
            write::query_frame(write::FAILING_SUBSTITUTE_SQL, cx.out.control_buffer());
            return FrameAction::Drop;
        }

        // If the edge has wrapped the query in its own transaction, commit that or roll it back.
        self.end_implicit_tx(body, guesses, usage, cx)
    }

    /// Returns true if a simple query must be wrapped in a transaction, so that it can be rolled
    /// back.
    pub(crate) fn needs_implicit_tx(&self, decision: &PostgresDecision) -> bool {
        let facts = &decision.facts;
        // The server must still reject DECLARE without HOLD outside a transaction.
        let ends = |cursor: &CursorUse| matches!(cursor, CursorUse::Declare { hold: false, .. });
        self.may_autocommit()
            && (decision.is_measured
                || facts.changes_rows()
                || facts.rows.retention == ValueRetention::Kept
                || writes_and_returns_rows(facts))
            && !(facts.statements == 1 && facts.cursors.iter().any(ends))
            && !is_multi_statement_ending_tx(facts)
            // The edge must not commit a transaction that the query itself begins.
            && !facts.kinds.contains(&StatementKind::Transaction)
    }

    /// Returns true if a client message must wait for the metered statement to finish.
    pub(crate) fn must_wait_for_metered_statement(&self, tag: u8, usage: &PostgresUsage) -> bool {
        usage.must_run_alone()
            && self.copy_in == CopyInState::No
            && !matches!(tag, b'd' | b'c' | b'f' | b'H')
    }
}

/// Returns true if this session has masks and the statement reads user relations.
#[cold]
pub(crate) fn is_exposed_to_ddl_race(gate: &impl Gate, facts: &StatementFacts) -> bool {
    let prepares = facts.statements == 1 && !facts.prepares.is_empty();
    let of_users = |read: &RelationUse| read.oid >= FIRST_USER_OID;
    !prepares && gate.has_masked_data() && facts.reads.iter().any(of_users)
}

/// Fails a COPY FROM STDIN that starts in a query which already exceeded a limit, so that the
/// server does not wait for data.
pub(crate) fn fail_copy_in_if_over_limit(
    usage: &PostgresUsage,
    cx: &mut StepContext<'_>,
) -> FrameAction {
    match &usage.meter {
        Some(meter) if meter.stage != MeterStage::Counting => {
            write::framed(b'f', cx.out.control_buffer(), |out| out.extend_from_slice(b"\0"));
            FrameAction::Drop
        }
        _ => FrameAction::Pass,
    }
}

/// Returns the reason and a hint if the limits on a data-changing statement cannot be enforced
/// in this form.
pub(crate) fn why_limits_unenforceable(
    facts: &StatementFacts,
    limits: &Limits,
) -> Option<(&'static str, &'static str)> {
    let limited = limits.rows_affected_max.is_some() || limits.needs_output_counting();
    let is_delegated = || limits.budgets.iter().any(|it| it.span == BudgetWindow::Delegation);
    if !limited || !(facts.changes_rows() || may_create_table_as(facts) && is_delegated()) {
        return None;
    }
    let transacts = facts.kinds.contains(&StatementKind::Transaction);
    if transacts && facts.statements > 1 {
        return Some((
            "changed rows cannot be counted in a query string that begins or ends a transaction",
            "send BEGIN and COMMIT by themselves",
        ));
    }
    None
}

/// Adds the changed rows that a statement's `completion` message reports to its `meter`, which
/// tracks its limits. Returns the reason to roll the statement back, or `None` if it may stand.
#[inline]
fn count_changed_rows(
    meter: &mut StatementMeter<MeteredReply>,
    decision: &PostgresDecision,
    completion: &[u8],
    gate: &mut impl Gate,
    cx: &StepContext<'_>,
) -> Option<CutoffReason> {
    let facts = &decision.facts;
    let message_type = completion.first().copied().unwrap_or_default();
    let tag = command_tag(message_type, frame::body(completion));

    // CREATE TABLE AS reports the rows that it has stored with the tag SELECT.
    let rows_stored = if may_create_table_as(facts) && tag.starts_with(b"SELECT ") {
        frame::command_tag_row_count(tag)
    } else {
        0
    };
    let rows_reported = rows_affected(tag);
    // This gives `None` if the statement is within its limits.
    let mut excess =
        meter.on_rows_changed(facts, rows_reported, rows_stored, gate.budgets(), cx.now)?;

    // An approval might allow this many rows. The gate says whether a retry of the same SQL with
    // this count would be held for approval, and if so remembers the count for that retry.
    if matches!(excess, CutoffReason::Affected { .. } | CutoffReason::NeedsApproval(_)) {
        let is_held = gate.note_rolled_back(&decision.text, meter.measurement(), cx.now);
        if let CutoffReason::Affected { holds_retry, .. } = &mut excess {
            *holds_retry = is_held;
        }
    }
    Some(excess)
}
