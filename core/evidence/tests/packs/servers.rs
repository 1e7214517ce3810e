//! Tests that reconcile the database servers' session counts with the sessions that edges opened.

use writ_audit::{RecordBody, ServerDatabase, ServerSessions, SignedCheckpoint};
use writ_evidence::Evidence;
use writ_evidence::evidence::TestStatus;
use writ_evidence::tables::ServerDay;
use writ_model::Timestamp;

use crate::attacks::run_script;
use crate::lake::{EDGE, Lake, hours_after, server};
use crate::pack::{Pack, export_options};

/// A counter reading: the edge, the server's count, the time at which counting started, and the
/// minimum and maximum number of sessions that the edge opened.
type Reading = (&'static str, Option<u64>, i64, u64, u64);

/// A lake to which a test adds counter readings at chosen times.
struct Rig {
    lake: Lake,
    first: SignedCheckpoint,
    /// The database that the next readings are for.
    database: ServerDatabase,
}

impl Rig {
    fn new() -> Self {
        let mut lake = Lake::starting_on("2026-01-10");
        lake.advance_to("2026-03-31T20:00");
        let first = lake.sign_checkpoint();
        Self { lake, first, database: server() }
    }

    fn add_reading(&mut self, at: &str, reading: Reading) -> &mut Self {
        self.record_counters(at, reading, false)
    }

    fn record_counters(&mut self, at: &str, reading: Reading, is_last: bool) -> &mut Self {
        let (edge, server_count, since, opened_count, opened_max) = reading;
        self.lake.advance_to(at);
        let body = RecordBody::ServerSessions(ServerSessions {
            database: self.database.clone(),
            server_count,
            counted_since: Some(Timestamp(since)),
            process_since: match edge {
                "edge-3" => Timestamp(hours_after("2026-04-02", 9).micros()),
                _ => Timestamp(1),
            },
            opened_count,
            opened_max,
            is_last,
        });
        self.lake.add_record(edge, body);
        self
    }

    fn export_pack(&mut self) -> (Pack, Evidence) {
        self.lake.advance_to("2026-07-01T08:00");
        let last = self.lake.sign_checkpoint();
        Pack::export(&self.lake, &self.first, &last, &export_options(false), [].into())
    }

    /// Verifies a pack and summarizes each day. `2 of 3` means that two of three sessions came
    /// through Writ. Unreconciled sessions are also listed.
    fn verified_days(&mut self) -> Vec<String> {
        let (pack, evidence) = self.export_pack();
        assert_eq!(pack.verify().findings, []);
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "the script counts the same: {text}");
        summarize_days(&evidence)
    }
}

fn summarize_days(evidence: &Evidence) -> Vec<String> {
    let shown = |row: &ServerDay| {
        let number = |count: Option<i64>| count.map_or("?".to_owned(), |count| count.to_string());
        let opened = number(row.opened_by_edges);
        let counted = number(row.counted_by_server);
        let reset = if row.counter_reset == Some(true) { " reset" } else { "" };
        let unsure =
            if row.uncertain > 0 { format!(" ±{}", row.uncertain) } else { String::new() };
        format!("{} {opened} of {counted}{unsure}{reset}", &row.day[8..])
    };
    evidence.tables.server_sessions.iter().take(3).map(shown).collect()
}

/// Returns a pack of a period in which a session bypassed Writ.
pub(crate) fn pack_with_bypass() -> Pack {
    let mut rig = Rig::new();
    rig.add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .add_reading("2026-04-02", (EDGE, Some(102), 0, 11, 11));
    rig.export_pack().0
}

#[test]
fn a_session_that_bypasses_writ_shows_in_that_days_counts() {
    let mut rig = Rig::new();
    rig.add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .add_reading("2026-04-01T12:00", (EDGE, Some(150), 0, 60, 60))
        .add_reading("2026-04-02", (EDGE, Some(150), 0, 60, 60))
        .add_reading("2026-04-02T12:00", (EDGE, Some(152), 0, 61, 61))
        .add_reading("2026-04-03", (EDGE, Some(152), 0, 61, 61))
        .add_reading("2026-04-04", (EDGE, Some(152), 0, 61, 61));
    assert_eq!(rig.verified_days(), ["01 50 of 50", "02 1 of 2", "03 0 of 0"]);
}

