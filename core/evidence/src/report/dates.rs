//! When what a test found happened: an id alone tells a reader little.

use std::collections::{BTreeMap, BTreeSet};

use crate::checks::OF_LEAVERS;
use crate::evidence::Outcome;
use crate::moment::Moment;
use crate::tables::Tables;

/// The dates of the first items of a result, for people. Items that stand for many rows or for a state have none.
pub(super) fn dates(tables: &Tables, outcome: &Outcome, most: usize) -> BTreeMap<String, String> {
    let shown: BTreeSet<&str> = outcome.found.items.iter().take(most).map(String::as_str).collect();
    let mut dates = BTreeMap::new();
    let mut date = |item: &str, what: &str, at: Moment| {
        if shown.contains(item) {
            dates.entry(item.to_owned()).or_insert_with(|| format!("{what}{}", at.short()));
        }
    };
    match outcome.population {
        "statements" => tables.statements.iter().for_each(|r| date(&r.statement_id, "", r.time)),
        "sessions" => tables.sessions.iter().for_each(|r| date(&r.session_id, "", r.time)),
        "approvals" => tables.approvals.iter().for_each(|r| date(&r.approval_id, "asked ", r.time)),
        "account_changes" => {
            tables.account_changes.iter().for_each(|r| date(&r.event_seq.to_string(), "", r.time));
        }
        "rule_changes" => {
            tables.rule_changes.iter().for_each(|r| date(&r.event_seq.to_string(), "", r.time));
        }
        "accounts" if OF_LEAVERS.contains(&outcome.id) => {
            let left = tables.accounts.iter().filter_map(|r| Some((&r.principal, r.left_at?)));
            left.for_each(|(principal, at)| date(principal, "counts as gone from ", at));
        }
        _ => {}
    }
    dates
}
