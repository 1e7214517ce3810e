//! Accepts a client: authenticates and authorizes it, connects it to its database, and runs its
//! session.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use backend::{connect, no_connection};
pub(crate) use delegation::{ClientOrigin, connecting_client};
pub(crate) use greeting::{client_encoding, put_parameter};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;
use tokio_util::task::AbortOnDropHandle;
use writ_audit::SessionProfile;
use writ_audit::record::{ConnectionRefused, SessionClosed, SessionControls, SessionOpened};
use writ_edge_postgres::auth::scram;
use writ_edge_postgres::policy_gate::{DatabaseStateSource, PolicyGate};
use writ_edge_postgres::wire::startup::{CancelRequest, StartupMessage};
use writ_edge_postgres::{Session, SessionNames};
use writ_enforcement::DiagnosticMessage;
use writ_model::config::LoginKind;
use writ_model::sqlstate::{self, SqlState};
use writ_model::{DatabaseName, PrincipalId, Secret, SessionChannel, SessionId, Timestamp};

use crate::accept::authentication::{Authenticator, VerifiedIdentity, asks_for_certificates};
use crate::accept::handshake::{ClientStream, HandshakeOutcome, open, part, turn_away};
use crate::accept::startup_parameters::ClientParameters;
use crate::accept::tls;
use crate::database::registry::{DatabaseHandle, DatabaseRegistry};
use crate::drain::DrainController;
use crate::limits::{BufferShare, LimitKind, ResourceLimiter, SessionSlot};
use crate::mask_key::MaskKey;
use crate::session::mailbox::{EventReceiver, EventSender, mailbox};
use crate::session::main_login::MainLoginLink;
use crate::session::registry::{SessionHandle, SessionRegistration, SessionRegistry};
use crate::session::task::{
    SessionServices, SessionSummary, SessionTask, SessionTaskParts, UpstreamLink, time_limits,
};
use crate::takeover::cancel_router::{CancelRequestOutcome, CancelRouter};
use crate::telemetry::{LoginTrace, LoginTraceStep};
use crate::upstream::pool::ServerGreeting;

mod backend;
mod delegation;
mod greeting;

/// Fills a buffer with random bytes.
pub type RandomSource = Arc<dyn Fn(&mut [u8]) + Send + Sync>;

/// Idle time before the first TCP keepalive probe.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(60);
/// Interval between TCP keepalive probes.
const KEEPALIVE_EVERY: Duration = Duration::from_secs(15);

/// Maximum number of connections that have not yet sent a startup message. Each has
/// the login timeout to send it.
pub const OPENINGS_MAX: usize = 4_096;

/// Handles new client connections, from the TLS handshake to the end of the session.
pub struct ClientAcceptor {
    /// TLS with the edge's own certificate.
    pub tls: tls::ServerTlsProvider,
    /// Authenticates clients.
    pub authenticator: Authenticator,
    /// The ways in which clients may connect.
    pub transport: crate::accept::ClientTransport,
    /// The databases that this edge serves.
    pub databases: Arc<DatabaseRegistry>,
    /// Open sessions.
    pub sessions: Arc<SessionRegistry>,
    /// Routes cancel requests.
    pub cancels: Arc<CancelRouter>,
    /// The drain state, which decides whether new sessions are accepted.
    pub drain: Arc<DrainController>,
    /// Maximum number of concurrent sessions, including those that are still logging in.
    pub sessions_max: usize,
    /// A semaphore with `sessions_max` permits.
    pub rooms: Arc<Semaphore>,
    /// A semaphore with [`OPENINGS_MAX`] permits, for connections that have not sent a startup
    /// message.
    pub openings: Arc<Semaphore>,
    /// Resource limits for principals and sessions.
    pub limits: Arc<ResourceLimiter>,
    /// The key for hash masks.
    pub mask_key: MaskKey,
    /// The services that all sessions share.
    pub shared: Arc<SessionServices>,
    /// Generates session ids.
    pub session_id: Arc<dyn Fn() -> SessionId + Send + Sync>,
    /// Fills a buffer with cryptographically secure random bytes.
    pub random: RandomSource,
}

/// The error that a refused client receives: SQLSTATE, message and hint.
#[derive(Debug)]
pub struct ClientRefusal {
    pub(crate) code: SqlState,
    pub(crate) reason: String,
    pub(crate) hint: String,
}

