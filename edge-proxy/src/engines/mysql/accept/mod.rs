//! Accepts the clients of one MySQL database. The server speaks first in this protocol, so each database has its own port.

mod handshake;
mod session_start;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::net::TcpStream;
use writ_edge_mysql::MysqlStateSource;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{Greeting, LoginRequest};
use writ_edge_mysql::wire::reply::ok_packet;
use writ_enforcement::DiagnosticMessage;
use writ_model::{DatabaseName, SessionChannel, sqlstate};

use self::handshake::{ClientPackets, new_greeting, read_login_request, read_password};
use self::session_start::{OpenedSession, SessionStart};
use super::ENGINE;
use super::database::served::MysqlDatabase;
use super::session::MysqlTask;
use super::session::connection_ids::ConnectionIds;
use super::upstream::packets::PacketStream;
use crate::accept::ClientAcceptor;
use crate::accept::authenticator::{
    LoginAttempt, authentication_timeout_refusal, disconnected_refusal,
};
use crate::accept::closing::close_after_last_message;
use crate::accept::proxy_protocol::read_client_address;
use crate::database::registry::served::downcast_database;
use crate::identity::verified::VerifiedIdentity;
use crate::login::RecordedSession;
use crate::login::delegation::ClientOrigin;
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::stream::ClientStream;
use crate::telemetry::{LoginTrace, LoginTraceStep};

/// The length to which the password prompt of the `mysql` program cuts its input, in bytes.
const PROMPT_BYTES_MAX: usize = 79;

/// Handles the new connections of one port.
pub(crate) struct MysqlAcceptor {
    shared: Arc<ClientAcceptor>,
    database: DatabaseName,
    ids: Arc<ConnectionIds>,
}

/// A client that has answered the greeting.
struct GreetedClient {
    packets: ClientPackets,
    greeting: Greeting,
    request: LoginRequest,
    origin: ClientOrigin,
}

impl MysqlAcceptor {
    pub(crate) fn new(shared: Arc<ClientAcceptor>, database: DatabaseName) -> Self {
        Self { shared, database, ids: Arc::default() }
    }

    /// Serves one connection until it closes.
    pub(crate) async fn serve_connection(self: Arc<Self>, tcp: TcpStream, peer: SocketAddr) {
        // Boxed, so that the login's memory is freed before the session starts.
        if let Some((task, recorded)) = Box::pin(self.log_in(tcp, peer)).await {
            let summary = recorded.run_task(task).await;
            self.shared.login.close_session(recorded, summary);
        }
    }

    /// Greets and authenticates a client, and opens its session. Returns `None` if the client is
    /// refused or does not complete the handshake.
    async fn log_in(
        &self,
        tcp: TcpStream,
        peer: SocketAddr,
    ) -> Option<(Box<MysqlTask>, RecordedSession)> {
        let login = &self.shared.login;
        let mut trace = LoginTrace::begin(login.services.journal.telemetry(), peer, ENGINE);

        // The number of concurrent handshakes is limited. A client beyond the limit is dropped.
        let permit = login.handshake_permits.try_acquire().ok()?;
        let greeted =
            tokio::time::timeout(login.limits.login_timeout(), self.greet(tcp, peer)).await;
        drop(permit);

        // A timeout is treated like any other I/O error in the handshake.
        let mut client = match greeted.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(Some(client)) => client,
            // The client has been refused already.
            Ok(None) => return None,
            Err(error) => {
                login.services.metrics.connections_refused.add(1);
                tracing::debug!(%peer, %error, "not a MySQL client");
                return None;
            }
        };
        trace.finish_step(LoginTraceStep::Tls);

