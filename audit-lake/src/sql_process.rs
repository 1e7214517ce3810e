//! The processes for auditors' SQL: that of their sessions, and its runners. Each gets a listening socket as its input, and ends when
//! whoever started it does: the other side of its output is then closed.

use std::io::{self, BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::sync::watch;
use writ_audit::PublicKey;

use crate::error::LakeError;
use crate::follower::Follower;
use crate::launch::{KEY_VARIABLE, Launch, SqlProgram};
use crate::ledger::{Account, LEDGER_VARIABLE, SESSIONS_VARIABLE, Shared};
use crate::listen::ACCEPT_PAUSE;
use crate::pg::session::{Runner, SqlSessions, Venue};
use crate::resident;
use crate::runners::Runners;
use crate::shares::Shares;
use crate::sql::{QUERY_MEMORY_BYTES_MAX, SqlEngine};
use crate::workers::{Roster, Workers};

/// The stack of each thread, in bytes: planning walks statements by recursion. Only what is used takes memory.
const STACK_BYTES: usize = 256 * 1024 * 1024;
/// Questions get a third of the time that ingest gets where there are too few cores.
const NICENESS: i32 = 5;
/// Threads that wait for files, at most.
const BLOCKING_THREADS_MAX: usize = 16;
/// What the process may have beside its stacks, in bytes of address space; it ends where it wants more.
const MEMORY_BYTES_MAX: u64 = 8 * 1024 * 1024 * 1024;
/// Where Linux keeps how willingly it ends a process when memory runs out, and the most willing.
const FIRST_TO_GO: (&str, &str) = ("/proc/self/oom_score_adj", "1000");
/// How often it is looked whether the lake is there, and what is new in its log: the next statement has little to catch up
/// with then.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often the thread that does nothing else looks at the process.
const WATCH_EVERY: Duration = Duration::from_millis(100);

/// How long all of its threads may be busy with reading statements; then it begins anew, so that others can ask again.
const STUCK_MAX: Duration = Duration::from_secs(30);

/// More than there are cores: a sort may keep one for seconds on each, and the next question should not wait for that.
fn threads() -> usize {
    2 * std::thread::available_parallelism().map_or(1, usize::from) + 2
}

/// Says what threads a process needs that runs auditors' SQL.
pub fn prepare(runtime: &mut tokio::runtime::Builder) -> &mut tokio::runtime::Builder {
    // In the process that the lake starts: threads and runners begin as who makes them. Where it is refused, they run like all others.
    if std::env::var_os(SESSIONS_VARIABLE).is_some() {
        let _refused = rustix::process::nice(NICENESS);
    }
    runtime
        .worker_threads(threads())
        .thread_stack_size(STACK_BYTES)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
}

/// Serves sessions over the lake's tables in `tables`, or their queries where a process of sessions has started this program again; the
/// process ends with whoever started it. Its runtime should be made by [`prepare`].
pub async fn serve(tables: &Path) -> Result<(), LakeError> {
    limit_memory().map_err(LakeError::SqlProcess)?;
    let (listener, key) = (inherited(), key());
    let (listener, key) =
        (listener.map_err(LakeError::SqlProcess)?, key.map_err(LakeError::SqlProcess)?);
    match std::env::var(LEDGER_VARIABLE) {
        Ok(account) => {
            call_this_process("writ-runner");
            let account = Account::open(&account).map_err(LakeError::SqlProcess)?;
            run_queries(listener, Follower::open(tables, key)?, Arc::new(account)).await
        }
        Err(_) => serve_sessions(listener, tables, key).await.map_err(LakeError::SqlProcess),
    }
}

async fn serve_sessions(listener: UnixListener, tables: &Path, key: PublicKey) -> io::Result<()> {
    call_this_process("writ-sessions");
    let (pulse, (tell, roster)) = (Pulse::default(), watch::channel(Roster::default()));
    let looked_at = pulse.clone();
    watch(move |roster| drop(tell.send_replace(roster)), move || looked_at.end_if_unwell())?;
    // This program, also where another version has taken its place on the disk by now; the tables are its last argument.
    let mut arguments: Vec<_> =
        std::env::args_os().skip(1).map(|it| it.to_string_lossy().into()).collect();
    arguments.pop();
    let program = SqlProgram { program: "/proc/self/exe".into(), arguments };
    let launch = Launch { program, tables: tables.to_owned(), key };
    let account = Account::open(&std::env::var(SESSIONS_VARIABLE).map_err(io::Error::other)?)?;
    let runners = Runners::start(launch, std::env::temp_dir(), roster)?;
    let sessions = SqlSessions::new(Venue::Apart(Arc::clone(&runners)));
    let serve = |stream| {
        let sessions = sessions.clone();
        async move { sessions.serve(stream).await }
    };
    tokio::select! {
        () = pulse.beat() => Ok(()),
        () = runners.look_after(&account) => Ok(()),
        failed = accept(listener, serve) => failed,
    }
}

async fn run_queries(
    listener: UnixListener,
    follower: Follower,
    account: Arc<Account>,
) -> Result<(), LakeError> {
    let (follower, workers) = (Arc::new(follower), Arc::new(Workers::default()));
    let shares = Shares::beside_others(QUERY_MEMORY_BYTES_MAX, Some(Arc::clone(&account)));
    let engine = SqlEngine::sharing(Arc::<Follower>::clone(&follower), shares)?;
    let (spill, engine) = (engine.spill().clone(), engine.with_workers(Arc::clone(&workers)));
    let share_the_disk =
        move || account.set(Shared::Disk, spill.beside(account.of_others(Shared::Disk)));
    watch(move |roster| workers.set(roster), share_the_disk).map_err(LakeError::SqlProcess)?;
    // The first session is the slow one.
    drop(engine.session().await?);
    let runner = Runner::new(engine);
    // On a thread of its own: that a query has to end is heard while all others compute.
    let calls = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(accept(listener, |stream| runner.clone().serve(stream)))
    });
    tokio::select! {
        () = catch_up(follower) => Ok(()),
        failed = calls => failed.map_err(io::Error::other).flatten().map_err(LakeError::SqlProcess),
    }
}

