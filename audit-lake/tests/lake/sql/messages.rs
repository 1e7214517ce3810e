//! Tests that a session stays synchronized with its client after long, truncated or refused
//! messages.

use futures::TryStreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_postgres::NoTls;

use crate::service::Service;
use crate::sql::cancellation::{IN_TIME, as_erin, filled_service, sqlstate};
use crate::sql::query_audit::{Client, execute, message, parse};

/// The number of long messages that fit in one user's memory allowance.
const LONG_AT_ONCE: usize = 4;

fn pad_to_1mb(sql: &str) -> String {
    format!("{sql} /* {} */", "x".repeat(1_000_000))
}

fn query_message(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0").as_bytes())
}

/// Uses up Erin's allowance for long messages with sessions whose results are never read.
async fn exhaust_quota(service: &Service) -> Vec<(tokio_postgres::Client, impl Sized)> {
    let mut holders = Vec::new();
    for _ in 0..LONG_AT_ONCE {
        let client = as_erin(service).await;
        let sql = "SELECT * FROM generate_series(1, 1000000000)";
        let mut rows = Box::pin(client.simple_query_raw(&pad_to_1mb(sql)).await.expect("sent"));
        rows.try_next().await.expect("it has begun");
        holders.push((client, rows));
    }
    holders
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_large_message_times_out_while_waiting_for_quota() {
    let service = filled_service().await;
    let mut holders = exhaust_quota(&service).await;
    let client = as_erin(&service).await;
    let one = pad_to_1mb("SELECT 1");
    client.simple_query("SET statement_timeout = '2 s'").await.expect("short ones pass");
    let simple = timeout(IN_TIME, client.simple_query(&one)).await.expect("ended");
    assert_eq!(sqlstate(&simple.expect_err("no room")), Some("57014"));
    let extended = timeout(IN_TIME, client.query(&one, &[])).await.expect("ended");
    assert_eq!(sqlstate(&extended.expect_err("no room")), Some("57014"));
    client.simple_query("RESET statement_timeout").await.expect("the session goes on");
    let (holder, _) = holders.remove(0);
    let socket = TcpStream::connect(service.running.sql_address()).await.expect("connected");
    holder.cancel_token().cancel_query_raw(socket, NoTls).await.expect("asked");
    let answer = timeout(IN_TIME, client.query(&one, &[])).await.expect("room");
    assert_eq!(answer.expect("the control").len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_messages_skipped_after_an_error_need_no_quota() {
    let service = filled_service().await;
    let _holders = exhaust_quota(&service).await;
    let mut client = Client::log_in(&service).await;
    let messages = [
        parse("", "SELECT ((("),
        parse("", &pad_to_1mb("SELECT 1")),
        query_message(&pad_to_1mb("SELECT 1")),
    ];
    assert_eq!(timeout(IN_TIME, client.exchange(&messages)).await.expect("no wait"), "EZ");
    assert_eq!(client.exchange(&[parse("", "SELECT 1"), execute("")]).await, "12DCZ");
}

#[tokio::test(flavor = "multi_thread")]
async fn results_are_flushed_before_the_next_message_waits_for_quota() {
    let service = filled_service().await;
    let _holders = exhaust_quota(&service).await;
    let mut client = Client::log_in(&service).await;
    let both = [query_message("SELECT 1"), query_message(&pad_to_1mb("SELECT 2"))].concat();
    client.0.write_all(&both[..1_000]).await.expect("begun");
    assert_eq!(timeout(IN_TIME, client.reply_types()).await.expect("the first"), "TDCZ");
}

#[tokio::test(flavor = "multi_thread")]
async fn partial_message_releases_its_quota_at_the_statement_timeout() {
    let service = filled_service().await;
    let mut halves = Vec::new();
    let both =
        [query_message("SET statement_timeout = '2 s'"), query_message(&pad_to_1mb("SELECT 1"))]
            .concat();
    let (first, rest) = both.split_at(1_000);
    for _ in 0..LONG_AT_ONCE {
        let mut client = Client::log_in(&service).await;
        client.0.write_all(first).await.expect("begun");
        assert_eq!(client.reply_types().await, "CZ");
        halves.push(client);
    }
    let _holders = timeout(IN_TIME, exhaust_quota(&service)).await.expect("room");
    for mut client in halves {
        client.0.write_all(rest).await.expect("the rest");
        assert_eq!(client.reply_types().await, "EZ");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_a_sync_with_a_long_body_ends_the_session() {
    let service = filled_service().await;
    let _holders = exhaust_quota(&service).await;
    let mut client = Client::log_in(&service).await;
    client.0.write_all(&message(b'S', &vec![0; 1_000_000])[..1_000]).await.expect("begun");
    let mut reply = Vec::new();
    let _closed = timeout(IN_TIME, client.0.read_to_end(&mut reply)).await.expect("no wait");
    assert!(String::from_utf8_lossy(&reply).contains("FATAL\0C08P01"), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_failed_unnamed_parse_discards_the_previous_unnamed_statement() {
    let service = filled_service().await;
    let _holders = exhaust_quota(&service).await;
    let mut client = Client::log_in(&service).await;
    let give = |time| [parse("s", time), execute("s"), message(b'C', b"Ss\0")];
    for sql in ["SELECT (((", "SELECT 1; SELECT 2", &pad_to_1mb("SELECT 1")] {
        for (name, then) in [("", "EZ"), ("another", "2DCZ")] {
            assert_eq!(client.exchange(&[parse("", "SELECT 41")]).await, "1Z");
            client.exchange(&give("SET statement_timeout = '2 s'")).await;
            assert_eq!(client.exchange(&[parse(name, sql)]).await, "EZ");
            client.exchange(&give("RESET statement_timeout")).await;
            assert_eq!(client.exchange(&[execute("")]).await, then, "{name:?}: {sql:.20}");
        }
    }
}
