//! What databases' servers counted against what edges opened there, day by day.
//!
//! A server's count minus all edges' connections stays the same while nobody goes around Writ, and grows by one with each who does. Edges read at moments
//! of their own, while connections are opened: so each reading gives two bounds for that difference, and quiet moments before and after make them one number.

use std::collections::{BTreeMap, BTreeSet};

use writ_audit::{ServerRoles, ServerSessions};

use crate::moment::{DAY_US, Moment};
use crate::tables::{ServerDay, ServerRole, Settings};
use crate::text::Names;

/// A process that has said nothing for so long, and not that it ended, is gone: nobody knows what it opened last. In microseconds.
const SILENT_US: i64 = 5 * 60 * 1_000_000;

/// More than any server counts.
const UNKNOWN: i64 = 1 << 60;

/// The name of a process: its edge, and since when it counts.
type Process = (String, i64);

/// What an edge read.
#[derive(Debug, Clone)]
struct Reading {
    at: Moment,
    process: Process,
    counted: Option<u64>,
    counted_since: Option<i64>,
    opened: i64,
    opened_max: i64,
    is_last: bool,
}

/// The readings of one database of one server.
#[derive(Debug, Default)]
struct Server {
    /// Its names in Writ: the first stands for all.
    databases: BTreeSet<String>,
    readings: Vec<Reading>,
}

#[derive(Debug, Default)]
pub(super) struct Servers {
    counts: BTreeMap<String, Server>,
    /// The newest list of each server's database.
    roles: BTreeMap<String, ServerRoles>,
}

