//! Accepts a client: authenticates and authorizes it, connects it to its database, and runs its
//! session.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use writ_audit::SessionProfile;
use writ_decision::limited_roles::ROLES_APPLICATION_NAME;
use writ_edge_postgres::auth::scram;
use writ_edge_postgres::policy_gate::{DatabaseStateSource, PolicyGate};
use writ_edge_postgres::wire::startup::StartupMessage;
use writ_edge_postgres::{Session, SessionNames};
use writ_enforcement::{CancelRequest, DiagnosticMessage};
use writ_model::approval::script::SCRIPT_APPLICATION_NAME;
use writ_model::config::LoginKind;
use writ_model::limits::SessionTerms;
use writ_model::{SessionChannel, sqlstate};

use self::authentication::{accepts_certificates, authenticate, channel_binding};
use self::handshake::{HandshakeOutcome, close_with_error, run_handshake};
use self::startup_parameters::ClientParameters;
use super::ENGINE;
use super::database::served::PostgresDatabase;
use super::session::greeting::{self, client_encoding};
use super::session::main_login::MainLoginLink;
use super::session::{PostgresTask, PostgresTaskParts, UpstreamLink};
use super::upstream::pool::ServerGreeting;
use crate::accept::ClientAcceptor;
use crate::accept::closing::close_gracefully;
use crate::accept::proxy_protocol::read_client_address;
use crate::control_plane::approvals::deployments::FollowedDeployment;
use crate::database::registry::served::downcast_database;
use crate::identity::verified::VerifiedIdentity;
use crate::limits::LimitKind;
use crate::login::delegation::ClientOrigin;
use crate::login::{AdmittedLogin, RecordedSession, RegisteredSession, SessionOpening};
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::stream::ClientStream;
use crate::takeover::cancel_router::CancelRequestOutcome;
use crate::telemetry::{LoginTrace, LoginTraceStep};

mod authentication;
mod backend;
pub mod handshake;
pub(crate) mod mask_settings;
pub(super) mod script_client;
mod startup_parameters;
#[cfg(test)]
mod testing;

/// The most times that a login chooses its role, if each choice has to be set up first.
const ROLE_ATTEMPTS_MAX: usize = 3;

/// Handles new connections to the main port, from the TLS handshake to the end of the session.
pub(super) struct PostgresAcceptor {
    pub(super) shared: Arc<ClientAcceptor>,
}

/// A session's origin, and the channel binding data of its connection.
pub(super) type BoundOrigin = (ClientOrigin, scram::ChannelBindingData);

/// A client that has come with a script or a request about roles, and is not authenticated yet.
struct ScriptHandshake {
    stream: ClientStream,
    startup: StartupMessage,
    address: SocketAddr,
}

/// A connection whose handshake has ended.
struct CompletedHandshake {
    outcome: HandshakeOutcome,
    /// The client's real address, or the refusal for its PROXY protocol header.
    client_address: Result<SocketAddr, Box<ClientRefusal>>,
    channel_binding: scram::ChannelBindingData,
}

/// A client whose identity is verified, and the database that it has asked for.
struct AuthenticatedClient<'a> {
    identity: &'a VerifiedIdentity,
    origin: &'a ClientOrigin,
    database: &'a Arc<PostgresDatabase>,
}

impl AuthenticatedClient<'_> {
    /// Connects to the database, but stops waiting if the client closes `stream`.
    async fn connect_unless_gone(
        &self,
        stream: &ClientStream,
        is_pooled: bool,
        parameters: Vec<(String, String)>,
    ) -> Result<(UpstreamLink, ServerGreeting), ClientRefusal> {
        let principal = self.identity.principal();
        tokio::select! {
            biased;
            linked = backend::open_upstream_link(self.database, principal, is_pooled, parameters) => linked,
            () = stream.wait_closed() => Err(client_gone_refusal()),
        }
    }
}

/// A client that is authenticated and allowed to use its database.
struct AdmittedClient {
    gate: PolicyGate,
    database: Arc<PostgresDatabase>,
    link: UpstreamLink,
    main_login: Option<Box<MainLoginLink>>,
    greeting: ServerGreeting,
    profile: SessionProfile,
    terms: SessionTerms,
    /// Dropped last, so that the connection closes before its place is free.
    admitted: AdmittedLogin,
}