#[test]
fn slow_a_last_reading_just_before_midnight_ends_its_day() {
    for (at, first) in [("2026-04-01T23:58", "01 5 of 6"), ("2026-04-01T23:50", "01 ? of ?")] {
        let mut rig = Rig::new();
        rig.add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10))
            .add_reading(at, (EDGE, Some(106), 0, 15, 15));
        assert_eq!(rig.verified_days(), [first, "02 ? of ?", "03 ? of ?"]);
    }
}

#[test]
fn counts_reconcile_across_edges_that_read_at_different_times() {
    // Each edge opens connections while the other reads. One connection bypasses Writ on day two.
    let mut rig = Rig::new();
    rig.add_reading("2026-03-31T23:59", ("edge-2", Some(100), 0, 5, 5))
        .add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10))
        .add_reading("2026-04-01T12:00", ("edge-2", Some(107), 0, 7, 8))
        .add_reading("2026-04-01T12:01", (EDGE, Some(110), 0, 14, 16))
        .add_reading("2026-04-02", ("edge-2", Some(111), 0, 10, 10))
        .add_reading("2026-04-02T00:01", (EDGE, Some(111), 0, 16, 16))
        .add_reading("2026-04-02T12:00", ("edge-2", Some(112), 0, 10, 10))
        .add_reading("2026-04-02T12:01", (EDGE, Some(112), 0, 16, 16))
        .add_reading("2026-04-03", ("edge-2", Some(112), 0, 10, 10))
        .add_reading("2026-04-03T00:01", (EDGE, Some(112), 0, 16, 16))
        .add_reading("2026-04-04", ("edge-2", Some(112), 0, 10, 10))
        .add_reading("2026-04-04T00:01", (EDGE, Some(112), 0, 16, 16));
    assert_eq!(rig.verified_days(), ["01 11 of 11", "02 0 of 1", "03 0 of 0"]);
}

#[test]
fn many_edges_without_a_final_reading_do_not_overflow_the_count() {
    let mut rig = Rig::new();
    let edges = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    for (day, counted) in [("2026-04-01", 100), ("2026-04-02", 101)] {
        for (turn, edge) in edges.into_iter().enumerate() {
            rig.add_reading(
                &format!("{day}T00:00:{:02}", turn * 2),
                (edge, Some(counted), 0, 1, 1),
            );
        }
    }
    assert_eq!(rig.verified_days(), ["01 0 of 1", "02 ? of ?", "03 ? of ?"]);
}

#[test]
fn slow_daily_counts_expose_counter_resets_poolers_and_missing_counters() {
    let begin = |rig: &mut Rig| {
        rig.add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10));
    };
    let end = |rig: &mut Rig, counted, since, opened| {
        rig.add_reading("2026-04-03", (EDGE, Some(counted), since, opened, opened))
            .add_reading("2026-04-04", (EDGE, Some(counted), since, opened, opened));
    };
    // A crash: the count begins anew, and may be higher by the next reading.
    for (counted, since) in [(3, 0), (200, 7)] {
        let mut rig = Rig::new();
        begin(&mut rig);
        rig.add_reading("2026-04-02", (EDGE, Some(100), 0, 10, 10));
        rig.add_reading("2026-04-02T09:00", (EDGE, Some(counted), since, 12, 12));
        end(&mut rig, counted, since, 12);
        assert_eq!(rig.verified_days(), ["01 0 of 0", "02 ? of ? reset", "03 0 of 0"]);
    }
    // A pooler between: the server sees a few of many.
    let mut rig = Rig::new();
    begin(&mut rig);
    rig.add_reading("2026-04-02", (EDGE, Some(102), 0, 50, 50));
    end(&mut rig, 104, 0, 90);
    assert_eq!(rig.verified_days(), ["01 40 of 2", "02 40 of 2", "03 0 of 0"]);
    // A server that counts nothing.
    let mut rig = Rig::new();
    rig.add_reading("2026-04-01", (EDGE, None, 0, 10, 10))
        .add_reading("2026-04-02", (EDGE, None, 0, 10, 10));
    assert_eq!(rig.verified_days(), ["01 ? of ?", "02 ? of ?", "03 ? of ?"]);
}

