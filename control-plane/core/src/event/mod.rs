//! The events of the log.
//!
//! The names and fields here are the log format. Existing ones never change (C1). A new field needs
//! `serde(default)`, and every addition must be declared in [`Event::min_format_level`].

mod envelope;
mod levels;
mod properties;

pub use envelope::{
    ChainError, ChainLinks, EVENT_BYTES_MAX, EventBody, EventEnvelope, EventReadError,
    NewerLogError, RecordedEvent,
};
pub(crate) use levels::FIRST_FORMAT_LEVEL;
pub use levels::LATEST_FORMAT_LEVEL;
pub(crate) use properties::{
    approval_events, deployment_events, federation_events, monitoring_events, notification_events,
    review_events, slack_events,
};

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use writ_model::config::{ColumnClassification, Database, Environment, PolicyFile, TokenKey};
use writ_model::detection::Finding;
use writ_model::disclosure::DisclosureSettings;
use writ_model::flow::ColumnFlow;
use writ_model::{
    ApprovalId, AuthenticationFacts, BindingDigest, ChannelName, ColumnRef, DatabaseKey,
    DatabaseName, EdgeId, EnvironmentName, Epoch, EventSeq, GroupName, Principal, PrincipalId,
    ProviderName, SessionId, Timestamp,
};

use crate::types::actor::NodeKind;
use crate::types::approvals::Vote;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::approvals::waiters::WaitingSession;
use crate::types::federation::ExternalAccount;
use crate::types::federation::scim::{ScimResource, ScimUser};
use crate::types::federation::trust::{Trust, TrustRemoval};
use crate::types::gate::RuleOptions;
use crate::types::hash::EventHash;
use crate::types::identity::administrator_rule::{AdministratorChange, RuleChangeCause};
use crate::types::identity::password::{Salt, SealedKeys};
use crate::types::identity::review::ReviewedAccount;
use crate::types::identity::tokens::IssuedToken;
use crate::types::monitoring::alerts::AlertSource;
use crate::types::monitoring::disclosures::DisclosureSearch;
use crate::types::monitoring::rules::{DetectionSettings, RuleProgress};
use crate::types::notifications::Channel;
use crate::types::notifications::slack::{SlackAccount, SlackMessage};
use crate::types::reviews::{Membership, MembershipUsage, ReviewSettings};

