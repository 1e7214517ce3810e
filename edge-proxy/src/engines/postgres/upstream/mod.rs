//! Connections to PostgreSQL servers: the login and the edge's own queries, using raw protocol messages.

mod auth;
mod error;
mod frames;
pub mod pool;
mod query;
mod startup_options;
mod stream;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use writ_edge_postgres::wire::startup::CANCEL_KEY_BYTES;
use writ_model::config::Database;
use writ_model::server::{ServerAddress, SessionAttrs};

use self::error::protocol_error;
use self::frames::{BackendFrame, FrameIoError, split_cstr};
use crate::upstream::{
    ConnectError, ConnectLimits, ConnectTarget, MULTI_HOST_CONNECT_TIMEOUT, UpstreamStream,
    UsedCredentials, session_counter_key, with_connect_timeout,
};

pub use self::error::QueryError;
pub(crate) use self::error::{affects_all_servers, is_from_pooler};
pub use self::query::QueryParameters;

/// Protocol 3.0, which all supported servers and poolers speak. Version 3.2 adds only longer cancel
/// keys. libpq does not request it by default, because some poolers close the connection instead of
/// negotiating.
const PROTOCOL_VERSION: i32 = 196_608;
/// The request code of a CancelRequest.
const CANCEL_CODE: i32 = 80_877_102;
/// The largest message accepted while logging in, in bytes.
const LOGIN_MESSAGE_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of messages that a server may send during login.
const LOGIN_MESSAGES_MAX: usize = 1_000;
/// The setting by which a primary declares itself read-only.
const READ_ONLY_PARAMETER: &str = "default_transaction_read_only";

/// An authenticated server connection that has just received ReadyForQuery.
pub struct UpstreamConnection {
    /// The connection.
    pub stream: UpstreamStream,
    /// Bytes that were read but not yet processed.
    pub leftover: BytesMut,
    /// The latest ParameterStatus value for each name.
    pub parameters: Vec<(String, String)>,
    /// The key to pass to [`send_cancel_request`].
    pub cancel_key: CancelKey,
}

/// The server address and key needed to cancel a backend's statement.
#[derive(Clone)]
pub struct CancelKey {
    /// The backend's server.
    pub server: ServerAddress,
    /// The backend's process id.
    pub process_id: i32,
    /// The secret key that authenticates a cancel request.
    pub secret: Vec<u8>,
}

impl fmt::Debug for UpstreamConnection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpstreamConnection")
            .field("process_id", &self.cancel_key.process_id)
            .finish_non_exhaustive()
    }
}

/// Connects to the first suitable server of a database, and logs in with the database's credential.
/// If the server rejects the credential, it is reread, so that it can be rotated without
/// notifying the edge.
///
/// `startup` holds additional startup parameters. `user`, `database` and `replication` are ignored.
pub async fn connect(
    target: impl Into<ConnectTarget<'_>>,
    startup: &[(String, String)],
    limits: &ConnectLimits,
) -> Result<UpstreamConnection, ConnectError> {
    let target = target.into();
    let mut used = UsedCredentials::default();
    loop {
        match connect_to_first_suitable_server(target, startup, limits, &mut used).await {
            Err(error) if used.should_retry(&error, target).await => {}
            done => return done,
        }
    }
}

