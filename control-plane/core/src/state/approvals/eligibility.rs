//! Decides who may vote on a request (C4).

use writ_model::{Actor, ApprovalStep, PrincipalId, PrincipalKind, Timestamp};

use crate::state::ControlState;
use crate::types::actor::ActorName;
use crate::types::approvals::request::ApprovalRequest;
use crate::types::approvals::{Approval, Vote};
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns the distinct users who voted to approve and are still eligible to, in order (C4).
    ///
    /// A logged vote stops counting if the voter has left the approver groups, or was disabled
    /// after voting, even if re-enabled since.
    #[must_use]
    pub fn valid_approvers<'s>(
        &self,
        approval: &'s Approval,
        at: Timestamp,
    ) -> Vec<&'s PrincipalId> {
        let yes = approval
            .votes
            .iter()
            .filter(|vote| vote.approve && self.is_voter_token_generation_current(vote));
        let approvers = yes.map(|vote| &vote.approver);
        let mut seen = std::collections::BTreeSet::new();
        approvers
            .filter(|id| {
                seen.insert(*id) && check_approver_eligible(self, id, at, approval).is_ok()
            })
            .collect()
    }

    /// Returns the first step of `request` that `approvers` do not complete, with its position. Each
    /// approver counts for one step only.
    #[must_use]
    pub fn first_incomplete_step(
        &self,
        request: &ApprovalRequest,
        approvers: &[&PrincipalId],
    ) -> Option<(usize, ApprovalStep)> {
        let mut unused = approvers.to_vec();
        request.steps().into_iter().enumerate().find(|(_, step)| {
            let groups = approver_group_names(step);
            let mut missing = step.quorum;
            unused.retain(|id| {
                let counts = missing > 0 && self.is_member(id, &groups);
                missing -= u32::from(counts);
                !counts
            });
            missing > 0
        })
    }

    /// Returns an error if `actor` is not an eligible approver of `approval`, or has already voted.
    pub fn check_voter_eligible(
        &self,
        actor: &ActorName,
        at: Timestamp,
        approval: &Approval,
    ) -> Result<(), Refusal> {
        require_eligible_voter(self, actor, at, approval).map(drop)
    }

    fn is_voter_token_generation_current(&self, vote: &Vote) -> bool {
        vote.generation == token_generation(self, &vote.approver)
    }
}

impl Approval {
    /// Returns a sentence if too few people are eligible to approve this pending request, with what to do about it.
    #[must_use]
    pub fn describe_missing_approvers(
        &self,
        state: &ControlState,
        at: Timestamp,
    ) -> Option<String> {
        let requester = &self.request.principal;
        let (step, uninvited) = self.request.steps().into_iter().find_map(|step| {
            let eligible = state.principals.values().filter(|principal| {
                principal.groups.iter().any(|group| step.approvers.contains(group))
                    && check_approver_eligible(state, &principal.id, at, self).is_ok()
            });

            let mut missing = step.quorum;
            let mut uninvited = None;
            for principal in eligible {
                if missing == 0 {
                    break;
                }
                match has_way_to_log_in(state, &principal.id, at) {
                    true => missing -= 1,
                    false => uninvited = Some(&principal.id),
                }
            }
            (missing > 0).then_some((step, uninvited))
        })?;

        let remedy = match uninvited {
            Some(id) => {
                format!("{id} cannot log in. An administrator runs `writ identities invite {id}`")
            }
            None => "An administrator adds an approver with `writ identities groups`".to_owned(),
        };
        let mut text = format!(
            "nobody can approve this request now: it needs {}, independent of the requester. {remedy}",
            step.describe()
        );
        if state.has_unconfirmed_key(requester, at) {
            text += &format!(
                ". The inviter of {requester} counts only after the login key is confirmed: `writ identities confirm --help`"
            );
        }
        if self.request.deployment().is_some() {
            text += ". A service that owns the schema can migrate it without an approval";
        }
        Some(text)
    }
}

/// Returns true if `id` has a login key or an invitation, or may log in through an identity provider.
fn has_way_to_log_in(state: &ControlState, id: &PrincipalId, at: Timestamp) -> bool {
    let credentials = &state.credentials;
    !credentials.federation.providers.is_empty()
        || !state.valid_login_keys(id, at).is_empty()
        || credentials.invitations.values().any(|it| it.principal == *id && at < it.expires_at)
}

fn approver_group_names(step: &ApprovalStep) -> Vec<&str> {
    step.approvers.iter().map(|group| group.as_str()).collect()
}

fn has_any_unconfirmed_key(state: &ControlState, users: [&PrincipalId; 2], at: Timestamp) -> bool {
    users.iter().any(|id| state.has_unconfirmed_key(id, at))
}

pub(crate) fn token_generation(state: &ControlState, id: &PrincipalId) -> u32 {
    state.principals.get(id).map_or(0, |principal| principal.token_generation)
}

