//! The output of a session: bytes for its two peers, and effects for the shell to perform.

use bytes::BytesMut;
use writ_enforcement::{AdmissionEvent, DiagnosticMessage, EndReason, Journal};
use writ_model::Timestamp;
use writ_mysql::catalog::ViewDefinition;
use writ_mysql::{EdgeCall, KillStatement};

use crate::settings::ReaderSettings;

/// An action that a session needs from the shell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MysqlEffect {
    /// Perform this step of an admission.
    Admission(AdmissionEvent),
    /// Call `on_wake` at this time, because the rate limit delays a statement.
    Throttle {
        /// The time of the statement's turn.
        at: Timestamp,
        /// True if the statement will then be refused.
        refused: bool,
    },
    /// Read the catalog again, and then call `on_catalog_checked`.
    ReloadCatalog,
    /// Compare these definitions with the server's, and then call `on_catalog_checked`.
    CheckViews(Vec<ViewDefinition>),
    /// The session has sent DDL, or has received its result if the value is false.
    RunningDdl(bool),
    /// Cancel the statement on the server, and then call `on_cancel_sent`.
    CancelStatement,
    /// Stop a session of the same principal, and then call `on_kill_result`.
    Kill(KillStatement),
    /// Answer this call, and then call `on_call_result`.
    Call(EdgeCall),
    /// Open a connection of the main login, and exchange the next packets on it. Then call `on_main_login`.
    UseMainLogin(Box<ReaderSettings>),
    /// Close that connection, and return to the session's own.
    LeaveMainLogin,
    /// Pass an error or a notice to a client inside the edge.
    Report(Box<DiagnosticMessage>),
    /// Close both connections.
    End(EndReason),
}

/// The output that the shell has not taken yet.
#[derive(Debug, Default)]
pub struct MysqlOutbox {
    /// The bytes to send to the client.
    pub to_client: BytesMut,
    /// The bytes to send to the server.
    pub to_server: BytesMut,
    /// The effects to perform, in order.
    pub effects: Vec<MysqlEffect>,
    /// The number of values in which screening has hidden something.
    pub values_screened: u64,
}

/// The time, the journal and the outbox of one call to a session.
pub struct MysqlStep<'a> {
    /// The current time.
    pub now: Timestamp,
    /// The sink for audit records.
    pub journal: &'a mut dyn Journal,
    /// The session's output.
    pub out: &'a mut MysqlOutbox,
}
