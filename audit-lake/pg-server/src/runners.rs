//! Runners: the processes that plan and execute statements for one session process.
//!
//! DataFusion cannot always be interrupted. Planning time is cubic in a statement's size, and one
//! pattern match can take hours. A process can always be killed. Each person therefore gets a
//! runner of their own while they have statements running. It is killed if work continues after a
//! statement has ended, which leaves their session and everyone else's statements intact.

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use writ_lake_query::memory::resident_memory;
use writ_lake_query::memory::resident_memory::{
    ABORT_GROWTH_BYTES_MIN, MEMORY_CHECK_INTERVAL, RESIDENT_BYTES_MAX, ResidentSizes,
};
use writ_lake_query::memory::resource_ledger::{
    AUDITOR_PROCESS_SLOT, LedgerSlot, RUNNER_SLOT_ENV_VAR, RUNNERS_MAX, ResourceLedger,
    SharedResource,
};
use writ_lake_query::task_tracker::{CANCEL_GRACE_PERIOD, STUCK_CPU_TIME_MIN};
use writ_lake_query::workers::WorkerRoster;
use writ_lake_store::disk_space::{LOW_SPACE_BYTES, has_free_bytes};
use writ_node::directory::ensure_private_directory;

use crate::launch::{ProcessLauncher, SqlChild, UnlinkedSocket};

/// The total resident size at which the largest runner is killed at once, in bytes. Its statements
/// are cancelled at a lower limit.
const HARD_RESIDENT_BYTES_MAX: u64 = 750 * 1024 * 1024;
/// The time that the total may exceed the lower limit before the largest runner is killed. The
/// memory is then held by cursors, or was never released.
const TIME_OVER_SOFT_LIMIT_MAX: Duration = Duration::from_secs(1);
/// The memory that runners of non-auditors may use on top of what auditors leave free, in bytes.
const NON_AUDITOR_EXTRA_BYTES: u64 = 150 * 1024 * 1024;
/// The interval between measurements while no runner is leased.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The grace period for leftover work of a completed statement, if killing its runner would also
/// abort other statements.
const SHARED_RUNNER_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The grace period for leftover work in a runner that gets no CPU time.
const STARVED_RUNNER_GRACE_PERIOD: Duration = Duration::from_secs(10);
/// The time after the last free runner is leased at which a spare is started, for the next person
/// or as a replacement.
const SPARE_RUNNER_START_DELAY: Duration = Duration::from_millis(200);
/// The idle time after which a free runner is stopped. The first free runner is always kept.
const RUNNER_IDLE_TIME_MAX: Duration = Duration::from_secs(60);

/// The pool of runners.
#[derive(Debug)]
pub(crate) struct RunnerPool {
    launcher: ProcessLauncher,
    /// The parent of each runner's spill directory.
    spill: PathBuf,
    roster: watch::Receiver<WorkerRoster>,
    ledger: ResourceLedger,
    slots: Mutex<[Option<RunnerSlot>; RUNNERS_MAX]>,
    lease_signal: Notify,
}

#[derive(Debug)]
struct RunnerSlot {
    runner: Arc<RunnerProcess>,
    /// The number of leases that each person holds.
    people: HashMap<String, usize>,
    /// The time at which it last became leased or free.
    changed_at: Instant,
}

#[derive(Debug)]
struct RunnerProcess {
    id: u32,
    socket: UnlinkedSocket,
    /// Cancelled once the runner is serving, or has failed to start.
    started: CancellationToken,
    kill: CancellationToken,
    exited: CancellationToken,
    /// The most recent memory measurement.
    sizes: Mutex<ResidentSizes>,
    cause: OnceLock<KillReason>,
}

/// The reason why a runner was killed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum KillReason {
    /// A statement kept running after it had ended.
    Stubborn,
    TooLarge,
    /// Records need the disk space that its spill files use.
    DiskFull,
}

/// A lease on a runner for the duration of one statement.
#[derive(Debug)]
pub(crate) struct RunnerLease {
    pool: Arc<RunnerPool>,
    runner: Arc<RunnerProcess>,
    person: String,
}

impl RunnerSlot {
    fn is_alive(&self) -> bool {
        !self.runner.kill.is_cancelled()
    }

    fn is_alive_and_unleased(&self) -> bool {
        self.is_alive() && self.people.is_empty()
    }

    fn kill(&self, cause: KillReason) {
        if self.is_alive() && self.runner.cause.set(cause).is_ok() {
            let why = match cause {
                KillReason::Stubborn => "a statement kept running after it had ended",
                KillReason::TooLarge => "statements exceeded the memory limit",
                KillReason::DiskFull => "records need the disk space of its spill files",
            };
            tracing::warn!(process = self.runner.id, statements = ?self.people, "{why}; killing the runner");
        }
        self.runner.kill.cancel();
    }
}

