//! Handles the server's errors, and removes from them what the client must not see (E3).

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate;

use crate::gate::Gate;
use crate::session::freshness::FreshnessTracker;
use crate::session::limits::indirect_data::truncate_error_fields;
use crate::session::masking::mask_notices::masked_row_rejected_error;
use crate::session::masking::server_messages::redact_diagnostic_fields;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::replies::CopyInState;
use crate::session::running::{RunningStatement, record_statement_outcome};
use crate::session::{Session, StepContext};
use crate::wire::frame;
use crate::wire::write::{self, ErrorPositions};

impl<G: Gate> Session<G> {
    pub(crate) fn on_error_response(
        &mut self,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let code = frame::error_field(body, b'C').unwrap_or_default();
        self.protocol.replies.copy_in = CopyInState::No;
        self.freshness.stale.note_possible_rollback();
        self.masking.guesses.on_command_failed(&self.protocol.replies);

        if code == sqlstate::CANCELLED.0.as_bytes()
            && let Some(PendingReply::Query(run) | PendingReply::Execute(run)) =
                self.protocol.replies.pending.front_mut()
        {
            run.note_cancelled_by_server();
        }
        self.changes.note_rollback();

        match self.protocol.replies.pending.front_mut() {
            None | Some(PendingReply::Sync | PendingReply::OwnSync) => {
                self.forward_error(whole, body, None, ErrorPositions::Kept, cx);
            }
            Some(PendingReply::Query(run)) => {
                run.note_error(code);
                let refusal = run.refusal.clone();
                let mut positions = run.decision.error_position_mapping(body);
                if let Some(split) = &self.protocol.split_query {
                    positions = split.position_in_query_string(body, positions);
                }
                self.forward_error(whole, body, refusal.as_deref(), positions, cx);
            }
            Some(front) => {
                // The server rejected the front message, and skips the others until Sync.
                let refusal = front.refusal().cloned();
                let positions = self.protocol.error_position_mapping(body);
                self.forward_error(whole, body, refusal.as_ref(), positions, cx);

                self.protocol
                    .replies
                    .pending
                    .front_mut()
                    .into_iter()
                    .for_each(PendingReply::note_server_rejection);
                for mut run in self.protocol.skip_to_sync(&mut self.freshness, &mut self.lease, cx)
                {
                    run.note_error(code);
                    record_statement_outcome(
                        &self.gate,
                        &run,
                        false,
                        &mut self.protocol.prepared,
                        &mut self.enforcer,
                        cx,
                    );
                }

                if self.protocol.replies.skipping_to_sync {
                    // E1: the waiting message will be skipped, and the next one needs its own
                    // admission.
                    self.abandon_admission("an earlier message in its series failed", cx);
                }
            }
        }
    }

    pub(crate) fn forward_error(
        &mut self,
        whole: &[u8],
        body: &[u8],
        refusal: Option<&DiagnosticMessage>,
        positions: ErrorPositions,
        cx: &mut StepContext<'_>,
    ) {
        let before = cx.out.to_client.len();
        let own = if refusal.is_none() { masked_row_rejected_error(body) } else { None };
        let refusal = refusal.or(own.as_ref());

        let cleared = if refusal.is_none() {
            redact_diagnostic_fields(&self.gate, body, &self.protocol, &self.freshness.ddl_race)
        } else {
            None
        };

        let cleared = truncate_error_fields(
            self.enforcer.usage.meter.as_deref(),
            cleared.as_deref().unwrap_or(body),
        )
        .or(cleared);
        let login = self.login.limited.as_deref();
        let cleared = login
            .and_then(|it| it.add_privilege_hint_to_error(cleared.as_deref().unwrap_or(body)))
            .or(cleared);

        let body = cleared.as_deref().unwrap_or(body);
        let hides = self.protocol.must_redact_row_else_note_read(body, &self.gate, cx);
        match refusal {
            Some(message) => cx.out.send_diagnostic(message, self.protocol.charset, b'E'),
            None if positions != ErrorPositions::Kept || hides || cleared.is_some() => {
                let left_out = write::ErrorRedaction { positions, redacts_row: hides };
                write::redacted_error(body, left_out, &mut cx.out.to_client);
            }
            None => cx.out.to_client.extend_from_slice(whole),
        }

        self.enforcer.usage.bytes_to_client += (cx.out.to_client.len() - before) as u64;
    }
}

impl ProtocolState {
    /// Returns how to translate the positions in an error about the front message.
    fn error_position_mapping(&self, error: &[u8]) -> ErrorPositions {
        match self.replies.pending.front() {
            Some(PendingReply::Execute(run)) => run.decision.error_position_mapping(error),
            Some(PendingReply::Parse(undo, _)) => undo
                .statement()
                .and_then(|name| self.prepared.statements.get(name))
                .map_or(ErrorPositions::LeftOut, |prepared| {
                    prepared.decision.error_position_mapping(error)
                }),
            _ => ErrorPositions::LeftOut,
        }
    }

    /// Returns true if a constraint violation quotes a row or key of a relation that has masked or
    /// forbidden columns (E3). A row that the client will see counts as read.
    fn must_redact_row_else_note_read(
        &self,
        body: &[u8],
        gate: &impl Gate,
        cx: &StepContext<'_>,
    ) -> bool {
        let field = |name| frame::error_field(body, name).unwrap_or_default();
        let quotes = matches!(field(b'C').get(..2), Some(b"23" | b"44"));
        if !quotes || field(b'D').is_empty() {
            return false;
        }

        let text = |name| {
            let text = self.charset.decode(field(name)).ok()?;
            String::from_utf8(text.into_owned()).ok()
        };
        // A missing or undecodable name could be any relation.
        let Some((schema, table)) = text(b's').zip(text(b't')) else { return true };

        let is_hidden = gate.must_redact_rows(&schema, &table);
        if !is_hidden {
            gate.note_row_quoted((&schema, &table), cx.now);
        }
        is_hidden
    }

    /// Removes the messages that the server skips after an error, up to the next Sync, and reverts
    /// them in reverse order. Returns the statements among them in their original order.
    pub(crate) fn skip_to_sync(
        &mut self,
        freshness: &mut FreshnessTracker,
        lease: &mut ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> Vec<RunningStatement> {
        let end = self
            .replies
            .pending
            .iter()
            .position(|p| matches!(p, PendingReply::Sync | PendingReply::OwnSync))
            .unwrap_or(self.replies.pending.len());

        self.replies.block.is_open_until_sync = false;
        self.replies.skipping_to_sync = end == self.replies.pending.len();
        // A reading of row counts is skipped with its statement.
        freshness.probe.take_if(|probe| probe.counts_rows());

        let mut runs = Vec::new();
        let mut skips_query = false;
        for mut pending in self.replies.pending.drain(..end).rev().collect::<Vec<_>>() {
            if let Some(undo) = pending.undo_record_mut() {
                let undo = std::mem::replace(undo, UndoRecord::Nothing);
                if let Some(name) = undo.statement() {
                    lease.mark_statement_name_unknown(name);
                }
                self.prepared.undo(undo, &mut self.replies.pending);
            }
            skips_query |= matches!(pending, PendingReply::Query(_));
            runs.extend(pending.into_running());
        }

        if skips_query && self.replies.skipping_to_sync {
            // One of the edge's own messages failed before a Query. The client waits for
            // ReadyForQuery and will not send Sync.
            write::empty_frame(b'S', cx.out.control_buffer());
            self.replies.pending.push_back(PendingReply::Sync);
            self.replies.skipping_to_sync = false;
        }

        runs.reverse();
        runs
    }
}
