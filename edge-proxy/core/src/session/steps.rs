//! The pipeline for statements. Every message that prepares, binds or runs SQL passes the same
//! steps in the same order, and there is no other path to the server (E1).
//!
//! If a step has to wait, the message stays in the client's buffer. All steps run again after the
//! next event, because it may have changed the results of earlier steps.

use std::sync::Arc;

use writ_audit::ProtocolKind;

use super::admit::Admit;
use super::client::Step;
use super::extended::Execute;
use super::query::Query;
use super::running::Running;
use super::{Cx, Session};
use crate::frame;
use crate::gate::{Gate, Permit, Ruling};

/// The result of checking that a statement's limits can be enforced.
pub(crate) enum Bounds {
    /// The limits can be enforced, or there are none.
    Kept,
    /// The pending replies must arrive first.
    Wait,
    /// The limits cannot be enforced.
    Refused(Arc<Ruling>),
}

/// A client message that concerns a statement. The methods are the pipeline's steps, in order.
pub(crate) trait Request<G: Gate>: Sized {
    /// The protocol kind to record if the message is refused.
    const PROTOCOL: ProtocolKind;
    /// The result of the decision step.
    type Ruled;
    /// The result of the admission step, which is tracked while the message is in flight.
    type Run;

    /// Returns the statement or portal name that the message defines, if any.
    fn new_name(&self) -> &[u8] {
        b""
    }

    /// Returns true if no pending reply can affect this message. A simple query waits for all
    /// replies. An extended-query message waits only for those that affect its name.
    fn is_settled(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool;

    /// Returns true if the name resolution state and the configuration are current.
    fn is_fresh(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool;

    /// Decides the message. Returns `Err` with a refusal, or `None` if the decision is pending.
    fn ruled(
        &self,
        session: &mut Session<G>,
        cx: &mut Cx<'_>,
    ) -> Option<Result<Self::Ruled, Arc<Ruling>>>;

    /// Checks that the message's limits can be enforced.
    fn bounds(&self, session: &mut Session<G>, ruled: &mut Self::Ruled, cx: &mut Cx<'_>) -> Bounds;

    /// Obtains approval if it is required, and writes the intent (C4, E6).
    fn admitted(
        &self,
        session: &mut Session<G>,
        ruled: &Self::Ruled,
        cx: &mut Cx<'_>,
    ) -> Admit<Self::Run>;

    /// Forwards the message. `found` has the results of the earlier steps, and `whole` the
    /// message's bytes.
    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        found: (Self::Ruled, Self::Run),
        whole: &[u8],
        cx: &mut Cx<'_>,
    );
}

impl<G: Gate> Session<G> {
    /// Handles a complete Query, Parse, Bind, Execute or FunctionCall message.
    pub(crate) fn client_request(&mut self, tag: u8, whole: &[u8], cx: &mut Cx<'_>) -> Step {
        let body = frame::body(whole);
        let taken = match tag {
            b'Q' => frame::query_text(body).map(|text| self.take_through(Query(text), whole, cx)),
            b'P' => frame::parse(body).map(|parse| self.take_through(parse, whole, cx)),
            b'B' => frame::bind(body).map(|bind| self.take_through(bind, whole, cx)),
            b'E' => Execute::read(body).map(|execute| self.take_through(execute, whole, cx)),
            _ => frame::function_call(body).map(|call| self.take_through(call, whole, cx)),
        };
        taken.unwrap_or_else(|| self.malformed(tag, cx))
    }

    /// Runs a request through the pipeline.
    fn take_through<R: Request<G>>(&mut self, request: R, whole: &[u8], cx: &mut Cx<'_>) -> Step {
        if !request.new_name().is_ascii() {
            let refused = self.unsure_name();
            return self.refuse_series(&refused, ProtocolKind::Parse, cx);
        }
        // No pending reply can affect the message,
        if !request.is_settled(self, cx) {
            return Step::Wait;
        }
        // and names, definitions and the encoding are those that the server has now.
        if !(request.is_fresh(self, cx) && self.is_defined(cx)) {
            return Step::Wait;
        }
        // The gate decides on exactly these bytes,
        let mut ruled = match request.ruled(self, cx) {
            None => return Step::Wait,
            Some(Err(refused)) => return self.refuse_request::<R>(&refused, whole, cx),
            Some(Ok(ruled)) => ruled,
        };
        // and the statement's limits can be enforced.
        match request.bounds(self, &mut ruled, cx) {
            Bounds::Kept => {}
            Bounds::Wait => return Step::Wait,
            Bounds::Refused(refused) => return self.refuse_request::<R>(&refused, whole, cx),
        }
        // It is approved where it has to be, and its record is as durable as its class asks for (C4, E6).
        match request.admitted(self, &ruled, cx) {
            Admit::Wait => return Step::Wait,
            Admit::Refuse(run) => self.send_refused(tag_of(whole), run, cx),
            Admit::Go(permit, run) => {
                self.note_sent(cx.now);
                request.send(self, permit, (ruled, run), whole, cx);
            }
        }
        Step::Taken
    }

    #[cold]
    fn refuse_request<R: Request<G>>(
        &mut self,
        refused: &Arc<Ruling>,
        whole: &[u8],
        cx: &mut Cx<'_>,
    ) -> Step {
        match self.admit(refused, R::PROTOCOL, None, cx) {
            Admit::Refuse(run) => self.send_refused(tag_of(whole), run, cx),
            Admit::Go(..) | Admit::Wait => return Step::Wait,
        }
        Step::Taken
    }

    #[cold]
    pub(crate) fn malformed(&mut self, tag: u8, cx: &mut Cx<'_>) -> Step {
        let is_series = !matches!(tag, b'Q' | b'F');
        // What was sent before a Query is answered first.
        if is_series || self.replies.drained(cx) {
            let name = match tag {
                b'Q' => "Query",
                b'P' => "Parse",
                b'B' => "Bind",
                b'E' => "Execute",
                b'D' => "Describe",
                b'C' => "Close",
                _ => "FunctionCall",
            };
            self.protocol_violation(&format!("a malformed {name} message"), cx);
        }
        Step::Wait
    }

    /// Sends a failing message in place of the refused one, so that the server raises the error
    /// (E4).
    pub(crate) fn send_refused(&mut self, tag: u8, run: Running, cx: &mut Cx<'_>) {
        self.note_sent(cx.now);
        match tag {
            b'Q' => self.send_refused_query(run, cx),
            b'F' => self.send_refused_call(run, cx),
            _ => self.send_refused_series(run, cx),
        }
    }
}

fn tag_of(whole: &[u8]) -> u8 {
    whole.first().copied().unwrap_or_default()
}