impl ClientRefusal {
    pub(crate) fn new(code: SqlState, reason: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { code, reason: reason.into(), hint: hint.into() }
    }
}

/// Counts a session for the edge and for its database.
type SessionGuards = (OwnedSemaphorePermit, crate::database::DatabaseClient);

/// A client that is authenticated and allowed to use its database.
struct AdmittedClient {
    gate: PolicyGate,
    served: Arc<DatabaseHandle>,
    link: UpstreamLink,
    main_login: Option<Box<MainLoginLink>>,
    greeting: ServerGreeting,
    profile: SessionProfile,
    room: SessionGuards,
    proven: Arc<VerifiedIdentity>,
    seat: SessionSlot,
}

/// A new session's entry in the registry, with its cancel key and mailbox.
struct RegisteredSession {
    place: SessionRegistration,
    key: Secret<Vec<u8>>,
    at: Timestamp,
    events: (EventSender, EventReceiver),
}

/// A session that is ready to run.
struct EstablishedSession {
    connection: Box<SessionTask>,
    session: SessionId,
    at: Timestamp,
    place: SessionRegistration,
    /// Guards that last as long as the session.
    room: (SessionGuards, SessionSlot, Option<AbortOnDropHandle<()>>),
}

impl ClientAcceptor {
    /// Serves one connection until it closes.
    pub async fn receive(self: Arc<Self>, mut tcp: TcpStream, address: SocketAddr) {
        let mut login = LoginTrace::begin(self.shared.journal.telemetry(), address);
        let _ = tcp.set_nodelay(true);
        // Use keepalive as PostgreSQL does. It stops the network from dropping idle connections,
        // and releases the locks of dead clients.
        let keepalive =
            TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(KEEPALIVE_EVERY);
        let _ = SockRef::from(&tcp).set_tcp_keepalive(&keepalive);
        let Ok(opens) = Arc::clone(&self.openings).try_acquire_owned() else {
            return self
                .not_a_client(address, "too many connections have not sent a startup message");
        };
        let ((acceptor, bound_to), proxies) = (self.handshake(), &self.transport.proxies);
        let opening = Box::pin(async move {
            let client =
                super::proxy_protocol::client(proxies, &mut tcp, address).await?.map_err(Box::new);
            open(tcp, &acceptor).await.map(|outcome| (outcome, client))
        });
        let opening = tokio::time::timeout(self.limits.login_timeout(), opening).await;
        drop(opens);
        match opening {
            Ok(Ok((HandshakeOutcome::Session(mut stream, startup), Err(refusal)))) => {
                Box::pin(self.turn_away(&mut stream, &startup, address, *refusal)).await;
            }
            Ok(Ok((HandshakeOutcome::Session(stream, startup), Ok(address)))) => {
                login.step(LoginTraceStep::Tls);
                let (channel, session) = (SessionChannel::Postgres, (self.session_id)());
                let origin =
                    ClientOrigin { address, bound_to, is_tls: stream.is_tls(), channel, session };
                self.session(stream, startup, Box::new(origin), login).await;
            }
            Ok(Ok((HandshakeOutcome::Cancel(stream, request), client))) => {
                self.cancel(&request, client.unwrap_or(address)).await;
                part(stream).await;
            }
            Ok(Ok((HandshakeOutcome::Nothing(reason), _))) => self.not_a_client(address, &reason),
            Ok(Err(error)) => self.not_a_client(address, &error.to_string()),
            Err(_) => self.not_a_client(address, "timed out waiting for the startup message"),
        }
    }

    /// Returns the TLS acceptor for the next client, and the matching SCRAM channel binding data.
    fn handshake(&self) -> (TlsAcceptor, scram::ChannelBindingData) {
        let tls = self.tls.current();
        let asks = asks_for_certificates(self.databases.config().as_deref());
        (tls.acceptor(asks).clone(), tls.link.clone())
    }

    /// Handles a cancel request. As in PostgreSQL, the connection stays open until the request has
    /// been delivered. A client that waits for the close knows that its next statement will not be
    /// cancelled.
    async fn cancel(&self, request: &CancelRequest, address: SocketAddr) {
        let now = (self.shared.clock)();
        let heard = self.limits.hears_cancel(address.ip(), now);
        let outcome =
            if heard { self.cancels.cancel(request).await } else { CancelRequestOutcome::TooMany };
        match outcome {
            CancelRequestOutcome::Reached => {}
            CancelRequestOutcome::InVain => self.limits.note_vain_cancel(address.ip(), now),
            CancelRequestOutcome::TooMany => self.shared.metrics.limited(LimitKind::Cancels),
        }
    }