#[test]
fn slow_a_killed_edge_leaves_its_day_unreconciled_but_a_clean_shutdown_does_not() {
    for (is_last, second) in [(true, "02 2 of 2"), (false, "02 ? of ? reset")] {
        let mut rig = Rig::new();
        rig.add_reading("2026-04-01", (EDGE, Some(100), 0, 10, 10))
            .add_reading("2026-04-02", (EDGE, Some(100), 0, 10, 10))
            .record_counters("2026-04-02T09:00", (EDGE, None, 0, 11, 11), is_last)
            .add_reading("2026-04-02T09:30", ("edge-3", Some(102), 0, 1, 1))
            .add_reading("2026-04-03", ("edge-3", Some(102), 0, 1, 1))
            .add_reading("2026-04-04", ("edge-3", Some(102), 0, 1, 1));
        assert_eq!(rig.verified_days(), ["01 0 of 0", second, "03 0 of 0"], "{is_last}");
    }
}

#[test]
fn slow_the_bypass_test_passes_only_if_the_whole_period_was_counted() {
    for (last_reading, opened_max, expected) in [
        ("2026-07-01", 15, TestStatus::NoExceptions),
        // A direct connection in the last ten seconds would not be counted yet.
        ("2026-06-30T23:59:50", 15, TestStatus::Inconclusive),
        // Two connections were being opened during the reading.
        ("2026-07-01", 17, TestStatus::Inconclusive),
    ] {
        let mut rig = Rig::new();
        let mut day = hours_after("2026-04-01", 0);
        while day < hours_after("2026-07-01", 0) {
            rig.add_reading(&day.to_string(), (EDGE, Some(100), 0, 10, 10));
            day = day.plus_micros(writ_evidence::moment::DAY_US);
        }
        rig.add_reading(last_reading, (EDGE, Some(90 + opened_max), 0, 15, opened_max));
        let (pack, evidence) = rig.export_pack();
        let status = evidence.result("nobody-went-around").map(|test| test.status);
        assert_eq!(status, Some(expected), "{last_reading} {opened_max}");
        let is_satisfied = pack.read_text("oscal/assessment-results.json").contains("cc7.1_obj");
        assert_eq!(is_satisfied, expected == TestStatus::NoExceptions);
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
fn slow_the_pack_says_that_the_accounts_of_a_mysql_database_were_not_tested() {
    for (removed_at, other_environment, is_in_period) in [
        ("2026-03-31T22:00", "prod", false),
        ("2026-04-01T01:00", "prod", true),
        // The removal is that of a PostgreSQL database with the same name.
        ("2026-03-31T22:00", "staging", true),
    ] {
        let mut rig = Rig::new();
        for (environment, engine) in [(other_environment, "postgresql"), ("prod", "mysql")] {
            let database = serde_json::json!({"name": "billing", "environment": environment, "engine": engine});
            rig.lake.add_event(
                "database_set",
                "user:ada",
                serde_json::json!({"database": database}),
            );
        }
        for day in 0..=91 {
            if day == i64::from(removed_at > "2026-04-01") {
                rig.lake.advance_to(removed_at);
                rig.lake.add_event(
                    "database_removed",
                    "user:ada",
                    serde_json::json!({"name": "billing"}),
                );
            }
            rig.add_reading(
                &hours_after("2026-04-01", 24 * day).to_string(),
                (EDGE, Some(100), 0, 10, 10),
            );
        }
        let (pack, evidence) = rig.export_pack();
        let status = evidence.result("nobody-went-around").map(|test| test.status);
        assert_eq!(status, Some(TestStatus::NoExceptions));
        let says_so = pack.read_text("results.json").contains("not tested for MySQL (billing)");
        assert_eq!(says_so, is_in_period);
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
    }
}

#[test]
fn slow_a_final_reading_does_not_count_for_a_database_of_the_same_name() {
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
        rig.lake.advance_to("2026-04-02");
        rig.lake.open_session("c1", "user:dana", true);
        if let Some(at) = last_reading {
            rig.add_reading(at, idle);
        }
        rig.database = staging.clone();
        let (pack, evidence) = rig.add_reading("2026-07-01T01:00", idle).export_pack();
        let gap = "a connection counter has not been read since the period ended (shop)";
        assert_eq!(
            evidence.completeness_gaps().iter().any(|it| it == gap),
            !is_counted,
            "{last_reading:?}"
        );
        let (code, text) = run_script(&pack, &[]);
        assert_eq!(code, 0, "{text}");
    }
}
