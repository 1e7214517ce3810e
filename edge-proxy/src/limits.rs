//! The resource limits of one edge: sessions and statement rate per principal, total buffer memory,
//! and cancel request rate.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_model::sqlstate::SqlState;
use writ_model::{DatabaseName, PrincipalId, PrincipalKind, Timestamp};

use crate::refusal::ClientRefusal;

/// Default limit on the concurrent sessions of one agent.
pub const SESSIONS_PER_AGENT_MAX: usize = 40;
/// Default limit on the statements per second of one agent.
pub const AGENT_STATEMENTS_PER_SECOND_MAX: u32 = 500;
/// Default limit on the total size of all sessions' buffers, in bytes.
pub const BUFFER_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Default time for each of the two phases of a login.
pub const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of tracked principals at which those without sessions are evicted.
const TRACKED_PRINCIPALS_MAX: usize = 10_000;
/// The SQLSTATE of a session that is refused because of a session limit.
const TOO_MANY_CONNECTIONS: SqlState = SqlState("53300");
/// Unit in which a session's buffers are counted, in bytes. Sizes are rounded down, so short
/// statements count as zero.
pub(crate) const BUFFER_ACCOUNTING_UNIT_BYTES: usize = 64 * 1024;
/// Limit on cancel requests per second for one session, and on invalid cancel requests per second
/// from one address.
const CANCELS_PER_SECOND: u32 = 10;
/// Maximum number of addresses whose invalid cancel requests are tracked.
const TRACKED_ADDRESSES_MAX: usize = 4_096;

/// The limits of one edge. A value of 0 means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LimitsConfig {
    /// Concurrent sessions per user or service. If `None`, the limit is three quarters of each
    /// database's sessions.
    pub sessions_per_principal_max: Option<usize>,
    /// Concurrent sessions per agent.
    pub sessions_per_agent_max: usize,
    /// Statements per second for each user or service.
    pub statements_per_second: u32,
    /// Statements per second for each agent.
    pub statements_per_second_of_agents: u32,
    /// Total size of all sessions' buffers, in bytes.
    pub buffer_bytes_max: usize,
    /// The time that a client has for the startup handshake, and again for authentication. It is never 0.
    pub login_timeout: Duration,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            sessions_per_principal_max: None,
            sessions_per_agent_max: SESSIONS_PER_AGENT_MAX,
            statements_per_second: 0,
            statements_per_second_of_agents: AGENT_STATEMENTS_PER_SECOND_MAX,
            buffer_bytes_max: BUFFER_BYTES_MAX,
            login_timeout: LOGIN_TIMEOUT,
        }
    }
}

/// The limit that caused a refusal, used as a metric label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitKind {
    /// `sessions_max`.
    Sessions,
    /// `sessions_per_principal_max` or `sessions_per_agent_max`.
    PrincipalSessions,
    /// `statements_per_second` or `statements_per_second_of_agents`.
    Statements,
    /// `buffer_bytes_max`.
    Buffers,
    /// Cancel requests.
    Cancels,
}

impl LimitKind {
    /// Returns the value of the metric label.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::PrincipalSessions => "principal_sessions",
            Self::Statements => "statements",
            Self::Buffers => "buffers",
            Self::Cancels => "cancels",
        }
    }
}

/// The session counts and the rate limiter of one principal.
#[derive(Debug)]
struct PrincipalCounters {
    sessions: AtomicUsize,
    by_database: Mutex<HashMap<DatabaseName, usize>>,
    rate: Option<Arc<TokenBucket>>,
}

/// A guard that counts a session against its principal's limits until it is dropped.
#[derive(Debug)]
pub struct SessionSlot(Arc<PrincipalCounters>, Option<DatabaseName>);

impl SessionSlot {
    /// Returns the principal's statement rate limiter, or `None` if the rate is unlimited.
    #[must_use]
    pub fn rate_limiter(&self) -> Option<Arc<TokenBucket>> {
        self.0.rate.clone()
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        self.0.sessions.fetch_sub(1, Ordering::Relaxed);
        if let Some(database) = self.1.take() {
            self.0.by_database.lock().entry(database).and_modify(|sessions| *sessions -= 1);
        }
    }
}

/// Tracks usage against the configured limits.
#[derive(Debug)]
pub struct ResourceLimiter {
    config: LimitsConfig,
    principals: Mutex<HashMap<PrincipalId, Arc<PrincipalCounters>>>,
    buffers: Arc<BufferBudget>,
    invalid_cancels: Mutex<HashMap<IpAddr, TokenBucket>>,
}

impl ResourceLimiter {
    /// Returns the time that a client has for each phase of its login.
    #[must_use]
    pub fn login_timeout(&self) -> Duration {
        self.config.login_timeout
    }

