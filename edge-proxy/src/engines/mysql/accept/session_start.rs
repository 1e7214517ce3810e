//! Opens the session of an authenticated client, which can also be inside the edge.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, oneshot};
use writ_audit::SessionProfile;
use writ_decision::limited_roles::LimitedRole;
use writ_edge_mysql::accounts::{AccountGrants, GRANTS_QUERY};
use writ_edge_mysql::settings::{READ_ONLY_STATEMENT, ReaderSettings, lock_timeout_statement};
use writ_edge_mysql::wire::handshake::{LoginRequest, UTF8MB4_COLLATION, capability};
use writ_edge_mysql::{MysqlGate, MysqlSession, MysqlStateSource};
use writ_enforcement::CancelRequest;
use writ_model::limits::SessionTerms;
use writ_model::sqlstate;

use super::MysqlAcceptor;
use crate::accept::authenticator::LoginAttempt;
use crate::database::registry::served::downcast_database;
use crate::engines::mysql::ENGINE;
use crate::engines::mysql::database::served::MysqlDatabase;
use crate::engines::mysql::session::MysqlTask;
use crate::engines::mysql::session::server_link::read_settings;
use crate::engines::mysql::upstream::MysqlConnection;
use crate::identity::verified::VerifiedIdentity;
use crate::local_client::LocalLogin;
use crate::login::delegation::ClientOrigin;
use crate::login::{RecordedSession, SessionOpening};
use crate::refusal::{ClientRefusal, unreachable_refusal};
use crate::stream::ClientStream;
use crate::telemetry::{LoginTrace, LoginTraceStep};
use crate::upstream::ConnectError;

/// The most of a client's program name that is recorded, in bytes. PostgreSQL has the same limit.
const APPLICATION_NAME_BYTES_MAX: usize = 63;
/// The size of the key with which a client inside the edge cancels a statement, in bytes.
const CANCEL_KEY_BYTES: usize = 32;

/// The parts of a login that a session is opened with.
pub(super) struct SessionStart<'a> {
    pub(super) request: &'a LoginRequest,
    pub(super) origin: &'a ClientOrigin,
    /// The connection id that the client was greeted with.
    pub(super) greeting_id: Option<u32>,
    /// A statement that runs before the client's first one.
    pub(super) setup: Option<String>,
}

/// A session that is recorded as open, and that lacks only its client's stream.
pub(super) struct OpenedSession {
    pub(super) build_task: Box<dyn FnOnce(ClientStream) -> Box<MysqlTask> + Send>,
    pub(super) recorded: RecordedSession,
    /// The server's status flags.
    pub(super) status: u16,
    cancel: CancelRequest,
}

impl MysqlAcceptor {
    /// Serves a client inside the edge. `answer` gets the key that cancels its statements, or the refusal.
    pub(crate) async fn serve_local_client(
        self,
        local: LocalLogin,
        stream: ClientStream,
        answer: oneshot::Sender<Result<CancelRequest, ClientRefusal>>,
    ) {
        let login = &self.shared.login;
        let admitted = Box::pin(self.admit_local_client(&local)).await;
        match admitted {
            Ok(OpenedSession { build_task, recorded, cancel, .. }) => {
                // If the caller has gone, the stream is closed, which ends the session.
                let _ = answer.send(Ok(cancel));
                let summary = recorded.run_task(build_task(stream)).await;
                login.close_session(recorded, summary);
            }
            Err(refusal) => {
                let reply = ClientRefusal::new(refusal.code, &refusal.reason, &refusal.hint);
                let _ = answer.send(Err(reply));

                let user_and_database = [local.user, self.database.to_string()];
                login.record_refusal(local.origin.address, user_and_database, refusal);
            }
        }
    }

    /// Authenticates a client that runs inside the edge, such as the console, and opens its
    /// session.
    async fn admit_local_client(&self, local: &LocalLogin) -> Result<OpenedSession, ClientRefusal> {
        let login = &self.shared.login;
        let origin = &local.origin;
        let mut trace =
            LoginTrace::begin(login.services.journal.telemetry(), origin.address, ENGINE);
        let reserved = login.reserve_session_permit()?;

        let current_config = &|| login.databases.config();
        let attempt = LoginAttempt {
            authenticator: &self.shared.authenticator,
            user: &local.user,
            current_config,
            address: origin.address.ip(),
        };
        let identity = attempt.verify_clear_password(&local.token).await?;

        // A local client has no handshake, so the edge builds its login request.
        let request = &LoginRequest {
            capabilities: capability::FOUND_ROWS | capability::MULTI_RESULTS,
            collation: UTF8MB4_COLLATION,
            attributes: vec![("program_name".to_owned(), local.application.to_owned())],
            ..LoginRequest::default()
        };

        // The server applies the client's row limit. The largest value means that there is none.
        let limit = local.rows_max.map_or(u64::MAX, |rows| rows as u64);
        let setup = Some(format!("SET autocommit = 1, sql_select_limit = {limit}"));
        let start = SessionStart { request, origin, greeting_id: None, setup };
        self.open_session(reserved, identity, start, &mut trace).await
    }

