//! The kinds of audit records and their fields.

use std::fmt;

use writ_model::{
    ApprovalId, DatabaseName, DelegationId, EnvironmentName, Epoch, PrincipalId, RuleId, SessionId,
    StatementId, StatementKind, Tag, Timestamp,
};

use crate::bypass_detection::{ServerRoles, ServerSessions};
use crate::disclosure::Disclosure;
use crate::facts::{DecisionInputs, RecordedFacts};
use crate::lineage::FlowRecord;

/// The version of the canonical encoding, which is the first byte of every record.
pub const RECORD_VERSION: u8 = 1;

/// One audit entry of one source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The writer: an edge's id, or `control-plane:NODE`.
    pub source: String,
    /// The sequence number. It starts at 1 for each source and has no gaps (L1).
    pub seq: u64,
    /// The time at which the source wrote the record.
    pub at: Timestamp,
    /// The record's content.
    pub body: RecordBody,
}

/// The content of a record.
// Records are decoded one at a time and destructured immediately, so boxing would only add an
// allocation.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordBody {
    /// The source's process started. This is the first record of every run.
    SourceStarted(SourceStarted),
    /// Records were lost before they could be shipped.
    Gap(RecordGap),
    /// A client authenticated and its session started.
    SessionOpened(SessionOpened),
    /// A session ended.
    SessionClosed(SessionClosed),
    /// A client was rejected before it had a session.
    ConnectionRefused(ConnectionRefused),
    /// A statement was decided. Written before the statement takes effect. A refused statement also
    /// has an intent, with [`StatementEffect::Withheld`].
    Intent(Intent),
    /// The result of a statement. Every intent has at most one outcome. For a withheld statement,
    /// the outcome has the SQLSTATE that the client received.
    Outcome(Outcome),
    /// An event of the control plane's log.
    ControlEvent(ControlEvent),
    /// A principal queried the lake.
    Question(LakeQuery),
    /// The retention rule that applies from now on.
    Retention(RetentionRule),
    /// The statement facts behind decisions. Intents refer to them by digest.
    Facts(RecordedFacts),
    /// A database server's session count, and the number of connections that an edge opened to it.
    ServerSessions(ServerSessions),
    /// The roles that could log in to a database server.
    ServerRoles(ServerRoles),
    /// Sensitive values that a client received unmasked.
    Disclosure(Disclosure),
    /// A statement moves sensitive data from one place to another.
    Flow(FlowRecord),
}

impl RecordBody {
    /// Returns the name of this record kind in the lake.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::SourceStarted(_) => "source_started",
            Self::Gap(_) => "gap",
            Self::SessionOpened(_) => "session_opened",
            Self::SessionClosed(_) => "session_closed",
            Self::ConnectionRefused(_) => "connection_refused",
            Self::Intent(_) => "intent",
            Self::Outcome(_) => "outcome",
            Self::ControlEvent(_) => "control_event",
            Self::Question(_) => "question",
            Self::Retention(_) => "retention",
            Self::Facts(_) => "facts",
            Self::ServerSessions(_) => "server_sessions",
            Self::ServerRoles(_) => "server_roles",
            Self::Disclosure(_) => "disclosure",
            Self::Flow(_) => "flow",
        }
    }

    /// Returns the environment that the record refers to, if it names one.
    #[must_use]
    pub fn environment(&self) -> Option<&str> {
        match self {
            Self::SourceStarted(body) => Some(body.environment.as_str()).filter(|e| !e.is_empty()),
            Self::SessionOpened(body) => Some(body.session.environment.as_str()),
            Self::Intent(body) => Some(body.session.environment.as_str()),
            Self::Disclosure(body) => Some(body.session.environment.as_str()),
            Self::Flow(body) => Some(body.session.environment.as_str()),
            Self::ServerSessions(body) => Some(body.database.environment.as_str()),
            Self::ServerRoles(body) => Some(body.target.environment.as_str()),
            Self::Gap(_)
            | Self::SessionClosed(_)
            | Self::ConnectionRefused(_)
            | Self::Outcome(_)
            | Self::ControlEvent(_)
            | Self::Question(_)
            | Self::Retention(_)
            | Self::Facts(_) => None,
        }
    }
}

