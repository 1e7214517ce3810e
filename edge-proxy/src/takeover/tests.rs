//! Tests that run both sides in one process, over a real socket in a temporary directory.

use std::io::Write;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

use rustix::process::geteuid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::task::JoinHandle;
use writ_enforcement::CancelRequest;
use writ_model::{Secret, Timestamp};

use super::cancel_router::{CancelRequestOutcome, CancelRouter};
use super::control_socket::PendingControlSocket;
use super::predecessor::{HandoverDescriptors, TakeoverServer};
use super::successor::{TakeoverOffer, request_takeover, request_takeover_as_uid};
use super::wire::{MESSAGE_BYTES_MAX, TakeoverConnection};
use super::*;
use crate::open_sessions::registry::testing::{register_unchecked, session_handle};
use crate::open_sessions::registry::{SessionEvent, SessionRegistry};
use crate::spool::directories::try_serving_lock;

const DEADLINE: Duration = Duration::from_secs(20);

/// A running old process, as a new process sees it.
struct Runs {
    dir: tempfile::TempDir,
    address: SocketAddr,
    task: JoinHandle<TakeoverConnection>,
}

fn readiness(epoch: u64, unready: &[&str]) -> EdgeReadiness {
    let unready = unready.iter().map(|name| (*name).to_owned()).collect();
    EdgeReadiness { epoch, last_heard_micros: 5, unready }
}

async fn start_edge_as(user: u32) -> Runs {
    let dir = tempfile::tempdir().expect("a directory");
    let serving = try_serving_lock(dir.path()).expect("a file").expect("nobody else");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let address = listener.local_addr().expect("an address");
    let mut holdings = HandoverDescriptors::new(serving);
    holdings.add_listener(ListenerRole::Clients, address, &listener).expect("copied");
    let old = TakeoverServer::new("edge-1".into(), holdings, Arc::new(|| readiness(7, &["away"])));
    let socket = PendingControlSocket::new(dir.path())
        .and_then(PendingControlSocket::publish)
        .expect("a socket");
    let task = tokio::spawn(Arc::new(old.with_allowed_uid(user)).serve(socket));
    Runs { dir, address, task }
}

async fn start_edge() -> Runs {
    start_edge_as(geteuid().as_raw()).await
}

async fn request_offer(dir: &Path) -> TakeoverOffer {
    request_takeover(dir, "edge-1").await.expect("answered").expect("an edge runs")
}

/// Sends one message to the control socket and returns the reply, or `None` if the peer closes or
/// resets the connection.
async fn exchange(runs: &Runs, message: &SuccessorMessage) -> Option<PredecessorMessage> {
    let mut wire = TakeoverConnection::new(connect_control(runs).await);
    wire.send(message, &[]).await.expect("sent");
    let answer = tokio::time::timeout(DEADLINE, wire.receive()).await.expect("in time");
    match answer {
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => None,
        answer => answer.expect("an answer").map(|(message, _)| message),
    }
}

async fn connect_control(runs: &Runs) -> UnixStream {
    control_socket::connect(runs.dir.path()).await.expect("connected").expect("an edge runs")
}

fn hello(oldest: u32, newest: u32, edge: &str) -> SuccessorMessage {
    SuccessorMessage::TakeOver { oldest, newest, edge: edge.into(), software: "test".into() }
}

#[tokio::test]
async fn connection_in_the_listen_backlog_is_accepted_by_the_new_process() {
    let runs = start_edge().await;
    // Nobody accepts it at the old one any more.
    let mut client = TcpStream::connect(runs.address).await.expect("in the queue");
    client.write_all(b"hello").await.expect("sent");
    let mut offered = request_offer(runs.dir.path()).await;
    assert!(try_serving_lock(runs.dir.path()).expect("a file").is_none(), "the old one serves");
    let serving = offered.take_serving_lock().expect("the lock");
    assert!(
        offered.take_listener(ListenerRole::Metrics, runs.address).is_none(),
        "that is for clients"
    );
    let other = ([127, 0, 0, 1], 1).into();
    assert!(
        offered.take_listener(ListenerRole::Clients, other).is_none(),
        "that is another address"
    );
    let socket = offered.take_listener(ListenerRole::Clients, runs.address).expect("the socket");
    let before = offered.complete_takeover(|| readiness(8, &["away"])).await.expect("taken over");
    assert!(before.is_some(), "it is still there");
    runs.task.await.expect("taken over");
    assert!(try_serving_lock(runs.dir.path()).expect("a file").is_none(), "the new one serves");
    drop(serving);
    assert!(try_serving_lock(runs.dir.path()).expect("a file").is_some(), "nobody does");
    let listener = TcpListener::from_std(socket).expect("usable");
    let (mut accepted, _) = listener.accept().await.expect("accepted");
    let mut received = [0; 5];
    accepted.read_exact(&mut received).await.expect("read");
    assert_eq!(&received, b"hello");
}

