//! Handles messages from the server. Replies are matched to forwarded messages, and passed on
//! unchanged unless they answer a message that the edge added.

use std::sync::Arc;

use writ_model::Timestamp;

use crate::gate::{Gate, SessionEvent};
use crate::session::ending::{SessionEnd, end_on_unexpected_reply};
use crate::session::freshness::ddl_race::Withholding;
use crate::session::freshness::probe::Probe;
use crate::session::freshness::{FreshnessTracker, StaleFlags};
use crate::session::handlers::probe_replies::ProbeProgress;
use crate::session::handlers::server_errors::ServerError;
use crate::session::limits::metering::{FrameAction, fail_copy_in_if_over_limit};
use crate::session::limits::row_counts;
use crate::session::masking::rollback_oracle::charge_suspended_portal_guesses;
use crate::session::masking::screening::has_complete_frame;
use crate::session::masking::server_messages::{
    forward_notice, note_declared_cursor, redact_setting, send_frame_parts,
};
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::partial_frames::subtract_up_to;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::protocol::replies::{
    CopyInState, TransactionStatus, command_tag, send_to_client,
};
use crate::session::running::record_statement_outcome;
use crate::session::{PostgresUsage, REPLY_BYTES_MAX, Session, StepContext};
use crate::wire::frame::{self, FrameHeader, FrameScan, HEADER_BYTES, server_tag, tx_status};
use crate::wire::write::ErrorPositions;

/// An encoded ParseComplete message.
const PARSE_COMPLETE: &[u8] = b"1\0\0\0\x04";

impl<G: Gate> Session<G> {
    /// Processes bytes from the server and returns the number consumed. Call it again with the
    /// remaining bytes when more arrive. Call [`Session::on_client_bytes`] afterwards, because a client
    /// message may have been waiting for these replies.
    ///
    /// Columns are masked according to the table definitions at the time when a statement was sent.
    /// If concurrent DDL may have changed those, its result is held back until it has been checked.
    pub fn on_upstream_bytes(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // That check can happen only between messages. A statement that calls functions can be
        // affected by DDL at any row (E3). If `input` finishes a partly forwarded message and then
        // has more, handle the two parts separately, so that the later messages get their check.
        let frame_bytes_left = self.protocol.frames.upstream_forward;
        if frame_bytes_left > 0
            && self.freshness.ddl_race.resolves_names_at_run_time()
            && let Some((frame_rest, later_frames)) = input.split_at_checked(frame_bytes_left)
            && !later_frames.is_empty()
        {
            let used = self.on_upstream_bytes(frame_rest, cx);
            if used < frame_rest.len() {
                return used;
            }
            return used + self.on_upstream_bytes(later_frames, cx);
        }

        // Between messages, check whether the result may be passed on. Returning 0 holds it back.
        if !input.is_empty() && frame_bytes_left == 0 {
            match self.freshness.must_withhold_result(&self.gate, &self.protocol.replies, cx) {
                Withholding::No => {}
                Withholding::Yes => return 0,
                Withholding::IfOutdated => {
                    let has_session_ended = self.discard_result_if_outdated(input, cx);
                    if has_session_ended {
                        return 0;
                    }
                }
            }
        }

        // A read budget is shared with the user's other sessions. Charging it now also brings in
        // what they have used.
        if self.enforcer.usage.must_charge_eagerly() {
            self.enforcer.usage.charge(self.gate.budgets(), cx.now);
        }

        if self.freshness.ddl_race.is_discarding_replies() {
            self.discard_replies(input, cx)
        } else {
            self.forward_replies(input, cx)
        }
    }

