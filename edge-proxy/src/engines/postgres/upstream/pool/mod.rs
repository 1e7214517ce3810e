//! Transaction pooling of database connections.
//!
//! A connection is shared only between sessions that have the same principal and the same startup
//! parameters. No state can leak from one principal to another.

use std::collections::HashMap;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, Hash, Hasher, RandomState};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::runtime::Handle;
use tokio::sync::{OwnedRwLockReadGuard, RwLock};
use writ_edge_postgres::{BackendStatements, SessionNames};
use writ_model::PrincipalId;
use writ_model::config::Database;

use self::permit_queue::{PermitCount, PermitQueue};
use super::{CancelKey, UpstreamConnection};
use crate::telemetry::metrics::EdgeMetrics;
use crate::thread_number;
use crate::upstream::UpstreamStream;
use crate::upstream::buffering::buffered_peer::BufferedPeer;

mod permit_queue;

/// Maximum time that a session waits for a connection.
pub const QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);
/// Maximum age at which a connection is reused. A server backend's memory grows over time.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// Idle time after which a connection is closed.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// Number of cached keys at which those without idle connections are evicted.
const KEYS_MAX: usize = 1_024;

/// Identifies interchangeable connections by their startup parameters, which include the principal.
#[derive(Clone)]
pub struct PoolKey(Arc<PoolKeyData>);

struct PoolKeyData {
    /// The precomputed hash of `all`. A key is looked up for every transaction.
    hash: u64,
    parameters: Vec<(String, String)>,
    /// The principal's permit count, shared by all of its keys.
    permits: Arc<PermitCount>,
}

impl fmt::Debug for PoolKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Values may be secrets.
        f.debug_list().entries(self.0.parameters.iter().map(|(name, _)| name)).finish()
    }
}

impl PartialEq for PoolKey {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (self.0.hash == other.0.hash && self.0.parameters == other.0.parameters)
    }
}

impl Eq for PoolKey {}

impl Hash for PoolKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0.hash);
    }
}

/// A hasher that passes through the precomputed hash of a `PoolKey`.
#[derive(Default)]
struct PrecomputedHasher(u64);