impl PostgresAcceptor {
    /// Serves one connection to the PostgreSQL port: a session, a cancel request, or neither.
    ///
    /// Returns `None` when the connection is finished. A client that has come with a script
    /// or a request about roles is returned instead, still unauthenticated, for the caller to
    /// serve.
    async fn serve_connection(
        self,
        tcp: TcpStream,
        peer: SocketAddr,
    ) -> Option<Box<ScriptHandshake>> {
        let telemetry = self.shared.login.services.journal.telemetry();
        let mut trace = LoginTrace::begin(telemetry, peer, ENGINE);

        let CompletedHandshake { outcome, client_address, channel_binding } = self
            .complete_handshake(tcp, peer)
            .await
            .inspect_err(|error| self.note_non_postgres_client(peer, &error.to_string()))
            .ok()?;

        match outcome {
            HandshakeOutcome::Session(mut stream, startup) => {
                // `client_address` is an error if the PROXY protocol header, in which a load
                // balancer gives the client's address, was unacceptable. The client can read that
                // error only now, after the handshake.
                let address = match client_address {
                    Ok(address) => address,
                    Err(refusal) => {
                        Box::pin(self.refuse_client(&mut stream, &startup, peer, *refusal)).await;
                        return None;
                    }
                };
                let application = startup.get("application_name").unwrap_or_default();
                if [SCRIPT_APPLICATION_NAME, ROLES_APPLICATION_NAME].contains(&application) {
                    return Some(Box::new(ScriptHandshake { stream, startup, address }));
                }

                trace.finish_step(LoginTraceStep::Tls);
                let origin = ClientOrigin {
                    address,
                    is_tls: stream.is_tls(),
                    channel: SessionChannel::Native,
                    session: (self.shared.login.new_session_id)(),
                    script: None,
                };
                self.run_session(stream, startup, Box::new((origin, channel_binding)), trace).await;
            }
            HandshakeOutcome::Cancel(stream, request) => {
                self.handle_cancel(&request, client_address.unwrap_or(peer)).await;
                close_gracefully(stream).await;
            }
            HandshakeOutcome::Nothing(reason) => self.note_non_postgres_client(peer, &reason),
        }
        None
    }

