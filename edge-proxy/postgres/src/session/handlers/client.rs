//! Handles messages from the client.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_decision::{RARE_SQL_RULE, REWRITE_CHECK_RULE};
use writ_enforcement::{EndReason, try_refuse_statement};
use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::sqlstate::{self, SqlState};
use writ_model::{StatementFacts, StatementKind};
use writ_postgres::decision::SEPARATE_STATEMENTS_RULE;

use crate::gate::{Gate, PostgresDecision, SessionEvent};
use crate::session::ending::{SessionEnd, end_on_protocol_violation};
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::has_temporary_relations;
use crate::session::handlers::deferred_execution::refuse_redefinition_under_cursor;
use crate::session::limits::indirect_data::finish_or_fail_copy_in;
use crate::session::limits::throttle::{RateLimitCheck, apply_rate_limit};
use crate::session::login_change;
use crate::session::pipeline::send_failing_substitute;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::protocol::replies::{CopyInState, TransactionStatus};
use crate::session::{
    BIND_BYTES_MAX, CONTROL_BYTES_MAX, PENDING_REPLIES_MAX, PREPARES_PER_NAME_MAX,
    PostgresEnforcer, STATEMENT_BYTES_MAX, Session, StepContext,
};
use crate::wire::frame::{self, FrameHeader, FrameScan, client_tag};
use crate::wire::write;

/// out_of_memory.
const OUT_OF_MEMORY_SQLSTATE: SqlState = SqlState("53200");

/// The result of handling a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageOutcome {
    /// The message was consumed.
    Taken,
    /// The message stays in the buffer until the next event.
    Wait,
}

/// Returns the maximum size in bytes of a buffered message of type `tag`. Larger messages are
/// refused. COPY data is streamed and not buffered.
#[must_use]
pub fn client_message_bytes_max(tag: u8) -> usize {
    match tag {
        b'Q' | b'P' => STATEMENT_BYTES_MAX,
        b'B' | b'F' => BIND_BYTES_MAX,
        b'D' | b'E' | b'C' | b'f' | b'S' | b'H' | b'c' | b'X' => CONTROL_BYTES_MAX,
        _ => 0,
    }
}

/// Returns the size of the SQL that `session` may analyze next, at most. `input` is the client's unread input.
#[inline]
#[must_use]
pub fn undecided_bytes<G: Gate>(session: &Session<G>, input: &[u8]) -> usize {
    let protocol = &session.protocol;
    if protocol.replies.copy_in == CopyInState::Running {
        return 0;
    }

    // The check for concurrent DDL decides a running statement again.
    let mut running_bytes = 0;
    if session.freshness.ddl_race.may_check_result() {
        let running = protocol.replies.pending.iter().find_map(PendingReply::running_statement);
        running_bytes = running.map_or(0, |run| run.decision.text.len());
    }

    let next_part_bytes = protocol.split_query.as_ref().map_or(0, |it| it.next_part_bytes());
    input.len() + running_bytes + next_part_bytes
}

impl<G: Gate> Session<G> {
    /// Processes bytes from the client and returns the number consumed. Call it again with the
    /// remaining bytes when more arrive or after any event.
    pub fn on_client_bytes(&mut self, input: &[u8], cx: &mut StepContext<'_>) -> usize {
        let mut consumed = 0;
        while self.end_reason.is_none() {
            // The edge sends some multi-statement query strings one statement at a time. This call
            // sends the next part if it is due, and new messages wait until all parts are done.
            if self.protocol.split_query.is_some() && self.must_wait_for_split_query(cx) {
                break;
            }

            // Some messages ("frames") are forwarded or discarded piece by piece instead of being
            // buffered. Finish such a frame before looking for the next header.
            let unread = input.get(consumed..).unwrap_or_default();
            if self.protocol.frames.is_inside_client_frame() {
                if unread.is_empty() {
                    break;
                }
                consumed += self.protocol.frames.continue_client_frame(unread, cx);
                continue;
            }

            match frame::scan_header(unread) {
                FrameScan::Incomplete => break,
                FrameScan::Malformed(length) => {
                    let violation = format!("a message of {length} bytes");
                    self.end(end_on_protocol_violation(&violation), cx);
                }
                FrameScan::Frame(header) => {
                    // A frame that must wait stays in the input.
                    let Some(frame_bytes) = self.on_frame(header, unread, cx) else { break };
                    consumed += frame_bytes;
                }
            }
        }
        consumed
    }