/// Returns the voter, or an error if `actor` is not an eligible approver or has already voted.
pub(crate) fn require_eligible_voter<'a>(
    state: &ControlState,
    actor: &'a ActorName,
    at: Timestamp,
    approval: &Approval,
) -> Result<&'a PrincipalId, Refusal> {
    let refuse = |why| Err(Refusal::NotAnApprover(actor.to_string(), why));
    let ActorName::Principal(id) = actor else { return refuse("only users may vote") };
    check_approver_eligible(state, id, at, approval)?;

    if approval.is_unconfirmed() {
        return refuse("the person that the requester acts for has not confirmed it yet");
    }

    // A person has one vote, even if they hold the credentials of several principals. A vote does
    // not count once the voter's tokens were revoked.
    let earlier_vote = approval.votes.iter().find(|vote| {
        state.may_be_one_person(&vote.approver, id, at)
            && state.is_voter_token_generation_current(vote)
    });
    if let Some(vote) = earlier_vote {
        if vote.approver != *id && has_any_unconfirmed_key(state, [id, &vote.approver], at) {
            return refuse(
                "an inviter could be acting both as them and as an earlier voter; ask another approver, or have the login key confirmed with `writ identities confirm`, which needs --local while there is one administrator",
            );
        }
        return refuse("they have already voted; another approver is required");
    }

    // The steps of an approval are completed in order, so the voter must belong to the current one.
    let approvers = state.valid_approvers(approval, at);
    if let Some((_, step)) = state.first_incomplete_step(&approval.request, &approvers)
        && !state.is_member(id, &approver_group_names(&step))
    {
        return Err(Refusal::Conflict(format!(
            "{} now waits for {}; it is not the turn of {id}",
            approval.id,
            step.describe()
        )));
    }

    Ok(id)
}

/// Checks that `id` is an eligible approver (C4).
///
/// An approver must be a person in one of the request's groups. The
/// requester, the principals it acts for, and anyone who acts for one of those are not eligible.
fn check_approver_eligible(
    state: &ControlState,
    id: &PrincipalId,
    at: Timestamp,
    approval: &Approval,
) -> Result<(), Refusal> {
    let request = &approval.request;
    let groups = request.approver_groups();
    let refuse = |why| Err(Refusal::NotAnApprover(id.to_string(), why));

    let approver = state.resolve_actor_chain(id)?;
    match id.kind() {
        PrincipalKind::User if !state.is_individual_human(id) => {
            return refuse(
                "the bootstrap account stands for no person; log in under your own name",
            );
        }
        PrincipalKind::User => {}
        PrincipalKind::Agent => return refuse("agents cannot approve"),
        // The person who had the service's token issued could use it to vote twice.
        PrincipalKind::Service => return refuse("services cannot approve"),
    }

    // The requester may not approve. The check is unnecessary for a configuration change that needs
    // two approvers, because two people then agree, whoever is behind the requester.
    let is_change_with_two_approvers = request.config().is_some() && request.quorum >= 2;
    if !is_change_with_two_approvers {
        check_not_requester(state, &approver, at, approval)?;
    }

    // The approver must be in one of the groups that the request names.
    if groups.is_empty() {
        return refuse("it needs a confirmation and no approval");
    }
    if !state.is_member(id, &groups) {
        return Err(Refusal::Forbidden { actor: id.to_string(), required: groups.join(" or ") });
    }

    Ok(())
}

/// Checks that `approver` is independent of whoever requested `approval`, so that nobody approves
/// their own request under another name.
///
/// One principal can act for another, as an agent does for its user. The approver is therefore also
/// compared with everyone whom the requester acts for.
fn check_not_requester(
    state: &ControlState,
    approver: &Actor,
    at: Timestamp,
    approval: &Approval,
) -> Result<(), Refusal> {
    let id = &approver.principal.id;
    let request = &approval.request;
    let refuse = |why| Err(Refusal::NotAnApprover(id.to_string(), why));

    // The approver must not be the requester, or act for the requester.
    if approver.is_or_acts_for(&request.principal) {
        let why = if request.access().is_some() {
            "they cannot approve their own access"
        } else if request.config().is_some() {
            "they cannot approve their own change"
        } else if request.deployment().is_some() {
            "they cannot approve their own deployment"
        } else {
            "they cannot approve their own statement"
        };
        return refuse(why);
    }

    // The same applies to the principals that the requester acts for. `excluded_voters` recorded
    // them at the time of the request, and `requester_chain` lists them now.
    let requester_chain =
        state.resolve_requester(request, at).map(|actor| actor.chain).unwrap_or_default();
    let mut involved: Vec<&PrincipalId> = approval.excluded_voters.iter().collect();
    for principal in &requester_chain {
        involved.push(&principal.id);
    }
    if involved.iter().any(|other| approver.is_or_acts_for(other)) {
        let why = if request.config().is_some() {
            "it is about their own access"
        } else if request.is_for_observe_mode() {
            "they requested it; another administrator must approve"
        } else if approval.is_unconfirmed() {
            "the statement runs on their behalf; to confirm it, run `writ approvals confirm`"
        } else {
            "the statement runs on their behalf"
        };
        return refuse(why);
    }

    // One person may have two accounts. A matching name suggests this.
    let has_same_name = state.are_likely_same_user(id, &request.principal)
        || involved.iter().any(|other| state.are_likely_same_user(id, other));
    if has_same_name {
        return refuse(
            "the requester has the same name and may be the same person; ask another approver",
        );
    }

    // One person may also have held the credentials of two principals.
    let has_common_holder = state.may_be_one_person(id, &request.principal, at)
        || approval.excluded_voters.iter().any(|other| state.may_be_one_person(id, other, at));
    if has_common_holder && has_any_unconfirmed_key(state, [id, &request.principal], at) {
        return refuse(
            "an inviter could be acting both as them and as the requester; ask another approver, or have the login key confirmed with `writ identities confirm`, which needs --local while there is one administrator",
        );
    }
    if has_common_holder {
        return refuse(
            "one person has held both their credentials and the requester's, and could be using them; ask another approver",
        );
    }

    Ok(())
}
