//! Handles messages from the server. Replies are matched to forwarded messages, and passed on
//! unchanged unless they answer a message that the edge added.

use std::sync::Arc;

use writ_model::Timestamp;

use crate::gate::Gate;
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
use crate::session::masking::server_messages::{forward_notice, redact_setting, send_frame_parts};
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
    pub fn on_upstream_bytes(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // E3: the rows after a partly sent one may have been computed much later, so they get a
        // check of their own. The input is split at the end of the partly sent frame.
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

        // Concurrent DDL may have outdated the decision on a statement. Its result can be withheld
        // only between frames.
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

        // Account for other sessions' use of shared budgets.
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

    /// Forwards the frames in `input` until one has to wait. Returns the number of bytes consumed.
    fn forward_replies(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // Consecutive frames are forwarded with one copy. `input[unsent..used]` has been consumed,
        // but not yet copied to the client.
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

            // Finish the current frame before reading the next header.
            if protocol.frames.upstream_forward > 0 {
                used += subtract_up_to(&mut protocol.frames.upstream_forward, unread.len());
                continue;
            }
            if protocol.frames.upstream_discard > 0 {
                // Everything before the dropped frame has been forwarded.
                used += subtract_up_to(&mut protocol.frames.upstream_discard, unread.len());
                unsent = used;
                continue;
            }

            let header = match protocol.replies.parse_next_frame_header(unread, freshness) {
                Ok(Some(header)) => header,
                Ok(None) => break None,
                Err(violation) => break Some(end_on_unexpected_reply(violation)),
            };

            // A frame that is screened for sensitive values is sent by itself, once it is complete.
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

            // Count the frame against the statement's limits. Output beyond a limit is dropped.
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
                // The frame waits for the catalog check that has just started.
                break None;
            } else if !replies.is_pass_through(header.tag) {
                forward_byte_range_to_client(usage, input, unsent, used, cx);
                self.dispatch_reply(header.tag, whole, cx);
                unsent = used + header.total_len;
            } else if let Err(fault) = replies.match_pass_through_to_request(header, usage) {
                break Some(end_on_unexpected_reply(fault));
            }
            used += header.total_len;
        };

        forward_byte_range_to_client(&mut self.enforcer.usage, input, unsent, used, cx);
        self.report_fault_and_charge_usage(fault, cx);
        used
    }

    /// Consumes a result that is being discarded after a DDL race (see
    /// [`crate::session::freshness::ddl_race`]). Returns the number of bytes consumed.
    fn discard_replies(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        // The input may begin with the remainder of a frame that is being skipped.
        let mut used = subtract_up_to(&mut self.protocol.frames.upstream_discard, input.len());
        while self.end_reason.is_none() && self.freshness.ddl_race.is_discarding_replies() {
            let unread = input.get(used..).unwrap_or_default();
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
                used += subtract_up_to(&mut protocol.frames.upstream_discard, unread.len());
                continue;
            }

            let Some(whole) = unread.get(..header.total_len) else { break };
            used += header.total_len;

            // Notifications and ReadyForQuery still reach the client.
            match freshness.ddl_race.is_forwarded_while_discarding(header.tag) {
                Ok(true) => {
                    self.dispatch_reply(header.tag, whole, cx);
                    continue;
                }
                Ok(false) => {}
                Err(end) => self.end(end, cx),
            }

            // Handle any other message as usual, then take back what that sent to the client.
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

        used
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

    /// Handles a message that must be parsed. The handler depends on the type of the message, and
    /// on the oldest request that is still unanswered.
    fn dispatch_reply(&mut self, tag: u8, whole: &[u8], cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, masking, lease, .. } = self;
        let body = whole.get(HEADER_BYTES..).unwrap_or_default();

        match (tag, protocol.replies.pending.front()) {
            // An error while the edge counts changed rows is treated as the statement's own.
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
            // ParseComplete or CloseComplete.
            (b'1' | b'3', Some(PendingReply::Renewal(_))) => {
                protocol.replies.pending.pop_front();
            }
            (server_tag::CLOSE_COMPLETE, Some(PendingReply::Known(_))) => {
                protocol.replies.pending.pop_front();
                // The edge sent a Close in place of the client's Parse.
                send_to_client(&mut enforcer.usage, PARSE_COMPLETE, cx);
            }
            (
                server_tag::ROW_DESCRIPTION | server_tag::NO_DATA,
                Some(PendingReply::Description),
            ) => masking.screening.on_internal_describe_reply(tag, body, &mut protocol.replies),
            (
                server_tag::ERROR,
                Some(PendingReply::Renewal(_) | PendingReply::Known(_) | PendingReply::Description),
            ) => self.on_error_response(whole, body, cx),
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

    /// Handles a reply to the edge's own BEGIN, COMMIT or ROLLBACK.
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
                    // E3: a deferred constraint or trigger can quote a row.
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
    pub(crate) fn on_command_complete(
        &mut self,
        tag: u8,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, enforcer, protocol, freshness, masking, changes, login, .. } = self;

        // The completion of a measured statement waits until its changed rows have been counted.
        let usage = &mut enforcer.usage;
        if usage.meter.is_some()
            && row_counts::defer_command_complete(protocol, whole, freshness, usage, cx)
        {
            return;
        }

        protocol.replies.copy_in = CopyInState::No;
        let command = command_tag(tag, body);
        // A connection that is set aside keeps its own prepared statements, which stay tracked.
        if command == b"PREPARE" && !login.has_connection_set_aside() {
            protocol.prepared.note_prepare_succeeded(&protocol.replies.pending);
        }

        // Changes to masked columns count as guesses at their values until they are committed.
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

        // If another statement follows, the server resolves its names only now.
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
            if is_all_answered {
                self.freshness.ddl_race.on_transaction_status(is_open, cx);
            }
            return;
        }

        // The transaction has ended.
        self.changes.end_transaction(had_failed, is_all_answered);
        self.protocol.prepared.forget_portals(&mut self.protocol.replies.pending);
        if let Some(login) = &mut self.login.limited {
            login.end_transaction(&self.protocol.replies.pending);
        }

        if !self.protocol.replies.pending.is_empty() {
            // Messages sent after this Sync are already in the next transaction. Their changes are
            // handled when it ends.
            return;
        }

        // The transaction's DDL is now either committed or gone.
        self.freshness.ddl_race.on_transaction_status(is_open, cx);
        self.masking.screening.drop_non_holdable_cursors(&mut self.enforcer.usage);
        self.freshness.forget_transaction_state(&mut self.gate);
    }

    /// Handles a ReadyForQuery, which answers the oldest pending Query or Sync.
    #[inline(always)]
    fn on_ready_for_query(&mut self, whole: &[u8], body: &[u8], cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, masking, .. } = self;

        // For a metered statement, the edge may first have to count the changed rows or end the
        // transaction. The client then gets a later ReadyForQuery instead.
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
                // In a split query string, a Sync stands for a Query that the server skipped.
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

    /// Matches a pass-through message to the pending queue. The error describes an unexpected
    /// reply.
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
            // ParseComplete, BindComplete and CloseComplete must answer the oldest request.
            (b'1' | b'2' | b'3', _) => return Err("an unexpected reply"),
            // The answer to a function call is a row of one value.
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