    /// Updates the edge's model of the session for a statement that has just been sent to the
    /// server. Each part of the session is told about the effects that it tracks.
    pub(crate) fn track_session_effects(
        &mut self,
        decision: &Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) {
        let facts = &decision.facts;
        // A session on a database role with reduced privileges tracks what it needs to switch
        // roles.
        if self.login.limited.is_some() {
            login_change::note_statement_forwarded(&mut self.login, decision, &self.protocol, cx);
        }
        if let Some(tables) = &decision.masking.temporary_copies {
            self.gate.track_temporary_tables(SessionEvent::Forwarded(tables), cx.now);
        }
        if facts.leaves_no_session_state() {
            return;
        }

        // Note how the statement affects the transaction. If it leaves state in a pooled
        // connection, the session must keep ("pin") that connection.
        self.freshness.ddl_race.note_run_time_name_resolution(facts);
        self.protocol.replies.block.note_statement_forwarded(facts);
        self.lease.pin_if_stateful(facts);
        self.changes.track_statement(decision);

        // If it changes the search path or table definitions, the edge's copies become stale.
        self.freshness.invalidate_for_statement(decision, &self.gate, &self.protocol.replies, cx);

        // Data that it puts into a cursor or a temporary table is read by later statements. The
        // rules for hiding sensitive values in that data, and the row limits, must still apply
        // then.
        self.masking.screening.save_rules_for_later_reads(decision);
        self.masking.screening.track_retained_data(decision, &self.gate, &self.freshness);
        for cursor in &facts.cursors {
            if let CursorUse::Declare { name, hold } = cursor {
                self.enforcer.usage.open_cursor(name.as_bytes(), &decision.policy.limits, *hold);
            }
        }

        track_prepared_names(&mut self.protocol.prepared, decision);
    }

