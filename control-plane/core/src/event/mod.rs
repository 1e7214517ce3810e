//! The events of the log.
//!
//! The names and fields here are the log format. Existing ones never change (C1). A new field needs
//! `serde(default)`, and every addition must be declared in [`Event::level`].

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use writ_model::config::{ColumnClassification, Database, Environment, PolicyFile, TokenKey};
use writ_model::ids::IdError;
use writ_model::login::LoginOptions;
use writ_model::{
    ApprovalId, BindingDigest, ColumnRef, DatabaseName, EdgeId, EnvironmentName, Epoch, EventSeq,
    GroupName, Principal, PrincipalId, SessionId, Timestamp,
};

use crate::approvals::approval::{ApprovalRequest, Vote};
use crate::approvals::waiters::WaitingSession;
use crate::identity::invitation::IssuedToken;
use crate::identity::password::{Salt, SealedKeys};
use crate::identity::review::ReviewedAccount;

/// The highest log level (format version) that this version supports. A log starts at level 0.
///
/// Each release that adds an event kind or a field needs a new level. Otherwise earlier versions
/// would silently ignore the addition and compute a different state.
pub const LEVEL: u32 = 5;

/// The actor that caused an event: a principal, `node:NAME` or `system`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "by", content = "id")]
pub enum ActorName {
    /// A person, a service or an agent.
    Principal(PrincipalId),
    /// A node that is enrolled or enrolling.
    Node(EdgeId),
    /// The control plane itself.
    System,
}

impl fmt::Display for ActorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Principal(id) => id.fmt(f),
            Self::Node(id) => write!(f, "node:{id}"),
            Self::System => f.write_str("system"),
        }
    }
}

impl FromStr for ActorName {
    type Err = IdError;
    /// Parses the `Display` format of [`ActorName`].
    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.strip_prefix("node:") {
            Some(name) => name.parse().map(Self::Node),
            None if text == "system" => Ok(Self::System),
            None => text.parse().map(Self::Principal),
        }
    }
}

/// The kind of an enrolled node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// A proxy in front of databases.
    Edge,
    /// A lake.
    Lake,
}

impl NodeKind {
    /// Returns the name used in certificates and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Lake => "lake",
        }
    }
}

