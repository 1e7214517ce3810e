//! The parts of a session that enforce the statement rate limit and the buffer budget.

use writ_edge_postgres::StepContext;
use writ_enforcement::{DiagnosticMessage, EndReason};

use crate::limits::LimitKind;
use crate::session::task::SessionTask;

/// Buffer space that each session may use when the edge's buffer budget is exhausted, in bytes. It
/// is enough for messages in transit.
const GUARANTEED_BUFFER_BYTES: usize = 1024 * 1024;

impl SessionTask {
    /// Charges the session's buffers to the edge's budget. While the budget is exhausted, client
    /// messages over `GUARANTEED_BUFFER_BYTES` are refused, and a session that is buffering a server message
    /// over that size is ended.
    pub(crate) fn enforce_buffer_budget(&mut self) {
        let from_upstream = self.link.peer_mut().map_or(0, |side| side.inbox.capacity());
        let bytes = self.client.inbox.capacity()
            + from_upstream
            + self.outbox.to_client.capacity()
            + self.outbox.upstream_bytes_mut().capacity();
        let grows = self.supervisor.buffers.set_size(bytes);
        let full = self.supervisor.buffers.budget().is_full();
        self.session.set_message_size_limit(if full {
            GUARANTEED_BUFFER_BYTES
        } else {
            usize::MAX
        });
        let ends = full && grows && from_upstream > GUARANTEED_BUFFER_BYTES;
        if !ends || self.session.end_reason().is_some() {
            return;
        }
        self.supervisor.services.metrics.count_limit_refusal(LimitKind::Buffers);
        let crate::refusal::ClientRefusal { code, reason, hint } =
            self.supervisor.buffers.budget().exhausted_refusal();
        let message = DiagnosticMessage::fatal(code, reason, hint);
        let now = self.supervisor.now();
        let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
        self.session.end_with_diagnostic(&message, EndReason::Unavailable, &mut cx);
    }
}
