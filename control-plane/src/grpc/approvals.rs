//! Lists and shows the approvals that a user may see.

use tonic::Status;
use writ_control_core::approvals::summary;
use writ_control_core::{Approval, ApprovalRequest, ApprovalStatus, ControlState};
use writ_model::{Actor, ApprovalId};
use writ_proto::v1;

use crate::grpc::admin_service::{APPROVAL_READERS, AdminHandler, unknown};
use crate::grpc::convert::{id, wire_listed_approval, wire_whole_approval};
use crate::grpc::tokens::Caller;

/// Returns true if `actor` may see `approval`: it is a member of `APPROVAL_READERS`, an eligible
/// approver, the requester, or involved in the request.
pub(crate) fn may_see(state: &ControlState, actor: &Actor, approval: &Approval) -> bool {
    let id = &actor.principal.id;
    let request = &approval.request;
    let approvers = || request.approvers.iter().map(|g| g.as_str()).collect::<Vec<_>>();
    state.is_member(id, &APPROVAL_READERS)
        || request.principal == *id
        || approval.involved.contains(id)
        || state.is_member(id, &approvers())
}

impl AdminHandler {
    /// Returns the approvals that `request` selects, oldest first.
    pub(crate) fn approvals(
        &self,
        caller: &Caller,
        request: v1::ListApprovalsRequest,
    ) -> v1::ListApprovalsReply {
        let v1::ListApprovalsRequest { all, mut recent } = request;
        let state = self.leader.state();
        let is_pending = |approval: &Approval| approval.status == ApprovalStatus::Pending;
        let candidates = state.approvals.values().filter(|a| all || recent > 0 || is_pending(a));
        let mut seen: Vec<_> = candidates.filter(|a| may_see(&state, caller.actor(), a)).collect();
        seen.sort_by_key(|approval| approval.requested_at);
        let mut is_recent = || recent.checked_sub(1).map(|left| recent = left).is_some();
        let selected = seen.into_iter().rev().filter(|a| all || is_pending(a) || is_recent());
        let wire = |a| self.described(&state, caller, a, wire_listed_approval(a));
        let mut approvals: Vec<_> = selected.map(wire).collect();
        approvals.reverse();
        v1::ListApprovalsReply { approvals }
    }

    /// Returns one approval in full.
    pub(crate) fn approval(&self, caller: &Caller, text: &str) -> Result<v1::Approval, Status> {
        let id: ApprovalId = id("id", text)?;
        let state = self.leader.state();
        // The same error for a missing approval and a hidden one, so that its existence is not
        // leaked.
        let approval = state.approvals.get(&id).filter(|a| may_see(&state, caller.actor(), a));
        let approval = approval.ok_or_else(|| unknown("approval", &id, "writ approvals list"))?;
        Ok(self.described(&state, caller, approval, wire_whole_approval(approval)))
    }

    /// Adds the fields that only users need. They describe the whole request, even if `wire` is
    /// truncated.
    fn described(
        &self,
        state: &ControlState,
        caller: &Caller,
        approval: &Approval,
        wire: v1::Approval,
    ) -> v1::Approval {
        let rows_estimate = approval.seats.rows_estimate();
        let request = ApprovalRequest { rows_estimate, ..approval.request.clone() };
        let check = || state.check_voter(&caller.name(), self.leader.log_time(), approval).err();
        let refusal = (approval.status == ApprovalStatus::Pending).then(check).flatten();
        v1::Approval {
            summary: summary::sentence(&request),
            consequence: summary::consequence(&request),
            cannot_vote: refusal.map(|refusal| refusal.to_string()).unwrap_or_default(),
            ..wire
        }
    }
}