/// SQL in the form that policy allows to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TextValue {
    /// The plaintext.
    Clear(String),
    /// Not recorded.
    Redacted,
    /// Encrypted with a key that the lake does not have.
    Sealed(Vec<u8>),
    /// Too large to record, so only its SHA-256 and length are kept.
    Digest {
        /// The SHA-256 of the SQL.
        sha256: [u8; 32],
        /// The length of the SQL, in bytes.
        length: u64,
    },
}

/// One value of a Bind message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BindValue {
    /// NULL.
    Null,
    /// A value in text format.
    Text(String),
    /// A value in binary format, or a text value that is not valid UTF-8.
    Binary(Vec<u8>),
}

/// The values of a Bind message, in the form that policy allows to be recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BindValues {
    /// No values, as in a simple query.
    None,
    /// The plaintext values.
    Clear(Vec<BindValue>),
    /// Only the number of values is kept.
    Redacted(u32),
    /// Encrypted with a key that the lake does not have.
    Sealed(Vec<u8>),
}

/// The kind of a policy decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DecisionKind {
    /// Allowed unchanged.
    Allow,
    /// Allowed with masked columns.
    Mask,
    /// Held for an approval.
    Hold,
    /// Refused.
    Deny,
}

/// The effect of a decision: the statement was either sent to the database or withheld.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StatementEffect {
    /// The statement was sent, after this record was written (E6).
    Forwarded,
    /// The statement was not sent, because it was denied or not approved.
    Withheld,
    /// The edge ran the held statement on a connection of its own, and rolled it back.
    DryRun,
}

/// The protocol message that carried a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtocolKind {
    /// A Query message.
    Simple,
    /// A Parse message (decided again at Bind or Execute where needed).
    Parse,
    /// An Execute message with its Bind.
    Execute,
    /// A FunctionCall message.
    FunctionCall,
}

macro_rules! names {
    ($name:ident { $($variant:ident = $text:literal),* $(,)? }) => {
        impl $name {
            /// Returns the name used in the lake.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $( Self::$variant => $text ),* }
            }
        }
    };
}
names!(DecisionKind { Allow = "allow", Mask = "mask", Hold = "hold", Deny = "deny" });
names!(StatementEffect { Forwarded = "forwarded", Withheld = "withheld", DryRun = "dry_run" });
names!(ProtocolKind {
    Simple = "simple", Parse = "parse", Execute = "execute", FunctionCall = "function_call",
});

/// One column that a statement uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnUse {
    /// The column's exact name.
    pub name: String,
    /// The column's classification, if it has one.
    pub tag: Option<Tag>,
    /// True if the column was masked for this principal.
    pub masked: bool,
}

/// One relation that a statement uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelationUse {
    /// The schema's exact name.
    pub schema: String,
    /// The relation's exact name.
    pub relation: String,
    /// The columns used.
    pub columns: Vec<ColumnUse>,
}

/// A part of a statement that analysis could not resolve (E2).
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OpaquePart {
    /// The reason, as returned by `OpaqueReason::as_str`.
    pub reason: String,
    /// Details about the unresolved part.
    pub detail: String,
}

/// A session's principal and client. Constant until the session's role or application name changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionProfile {
    /// The session.
    pub session: SessionId,
    /// The principal that connected.
    pub principal: PrincipalId,
    /// The principals that it acts for, nearest first.
    pub on_behalf_of: Vec<PrincipalId>,
    /// The client's `address:port`.
    pub client_address: String,
    /// The client's `application_name`, or empty if it sent none.
    pub application_name: String,
    /// The database, as the client named it.
    pub database: DatabaseName,
    /// The database's environment.
    pub environment: EnvironmentName,
    /// `current_user` at the server.
    pub database_role: String,
    /// The delegation under which an agent acts.
    pub delegation: Option<RecordedDelegation>,
}

