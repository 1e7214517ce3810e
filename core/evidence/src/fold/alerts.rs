//! Builds the `alerts` and `detection_days` tables.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{TimedEvent, json_int_at, json_str_at, json_strings_at};
use crate::moment::DAY_US;
use crate::tables::{AlertRow, DetectionDay, PeriodSettings};
use crate::text::{StringInterner, join_commas};

/// The most runs that one report counts, so that no sum overflows.
const RUNS_MAX: i64 = i32::MAX as i64;

/// Returns the alerts that were open in the period.
pub(super) fn alert_rows(
    events: &[TimedEvent],
    settings: &PeriodSettings,
    names: &mut StringInterner,
) -> Vec<AlertRow> {
    let mut alerts: Vec<(AlertRow, BTreeSet<String>)> = Vec::new();
    // A restored log uses a number again.
    let mut open: BTreeMap<i64, usize> = BTreeMap::new();
    for event in events.iter().filter(|event| event.body.kind.starts_with("alert_")) {
        let kind = event.body.kind.as_str();
        let payload = event.payload();
        let number = json_int_at(&payload, "/number");

        if kind == "alert_raised" {
            let mut text = |path| names.intern(json_str_at(&payload, path));
            let row = AlertRow {
                number,
                time: event.at,
                rule: text("/source/rule"),
                severity: text("/source/severity"),
                summary: text("/finding/summary"),
                subject: text("/finding/subject"),
                involved: "".into(),
                closed_at: None,
                closed_by: None,
                reason: None,
            };
            open.insert(number, alerts.len());
            alerts.push((row, BTreeSet::new()));
        }

        let Some((row, involved)) = open.get(&number).and_then(|at| alerts.get_mut(*at)) else {
            continue;
        };
        involved.extend(json_strings_at(&payload, "/finding/involved").into_iter().map(Into::into));
        if kind == "alert_closed" {
            row.closed_at = Some(event.at);
            row.closed_by = Some(names.intern(&event.body.actor));
            row.reason = Some(json_str_at(&payload, "/reason").into());
            open.remove(&number);
        }
    }

    alerts.retain(|(row, _)| row.closed_at.is_none_or(|at| at >= settings.period_start));
    let row = |(row, involved)| AlertRow { involved: join_commas(involved).into(), ..row };
    alerts.into_iter().map(row).collect()
}

/// Returns each day on which a rule succeeded, and each other full day after the first report.
pub(super) fn detection_days(
    events: &[TimedEvent],
    settings: &PeriodSettings,
) -> Vec<DetectionDay> {
    let reports = || events.iter().filter(|event| event.body.kind == "detections_ran");
    let Some(first) = reports().next() else { return Vec::new() };

    let mut days = BTreeMap::<_, (i64, i64)>::new();
    for event in reports().filter(|event| event.at >= settings.period_start) {
        let payload = event.payload();
        let (runs, failures) = days.entry(event.at.start_of_day()).or_default();
        for (_, rule) in payload.get("rules").and_then(Value::as_object).into_iter().flatten() {
            *runs += json_int_at(rule, "/runs").clamp(0, RUNS_MAX);
            *failures += json_int_at(rule, "/failures").clamp(0, RUNS_MAX);
        }
    }

    let mut rows = Vec::new();
    let mut day = settings.period_start.max(first.at).start_of_day();
    while day < settings.period_end {
        let (runs, failures) = days.get(&day).copied().unwrap_or_default();
        let next = day.plus_micros(DAY_US);
        if runs > 0
            || (day >= settings.period_start && day > first.at && next <= settings.period_end)
        {
            rows.push(DetectionDay { day: day.short().into(), runs, failures });
        }
        day = next;
    }

    rows
}
