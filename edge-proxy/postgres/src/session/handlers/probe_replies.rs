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
use crate::wire::frame;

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
    /// Handles one reply to a probe.
    pub(crate) fn on_probe_reply(
        &mut self,
        tag: u8,
        body: &[u8],
        replies: &mut ReplyTracker,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> ProbeProgress {
        match tag {
            b'D' => {
                if let Some(probe) = &mut self.probe {
                    probe.add_row(body);
                }
            }
            b'1' | b'2' | b'3' | b'C' => {
                let answered = replies.pending.pop_front();
                let is_last = matches!(answered, Some(PendingReply::Own { last: true }));
                if tag == b'C'
                    && let Some(probe) = self.probe.as_mut()
                {
                    probe.count_completed_statement();
                }
                if is_last {
                    return ProbeProgress::Complete;
                }
            }
            b'E' if self.is_acquiring_locks() => self.on_lock_error(body, replies, enforcer, cx),
            b'E' => {
                let code = frame::error_field(body, b'C').unwrap_or_default();
                if !self.schedule_probe_retry(code, replies) {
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
    /// Applies the result of a completed probe.
    pub(crate) fn finish_probe(&mut self, cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, lease, changes, login, .. } = self;
        let Some(probe) = freshness.probe.take() else {
            if let Err(end) = freshness.finish_freshness_probe(None, gate, protocol, enforcer, cx) {
                self.end(end, cx);
            }
            return;
        };

        let last_row = probe.rows().last().map(Vec::as_slice);
        let finished = match probe.kind() {
            ProbeKind::Lock => Ok(()),
            ProbeKind::RowCounts => {
                let completion =
                    row_counts::on_row_counts(gate, last_row, &protocol.replies, enforcer, cx.now);
                if let Some(whole) = completion {
                    let tag = whole.first().copied().unwrap_or_default();
                    self.on_command_complete(tag, &whole, frame::body(&whole), cx);
                }
                Ok(())
            }
            ProbeKind::Data => {
                changes.data_check.on_row(last_row);
                Ok(())
            }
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

        if let Err(end) = finished {
            self.end(end, cx);
        }
    }
}
