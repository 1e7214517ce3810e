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

pub(super) fn account_histories(events: &[TimedEvent]) -> AccountHistories {
    let mut histories: BTreeMap<String, AccountHistory> = BTreeMap::new();
    for event in events {
        let kind = event.body.kind.as_str();
        // `review-completed` tests that a listed membership is decided.
        if kind == "access_reviewed" || kind == "review_items_added" {
            let payload = event.payload();
            let list_path = if kind == "access_reviewed" { "/accounts" } else { "/memberships" };
            let accounts = payload.pointer(list_path).and_then(serde_json::Value::as_array);
            for account in accounts.into_iter().flatten() {
                if let Some(history) = histories.get_mut(json_str_at(account, "/id")) {
                    history.reviewed.push(event.at);
                }
            }
            continue;
        }

        if !kind.starts_with("principal_") {
            continue;
        }

        let payload = event.payload();
        if kind == "principal_added" {
            let is_disabled = payload.pointer("/principal/disabled") == Some(&true.into());
            let history = AccountHistory {
                added_at: event.at,
                added_by: event.body.actor.clone(),
                groups: join_commas(json_strings_at(&payload, "/principal/groups")),
                on_behalf_of: json_str_at(&payload, "/principal/on_behalf_of").to_owned(),
                reviewed: Vec::new(),
                disabled: if is_disabled { vec![(event.at, None)] } else { Vec::new() },
            };
            histories.insert(json_str_at(&payload, "/principal/id").to_owned(), history);
            continue;
        }

        let Some(history) = histories.get_mut(json_str_at(&payload, "/id")) else { continue };
        let ongoing_disablement =
            history.disabled.last_mut().filter(|(_, enabled_at)| enabled_at.is_none());
        match (kind, ongoing_disablement) {
            ("principal_disabled", None) => history.disabled.push((event.at, None)),
            ("principal_enabled", Some((_, enabled_at))) => *enabled_at = Some(event.at),
            ("principal_groups_set", _) => {
                history.groups = join_commas(json_strings_at(&payload, "/groups"));
            }
            _ => {}
        }
    }

    AccountHistories(histories)
}

/// Returns one row per account created before the period ended.
pub(super) fn account_rows(
    lives: &AccountHistories,
    sessions: &SessionFold<'_>,
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<AccountRow> {
    let end = settings.period_end;
    let days_since = |at: Moment| end.micros_since(at).max(0) / DAY_US;

    let mut rows = Vec::new();
    for (principal, history) in lives.0.iter().filter(|(_, history)| history.added_at < end) {
        let leaver = sessions.leavers().find(principal).filter(|leaver| leaver.left_at < end);
        // A rehired user had to stay disabled only until the return date.
        let absent_until = leaver.and_then(|leaver| leaver.returned).unwrap_or(end).min(end);
        let disabled_at = history.disabled_since(absent_until);

        let mut hours_to_disable = None;
        let mut sessions_after_leaving = 0;
        if let Some(leaver) = leaver {
            let count = sessions.count_leaver_sessions(principal, leaver.left_at, absent_until);
            sessions_after_leaving = i64::try_from(count).unwrap_or(i64::MAX);
            if let Some(disabled_at) = disabled_at {
                let delay_micros = disabled_at.micros_since(leaver.left_at).max(0);
                hours_to_disable =
                    Some(delay_micros / HOUR_US + i64::from(delay_micros % HOUR_US > 0));
            }
        }

        let enable_times = history.disabled.iter().filter_map(|(_, enabled_at)| *enabled_at);
        let last_enabled_at = enable_times.filter(|at| *at < end).max();
        let last_used_at = sessions.last_use_before(principal, end);
        let activity_times = [Some(history.added_at), last_enabled_at, last_used_at];
        let last_active_at = activity_times.into_iter().flatten().max().unwrap_or(end);

        let last_reviewed_at = history.reviewed.iter().rfind(|at| **at < end).copied();
        let state_at_end =
            if history.disabled_since(end).is_some() { "disabled" } else { "enabled" };

        rows.push(AccountRow {
            principal: names.intern(principal),
            kind: names.intern(principal.split(':').next().unwrap_or_default()),
            groups: names.intern(&history.groups),
            on_behalf_of: names.intern(&history.on_behalf_of),
            state_at_end: names.intern(state_at_end),
            added_at: history.added_at,
            added_by: names.intern(&history.added_by),
            disabled_at,
            idle_days: Some(days_since(last_active_at)),
            left_at: leaver.map(|leaver| leaver.left_at),
            hours_to_disable,
            sessions_after_leaving,
            review_age_days: Some(days_since(last_reviewed_at.unwrap_or(history.added_at))),
        });
    }
    rows
}
