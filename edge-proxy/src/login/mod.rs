//! The steps of a login that are the same for every engine: limits, the choice of the database, registration and records.
//!
//! An engine calls `reserve_session_permit`, authenticates, calls `admit`, connects to its database, and then calls
//! `register_session`, `open_session`, `run_task` and `close_session`.

pub(crate) mod delegation;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::AbortOnDropHandle;
use writ_audit::record::{ConnectionRefused, SessionClosed, SessionControls, SessionOpened};
use writ_audit::{RecordedDelegation, SessionProfile};
use writ_model::config::{BEHIND_POOLER_REASON, ConnectionPooling, DatabaseEngine};
use writ_model::limits::SessionTerms;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{
    Actor, DatabaseName, Epoch, PrincipalId, Secret, SessionChannel, SessionId, Timestamp,
};

use crate::database::DatabaseClient;
use crate::database::registry::served::{ServedDatabase, wait_until_ready};
use crate::database::registry::{DatabaseHandle, DatabaseRegistry};
use crate::drain::DrainController;
use crate::identity::verified::VerifiedIdentity;
use crate::limits::{BufferShare, LimitKind, ResourceLimiter, SessionSlot};
use crate::login::delegation::ClientOrigin;
use crate::open_sessions::mailbox::{EventReceiver, EventSender, mailbox};
use crate::open_sessions::registry::{SessionHandle, SessionRegistration, SessionRegistry};
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::supervision::engine_task::EngineTask;
use crate::supervision::event_loop::run_event_loop;
use crate::supervision::{SessionServices, SessionSummary, SessionSupervisor};
use crate::telemetry::LoginTrace;

/// Fills a buffer with random bytes.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// Maximum number of connections that have not yet sent a startup message. Each has
/// the login timeout to send it.
pub const PENDING_HANDSHAKES_MAX: usize = 4_096;
/// The most scripts that an edge checks at once. Each check opens a connection to the database, outside its pool.
pub const SCRIPT_CHECKS_MAX: usize = 2;

/// A new session's entry in the registry, with its cancel key and mailbox.
pub(crate) struct RegisteredSession {
    pub(crate) registration: SessionRegistration,
    pub(crate) cancel_key: Secret<Vec<u8>>,
    opened_at: Timestamp,
    events: EventSender,
    incoming: EventReceiver,
}

/// The facts that are recorded at the start of a session.
#[derive(Clone, Copy)]
pub(crate) struct SessionOpening<'a> {
    /// The session's identity and origin.
    pub(crate) profile: &'a SessionProfile,
    /// The session's limits and notices.
    pub(crate) terms: &'a SessionTerms,
    /// The epoch of the configuration that admitted the session.
    pub(crate) epoch: Epoch,
    /// True if the session is recorded as using TLS.
    pub(crate) tls: bool,
    /// How the client reached the edge.
    pub(crate) channel: SessionChannel,
}

/// Returns the controls on a user's session, for its audit record. A deployment is a program's session.
pub(crate) fn session_controls_for_audit(
    terms: &writ_model::limits::SessionTerms,
    proven: &VerifiedIdentity,
) -> Option<SessionControls> {
    let [idle_timeout_seconds, max_session_seconds] =
        [terms.idle_timeout, terms.max_session].map(|it| it.map_or(0, |it| it.0.div_ceil(1_000)));
    // The pack lists them with commas.
    let methods = proven
        .sso_authentication_facts()
        .into_iter()
        .flat_map(|it| &it.amr)
        .filter(|it| !it.contains(','));
    let is_own_session = proven.delegation().is_none_or(|it| it.job.is_some());
    (proven.principal().kind() == writ_model::PrincipalKind::User && is_own_session).then(|| {
        SessionControls {
            idle_timeout_seconds,
            max_session_seconds,
            notice_sent: !terms.notices.is_empty(),
            login_methods: methods.cloned().collect(),
        }
    })
}

pub(crate) fn revoked_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "the client's credentials were revoked during login",
        "run `writ login` to get a new token, then connect again",
    )
}

/// Returns the error for a database whose catalog has not been loaded yet.
fn not_ready_refusal(served: &DatabaseHandle) -> ClientRefusal {
    let database = served.database().name.as_str();
    if !served.catalog_watcher().is_behind_pooler() {
        return unreachable_refusal(database);
    }
    ClientRefusal::new(
        sqlstate::UPSTREAM_UNREACHABLE,
        format!("the database {database} cannot be served: {BEHIND_POOLER_REASON}"),
        "ask an administrator to add the database again with the address of PostgreSQL itself",
    )
}

