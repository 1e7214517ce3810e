//! What the event log says about the use of groups: votes, requests and changes in Writ itself.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use writ_control_core::reviews::ReviewSettings;
use writ_control_core::{
    ActorName, ApprovalRequest, Event, EventEnvelope, GROUP_ADMINS, GROUP_AUDITORS, GROUP_DBA,
};
use writ_decision::replay::history::{DecisionInputEvent, PolicyHistory};
use writ_model::{
    ApprovalId, DatabaseName, DurationMs, EnvironmentName, EventSeq, GroupName, PrincipalId,
    Timestamp,
};

use crate::raft::RaftStore;

/// The number of events in one read.
const PAGE_EVENTS: usize = 1_000;

/// A request that policy had to permit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PolicyRequest {
    Access { group: GroupName, duration: DurationMs, emergency: bool },
    Deployment { environment: EnvironmentName, database: DatabaseName, duration: DurationMs },
}

/// The activity of one principal. Each entry has the time of its latest occurrence.
#[derive(Debug, Clone, Default)]
pub(super) struct PrincipalActivity {
    /// The start of each permanent membership.
    pub(super) joined: BTreeMap<GroupName, Timestamp>,
    /// The groups that would have permitted an action, with a phrase for that action.
    pub(super) actions: BTreeMap<String, (Timestamp, &'static str)>,
    pub(super) requests: BTreeMap<PolicyRequest, Timestamp>,
}

/// A fold over the event log.
#[derive(Debug, Clone, Default)]
pub(super) struct LogActivity {
    last: EventSeq,
    pub(super) history: PolicyHistory,
    pub(super) principals: BTreeMap<PrincipalId, PrincipalActivity>,
    /// The groups that any template of each name was proposed for.
    pub(super) template_groups: BTreeMap<String, BTreeSet<GroupName>>,
    /// The approver groups of the requests that can be voted on or revoked.
    approvers: BTreeMap<ApprovalId, Vec<String>>,
    review_settings: ReviewSettings,
}

impl LogActivity {
    /// Adds the events that are not included yet, up to `last`.
    pub(super) fn read_up_to(&mut self, store: &RaftStore, last: EventSeq) -> io::Result<()> {
        while self.last < last {
            let page = store.read_events(EventSeq(self.last.0 + 1), PAGE_EVENTS)?;
            if page.is_empty() {
                return Err(io::Error::other(format!("the log ends before event {}", last.0)));
            }
            page.iter().take_while(|it| it.seq <= last).try_for_each(|it| self.add_event(it))?;
        }
        Ok(())
    }

    /// Processes the next event of the log for access reviews, which show reviewers when each
    /// member last used each of their groups.
    fn add_event(&mut self, envelope: &EventEnvelope) -> io::Result<()> {
        let event = &envelope.event;
        let at = envelope.at;

        // A review evaluates past statements again, so `history` needs every event that can affect
        // a policy decision. It has its own event type, which is parsed from the JSON.
        if DecisionInputEvent::KINDS.contains(&event.kind().as_str()) {
            let change = serde_json::from_str(envelope.payload_json())?;
            self.history.apply_event(change, envelope.epoch.0, at.0, envelope.actor.to_string());
        }

        // An event that a principal caused counts as a use of each group that permits it.
        if let ActorName::Principal(actor) = &envelope.actor
            && let Some((groups, action)) = self.groups_that_permit(event)
        {
            self.add_action(actor, &groups, action, at);
        }

        // Track the memberships, and who may review them or vote on each request.
        match event {
            Event::PrincipalAdded { principal } => {
                self.set_groups(&principal.id, &principal.groups, at)
            }
            Event::PrincipalGroupsSet { id, groups } => self.set_groups(id, groups, at),
            Event::ReviewSettingsSet { settings } => self.review_settings.clone_from(settings),
            Event::ApprovalRequested { id, request, .. } => self.add_request(id, request, at),
            Event::ApprovalMoved { id, to: new_id, .. } => {
                if let Some(approvers) = self.approvers.get(id).cloned() {
                    self.approvers.insert(new_id.clone(), approvers);
                }
            }
            Event::ApprovalDenied { id, .. }
            | Event::ApprovalCancelled { id, .. }
            | Event::ApprovalExpired { id } => {
                self.approvers.remove(id);
            }
            _ => {}
        }

        self.last = envelope.seq;
        Ok(())
    }