/// The delegation of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordedDelegation {
    /// The delegation's id.
    pub id: DelegationId,
    /// The purpose that the person stated.
    pub purpose: String,
    /// The session's channel: `native`, `query` or `propose_change`.
    pub channel: String,
}

/// A statement and its decision. Constant for one cached decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StatementProfile {
    /// The SQL.
    pub text: TextValue,
    /// The kinds of all statements in the SQL.
    pub kinds: Vec<StatementKind>,
    /// Relations read.
    pub reads: Vec<RelationUse>,
    /// Relations written.
    pub writes: Vec<RelationUse>,
    /// Functions called, `schema.name`.
    pub functions: Vec<String>,
    /// The parts that analysis could not resolve.
    pub opaque: Vec<OpaquePart>,
    /// The decision.
    pub decision: DecisionKind,
    /// The rules that determined the decision.
    pub rules: Vec<RuleId>,
    /// The human-readable reason. Empty for a plain allow.
    pub reason: String,
    /// The epoch under which the statement was decided (E5).
    pub epoch: Epoch,
    /// Masked columns, `schema.relation.column`.
    pub masked_columns: Vec<String>,
    /// True if the SQL was rewritten to apply masks before it was sent.
    pub rewritten: bool,
}

/// The record of a statement's decision, written before the statement takes effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    /// The statement's id, unique across the fleet.
    pub statement: StatementId,
    /// The principal and client.
    pub session: SessionProfile,
    /// The statement and its decision.
    pub profile: StatementProfile,
    /// The protocol message that carried the statement.
    pub protocol: ProtocolKind,
    /// The effect: forwarded to the database, or withheld.
    pub effect: StatementEffect,
    /// The approval that was requested or used.
    pub approval: Option<ApprovalId>,
    /// The Bind message's values.
    pub binds: BindValues,
    /// The decision's inputs. `None` if policy was not evaluated.
    pub inputs: Option<DecisionInputs>,
}

/// The result of a statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The statement.
    pub statement: StatementId,
    /// The error's SQLSTATE, or `None` on success.
    pub sqlstate: Option<String>,
    /// Rows sent to the client or affected.
    pub rows: u64,
    /// Bytes sent to the client for the statement.
    pub bytes_out: u64,
    /// From the decision to the last byte, in microseconds.
    pub duration_us: u64,
    /// True if the client cancelled the statement or disconnected.
    pub cancelled: bool,
    /// The server's command tag, such as `DELETE 3`, or empty if there was none.
    pub command_tag: String,
    /// The rows that the server counted in each table, as a JSON object. Empty if the statement was not measured.
    pub rows_changed: String,
}

/// The record of a session's start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionOpened {
    /// The principal and client.
    pub session: SessionProfile,
    /// The authentication method: `token`, `scram`, `certificate` or `oauth`.
    pub authentication: String,
    /// True if the client's connection is encrypted.
    pub tls: bool,
    /// The epoch when the session started.
    pub epoch: Epoch,
    /// The controls on a user's session. `None` for other principals.
    pub controls: Option<SessionControls>,
}

/// The facts about a session that auditors test for AC-8, AC-12 and IA-2.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionControls {
    /// The idle timeout in seconds, or 0 for none.
    pub idle_timeout_seconds: u64,
    /// The longest duration in seconds, or 0 for none.
    pub max_session_seconds: u64,
    /// True if the client was sent a notice at login.
    pub notice_sent: bool,
    /// The `amr` values of the login at the identity provider (RFC 8176).
    pub login_methods: Vec<String>,
}

