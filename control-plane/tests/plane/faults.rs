//! Kills the processes of a three-node cluster under load. Acknowledged writes must survive, and
//! epochs must never decrease.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Child, Command as Process, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;
use writ_control_plane::app::{ControlPlaneConfig, start};
use writ_proto::v1;
use writ_proto::v1::command::Command;

use crate::cluster::Clients;
use crate::reserved_ports::reserve_port;
use crate::world::*;

/// The environment variable that gives a node process its port and directory.
const PLACE: &str = "WRIT_TEST_NODE";
/// The number of concurrent writers.
const WRITERS: usize = 4;
/// How often the leader is killed.
const KILLS: usize = 3;

/// The entry point of a node process, which runs until it is killed. Does nothing in a normal test
/// run.
#[tokio::test(flavor = "multi_thread")]
async fn node_process() {
    let Ok(place) = std::env::var(PLACE) else { return };
    let (port, dir) = place.split_once(' ').expect("a port and a directory");
    let config = ControlPlaneConfig::loopback(PathBuf::from(dir), port.parse().expect("a port"));
    start(config, ports()).await.expect("started").wait().await;
}

/// A node process, which is killed on drop.
struct Node {
    dir: PathBuf,
    port: u16,
    process: Child,
}

fn spawn(dir: &Path, port: u16) -> Child {
    let mut process = Process::new(std::env::current_exe().expect("this test"));
    process.args(["--exact", "faults::node_process", "--nocapture"]);
    process.env(PLACE, format!("{port} {}", dir.display()));
    process.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("spawned")
}

impl Node {
    fn start(dir: PathBuf, port: u16) -> Self {
        let process = spawn(&dir, port);
        Self { dir, port, process }
    }

    fn url(&self) -> String {
        format!("https://localhost:{}", self.port)
    }

    /// Kills the process with SIGKILL.
    fn kill(&mut self) {
        self.process.kill().expect("killed");
        self.process.wait().expect("gone");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The acknowledged writes: each added user, with the epoch from the reply.
type History = Arc<Mutex<Vec<(String, u64)>>>;

/// Adds users sequentially, rotating through the nodes.
async fn add_users(
    clients: Clients,
    urls: Vec<String>,
    writer: usize,
    history: History,
    stop: Arc<AtomicBool>,
) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let id = format!("user:w{writer}n{number}");
        let principal = v1::Principal { id: id.clone(), ..v1::Principal::default() };
        let add = Command::AddPrincipal(v1::AddPrincipal { principal: Some(principal) });
        let url = &urls[(writer + number) % urls.len()];
        // One that fails may be there or not: nobody was told.
        if let Ok(done) = submit(&mut clients.admin(url), add).await {
            history.lock().push((id, done.epoch));
        }
    }
}

/// Returns the acknowledged users that are not in the log exactly once.
fn lost_writes(history: &[(String, u64)], log: &BTreeMap<String, usize>) -> Vec<String> {
    let is_lost = |(id, _): &&(String, u64)| log.get(id) != Some(&1);
    history.iter().filter(is_lost).map(|(id, _)| id.clone()).collect()
}

/// Returns how many times the log adds each user.
async fn count_user_additions(clients: &Clients, url: &str) -> BTreeMap<String, usize> {
    let request = v1::ListEventsRequest { from: 1, follow: false };
    let mut events = clients.admin(url).list_events(request).await.expect("listed").into_inner();
    let mut added = BTreeMap::new();
    while let Some(event) = events.message().await.expect("read") {
        if event.kind == "principal_added" {
            let payload: serde_json::Value =
                serde_json::from_str(&event.payload_json).expect("json");
            let id = payload["principal"]["id"].as_str().expect("an id").to_owned();
            *added.entry(id).or_default() += 1;
        }
    }
    added
}

/// Starts three node processes that all know the leader.
async fn start_three_nodes(root: &TempDir) -> (Clients, Vec<Node>) {
    let dir = |number: usize| root.path().join(number.to_string());
    let mut nodes = vec![Node::start(dir(1), reserve_port())];
    let token = dir(1).join("admin.token");
    let ca = dir(1).join("ca.pem");
    eventually(|| async { (token.exists() && ca.exists()).then_some(()) }).await;
    let clients = Clients { ca, token: std::fs::read_to_string(&token).expect("a token") };
    for number in 2..=3 {
        let port = reserve_port();
        let first = nodes[0].url();
        let id = clients.join(&first, &nodes[0].dir, &dir(number), port).await;
        nodes.push(Node::start(dir(number), port));
        clients.wait_for_promotion(&first, id).await;
    }
    (clients, nodes)
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_leader_kills_under_load() {
    let root = tempfile::tempdir().expect("a directory");
    let (clients, mut nodes) = start_three_nodes(&root).await;
    let urls: Vec<String> = nodes.iter().map(Node::url).collect();
    let history = History::default();
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let history = Arc::clone(&history);
        let stop = Arc::clone(&stop);
        writers.spawn(add_users(clients.clone(), urls.clone(), writer, history, stop));
    }
    for _ in 0..KILLS {
        let leader = eventually(|| clients.leader(&urls)).await;
        let place = usize::try_from(leader).expect("small") - 1;
        let before = history.lock().len();
        nodes[place].kill();
        // Somebody else is heard, and acknowledges.
        eventually(|| async { (history.lock().len() > before + WRITERS).then_some(()) }).await;
        let Node { dir, port, .. } = &nodes[place];
        nodes[place] = Node::start(dir.clone(), *port);
        let url = nodes[place].url();
        eventually(|| clients.leader(std::slice::from_ref(&url))).await;
    }
    stop.store(true, Ordering::Relaxed);
    while writers.join_next().await.is_some() {}
    let mut history = std::mem::take(&mut *history.lock());
    for url in &urls {
        let log = count_user_additions(&clients, url).await;
        assert_eq!(lost_writes(&history, &log), [""; 0], "by {url}");
    }
    let mut epochs: Vec<u64> = history.iter().map(|(_, epoch)| *epoch).collect();
    epochs.sort_unstable();
    epochs.dedup();
    assert_eq!(epochs.len(), history.len(), "each has its own epoch");
    // Control: one that was never written is found out.
    history.push(("user:nobody".to_owned(), 0));
    assert_eq!(
        lost_writes(&history, &count_user_additions(&clients, &urls[0]).await),
        ["user:nobody"]
    );
}