/// Tries the database's servers in order, and returns a connection to the first one that accepts
/// the login and matches the database's `session_attrs`.
///
/// As in libpq's `target_session_attrs`, that setting asks for a kind of server, such as a primary
/// or a standby. `startup` has the startup parameters.
async fn connect_to_first_suitable_server(
    target: ConnectTarget<'_>,
    startup: &[(String, String)],
    limits: &ConnectLimits,
    used: &mut UsedCredentials,
) -> Result<UpstreamConnection, ConnectError> {
    let database = target.database;
    let servers = database.servers().map_err(|error| ConnectError::NoServer(error.to_string()))?;

    // A single server gets the whole timeout, and its error is returned unchanged.
    if let [server] = servers.as_slice() {
        let attrs = database.session_attrs;
        return connect_to_server(target, server, startup, attrs, limits.connect, used).await;
    }

    let timeout_per_server = limits.connect.min(MULTI_HOST_CONNECT_TIMEOUT);

    // If a standby is only preferred, a second pass accepts any server.
    let mut passes = vec![database.session_attrs];
    if database.session_attrs == SessionAttrs::PreferStandby {
        passes.push(SessionAttrs::Any);
    }

    let mut reasons = Vec::new();
    for attrs in passes {
        for server in &servers {
            match connect_to_server(target, server, startup, attrs, timeout_per_server, used).await
            {
                Ok(upstream) => return Ok(upstream),
                // A bad role, password or database name would fail on the other servers too.
                Err(error) if affects_all_servers(&error) => return Err(error),
                Err(error) => reasons.push(error.to_string()),
            }
        }
    }
    Err(ConnectError::NoServer(reasons.join("; ")))
}

/// Connects to one server, if it matches `attrs`.
async fn connect_to_server(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    startup: &[(String, String)],
    attrs: SessionAttrs,
    wait: Duration,
    used: &mut UsedCredentials,
) -> Result<UpstreamConnection, ConnectError> {
    let overrides = |(name, _): &(String, String)| name.eq_ignore_ascii_case(READ_ONLY_PARAMETER);
    if !attrs.depends_on_read_only_default() || !startup.iter().any(overrides) {
        return log_in_and_check_session_attrs(target, server, startup, attrs, wait, used).await;
    }
    // The server would report this session's value as its own. Ask in a session without it, so that
    // read-only sessions and the catalog reader choose the same server as all other sessions.
    let plain: Vec<_> = startup.iter().filter(|it| !overrides(it)).cloned().collect();
    log_in_and_check_session_attrs(target, server, &plain, attrs, wait, used).await?.close().await;
    log_in_and_check_session_attrs(target, server, startup, SessionAttrs::Any, wait, used).await
}

/// Logs in to `server` within `wait`, with the parameters `startup`. Fails if the server is not of
/// the kind that `attrs` asks for, such as a primary or a standby.
async fn log_in_and_check_session_attrs(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    startup: &[(String, String)],
    attrs: SessionAttrs,
    wait: Duration,
    used: &mut UsedCredentials,
) -> Result<UpstreamConnection, ConnectError> {
    const INSUFFICIENT_PRIVILEGE: &str = "42501";
    const INVALID_PARAMETER_VALUE: &str = "22023";

    let database = &target.database.with_server(server);
    let target = ConnectTarget { database, ..target };

    // Some secret stores rotate a password by alternating between two users, so the secret may name
    // another user than the configured one.
    let alternate_user = used.prepare_login_attempt(target).await?;
    let upstream = match alternate_user {
        None => open_and_log_in(target, server, startup, wait, used).await?,
        // That user is a member of the configured one. It acts as the configured role, so that
        // all new objects have the same owner.
        Some(username) => {
            let role_parameter = ("role".to_owned(), database.username.clone());
            let startup_with_role = [&[role_parameter], startup].concat();
            let alternate_login = Database { username, ..database.clone() };
            let target = ConnectTarget { database: &alternate_login, ..target };
            match open_and_log_in(target, server, &startup_with_role, wait, used).await {
                // If the role is missing or may not be assumed, log in without it.
                Err(ConnectError::Server(error))
                    if [INSUFFICIENT_PRIVILEGE, INVALID_PARAMETER_VALUE]
                        .contains(&error.sqlstate.as_str()) =>
                {
                    open_and_log_in(target, server, startup, wait, used).await?
                }
                opened => opened?,
            }
        }
    };

    // Even a single server must match `target_session_attrs`, if that is set.
    if !attrs.matches_server(&upstream.parameters) {
        let unsuitable = ConnectError::Unsuitable { address: server.to_string(), wanted: attrs };
        upstream.close().await;
        return Err(unsuitable);
    }
    Ok(upstream)
}

