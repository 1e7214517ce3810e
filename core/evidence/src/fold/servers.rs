//! Reconciles each database's session counter with the connections that edges opened, by day.
//!
//! The difference between the two grows by one with each direct connection. Edges read the counter at different times
//! while connections are being opened, so each reading gives only a lower and an upper bound. Readings at idle times
//! make the bounds meet.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::{ServerRoles, ServerSessions};
use writ_model::engine::DatabaseEngine;

use super::{TimedEvent, json_str_at};
use crate::moment::{DAY_US, Moment};
use crate::tables::{PeriodSettings, ServerDay, ServerRole, SessionRow};
use crate::text::StringInterner;

/// An edge process that is silent this long without a final reading is presumed dead, in microseconds.
const PRESUMED_DEAD_AFTER_US: i64 = 5 * 60 * 1_000_000;

/// An upper bound larger than any real count.
const UNBOUNDED_COUNT: i64 = 1 << 60;

/// Identifies an edge process.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct ProcessId {
    edge: String,
    started_at_micros: i64,
}

/// One reading of a session counter.
#[derive(Debug, Clone)]
struct CounterReading {
    at: Moment,
    process: ProcessId,
    server_count: Option<u64>,
    stats_reset_at: Option<i64>,
    opened_count: i64,
    opened_max: i64,
    is_last: bool,
}

/// The readings for one database on one server.
#[derive(Debug, Default)]
struct ServerReadings {
    /// The database's names in Writ, each with its environment.
    databases: BTreeSet<(String, String)>,
    readings: Vec<CounterReading>,
}

#[derive(Debug, Default)]
pub(super) struct ServerFold {
    counts: BTreeMap<String, ServerReadings>,
    /// The latest role list for each database.
    roles: BTreeMap<String, ServerRoles>,
}

/// Bounds on the number of direct connections at one reading, up to a constant offset.
#[derive(Debug, Clone, Copy)]
struct BypassBounds {
    at: Moment,
    server_count: i64,
    /// Connections that the edges reported opening.
    opened_count: i64,
    lower: i64,
    upper_bound: i64,
}