    /// Opens the session of an authenticated client: checks that it may connect, connects to the
    /// server, and registers and audits the session.
    ///
    /// `reserved` counts the session against the edge's session limit. The result has a closure
    /// that builds the session's task once the caller supplies the client's stream.
    pub(super) async fn open_session(
        &self,
        reserved: OwnedSemaphorePermit,
        identity: VerifiedIdentity,
        SessionStart { request, origin, greeting_id, setup }: SessionStart<'_>,
        trace: &mut LoginTrace,
    ) -> Result<OpenedSession, ClientRefusal> {
        // Check the principal's session limits, and then policy. The resulting `gate` decides each
        // later statement, and `limits` has the session's timeouts.
        let login = &self.shared.login;
        let name = self.database.as_str();
        let admitted = login.admit(reserved, identity, name, ENGINE, origin.channel).await?;
        let database = downcast_database::<MysqlDatabase>(&admitted.database)?;
        let application = printable_application_name(request);
        let (mut gate, limits) =
            self.authorize_client(&database, &admitted.identity, origin, &application)?;
        if let Some(deployment) =
            login.begin_deployment(&admitted.identity, &admitted.database).await?
        {
            gate.join_deployment(deployment.baseline_columns());
        }

        // Connect with the database account that policy chose, and apply the session's settings.
        let account = gate.account_name().to_owned();
        let profile =
            admitted.session_profile(origin, gate.authorization().actor(), application, account);
        let server_login = login_request_for_server(request, &profile);
        let read_only = gate.authorization().is_read_only().then(|| READ_ONLY_STATEMENT.to_owned());
        let setup_statements = [setup, read_only, limits.lock_timeout.map(lock_timeout_statement)];
        let (server, settings) =
            connect_to_server(&database, gate.limited_role(), server_login, setup_statements)
                .await?;
        trace.finish_step(LoginTraceStep::Connection);

        // The client may know the connection ID from the edge's greeting or the server's own. Both
        // are registered, so that either can be used to cancel a statement.
        let registered = login.register_session(&admitted, &profile, CANCEL_KEY_BYTES)?;
        let process_id = registered.registration.process_id;
        let server_id = server.greeting.connection_id;
        let connection_ids =
            self.ids.register([greeting_id.unwrap_or(server_id), server_id], process_id);
        let cancel = CancelRequest { process_id, key: registered.cancel_key.clone() };

        // Write the audit record, and create the supervisor, which enforces the timeouts.
        let opening = SessionOpening {
            profile: &profile,
            terms: &limits,
            epoch: gate.state().config.epoch,
            tls: true,
            channel: origin.channel,
        };
        let (recorded, supervisor) = login.open_session(admitted, registered, opening, trace);

        // The caller completes the task with the client's stream.
        let status = server.status;
        let mut session = MysqlSession::new(gate, profile, settings, status, request);
        if let Some(id) = &origin.script {
            session.start_script(id.clone());
        }
        let build_task = Box::new(move |client| {
            MysqlTask::new(session, client, server, database, connection_ids, supervisor)
        });
        Ok(OpenedSession { build_task, recorded, status, cancel })
    }

    /// Asks the policy whether a client may connect. Returns the gate that decides its statements,
    /// and the terms of its session.
    fn authorize_client(
        &self,
        database: &Arc<MysqlDatabase>,
        identity: &VerifiedIdentity,
        origin: &ClientOrigin,
        application: &str,
    ) -> Result<(MysqlGate, SessionTerms), ClientRefusal> {
        let client = origin.describe_client(identity, application);
        let source = Arc::clone(database) as Arc<dyn MysqlStateSource>;
        let now = (self.shared.login.services.clock)();
        MysqlGate::connect(source, client, now).map_err(|denial| {
            ClientRefusal::new(sqlstate::REFUSED, denial.reason, denial.next_step)
        })
    }
}

/// Opens a session's connection to the server as the account of `role`, and runs the `setup`
/// statements that are present.
///
/// Also returns the server's settings that affect how SQL is parsed. The client is refused if the
/// edge cannot parse SQL as the server does with them, or if the account has too many privileges.
async fn connect_to_server(
    served: &Arc<MysqlDatabase>,
    role: Option<&Arc<LimitedRole>>,
    mut request: LoginRequest,
    setup: [Option<String>; 3],
) -> Result<(MysqlConnection, ReaderSettings), ClientRefusal> {
    apply_default_database(served, &mut request);
    let mut server = log_in_to_server(served, role, &request).await?;

    // A limited account protects data only if it has no more privileges than its kind allows. A
    // refusal is returned at the end, where the connection is closed.
    let privileges_refusal = match role {
        Some(role) => check_account_privileges(served, role, &mut server).await.err(),
        None => None,
    };

    // The settings are read after the setup statements, which can change them.
    for statement in setup.into_iter().flatten() {
        server.query(statement).await.map_err(|error| log_and_refuse(served, &error))?;
    }
    let settings =
        read_settings(&mut server).await.map_err(|error| log_and_refuse(served, &error))?;

    let refusal = privileges_refusal.or_else(|| settings.check().err().map(Into::into));
    if let Some(refusal) = refusal {
        server.close().await;
        return Err(refusal);
    }
    Ok((server, settings))
}

