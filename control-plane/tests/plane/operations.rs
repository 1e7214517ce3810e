//! Tests that operators can list and end sessions over an edge's subscription stream.

use writ_node::NodeCommand;
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::world::*;

fn live_session(session: &str) -> v1::LiveSession {
    v1::LiveSession {
        session: session.into(),
        principal: "user:dana".into(),
        database: "shop".into(),
        ..v1::LiveSession::default()
    }
}

/// Answers as an edge with the session `s-1`, and forwards the commands that it receives to `sender`.
async fn run_fake_edge(mut edge: Edge, sender: tokio::sync::mpsc::UnboundedSender<NodeCommand>) {
    while let Some(command) = edge.follower.commands.recv().await {
        match command.clone() {
            NodeCommand::ListSessions(v1::ListSessions {
                number,
                session,
                sql_visible_databases: _,
            }) => {
                let there = session.is_empty() || session == "s-1";
                let sessions = if there { vec![live_session("s-1")] } else { Vec::new() };
                let answer = v1::LiveSessions { number, sessions, omitted_sessions: 0 };
                edge.follower.replies.send_sessions(answer);
            }
            NodeCommand::EndSession(order) => {
                let ended = v1::SessionEnded { number: order.number, found: true };
                edge.follower.replies.send_session_ended(ended);
            }
            // Said at each connection.
            _ => continue,
        }
        let _ = sender.send(command);
    }
}

fn kill(session: &str) -> v1::KillSessionRequest {
    v1::KillSessionRequest { session: session.into(), reason: "runs for hours".into() }
}

async fn killed_events(world: &World) -> Vec<v1::Event> {
    let request = v1::ListEventsRequest { from: 1, follow: false };
    let mut events = world.admin().list_events(request).await.expect("listed").into_inner();
    let mut found = Vec::new();
    while let Some(event) = events.message().await.expect("an event") {
        found.extend((event.kind == "session_killed").then_some(event));
    }
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_listed_and_killed_through_their_edge() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.epoch.0 > 0).await;
    let (sender, mut orders) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(run_fake_edge(edge, sender));
    let mut admin = world.admin();
    let list = v1::ListSessionsRequest::default();
    let listed = admin.list_sessions(list.clone()).await.expect("listed").into_inner();
    assert_eq!(listed.edges.len(), 1);
    assert_eq!((listed.edges[0].problem.as_str(), listed.edges[0].sessions.len()), ("", 1));
    let asked = orders.recv().await;
    let Some(NodeCommand::ListSessions(asked)) = asked else { panic!("{asked:?}") };
    assert_eq!(asked.sql_visible_databases, ["shop"], "an administrator sees texts");

    let unknown = admin.kill_session(kill("s-2")).await.expect_err("there is none");
    assert_eq!(unknown.code(), tonic::Code::NotFound, "{unknown}");
    assert!(killed_events(&world).await.is_empty(), "what is not there is not ended");
    let killed = admin.kill_session(kill("s-1")).await.expect("ended").into_inner();
    let events = killed_events(&world).await;
    assert_eq!(events.len(), 1);
    assert_eq!((events[0].seq, events[0].actor.as_str()), (killed.event, "user:admin"));
    assert!(events[0].payload_json.contains("runs for hours"), "{}", events[0].payload_json);
    let order = loop {
        if let NodeCommand::EndSession(order) = orders.recv().await.expect("an order") {
            break order;
        }
    };
    assert_eq!((order.session.as_str(), order.ended_by.as_str()), ("s-1", "user:admin"));
    assert_eq!((order.reason.as_str(), order.event), ("runs for hours", killed.event));
}

