//! Tests that users see only their own records, and owners only those of their databases.

use writ_audit::{DecisionInputs, DecisionKind, FactsDigest, RecordBody};

use crate::service::{Service, batch, ship};
use crate::sql::sql_port::{process_of, with_process};
use crate::support::source::{Source, event, intent};

/// Returns a statement that the first principal in `who` ran on behalf of the others.
fn ran(id: &str, who: &[&str], database: &str) -> RecordBody {
    let mut body = intent(id, "SELECT 1", DecisionKind::Allow);
    let RecordBody::Intent(intent) = &mut body else { unreachable!() };
    let mut who = who.iter().map(|id| id.parse().expect("an id"));
    intent.session.principal = who.next().expect("somebody");
    intent.session.on_behalf_of = who.collect();
    intent.session.database = database.parse().expect("a name");
    intent.inputs = Some(DecisionInputs {
        facts: FactsDigest([1; 32]),
        at: None,
        rows_expected: Some(17),
        rows_undone: None,
        rows_last_hour: None,
        bytes_last_hour: None,
    });
    body
}

async fn used() -> Service {
    let service = Service::start().await;
    let framed = Source::new("edge-1").all([
        ran("own", &["user:dana"], "crm"),
        ran("agents", &["agent:copilot", "service:billing", "user:dana"], "shop"),
        ran("alike", &["user:dana2"], "shop2"),
        ran("alikes-agent", &["agent:dana", "user:dana2"], "crm"),
        ran("others", &["user:lee"], "shop"),
    ]);
    ship(&mut service.edge("edge-1").await, vec![batch("edge-1", &framed)]).await;
    service
}

#[tokio::test(flavor = "multi_thread")]
async fn people_read_their_own_and_owners_their_databases() {
    let service = used().await;
    for (who, expected) in [
        ("user:erin", "agents alike alikes-agent others own"),
        ("user:dana", "agents own"),
        ("user:olga", "agents others"),
        // It is among the auditors, and acts for Dana.
        ("agent:helper", "agents own"),
        ("user:pat", ""),
    ] {
        for table in ["statements", "decisions", "access"] {
            let sql = format!("SELECT DISTINCT statement_id FROM {table} ORDER BY 1");
            let read = service.answer(who, &sql).await.expect("answered");
            assert_eq!(read.join(" "), expected, "{who}: {table}");
        }
    }
    let askers = "SELECT DISTINCT actor_user FROM questions ORDER BY 1";
    let askers = service.answer("user:dana", askers).await;
    assert_eq!(askers.expect("answered"), ["agent:helper", "user:dana"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_people_were_not_told_is_for_auditors_alone() {
    let service = used().await;
    for sql in [
        "SELECT count(*) FROM records",
        "SELECT count(rows_expected) FROM statements",
        "SELECT count(*) FROM statements WHERE rows_expected = 17",
        "SELECT count(*) FROM decisions WHERE rows_expected > 3",
    ] {
        assert_ne!(service.answer("user:erin", sql).await.expect("the control"), ["0"], "{sql}");
        for who in ["user:dana", "user:olga"] {
            assert_eq!(service.answer(who, sql).await.expect("answered"), ["0"], "{who}: {sql}");
        }
    }
    for texts in [
        "SELECT count(statement_text), count(bind_values) FROM statements WHERE statement_id = 'agents'",
        "SELECT count(statement_text), count(*) FILTER (WHERE statement_text > '') FROM decisions WHERE statement_id = 'agents'",
        "SELECT count(query_info_query_string), count(*) FILTER (WHERE query_info_query_string > '') FROM ocsf_datastore_activity WHERE query_info_uid = 'agents'",
        "SELECT count(nullif(event::json #>> '{query_info,query_string}', '')), count(nullif(event::json #>> '{query_info,bytes}', '0')) \
         FROM ocsf_datastore_activity WHERE query_info_uid = 'agents'",
    ] {
        assert_eq!(service.answer("user:dana", texts).await.expect("her agent's"), ["1|1"]);
        assert_eq!(service.answer("user:olga", texts).await.expect("of her database"), ["0|0"]);
    }
    let told = "SELECT max(CAST(CASE WHEN actor_user = 'user:lee' THEN statement_id ELSE '1' END AS int)) FROM statements";
    assert!(service.answer("user:erin", told).await.is_err_and(|said| said.contains("others")));
    assert_eq!(service.answer("user:dana", told).await.expect("no row of Lee's"), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn owners_do_not_read_what_approvers_read() {
    let service = Service::start().await;
    let request = serde_json::json!({ "id": "apr-1", "request": {
        "principal": "user:dana", "environment": "prod", "database": "shop", "statement_text": "SET ssn = '1'", "reason": "it is 1",
    }});
    let framed =
        Source::new("control-plane:1").all([event(1, "approval_requested", &request.to_string())]);
    let control = service.channel(Some(service.authority.certify(&["writ://control-plane/1"])));
    let mut control = writ_proto::v1::ingest_service_client::IngestServiceClient::new(control);
    assert_eq!(ship(&mut control, vec![batch("control-plane:1", &framed)]).await.0, [1]);
    let whole = "apr-1|SET ssn = '1'|it is 1";
    for (who, read) in [("erin", whole), ("paula", whole), ("dana", whole), ("olga", "apr-1||")] {
        let (who, sql) =
            (format!("user:{who}"), "SELECT approval_id, statement_text, reason FROM approvals");
        assert_eq!(service.answer(&who, sql).await.expect("answered"), [read], "{who}");
    }
    let guessed = "SELECT count(*) FROM approvals WHERE statement_text > 'A'";
    assert_eq!(service.answer("user:olga", guessed).await.expect("answered"), ["0"]);
    let scope = service.answer("user:olga", "SELECT session_scope()").await;
    assert_eq!(scope.expect("answered"), ["of database shop or user:olga"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn what_others_do_to_their_process_reaches_no_auditor() {
    let service = with_process().await;
    let connect = async |who: &str| {
        service.driver(who, &service.authority.token(who, 60)).await.expect("connected")
    };
    let auditor = connect("user:erin").await;
    assert_eq!(process_of(service.dir.path(), "sql-spill-others"), None, "nobody has come yet");
    let other = connect("user:dana").await;
    let refused =
        other.simple_query("SELECT arrow_cast(NULL, 'FixedSizeList(2000000000, Int64)')").await;
    assert!(refused.is_err() && other.simple_query("SELECT 1").await.is_ok());
    let theirs =
        process_of(service.dir.path(), "sql-spill-others").and_then(rustix::process::Pid::from_raw);
    rustix::process::kill_process(theirs.expect("it runs"), rustix::process::Signal::KILL)
        .expect("killed");
    other.simple_query("SELECT 1").await.expect_err("the control");
    auditor.simple_query("SELECT count(*) FROM statements").await.expect("the same session");
    connect("user:dana").await.simple_query("SELECT 1").await.expect("the next one");
}
