//! The output of a session: bytes for the client and the server, and effects for the I/O shell to
//! perform.

use std::sync::Arc;

use bytes::BytesMut;
use writ_audit::{IntentRef, OutcomeRef};
use writ_model::approval::GrantBinding;
use writ_model::approval::impact::Impact;
use writ_model::approval::template::Template;
use writ_model::pre_approval::PreApproval;
use writ_model::{ApprovalId, BindingDigest, DurationMs, Epoch, HoldTerms, Timestamp};

use crate::approval_support::{ApprovedTemplate, DryRunRequest};
use crate::approver_view::ApproverView;
use crate::gate::{Permit, TouchedColumn};
use crate::stop_session::StopRequest;

/// The audit spool is full, so the record was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalFull;

/// An ordered sink for audit records. A written record survives a process crash. [`Effect::Sync`]
/// also makes it durable on disk.
pub trait Journal {
    /// Writes an intent and returns its sequence number. First writes the facts that it references,
    /// unless they are already written.
    fn intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull>;
    /// Writes an outcome. This cannot fail, because every intent reserves space for its outcome.
    fn outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>);
}

/// The purpose of an approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalPurpose {
    /// The statement is held until the request is decided.
    Waits,
    /// The statement is part of a pre-approved change.
    Approved {
        /// The id of the change's approval request.
        change: ApprovalId,
        /// The index of the statement in the change.
        place: u32,
        /// The number of following statements in the same query string. All of them are consumed
        /// together.
        places_after: u32,
    },
    /// Requests pre-approval. No session waits, and the statements can be run once the request is
    /// approved.
    Ahead(Box<PreApproval>),
    /// The statement is a run of an approved template.
    Template(Arc<ApprovedTemplate>),
    /// Proposes a template. No session waits.
    Proposal(Box<PreApproval>, Box<Template>),
}

/// A request for approval of a statement or a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalSubmission {
    /// The statement's number in the session. Updates carry it, so that an update for an older
    /// request is not applied to a newer one.
    pub number: u64,
    /// The idempotency key of the request.
    pub statement_id: String,
    /// Everything that the grant is bound to (C4).
    pub binding: GrantBinding,
    /// The SQL that would be forwarded, with masks applied. Row estimates use this and never the
    /// client's SQL (E3). Empty for a change that runs later.
    pub sent: Vec<u8>,
    /// The binding's digest.
    pub digest: BindingDigest,
    /// The terms that policy set.
    pub terms: HoldTerms,
    /// The determining rules.
    pub rules: Vec<String>,
    /// The statement's kinds.
    pub kinds: Vec<&'static str>,
    /// The columns that it touches.
    pub touched: Vec<TouchedColumn>,
    /// The names of the objects that it changes, other than through `touched`.
    pub objects: Vec<String>,
    /// The full content shown to approvers.
    pub shown: ApproverView,
    /// The epoch under which the request is made.
    pub epoch: Epoch,
    /// The purpose of the request.
    pub purpose: ApprovalPurpose,
    /// The impact report, unless the statement is already approved.
    pub impact: Option<Impact>,
}

/// An action that the I/O shell must perform for the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Acquire an upstream connection and pass it to [`crate::session::Session::attach`].
    Acquire,
    /// Stop waiting for an upstream connection.
    StopAcquiring,
    /// Set the writer role's connection aside, and connect with the main login. Answer with
    /// [`crate::login_change::on_connected`].
    ConnectMainLogin,
    /// Close the connection of the main login, and use the writer role's again. This cannot fail, and
    /// the session sends nothing until [`crate::login_change::on_returned`].
    ReturnToWriter,
    /// Sync the journal up to this sequence number, then call
    /// [`crate::session::Session::on_durable`].
    Sync(u64),
    /// Ask for an approval; answer with [`crate::session::Session::on_approval`].
    RequestApproval(Box<ApprovalSubmission>),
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
        /// The epoch under which the request was made.
        epoch: Epoch,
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
    /// [`crate::session::Session::on_nobody_stopped`].
    Stop(StopRequest),
    /// Reload and reclassify the database's catalog. Call
    /// [`crate::session::Session::on_database_fresh`] on success, or
    /// [`crate::session::Session::on_database_unread`] on failure.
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
    /// Flush buffered output, then close both connections.
    End(EndReason),
}

/// The reason that a session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// The client sent Terminate.
    Terminated,
    /// The client disconnected without sending Terminate.
    ClientGone,
    /// The database's connection ended.
    UpstreamGone,
    /// The client or the server violated the protocol.
    Protocol,
    /// The principal was disabled, the database was removed, or the running statement's approval
    /// was revoked.
    Revoked,
    /// An operator terminated the session.
    Killed,
    /// The session reached its `@idle_timeout`.
    IdleTimeout,
    /// The session reached its `@max_session`.
    MaxSession,
    /// The edge is draining or shutting down.
    Drained,
    /// The session's name resolution state could not be read, or its audit record could not be
    /// written.
    Unavailable,
}

impl EndReason {
    /// The name in the record.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Terminated => "terminated",
            Self::ClientGone => "client_gone",
            Self::UpstreamGone => "upstream_gone",
            Self::Protocol => "protocol",
            Self::Revoked => "revoked",
            Self::Killed => "killed",
            Self::IdleTimeout => "idle_timeout",
            Self::MaxSession => "max_session",
            Self::Drained => "drained",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A change in the state of an approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalUpdate {
    /// The request was created and is waiting for votes.
    Pending {
        /// The id of the request.
        id: ApprovalId,
        /// The time until the request expires.
        expires: DurationMs,
    },
    /// The request was not decided immediately. A session that blocks other sessions stops waiting.
    NotAtOnce,
    /// There are enough votes: the grant may be used.
    Granted,
    /// The grant was consumed for exactly this statement, which may now be forwarded.
    Used,
    /// The request ended without a grant, or the grant does not cover the statement.
    Ended(String),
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
}

impl Outbox {
    /// Bytes for the server; the shell writes and clears them.
    pub fn to_upstream(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// Returns the upstream buffer for one statement. This is the only path from a statement to the
    /// server (E1).
    #[allow(clippy::needless_pass_by_value)] // the permit is consumed
    pub(crate) fn statement(&mut self, _permit: Permit) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// Returns the upstream buffer for other messages: Sync, Flush, Close, Describe, and the edge's
    /// own probes and refusals.
    pub(crate) fn control(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }
}