    /// Handles the client message ("frame") at the start of `input`, of which only the header may
    /// have arrived so far.
    ///
    /// Returns `None` if the message must wait or has caused a fatal error, and otherwise the count
    /// of bytes consumed. That is 0 if the message is to be streamed or discarded: its length is
    /// then stored in `protocol.frames`, and the caller consumes it as it arrives.
    fn on_frame(
        &mut self,
        header: FrameHeader,
        input: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<usize> {
        use client_tag::*;
        let Session { gate, enforcer, protocol, lease, .. } = self;
        let FrameHeader { tag, total_len } = header;

        // After an error the server ignores everything until Sync, so it is not forwarded.
        if protocol.replies.would_server_skip_message(tag) {
            protocol.frames.client_discard = total_len;
            enforcer.throttle.end_request();
            return Some(0);
        }

        // Check the type and the size without waiting for the body. `message_limit` is lowered when
        // memory is short, so it does not apply to a message that is already buffered. An oversized
        // statement gets an error, but any other invalid message ends the session.
        let has_memory = total_len <= protocol.frames.message_limit || input.len() >= total_len;
        let fits = has_memory && total_len <= client_message_bytes_max(tag);
        match tag {
            COPY_DATA => return protocol.forward_copy_data(total_len, cx),
            QUERY | PARSE | BIND | FUNCTION_CALL if !fits => {
                let refused = refuse_oversized(header, gate);
                return self.refuse_frame(header, &refused, cx);
            }
            QUERY | PARSE | BIND | FUNCTION_CALL => {}
            _ if !is_control_message(tag) => {
                self.end(end_on_protocol_violation(&format!("message type 0x{tag:02x}")), cx);
                return None;
            }
            _ if !fits => {
                self.end(end_on_protocol_violation("an oversized control message"), cx);
                return None;
            }
            _ => {}
        }

        // During COPY FROM STDIN, the server accepts only a few kinds of message.
        let is_allowed_in_copy = matches!(tag, COPY_DONE | COPY_FAIL | SYNC | FLUSH);
        if protocol.replies.copy_in == CopyInState::Running && !is_allowed_in_copy {
            self.end(end_on_invalid_message_in_copy(tag), cx);
            return None;
        }
        // A statement whose rows are being counted against a limit may still be failed by the edge,
        // so later messages must wait for its outcome.
        if protocol.replies.must_wait_for_metered_statement(tag, &enforcer.usage) {
            protocol.replies.flush(cx);
            return None;
        }

        // The remaining steps need the whole message. The rate limit comes first, because a delayed
        // statement must not take a pooled connection.
        let message = input.get(..total_len)?;
        if enforcer.throttle.is_limited() {
            match apply_rate_limit(&mut enforcer.throttle, tag, gate, cx) {
                RateLimitCheck::Proceed => {}
                RateLimitCheck::Wait => return None,
                RateLimitCheck::Refused(refused) => return self.refuse_frame(header, &refused, cx),
            }
        }

        // The session may have to wait for a pooled connection. If that wait was aborted, for
        // example by a cancel request, the edge answers the message itself.
        let needs_connection = !matches!(tag, TERMINATE | COPY_DONE | COPY_FAIL);
        if needs_connection && lease.must_await_connection(&protocol.replies, enforcer, cx) {
            let is_answered = self.answer_aborted_wait(tag, message, cx);
            return if is_answered { Some(total_len) } else { None };
        }
        // The number of unanswered messages is bounded too.
        if protocol.replies.pending.len() >= PENDING_REPLIES_MAX {
            protocol.replies.flush(cx);
            return None;
        }

        // Handle the message. Once it is taken, reset the state that belonged to it.
        let outcome = self.on_message(tag, message, cx);
        if outcome != MessageOutcome::Taken {
            return None;
        }
        self.freshness.reset_per_message_state();
        self.enforcer.throttle.end_request();
        Some(total_len)
    }

    /// Handles a complete message of a known type.
    fn on_message(&mut self, tag: u8, whole: &[u8], cx: &mut StepContext<'_>) -> MessageOutcome {
        let Session { gate, enforcer, protocol, freshness, .. } = self;
        match tag {
            b'Q' | b'P' | b'B' | b'E' | b'F' => self.on_statement_message(tag, whole, cx),
            b'D' | b'C' => self.on_describe_or_close(tag, whole, cx),
            b'S' => {
                freshness.note_end_of_series(&protocol.replies);
                protocol.on_client_sync(gate, enforcer, cx)
            }
            b'H' => protocol.replies.on_client_flush(cx),
            b'c' | b'f' => protocol.replies.on_client_copy_end(whole, gate, cx),
            // Statements sent before Terminate still run, and their outcomes are recorded.
            b'X' if protocol.replies.check_all_answered_or_flush(cx) => {
                self.end(SessionEnd::Silent(EndReason::Terminated), cx);
                MessageOutcome::Taken
            }
            // Terminate, with replies still pending. All other types were handled above.
            _ => MessageOutcome::Wait,
        }
    }

    /// Refuses a client message without reading its body, for example because it is too large.
    /// `decision` has the reason.
    ///
    /// The edge does not send the error directly. It sends the server a message that fails, and
    /// later replaces the server's error with its own. That keeps the replies in order, and fails
    /// the transaction as the client expects.
    ///
    /// Returns `None` if the message must wait. Otherwise returns `Some(0)`: nothing is consumed
    /// yet, and `client_discard` makes the caller drop the whole message as it arrives.
    fn refuse_frame(
        &mut self,
        header: FrameHeader,
        decision: &Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) -> Option<usize> {
        let protocol_kind = match header.tag {
            client_tag::QUERY | client_tag::FUNCTION_CALL => ProtocolKind::Simple,
            client_tag::EXECUTE => ProtocolKind::Execute,
            _ => ProtocolKind::Parse,
        };

        // The failing message needs a connection. If the wait for a pooled one was aborted, for
        // example by a cancel request, the edge answers the client's message with that error
        // instead.
        if self.lease.must_await_connection(&self.protocol.replies, &self.enforcer, cx) {
            let is_answered = self.answer_aborted_wait(header.tag, b"", cx);
            if !is_answered {
                self.protocol.frames.client_discard = 0;
                return None;
            }
            self.protocol.frames.client_discard = header.total_len;
            return Some(0);
        }

        // A simple query starts only after every earlier message has been answered.
        let is_simple = protocol_kind == ProtocolKind::Simple;
        if is_simple && !self.protocol.replies.check_all_answered_or_flush(cx) {
            return None;
        }

        // Write the audit record, which may have to wait, and then send the failing message.
        let run =
            try_refuse_statement(&mut self.admission_engine(protocol_kind, None, cx), decision)?;
        let Session { protocol, freshness, lease, .. } = self;
        send_failing_substitute(protocol, header.tag, run, freshness, lease, cx);

        protocol.frames.client_discard = header.total_len;
        Some(0)
    }

    /// Decodes the client's SQL and decides it with `Session::decide_decoded_sql`.
    pub(crate) fn decide(
        &mut self,
        text: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        match self.protocol.decode_sql(text, &mut self.gate) {
            Ok(text) => self.decide_decoded_sql(&text, cx),
            Err(refused) => Some(refused),
        }
    }

    /// Decides whether the SQL `text` may run in this session. It first asks policy, then applies
    /// checks that depend on the session's state, and finally includes any prepared statements that
    /// the SQL executes.
    ///
    /// A refusal is a decision too. Returns `None` if the caller must try again after the next
    /// event.
    pub(crate) fn decide_decoded_sql(
        &mut self,
        text: &[u8],
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        let decision = self.decide_with_estimate(text, cx)?;
        // This refusal means that the query string must be sent as separate statements, each of
        // which is then checked by itself.
        if decision.is_refused_by(SEPARATE_STATEMENTS_RULE) {
            return Some(decision);
        }

        // The SQL to send must be representable in the encoding that the server expects.
        let Session { gate, protocol, freshness, masking, lease, .. } = self;
        if let Some(refused) = protocol.refuse_unencodable(&decision, gate) {
            return Some(refused);
        }

        // The decision is valid only if names keep their meaning while the SQL runs. The next two
        // checks refuse SQL for which that is uncertain. Deployments (approved runs of a migration
        // tool) are exempt from both.
        if freshness.has_uncertain_name_resolution(&decision, gate) && gate.deployment().is_none() {
            return Some(gate.refuse(
                sqlstate::REFUSED,
                "the query string both uses names and ends a transaction that changed name resolution",
                "send the COMMIT or ROLLBACK by itself, then the rest",
            ));
        }
        let cursor_refusal = refuse_redefinition_under_cursor(
            gate,
            &decision.facts,
            &protocol.replies,
            &mut masking.screening,
        );
        if let Some(refused) = cursor_refusal
            && gate.deployment().is_none()
        {
            return Some(refused);
        }

        // FETCH from a portal that Bind has created would bypass the checks of Execute, so it is
        // refused. If a message in flight may still drop that portal, wait for its reply first.
        if let Some(refused) = protocol.prepared.refuse_portal_fetch(&decision.facts, gate) {
            let first_pending = 0;
            if protocol.replies.awaits_reply_dropping_portals(first_pending, cx) {
                return None;
            }
            return Some(refused);
        }

        if lease.may_read_other_sessions_state(&decision.facts, &protocol.replies) {
            return Some(gate.refuse(
                sqlstate::REFUSED,
                "connections are pooled, so the last value of a sequence may belong to another session",
                "use RETURNING, or read the value in the transaction that generated it",
            ));
        }

        self.merge_prepared_decisions(decision, cx)
    }

    /// Completes the `decision` on SQL that uses objects which the session created earlier. Checks
    /// that the user may still see the data in its temporary tables and cursors. If the SQL has an
    /// EXECUTE, returns a decision that also covers the prepared statements that it runs.
    ///
    /// A refusal is a decision too. Returns `None` if the caller must try again after the next
    /// event, or if the session has ended.
    pub(super) fn merge_prepared_decisions(
        &mut self,
        decision: Arc<PostgresDecision>,
        cx: &mut StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        // The user's access may have been reduced since the data was read. For temporary tables
        // that ends the session. For a cursor, only the statement that uses it is refused.
        if let Some(retained) = self.masking.screening.retained_data() {
            if let Err(end) = retained.end_if_temp_data_revoked(&self.gate) {
                self.end(end, cx);
                return None;
            }
            let Session { gate, protocol, masking, .. } = self;
            if let Some(refused) =
                masking.screening.refuse_outdated_cursor(&decision, gate, &protocol.replies, cx)
            {
                return Some(refused);
            }
        }

        // The combined decision looks only at what the statements read, write and call. It would
        // lose a refusal that is due to the form of the SQL, so such a refusal is returned as it
        // is.
        if decision.facts.executes.is_empty() || is_refused_under_every_policy(&decision) {
            return Some(decision);
        }

        let mut executed_decisions = Vec::new();
        for name in &decision.facts.executes {
            let Session { protocol, lease, .. } = self;
            // Wait if a message in flight determines which statement has this name.
            if protocol.replies.awaits_statement_definition(name, cx) {
                return None;
            }

            // A PREPARE can fail, so the name may have several candidates. If it could also refer
            // to a statement that the edge does not know, add `None`, which marks the effects as
            // unknown.
            let name_bytes = name.as_bytes();
            let candidates = protocol.prepared.candidates_for_execute(name_bytes);
            if is_execute_target_uncertain(name_bytes, candidates.len(), &protocol.prepared, lease)
            {
                executed_decisions.push(None);
            }

            // Any candidate may be the one that runs, so each must pass under the current policy.
            for candidate in candidates {
                let fresh = self.decide_with_estimate(&candidate.text, cx)?;
                let gate = &mut self.gate;
                if let Some(refused) = refuse_outdated_statement(name, &candidate, &fresh, gate) {
                    return Some(refused);
                }
                if is_refused_under_every_policy(&fresh) {
                    return Some(fresh);
                }
                executed_decisions.push(Some(fresh));
            }
        }

        Some(self.gate.decide_execute(&decision, &executed_decisions, cx.now))
    }
}

/// Returns the end of a session whose client has sent a message that is not allowed during COPY
/// FROM STDIN. The server is waiting for data, so the message would never be answered.
fn end_on_invalid_message_in_copy(tag: u8) -> SessionEnd {
    match tag {
        client_tag::TERMINATE => SessionEnd::Silent(EndReason::Terminated),
        _ => end_on_protocol_violation("an unexpected message during COPY"),
    }
}

/// Returns true for the types of message that carry no SQL, values or COPY data.
#[inline]
fn is_control_message(tag: u8) -> bool {
    use client_tag::{CLOSE, COPY_DONE, COPY_FAIL, DESCRIBE, EXECUTE, FLUSH, SYNC, TERMINATE};
    matches!(tag, DESCRIBE | EXECUTE | CLOSE | SYNC | FLUSH | COPY_DONE | COPY_FAIL | TERMINATE)
}

/// Refuses an oversized message without reading it (E1).
#[cold]
fn refuse_oversized(header: FrameHeader, gate: &mut impl Gate) -> Arc<PostgresDecision> {
    let limit = client_message_bytes_max(header.tag);
    let total = header.total_len;
    if total > limit {
        gate.refuse(
            sqlstate::TOO_LARGE,
            &format!("a message of {total} bytes is over the limit of {limit}"),
            "split the statement, or load the data with COPY",
        )
    } else {
        gate.refuse(
            OUT_OF_MEMORY_SQLSTATE,
            &format!(
                "out of memory for a message of {total} bytes: this edge's session buffers are at their limit"
            ),
            "try again in a moment, split the statement, or load the data with COPY",
        )
    }
}

/// Refuses an EXECUTE whose prepared statement may have other schemas or masks than it would get now.
///
/// PostgreSQL would follow a new search path, but it has the edge's text, with the schemas of that
/// time. No policy can permit this, because the answer would be wrong (E10).
fn refuse_outdated_statement(
    name: &str,
    before: &PostgresDecision,
    fresh: &PostgresDecision,
    gate: &mut impl Gate,
) -> Option<Arc<PostgresDecision>> {
    if fresh.sql_to_send() == before.sql_to_send() {
        return None;
    }

    let what = format!(
        "the search path, a table or your access has changed since \"{name}\" was prepared"
    );
    Some(gate.refuse(sqlstate::REFUSED, &what, "DEALLOCATE it and PREPARE it again"))
}

/// Returns true if `EXECUTE name` may run a statement that is not among its known candidates.
#[inline]
fn is_execute_target_uncertain(
    name: &[u8],
    candidate_count: usize,
    prepared: &PreparedNames,
    lease: &ConnectionLease,
) -> bool {
    lease.backend_may_have_name_conflict(name, prepared)
        || prepared.has_nested_prepared_name(name)
        || candidate_count == 0
        || candidate_count > PREPARES_PER_NAME_MAX
}

/// Returns true for a refusal that a new decision on the same facts would lose.
fn is_refused_under_every_policy(decision: &PostgresDecision) -> bool {
    [RARE_SQL_RULE, REWRITE_CHECK_RULE, SEPARATE_STATEMENTS_RULE]
        .iter()
        .any(|rule| decision.is_refused_by(rule))
}

/// Tracks the effects of a forwarded statement on the names of prepared statements and portals.
#[inline]
fn track_prepared_names(prepared: &mut PreparedNames, decision: &Arc<PostgresDecision>) {
    let facts = &decision.facts;
    if !facts.deallocates.is_empty() {
        prepared.generation += 1;
    }

    // One definition beyond the limit is kept, so that EXECUTE can tell that it was exceeded.
    for name in &facts.prepares {
        let definitions = prepared.by_sql.entry(name.as_bytes().into()).or_default();
        if definitions.len() <= PREPARES_PER_NAME_MAX {
            definitions.push(Arc::clone(decision));
        }
    }

    // A cursor can take over a portal's name, so what Execute would run is no longer known (E2).
    // Only the unnamed portal is kept.
    if facts.kinds.contains(&StatementKind::Cursor) || facts.kinds.contains(&StatementKind::Discard)
    {
        prepared.portals.retain(<[u8]>::is_empty);
    }
}

impl ProtocolState {
    /// Streams COPY data to the server. The COPY statement was already decided.
    fn forward_copy_data(&mut self, total: usize, cx: &mut StepContext<'_>) -> Option<usize> {
        match self.replies.copy_in {
            CopyInState::Running => self.frames.client_forward = total,
            // The server has not asked for data yet. Wait for the pending replies.
            CopyInState::No if self.replies.has_statement_in_flight() => {
                self.replies.flush(cx);
                return None;
            }
            // The server ignores it outside a COPY.
            CopyInState::No => self.frames.client_discard = total,
        }
        Some(0)
    }