impl Hasher for PrecomputedHasher {
    fn write(&mut self, _: &[u8]) {
        unreachable!("a key writes one number");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A map that uses the precomputed hash of a `PoolKey`.
type PoolKeyMap<T> = HashMap<PoolKey, T, BuildHasherDefault<PrecomputedHasher>>;

impl PoolKey {
    fn held_permit_count(&self) -> &Arc<PermitCount> {
        &self.0.permits
    }

    /// Returns the startup parameters.
    #[must_use]
    pub fn parameters(&self) -> &[(String, String)] {
        &self.0.parameters
    }
}

/// The values that a session learns from a server connection at startup.
#[derive(Debug, Clone)]
pub struct ServerGreeting {
    /// The server's ParameterStatus values.
    pub parameters: Arc<Vec<(String, String)>>,
    /// The settings that determine how names resolve.
    pub names: Arc<SessionNames>,
}

/// A pooled server connection.
pub struct PooledConnection {
    /// The connection.
    pub peer: BufferedPeer<UpstreamStream>,
    /// The server's cancel key.
    pub cancel_key: CancelKey,
    /// The connection's startup values.
    pub greeting: ServerGreeting,
    /// The server-side state that earlier sessions left on the connection.
    pub backend: BackendStatements,
    /// Read-locked by each cancel request in flight. The connection is not reused until all have
    /// finished.
    cancels: Arc<RwLock<CancelTracking>>,
    opened_at: Instant,
    slot: ConnectionSlot,
}

/// The outcome of the cancel requests for a connection.
#[derive(Default)]
struct CancelTracking {
    /// True if a cancel request may still reach the server.
    is_cancel_pending: AtomicBool,
}

/// A guard for a cancel request in flight. While it exists, no other session gets the connection.
pub struct CancelInFlight(OwnedRwLockReadGuard<CancelTracking>);

impl CancelInFlight {
    /// Marks the cancel request's outcome as unknown. The connection is then closed instead of
    /// reused, so that a late request cannot cancel another session's statement.
    pub fn mark_outcome_unknown(&self) {
        self.0.is_cancel_pending.store(true, Ordering::Relaxed);
    }
}

/// A connection that a session has checked out of the pool.
pub struct LeasedConnection {
    /// The connection. It is boxed because it moves with every transaction.
    pub pooled: Box<PooledConnection>,
}

/// An error in acquiring a pooled connection.
#[derive(Debug)]
pub enum AcquireError<E> {
    /// No connection became free before the timeout.
    Busy,
    /// Opening a new connection failed.
    Connect(E),
}

struct IdleConnection {
    pooled: Box<PooledConnection>,
    idle_since: Instant,
}

struct ConnectionPoolState {
    queue: PermitQueue,
    idle: PoolKeyMap<Vec<IdleConnection>>,
    greetings: PoolKeyMap<ServerGreeting>,
    permits: HashMap<PrincipalId, Arc<PermitCount>>,
}

/// The connection pool of one database.
pub struct ConnectionPool {
    connections_max: usize,
    wait_max: Duration,
    state: Mutex<ConnectionPoolState>,
    hasher: RandomState,
    /// Number of waiting sessions. It changes only while `state` is locked.
    waiter_count: AtomicUsize,
    /// Number of open connections, idle or in use. It increases only while `state` is locked.
    open_count: AtomicUsize,
    metrics: Arc<EdgeMetrics>,
    runtime: Handle,
}

/// A guard that counts one open connection. Dropping it lowers the count, and returns the permit if
/// the connection was checked out.
struct ConnectionSlot {
    pool: Weak<ConnectionPool>,
    metrics: Arc<EdgeMetrics>,
    permits: Arc<PermitCount>,
    /// True while a session has the connection.
    is_leased: bool,
    /// The number of the thread whose event loop owns the socket.
    owner_thread: usize,
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.metrics.pool_connections.add(-1);
        if let Some(pool) = self.pool.upgrade() {
            pool.open_count.fetch_sub(1, Ordering::Relaxed);
            if self.is_leased {
                pool.release_permit(pool.state.lock(), &self.permits, self.owner_thread);
            }
        }
    }
}

/// A permit to use one connection, held until a connection is attached to it. It is returned on
/// drop.
struct PoolPermit<'a>(&'a ConnectionPool, &'a PermitCount);

impl PoolPermit<'_> {
    /// Transfers the permit to the connection.
    fn into_lease(self, mut pooled: Box<PooledConnection>) -> LeasedConnection {
        pooled.slot.is_leased = true;
        #[expect(clippy::mem_forget, reason = "the connection releases the permit from now on")]
        std::mem::forget(self);
        LeasedConnection { pooled }
    }
}

impl Drop for PoolPermit<'_> {
    fn drop(&mut self) {
        self.0.release_permit(self.0.state.lock(), self.1, thread_number::current());
    }
}

/// The next step in acquiring a connection: reuse an idle one, or open a new one.
enum AcquireStep {
    Take(IdleConnection),
    Connect(ConnectionSlot, Option<IdleConnection>),
}

impl ConnectionPool {
    /// Creates a pool of at most `connections_max` connections. Sessions wait up to `wait_max` for
    /// one. Cleanup tasks run on `runtime`.
    #[must_use]
    pub fn new(
        connections_max: usize,
        wait_max: Duration,
        metrics: Arc<EdgeMetrics>,
        runtime: Handle,
    ) -> Self {
        let queue = PermitQueue::new(connections_max);
        Self {
            connections_max,
            wait_max,
            state: Mutex::new(ConnectionPoolState {
                queue,
                idle: Default::default(),
                greetings: Default::default(),
                permits: Default::default(),
            }),
            hasher: RandomState::new(),
            waiter_count: AtomicUsize::new(0),
            open_count: AtomicUsize::new(0),
            metrics,
            runtime,
        }
    }

    /// Returns the key for these startup parameters. Known keys are interned, so that lookups
    /// compare pointers instead of parameters.
    #[must_use]
    pub fn intern_key(
        &self,
        principal: &PrincipalId,
        parameters: Vec<(String, String)>,
    ) -> PoolKey {
        let hash = self.hasher.hash_one(&parameters);
        let mut state = self.state.lock();
        let permits = Arc::clone(state.permits.entry(principal.clone()).or_default());
        let key = PoolKey(Arc::new(PoolKeyData { hash, parameters, permits }));
        state.greetings.get_key_value(&key).map_or(key, |(known, _)| known.clone())
    }

