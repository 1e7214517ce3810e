//! Keeps masks out of the database, and masked values out of the server's messages.

use std::borrow::Cow;

use writ_enforcement::DiagnosticMessage;
use writ_enforcement::screening::{VERBATIM_COMMENT, redacted_write_back_denial};
use writ_model::{StatementKind, sqlstate};

use super::{RequestForm, ServerSideState, StatementRequest};
use crate::gate::decision::MysqlDecision;
use crate::server_messages::{
    hide_error_text, hide_maintenance_text, hide_password_hash, hide_signaled_text,
    hide_warning_text,
};
use crate::wire::reply::ReplyPart;

impl ServerSideState {
    /// Checks for two hazards of masking, which shows the client placeholders in place of sensitive
    /// values. A statement could store such a placeholder as data, or its messages could quote a
    /// real value. Returns the error for the client, or `None` if the statement is safe.
    pub(super) fn find_masking_obstacle(
        &self,
        request: &StatementRequest,
        decision: &MysqlDecision,
    ) -> Option<DiagnosticMessage> {
        let bind_values = match request.values() {
            Some(bound) => bound.texts.as_slice(),
            None => &[],
        };

        // A client may write back what it was shown, which would replace real data.
        if decision.writes_back_redacted_text(bind_values) {
            let denial = redacted_write_back_denial();
            return Some(DiagnosticMessage::error(
                sqlstate::REFUSED,
                denial.reason,
                denial.next_step,
            ));
        }
        if decision.inserts_mask(bind_values) {
            let reason = "the statement would insert a mask in place of a real value";
            let hint = format!(
                "leave the masked columns out, or supply real values; to store this text on purpose, add {VERBATIM_COMMENT}"
            );
            return Some(DiagnosticMessage::error(sqlstate::REFUSED, reason, hint));
        }

        // `SHOW WARNINGS`, `SHOW GRANTS` and maintenance statements return messages as rows. The
        // edge can remove values from the text rows of a plain query, but not from the binary rows
        // of a prepared one.
        let is_prepared = !matches!(request.form, RequestForm::Query);
        let must_hide_messages = self.hides_warnings(decision)
            || maintains_masked_table(decision)
            || decision.session.shows_grants
            || decision.session.filters_replica_status;
        if is_prepared && must_hide_messages {
            let reason = "this statement cannot be prepared, because its messages could quote data that you may not read";
            let hint = "send it as a plain query";
            return Some(DiagnosticMessage::error(sqlstate::NOT_SUPPORTED, reason, hint));
        }

        None
    }

    fn hides_warnings(&self, decision: &MysqlDecision) -> bool {
        decision.session.shows_messages
            && (self.has_read_real_values || self.may_have_signaled_masked_value)
    }

    /// Keeps the server's errors and warnings from revealing a value that is masked for this user.
    /// If the reply packet `payload` has a message that could quote one, the message is replaced
    /// with Writ's own text. Returns `None` if the packet is malformed.
    pub(super) fn hide_server_message(
        &mut self,
        decision: &MysqlDecision,
        part: ReplyPart,
        payload: &mut Cow<'_, [u8]>,
    ) -> Option<()> {
        // A later `SHOW WARNINGS` can show the warnings of this statement, so the session remembers
        // for good that they may contain real values.
        self.has_read_real_values |= decision.reads_real_values;
        self.may_have_signaled_masked_value |= decision.may_signal_masked_value;

        match part {
            // Stored code can put any value into an error that it signals.
            ReplyPart::Error if decision.may_signal_masked_value => {
                let hidden = hide_signaled_text(payload)?;
                *payload = Cow::Owned(hidden);
            }
            // The server's own errors can quote a value that the statement has read.
            ReplyPart::Error if decision.reads_real_values => {
                if let Some(hidden) = hide_error_text(payload) {
                    *payload = Cow::Owned(hidden);
                }
            }
            // `SHOW WARNINGS` and the maintenance statements return messages as rows.
            ReplyPart::Row if self.hides_warnings(decision) => {
                let hidden = hide_warning_text(payload, self.may_have_signaled_masked_value)?;
                *payload = Cow::Owned(hidden);
            }
            ReplyPart::Row if decision.session.shows_grants => {
                *payload = Cow::Owned(hide_password_hash(payload)?);
            }
            ReplyPart::Row if maintains_masked_table(decision) => {
                let hidden = hide_maintenance_text(payload)?;
                *payload = Cow::Owned(hidden);
            }
            _ => {}
        }
        Some(())
    }
}

fn maintains_masked_table(decision: &MysqlDecision) -> bool {
    decision.reads_real_values && decision.facts.kinds.contains(&StatementKind::Maintenance)
}