/// A fact recorded in the control plane's log.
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
        /// The environments in which the password is valid.
        environments: BTreeSet<EnvironmentName>,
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
    DatabaseSet {
        database: Database,
        /// The database's key, if it differs from the name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<DatabaseKey>,
    },
    DatabaseRemoved {
        name: DatabaseKey,
    },
    /// An edge's report differs from the previous one. A large database needs several events.
    ClassificationDetected {
        database: DatabaseKey,
        /// The columns that are new, or classified differently.
        columns: Vec<ColumnClassification>,
        /// The columns that no longer exist, in sorted order.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        removed: Vec<ColumnRef>,
        /// Those of `columns` that have a tag and had none, as `schema.table.column`. Empty in a database's first report.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        newly_sensitive: Vec<String>,
    },
    ClassificationOverridden {
        database: DatabaseKey,
        classification: ColumnClassification,
    },
    /// A column's override was removed.
    ClassificationReset {
        database: DatabaseKey,
        column: ColumnRef,
    },
    /// The targets of these flows get their tags (E12).
    FlowsRecorded {
        database: DatabaseKey,
        flows: Vec<ColumnFlow>,
        /// The principal that wants to copy the data. `None` if the flows were recovered after a restore.
        principal: Option<PrincipalId>,
    },
    /// Every edge has the flows that were pending in the epoch `through`, or cannot serve their targets.
    FlowsConfirmed {
        database: DatabaseKey,
        through: Epoch,
    },
    /// A deployment's report has found the sources of its new columns, which lose the tags that they had until then.
    FlowsReleased {
        database: DatabaseKey,
        deployment: ApprovalId,
    },
    /// The program of a run has exited. The revocation of its token follows.
    RunEnded {
        id: writ_model::DelegationId,
        exit_status: i32,
    },
    /// Data may take these flows although their targets do not get their tags.
    FlowsDeclaredHarmless {
        database: DatabaseKey,
        flows: Vec<ColumnFlow>,
        reason: String,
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
    /// A workload proved its identity, and received the join token with this hash.
    WorkloadAdmitted {
        hash: EventHash,
        name: EdgeId,
        issuer: String,
        subject: String,
        /// The JWT's issue time, in seconds by the issuer's clock.
        issued_at: i64,
    },
    NodeEnrolled {
        name: EdgeId,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        host_names: Vec<String>,
        certificate_expires_at: Timestamp,
        /// The SHA-256 of the public key that the name is bound to.
        key: EventHash,
        /// Present if this replaces an edge, whose records the lake may lack. The lake reports this text as a gap (L1).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gap: Option<String>,
    },
    NodeRenewed {
        name: EdgeId,
        certificate_expires_at: Timestamp,
    },
    NodeRemoved {
        name: EdgeId,
        /// Present if an edge may have had records that the lake lacks. The lake reports this text as a gap (L1).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        gap: Option<String>,
    },
    /// A node holds an epoch that the log lacks, because the log was restored from an older backup.
    /// The next epoch must be higher than `node_epoch`, or the node would ignore all updates until the
    /// log caught up (E5).
    EpochPassed {
        node_epoch: Epoch,
        /// The last event that the node's configuration reflects, or 0 if unknown.
        event: EventSeq,
    },
    /// The log was restored from an older backup, and later events are lost.
    LogRestored {},
    /// From now on, each node uses one of these cryptographic modules.
    CryptoModulesChanged {
        modules: std::collections::BTreeSet<String>,
    },
    /// The leader's clock went back from `from` to the time of this event.
    ClockSetBack {
        from: Timestamp,
    },
    /// A user joined or left the administrators, or an administrator was enabled or disabled. An earlier event made the change.
    AdministratorChanged {
        id: PrincipalId,
        change: AdministratorChange,
    },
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
    /// New keys were announced. `ca` is the SHA-256 of their CA certificate.
    KeysStaged {
        token_key: TokenKey,
        ca: EventHash,
    },
    /// The staged keys now sign. The previous keys stay trusted until `overlap_ends`.
    KeysRotated {
        token_key_id: String,
        overlap_ends: Timestamp,
    },
    /// The previous keys are no longer trusted.
    KeysRetired {
        /// If any token keys are listed, only their generations are retired, and the overlap goes on.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        only: Vec<String>,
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
        excluded_voters: Vec<PrincipalId>,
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
    /// The pending sessions from index `first_waiter` onwards, which a voter had not seen, moved to
    /// request `to`.
    ApprovalMoved {
        id: ApprovalId,
        to: ApprovalId,
        first_waiter: u32,
    },
    ApprovalVoted {
        id: ApprovalId,
        vote: Vote,
    },
    /// The actor, who is the person behind the requester, confirmed the statement.
    ApprovalConfirmed {
        id: ApprovalId,
        /// The new deadline for the votes.
        expires_at: Timestamp,
    },
    /// A step of the request is complete, and it is now the turn of `approvers`.
    ApprovalAdvanced {
        id: ApprovalId,
        approvers: Vec<GroupName>,
        expires_at: Timestamp,
    },
    /// The approved deployment `id` got its token. `summary` says who runs what, and who approved it.
    DeploymentStarted {
        id: ApprovalId,
        until: Timestamp,
        summary: String,
    },
    DeploymentEnded {
        id: ApprovalId,
        reason: String,
    },
    /// An edge compared the database with its state before the deployment.
    DeploymentReported {
        id: ApprovalId,
        report: Box<writ_model::approval::deployment::DeploymentReport>,
    },
    /// The user `id` joined a group for a limited time, under the approval request `request`.
    AccessGranted {
        id: PrincipalId,
        request: ApprovalId,
        group: GroupName,
        until: Timestamp,
        emergency: bool,
    },
    /// Temporary access was ended early.
    AccessRevoked {
        id: PrincipalId,
        request: ApprovalId,
        group: GroupName,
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
        /// The idempotency key of the session that used its grant. Empty for a deployment.
        key: String,
    },
    /// The acting edge reported that a session's approved statement has finished.
    ApprovalFinished {
        id: ApprovalId,
        key: String,
    },
    /// The acting edge reported how far the script `id` has got.
    ScriptReported {
        id: ApprovalId,
        progress: writ_model::approval::script::ScriptProgress,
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
    /// A user was invited. Only the invitation's SHA-256 is kept.
    InvitationIssued {
        hash: EventHash,
        principal: PrincipalId,
        expires_at: Timestamp,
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
        /// False if another person had the invitation, and so counts as a holder of the key.
        confirmed: bool,
    },
    /// The actor confirmed that the user `id` has the key that `invitation` registered. The system stands for a command
    /// on a control plane machine.
    LoginKeyConfirmed {
        id: PrincipalId,
        invitation: EventHash,
        fingerprint: String,
    },
    /// A user logged in with the key that `invitation` registered. The key is now valid until `expires_at`.
    LoginKeyUsed {
        id: PrincipalId,
        invitation: EventHash,
        /// The SHA-256 of the proof, which works only once.
        proof: EventHash,
        expires_at: Timestamp,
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
    /// A trust took effect.
    TrustAdded {
        trust: Box<Trust>,
    },
    TrustRemoved {
        removal: TrustRemoval,
    },
    /// The first login at `provider` under this name becomes the first administrator.
    FirstAdministratorNamed {
        provider: ProviderName,
        id: PrincipalId,
    },
    /// A user's account at a provider was first seen, or the mappings that apply to it changed.
    ExternalAccountSet {
        id: PrincipalId,
        account: ExternalAccount,
    },
    /// A principal logged in through the provider or the workload rule `via`. `login` is the id of
    /// all tokens of this login.
    LoggedIn {
        id: PrincipalId,
        via: String,
        subject: String,
        login: String,
        authentication: AuthenticationFacts,
    },
    /// A provider created or changed a user with SCIM. Other events change the principal.
    ScimUserSet {
        provider: ProviderName,
        id: String,
        user: ScimUser,
    },
    /// A provider created or changed a group with SCIM. `added` and `removed` are users' SCIM ids.
    ScimGroupSet {
        provider: ProviderName,
        id: String,
        resource: ScimResource,
        added: BTreeSet<String>,
        removed: BTreeSet<String>,
    },
    ScimResourceDeleted {
        provider: ProviderName,
        id: String,
    },
    /// A notification channel was added or replaced.
    ChannelSet {
        channel: Channel,
    },
    ChannelRemoved {
        name: ChannelName,
    },
    /// A channel's messages for all events up to `delivered` were delivered or given up.
    ChannelAdvanced {
        name: ChannelName,
        delivered: EventSeq,
    },
    /// An edge stopped reporting. This and the next two kinds are logged only while a channel exists.
    EdgeFellSilent {
        name: EdgeId,
    },
    EdgeRecovered {
        name: EdgeId,
    },
    /// An edge lost audit records at `at`, by its own clock.
    AuditGapReported {
        name: EdgeId,
        at: Timestamp,
    },
    /// A user proved with a one-time code that a Slack account is theirs.
    SlackAccountLinked {
        id: PrincipalId,
        account: SlackAccount,
        single_sign_on: bool,
    },
    SlackAccountUnlinked {
        id: PrincipalId,
    },
    SlackMessagePosted {
        approval: ApprovalId,
        message: SlackMessage,
    },
    DisclosureIndexSet {
        settings: DisclosureSettings,
    },
    /// An auditor searched the disclosure index.
    DisclosuresSearched {
        search: DisclosureSearch,
        reason: String,
    },
    DetectionRulesSet {
        settings: DetectionSettings,
    },
    /// These detection rules have examined the lake up to a position.
    DetectionsRan {
        rules: BTreeMap<String, RuleProgress>,
    },
    AlertRaised {
        number: u64,
        source: AlertSource,
        finding: Box<Finding>,
    },
    AlertRepeated {
        number: u64,
        finding: Box<Finding>,
    },
    AlertClosed {
        number: u64,
        reason: String,
    },
    /// An administrator reviewed and signed off the access of these accounts.
    AccessReviewed {
        accounts: Vec<ReviewedAccount>,
    },
    ReviewSettingsSet {
        settings: ReviewSettings,
    },
    /// An access review of `count` memberships began. The next events list them.
    ReviewStarted {
        review: u64,
        due_at: Timestamp,
        count: u64,
        reviewers: BTreeSet<GroupName>,
    },
    ReviewItemsAdded {
        review: u64,
        due_at: Timestamp,
        memberships: Vec<Membership>,
    },
    /// A reviewer decided on a membership. Other events end it.
    MembershipReviewed {
        review: u64,
        id: PrincipalId,
        group: GroupName,
        keep: bool,
        note: String,
        /// What Writ knew about the membership's use.
        usage: Option<MembershipUsage>,
        /// True if the membership ends now, and that lifts no restriction.
        only_reduces_access: bool,
    },
    TwoAdministratorRuleSet {
        enabled: bool,
        cause: RuleChangeCause,
    },
    TwoAdministratorOptionsSet {
        options: RuleOptions,
    },
    /// A user whom SCIM or a link tied to an account logged in, and the provider has the name `name` for that account.
    LoginNameDiffered {
        id: PrincipalId,
        name: PrincipalId,
    },
    /// A command was refused for lack of permission.
    CommandRefused {
        command: String,
        reason: String,
        /// The number of further refusals of the same principal that were not logged, to prevent
        /// flooding.
        #[serde(default, skip_serializing_if = "is_zero")]
        unnamed: u64,
    },
    /// Later events may use features of this log level. Older versions stop here and report which
    /// version is needed.
    LevelRaised {
        level: u32,
        /// The version that wrote this event.
        required_version: String,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde passes references
fn is_zero(count: &u64) -> bool {
    *count == 0
}
