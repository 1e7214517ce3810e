//! Handles FunctionCall, a call by OID that libpq uses for large objects. It is decided as the
//! equivalent SELECT (E1) and forwarded unchanged.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_model::Verdict;
use writ_model::sqlstate;

use super::admit::Admit;
use super::probe::Ready;
use super::running::Running;
use super::steps::{Bounds, Request};
use super::{Cx, Session};
use crate::frame::{self, Bound};
use crate::gate::{Gate, Permit, Ruling};
use crate::write;

impl<G: Gate> Request<G> for frame::FunctionCall {
    const PROTOCOL: ProtocolKind = ProtocolKind::FunctionCall;
    type Ruled = Arc<Ruling>;
    type Run = Running;

    fn is_settled(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool {
        session.replies.drained(cx)
    }

    fn is_fresh(&self, session: &mut Session<G>, cx: &mut Cx<'_>) -> bool {
        session.ready_to_rule(None, cx) == Ready::Yes && session.fresh(cx)
    }

    fn ruled(
        &self,
        session: &mut Session<G>,
        cx: &mut Cx<'_>,
    ) -> Option<Result<Arc<Ruling>, Arc<Ruling>>> {
        session.rule_called(self, cx).map(Ok)
    }

    fn bounds(&self, _: &mut Session<G>, _: &mut Arc<Ruling>, _: &mut Cx<'_>) -> Bounds {
        // A call that would need metering was already refused.
        Bounds::Kept
    }

    fn admitted(&self, session: &mut Session<G>, ruling: &Arc<Ruling>, cx: &mut Cx<'_>) -> Admit {
        session.admit(
            ruling,
            ProtocolKind::FunctionCall,
            Some(Bound { tail: &self.tail, types: &[] }),
            cx,
        )
    }

    fn send(
        self,
        session: &mut Session<G>,
        permit: Permit,
        (ruling, run): (Arc<Ruling>, Running),
        whole: &[u8],
        cx: &mut Cx<'_>,
    ) {
        cx.out.statement(permit).extend_from_slice(whole);
        session.note_effects(&ruling, cx);
        session.replies.push_query(run);
    }
}

impl<G: Gate> Session<G> {
    /// Decides a call as the equivalent SELECT. Returns `None` if the decision is pending.
    fn rule_called(&mut self, call: &frame::FunctionCall, cx: &mut Cx<'_>) -> Option<Arc<Ruling>> {
        let Some(text) = self.gate.function_call_text(call.oid, call.arguments) else {
            let what = "the OID in the fast-path function call is unknown";
            return Some(self.only_by_select(what));
        };
        let ruling = self.rule_read(text.as_bytes(), cx)?;
        // Deciding loads the latest catalog, in which the function may have been renamed.
        if self.gate.function_call_text(call.oid, call.arguments) != Some(text) {
            return Some(self.only_by_select("the function was renamed concurrently"));
        }
        Some(self.as_call(ruling))
    }

    pub(crate) fn send_refused_call(&mut self, run: Running, cx: &mut Cx<'_>) {
        write::refused_call(cx.out.control());
        self.replies.push_query(run);
    }

    /// Refuses the call if the equivalent SELECT would need masking or metering (E2).
    fn as_call(&mut self, ruling: Arc<Ruling>) -> Arc<Ruling> {
        let decision = &ruling.decision;
        if matches!(decision.verdict, Verdict::Deny(_)) {
            return ruling;
        }
        let what = if ruling.rewritten.is_some() || ruling.screen.is_some() {
            "the result of a fast-path function call cannot be masked"
        } else if self.is_metered(&ruling.facts, &decision.limits, None) {
            "the result of a fast-path function call cannot be counted against limits"
        } else {
            return ruling;
        };
        self.only_by_select(what)
    }

    fn only_by_select(&mut self, what: &str) -> Arc<Ruling> {
        self.gate.refuse(sqlstate::REFUSED, what, "call the function with SELECT")
    }
}
