//! Approvals (C4): requests, votes, and the grants that they become.

use writ_model::{ApprovalId, BindingDigest, DurationMs, PrincipalId, Timestamp};

pub mod access;
pub mod approval;
pub mod config_changes;
pub mod confirmation;
pub mod decide;
pub mod deployments;
pub(crate) mod eligibility;
pub mod evolve;
pub mod join;
pub mod later_runs;
mod observe;
pub mod scripts;
pub mod slack_votes;
pub mod step_up;
pub mod summary;
pub mod templates;
mod validation;
mod votes;
pub mod waiters;

use approval::ApprovalRequest;
pub(crate) use decide::decide;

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
    /// Casts the vote of a button in Slack.
    #[serde(skip)]
    VoteInSlack(Box<slack_votes::SlackVote>),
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
        request: Box<access::PermittedAccess>,
    },
    /// Acts on the deployment `id`.
    #[serde(skip)]
    Deployment {
        id: ApprovalId,
        command: deployments::DeploymentCommand,
    },
    /// Requests approval for the change in a [`Refusal::NeedsApproval`](crate::Refusal::NeedsApproval).
    #[serde(skip)]
    RequestChange {
        id: ApprovalId,
        change: Box<crate::UnapprovedChange>,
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
