//! Handles the server's errors, and removes from them what the client must not see (E3).

use writ_enforcement::DiagnosticMessage;
use writ_model::sqlstate;

use crate::gate::{Gate, SessionEvent};
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::ddl_race::DdlRaceDetector;
use crate::session::limits::indirect_data::truncate_error_fields;
use crate::session::login_change::LoginState;
use crate::session::masking::mask_notices::masked_row_rejected_error;
use crate::session::masking::server_messages::redact_diagnostic_fields;
use crate::session::pooling::lease::ConnectionLease;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::replies::CopyInState;
use crate::session::running::{RunningStatement, record_statement_outcome};
use crate::session::{PostgresEnforcer, PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, client_tag, field_tag, server_tag};
use crate::wire::write::{self, ErrorPositions};

/// An ErrorResponse on its way to the client.
#[derive(Clone, Copy)]
pub(super) struct ServerError<'m> {
    pub(super) whole: &'m [u8],
    /// The edge's error that replaces it, if the edge has provoked it.
    pub(super) refusal: Option<&'m DiagnosticMessage>,
    pub(super) positions: ErrorPositions,
}

impl<G: Gate> Session<G> {
    /// Handles an ErrorResponse from the server: updates the session's state, and passes the error
    /// on. `whole` is the complete message, and `body` is the part after its header.
    ///
    /// The edge refuses a statement by making the server fail in its place. The pending message
    /// then has a `refusal`, which the client gets instead of the server's error.
    pub(crate) fn on_error_response(
        &mut self,
        whole: &[u8],
        body: &[u8],
        cx: &mut StepContext<'_>,
    ) {
        let Session { gate, enforcer, protocol, freshness, masking, changes, lease, login, .. } =
            self;
        let code = frame::error_field(body, field_tag::SQLSTATE).unwrap_or_default();

        // Any error ends a COPY and aborts the transaction's work. Tell the parts of the session
        // that track uncommitted effects.
        protocol.replies.copy_in = CopyInState::No;
        freshness.stale.note_possible_rollback();
        masking.guesses.on_command_failed(&protocol.replies);
        changes.note_rollback();
        gate.track_temporary_tables(SessionEvent::Failed, cx.now);

        if code == sqlstate::CANCELLED.0.as_bytes()
            && let Some(PendingReply::Query(run) | PendingReply::Execute(run)) =
                protocol.replies.pending.front_mut()
        {
            run.note_cancelled_by_server();
        }

        // The error answers the oldest pending message.
        let ddl_race = &freshness.ddl_race;
        match protocol.replies.pending.front_mut() {
            // The error belongs to no statement, so there is no position in SQL to correct.
            None | Some(PendingReply::Sync | PendingReply::OwnSync) => {
                let error = ServerError { whole, refusal: None, positions: ErrorPositions::Kept };
                protocol.forward_error(error, gate, ddl_race, login, &mut enforcer.usage, cx);
            }
            // A simple query has failed. The edge may have rewritten or split its SQL, so the
            // error's position is translated back to the text that the client sent.
            Some(PendingReply::Query(run)) => {
                run.note_error(code);
                let refusal = run.refusal.clone();
                let mut positions = run.decision.error_position_mapping(body);
                if let Some(split) = &protocol.split_query {
                    positions = split.position_in_query_string(body, positions);
                }
                let error = ServerError { whole, refusal: refusal.as_deref(), positions };
                protocol.forward_error(error, gate, ddl_race, login, &mut enforcer.usage, cx);
            }
            // A message of the extended query protocol has failed. The server skips all further
            // messages until Sync, so those fail too.
            Some(pending) => {
                let refusal = pending.refusal().cloned();
                let positions = protocol.error_position_mapping(body);
                let error = ServerError { whole, refusal: refusal.as_ref(), positions };
                protocol.forward_error(error, gate, ddl_race, login, &mut enforcer.usage, cx);
                protocol.fail_rest_of_series(code, gate, freshness, lease, enforcer, cx);

                // A message that still waits for its approval or its audit record will be skipped
                // as well. Drop that progress, so that the next statement cannot inherit it (E1).
                if protocol.replies.skipping_to_sync {
                    self.abandon_admission("an earlier message in its series failed", cx);
                }
            }
        }
    }
}

impl ProtocolState {
    /// Sends the client an error that the server has raised. The error is replaced if the edge has
    /// a better one, edited if it could reveal sensitive data or needs a correction, and otherwise
    /// passed on unchanged.
    pub(super) fn forward_error(
        &self,
        error: ServerError<'_>,
        gate: &impl Gate,
        ddl_race: &DdlRaceDetector,
        login: &LoginState,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        let ServerError { whole, refusal, positions } = error;
        let body = frame::body(whole);
        let len_before = cx.out.to_client.len();

        // `refusal` is set if the edge has made the server fail on purpose, in order to refuse a
        // statement. The edge also has its own error for a row that was rejected because it
        // contains masks.
        let masked_row_error =
            if refusal.is_none() { masked_row_rejected_error(body) } else { None };
        let own_error = refusal.or(masked_row_error.as_ref());

        // Edit the body in two steps: remove sensitive values, and then shorten it or add a hint.
        // Each step gives `None` if it changes nothing.
        let redacted_body = if own_error.is_none() {
            redact_diagnostic_fields(gate, body, self, ddl_race)
        } else {
            None
        };
        let edited_body =
            shorten_and_add_hint(redacted_body.as_deref().unwrap_or(body), login, usage)
                .or(redacted_body);

        // A constraint violation quotes the offending row. That is either removed, or recorded as
        // read.
        let final_body = edited_body.as_deref().unwrap_or(body);
        let redacts_row = self.must_redact_row_else_note_read(final_body, gate, cx);
        let is_changed = positions != ErrorPositions::Kept || redacts_row || edited_body.is_some();
        match own_error {
            Some(message) => cx.out.send_diagnostic(message, self.charset, server_tag::ERROR),
            None if is_changed => {
                let redaction = write::ErrorRedaction { positions, redacts_row };
                write::redacted_error(final_body, redaction, &mut cx.out.to_client);
            }
            None => cx.out.to_client.extend_from_slice(whole),
        }

        usage.bytes_to_client += (cx.out.to_client.len() - len_before) as u64;
    }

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