impl RunnerPool {
    /// Creates the pool, with one runner ready for the first statement.
    pub(crate) fn start(
        launcher: ProcessLauncher,
        spill: PathBuf,
        roster: watch::Receiver<WorkerRoster>,
    ) -> io::Result<Arc<Self>> {
        let ledger = ResourceLedger::new()?;
        let all = Arc::new(Self {
            launcher,
            spill,
            roster,
            ledger,
            slots: Default::default(),
            lease_signal: Default::default(),
        });
        all.spawn_runner(&mut *all.slots.lock()).transpose()?;
        Ok(all)
    }

    /// Assigns `person` a runner, which is a child process that executes queries. The runner counts
    /// as theirs until the returned lease is dropped.
    ///
    /// In order of preference, this picks the runner that the person already uses, a free one, a
    /// new one, or the one with the fewest people.
    pub(crate) fn lease_runner(self: &Arc<Self>, person: &str) -> io::Result<RunnerLease> {
        let mut slots = self.slots.lock();
        let reusable_index = find_reusable_slot(&slots[..], person);
        let index = match reusable_index {
            Some(index) => Some(index),
            // This gives `None` if the pool has no room for another runner.
            None => self.spawn_runner(&mut *slots).transpose()?,
        };

        let candidate = match index {
            Some(index) => slots[index].as_mut(),
            // The pool is full, so a runner must be shared. Those that are alive sort first.
            None => {
                let occupied = slots.iter_mut().flatten();
                occupied.min_by_key(|slot| (!slot.is_alive(), slot.people.len()))
            }
        };
        let slot = candidate.ok_or(io::ErrorKind::NotFound)?;

        // Note when a free runner became leased. Then count the lease, and wake the task that
        // enforces the pool's limits.
        if slot.people.is_empty() {
            slot.changed_at = Instant::now();
        }
        *slot.people.entry(person.to_owned()).or_default() += 1;
        self.lease_signal.notify_one();

        Ok(RunnerLease {
            pool: Arc::clone(self),
            runner: Arc::clone(&slot.runner),
            person: person.into(),
        })
    }

    /// Starts a runner and returns its slot, or `None` if all slots are taken.
    fn spawn_runner(
        self: &Arc<Self>,
        slots: &mut [Option<RunnerSlot>],
    ) -> Option<io::Result<usize>> {
        let index = slots.iter().position(Option::is_none)?;
        let runner = match self.start_supervised_runner(index) {
            Ok(runner) => runner,
            Err(error) => return Some(Err(error)),
        };

        slots[index] =
            Some(RunnerSlot { runner, people: HashMap::new(), changed_at: Instant::now() });
        Some(Ok(index))
    }

    /// Starts the runner process for slot `index`, and the task that supervises it.
    fn start_supervised_runner(self: &Arc<Self>, index: usize) -> io::Result<Arc<RunnerProcess>> {
        let (socket, listener) = UnlinkedSocket::bind(&self.spill)?;

        // An error is ignored: on a full disk, a runner can still answer queries that fit in
        // memory.
        let spill = self.spill.join(index.to_string());
        let _created = ensure_private_directory(&spill);

        let account = (RUNNER_SLOT_ENV_VAR, self.ledger.slot_name(index));
        let process = self.launcher.start(listener, &spill, account)?;
        let runner = Arc::new(RunnerProcess {
            id: process.id,
            socket,
            started: Default::default(),
            kill: Default::default(),
            exited: Default::default(),
            sizes: Default::default(),
            cause: Default::default(),
        });

        let pool = Arc::clone(self);
        tokio::spawn(pool.supervise_runner(index, Arc::clone(&runner), process, spill));
        Ok(runner)
    }

    /// Supervises a runner, which is a child process that executes queries. Signals when it is
    /// ready, waits for it to exit, and then frees its spill directory and its slot in the pool.
    async fn supervise_runner(
        self: Arc<Self>,
        slot_index: usize,
        runner: Arc<RunnerProcess>,
        process: SqlChild,
        spill: PathBuf,
    ) {
        // Once the runner serves its socket, it closes a connection that sends nothing. We open
        // such a connection and wait for the close. The guard signals `started` however this ends,
        // so that nobody waits forever for a runner that has died.
        let readiness_probe = async {
            let _started_guard = runner.started.drop_guard_ref();
            let mut probe = runner.socket.connect().await?;
            probe.shutdown().await?;
            probe.read_to_end(&mut Vec::new()).await
        };

        // Wait until the process exits or is killed. Meanwhile, it is sent the current list of
        // remote workers (the roster).
        let supervision = process.supervise_and_send_rosters(self.roster.clone(), &runner.kill);
        let (exit_result, _) = tokio::join!(supervision, readiness_probe);
        if let Err(error) = exit_result {
            tracing::error!(%error, "a query runner has stopped");
        }

        // Mark the runner as dead, and release its resources before its slot can be reused.
        runner.kill.cancel();
        self.ledger.clear_slot(slot_index);
        let _removed = tokio::task::spawn_blocking(|| std::fs::remove_dir_all(spill)).await;
        self.slots.lock()[slot_index] = None;
        runner.exited.cancel();
    }

