//! Tests of the SQL port under denial of service: silent connections, endless statements and a
//! crashing process.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use tokio::net::TcpStream;
use writ_audit_lake::{SqlHost, SqlProgram};
use writ_lake_pg_server::sql_process;

use crate::service::{Service, batch, ship};
use crate::sql::cancellation::sqlstate;
use crate::support::source::Source;

/// Starts a lake that serves SQL in a separate process.
pub async fn with_sql_process() -> Service {
    Service::start_with(subprocess_host()).await
}

/// Returns a `SqlHost` that runs this test binary again as the SQL process.
pub fn subprocess_host() -> SqlHost {
    let program = std::env::current_exe().expect("this program");
    let test = "sql::sql_port::the_process_for_sql".to_owned();
    let arguments = vec!["--exact".to_owned(), "--nocapture".to_owned(), test];
    SqlHost::Process(SqlProgram { program, arguments, nice: 0 })
}

/// The entry point of the SQL process that [`with_sql_process`] starts. Does nothing in a normal test
/// run.
#[test]
fn the_process_for_sql() {
    let last = std::env::args().next_back().unwrap_or_default();
    let tables = Path::new(&last);
    if !tables.join("records").is_dir() {
        return;
    }
    // A test that fails shows why a worker or a runner was given up.
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let runtime = sql_process::configure_runtime(&mut tokio::runtime::Builder::new_multi_thread())
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(sql_process::serve(tables)).expect("served");
}

/// Finds the SQL process of the lake in `dir` by its spill directory.
pub fn find_sql_pid(dir: &Path, spill: &str) -> Option<i32> {
    let spill = format!("TMPDIR={}\0", dir.join(spill).display());
    let ours = |pid: &i32| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        String::from_utf8_lossy(&variables).contains(&spill)
    };
    let entries = std::fs::read_dir("/proc").expect("processes").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).find(ours)
}

fn long_sum_sql(terms: usize) -> String {
    format!("SELECT 1{}", "+1".repeat(terms - 1))
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_oversized_statements_are_refused_without_crashing_the_lake() {
    let service = with_sql_process().await;
    let people = vec!["actor_user = 'user:dana'"; 300].join(" OR ");
    let generated = format!("SELECT count(*) FROM statements WHERE {people}");
    assert_eq!(service.psql_ok(&[&generated]).await.trim(), "0", "what tools write");
    let token = service.authority.token("user:erin", 60);
    let driver = service.connect("erin", &token).await.expect("connected");
    // A sum of 3,000 terms ended it once.
    for text in
        [long_sum_sql(3_000), long_sum_sql(100_000), format!("SELECT '{}'", "x".repeat(2_000_000))]
    {
        for refused in [driver.simple_query(&text).await.err(), driver.prepare(&text).await.err()] {
            let refused = refused.expect("too large");
            let code = refused.as_db_error().map(|error| error.code().code().to_owned());
            assert_eq!(code.as_deref(), Some("54000"), "{refused}");
        }
    }
    // Nor does one whose answer would be longer than the memory, and it is short.
    for text in [
        "SELECT cardinality(ARRAY(SELECT generate_series(1, 2000000000)))",
        "SELECT sum(length(repeat('x', 100000000 + value))) FROM generate_series(1, 100) value",
        "SELECT length(repeat('x', 2000000000))",
    ] {
        let refused = driver.simple_query(text).await.expect_err("it has no room");
        let code = refused.as_db_error().map(|error| error.code().code().to_owned());
        assert_eq!(code.as_deref(), Some("53200"), "{refused}");
    }
    let constant = "x".repeat(900_000);
    let each =
        format!("SELECT sum(length('{constant}' || value)) FROM generate_series(1, 2000) value");
    driver.simple_query(&each).await.expect("a few rows at once");
    for setting in ["memory_limit = '100G'", "temp_directory = '/tmp'"] {
        let changed = driver.simple_query(&format!("SET datafusion.runtime.{setting}")).await;
        assert_eq!(sqlstate(&changed.expect_err("the limits are for all")), Some("42501"));
    }
    driver.simple_query("SET extra_float_digits = 3").await.expect("what drivers do");
    driver.simple_query("SELECT 1").await.expect("the same session goes on");
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_sql_process_is_restarted_while_ingest_continues() {
    let service = with_sql_process().await;
    let mut client = service.edge("edge-1").await;
    let mut edge = Source::new("edge-1");
    let count = ["SELECT count(*) FROM records WHERE source = 'edge-1'"];
    assert_eq!(service.psql_ok(&count).await.trim(), "0");
    let token = service.authority.token("user:erin", 60);
    for round in 1..=2 {
        let (acks, error) = ship(&mut client, vec![batch("edge-1", &edge.statements(2))]).await;
        assert_eq!((acks.last(), error.is_none()), (Some(&(round * 4)), true));
        // Acknowledged is found at once, also by another process.
        assert_eq!(service.psql_ok(&count).await.trim(), (round * 4).to_string());
        let driver = service.connect("erin", &token).await.expect("connected");
        let pid = find_sql_pid(service.dir.path(), "sql-spill").expect("it runs");
        let pid = rustix::process::Pid::from_raw(pid).expect("an id");
        rustix::process::kill_process(pid, rustix::process::Signal::KILL).expect("killed");
        driver.simple_query("SELECT 1").await.expect_err("that session is gone");
    }
    // The next connection waits for the next process.
    assert_eq!(service.psql_ok(&count).await.trim(), "8");
    let dir = service.dir.path().to_owned();
    service.running.shutdown().await.expect("stopped");
    assert_eq!(find_sql_pid(&dir, "sql-spill"), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn alone_silent_connections_use_little_memory_and_do_not_block_logins() {
    let service = Service::start().await;
    assert_eq!(service.psql_ok(&["SELECT 1"]).await.trim(), "1");
    let before = resident_bytes();
    let mut silent = Vec::new();
    for _ in 0..writ_lake_pg_server::PENDING_LOGINS_MAX + 20 {
        silent.push(TcpStream::connect(service.running.sql_address()).await.expect("connected"));
    }
    let in_time = tokio::time::timeout(Duration::from_secs(10), service.psql_ok(&["SELECT 1"]));
    assert_eq!(in_time.await.expect("nobody is in the way").trim(), "1");
    // A session for each took 4 to 6 MB, for ever.
    let grown = resident_bytes().saturating_sub(before);
    assert!(grown < 200 * 1024 * 1024, "{grown} bytes for {} connections", silent.len());
}

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").expect("a status");
    let pages: usize = status.split(' ').nth(1).expect("pages").parse().expect("a number");
    pages * rustix::param::page_size()
}

#[tokio::test(flavor = "multi_thread")]
async fn data_directory_gets_mode_0700_at_every_start() {
    let service = Service::start().await;
    let mode = |path: &Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
    let dir = service.dir.path().to_owned();
    assert_eq!(mode(&dir), 0o700);
    let authority = service.authority;
    let dir = service.dir;
    service.running.shutdown().await.expect("stopped");
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).expect("opened");
    let again = Service::start_in(authority, dir, SqlHost::InProcess).await;
    assert_eq!(mode(again.dir.path()), 0o700);
}