/// Returns the error for a client that speaks the protocol of another engine than its database's.
fn wrong_engine_refusal(
    database: &str,
    actual: DatabaseEngine,
    client: DatabaseEngine,
) -> ClientRefusal {
    let label = actual.properties().label;
    let hint = if client.properties().uses_main_port {
        let engine = actual.as_str();
        format!(
            "connect with a {label} client, such as `writ connect {database} --engine {engine}`"
        )
    } else {
        format!("an operator must correct the edge's {}_listen", client.as_str())
    };

    ClientRefusal::new(sqlstate::NOT_SUPPORTED, format!("{database} is a {label} database"), hint)
}

/// Admits authenticated clients, and records their sessions.
pub struct LoginService {
    /// The databases that this edge serves.
    pub databases: Arc<DatabaseRegistry>,
    /// Open sessions.
    pub sessions: Arc<SessionRegistry>,
    /// The drain state, which decides whether new sessions are accepted.
    pub drain: Arc<DrainController>,
    /// Maximum number of concurrent sessions, including those that are still logging in.
    pub sessions_max: usize,
    /// A semaphore with `sessions_max` permits.
    pub session_permits: Arc<Semaphore>,
    /// A semaphore with [`PENDING_HANDSHAKES_MAX`] permits, for connections that have not sent a startup
    /// message.
    pub handshake_permits: Arc<Semaphore>,
    /// A semaphore with [`SCRIPT_CHECKS_MAX`] permits, for scripts that are being checked.
    pub script_check_permits: Semaphore,
    /// Resource limits for principals and sessions.
    pub limits: Arc<ResourceLimiter>,
    /// The services that all sessions share.
    pub services: Arc<SessionServices>,
    /// Generates session ids.
    pub new_session_id: Arc<dyn Fn() -> SessionId + Send + Sync>,
    /// Fills a buffer with cryptographically secure random bytes.
    pub random: RandomSource,
}

/// An authenticated client that has a place among the sessions of the edge, of its principal and of its database.
pub(crate) struct AdmittedLogin {
    pub(crate) identity: Arc<VerifiedIdentity>,
    pub(crate) database: Arc<dyn ServedDatabase>,
    pub(crate) slot: SessionSlot,
    delegation: Option<RecordedDelegation>,
    guards: (OwnedSemaphorePermit, DatabaseClient),
}

impl AdmittedLogin {
    /// Returns the session's identity and origin for its records.
    pub(crate) fn session_profile(
        &self,
        origin: &ClientOrigin,
        actor: &Actor,
        application_name: String,
        database_role: String,
    ) -> SessionProfile {
        SessionProfile {
            session: origin.session.clone(),
            principal: self.identity.principal().clone(),
            on_behalf_of: actor.chain_ids().cloned().collect(),
            client_address: origin.address.to_string(),
            application_name,
            database: self.database.database().name.clone(),
            environment: self.database.database().environment.clone(),
            database_role,
            delegation: self.delegation.clone(),
        }
    }
}

/// A session whose start is recorded. It keeps its places until [`LoginService::close_session`].
pub(crate) struct RecordedSession {
    id: SessionId,
    opened_at: Timestamp,
    _registration: SessionRegistration,
    _guards: (OwnedSemaphorePermit, DatabaseClient),
    slot: SessionSlot,
    _delegation_expiry: Option<AbortOnDropHandle<()>>,
}

impl RecordedSession {
    /// Runs the session's task under its principal's rate limit, until it ends.
    pub(crate) fn run_task<T: EngineTask>(
        &self,
        mut task: Box<T>,
    ) -> impl Future<Output = SessionSummary> + use<T> {
        task.set_rate(self.slot.rate_limiter());
        run_event_loop(task)
    }
}

impl LoginService {
    /// Returns the number of connections that have not finished logging in.
    #[must_use]
    pub fn pending_login_count(&self) -> usize {
        let most = self.sessions_max.min(Semaphore::MAX_PERMITS);
        let opening =
            PENDING_HANDSHAKES_MAX.saturating_sub(self.handshake_permits.available_permits());
        let in_rooms = most.saturating_sub(self.session_permits.available_permits());
        opening + in_rooms.saturating_sub(self.sessions.count())
    }