fn log_and_refuse(served: &MysqlDatabase, reason: &dyn std::fmt::Display) -> ClientRefusal {
    let name = &served.database().name;
    tracing::warn!(database = %name, %reason, "could not connect a session to the database");
    unreachable_refusal(name.as_str())
}

/// Logs in as the account of `role`, which is set up first if necessary. `None` stands for the main login.
async fn log_in_to_server(
    served: &Arc<MysqlDatabase>,
    role: Option<&Arc<LimitedRole>>,
    request: &LoginRequest,
) -> Result<MysqlConnection, ClientRefusal> {
    if let Some(role) = role.filter(|role| !served.is_account_ready(role)) {
        served.prepare_account(role).await?;
    }

    let login = served.session_login(role.map(Arc::as_ref));
    let mut opened = MysqlConnection::open(login.target(), request).await;

    // Somebody may have dropped the account, or changed its password.
    if let Some(role) = role
        && matches!(opened, Err(ConnectError::AuthenticationRefused { .. }))
    {
        served.prepare_account(role).await?;
        opened = MysqlConnection::open(login.target(), request).await;
    }

    opened.map_err(|error| {
        refusal_for_bad_request(served, request, &error)
            .unwrap_or_else(|| log_and_refuse(served, &error))
    })
}

/// Selects the configured default database if the client has named none, or has given Writ's name
/// for the database. A schema of the same name on the server takes precedence over Writ's name.
fn apply_default_database(served: &MysqlDatabase, request: &mut LoginRequest) {
    let entry = served.database();
    let is_alias = request.database == entry.name.as_str()
        && served
            .latest_state()
            .is_some_and(|state| !state.tables.catalog.has_schema(&request.database));
    if request.database.is_empty() || is_alias {
        request.database.clone_from(&entry.dbname);
    }
}

/// Returns the refusal for a login that failed because of what the client has asked for.
fn refusal_for_bad_request(
    served: &MysqlDatabase,
    request: &LoginRequest,
    error: &ConnectError,
) -> Option<ClientRefusal> {
    let entry = served.database();
    match error {
        // The server does not have the database, or does not let the edge's account use it.
        ConnectError::Server(error)
            if error.sqlstate == "42000" && request.database != entry.dbname =>
        {
            let reason = format!("unknown database {:?}", request.database);
            let hint = format!("connect to the database {}, or to none", entry.dbname);
            Some(ClientRefusal::new(sqlstate::UNKNOWN_DATABASE, reason, hint))
        }
        ConnectError::Server(error) if error.message.contains("character_set_client") => {
            let reason = "the database does not accept this character set";
            Some(ClientRefusal::new(sqlstate::NOT_SUPPORTED, reason, "use utf8mb4"))
        }
        _ => None,
    }
}

/// Fails if a limited account has more privileges than its kind allows. If somebody has changed its grants, the edge also
/// corrects them where it may.
async fn check_account_privileges(
    served: &Arc<MysqlDatabase>,
    role: &Arc<LimitedRole>,
    server: &mut MysqlConnection,
) -> Result<(), ClientRefusal> {
    let rows = server.query(GRANTS_QUERY).await.map_err(|error| log_and_refuse(served, &error))?;
    if !served.has_expected_grants(role, &rows) {
        served.prepare_account(role).await?;
    }

    // This connection keeps its privileges on the default database, even if they have just been revoked.
    let mut problems = AccountGrants::new(&role.name, &rows).excess_privileges(role);
    let Some(problem) = problems.pop() else { return Ok(()) };

    let reason = format!(
        "the account {} has too many privileges: it {} on {}",
        role.name, problem.description, problem.object
    );
    let name = &served.database().name;
    let hint = format!("ask an administrator to run `writ databases harden {name} --apply`");
    Err(ClientRefusal::new(sqlstate::UNAVAILABLE, reason, hint))
}

/// Returns the client's application name. The client chooses it, so only printable ASCII is kept.
fn printable_application_name(request: &LoginRequest) -> String {
    request
        .application_name()
        .chars()
        .filter(|character| matches!(character, ' '..='~'))
        .take(APPLICATION_NAME_BYTES_MAX)
        .collect()
}

/// Returns the client's login request, with attributes that show the server's administrators whose
/// session this is.
fn login_request_for_server(request: &LoginRequest, profile: &SessionProfile) -> LoginRequest {
    let attributes = [
        ("program_name", profile.application_name.clone()),
        ("writ_principal", profile.principal.to_string()),
        ("writ_session", profile.session.to_string()),
    ];
    let attributes = attributes.map(|(name, value)| (name.to_owned(), value)).to_vec();
    LoginRequest { attributes, ..request.clone() }
}
