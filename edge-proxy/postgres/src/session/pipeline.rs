//! The pipeline for statements. Every message that prepares, binds or runs SQL passes the same
//! steps in the same order, and there is no other path to the server (E1).
//!
//! If a step has to wait, the message stays in the client's buffer. All steps run again after the
//! next event, because it may have changed the results of earlier steps.

use std::sync::Arc;

use bytes::BytesMut;
use writ_audit::ProtocolKind;
use writ_enforcement::{EndReason, ReadyRequest, RequestKind, RequestStart, try_refuse_statement};
use writ_model::sqlstate;

use super::admission::AdmissionOutcome;
use super::handlers::client::MessageOutcome;
use super::handlers::simple_query::QueryMessage;
use super::running::RunningStatement;
use super::{Session, StepContext};
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::ending::{SessionEnd, end_on_protocol_violation};
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::gate_inputs::GateInputs;
use crate::session::handlers::execute::ExecuteMessage;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::client_encoding::refuse_non_ascii_name;
use crate::session::protocol::replies::{CopyInState, ReplyTracker};
use crate::wire::frame::{self, client_tag};
use crate::wire::write;

/// The result of checking that a statement's limits can be enforced.
pub(crate) enum LimitCheck {
    /// The limits can be enforced, or there are none.
    Kept,
    /// The pending replies must arrive first.
    Wait,
    /// The limits cannot be enforced.
    Refused(Arc<PostgresDecision>),
}

/// A client message that concerns a statement. The methods are the pipeline's steps, in order.
pub(crate) trait StatementMessage<G: Gate>: Sized {
    /// The protocol kind to record if the message is refused.
    const PROTOCOL: ProtocolKind;
    /// The result of the decision step.
    type Decided;
    /// The result of the admission step, which is tracked while the message is in flight.
    type Run;
    /// The permission that forwarding the message needs.
    type Permit;

    /// Returns the statement or portal name that the message defines, if any.
    fn defined_name(&self) -> &[u8] {
        b""
    }

    /// Returns the way in which the message counts against the rate limit.
    fn request_kind(&self) -> RequestKind;