    /// Returns the cached greeting of an earlier connection with this key.
    #[must_use]
    pub fn cached_greeting(&self, key: &PoolKey) -> Option<ServerGreeting> {
        self.state.lock().greetings.get(key).cloned()
    }

    /// Returns true if any session is waiting for a connection.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.waiter_count.load(Ordering::Relaxed) > 0
    }

    fn update_waiting_count(&self, state: &ConnectionPoolState) {
        let before = self.waiter_count.load(Ordering::Relaxed);
        let now = state.queue.len();
        if before != now {
            self.waiter_count.store(now, Ordering::Relaxed);
            let more = i64::try_from(now).unwrap_or(i64::MAX);
            self.metrics.pool_waiting.add(more.saturating_sub_unsigned(before as u64));
        }
    }

    /// Returns a permit and wakes the waiter that receives it, preferring one on thread `home`.
    fn release_permit(
        &self,
        mut state: MutexGuard<'_, ConnectionPoolState>,
        held: &PermitCount,
        home: usize,
    ) {
        let next = state.queue.release(held, home);
        self.update_waiting_count(&state);
        drop(state);
        if let Some(next) = next {
            next.wake();
        }
    }

    /// Returns an idle connection of the current thread, if one is available without waiting.
    pub fn try_acquire(self: &Arc<Self>, key: &PoolKey) -> Option<LeasedConnection> {
        loop {
            let mut state = self.state.lock();
            let is_free = state.queue.can_acquire(key.held_permit_count());
            let idle =
                is_free.then(|| state.take_idle_on_thread(key, thread_number::current()))??;
            state.queue.try_acquire(key.held_permit_count());
            drop(state);
            let right = PoolPermit(self, key.held_permit_count());
            if let Some(pooled) = idle.into_connection_if_healthy() {
                return Some(right.into_lease(pooled));
            }
        }
    }

    /// Lends out a connection for `key`, which identifies the principal and its startup parameters.
    /// An idle connection is reused if possible. Otherwise `connect` opens a new one.
    ///
    /// Each lent connection needs one of the pool's limited permits. Fails with `Busy` if none
    /// becomes free in time.
    pub async fn acquire<E, F: Future<Output = Result<(UpstreamConnection, SessionNames), E>>>(
        self: &Arc<Self>,
        key: &PoolKey,
        connect: impl Fn() -> F,
    ) -> Result<LeasedConnection, AcquireError<E>> {
        let began = Instant::now();
        let has_permit = self.wait_for_permit(key.held_permit_count()).await;
        self.metrics.pool_wait.observe_since(began);
        if !has_permit {
            self.metrics.pool_timeouts.add(1);
            return Err(AcquireError::Busy);
        }

        // We now hold a permit. This guard returns it if the function fails or is cancelled.
        let permit = PoolPermit(self, key.held_permit_count());
        loop {
            match self.choose_reuse_or_connect(key) {
                AcquireStep::Take(idle) => {
                    // An unhealthy connection is dropped, and the loop chooses again.
                    if let Some(pooled) = idle.into_connection_if_healthy() {
                        return Ok(permit.into_lease(pooled));
                    }
                }
                AcquireStep::Connect(slot, evicted) => {
                    // A full pool makes room by evicting an idle connection of another key.
                    self.close_in_background(evicted);
                    let (upstream, names) = connect().await.map_err(AcquireError::Connect)?;
                    let pooled = self.register_new_connection(key, upstream, names, slot);
                    return Ok(permit.into_lease(pooled));
                }
            }
        }
    }

    fn choose_reuse_or_connect(self: &Arc<Self>, key: &PoolKey) -> AcquireStep {
        let mut state = self.state.lock();
        if let Some(idle) = state.take_idle_on_thread(key, thread_number::current()) {
            return AcquireStep::Take(idle);
        }
        if self.open_count.load(Ordering::Relaxed) < self.connections_max {
            return AcquireStep::Connect(self.reserve_connection_slot(key), None);
        }
        if let Some(idle) = state.take_any_idle(key) {
            return AcquireStep::Take(idle);
        }
        // A permit guarantees a connection, so evict an idle connection of another key.
        let evicted = state.take_oldest_idle();
        AcquireStep::Connect(self.reserve_connection_slot(key), evicted)
    }

    fn reserve_connection_slot(self: &Arc<Self>, key: &PoolKey) -> ConnectionSlot {
        self.open_count.fetch_add(1, Ordering::Relaxed);
        self.metrics.pool_connections.add(1);
        let pool = Arc::downgrade(self);
        let metrics = Arc::clone(&self.metrics);
        ConnectionSlot {
            pool,
            metrics,
            permits: Arc::clone(key.held_permit_count()),
            is_leased: false,
            owner_thread: thread_number::current(),
        }
    }

    /// Wraps a new connection for the pool. `slot` is its place among the pool's connections.
    ///
    /// Its greeting, which has the server's parameters and name resolution settings, is cached
    /// under `key`, so that new sessions can log in without borrowing a connection.
    fn register_new_connection(
        &self,
        key: &PoolKey,
        upstream: UpstreamConnection,
        names: SessionNames,
        slot: ConnectionSlot,
    ) -> Box<PooledConnection> {
        let UpstreamConnection { stream, leftover, parameters, cancel_key } = upstream;

        // An unchanged greeting is shared, so that sessions can compare greetings by pointer.
        let mut state = self.state.lock();
        let greeting = match state.greetings.get(key) {
            Some(cached) if *cached.names == names && *cached.parameters == parameters => {
                cached.clone()
            }
            _ => ServerGreeting { parameters: Arc::new(parameters), names: Arc::new(names) },
        };
        state.greetings.insert(key.clone(), greeting.clone());
        state.evict_unused_keys();

        Box::new(PooledConnection {
            peer: BufferedPeer::new(stream, leftover),
            cancel_key,
            greeting,
            backend: BackendStatements::default(),
            cancels: Arc::default(),
            opened_at: Instant::now(),
            slot,
        })
    }

    /// Returns a connection to the pool. It must have no open transaction or unread data.
    pub fn release(self: &Arc<Self>, key: &PoolKey, leased: LeasedConnection) {
        let mut pooled = leased.pooled;
        // Each cancel request in flight holds a clone of this `Arc`.
        match Arc::get_mut(&mut pooled.cancels) {
            Some(cancels) => {
                let lost = *cancels.get_mut().is_cancel_pending.get_mut();
                self.store_idle_or_close(key, pooled, lost);
            }
            None => {
                let pool = Arc::clone(self);
                let key = key.clone();
                self.runtime.spawn(async move {
                    let cancels = Arc::clone(&pooled.cancels).write_owned().await;
                    let lost = cancels.is_cancel_pending.load(Ordering::Relaxed);
                    drop(cancels);
                    pool.store_idle_or_close(&key, pooled, lost);
                });
            }
        }
    }

    fn store_idle_or_close(&self, key: &PoolKey, mut pooled: Box<PooledConnection>, lost: bool) {
        let now = Instant::now();
        let age = |since| now.saturating_duration_since(since);
        pooled.slot.is_leased = false;
        let home = pooled.slot.owner_thread;
        let worn = lost
            || pooled.backend.has_too_many_statements()
            || age(pooled.opened_at) > CONNECTION_AGE_MAX;
        let idle = IdleConnection { pooled, idle_since: now };
        let mut state = self.state.lock();
        if worn {
            self.release_permit(state, key.held_permit_count(), home);
            return self.close_in_background(Some(idle));
        }
        let of_key = match state.idle.get_mut(key) {
            Some(of_key) => of_key,
            None => state.idle.entry(key.clone()).or_default(),
        };
        of_key.push(idle);
        self.release_permit(state, key.held_permit_count(), home);
    }

    /// Starts a task that closes the connections which have been idle for `idle_max`. The task ends
    /// with the pool.
    pub fn spawn_idle_reaper(self: &Arc<Self>, idle_max: Duration) {
        let pool = Arc::downgrade(self);
        self.runtime.spawn(async move {
            loop {
                tokio::time::sleep(idle_max / 10).await;
                let Some(pool) = pool.upgrade() else { return };
                let stale = pool.state.lock().take_expired_idle(idle_max);
                stale.into_iter().for_each(|idle| pool.close_in_background(Some(idle)));
            }
        });
    }

    /// Closes an idle connection in the background.
    fn close_in_background(&self, idle: Option<IdleConnection>) {
        if let Some(idle) = idle {
            self.runtime.spawn(async move { idle.pooled.close().await });
        }
    }
}

