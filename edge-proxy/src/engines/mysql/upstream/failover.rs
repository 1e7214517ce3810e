//! Chooses the writable server of a database that lists several.
//!
//! All of this process's connections use one server for as long as it is writable. After that, all servers are asked at
//! once. If two are writable, neither is used, because writes to both would make them diverge.

use futures::future::join_all;
use writ_edge_mysql::wire::handshake::LoginRequest;
use writ_model::server::{ServerAddress, SessionAttrs};

use super::{MysqlConnection, MysqlQueryError};
use crate::upstream::{ConnectError, ConnectTarget, MULTI_HOST_CONNECT_TIMEOUT};

/// Aurora's replicas set only the second variable. The `LIMIT` overrides `sql_select_limit`.
const READ_ONLY_QUERY: &str = "SELECT @@global.read_only, @@global.innodb_read_only LIMIT 1";

impl MysqlConnection {
    /// Returns true if the server accepts writes.
    pub(crate) async fn is_writable(&mut self) -> Result<bool, MysqlQueryError> {
        let row = self.query(READ_ONLY_QUERY).await?.pop();
        Ok(row.is_some_and(|row| row.iter().all(|value| matches!(value.as_str(), "0" | "OFF"))))
    }
}

/// Connects to the writable one of `servers`.
pub(super) async fn open_writable(
    target: ConnectTarget<'_>,
    servers: &[ServerAddress],
    request: &LoginRequest,
) -> Result<MysqlConnection, ConnectError> {
    let chosen = &target.credentials.chosen_servers;
    if let Some(server) = chosen.get(servers) {
        match open_if_writable(target, &server, request).await {
            Err(error) if !is_refused_login(&error) => {}
            result => return result,
        }
    }

    let attempts = servers.iter().map(|server| open_if_writable(target, server, request));
    let mut writable = Vec::new();
    let mut errors = Vec::new();
    for result in join_all(attempts).await {
        match result {
            Ok(connection) => writable.push(connection),
            Err(error) => errors.push(error),
        }
    }

    if writable.len() > 1 {
        return Err(refuse_several_writable(writable).await);
    }
    let Some(connection) = writable.pop() else { return Err(combine_errors(errors)) };
    if chosen.set(servers, &connection.server) {
        let database = &target.database.name;
        tracing::info!(%database, server = %connection.server, "using the writable server");
    }
    Ok(connection)
}

async fn open_if_writable(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    request: &LoginRequest,
) -> Result<MysqlConnection, ConnectError> {
    let wait = MULTI_HOST_CONNECT_TIMEOUT;
    let address = server.to_string();
    let mut connection = MysqlConnection::open_server(target, server, request, wait).await?;

    match tokio::time::timeout(wait, connection.is_writable()).await {
        Ok(Ok(true)) => Ok(connection),
        Ok(Ok(false)) => {
            connection.close().await;
            Err(ConnectError::Unsuitable { address, wanted: SessionAttrs::ReadWrite })
        }
        Ok(Err(error)) => Err(ConnectError::Protocol(format!("{address}: {error}"))),
        Err(_) => Err(ConnectError::Timeout { address, wait }),
    }
}

/// Returns true if a working server has refused the account or its default database. Another server would do the same.
fn is_refused_login(error: &ConnectError) -> bool {
    match error {
        ConnectError::CredentialMissing { .. }
        | ConnectError::NotAllowed(_)
        | ConnectError::AuthenticationRefused { .. } => true,
        ConnectError::Server(error) => error.sqlstate == "42000",
        ConnectError::Unreachable { .. }
        | ConnectError::Tls { .. }
        | ConnectError::Protocol(_)
        | ConnectError::Unsuitable { .. }
        | ConnectError::NoServer(_)
        | ConnectError::Timeout { .. } => false,
    }
}

async fn refuse_several_writable(connections: Vec<MysqlConnection>) -> ConnectError {
    let addresses: Vec<String> = connections.iter().map(|it| it.server.to_string()).collect();
    join_all(connections.into_iter().map(MysqlConnection::close)).await;
    let addresses = addresses.join(" and ");
    ConnectError::NoServer(format!("{addresses} are writable; turn on read_only on all but one"))
}

fn combine_errors(errors: Vec<ConnectError>) -> ConnectError {
    let reasons: Vec<String> = errors.iter().map(ToString::to_string).collect();
    let refusal = errors.into_iter().find(is_refused_login);
    refusal.unwrap_or_else(|| ConnectError::NoServer(reasons.join("; ")))
}
