//! The process that runs auditors' SQL. It gets a listening socket as its input, and ends when the lake that started it
//! does: the other side of its output is then closed.

use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::net::UnixListener;
use writ_audit::PublicKey;

use crate::error::LakeError;
use crate::follower::Follower;
use crate::pg::session::SqlSessions;
use crate::resident;
use crate::sql::SqlEngine;
use crate::workers::Workers;

/// The stack of each thread, in bytes: planning walks statements by recursion. Only what is used takes memory.
const STACK_BYTES: usize = 256 * 1024 * 1024;
/// Questions get a third of the time that ingest gets where there are too few cores.
const NICENESS: i32 = 5;
/// Threads that wait for files, at most.
const BLOCKING_THREADS_MAX: usize = 16;
/// What the process may have beside its stacks, in bytes of address space; it ends where it wants more.
const MEMORY_BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// The variable that has the public key by which the lake signs.
pub(crate) const KEY_VARIABLE: &str = "WRIT_LAKE_KEY";
/// Where Linux keeps how willingly it ends a process when memory runs out, and the most willing.
const FIRST_TO_GO: (&str, &str) = ("/proc/self/oom_score_adj", "1000");
/// How often it is looked whether the lake is there, and what is new in its log: the next statement has little to catch up
/// with then.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often the thread that does nothing else looks at the process.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// With so many bytes the process begins anew: its statements were told to end long before.
const CEILING_BYTES: u64 = 2 * resident::RESIDENT_BYTES_MAX;

/// How long all threads may be busy with planning; then the process begins anew, so that others can ask again.
const STUCK_MAX: Duration = Duration::from_secs(30);

/// More than there are cores: a sort may keep one for seconds on each, and the next question should not wait for that.
fn threads() -> usize {
    2 * std::thread::available_parallelism().map_or(1, usize::from) + 2
}

/// Says what threads a process needs that runs auditors' SQL.
pub fn prepare(runtime: &mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder {
    // Threads begin as the one that makes them. Where it is refused, they run like all others.
    let _refused = rustix::process::nice(NICENESS);
    runtime
        .worker_threads(threads())
        .thread_stack_size(STACK_BYTES)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
}

/// Serves sessions over the lake's tables in `tables`; the process ends with the lake that started it. Its runtime should
/// be made by [`prepare`].
pub async fn serve(tables: &Path) -> Result<(), LakeError> {
    limit_memory().map_err(LakeError::SqlProcess)?;
    let pulse = Pulse::default();
    let workers = Arc::new(Workers::default());
    watch(pulse.clone(), Arc::clone(&workers)).map_err(LakeError::SqlProcess)?;
    let listener = inherited().map_err(LakeError::SqlProcess)?;
    let follower = Arc::new(Follower::open(tables, key().map_err(LakeError::SqlProcess)?)?);
    let engine = SqlEngine::new(Arc::<Follower>::clone(&follower))?.with_workers(workers);
    // The first session is the slow one.
    drop(engine.session().await?);
    let sessions = SqlSessions::new(engine, resident::of_this_process);
    tokio::select! {
        () = pulse.beat() => Ok(()),
        () = catch_up(follower) => Ok(()),
        error = accept(&listener, &sessions) => Err(LakeError::SqlProcess(error)),
    }
}

fn key() -> io::Result<PublicKey> {
    let key = std::env::var(KEY_VARIABLE).map_err(io::Error::other)?;
    key.parse().map_err(io::Error::other)
}

/// Has this process end where it wants more memory than any statement may, and go first where the machine has none left.
pub fn limit_memory() -> io::Result<()> {
    let most = MEMORY_BYTES_MAX + ((threads() + BLOCKING_THREADS_MAX) * STACK_BYTES) as u64;
    let limit = |most| Rlimit { current: Some(most), maximum: Some(most) };
    setrlimit(Resource::As, limit(most))?;
    // It would hold what auditors read, and the next process would wait for it.
    setrlimit(Resource::Core, limit(0))?;
    let (file, score) = FIRST_TO_GO;
    if let Err(error) = std::fs::write(file, score) {
        tracing::debug!(%error, "this process is not the first to go when memory runs out");
    }
    Ok(())
}

/// When the runtime last had a thread to spare; `None`: it does not serve yet.
#[derive(Debug, Clone, Default)]
struct Pulse(Arc<Mutex<Option<Instant>>>);

impl Pulse {
    async fn beat(&self) {
        loop {
            *self.0.lock() = Some(Instant::now());
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Ends this process when the lake does, however that ended, and when no thread is left for other sessions. On a thread of
/// its own: the runtime's may all be planning.
fn watch(pulse: Pulse, workers: Arc<Workers>) -> io::Result<()> {
    let lake = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    lake.set_read_timeout(Some(WATCH_EVERY))?;
    let runtime = tokio::runtime::Handle::current();
    let watch = move || {
        let (mut lake, mut line) = (BufReader::new(lake), Vec::new());
        loop {
            // Who the workers are is all that is said there.
            match lake.read_until(b'\n', &mut line) {
                Ok(0) => std::process::exit(0),
                Ok(_) => {
                    workers.set(serde_json::from_slice(&line).unwrap_or_default());
                    line.clear();
                }
                Err(_) => {}
            }
            // Where the thread that minded timers and sockets went on to compute, no other does before it is woken.
            drop(runtime.spawn(async {}));
            if resident::of_this_process().is_some_and(|bytes| bytes > CEILING_BYTES) {
                tracing::error!(
                    "auditors' statements take more memory than they may, and do not end"
                );
                std::process::exit(1)
            }
            if pulse.0.lock().is_some_and(|last| last.elapsed() > STUCK_MAX) {
                tracing::error!("auditors' statements keep all threads busy with planning");
                std::process::exit(1)
            }
        }
    };
    std::thread::Builder::new().name("lake-watch".to_owned()).spawn(watch).map(drop)
}

/// The socket that sessions come from.
fn inherited() -> io::Result<UnixListener> {
    let listener = io::stdin().as_fd().try_clone_to_owned()?;
    let listener = std::os::unix::net::UnixListener::from(listener);
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

async fn catch_up(follower: Arc<Follower>) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let follower = Arc::clone(&follower);
        let caught_up = tokio::task::spawn_blocking(move || follower.catch_up()).await;
        // Whoever asks next is told.
        if let Ok(Err(error)) = caught_up {
            tracing::debug!(%error, "the lake's log cannot be read");
        }
    }
}

async fn accept(listener: &UnixListener, sessions: &SqlSessions) -> io::Error {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        let sessions = sessions.clone();
        tokio::spawn(async move {
            if let Err(error) = sessions.serve(stream).await {
                tracing::info!(%error, "a SQL session ended");
            }
        });
    }
}
