//! The Describe and Close messages of the extended query protocol.

use std::sync::Arc;

use writ_audit::ProtocolKind;

use super::client::MessageOutcome;
use super::pending::{DescribeTarget, PendingReply};
use crate::gate::Gate;
use crate::session::protocol::client_encoding::unsure_name;
use crate::session::{RequestHandler, Session, StepContext};
use crate::wire::frame;

impl<G: Gate> RequestHandler<'_, G> {
    pub(crate) fn client_describe(
        &mut self,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self.session;
        let Some((what, name)) = frame::target(frame::body(whole)) else {
            return self.malformed(b'D', cx);
        };
        if !protocol.name_is_sure(name) {
            let decision = unsure_name(gate);
            return self.refuse_series(&decision, ProtocolKind::Parse, cx);
        }
        if what == b'S'
            && (protocol.replies.shares_unsettled(name, lease)
                || protocol.replies.awaits_deallocate(name, cx))
        {
            return MessageOutcome::Wait;
        }
        if what == b'S' && !self.session.lease.backend_is_own() {
            match self.session.decider().restore(name, cx) {
                None => return MessageOutcome::Wait,
                Some(Err(refused)) => return self.refuse_series(&refused, ProtocolKind::Parse, cx),
                Some(Ok(())) => {}
            }
        }
        let Session { protocol, .. } = self.session;
        cx.out.control().extend_from_slice(whole);
        protocol.replies.in_series();
        let prepared = if what == b'S' { protocol.prepared.statements.get(name) } else { None };
        let described = prepared.map(|prepared| {
            Box::new(DescribeTarget { name: name.into(), types: Arc::clone(&prepared.types) })
        });
        protocol.replies.pending.push_back(PendingReply::Describe(described));
        MessageOutcome::Taken
    }

    pub(crate) fn client_close(
        &mut self,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self.session;
        let Some((what, name)) = frame::target(frame::body(whole)) else {
            return self.malformed(b'C', cx);
        };
        if !protocol.name_is_sure(name) {
            let decision = unsure_name(gate);
            return self.refuse_series(&decision, ProtocolKind::Parse, cx);
        }
        if what == b'S'
            && (protocol.replies.shares_unsettled(name, lease)
                || protocol.replies.awaits_deallocate(name, cx))
        {
            return MessageOutcome::Wait;
        }
        cx.out.control().extend_from_slice(whole);
        protocol.replies.in_series();
        let undo = if what == b'S' {
            lease.note_prepared(name, None);
            protocol.prepared.set_statement(name, None)
        } else {
            protocol.prepared.set_portal(name, None)
        };
        protocol.replies.pending.push_back(PendingReply::Close(undo));
        MessageOutcome::Taken
    }
}
