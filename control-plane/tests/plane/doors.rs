//! Tests of connection admission and of the protection of secrets.

use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Code;
use writ_control_plane::app::{ConnectionTimeouts, ControlPlaneConfig, StartError, start};
use writ_node::handshake_limit::HANDSHAKE_DURATION_MAX;
use writ_node::peer;
use writ_node::peer::PeerRole;
use writ_proto::v1;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

use crate::world::*;

#[tokio::test(flavor = "multi_thread")]
async fn server_keeps_serving_after_non_tls_garbage() {
    let world = World::new().await;
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0xff; 4096], b""] {
        let mut socket = TcpStream::connect(world.running.address).await.expect("open");
        socket.write_all(garbage).await.expect("written");
        socket.shutdown().await.expect("closed");
        let mut answer = Vec::new();
        let _ = socket.read_to_end(&mut answer).await;
        assert!(!answer.starts_with(b"HTTP"), "no plain text");
    }
    world.admin().who_am_i(v1::Empty {}).await.expect("still there");
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_fails_clearly_if_the_port_or_data_directory_is_in_use() {
    let world = World::new().await;
    let other = tempfile::tempdir().expect("a directory");
    let refused = World::start(&other, world.running.address.port(), None).await;
    let error = refused.expect_err("taken");
    assert!(matches!(error, StartError::Listen { .. }), "{error}");
    assert!(error.to_string().contains("stop what uses the port"), "{error}");
    assert!(!other.path().join("control/keys").exists(), "nothing was made");
    // The same data cannot be served twice either.
    let config = ControlPlaneConfig::loopback(world.dir.path().join("control"), 0);
    let twice = start(config, ports()).await.expect_err("in use");
    assert!(matches!(twice, StartError::Store(_)), "{twice}");
}