fn saturating_i64(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl ServerFold {
    pub(super) fn add_counter_reading(&mut self, at: Moment, source: &str, body: &ServerSessions) {
        let server = self.counts.entry(body.database.server.clone()).or_default();
        let place = &body.database;
        server.databases.insert((place.database.to_string(), place.environment.to_string()));
        let edge = source.split('#').next().unwrap_or(source).to_owned();
        server.readings.push(CounterReading {
            at,
            process: ProcessId { edge, started_at_micros: body.process_since.0 },
            server_count: body.server_count,
            stats_reset_at: body.counted_since.map(|since| since.0),
            opened_count: saturating_i64(body.opened_count),
            opened_max: saturating_i64(body.opened_max),
            is_last: body.is_last,
        });
    }

    pub(super) fn record_roles(&mut self, body: ServerRoles) {
        self.roles.insert(body.target.server.clone(), body);
    }

    /// Returns one row per database and day, starting at the first reading.
    pub(super) fn daily_rows(
        &mut self,
        settings: &PeriodSettings,
        names: &mut StringInterner,
    ) -> Vec<ServerDay> {
        let mut rows = Vec::new();
        for server in self.counts.values_mut() {
            server.readings.sort_by_key(|reading| reading.at);
            let database = names.intern(server.database_name());
            let segments = server.split_at_counter_resets();

            let begin = server.readings.first().map_or(settings.period_end, |first| first.at);
            let mut from = settings.period_start.max(begin.start_of_day());
            while from < settings.period_end {
                let to = from.start_of_day().plus_micros(DAY_US).min(settings.period_end);
                let day =
                    names.intern(from.start_of_day().to_string().get(..10).unwrap_or_default());
                rows.push(reconcile_daily_connections(&segments, from, to, database.clone(), day));
                from = to;
            }
        }

        rows.sort_by(|one, other| (&one.day, &one.database).cmp(&(&other.day, &other.database)));
        rows
    }

    /// Returns the databases whose counter was not read at or after `end`. For these, a late direct connection is not counted yet.
    pub(super) fn databases_without_final_reading(
        &self,
        sessions: &[SessionRow],
        end: Moment,
    ) -> BTreeSet<String> {
        let is_final =
            |reading: &CounterReading| reading.server_count.is_some() && reading.at >= end;
        let (counted, open): (Vec<_>, Vec<_>) =
            self.counts.values().partition(|server| server.readings.iter().any(is_final));
        let counted = counted.iter().flat_map(|server| &server.databases);
        let counted: BTreeSet<_> = counted.map(|(name, place)| (&**name, &**place)).collect();
        let used = sessions.iter().map(|row| (&*row.database, &*row.environment));
        let used = used.filter(|database| !counted.contains(database)).map(|(name, _)| name);
        let open = open.iter().filter(|server| server.readings.iter().any(|it| it.at < end));
        used.chain(open.map(|server| server.database_name())).map(str::to_owned).collect()
    }

    /// Returns each server's most recently reported login roles.
    pub(super) fn role_rows(&self, names: &mut StringInterner) -> Vec<ServerRole> {
        let mut own: BTreeSet<(&str, &str)> = BTreeSet::new();
        for list in self.roles.values() {
            let logins = list.limited_roles.iter().chain([&list.main_login]);
            own.extend(logins.map(|role| (host_and_port(&list.target.server), role.as_str())));
        }
        let mut rows = Vec::new();
        for list in self.roles.values() {
            for role in &list.roles {
                rows.push(ServerRole {
                    database: names.intern(list.target.database.as_str()),
                    role: names.intern(&role.name),
                    can_login: true,
                    superuser: role.superuser,
                    used_by_writ: own.contains(&(host_and_port(&list.target.server), &role.name)),
                    valid_until: role.valid_until.map(Moment::from),
                });
            }
        }
        rows
    }
}

/// Returns the names of the databases whose engine has no connection counter for each database, except those that were
/// removed before `start`.
pub(super) fn databases_without_census(events: &[TimedEvent], start: Moment) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut all = BTreeSet::new();
    for event in events {
        if event.body.kind == "database_set" {
            let payload = event.payload();
            let [engine, environment, name] = ["engine", "environment", "name"]
                .map(|it| json_str_at(&payload, &format!("/database/{it}")).to_owned());
            let has_census =
                engine.parse::<DatabaseEngine>().is_ok_and(|it| it.properties().has_session_census);
            // An event whose payload was left out names no engine.
            if !has_census && !engine.is_empty() {
                found.insert((name.clone(), environment.clone()));
            }
            all.insert((name, environment));
        } else if event.body.kind == "database_removed" && event.at < start {
            // A removal has the environment only if another environment already had the name.
            let key = json_str_at(&event.payload(), "/name").to_owned();
            let is_unique = all.iter().filter(|(name, _)| *name == key).count() == 1;
            found.retain(|(name, environment)| {
                key != format!("{environment}/{name}") && !(is_unique && key == *name)
            });
        }
    }
    found.into_iter().map(|(name, _)| name).collect()
}

/// Returns the `host:port` part of `host:port/database`.
fn host_and_port(server: &str) -> &str {
    server.rsplit_once('/').map_or(server, |(host, _)| host)
}

impl ServerReadings {
    /// Returns the name under which rows list the database.
    fn database_name(&self) -> &str {
        self.databases.first().map_or("", |(name, _)| name)
    }

    /// Splits the readings wherever the counter was reset or an edge process died.
    fn split_at_counter_resets(&self) -> Vec<Vec<BypassBounds>> {
        let mut by_process: BTreeMap<&ProcessId, Vec<&CounterReading>> = BTreeMap::new();
        for reading in &self.readings {
            by_process.entry(&reading.process).or_default().push(reading);
        }

        // The connections that a dead process opened after its last reading are unknown.
        let latest_micros = self.readings.last().map_or(0, |reading| reading.at.micros());
        let mut death_times: Vec<Moment> = Vec::new();
        for process_readings in by_process.values() {
            if let Some(latest) = process_readings.last()
                && !latest.is_last
                && latest.at.micros() + PRESUMED_DEAD_AFTER_US < latest_micros
            {
                death_times.push(latest.at);
            }
        }

        let mut segments: Vec<Vec<BypassBounds>> = Vec::new();
        let mut previous: Option<&CounterReading> = None;
        for reading in &self.readings {
            let Some(server_count) = reading.server_count else { continue };
            let server_count = saturating_i64(server_count);
            let (opened_count, opened_max) =
                edge_connection_count_bounds(&by_process, reading, &death_times);
            let lower = server_count - opened_max;
            let upper_bound = server_count - opened_count;
            let bounds =
                BypassBounds { at: reading.at, server_count, opened_count, lower, upper_bound };

            let continues_segment = previous.is_some_and(|previous| {
                previous.server_count <= reading.server_count
                    && previous.stats_reset_at == reading.stats_reset_at
                    && !death_times.iter().any(|at| *at >= previous.at && *at < reading.at)
            });
            if continues_segment && let Some(segment) = segments.last_mut() {
                segment.push(bounds);
            } else {
                segments.push(vec![bounds]);
            }
            previous = Some(reading);
        }

        for segment in &mut segments {
            tighten_bypass_bounds(segment);
        }
        segments
    }
}