    /// Returns true if no pending reply can affect this message. A simple query waits for all
    /// replies. An extended-query message waits only for those that affect its name.
    fn is_unblocked(
        &self,
        protocol: &mut ProtocolState,
        lease: &ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> bool;

    /// Returns true if the name resolution state is current.
    fn ensure_fresh(&self, session: &mut Session<G>, cx: &mut StepContext<'_>) -> bool;

    /// Decides the message. Returns `Err` with a refusal, or `None` if the decision is pending.
    fn decide(
        &self,
        session: &mut Session<G>,
        cx: &mut StepContext<'_>,
    ) -> Option<Result<Self::Decided, Arc<PostgresDecision>>>;

    /// Checks that the message's limits can be enforced.
    fn check_limits(
        &self,
        session: &mut Session<G>,
        decided: &mut Self::Decided,
        cx: &mut StepContext<'_>,
    ) -> LimitCheck;

    /// Obtains approval if it is required, writes the intent (C4, E6), and starts the meter.
    fn admit(
        &self,
        session: &mut Session<G>,
        decided: &Self::Decided,
        ready: ReadyRequest,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome<Self::Permit, Self::Run>;

    /// Forwards the message. `decided` and `run` are the results of the earlier steps, and
    /// `whole` has the message's bytes.
    fn send(
        self,
        session: &mut Session<G>,
        permit: Self::Permit,
        decided: Self::Decided,
        run: Self::Run,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    );
}

impl<G: Gate> Session<G> {
    /// Handles a complete Query, Parse, Bind, Execute or FunctionCall message.
    pub(crate) fn on_statement_message(
        &mut self,
        tag: u8,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let body = frame::body(whole);
        match tag {
            client_tag::QUERY => {
                if let Some(text) = frame::query_text(body) {
                    let outcome = self.run_pipeline(QueryMessage::Whole(text), whole, cx);
                    // A query string that is split has been copied, so its message is consumed.
                    let is_split = self.protocol.split_query.is_some();
                    return if is_split { MessageOutcome::Taken } else { outcome };
                }
            }
            client_tag::PARSE => {
                if let Some(parse) = frame::read_parse_message(body) {
                    return self.run_pipeline(parse, whole, cx);
                }
            }
            client_tag::BIND => {
                if let Some(bind) = frame::read_bind(body) {
                    return self.run_pipeline(bind, whole, cx);
                }
            }
            client_tag::EXECUTE => {
                if let Some(execute) = ExecuteMessage::parse(body) {
                    return self.run_pipeline(execute, whole, cx);
                }
            }
            _ => {
                if let Some(call) = frame::read_function_call(body) {
                    return self.run_pipeline(call, whole, cx);
                }
            }
        }

        // The message could not be parsed. The session ends once the pending replies have arrived.
        if let Some(end) = end_on_malformed_message(tag, &mut self.protocol.replies, cx) {
            self.end(end, cx);
        }
        MessageOutcome::Wait
    }

    /// Advances a split query: a client's multi-statement query string that the edge sends to the
    /// server one part at a time. Sends the next part if the previous one has finished.
    ///
    /// Returns true if the client's further messages must wait, and false if they may be handled.
    #[cold]
    pub(crate) fn must_wait_for_split_query(&mut self, cx: &mut StepContext<'_>) -> bool {
        let Session { enforcer, protocol, lease, .. } = self;
        let Some(split) = &mut protocol.split_query else { return false };
        let Some(sql) = split.sql_to_send(protocol.replies.transaction) else {
            // A query is still running. Only its COPY data, and the remainder of a partly handled
            // message, may pass.
            let is_copying = protocol.replies.copy_in == CopyInState::Running;
            return !is_copying && !protocol.frames.is_inside_client_frame();
        };
        let forced_error = split.forced_error();

        // A query cannot be sent in the middle of another message.
        if protocol.frames.is_inside_client_frame() {
            return false;
        }

        // Encode the part as a Query message of its own.
        let mut message = BytesMut::new();
        write::query_frame(sql.as_bytes(), &mut message);
        if lease.must_await_connection(&protocol.replies, enforcer, cx) {
            // No pooled connection is available, so the part waits, unless the wait was cancelled.
            // In that case the client gets an error. No transaction is open without a connection,
            // so the error ends the whole query string.
            let has_failed = self.answer_aborted_wait(client_tag::QUERY, &message, cx);
            if has_failed {
                self.protocol.split_query = None;
            }
            return !has_failed;
        }

        // A part must fail after a cancel request, or if it needs a transaction block that the
        // client has not opened. It is refused once no earlier work is pending.
        let outcome = if let Some((code, reason)) = forced_error
            && !enforcer.admission.is_pending()
            && protocol.replies.pending.is_empty()
        {
            let refused = self.gate.refuse(code, reason, write::NO_HINT);
            self.refuse_request::<QueryMessage<'_>>(&refused, &message, cx)
        } else {
            self.run_pipeline(QueryMessage::Part(&sql), &message, cx)
        };

        // A part that had to wait is tried again by the next call.
        if outcome == MessageOutcome::Taken
            && let Some(split) = &mut self.protocol.split_query
        {
            split.note_sent();
            self.freshness.reset_per_message_state();
        }
        true
    }

    /// Takes a client's statement through the checks that every statement must pass, and then
    /// forwards or refuses it. `whole` is the encoded message of `request`.
    ///
    /// Returns `Taken` if the message was consumed. After `Wait`, the message stays in the buffer,
    /// and all steps run again at the next event.
    fn run_pipeline<R: StatementMessage<G>>(
        &mut self,
        request: R,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        // A statement or portal name that is not ASCII could be confused with another.
        if !request.defined_name().is_ascii() {
            let refused = refuse_non_ascii_name(&mut self.gate);
            return self.refuse_extended_query(&refused, ProtocolKind::Parse, cx);
        }

        // Wait until no pending reply can affect the message.
        if !request.is_unblocked(&mut self.protocol, &self.lease, cx) {
            return MessageOutcome::Wait;
        }

        // The edge must read the SQL as the server will, so it waits until it knows the server's
        // current name resolution settings and encoding.
        if !request.ensure_fresh(self, cx) {
            return MessageOutcome::Wait;
        }

        // Apply the rate limit, which may delay or refuse the request, and load the latest
        // configuration, which may have revoked the session. Admission requires `ready` as proof.
        let Session { gate, enforcer, protocol, freshness, .. } = self;
        let mut inputs =
            GateInputs { gate, ddl_race: &mut freshness.ddl_race, replies: &protocol.replies };
        let ready = match enforcer.begin_request(&mut inputs, request.request_kind(), cx.now) {
            RequestStart::Ready(ready) => ready,
            RequestStart::Wait => return MessageOutcome::Wait,
            RequestStart::Wake { at, refused } => {
                cx.out.effects.push(Effect::Wake { at, refused });
                return MessageOutcome::Wait;
            }
            RequestStart::Refuse(error) => {
                let refused = self.gate.refuse(error.code, &error.message, &error.hint);
                return self.refuse_request::<R>(&refused, whole, cx);
            }
            RequestStart::End(error) => {
                let reason = error.to_string();
                self.end_with_error(sqlstate::AUTHENTICATION, &reason, EndReason::Revoked, cx);
                return MessageOutcome::Wait;
            }
        };
        if !self.freshness.ensure_catalog_current(&self.gate, cx) {
            return MessageOutcome::Wait;
        }

        // The gate, which evaluates policy, decides on exactly these bytes. `None` means that the
        // decision must wait.
        let mut decided = match request.decide(self, cx) {
            None => return MessageOutcome::Wait,
            Some(Err(refused)) => return self.refuse_request::<R>(&refused, whole, cx),
            Some(Ok(decided)) => decided,
        };

        // The statement runs only if its limits can be enforced.
        match request.check_limits(self, &mut decided, cx) {
            LimitCheck::Kept => {}
            LimitCheck::Wait => return MessageOutcome::Wait,
            LimitCheck::Refused(refused) => {
                return self.refuse_request::<R>(&refused, whole, cx);
            }
        }

        // Admission is the last step. It obtains any human approval that policy requires, and makes
        // the audit record as durable as this kind of statement requires (C4, E6). `run` tracks the
        // statement until its reply arrives.
        match request.admit(self, &decided, ready, cx) {
            AdmissionOutcome::Wait => return MessageOutcome::Wait,
            AdmissionOutcome::Refuse(run) => {
                let Session { protocol, freshness, lease, .. } = self;
                // A message that fails is sent instead, so that the server raises the error.
                send_failing_substitute(protocol, frame_tag(whole), run, freshness, lease, cx);
            }
            AdmissionOutcome::Go(permit, run) => {
                let Session { protocol, freshness, .. } = self;
                freshness.note_statement_sent(cx.now, &protocol.replies);
                // Like a Sync, these messages end any open series of extended-query messages.
                if matches!(R::PROTOCOL, ProtocolKind::Simple | ProtocolKind::FunctionCall) {
                    freshness.note_end_of_series(&protocol.replies);
                }
                request.send(self, permit, decided, run, whole, cx);
            }
        }

        MessageOutcome::Taken
    }

    #[cold]
    fn refuse_request<R: StatementMessage<G>>(
        &mut self,
        refused: &Arc<PostgresDecision>,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let mut engine = self.admission_engine(R::PROTOCOL, None, cx);
        let Some(run) = try_refuse_statement(&mut engine, refused) else {
            return MessageOutcome::Wait;
        };

        let Session { protocol, freshness, lease, .. } = self;
        send_failing_substitute(protocol, frame_tag(whole), run, freshness, lease, cx);
        MessageOutcome::Taken
    }
}

/// Returns the end of a session whose client has sent a malformed message, or `None` while replies must arrive first.
#[cold]
#[must_use]
pub(crate) fn end_on_malformed_message(
    tag: u8,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) -> Option<SessionEnd> {
    // What was sent before a Query is answered first.
    if matches!(tag, b'Q' | b'F') && !replies.check_all_answered_or_flush(cx) {
        return None;
    }

    let name = match tag {
        b'Q' => "Query",
        b'P' => "Parse",
        b'B' => "Bind",
        b'E' => "Execute",
        b'D' => "Describe",
        b'C' => "Close",
        _ => "FunctionCall",
    };
    Some(end_on_protocol_violation(&format!("a malformed {name} message")))
}

/// Sends a failing message in place of the refused one, so that the server raises the error
/// (E4).
pub(crate) fn send_failing_substitute(
    protocol: &mut ProtocolState,
    tag: u8,
    run: RunningStatement,
    freshness: &mut FreshnessTracker,
    lease: &mut ConnectionLease,
    cx: &mut StepContext<'_>,
) {
    freshness.note_statement_sent(cx.now, &protocol.replies);
    if matches!(tag, b'Q' | b'F') {
        freshness.note_end_of_series(&protocol.replies);
    }

    match tag {
        b'Q' => protocol.send_failing_query(run, lease, cx),
        b'F' => protocol.replies.send_failing_function_call(run, cx),
        _ => protocol.replies.send_failing_parse(run, cx),
    }
}

fn frame_tag(whole: &[u8]) -> u8 {
    whole.first().copied().unwrap_or_default()
}
