//! Tests that reconcile the database servers' session counts with the sessions that edges opened.

use writ_audit::{RecordBody, ServerDatabase, ServerSessions, SignedCheckpoint};
use writ_evidence::Evidence;
use writ_evidence::evidence::TestStatus;
use writ_evidence::tables::ServerDay;
use writ_model::Timestamp;

use crate::attacks::script;
use crate::lake::{EDGE, Lake, later, server};
use crate::pack::{Pack, setup};

/// A counter reading: the edge, the server's count, the time at which counting started, and the
/// minimum and maximum number of sessions that the edge opened.
type Reading = (&'static str, Option<u64>, i64, u64, u64);

/// A lake to which a test adds counter readings at chosen times.
struct Rig {
    lake: Lake,
    first: SignedCheckpoint,
    /// The database that the next readings are for.
    place: ServerDatabase,
}

impl Rig {
    fn new() -> Self {
        let mut lake = Lake::begin("2026-01-10");
        lake.go_on("2026-03-31T20:00");
        let first = lake.seal();
        Self { lake, first, place: server() }
    }

    fn read(&mut self, at: &str, reading: Reading) -> &mut Self {
        self.write(at, reading, false)
    }

    fn write(&mut self, at: &str, reading: Reading, is_last: bool) -> &mut Self {
        let (edge, counted, since, opened, opened_max) = reading;
        self.lake.go_on(at);
        let body = RecordBody::ServerSessions(ServerSessions {
            place: self.place.clone(),
            counted,
            counted_since: Some(Timestamp(since)),
            process_since: match edge {
                "edge-3" => Timestamp(later("2026-04-02", 9).micros()),
                _ => Timestamp(1),
            },
            opened,
            opened_max,
            is_last,
        });
        self.lake.record(edge, body);
        self
    }

    fn pack(&mut self) -> (Pack, Evidence) {
        self.lake.go_on("2026-07-01T08:00");
        let last = self.lake.seal();
        Pack::export(&self.lake, (&self.first, &last), &setup(false), [].into())
    }

    /// Verifies a pack and summarizes each day. `2 of 3` means that two of three sessions came
    /// through Writ. Unreconciled sessions are also listed.
    fn days(&mut self) -> Vec<String> {
        let (pack, evidence) = self.pack();
        assert_eq!(pack.verify().findings, []);
        let (code, text) = script(&pack, &[]);
        assert_eq!(code, 0, "the script counts the same: {text}");
        told(&evidence)
    }
}

fn told(evidence: &Evidence) -> Vec<String> {
    let shown = |row: &ServerDay| {
        let number = |count: Option<i64>| count.map_or("?".to_owned(), |count| count.to_string());
        let (opened, counted) = (number(row.opened_by_edges), number(row.counted_by_server));
        let reset = if row.counter_reset == Some(true) { " reset" } else { "" };
        let unsure = if row.unsure > 0 { format!(" ±{}", row.unsure) } else { String::new() };
        format!("{} {opened} of {counted}{unsure}{reset}", &row.day[8..])
    };
    evidence.tables.server_sessions.iter().take(3).map(shown).collect()
}

/// Returns a pack of a period in which a session bypassed Writ.
pub(crate) fn gone_around() -> Pack {
    let mut rig = Rig::new();
    rig.read("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .read("2026-04-02", (EDGE, Some(102), 0, 11, 11));
    rig.pack().0
}

#[test]
fn one_session_beside_writ_is_one_more() {
    let mut rig = Rig::new();
    rig.read("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .read("2026-04-01T12:00", (EDGE, Some(150), 0, 60, 60))
        .read("2026-04-02", (EDGE, Some(150), 0, 60, 60))
        .read("2026-04-02T12:00", (EDGE, Some(152), 0, 61, 61))
        .read("2026-04-03", (EDGE, Some(152), 0, 61, 61))
        .read("2026-04-04", (EDGE, Some(152), 0, 61, 61));
    assert_eq!(rig.days(), ["01 50 of 50", "02 1 of 2", "03 0 of 0"]);
}

#[test]
fn a_last_reading_just_before_midnight_ends_its_day() {
    for (at, first) in [("2026-04-01T23:58", "01 5 of 6"), ("2026-04-01T23:50", "01 ? of ?")] {
        let mut rig = Rig::new();
        rig.read("2026-04-01", (EDGE, Some(100), 0, 10, 10)).read(at, (EDGE, Some(106), 0, 15, 15));
        assert_eq!(rig.days(), [first, "02 ? of ?", "03 ? of ?"]);
    }
}

#[test]
fn several_edges_read_at_times_of_their_own() {
    // Each edge opens connections while the other reads. One connection bypasses Writ on day two.
    let mut rig = Rig::new();
    rig.read("2026-03-31T23:59", ("edge-2", Some(100), 0, 5, 5))
        .read("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .read("2026-04-01T12:00", ("edge-2", Some(107), 0, 7, 8))
        .read("2026-04-01T12:01", (EDGE, Some(110), 0, 14, 16))
        .read("2026-04-02", ("edge-2", Some(111), 0, 10, 10))
        .read("2026-04-02T00:01", (EDGE, Some(111), 0, 16, 16))
        .read("2026-04-02T12:00", ("edge-2", Some(112), 0, 10, 10))
        .read("2026-04-02T12:01", (EDGE, Some(112), 0, 16, 16))
        .read("2026-04-03", ("edge-2", Some(112), 0, 10, 10))
        .read("2026-04-03T00:01", (EDGE, Some(112), 0, 16, 16))
        .read("2026-04-04", ("edge-2", Some(112), 0, 10, 10))
        .read("2026-04-04T00:01", (EDGE, Some(112), 0, 16, 16));
    assert_eq!(rig.days(), ["01 11 of 11", "02 0 of 1", "03 0 of 0"]);
}

#[test]
fn many_edges_that_have_not_said_their_last_do_not_overflow_the_count() {
    let mut rig = Rig::new();
    let edges = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    for (day, counted) in [("2026-04-01", 100), ("2026-04-02", 101)] {
        for (turn, edge) in edges.into_iter().enumerate() {
            rig.read(&format!("{day}T00:00:{:02}", turn * 2), (edge, Some(counted), 0, 1, 1));
        }
    }
    assert_eq!(rig.days(), ["01 0 of 1", "02 ? of ?", "03 ? of ?"]);
}

#[test]
fn what_cannot_be_told_is_not_called_complete() {
    let begin = |rig: &mut Rig| {
        rig.read("2026-04-01", (EDGE, Some(100), 0, 10, 10));
    };
    let end = |rig: &mut Rig, counted, since, opened| {
        rig.read("2026-04-03", (EDGE, Some(counted), since, opened, opened))
            .read("2026-04-04", (EDGE, Some(counted), since, opened, opened));
    };
    // A crash: the count begins anew, and may be higher by the next reading.
    for (counted, since) in [(3, 0), (200, 7)] {
        let mut rig = Rig::new();
        begin(&mut rig);
        rig.read("2026-04-02", (EDGE, Some(100), 0, 10, 10));
        rig.read("2026-04-02T09:00", (EDGE, Some(counted), since, 12, 12));
        end(&mut rig, counted, since, 12);
        assert_eq!(rig.days(), ["01 0 of 0", "02 ? of ? reset", "03 0 of 0"]);
    }
    // A pooler between: the server sees a few of many.
    let mut rig = Rig::new();
    begin(&mut rig);
    rig.read("2026-04-02", (EDGE, Some(102), 0, 50, 50));
    end(&mut rig, 104, 0, 90);
    assert_eq!(rig.days(), ["01 40 of 2", "02 40 of 2", "03 0 of 0"]);
    // A server that counts nothing.
    let mut rig = Rig::new();
    rig.read("2026-04-01", (EDGE, None, 0, 10, 10)).read("2026-04-02", (EDGE, None, 0, 10, 10));
    assert_eq!(rig.days(), ["01 ? of ?", "02 ? of ?", "03 ? of ?"]);
}

#[test]
fn an_edge_that_was_killed_leaves_one_day_open_and_one_that_ended_none() {
    for (is_last, second) in [(true, "02 2 of 2"), (false, "02 ? of ? reset")] {
        let mut rig = Rig::new();
        rig.read("2026-04-01", (EDGE, Some(100), 0, 10, 10))
            .read("2026-04-02", (EDGE, Some(100), 0, 10, 10))
            .write("2026-04-02T09:00", (EDGE, None, 0, 11, 11), is_last)
            .read("2026-04-02T09:30", ("edge-3", Some(102), 0, 1, 1))
            .read("2026-04-03", ("edge-3", Some(102), 0, 1, 1))
            .read("2026-04-04", ("edge-3", Some(102), 0, 1, 1));
        assert_eq!(rig.days(), ["01 0 of 0", second, "03 0 of 0"], "{is_last}");
    }
}

#[test]
fn the_bypass_test_passes_only_if_the_whole_period_was_counted() {
    for (last_reading, opened_max, expected) in [
        ("2026-07-01", 15, TestStatus::NoExceptions),
        // A direct connection in the last ten seconds would not be counted yet.
        ("2026-06-30T23:59:50", 15, TestStatus::Inconclusive),
        // Two connections were being opened during the reading.
        ("2026-07-01", 17, TestStatus::Inconclusive),
    ] {
        let mut rig = Rig::new();
        let mut day = later("2026-04-01", 0);
        while day < later("2026-07-01", 0) {
            rig.read(&day.to_string(), (EDGE, Some(100), 0, 10, 10));
            day = day.plus(writ_evidence::moment::DAY_US);
        }
        rig.read(last_reading, (EDGE, Some(90 + opened_max), 0, 15, opened_max));
        let (pack, evidence) = rig.pack();
        let status = evidence.result("nobody-went-around").map(|test| test.status);
        assert_eq!(status, Some(expected), "{last_reading} {opened_max}");
        let is_satisfied = pack.text("oscal/assessment-results.json").contains("cc7.1_obj");
        assert_eq!(is_satisfied, expected == TestStatus::NoExceptions);
        let (code, text) = script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
fn a_final_reading_does_not_count_for_a_database_of_the_same_name() {
    let staging = ServerDatabase {
        environment: "staging".parse().expect("a name"),
        server: "staging-db:5432/shop".to_owned(),
        ..server()
    };
    let idle = (EDGE, Some(100), 0, 10, 10);
    // Production has a session, and then no reading, an early one, or a final one.
    for (last_reading, is_counted) in
        [(None, false), (Some("2026-06-30T23:59:50"), false), (Some("2026-07-01"), true)]
    {
        let mut rig = Rig::new();
        rig.lake.go_on("2026-04-02");
        rig.lake.opened("c1", "user:dana", true);
        if let Some(at) = last_reading {
            rig.read(at, idle);
        }
        rig.place = staging.clone();
        let (pack, evidence) = rig.read("2026-07-01T01:00", idle).pack();
        let gap = "a connection counter has not been read since the period ended (shop)";
        assert_eq!(
            evidence.incomplete().iter().any(|it| it == gap),
            !is_counted,
            "{last_reading:?}"
        );
        let (code, text) = script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
    }
}