    /// Returns the start time of the oldest running statement, if any.
    #[must_use]
    pub fn running_since(&self) -> Option<Timestamp> {
        self.protocol.replies.pending.iter().find_map(|p| match p {
            PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) => {
                Some(run.started)
            }
            _ => None,
        })
    }

    /// Passes the server's messages ("frames") in `input` on to the client, until one is incomplete
    /// or has to wait. Returns the number of bytes consumed.
    ///
    /// A frame is either dropped because a limit is exceeded, scanned for sensitive values
    /// ("screened"), given to a handler, or passed through unchanged.
    fn forward_replies(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // Unchanged frames are not copied one by one. They accumulate in `input[unsent..used]`,
        // which is copied to the client before anything else is sent or dropped, and after the
        // loop. The loop's value is the error that ends the session, if there is one.
        let mut used = 0;
        let mut unsent = 0;
        let fault = loop {
            let Session { gate, enforcer, protocol, freshness, masking, end_reason, .. } = self;
            let unread = input.get(used..).unwrap_or_default();
            if end_reason.is_some()
                || unread.is_empty()
                || !freshness.ddl_race.is_forwarding_replies()
            {
                break None;
            }

            // Finish a frame that is being streamed or dropped before reading the next header.
            if protocol.frames.upstream_forward > 0 {
                used += subtract_up_to(&mut protocol.frames.upstream_forward, unread.len());
                continue;
            }
            if protocol.frames.upstream_discard > 0 {
                // The accumulated bytes were copied when the drop began, so only dropped ones are
                // skipped.
                used += subtract_up_to(&mut protocol.frames.upstream_discard, unread.len());
                unsent = used;
                continue;
            }

            let header = match protocol.replies.parse_next_frame_header(unread, freshness) {
                Ok(Some(header)) => header,
                Ok(None) => break None,
                Err(violation) => break Some(end_on_unexpected_reply(violation)),
            };

            // `screen` has the rules if the frame must be screened. It is then sent by itself, once
            // it is complete.
            let screen = masking.screening.rules_for_reply(header.tag, &protocol.replies);
            if screen.is_some() {
                forward_byte_range_to_client(&mut enforcer.usage, input, unsent, used, cx);
                unsent = used;
                match freshness.is_frame_ready_for_screening(header, unread, gate, cx) {
                    Ok(true) => {}
                    Ok(false) => break None,
                    Err(end) => break Some(end),
                }
            }

            // Count the frame against the statement's limits, and record the sensitive values in
            // it.
            let Some(action) = self.meter_and_index_frame(header, unread, cx) else { break None };
            let Session { gate, enforcer, protocol, freshness, masking, .. } = self;
            let usage = &mut enforcer.usage;
            let replies = &mut protocol.replies;
            if action == FrameAction::Drop {
                forward_byte_range_to_client(usage, input, unsent, used, cx);
                protocol.frames.upstream_discard = header.total_len;
                continue;
            }

            // Rows that need no screening are forwarded as their bytes arrive.
            if screen.is_none() && freshness.is_streamed_message(header.tag) {
                usage.rows_seen += u64::from(usage.is_counting);
                protocol.frames.upstream_forward = header.total_len;
                continue;
            }

            // Every other frame is handled only when it is complete.
            let Some(whole) = unread.get(..header.total_len) else { break None };
            if let Some(screen) = screen {
                masking.screening.screen_and_forward(&screen, whole, gate, replies, usage, cx);
                unsent = used + header.total_len;
            } else if freshness.check_for_masked_columns(header, unread, gate, cx) {
                // The result has a column that should have been masked, or an unknown one. The
                // frame waits for the reload of the catalog that this call has started.
                break None;
            } else if !replies.is_pass_through(header.tag) {
                forward_byte_range_to_client(usage, input, unsent, used, cx);
                // The handler sends the client whatever it should get.
                self.dispatch_reply(header.tag, whole, cx);
                unsent = used + header.total_len;
            } else if let Err(fault) = replies.match_pass_through_to_request(header, usage) {
                // The frame would be passed through, but it does not answer the oldest request.
                break Some(end_on_unexpected_reply(fault));
            }
            used += header.total_len;
        };

        forward_byte_range_to_client(&mut self.enforcer.usage, input, unsent, used, cx);
        self.report_fault_and_charge_usage(fault, cx);
        used
    }

    /// Consumes a result that the client must not see, because concurrent DDL has invalidated its
    /// masks (see [`crate::session::freshness::ddl_race`]). The client has already been sent an
    /// error in its place. Returns the number of bytes consumed.
    fn discard_replies(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // The input may begin with the remainder of a frame that is being skipped.
        let mut consumed = subtract_up_to(&mut self.protocol.frames.upstream_discard, input.len());
        while self.end_reason.is_none() && self.freshness.ddl_race.is_discarding_replies() {
            let unread = input.get(consumed..).unwrap_or_default();
            let parsed = self.protocol.replies.parse_next_frame_header(unread, &self.freshness);
            let header = match parsed {
                Ok(Some(header)) => header,
                Ok(None) => break,
                Err(violation) => {
                    self.end(end_on_unexpected_reply(violation), cx);
                    break;
                }
            };

            // Rows are skipped as their bytes arrive.
            let Session { protocol, freshness, .. } = self;
            if freshness.is_streamed_message(header.tag) {
                protocol.frames.upstream_discard = header.total_len;
                consumed += subtract_up_to(&mut protocol.frames.upstream_discard, unread.len());
                continue;
            }

            let Some(whole) = unread.get(..header.total_len) else { break };
            consumed += header.total_len;

            // Notifications are not part of the result, so they still reach the client. So does
            // ReadyForQuery, for which this call also ends the discarding.
            match freshness.ddl_race.is_forwarded_while_discarding(header.tag) {
                Ok(true) => {
                    self.dispatch_reply(header.tag, whole, cx);
                    continue;
                }
                Ok(false) => {}
                Err(end) => self.end(end, cx),
            }

            // Any other message must still update the session's state. Run its usual handler, and
            // then take back what that has written for the client.
            let output_len_before = cx.out.to_client.len();
            let bytes_counted_before = self.enforcer.usage.bytes_to_client;
            if self.protocol.replies.is_pass_through(header.tag) {
                let usage = &mut self.enforcer.usage;
                if let Err(violation) =
                    self.protocol.replies.match_pass_through_to_request(header, usage)
                {
                    self.end(end_on_unexpected_reply(violation), cx);
                }
            } else {
                self.dispatch_reply(header.tag, whole, cx);
            }
            // If the session has ended, the output is kept, because it may hold the final error.
            if self.end_reason.is_none() {
                cx.out.to_client.truncate(output_len_before);
            }
            self.enforcer.usage.bytes_to_client = bytes_counted_before;
        }

        consumed
    }

    /// Finishes a batch of input by ending the session after a fault, recording disclosures and charging usage.
    fn report_fault_and_charge_usage(
        &mut self,
        fault: Option<SessionEnd>,
        cx: &mut StepContext<'_>,
    ) {
        if let Some(end) = fault {
            self.end(end, cx);
        }
        let Session { gate, enforcer, .. } = self;
        enforcer.record_disclosures(cx.journal, cx.now);
        if enforcer.usage.must_charge_eagerly() {
            enforcer.usage.charge(gate.budgets(), cx.now);
        }
    }

    /// Passes a complete server message to its handler.
    ///
    /// The server answers in order, so the message belongs to the oldest entry of
    /// `replies.pending`. That entry is either a request of the client, or one that the edge has
    /// added, whose replies the client must not see. A "probe" (`Own`, `OwnSync`) is a query of the
    /// edge's own.
    fn dispatch_reply(&mut self, tag: u8, whole: &[u8], cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, masking, lease, .. } = self;
        let body = whole.get(HEADER_BYTES..).unwrap_or_default();

        match (tag, protocol.replies.pending.front()) {
            // The probe that counts a statement's changed rows also runs its deferred constraints,
            // so an error in it is treated as the statement's own.
            (server_tag::NOTICE | server_tag::ERROR, Some(PendingReply::Own { .. }))
                if freshness.probe.as_ref().is_some_and(Probe::counts_rows) =>
            {
                let usage = &mut enforcer.usage;
                let is_statement_error = row_counts::on_row_count_notice_or_error(
                    gate, tag, whole, protocol, freshness, usage, cx,
                );
                if is_statement_error {
                    self.on_error_response(whole, body, cx);
                }
            }

            // The server can send these messages at any time.
            (server_tag::NOTICE, _)
                if protocol.split_query.as_ref().is_some_and(|split| split.hides_notice(body)) => {}
            (server_tag::NOTICE, _) => {
                let usage = &mut enforcer.usage;
                forward_notice(gate, whole, body, protocol, &freshness.ddl_race, usage, cx);
            }
            (server_tag::NOTIFICATION, _) => masking
                .screening
                .forward_notification(whole, gate, protocol, freshness, enforcer, cx)
                .unwrap_or_else(|end| self.end(end, cx)),
            (server_tag::PARAMETER_STATUS, _) => {
                let stale = &mut freshness.stale;
                protocol.on_parameter_status(whole, gate, stale, lease, &mut enforcer.usage, cx);
            }

            // These messages answer requests that the edge has added.
            (server_tag::READY_FOR_QUERY, Some(PendingReply::OwnSync)) => {
                protocol.replies.pending.pop_front();
                self.on_transaction_status(body, cx);
                self.finish_probe(cx);
            }
            // ParseComplete or CloseComplete, while the edge prepares a statement again.
            (b'1' | b'3', Some(PendingReply::Renewal(_))) => {
                protocol.replies.pending.pop_front();
            }
            (server_tag::CLOSE_COMPLETE, Some(PendingReply::Known(_))) => {
                protocol.replies.pending.pop_front();
                // The pooled connection already had the statement, so the edge sent a harmless
                // Close in place of the client's Parse. The client still expects ParseComplete.
                send_to_client(&mut enforcer.usage, PARSE_COMPLETE, cx);
            }
            // The edge has asked for a portal's columns, in order to scan its rows.
            (
                server_tag::ROW_DESCRIPTION | server_tag::NO_DATA,
                Some(PendingReply::Description),
            ) => masking.screening.on_internal_describe_reply(tag, body, &mut protocol.replies),
            (
                server_tag::ERROR,
                Some(PendingReply::Renewal(_) | PendingReply::Known(_) | PendingReply::Description),
            ) => self.on_error_response(whole, body, cx),
            // The edge has sent its own BEGIN, COMMIT or ROLLBACK around a statement.
            (_, Some(PendingReply::Wrap(_))) => self.on_implicit_tx_reply(tag, whole, body, cx),
            (_, Some(PendingReply::Own { .. } | PendingReply::OwnSync)) => {
                match freshness.on_probe_reply(tag, body, &mut protocol.replies, enforcer, cx) {
                    ProbeProgress::Running => {}
                    ProbeProgress::Complete => self.finish_probe(cx),
                    ProbeProgress::Failed(end) => self.end(end, cx),
                }
            }

            // These messages answer the client's own requests.
            // ParameterDescription.
            (b't', _) => protocol.on_parameter_description(whole, body, &mut enforcer.usage, cx),
            // CommandComplete, EmptyQueryResponse or PortalSuspended.
            (b'C' | b'I' | b's', _) => self.on_command_complete(tag, whole, body, cx),
            (server_tag::COPY_IN_RESPONSE, _) => protocol
                .replies
                .on_copy_in_response(whole, &mut enforcer.usage, cx)
                .unwrap_or_else(|end| self.end(end, cx)),
            (server_tag::ERROR, _) => self.on_error_response(whole, body, cx),
            (server_tag::READY_FOR_QUERY, _) => self.on_ready_for_query(whole, body, cx),
            (other, _) => {
                self.end(end_on_unexpected_reply(&format!("message type 0x{other:02x}")), cx)
            }
        }
    }

    /// Handles a reply to the BEGIN, COMMIT or ROLLBACK that the edge has put around a client's
    /// query, in order to be able to undo it. To the client, all of that must look like one
    /// statement.
    fn on_implicit_tx_reply(
        &mut self,
        tag: u8,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, enforcer, protocol, freshness, masking, login, .. } = self;
        let usage = &mut enforcer.usage;
        match tag {
            server_tag::ERROR => {
                // The client gets the error unless it comes from a ROLLBACK, which is retried.
                let action =
                    protocol.replies.on_implicit_tx_error(body, &mut masking.guesses, usage);
                if action == FrameAction::Pass {
                    // At COMMIT, a deferred constraint or trigger can quote a row, so the error is
                    // redacted as usual (E3). Its position does not refer to the client's SQL.
                    let error =
                        ServerError { whole, refusal: None, positions: ErrorPositions::LeftOut };
                    protocol.forward_error(error, gate, &freshness.ddl_race, login, usage, cx);
                }
            }
            server_tag::READY_FOR_QUERY => self.on_implicit_tx_ready_for_query(whole, body, cx),
            // The client did not send the command, so it expects no completion.
            server_tag::COMMAND_COMPLETE => {}
            other => {
                let what = format!("message type 0x{other:02x} for a transaction");
                self.end(end_on_unexpected_reply(&what), cx);
            }
        }
    }

    /// Handles the end of a statement's result: a CommandComplete, an EmptyQueryResponse or a
    /// PortalSuspended message.
    ///
    /// The message tells the client that its statement has succeeded. If the statement has a
    /// "meter", which counts its rows against limits, the message may therefore be delayed or
    /// dropped.
    pub(crate) fn on_command_complete(
        &mut self,
        tag: u8,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, enforcer, protocol, freshness, masking, changes, login, .. } = self;

        // If the changed rows must be counted first, the message is stored. This function is called
        // with it again once the count has arrived.
        let usage = &mut enforcer.usage;
        if usage.meter.is_some()
            && row_counts::defer_command_complete(protocol, whole, freshness, usage, cx)
        {
            return;
        }

        protocol.replies.copy_in = CopyInState::No;
        let command = command_tag(tag, body);
        // A successful PREPARE shows that older statements of that name are gone. That does not
        // hold while the session is temporarily on a second connection, because the first one keeps
        // its own.
        if command == b"PREPARE" && !login.has_connection_set_aside() {
            protocol.prepared.note_prepare_succeeded(&protocol.replies.pending);
        }

        if command == b"DECLARE CURSOR" {
            note_declared_cursor(&mut protocol.replies);
        }

        // A write to a masked column can test a guess at its value and then be rolled back. Such
        // writes are counted, and charged to the user's budget unless they commit.
        match tag {
            server_tag::COMMAND_COMPLETE => {
                masking.guesses.on_command_complete(command, gate, &protocol.replies, cx)
            }
            server_tag::PORTAL_SUSPENDED => {
                charge_suspended_portal_guesses(gate, &protocol.replies, cx)
            }
            _ => {}
        }

        // The meter drops the completion if a limit is exceeded, or withholds it until COMMIT.
        let guesses = &mut masking.guesses;
        if usage.meter.is_some()
            && protocol.replies.meter_command_complete(whole, gate, guesses, changes, usage, cx)
                == FrameAction::Drop
        {
            if let Some(PendingReply::Query(run)) = protocol.replies.pending.front_mut() {
                run.note_command_tag(command, frame::command_tag_row_count(command));
            }
            return;
        }

        // A Query stays pending until ReadyForQuery, but an Execute ends with this message.
        protocol.send_command_complete(whole, usage, cx);
        match protocol.replies.pending.front_mut() {
            Some(PendingReply::Query(run)) if tag != server_tag::PORTAL_SUSPENDED => {
                run.note_command_tag(command, frame::command_tag_row_count(command))
            }
            Some(PendingReply::Execute(_)) => {
                protocol.complete_execute(tag, command, gate, masking, enforcer, cx)
            }
            _ => self.end(end_on_unexpected_reply("an unexpected command completion"), cx),
        }

        // If another statement follows, the server starts it only now. Concurrent DDL may have
        // invalidated its masks in the meantime, so its result may have to be held back or
        // discarded.
        match self.freshness.note_statement_end(&self.gate, &self.protocol.replies, cx) {
            Withholding::No | Withholding::Yes => {}
            Withholding::IfOutdated => _ = self.discard_result_if_outdated(&[], cx),
        }
    }

    /// Records the transaction status in the `body` of a ReadyForQuery. If the transaction has
    /// ended, resets the state that lasts only as long as a transaction.
    pub(crate) fn on_transaction_status(&mut self, body: &[u8], cx: &mut StepContext<'_>) {
        self.protocol.replies.series = Default::default();
        let had_failed = self.protocol.replies.transaction == TransactionStatus::Failed;
        let status = match body.first().copied() {
            Some(tx_status::IDLE) => TransactionStatus::Idle,
            Some(tx_status::OPEN) => TransactionStatus::Open,
            _ => TransactionStatus::Failed,
        };
        self.protocol.replies.set_transaction_status(status);

        let is_open = self.protocol.replies.transaction != TransactionStatus::Idle;
        let is_all_answered = self.protocol.replies.pending.is_empty();
        if is_open {
            // The status is current only if no later message can have changed it.
            if is_all_answered {
                self.freshness.ddl_race.on_transaction_status(is_open, cx);
            }
            return;
        }

        // The transaction has ended, which releases its locks and drops its portals.
        self.changes.end_transaction(had_failed, is_all_answered);
        self.protocol.prepared.forget_portals(&mut self.protocol.replies.pending);
        if let Some(login) = &mut self.login.limited {
            login.end_transaction(&self.protocol.replies.pending);
        }

        if !self.protocol.replies.pending.is_empty() {
            // Messages that were sent after this query or Sync are already in the next transaction.
            // The state below may include their changes, so it is reset only when that one ends.
            return;
        }

        // The transaction's DDL is now either committed or gone, and so are its cursors, apart from
        // those declared WITH HOLD.
        self.freshness.ddl_race.on_transaction_status(is_open, cx);
        self.masking.screening.drop_non_holdable_cursors(&mut self.enforcer.usage);
        self.freshness.forget_transaction_state(&mut self.gate);
        self.gate.track_temporary_tables(SessionEvent::Idle, cx.now);
    }

    /// Handles a ReadyForQuery, which ends the answer to the oldest pending Query or Sync. Passes
    /// it on, writes the outcome of a Query to the audit log, and notes the new transaction status.
    #[inline(always)]
    fn on_ready_for_query(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, masking, .. } = self;

        // A statement with a "meter" has its rows checked against limits. The edge may still have
        // to count its changed rows, or to commit or fail its transaction. These calls then send
        // the necessary messages, and the client gets the ReadyForQuery that follows those instead.
        let usage = &mut enforcer.usage;
        if usage.meter.is_some() {
            if row_counts::defer_ready_for_query(protocol, freshness, usage, cx) {
                return;
            }
            let action =
                protocol.replies.meter_ready_for_query(body, &mut masking.guesses, usage, cx);
            if action == FrameAction::Drop {
                return;
            }
        }

        match protocol.replies.pending.front() {
            Some(PendingReply::Query(_)) => {
                let completed = protocol.replies.pending.pop_front();
                if let Some(run) = completed.and_then(PendingReply::into_running) {
                    // `sqlstate` is set by an error of the server, and `refusal` by one of the
                    // edge.
                    let has_failed = run.sqlstate.is_some() || run.refusal.is_some();
                    protocol.send_ready_for_query(whole, has_failed, usage, cx);
                    if run.sqlstate.is_none() {
                        masking.screening.forget_closed_cursors(&run.decision.facts, usage);
                    }

                    let is_cancelled = false;
                    let prepared = &mut protocol.prepared;
                    record_statement_outcome(gate, &run, is_cancelled, prepared, enforcer, cx);
                }
            }
            Some(PendingReply::Sync) => {
                protocol.replies.pending.pop_front();
                // `has_failed` matters only while the edge runs a query string one statement at a
                // time. A Sync occurs there only if the server has skipped one of those statements.
                let has_failed = true;
                protocol.send_ready_for_query(whole, has_failed, usage, cx);
            }
            _ => {
                self.end(end_on_unexpected_reply("an unexpected ReadyForQuery"), cx);
                return;
            }
        }

        protocol.replies.copy_in = CopyInState::No;
        masking.guesses.on_transaction_status(body, gate, cx);
        self.on_transaction_status(body, cx);
    }
}

