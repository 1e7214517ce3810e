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
    let mut lives: BTreeMap<String, AccountHistory> = BTreeMap::new();
    for event in events {
        let kind = event.body.kind.as_str();
        // `review-completed` tests that a listed membership is decided.
        if kind == "access_reviewed" || kind == "review_items_added" {
            let payload = event.payload();
            let list = if kind == "access_reviewed" { "/accounts" } else { "/memberships" };
            let accounts = payload.pointer(list).and_then(serde_json::Value::as_array);
            for account in accounts.into_iter().flatten() {
                let life = lives.get_mut(json_str_at(account, "/id"));
                life.into_iter().for_each(|life| life.reviewed.push(event.at));
            }
            continue;
        }

        if !kind.starts_with("principal_") {
            continue;
        }

        let payload = event.payload();
        if kind == "principal_added" {
            let is_disabled = payload.pointer("/principal/disabled") == Some(&true.into());
            let life = AccountHistory {
                added_at: event.at,
                added_by: event.body.actor.clone(),
                groups: join_commas(json_strings_at(&payload, "/principal/groups")),
                on_behalf_of: json_str_at(&payload, "/principal/on_behalf_of").to_owned(),
                reviewed: Vec::new(),
                disabled: is_disabled.then_some((event.at, None)).into_iter().collect(),
            };
            lives.insert(json_str_at(&payload, "/principal/id").to_owned(), life);
            continue;
        }

        let Some(life) = lives.get_mut(json_str_at(&payload, "/id")) else { continue };
        let shut = life.disabled.last_mut().filter(|(_, enabled)| enabled.is_none());
        match (kind, shut) {
            ("principal_disabled", None) => life.disabled.push((event.at, None)),
            ("principal_enabled", Some(shut)) => shut.1 = Some(event.at),
            ("principal_groups_set", _) => {
                life.groups = join_commas(json_strings_at(&payload, "/groups"))
            }
            _ => {}
        }
    }

    AccountHistories(lives)
}

/// Returns one row per account created before the period ended.
pub(super) fn account_rows(
    lives: &AccountHistories,
    sessions: &SessionFold<'_>,
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<AccountRow> {
    let end = settings.period_end;
    let mut row = |(principal, life): (&String, &AccountHistory)| {
        let leaver = sessions.leavers().find(principal).filter(|leaver| leaver.left_at < end);
        // A rehired user had to stay disabled only until the return date.
        let until = leaver.and_then(|leaver| leaver.returned).map_or(end, |back| back.min(end));
        let shut_at = life.disabled_since(until);

        let enabled = life.disabled.iter().filter_map(|(_, enabled)| *enabled);
        let enabled = enabled.filter(|enabled| *enabled < end).max();
        let used = [Some(life.added_at), enabled, sessions.last_use_before(principal, end)];
        let used = used.into_iter().flatten().max().unwrap_or(end);

        let hours = |left: Moment, shut: Moment| {
            let taken = shut.micros_since(left).max(0);
            taken / HOUR_US + i64::from(taken % HOUR_US > 0)
        };
        let reviewed = life.reviewed.iter().rfind(|at| **at < end).copied();
        let after = |left| sessions.count_leaver_sessions(principal, left, until);

        AccountRow {
            principal: names.intern(principal),
            kind: names.intern(principal.split(':').next().unwrap_or_default()),
            groups: names.intern(&life.groups),
            on_behalf_of: names.intern(&life.on_behalf_of),
            state_at_end: names.intern(if life.disabled_since(end).is_some() {
                "disabled"
            } else {
                "enabled"
            }),
            added_at: life.added_at,
            added_by: names.intern(&life.added_by),
            disabled_at: shut_at,
            idle_days: Some(end.micros_since(used).max(0) / DAY_US),
            left_at: leaver.map(|leaver| leaver.left_at),
            hours_to_disable: leaver.and_then(|leaver| Some(hours(leaver.left_at, shut_at?))),
            sessions_after_leaving: leaver
                .map_or(0, |leaver| i64::try_from(after(leaver.left_at)).unwrap_or(i64::MAX)),
            review_age_days: Some(
                end.micros_since(reviewed.unwrap_or(life.added_at)).max(0) / DAY_US,
            ),
        }
    };

    lives.0.iter().filter(|(_, life)| life.added_at < end).map(&mut row).collect()
}