/// What is known at a reading of all sessions that no edge opened: at least and at most so many more than at another.
#[derive(Debug, Clone, Copy)]
struct Beyond {
    at: Moment,
    counted: i64,
    /// Connections that edges say they opened.
    opened: i64,
    least: i64,
    most: i64,
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl Servers {
    pub(super) fn counted(&mut self, at: Moment, source: &str, body: &ServerSessions) {
        let server = self.counts.entry(body.place.server.clone()).or_default();
        server.databases.insert(body.place.database.to_string());
        let edge = source.split('#').next().unwrap_or(source).to_owned();
        server.readings.push(Reading {
            at,
            process: (edge, body.process_since.0),
            counted: body.counted,
            counted_since: body.counted_since.map(|since| since.0),
            opened: signed(body.opened),
            opened_max: signed(body.opened_max),
            is_last: body.is_last,
        });
    }

    pub(super) fn roles(&mut self, body: ServerRoles) {
        self.roles.insert(body.place.server.clone(), body);
    }

    /// A row for each database and day, from its first reading on.
    pub(super) fn days(&mut self, settings: &Settings, names: &mut Names) -> Vec<ServerDay> {
        let mut rows = Vec::new();
        for server in self.counts.values_mut() {
            server.readings.sort_by_key(|reading| reading.at);
            let database = names.get(server.databases.first().map_or("", String::as_str));
            let segments = server.segments();
            let begin = server.readings.first().map_or(settings.period_end, |first| first.at);
            let mut from = settings.period_start.max(begin.day());
            while from < settings.period_end {
                let to = from.day().plus(DAY_US).min(settings.period_end);
                let day = names.get(from.day().to_string().get(..10).unwrap_or_default());
                rows.push(day_of(&segments, (from, to), database.clone(), day));
                from = to;
            }
        }
        rows.sort_by(|one, other| (&one.day, &one.database).cmp(&(&other.day, &other.database)));
        rows
    }

    /// The roles of each server as they were told last.
    pub(super) fn role_rows(&self, names: &mut Names) -> Vec<ServerRole> {
        let own: BTreeSet<(&str, &str)> =
            self.roles.values().map(|list| (host(&list.place.server), list.own.as_str())).collect();
        let mut rows = Vec::new();
        for list in self.roles.values() {
            for role in &list.roles {
                rows.push(ServerRole {
                    database: names.get(list.place.database.as_str()),
                    role: names.get(&role.name),
                    can_login: true,
                    superuser: role.superuser,
                    used_by_writ: own.contains(&(host(&list.place.server), &role.name)),
                    valid_until: role.valid_until.map(Moment::from),
                });
            }
        }
        rows
    }
}

/// The server of a name such as `host:port/database`.
fn host(server: &str) -> &str {
    server.rsplit_once('/').map_or(server, |(host, _)| host)
}

impl Server {
    /// The readings in pieces within which the server's count went on and every process told what it opened.
    fn segments(&self) -> Vec<Vec<Beyond>> {
        let mut by_process: BTreeMap<&Process, Vec<&Reading>> = BTreeMap::new();
        for reading in &self.readings {
            by_process.entry(&reading.process).or_default().push(reading);
        }
        // After these moments nobody knows what a process had opened before it was gone.
        let last = self.readings.last().map_or(0, |reading| reading.at.micros());
        let gone: Vec<Moment> = by_process
            .values()
            .filter_map(|own| own.last().filter(|reading| !reading.is_last))
            .filter(|reading| reading.at.micros() + SILENT_US < last)
            .map(|reading| reading.at)
            .collect();
        let mut segments: Vec<Vec<Beyond>> = Vec::new();
        let mut before: Option<&Reading> = None;
        for reading in self.readings.iter().filter(|reading| reading.counted.is_some()) {
            let counted = signed(reading.counted.unwrap_or(0));
            let goes_on = before.is_some_and(|before| {
                before.counted <= reading.counted
                    && before.counted_since == reading.counted_since
                    && !gone.iter().any(|at| *at >= before.at && *at < reading.at)
            });
            if !goes_on {
                segments.push(Vec::new());
            }
            before = Some(reading);
            let (opened, opened_max) = opened(&by_process, reading, &gone);
            let (least, most) = (counted - opened_max, counted - opened);
            let beyond = Beyond { at: reading.at, counted, opened, least, most };
            segments.last_mut().into_iter().for_each(|segment| segment.push(beyond));
        }
        segments.iter_mut().for_each(|segment| narrow(segment));
        segments
    }
}

/// How many connections all processes had opened at a reading, at least and at most.
fn opened(
    processes: &BTreeMap<&Process, Vec<&Reading>>,
    reading: &Reading,
    gone: &[Moment],
) -> (i64, i64) {
    let (mut least, mut most) = (0, 0);
    for (process, own) in processes {
        if **process == reading.process {
            (least, most) = (least + reading.opened, most + reading.opened_max);
            continue;
        }
        if process.1 > reading.at.micros() {
            continue;
        }
        let next = own.partition_point(|its| its.at < reading.at);
        let last = next.checked_sub(1).and_then(|at| own.get(at));
        least += last.map_or(0, |last| last.opened);
        let its_most = match (own.get(next), last) {
            (Some(next), _) => next.opened_max,
            // It opens more, and will say how many after the last record that is here.
            (None, Some(last)) if !last.is_last && !gone.contains(&last.at) => UNKNOWN,
            (None, last) => last.map_or(0, |last| last.opened_max),
        };
        // Eight that are unknown would be more than a number holds.
        most = (most + its_most).min(UNKNOWN);
    }
    (least, most)
}

/// The difference never falls, so what is known later or earlier holds here too.
fn narrow(segment: &mut [Beyond]) {
    let mut least = i64::MIN;
    for beyond in segment.iter_mut() {
        least = least.max(beyond.least);
        beyond.least = least;
    }
    let mut most = i64::MAX;
    for beyond in segment.iter_mut().rev() {
        most = most.min(beyond.most);
        beyond.most = most;
    }
}

fn day_of(
    segments: &[Vec<Beyond>],
    (from, to): (Moment, Moment),
    database: crate::text::Text,
    day: crate::text::Text,
) -> ServerDay {
    let unknown = ServerDay {
        database,
        day,
        counted_by_server: None,
        opened_by_edges: None,
        unsure: 0,
        counter_reset: None,
    };
    // The readings at both ends: the first after each, or the last that there is.
    let all = || (0..).zip(segments).flat_map(|(n, s)| s.iter().map(move |beyond| (n, *beyond)));
    let place = |at: Moment| all().find(|(_, beyond)| beyond.at >= at).or_else(|| all().last());
    let (Some((first, begin)), Some((last, end))) = (place(from), place(to)) else {
        return unknown;
    };
    let begins_late = begin.at > from.plus(SILENT_US) && all().all(|(_, its)| its.at >= begin.at);
    if begins_late || end.at < to.plus(-SILENT_US) || begin.at >= to {
        return unknown;
    }
    if first != last {
        return ServerDay { counter_reset: Some(true), ..unknown };
    }
    let counted = end.counted - begin.counted;
    let known = ServerDay { counted_by_server: Some(counted), ..unknown };
    // Bounds that contradict each other: the server counts other sessions than edges open. There is a pooler between.
    if begin.least > begin.most || end.least > end.most {
        let opened = end.opened - begin.opened;
        let is_told = counted < opened;
        return ServerDay {
            opened_by_edges: Some(opened),
            counter_reset: is_told.then_some(false),
            ..known
        };
    }
    let more = (end.least - begin.most).max(0);
    ServerDay {
        opened_by_edges: Some(counted - more),
        unsure: (end.most - begin.least - more).clamp(0, counted - more),
        counter_reset: Some(false),
        ..known
    }
}
