//! The Describe and Close messages of the extended query protocol.

use std::sync::Arc;

use writ_audit::ProtocolKind;

use crate::gate::Gate;
use crate::session::handlers::client::MessageOutcome;
use crate::session::pipeline::end_on_malformed_message;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::client_encoding::refuse_non_ascii_name;
use crate::session::protocol::pending::{DescribeTarget, PendingReply};
use crate::session::{Session, StepContext};
use crate::wire::frame;

impl<G: Gate> Session<G> {
    /// Handles a complete Describe or Close message.
    pub(crate) fn on_describe_or_close(
        &mut self,
        tag: u8,
        whole: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self;
        let Some((target_kind, name)) = frame::read_describe_or_close(frame::body(whole)) else {
            if let Some(end) = end_on_malformed_message(tag, &mut protocol.replies, cx) {
                self.end(end, cx);
            }
            return MessageOutcome::Wait;
        };
        if !protocol.is_name_encoding_unambiguous(name) {
            let decision = refuse_non_ascii_name(gate);
            return self.refuse_extended_query(&decision, ProtocolKind::Parse, cx);
        }

        if target_kind == b'S'
            && (protocol.replies.is_pooled_statement_pending(name, lease)
                || protocol.replies.awaits_deallocate(name, cx))
        {
            return MessageOutcome::Wait;
        }
        if tag == b'C' {
            protocol.on_close(target_kind, name, whole, lease, cx);
            return MessageOutcome::Taken;
        }

        if target_kind == b'S' && !lease.is_dedicated() {
            let Some(preparation) = self.ensure_prepared(name, cx) else {
                return MessageOutcome::Wait;
            };
            if let Err(refused) = preparation {
                return self.refuse_extended_query(&refused, ProtocolKind::Parse, cx);
            }
        }
        self.protocol.on_describe(target_kind, name, whole, cx);
        MessageOutcome::Taken
    }
}

impl ProtocolState {
    /// Forwards a Describe. `what` is `S` for a prepared statement, and `P` for a portal.
    #[inline]
    fn on_describe(&mut self, what: u8, name: &[u8], whole: &[u8], cx: &mut StepContext<'_>) {
        cx.out.control_buffer().extend_from_slice(whole);
        self.replies.mark_series_open();

        let prepared = if what == b'S' { self.prepared.statements.get(name) } else { None };
        let described = prepared.map(|prepared| {
            Box::new(DescribeTarget { name: name.into(), types: Arc::clone(&prepared.types) })
        });
        self.replies.pending.push_back(PendingReply::Describe(described));
    }

    /// Forwards a Close, and forgets its prepared statement or portal.
    #[inline]
    fn on_close(
        &mut self,
        what: u8,
        name: &[u8],
        whole: &[u8],
        lease: &mut ConnectionLease,
        cx: &mut StepContext<'_>,
    ) {
        cx.out.control_buffer().extend_from_slice(whole);
        self.replies.mark_series_open();

        let undo = if what == b'S' {
            lease.note_prepared(name, None);
            self.prepared.set_statement(name, None)
        } else {
            self.prepared.set_portal(name, None)
        };
        self.replies.pending.push_back(PendingReply::Close(undo));
    }
}