        // Authenticate the client, and connect it to the server.
        match self.admit(&mut client, &mut trace).await {
            Ok(opened) => {
                let task = (opened.build_task)(client.packets.stream);
                Some((task, opened.recorded))
            }
            Err(refusal) => {
                trace.finish_refused_login(refusal.code, client.origin.is_tls);
                let address = client.origin.address;
                self.refuse(client.packets, address, client.request.user, refusal).await;
                None
            }
        }
    }

    /// Sends the server's greeting, and reads the client's login request. Returns `None` if the
    /// client was refused.
    async fn greet(
        &self,
        mut tcp: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<Option<GreetedClient>> {
        let login = &self.shared.login;
        let proxies = &self.shared.transport.proxies;

        // A trusted proxy first sends the client's real address. Other clients send nothing before
        // the greeting. `?` returns an I/O error, and the inner error is a refusal for the client.
        let address = if proxies.contains(peer.ip().to_canonical()) {
            read_client_address(proxies, &mut tcp, peer).await?
        } else {
            Ok(peer)
        };

        // The edge's greeting is built from that of the real server, which may be unavailable.
        let server = self.server_greeting().await;
        let (address, server) = match (address, server) {
            (Ok(address), Ok(server)) => (address, server),
            (Err(refusal), _) | (_, Err(refusal)) => {
                // The error takes the place of the greeting, as the connection's first packet.
                let first_sequence = 0;
                let packets = PacketStream::new(ClientStream::Plain(tcp), first_sequence);
                self.refuse(packets, peer, String::new(), refusal).await;
                return Ok(None);
            }
        };

        // Send the greeting, and read the client's answer. The client may switch to TLS first.
        let greeting = new_greeting(&server, &login.random);
        let tls = self.shared.tls.current();
        let asks_for_certificate = false;
        let acceptor = tls.acceptor(asks_for_certificate);
        let (packets, request) = read_login_request(tcp, &greeting, acceptor).await?;
        let Some(request) = request else {
            let refusal = ClientRefusal::new(
                sqlstate::PROTOCOL_VIOLATION,
                "the login request is malformed",
                "use a client of MySQL 8 or MariaDB 10, or a later one",
            );
            self.refuse(packets, address, String::new(), refusal).await;
            return Ok(None);
        };

        let origin = ClientOrigin {
            address,
            is_tls: packets.stream.is_tls(),
            channel: SessionChannel::Native,
            session: (login.new_session_id)(),
            script: None,
        };
        Ok(Some(GreetedClient { packets, greeting, request, origin }))
    }

    /// Returns the server's latest greeting. An idle database is not woken for it, because the peer may be a health check.
    async fn server_greeting(&self) -> Result<Arc<Greeting>, ClientRefusal> {
        let login = &self.shared.login;
        let name = self.database.as_str();
        let known = login.databases.get(&self.database);
        let known = known.and_then(|it| downcast_database::<MysqlDatabase>(&it).ok());

        let state = match known.and_then(|it| it.latest_state()) {
            Some(state) => Some(state),
            None => {
                let ready = login.wait_for_ready_database(name, ENGINE).await?;
                let ready = downcast_database::<MysqlDatabase>(&ready)?;
                ready.latest_state()
            }
        };
        state.map(|it| Arc::clone(&it.greeting)).ok_or_else(|| unreachable_refusal(name))
    }

    async fn refuse(
        &self,
        mut packets: ClientPackets,
        address: SocketAddr,
        user: String,
        refusal: ClientRefusal,
    ) {
        let error = ErrorPacket::from(&DiagnosticMessage::fatal(
            refusal.code,
            &refusal.reason,
            &refusal.hint,
        ));
        let payload =
            if packets.sequence == 0 { error.encode_as_greeting() } else { error.encode() };
        self.shared.login.record_refusal(address, [user, self.database.to_string()], refusal);
        let send = async {
            packets.write(&payload).await?;
            close_after_last_message(&mut packets.stream).await
        };
        let _ = tokio::time::timeout(self.shared.login.limits.login_timeout(), send).await;
    }

    /// Reads the client's password, which is a token or a service's own password, and verifies it.
    async fn authenticate(
        &self,
        client: &mut GreetedClient,
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let GreetedClient { packets, greeting, request, origin } = client;
        let password =
            read_password(packets, request, greeting).await.map_err(disconnected_refusal)?;
        let Some(password) = password else {
            let hint = "connect with `writ connect`, which gets a token itself, or put one from `writ token issue` into MYSQL_PWD";
            return Err(ClientRefusal::new(
                sqlstate::BAD_PASSWORD,
                "no token was supplied as the password",
                hint,
            ));
        };

        let current_config = &|| self.shared.login.databases.config();
        let attempt = LoginAttempt {
            authenticator: &self.shared.authenticator,
            user: &request.user,
            current_config,
            address: origin.address.ip(),
        };

        let verified = attempt.verify_clear_password(&password).await;
        match verified {
            // A password of exactly this length was probably cut by the `mysql` program's prompt.
            Err(refusal) if password.expose().len() == PROMPT_BYTES_MAX => {
                let hint = "the password prompt cuts a token after 79 characters; put it into MYSQL_PWD, or use `writ connect`";
                Err(ClientRefusal::new(refusal.code, refusal.reason, hint))
            }
            other => other,
        }
    }

    /// Authenticates a greeted client, opens its session, and tells it that the login has
    /// succeeded.
    async fn admit(
        &self,
        client: &mut GreetedClient,
        trace: &mut LoginTrace,
    ) -> Result<OpenedSession, ClientRefusal> {
        let login = &self.shared.login;
        if !client.origin.is_tls {
            let hint = "connect with --ssl-mode=VERIFY_IDENTITY (MariaDB: --ssl-verify-server-cert) and --ssl-ca, or use `writ connect`";
            return Err(ClientRefusal::new(
                sqlstate::AUTHENTICATION,
                "this edge requires TLS",
                hint,
            ));
        }

        let reserved = login.reserve_session_permit()?;
        let time_limit = login.limits.login_timeout();
        let authenticated = tokio::time::timeout(time_limit, self.authenticate(client)).await;
        let identity = authenticated.unwrap_or_else(|_| Err(authentication_timeout_refusal()))?;
        trace.finish_step(LoginTraceStep::Authentication);

        let GreetedClient { packets, greeting, request, origin } = client;
        let start = SessionStart {
            request,
            origin,
            greeting_id: Some(greeting.connection_id),
            setup: None,
        };
        let opened = self.open_session(reserved, identity, start, trace).await?;

        // If the client has gone, its session finds that out.
        let _ = packets.write(&ok_packet(opened.status)).await;
        Ok(opened)
    }
}