async fn open_and_log_in(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    startup: &[(String, String)],
    wait: Duration,
    used: &mut UsedCredentials,
) -> Result<UpstreamConnection, ConnectError> {
    let work = async {
        let stream = stream::open(target, Some(&mut *used)).await?;
        let count = target
            .credentials
            .connection_counts
            .counter_for(&session_counter_key(server, target.database));
        count.begin_login();
        let login = log_in(target, server, startup, stream, used).await;
        count.end_login(&login);
        login
    };
    with_connect_timeout(target.database, wait, work).await
}

/// Sends a CancelRequest for the backend with this key.
///
/// The server never reports whether it cancelled anything.
pub async fn send_cancel_request(
    target: impl Into<ConnectTarget<'_>>,
    key: &CancelKey,
) -> Result<(), ConnectError> {
    // The size of the length field, the request code and the process id.
    const FIXED_BYTES: usize = 12;

    let target = target.into();
    let CancelKey { server, process_id, secret } = key;
    let database = &target.database.with_server(server);

    // A CancelRequest is sent on a new connection, in place of a StartupMessage.
    let send_request = async {
        let mut stream = stream::open(ConnectTarget { database, ..target }, None).await?;
        let mut request = BytesMut::new();
        let length = i32::try_from(FIXED_BYTES + secret.len())
            .map_err(|_| protocol_error("the cancel key is too long"))?;
        request.put_i32(length);
        request.put_i32(CANCEL_CODE);
        request.put_i32(*process_id);
        request.put_slice(secret);
        stream.write_all(&request).await.map_err(FrameIoError::Io)?;
        stream.flush().await.map_err(FrameIoError::Io)?;

        // The server closes the connection once it has forwarded the request. A reset counts as a
        // close.
        let mut ignored = [0_u8; 1];
        let _ = stream.read(&mut ignored).await;
        Ok(())
    };

    with_connect_timeout(database, ConnectLimits::default().connect, send_request).await
}

/// Terminates the backend with this key. `target` must have that backend's login.
///
/// Nothing is terminated behind a proxy that makes up its own process ids.
pub async fn terminate_backend(
    target: ConnectTarget<'_>,
    key: &CancelKey,
) -> Result<(), ConnectError> {
    let database = &target.database.with_server(&key.server);
    let limits = ConnectLimits::default();
    let work = async {
        let startup = [("search_path".to_owned(), "pg_catalog".to_owned())];
        let mut connection =
            connect(ConnectTarget { database, ..target }, &startup, &limits).await?;
        let backend = key.process_id;
        let own = connection.cancel_key.process_id;
        let query =
            format!("SELECT pg_terminate_backend({backend}) WHERE pg_backend_pid() = {own}");
        let answer = connection.query(&query).await;
        connection.close().await;
        answer.map(drop).map_err(protocol_error)
    };
    with_connect_timeout(database, limits.connect, work).await
}

