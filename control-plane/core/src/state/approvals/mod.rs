//! Finds approval requests, their requesters and what they granted.

pub(crate) mod eligibility;
pub(crate) mod later_runs;

use writ_model::approval::access::TemporaryMembership;
use writ_model::approval::template::Template;
use writ_model::config::resolve_delegated_actor;
use writ_model::{
    Actor, ApprovalId, BindingDigest, EdgeId, EnvironmentName, PrincipalId, Timestamp,
};

use super::ControlState;
use crate::types::approvals::Approval;
use crate::types::approvals::request::{ApprovalRequest, ApprovalStatus};
use crate::types::approvals::waiters::Waiter;
use crate::types::hash::EventHash;
use crate::types::refusal::Refusal;

impl ControlState {
    /// Returns the approval that `edge` requested with idempotency key `key`, and the session's
    /// `Waiter` in it. The approval `near`, where the session was last seen, is searched first.
    #[must_use]
    pub fn find_waiter(
        &self,
        edge: &EdgeId,
        key: &str,
        near: Option<&ApprovalId>,
    ) -> Option<(&Approval, &Waiter)> {
        let near = near.and_then(|id| self.approvals.get(id));
        let find = |approval: &'_ Approval| approval.waiters.find(edge, key).is_some();
        let approval =
            near.filter(|a| find(a)).or_else(|| self.approvals.values().find(|a| find(a)))?;
        approval.waiters.find(edge, key).map(|seat| (approval, seat))
    }

    /// Returns the time at which the next approval expires.
    #[must_use]
    pub fn next_approval_expiry(&self) -> Option<Timestamp> {
        self.approvals.values().filter(|a| a.status.can_expire()).map(|a| a.expires_at).min()
    }

    /// Returns a digest of the inputs that policy has for a user's request: the rules and the groups.
    #[must_use]
    pub fn policy_and_groups_digest(&self, user: &PrincipalId) -> BindingDigest {
        let groups = self.principals.get(user).map(|it| &it.groups);
        BindingDigest(
            EventHash::digest(&serde_json::to_vec(&(&self.policies, groups)).unwrap_or_default()).0,
        )
    }

    /// Returns the membership that `approval` grants at `at`, if any.
    #[must_use]
    pub fn membership_granted_by(
        &self,
        approval: &Approval,
        at: Timestamp,
    ) -> Option<&TemporaryMembership> {
        let user =
            approval.request.access().and(self.principals.get(&approval.request.principal))?;
        user.temporary.iter().find(|it| it.request == approval.id && at < it.until)
    }

    /// Returns the unexpired request for the change with this digest that waits for votes.
    #[must_use]
    pub fn find_pending_config_change(
        &self,
        digest: BindingDigest,
        at: Timestamp,
    ) -> Option<&Approval> {
        self.open_config_change_requests(at)
            .find(|it| it.request.binding_digest == digest && it.status == ApprovalStatus::Pending)
    }

    /// Iterates over the encrypted settings of all open requests.
    pub fn proposed_secrets(&self) -> impl Iterator<Item = &String> {
        let changes = self
            .open_config_change_requests(self.log.clock.at)
            .filter_map(|it| it.request.config());
        changes.flat_map(|it| &it.proposal.sealed_settings)
    }

    pub(crate) fn open_config_change_requests(
        &self,
        at: Timestamp,
    ) -> impl Iterator<Item = &Approval> {
        self.approvals.values().filter(move |it| {
            it.request.config().is_some() && it.status.can_expire() && at < it.expires_at
        })
    }

    /// Resolves the requester with its chain. Fails if one of them may not act, or if the request's
    /// delegation has ended or has other terms.
    pub(crate) fn resolve_requester(
        &self,
        request: &ApprovalRequest,
        at: Timestamp,
    ) -> Result<Actor, Refusal> {
        let Some(named) = &request.delegation else {
            return Ok(self.resolve_actor_chain(&request.principal)?);
        };
        let known = self.find_active_delegation(&named.id, at).filter(|(given, it)| {
            given.token.principal == request.principal
                && given.token.audience == format!("edge/{}", request.environment)
                && request.on_behalf_of.iter().eq(it.terms.acts_for())
                && it.terms.purpose == named.purpose
        });
        let ended = || Refusal::Conflict(format!("delegation {} has ended", named.id));
        let person = known.ok_or_else(ended)?.1.terms.acts_for();
        Ok(resolve_delegated_actor(self, &request.principal, person)?)
    }

    /// Returns the other deployment that is running in the database of `approval`.
    #[must_use]
    pub fn blocking_deployment(&self, approval: &Approval) -> Option<&ApprovalId> {
        let ApprovalRequest { environment, database, .. } = &approval.request;
        let mut running =
            self.approvals.values().filter(|it| it.is_deploying() && it.id != approval.id);
        running
            .find(|it| it.request.environment == *environment && it.request.database == *database)
            .map(|it| &it.id)
    }

    /// Returns the active templates that have the name which `new` proposes.
    pub fn templates_replaced_by(&self, new: &Approval) -> impl Iterator<Item = &Approval> {
        let name = new.request.template().map(|template| &template.name);
        let active = self.approved_templates(&new.request.environment);
        active.filter(move |(_, it)| Some(&it.name) == name).map(|(old, _)| old)
    }

    /// Returns the templates that may run in `environment`.
    pub fn approved_templates(
        &self,
        environment: &EnvironmentName,
    ) -> impl Iterator<Item = (&Approval, &Template)> {
        let may_run = move |it: &&Approval| {
            it.status == ApprovalStatus::Granted && it.request.environment == *environment
        };
        self.approvals.values().filter(may_run).filter_map(|it| Some((it, it.request.template()?)))
    }
}
