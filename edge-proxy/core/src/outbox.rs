//! What a session wants done: bytes for both sides, and effects as data for the shell to carry out.

use bytes::BytesMut;
use writ_audit::{IntentRef, OutcomeRef};
use writ_model::ahead::Ahead;
use writ_model::approval::Binding;
use writ_model::{ApprovalId, BindingDigest, DurationMs, Epoch, HoldTerms, Timestamp};

use crate::gate::{Permit, TouchedColumn};
use crate::shown::Shown;
use crate::stop::Stop;

/// The spool has no room; the record was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalFull;

/// Where records go, in order. Writing one survives a kill of the process; [`Effect::Sync`] asks for more.
pub trait Journal {
    /// Writes an intent and returns its number. The facts that it names are written before it, where they are not yet.
    fn intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull>;
    /// Writes an outcome. There is room for it, because every intent reserves it.
    fn outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>);
}

/// What an approval is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Purpose {
    /// The statement waits for it.
    Waits,
    /// The statement is in a change that was approved before.
    Approved {
        /// The change's request.
        change: ApprovalId,
        /// Which of its statements this is.
        place: u32,
        /// How many of the statements after that one are in the same query string. All of them are used up at once.
        places_after: u32,
    },
    /// Nobody waits: these statements run once it is there.
    Ahead(Box<Ahead>),
}

/// What an approver is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApprovalAsk {
    /// The statement's number, which news of the request name: what is said of an older one concerns no other.
    pub number: u64,
    /// Makes asking twice one request.
    pub statement_id: String,
    /// Everything that the grant is bound to (C4).
    pub binding: Binding,
    /// The SQL that would be forwarded, with its masks. A row estimate is made of this, never of the client's SQL (E3). Empty for
    /// a change that runs later.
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
    /// What approvers read: all of it.
    pub shown: Shown,
    /// Under which epoch it is asked.
    pub epoch: Epoch,
    /// What for.
    pub purpose: Purpose,
}

/// What the shell has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Find a connection for the session; give it with [`crate::session::Session::attach`].
    Acquire,
    /// The session does not wait for a connection any more.
    StopAcquiring,
    /// Make the journal durable up to this number, then tell [`crate::session::Session::on_durable`].
    Sync(u64),
    /// Ask for an approval; answer with [`crate::session::Session::on_approval`].
    RequestApproval(Box<ApprovalAsk>),
    /// Use the grant; answer with [`crate::session::Session::on_approval`].
    UseGrant {
        /// The statement's number.
        number: u64,
        /// The request.
        id: ApprovalId,
        /// What is about to run.
        digest: BindingDigest,
        /// Under which epoch it was asked for.
        epoch: Epoch,
    },
    /// Nobody waits for this approval any more.
    CancelApproval {
        /// The request; `None`: whatever was asked for this session and not answered yet.
        id: Option<ApprovalId>,
        /// Why, for the record.
        reason: &'static str,
    },
    /// Ask the planner how many rows it expects; answer with [`crate::session::Session::on_estimate`].
    Estimate {
        /// The session's schemas in the order of look-up.
        search_path: Vec<String>,
        /// The statement: exactly one.
        text: String,
        /// How many parameters it has; their values are not known.
        parameters: u32,
    },
    /// Ask the server to cancel what it runs; tell [`crate::session::Session::on_cancel_sent`] when that is over, whether
    /// it worked or not.
    CancelUpstream,
    /// Stop another session of the same principal; where there is none, tell [`crate::session::Session::on_nobody_stopped`].
    Stop(Stop),
    /// Read the database's catalog and classify again; answer with [`crate::session::Session::on_database_fresh`], or with
    /// [`crate::session::Session::on_database_unread`] where that failed.
    RefreshDatabase,
    /// The session is about to change what statements of others were decided on: until [`Effect::Redefined`], or to its end,
    /// their gates say so.
    Redefining,
    /// It has, or has not after all.
    Redefined,
    /// The session's next statement waits for its turn: tell [`crate::session::Session::on_wake`] at this time.
    Wake {
        /// When.
        at: Timestamp,
        /// Whether it will be refused then.
        refused: bool,
    },
    /// Send what is buffered, then end both connections.
    End(EndReason),
}

/// Why a session ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EndReason {
    /// The client said goodbye.
    Terminated,
    /// The client's connection ended without goodbye.
    ClientGone,
    /// The database's connection ended.
    UpstreamGone,
    /// Someone broke the protocol.
    Protocol,
    /// The principal was disabled, the database removed, or the approval of what ran taken back.
    Revoked,
    /// An operator ended it.
    Killed,
    /// The edge is drained or shuts down.
    Drained,
    /// The session's names could not be read, or its record not written.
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
            Self::Drained => "drained",
            Self::Unavailable => "unavailable",
        }
    }
}

/// How an approval went on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ApprovalNews {
    /// It waits for votes, from now on under this id.
    Pending {
        /// The request.
        id: ApprovalId,
        /// How long from now.
        expires: DurationMs,
    },
    /// Nobody decided at once: who keeps others waiting waits no longer.
    NotAtOnce,
    /// There are enough votes: the grant may be used.
    Granted,
    /// The grant was used for exactly this statement: it goes on.
    Used,
    /// It ended without a grant, or the grant does not cover the statement.
    Ended(String),
}

/// What a step of the session produced. Statement bytes enter only with a [`Permit`].
#[derive(Debug, Default)]
pub struct Outbox {
    /// Bytes for the client.
    pub to_client: BytesMut,
    to_upstream: BytesMut,
    /// Values in which something was hidden as they passed.
    pub values_screened: u64,
    /// Things to do, in order, before `to_upstream` is written.
    pub effects: Vec<Effect>,
}

impl Outbox {
    /// Bytes for the server; the shell writes and clears them.
    pub fn to_upstream(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// E1: the only way for a statement's bytes to the server.
    #[allow(clippy::needless_pass_by_value)] // the permit is consumed
    pub(crate) fn statement(&mut self, _permit: Permit) -> &mut BytesMut {
        &mut self.to_upstream
    }

    /// For what is no statement: Sync, Flush, Close, Describe, our own probes and refusals.
    pub(crate) fn control(&mut self) -> &mut BytesMut {
        &mut self.to_upstream
    }
}
