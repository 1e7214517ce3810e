//! Tests of the runner processes that execute statements. An uninterruptible statement is ended by
//! killing its runner, without failing other statements.

use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, NoTls};

use crate::service::{Service, batch, ship};
use crate::sql::cancellation::{
    IN_TIME, JOIN, as_erin, child_pids, disconnect_during, filled_service, sqlstate, wait_busy,
    wait_idle,
};
use crate::sql::sql_port::{find_sql_pid, with_sql_process};
use crate::storage::retention::wait_until;
use crate::support::source::Source;

/// A single regular expression search that visits 4,000 states for each of 8 million characters.
const SEARCH: &str = "SELECT regexp_count(repeat('ab', 4000000 * n), '(?:.{200}){20}c') FROM generate_series(1, 1) n";

fn sessions_pid(service: &Service) -> i32 {
    find_sql_pid(service.dir.path(), "sql-spill").expect("it runs")
}

/// Waits until all of `processes` have exited.
async fn wait_for_exit(processes: &[i32]) {
    while processes.iter().any(|pid| Path::new(&format!("/proc/{pid}/exe")).exists()) {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

async fn kill_runners(service: &Service) {
    let runners = child_pids(sessions_pid(service));
    for pid in &runners {
        kill_process(Pid::from_raw(*pid).expect("an id"), Signal::KILL).expect("killed");
    }
    timeout(IN_TIME, wait_for_exit(&runners)).await.expect("they end");
}

async fn query_i64(client: &Client, sql: &str) -> i64 {
    client.query_one(sql, &[]).await.expect(sql).get(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_uninterruptible_statement_is_stopped_without_harming_other_sessions() {
    let service = filled_service().await;
    let token = service.authority.token("user:root", 60);
    let other = service.connect("root", &token).await.expect("connected");
    let cursor = "BEGIN; DECLARE c CURSOR FOR SELECT n::bigint FROM generate_series(1, 100000) n";
    other.batch_execute(cursor).await.expect("declared");
    let client = as_erin(&service).await;
    client.batch_execute("SET TIME ZONE 'Asia/Tokyo'").await.expect("set");
    let prepared = client.prepare("SELECT current_setting('TimeZone')").await.expect("prepared");
    let windows: Vec<_> =
        (1..1_000).map(|n| format!("rank() OVER (ORDER BY rows % {n})")).collect();
    let planning = format!("SELECT {} FROM statements", windows.join(", "));
    // The parser reads the list again for each of its attempts.
    let parsing =
        format!("SELECT {}1::enum({}'a') x y", "cast(".repeat(24), "'a', ".repeat(40_000));
    // On a thread of the engine's own, while that of the statement only waits.
    let beside = format!("SELECT 1 WHERE false UNION ALL {SEARCH} UNION ALL SELECT 2");
    for (round, sql) in (1..).zip([SEARCH, &planning, &parsing, &beside]) {
        assert_eq!(query_i64(&other, "FETCH c").await, round, "another's cursor goes on");
        client.batch_execute("BEGIN; SET LOCAL statement_timeout = '3 s'").await.expect("set");
        let ended = timeout(IN_TIME, client.simple_query(sql)).await.expect("ended");
        assert_eq!(sqlstate(&ended.expect_err("no answer")), Some("57014"));
        client.batch_execute("ROLLBACK").await.expect("rolled back");
        timeout(IN_TIME, wait_idle(sessions_pid(&service)))
            .await
            .expect("nothing goes on for nobody");
        let zone = client.query_one(&prepared, &[]).await.expect("the session goes on");
        assert_eq!(zone.get::<_, &str>(0), "Asia/Tokyo");
    }
    disconnect_during(&service, sessions_pid(&service), SEARCH).await;
    assert_eq!(query_i64(&other, "FETCH c").await, 5);
    let short = SEARCH.replace("4000000", "4");
    assert_eq!(client.query_one(&short, &[]).await.expect("the control").get::<_, i32>(0), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_runner_restarts_unstarted_cursors_and_fails_started_ones() {
    let service = filled_service().await;
    let client = as_erin(&service).await;
    let count = "SELECT count(*) FROM records WHERE source LIKE 'edge-%'";
    let cursors = format!(
        "DECLARE waiting CURSOR FOR {count}; DECLARE begun CURSOR FOR SELECT seq FROM records"
    );
    client.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ").await.expect("begun");
    client.batch_execute(&cursors).await.expect("declared");
    query_i64(&client, "FETCH begun").await;
    let framed = Source::new("edge-2").statements(1);
    assert_eq!(
        ship(&mut service.edge("edge-2").await, vec![batch("edge-2", &framed)]).await.0,
        [2]
    );
    kill_runners(&service).await;
    assert_eq!(query_i64(&client, "FETCH waiting").await, 2_000, "of the same moment");
    assert_eq!(query_i64(&client, count).await, 2_000);
    let lost = client.simple_query("FETCH ALL begun").await.expect_err("it is not complete");
    assert_eq!(sqlstate(&lost), Some("58000"));
    client.batch_execute("ROLLBACK").await.expect("the session goes on");
    assert_eq!(query_i64(&client, count).await, 2_002, "the control");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_statement_restarts_each_time_another_gets_its_runner_killed() {
    let service = filled_service().await;
    let waits = as_erin(&service).await;
    let stubborn = as_erin(&service).await;
    let kills = async {
        for _ in 0..4 {
            let timed = format!("SET LOCAL statement_timeout = '3 s'; {SEARCH}");
            assert_eq!(
                sqlstate(&stubborn.simple_query(&timed).await.expect_err("no answer")),
                Some("57014")
            );
        }
        wait_busy(sessions_pid(&service)).await;
    };
    tokio::select! {
        ended = waits.simple_query(JOIN) => panic!("it has no end: {ended:?}"),
        done = timeout(IN_TIME, kills) => done.expect("it still runs"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_ends_running_statements_and_their_processes() {
    let service = filled_service().await;
    let one = as_erin(&service).await;
    let two = as_erin(&service).await;
    let pid = sessions_pid(&service);
    query_i64(&one, "SELECT count(*) FROM records").await;
    let stop = async {
        wait_busy(pid).await;
        let all = [child_pids(pid), vec![pid]].concat();
        service.running.shutdown().await.expect("stopped");
        wait_for_exit(&all).await;
        assert!(!service.dir.path().join("sql-spill").exists());
    };
    let all = async { tokio::join!(one.simple_query(JOIN), two.simple_query(SEARCH), stop) };
    let (join, search, ()) = timeout(IN_TIME, all).await.expect("nothing is left");
    assert!(join.is_err() && search.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn cursor_uses_no_cpu_between_fetches() {
    let service = filled_service().await;
    let client = as_erin(&service).await;
    let cursor = format!(
        "DECLARE c CURSOR FOR SELECT n::bigint FROM generate_series(1, 10000) n UNION ALL ({JOIN})"
    );
    client.batch_execute(&format!("BEGIN; {cursor}")).await.expect("declared");
    query_i64(&client, "FETCH c").await;
    timeout(IN_TIME, wait_idle(sessions_pid(&service))).await.expect("nothing goes on for nobody");
    tokio::select! {
        ended = client.simple_query("MOVE ALL c") => panic!("it has no end: {ended:?}"),
        goes_on = timeout(IN_TIME, wait_busy(sessions_pid(&service))) => goes_on.expect("the control"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn disconnect_is_detected_behind_unread_pipelined_messages() {
    let service = filled_service().await;
    let mut config = tokio_postgres::Config::new();
    config
        .user("erin")
        .password(service.authority.token("user:erin", 60))
        .ssl_mode(SslMode::Disable);
    let tls = service.connect_tls().await;
    let (client, connection) = config.connect_raw(tls, NoTls).await.expect("connected");
    let long = format!("SELECT '{}'", "x".repeat(1_000_000));
    let pid = sessions_pid(&service);
    tokio::select! {
        biased;
        ended = client.simple_query(JOIN) => panic!("it has no end: {ended:?}"),
        ended = client.simple_query(&long) => panic!("it stands behind the other: {ended:?}"),
        ended = connection => panic!("nobody has closed it: {ended:?}"),
        () = async { wait_busy(pid).await; wait_busy(pid).await; wait_busy(pid).await } => {}
    }
    timeout(IN_TIME, wait_idle(pid)).await.expect("nothing goes on for nobody");
}

/// Returns a process's anonymous resident memory, in MiB.
fn resident_mib(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kibibytes = status.split("RssAnon:").nth(1).and_then(|rest| rest.split_whitespace().next());
    kibibytes.map_or(0, |digits| digits.parse::<u64>().expect("a number") / 1024)
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_session_state_limits_bound_the_memory_of_the_session_process() {
    let service = with_sql_process().await;
    let one = as_erin(&service).await;
    let mut two = as_erin(&service).await;
    let many = one.simple_query(&"SHOW ALL;".repeat(66_000)).await;
    let many = many.expect_err("too many");
    assert_eq!(sqlstate(&many), Some("54000"));
    assert!(
        many.as_db_error().is_some_and(|it| it.message().contains("4096 statements")),
        "{many:?}"
    );
    let sets = format!("SELECT {}", ["set_config('a.b', $1, false)"; 11].join(", "));
    let large = one.query(&sets, &[&"x".repeat(900_000)]).await.expect_err("each is long");
    assert!(
        large.as_db_error().is_some_and(|it| it.message().contains("too many settings or names")),
        "{large:?}"
    );
    let savepoint = format!("SAVEPOINT {}", "x".repeat(1_000_000));
    one.batch_execute("BEGIN").await.expect("begun");
    let mut kept = 0;
    while one.batch_execute(&savepoint).await.is_ok() {
        kept += 1;
    }
    assert!((10..70).contains(&kept), "{kept} of a megabyte");
    let long = format!("SELECT '{}'", "x".repeat(900_000));
    assert_eq!(
        sqlstate(&two.simple_query(&long).await.expect_err("it is all hers")),
        Some("54000")
    );
    service.query_as("user:root", &long).await.expect("another person");
    assert!(resident_mib(sessions_pid(&service)) < 200);
    one.batch_execute("ROLLBACK").await.expect("that needs no room");
    two.simple_query(&long).await.expect("the control");

    // Portals of what is no query, which have nothing in a runner.
    let transaction = two.transaction().await.expect("begun");
    let nulls = vec![None::<i32>; 1_000];
    let empty =
        transaction.prepare_typed("", &vec![Type::INT4; nulls.len()]).await.expect("prepared");
    let mut portals = Vec::new();
    let refused = loop {
        match transaction.bind_raw(&empty, &nulls).await {
            Ok(portal) => portals.push(portal),
            Err(error) => break error,
        }
    };
    assert!(sqlstate(&refused) == Some("54000") && portals.len() > 50, "{refused:?}");
    assert!(resident_mib(sessions_pid(&service)) < 200);
}

/// Opens cursors that hold memory which the engine does not track, until the runners of the process
/// `sessions` use more than `most` MiB.
async fn hold_cursor_memory(
    client: &Client,
    sessions: i32,
    most: u64,
) -> Result<(), tokio_postgres::Error> {
    let rows = "SELECT n, repeat('x', 1000) || n AS t FROM generate_series(1, 10000000) n";
    let rows = format!("SELECT n::bigint, length(lag(t, 20000) OVER ()) FROM ({rows}) s");
    for number in 0.. {
        if child_pids(sessions).into_iter().map(resident_mib).sum::<u64>() > most {
            break;
        }
        client
            .batch_execute(&format!(
                "DECLARE c{number} CURSOR WITH HOLD FOR {rows}; MOVE 22000 c{number}"
            ))
            .await?;
        // All of them are still there.
        client.batch_execute("MOVE c0").await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_idle_cursors_share_a_memory_limit_that_evicts_non_auditors_first() {
    let service = with_sql_process().await;
    let auditor = as_erin(&service).await;
    hold_cursor_memory(&auditor, sessions_pid(&service), 400).await.expect("there is room");
    let token = service.authority.token("user:dana", 60);
    let other = service.connect("dana", &token).await.expect("connected");
    let others = find_sql_pid(service.dir.path(), "sql-spill-others").expect("it runs");
    let parked = async {
        hold_cursor_memory(&other, others, 400).await?;
        loop {
            other.batch_execute("MOVE c0").await?;
        }
    };
    let ended: Result<(), _> = timeout(IN_TIME, parked).await.expect("there is no room for both");
    assert_eq!(ended.as_ref().err().and_then(sqlstate), Some("53200"));
    auditor.batch_execute("MOVE c0").await.expect("hers go on");
    other.batch_execute("CLOSE ALL; SELECT 1").await.expect("and the session of the other");
}

#[tokio::test(flavor = "multi_thread")]
async fn savepoint_quota_counts_settings_shadowed_by_set_local() {
    let service = with_sql_process().await;
    let set = |how: &str, value: &str| -> String {
        (0..64).map(|n| format!("SET {how} a.b{n} = '{value}';")).collect()
    };
    let hidden = format!("{} BEGIN; {}", set("", &"x".repeat(1_000)), set("LOCAL", ""));
    let mut clients = Vec::new();
    let mut full = 0;
    for _ in 0..8 {
        let client = as_erin(&service).await;
        client.batch_execute(&hidden).await.expect("set");
        clients.push(client);
    }
    for client in &clients {
        match client.batch_execute(&"SAVEPOINT a;".repeat(256)).await {
            Ok(()) => full += 1,
            Err(error) => assert_eq!(sqlstate(&error), Some("54000")),
        }
    }
    assert!((1..=4).contains(&full), "{full} sessions keep 16 MB each");
    service.query_as("user:root", "SELECT 1").await.expect("another person");
}

#[tokio::test(flavor = "multi_thread")]
async fn long_messages_hold_their_quota_until_answered() {
    let service = filled_service().await;
    let long = format!("{JOIN} -- {}", "x".repeat(1_000_000));
    let mut asking = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let client = as_erin(&service).await;
        let long = long.clone();
        asking.spawn(async move { client.simple_query(&long).await.map(drop) });
    }
    let begun = "SELECT count(*) >= 4, count(*) FROM questions WHERE actor_user = 'user:erin'";
    let begun =
        async || service.query_as("user:root", begun).await.expect("another person").concat();
    wait_until("four have begun", async || begun().await.starts_with('t')).await;
    // With all eight under way she would have no turn left.
    let short = timeout(IN_TIME, service.query_as("user:erin", "SELECT 1")).await;
    short.expect("a short one does not wait").expect("an answer");
    assert!(begun().await.ends_with('4'));
}