impl ReplyTracker {
    fn on_copy_in_response(
        &mut self,
        whole: &[u8],
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) -> Result<(), SessionEnd> {
        if fail_copy_in_if_over_limit(usage, cx) == FrameAction::Drop {
            return Ok(());
        }
        if !matches!(self.pending.front(), Some(PendingReply::Execute(_) | PendingReply::Query(_)))
        {
            return Err(end_on_unexpected_reply("an unexpected CopyInResponse"));
        }
        // A Sync that the server will ignore did not end the series.
        self.drop_syncs_ignored_by_copy();
        self.copy_in = CopyInState::Running;
        send_to_client(usage, whole, cx);
        Ok(())
    }

    /// Parses the next message's header, or returns `None` if it is incomplete. The error describes
    /// a protocol violation.
    #[inline]
    fn parse_next_frame_header(
        &self,
        rest: &[u8],
        freshness: &FreshnessTracker,
    ) -> Result<Option<FrameHeader>, &'static str> {
        match frame::scan_header(rest) {
            FrameScan::Incomplete => Ok(None),
            FrameScan::Malformed(_) => Err("a malformed message"),
            // E3: without a matching request, the edge cannot know how to mask the reply.
            FrameScan::Frame(header)
                if self.pending.is_empty()
                    && !matches!(header.tag, b'N' | b'A' | b'S' | b'E' | b'Z') =>
            {
                Err("an unexpected message")
            }
            FrameScan::Frame(header)
                if header.total_len > REPLY_BYTES_MAX
                    && !freshness.is_streamed_message(header.tag) =>
            {
                Err("an oversized message")
            }
            FrameScan::Frame(header) => Ok(Some(header)),
        }
    }

    /// Returns true for messages that only need accounting, and are forwarded together with their
    /// neighbours.
    fn is_pass_through(&self, tag: u8) -> bool {
        matches!(tag, b'1' | b'2' | b'3' | b'T' | b'n' | b'c' | b'H' | b'V')
            && !self.pending.front().is_some_and(PendingReply::is_internal)
    }

    /// Does the bookkeeping for a server message that goes to the client unchanged. If the message
    /// completes the oldest unanswered request, that request is removed from `pending`.
    ///
    /// Fails if a ParseComplete, BindComplete or CloseComplete does not answer that request.
    #[inline]
    fn match_pass_through_to_request(
        &mut self,
        header: FrameHeader,
        usage: &mut PostgresUsage,
    ) -> Result<(), &'static str> {
        let completes_request = match (header.tag, self.pending.front_mut()) {
            (server_tag::PARSE_COMPLETE, Some(PendingReply::Parse(_, None)))
            | (server_tag::BIND_COMPLETE, Some(PendingReply::Bind(_)))
            | (server_tag::CLOSE_COMPLETE, Some(PendingReply::Close(_)))
            | (server_tag::ROW_DESCRIPTION, Some(PendingReply::Describe(_)))
            | (server_tag::NO_DATA, Some(PendingReply::Describe(_))) => true,
            // These three are valid only as the answer to a request of their own kind.
            (
                server_tag::PARSE_COMPLETE | server_tag::BIND_COMPLETE | server_tag::CLOSE_COMPLETE,
                _,
            ) => return Err("an unexpected reply"),
            // The answer to a function call counts as one row. The call is pending until
            // ReadyForQuery.
            (server_tag::FUNCTION_CALL_RESPONSE, Some(PendingReply::Query(run))) => {
                run.rows += 1;
                usage.rows_seen += u64::from(usage.is_counting);
                false
            }
            _ => false,
        };

        if !completes_request {
            return Ok(());
        }

        let request = self.pending.pop_front();
        // Closing a portal also closes the cursor of that name.
        if let Some(PendingReply::Close(undo)) = request
            && let Some(portal) = undo.portal()
        {
            usage.forget_cursor(portal);
        }
        Ok(())
    }
}