/// Sends the StartupMessage on `stream`, authenticates, and waits until the server is ready for a
/// query.
async fn log_in(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    startup: &[(String, String)],
    mut stream: UpstreamStream,
    used: &mut UsedCredentials,
) -> Result<UpstreamConnection, ConnectError> {
    let database = target.database;
    let hello = startup_message(database, startup)?;
    stream.write_all(&hello).await.map_err(FrameIoError::Io)?;
    stream.flush().await.map_err(FrameIoError::Io)?;

    // The parameters and the cancel key are filled in as the server reports them.
    let mut upstream = UpstreamConnection {
        stream,
        leftover: BytesMut::new(),
        parameters: Vec::new(),
        cancel_key: CancelKey { server: server.clone(), process_id: 0, secret: Vec::new() },
    };
    auth::authenticate(&mut upstream, target, used).await?;

    // The number of messages is limited, so that a server cannot prolong the login forever.
    for _ in 0..LOGIN_MESSAGES_MAX {
        let BackendFrame { tag, body } = upstream.read_login_message().await?;
        match tag {
            // ReadyForQuery ends the login.
            b'Z' => return Ok(upstream),
            // BackendKeyData has a four-byte process id, followed by the secret key.
            b'K' => {
                let (process_id, secret) = match body.split_first_chunk::<4>() {
                    Some((process_id, secret)) if CANCEL_KEY_BYTES.contains(&secret.len()) => {
                        (process_id, secret)
                    }
                    _ => return Err(protocol_error("invalid cancel key length in BackendKeyData")),
                };
                upstream.cancel_key.process_id = i32::from_be_bytes(*process_id);
                upstream.cancel_key.secret = secret.to_vec();
            }
            b'S' => upstream.store_parameter_status(&body),
            b'E' => {
                return Err(auth::classify_login_error(database, error::parse_server_error(&body)));
            }
            // NoticeResponse and NegotiateProtocolVersion need no action.
            b'N' | b'v' => {}
            _ => return Err(unexpected_message_error(tag)),
        }
    }

    Err(protocol_error("the server sent too many messages during login"))
}

fn unexpected_message_error(tag: u8) -> ConnectError {
    protocol_error(format!("unexpected message type `{}`", char::from(tag)))
}

/// Encodes a StartupMessage for the login of `database`, with the extra parameters in `startup`.
fn startup_message(
    database: &Database,
    startup: &[(String, String)],
) -> Result<BytesMut, ConnectError> {
    let login_parameters = [("user", &database.username), ("database", &database.dbname)];
    let settings = startup_options::to_startup_parameters(startup);
    let other_parameters = settings.iter().map(|(name, value)| (*name, value));

    // The message starts with its length, which is filled in at the end.
    let mut message = BytesMut::new();
    message.put_i32(0);
    message.put_i32(PROTOCOL_VERSION);

    // Each name and value ends with a NUL byte, and one more NUL byte ends the list.
    for (name, value) in login_parameters.into_iter().chain(other_parameters) {
        for text in [name, value.as_str()] {
            if text.contains('\0') {
                let reason = format!("the startup parameter {name:?} contains a NUL byte");
                return Err(protocol_error(reason));
            }
            message.put_slice(text.as_bytes());
            message.put_u8(0);
        }
    }
    message.put_u8(0);

    frames::fill_in_length_field(&mut message, 0)
        .ok_or_else(|| protocol_error("the startup parameters are too long"))?;
    Ok(message)
}

impl UpstreamConnection {
    async fn read_login_message(&mut self) -> Result<BackendFrame, ConnectError> {
        let read =
            frames::read_frame(&mut self.stream, &mut self.leftover, LOGIN_MESSAGE_BYTES_MAX);
        Ok(read.await?)
    }

    /// Sends Terminate and closes the connection, because the server logs connections that end
    /// without it. Any open transaction is rolled back.
    pub async fn close(mut self) {
        let mut goodbye = BytesMut::new();
        if frames::put_frame(&mut goodbye, b'X', &[]).is_some() && self.send(&goodbye).await.is_ok()
        {
            // Whether the server is still there to hear it does not matter any more.
            let _ = self.stream.shutdown().await;
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), FrameIoError> {
        self.stream.write_all(bytes).await.map_err(FrameIoError::Io)?;
        self.stream.flush().await.map_err(FrameIoError::Io)
    }

    /// Keeps the latest value of each ParameterStatus name.
    fn store_parameter_status(&mut self, body: &[u8]) {
        let Some((name, rest)) = split_cstr(body) else { return };
        let Some((value, _)) = split_cstr(rest) else { return };
        match self.parameters.iter_mut().find(|(known, _)| *known == name) {
            Some((_, known)) => *known = value,
            None => self.parameters.push((name, value)),
        }
    }
}