    fn not_a_client(&self, address: SocketAddr, reason: &str) {
        self.shared.metrics.connections_refused.add(1);
        tracing::debug!(%address, reason, "not a PostgreSQL client");
    }

    /// Logs a client in, and runs its session.
    pub(crate) async fn session(
        self: Arc<Self>,
        stream: ClientStream,
        startup: StartupMessage,
        origin: Box<ClientOrigin>,
        login: LoginTrace,
    ) {
        // Boxed, so that the login's memory is freed before the session starts. Sessions are idle
        // most of the time.
        let Some(opened) = Box::pin(self.log_in(stream, startup, origin, login)).await else {
            return;
        };
        let EstablishedSession { connection, session, at, place, room: _room } = opened;
        let SessionSummary { reason, statements } = connection.run().await;
        let now = (self.shared.clock)();
        self.shared.metrics.sessions.add(-1);
        self.shared.journal.closed(
            now,
            SessionClosed {
                session,
                reason,
                statements,
                duration_us: u64::try_from(now.0.saturating_sub(at.0)).unwrap_or(0),
            },
        );
        drop(place);
    }

    /// Logs the client in. Returns `None` if it was refused or has disconnected.
    async fn log_in(
        &self,
        mut stream: ClientStream,
        startup: StartupMessage,
        origin: Box<ClientOrigin>,
        mut login: LoginTrace,
    ) -> Option<EstablishedSession> {
        let (admitted, entered) =
            self.admit_or_refuse(&mut stream, &startup, &origin, &mut login).await?;
        let AdmittedClient {
            gate,
            served,
            link,
            main_login,
            greeting: greeted,
            profile,
            room,
            proven,
            seat,
        } = admitted;
        let RegisteredSession { place, key, at, events } = entered;
        let terms = gate.session_terms();
        let greeting =
            greeting::greeting(&greeted.parameters, place.process_id, &key, &terms.notices);
        if stream.write_all(&greeting).await.is_err() || stream.flush().await.is_err() {
            return None;
        }
        let (epoch, tls) = (gate.state().config.epoch, origin.is_tls);
        let authentication = proven.method().as_str().to_owned();
        login.opened(&profile, &authentication, tls);
        self.shared.journal.opened(
            at,
            SessionOpened {
                session: profile.clone(),
                authentication,
                tls,
                epoch,
                controls: recorded_controls(&terms, &proven),
            },
        );
        self.count_login(&login);
        let encoding = client_encoding(&greeted.parameters);
        let login_kind = gate.login();
        let mut core = match &link {
            UpstreamLink::Own { .. } => Session::new(gate, profile, encoding),
            UpstreamLink::Shared(_) => Session::pooled(gate, profile, encoding),
        };
        writ_edge_postgres::login_change::begin(&mut core, login_kind);
        core.set_rate(seat.rate());
        if let Ok(asked) = ClientParameters::read(&startup) {
            asked.meaningful().for_each(|(name, value)| core.note_begun_otherwise(name, value));
        }
        let session = core.id().clone();
        let ending = proven.delegation().map(|it| self.end_with(it, events.0.clone()));
        let buffers = BufferShare::new(self.limits.buffers());
        let parts = SessionTaskParts {
            session: core,
            client: stream,
            link,
            main_login,
            served,
            events,
            buffers,
        };
        let mut connection = SessionTask::new(parts, Arc::clone(&self.shared));
        time_limits::start(&mut connection, &terms, at);
        Some(EstablishedSession { connection, session, at, place, room: (room, seat, ending) })
    }

    /// Admits the client and registers its session, or tells the client why not.
    async fn admit_or_refuse(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        origin: &ClientOrigin,
        login: &mut LoginTrace,
    ) -> Option<(AdmittedClient, RegisteredSession)> {
        let admitted = self.admit(stream, startup, origin, login).await;
        match admitted.and_then(|it| Ok((self.enter(&it, startup.cancel_key_bytes())?, it))) {
            Ok((entered, admitted)) => Some((admitted, entered)),
            Err(refused) => {
                login.refused(refused.code, origin.is_tls);
                self.turn_away(stream, startup, origin.address, refused).await;
                None
            }
        }
    }