#[tokio::test]
async fn old_process_keeps_serving_if_its_successor_exits_early() {
    let runs = start_edge().await;
    for _ in 0..3 {
        let mut offered = request_offer(runs.dir.path()).await;
        drop(offered.take_listener(ListenerRole::Clients, runs.address).expect("the socket"));
        drop(offered);
    }
    assert!(!runs.task.is_finished(), "it goes on");
    TcpStream::connect(runs.address).await.expect("it listens");
    assert!(try_serving_lock(runs.dir.path()).expect("a file").is_none(), "it serves");
    request_offer(runs.dir.path())
        .await
        .complete_takeover(|| readiness(7, &[]))
        .await
        .expect("the next one can");
    runs.task.await.expect("taken over");
}

#[tokio::test]
async fn one_process_at_a_time_takes_over() {
    let runs = start_edge().await;
    let first = request_offer(runs.dir.path()).await;
    let second = request_takeover(runs.dir.path(), "edge-1").await.expect_err("one is enough");
    assert!(second.to_string().contains("another process is taking over"), "{second}");
    first.complete_takeover(|| readiness(7, &[])).await.expect("taken over");
    runs.task.await.expect("taken over");
}

#[tokio::test]
async fn invalid_takeover_requests_are_refused_and_the_edge_keeps_running() {
    let runs = start_edge().await;
    for (message, why) in [
        (hello(2, 3, "edge-1"), "supports takeover protocol versions 1 to 1, the new one 2 to 3"),
        (hello(0, 0, "edge-1"), "the new one 0 to 0"),
        (hello(1, 1, "edge-2"), "this is edge edge-1, not edge-2"),
        (SuccessorMessage::Ready, "sent Ready before requesting a takeover"),
    ] {
        let Some(PredecessorMessage::Refused { reason }) = exchange(&runs, &message).await else {
            panic!("{message:?} is not refused");
        };
        assert!(reason.contains(why), "{reason}");
    }
    let too_long = u32::try_from(MESSAGE_BYTES_MAX + 1).expect("small").to_be_bytes();
    for bytes in [b"GET / HTTP/1.1\r\n\r\n".as_slice(), b"\0\0\0\x02{}", &too_long] {
        let mut stream = connect_control(&runs).await;
        stream.write_all(bytes).await.expect("sent");
        let mut answer = Vec::new();
        let read = tokio::time::timeout(DEADLINE, stream.read_to_end(&mut answer)).await;
        read.expect("it ends the connection").expect("read");
        assert!(String::from_utf8_lossy(&answer).contains("refused"), "{answer:?}");
    }
    assert!(!runs.task.is_finished(), "it goes on");
    let newer = exchange(&runs, &hello(1, 9, "edge-1")).await;
    assert!(
        matches!(newer, Some(PredecessorMessage::Accepted { version: 1, .. })),
        "control: {newer:?}"
    );
}

#[tokio::test]
async fn another_os_user_cannot_take_over() {
    let user = geteuid().as_raw();
    let runs = start_edge_as(user + 1).await;
    assert_eq!(exchange(&runs, &hello(1, 1, "edge-1")).await, None);
    let error =
        request_takeover_as_uid(user + 1, runs.dir.path(), "edge-1").await.expect_err("a stranger");
    assert!(matches!(error, TakeOverError::Stranger { .. }), "{error}");
    let mode = |path: &Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
    let socket = control_socket::socket_path(runs.dir.path());
    assert_eq!((mode(&socket), mode(socket.parent().expect("a directory"))), (0o600, 0o700));
}

#[tokio::test]
async fn where_no_edge_runs_there_is_nothing_to_take_over() {
    let dir = tempfile::tempdir().expect("a directory");
    let deep =
        dir.path().join("a directory with a name ".repeat(8)).join("and another one ".repeat(8));
    assert!(request_takeover(&deep, "edge-1").await.expect("asked").is_none(), "nothing ever ran");
    let socket = PendingControlSocket::new(&deep)
        .and_then(PendingControlSocket::publish)
        .expect("a long path");
    drop(socket);
    assert!(
        request_takeover(&deep, "edge-1").await.expect("asked").is_none(),
        "the last one was killed"
    );
}

