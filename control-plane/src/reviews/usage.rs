//! Finds out when each membership under review was last needed, by deciding its member's activity again without it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_control_core::ControlState;
use writ_control_core::reviews::{MembershipUsage, Need};
use writ_decision::replay::traffic::{
    GroupRemoval, RecordedTraffic, ReplayResult, StatementGroup, TrafficReplayer,
};
use writ_decision::replay::{DecisionChange, ReplayObstacle};
use writ_lake_client::traffic::LastQuery;
use writ_model::approval::access::RequestedAccess;
use writ_model::approval::template::RULE_PREFIX;
use writ_model::principal::lake_reach::{ENVIRONMENT_READER_PREFIX, READER_GROUPS};
use writ_model::{GroupName, HoldTerms, PrincipalId, Timestamp, Verdict};
use writ_policy::{Policies, PolicySubject, RequestContext, strings_in_rules_with_attributes};

use super::log_activity::{LogActivity, PolicyRequest};

/// The finding on one membership.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UsageFinding {
    pub(crate) usage: MembershipUsage,
    /// One sentence for the reviewer. It has no SQL, because a reviewer may not be an auditor.
    pub(crate) reason: String,
}

/// The findings by member and group.
pub(crate) type UsageFindings = BTreeMap<PrincipalId, BTreeMap<GroupName, UsageFinding>>;

/// The effect of leaving a group on one statement or request, if there is one.
type Effect = Option<(Need, String)>;

/// Everything that an examination reads.
pub(super) struct UsageInputs {
    pub(super) state: Arc<ControlState>,
    pub(super) log: Arc<LogActivity>,
    pub(super) traffic: RecordedTraffic,
    /// The latest query of each principal on the lake.
    pub(super) lake_queries: Vec<LastQuery>,
    /// The start of the examined period.
    pub(super) since: Timestamp,
}

/// The findings on the open items of one member.
struct MemberUsage {
    findings: BTreeMap<GroupName, UsageFinding>,
    /// The start of the period in which each of these groups is examined.
    since: BTreeMap<GroupName, Timestamp>,
}

impl MemberUsage {
    /// Records an effect at `at`, unless a more important one is known.
    fn record(&mut self, group: &GroupName, at: Timestamp, effect: Effect) {
        let is_in_period = self.since.get(group).is_some_and(|since| *since <= at);
        if let (Some((need, reason)), Some(known), true) =
            (effect, self.findings.get_mut(group), is_in_period)
        {
            *known =
                known.clone().max(UsageFinding { usage: MembershipUsage { need, at }, reason });
        }
    }

    /// Records which of the member's groups one statement or request needed.
    ///
    /// `effect_of(group, already_left)` returns what would change if the member left `group` after
    /// leaving the groups in `already_left`, or `None` if nothing would change.
    fn examine(
        &mut self,
        at: Timestamp,
        mut effect_of: impl FnMut(&GroupName, &BTreeSet<GroupName>) -> Effect,
    ) {
        // First try leaving each group on its own.
        let mut dispensable = BTreeSet::new();
        for group in self.since.clone().into_keys() {
            let effect = effect_of(&group, &BTreeSet::new());
            if effect.is_some() {
                self.record(&group, at, effect);
            } else {
                dispensable.insert(group);
            }
        }

        // Two groups that grant the same right both appear dispensable, but they must not both be
        // removed. So try leaving each dispensable group after all the others.
        if dispensable.len() < 2 {
            return;
        }
        for group in &dispensable {
            let mut other_groups = dispensable.clone();
            other_groups.remove(group);
            if effect_of(group, &other_groups).is_some() {
                let names: Vec<&str> = other_groups.iter().map(GroupName::as_str).collect();
                let reason = format!("It would be needed without {}.", names.join(" and "));
                self.record(group, at, Some((Need::Redundant, reason)));
            }
        }
    }
}

