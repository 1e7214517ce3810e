//! Tests that users see only their own records, and owners only those of their databases.

use writ_audit::{DecisionInputs, DecisionKind, FactsDigest, RecordBody};

use crate::service::{Service, batch, ship};
use crate::sql::sql_port::{find_sql_pid, with_sql_process};
use crate::support::source::{Source, event, intent};

/// Returns a statement that the first principal in `who` ran on behalf of the others.
fn intent_by(id: &str, who: &[&str], database: &str) -> RecordBody {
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

async fn filled_service() -> Service {
    let service = Service::start().await;
    let framed = Source::new("edge-1").records([
        intent_by("own", &["user:dana"], "crm"),
        intent_by("agents", &["agent:copilot", "service:billing", "user:dana"], "shop"),
        intent_by("alike", &["user:dana2"], "shop2"),
        intent_by("alikes-agent", &["agent:dana", "user:dana2"], "crm"),
        intent_by("others", &["user:lee"], "shop"),
    ]);
    ship(&mut service.edge("edge-1").await, vec![batch("edge-1", &framed)]).await;
    service
}

#[tokio::test(flavor = "multi_thread")]
async fn users_see_their_own_statements_and_owners_those_of_their_databases() {
    let service = filled_service().await;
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
            let read = service.query_as(who, &sql).await.expect("answered");
            assert_eq!(read.join(" "), expected, "{who}: {table}");
        }
    }
    let askers = "SELECT DISTINCT actor_user FROM questions ORDER BY 1";
    let askers = service.query_as("user:dana", askers).await;
    assert_eq!(askers.expect("answered"), ["agent:helper", "user:dana"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn non_auditors_see_no_raw_records_row_estimates_or_others_sql_text() {
    let service = filled_service().await;
    for sql in [
        "SELECT count(*) FROM records",
        "SELECT count(rows_expected) FROM statements",
        "SELECT count(*) FROM statements WHERE rows_expected = 17",
        "SELECT count(*) FROM decisions WHERE rows_expected > 3",
    ] {
        assert_ne!(service.query_as("user:erin", sql).await.expect("the control"), ["0"], "{sql}");
        for who in ["user:dana", "user:olga"] {
            assert_eq!(service.query_as(who, sql).await.expect("answered"), ["0"], "{who}: {sql}");
        }
    }
    for texts in [
        "SELECT count(statement_text), count(bind_values) FROM statements WHERE statement_id = 'agents'",
        "SELECT count(statement_text), count(*) FILTER (WHERE statement_text > '') FROM decisions WHERE statement_id = 'agents'",
        "SELECT count(query_info_query_string), count(*) FILTER (WHERE query_info_query_string > '') FROM ocsf_datastore_activity WHERE query_info_uid = 'agents'",
        "SELECT count(nullif(event::json #>> '{query_info,query_string}', '')), count(nullif(event::json #>> '{query_info,bytes}', '0')) \
         FROM ocsf_datastore_activity WHERE query_info_uid = 'agents'",
    ] {
        assert_eq!(service.query_as("user:dana", texts).await.expect("her agent's"), ["1|1"]);
        assert_eq!(service.query_as("user:olga", texts).await.expect("of her database"), ["0|0"]);
    }
    let leaking_sql = "SELECT max(CAST(CASE WHEN actor_user = 'user:lee' THEN statement_id ELSE '1' END AS int)) FROM statements";
    assert!(
        service
            .query_as("user:erin", leaking_sql)
            .await
            .is_err_and(|error| error.contains("others"))
    );
    assert_eq!(service.query_as("user:dana", leaking_sql).await.expect("no row of Lee's"), ["1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn database_owners_cannot_read_approval_text_or_reason() {
    let service = Service::start().await;
    let request = serde_json::json!({ "id": "apr-1", "request": {
        "principal": "user:dana", "environment": "prod", "database": "shop", "statement_text": "SET ssn = '1'", "reason": "it is 1",
    }});
    let framed = Source::new("control-plane:1").records([event(
        1,
        "approval_requested",
        &request.to_string(),
    )]);
    let control = service.channel(Some(service.authority.certify(&["writ://control-plane/1"])));
    let mut control = writ_proto::v1::ingest_service_client::IngestServiceClient::new(control);
    assert_eq!(ship(&mut control, vec![batch("control-plane:1", &framed)]).await.0, [1]);
    let whole = "apr-1|SET ssn = '1'|it is 1";
    for (who, read) in [("erin", whole), ("paula", whole), ("dana", whole), ("olga", "apr-1||")] {
        let who = format!("user:{who}");
        let sql = "SELECT approval_id, statement_text, reason FROM approvals";
        assert_eq!(service.query_as(&who, sql).await.expect("answered"), [read], "{who}");
    }
    let guessed = "SELECT count(*) FROM approvals WHERE statement_text > 'A'";
    assert_eq!(service.query_as("user:olga", guessed).await.expect("answered"), ["0"]);
    let scope = service.query_as("user:olga", "SELECT session_scope()").await;
    assert_eq!(scope.expect("answered"), ["of database prod/shop or user:olga"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn killing_the_non_auditor_sql_process_does_not_affect_auditors() {
    let service = with_sql_process().await;
    let connect = async |who: &str| {
        service.connect(who, &service.authority.token(who, 60)).await.expect("connected")
    };
    let auditor = connect("user:erin").await;
    assert_eq!(find_sql_pid(service.dir.path(), "sql-spill-others"), None, "nobody has come yet");
    let other = connect("user:dana").await;
    let refused =
        other.simple_query("SELECT arrow_cast(NULL, 'FixedSizeList(2000000000, Int64)')").await;
    assert!(refused.is_err() && other.simple_query("SELECT 1").await.is_ok());
    let theirs = find_sql_pid(service.dir.path(), "sql-spill-others")
        .and_then(rustix::process::Pid::from_raw);
    rustix::process::kill_process(theirs.expect("it runs"), rustix::process::Signal::KILL)
        .expect("killed");
    other.simple_query("SELECT 1").await.expect_err("the control");
    auditor.simple_query("SELECT count(*) FROM statements").await.expect("the same session");
    connect("user:dana").await.simple_query("SELECT 1").await.expect("the next one");
}
