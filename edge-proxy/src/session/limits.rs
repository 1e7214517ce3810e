//! The part of a session that enforces the buffer budget.

use writ_edge_postgres::StepContext;
use writ_enforcement::EndReason;

use crate::session::task::SessionTask;

impl SessionTask {
    /// Charges the session's buffers to the edge's budget, and applies the resulting limits.
    pub(crate) fn enforce_buffer_budget(&mut self) {
        let from_upstream = self.link.peer_mut().map_or(0, |side| side.inbox.capacity());
        let others = self.client.inbox.capacity()
            + self.outbox.to_client.capacity()
            + self.outbox.upstream_bytes_mut().capacity();
        let (limit, error) = self.supervisor.charge_buffers(from_upstream, others);
        self.session.set_message_size_limit(limit);
        if let Some(message) = error
            && self.session.end_reason().is_none()
        {
            let now = self.supervisor.now();
            let mut cx = StepContext { now, journal: &mut self.journal, out: &mut self.outbox };
            self.session.end_with_diagnostic(&message, EndReason::Unavailable, &mut cx);
        }
    }
}