    fn on_client_sync(
        &mut self,
        gate: &impl Gate,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        if self.replies.copy_in == CopyInState::Running {
            // The server ignores Sync during COPY, unless the COPY has just failed. Drop it,
            // because the edge could not tell whether to expect a reply.
            return MessageOutcome::Taken;
        }
        self.finish_unexecuted_binds(gate, enforcer, cx);
        write::empty_frame(b'S', cx.out.control_buffer());
        self.replies.pending.push_back(PendingReply::Sync);
        self.replies.end_series();
        self.replies.skipping_to_sync = false;
        MessageOutcome::Taken
    }
}

impl ReplyTracker {
    fn on_client_copy_end(
        &mut self,
        whole: &[u8],
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        match self.copy_in {
            CopyInState::Running => {
                // The reply to the COPY also answers this message.
                finish_or_fail_copy_in(gate, whole, cx);
                self.copy_in = CopyInState::No;
                self.flushed = false;
                MessageOutcome::Taken
            }
            CopyInState::No if self.has_statement_in_flight() => {
                self.flush(cx);
                MessageOutcome::Wait
            }
            CopyInState::No => MessageOutcome::Taken,
        }
    }

    fn on_client_flush(&mut self, cx: &mut StepContext<'_>) -> MessageOutcome {
        write::empty_frame(b'H', cx.out.control_buffer());
        self.flushed = true;
        MessageOutcome::Taken
    }
}

impl FreshnessTracker {
    /// Marks what the edge has cached as stale, if a statement that was just sent may change it:
    /// the catalog (table definitions), or the name resolution state (role, search path and
    /// temporary tables). Stale state is read again before a later statement is decided.
    #[inline]
    fn invalidate_for_statement(
        &mut self,
        decision: &PostgresDecision,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &mut StepContext<'_>,
    ) {
        // A statement that could not be analyzed ("opaque") may change anything (E2).
        let facts = &decision.facts;
        let is_opaque = !facts.opaque.is_empty();
        if is_opaque || facts.session.contains(&SessionEffect::Names) {
            self.stale.invalidate_name_resolution();
        }

        if is_opaque || facts.session.contains(&SessionEffect::Definitions) {
            self.stale.invalidate_catalog();
            // DDL can invalidate other sessions' running statements once it commits, so report it.
            // It commits at once outside a transaction, and opaque code may commit by itself.
            let is_in_transaction = replies.transaction == TransactionStatus::Open;
            let may_commit = is_opaque || !is_in_transaction;
            self.ddl_race.note_ddl(decision, may_commit, cx);
            // The name resolution query also reports the code behind temporary relations.
            if has_temporary_relations(gate) {
                self.stale.invalidate_name_resolution();
            }
        }

        // The end of a transaction either publishes its earlier DDL, or undoes its changes.
        if facts.session.contains(&SessionEffect::TransactionEnd) {
            self.ddl_race.note_possible_commit(cx);
            self.stale.note_possible_rollback();
        }
    }

