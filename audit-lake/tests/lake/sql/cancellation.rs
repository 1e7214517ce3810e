//! Tests that long-running statements block no other session and can be cancelled.

use std::time::Duration;

use tokio::net::TcpStream;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, NoTls};

use crate::service::{Service, batch, ship};
use crate::sql::sql_port::{find_sql_pid, with_sql_process};
use crate::support::source::Source;

/// The timeout for a cancellation. It is generous so that a busy machine fails no test.
/// Uncancelled, these statements would run for hours.
pub const IN_TIME: Duration = Duration::from_secs(60);
/// The maximum CPU use of an idle process, in hundredths of a second per second.
const IDLE_TICKS_MAX: u64 = 20;

/// A join that searches a trillion numbers for each record.
pub const JOIN: &str =
    "SELECT count(*) FROM records a JOIN generate_series(1, 1000000000000) b ON a.seq + b.b = -7";
/// A join that holds all triples of records in memory, whichever side the engine buffers.
const LARGE: &str = "WITH triples AS (SELECT a.seq AS x, b.seq AS y, c.seq AS z FROM records a, records b, records c) \
     SELECT max(one.x + one.y + one.z + other.x + other.y + other.z) FROM triples one CROSS JOIN triples other";
/// A skewed join in which each record matches half of the others, and which has no result rows.
const SKEWED: &str = "SELECT count(*) FROM records a JOIN records b ON a.kind = b.kind JOIN records c \
     ON b.kind = c.kind AND a.seq + b.seq + c.seq = -7";

pub async fn filled_service() -> Service {
    let service = with_sql_process().await;
    let mut client = service.edge("edge-1").await;
    let framed = Source::new("edge-1").statements(1_000);
    let (acks, error) = ship(&mut client, vec![batch("edge-1", &framed)]).await;
    assert_eq!((acks, error.is_none()), (vec![2_000], true));
    service
}

pub async fn as_erin(service: &Service) -> Client {
    let token = service.authority.token("user:erin", 60);
    service.connect("erin", &token).await.expect("connected")
}

pub fn sqlstate(error: &tokio_postgres::Error) -> Option<&str> {
    error.as_db_error().map(|error| error.code().code())
}

/// Returns the child processes of `pid`.
pub fn child_pids(pid: i32) -> Vec<i32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("it runs").flatten();
    let lists = threads.filter_map(|it| std::fs::read_to_string(it.path().join("children")).ok());
    let ids = lists.collect::<Vec<_>>().join(" ");
    ids.split_whitespace().map(|id| id.parse().expect("an id")).collect()
}

/// Returns the CPU time of the process and its runners, including those that have exited, in
/// hundredths of a second.
fn cpu_ticks(pid: i32) -> u64 {
    let of = |pid: i32| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let fields = stat.rsplit(')').next()?.split_whitespace().skip(11).take(4);
        fields.map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()
    };
    loop {
        // One that ends meanwhile would be counted twice, or not at all.
        let runners = child_pids(pid);
        let all = runners.iter().chain([&pid]).map(|pid| of(*pid)).sum::<Option<u64>>();
        if let Some(all) = all
            && child_pids(pid) == runners
        {
            return all;
        }
    }
}

