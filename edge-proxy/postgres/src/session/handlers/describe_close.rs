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
use crate::wire::frame::{self, client_tag, target_kind};

impl<G: Gate> Session<G> {
    /// Handles a complete Describe or Close message, which names a prepared statement or a portal.
    ///
    /// Returns `Taken` once the message is forwarded or refused, and `Wait` if it must stay in the
    /// input.
    pub(crate) fn on_describe_or_close(
        &mut self,
        tag: u8,
        message: &[u8],
        cx: &mut StepContext<'_>,
    ) -> MessageOutcome {
        let Session { gate, protocol, lease, .. } = self;
        let Some((kind, name)) = frame::read_describe_or_close(frame::body(message)) else {
            if let Some(end) = end_on_malformed_message(tag, &mut protocol.replies, cx) {
                self.end(end, cx);
            }
            return MessageOutcome::Wait;
        };
        if !protocol.is_name_encoding_unambiguous(name) {
            let refused = refuse_non_ascii_name(gate);
            return self.refuse_extended_query(&refused, ProtocolKind::Parse, cx);
        }

        // An unanswered Parse or DEALLOCATE can change which statement has this name, so wait for
        // it.
        let is_statement = kind == target_kind::STATEMENT;
        if is_statement && protocol.replies.is_pooled_statement_pending(name, lease) {
            return MessageOutcome::Wait;
        }
        if is_statement && protocol.replies.awaits_deallocate(name, cx) {
            return MessageOutcome::Wait;
        }

        if tag == client_tag::CLOSE {
            protocol.on_close(kind, name, message, lease, cx);
            return MessageOutcome::Taken;
        }

        // With pooling, the session may have prepared the statement on another connection. It must
        // then be prepared on this one before it can be described, which needs a current policy
        // decision.
        if is_statement && !lease.is_dedicated() {
            match self.ensure_prepared(name, cx) {
                None => return MessageOutcome::Wait,
                Some(Err(refused)) => {
                    return self.refuse_extended_query(&refused, ProtocolKind::Parse, cx);
                }
                Some(Ok(())) => {}
            }
        }
        self.protocol.on_describe(kind, name, message, cx);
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
