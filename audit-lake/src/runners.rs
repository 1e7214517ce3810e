//! The processes that plan and run statements for the sessions of one process. The engine cannot be interrupted everywhere: it plans by the
//! cube of a statement's size, and one search of a pattern may take hours. A process can, always. So whoever asks has a runner to
//! themselves meanwhile, which is killed where their work goes on after its end; their session and everybody else's statements go on.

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
use writ_proto::node::private_directory;

use crate::disk::{SHORT_BYTES, has_free};
use crate::launch::{Launch, Process, Socket};
use crate::ledger::{Account, LEDGER_VARIABLE, Ledger, OF_AUDITORS, Shared};
use crate::resident::{self, GROWN_BYTES_MIN, LOOK_EVERY, RESIDENT_BYTES_MAX, Sizes};
use crate::work::{GRACE, WORKED_MIN};
use crate::workers::Roster;

/// How many there are at most. Where more people ask at once they share one, and its fate.
pub(crate) const RUNNERS_MAX: usize = 12;
/// With so many bytes in all of them together the largest is killed: its statements were told to end before.
const CEILING_BYTES: u64 = 750 * 1024 * 1024;
/// And with more than they may have for so long: it is in cursors then, or was not given back.
const TOO_LARGE_MAX: Duration = Duration::from_secs(1);
/// The runners of those who are no auditors have what auditors leave, and so many bytes more.
const BESIDE_AUDITORS_BYTES: u64 = 150 * 1024 * 1024;
/// How often they are measured while none is taken.
const LOOK_AT_REST_EVERY: Duration = Duration::from_secs(1);
/// How long what is left of a statement that has answered may go on, where others of its runner would be lost with it.
const GRACE_BESIDE_OTHERS: Duration = Duration::from_secs(5);
/// How long any may go on in a runner that does not get the processors.
const GRACE_WITHOUT_WORK: Duration = Duration::from_secs(10);
/// Where the last free one has been taken for so long, another is started: for the next person, or for when this one is killed.
const SPARE_AFTER: Duration = Duration::from_millis(200);
/// How long one stays that nobody needs, unless it is the first of those.
const FREE_MAX: Duration = Duration::from_secs(60);

/// All of them.
#[derive(Debug)]
pub(crate) struct Runners {
    launch: Launch,
    /// Each has a directory below it.
    spill: PathBuf,
    roster: watch::Receiver<Roster>,
    ledger: Ledger,
    places: Mutex<[Option<Place>; RUNNERS_MAX]>,
    taken: Notify,
}

#[derive(Debug)]
struct Place {
    runner: Arc<Runner>,
    /// How many leases each person has.
    people: HashMap<String, usize>,
    /// Since when it is taken, or free.
    since: Instant,
}

#[derive(Debug)]
struct Runner {
    id: u32,
    socket: Socket,
    /// Cancelled when it serves, or never will.
    started: CancellationToken,
    kill: CancellationToken,
    ended: CancellationToken,
    /// When it was looked last.
    sizes: Mutex<Sizes>,
    cause: OnceLock<Cause>,
}

/// Why a runner was killed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Cause {
    /// A statement went on after its end.
    Stubborn,
    TooLarge,
    /// Records need the room that its spills have.
    DiskFull,
}

/// A runner, as long as one statement needs it.
#[derive(Debug)]
pub(crate) struct Lease {
    all: Arc<Runners>,
    runner: Arc<Runner>,
    person: String,
}

impl Place {
    fn is_alive(&self) -> bool {
        !self.runner.kill.is_cancelled()
    }

    fn is_free(&self) -> bool {
        self.is_alive() && self.people.is_empty()
    }

    fn kill(&self, cause: Cause) {
        if self.is_alive() && self.runner.cause.set(cause).is_ok() {
            let why = match cause {
                Cause::Stubborn => "a statement went on after its end",
                Cause::TooLarge => "statements take more memory than they may",
                Cause::DiskFull => "records need the room of its spills",
            };
            tracing::warn!(process = self.runner.id, statements = ?self.people, "{why}; the runner is killed");
        }
        self.runner.kill.cancel();
    }
}

impl Runners {
    /// With one that is ready for the first statement.
    pub(crate) fn start(
        launch: Launch,
        spill: PathBuf,
        roster: watch::Receiver<Roster>,
    ) -> io::Result<Arc<Self>> {
        let (ledger, (places, taken)) = (Ledger::new()?, Default::default());
        let all = Arc::new(Self { launch, spill, roster, ledger, places, taken });
        all.add(&mut *all.places.lock()).transpose()?;
        Ok(all)
    }

