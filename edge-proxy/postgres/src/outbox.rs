//! The output of a session: bytes for the client and the server, and effects for the I/O shell to
//! perform.

use bytes::BytesMut;
use writ_enforcement::{
    ApprovalSubmission, DiagnosticMessage, EndReason, Permit, PreparePermit, StopRequest,
};
use writ_model::{ApprovalId, BindingDigest, Timestamp};
use writ_postgres::Charset;

use crate::gate::approval_support::DryRunRequest;
use crate::wire::write::DiagnosticFrame;

/// An action that the I/O shell must perform for the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Acquire an upstream connection and pass it to [`crate::session::Session::attach_pooled_connection`].
    Acquire,
    /// Stop waiting for an upstream connection.
    StopAcquiring,
    /// Set the writer role's connection aside, and connect with the main login. Answer with
    /// [`crate::login_change::on_main_login_connect_result`].
    ConnectMainLogin,
    /// Close the connection of the main login, and use the writer role's again. This cannot fail, and
    /// the session sends nothing until `on_returned_to_writer`.
    ReturnToWriter,
    /// Sync the journal up to this sequence number, then call
    /// [`crate::session::Session::on_durable`].
    Sync(u64),
    /// Ask for an approval; answer with [`crate::session::Session::on_approval`].
    RequestApproval(Box<ApprovalSubmission>),
    /// Publish flows of sensitive data, and answer with [`crate::Session::on_approval`].
    PublishFlows(std::sync::Arc<writ_enforcement::FlowPublication>),
    /// Run a statement and roll it back; answer with [`crate::session::Session::on_dry_run`].
    DryRun(Box<DryRunRequest>),
    /// Use the grant; answer with [`crate::session::Session::on_approval`].
    UseGrant {
        /// The statement's number.
        number: u64,
        /// The id of the approval request.
        id: ApprovalId,
        /// The binding digest of the statement that is about to run.
        digest: BindingDigest,
    },
    /// Cancel an approval request that is no longer needed.
    CancelApproval {
        /// The request to cancel. `None` means the session's request that has no id yet.
        id: Option<ApprovalId>,
        /// The reason to record.
        reason: &'static str,
    },
    /// Ask the planner how many rows it expects; answer with [`crate::session::Session::on_estimate`].
    Estimate {
        /// The session's schemas in lookup order.
        search_path: Vec<String>,
        /// Exactly one SQL statement.
        text: String,
        /// The number of parameters. Their values are unknown.
        parameters: u32,
    },
    /// Send a cancel request to the server, then call [`crate::session::Session::on_cancel_sent`]
    /// whether or not it succeeded.
    CancelUpstream,
    /// Cancel or terminate another session of the same principal. If there is no such session, call
    /// [`crate::session::Session::warn_no_session_to_stop`].
    Stop(StopRequest),
    /// Reload and reclassify the database's catalog. Call
    /// [`crate::session::Session::on_catalog_reloaded`] on success, or
    /// [`crate::session::Session::on_catalog_reload_failed`] on failure.
    RefreshDatabase,
    /// The session is about to commit DDL that may invalidate other sessions' decisions. Their
    /// gates report this until [`Effect::Redefined`] or the end of the session.
    Redefining,
    /// The DDL announced by `Redefining` has committed or rolled back.
    Redefined,
    /// The next statement is rate limited. Call [`crate::session::Session::on_wake`] at this time.
    Wake {
        /// The time to wake the session.
        at: Timestamp,
        /// True if the statement will then be refused.
        refused: bool,
    },
    /// A COMMIT or ROLLBACK could not be recorded, so its transaction has failed but is still open on the server. End the
    /// session shortly if [`crate::session::Session::is_transaction_failed`] then still returns true.
    EndIfStillFailed,
    /// Pass this message to the client inside the edge, which also gets it as bytes. See [`Outbox::reports_decisions`].
    Report(Box<DiagnosticMessage>),
    /// Flush buffered output, then close both connections.
    End(EndReason),
}

/// The output of one step of the session. Adding statement bytes requires a [`Permit`].
#[derive(Debug, Default)]
pub struct Outbox {
    /// Bytes for the client.
    pub to_client: BytesMut,
    to_upstream: BytesMut,
    /// The number of values that result screening has redacted.
    pub values_screened: u64,
    /// The effects to perform, in order, before `to_upstream` is written.
    pub effects: Vec<Effect>,
    /// True if each error or notice about a policy decision also causes an [`Effect::Report`].
    pub reports_decisions: bool,
}

impl Outbox {
    /// Sends one of the edge's own messages to the client, in a frame with `tag`: `E` or `N`.
    pub(crate) fn send_diagnostic(
        &mut self,
        message: &DiagnosticMessage,
        charset: Charset,
        tag: u8,
    ) {
        message.write_encoded(charset, tag, &mut self.to_client);
        if self.reports_decisions && message.decision.is_some() {
            self.effects.push(Effect::Report(Box::new(message.clone())));
        }
    }

    /// Bytes for the server; the shell writes and clears them.
    pub fn upstream_bytes_mut(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// Returns the upstream buffer for one statement. This is the only path from a statement to the
    /// server (E1).
    #[allow(clippy::needless_pass_by_value)] // the permit is consumed
    pub(crate) fn statement_buffer(&mut self, _permit: Permit) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// Returns the upstream buffer for a Parse or a Bind, which runs nothing.
    #[allow(clippy::needless_pass_by_value)] // the permit is consumed
    pub(crate) fn prepare_buffer(&mut self, _permit: PreparePermit) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// Returns the upstream buffer for other messages: Sync, Flush, Close, Describe, and the edge's
    /// own probes and refusals.
    pub(crate) fn control_buffer(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }
}
