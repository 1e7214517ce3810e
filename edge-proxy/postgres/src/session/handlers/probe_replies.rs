//! Collects the replies to a probe, and passes its result to the part of the session that started it.

use crate::gate::Gate;
use crate::session::freshness::probe::ProbeKind;
use crate::session::limits::row_counts;
use crate::session::login_change::transfer;
use crate::session::protocol::pending::PendingReply;
use crate::session::{Session, StepContext};
use crate::wire::frame;

impl<G: Gate> Session<G> {
    /// Handles one reply to a probe.
    pub(crate) fn on_probe_reply(&mut self, tag: u8, body: &[u8], cx: &mut StepContext<'_>) {
        let Session { enforcer, protocol, freshness, .. } = self;
        match tag {
            b'D' => {
                if let Some(probe) = &mut freshness.probe {
                    probe.add_row(body);
                }
            }
            b'1' | b'2' | b'3' | b'C' => {
                let last = matches!(
                    protocol.replies.pending.pop_front(),
                    Some(PendingReply::Own { last: true })
                );
                if tag == b'C'
                    && let Some(probe) = freshness.probe.as_mut()
                {
                    probe.count_completed_statement();
                }
                if last {
                    self.finish_probe(cx);
                }
            }
            b'E' if freshness.is_acquiring_locks() => {
                freshness.on_lock_error(body, &mut protocol.replies, enforcer, cx)
            }
            b'E' => {
                let code = frame::error_field(body, b'C').unwrap_or_default();
                if freshness.schedule_probe_retry(code, &mut protocol.replies) {
                    return;
                }
                let code = String::from_utf8_lossy(code).into_owned();
                self.on_probe_failed(&format!("the database refused with {code}"), cx);
            }
            _ => {}
        }
    }

    /// Applies the result of a completed probe.
    pub(crate) fn finish_probe(&mut self, cx: &mut StepContext<'_>) {
        let Some(probe) = self.freshness.probe.take() else {
            return self.finish_freshness_probe(None, cx);
        };
        let last_row = probe.rows().last().map(Vec::as_slice);
        match probe.kind() {
            ProbeKind::Lock => {}
            ProbeKind::RowCounts => row_counts::on_row_counts(self, last_row, cx),
            ProbeKind::Data => self.changes.data_check.on_row(last_row),
            ProbeKind::LoginChange if probe.needs_retry() => {
                self.on_probe_failed("the query was cancelled", cx);
            }
            ProbeKind::LoginChange => {
                transfer::advance_transfer_with_rows(self, probe.rows(), cx);
            }
            ProbeKind::Names | ProbeKind::Catalog | ProbeKind::Undo => {
                self.finish_freshness_probe(Some(probe), cx);
            }
        }
    }
}
