//! Withholds the reply to a masked principal's statement until the server has confirmed the definitions of its views (E3).
//!
//! A view reads with its definer's privileges, and keeps its grants when it is replaced. Neither the catalog nor a limited
//! account would therefore stop a view that another connection has just replaced with one over masked columns. The check
//! starts with the first packet of the reply, when the server has opened the views.

use writ_enforcement::{DiagnosticMessage, EndReason};
use writ_model::facts::ValueRetention;
use writ_model::sqlstate;
use writ_mysql::catalog::ViewDefinition;

use super::ServerSideState;
use super::exchange::{Exchange, SessionFailure};

/// The progress of the check for one statement.
#[derive(Debug, Default)]
pub(super) enum ViewCheck {
    /// Nothing is left to do.
    #[default]
    Settled,
    /// The server must confirm these definitions.
    Due(Vec<ViewDefinition>),
    /// A definition has changed, or could not be read.
    Failed,
}

/// The result of work on the catalog that a session has waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CatalogCheck {
    /// The catalog was read again, or that has failed. Statements are refused once it is too old.
    Reloaded,
    /// The server has the assumed definitions.
    ViewsConfirmed,
    /// A definition has changed, or could not be read.
    ViewsUnconfirmed,
}

impl Exchange {
    /// Refuses a statement whose views were not confirmed. Fails if the session may hold what the statement has read.
    pub(super) fn withhold_reply(
        &mut self,
        server: &mut ServerSideState,
    ) -> Result<(), SessionFailure> {
        const REASON: &str =
            "a view of the statement was replaced, or Writ could not read its definition";
        let Some(run) = &mut self.run else { return Ok(()) };

        let facts = &run.decision.facts;
        let may_keep_values = facts.may_write()
            || facts.rows.retention != ValueRetention::No
            || !facts.opaque.is_empty();
        if may_keep_values {
            let error = DiagnosticMessage::fatal(sqlstate::ADMIN_SHUTDOWN, REASON, "connect again");
            return Err(SessionFailure { error, reason: EndReason::Unavailable });
        }

        // The statement's warnings and `FOUND_ROWS()` can depend on masked values.
        server.has_read_real_values = true;
        server.has_own_query = true;

        let error =
            DiagnosticMessage::error(sqlstate::SERIALIZATION_FAILURE, REASON, "run it again");
        run.refusal = Some(Box::new(error));
        Ok(())
    }
}