#[tokio::test(flavor = "multi_thread")]
async fn edge_service_rejects_a_missing_or_foreign_client_certificate() {
    let world = World::new().await;
    world.add_shop().await;
    let mut anonymous = EdgeServiceClient::new(world.channel());
    let renew = v1::RenewRequest::default();
    let refused = anonymous.renew(renew.clone()).await.expect_err("no certificate");
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    // Another authority's certificate does not pass the handshake, whatever it says.
    let foreign = World::new().await;
    foreign.add_shop().await;
    let mut edge = foreign.edge("edge-1").await;
    edge.identity.ca_pem = std::fs::read_to_string(&world.running.ca_file).expect("the CA");
    let url = world.running.url("localhost");
    let channel = edge.identity.channel(&url, PeerRole::ControlPlane).expect("a channel");
    let refused = EdgeServiceClient::new(channel).renew(renew).await.expect_err("foreign");
    assert_ne!(refused.code(), Code::PermissionDenied, "{refused}");
    assert_ne!(refused.code(), Code::InvalidArgument, "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn secret_files_are_owner_only_and_join_tokens_are_not_logged() {
    let world = World::new().await;
    world.add_shop().await;
    let join_token = world.join_token(v1::NodeKind::Edge, "prod").await;
    let data = world.dir.path().join("control");
    for file in ["keys/ca.key", "keys/config.seed", "keys/token.seed", "admin.token"] {
        let mode = std::fs::metadata(data.join(file)).expect(file).permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
    let request = v1::ListEventsRequest { from: 1, follow: false };
    let mut events = world.admin().list_events(request).await.expect("listed").into_inner();
    let mut kinds = Vec::new();
    while let Some(event) = events.message().await.expect("read") {
        assert!(!event.payload_json.contains(&join_token), "{}", event.kind);
        kinds.push(event.kind);
    }
    assert_eq!(kinds.last().map(String::as_str), Some("join_token_issued"));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_cannot_enrol_with_the_control_planes_host_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = ControlPlaneConfig::loopback(dir.path().join("control"), 0);
    config.host_names.push("control.example".into());
    let running = start(config, ports()).await.expect("started");
    let world = World { dir, running };
    world.add_shop().await;
    let mut node = world.node_config("edge-1", v1::NodeKind::Edge).await;
    for name in ["control.example", "CONTROL.Example", "control.example."] {
        node.host_names.push(name.into());
        let refused = writ_node::enroll_or_load(&node).await.expect_err("refused");
        assert!(refused.to_string().contains("own name"), "{refused}");
        node.host_names.pop();
    }
    writ_node::enroll_or_load(&node).await.expect("the token is still good");
}

#[tokio::test(flavor = "multi_thread")]
async fn large_messages_from_anonymous_and_non_admin_callers_are_refused() {
    let world = World::new().await;
    let host_names = vec!["db.example".to_owned(); 100_000];
    let request = v1::EnrollRequest { host_names, ..v1::EnrollRequest::default() };
    let refused = EdgeServiceClient::new(world.channel()).enroll(request).await;
    let refused = refused.expect_err("a megabyte of names");
    assert!(refused.message().contains("too large"), "{refused}");
    // A client with a token may send large policy sets. Others get an authentication error first.
    let large = || policies(&"// a policy set of a megabyte\n".repeat(40_000));
    let command = v1::Command { command: Some(large()) };
    let refused = world.anonymous_client().submit(command).await.expect_err("no token");
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");
    let mut dana = world.person("user:dana", &["developers"], "").await;
    let refused = submit(&mut dana, large()).await.expect_err("only administrators do");
    assert!(refused.message().contains("too large"), "{refused}");
    world.run(large()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_tcp_connections_do_not_delay_other_clients() {
    let world = World::new().await;
    let mut silent = Vec::new();
    for _ in 0..300 {
        silent.push(TcpStream::connect(world.running.address).await.expect("open"));
    }
    // Much sooner than they are given up.
    let mut admin = world.admin();
    let answer =
        tokio::time::timeout(HANDSHAKE_DURATION_MAX / 2, admin.who_am_i(v1::Empty {})).await;
    answer.expect("at once").expect("answered");
    drop(silent);
}

/// Opens a TLS connection without a client certificate.
async fn connect_anonymously(world: &World) -> TlsStream<TcpStream> {
    let ca = std::fs::read(&world.running.ca_file).expect("the CA");
    let verifier = peer::build_verifier(&ca, PeerRole::ControlPlane).expect("a CA");
    let mut tls = writ_node::peer::client_config_builder()
        .expect("TLS")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_no_client_auth();
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let socket = TcpStream::connect(world.running.address).await.expect("open");
    let host = "localhost".try_into().expect("a name");
    TlsConnector::from(Arc::new(tls)).connect(host, socket).await.expect("a handshake")
}

/// Keeps an HTTP/2 connection alive without making a request: sends settings and answers pings.
/// Returns the number of pings when the connection ends.
async fn answer_pings(mut stream: TlsStream<TcpStream>) -> std::io::Result<usize> {
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const ACK: u8 = 1;
    let frame = |kind, flags, body: &[u8]| {
        let length = u8::try_from(body.len()).expect("short");
        [&[0, 0, length, kind, flags, 0, 0, 0, 0], body].concat()
    };
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    stream.write_all(&frame(SETTINGS, 0, &[])).await?;
    let mut pings = 0;
    loop {
        let mut head = [0; 9];
        if stream.read_exact(&mut head).await.is_err() {
            return Ok(pings);
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut body = vec![0; usize::try_from(length).expect("a length")];
        stream.read_exact(&mut body).await?;
        match (head[3], head[4] & ACK) {
            (SETTINGS, 0) => stream.write_all(&frame(SETTINGS, ACK, &[])).await?,
            (PING, 0) => {
                pings += 1;
                stream.write_all(&frame(PING, ACK, &body)).await?;
            }
            _ => {}
        }
    }
}

/// The timeout that a test waits for.
const SHORT: Duration = Duration::from_secs(4);

async fn world_with(timeouts: ConnectionTimeouts) -> World {
    let dir = tempfile::tempdir().expect("a directory");
    let config = ControlPlaneConfig::loopback(dir.path().join("control"), 0);
    let running = start(ControlPlaneConfig { timeouts, ..config }, ports()).await.expect("started");
    World { dir, running }
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_connection_is_closed_even_if_it_answers_pings() {
    let unauthenticated = SHORT;
    let keep_alive = SHORT / 8;
    let world =
        world_with(ConnectionTimeouts { unauthenticated, keep_alive, ..Default::default() }).await;
    let request = v1::ListEventsRequest { from: 1, follow: true };
    let mut following = world.admin().list_events(request).await.expect("control").into_inner();
    let stranger = tokio::spawn(answer_pings(connect_anonymously(&world).await));
    let ended = tokio::time::timeout(PATIENCE, stranger).await.expect("in time").expect("no panic");
    assert!(!matches!(ended, Ok(0)), "it looked alive: {ended:?}");
    // An authenticated client stays connected, even if it has sent only pings since.
    world.add("user:dana", &[], "").await;
    let notice = async {
        while let Some(event) = following.message().await.expect("open") {
            if event.payload_json.contains("user:dana") {
                return;
            }
        }
        panic!("it ended");
    };
    tokio::time::timeout(PATIENCE, notice).await.expect("in time");
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_without_an_http2_preface_times_out() {
    // No other timeout ends a connection during the test.
    let never = 10 * PATIENCE;
    let world = world_with(ConnectionTimeouts {
        preface: SHORT,
        unauthenticated: never,
        keep_alive: never,
    })
    .await;
    let begun = tokio::time::Instant::now();
    // One says nothing, one half of what it has to say.
    let mut ends = Vec::new();
    for preface in [&b""[..], b"PRI * HTTP/2.0"] {
        let mut stream = connect_anonymously(&world).await;
        stream.write_all(preface).await.expect("written");
        ends.push(tokio::spawn(async move {
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
        }));
    }
    let mut admin = world.admin();
    admin.who_am_i(v1::Empty {}).await.expect("control: who speaks is heard");
    for end in ends {
        tokio::time::timeout(PATIENCE, end).await.expect("in time").expect("no panic");
    }
    assert!(begun.elapsed() >= SHORT, "not before its time");
    admin.who_am_i(v1::Empty {}).await.expect("control: and stays");
}
