//! Tests that compare a server's session count with the connections that the edge opened.

use std::sync::Arc;

use parking_lot::Mutex;
use writ_audit::{RecordBody, ServerRoles, ServerSessions};
use writ_model::Timestamp;

use super::super::census::ServerCensus;
use super::*;
use crate::database::CensusPorts;
use crate::database::census::record_census_end;
use crate::engines::postgres::upstream::testing::Postgres;
use crate::upstream::{ConnectTarget, CredentialSources};

const SECOND_US: i64 = 1_000_000;

/// A fake record sink that can refuse records.
#[derive(Default)]
struct Written {
    refuses: bool,
    bodies: Vec<RecordBody>,
}

fn ports(written: &Arc<Mutex<Written>>) -> CensusPorts {
    let written = Arc::clone(written);
    let records = move |body| {
        let mut written = written.lock();
        if !written.refuses {
            written.bodies.push(body);
        }
        !written.refuses
    };
    let process_since = Timestamp(7);
    let interval = Duration::from_secs(60);
    CensusPorts { records: Arc::new(records), process_since, interval }
}

fn counts(written: &Mutex<Written>) -> Vec<ServerSessions> {
    let bodies = written.lock().bodies.clone();
    let is_count =
        |body| if let RecordBody::ServerSessions(count) = body { Some(count) } else { None };
    bodies.into_iter().filter_map(is_count).collect()
}

fn roles(written: &Mutex<Written>) -> Vec<ServerRoles> {
    let bodies = written.lock().bodies.clone();
    let is_list = |body| if let RecordBody::ServerRoles(list) = body { Some(list) } else { None };
    bodies.into_iter().filter_map(is_list).collect()
}

#[tokio::test]
async fn census_counts_a_session_that_bypassed_the_edge() {
    let server = Postgres::start();
    let config = crate::upstream::CredentialsConfig {
        dir: "/".into(),
        vault: None,
        allowed: Default::default(),
    };
    let credentials = Arc::new(CredentialSources::new(config).expect("valid"));
    let database = server.database();
    let target = || ConnectTarget::new(&database, &credentials);
    let written = Arc::new(Mutex::new(Written { refuses: true, bodies: Vec::new() }));
    let mut census = ServerCensus::new(ports(&written), database.clone(), Arc::clone(&credentials));
    let mut reader = open_read_only_connection(target()).await.expect("connected");
    let mut look = async |second: i64| {
        census.poll_if_due(&mut reader, Timestamp(second * SECOND_US)).await.expect("read");
    };
    look(0).await;
    written.lock().refuses = false;
    look(1).await;
    let mut own = Vec::new();
    for _ in 0..3 {
        own.push(open_read_only_connection(target()).await.expect("connected"));
    }
    let mut beside = server.connect().await;
    look(30).await;
    look(61).await;
    let all = counts(&written);
    let since = |one: &ServerSessions| one.server_count.expect("PostgreSQL 15");
    let [first, last] = all.as_slice() else { panic!("{all:?}") };
    assert_eq!(
        (first.opened_count, first.opened_max, last.opened_count, last.opened_max),
        (1, 1, 4, 4)
    );
    assert_eq!(since(last) - since(first), 4, "three of ours, and one beside");
    assert_eq!(first.counted_since, last.counted_since);

    // Roles are recorded once, and again when they change.
    let names = |list: &ServerRoles| list.roles.iter().map(|r| r.name.clone()).collect::<Vec<_>>();
    assert_eq!(roles(&written).iter().map(names).collect::<Vec<_>>(), [["postgres"]]);
    beside
        .query("CREATE ROLE eve LOGIN VALID UNTIL '2027-01-01'; CREATE ROLE no")
        .await
        .expect("made");
    look(130).await;
    let list = roles(&written).pop().expect("told");
    assert_eq!(
        (names(&list), list.main_login.as_str()),
        (vec!["eve".to_owned(), "postgres".to_owned()], "postgres")
    );
    assert!(list.roles[0].valid_until.is_some() && !list.roles[0].superuser);

    // A statistics reset shows as a later `counted_since`.
    beside.query("SELECT pg_stat_reset()").await.expect("reset");
    look(200).await;
    record_census_end(&ports(&written), &database, &credentials);
    let all = counts(&written);
    let [.., reset, ended] = all.as_slice() else { panic!("{all:?}") };
    assert!(reset.counted_since > last.counted_since && reset.server_count < last.server_count);
    assert!(ended.is_last && ended.opened_count == 4 && ended.database == last.database);
}