    /// Returns true if one query string both uses names and ends a transaction in which earlier
    /// queries changed settings or definitions (E2). Analysis tracks only the changes made within
    /// the string itself.
    fn has_uncertain_name_resolution(&self, decision: &PostgresDecision, gate: &impl Gate) -> bool {
        let facts = &decision.facts;
        let uses_names = !facts.reads.is_empty()
            || !facts.writes.is_empty()
            // The server replans a prepared statement with the names in effect when it runs.
            || !facts.executes.is_empty()
            || self.facts_may_omit_relations(facts, gate);
        facts.statements > 1
            && uses_names
            && facts.session.contains(&SessionEffect::TransactionEnd)
            && self.stale.is_any_set()
    }

    /// Returns true if a statement may use relations that its facts do not list (E1, E3). These are
    /// relations that it creates itself, and temporary relations, whose names resolve to other
    /// relations once they are dropped.
    fn facts_may_omit_relations(&self, facts: &StatementFacts, gate: &impl Gate) -> bool {
        use StatementKind as K;
        let uses_none =
            |k: &K| matches!(k, K::Transaction | K::Set | K::Discard | K::Notify | K::Empty);
        let defined = self.stale.catalog || self.stale.catalog_in_transaction;
        (defined && facts.kinds.iter().any(|kind| kind.is_modifying()))
            || (has_temporary_relations(gate) && !facts.kinds.iter().all(uses_none))
    }
}
