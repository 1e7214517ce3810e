//! Measures one control plane node with thousands of simulated edges and some real ones: memory
//! use, the latency of changes and revocations, and the time to reconnect after a crash. Run by
//! `loadtest/run fleet`.

mod admin;
mod edge;
mod subscription;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use admin::FleetAdminClient;
use anyhow::{Context, Result, ensure};
use clap::Parser;
use edge::{EdgeCounters, SimulatedEdge};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio_postgres::NoTls;

/// The same allocator as `writ`. The system allocator spends a quarter of the machine's CPU
/// searching the freed buffers of ten thousand closed connections.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The concurrency for adding principals, enrolling edges and fetching initial configurations.
const SETUP_CONCURRENCY: usize = 32;
/// The number of real edges at which the service to be disabled has a session.
const SESSIONS_PER_SERVICE: usize = 5;
/// The pause between two statements of such a session.
const STATEMENT_INTERVAL: Duration = Duration::from_millis(10);
/// How long the sessions run before the service is disabled. This exceeds one heartbeat interval.
const DELAY_BEFORE_DISABLE: Duration = Duration::from_millis(2_200);
/// The timeout for every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// Measures a control plane under a large fleet.
#[derive(Debug, Parser)]
struct Args {
    /// How many edges are simulated.
    #[arg(long, default_value_t = 9_980)]
    simulated: usize,
    /// The number of users.
    #[arg(long, default_value_t = 10_000)]
    people: usize,
    /// How many services are disabled, one after the other.
    #[arg(long, default_value_t = 40)]
    rounds: usize,
    /// The ports of the real edges, which must accept clients without TLS.
    #[arg(long, value_delimiter = ',', required = true)]
    ports: Vec<u16>,
    /// The control plane's process id.
    #[arg(long)]
    pid: u32,
    /// A shell command that kills and restarts the control plane.
    #[arg(long)]
    restart: String,
}