impl ConnectionPoolState {
    /// Evicts unused keys once there are more than `KEYS_MAX`.
    fn evict_unused_keys(&mut self) {
        let Self { idle, greetings, permits, .. } = self;
        if greetings.len() > KEYS_MAX {
            idle.retain(|_, of_key| !of_key.is_empty());
            greetings.retain(|key, _| idle.contains_key(key));
            permits.retain(|_, permits| Arc::strong_count(permits) > 1);
        }
    }

    fn take_idle_where(
        &mut self,
        key: &PoolKey,
        wanted: impl Fn(&IdleConnection) -> bool,
    ) -> Option<IdleConnection> {
        let of_key = self.idle.get_mut(key)?;
        let at = of_key.iter().rposition(wanted)?;
        Some(of_key.remove(at))
    }

    /// Takes an idle connection whose socket belongs to thread `here`. Using another thread's
    /// socket would wake both threads.
    fn take_idle_on_thread(&mut self, key: &PoolKey, here: usize) -> Option<IdleConnection> {
        self.take_idle_where(key, |idle| idle.pooled.slot.owner_thread == here)
    }

    fn take_any_idle(&mut self, key: &PoolKey) -> Option<IdleConnection> {
        self.take_idle_where(key, |_| true)
    }

    fn take_expired_idle(&mut self, idle_max: Duration) -> Vec<IdleConnection> {
        let is_stale = |idle: &mut IdleConnection| idle.idle_since.elapsed() > idle_max;
        self.idle.values_mut().flat_map(|of_key| of_key.extract_if(.., is_stale)).collect()
    }

