//! Accepts a client: authenticates and authorizes it, connects it to its database, and runs its
//! session.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use writ_audit::SessionProfile;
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
use crate::database::registry::served::downcast_database;
use crate::limits::LimitKind;
use crate::login::delegation::ClientOrigin;
use crate::login::{AdmittedLogin, RecordedSession, RegisteredSession, SessionOpening};
use crate::refusal::ClientRefusal;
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

/// Handles new connections to the main port, from the TLS handshake to the end of the session.
pub(super) struct PostgresAcceptor {
    pub(super) shared: Arc<ClientAcceptor>,
}

/// A session's origin, and the channel binding data of its connection.
pub(super) type BoundOrigin = (ClientOrigin, scram::ChannelBindingData);

/// A client that has asked for a script connection, and is not authenticated yet.
struct ScriptHandshake {
    stream: ClientStream,
    startup: StartupMessage,
    address: SocketAddr,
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
    login: AdmittedLogin,
}

impl PostgresAcceptor {
    /// Serves one connection until it closes. Returns the client instead if it wants to send a script.
    async fn serve_connection(
        self,
        mut tcp: TcpStream,
        address: SocketAddr,
    ) -> Option<Box<ScriptHandshake>> {
        let telemetry = self.shared.login.services.journal.telemetry();
        let mut login = LoginTrace::begin(telemetry, address, ENGINE);

        // Only a limited number of connections may be in the handshake at the same time.
        let Ok(handshake_permit) =
            Arc::clone(&self.shared.login.handshake_permits).try_acquire_owned()
        else {
            self.note_non_postgres_client(
                address,
                "too many connections have not sent a startup message",
            );
            return None;
        };

        // Read the PROXY protocol header and run the handshake, both within the login timeout.
        let (acceptor, channel_binding) = self.tls_acceptor();
        let proxies = &self.shared.transport.proxies;
        let handshake = Box::pin(async move {
            let client_address =
                read_client_address(proxies, &mut tcp, address).await?.map_err(Box::new);
            run_handshake(tcp, &acceptor).await.map(|outcome| (outcome, client_address))
        });
        let result =
            tokio::time::timeout(self.shared.login.limits.login_timeout(), handshake).await;
        drop(handshake_permit);

        let timed_out = || std::io::Error::other("timed out waiting for the startup message");
        let (outcome, client_address) = match result.unwrap_or_else(|_| Err(timed_out())) {
            Ok(opened) => opened,
            Err(error) => {
                self.note_non_postgres_client(address, &error.to_string());
                return None;
            }
        };

        match outcome {
            HandshakeOutcome::Session(mut stream, startup) => {
                // A refusal for the PROXY header is sent only now, when the client can read it.
                let address = match client_address {
                    Ok(client_address) => client_address,
                    Err(refusal) => {
                        Box::pin(self.refuse_client(&mut stream, &startup, address, *refusal))
                            .await;
                        return None;
                    }
                };
                if startup.get("application_name") == Some(SCRIPT_APPLICATION_NAME) {
                    return Some(Box::new(ScriptHandshake { stream, startup, address }));
                }

                login.finish_step(LoginTraceStep::Tls);
                let session = (self.shared.login.new_session_id)();
                let origin = ClientOrigin {
                    address,
                    is_tls: stream.is_tls(),
                    channel: SessionChannel::Native,
                    session,
                    script: None,
                };
                self.run_session(stream, startup, Box::new((origin, channel_binding)), login).await;
            }
            HandshakeOutcome::Cancel(stream, request) => {
                self.handle_cancel(&request, client_address.unwrap_or(address)).await;
                close_gracefully(stream).await;
            }
            HandshakeOutcome::Nothing(reason) => self.note_non_postgres_client(address, &reason),
        }
        None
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

    /// Logs the client in. Returns `None` if it was refused or has disconnected.
    async fn log_in(
        &self,
        mut stream: ClientStream,
        startup: StartupMessage,
        origin: Box<BoundOrigin>,
        mut login: LoginTrace,
    ) -> Option<(Box<PostgresTask>, RecordedSession)> {
        let (client, registered) =
            self.admit_or_refuse(&mut stream, &startup, &origin, &mut login).await?;
        let AdmittedClient {
            gate,
            database,
            login: admitted,
            link,
            main_login,
            greeting: server_greeting,
            profile,
            terms,
        } = client;

        // Tell the client that its login has succeeded.
        let greeting = greeting::encode_login_success_messages(
            &server_greeting.parameters,
            registered.registration.process_id,
            &registered.cancel_key,
            &terms.notices,
        );
        stream.write_all(&greeting).await.ok()?;
        stream.flush().await.ok()?;

        // Record the start of the session.
        let opening = SessionOpening {
            profile: &profile,
            terms: &terms,
            epoch: gate.state().config.epoch,
            tls: origin.0.is_tls,
            channel: origin.0.channel,
        };
        let (recorded, supervisor) =
            self.shared.login.open_session(admitted, registered, opening, &mut login);

        // Set up the protocol state from what the login has established.
        let encoding = client_encoding(&server_greeting.parameters);
        let login_kind = gate.login_kind();
        let mut session = match &link {
            UpstreamLink::Own { .. } => Session::new(gate, profile, encoding),
            UpstreamLink::Shared(_) => Session::pooled(gate, profile, encoding),
        };
        writ_edge_postgres::login_change::set_initial_login(&mut session, login_kind);

        if let Some(id) = origin.0.script {
            session.start_script(id);
        }
        if let Ok(parameters) = ClientParameters::read(&startup) {
            for (name, value) in parameters.settings_affecting_sql_meaning() {
                session.note_startup_setting(name, value);
            }
        }

        let parts = PostgresTaskParts { session, client: stream, link, main_login, database };
        Some((PostgresTask::new(parts, supervisor), recorded))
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
                self.shared.login.register_session(&client.login, &client.profile, key_bytes)?;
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

    /// Authenticates the client, checks that policy lets it connect, and links it to its database.
    async fn admit_client(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        bound_origin: &BoundOrigin,
        login: &mut LoginTrace,
    ) -> Result<AdmittedClient, ClientRefusal> {
        let admitted = self.authenticate_and_admit(stream, startup, bound_origin, login).await?;
        let origin = &bound_origin.0;
        let identity = &admitted.identity;
        let principal = identity.principal().clone();
        let served = downcast_database::<PostgresDatabase>(&admitted.database)?;

        // Check the client's startup parameters, and ask the policy whether it may connect.
        let mut requested = ClientParameters::read(startup)?;
        let application = requested.application_name();
        let client = origin.describe_client(identity, &application);
        let now = (self.shared.login.services.clock)();
        let source = Arc::clone(&served) as Arc<dyn DatabaseStateSource>;
        let connected = PolicyGate::connect(source, client, SessionNames::default(), now);
        let mut gate = connected.map_err(|denial| {
            ClientRefusal::new(sqlstate::REFUSED, denial.reason, denial.next_step)
        })?;
        requested.refuse_extension_settings(gate.catalog())?;

        // Deployments and scripts always get a connection of their own.
        let session = origin.session.clone();
        let deployment = self.shared.login.begin_deployment(identity, &admitted.database).await?;
        let is_pooled = deployment.is_none() && origin.script.is_none() && served.pool().is_some();
        // A pooled connection belongs to no single session, so it carries no session id.
        let session_id = if is_pooled { None } else { Some(&session) };
        let label = served.database().label.label_for(&principal, session_id);

        // Build the startup parameters for the database.
        let sets_search_path = requested.sets_search_path();
        let terms = gate.session_limits_and_notices();
        if let Some(max) = terms.lock_timeout {
            requested.cap_lock_timeout(max);
        }
        let mut parameters = requested.into_upstream_parameters(
            &principal,
            session_id,
            label.as_ref(),
            gate.is_read_only(),
        );
        parameters.extend(backend::principal_startup_parameters(&gate, &self.shared.mask_key));

        // A session of the writer role also gets a way to reach the main login.
        let is_writer = gate.login_kind() == LoginKind::Writer;
        let main_login =
            is_writer.then(|| MainLoginLink::new(backend::main_login_parameters(&parameters)));

        let ownership_check = self.shared.login.sessions.session_ownership_check(principal.clone());
        gate.set_session_ownership_check(ownership_check);
        gate.set_application_name_label(label);

        // Connect to the database, but stop waiting if the client disconnects.
        let (link, greeting) = tokio::select! {
            biased;
            linked = backend::open_upstream_link(&served, &principal, is_pooled, parameters) => linked?,
            () = stream.wait_closed() => return Err(client_gone_refusal()),
        };
        // A deployment keeps track of its connections and of the columns that they use.
        if let (Some(deployment), UpstreamLink::Own { cancel_key, .. }) = (deployment, &link) {
            deployment.connections.add(cancel_key.process_id);
            gate.track_used_columns(Arc::clone(&deployment.used_columns));
        }
        login.finish_step(LoginTraceStep::Connection);

        // An intermediary could have changed the role, so check the one that the server reports.
        let database_role = greeting.names.role.clone();
        backend::verify_server_reported_role(&gate, &database_role, &served)?;
        gate.set_initial_name_resolution(&greeting.names, sets_search_path);
        let profile = admitted.session_profile(origin, gate.actor(), application, database_role);
        Ok(AdmittedClient {
            gate,
            database: served,
            login: admitted,
            link,
            main_login,
            greeting,
            profile,
            terms,
        })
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