impl UsageInputs {
    /// Returns, for each group membership in an access review, whether and when it was last needed.
    ///
    /// A membership was needed if something that the member did would have turned out differently
    /// without it. This checks SQL statements, administrative actions and queries of the audit log.
    pub(super) fn examine(&self, mut replayer: TrafficReplayer) -> UsageFindings {
        let mut members = self.members_under_review();

        // Evaluate the policies again for each batch of similar statements. `usage.examine` calls
        // the closure for each of the member's groups, and records any difference that it reports.
        // A statement counts for the principal that ran it and for those that it acted for.
        for statements in &self.traffic.groups {
            for id in statements.chain().flat_map(str::parse::<PrincipalId>) {
                let Some(usage) = members.get_mut(&id) else { continue };
                usage.examine(statements.last_at, |group, already_left| {
                    // A statement may have run under a template, an approval given in advance to
                    // certain groups.
                    if let Some(effect) = self.effect_of_template(statements, group) {
                        return Some(effect);
                    }
                    let removal = GroupRemoval { member: &id, group, already_left };
                    let result = replayer.replay(&self.traffic, statements, Some(removal));
                    describe_replay(statements, result)
                });
            }
        }

        // Votes, requests and changes of settings are in the event log.
        for (id, usage) in &mut members {
            self.examine_log(replayer.current_policies(), id, usage);
        }

        // A query on the audit log counts as a use of every group that grants access to it. Many pages of the console
        // query it in passing, so those count only for the groups of auditors.
        for LastQuery { principal, at, is_from_console } in &self.lake_queries {
            let Some(usage) = members.get_mut(principal) else { continue };
            // The keys of `usage.since` are the member's groups that are under review.
            for group in usage.since.clone().keys() {
                let is_counted = !is_from_console
                    || group.as_str().starts_with(writ_control_core::GROUP_AUDITORS);
                if is_counted && self.grants_lake_access(group) {
                    let reason = "The member queried the audit log.".to_owned();
                    usage.record(group, *at, Some((Need::Needed, reason)));
                }
            }
        }

        members.into_iter().map(|(id, usage)| (id, usage.findings)).collect()
    }

    fn members_under_review(&self) -> BTreeMap<PrincipalId, MemberUsage> {
        let mut members = BTreeMap::new();
        let items = self.state.log.reviews.items();
        for (id, group, _) in items.filter(|(id, _, it)| self.state.review_status(id, it).is_open())
        {
            let joined = self.log.principals.get(id).and_then(|it| it.joined.get(group));
            let at = joined.map_or(self.since, |it| self.since.max(*it));
            let new = || MemberUsage { findings: BTreeMap::new(), since: BTreeMap::new() };
            let member = members.entry(id.clone()).or_insert_with(new);
            let reason = "Nothing would have been decided differently without it.".to_owned();
            let usage = MembershipUsage { need: Need::Unused, at };
            member.findings.insert(group.clone(), UsageFinding { usage, reason });
            member.since.insert(group.clone(), at);
        }
        members
    }

    fn grants_lake_access(&self, group: &GroupName) -> bool {
        let name = group.as_str();
        READER_GROUPS.contains(&name)
            || name.starts_with(ENVIRONMENT_READER_PREFIX)
            || self.state.databases.values().any(|it| it.owner == name)
    }

    /// A template names its users itself, so the replay of policy does not show that it needs a group.
    fn effect_of_template(&self, statements: &StatementGroup, group: &GroupName) -> Effect {
        let name = statements.rules().find_map(|it| it.strip_prefix(RULE_PREFIX))?;
        let is_for_group = self.log.template_groups.get(name)?.contains(group);
        is_for_group.then(|| (Need::Needed, format!("The member ran the template {name}.")))
    }

    /// Records in `usage` which groups the member `id` needed for its actions in the event log,
    /// such as votes and requests. The keys of `usage.since` are the member's groups under review.
    fn examine_log(&self, policies: &Policies, id: &PrincipalId, usage: &mut MemberUsage) {
        let Some(activity) = self.log.principals.get(id) else { return };

        // An action, such as a vote, counts for each group that permits it.
        for group in usage.since.clone().keys() {
            if let Some((acted_at, action)) = activity.actions.get(group.as_str()) {
                let reason = format!("The member {action}.");
                usage.record(group, *acted_at, Some((Need::Needed, reason)));
            }
        }

        // Policies can depend on how the user logged in (`amr`), which the log does not record.
        // Each request is therefore evaluated both with no method and with every method that a rule
        // mentions.
        let methods_in_rules = strings_in_rules_with_attributes(&self.state.policies, &["amr"]);
        let possible_logins = [Vec::new(), methods_in_rules.unwrap_or_default()];

        for (request, at) in &activity.requests {
            let description = match request {
                PolicyRequest::Access { group, .. } => format!("temporary access to {group}"),
                PolicyRequest::Deployment { database, .. } => format!("a deployment to {database}"),
            };

            // The request needed `group` if leaving it changes whether the request is allowed, or
            // who must approve it. `already_left` are other groups to leave out on both sides,
            // which reveals groups that can stand in for each other.
            usage.examine(*at, |group, already_left| {
                let is_left_out_before = |name: &GroupName| already_left.contains(name);
                let is_left_out_after =
                    |name: &GroupName| already_left.contains(name) || name == group;
                for amr in &possible_logins {
                    let terms_before =
                        self.terms_of(policies, id, &is_left_out_before, request, *at, amr);
                    let terms_after =
                        self.terms_of(policies, id, &is_left_out_after, request, *at, amr);
                    if terms_before != terms_after {
                        let reason = format!("The member requested {description}.");
                        return Some((Need::Needed, reason));
                    }
                }
                None
            });
        }
    }

