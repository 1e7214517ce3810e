//! An approval (C4): a request with its votes, its waiting sessions and its run.

pub(crate) mod request;
pub(crate) mod waiters;

use serde::{Deserialize, Serialize};
use writ_model::approval::deployment::DeploymentRun;
use writ_model::approval::script::{ScriptRun, ScriptStatus};
use writ_model::{ApprovalId, Epoch, PrincipalId, Timestamp};

use self::request::{ApprovalRequest, ApprovalStatus};
use self::waiters::{Waiter, WaiterList};
use super::actor::ActorName;
use super::notifications::slack::{SlackAccount, SlackMessage};
use super::refusal::Refusal;

/// One person's vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// The voter.
    pub approver: PrincipalId,
    /// True to approve, false to deny.
    pub approve: bool,
    /// The reason that the voter gave.
    pub reason: String,
    /// The time of the vote.
    pub at: Timestamp,
    /// The number of waiting sessions that an approving vote covers. `None` for a denial.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<u32>,
    /// The voter's token generation at the time of the vote. The vote stops counting when all of
    /// the voter's tokens are revoked.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub generation: u32,
    /// The voter's Slack account, if the vote was cast in Slack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slack: Option<SlackAccount>,
}

// serde passes a reference.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// An approval request with its sessions, votes and status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// The approval's id.
    pub id: ApprovalId,
    /// The request as the first session made it.
    pub request: ApprovalRequest,
    /// The sessions that wait or waited for this approval, in request order. Only a session's own
    /// edge may use or cancel its grant.
    pub waiters: WaiterList,
    /// The follow-up request that took over the sessions which a voter had not seen.
    pub follow_up: Option<ApprovalId>,
    /// The principals that the requester acts for, according to the control plane or the edge. None
    /// of them may vote (C4).
    pub excluded_voters: Vec<PrincipalId>,
    /// The current status.
    pub status: ApprovalStatus,
    /// Votes in order.
    pub votes: Vec<Vote>,
    /// The time of the request.
    pub requested_at: Timestamp,
    /// The time at which the approval expires. Once granted, the deadline for using the grant.
    pub expires_at: Timestamp,
    /// The reason why the approval ended, for display. Empty while it is active.
    pub ended_reason: String,
    /// The time at which the person behind the requester confirmed the statement.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confirmed_at: Option<Timestamp>,
    /// The run of a deployment that has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Box<DeploymentRun>>,
    /// The run of a script that has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script_run: Option<Box<ScriptRun>>,
    /// The first event and the epoch of a configuration change that was made.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<(writ_model::EventSeq, Epoch)>,
    /// The Slack messages that show the request, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub slack_messages: Vec<SlackMessage>,
}

impl Approval {
    /// Returns the sessions whose statements are still running under this approval, as reported by
    /// their edges.
    pub fn running_sessions(&self) -> impl Iterator<Item = &Waiter> {
        self.waiters.iter().filter(|seat| seat.runs)
    }

    /// Returns true for emergency access that nobody has reviewed. Only a review ends such a request.
    #[must_use]
    pub fn awaits_review(&self) -> bool {
        self.status == ApprovalStatus::Pending
            && self.request.access().is_some_and(|access| access.emergency)
    }

    /// Returns true if the request needs a confirmation that it does not have.
    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.request.confirm && self.confirmed_at.is_none()
    }

    /// Returns true if `actor` is the person who confirms this request.
    #[must_use]
    pub fn is_confirmer(&self, actor: &ActorName) -> bool {
        matches!(actor, ActorName::Principal(id) if self.request.confirmer() == Some(id))
    }

    /// Returns true for a deployment that has started and not ended.
    #[must_use]
    pub fn is_deploying(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.ended_at.is_none())
    }

    /// Fails unless this is a deployment that `actor` requested with the run's secret.
    pub fn check_requester_and_run_key(
        &self,
        actor: &ActorName,
        run_key: &str,
    ) -> Result<(), Refusal> {
        let ApprovalRequest { principal, idempotency_key, .. } = &self.request;
        if self.request.deployment().is_some()
            && *actor == ActorName::Principal(principal.clone())
            && idempotency_key == run_key
        {
            return Ok(());
        }
        Err(Refusal::Conflict(format!("{} belongs to another run of `writ migrate`", self.id)))
    }

    /// Returns the session that has started the script, while the script runs.
    pub(crate) fn script_runner(&self) -> Option<&Waiter> {
        let run = self.script_run.as_ref()?;
        if run.progress.status != ScriptStatus::Running {
            return None;
        }

        self.waiters.iter().find(|waiter| {
            let claim = &waiter.session;
            claim.is_claim && claim.edge == run.edge && claim.session == run.session
        })
    }
}