    /// That which has other statements of this person, a free one, a new one, or that of the fewest people.
    pub(crate) fn lease(self: &Arc<Self>, person: &str) -> io::Result<Lease> {
        let mut places = self.places.lock();
        let first = |holds: &dyn Fn(&Place) -> bool| {
            places.iter().position(|place| place.as_ref().is_some_and(holds))
        };
        let known = first(&|place| place.is_alive() && place.people.contains_key(person))
            .or_else(|| first(&|place| place.is_free() && place.runner.started.is_cancelled()))
            .or_else(|| first(&Place::is_free));
        let at = known.map(Ok).or_else(|| self.add(&mut *places)).transpose()?;
        let place = match at {
            Some(at) => places[at].as_mut(),
            None => places.iter_mut().flatten().min_by_key(|it| (!it.is_alive(), it.people.len())),
        };
        let place = place.ok_or(io::ErrorKind::NotFound)?;
        if place.people.is_empty() {
            place.since = Instant::now();
        }
        *place.people.entry(person.to_owned()).or_default() += 1;
        self.taken.notify_one();
        Ok(Lease {
            all: Arc::clone(self),
            runner: Arc::clone(&place.runner),
            person: person.into(),
        })
    }

    /// Starts one, and says where it is; `None`: there is no place for it.
    fn add(self: &Arc<Self>, places: &mut [Option<Place>]) -> Option<io::Result<usize>> {
        let at = places.iter().position(Option::is_none)?;
        let mut start = || {
            let (socket, listener) = Socket::bind(&self.spill)?;
            let spill = self.spill.join(at.to_string());
            // On a full disk it still answers what fits into memory.
            let _none = private_directory(&spill);
            let account = (LEDGER_VARIABLE, self.ledger.name(at));
            let process = self.launch.start(listener, &spill, account)?;
            let (id, (started, kill, ended, sizes, cause)) = (process.id, Default::default());
            let runner = Runner { id, socket, started, kill, ended, sizes, cause };
            let runner = Arc::new(runner);
            tokio::spawn(Arc::clone(self).keep(at, Arc::clone(&runner), process, spill));
            places[at] = Some(Place { runner, people: HashMap::new(), since: Instant::now() });
            Ok(at)
        };
        Some(start())
    }

    /// From its start until its place is free again.
    async fn keep(
        self: Arc<Self>,
        at: usize,
        runner: Arc<Runner>,
        process: Process,
        spill: PathBuf,
    ) {
        let started = async {
            // It closes a connection that asks nothing.
            let _started = runner.started.drop_guard_ref();
            let mut probe = runner.socket.connect().await?;
            probe.shutdown().await?;
            probe.read_to_end(&mut Vec::new()).await
        };
        if let (Err(error), _) =
            tokio::join!(process.run(self.roster.clone(), &runner.kill), started)
        {
            tracing::error!(%error, "a runner of auditors' statements has stopped");
        }
        runner.kill.cancel();
        self.ledger.clear(at);
        let _removed = tokio::task::spawn_blocking(|| std::fs::remove_dir_all(spill)).await;
        self.places.lock()[at] = None;
        runner.ended.cancel();
    }