    /// Creates a tracker with no usage.
    #[must_use]
    pub fn new(config: LimitsConfig) -> Self {
        let max = if config.buffer_bytes_max == 0 { usize::MAX } else { config.buffer_bytes_max };
        Self {
            config,
            principals: Mutex::default(),
            buffers: Arc::new(BufferBudget { max, used_bytes: AtomicUsize::new(0) }),
            invalid_cancels: Mutex::default(),
        }
    }

    /// Counts a new session of `principal` against its limit, until the returned slot is dropped.
    ///
    /// Fails if the principal is at its session limit, or if the memory for session buffers is used
    /// up. The error has the limit that was reached, and the refusal for the client.
    pub fn acquire_session_slot(
        &self,
        principal: &PrincipalId,
    ) -> Result<SessionSlot, (LimitKind, ClientRefusal)> {
        if self.buffers.is_full() {
            return Err((LimitKind::Buffers, self.buffers.exhausted_refusal()));
        }

        // Agents have their own limits. For both limits, 0 means unlimited.
        let (sessions_max, statements_per_second) = match principal.kind() {
            PrincipalKind::Agent => {
                (self.config.sessions_per_agent_max, self.config.statements_per_second_of_agents)
            }
            PrincipalKind::User | PrincipalKind::Service => {
                let sessions_max = self.config.sessions_per_principal_max.unwrap_or(0);
                (sessions_max, self.config.statements_per_second)
            }
        };

        // Find or create the principal's counters. A full map first forgets idle principals.
        let mut principals = self.principals.lock();
        if principals.len() >= TRACKED_PRINCIPALS_MAX {
            principals.retain(|_, counters| counters.sessions.load(Ordering::Relaxed) > 0);
        }
        let counters = principals.entry(principal.clone()).or_insert_with(|| {
            let is_rate_limited = statements_per_second > 0;
            let rate = is_rate_limited.then(|| Arc::new(TokenBucket::new(statements_per_second)));
            Arc::new(PrincipalCounters {
                sessions: AtomicUsize::new(0),
                by_database: Mutex::default(),
                rate,
            })
        });

        // The count only increases while the map is locked, so this check cannot race.
        if sessions_max > 0 && counters.sessions.load(Ordering::Relaxed) >= sessions_max {
            let refused = ClientRefusal::new(
                TOO_MANY_CONNECTIONS,
                format!(
                    "{principal} has reached its limit of {sessions_max} sessions on this edge"
                ),
                "close unused sessions, or use a connection pool in the application",
            );
            return Err((LimitKind::PrincipalSessions, refused));
        }

        counters.sessions.fetch_add(1, Ordering::Relaxed);
        Ok(SessionSlot(Arc::clone(counters), None))
    }

    /// Counts a session of `principal` against `database`, which allows `available` sessions in
    /// all. `slot` is the session's place among all of the principal's sessions.
    ///
    /// Unless a limit is configured, one principal gets at most three quarters of the database's
    /// sessions, so that a DBA can still connect when an application leaks connections.
    pub fn reserve_database_session_slot(
        &self,
        slot: &mut SessionSlot,
        principal: &PrincipalId,
        database: &DatabaseName,
        available: usize,
    ) -> Result<(), (LimitKind, ClientRefusal)> {
        // `acquire_session_slot` has already enforced a configured limit.
        if self.config.sessions_per_principal_max.is_some() {
            return Ok(());
        }

        let reserved_for_others = available.div_ceil(4);
        let max = (available - reserved_for_others).max(1);
        let SessionSlot(counters, counted_database) = slot;
        let mut by_database = counters.by_database.lock();
        let sessions = by_database.entry(database.clone()).or_default();
        if *sessions >= max {
            let refused = ClientRefusal::new(
                TOO_MANY_CONNECTIONS,
                format!(
                    "{principal} has {max} of the {available} sessions that {database} allows, the limit for one principal"
                ),
                "close unused sessions, or ask an operator to set sessions_per_principal_max",
            );
            return Err((LimitKind::PrincipalSessions, refused));
        }

        // The slot remembers the database, so that dropping it lowers this count again.
        *sessions += 1;
        *counted_database = Some(database.clone());
        Ok(())
    }

    /// Returns the buffer budget that all sessions share.
    #[must_use]
    pub fn buffer_budget(&self) -> &Arc<BufferBudget> {
        &self.buffers
    }

    /// Returns false if `address` recently sent too many invalid cancel requests.
    #[must_use]
    pub fn accepts_cancel_from(&self, address: IpAddr, now: Timestamp) -> bool {
        self.invalid_cancels.lock().get(&address).is_none_or(|rate| rate.has_token(now))
    }

