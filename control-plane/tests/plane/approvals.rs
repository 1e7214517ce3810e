//! Tests of approvals over gRPC (C4).

use tonic::{Code, Streaming};
use writ_proto::v1;
use writ_proto::v1::ApprovalStatus;
use writ_proto::v1::command::Command;

use crate::world::*;

fn request(key: &str, principal: &str, epoch: u64) -> v1::ApprovalRequest {
    v1::ApprovalRequest {
        idempotency_key: key.into(),
        principal: principal.into(),
        session: "s-1".into(),
        environment: "prod".into(),
        database: "shop".into(),
        statement_text: "DELETE FROM orders".into(),
        kinds: vec!["delete".into()],
        rows_estimate: Some(1_234.0),
        approvers: vec!["dba".into()],
        quorum: 1,
        timeout_ms: 60_000,
        reason: "no WHERE".into(),
        rules: vec!["default.hold-unbounded".into()],
        epoch,
        binding_digest: vec![3; 32],
        ..v1::ApprovalRequest::default()
    }
}

fn vote(id: &str, approve: bool) -> Command {
    Command::VoteApproval(v1::VoteApproval {
        id: id.into(),
        approve,
        reason: "seen".into(),
        sessions: 0,
    })
}

async fn next_status(stream: &mut Streaming<v1::Approval>) -> (ApprovalStatus, v1::Approval) {
    let next = tokio::time::timeout(PATIENCE, stream.message()).await.expect("in time");
    let approval = next.expect("no error").expect("one more");
    (approval.status(), approval)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_statement_is_approved_by_somebody_else_and_runs_once() {
    let world = World::new().await;
    world.add_shop().await;
    let mut dana = world.person("user:dana", &["dba"], "").await;
    let mut agent = world.person("agent:copilot", &["dba"], "user:dana").await;
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let mut eve = world.person("user:eve", &["developers"], "").await;
    let edge = world.edge("edge-1").await;
    let mut client = edge.client();
    let mut watching = ben.watch_approvals(v1::Empty {}).await.expect("watching").into_inner();
    let asked = || request("st-1", "agent:copilot", 7);
    let ticket = client.request_approval(asked()).await.expect("asked").into_inner();
    let again = client.request_approval(asked()).await.expect("asked").into_inner();
    assert_eq!(ticket, again, "asking twice makes one request");
    let id = ticket.id;
    assert_eq!(next_status(&mut watching).await.1.id, id);
    let watch = v1::WatchApprovalRequest { id: id.clone(), idempotency_key: "st-1".into() };
    let mut state = client.watch_approval(watch).await.expect("watching").into_inner();
    let (status, shown) = next_status(&mut state).await;
    assert_eq!(status, ApprovalStatus::Pending);
    assert_eq!(shown.request.expect("a request").rows_estimate, Some(1_234.0));
    for (who, client) in [("dana", &mut dana), ("agent", &mut agent), ("eve", &mut eve)] {
        let refused = submit(client, vote(&id, true)).await.expect_err(who);
        assert_eq!(refused.code(), Code::PermissionDenied, "{who}: {refused}");
    }
    let show = || v1::ShowApprovalRequest { id: id.clone() };
    assert_eq!(eve.show_approval(show()).await.expect_err("hidden").code(), Code::NotFound);
    dana.show_approval(show()).await.expect("shown to whom it is about");
    submit(&mut ben, vote(&id, true)).await.expect("approved");
    assert_eq!(next_status(&mut state).await.0, ApprovalStatus::Granted);
    let using = |digest: u8| v1::UseGrantRequest {
        id: id.clone(),
        binding_digest: vec![digest; 32],
        idempotency_key: "st-1".into(),
    };
    let refused = client.use_grant(using(4)).await.expect_err("not covered");
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    let other = world.edge("edge-2").await;
    let refused = other.client().use_grant(using(3)).await.expect_err("another edge");
    assert_eq!(refused.code(), Code::NotFound);
    let used = client.use_grant(using(3)).await.expect("used").into_inner();
    assert_eq!(used.approvers, ["user:ben"]);
    let twice = client.use_grant(using(3)).await.expect_err("used up");
    assert_eq!(twice.code(), Code::FailedPrecondition, "{twice}");
    assert_eq!(next_status(&mut state).await.0, ApprovalStatus::Used);
    // Revoking reaches the edge while the statement runs.
    let revoke = v1::RevokeApproval { id: id.clone(), reason: "wrong table".into() };
    submit(&mut ben, Command::RevokeApproval(revoke)).await.expect("revoked");
    let (status, ended) = next_status(&mut state).await;
    assert_eq!(status, ApprovalStatus::Revoked);
    assert_eq!(ended.ended_reason, "by user:ben: wrong table", "its edge says that it was revoked");
    assert!(state.message().await.expect("no error").is_none(), "nothing follows an end");
    let over = v1::FinishApprovalRequest { id, idempotency_key: "st-1".into() };
    let refused = other.client().finish_approval(over.clone()).await.expect_err("another edge");
    assert_eq!(refused.code(), Code::NotFound);
    client.finish_approval(over).await.expect("told");
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_sees_a_request_end_as_denied_expired_or_cancelled() {
    let world = World::new().await;
    world.add_shop().await;
    world.person("user:dana", &["developers"], "").await;
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let edge = world.edge("edge-1").await;
    let mut client = edge.client();
    let mut ended = Vec::new();
    for (key, expires_ms) in [("denied", 60_000), ("late", 20), ("cancelled", 60_000)] {
        let mut asked = request(key, "user:dana", 7);
        asked.timeout_ms = expires_ms;
        let id = client.request_approval(asked).await.expect("asked").into_inner().id;
        let watch = v1::WatchApprovalRequest { id: id.clone(), idempotency_key: key.into() };
        let mut state = client.watch_approval(watch).await.expect("watching").into_inner();
        match key {
            "denied" => drop(submit(&mut ben, vote(&id, false)).await.expect("denied")),
            "cancelled" => {
                let cancel = v1::CancelApprovalRequest {
                    id,
                    reason: "Ctrl-C".into(),
                    idempotency_key: key.into(),
                };
                client.cancel_approval(cancel).await.expect("cancelled");
            }
            _ => {}
        }
        let mut last = ApprovalStatus::Pending;
        while last == ApprovalStatus::Pending {
            last = next_status(&mut state).await.0;
        }
        ended.push(last);
    }
    assert_eq!(ended, [ApprovalStatus::Denied, ApprovalStatus::Expired, ApprovalStatus::Cancelled]);
}

/// Returns the request of session `n` of a connection pool.
fn pool_request(n: u8) -> v1::ApprovalRequest {
    v1::ApprovalRequest {
        session: format!("s-{n}"),
        binding_digest: vec![n; 32],
        merge_digest: vec![9; 32],
        ..request(&format!("st-{n}"), "user:dana", 7)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_of_two_edges_join_one_request_and_a_vote_covers_only_its_count() {
    let world = World::new().await;
    world.add_shop().await;
    world.person("user:dana", &["developers"], "").await;
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let one = world.edge("edge-1").await;
    let two = world.edge("edge-2").await;
    let mut clients = [one.client(), two.client(), one.client()];
    let mut states = Vec::new();
    let mut first = String::new();
    for (n, client) in (1..).zip(&mut clients) {
        let id = client.request_approval(pool_request(n)).await.expect("asked").into_inner().id;
        if n == 1 {
            first.clone_from(&id);
        }
        assert_eq!(id, first, "one request");
        let watch = v1::WatchApprovalRequest { id, idempotency_key: format!("st-{n}") };
        let mut state = client.watch_approval(watch).await.expect("watching").into_inner();
        assert_eq!(next_status(&mut state).await.0, ApprovalStatus::Pending);
        states.push(state);
    }
    let listed = ben.list_approvals(v1::ListApprovalsRequest::default()).await.expect("list");
    let listed = listed.into_inner().approvals;
    assert_eq!(listed.iter().map(|a| a.sessions_waiting).collect::<Vec<_>>(), [3]);
    let unsaid = submit(&mut ben, vote(&first, true)).await.expect_err("three wait");
    assert_eq!(unsaid.code(), Code::FailedPrecondition, "{unsaid}");
    assert!(unsaid.message().contains("--sessions 3"), "{unsaid}");
    let saw_two =
        v1::VoteApproval { id: first.clone(), approve: true, reason: String::new(), sessions: 2 };
    submit(&mut ben, Command::VoteApproval(saw_two)).await.expect("approved");
    let mut third = states.pop().expect("a stream");
    for state in &mut states {
        assert_eq!(next_status(state).await.0, ApprovalStatus::Granted);
    }
    let (status, moved) = next_status(&mut third).await;
    assert_eq!((status, moved.id != first), (ApprovalStatus::Pending, true), "waits elsewhere");
    let uses = |id: &str, n: u8, key: u8| v1::UseGrantRequest {
        id: id.to_owned(),
        binding_digest: vec![n; 32],
        idempotency_key: format!("st-{key}"),
    };
    let [on_one, on_two, _] = &mut clients;
    for wrong in [uses(&first, 1, 2), uses(&first, 3, 3), uses(&moved.id, 3, 3)] {
        on_one.use_grant(wrong).await.expect_err("nobody else's, and not before its own vote");
    }
    on_one.use_grant(uses(&first, 1, 1)).await.expect("used");
    on_two.use_grant(uses(&first, 2, 2)).await.expect("used");
    on_two.use_grant(uses(&first, 2, 2)).await.expect_err("used up");
    for state in &mut states {
        assert_eq!(next_status(state).await.0, ApprovalStatus::Used);
    }
    let revoke = v1::RevokeApproval { id: first.clone(), reason: "wrong table".into() };
    submit(&mut ben, Command::RevokeApproval(revoke)).await.expect("revoked");
    for state in &mut states {
        assert_eq!(
            next_status(state).await.0,
            ApprovalStatus::Revoked,
            "all that run under it hear of it"
        );
    }
    let show = v1::ShowApprovalRequest { id: first };
    let shown = ben.show_approval(show).await.expect("shown").into_inner();
    assert_eq!((shown.follow_up, shown.sessions.len()), (moved.id, 2));
}

/// Any requester can create many requests. Listing their full SQL once exhausted the control
/// plane's memory.
#[tokio::test(flavor = "multi_thread")]
async fn list_truncates_the_statement_and_show_returns_it_in_full() {
    let world = World::new().await;
    world.add_shop().await;
    world.person("user:dana", &["developers"], "").await;
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let text = format!("DELETE FROM orders -- {}", "ü".repeat(20_000));
    let asked =
        v1::ApprovalRequest { statement_text: text.clone(), ..request("st-1", "user:dana", 7) };
    let edge = world.edge("edge-1").await;
    let id = edge.client().request_approval(asked).await.expect("asked").into_inner().id;
    let listed = ben.list_approvals(v1::ListApprovalsRequest::default()).await.expect("list");
    let listed = listed.into_inner().approvals.remove(0).request.expect("a request");
    assert!(listed.statement_text.starts_with("DELETE FROM orders -- ü"));
    assert!(listed.statement_text.len() < 1_100 && listed.statement_text.ends_with('…'));
    let shown = ben.show_approval(v1::ShowApprovalRequest { id }).await.expect("shown");
    assert_eq!(shown.into_inner().request.expect("a request").statement_text, text);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_deployment_report_raises_one_alert_that_names_the_copies() {
    let world = World::new().await;
    world.add_shop().await;
    let edge = world.edge("edge-1").await;
    let column = writ_model::ColumnRef {
        schema: "public".into(),
        relation: "payroll".into(),
        column: "copy".into(),
    };
    let copies = [(column, "pii.salary".parse().expect("a tag"))].into();
    let report =
        writ_model::approval::deployment::DeploymentReport { copies, ..Default::default() };
    let report_json = serde_json::to_string(&report).expect("JSON");
    let request = v1::ReportDeploymentRequest { id: "apr-lost".into(), report_json };

    for _ in 0..2 {
        let refusal = edge.client().report_deployment(request.clone()).await.expect_err("unknown");
        assert_eq!(refusal.code(), Code::NotFound);
    }

    let mut request = tonic::Request::new(v1::ListAlertsRequest::default());
    let bearer = format!("Bearer {}", world.admin_token());
    request.metadata_mut().insert("authorization", bearer.parse().expect("a header"));
    let mut monitoring =
        v1::monitoring_service_client::MonitoringServiceClient::new(world.channel());
    let listed = monitoring.list_alerts(request).await;
    let alerts = listed.expect("listed").into_inner().alerts;
    let [alert] = alerts.as_slice() else { panic!("{alerts:?}") };
    assert_eq!(alert.rule, "refused-node-command");
    assert_eq!(alert.count, 2);
    assert!(alert.summary.contains("public.payroll.copy (pii.salary)"), "{alert:?}");
}