    /// Examines the `body` of a server error for a quoted row or key, such as a constraint
    /// violation has. Returns true if the quotation must be removed, because its table has columns
    /// that the user may not see (E3).
    ///
    /// If the quotation may stay, this tells `gate` that the user has read a row of that table.
    fn must_redact_row_else_note_read(
        &self,
        body: &[u8],
        gate: &impl Gate,
        cx: &StepContext<'_>,
    ) -> bool {
        // Class 23 is a violated constraint, and class 44 is a violated WITH CHECK OPTION. The
        // server quotes the row in the detail.
        let field = |name| frame::error_field(body, name).unwrap_or_default();
        let error_class = field(field_tag::SQLSTATE).get(..2);
        let is_constraint_violation = matches!(error_class, Some(b"23" | b"44"));
        if !is_constraint_violation || field(field_tag::DETAIL).is_empty() {
            return false;
        }

        let decoded_field = |name| {
            let text = self.charset.decode(field(name)).ok()?;
            String::from_utf8(text.into_owned()).ok()
        };
        // If the table's name is missing or unreadable, it could be any table, so remove the row.
        let Some(schema) = decoded_field(field_tag::SCHEMA) else { return true };
        let Some(table) = decoded_field(field_tag::TABLE) else { return true };

        let is_hidden = gate.must_redact_rows(&schema, &table);
        if !is_hidden {
            gate.note_row_quoted((&schema, &table), cx.now);
        }
        is_hidden
    }

    /// Updates the queue of unanswered messages after an error in the extended query protocol. The
    /// server then skips every message until the next Sync, so those are removed, and their effects
    /// on the edge's record of prepared statements and portals are undone.
    ///
    /// Returns the removed statements in their original order, so that their failure can be
    /// recorded.
    pub(crate) fn skip_to_sync(
        &mut self,
        freshness: &mut FreshnessTracker,
        lease: &mut ConnectionLease,
        cx: &mut StepContext<'_>,
    ) -> Vec<RunningStatement> {
        let sync_position = self
            .replies
            .pending
            .iter()
            .position(|pending| matches!(pending, PendingReply::Sync | PendingReply::OwnSync));
        let skipped_count = sync_position.unwrap_or(self.replies.pending.len());

        self.replies.block.is_open_until_sync = false;
        // If no Sync has been sent yet, the server also skips the messages that are still to come.
        self.replies.skipping_to_sync = sync_position.is_none();
        // If the edge's own query for counting changed rows is in flight, the server skips that
        // too.
        freshness.probe.take_if(|probe| probe.counts_rows());

        // The edge has assumed that each message succeeds. Revert them, starting with the last.
        let mut runs = Vec::new();
        let mut skips_query = false;
        let skipped: Vec<_> = self.replies.pending.drain(..skipped_count).collect();
        for mut pending in skipped.into_iter().rev() {
            self.revert_skipped_message(&mut pending, lease);
            skips_query |= matches!(pending, PendingReply::Query(_));
            if let Some(run) = pending.into_running() {
                runs.push(run);
            }
        }

        if skips_query && self.replies.skipping_to_sync {
            // One of the edge's own messages failed before a Query. The client waits for
            // ReadyForQuery and will not send Sync.
            write::empty_frame(client_tag::SYNC, cx.out.control_buffer());
            self.replies.pending.push_back(PendingReply::Sync);
            self.replies.skipping_to_sync = false;
        }

        runs.reverse();
        runs
    }

    /// Reverts what a message that the server has skipped did to the session's prepared statements
    /// and portals.
    #[inline]
    fn revert_skipped_message(&mut self, skipped: &mut PendingReply, lease: &mut ConnectionLease) {
        let Some(undo) = skipped.undo_record_mut() else { return };
        let undo = std::mem::replace(undo, UndoRecord::Nothing);
        if let Some(name) = undo.statement() {
            lease.mark_statement_name_unknown(name);
        }
        self.prepared.undo(undo, &mut self.replies.pending);
    }

    /// Fails the oldest pending message with the SQLSTATE `code`. The server skips the other
    /// messages until Sync, so their statements are recorded as failed too.
    #[inline]
    fn fail_rest_of_series(
        &mut self,
        code: &[u8],
        gate: &impl Gate,
        freshness: &mut FreshnessTracker,
        lease: &mut ConnectionLease,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        if let Some(rejected) = self.replies.pending.front_mut() {
            rejected.note_server_rejection();
        }

        let skipped_runs = self.skip_to_sync(freshness, lease, cx);
        let is_cancelled = false;
        for mut run in skipped_runs {
            run.note_error(code);
            record_statement_outcome(gate, &run, is_cancelled, &mut self.prepared, enforcer, cx);
        }
    }
}

/// Shortens the fields of an error if the statement's output is limited, and adds a hint if a
/// limited login caused it. Returns `None` if neither applies.
#[inline]
fn shorten_and_add_hint(body: &[u8], login: &LoginState, usage: &PostgresUsage) -> Option<Vec<u8>> {
    let shortened = truncate_error_fields(usage.meter.as_deref(), body);
    let Some(limited) = login.limited.as_deref() else { return shortened };
    let with_hint = limited.add_privilege_hint_to_error(shortened.as_deref().unwrap_or(body));
    with_hint.or(shortened)
}
