//! Translates the calls about access reviews.

use std::collections::BTreeMap;

use tonic::Status;
use writ_control_core::reviews::{
    ItemStatus, Membership, ReviewCommand, ReviewItem, ReviewSettings,
};
use writ_control_core::{ActorName, ControlState};
use writ_model::{DurationMs, GroupName, PrincipalId, Timestamp};
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::convert::parse_id;
use crate::grpc::admin_handler::AdminHandler;
use crate::operations::READERS;
use crate::reviews::Examination;

/// Lists the items of the access reviews that the caller may see. An item is one group membership
/// that a reviewer must keep or end.
///
/// `all` includes the closed items. `with_usage` adds when each open item's membership was last
/// needed, which is found by replaying the member's past statements.
pub(super) async fn list(
    admin: &AdminHandler,
    caller: &Caller,
    v1::ListReviewsRequest { all, with_usage }: v1::ListReviewsRequest,
) -> v1::ListReviewsReply {
    let state = admin.leader.state();
    let reviews = &state.log.reviews;
    let sees_all = state.is_member(caller.id(), &READERS);

    // Members of `READERS` see every item. Other callers see the items that they review.
    let mut listed = Vec::new();
    let mut lists_open_item = false;
    for (id, group, item) in reviews.items() {
        let is_open = state.review_status(id, item).is_open();
        if !all && !is_open {
            continue;
        }
        if sees_all || state.is_member(caller.id(), &[reviews.settings.reviewer_of(group)]) {
            listed.push((id, group, item));
            lists_open_item |= is_open;
        }
    }
    listed.sort_by_key(|(id, group, _)| (*group, *id));

    // The replay can take seconds, and concerns only open items, so it is skipped if none is
    // listed. `examine` returns `None` while it has no result yet.
    let needs_usage = with_usage && lists_open_item;
    let examination = if needs_usage { admin.reviews.examine().await } else { None };
    let usage_problem = match &examination {
        Some(examination) => examination.usage.as_ref().err().cloned().unwrap_or_default(),
        None if needs_usage => "Writ is still replaying the members' statements".to_owned(),
        None => String::new(),
    };

    // Convert the selected items to their wire form.
    let mut writer = ItemWriter {
        state: &state,
        caller: (caller.id(), admin.leader.log_time()),
        examination: examination.as_deref(),
        members: BTreeMap::new(),
    };
    let mut items = Vec::new();
    for (id, group, item) in listed {
        items.push(writer.write_item(id, group, item));
    }

    let (latest_review, started_at) = reviews.latest.unwrap_or_default();
    v1::ListReviewsReply {
        items,
        settings: sees_all.then(|| settings_to_proto(&reviews.settings)),
        latest_review,
        started_at_micros: started_at.0,
        next_review_at_micros: admin.reviews.next_start(&state).map_or(0, |start| start.0),
        examined_at_micros: examination.as_ref().map_or(0, |examination| examination.at.0),
        usage_problem,
    }
}

/// Converts the items for one caller.
struct ItemWriter<'a> {
    state: &'a ControlState,
    caller: (&'a PrincipalId, Timestamp),
    examination: Option<&'a Examination>,
    /// The members of the reviewer groups that were looked up.
    members: BTreeMap<&'a str, Vec<ActorName>>,
}

impl<'a> ItemWriter<'a> {
    /// Returns true unless other people are the reviewers of this membership, and one of them may decide.
    fn is_for_caller(&mut self, id: &PrincipalId, group: &GroupName) -> bool {
        let state = self.state;
        let (caller, at) = self.caller;
        let reviewer = state.log.reviews.settings.reviewer_of(group);
        if state.is_member(caller, &[reviewer]) {
            return true;
        }
        let members = self.members.entry(reviewer).or_insert_with(|| {
            let members = state.principals.keys().filter(|it| state.is_member(it, &[reviewer]));
            members.cloned().map(ActorName::Principal).collect()
        });
        members.iter().all(|it| state.check_may_review(it, at, id, group).is_err())
    }

