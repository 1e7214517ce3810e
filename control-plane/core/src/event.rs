//! Facts. Names and fields here are the log's format: a new field has a `serde(default)`, what there is never changes (C1), and what is
//! new says so in [`Event::level`].

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use writ_model::config::{ColumnClassification, Database, Environment, PolicyFile, TokenKey};
use writ_model::ids::IdError;
use writ_model::login::Logins;
use writ_model::{
    ApprovalId, BindingDigest, ColumnRef, DatabaseName, EdgeId, EnvironmentName, Epoch, EventSeq,
    GroupName, Principal, PrincipalId, SessionId, Timestamp,
};

use crate::approvals::approval::{ApprovalRequest, Vote};
use crate::approvals::seats::WaitingSession;
use crate::identity::invitation::IssuedToken;
use crate::identity::password::{Salt, SealedKeys};
use crate::identity::review::ReviewedAccount;

/// The newest form of the log that this version knows. A log begins at 0. Each release that writes anything new (a kind of event, or a
/// field in one) has a level of its own: versions before it would leave that out without a word, and go on with another state.
pub const LEVEL: u32 = 5;

/// Who caused an event: a principal, `edge:NAME`, `lake:NAME` or `system`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "by", content = "id")]
pub enum ActorName {
    /// A person, a service or an agent.
    Principal(PrincipalId),
    /// An enrolled node, or one that enrols.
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
    /// Reads what [`ActorName`] displays.
    fn from_str(text: &str) -> Result<Self, IdError> {
        match text.strip_prefix("node:") {
            Some(name) => name.parse().map(Self::Node),
            None if text == "system" => Ok(Self::System),
            None => text.parse().map(Self::Principal),
        }
    }
}

/// What sort of node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    /// A proxy in front of databases.
    Edge,
    /// A lake.
    Lake,
}

impl NodeKind {
    /// The word in certificates and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Edge => "edge",
            Self::Lake => "lake",
        }
    }
}

/// A fact.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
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
    /// Every token that it has is over, and it gets new ones as ever.
    TokensEnded {
        id: PrincipalId,
    },
    /// Another password of a service, beside the one that it may have.
    PasswordSet {
        id: PrincipalId,
        number: u32,
        salt: Salt,
        keys: SealedKeys,
        /// Where it opens databases; none in logs from before passwords had environments: everywhere.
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
    /// The environment opens in these ways once another administrator stands for it, which is an `EnvironmentSet`.
    LoginsProposed {
        environment: EnvironmentName,
        logins: Logins,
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
        /// They are in addition to those of the event before it: a large database has more than one event can hold.
        #[serde(default, skip_serializing_if = "is_first")]
        continued: bool,
    },
    ClassificationOverridden {
        database: DatabaseName,
        classification: ColumnClassification,
    },
    /// What a person said of the column counts no more.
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
        /// The one node that it is for, which may come with another key.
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
        /// The SHA-256 of the public key that the name is bound to; none in logs from before names had keys.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<EventHash>,
    },
    NodeRenewed {
        name: EdgeId,
        certificate_expires_at: Timestamp,
        /// Where it is another one than before.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<EventHash>,
    },
    NodeRemoved {
        name: EdgeId,
    },
    /// A node holds this epoch, which the log does not have: it was restored from an older copy. The next epoch is behind it, or
    /// the node would obey nothing until as many were made (E5).
    EpochPassed {
        held: Epoch,
        /// The last event that the node's configuration was made of; 0: it does not say. None in logs from before that was kept.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        event: Option<EventSeq>,
    },
    /// The log is an older copy, and what happened after it is lost.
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
    /// It does not come back under this number.
    ControlNodeRemoved {
        id: u64,
    },
    /// The lake has other records under the node's name than the node: two wrote, or one side was rolled back. By the system, with the
    /// name that its own records bear: this log was replaced by another copy.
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
    /// Another session waits in the same request.
    ApprovalJoined {
        id: ApprovalId,
        session: Box<WaitingSession>,
    },
    /// One session waits no more, the request goes on.
    ApprovalLeft {
        id: ApprovalId,
        edge: EdgeId,
        key: String,
        reason: String,
    },
    /// Those that wait from place `first_seat` on were not seen by a voter: they wait in `to`.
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
        /// Which session's, by its idempotency key; empty: the only one's.
        #[serde(default, skip_serializing_if = "String::is_empty")]
        key: String,
        /// Its edge says when what it runs is over; those of earlier versions do not.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        end_is_told: bool,
    },
    /// What a session of the edge that says so ran with it is over.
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
    /// Only the SHA-256 of the invitation is kept. `confirmed`: nobody else has to stand for it.
    InvitationIssued {
        hash: EventHash,
        principal: PrincipalId,
        expires_at: Timestamp,
        confirmed: bool,
    },
    InvitationConfirmed {
        hash: EventHash,
    },
    /// It lets nobody in any more.
    InvitationWithdrawn {
        hash: EventHash,
    },
    /// From now on `key` logs in whom the invitation names.
    InvitationUsed {
        hash: EventHash,
        key: TokenKey,
        expires_at: Timestamp,
        /// Whether more than one stood for it then; none in logs from before that was asked then: as it was made.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        confirmed: Option<bool>,
    },
    /// By somebody else than its principal.
    TokenIssued {
        token: IssuedToken,
    },
    /// One token, before its time.
    TokenRevoked {
        id: String,
        expires_at: Timestamp,
    },
    /// Somebody looked at who may do what, and signed for each.
    AccessReviewed {
        accounts: Vec<ReviewedAccount>,
    },
    /// Somebody asked for what they may not do.
    CommandRefused {
        command: String,
        reason: String,
        /// How many more of the same person are not in the log: nobody fills it that way.
        #[serde(default, skip_serializing_if = "is_none")]
        unnamed: u64,
    },
    /// What follows may be new at this level. Older versions stop here, and say which one they need.
    LevelRaised {
        level: u32,
        /// The version that writes it.
        needs: String,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes references
fn is_none(count: &u64) -> bool {
    *count == 0
}

/// What an event that holds all there is leaves out, as all did before there were others.
#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes references
fn is_first(continued: &bool) -> bool {
    !continued
}

impl Event {
    /// Whether it changes what edges get, and so begins a new epoch (E5).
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

    /// The level that a log has to have for this. What is new since a release needs the next one: a kind here, a field by whether it is
    /// there. No kind is left out, so that a new one is thought about.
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
            // Changes that are approved before they run.
            Self::ApprovalRequested { request, .. } => u32::from(request.ahead.is_some()),
            Self::ApprovalJoined { session, .. } => u32::from(session.place.is_some()),
            Self::TokenRevoked { .. } => 1,
            // What still runs with an approval.
            Self::ApprovalUsed { end_is_told, .. } => 2 * u32::from(*end_is_told),
            Self::ApprovalFinished { .. } => 2,
            // What a log lacks that was restored.
            Self::EpochPassed { event, .. } => 3 * u32::from(event.is_some()),
            Self::LogRestored {} | Self::InvitationWithdrawn { .. } => 3,
            // More than one node.
            Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. } => 3,
            // What auditors ask for.
            Self::AccessReviewed { .. } | Self::CommandRefused { .. } => 4,
        }
    }

    /// The approval that it is about.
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

    /// The stable name, as in the log.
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