impl FreshnessTracker {
    /// Returns true if the whole frame has arrived, and it does not have to wait for a catalog check.
    #[inline]
    fn is_frame_ready_for_screening(
        &mut self,
        header: FrameHeader,
        rest: &[u8],
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> Result<bool, SessionEnd> {
        Ok(has_complete_frame(header, rest)?
            && !self.check_for_masked_columns(header, rest, gate, cx))
    }

    /// Returns true for messages that are streamed without being parsed.
    fn is_streamed_message(&self, tag: u8) -> bool {
        matches!(tag, b'D' | b'd') && self.probe.is_none()
    }

    /// Forgets the names and the catalog that applied only in the transaction that has ended.
    #[inline]
    fn forget_transaction_state(&mut self, gate: &mut impl Gate) {
        self.stale.note_possible_rollback();
        self.stale.names_in_transaction = false;

        if self.stale.catalog_in_transaction {
            self.stale.catalog_in_transaction = false;
            // Dropping the session's own catalog cannot fail.
            let _ = gate.set_local_catalog(None);
        }
    }
}

impl ProtocolState {
    /// Handles a ParameterStatus message, with which the server reports the new value of a setting.
    fn on_parameter_status(
        &mut self,
        whole: &[u8],
        gate: &impl Gate,
        stale: &mut StaleFlags,
        lease: &mut ConnectionLease,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        let mut unread = frame::body(whole);
        let name = frame::take_cstr(&mut unread).unwrap_or_default();
        let value = frame::take_cstr(&mut unread).unwrap_or_default();

        match name {
            b"client_encoding" => self.set_client_encoding(&String::from_utf8_lossy(value)),
            // These settings change how the server reads SQL or resolves its names.
            b"standard_conforming_strings" | b"session_authorization" | b"search_path" => {
                stale.invalidate_name_resolution();
            }
            _ => {}
        }

        // Other sessions do not know about the change, so they must not get this connection.
        lease.pin_for_setting();

        match redact_setting(gate, name, value, self) {
            None => send_to_client(usage, whole, cx),
            Some(redacted) => send_frame_parts(usage, b'S', &[name, b"\0", &redacted, b"\0"], cx),
        }
    }

    /// Records the parameter types that the server inferred for a prepared statement, and forwards
    /// the message.
    fn on_parameter_description(
        &mut self,
        whole: &[u8],
        types: &[u8],
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        if let Some(PendingReply::Describe(Some(described))) = self.replies.pending.front()
            && let Some(prepared) = self.prepared.statements.get_mut(&described.name)
            && Arc::ptr_eq(&prepared.types, &described.types)
            && **prepared.known_parameter_types() != *types
        {
            prepared.described_types = Some(types.into());
        }
        send_to_client(usage, whole, cx);
    }
}

#[inline]
fn forward_byte_range_to_client(
    usage: &mut PostgresUsage,
    input: &[u8],
    from: usize,
    to: usize,
    cx: &mut StepContext<'_>,
) {
    if let Some(bytes) = input.get(from..to).filter(|b| !b.is_empty()) {
        usage.bytes_to_client += bytes.len() as u64;
        cx.out.to_client.extend_from_slice(bytes);
    }
}
