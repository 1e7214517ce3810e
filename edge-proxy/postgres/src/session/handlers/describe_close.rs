//! The Describe and Close messages of the extended query protocol.

use std::sync::Arc;

use writ_audit::ProtocolKind;

use crate::gate::Gate;
use crate::session::handlers::client::MessageOutcome;
use crate::session::protocol::client_encoding::refuse_non_ascii_name;
use crate::session::protocol::pending::{DescribeTarget, PendingReply};
use crate::session::{Session, StepContext};
use crate::wire::frame;

impl<G: Gate> Session<G> {
    pub(crate) fn on_describe(&mut self, whole: &[u8], cx: &mut StepContext<'_>) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self;
        let Some((what, name)) = frame::read_describe_or_close(frame::body(whole)) else {
            return self.end_on_malformed_message(b'D', cx);
        };
        if !protocol.is_name_encoding_unambiguous(name) {
            let decision = refuse_non_ascii_name(gate);
            return self.refuse_extended_query(&decision, ProtocolKind::Parse, cx);
        }

        if what == b'S'
            && (protocol.replies.is_pooled_statement_pending(name, lease)
                || protocol.replies.awaits_deallocate(name, cx))
        {
            return MessageOutcome::Wait;
        }
        if what == b'S' && !self.lease.is_dedicated() {
            match self.ensure_prepared(name, cx) {
                None => return MessageOutcome::Wait,
                Some(Err(refused)) => {
                    return self.refuse_extended_query(&refused, ProtocolKind::Parse, cx);
                }
                Some(Ok(())) => {}
            }
        }

        let Session { protocol, .. } = self;
        cx.out.control_buffer().extend_from_slice(whole);
        protocol.replies.mark_series_open();

        let prepared = if what == b'S' { protocol.prepared.statements.get(name) } else { None };
        let described = prepared.map(|prepared| {
            Box::new(DescribeTarget { name: name.into(), types: Arc::clone(&prepared.types) })
        });
        protocol.replies.pending.push_back(PendingReply::Describe(described));
        MessageOutcome::Taken
    }

    pub(crate) fn on_close(&mut self, whole: &[u8], cx: &mut StepContext<'_>) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self;
        let Some((what, name)) = frame::read_describe_or_close(frame::body(whole)) else {
            return self.end_on_malformed_message(b'C', cx);
        };
        if !protocol.is_name_encoding_unambiguous(name) {
            let decision = refuse_non_ascii_name(gate);
            return self.refuse_extended_query(&decision, ProtocolKind::Parse, cx);
        }

        if what == b'S'
            && (protocol.replies.is_pooled_statement_pending(name, lease)
                || protocol.replies.awaits_deallocate(name, cx))
        {
            return MessageOutcome::Wait;
        }

        cx.out.control_buffer().extend_from_slice(whole);
        protocol.replies.mark_series_open();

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