    /// Reads any PROXY protocol header, and then runs the handshake up to the client's
    /// StartupMessage or cancel request. Both must finish within the login timeout.
    async fn complete_handshake(
        &self,
        mut tcp: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<CompletedHandshake> {
        // Only a limited number of connections may be in the handshake at the same time.
        let login = &self.shared.login;
        let Ok(permit) = Arc::clone(&login.handshake_permits).try_acquire_owned() else {
            return Err(io::Error::other("too many connections have not sent a startup message"));
        };

        let (acceptor, channel_binding) = self.tls_acceptor();
        let proxies = &self.shared.transport.proxies;
        let handshake = Box::pin(async move {
            // An I/O error ends the handshake. An unacceptable header does not: its refusal is kept
            // in `client_address`, and is sent once the client can read it.
            let client_address =
                read_client_address(proxies, &mut tcp, peer).await?.map_err(Box::new);
            run_handshake(tcp, &acceptor).await.map(|outcome| (outcome, client_address))
        });
        let result = tokio::time::timeout(login.limits.login_timeout(), handshake).await;
        drop(permit);

        let timed_out = || io::Error::other("timed out waiting for the startup message");
        let (outcome, client_address) = result.unwrap_or_else(|_| Err(timed_out()))?;
        Ok(CompletedHandshake { outcome, client_address, channel_binding })
    }

    /// Returns the TLS acceptor for the next client, and the matching SCRAM channel binding data.
    fn tls_acceptor(&self) -> (TlsAcceptor, scram::ChannelBindingData) {
        let tls = self.shared.tls.current();
        let asks = accepts_certificates(self.shared.login.databases.config().as_deref());
        (tls.acceptor(asks).clone(), channel_binding(&tls))
    }

    /// Handles a cancel request. As in PostgreSQL, the connection stays open until the request has
    /// been delivered. A client that waits for the close knows that its next statement will not be
    /// cancelled.
    async fn handle_cancel(&self, request: &CancelRequest, address: SocketAddr) {
        let now = (self.shared.login.services.clock)();
        let heard = self.shared.login.limits.accepts_cancel_from(address.ip(), now);
        let outcome = if heard {
            self.shared.cancels.cancel(request).await
        } else {
            CancelRequestOutcome::TooMany
        };
        match outcome {
            CancelRequestOutcome::Reached => {}
            CancelRequestOutcome::InVain => {
                self.shared.login.limits.record_invalid_cancel(address.ip(), now)
            }
            CancelRequestOutcome::TooMany => {
                self.shared.login.services.metrics.count_limit_refusal(LimitKind::Cancels)
            }
        }
    }

    fn note_non_postgres_client(&self, address: SocketAddr, reason: &str) {
        self.shared.login.services.metrics.connections_refused.add(1);
        tracing::debug!(%address, reason, "not a PostgreSQL client");
    }

    /// Logs a client in, and runs its session.
    pub(super) async fn run_session(
        self,
        stream: ClientStream,
        startup: StartupMessage,
        origin: Box<BoundOrigin>,
        login: LoginTrace,
    ) {
        // Boxed, so that the login's memory is freed before the session starts. Sessions are idle
        // most of the time.
        let Some((task, recorded)) = Box::pin(self.log_in(stream, startup, origin, login)).await
        else {
            return;
        };
        let summary = recorded.run_task(task).await;
        self.shared.login.close_session(recorded, summary);
    }

    /// Logs a client in, and builds the task that runs its session. Returns `None` if the client
    /// was refused or has disconnected.
    ///
    /// The `RecordedSession` holds the session's registration and its place in the session limits,
    /// so it must live as long as the task.
    async fn log_in(
        &self,
        mut stream: ClientStream,
        startup: StartupMessage,
        bound_origin: Box<BoundOrigin>,
        mut trace: LoginTrace,
    ) -> Option<(Box<PostgresTask>, RecordedSession)> {
        // Authenticate the client, check policy, connect to the database, and register the session.
        // `gate` decides the session's statements, and `terms` has its timeouts and login notices.
        let (client, registered) =
            self.admit_or_refuse(&mut stream, &startup, &bound_origin, &mut trace).await?;
        let AdmittedClient { gate, database, admitted, link, main_login, greeting, profile, terms } =
            client;
        let (origin, _) = *bound_origin;

        // Tell the client that its login has succeeded.
        let success_messages = greeting::encode_login_success_messages(
            &greeting.parameters,
            registered.registration.process_id,
            &registered.cancel_key,
            &terms.notices,
        );
        stream.write_all(&success_messages).await.ok()?;
        stream.flush().await.ok()?;

        // Write the audit record, and create the supervisor, which enforces the timeouts.
        let opening = SessionOpening {
            profile: &profile,
            terms: &terms,
            epoch: gate.state().config.epoch,
            tls: origin.is_tls,
            channel: origin.channel,
        };
        let (recorded, supervisor) =
            self.shared.login.open_session(admitted, registered, opening, &mut trace);

        // Set up the protocol state from what the login has established.
        let mut session = Self::new_session(gate, profile, &link, &greeting);
        if let Some(id) = origin.script {
            session.start_script(id);
        }
        // Some startup parameters change how the server reads SQL, so the session must know them.
        if let Ok(parameters) = ClientParameters::read(&startup) {
            for (name, value) in parameters.settings_affecting_sql_meaning() {
                session.note_startup_setting(name, value);
            }
        }

        let parts = PostgresTaskParts { session, client: stream, link, main_login, database };
        Some((PostgresTask::new(parts, supervisor), recorded))
    }

    /// Creates the protocol state of a session that reaches its database through `link`.
    fn new_session(
        gate: PolicyGate,
        profile: SessionProfile,
        link: &UpstreamLink,
        greeting: &ServerGreeting,
    ) -> Session<PolicyGate> {
        let encoding = client_encoding(&greeting.parameters);
        let login_kind = gate.login_kind();
        let mut session = match link {
            UpstreamLink::Own { .. } => Session::new(gate, profile, encoding),
            UpstreamLink::Shared(_) => Session::pooled(gate, profile, encoding),
        };
        writ_edge_postgres::login_change::set_initial_login(&mut session, login_kind);
        session
    }

    /// Admits the client and registers its session, or tells the client why not.
    async fn admit_or_refuse(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        origin: &BoundOrigin,
        login: &mut LoginTrace,
    ) -> Option<(AdmittedClient, RegisteredSession)> {
        let admitted = self.admit_client(stream, startup, origin, login).await;
        let registered = admitted.and_then(|client| {
            let key_bytes = startup.cancel_key_bytes();
            let entered =
                self.shared.login.register_session(&client.admitted, &client.profile, key_bytes)?;
            Ok((client, entered))
        });

        match registered {
            Ok(registered) => Some(registered),
            Err(refused) => {
                login.finish_refused_login(refused.code, origin.0.is_tls);
                self.refuse_client(stream, startup, origin.0.address, refused).await;
                None
            }
        }
    }

    async fn refuse_client(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        address: SocketAddr,
        refused: ClientRefusal,
    ) {
        let message = DiagnosticMessage::fatal(refused.code, &refused.reason, &refused.hint);
        let _ = tokio::time::timeout(
            self.shared.login.limits.login_timeout(),
            close_with_error(stream, &message),
        )
        .await;
        let names = ["user", "database"].map(|it| startup.get(it).unwrap_or_default().to_owned());
        self.shared.login.record_refusal(address, names, refused);
    }

    /// Authenticates the client, and gives it a place among the sessions of its database.
    async fn authenticate_and_admit(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        (origin, bound_to): &BoundOrigin,
        login: &mut LoginTrace,
    ) -> Result<AdmittedLogin, ClientRefusal> {
        let shared = &*self.shared;
        if matches!(stream, ClientStream::Plain(_)) && !shared.transport.plaintext {
            return Err(tls_required_refusal());
        }

        let reserved = shared.login.reserve_session_permit()?;
        let newest = || shared.login.databases.config();
        let ip = origin.address.ip();
        let proven =
            authenticate(&shared.authenticator, stream, startup, &newest, ip, bound_to).await?;
        login.finish_step(LoginTraceStep::Authentication);

        let database = startup.get("database").or(startup.get("user")).unwrap_or_default();
        shared.login.admit(reserved, proven, database, ENGINE, origin.channel).await
    }

    /// Authenticates a client, checks that policy lets it connect, and links it to its database.
    ///
    /// The result has all that its session needs, including the `gate` that decides its statements
    /// and the `terms`, which are its timeouts and login notices.
    async fn admit_client(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        bound_origin: &BoundOrigin,
        trace: &mut LoginTrace,
    ) -> Result<AdmittedClient, ClientRefusal> {
        let admitted = self.authenticate_and_admit(stream, startup, bound_origin, trace).await?;
        let (origin, _) = bound_origin;
        let database = downcast_database::<PostgresDatabase>(&admitted.database)?;
        let client =
            AuthenticatedClient { identity: &admitted.identity, origin, database: &database };

        // Ask the policy whether the client may connect with the parameters that it has requested.
        let requested = ClientParameters::read(startup)?;
        let application = requested.application_name();
        let sets_search_path = requested.sets_search_path();
        let mut gate = self.authorize_with_ready_role(&client, &requested).await?;

        // A deployment is a temporary grant of access whose changes are reported afterwards. For
        // its sessions, this waits until the database's earlier state has been read.
        let deployment =
            self.shared.login.begin_deployment(client.identity, &admitted.database).await?;
        let terms = gate.session_limits_and_notices();

        // Connect to the database. Deployments and scripts always get a connection of their own.
        let is_pooled =
            deployment.is_none() && origin.script.is_none() && database.pool().is_some();
        let parameters =
            self.prepare_upstream_login(&client, &mut gate, requested, &terms, is_pooled);
        // A session with the limited writer role may later have to switch to the main login.
        let main_login = Self::main_login_link_for_writer(&gate, &parameters);
        let (link, greeting) = client.connect_unless_gone(stream, is_pooled, parameters).await?;
        if let Some(deployment) = deployment {
            Self::track_deployment_session(&deployment, &link, &mut gate);
        }
        trace.finish_step(LoginTraceStep::Connection);

        // A pooler or proxy could have changed the requested role, so check the one that the server
        // reports.
        let database_role = greeting.names.role.clone();
        backend::verify_server_reported_role(&gate, &database_role, &database)?;
        gate.set_initial_name_resolution(&greeting.names, sets_search_path);

        let profile = admitted.session_profile(origin, gate.actor(), application, database_role);
        Ok(AdmittedClient { gate, database, link, main_login, greeting, profile, terms, admitted })
    }

    /// Like [`Self::authorize_client`], but also waits until the session's limited role can be used.
    async fn authorize_with_ready_role(
        &self,
        client: &AuthenticatedClient<'_>,
        requested: &ClientParameters,
    ) -> Result<PolicyGate, ClientRefusal> {
        // A gate must know its role's privileges, so it is created again after the wait. Policy may have changed by then.
        for _ in 0..ROLE_ATTEMPTS_MAX {
            let gate = self.authorize_client(client, requested)?;
            let Some(role) = gate.limited_role() else { return Ok(gate) };
            if client.database.is_role_ready_in(gate.state(), role) {
                return Ok(gate);
            }

            let role = Arc::clone(role);
            drop(gate);
            Box::pin(client.database.prepare_role(&role)).await?;
        }
        Err(unreachable_refusal(client.database.database().name.as_str()))
    }

    /// Asks the policy whether the client may connect with the `requested` parameters. Returns the
    /// gate that decides its statements.
    fn authorize_client(
        &self,
        client: &AuthenticatedClient<'_>,
        requested: &ClientParameters,
    ) -> Result<PolicyGate, ClientRefusal> {
        let login = &self.shared.login;
        let description =
            client.origin.describe_client(client.identity, &requested.application_name());
        let now = (login.services.clock)();
        let source = Arc::clone(client.database) as Arc<dyn DatabaseStateSource>;
        let connected = PolicyGate::connect(source, description, SessionNames::default(), now);
        let gate = connected.map_err(|denial| {
            ClientRefusal::new(sqlstate::REFUSED, denial.reason, denial.next_step)
        })?;

        requested.refuse_extension_settings(gate.catalog())?;
        Ok(gate)
    }

    /// Returns the startup parameters for the session's database connection: those that the client
    /// `requested`, restricted by policy, and those that the edge adds for its principal.
    ///
    /// Also stores two things in `gate`, which decides the session's statements: the label that
    /// identifies the connection in `application_name`, and a test for the principal's own
    /// sessions.
    fn prepare_upstream_login(
        &self,
        client: &AuthenticatedClient<'_>,
        gate: &mut PolicyGate,
        mut requested: ClientParameters,
        terms: &SessionTerms,
        is_pooled: bool,
    ) -> Vec<(String, String)> {
        // A pooled connection belongs to no single session, so it carries no session id.
        let principal = client.identity.principal();
        let session_id = if is_pooled { None } else { Some(&client.origin.session) };
        let label = client.database.database().label.label_for(principal, session_id);

        // Policy can cap the client's lock timeout, and can make the session read-only.
        if let Some(max) = terms.lock_timeout {
            requested.cap_lock_timeout(max);
        }
        let is_read_only = gate.is_read_only();
        let mut parameters =
            requested.into_upstream_parameters(principal, session_id, label.as_ref(), is_read_only);
        parameters.extend(backend::principal_startup_parameters(gate, &self.shared.mask_key));
        if terms.has_row_images {
            let delegation = client.identity.delegation();
            parameters.push(backend::row_images_parameter(principal, delegation, session_id));
        }

        // A principal may cancel or terminate its own sessions, so the gate must recognize them.
        let ownership_check = self.shared.login.sessions.session_ownership_check(principal.clone());
        gate.set_session_ownership_check(ownership_check);
        gate.set_application_name_label(label);
        parameters
    }

    /// Returns the link through which a session of the writer role reaches the main login.
    fn main_login_link_for_writer(
        gate: &PolicyGate,
        parameters: &[(String, String)],
    ) -> Option<Box<MainLoginLink>> {
        let is_writer = gate.login_kind() == LoginKind::Writer;
        is_writer.then(|| MainLoginLink::new(backend::main_login_parameters(parameters)))
    }

    /// Lets a deployment keep track of a session's connection, and of the columns that it uses.
    fn track_deployment_session(
        deployment: &FollowedDeployment,
        link: &UpstreamLink,
        gate: &mut PolicyGate,
    ) {
        if let UpstreamLink::Own { cancel_key, .. } = link {
            deployment.connections.add(cancel_key.process_id);
            gate.join_deployment(
                Arc::clone(&deployment.used_columns),
                deployment.baseline_columns(),
            );
        }
    }
}

fn tls_required_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::AUTHENTICATION,
        "this edge requires TLS",
        "connect with sslmode=require or, better, sslmode=verify-full and the CA file",
    )
}

fn client_gone_refusal() -> ClientRefusal {
    ClientRefusal::new(
        sqlstate::CONNECTION_FAILURE,
        "the client disconnected while waiting for a database connection",
        "connect again",
    )
}
