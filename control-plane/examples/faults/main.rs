//! A fault injection test. Three control plane nodes run under load while they are killed, paused,
//! copied and partitioned. Afterwards, the log must contain every acknowledged write. Run by
//! `loadtest/run faults`.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::Code;
use writ_control_plane::raft::{Durability, RaftStore};
use writ_model::EventSeq;

mod clients;
mod history;
#[path = "../joining/mod.rs"]
mod joining;
mod nodes;
mod relay;

use clients::ClientFactory;
use history::{Told, find_violations};
use nodes::NodeProcess;
use relay::SimulatedNetwork;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const CLIENTS: usize = 16;
/// How long a temporary fault continues after the other nodes have taken over.
const FAULT_LASTS: Duration = Duration::from_secs(1);
/// The longest pause of a client between two requests. Without pauses, a thousand rounds would
/// exceed the limit on principals.
const PAUSE_MS_MAX: u64 = 400;
/// The number of writes measured at each node without other load.
const WRITES_ALONE: usize = 20;
/// The timeout for the cluster to recover from a fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InjectedFault {
    KillLeader,
    StopLeader,
    CutOff,
    NothingArrives,
    NothingLeaves,
    KillAll,
    StartFromCopies,
    /// Fills the leader's disk. Mounting the small disks requires root, so this runs only if
    /// requested by name.
    FullDisk,
}

const FAULTS: [InjectedFault; 7] = [
    InjectedFault::KillLeader,
    InjectedFault::StopLeader,
    InjectedFault::CutOff,
    InjectedFault::NothingArrives,
    InjectedFault::NothingLeaves,
    InjectedFault::KillAll,
    InjectedFault::StartFromCopies,
];

struct ClusterUnderTest {
    nodes: Vec<NodeProcess>,
    links: SimulatedNetwork,
    clients: ClientFactory,
    durability: Durability,
    started_at: Instant,
    history: Arc<Mutex<Vec<Told>>>,
    /// Requests that were applied twice.
    applied_twice: Arc<Mutex<Vec<String>>>,
    /// Users whose addition was reported to the client as not applied.
    refused: Arc<Mutex<Vec<String>>>,
}

impl ClusterUnderTest {
    async fn new(
        root: &Path,
        durability: Durability,
        takes: Duration,
        small_disks: bool,
    ) -> Result<Self> {
        let links = SimulatedNetwork::new(takes);
        let mut nodes = vec![NodeProcess::new(1, root, &links, small_disks).await?];
        nodes[0].start(&links, Durability::Synced)?;
        let clients = ClientFactory::from_first_node(&nodes[0]).await?;

        for id in 2..=3 {
            let mut node = NodeProcess::new(id, root, &links, small_disks).await?;
            clients.join(&nodes[0], &node).await?;
            node.start(&links, Durability::Synced)?;
            clients.promote(id).await?;
            nodes.push(node);
        }

        for node in &mut nodes {
            node.kill()?;
            node.start(&links, durability)?;
        }

        let clients = clients.with_nodes(&nodes);
        let history = Arc::default();
        let applied_twice = Arc::default();
        let refused = Arc::default();
        let started_at = Instant::now();
        let cluster =
            Self { nodes, links, clients, durability, started_at, history, applied_twice, refused };

        cluster.wait_for_recovery().await?;
        Ok(cluster)
    }

    /// Starts clients that add users and read the log position until `stop` is set.
    fn start_load(&self, clients: usize, stop: &Arc<AtomicBool>) -> JoinSet<()> {
        let mut work = JoinSet::new();
        for client in 0..clients {
            let mut admin = self.clients.admin(client);
            let begun = self.started_at;
            let history = Arc::clone(&self.history);
            let twice = Arc::clone(&self.applied_twice);
            let refused = Arc::clone(&self.refused);
            let stop = Arc::clone(stop);

            work.spawn(async move {
                for number in 0.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let pause = rand::random_range(0..=PAUSE_MS_MAX);
                    tokio::time::sleep(Duration::from_millis(pause)).await;

                    let name = (number % 4 != 3).then(|| format!("user:c{client}n{number}"));
                    let sent_at = begun.elapsed();
                    let reply = match &name {
                        Some(name) => clients::add_user(&mut admin, name).await,
                        None => clients::read_log_position(&mut admin).await,
                    };
                    let answered_at = begun.elapsed();

                    match reply {
                        Ok((event, epoch)) => {
                            history.lock().push(Told {
                                added: name,
                                sent_at,
                                answered_at,
                                event,
                                epoch,
                            });
                        }
                        // Each name is added only once, and a retry must get the first attempt's
                        // reply. A conflict means that it was applied twice.
                        Err(status)
                            if matches!(
                                status.code(),
                                Code::AlreadyExists | Code::FailedPrecondition
                            ) =>
                        {
                            twice.lock().push(format!("{name:?}: {status}"));
                        }
                        Err(status) if status.code() == Code::Unavailable => {
                            refused.lock().extend(name)
                        }
                        // The client was told that the outcome is unknown.
                        Err(_) => {}
                    }
                }
            });
        }

