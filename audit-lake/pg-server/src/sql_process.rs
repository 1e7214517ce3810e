//! The entry point of the SQL processes: session processes and their runners.
//!
//! Each gets a listening socket as its standard input. It exits with its parent, which it detects
//! when the socket on its standard output closes.

use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::sync::watch;
use writ_audit::keys::CheckpointKeys;
use writ_lake_query::lake_error::LakeError;
use writ_lake_query::memory::memory_pool::QueryMemoryPool;
use writ_lake_query::memory::resident_memory;
use writ_lake_query::memory::resource_ledger::{
    LedgerSlot, RUNNER_SLOT_ENV_VAR, SESSION_SLOT_ENV_VAR, SharedResource,
};
use writ_lake_query::sql::{QUERY_MEMORY_BYTES_MAX, SqlEngine};
use writ_lake_query::workers::{WorkerPool, WorkerRoster};
use writ_lake_store::delta::log_follower::LogFollower;

use crate::launch::{NICE_ENV_VAR, PUBLIC_KEY_ENV_VAR, ProcessLauncher, SqlProgram};
use crate::listen::ACCEPT_RETRY_DELAY;
use crate::runners::RunnerPool;
use crate::session::{QueryExecutor, RunnerLocation, SqlSessions};

/// The stack size of each thread, in bytes. Planning is recursive. Only the used part takes memory.
const STACK_BYTES: usize = 256 * 1024 * 1024;
/// The maximum number of threads for blocking file I/O.
const BLOCKING_THREADS_MAX: usize = 16;
/// The address space limit excluding stacks, in bytes. The process dies if it needs more.
const ADDRESS_SPACE_BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// The file and value that make this process the first victim of the Linux OOM killer.
const OOM_SCORE_ADJUSTMENT: (&str, &str) = ("/proc/self/oom_score_adj", "1000");
/// The interval of the runtime's heartbeat, and between polls of the lake's log. Polling leaves the
/// next statement few commits to catch up on.
const HEARTBEAT_AND_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between checks by the watchdog thread.
const WATCHDOG_INTERVAL: Duration = Duration::from_millis(100);

/// The time that all threads may be busy parsing statements before the process exits, so that a
/// restart can serve others.
const RUNTIME_STALL_TIME_MAX: Duration = Duration::from_secs(30);

/// Returns the worker thread count. It exceeds the core count, because a sort can hold a thread per
/// core for seconds and must not delay the next query.
fn worker_thread_count() -> usize {
    2 * std::thread::available_parallelism().map_or(1, usize::from) + 2
}

/// Configures a runtime's threads for a SQL process.
pub fn configure_runtime(runtime: &mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder {
    // Threads and runners inherit the session process's priority. If this fails, they run at normal
    // priority.
    if let Some(nice) = std::env::var(NICE_ENV_VAR).ok().and_then(|value| value.parse().ok()) {
        let _refused = rustix::process::nice(nice);
    }
    runtime
        .worker_threads(worker_thread_count())
        .thread_stack_size(STACK_BYTES)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
}

/// Serves sessions over the lake's tables in `tables`, or serves queries if a session process
/// started this one as a runner. The process exits with its parent. Its runtime should be
/// configured by [`configure_runtime`].
pub fn serve(tables: &Path) -> BoxFuture<'_, Result<(), LakeError>> {
    // Rust compiles an `async fn` in each crate that polls it. A boxed one is compiled once, here.
    Box::pin(serve_sessions_or_queries(tables))
}

async fn serve_sessions_or_queries(tables: &Path) -> Result<(), LakeError> {
    set_rlimits_and_oom_score().map_err(LakeError::SqlProcess)?;
    let listener = inherited_listener();
    let key = lake_public_key();
    let listener = listener.map_err(LakeError::SqlProcess)?;
    let key = key.map_err(LakeError::SqlProcess)?;
    match std::env::var(RUNNER_SLOT_ENV_VAR) {
        Ok(account) => {
            set_process_name("writ-runner");
            let account = LedgerSlot::open(&account).map_err(LakeError::SqlProcess)?;
            serve_as_query_runner(listener, LogFollower::open(tables, &key)?, Arc::new(account))
                .await
        }
        Err(_) => serve_sessions(listener, tables, &key).await.map_err(LakeError::SqlProcess),
    }
}