    /// Takes one of the `sessions_max` permits. It comes before authentication, so that concurrent logins count.
    pub(crate) fn reserve_session_permit(&self) -> Result<OwnedSemaphorePermit, ClientRefusal> {
        self.drain.check_accepting_sessions()?;
        Arc::clone(&self.session_permits).try_acquire_owned().map_err(|_| {
            self.services.metrics.count_limit_refusal(LimitKind::Sessions);
            ClientRefusal::new(
                SqlState("53300"),
                format!("this edge has reached its limit of {} sessions", self.sessions_max),
                "close unused sessions, or connect to another edge",
            )
        })
    }

    /// Admits an authenticated client to a database, within its principal's limits.
    pub(crate) async fn admit(
        &self,
        reserved: OwnedSemaphorePermit,
        proven: VerifiedIdentity,
        database: &str,
        engine: DatabaseEngine,
        channel: SessionChannel,
    ) -> Result<AdmittedLogin, ClientRefusal> {
        let delegation = delegation::delegation_for_audit_record(&proven, channel);
        let key = delegation::session_and_rate_limit_key(proven.principal(), proven.delegation());
        let (slot, served) = self.take_session_slot(&key, database, engine).await?;
        let guards = (reserved, served.catalog_watcher().register_client());
        Ok(AdmittedLogin { identity: Arc::new(proven), database: served, slot, delegation, guards })
    }

    /// Finds the session's database, and counts the session against the principal's limits.
    pub(crate) async fn take_session_slot(
        &self,
        principal: &PrincipalId,
        wanted: &str,
        engine: DatabaseEngine,
    ) -> Result<(SessionSlot, Arc<dyn ServedDatabase>), ClientRefusal> {
        let limited = |(limit, refused)| {
            self.services.metrics.count_limit_refusal(limit);
            refused
        };
        let mut seat = self.limits.acquire_session_slot(principal).map_err(limited)?;
        let served = self.wait_for_ready_database(wanted, engine).await?;

        let available = match served.database().pooling {
            ConnectionPooling::Session => served.catalog_watcher().connections_max(),
            ConnectionPooling::Transaction { .. } => self.sessions_max,
        };
        self.limits
            .reserve_database_session_slot(&mut seat, principal, &served.database().name, available)
            .map_err(limited)?;
        Ok((seat, served))
    }

    /// Returns a database once its catalog is loaded. `engine` is that of the client.
    pub(crate) async fn wait_for_ready_database(
        &self,
        name: &str,
        engine: DatabaseEngine,
    ) -> Result<Arc<dyn ServedDatabase>, ClientRefusal> {
        let served = self.find_database(name)?;
        if served.database().engine != engine {
            return Err(wrong_engine_refusal(name, served.database().engine, engine));
        }

        if wait_until_ready(&*served).await { Ok(served) } else { Err(not_ready_refusal(&served)) }
    }

    fn find_database(&self, wanted: &str) -> Result<Arc<dyn ServedDatabase>, ClientRefusal> {
        let served = wanted.parse::<DatabaseName>().ok().and_then(|name| self.databases.get(&name));
        served.ok_or_else(|| {
            let config = self.databases.config();
            let environment = config.as_ref().and_then(|config| config.environment.as_ref());
            let environment = environment.map_or("this environment", |e| e.name.as_str());
            ClientRefusal::new(
                sqlstate::UNKNOWN_DATABASE,
                format!("database {wanted:?} does not exist in {environment}"),
                "`writ databases list` shows the available databases",
            )
        })
    }