    /// Records a cancel request from `address` that had an unknown process id or a wrong key.
    pub fn record_invalid_cancel(&self, address: IpAddr, now: Timestamp) {
        let mut vain = self.invalid_cancels.lock();
        if vain.len() >= TRACKED_ADDRESSES_MAX {
            vain.retain(|_, rate| !rate.is_full(now));
        }
        if vain.len() >= TRACKED_ADDRESSES_MAX {
            // An attacker has more addresses than the map holds. Start over rather than block other
            // clients.
            vain.clear();
        }
        let _ = vain.entry(address).or_insert_with(new_cancel_limiter).try_take_token(now);
    }
}

/// Returns a new rate limiter for cancel requests.
#[must_use]
pub fn new_cancel_limiter() -> TokenBucket {
    TokenBucket::new(CANCELS_PER_SECOND)
}

/// The memory budget for the buffers of all sessions.
#[derive(Debug)]
pub struct BufferBudget {
    max: usize,
    used_bytes: AtomicUsize,
}

impl BufferBudget {
    /// Returns the number of bytes in use.
    #[must_use]
    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(Ordering::Relaxed)
    }

    /// Returns the limit in bytes, or [`usize::MAX`] if there is none.
    #[must_use]
    pub fn max(&self) -> usize {
        self.max
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used_bytes() >= self.max
    }

    pub(crate) fn exhausted_refusal(&self) -> ClientRefusal {
        ClientRefusal::new(
            SqlState("53200"),
            format!("this edge's session buffers have reached their limit of {} bytes", self.max),
            "try again in a moment, or use another edge; an operator can raise buffer_bytes_max",
        )
    }
}

/// One session's share of the buffer budget. It is released on drop.
#[derive(Debug)]
pub struct BufferShare {
    budget: Arc<BufferBudget>,
    /// In units of [`BUFFER_ACCOUNTING_UNIT_BYTES`].
    units: usize,
}

impl BufferShare {
    /// Creates an empty share.
    #[must_use]
    pub fn new(all: &Arc<BufferBudget>) -> Self {
        Self { budget: Arc::clone(all), units: 0 }
    }

    /// Sets the size of the session's buffers. Returns true if the counted size grew.
    pub(crate) fn set_size(&mut self, bytes: usize) -> bool {
        let units = bytes / BUFFER_ACCOUNTING_UNIT_BYTES;
        let grows = units > self.units;
        if units != self.units {
            let held = &self.budget.used_bytes;
            if grows {
                held.fetch_add(
                    (units - self.units) * BUFFER_ACCOUNTING_UNIT_BYTES,
                    Ordering::Relaxed,
                );
            } else {
                held.fetch_sub(
                    (self.units - units) * BUFFER_ACCOUNTING_UNIT_BYTES,
                    Ordering::Relaxed,
                );
            }
            self.units = units;
        }
        grows
    }