    fn count_login(&self, login: &LoginTrace) {
        self.shared.metrics.sessions.add(1);
        self.shared.metrics.sessions_opened.add(1);
        self.shared.metrics.login.observe_since(login.began());
    }

    /// Adds the session to the registry, so that it receives broadcasts. Then checks for a
    /// revocation or drain that it may have missed.
    fn enter(
        &self,
        admitted: &AdmittedClient,
        key_bytes: usize,
    ) -> Result<RegisteredSession, ClientRefusal> {
        let (events, incoming) = mailbox();
        let mut key = vec![0; key_bytes];
        (self.random)(&mut key);
        let key = Secret::new(key);
        let at = (self.shared.clock)();
        let reach = SessionHandle {
            key: key.clone(),
            proven: Arc::clone(&admitted.proven),
            profile: Arc::new(admitted.profile.clone()),
            opened_at: at,
            events: events.clone(),
        };
        let newest = || self.databases.config();
        let place = self.sessions.enter(reach, &newest).ok_or_else(ended_meanwhile)?;
        if let Some(event) = self.drain.missed() {
            let _ = events.send(event);
        }
        Ok(RegisteredSession { place, key, at, events: (events, incoming) })
    }

    async fn turn_away(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        address: SocketAddr,
        refused: ClientRefusal,
    ) {
        let ClientRefusal { code, reason, hint } = refused;
        let message = DiagnosticMessage::fatal(code, reason.clone(), hint);
        let _ =
            tokio::time::timeout(self.limits.login_timeout(), turn_away(stream, &message)).await;
        self.shared.journal.refused(
            (self.shared.clock)(),
            ConnectionRefused {
                client_address: address.to_string(),
                user: startup.get("user").unwrap_or_default().to_owned(),
                database: startup.get("database").unwrap_or_default().to_owned(),
                sqlstate: code.0.to_owned(),
                reason,
            },
        );
    }

    /// Returns the number of connections that have not finished logging in.
    #[must_use]
    pub fn logging_in(&self) -> usize {
        let most = self.sessions_max.min(Semaphore::MAX_PERMITS);
        let opening = OPENINGS_MAX.saturating_sub(self.openings.available_permits());
        let in_rooms = most.saturating_sub(self.rooms.available_permits());
        opening + in_rooms.saturating_sub(self.sessions.count())
    }

    /// Takes one of the `sessions_max` permits.
    fn room(&self) -> Result<OwnedSemaphorePermit, ClientRefusal> {
        Arc::clone(&self.rooms).try_acquire_owned().map_err(|_| {
            self.shared.metrics.limited(LimitKind::Sessions);
            ClientRefusal::new(
                SqlState("53300"),
                format!("this edge has reached its limit of {} sessions", self.sessions_max),
                "close unused sessions, or connect to another edge",
            )
        })
    }

    async fn admit(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        origin: &ClientOrigin,
        login: &mut LoginTrace,
    ) -> Result<AdmittedClient, ClientRefusal> {
        if matches!(stream, ClientStream::Plain(_)) && !self.transport.plaintext {
            return Err(tls_only());
        }
        self.drain.admit()?;
        // Take the permit before authentication, so that concurrent logins count towards the limit.
        let room = self.room()?;
        let newest = || self.databases.config();
        let from = (origin.address.ip(), &origin.bound_to);
        let proven = self.authenticator.authenticate(stream, startup, &newest, from).await?;
        login.step(LoginTraceStep::Authentication);
        let principal = proven.principal().clone();
        let delegation = self.recorded_delegation(&proven, origin.channel)?;
        let (seat, served) = self.seat(&delegation::limited_as(&proven), startup).await?;
        let (room, asked) = ((room, served.watch().client()), ClientParameters::read(startup)?);
        let application = asked.application_name();
        let facts = (&principal, proven.authentication(), proven.delegation());
        let client = connecting_client(facts, (origin.address, origin.channel), &application);
        let now = (self.shared.clock)();
        let current: Arc<dyn DatabaseStateSource> =
            Arc::clone(&served) as Arc<dyn DatabaseStateSource>;
        let mut gate = PolicyGate::connect(current, client, SessionNames::default(), now).map_err(
            |denial| ClientRefusal::new(sqlstate::REFUSED, denial.reason, denial.next_step),
        )?;
        let session = origin.session.clone();
        let deployment = self.begin_deployment(&proven, &served).await?;
        let is_pooled = deployment.is_none() && served.pool().is_some();
        // A pooled connection belongs to no single session, so it carries no session id.
        let own = (!is_pooled).then_some(&session);
        let label = served.database().label.of(&principal, own);
        let own_path = asked.names_path();
        let mut parameters = asked.upstream(&principal, own, label.as_ref(), gate.is_read_only());
        parameters.extend(backend::parameters(&gate, &self.mask_key));
        let main_login = (gate.login() == LoginKind::Writer)
            .then(|| MainLoginLink::new(backend::main_login_parameters(&parameters)));
        gate.set_own_sessions(self.sessions.of(principal.clone()));
        gate.set_label(label);
        let (link, greeting) = tokio::select! {
            biased;
            linked = backend::link(&served, (&principal, is_pooled), parameters) => linked?,
            () = stream.closed() => return Err(went_away()),
        };
        if let (Some(deployment), UpstreamLink::Own { cancel_key, .. }) = (deployment, &link) {
            deployment.add_backend(cancel_key.process_id);
            gate.collect_columns(Arc::clone(&deployment.used));
        }
        login.step(LoginTraceStep::Connection);
        let database_role = greeting.names.role.clone();
        backend::acts_as(&gate, &database_role, &served)?;
        gate.begin(&greeting.names, own_path);
        let profile = SessionProfile {
            session,
            on_behalf_of: gate.actor().chain_ids().cloned().collect(),
            principal,
            client_address: origin.address.to_string(),
            application_name: application,
            database: served.database().name.clone(),
            environment: served.database().environment.clone(),
            database_role,
            delegation,
        };
        let proven = Arc::new(proven);
        Ok(AdmittedClient { gate, served, link, main_login, greeting, profile, room, proven, seat })
    }