    /// Enforces the memory and disk limits and sizes the pool, forever. `account` is this process's
    /// slot in the lake's ledger.
    pub(crate) async fn run_limits_and_resize_loop(self: &Arc<Self>, account: &LedgerSlot) {
        let mut had_room = Instant::now();
        loop {
            self.kill_spilling_runners_if_disk_low();
            let all = self.enforce_memory_limit(account, &mut had_room);
            if !self.resize_pool(all) {
                let _either =
                    tokio::time::timeout(IDLE_CHECK_INTERVAL, self.lease_signal.notified()).await;
                had_room = Instant::now();
            }
            tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
        }
    }

    /// Kills runners that have spill files when the disk is nearly full. An idle cursor could
    /// otherwise hold them for hours.
    fn kill_spilling_runners_if_disk_low(&self) {
        if has_free_bytes(&self.spill, LOW_SPACE_BYTES) {
            return;
        }
        for (at, place) in self.slots.lock().iter().enumerate() {
            if let Some(place) = place
                && self.ledger.slot_usage(at, SharedResource::Disk) > 0
            {
                place.kill(KillReason::DiskFull);
            }
        }
    }

    /// Keeps the query processes (runners) within their shared memory limit. This is called
    /// periodically, and returns the number of bytes that count against the limit.
    ///
    /// Idle runners are stopped first. If that is not enough, the statements in the largest runner
    /// get a grace period to abort themselves, and then that runner is killed. `excess_since` is
    /// the start of the grace period. Every call resets it, except one that waits for the period to
    /// end.
    fn enforce_memory_limit(&self, account: &LedgerSlot, excess_since: &mut Instant) -> u64 {
        let slots = self.slots.lock();
        let mut runners_by_size = Self::measure_live_runners(&slots[..]);
        let mut total = Self::record_and_total_memory(account, &runners_by_size);

        // Stop free runners, largest first, because no statement is lost with them.
        while total > RESIDENT_BYTES_MAX
            && let Some(index) =
                runners_by_size.iter().rposition(|(_, slot)| slot.is_alive_and_unleased())
        {
            let (bytes, free_slot) = runners_by_size.remove(index);
            free_slot.runner.kill.cancel();
            total -= bytes;
        }

        // Statements watch these sizes, and abort themselves if they are too large.
        Self::report_sizes_to_statements(&runners_by_size, total);

        // As a last resort, kill the largest runner, unless even that one is small. Above the hard
        // limit, there is no grace period.
        if total > RESIDENT_BYTES_MAX
            && let Some((bytes, largest)) = runners_by_size.last()
            && *bytes > ABORT_GROWTH_BYTES_MIN
        {
            let is_in_grace_period = total <= HARD_RESIDENT_BYTES_MAX
                && excess_since.elapsed() <= TIME_OVER_SOFT_LIMIT_MAX;
            if is_in_grace_period {
                return total;
            }
            largest.kill(KillReason::TooLarge);
        }

        *excess_since = Instant::now();
        total
    }

    /// Returns each live runner with its resident size in bytes, smallest first.
    fn measure_live_runners(slots: &[Option<RunnerSlot>]) -> Vec<(u64, &RunnerSlot)> {
        let mut runners = Vec::new();
        for slot in slots.iter().flatten().filter(|slot| slot.is_alive()) {
            let bytes = resident_memory::resident_bytes(slot.runner.id).unwrap_or_default();
            runners.push((bytes, slot));
        }
        runners.sort_by_key(|(bytes, _)| *bytes);
        runners
    }

    /// Records the memory of this process and its `runners` in `account`. Returns the number of
    /// bytes that count against the limit.
    fn record_and_total_memory(account: &LedgerSlot, runners: &[(u64, &RunnerSlot)]) -> u64 {
        let process_bytes = resident_memory::resident_bytes(std::process::id()).unwrap_or_default();
        let runner_bytes: u64 = runners.iter().map(|(bytes, _)| *bytes).sum();
        let own_bytes = process_bytes + runner_bytes;
        account.set_usage(SharedResource::Resident, own_bytes);

        // Auditors have priority. Other readers get what auditors leave free, plus a fixed extra.
        if account.index() == AUDITOR_PROCESS_SLOT {
            return own_bytes;
        }
        let other_bytes = account.usage_of_other_slots(SharedResource::Resident);
        own_bytes + other_bytes.saturating_sub(NON_AUDITOR_EXTRA_BYTES)
    }