    fn take_oldest_idle(&mut self) -> Option<IdleConnection> {
        let since = |idle: &Vec<IdleConnection>| idle.first().map(|first| first.idle_since);
        let (_, oldest) = self
            .idle
            .iter_mut()
            .filter(|(_, idle)| !idle.is_empty())
            .min_by_key(|(_, idle)| since(idle))?;
        Some(oldest.remove(0))
    }
}

impl IdleConnection {
    /// Returns the connection if the server sent nothing while it was idle. An unsolicited message
    /// means that the connection is closing or has changed.
    fn into_connection_if_healthy(mut self) -> Option<Box<PooledConnection>> {
        let mut byte = [std::mem::MaybeUninit::uninit(); 1];
        let mut buffer = ReadBuf::uninit(&mut byte);
        let mut cx = Context::from_waker(Waker::noop());
        match std::pin::Pin::new(&mut self.pooled.peer.stream).poll_read(&mut cx, &mut buffer) {
            Poll::Pending => Some(self.pooled),
            Poll::Ready(_) => None,
        }
    }
}

impl PooledConnection {
    /// Sends Terminate and closes the connection.
    pub async fn close(self) {
        let PooledConnection { peer, cancel_key, .. } = self;
        let upstream = UpstreamConnection {
            stream: peer.stream,
            leftover: BytesMut::new(),
            parameters: Vec::new(),
            cancel_key,
        };
        upstream.close().await;
    }

    /// Reserves the connection for a cancel request. Returns `None` if it is already being handed
    /// to another session.
    #[must_use]
    pub fn reserve_for_cancel(&self) -> Option<CancelInFlight> {
        Arc::clone(&self.cancels).try_read_owned().ok().map(CancelInFlight)
    }
}

/// Returns the database's pool size, or `None` if it does not use transaction pooling.
#[must_use]
pub fn transaction_pool_size(database: &Database) -> Option<usize> {
    match database.pooling {
        writ_model::config::ConnectionPooling::Session => None,
        writ_model::config::ConnectionPooling::Transaction { connections_max } => {
            Some(usize::from(connections_max.max(1)))
        }
    }
}

#[cfg(test)]
mod tests;