    /// Finds the session's database, and counts the session against the principal's limits.
    async fn seat(
        &self,
        principal: &PrincipalId,
        startup: &StartupMessage,
    ) -> Result<(SessionSlot, Arc<DatabaseHandle>), ClientRefusal> {
        let limited = |(limit, refused)| {
            self.shared.metrics.limited(limit);
            refused
        };
        let mut seat = self.limits.enter(principal).map_err(limited)?;
        let wanted = startup.get("database").or(startup.get("user")).unwrap_or_default();
        let served = self.ready_database(wanted).await?;
        let available =
            served.pool().map_or(served.watch().connections_max(), |_| self.sessions_max);
        self.limits
            .open(&mut seat, principal, &served.database().name, available)
            .map_err(limited)?;
        Ok((seat, served))
    }

    /// Returns a database once its catalog is loaded.
    pub(crate) async fn ready_database(
        &self,
        name: &str,
    ) -> Result<Arc<DatabaseHandle>, ClientRefusal> {
        let served = self.find(name)?;
        if served.wait_ready().await { Ok(served) } else { Err(backend::not_ready(&served)) }
    }

    fn find(&self, wanted: &str) -> Result<Arc<DatabaseHandle>, ClientRefusal> {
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
}

/// Returns the controls on a user's session, for its audit record. A deployment is a program's session.
fn recorded_controls(
    terms: &writ_model::limits::SessionTerms,
    proven: &VerifiedIdentity,
) -> Option<SessionControls> {
    let [idle_timeout_seconds, max_session_seconds] =
        [terms.idle_timeout, terms.max_session].map(|it| it.map_or(0, |it| it.0.div_ceil(1_000)));
    // The pack lists them with commas.
    let methods =
        proven.authentication().into_iter().flat_map(|it| &it.amr).filter(|it| !it.contains(','));
    (proven.principal().kind() == writ_model::PrincipalKind::User && proven.delegation().is_none())
        .then(|| SessionControls {
            idle_timeout_seconds,
            max_session_seconds,
            notice_sent: !terms.notices.is_empty(),
            login_methods: methods.cloned().collect(),
        })
}

fn tls_only() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "this edge requires TLS",
        "connect with sslmode=require or, better, sslmode=verify-full and the CA file",
    )
}

fn went_away() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::CONNECTION_FAILURE,
        "the client disconnected while waiting for a database connection",
        "connect again",
    )
}

fn ended_meanwhile() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "the client's credentials were revoked during login",
        "run `writ login` to get a new token, then connect again",
    )
}

pub(crate) fn no_configuration() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::UNAVAILABLE,
        "this edge has no configuration yet: it has not reached its control plane",
        "try again in a moment; an operator can check the edge with `writ edges list`",
    )
}
