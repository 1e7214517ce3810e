//! Builds the `accounts` table, including when terminated users were disabled.

use std::collections::BTreeMap;

use super::sessions::SessionFold;
use super::{TimedEvent, json_str_at, json_strings_at};
use crate::moment::{DAY_US, HOUR_US, Moment};
use crate::tables::{AccountRow, PeriodSettings};
use crate::text::{StringInterner, join_commas};

/// The history of one account.
#[derive(Debug)]
struct AccountHistory {
    added_at: Moment,
    added_by: String,
    groups: String,
    on_behalf_of: String,
    /// The times of its access reviews.
    reviewed: Vec<Moment>,
    /// The intervals during which it was disabled. The last one may be open.
    disabled: Vec<(Moment, Option<Moment>)>,
}

impl AccountHistory {
    /// Returns when the account was disabled, if it was still disabled at `end`.
    fn disabled_since(&self, end: Moment) -> Option<Moment> {
        let lasted = |(from, to): &&(Moment, Option<Moment>)| {
            *from < end && to.is_none_or(|enabled| enabled >= end)
        };
        self.disabled.iter().rev().find(lasted).map(|(from, _)| *from)
    }
}

/// The history of every account, by principal.
#[derive(Debug)]
pub(super) struct AccountHistories(BTreeMap<String, AccountHistory>);

/// Reconstructs the history of every account from the control plane's events.
pub(super) fn account_histories(events: &[TimedEvent]) -> AccountHistories {
    let mut histories = AccountHistories(BTreeMap::new());
    for event in events {
        match event.body.kind.as_str() {
            "access_reviewed" => histories.record_review(event, "/accounts"),
            // Being listed counts as a review, because `review-completed` tests for the decision.
            "review_items_added" => histories.record_review(event, "/memberships"),
            "principal_added" => histories.add_account(event),
            kind if kind.starts_with("principal_") => histories.update_account(event),
            _ => {}
        }
    }
    histories
}

impl AccountHistories {
    /// Records a review of each account in the event's array at `list_path`.
    fn record_review(&mut self, event: &TimedEvent, list_path: &str) {
        let payload = event.payload();
        let accounts = payload.pointer(list_path).and_then(serde_json::Value::as_array);
        for account in accounts.into_iter().flatten() {
            if let Some(history) = self.0.get_mut(json_str_at(account, "/id")) {
                history.reviewed.push(event.at);
            }
        }
    }

    /// Starts the history of the account that a `principal_added` event creates.
    fn add_account(&mut self, event: &TimedEvent) {
        let payload = event.payload();
        let is_disabled = payload.pointer("/principal/disabled") == Some(&true.into());
        let history = AccountHistory {
            added_at: event.at,
            added_by: event.body.actor.clone(),
            groups: join_commas(json_strings_at(&payload, "/principal/groups")),
            on_behalf_of: json_str_at(&payload, "/principal/on_behalf_of").to_owned(),
            reviewed: Vec::new(),
            disabled: if is_disabled { vec![(event.at, None)] } else { Vec::new() },
        };
        self.0.insert(json_str_at(&payload, "/principal/id").to_owned(), history);
    }

    /// Applies an event that disables or enables an account, or sets its groups.
    fn update_account(&mut self, event: &TimedEvent) {
        let payload = event.payload();
        let Some(history) = self.0.get_mut(json_str_at(&payload, "/id")) else { return };

        // The account is disabled if its last interval of being disabled has no end yet.
        let open_interval =
            history.disabled.last_mut().filter(|(_, enabled_at)| enabled_at.is_none());
        match (event.body.kind.as_str(), open_interval) {
            ("principal_disabled", None) => history.disabled.push((event.at, None)),
            ("principal_enabled", Some((_, enabled_at))) => *enabled_at = Some(event.at),
            ("principal_groups_set", _) => {
                history.groups = join_commas(json_strings_at(&payload, "/groups"));
            }
            _ => {}
        }
    }
}

/// Returns one row for each account created before the audit period ended, with its state at that
/// end. A "leaver" is a user who is on the list of people that left the organization.
pub(super) fn account_rows(
    histories: &AccountHistories,
    sessions: &SessionFold<'_>,
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<AccountRow> {
    let end = settings.period_end;
    let days_since = |time: Moment| end.micros_since(time).max(0) / DAY_US;

    let mut rows = Vec::new();
    for (principal, history) in &histories.0 {
        if history.added_at >= end {
            continue;
        }

        // A leaver's account must stay disabled until the period ends or the user returns.
        // `disabled_at` is the start of the disabled span that lasts until then, if there is one.
        let leaver = sessions.leavers().find(principal).filter(|leaver| leaver.left_at < end);
        let returned_at = leaver.and_then(|leaver| leaver.returned);
        let absent_until = returned_at.unwrap_or(end).min(end);
        let disabled_at = history.disabled_since(absent_until);

        // Measure how long such an account stayed enabled, and whether it was used.
        let mut hours_to_disable = None;
        let mut sessions_after_leaving = 0;
        if let Some(leaver) = leaver {
            let count = sessions.count_leaver_sessions(principal, leaver.left_at, absent_until);
            sessions_after_leaving = i64::try_from(count).unwrap_or(i64::MAX);
            hours_to_disable = disabled_at.map(|time| hours_rounded_up(leaver.left_at, time));
        }

        // An account that was never reviewed counts from its creation.
        let last_review = history.reviewed.iter().rfind(|time| **time < end).copied();
        let review_age_days = days_since(last_review.unwrap_or(history.added_at));

        let last_used_at = sessions.last_use_before(principal, end);
        let idle_days = days_since(last_activity(history, last_used_at, end));
        let is_disabled = history.disabled_since(end).is_some();
        let state_at_end = if is_disabled { "disabled" } else { "enabled" };
        let kind = principal.split(':').next().unwrap_or_default();

        rows.push(AccountRow {
            principal: names.intern(principal),
            kind: names.intern(kind),
            groups: names.intern(&history.groups),
            on_behalf_of: names.intern(&history.on_behalf_of),
            state_at_end: names.intern(state_at_end),
            added_at: history.added_at,
            added_by: names.intern(&history.added_by),
            disabled_at,
            idle_days: Some(idle_days),
            left_at: leaver.map(|leaver| leaver.left_at),
            hours_to_disable,
            sessions_after_leaving,
            review_age_days: Some(review_age_days),
        });
    }
    rows
}

/// Returns the hours from `start` to `end`, rounded up, or 0 if `end` is earlier.
fn hours_rounded_up(start: Moment, end: Moment) -> i64 {
    let micros = end.micros_since(start).max(0);
    micros / HOUR_US + i64::from(micros % HOUR_US > 0)
}

/// Returns the last time before `end` at which an account was created, enabled or used.
fn last_activity(history: &AccountHistory, last_used_at: Option<Moment>, end: Moment) -> Moment {
    let enable_times = history.disabled.iter().filter_map(|(_, enabled_at)| *enabled_at);
    let last_enabled_at = enable_times.filter(|time| *time < end).max();
    let activity_times = [Some(history.added_at), last_enabled_at, last_used_at];
    activity_times.into_iter().flatten().max().unwrap_or(end)
}