#[tokio::test]
async fn takeover_succeeds_if_the_old_process_exits_midway() {
    let runs = start_edge().await;
    let mut offered = request_offer(runs.dir.path()).await;
    let socket = offered.take_listener(ListenerRole::Clients, runs.address).expect("the socket");
    runs.task.abort();
    let _ = runs.task.await;
    let client = TcpStream::connect(runs.address).await.expect("still listened on");
    assert!(offered.complete_takeover(|| readiness(7, &[])).await.expect("goes on").is_none());
    let (_, from) =
        TcpListener::from_std(socket).expect("usable").accept().await.expect("accepted");
    assert_eq!(from, client.local_addr().expect("an address"));
}

#[test]
fn successor_is_not_ready_until_it_catches_up_with_the_old_process() {
    let old = readiness(7, &["away"]);
    for (new, lacking) in [
        (readiness(7, &[]), None),
        (readiness(9, &["away"]), None),
        (readiness(6, &[]), Some("it has configuration epoch 6, but the running edge has 7")),
        (
            EdgeReadiness { last_heard_micros: 4, ..readiness(7, &[]) },
            Some("it has not heard from the control plane yet"),
        ),
        (readiness(7, &["away", "shop"]), Some("it has not read the catalog of shop yet")),
    ] {
        assert_eq!(new.why_not_ready_to_take_over(&old).as_deref(), lacking, "{new:?}");
    }
}

#[tokio::test]
async fn a_message_arrives_whole_with_its_descriptors() {
    let (one, two) = UnixStream::pair().expect("a pair");
    let mut one = TakeoverConnection::new(one);
    let mut two = TakeoverConnection::new(two);
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(b"x").expect("written");
    let long = PredecessorMessage::Refused { reason: "long ".repeat(10_000) };
    let sending = async {
        one.send(&long, &[file.as_fd()]).await.expect("sent");
        one.send(&PredecessorMessage::HandedOver, &[]).await.expect("sent");
        let too_long = PredecessorMessage::Refused { reason: "x".repeat(MESSAGE_BYTES_MAX) };
        assert!(one.send(&too_long, &[]).await.is_err());
    };
    let receiving = async {
        let (message, descriptors) =
            two.receive::<PredecessorMessage>().await.expect("read").expect("one");
        assert_eq!((message, descriptors.len()), (long.clone(), 1));
        let came = std::fs::File::from(descriptors.into_iter().next().expect("one"));
        assert_eq!(came.metadata().expect("a file").len(), 1);
        let (message, descriptors) =
            two.receive::<PredecessorMessage>().await.expect("read").expect("one");
        assert_eq!((message, descriptors.len()), (PredecessorMessage::HandedOver, 0));
    };
    tokio::join!(sending, receiving);
    drop(one);
    assert!(two.receive::<PredecessorMessage>().await.expect("read").is_none());
}

#[tokio::test]
async fn cancel_is_forwarded_through_a_chain_of_predecessors() {
    let processes: Vec<_> = (0..3)
        .map(|_| {
            let sessions = Arc::new(SessionRegistry::default());
            let cancels = CancelRouter::new(Arc::clone(&sessions), Arc::new(|| Timestamp(1)));
            (sessions, Arc::new(cancels))
        })
        .collect();
    let mut serving = Vec::new();
    for pair in processes.windows(2) {
        let [(_, old), (_, new)] = pair else { panic!("a pair") };
        let (one, two) = UnixStream::pair().expect("a pair");
        serving.push(tokio::spawn(
            Arc::clone(old).serve_cancels_from_successor(TakeoverConnection::new(one)),
        ));
        let new = Arc::clone(new);
        serving.push(tokio::spawn(async move {
            new.forward_cancels_to_predecessor(TakeoverConnection::new(two)).await;
            Ok(())
        }));
    }
    tokio::task::yield_now().await;
    let (reached, mut events) = session_handle("user:dana", "s", b"right");
    let place = register_unchecked(&processes[0].0, reached);
    let request =
        |key: &[u8]| CancelRequest { process_id: place.process_id, key: Secret::new(key.to_vec()) };
    let newest = &processes[2].1;
    let right = request(b"right");
    let (outcome, event) = tokio::join!(newest.cancel(&right), async {
        let event = events.recv().await;
        // Its end tells whoever asked.
        matches!(event, Some(SessionEvent::Cancel(_)))
    });
    assert_eq!((outcome, event), (CancelRequestOutcome::Reached, true));
    assert_eq!(newest.cancel(&request(b"wrong")).await, CancelRequestOutcome::InVain);
    assert!(events.try_recv().is_none(), "with a wrong key it hears nothing");
    for task in serving {
        task.abort();
        let _ = task.await;
    }
    assert_eq!(newest.cancel(&right).await, CancelRequestOutcome::InVain, "they are gone");
}
