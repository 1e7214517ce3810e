//! The PostgreSQL-protocol port for auditors. It authenticates clients and relays messages between
//! them and their SQL sessions, which run elsewhere.

mod admission;
mod auditor;
pub mod launch;
pub mod listen;
mod login;
mod query_report;
pub mod recorder;
mod refused_logins;
mod relay;
pub mod runners;
pub(crate) mod session;
pub mod sql_host;
pub mod sql_process;
mod watcher;
mod wire;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use admission::{LoginSlot, SessionAdmission};
pub use admission::{PENDING_LOGINS_MAX, SESSIONS_MAX, SESSIONS_PER_PERSON_MAX};
use auditor::AuditorHeader;
use login::{AuthenticatedClient, LoginResult};
use recorder::LakeRecorder;
pub use relay::MESSAGE_BYTES_MAX;
pub use session::STATEMENT_TIME_MAX;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use watcher::SessionWatcher;
use writ_lake_query::scope::ReadScope;
use writ_model::ids::PrincipalId;
use writ_model::time::Timestamp;
use writ_node::Clock;
use writ_node::token::VerifiedToken;

use crate::sql_host::{SessionConnector, SessionEndpoint};

/// The time limit from connecting to sending the password.
pub const LOGIN_TIME_MAX: Duration = Duration::from_secs(15);
/// The time limit for handling a cancel request.
const CANCEL_REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// How long connections stay open after shutdown begins, so that clients can be notified.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_millis(500);

/// The authenticated identity of an auditor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditorIdentity {
    /// The token that the auditor presented.
    pub token: VerifiedToken,
    /// The data that the auditor may read.
    pub scope: ReadScope,
}

impl AuditorIdentity {
    /// Returns the principal and everyone it acts for, ending with the responsible person. Logging
    /// out any of them ends the session.
    pub fn principal_chain(&self) -> impl Iterator<Item = &PrincipalId> {
        std::iter::once(self.token.principal()).chain(self.token.actor().chain_ids())
    }
}

/// The reason why a client may not read the lake.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuthError {
    /// The token is not valid.
    #[error("{0}")]
    BadToken(String),
    /// The token is valid; its holder may not read the lake.
    #[error("{0}")]
    NotAllowed(String),
}

/// Decides who may read the lake. The password is a token.
pub trait Authenticator: Send + Sync {
    /// Checks `password` for `user` at `now`.
    fn authenticate(
        &self,
        user: &str,
        password: &str,
        now: Timestamp,
    ) -> Result<AuditorIdentity, AuthError>;

    /// Checks that a logged-in user may still read at `now`.
    fn check_read_access(
        &self,
        identity: &AuditorIdentity,
        now: Timestamp,
    ) -> Result<(), AuthError>;
}

/// The server's dependencies, other than its listener.
#[derive(Clone)]
pub struct PgPorts {
    /// Connects to the SQL sessions.
    pub connector: Arc<SessionConnector>,
    /// Authenticates clients.
    pub authenticator: Arc<dyn Authenticator>,
    /// Records queries and refused logins.
    pub recorder: Arc<LakeRecorder>,
    /// The source of the current time.
    pub clock: Clock,
    /// The TLS configuration. A new certificate applies from the next connection on.
    pub tls: watch::Receiver<Arc<rustls::ServerConfig>>,
    /// Announces principals whose sessions must end now.
    pub revocations: broadcast::Sender<PrincipalId>,
    /// Cancelled when the lake stops.
    pub stop: CancellationToken,
    /// Open connections and usage counters.
    pub usage: Arc<PortUsage>,
}

/// Usage of the port, for metrics.
#[derive(Debug, Default)]
pub struct PortUsage {
    admission: Arc<SessionAdmission>,
    queries: AtomicU64,
    refused: AtomicU64,
}

impl PortUsage {
    /// Returns the number of open sessions.
    pub fn session_count(&self) -> u64 {
        self.admission.session_count() as u64
    }

    /// Returns the number of queries recorded since startup.
    pub fn query_count(&self) -> u64 {
        self.queries.load(Ordering::Relaxed)
    }

