//! Runs each test for each day separately, as FedRAMP requires. The values equal those of a pack exported for that day.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;

use super::accounts::{AccountHistories, account_rows};
use super::sessions::SessionFold;
use super::streams::{Edge, StreamFold};
use crate::checks::CHECKS;
use crate::moment::{DAY_US, Moment};
use crate::tables::{
    AlertRow, ApprovalRow, DetectionDay, PeriodSettings, PopulationTables, ReviewItemRow, ServerDay,
};
use crate::text::StringInterner;

/// The result of one test on one day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DailyResult {
    /// The start of the day.
    pub day: Moment,
    /// The test's stable identifier.
    pub test: &'static str,
    /// The population size.
    pub cases: u64,
    /// The number of items found.
    pub found: u64,
}

/// The history needed to reconstruct the tables for any day.
pub(super) struct DailyHistory<'f, 's> {
    pub(super) accounts: AccountHistories,
    pub(super) sessions: SessionFold<'s>,
    pub(super) streams: &'f StreamFold,
    pub(super) edges: BTreeMap<String, Edge>,
}

/// Returns one day's rows from rows sorted by time.
fn rows_of_day<R: Clone>(rows: &[R], time: impl Fn(&R) -> Moment, day: &PeriodSettings) -> Vec<R> {
    let from = rows.partition_point(|row| time(row) < day.period_start);
    let to = rows.partition_point(|row| time(row) < day.period_end);
    rows.get(from..to).unwrap_or_default().to_vec()
}

/// Returns true if something that began at `from` and was closed at `to` was open during `day`.
fn was_open(from: Moment, to: Option<Moment>, day: &PeriodSettings) -> bool {
    from < day.period_end && to.is_none_or(|at| at >= day.period_start)
}

fn alert_on_day(row: &AlertRow, day: &PeriodSettings) -> Option<AlertRow> {
    let closed_at = row.closed_at.filter(|at| *at < day.period_end);
    was_open(row.time, closed_at, day).then(|| AlertRow { closed_at, ..row.clone() })
}

fn review_item_on_day(row: &ReviewItemRow, day: &PeriodSettings) -> Option<ReviewItemRow> {
    let [closed_at, decided_at] =
        [row.closed_at, row.decided_at].map(|at| at.filter(|at| *at < day.period_end));
    was_open(row.time, closed_at, day).then(|| ReviewItemRow {
        closed_at,
        decided_at,
        ..row.clone()
    })
}

impl DailyHistory<'_, '_> {
    /// Returns the results for every full day in the period.
    pub(super) fn daily_results(
        &self,
        tables: &PopulationTables,
        names: &mut StringInterner,
    ) -> Vec<DailyResult> {
        let period = &tables.settings;
        let mut values = Vec::new();
        let mut from = period.period_start.start_of_day();
        if from < period.period_start {
            from = from.plus_micros(DAY_US);
        }

        while from.plus_micros(DAY_US) <= period.period_end {
            let to = from.plus_micros(DAY_US);
            let day = PeriodSettings {
                period_start: from,
                period_end: to,
                outcome_before: period.outcome_before.min(to),
                ..period.clone()
            };

            let rows = self.tables_for_day(tables, day, names);
            values.extend(CHECKS.iter().map(|check| {
                let found = check.run(&rows);
                let cases = found.cases;
                let found = found.items.len() as u64;
                DailyResult { day: from, test: check.id, cases, found }
            }));
            from = to;
        }

        values
    }

    fn tables_for_day(
        &self,
        tables: &PopulationTables,
        day: PeriodSettings,
        names: &mut StringInterner,
    ) -> PopulationTables {
        let statements = rows_of_day(&tables.statements, |row| row.time, &day);

        let used: HashSet<_> =
            statements.iter().filter_map(|row| row.approval_id.as_ref()).collect();
        let is_in =
            |at: Option<Moment>| at.is_some_and(|at| at >= day.period_start && at < day.period_end);
        let concerns = |row: &&ApprovalRow| {
            used.contains(&row.approval_id)
                || is_in(Some(row.time))
                || is_in(row.granted_at)
                || is_in(row.used_at)
        };
        let then = |row: &ApprovalRow| ApprovalRow {
            granted_at: row.granted_at.filter(|at| *at < day.period_end),
            ..row.clone()
        };
        let approvals = tables.approvals.iter().filter(concerns).map(then).collect();

        PopulationTables {
            approvals,
            access: rows_of_day(&tables.access, |row| row.time, &day),
            sessions: rows_of_day(&tables.sessions, |row| row.time, &day),
            connections_refused: rows_of_day(&tables.connections_refused, |row| row.time, &day),
            approval_uses: rows_of_day(&tables.approval_uses, |row| row.used_at, &day),
            accounts: account_rows(&self.accounts, &self.sessions, &day, names),
            account_changes: rows_of_day(&tables.account_changes, |row| row.time, &day),
            rule_changes: rows_of_day(&tables.rule_changes, |row| row.time, &day),
            refused_commands: rows_of_day(&tables.refused_commands, |row| row.time, &day),
            streams: self.streams.stream_rows(&self.edges, &day, true),
            server_sessions: {
                let text = day.period_start.to_string();
                let is_its = |row: &&ServerDay| text.starts_with(&*row.day);
                tables.server_sessions.iter().filter(is_its).cloned().collect()
            },
            server_roles: tables.server_roles.clone(),
            record_reads: rows_of_day(&tables.record_reads, |row| row.time, &day),
            alerts: tables.alerts.iter().filter_map(|row| alert_on_day(row, &day)).collect(),
            detection_days: {
                let is_its = |row: &&DetectionDay| *row.day == day.period_start.short();
                tables.detection_days.iter().filter(is_its).cloned().collect()
            },
            review_items: {
                let rows = tables.review_items.iter();
                rows.filter_map(|row| review_item_on_day(row, &day)).collect()
            },
            deployments: tables.deployments.clone(),
            statements,
            settings: day,
        }
    }
}
