//! Collects the replies to a probe, and passes its result to the part of the session that started it.

use crate::gate::Gate;
use crate::session::ending::SessionEnd;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::ProbeKind;
use crate::session::limits::row_counts;
use crate::session::login_change::transfer;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::frame::{self, field_tag, server_tag};

/// The state of a probe after one of its replies.
#[must_use]
pub(crate) enum ProbeProgress {
    /// More replies follow.
    Running,
    /// The caller must call `Session::finish_probe`.
    Complete,
    Failed(SessionEnd),
}

impl FreshnessTracker {
    /// Handles one reply to a probe, which is one of the edge's own queries.
    pub(crate) fn on_probe_reply(
        &mut self,
        tag: u8,
        body: &[u8],
        replies: &mut ReplyTracker,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> ProbeProgress {
        match tag {
            server_tag::DATA_ROW => {
                if let Some(probe) = &mut self.probe {
                    probe.add_row(body);
                }
            }
            // Each of these answers one message of the probe.
            server_tag::PARSE_COMPLETE
            | server_tag::BIND_COMPLETE
            | server_tag::CLOSE_COMPLETE
            | server_tag::COMMAND_COMPLETE => {
                if tag == server_tag::COMMAND_COMPLETE
                    && let Some(probe) = &mut self.probe
                {
                    probe.count_completed_statement();
                }

                let answered = replies.pending.pop_front();
                if matches!(answered, Some(PendingReply::Own { last: true })) {
                    return ProbeProgress::Complete;
                }
            }
            // A failure to take locks fails only the statement that needs them.
            server_tag::ERROR if self.is_acquiring_locks() => {
                self.on_lock_error(body, replies, enforcer, cx)
            }
            // Any other error ends the session, unless the probe can be repeated.
            server_tag::ERROR => {
                let code = frame::error_field(body, field_tag::SQLSTATE).unwrap_or_default();
                let will_retry = self.schedule_probe_retry(code, replies);
                if !will_retry {
                    let reason =
                        format!("the database refused with {}", String::from_utf8_lossy(code));
                    return ProbeProgress::Failed(self.on_probe_failed(&reason));
                }
            }
            _ => {}
        }
        ProbeProgress::Running
    }
}

impl<G: Gate> Session<G> {
    /// Handles the end of a probe, which is a query that the edge has sent on the client's
    /// connection for its own purposes. Passes the result to the part of the session that asked for
    /// it, and ends the session if that part cannot use it.
    pub(crate) fn finish_probe(&mut self, cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, lease, changes, login, .. } = self;
        let Some(probe) = freshness.probe.take() else {
            // A missing probe is handled like one without an answer.
            if let Err(end) = freshness.finish_freshness_probe(None, gate, protocol, enforcer, cx) {
                self.end(end, cx);
            }
            return;
        };

        let last_row = probe.rows().last().map(Vec::as_slice);
        let result = match probe.kind() {
            // This probe only takes locks, and has no result.
            ProbeKind::Lock => Ok(()),
            // The edge holds back a statement's CommandComplete until its changed rows are counted.
            // If this was the final count, that message is returned, and is handled now.
            ProbeKind::RowCounts => {
                let completion =
                    row_counts::on_row_counts(gate, last_row, &protocol.replies, enforcer, cx.now);
                if let Some(message) = completion {
                    let tag = message.first().copied().unwrap_or_default();
                    self.on_command_complete(tag, &message, frame::body(&message), cx);
                }
                Ok(())
            }
            // This probe says whether the objects that a migration drops hold any data.
            ProbeKind::Data => {
                changes.data_check.on_row(last_row);
                Ok(())
            }
            // These probes carry the session's settings to a connection of another database role. A
            // failed one is not retried.
            ProbeKind::LoginChange if probe.needs_retry() => {
                Err(freshness.on_probe_failed("the query was cancelled"))
            }
            ProbeKind::LoginChange => {
                transfer::advance_transfer_with_rows(login, probe.rows(), freshness, lease, cx)
            }
            ProbeKind::Names | ProbeKind::Catalog | ProbeKind::Undo => {
                freshness.finish_freshness_probe(Some(probe), gate, protocol, enforcer, cx)
            }
        };

        if let Err(end) = result {
            self.end(end, cx);
        }
    }
}