    /// Returns the number of connections that were refused with an error message.
    pub fn refused_connection_count(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

/// Serves auditors until the lake stops, and then notifies them of the shutdown.
pub async fn serve(listener: TcpListener, ports: PgPorts) {
    let sum_up = async {
        while tokio::time::timeout(refused_logins::RATE_LIMIT_PERIOD, ports.stop.cancelled())
            .await
            .is_err()
        {
            ports.stop.run_until_cancelled(ports.recorder.flush_refusal_summary()).await;
        }
    };
    tokio::join!(accept_connections(listener, &ports), sum_up);
    // Records that are queued by then are committed when the lake closes.
    let _slow_disk =
        tokio::time::timeout(SHUTDOWN_WAIT_MAX, ports.recorder.flush_refusal_summary()).await;
}

/// Serves each connection in its own task. Returns when the lake has stopped and all tasks have
/// ended.
async fn accept_connections(listener: TcpListener, ports: &PgPorts) {
    let tasks = TaskTracker::new();
    loop {
        let (socket, peer) = tokio::select! {
            () = ports.stop.cancelled() => break,
            accepted = listen::accept(&listener) => accepted,
        };

        let ports = ports.clone();
        let login_slot = ports.usage.admission.admit_login_evicting_oldest();
        tasks.spawn(async move {
            // At shutdown, the connection gets a short time to notify its client.
            let shutdown_deadline = async {
                ports.stop.cancelled().await;
                tokio::time::sleep(SHUTDOWN_WAIT_MAX).await;
            };
            let result = tokio::select! {
                result = handle_connection(socket, peer, &ports, login_slot) => result,
                () = shutdown_deadline => Ok(()),
            };
            if let Err(error) = result {
                tracing::info!(%peer, %error, "connection ended");
            }
        });
    }

    tasks.close();
    tasks.wait().await;
}

/// Handles one connection, which turns out to be a cancel request, a refused login or a session.
///
/// The number of unauthenticated connections is limited. `login_slot` is this connection's place
/// among them, and is released once its login has ended. If newer connections need the place, this
/// one is evicted.
async fn handle_connection(
    socket: TcpStream,
    peer: SocketAddr,
    ports: &PgPorts,
    login_slot: LoginSlot,
) -> io::Result<()> {
    // The login fails if it takes too long, or if newer connections take its slot.
    let handshake = login::run_login_handshake(socket, peer, ports);
    let login_result = tokio::select! {
        result = tokio::time::timeout(LOGIN_TIME_MAX, handshake) => result??,
        () = login_slot.evicted.cancelled() => {
            return Err(io::Error::other("evicted before login by newer connections"));
        }
    };

    match login_result {
        LoginResult::Cancel(packet, client) => {
            // A cancel request never authenticates, so it keeps its slot and can still be evicted.
            // `client` is present only if the request came over TLS.
            let forwarding = forward_cancel_request(&packet, ports);
            let forwarded = login_slot.evicted.run_until_cancelled(forwarding).await;
            if let Some(mut client) = client {
                // libpq reports a failure if the connection closes without a TLS shutdown.
                client.shutdown().await?;
            }
            // There is no result if the connection was evicted in the meantime.
            forwarded.unwrap_or(Ok(()))
        }
        LoginResult::Refused(refused) => {
            drop(login_slot);
            ports.recorder.record_or_count_refused_login(refused).await;
            Ok(())
        }
        LoginResult::Session(logged_in) => {
            drop(login_slot);
            run_session(*logged_in, peer, ports).await
        }
    }
}

/// Forwards a cancel request to every process that hosts sessions, and waits until each has handled
/// it.
async fn forward_cancel_request(packet: &[u8], ports: &PgPorts) -> io::Result<()> {
    let tell = async |way: &SessionEndpoint| {
        let mut session = way.connect().await?;
        AuditorHeader::anonymous().write(&mut session).await?;
        session.write_all(packet).await?;
        session.read_to_end(&mut Vec::new()).await
    };
    let mut requests = Vec::new();
    for way in ports.connector.active_endpoints() {
        requests.push(tell(way));
    }
    let results =
        tokio::time::timeout(CANCEL_REQUEST_TIME_MAX, futures::future::join_all(requests)).await?;
    results.into_iter().try_for_each(|result| result.map(drop))
}

/// Connects a logged-in client to a new SQL session, and relays their messages until one side ends.
async fn run_session(
    logged_in: AuthenticatedClient,
    peer: SocketAddr,
    ports: &PgPorts,
) -> io::Result<()> {
    let AuthenticatedClient { mut client, identity, startup, application } = logged_in;
    let principal = identity.token.principal();

    // A principal, such as an agent, may act on behalf of others. The session counts against the
    // limit of the responsible person, who is last in that chain.
    let responsible = identity.principal_chain().last().unwrap_or(principal);
    let admission = &ports.usage.admission;
    let _session_slot = match admission.admit_session(responsible, identity.scope.is_auditor()) {
        Ok(slot) => slot,
        Err(refusal) => {
            return Err(login::send_refusal_and_close(&mut client, &refusal, ports).await);
        }
    };

    tracing::info!(%principal, %peer, "auditor connected");

    // The watcher records each query, and ends the session if the client loses its access.
    let logouts = ports.revocations.subscribe().into();
    let watcher = SessionWatcher { ports, identity: &identity, peer, application, logouts };

    // The session checks no credentials itself. A header tells it who the client is.
    let mut session = ports.connector.connect(&identity.scope).await?;
    AuditorHeader::from_identity(&identity).write(&mut session).await?;

    // The relay stops reading from the client while the session is busy, so it could miss a
    // disconnect. We watch for that separately. `refusal` is the error with which the relay ended
    // the session, or `None` after an ordinary close.
    let disconnect = listen::DisconnectDetector::from_socket(client.get_ref().0)?;
    let refusal = tokio::select! {
        () = disconnect.wait_closed() => None,
        refusal = relay::relay(client, session, &startup, &watcher) => refusal?,
    };

    if let Some(refusal) = refusal {
        tracing::info!(%principal, %peer, reason = %refusal.text, "session ended");
    }
    Ok(())
}