/// The name that `ps` and `top` show. One that was started as `/proc/self/exe` is called `exe` otherwise.
pub fn call_this_process(name: &str) {
    let _nameless = std::fs::write("/proc/self/comm", name);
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

    /// Ends this process where it has grown too large, or has no thread left for other sessions.
    fn end_if_unwell(&self) {
        if resident::of(std::process::id()).is_some_and(|bytes| bytes > resident::PROCESS_BYTES_MAX)
        {
            tracing::error!("auditors' sessions take more memory than they may");
            std::process::exit(1)
        }
        if self.0.lock().is_some_and(|last| last.elapsed() > STUCK_MAX) {
            tracing::error!("auditors' sessions keep all threads busy");
            std::process::exit(1)
        }
    }
}

/// Ends this process when whoever started it does, however that ended; tells of its workers, the first time before it returns; and calls
/// `look` again and again. On a thread of its own: the runtime's may all be busy.
fn watch(
    tell: impl Fn(Roster) + Send + 'static,
    look: impl Fn() + Send + 'static,
) -> io::Result<()> {
    let parent = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    parent.set_read_timeout(Some(WATCH_EVERY))?;
    let (mut parent, mut line) = (BufReader::new(parent), Vec::new());
    // Who the workers are is all that is said there.
    let mut hear = move || match parent.read_until(b'\n', &mut line) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
        Ok(0) | Err(_) => std::process::exit(0),
        Ok(_) => {
            tell(serde_json::from_slice(&std::mem::take(&mut line)).unwrap_or_default());
            true
        }
    };
    while !hear() {}
    let runtime = tokio::runtime::Handle::current();
    let watch = move || {
        loop {
            hear();
            // Where the thread that minded timers and sockets went on to compute, no other does before it is woken.
            drop(runtime.spawn(async {}));
            look();
        }
    };
    std::thread::Builder::new().name("lake-watch".to_owned()).spawn(watch).map(drop)
}

/// The socket that sessions come from, or queries.
fn inherited() -> io::Result<UnixListener> {
    let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true).map(|()| listener)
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

/// Serves each connection on a task of its own, for ever.
async fn accept<F: Future<Output = io::Result<()>> + Send + 'static>(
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
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