/// The record of a session's end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionClosed {
    /// The session.
    pub session: SessionId,
    /// The reason, such as `terminated`, `client_gone`, `upstream_gone`, `drained` or `revoked`.
    pub reason: String,
    /// The number of statements decided in the session.
    pub statements: u64,
    /// The session's duration, in microseconds.
    pub duration_us: u64,
}

/// The record of a rejected connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionRefused {
    /// The client's `address:port`.
    pub client_address: String,
    /// The user name that the client claimed. It is not authenticated.
    pub user: String,
    /// The database that the client requested.
    pub database: String,
    /// The SQLSTATE that the client received.
    pub sqlstate: String,
    /// The reason for the rejection.
    pub reason: String,
}

/// The record of a source's process start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceStarted {
    /// The version of `writ`.
    pub version: String,
    /// The source's environment. Empty for the control plane.
    pub environment: String,
    /// True if the previous run shut down cleanly.
    pub was_clean_shutdown: bool,
}

/// A range of records that were lost before they could be shipped. Numbering resumes at this
/// record's own `seq`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordGap {
    /// The sequence number of the first lost record, or 0 if the lost records were never numbered.
    pub first: u64,
    /// The sequence number of the last lost record. For unnumbered records, this is their count, or
    /// 0 if the count is unknown.
    pub last: u64,
    /// The reason that the records were lost.
    pub reason: String,
}

impl RecordGap {
    /// Creates a gap of `count` records that were never numbered. A count of 0 means unknown.
    #[must_use]
    pub fn unnumbered(count: u64, reason: String) -> Self {
        Self { first: 0, last: count, reason }
    }
}

impl fmt::Display for RecordGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, reason } = self;
        match (first, last) {
            (0, 0) => write!(f, "records were lost: {reason}"),
            (0, 1) => write!(f, "1 record was lost: {reason}"),
            (0, count) => write!(f, "{count} records were lost: {reason}"),
            _ => write!(f, "records {first} to {last} were lost: {reason}"),
        }
    }
}

/// The record of a query against the lake. The lake writes it before it returns the result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LakeQuery {
    /// The principal that ran the query.
    pub principal: PrincipalId,
    /// The principals that it acts for, nearest first.
    pub on_behalf_of: Vec<PrincipalId>,
    /// The client's address.
    pub client_address: String,
    /// The client's `application_name`.
    pub application_name: String,
    /// The SQL.
    pub text: TextValue,
    /// The query's parameter values.
    pub binds: BindValues,
}

/// A lake's retention settings. The lake records them at every start, so even a briefly lifted
/// legal hold is visible.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetentionRule {
    /// The number of days after which the lake removes a record, or `None` to keep records
    /// indefinitely.
    pub days: Option<u32>,
    /// The reason for a legal hold. No records are removed while it is set.
    pub legal_hold: Option<String>,
}

impl fmt::Display for RetentionRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.days {
            Some(days) => write!(f, "records stay for {days} days")?,
            None => f.write_str("records stay for ever")?,
        }
        match &self.legal_hold {
            Some(reason) => write!(f, "; under legal hold nothing goes: {reason}"),
            None => Ok(()),
        }
    }
}

/// An event of the control plane's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControlEvent {
    /// The event's sequence number in that log.
    pub event_seq: u64,
    /// The event's kind, such as `approval_requested`.
    pub kind: String,
    /// The actor that caused the event.
    pub actor: String,
    /// The event's content as JSON.
    pub payload: String,
    /// The event's hash in that log's chain.
    pub hash: [u8; 32],
}

impl ControlEvent {
    /// Returns the reason why records may be missing, if the event removed or replaced an edge that may still have had some (L1).
    #[must_use]
    pub fn gap_reason(&self) -> Option<String> {
        if !matches!(self.kind.as_str(), "node_removed" | "node_enrolled") {
            return None;
        }
        let payload: serde_json::Value = serde_json::from_str(&self.payload).ok()?;
        Some(payload.get("gap")?.as_str()?.to_owned())
    }
}