/// Waits until the process has used another second of CPU time.
pub async fn wait_busy(pid: i32) {
    let before = cpu_ticks(pid);
    while cpu_ticks(pid) < before + 100 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until the process is idle.
pub async fn wait_idle(pid: i32) {
    loop {
        let before = cpu_ticks(pid);
        tokio::time::sleep(Duration::from_secs(1)).await;
        if cpu_ticks(pid).abs_diff(before) <= IDLE_TICKS_MAX {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_joins_block_no_other_client_and_can_be_cancelled() {
    let service = filled_service().await;
    let clients = [as_erin(&service).await, as_erin(&service).await, as_erin(&service).await];
    let running =
        clients.iter().zip([JOIN, SKEWED, JOIN]).map(|(client, sql)| client.query(sql, &[]));
    let mut running = std::pin::pin!(futures::future::join_all(running));
    let others = async {
        let token = service.authority.token("user:root", 60);
        let mut edge = Source::new("edge-2");
        let mut client = service.edge("edge-2").await;
        for _ in 0..5 {
            let (_, error) = ship(&mut client, vec![batch("edge-2", &edge.statements(1))]).await;
            assert!(error.is_none(), "{error:?}");
            let root = service.connect("root", &token).await.expect("connected");
            let count = "SELECT count(*) FROM records WHERE source = 'edge-2'";
            root.query_one(count, &[]).await.expect("another's answer");
        }
    };
    tokio::select! {
        ended = &mut running => panic!("they have no end: {ended:?}"),
        done = tokio::time::timeout(IN_TIME, others) => done.expect("others are served meanwhile"),
    }
    for client in &clients {
        let socket = TcpStream::connect(service.running.sql_address()).await.expect("connected");
        client.cancel_token().cancel_query_raw(socket, NoTls).await.expect("asked");
    }
    let ended = tokio::time::timeout(IN_TIME, running).await.expect("cancelled");
    for ended in ended {
        assert_eq!(sqlstate(&ended.expect_err("no answer")), Some("57014"));
    }
    clients[0].simple_query("SELECT 1").await.expect("the session goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_statement_stops_on_timeout_and_on_disconnect() {
    let service = filled_service().await;
    let client = as_erin(&service).await;
    let in_one = format!("SET statement_timeout = '0.3 s'; {JOIN}");
    let ended = tokio::time::timeout(IN_TIME, client.simple_query(&in_one)).await.expect("ended");
    assert_eq!(sqlstate(&ended.expect_err("no answer")), Some("57014"));
    let cursor = format!("DECLARE c CURSOR FOR {JOIN}");
    for sql in [JOIN, "FETCH ALL FROM c", "FETCH 3 FROM c"] {
        let begin = format!("BEGIN; {cursor}; SET statement_timeout = '300ms'");
        client.simple_query(&begin).await.expect("nothing is asked of it yet");
        let ended = tokio::time::timeout(IN_TIME, client.simple_query(sql)).await.expect("ended");
        assert_eq!(sqlstate(&ended.expect_err("no answer")), Some("57014"), "{sql}");
        client.simple_query("ROLLBACK").await.expect("the session goes on");
    }
    let pid = find_sql_pid(service.dir.path(), "sql-spill").expect("it runs");
    tokio::time::timeout(IN_TIME, wait_idle(pid)).await.expect("nothing goes on for nobody");
    disconnect_during(&service, pid, JOIN).await;
}

/// Disconnects while `sql` runs, and waits until the process has abandoned the statement.
pub async fn disconnect_during(service: &Service, pid: i32, sql: &str) {
    let token = service.authority.token("user:erin", 60);
    let mut config = tokio_postgres::Config::new();
    config.user("erin").password(&token).ssl_mode(SslMode::Disable);
    let tls = service.connect_tls().await;
    let (client, connection) = config.connect_raw(tls, NoTls).await.expect("connected");
    let connection = tokio::spawn(connection);
    let before = cpu_ticks(pid);
    let has_worked = async {
        // A busy machine may give the process too little time in one period.
        while cpu_ticks(pid) - before <= IDLE_TICKS_MAX {
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    };
    tokio::select! {
        ended = client.simple_query(sql) => panic!("it has no end: {ended:?}"),
        worked = tokio::time::timeout(IN_TIME, has_worked) => worked.expect("it was at work"),
    }
    connection.abort();
    tokio::time::timeout(IN_TIME, wait_idle(pid)).await.expect("nothing goes on for nobody");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_join_over_the_memory_limit_fails_but_the_session_survives() {
    let service = filled_service().await;
    let client = as_erin(&service).await;
    for _ in 0..2 {
        let ended = tokio::time::timeout(IN_TIME, client.simple_query(LARGE)).await;
        let code = ended.expect("ended").expect_err("there is no such memory");
        assert!(code.as_db_error().is_some_and(|error| error.severity() == "ERROR"), "{code:?}");
        client.simple_query("SELECT count(*) FROM records").await.expect("the session goes on");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_untracked_memory_overuse_fails_the_statement_but_not_the_process() {
    let service = with_sql_process().await;
    let client = as_erin(&service).await;
    let ahead = |rows: u32| {
        format!(
            "SELECT count(*) FROM (SELECT t, lead(t, {rows}) OVER () AS l FROM \
             (SELECT repeat((100000 + value)::text, 500) AS t FROM generate_series(0, {rows}) value)) WHERE t <> l"
        )
    };
    let refused = client.simple_query(&ahead(400_000)).await.expect_err("more than a gigabyte");
    let message = refused.as_db_error().map(|error| error.message()).unwrap_or_default();
    assert!(
        sqlstate(&refused) == Some("53200") && message.contains("exceeded its limit"),
        "{refused:?}"
    );
    let pid = find_sql_pid(service.dir.path(), "sql-spill").expect("it runs");
    tokio::time::timeout(IN_TIME, wait_idle(pid)).await.expect("nothing goes on for nobody");
    let row = client.query_one(&ahead(4_000), &[]).await.expect("the control, in the same session");
    assert_eq!(row.get::<_, i64>(0), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_join_larger_than_memory_spills_to_disk() {
    let service = with_sql_process().await;
    let client = as_erin(&service).await;
    let side = |letter: char| {
        format!(
            "(SELECT value AS k, repeat('{letter}', 12000 + value % 7) AS t FROM generate_series(1, 45000) value)"
        )
    };
    let one = side('x');
    let other = side('y');
    let sql = format!("SELECT count(*) FROM {one} a JOIN {other} b ON a.k = b.k WHERE a.t <> b.t");
    let counted = client.query_one(&sql, &[]).await.expect("it takes a while");
    assert_eq!(counted.get::<_, i64>(0), 45_000);
    let row = client.simple_query(&sql).await.expect("the same");
    assert!(format!("{row:?}").contains("45000"), "{row:?}");
}

#[tokio::test]
async fn large_result_is_complete_by_query_and_by_cursor() {
    let service = Service::start().await;
    let client = as_erin(&service).await;
    let sql = "SELECT value FROM generate_series(1, 20000) value";
    assert_eq!(client.query(sql, &[]).await.expect("an answer").len(), 20_000);
    client.simple_query(&format!("BEGIN; DECLARE c CURSOR FOR {sql}")).await.expect("declared");
    assert_eq!(client.query("FETCH 5 FROM c", &[]).await.expect("five").len(), 5);
    assert_eq!(client.query("FETCH ALL FROM c", &[]).await.expect("the rest").len(), 19_995);
    assert_eq!(client.query("FETCH ALL FROM c", &[]).await.expect("the end").len(), 0);
}

/// A single function call that scans a long string once for each of its characters.
const CALL: &str =
    "SELECT regexp_count(repeat('a', 3000000 * n), 'a|a.*b') FROM generate_series(1, 1) n";

#[tokio::test(flavor = "multi_thread")]
async fn endless_function_stops_on_timeout_and_on_disconnect() {
    let service = with_sql_process().await;
    let client = as_erin(&service).await;
    let timed = format!("SET statement_timeout = '1 s'; {CALL}");
    let ended = tokio::time::timeout(IN_TIME, client.simple_query(&timed)).await.expect("ended");
    assert_eq!(sqlstate(&ended.expect_err("no answer")), Some("57014"));
    let short = CALL.replace("3000000", "30");
    assert_eq!(client.query_one(&short, &[]).await.expect("the control").get::<_, i32>(0), 30);
    let pid = find_sql_pid(service.dir.path(), "sql-spill").expect("it runs");
    disconnect_during(&service, pid, CALL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn query_is_recorded_while_it_is_still_running() {
    let service = filled_service().await;
    let client = as_erin(&service).await;
    let recorded = async {
        let count_query = "SELECT count(*) FROM questions WHERE question LIKE 'SELECT count(*) FROM records a JOIN%'";
        while service.psql_ok(&[count_query]).await.trim() != "1" {}
    };
    tokio::select! {
        ended = client.simple_query(JOIN) => panic!("it has no end: {ended:?}"),
        found = tokio::time::timeout(IN_TIME, recorded) => found.expect("it is recorded"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_over_planning_or_size_limits_are_refused() {
    let service = with_sql_process().await;
    let client = as_erin(&service).await;
    // Each with a part that is repeated, for `@`, and how often is too often; `#` is a number that is another each time.
    let cases = [
        ("SELECT 1, 2@", " UNION SELECT 1, 2", 5_000),
        ("SELECT @1", "ARRAY[1, 1] || ", 10_000),
        ("SELECT ('[]'::jsonb)@", "[0]", 1_000),
        ("SELECT 1 FROM sessions@", ", (SELECT 1) t#", 500),
        ("SELECT 1 FROM (SELECT 1@) t", ", 1", 20_000),
        ("SELECT count(*) FROM sessions GROUP BY CUBE (seq@)", ", seq + #", 28),
        ("SELECT DISTINCT ON (1@) concat(1@) FROM sessions", ", 1", 1_600),
        ("SELECT regexp_match('a', '@')", r"(\w?)", 150),
        ("SELECT length(repeat('a', n@)) FROM generate_series(1, 1) n", " * 10", 8),
        (
            "SELECT t@ FROM (SELECT repeat('a', 900000 + n) t FROM generate_series(1, 2) n) s",
            ", t",
            100,
        ),
    ];
    let unclosed = format!("SELECT {}1", "cast(".repeat(40));
    let ended = tokio::time::timeout(IN_TIME, client.simple_query(&unclosed)).await.expect("ended");
    assert_eq!(sqlstate(&ended.expect_err("no SQL")), Some("42601"));
    for (text, part, large) in cases {
        let parts = |count: usize| (0..count).map(|at| part.replace('#', &at.to_string()));
        let text = |count| text.replace('@', &parts(count).collect::<String>());
        let control = text(2);
        client.simple_query(&control).await.expect(&control);
        let ended =
            tokio::time::timeout(IN_TIME, client.simple_query(&text(large))).await.expect(&control);
        let refused = ended.map(drop).expect_err(&control);
        assert!(
            matches!(sqlstate(&refused), Some("54000" | "53200" | "2201B")),
            "{control}: {refused:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_join_with_empty_partitions_does_not_hang() {
    // Sides of unknown size are joined by partitions, of which one alone has the 5.
    let sql = "SELECT a FROM unnest(ARRAY[5::int8]) a JOIN (SELECT b FROM (VALUES (5::int8), (7)) v(c) \
         JOIN (SELECT b FROM (SELECT seq AS b FROM records UNION ALL SELECT unnest(ARRAY[5::int8])) s GROUP BY 1) g ON c = b) r ON a = b";
    let service = filled_service().await;
    let answer = tokio::time::timeout(IN_TIME, service.query_as("user:erin", sql)).await;
    assert_eq!(answer.expect("it ends"), Ok(vec!["5".to_owned()]));
}