        work
    }

    /// Waits until all nodes have caught up.
    async fn wait_for_recovery(&self) -> Result<()> {
        let begun = Instant::now();
        while !self.clients.is_cluster_healthy().await {
            if begun.elapsed() > RECOVERY_TIMEOUT {
                return Err("the nodes do not find together again".into());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Waits until a write that starts from now on is acknowledged, and returns the time that this
    /// took.
    async fn time_next_write(&self) -> Result<Duration> {
        let from = self.started_at.elapsed();
        loop {
            let heard = |reply: &Told| {
                (reply.sent_at >= from && reply.added.is_some()).then_some(reply.answered_at)
            };
            if let Some(heard) =
                self.history.lock().iter().rev().take(1_000).filter_map(heard).min()
            {
                return Ok(heard.saturating_sub(from));
            }
            if self.started_at.elapsed() > from + RECOVERY_TIMEOUT {
                return Err("nothing is acknowledged any more".into());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Injects one fault and waits for recovery. Returns the time until the next write, if a
    /// majority of nodes survived.
    async fn inject_fault(&mut self, fault: InjectedFault) -> Result<Option<Duration>> {
        let leader = self.clients.leader().await?;
        let place = self.nodes.iter().position(|node| node.id == leader).ok_or("no such node")?;
        let others = self.nodes.iter().map(|node| node.id).filter(|id| *id != leader);
        let others: Vec<u64> = others.collect();
        let arrives = others.iter().map(|id| (*id, leader));
        let leaves = others.iter().map(|id| (leader, *id));
        let links = self.links.clone();
        let durability = self.durability;

        let answered = match fault {
            InjectedFault::KillLeader => {
                self.nodes[place].kill()?;
                let answered = self.time_next_write().await?;
                self.nodes[place].start(&links, durability)?;
                Some(answered)
            }
            InjectedFault::StopLeader => {
                self.nodes[place].pause()?;
                let answered = self.time_next_write().await?;
                tokio::time::sleep(FAULT_LASTS).await;
                self.nodes[place].resume()?;
                Some(answered)
            }
            InjectedFault::CutOff
            | InjectedFault::NothingArrives
            | InjectedFault::NothingLeaves => {
                match fault {
                    InjectedFault::NothingArrives => links.set_cut_links(arrives),
                    InjectedFault::NothingLeaves => links.set_cut_links(leaves),
                    _ => links.set_cut_links(arrives.chain(leaves)),
                }
                let answered = self.time_next_write().await?;
                tokio::time::sleep(FAULT_LASTS).await;
                links.set_cut_links([]);
                Some(answered)
            }
            InjectedFault::FullDisk => {
                let answered = self.inject_full_disk(place).await?;
                Some(answered)
            }
            InjectedFault::KillAll => {
                self.heal_and_restart()?;
                None
            }
            InjectedFault::StartFromCopies => {
                self.simulate_power_loss()?;
                None
            }
        };

        self.time_next_write().await?;
        self.wait_for_recovery().await?;
        Ok(answered)
    }

    /// Fills a node's disk until the node exits, as it must when it cannot write (C3). Then frees
    /// the space and restarts the node, as a service manager would.
    async fn inject_full_disk(&mut self, place: usize) -> Result<Duration> {
        let answered = async {
            let begun = Instant::now();
            // Keep filling: the node deletes its own files, and the last page of its log has free
            // space.
            while !self.nodes[place].has_exited()? {
                if begun.elapsed() > RECOVERY_TIMEOUT {
                    return Err("it goes on as if there were room".into());
                }
                self.nodes[place].fill_disk()?;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            self.time_next_write().await
        };
        let answered = answered.await;
        self.nodes[place].free_disk()?;
        self.nodes[place].kill()?;
        self.nodes[place].start(&self.links, self.durability)?;
        answered
    }

    /// Simulates a simultaneous power loss by restarting all nodes from copies of their
    /// directories.
    fn simulate_power_loss(&mut self) -> Result<()> {
        self.nodes.iter().try_for_each(NodeProcess::pause)?;
        for node in &mut self.nodes {
            let copy = node.dir.with_extension("copy");
            copy_dir(&node.dir, &copy)?;
            node.kill()?;
            std::fs::remove_dir_all(&node.dir)?;
            std::fs::rename(copy, &node.dir)?;
        }
        self.nodes.iter_mut().try_for_each(|node| node.start(&self.links, self.durability))
    }

    /// Restores all links and restarts all nodes.
    fn heal_and_restart(&mut self) -> Result<()> {
        let links = self.links.clone();
        let durability = self.durability;
        links.set_cut_links([]);
        self.nodes.iter_mut().try_for_each(NodeProcess::kill)?;
        self.nodes.iter_mut().try_for_each(|node| node.start(&links, durability))
    }

    /// Kills the nodes and checks that their logs are identical up to the last event that all have
    /// (C1). Returns that event's number.
    fn compare_logs(&mut self) -> Result<u64> {
        self.nodes.iter_mut().try_for_each(NodeProcess::kill)?;
        let open = |node: &NodeProcess| RaftStore::open(&node.dir.join("raft"), Durability::Synced);
        let stores = self.nodes.iter().map(open).collect::<std::result::Result<Vec<_>, _>>()?;
        let mut common = 1;
        while stores
            .iter()
            .all(|store| store.read_events(EventSeq(common + 1), 1).is_ok_and(|e| !e.is_empty()))
        {
            common += 1;
        }
        let hash = |store: &RaftStore| -> Result<_> {
            let events = store.read_events(EventSeq(common), 1)?;
            Ok(events.first().ok_or("no event")?.hash())
        };
        let hashes = stores.iter().map(hash).collect::<Result<Vec<_>>>()?;
        match hashes.iter().all(|hash| *hash == hashes[0]) {
            true => Ok(common),
            false => Err(format!("the nodes have different logs up to event {common}").into()),
        }
    }
}

fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let to = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_dir(&entry.path(), &to)?,
            false => drop(std::fs::copy(entry.path(), to)?),
        }
    }
    Ok(())
}

/// Formats the count, median, 99th percentile and maximum of `times` as table cells.
fn format_latencies(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let at =
        |percent: usize| match times.get((times.len() * percent).div_ceil(100).saturating_sub(1)) {
            Some(time) => format!("{} ms", time.as_millis()),
            None => "–".to_owned(),
        };
    format!("{} | {} | {} | {}", times.len(), at(50), at(99), at(100))
}

/// Injects each fault in `rounds`, and returns the violations found.
async fn run(rounds: &[InjectedFault], durability: Durability) -> Result<Vec<String>> {
    let root = tempfile::tempdir()?;
    eprintln!("{}", root.path().display());
    let small_disks = rounds.contains(&InjectedFault::FullDisk);
    let mut cluster =
        ClusterUnderTest::new(root.path(), durability, Duration::ZERO, small_disks).await?;

    let stop = Arc::new(AtomicBool::new(false));
    let mut work = cluster.start_load(CLIENTS, &stop);
    cluster.time_next_write().await?;

    let mut answered: BTreeMap<String, Vec<Duration>> = BTreeMap::new();
    let mut found = Vec::new();
    for (round, fault) in rounds.iter().enumerate() {
        let begun = Instant::now();
        match cluster.inject_fault(*fault).await {
            Ok(next) => {
                eprintln!("{round}: {fault:?}, the next write took {next:?}");
                let lasted = begun.elapsed();
                answered.entry(format!("{fault:?}")).or_default().push(next.unwrap_or(lasted));
            }
            Err(error) => {
                eprintln!("{round}: {fault:?}: {error}");
                found.push(format!("round {round}, {fault:?}: {error}"));
                cluster.heal_and_restart()?;
                cluster.wait_for_recovery().await?;
            }
        }
    }

    stop.store(true, Ordering::Relaxed);
    while work.join_next().await.is_some() {}

    let log = cluster.clients.principal_add_events().await?;
    let history = std::mem::take(&mut *cluster.history.lock());
    found.extend(find_violations(&history, &log));
    found.extend(cluster.applied_twice.lock().drain(..));
    let refused = std::mem::take(&mut *cluster.refused.lock());
    let added = refused.iter().filter(|name| log.contains_key(*name));
    found.extend(added.map(|name| format!("{name} was refused, and is there")));
    if durability == Durability::Synced {
        cluster.compare_logs()?;
    }

    let seconds = cluster.started_at.elapsed().as_secs_f64();
    println!(
        "{} answers in {seconds:.0} s and {} rounds; {} faults",
        history.len(),
        rounds.len(),
        found.len()
    );
    println!("\n| fault | rounds | next write, median | 99 % | longest |\n|---|---|---|---|---|");
    for (fault, times) in answered {
        println!("| {fault} | {} |", format_latencies(times));
    }

    Ok(found)
}

/// Measures write and read latency with a one-way delay of `takes` between nodes.
async fn measure_with_delay(takes: Duration, clients: usize, lasts: Duration) -> Result<()> {
    let root = tempfile::tempdir()?;
    let cluster = ClusterUnderTest::new(root.path(), Durability::Synced, takes, false).await?;
    let term = cluster.clients.term().await?;

    let stop = Arc::new(AtomicBool::new(false));
    let mut work = cluster.start_load(clients, &stop);
    tokio::time::sleep(lasts).await;
    stop.store(true, Ordering::Relaxed);
    while work.join_next().await.is_some() {}

    let elections = cluster.clients.term().await? - term;
    println!(
        "{} ms between nodes, there and back; {elections} elections in {lasts:?}\n",
        2 * takes.as_millis()
    );

    println!("| | answers | median | 99 % | longest |\n|---|---|---|---|---|");
    let history = std::mem::take(&mut *cluster.history.lock());
    for (name, writes) in [("writes of all clients", true), ("their reads", false)] {
        let replies = history.iter().filter(|reply| reply.added.is_some() == writes);
        println!(
            "| {name} | {} |",
            format_latencies(replies.map(|reply| reply.answered_at - reply.sent_at).collect())
        );
    }

    let leader = cluster.clients.leader().await?;
    for (place, node) in cluster.nodes.iter().enumerate() {
        let mut admin = cluster.clients.admin(place);
        let mut times = Vec::new();
        clients::read_log_position(&mut admin).await?;
        for number in 0..WRITES_ALONE {
            let begun = Instant::now();
            clients::add_user(&mut admin, &format!("user:at{place}n{number}")).await?;
            times.push(begun.elapsed());
        }
        let asked = if node.id == leader { "the leader" } else { "another node" };
        println!("| one write after the other, at {asked} | {} |", format_latencies(times));
    }

    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["node", id, port, durability, dir] => {
            let durability =
                if durability == "lost" { Durability::Lost } else { Durability::Synced };
            nodes::serve(id.parse()?, port.parse()?, durability, dir.into()).await
        }
        // Control experiment: without fsync, killing all nodes loses writes, and the check must
        // detect that.
        ["control"] => match run(&[InjectedFault::KillAll], Durability::Lost).await?.first() {
            Some(fault) => {
                println!("control: {fault}");
                Ok(())
            }
            None => Err("nothing is lost without fsync: the check is blind".into()),
        },
        ["apart", takes_ms, clients, seconds] => {
            let takes = Duration::from_millis(takes_ms.parse()?);
            measure_with_delay(takes, clients.parse()?, Duration::from_secs(seconds.parse()?)).await
        }
        [rounds, ref only @ ..] => {
            let is_wanted =
                |fault: &InjectedFault| only.is_empty() || only.contains(&&*format!("{fault:?}"));
            let mut wanted: Vec<InjectedFault> = FAULTS.into_iter().filter(is_wanted).collect();
            wanted.extend(only.contains(&"FullDisk").then_some(InjectedFault::FullDisk));
            let rounds: Vec<InjectedFault> =
                wanted.into_iter().cycle().take(rounds.parse()?).collect();

            match &run(&rounds, Durability::Synced).await?[..] {
                [] => Ok(()),
                found => Err(found[..found.len().min(20)].join("\n").into()),
            }
        }
        _ => Err("usage: faults ROUNDS [FAULT…] | control | apart MS CLIENTS SECONDS".into()),
    }
}
