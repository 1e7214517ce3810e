//! Builds the `alerts` and `detection_days` tables.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{TimedEvent, json_int_at, json_str_at, json_strings_at};
use crate::moment::DAY_US;
use crate::tables::{AlertRow, DetectionDay, PeriodSettings};
use crate::text::{StringInterner, join_commas};

/// The most runs that one report counts, so that no sum overflows.
const RUNS_MAX: i64 = i32::MAX as i64;

/// Replays the control plane's `events`, and returns one row for each alert that was open at some
/// time in the audit period.
pub(super) fn alert_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<AlertRow> {
    // Each alert's row, with the principals that are involved in it.
    let mut alerts: Vec<(AlertRow, BTreeSet<String>)> = Vec::new();
    // The position in `alerts` of each open alert, by its number. A log that was restored from a
    // backup uses numbers again, so a number identifies an alert only while it is open.
    let mut open_indexes: BTreeMap<i64, usize> = BTreeMap::new();

    for event in events.iter().filter(|event| event.body.kind.starts_with("alert_")) {
        let payload = event.payload();
        let number = json_int_at(&payload, "/number");
        if event.body.kind == "alert_raised" {
            open_indexes.insert(number, alerts.len());
            alerts.push((new_alert_row(event, &payload, names), BTreeSet::new()));
        }

        // Any event of an open alert can name more principals that are involved.
        let Some(&index) = open_indexes.get(&number) else { continue };
        let Some((row, involved)) = alerts.get_mut(index) else { continue };
        for principal in json_strings_at(&payload, "/finding/involved") {
            involved.insert(principal.to_owned());
        }

        if event.body.kind == "alert_closed" {
            row.closed_at = Some(event.at);
            row.closed_by = Some(names.intern(&event.body.actor));
            row.reason = Some(json_str_at(&payload, "/reason").into());
            open_indexes.remove(&number);
        }
    }

    let mut rows = Vec::new();
    for (row, involved) in alerts {
        let was_closed_before = row.closed_at.is_some_and(|time| time < settings.period_start);
        if !was_closed_before {
            rows.push(AlertRow { involved: join_commas(involved).into(), ..row });
        }
    }
    rows
}

/// Returns the row of the open alert that an `alert_raised` event creates.
fn new_alert_row(event: &TimedEvent, payload: &Value, names: &mut StringInterner) -> AlertRow {
    AlertRow {
        number: json_int_at(payload, "/number"),
        time: event.at,
        rule: names.intern(json_str_at(payload, "/source/rule")),
        severity: names.intern(json_str_at(payload, "/source/severity")),
        summary: names.intern(json_str_at(payload, "/finding/summary")),
        subject: names.intern(json_str_at(payload, "/finding/subject")),
        involved: "".into(),
        closed_at: None,
        closed_by: None,
        reason: None,
    }
}

/// Returns how often the detection rules, which scan the audit log, ran and failed on each day of
/// the audit period.
///
/// A day without runs gets a row too if runs were expected, so that a test can report it. They are
/// expected on each full day after the first `detections_ran` event.
pub(super) fn detection_days(
    events: &[TimedEvent],
    settings: &PeriodSettings,
) -> Vec<DetectionDay> {
    let reports: Vec<&TimedEvent> =
        events.iter().filter(|event| event.body.kind == "detections_ran").collect();
    let Some(first_report) = reports.first() else { return Vec::new() };

    // Add up the runs and failures of all rules for each day of the period.
    let mut totals_by_day = BTreeMap::<_, (i64, i64)>::new();
    for report in reports.iter().filter(|report| report.at >= settings.period_start) {
        let payload = report.payload();
        let Some(rules) = payload.get("rules").and_then(Value::as_object) else { continue };
        let (runs, failures) = totals_by_day.entry(report.at.start_of_day()).or_default();
        for rule in rules.values() {
            *runs += json_int_at(rule, "/runs").clamp(0, RUNS_MAX);
            *failures += json_int_at(rule, "/failures").clamp(0, RUNS_MAX);
        }
    }

    let mut rows = Vec::new();
    let mut day = settings.period_start.max(first_report.at).start_of_day();
    while day < settings.period_end {
        let (runs, failures) = totals_by_day.get(&day).copied().unwrap_or_default();
        let next_day = day.plus_micros(DAY_US);

        // A day without runs is listed only if runs were expected during all of it.
        let is_within_period = day >= settings.period_start && next_day <= settings.period_end;
        let were_runs_expected = is_within_period && day > first_report.at;
        if runs > 0 || were_runs_expected {
            rows.push(DetectionDay { day: day.short().into(), runs, failures });
        }
        day = next_day;
    }

    rows
}