    /// Updates the sizes that statements watch in order to abort themselves. Only those in the
    /// largest runner see the `total`.
    fn report_sizes_to_statements(runners_by_size: &[(u64, &RunnerSlot)], total: u64) {
        for (index, (bytes, slot)) in runners_by_size.iter().enumerate() {
            let is_largest = index + 1 == runners_by_size.len();
            let reported_total = if is_largest { total } else { 0 };
            *slot.runner.sizes.lock() = ResidentSizes { runner: *bytes, total: reported_total };
        }
    }

    /// Stops idle runners, and starts a spare if needed. Returns true if any runner is leased.
    fn resize_pool(self: &Arc<Self>, all: u64) -> bool {
        let mut places = self.slots.lock();
        let alive = || places.iter().flatten().filter(|place| place.is_alive());
        for free in alive().filter(|place| place.is_alive_and_unleased()).skip(1) {
            if free.changed_at.elapsed() > RUNNER_IDLE_TIME_MAX {
                free.runner.kill.cancel();
            }
        }
        let longest = alive()
            .filter(|it| !it.is_alive_and_unleased())
            .map(|it| it.changed_at.elapsed())
            .max();
        let is_wanted = longest.is_some_and(|taken| taken > SPARE_RUNNER_START_DELAY)
            && all < RESIDENT_BYTES_MAX / 2
            && !alive().any(RunnerSlot::is_alive_and_unleased);
        if is_wanted && let Some(Err(error)) = self.spawn_runner(&mut *places) {
            // A statement that needs a runner reports the error itself.
            tracing::debug!(%error, "no spare runner");
        }
        longest.is_some()
    }
}

impl RunnerLease {
    /// Connects once the runner is serving, so that its startup does not count as the statement's
    /// work.
    pub(crate) async fn connect(&self) -> io::Result<UnixStream> {
        self.runner.started.cancelled().await;
        self.runner.socket.connect().await
    }

    pub(crate) fn resident_memory_sizes(&self) -> ResidentSizes {
        *self.runner.sizes.lock()
    }

    /// Kills a runner whose connection broke, and waits until it is gone. Returns the reason if the
    /// pool had already killed it.
    pub(crate) async fn kill_and_reap_lost_runner(&self) -> Option<KillReason> {
        self.runner.kill.cancel();
        self.runner.exited.cancelled().await;
        self.runner.cause.get().copied()
    }

    /// Kills the runner after the grace period for the leftover work of a statement that has just
    /// ended. `is_urgent` returns true once the statement was cancelled.
    pub(crate) async fn kill_runner_after_grace_period(&self, is_urgent: impl Fn() -> bool) {
        let ended = Instant::now();
        let before = resident_memory::cpu_time(self.runner.id);
        tokio::time::sleep(CANCEL_GRACE_PERIOD).await;
        while ended.elapsed() < STARVED_RUNNER_GRACE_PERIOD {
            let worked =
                resident_memory::cpu_time(self.runner.id).zip(before).map(|(now, then)| now - then);
            let is_alone = self.with_runner_slot(|place| place.people.values().sum::<usize>() == 1);
            if worked.is_none_or(|worked| worked >= STUCK_CPU_TIME_MIN)
                && (is_urgent()
                    || is_alone != Some(false)
                    || ended.elapsed() > SHARED_RUNNER_GRACE_PERIOD)
            {
                break;
            }
            tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
        }
        self.with_runner_slot(|place| place.kill(KillReason::Stubborn));
        self.runner.exited.cancelled().await;
    }

    /// Calls `look` on the runner's slot. Returns `None` if the runner has exited.
    fn with_runner_slot<T>(&self, look: impl FnOnce(&mut RunnerSlot) -> T) -> Option<T> {
        let mut places = self.pool.slots.lock();
        places.iter_mut().flatten().find(|it| Arc::ptr_eq(&it.runner, &self.runner)).map(look)
    }
}

impl Drop for RunnerLease {
    fn drop(&mut self) {
        self.with_runner_slot(|place| {
            place.people.retain(|person, leases| {
                *leases -= usize::from(*person == self.person);
                *leases > 0
            });
            if place.people.is_empty() {
                place.changed_at = Instant::now();
            }
        });
    }
}

/// Finds the runner that `person` already uses, or else a free one, preferably one that is ready.
fn find_reusable_slot(slots: &[Option<RunnerSlot>], person: &str) -> Option<usize> {
    let first = |holds: &dyn Fn(&RunnerSlot) -> bool| {
        slots.iter().position(|slot| slot.as_ref().is_some_and(holds))
    };
    first(&|slot| slot.is_alive() && slot.people.contains_key(person))
        .or_else(|| {
            first(&|slot| slot.is_alive_and_unleased() && slot.runner.started.is_cancelled())
        })
        .or_else(|| first(&RunnerSlot::is_alive_and_unleased))
}