/// Returns bounds on the connections that all processes had opened at a reading.
fn edge_connection_count_bounds(
    processes: &BTreeMap<&ProcessId, Vec<&CounterReading>>,
    reading: &CounterReading,
    gone: &[Moment],
) -> (i64, i64) {
    let mut least = 0;
    let mut most = 0;
    for (process, own) in processes {
        if **process == reading.process {
            least += reading.opened_count;
            most += reading.opened_max;
            continue;
        }
        if process.started_at_micros > reading.at.micros() {
            continue;
        }

        let next = own.partition_point(|its| its.at < reading.at);
        let last = next.checked_sub(1).and_then(|at| own.get(at));
        least += last.map_or(0, |last| last.opened_count);
        let its_most = match (own.get(next), last) {
            (Some(next), _) => next.opened_max,
            // The process is still running, and its next reading is not in the pack.
            (None, Some(last)) if !last.is_last && !gone.contains(&last.at) => UNBOUNDED_COUNT,
            (None, last) => last.map_or(0, |last| last.opened_max),
        };
        // Eight unknown bounds would overflow.
        most = (most + its_most).min(UNBOUNDED_COUNT);
    }

    (least, most)
}

/// Tightens the bounds. The difference never decreases, so each bound also applies to neighboring readings.
fn tighten_bypass_bounds(segment: &mut [BypassBounds]) {
    let mut least = i64::MIN;
    for beyond in segment.iter_mut() {
        least = least.max(beyond.lower);
        beyond.lower = least;
    }
    let mut most = i64::MAX;
    for beyond in segment.iter_mut().rev() {
        most = most.min(beyond.upper_bound);
        beyond.upper_bound = most;
    }
}

fn reconcile_daily_connections(
    segments: &[Vec<BypassBounds>],
    from: Moment,
    to: Moment,
    database: crate::text::SharedStr,
    day: crate::text::SharedStr,
) -> ServerDay {
    let unknown = ServerDay {
        database,
        day,
        counted_by_server: None,
        opened_by_edges: None,
        uncertain: 0,
        counter_reset: None,
    };

    // Use the first reading after each end of the day, or else the last reading.
    let Some((begin_segment, begin)) = first_bounds_from(segments, from) else { return unknown };
    let Some((end_segment, end)) = first_bounds_from(segments, to) else { return unknown };

    let begins_late = begin.at > from.plus_micros(PRESUMED_DEAD_AFTER_US)
        && segments.iter().flatten().all(|bounds| bounds.at >= begin.at);
    let ends_early = end.at < to.plus_micros(-PRESUMED_DEAD_AFTER_US);
    if begins_late || ends_early || begin.at >= to {
        return unknown;
    }
    if begin_segment != end_segment {
        return ServerDay { counter_reset: Some(true), ..unknown };
    }

    let counted = end.server_count - begin.server_count;
    let counted_day = ServerDay { counted_by_server: Some(counted), ..unknown };
    // Contradictory bounds indicate a pooler between the edges and the server.
    if begin.lower > begin.upper_bound || end.lower > end.upper_bound {
        let opened = end.opened_count - begin.opened_count;
        let is_pooled = counted < opened;
        let counter_reset = if is_pooled { Some(false) } else { None };
        return ServerDay { opened_by_edges: Some(opened), counter_reset, ..counted_day };
    }

    let bypassed_min = (end.lower - begin.upper_bound).max(0);
    let bypassed_max = end.upper_bound - begin.lower;
    let opened = counted - bypassed_min;
    ServerDay {
        opened_by_edges: Some(opened),
        uncertain: (bypassed_max - bypassed_min).clamp(0, opened),
        counter_reset: Some(false),
        ..counted_day
    }
}

/// Returns the first bounds at or after `at`, or else the last ones, with their segment's index.
fn first_bounds_from(segments: &[Vec<BypassBounds>], at: Moment) -> Option<(usize, BypassBounds)> {
    let mut latest = None;
    for (index, segment) in segments.iter().enumerate() {
        for bounds in segment {
            latest = Some((index, *bounds));
            if bounds.at >= at {
                return latest;
            }
        }
    }
    latest
}
