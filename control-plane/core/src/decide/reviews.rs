//! Decides the commands of access reviews.

use writ_model::{BindingDigest, DurationMs, Timestamp};

use super::identity::principals;
use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::reviews::ReviewCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::actor::ActorName;
use crate::types::refusal::Refusal;
use crate::types::reviews::{Membership, MembershipUsage, Need, ReviewItem, ReviewSettings};
use crate::types::text::check_length;

/// The most memberships in one event.
const MEMBERSHIPS_PER_EVENT_MAX: usize = 1_000;
/// The shortest interval and time to decide.
const PERIOD_MIN: DurationMs = DurationMs::from_seconds(10);
/// The longest ones. Every framework asks for a review at least once a year.
const PERIOD_MAX: DurationMs = DurationMs::from_seconds(366 * 24 * 60 * 60);

/// Checks a command about access reviews, and returns the events to append to the log. In an access
/// review, reviewers decide for each group membership whether to keep or end it.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &ReviewCommand,
) -> Result<Vec<Event>, Refusal> {
    match command {
        ReviewCommand::SetSettings { settings } => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            check_settings(state, settings)?;
            if *settings == *state.log.reviews.settings {
                return Ok(Vec::new());
            }
            Ok(vec![Event::ReviewSettingsSet { settings: settings.clone() }])
        }
        // The system starts a review only when one is due.
        ReviewCommand::Start if *actor == ActorName::System => {
            // The first review is scheduled from the cluster's creation time, which `state` does
            // not hold. Passing the earliest possible time makes the first review count as due, so
            // only later reviews are checked against their schedule here.
            let created_at = Timestamp(i64::MIN);
            let next_start = state.log.reviews.next_start(created_at);
            let is_due = next_start.is_some_and(|start| start <= at);
            Ok(if is_due { start_events(state, at) } else { Vec::new() })
        }
        // An administrator may start a review at any time.
        ReviewCommand::Start => {
            require_group_member(state, actor, &[GROUP_ADMINS])?;
            Ok(start_events(state, at))
        }
        ReviewCommand::Decide { membership, keep, note, usage, unrestricted_in } => {
            state.check_may_review(actor, at, &membership.id, &membership.group)?;
            check_length("the note", note)?;
            decide_item(state, at, membership, *keep, note, *usage, *unrestricted_in)
        }
    }
}

fn check_settings(state: &ControlState, settings: &ReviewSettings) -> Result<(), Refusal> {
    let ReviewSettings { interval, due_after, reviewers } = settings;
    if !interval.iter().chain([due_after]).all(|it| (PERIOD_MIN..=PERIOD_MAX).contains(it)) {
        return Err(Refusal::Invalid(format!(
            "the interval and the time to decide must be between {} and {}",
            PERIOD_MIN.describe(),
            PERIOD_MAX.describe()
        )));
    }
    let mut named = reviewers.iter().flat_map(|(group, reviewer)| [group, reviewer]);
    if let Some(name) = named.find(|it| !state.groups.contains(it)) {
        let name = name.to_string();
        return Err(Refusal::NotFound { kind: "group", name, list: "writ identities list" });
    }
    match reviewers.values().find(|it| state.are_all_groups_unguarded([*it])) {
        Some(group) => Err(Refusal::Invalid(format!(
            "{group} cannot review, because one administrator can add anybody to it; choose a guarded group"
        ))),
        None => Ok(()),
    }
}

fn start_events(state: &ControlState, at: Timestamp) -> Vec<Event> {
    let reviews = &state.log.reviews;
    let review = reviews.latest.map_or(1, |(number, _)| number.saturating_add(1));
    let due_at = at.plus(reviews.settings.due_after);
    let members = state.principals.values().filter(|it| !it.disabled);
    let memberships: Vec<Membership> = members
        .flat_map(|member| member.groups.iter().map(move |group| (&member.id, group)))
        .filter(|(id, group)| reviews.item(id, group).is_none_or(ReviewItem::is_complete))
        .map(|(id, group)| Membership { id: id.clone(), group: group.clone() })
        .collect();
    let reviewers =
        memberships.iter().flat_map(|it| reviews.settings.reviewer_of(&it.group).parse());
    let reviewers = reviewers.collect();
    let count = memberships.len() as u64;
    let lists = memberships.chunks(MEMBERSHIPS_PER_EVENT_MAX);
    let lists =
        lists.map(|it| Event::ReviewItemsAdded { review, due_at, memberships: it.to_vec() });
    [Event::ReviewStarted { review, due_at, count, reviewers }].into_iter().chain(lists).collect()
}

/// Returns the events for a reviewer's decision to `keep` a group membership or to end it.
///
/// Policies can forbid things to a group, so leaving a group can widen a member's access. Two
/// results of an earlier analysis show whether it would. `usage` tells how the membership affected
/// the member's statements. `unrestricted_in` is set if no rule restricts the group, and holds the
/// digest of the policies and groups that were analyzed.
fn decide_item(
    state: &ControlState,
    at: Timestamp,
    Membership { id, group }: &Membership,
    keep: bool,
    note: &str,
    usage: Option<MembershipUsage>,
    unrestricted_in: Option<BindingDigest>,
) -> Result<Vec<Event>, Refusal> {
    // The membership must be under review and still undecided.
    let item = state.log.reviews.item(id, group).ok_or_else(|| Refusal::NotFound {
        kind: "membership under review",
        name: format!("{id} in {group}"),
        list: "writ reviews list",
    })?;
    let status = state.review_status(id, item);
    if !status.is_open() {
        return Err(Refusal::Conflict(format!(
            "the review of {id} in {group} is closed as {}; to change the groups, run `writ identities groups`",
            status.as_str()
        )));
    }

    // A membership that comes from an identity provider does not end here, because the provider
    // would restore it at the next login.
    let ends_now = !keep && state.provider_of_membership(id, group).is_none();

    // A removal needs no second administrator if it can only reduce access. For that, the analysis
    // must still be current, the group must not select a database role, and the membership must not
    // have restricted the member. The administrators' group never qualifies, because a reviewer
    // could then remove the people who approve changes.
    let is_restricting = usage.is_some_and(|usage| usage.need == Need::Restricting);
    let only_reduces_access = ends_now
        && unrestricted_in == Some(state.policy_and_groups_digest(id))
        && !state.selects_database_role(group)
        && !is_restricting
        && group.as_str() != GROUP_ADMINS;

    let mut events = vec![Event::MembershipReviewed {
        review: item.review,
        id: id.clone(),
        group: group.clone(),
        keep,
        note: note.trim().to_owned(),
        usage,
        only_reduces_access,
    }];
    if ends_now {
        let mut groups = state.groups_of(id);
        groups.remove(group);
        events.extend(principals::set_groups(state, at, id, &groups)?);
    }

    Ok(events)
}
