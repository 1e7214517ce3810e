//! The Describe and Close messages of the extended query protocol.

use std::sync::Arc;

use writ_audit::ProtocolKind;

use super::client::MessageOutcome;
use super::pending::{DescribeTarget, PendingReply};
use crate::gate::Gate;
use crate::session::{Session, StepContext};
use crate::wire::frame;

impl<G: Gate> Session<G> {
    pub(crate) fn client_describe(
        &mut self,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Some((what, name)) = frame::target(frame::body(whole)) else {
            return self.malformed(b'D', cx);
        };
        if !self.name_is_sure(name) {
            let decision = self.unsure_name();
            return self.refuse_series(&decision, ProtocolKind::Parse, cx);
        }
        if what == b'S' && (self.shares_unsettled(name) || self.awaits_deallocate(name, cx)) {
            return MessageOutcome::Wait;
        }
        if what == b'S' && !self.backend_is_own() {
            match self.restore(name, cx) {
                None => return MessageOutcome::Wait,
                Some(Err(refused)) => return self.refuse_series(&refused, ProtocolKind::Parse, cx),
                Some(Ok(())) => {}
            }
        }
        cx.out.control().extend_from_slice(whole);
        self.replies.in_series();
        let prepared = if what == b'S' { self.prepared.statements.get(name) } else { None };
        let described = prepared.map(|prepared| {
            Box::new(DescribeTarget { name: name.into(), types: Arc::clone(&prepared.types) })
        });
        self.replies.pending.push_back(PendingReply::Describe(described));
        MessageOutcome::Taken
    }

    pub(crate) fn client_close(
        &mut self,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Some((what, name)) = frame::target(frame::body(whole)) else {
            return self.malformed(b'C', cx);
        };
        if !self.name_is_sure(name) {
            let decision = self.unsure_name();
            return self.refuse_series(&decision, ProtocolKind::Parse, cx);
        }
        if what == b'S' && (self.shares_unsettled(name) || self.awaits_deallocate(name, cx)) {
            return MessageOutcome::Wait;
        }
        cx.out.control().extend_from_slice(whole);
        self.replies.in_series();
        let undo = if what == b'S' {
            self.note_prepared(name, None);
            self.prepared.set_statement(name, None)
        } else {
            self.prepared.set_portal(name, None)
        };
        self.replies.pending.push_back(PendingReply::Close(undo));
        MessageOutcome::Taken
    }
}
