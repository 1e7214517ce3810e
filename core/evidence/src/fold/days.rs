//! Runs each test for each day separately, as FedRAMP requires. The values equal those of a pack exported for that day.

use std::collections::{BTreeMap, HashSet};

use serde::Serialize;

use super::accounts::{AccountHistories, account_rows};
use super::sessions::SessionFold;
use super::streams::{Edge, StreamFold};
use crate::checks::CHECKS;
use crate::moment::{DAY_US, Moment};
use crate::tables::{
    AlertRow, ApprovalRow, DetectionDay, PeriodSettings, PopulationTables, ReviewItemRow,
    ServerDay, StatementRow,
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
    /// Returns the result of every test for every full day in the period.
    pub(super) fn daily_results(
        &self,
        tables: &PopulationTables,
        names: &mut StringInterner,
    ) -> Vec<DailyResult> {
        // Skip the first day if the period starts in the middle of it.
        let period = &tables.settings;
        let mut day_start = period.period_start.start_of_day();
        if day_start < period.period_start {
            day_start = day_start.plus_micros(DAY_US);
        }

        let mut results = Vec::new();
        while day_start.plus_micros(DAY_US) <= period.period_end {
            // Each day is tested as a period of its own.
            let day_end = day_start.plus_micros(DAY_US);
            let day = PeriodSettings {
                period_start: day_start,
                period_end: day_end,
                outcome_before: period.outcome_before.min(day_end),
                ..period.clone()
            };
            let day_tables = self.tables_for_day(tables, day, names);

            for check in CHECKS.iter() {
                let findings = check.run(&day_tables);
                results.push(DailyResult {
                    day: day_start,
                    test: check.id,
                    cases: findings.cases,
                    found: findings.items.len() as u64,
                });
            }
            day_start = day_end;
        }

        results
    }

    /// Narrows the `tables` of the whole audit period to what they would be if the period were only
    /// `day`, so that the compliance tests can run on that day alone.
    fn tables_for_day(
        &self,
        tables: &PopulationTables,
        day: PeriodSettings,
        names: &mut StringInterner,
    ) -> PopulationTables {
        let statements = rows_of_day(&tables.statements, |row| row.time, &day);
        let approvals = Self::approvals_of_day(&tables.approvals, &statements, &day);

        // These tables already have rows for each day, which are labeled with the date.
        let timestamp = day.period_start.to_string();
        let date = day.period_start.short();
        let server_sessions: Vec<ServerDay> = tables
            .server_sessions
            .iter()
            .filter(|row| timestamp.starts_with(&*row.day))
            .cloned()
            .collect();
        let detection_days: Vec<DetectionDay> =
            tables.detection_days.iter().filter(|row| *row.day == date).cloned().collect();

        // Alerts and review items belong to every day on which they were open.
        let alerts = tables.alerts.iter().filter_map(|row| alert_on_day(row, &day)).collect();
        let review_items =
            tables.review_items.iter().filter_map(|row| review_item_on_day(row, &day)).collect();

        // Accounts and streams describe a state, so they are computed again for this day.
        let accounts = account_rows(&self.accounts, &self.sessions, &day, names);
        let is_day = true;
        let streams = self.streams.stream_rows(&self.edges, &day, is_day);

        PopulationTables {
            access: rows_of_day(&tables.access, |row| row.time, &day),
            sessions: rows_of_day(&tables.sessions, |row| row.time, &day),
            connections_refused: rows_of_day(&tables.connections_refused, |row| row.time, &day),
            approval_uses: rows_of_day(&tables.approval_uses, |row| row.used_at, &day),
            account_changes: rows_of_day(&tables.account_changes, |row| row.time, &day),
            rule_changes: rows_of_day(&tables.rule_changes, |row| row.time, &day),
            refused_commands: rows_of_day(&tables.refused_commands, |row| row.time, &day),
            crypto_modules: rows_of_day(&tables.crypto_modules, |row| row.time, &day),
            record_reads: rows_of_day(&tables.record_reads, |row| row.time, &day),
            server_roles: tables.server_roles.clone(),
            deployments: tables.deployments.clone(),
            statements,
            approvals,
            server_sessions,
            detection_days,
            alerts,
            review_items,
            accounts,
            streams,
            settings: day,
        }
    }

    /// Returns the approvals that were requested, granted or used on `day`, or that one of the
    /// day's `statements` refers to.
    fn approvals_of_day(
        approvals: &[ApprovalRow],
        statements: &[StatementRow],
        day: &PeriodSettings,
    ) -> Vec<ApprovalRow> {
        let referenced_ids: HashSet<_> =
            statements.iter().filter_map(|row| row.approval_id.as_ref()).collect();
        let is_on_day = |time: Moment| time >= day.period_start && time < day.period_end;

        let mut rows = Vec::new();
        for row in approvals {
            let concerns_day = referenced_ids.contains(&row.approval_id)
                || is_on_day(row.time)
                || row.granted_at.is_some_and(is_on_day)
                || row.used_at.is_some_and(is_on_day);
            if concerns_day {
                // A later grant was not known yet at the end of the day.
                let granted_at = row.granted_at.filter(|time| *time < day.period_end);
                rows.push(ApprovalRow { granted_at, ..row.clone() });
            }
        }
        rows
    }
}
