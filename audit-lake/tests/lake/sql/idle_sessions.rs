//! Tests that idle sessions end when their token expires (C6) and when the lake stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Error, NoTls};
use writ_audit_lake::app::{self, LakePorts};
use writ_lake_pg_server::SESSIONS_PER_PERSON_MAX;
use writ_model::Timestamp;

use crate::service::{Service, config};
use crate::sql::cancellation::{IN_TIME, as_erin, sqlstate, wait_busy, wait_idle};
use crate::sql::sql_port::{find_sql_pid, subprocess_host};
use crate::storage::retention::wait_until;
use crate::support::files::NOW;
use crate::support::node::Authority;

/// Opens an idle session. Returns its client and a task that reports how the connection ends.
async fn open_idle_session(service: &Service) -> (Client, JoinHandle<Result<(), Error>>) {
    let mut config = tokio_postgres::Config::new();
    config
        .user("erin")
        .password(service.authority.token("user:erin", 60))
        .ssl_mode(SslMode::Disable);
    let (client, connection) =
        config.connect_raw(service.connect_tls().await, NoTls).await.expect("in");
    (client, tokio::spawn(connection))
}

async fn assert_ends_with<T>(waits: JoinHandle<Result<T, Error>>, state: &str) {
    let ended = timeout(IN_TIME, waits).await.expect("it ends").expect("no panic").err();
    assert_eq!(ended.as_ref().and_then(sqlstate), Some(state), "{ended:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn token_expiry_ends_idle_busy_and_blocked_sessions() {
    let authority = Authority::new();
    let dir = tempfile::tempdir().expect("dir");
    authority.enrol_lake(dir.path());
    let now = Arc::new(AtomicI64::new(NOW.0));
    let read = Arc::clone(&now);
    let clock = Arc::new(move || Timestamp(read.load(Ordering::Relaxed)));
    let running =
        app::start(config(dir.path().to_owned()), LakePorts { clock, sql: subprocess_host() });
    let service = Service { authority, running: running.await.expect("started"), dir };
    let longer = service.authority.token("user:erin", 600);
    let mut lasting = vec![service.connect("erin", &longer).await.expect("connected")];
    let (_asks_nothing, end) = open_idle_session(&service).await;
    let waits = as_erin(&service).await;
    let deaf = as_erin(&service).await;
    let sessions = find_sql_pid(service.dir.path(), "sql-spill").expect("it runs");
    let many = "FROM generate_series(1, 1000000000000) n";
    let _unread =
        deaf.simple_query_raw(&format!("SELECT repeat('x', 1000) {many}")).await.expect("sent");
    let answer =
        tokio::spawn(async move { waits.simple_query(&format!("SELECT max(n % 7) {many}")).await });
    timeout(IN_TIME, wait_busy(sessions)).await.expect("it computes");

    now.fetch_add(300_000_000, Ordering::Relaxed);
    assert_ends_with(end, "28000").await;
    assert_ends_with(answer, "28000").await;
    timeout(IN_TIME, wait_idle(sessions)).await.expect("nothing goes on for nobody");
    wait_until("all their places are free", async || {
        lasting.extend(service.connect("erin", &longer).await);
        lasting.len() == SESSIONS_PER_PERSON_MAX
    })
    .await;
    lasting[0].simple_query("SELECT 1").await.expect("the control");
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_ends_idle_sessions_with_sqlstate_57p01() {
    let service = Service::start_with(subprocess_host()).await;
    let (_asks_nothing, end) = open_idle_session(&service).await;
    service.running.shutdown().await.expect("stopped");
    assert_ends_with(end, "57P01").await;
}