    /// Adds the session to the registry, so that it receives events such as revocations and cancel
    /// requests. Fails if its identity has been revoked during the login.
    ///
    /// `key_bytes` is the length of the random secret with which the client can cancel a statement.
    pub(crate) fn register_session(
        &self,
        admitted: &AdmittedLogin,
        profile: &SessionProfile,
        key_bytes: usize,
    ) -> Result<RegisteredSession, ClientRefusal> {
        let (events, incoming) = mailbox();
        let mut random_key = vec![0; key_bytes];
        (self.random)(&mut random_key);
        let cancel_key = Secret::new(random_key);

        let opened_at = (self.services.clock)();
        let handle = SessionHandle {
            cancel_key: cancel_key.clone(),
            identity: Arc::clone(&admitted.identity),
            profile: Arc::new(profile.clone()),
            opened_at,
            events: events.clone(),
        };

        // Registration fails if the latest configuration has revoked the session's identity.
        let latest_config = || self.databases.config();
        let registration =
            self.sessions.register(handle, &latest_config).ok_or_else(revoked_refusal)?;

        // If the edge began to drain (to ask its sessions to end) before the registration, this
        // session has missed that broadcast. So the event is sent to it directly.
        if let Some(event) = self.drain.current_drain_or_removal_event() {
            let _ = events.send(event);
        }
        Ok(RegisteredSession { registration, cancel_key, opened_at, events, incoming })
    }

    /// Completes a login: writes the session's start to the audit log, and starts its timers.
    ///
    /// Returns two things. The `RecordedSession` holds the session's registration and its places in
    /// the session limits. The supervisor enforces the timeouts in `terms`, and receives the
    /// session's events, such as a revocation.
    pub(crate) fn open_session(
        &self,
        admitted: AdmittedLogin,
        registered: RegisteredSession,
        opening: SessionOpening<'_>,
        trace: &mut LoginTrace,
    ) -> (RecordedSession, SessionSupervisor) {
        let AdmittedLogin { identity, database, slot, guards, .. } = admitted;
        let RegisteredSession { registration, opened_at, events, incoming, .. } = registered;
        let SessionOpening { profile, terms, epoch, tls, channel } = opening;

        // Choose the authentication method to record. The web console is recognized by its channel,
        // because any client can claim its application name.
        let method = match channel {
            SessionChannel::Console
            | SessionChannel::ConsoleExport
            | SessionChannel::Script { is_from_console: true, .. } => "console",
            SessionChannel::Native
            | SessionChannel::Query
            | SessionChannel::ProposeChange
            | SessionChannel::Script { is_from_console: false, .. } => identity.method().as_str(),
        };
        let authentication = method.to_owned();
        let controls = session_controls_for_audit(terms, &identity);

        // Report the login to the trace, the audit log and the metrics.
        trace.finish_successful_login(profile, &authentication, tls);
        self.services.journal.record_session_opened(
            opened_at,
            SessionOpened { session: profile.clone(), authentication, tls, epoch, controls },
        );
        self.services.metrics.sessions.add(1);
        self.services.metrics.sessions_opened.add(1);
        self.services.metrics.login.observe_since(trace.started_at());

        // A client may act under a delegation, which is a temporary grant of access. Its session
        // must end when that expires.
        let expiry_task = identity
            .delegation()
            .map(|delegation| self.spawn_delegation_expiry_task(delegation, events.clone()));
        let buffers = BufferShare::new(self.limits.buffer_budget());
        let journal = self.services.journal.for_session(profile, database.database().engine);
        let mut supervisor =
            SessionSupervisor::new(Arc::clone(&self.services), journal, events, incoming, buffers);
        supervisor.start_time_limits(terms, opened_at);

        // The registration, the guards and the slot must live as long as the session.
        let recorded = RecordedSession {
            id: profile.session.clone(),
            opened_at,
            _registration: registration,
            _guards: guards,
            slot,
            _delegation_expiry: expiry_task,
        };
        (recorded, supervisor)
    }

    /// Records the end of a session, and then gives up its places.
    pub(crate) fn close_session(
        &self,
        session: RecordedSession,
        SessionSummary { reason, statements }: SessionSummary,
    ) {
        let now = (self.services.clock)();
        let duration_us = u64::try_from(now.0.saturating_sub(session.opened_at.0)).unwrap_or(0);
        self.services.metrics.sessions.add(-1);
        self.services.journal.record_session_closed(
            now,
            SessionClosed { session: session.id, reason, statements, duration_us },
        );
    }

    /// Records a refused login, with the user and the database that the client named.
    pub(crate) fn record_refusal(
        &self,
        address: SocketAddr,
        [user, database]: [String; 2],
        refusal: ClientRefusal,
    ) {
        let client_address = address.to_string();
        let sqlstate = refusal.code.0.to_owned();
        let refused =
            ConnectionRefused { client_address, user, database, sqlstate, reason: refusal.reason };
        self.services.journal.record_connection_refused((self.services.clock)(), refused);
    }
}