    /// Decides `request` as if the principal `id` had left the groups that `has_left` selects.
    /// `amr` lists the authentication methods of its login.
    ///
    /// Returns the terms of approval and whether the principal may connect to the database, or
    /// `None` if the request would be refused.
    fn terms_of(
        &self,
        policies: &Policies,
        id: &PrincipalId,
        has_left: &dyn Fn(&GroupName) -> bool,
        request: &PolicyRequest,
        at: Timestamp,
        amr: &[String],
    ) -> Option<(HoldTerms, bool)> {
        let mut actor = self.state.resolve_actor_chain(id).ok()?;
        actor.principal.groups.retain(|group| !has_left(group));

        match request.clone() {
            PolicyRequest::Access { group, duration, emergency } => {
                let access = RequestedAccess { group, duration, emergency };
                let (_, terms) =
                    policies.decide_access_request(&actor.principal, &access, at, amr).ok()?;

                // A request for a group involves no database that could refuse a connection.
                let may_connect = true;
                Some((terms, may_connect))
            }
            PolicyRequest::Deployment { environment, database: name, duration } => {
                let (_, database) = self.state.database_in_environment(&environment, &name)?;
                let epoch = self.state.epoch;
                let subject = PolicySubject { actor: &actor, database, is_protected: true, epoch };

                // The requester must be able to see the database.
                let context = RequestContext::at_time(at);
                let connect_decision = policies.decide_connect(&subject, &context);
                let may_connect = connect_decision.verdict == Verdict::Allow;

                let (_, terms) = policies.decide_deployment(&subject, duration, at, amr).ok()?;
                Some((terms, may_connect))
            }
        }
    }
}

/// Explains to a reviewer how the replay of `statements` without a group differed from the
/// decision with that group. Returns `None` if the group made no difference.
fn describe_replay(statements: &StatementGroup, result: ReplayResult) -> Effect {
    use DecisionChange as C;
    let place = format!("{}/{}", statements.inputs.environment, statements.inputs.database);

    let changes = match result {
        Ok(changes) => changes,
        // No group could have allowed a statement that was denied without being analyzed.
        Err(ReplayObstacle::NoFacts) if statements.inputs.decision == "deny" => return None,
        Err(obstacle) => {
            // Only the first clause of the obstacle's message fits into the sentence.
            let why = obstacle.as_str().split(';').next().unwrap_or_default();
            let reason = format!("Some statements on {place} cannot be replayed, because {why}.");
            return Some((Need::Unknown, reason));
        }
    };

    // Only one change is reported. A loss of access takes precedence over a gain.
    let (change, cause) =
        changes.into_iter().min_by_key(|(change, _)| (change.widens_access(), *change))?;

    let outcome = match change {
        C::Refused => "would have been refused".to_owned(),
        C::Held => "would have needed approval".to_owned(),
        C::Masked => format!("would have seen {cause} masked"),
        C::HarderApproval => "would have needed more approval".to_owned(),
        C::TighterLimits => "would have had tighter limits".to_owned(),
        C::OtherRole => "would have run under another database role".to_owned(),
        C::Allowed => "would have been allowed".to_owned(),
        C::Approvable => "would have been held instead of refused".to_owned(),
        C::Unmasked => format!("would have seen {cause} unmasked"),
        C::EasierApproval => "would have needed less approval".to_owned(),
        C::LooserLimits => "would have had looser limits".to_owned(),
    };

    // If leaving the group would widen access, then the group restricts its member.
    let need = if change.widens_access() { Need::Restricting } else { Need::Needed };
    Some((need, format!("Without it, a statement on {place} {outcome}.")))
}