    pub(crate) fn budget(&self) -> &Arc<BufferBudget> {
        &self.budget
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.budget
            .used_bytes
            .fetch_sub(self.units * BUFFER_ACCOUNTING_UNIT_BYTES, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

    fn id(text: &str) -> PrincipalId {
        text.parse().expect("an id")
    }

    fn exceeded_limit(
        found: Result<SessionSlot, (LimitKind, ClientRefusal)>,
    ) -> (LimitKind, &'static str) {
        let (limit, refused) = found.expect_err("a refusal");
        (limit, refused.code.0)
    }

    #[test]
    fn session_limit_applies_per_principal() {
        let config = LimitsConfig {
            sessions_per_principal_max: Some(2),
            sessions_per_agent_max: 1,
            ..LimitsConfig::default()
        };
        let limits = ResourceLimiter::new(config);
        let ada = id("user:ada");
        let first = limits.acquire_session_slot(&ada).expect("a place");
        let _second = limits.acquire_session_slot(&ada).expect("a place");
        assert_eq!(
            exceeded_limit(limits.acquire_session_slot(&ada)),
            (LimitKind::PrincipalSessions, "53300")
        );
        let _other =
            limits.acquire_session_slot(&id("user:bob")).expect("control: another principal");
        let _agent = limits.acquire_session_slot(&id("agent:a")).expect("a place");
        assert_eq!(
            exceeded_limit(limits.acquire_session_slot(&id("agent:a"))),
            (LimitKind::PrincipalSessions, "53300")
        );
        drop(first);
        let _third = limits.acquire_session_slot(&ada).expect("a place that became free");
        let unlimited =
            ResourceLimiter::new(LimitsConfig { sessions_per_principal_max: Some(0), ..config });
        let all: Vec<_> = (0..1_000).map(|_| unlimited.acquire_session_slot(&ada)).collect();
        assert!(all.iter().all(Result::is_ok), "control: no limit");
    }

    #[test]
    fn by_default_one_principal_leaves_a_quarter_of_a_database_to_others() {
        let open = |limits: &ResourceLimiter, who: &str, database: &str| {
            let mut seat = limits.acquire_session_slot(&id(who))?;
            limits
                .reserve_database_session_slot(
                    &mut seat,
                    &id(who),
                    &database.parse().expect("a name"),
                    8,
                )
                .map(|()| seat)
        };
        let limits = ResourceLimiter::new(LimitsConfig::default());
        let mut seats: Vec<_> =
            (0..6).map(|_| open(&limits, "service:app", "shop").expect("a place")).collect();
        assert_eq!(
            exceeded_limit(open(&limits, "service:app", "shop")),
            (LimitKind::PrincipalSessions, "53300")
        );
        open(&limits, "user:ada", "shop").expect("another principal");
        open(&limits, "service:app", "crm").expect("another database");
        seats.pop();
        open(&limits, "service:app", "shop").expect("a place that became free");
        let none = LimitsConfig { sessions_per_principal_max: Some(0), ..LimitsConfig::default() };
        let unlimited = ResourceLimiter::new(none);
        let all: Vec<_> = (0..8).map(|_| open(&unlimited, "service:app", "shop")).collect();
        assert!(all.iter().all(Result::is_ok), "control: the limit is turned off");
    }

    #[test]
    fn reconnecting_does_not_reset_the_rate_limit() {
        let limits = ResourceLimiter::new(LimitsConfig::default());
        let agent = id("agent:a");
        let rate = || {
            limits.acquire_session_slot(&agent).expect("a place").rate_limiter().expect("a rate")
        };
        while rate().try_take_token(NOW) {}
        assert!(!rate().try_take_token(NOW), "a new session has the old bucket");
        assert!(
            limits
                .acquire_session_slot(&id("agent:b"))
                .expect("a place")
                .rate_limiter()
                .expect("a rate")
                .try_take_token(NOW)
        );
        assert!(
            limits.acquire_session_slot(&id("user:ada")).expect("a place").rate_limiter().is_none(),
            "users have none"
        );
    }

    #[test]
    fn buffers_are_counted_over_all_sessions() {
        let config = LimitsConfig {
            buffer_bytes_max: 4 * BUFFER_ACCOUNTING_UNIT_BYTES,
            ..LimitsConfig::default()
        };
        let limits = ResourceLimiter::new(config);
        let mut small = BufferShare::new(limits.buffer_budget());
        assert!(
            !small.set_size(BUFFER_ACCOUNTING_UNIT_BYTES - 1),
            "a short statement is not counted"
        );
        assert!(small.set_size(3 * BUFFER_ACCOUNTING_UNIT_BYTES));
        assert!(!small.set_size(3 * BUFFER_ACCOUNTING_UNIT_BYTES + 1), "the same again");
        let mut large = BufferShare::new(limits.buffer_budget());
        assert!(!large.budget().is_full());
        assert!(large.set_size(BUFFER_ACCOUNTING_UNIT_BYTES));
        assert!(large.budget().is_full(), "all that they may");
        assert_eq!(
            exceeded_limit(limits.acquire_session_slot(&id("user:ada"))),
            (LimitKind::Buffers, "53200")
        );
        assert!(!small.set_size(0));
        assert_eq!(limits.buffer_budget().used_bytes(), BUFFER_ACCOUNTING_UNIT_BYTES);
        drop((small, large));
        assert_eq!(limits.buffer_budget().used_bytes(), 0);
        limits.acquire_session_slot(&id("user:ada")).expect("control: room again");
    }

    #[test]
    fn address_is_throttled_after_invalid_cancel_requests() {
        let limits = ResourceLimiter::new(LimitsConfig::default());
        let guesser = [192, 0, 2, 1].into();
        let other = [192, 0, 2, 2].into();
        for _ in 0..CANCELS_PER_SECOND {
            assert!(limits.accepts_cancel_from(guesser, NOW));
            limits.record_invalid_cancel(guesser, NOW);
        }
        assert!(!limits.accepts_cancel_from(guesser, NOW));
        assert!(limits.accepts_cancel_from(other, NOW), "control: another address");
        assert!(limits.accepts_cancel_from(guesser, Timestamp(NOW.0 + 100_000)), "a while later");
    }

    #[test]
    fn cancel_throttle_tracks_a_bounded_number_of_addresses() {
        let limits = ResourceLimiter::new(LimitsConfig::default());
        for n in 0..u32::try_from(TRACKED_ADDRESSES_MAX).expect("small") * 2 {
            limits.record_invalid_cancel(IpAddr::from(n.to_be_bytes()), NOW);
            assert!(limits.invalid_cancels.lock().len() <= TRACKED_ADDRESSES_MAX);
        }
    }
}