    /// Records `action` as the latest use of `groups` by `actor` and by everyone that it acts for,
    /// because an agent also needs the groups of its person.
    fn add_action(
        &mut self,
        actor: &PrincipalId,
        groups: &[String],
        action: &'static str,
        at: Timestamp,
    ) {
        let latest_epoch = u64::MAX;
        let mut next_in_chain = Some(actor.clone());
        while let Some(id) = next_in_chain {
            let principal = self.history.principal_at_epoch(&id, latest_epoch);
            next_in_chain = principal.and_then(|principal| principal.on_behalf_of.clone());

            let activity = self.principals.entry(id).or_default();
            for group in groups {
                activity.actions.insert(group.clone(), (at, action));
            }
        }
    }

    fn set_groups(&mut self, id: &PrincipalId, groups: &BTreeSet<GroupName>, at: Timestamp) {
        let joined = &mut self.principals.entry(id.clone()).or_default().joined;
        *joined =
            groups.iter().map(|it| (it.clone(), joined.get(it).copied().unwrap_or(at))).collect();
    }

    /// Records an approval request that was made at the time `at`.
    fn add_request(&mut self, id: &ApprovalId, request: &ApprovalRequest, at: Timestamp) {
        // A later vote on the request counts as a use of its approver groups.
        let approvers = request.approver_groups().into_iter().map(str::to_owned).collect();
        self.approvers.insert(id.clone(), approvers);

        // A later run of a template counts as a use of the groups that it was proposed for.
        if let Some(template) = request.template() {
            let groups = self.template_groups.entry(template.name.clone()).or_default();
            groups.extend(template.groups.iter().cloned());
        }

        // Policy had to permit a request for temporary access or for a deployment. Those are kept,
        // so that a review can decide them again without one of the requester's groups.
        let policy_request = if !request.is_for_observe_mode()
            && let Some(access) = request.access()
        {
            PolicyRequest::Access {
                group: access.group.clone(),
                duration: access.duration,
                emergency: access.emergency,
            }
        } else if let Some(deployment) = request.deployment() {
            PolicyRequest::Deployment {
                environment: request.environment.clone(),
                database: request.database.clone(),
                duration: deployment.duration,
            }
        } else {
            return;
        };

        let activity = self.principals.entry(request.principal.clone()).or_default();
        activity.requests.insert(policy_request, at);
    }

    /// Returns the groups that let a principal cause `event`, and a phrase that describes the
    /// action. Returns `None` if the event does not count as the use of a group.
    fn groups_that_permit(&self, event: &Event) -> Option<(Vec<String>, &'static str)> {
        let permitted_by = |groups: &[&str], action: &'static str| {
            let groups: Vec<String> = groups.iter().copied().map(str::to_owned).collect();
            Some((groups, action))
        };

        match event {
            Event::ApprovalVoted { id, .. } => {
                let approvers = self.approvers.get(id)?;
                Some((approvers.clone(), "voted on a request"))
            }
            Event::MembershipReviewed { group, .. } => {
                let reviewers = self.review_settings.reviewer_of(group);
                permitted_by(&[reviewers, GROUP_ADMINS], "reviewed access")
            }
            // Only a request for a configuration change or for observe mode changes settings.
            Event::ApprovalRequested { request, .. }
                if request.config().is_none() && !request.is_for_observe_mode() =>
            {
                None
            }
            Event::ApprovalRequested { .. }
            | Event::ClassificationOverridden { .. }
            | Event::FlowsDeclaredHarmless { .. }
            | Event::ClassificationReset { .. } => {
                permitted_by(&[GROUP_ADMINS, GROUP_DBA], "changed settings in Writ")
            }
            Event::ApprovalRevoked { id, .. } => {
                let mut groups = self.approvers.get(id).cloned().unwrap_or_default();
                groups.extend([GROUP_ADMINS, GROUP_DBA].map(str::to_owned));
                Some((groups, "revoked an approval"))
            }
            Event::SessionKilled { .. } => {
                permitted_by(&[GROUP_ADMINS, GROUP_DBA], "ended a session")
            }
            Event::AlertClosed { .. } => {
                permitted_by(&[GROUP_ADMINS, GROUP_AUDITORS], "closed an alert")
            }

            // The queries of a search are in the lake, and are counted from there.
            Event::DisclosuresSearched { .. } => None,

            // These events, and the remaining steps of an approval, do not count for any group.
            Event::TokenIssued { token } if token.delegation.is_some() => None,
            Event::InvitationUsed { .. }
            | Event::LoggedIn { .. }
            | Event::AccessGranted { .. }
            | Event::AccessRevoked { .. }
            | Event::SlackAccountLinked { .. }
            | Event::SlackAccountUnlinked { .. }
            | Event::CommandRefused { .. }
            | Event::LevelRaised { .. } => None,
            _ if event.approval_id().is_some() => None,

            // Any other event counts for `admins`, so that a new kind of event cannot make a
            // membership look unused.
            _ => permitted_by(&[GROUP_ADMINS], "changed settings in Writ"),
        }
    }
}
