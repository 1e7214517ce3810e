//! The commands for approval requests, votes and grants.

use writ_model::approval::access::RequestedAccess;
use writ_model::approval::deployment::{DeploymentReport, RequestedDeployment};
use writ_model::{
    ApprovalId, BindingDigest, DatabaseName, DurationMs, EnvironmentName, HoldTerms, PrincipalId,
    RuleId, Timestamp,
};

use crate::types::approvals::request::ApprovalRequest;
use crate::types::gate::UnapprovedChange;
use crate::types::notifications::slack::SlackAccount;

/// A command that acts on approvals.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum ApprovalCommand {
    /// Requests an approval. `id` is a fresh id. It is ignored if the idempotency key is already
    /// known, or if the session joins an existing request.
    RequestApproval {
        id: ApprovalId,
        request: Box<ApprovalRequest>,
    },
    /// Claims a grant under the approved template or script `id`.
    ClaimGrant {
        id: ApprovalId,
        request: Box<ApprovalRequest>,
    },
    /// Records how far the script `id` has got at the calling edge.
    ReportScript {
        id: ApprovalId,
        progress: writ_model::approval::script::ScriptProgress,
    },
    /// Casts a vote. `sessions` is the number of waiting sessions that the voter saw. Later
    /// sessions move to a new request with the fresh id `follow_up`.
    Vote {
        id: ApprovalId,
        approve: bool,
        sessions: Option<u32>,
        reason: String,
        follow_up: ApprovalId,
        /// The time of the voter's login at an identity provider, if the voter used one.
        authenticated_at: Option<Timestamp>,
    },
    /// Decides a request about a copy of sensitive data without tagging its target.
    DeclareHarmless {
        id: ApprovalId,
        reason: String,
    },
    /// Casts the vote of a button in Slack.
    #[serde(skip)]
    VoteInSlack(Box<SlackVote>),
    /// Confirms a statement as the person behind its requester.
    Confirm {
        id: ApprovalId,
        /// The time of the person's login at an identity provider, if the person used one.
        authenticated_at: Option<Timestamp>,
    },
    /// Uses a session's grant. Here and below, `key` is the idempotency key of the session's
    /// request.
    UseGrant {
        id: ApprovalId,
        key: String,
        binding_digest: BindingDigest,
    },
    /// Reports that a session's approved statement has finished. If `id` is `None`, the edge has
    /// restarted and all its approved statements have ended.
    FinishApproval {
        id: Option<ApprovalId>,
        key: String,
    },
    CancelApproval {
        id: ApprovalId,
        key: String,
        reason: String,
    },
    RevokeApproval {
        id: ApprovalId,
        reason: String,
    },
    /// Requests temporary access. The caller has evaluated policy on it.
    #[serde(skip)]
    RequestAccess {
        id: ApprovalId,
        request: Box<PermittedAccess>,
    },
    /// Acts on the deployment `id`.
    #[serde(skip)]
    Deployment {
        id: ApprovalId,
        command: DeploymentCommand,
    },
    /// Requests approval for the change in a [`Refusal::NeedsApproval`](crate::Refusal::NeedsApproval).
    #[serde(skip)]
    RequestChange {
        id: ApprovalId,
        change: Box<UnapprovedChange>,
    },
    /// Requests observe mode for a service.
    ObserveService {
        id: ApprovalId,
        service: PrincipalId,
        duration: DurationMs,
        reason: String,
    },
    /// Ends a template because the calling edge found that its objects have changed.
    SuspendTemplate {
        id: ApprovalId,
    },
    /// Expires all overdue approvals. Only the system may submit this.
    ExpireDue,
}

/// A request for access that policy permits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermittedAccess {
    /// The access.
    pub access: RequestedAccess,
    /// The requester's justification.
    pub reason: String,
    /// The rule that permits it.
    pub rule: RuleId,
    /// The rule's terms.
    pub terms: HoldTerms,
    /// [`crate::ControlState::policy_and_groups_digest`]
    /// in the state on which policy was evaluated.
    pub basis: BindingDigest,
}

/// A request for a deployment that policy permits.
#[allow(missing_docs)] // the fields carry the names of `ApprovalRequest`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PermittedDeployment {
    pub environment: EnvironmentName,
    pub database: DatabaseName,
    pub deployment: RequestedDeployment,
    pub reason: String,
    pub rules: Vec<RuleId>,
    pub terms: HoldTerms,
    /// The digest of the run's secret.
    pub run_key: String,
    /// [`crate::ControlState::policy_and_groups_digest`]
    /// in the state on which policy was evaluated.
    pub basis: BindingDigest,
}

/// A command that acts on one deployment.
#[allow(missing_docs)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeploymentCommand {
    Request(Box<PermittedDeployment>),
    /// Uses the grant, unless another deployment to the database is running. The deployment ends with the single
    /// sign-on login `login`.
    Start {
        run_key: String,
        login: Option<String>,
    },
    /// Ends the deployment, or withdraws its request. Only the system may omit the key.
    End {
        run_key: Option<String>,
        reason: String,
    },
    /// Adds the calling edge's report.
    Report(Box<DeploymentReport>),
}

/// A click on Approve or Deny.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlackVote {
    /// The account that clicked.
    pub account: SlackAccount,
    /// The request that the message shows.
    pub id: ApprovalId,
    /// True for Approve.
    pub approve: bool,
    /// The text in the message's field for a reason.
    pub reason: String,
    /// A fresh id for the request to which further waiting sessions move.
    pub follow_up: ApprovalId,
}