    /// Measures them, and keeps as many as are needed; for ever. `account` is that of this process in the lake's ledger.
    pub(crate) async fn look_after(self: &Arc<Self>, account: &Account) {
        let mut had_room = Instant::now();
        loop {
            self.keep_disk_free();
            let all = self.keep_small(account, &mut had_room);
            if !self.keep_enough(all) {
                let _either = tokio::time::timeout(LOOK_AT_REST_EVERY, self.taken.notified()).await;
                had_room = Instant::now();
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// A cursor may rest for hours on what it has spilled, while the disk fills.
    fn keep_disk_free(&self) {
        if has_free(&self.spill, SHORT_BYTES) {
            return;
        }
        for (at, place) in self.places.lock().iter().enumerate() {
            if let Some(place) = place
                && self.ledger.of(at, Shared::Disk) > 0
            {
                place.kill(Cause::DiskFull);
            }
        }
    }

    /// Where memory is short, what is kept from earlier statements goes first, and then what the largest runner has. Returns how many
    /// bytes count against the limit.
    fn keep_small(&self, account: &Account, had_room: &mut Instant) -> u64 {
        let places = self.places.lock();
        let alive = places.iter().flatten().filter(|place| place.is_alive());
        let mut sizes: Vec<_> =
            alive.map(|it| (resident::of(it.runner.id).unwrap_or_default(), it)).collect();
        sizes.sort_by_key(|(bytes, _)| *bytes);
        let here = resident::of(std::process::id()).unwrap_or_default()
            + sizes.iter().map(|it| it.0).sum::<u64>();
        account.set(Shared::Resident, here);
        let mut all = match account.place() {
            OF_AUDITORS => here,
            _ => here + account.of_others(Shared::Resident).saturating_sub(BESIDE_AUDITORS_BYTES),
        };
        while all > RESIDENT_BYTES_MAX
            && let Some(at) = sizes.iter().rposition(|(_, place)| place.is_free())
        {
            let (bytes, free) = sizes.remove(at);
            free.runner.kill.cancel();
            all -= bytes;
        }
        for (at, (own, place)) in sizes.iter().enumerate() {
            let is_largest = at + 1 == sizes.len();
            *place.runner.sizes.lock() = Sizes { own: *own, all: if is_largest { all } else { 0 } };
        }
        match sizes.last().filter(|(bytes, _)| all > RESIDENT_BYTES_MAX && *bytes > GROWN_BYTES_MIN)
        {
            Some(_) if all <= CEILING_BYTES && had_room.elapsed() <= TOO_LARGE_MAX => return all,
            Some((_, largest)) => largest.kill(Cause::TooLarge),
            None => {}
        }
        *had_room = Instant::now();
        all
    }

    /// Returns whether any is taken.
    fn keep_enough(self: &Arc<Self>, all: u64) -> bool {
        let mut places = self.places.lock();
        let alive = || places.iter().flatten().filter(|place| place.is_alive());
        for free in alive().filter(|place| place.is_free()).skip(1) {
            if free.since.elapsed() > FREE_MAX {
                free.runner.kill.cancel();
            }
        }
        let longest = alive().filter(|it| !it.is_free()).map(|it| it.since.elapsed()).max();
        let is_wanted = longest.is_some_and(|taken| taken > SPARE_AFTER)
            && all < RESIDENT_BYTES_MAX / 2
            && !alive().any(Place::is_free);
        if is_wanted && let Some(Err(error)) = self.add(&mut *places) {
            // Whoever needs one is told.
            tracing::debug!(%error, "no spare runner");
        }
        longest.is_some()
    }
}

impl Lease {
    /// Waits until it serves: the time for that is no statement's work.
    pub(crate) async fn connect(&self) -> io::Result<UnixStream> {
        self.runner.started.cancelled().await;
        self.runner.socket.connect().await
    }

    pub(crate) fn sizes(&self) -> Sizes {
        *self.runner.sizes.lock()
    }

    /// Its connection is broken, so it has ended or has to. Returns when it is gone, with why it was killed; `None`: it was not from here.
    pub(crate) async fn lost(&self) -> Option<Cause> {
        self.runner.kill.cancel();
        self.runner.ended.cancelled().await;
        self.runner.cause.get().copied()
    }

    /// The statement has ended now. Kills the runner when what is left of its work has had time enough; it is urgent once it was told to end.
    pub(crate) async fn kill_when_overdue(&self, is_urgent: impl Fn() -> bool) {
        let (ended, before) = (Instant::now(), resident::busy(self.runner.id));
        tokio::time::sleep(GRACE).await;
        while ended.elapsed() < GRACE_WITHOUT_WORK {
            let worked = resident::busy(self.runner.id).zip(before).map(|(now, then)| now - then);
            let is_alone = self.in_place(|place| place.people.values().sum::<usize>() == 1);
            if worked.is_none_or(|worked| worked >= WORKED_MIN)
                && (is_urgent() || is_alone != Some(false) || ended.elapsed() > GRACE_BESIDE_OTHERS)
            {
                break;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        self.in_place(|place| place.kill(Cause::Stubborn));
        self.runner.ended.cancelled().await;
    }

    /// `None`: it has ended.
    fn in_place<T>(&self, look: impl FnOnce(&mut Place) -> T) -> Option<T> {
        let mut places = self.all.places.lock();
        places.iter_mut().flatten().find(|it| Arc::ptr_eq(&it.runner, &self.runner)).map(look)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.in_place(|place| {
            place.people.retain(|person, leases| {
                *leases -= usize::from(*person == self.person);
                *leases > 0
            });
            if place.people.is_empty() {
                place.since = Instant::now();
            }
        });
    }
}