    /// Converts one item of an access review, the membership of `id` in `group`, to its wire form
    /// as the caller sees it. Absent values become empty or zero.
    fn write_item(
        &mut self,
        id: &'a PrincipalId,
        group: &'a GroupName,
        item: &'a ReviewItem,
    ) -> v1::ReviewItem {
        let state = self.state;
        let (caller, now) = self.caller;
        let decision = item.decision.as_ref();
        let status = state.review_status(id, item);

        // The caller's inbox shows the undecided items that the caller may decide. An administrator
        // may decide any item, so `is_for_caller` excludes those that the group's own reviewers can
        // handle.
        let reviewer = ActorName::Principal(caller.clone());
        let refusal = state.check_may_review(&reviewer, now, id, group).err();
        let is_in_callers_inbox =
            status == ItemStatus::Waiting && refusal.is_none() && self.is_for_caller(id, group);

        // The usage tells whether and when the member last needed the group. An open item takes it
        // from the latest analysis. Otherwise, it is the usage that was stored with the decision.
        let finding = match self.examination {
            Some(examination) if status.is_open() => examination.find(id, group),
            _ => None,
        };
        let usage = match finding {
            Some(finding) => Some(finding.usage),
            None => decision.and_then(|decision| decision.usage),
        };
        let provider = state.provider_of_membership(id, group);

        let why_caller_cannot_decide = match refusal {
            Some(refusal) => refusal.to_string(),
            None => String::new(),
        };

        v1::ReviewItem {
            principal: id.to_string(),
            group: group.to_string(),
            review: item.review,
            due_at_micros: item.due_at.0,
            status: status.as_str().to_owned(),
            need: usage.map_or("", |usage| usage.need.as_str()).to_owned(),
            need_at_micros: usage.map_or(0, |usage| usage.at.0),
            need_reason: finding.map(|finding| finding.reason.clone()).unwrap_or_default(),
            reviewer_group: state.log.reviews.settings.reviewer_of(group).to_owned(),
            provider: provider.map(|(name, _)| name.to_string()).unwrap_or_default(),
            provider_group: provider.map_or("", |(_, group_name)| group_name).to_owned(),
            decided_by: decision.map(|decision| decision.by.to_string()).unwrap_or_default(),
            decided_at_micros: decision.map_or(0, |decision| decision.at.0),
            note: decision.map(|decision| decision.note.clone()).unwrap_or_default(),
            is_in_callers_inbox,
            why_caller_cannot_decide,
        }
    }
}

pub(super) fn decision_command(
    admin: &AdminHandler,
    v1::DecideMembershipRequest { principal, group, remove, note }: v1::DecideMembershipRequest,
) -> Result<ReviewCommand, Status> {
    let id = parse_id("principal", &principal)?;
    let group = parse_id("group", &group)?;
    let state = admin.leader.state();
    let is_unrestricted =
        remove && !admin.visibility.compiled_policies(&state)?.may_joining_group_restrict(&group);
    Ok(ReviewCommand::Decide {
        usage: admin.reviews.latest().and_then(|it| Some(it.find(&id, &group)?.usage)),
        unrestricted_in: is_unrestricted.then(|| state.policy_and_groups_digest(&id)),
        membership: Membership { id, group },
        keep: !remove,
        note,
    })
}

pub(super) fn parse_settings(settings: v1::ReviewSettings) -> Result<ReviewSettings, Status> {
    let v1::ReviewSettings { interval_ms, due_after_ms, reviewers } = settings;
    let parse = |(group, reviewer): (String, String)| {
        Ok((parse_id("reviewers", &group)?, parse_id("reviewers", &reviewer)?))
    };
    Ok(ReviewSettings {
        interval: (interval_ms > 0).then_some(DurationMs(interval_ms)),
        due_after: DurationMs(due_after_ms),
        reviewers: reviewers.into_iter().map(parse).collect::<Result<_, Status>>()?,
    })
}

fn settings_to_proto(settings: &ReviewSettings) -> v1::ReviewSettings {
    let ReviewSettings { interval, due_after, reviewers } = settings;
    v1::ReviewSettings {
        interval_ms: interval.map_or(0, |it| it.0),
        due_after_ms: due_after.0,
        reviewers: reviewers.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect(),
    }
}
