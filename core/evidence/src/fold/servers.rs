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

    /// Returns one row per database and day, which compares the server's connection count with the
    /// count of the edges.
    pub(super) fn daily_rows(
        &mut self,
        settings: &PeriodSettings,
        names: &mut StringInterner,
    ) -> Vec<ServerDay> {
        const DATE_LENGTH: usize = "YYYY-MM-DD".len();

        let mut rows = Vec::new();
        for server in self.counts.values_mut() {
            server.readings.sort_by_key(|reading| reading.at);
            let database = names.intern(server.database_name());
            let segments = server.split_at_counter_resets();

            // The rows start on the day of the first reading. The first and the last day are cut
            // to the period.
            let first_read_at =
                server.readings.first().map_or(settings.period_end, |first| first.at);
            let mut start = settings.period_start.max(first_read_at.start_of_day());
            while start < settings.period_end {
                let midnight = start.start_of_day();
                let end = midnight.plus_micros(DAY_US).min(settings.period_end);

                let timestamp = midnight.to_string();
                let date = names.intern(timestamp.get(..DATE_LENGTH).unwrap_or_default());
                rows.push(reconcile_daily_connections(
                    &segments,
                    start,
                    end,
                    database.clone(),
                    date,
                ));
                start = end;
            }
        }

        rows.sort_by_key(|row| (row.day.clone(), row.database.clone()));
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

/// Returns the names of the databases whose engine does not let the edge list the server's accounts.
/// Databases that were removed before `start` are left out.
pub(super) fn databases_without_accounts(events: &[TimedEvent], start: Moment) -> BTreeSet<String> {
    // Both sets hold pairs of a name and an environment.
    let mut unlisted = BTreeSet::new();
    let mut all_databases = BTreeSet::new();

    for event in events {
        if event.body.kind == "database_set" {
            let payload = event.payload();
            let name = json_str_at(&payload, "/database/name").to_owned();
            let environment = json_str_at(&payload, "/database/environment").to_owned();
            let engine_name = json_str_at(&payload, "/database/engine");

            // An event whose payload was left out names no engine.
            let engine = engine_name.parse::<DatabaseEngine>();
            let lists_accounts = engine.is_ok_and(|engine| engine.properties().lists_accounts);
            if !lists_accounts && !engine_name.is_empty() {
                unlisted.insert((name.clone(), environment.clone()));
            }
            all_databases.insert((name, environment));
        } else if event.body.kind == "database_removed" && event.at < start {
            // A removal identifies its database as `environment/name`, or as `name` alone if no
            // other environment had that name. A bare name therefore matches only if it is unique.
            let removed = json_str_at(&event.payload(), "/name").to_owned();
            let namesake_count = all_databases.iter().filter(|(name, _)| *name == removed).count();
            unlisted.retain(|(name, environment)| {
                let is_removed = removed == format!("{environment}/{name}")
                    || (namesake_count == 1 && removed == *name);
                !is_removed
            });
        }
    }

    unlisted.into_iter().map(|(name, _)| name).collect()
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

    /// Computes, at each reading of the server's connection counter, a lower and an upper bound on
    /// the direct connections, which are those that no edge proxy opened.
    ///
    /// Counts cannot be compared across a reset of the counter or the death of an edge process, so
    /// the bounds are returned in segments that end at such events.
    fn split_at_counter_resets(&self) -> Vec<Vec<BypassBounds>> {
        let mut by_process: BTreeMap<&ProcessId, Vec<&CounterReading>> = BTreeMap::new();
        for reading in &self.readings {
            by_process.entry(&reading.process).or_default().push(reading);
        }
        let death_times = self.presumed_death_times(&by_process);

        let mut segments: Vec<Vec<BypassBounds>> = Vec::new();
        let mut previous: Option<&CounterReading> = None;
        for reading in &self.readings {
            // The direct connections are those that the server counted and no edge opened.
            let Some(server_count) = reading.server_count.map(saturating_i64) else { continue };
            let (opened_count, opened_max) =
                edge_connection_count_bounds(&by_process, reading, &death_times);
            let bounds = BypassBounds {
                at: reading.at,
                server_count,
                opened_count,
                lower: server_count - opened_max,
                upper_bound: server_count - opened_count,
            };

            if let Some(previous) = previous
                && Self::are_comparable(previous, reading, &death_times)
                && let Some(segment) = segments.last_mut()
            {
                segment.push(bounds);
            } else {
                segments.push(vec![bounds]);
            }
            previous = Some(reading);
        }

        // Within a segment the number of direct connections never decreases, so each bound also
        // limits its neighbors.
        for segment in &mut segments {
            tighten_bypass_bounds(segment);
        }
        segments
    }

    /// Returns the time of the last reading of each process that fell silent without a final one.
    fn presumed_death_times(
        &self,
        by_process: &BTreeMap<&ProcessId, Vec<&CounterReading>>,
    ) -> Vec<Moment> {
        let newest_micros = self.readings.last().map_or(0, |reading| reading.at.micros());

        let mut death_times = Vec::new();
        for process_readings in by_process.values() {
            if let Some(latest) = process_readings.last()
                && !latest.is_last
                && latest.at.micros() + PRESUMED_DEAD_AFTER_US < newest_micros
            {
                death_times.push(latest.at);
            }
        }
        death_times
    }

    /// Returns true if the counts of two consecutive readings can be compared.
    fn are_comparable(
        earlier: &CounterReading,
        later: &CounterReading,
        death_times: &[Moment],
    ) -> bool {
        let was_reset = later.server_count < earlier.server_count
            || later.stats_reset_at != earlier.stats_reset_at;

        // The connections that a dead process opened after its last reading are unknown.
        let has_process_died =
            death_times.iter().any(|time| *time >= earlier.at && *time < later.at);
        !was_reset && !has_process_died
    }
}

/// Returns the lower and the upper bound on the connections that all edge processes had opened at
/// the time of `reading`. `death_times` has the time of the last reading of each dead process.
fn edge_connection_count_bounds(
    readings_by_process: &BTreeMap<&ProcessId, Vec<&CounterReading>>,
    reading: &CounterReading,
    death_times: &[Moment],
) -> (i64, i64) {
    // The sums saturate, because a faulty edge can report any count.
    let mut lower = 0_i64;
    let mut upper = 0_i64;
    for (process, readings) in readings_by_process {
        // The process that took the reading reported its own bounds with it.
        if **process == reading.process {
            lower = lower.saturating_add(reading.opened_count);
            upper = upper.saturating_add(reading.opened_max);
            continue;
        }

        let started_later = process.started_at_micros > reading.at.micros();
        if started_later {
            continue;
        }

        // The count of any other process lies between its previous and its next reading.
        let next_index = readings.partition_point(|other| other.at < reading.at);
        let (earlier, later) = readings.split_at(next_index);
        if let Some(previous) = earlier.last() {
            lower = lower.saturating_add(previous.opened_count);
        }
        let process_upper = match (earlier.last(), later.first()) {
            (_, Some(next)) => next.opened_max,
            // A process that has exited or died opens no more connections.
            (Some(last), None) if last.is_last || death_times.contains(&last.at) => last.opened_max,
            // The process is still running, and its next reading is not in the pack.
            (Some(_), None) => UNBOUNDED_COUNT,
            (None, None) => 0,
        };

        // Several unbounded counts add up to one.
        upper = upper.saturating_add(process_upper).min(UNBOUNDED_COUNT);
    }

    (lower, upper)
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

/// Returns the row that compares the connections that a server counted on one day, between `from`
/// and `to`, with those that the edge proxies opened. The row has no counts if the readings of the
/// server's counter do not cover the day, or if the counter was reset during it.
///
/// Each of `segments` has the readings between two resets, in order of time.
fn reconcile_daily_connections(
    segments: &[Vec<BypassBounds>],
    from: Moment,
    to: Moment,
    database: crate::text::SharedStr,
    day: crate::text::SharedStr,
) -> ServerDay {
    let row_without_counts = ServerDay {
        database,
        day,
        counted_by_server: None,
        opened_by_edges: None,
        uncertain: 0,
        counter_reset: None,
    };

    // The counter is not read exactly at midnight, so each end of the day uses the first reading at
    // or after it, or else the last reading.
    let Some((begin_segment, begin)) = first_bounds_from(segments, from) else {
        return row_without_counts;
    };
    let Some((end_segment, end)) = first_bounds_from(segments, to) else {
        return row_without_counts;
    };

    // The counts are unknown unless the readings cover the whole day, within a tolerance.
    let is_first_reading = segments.iter().flatten().all(|bounds| bounds.at >= begin.at);
    let begins_late = is_first_reading && begin.at > from.plus_micros(PRESUMED_DEAD_AFTER_US);
    let ends_early = end.at < to.plus_micros(-PRESUMED_DEAD_AFTER_US);
    let begins_after_day = begin.at >= to;
    if begins_late || ends_early || begins_after_day {
        return row_without_counts;
    }

    // Counts from different segments cannot be compared.
    if begin_segment != end_segment {
        return ServerDay { counter_reset: Some(true), ..row_without_counts };
    }
    with_counts_between(row_without_counts, begin, end)
}

/// Fills in the connection counts of `row` from two readings with no counter reset between them.
///
/// A connection that the server counted and no edge proxy opened is a direct one. Each reading
/// gives only a lower and an upper bound on the direct connections so far.
fn with_counts_between(row: ServerDay, begin: BypassBounds, end: BypassBounds) -> ServerDay {
    let counted = end.server_count - begin.server_count;
    let row = ServerDay { counted_by_server: Some(counted), ..row };

    // A pooler between the edges and the server can make the bounds contradict each other. They are
    // useless then, so the row gets the edges' own count. If the server counted fewer connections
    // than that, the pooler explains it. Otherwise `counter_reset` stays unknown.
    let is_contradictory = begin.lower > begin.upper_bound || end.lower > end.upper_bound;
    if is_contradictory {
        let opened = end.opened_count - begin.opened_count;
        let is_pooled = counted < opened;
        let counter_reset = if is_pooled { Some(false) } else { None };
        return ServerDay { opened_by_edges: Some(opened), counter_reset, ..row };
    }

    // Only the connections that were certainly direct are deducted from the server's count. Those
    // that may have been direct are attributed to the edges, and reported as uncertain.
    let direct_min = (end.lower - begin.upper_bound).max(0);
    let direct_max = end.upper_bound - begin.lower;
    let opened = counted - direct_min;
    ServerDay {
        opened_by_edges: Some(opened),
        uncertain: (direct_max - direct_min).clamp(0, opened),
        counter_reset: Some(false),
        ..row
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