async fn wait_until(what: &str, mut is_so: impl AsyncFnMut() -> bool) -> Result<()> {
    let begun = Instant::now();
    while !is_so().await {
        ensure!(begun.elapsed() < WAIT_TIMEOUT, "{what}: not within {WAIT_TIMEOUT:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Waits until `count` reaches `goal` and the control plane reports all edges as current. The
/// control plane is polled last, because polling adds load.
async fn wait_for_all_edges(
    admin: &mut FleetAdminClient,
    count: &AtomicU64,
    goal: u64,
) -> Result<()> {
    wait_until("the simulated edges", async || count.load(Ordering::Relaxed) >= goal).await?;
    wait_until("all edges", async || {
        admin.count_lagging_edges().await.is_ok_and(|behind| behind == 0)
    })
    .await
}

fn resident_bytes(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line =
        status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no memory")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<f64>()? * 1024.0)
}

fn print_latency_percentiles(what: &str, mut times: Vec<Duration>) {
    times.sort_unstable();
    let at = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1].as_millis();
    println!("| {what} | {} | {} ms | {} ms | {} ms |", times.len(), at(50), at(99), at(100));
}

/// Runs statements at a real edge, reconnecting whenever the session ends, until a login is
/// refused. Returns the time at which the last session ended.
async fn query_until_refused(port: u16, service: String, token: String) -> Result<Instant> {
    let mut config = tokio_postgres::Config::new();
    config.host("127.0.0.1").port(port).dbname("shop").user(&service).password(token);
    let mut ended = None;
    loop {
        let (client, connection) = match config.connect(NoTls).await {
            Ok(session) => session,
            Err(error) => {
                return ended.with_context(|| format!("{service} is not let in: {error:?}"));
            }
        };
        tokio::spawn(connection);
        while client.simple_query("SELECT 1").await.is_ok() {
            tokio::time::sleep(STATEMENT_INTERVAL).await;
        }
        ended = Some(Instant::now());
    }
}

/// Disables one active service after another, and prints how long that takes to have effect.
async fn measure_revocation(
    args: &Args,
    admin: &mut FleetAdminClient,
    counts: &EdgeCounters,
) -> Result<()> {
    let mut changes = Vec::new();
    let mut revocations = Vec::new();
    let mut ports = args.ports.iter().cycle();
    for round in 0..args.rounds {
        let service = format!("service:s{round}");
        let token = admin.issue_edge_token(service.clone()).await?;
        let begin = |port: &u16| {
            tokio::spawn(query_until_refused(*port, format!("s{round}"), token.clone()))
        };
        let sessions: Vec<_> = ports.by_ref().take(SESSIONS_PER_SERVICE).map(begin).collect();
        tokio::time::sleep(DELAY_BEFORE_DISABLE).await;

        let goal = counts.acknowledged.load(Ordering::Relaxed) + args.simulated as u64;
        let begun = Instant::now();
        admin.disable_principal(service).await?;
        wait_for_all_edges(admin, &counts.acknowledged, goal).await?;
        changes.push(begun.elapsed());

        for ended in try_join_all(sessions).await? {
            revocations.push(ended?.checked_duration_since(begun).context("it ended before")?);
        }
        eprintln!("round {round}: all have it after {:.2?}", changes[round]);
    }

    println!(
        "\n| from the command on | samples | median | 99 % | longest |\n|---|---|---|---|---|"
    );
    print_latency_percentiles("all edges have acknowledged the change", changes);
    print_latency_percentiles("a session of who was disabled is over for good", revocations);
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;

    let mut admin = FleetAdminClient::new()?;
    let counts = Arc::new(EdgeCounters::default());
    let root = tempfile::tempdir_in("/dev/shm")?;
    let simulated = args.simulated as u64;

    let people = (0..args.people).map(|n| format!("user:p{n}"));
    let all = people.chain((0..args.rounds).map(|n| format!("service:s{n}")));
    let add = async |id| admin.clone().add_developer(id).await.map(drop);
    stream::iter(all).map(add).buffer_unordered(SETUP_CONCURRENCY).try_collect::<()>().await?;
    eprintln!("{} people; enrolling {simulated} edges", args.people);

    let enrol =
        |number| SimulatedEdge::enrol(admin.clone(), number, root.path(), Arc::clone(&counts));
    let edges = stream::iter(0..args.simulated).map(enrol).buffer_unordered(SETUP_CONCURRENCY);
    let edges: Vec<SimulatedEdge> = edges.try_collect().await?;

    let before = resident_bytes(args.pid)?;
    let begun = Instant::now();
    let first = Arc::new(Semaphore::new(SETUP_CONCURRENCY));
    edges.into_iter().for_each(|edge| drop(tokio::spawn(edge.follow_config(Arc::clone(&first)))));
    wait_for_all_edges(&mut admin, &counts.configured_connections, simulated).await?;
    let real = args.ports.len();
    println!("{simulated} simulated edges and {real} real ones; {} people.", args.people);
    println!("All have their first configuration after {:.1?}.", begun.elapsed());

    measure_revocation(&args, &mut admin, &counts).await?;
    let each = (resident_bytes(args.pid)? - before) / simulated as f64;
    println!("\nMemory of the node for each connected edge: {:.1} KB.", each / 1_000.0);

    let goal = counts.configured_connections.load(Ordering::Relaxed) + simulated;
    let snapshots = counts.snapshots.load(Ordering::Relaxed);
    let begun = Instant::now();
    let attempts = counts.attempts.load(Ordering::Relaxed);
    let restart = move || Command::new("sh").args(["-c", &args.restart]).status();
    ensure!(tokio::task::spawn_blocking(restart).await??.success(), "it was not started again");
    wait_for_all_edges(&mut admin, &counts.configured_connections, goal).await?;

    let resent = counts.snapshots.load(Ordering::Relaxed) - snapshots;
    let attempts = counts.attempts.load(Ordering::Relaxed) - attempts;
    println!(
        "Killed and started again: all follow after {:.1?} and {attempts} attempts; {resent} got everything anew.",
        begun.elapsed()
    );
    Ok(())
}