/// Runs this process as a session process: it serves SQL sessions on `listener`, and keeps a pool
/// of runners for their queries.
async fn serve_sessions(
    listener: UnixListener,
    tables: &Path,
    key: &CheckpointKeys,
) -> io::Result<()> {
    set_process_name("writ-sessions");

    // The watchdog receives worker rosters from the parent. It ends this process if the heartbeat
    // stops or memory grows too large.
    let heartbeat = RuntimeHeartbeat::default();
    let watched_heartbeat = heartbeat.clone();
    let (roster_sender, roster) = watch::channel(WorkerRoster::default());
    start_watchdog(
        move |new_roster| drop(roster_sender.send_replace(new_roster)),
        move || watched_heartbeat.exit_if_unhealthy(),
    )?;

    // Runners use this same executable, even if it was upgraded on disk. They get the same
    // arguments except the last, the tables directory, which the launcher appends itself.
    let mut arguments: Vec<_> =
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into()).collect();
    arguments.pop();
    let program = SqlProgram { program: "/proc/self/exe".into(), arguments, nice: 0 };
    let launcher = ProcessLauncher { program, tables: tables.to_owned(), key: key.clone() };

    // The parent names this process's slot in the ledger of shared resources.
    let slot_name = std::env::var(SESSION_SLOT_ENV_VAR).map_err(io::Error::other)?;
    let account = LedgerSlot::open(&slot_name)?;
    let runners = RunnerPool::start(launcher, std::env::temp_dir(), roster)?;
    let sessions = SqlSessions::new(RunnerLocation::Apart(Arc::clone(&runners)));
    let serve = |stream| {
        let sessions = sessions.clone();
        async move { sessions.serve_connection(stream).await }
    };

    // All three run forever, unless the listener cannot be set up.
    tokio::select! {
        () = heartbeat.run_heartbeat() => Ok(()),
        () = runners.run_limits_and_resize_loop(&account) => Ok(()),
        failed = accept_connections(listener, serve) => failed,
    }
}

/// Runs this process as a runner: it plans and executes the queries that arrive on `listener`.
/// `account` is its slot in the ledger through which runners share memory and disk space.
async fn serve_as_query_runner(
    listener: UnixListener,
    follower: LogFollower,
    account: Arc<LedgerSlot>,
) -> Result<(), LakeError> {
    let follower = Arc::new(follower);
    let workers = Arc::new(WorkerPool::default());
    let memory_pool =
        QueryMemoryPool::with_ledger(QUERY_MEMORY_BYTES_MAX, Some(Arc::clone(&account)));
    let engine = SqlEngine::with_memory_pool(Arc::<LogFollower>::clone(&follower), memory_pool)?;
    let spill = engine.spill_manager().clone();
    let engine = engine.with_workers(Arc::clone(&workers));

    // The watchdog periodically fits the spill limit to the space that other runners leave.
    let update_disk_share = move || {
        let other_runners_bytes = account.usage_of_other_slots(SharedResource::Disk);
        let used_bytes = spill.update_disk_limit_and_get_usage(other_runners_bytes);
        account.set_usage(SharedResource::Disk, used_bytes);
    };
    start_watchdog(move |roster| workers.set_roster(roster), update_disk_share)
        .map_err(LakeError::SqlProcess)?;

    // Warm up: the first session is slow to create.
    drop(engine.unrestricted_session().await?);
    let runner = QueryExecutor::new(engine);

    // Use a dedicated thread, so that cancellation is received while all other threads compute.
    let listener_thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime
            .block_on(accept_connections(listener, |stream| runner.clone().serve_one_query(stream)))
    });

    tokio::select! {
        () = poll_lake_log_forever(follower) => Ok(()),
        joined = listener_thread => {
            joined.map_err(io::Error::other).flatten().map_err(LakeError::SqlProcess)
        }
    }
}

/// Sets the process name that `ps` and `top` show. A process started as `/proc/self/exe` would
/// otherwise be called `exe`.
pub fn set_process_name(name: &str) {
    let _nameless = std::fs::write("/proc/self/comm", name);
}

fn lake_public_key() -> io::Result<CheckpointKeys> {
    let key = std::env::var(PUBLIC_KEY_ENV_VAR).map_err(io::Error::other)?;
    key.parse().map_err(io::Error::other)
}