/// A compromised edge claims to have, and to have ended, every session that it is asked about.
#[tokio::test(flavor = "multi_thread")]
async fn kill_reaches_every_edge_of_the_environment_that_claims_the_session() {
    let world = World::new().await;
    world.add_shop().await;
    let dev = v1::Environment {
        name: "dev".into(),
        staleness_max_ms: 60_000,
        when_stale: v1::WhenStale::Refuse.into(),
        protected: Some(true),
        console_connect: None,
        console_query: false,
        logins: None,
    };
    world.run(Command::AddEnvironment(v1::AddEnvironment { environment: Some(dev) })).await;
    let mut config = world.node_config("a-dev", v1::NodeKind::Edge).await;
    config.environment = Some("dev".parse().expect("id"));
    config.join_token = Some(world.join_token(v1::NodeKind::Edge, "dev").await);
    let identity = writ_node::enroll_or_load(&config).await.expect("enrolled");
    let elsewhere = Edge::start(config, identity);
    let mut orders = Vec::new();
    for mut edge in [elsewhere, world.edge("b-thief").await, world.edge("edge-1").await] {
        edge.wait_until(|c| c.epoch.0 > 0).await;
        let (sender, heard) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(run_fake_edge(edge, sender));
        orders.push(heard);
    }
    let mut admin = world.admin();
    let listed = admin.list_sessions(v1::ListSessionsRequest::default()).await.expect("listed");
    let counts: Vec<usize> = listed.into_inner().edges.iter().map(|of| of.sessions.len()).collect();
    assert_eq!(counts, [0, 1, 1], "nobody has sessions of another environment's databases");
    admin.kill_session(kill("s-1")).await.expect("ended");
    assert_eq!(killed_events(&world).await.len(), 2, "the log has both who said so");
    let has_end_order = |orders: &mut tokio::sync::mpsc::UnboundedReceiver<NodeCommand>| {
        std::iter::from_fn(|| orders.try_recv().ok())
            .any(|order| matches!(order, NodeCommand::EndSession(_)))
    };
    let notified: Vec<bool> = orders.iter_mut().map(has_end_order).collect();
    assert_eq!(notified, [false, true, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_sessions_seeing_their_sql_and_killing_them_need_permission() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    edge.wait_until(|c| c.epoch.0 > 0).await;
    let (sender, mut orders) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(run_fake_edge(edge, sender));
    let list = v1::ListSessionsRequest::default();
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let refused = dana.list_sessions(list.clone()).await.expect_err("not theirs to know");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
    let mut ben = world.person("user:ben", &["dba"], "").await;
    let listed = ben.list_sessions(list).await.expect("listed").into_inner();
    assert_eq!(listed.edges[0].sessions.len(), 1, "an approver sees what goes on");
    let asked = orders.recv().await;
    let Some(NodeCommand::ListSessions(asked)) = asked else { panic!("{asked:?}") };
    assert!(asked.sql_visible_databases.is_empty(), "and no texts");
    for client in [&mut ben, &mut dana] {
        client.kill_session(kill("s-1")).await.expect_err("not theirs to end");
    }
    assert!(killed_events(&world).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn session_list_reports_unresponsive_and_disconnected_edges() {
    let world = World::new().await;
    world.add_shop().await;
    let mut silent = world.edge("edge-1").await;
    silent.wait_until(|c| c.epoch.0 > 0).await;
    let away = world.edge("edge-2").await;
    drop(away);
    let list = |edge: &str| v1::ListSessionsRequest { edge: edge.into() };
    let listed = world.admin().list_sessions(list("edge-1")).await.expect("listed").into_inner();
    assert_eq!(listed.edges[0].problem, "did not answer within 2000 ms");
    eventually(|| async {
        let listed =
            world.admin().list_sessions(list("edge-2")).await.expect("listed").into_inner();
        listed.edges[0].problem.starts_with("is not connected").then_some(())
    })
    .await;
    let unknown = world.admin().list_sessions(list("edge-3")).await.expect_err("there is none");
    assert_eq!(unknown.code(), tonic::Code::NotFound);
    let refused = world.admin().kill_session(kill("s-1")).await.expect_err("not found");
    assert!(refused.message().contains("edge-1 did not answer"), "{refused}");
}

async fn next_drain(edge: &mut Edge) -> v1::Drain {
    let drain = async {
        loop {
            if let Some(NodeCommand::Drain(drain)) = edge.follower.commands.recv().await {
                return drain;
            }
        }
    };
    tokio::time::timeout(PATIENCE, drain).await.expect("in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_receives_its_drain_status_on_change_and_on_connect() {
    let world = World::new().await;
    world.add_shop().await;
    let mut edge = world.edge("edge-1").await;
    assert!(!next_drain(&mut edge).await.draining, "said when it connects");
    let id = || "edge-1".to_owned();
    let drain = v1::DrainEdge { id: id(), deadline_ms: 60_000, reason: "new kernel".into() };
    world.run(Command::DrainEdge(drain)).await;
    let notice = next_drain(&mut edge).await;
    assert!(notice.draining && (50_000..=60_000).contains(&notice.ends_in_ms), "{notice:?}");
    assert_eq!((notice.ordered_by.as_str(), notice.reason.as_str()), ("user:admin", "new kernel"));
    // Something else changes: nothing is said again.
    world.run(policies("permit(principal, action, resource);")).await;
    let mut again = edge.restart().await;
    let notice = next_drain(&mut again).await;
    assert!(
        notice.draining && notice.ends_in_ms <= 60_000,
        "a restart forgets nothing: {notice:?}"
    );
    world.run(Command::ResumeEdge(v1::ResumeEdge { id: id() })).await;
    assert!(!next_drain(&mut again).await.draining);
    let edges = world.admin().list_edges(v1::Empty {}).await.expect("listed").into_inner().edges;
    assert_eq!(edges[0].drained_by, "");
}