/// A fact recorded in the control plane's log.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
#[expect(clippy::large_enum_variant, reason = "values are few and short-lived")]
pub enum Event {
    /// The first event of every log.
    ClusterBootstrapped {
        cluster: String,
    },
    PrincipalAdded {
        principal: Principal,
    },
    PrincipalDisabled {
        id: PrincipalId,
    },
    PrincipalEnabled {
        id: PrincipalId,
    },
    PrincipalGroupsSet {
        id: PrincipalId,
        groups: BTreeSet<GroupName>,
    },
    /// All of a principal's tokens were revoked. It can still obtain new ones.
    TokensEnded {
        id: PrincipalId,
    },
    /// A service got a password, in addition to any that it already has.
    PasswordSet {
        id: PrincipalId,
        number: u32,
        salt: Salt,
        keys: SealedKeys,
        /// The environments in which the password is valid. `None`, in logs from before passwords
        /// had environments, means all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        environments: Option<BTreeSet<EnvironmentName>>,
    },
    PasswordRemoved {
        id: PrincipalId,
        number: u32,
    },
    GroupAdded {
        name: GroupName,
    },
    EnvironmentSet {
        environment: Environment,
    },
    /// An administrator proposed new login methods. A second administrator's confirmation is logged
    /// as `EnvironmentSet`.
    LoginsProposed {
        environment: EnvironmentName,
        logins: LoginOptions,
        expires_at: Timestamp,
    },
    DatabaseSet {
        database: Database,
    },
    DatabaseRemoved {
        name: DatabaseName,
    },
    ClassificationDetected {
        database: DatabaseName,
        columns: Vec<ColumnClassification>,
        /// True if `columns` continues the previous event's list. A large database needs several
        /// events.
        #[serde(default, skip_serializing_if = "is_first")]
        continued: bool,
    },
    ClassificationOverridden {
        database: DatabaseName,
        classification: ColumnClassification,
    },
    /// A column's override was removed.
    ClassificationReset {
        database: DatabaseName,
        column: ColumnRef,
    },
    PoliciesApplied {
        files: Vec<PolicyFile>,
    },
    TokenKeyAdded {
        key: TokenKey,
    },
    /// Only the SHA-256 of the token is kept.
    JoinTokenIssued {
        hash: EventHash,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        expires_at: Timestamp,
        /// The node that the token may re-enrol with a different key. The token is valid for no
        /// other node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<EdgeId>,
    },
    JoinTokenUsed {
        hash: EventHash,
    },
    NodeEnrolled {
        name: EdgeId,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        host_names: Vec<String>,
        certificate_expires_at: Timestamp,
        /// The SHA-256 of the public key that the name is bound to. `None` in logs from before
        /// names were bound to keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<EventHash>,
    },
    NodeRenewed {
        name: EdgeId,
        certificate_expires_at: Timestamp,
        /// The new key, if it changed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<EventHash>,
    },
    NodeRemoved {
        name: EdgeId,
    },
    /// A node holds an epoch that the log lacks, because the log was restored from an older backup.
    /// The next epoch must be higher than `held`, or the node would ignore all updates until the
    /// log caught up (E5).
    EpochPassed {
        held: Epoch,
        /// The last event that the node's configuration reflects, or 0 if unknown. `None` in logs
        /// from before this was recorded.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        event: Option<EventSeq>,
    },
    /// The log was restored from an older backup, and later events are lost.
    LogRestored {},
    /// Another node of the control plane may join. Only the SHA-256 of its token is kept.
    ControlNodeInvited {
        hash: EventHash,
        expires_at: Timestamp,
    },
    ControlNodeJoined {
        hash: EventHash,
        id: u64,
        address: String,
    },
    /// A control plane node was removed. Its id is never reused.
    ControlNodeRemoved {
        id: u64,
    },
    /// The lake's records under a node's name differ from the node's own: there were two writers,
    /// or one side was rolled back.
    ///
    /// If the actor is the system, `name` is the control plane's own source name, and this log was
    /// replaced by another copy.
    RecordsDiverged {
        name: EdgeId,
        reason: String,
    },
    ApprovalRequested {
        id: ApprovalId,
        edge: EdgeId,
        request: Box<ApprovalRequest>,
        involved: Vec<PrincipalId>,
        expires_at: Timestamp,
    },
    /// Another session joined the request.
    ApprovalJoined {
        id: ApprovalId,
        session: Box<WaitingSession>,
    },
    /// One session left the request, which stays open.
    ApprovalLeft {
        id: ApprovalId,
        edge: EdgeId,
        key: String,
        reason: String,
    },
    /// The pending sessions from index `first_seat` onwards, which a voter had not seen, moved to
    /// request `to`.
    ApprovalMoved {
        id: ApprovalId,
        to: ApprovalId,
        first_seat: u32,
    },
    ApprovalVoted {
        id: ApprovalId,
        vote: Vote,
    },
    ApprovalGranted {
        id: ApprovalId,
        usable_until: Timestamp,
    },
    ApprovalDenied {
        id: ApprovalId,
        reason: String,
    },
    ApprovalExpired {
        id: ApprovalId,
    },
    ApprovalCancelled {
        id: ApprovalId,
        reason: String,
    },
    ApprovalUsed {
        id: ApprovalId,
        binding_digest: BindingDigest,
        /// The idempotency key of the session that used its grant. Empty means the request's only
        /// session.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        key: String,
        /// True if the edge will report when the statement finishes. Older edges do not.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        end_is_told: bool,
    },
    /// The acting edge reported that a session's approved statement has finished.
    ApprovalFinished {
        id: ApprovalId,
        key: String,
    },
    ApprovalRevoked {
        id: ApprovalId,
        reason: String,
    },
    EdgeDrained {
        name: EdgeId,
        deadline: Timestamp,
        reason: String,
    },
    EdgeResumed {
        name: EdgeId,
    },
    SessionKilled {
        session: SessionId,
        edge: EdgeId,
        principal: PrincipalId,
        database: DatabaseName,
        reason: String,
    },
    /// A user was invited. Only the invitation's SHA-256 is kept. `confirmed` is true if it needs
    /// no second administrator.
    InvitationIssued {
        hash: EventHash,
        principal: PrincipalId,
        expires_at: Timestamp,
        confirmed: bool,
    },
    InvitationConfirmed {
        hash: EventHash,
    },
    /// The invitation can no longer be used.
    InvitationWithdrawn {
        hash: EventHash,
    },
    /// The invited user redeemed the invitation, and can now log in with `key`.
    InvitationUsed {
        hash: EventHash,
        key: TokenKey,
        expires_at: Timestamp,
        /// True if the invitation counted as confirmed when it was used. `None`, in older logs,
        /// means that the value at issue applies.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirmed: Option<bool>,
    },
    /// A token was issued for a service or an agent at another principal's request.
    TokenIssued {
        token: IssuedToken,
    },
    /// A single token was revoked before its expiry.
    TokenRevoked {
        id: String,
        expires_at: Timestamp,
    },
    /// An administrator reviewed and signed off the access of these accounts.
    AccessReviewed {
        accounts: Vec<ReviewedAccount>,
    },
    /// A command was refused for lack of permission.
    CommandRefused {
        command: String,
        reason: String,
        /// The number of further refusals of the same principal that were not logged, to prevent
        /// flooding.
        #[serde(default, skip_serializing_if = "is_none")]
        unnamed: u64,
    },
    /// Later events may use features of this log level. Older versions stop here and report which
    /// version is needed.
    LevelRaised {
        level: u32,
        /// The version that wrote this event.
        needs: String,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes references
fn is_none(count: &u64) -> bool {
    *count == 0
}

/// Returns true if `continued` is omitted, so that a single-event report serializes as it did
/// before reports could be split.
#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes references
fn is_first(continued: &bool) -> bool {
    !continued
}

impl Event {
    /// Returns true if the event changes the edge configuration, and so starts a new epoch (E5).
    #[must_use]
    pub fn changes_configuration(&self) -> bool {
        match self {
            Self::PrincipalAdded { .. }
            | Self::PrincipalDisabled { .. }
            | Self::PrincipalEnabled { .. }
            | Self::PrincipalGroupsSet { .. }
            | Self::TokensEnded { .. }
            | Self::PasswordSet { .. }
            | Self::PasswordRemoved { .. }
            | Self::GroupAdded { .. }
            | Self::EnvironmentSet { .. }
            | Self::DatabaseSet { .. }
            | Self::DatabaseRemoved { .. }
            | Self::ClassificationDetected { .. }
            | Self::ClassificationOverridden { .. }
            | Self::ClassificationReset { .. }
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::TokenRevoked { .. }
            | Self::EpochPassed { .. } => true,
            Self::ClusterBootstrapped { .. }
            | Self::LoginsProposed { .. }
            | Self::JoinTokenIssued { .. }
            | Self::JoinTokenUsed { .. }
            | Self::NodeEnrolled { .. }
            | Self::NodeRenewed { .. }
            | Self::NodeRemoved { .. }
            | Self::RecordsDiverged { .. }
            | Self::ApprovalRequested { .. }
            | Self::ApprovalJoined { .. }
            | Self::ApprovalLeft { .. }
            | Self::ApprovalMoved { .. }
            | Self::ApprovalVoted { .. }
            | Self::ApprovalGranted { .. }
            | Self::ApprovalDenied { .. }
            | Self::ApprovalExpired { .. }
            | Self::ApprovalCancelled { .. }
            | Self::ApprovalUsed { .. }
            | Self::ApprovalFinished { .. }
            | Self::ApprovalRevoked { .. }
            | Self::EdgeDrained { .. }
            | Self::EdgeResumed { .. }
            | Self::SessionKilled { .. }
            | Self::InvitationIssued { .. }
            | Self::InvitationConfirmed { .. }
            | Self::InvitationWithdrawn { .. }
            | Self::InvitationUsed { .. }
            | Self::TokenIssued { .. }
            | Self::LogRestored {}
            | Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. }
            | Self::AccessReviewed { .. }
            | Self::CommandRefused { .. }
            | Self::LevelRaised { .. } => false,
        }
    }

    /// Returns the lowest log level at which this event may be written.
    ///
    /// An event kind added after a release needs the next level. So does a new field, whenever it
    /// is present. The match is exhaustive, so that a new kind must be assigned a level.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            Self::ClusterBootstrapped { .. }
            | Self::PrincipalAdded { .. }
            | Self::PrincipalDisabled { .. }
            | Self::PrincipalEnabled { .. }
            | Self::PrincipalGroupsSet { .. }
            | Self::TokensEnded { .. }
            | Self::PasswordSet { .. }
            | Self::PasswordRemoved { .. }
            | Self::GroupAdded { .. }
            | Self::EnvironmentSet { .. }
            | Self::LoginsProposed { .. }
            | Self::DatabaseRemoved { .. }
            | Self::ClassificationDetected { .. }
            | Self::ClassificationOverridden { .. }
            | Self::ClassificationReset { .. }
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::JoinTokenIssued { .. }
            | Self::JoinTokenUsed { .. }
            | Self::NodeEnrolled { .. }
            | Self::NodeRenewed { .. }
            | Self::NodeRemoved { .. }
            | Self::RecordsDiverged { .. }
            | Self::ApprovalLeft { .. }
            | Self::ApprovalMoved { .. }
            | Self::ApprovalVoted { .. }
            | Self::ApprovalGranted { .. }
            | Self::ApprovalDenied { .. }
            | Self::ApprovalExpired { .. }
            | Self::ApprovalCancelled { .. }
            | Self::ApprovalRevoked { .. }
            | Self::EdgeDrained { .. }
            | Self::EdgeResumed { .. }
            | Self::SessionKilled { .. }
            | Self::InvitationIssued { .. }
            | Self::InvitationConfirmed { .. }
            | Self::InvitationUsed { .. }
            | Self::TokenIssued { .. }
            | Self::LevelRaised { .. } => 0,
            // The restricted role, and several statements of a change in one query string.
            Self::DatabaseSet { database } => 5 * u32::from(database.restricted.is_some()),
            Self::ApprovalJoined { session, .. } if session.places_after > 0 => 5,
            // Pre-approved changes.
            Self::ApprovalRequested { request, .. } => u32::from(request.ahead.is_some()),
            Self::ApprovalJoined { session, .. } => u32::from(session.place.is_some()),
            Self::TokenRevoked { .. } => 1,
            // Tracking of statements that still run under an approval.
            Self::ApprovalUsed { end_is_told, .. } => 2 * u32::from(*end_is_told),
            Self::ApprovalFinished { .. } => 2,
            // Restore from an older backup.
            Self::EpochPassed { event, .. } => 3 * u32::from(event.is_some()),
            Self::LogRestored {} | Self::InvitationWithdrawn { .. } => 3,
            // More than one node.
            Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. } => 3,
            // Audit evidence.
            Self::AccessReviewed { .. } | Self::CommandRefused { .. } => 4,
        }
    }

    /// Returns the id of the approval that the event concerns, if any.
    #[must_use]
    pub fn approval(&self) -> Option<&ApprovalId> {
        match self {
            Self::ApprovalRequested { id, .. }
            | Self::ApprovalJoined { id, .. }
            | Self::ApprovalLeft { id, .. }
            | Self::ApprovalMoved { id, .. }
            | Self::ApprovalVoted { id, .. }
            | Self::ApprovalGranted { id, .. }
            | Self::ApprovalDenied { id, .. }
            | Self::ApprovalExpired { id }
            | Self::ApprovalCancelled { id, .. }
            | Self::ApprovalUsed { id, .. }
            | Self::ApprovalFinished { id, .. }
            | Self::ApprovalRevoked { id, .. } => Some(id),
            _ => None,
        }
    }

    /// Returns the event's stable type name, as written in the log.
    #[must_use]
    pub fn kind(&self) -> String {
        serde_json::to_value(self)
            .ok()
            .and_then(|v| v.get("type").and_then(|t| t.as_str().map(str::to_owned)))
            .unwrap_or_default()
    }
}

/// A SHA-256; hexadecimal in the log.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EventHash(pub [u8; 32]);

impl EventHash {
    /// The SHA-256 of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }
}

impl fmt::Debug for EventHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", hex::encode(self.0))
    }
}

impl From<EventHash> for String {
    fn from(hash: EventHash) -> Self {
        hex::encode(hash.0)
    }
}

impl TryFrom<String> for EventHash {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let mut bytes = [0; 32];
        hex::decode_to_slice(&text, &mut bytes).map_err(|e| format!("not a SHA-256: {e}"))?;
        Ok(Self(bytes))
    }
}