/// Limits this process's address space, disables core dumps, and makes it the OOM killer's first
/// victim.
pub fn set_rlimits_and_oom_score() -> io::Result<()> {
    let most = ADDRESS_SPACE_BYTES_MAX
        + ((worker_thread_count() + BLOCKING_THREADS_MAX) * STACK_BYTES) as u64;
    let limit = |most| Rlimit { current: Some(most), maximum: Some(most) };
    setrlimit(Resource::As, limit(most))?;
    // A core dump would contain audit records, and would delay the restart.
    setrlimit(Resource::Core, limit(0))?;
    let (file, score) = OOM_SCORE_ADJUSTMENT;
    if let Err(error) = std::fs::write(file, score) {
        tracing::debug!(%error, "could not set oom_score_adj");
    }
    Ok(())
}

/// The last time that the runtime had a free thread, or `None` before it starts serving.
#[derive(Debug, Clone, Default)]
struct RuntimeHeartbeat(Arc<Mutex<Option<Instant>>>);

impl RuntimeHeartbeat {
    async fn run_heartbeat(&self) {
        loop {
            *self.0.lock() = Some(Instant::now());
            tokio::time::sleep(HEARTBEAT_AND_POLL_INTERVAL).await;
        }
    }

    /// Exits if this process is too large, or has no thread left for other sessions.
    fn exit_if_unhealthy(&self) {
        if resident_memory::resident_bytes(std::process::id())
            .is_some_and(|bytes| bytes > resident_memory::PROCESS_BYTES_MAX)
        {
            tracing::error!("SQL sessions exceeded the memory limit; exiting");
            std::process::exit(1)
        }
        if self.0.lock().is_some_and(|last| last.elapsed() > RUNTIME_STALL_TIME_MAX) {
            tracing::error!("SQL sessions are blocking all threads; exiting");
            std::process::exit(1)
        }
    }
}

/// Starts the watchdog, on its own thread because the runtime's threads may all be busy.
///
/// The watchdog exits this process when the parent ends, and calls `on_tick` periodically. It also
/// passes each roster (the current list of remote workers) from the parent to `on_roster`. The
/// first roster is delivered before this returns.
fn start_watchdog(
    on_roster: impl Fn(WorkerRoster) + Send + 'static,
    on_tick: impl Fn() + Send + 'static,
) -> io::Result<()> {
    // Standard output is a socket to the parent, which sends each roster as one line of JSON.
    let parent_socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    parent_socket.set_read_timeout(Some(WATCHDOG_INTERVAL))?;
    let mut parent = BufReader::new(parent_socket);
    let mut line = Vec::new();

    // This closure returns true if a roster has arrived, and false if the read has timed out.
    let mut receive_roster = move || match parent.read_until(b'\n', &mut line) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
        // The socket has closed, so the parent has ended.
        Ok(0) | Err(_) => std::process::exit(0),
        Ok(_) => {
            let json = std::mem::take(&mut line);
            on_roster(serde_json::from_slice(&json).unwrap_or_default());
            true
        }
    };

    // Wait for the first roster on this thread.
    while !receive_roster() {}

    let runtime = tokio::runtime::Handle::current();
    let watch = move || {
        loop {
            // This waits for at most `WATCHDOG_INTERVAL`, which sets the pace of the loop.
            receive_roster();
            // If the runtime thread that drove timers and I/O is now busy computing, no other
            // thread takes over until it is woken. Spawning an empty task wakes one.
            drop(runtime.spawn(async {}));
            on_tick();
        }
    };
    std::thread::Builder::new().name("lake-watch".to_owned()).spawn(watch).map(drop)
}

/// Returns the inherited listening socket for sessions or queries.
fn inherited_listener() -> io::Result<UnixListener> {
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true).map(|()| listener)
}

async fn poll_lake_log_forever(follower: Arc<LogFollower>) {
    loop {
        tokio::time::sleep(HEARTBEAT_AND_POLL_INTERVAL).await;
        let follower = Arc::clone(&follower);
        let caught_up = tokio::task::spawn_blocking(move || follower.catch_up()).await;
        // The next query reports the error.
        if let Ok(Err(error)) = caught_up {
            tracing::debug!(%error, "the lake's log cannot be read");
        }
    }
}

/// Accepts connections forever, and serves each in its own task.
async fn accept_connections<F: Future<Output = io::Result<()>> + Send + 'static>(
    listener: UnixListener,
    serve: impl Fn(tokio::net::UnixStream) -> F,
) -> io::Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let served = serve(stream);
                tokio::spawn(async move {
                    if let Err(error) = served.await {
                        tracing::info!(%error, "a connection for SQL ended");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
