//! Connects psql and migration tools to an edge, and runs the startup exchange of a client at a local port.

use std::process::Command;
use std::sync::atomic::Ordering;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use writ_node::peer::PeerRole;

use super::PostgresEngine;
use crate::edge_route::{EdgeRoute, name_without_kind, split_edge_address};
use crate::engines::connect::{
    ClientConnector, ClientProgram, LocalAccess, OTHER_USER_MESSAGE, WRONG_PASSWORD_MESSAGE,
};
use crate::failure::{Failure, Result};
use crate::pg_client;

/// The request codes of startup packets, from the PostgreSQL manual's "Message Formats".
const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSS_REQUEST: [u8; 4] = 80_877_104_u32.to_be_bytes();
/// The tags of messages. A startup packet has none.
const NO_TAG: &[u8] = b"";
const AUTHENTICATION_TAG: u8 = b'R';
const ERROR_TAG: u8 = b'E';
const NEGOTIATE_VERSION_TAG: u8 = b'v';
const NOTICE_TAG: u8 = b'N';
const PASSWORD_TAG: u8 = b'p';
/// The body of an `AuthenticationCleartextPassword` message.
const CLEARTEXT_PASSWORD: [u8; 4] = 3_u32.to_be_bytes();
/// The maximum size of a message before the login is complete, in bytes.
const MESSAGE_BYTES_MAX: u32 = 10_000;

#[tonic::async_trait]
impl ClientConnector for PostgresEngine {
    fn client_program(&self) -> ClientProgram {
        ClientProgram { name: "psql", packages: "Debian: postgresql-client; Homebrew: libpq" }
    }

    async fn direct_client_command(&self, route: &EdgeRoute) -> Result<Option<Command>> {
        let edge = route.current_edge();
        let (host, port) = split_edge_address(&edge)?;
        let token = route.valid_token().await?;

        let mut psql = psql_command(route);
        psql.env("PGHOST", host)
            .env("PGPORT", port.to_string())
            .env("PGPASSWORD", token)
            .env("PGSSLMODE", "verify-full")
            .env("PGSSLROOTCERT", route.settings.ca_path()?);
        Ok(Some(psql))
    }

    fn local_client_command(&self, route: &EdgeRoute, port: u16, password: &str) -> Command {
        let mut psql = psql_command(route);
        psql.env("PGHOST", "127.0.0.1").env("PGPORT", port.to_string());
        psql.env("PGPASSWORD", password).env("PGSSLMODE", "disable");
        psql
    }

    fn migration_variables(
        &self,
        database: &str,
        port: u16,
        password: &str,
    ) -> Vec<(&'static str, String)> {
        let place = format!("127.0.0.1:{port}/{database}?sslmode=disable");
        vec![
            ("DATABASE_URL", format!("postgresql://writ:{password}@{place}")),
            (
                "JDBC_DATABASE_URL",
                format!("jdbc:postgresql://{place}&user=writ&password={password}"),
            ),
            ("PGHOST", "127.0.0.1".to_owned()),
            ("PGPORT", port.to_string()),
            ("PGDATABASE", database.to_owned()),
            ("PGUSER", "writ".to_owned()),
            ("PGPASSWORD", password.to_owned()),
            ("PGSSLMODE", "disable".to_owned()),
        ]
    }

    async fn log_in(
        &self,
        client: &mut TcpStream,
        route: &EdgeRoute,
        access: &LocalAccess,
    ) -> Option<TlsStream<TcpStream>> {
        let failure = match run_startup_handshake(client, route, access).await {
            Ok(edge) => return edge,
            Err(failure) => failure,
        };
        let _ = write_message(client, b"E", &fatal_error_body("08006", &failure.to_string())).await;
        None
    }
}

fn psql_command(route: &EdgeRoute) -> Command {
    let mut psql = Command::new("psql");
    psql.env("PGUSER", name_without_kind(&route.principal)).env("PGDATABASE", &route.database);
    psql
}

/// Handles the PostgreSQL login of a client on a local port that forwards to an edge (Writ's
/// proxy). The client must give the port's local password. The edge gets the user's token instead.
///
/// Returns the connection to the edge, for the caller to relay, or `None` if the client has been
/// refused.
async fn run_startup_handshake(
    client: &mut TcpStream,
    route: &EdgeRoute,
    access: &LocalAccess,
) -> Result<Option<TlsStream<TcpStream>>> {
    let startup = read_startup_packet(client).await?;

    // A cancel request carries its own secret key, so it is forwarded without a login.
    if startup.starts_with(&CANCEL_REQUEST) {
        let mut edge = connect_to_edge(route).await?;
        write_message(&mut edge, NO_TAG, &startup).await?;
        return Ok(Some(edge));
    }

    // Other users of this machine can reach the port too, so the connection's owner is checked.
    if !access.admits(client).await {
        let error = fatal_error_body("28000", OTHER_USER_MESSAGE);
        write_message(client, &[ERROR_TAG], &error).await?;
        return Ok(None);
    }

    // The session belongs to the route's principal, whichever user the client named.
    let mut edge = connect_to_edge(route).await?;
    let user = name_without_kind(&route.principal);
    let edge_startup = rewrite_startup_packet(&startup, user, &route.database)?;
    write_message(&mut edge, NO_TAG, &edge_startup).await?;

    // The edge's password request goes to the client. If the edge refuses the login instead, the
    // client has already received its error.
    let edge_wants_password = relay_until_password_request(&mut edge, client).await?;
    if !edge_wants_password {
        return Ok(None);
    }

    // The client's answer is checked here, and is not forwarded.
    let is_password_correct = client_sends_password(client, &access.password).await?;
    if !is_password_correct {
        let error = fatal_error_body("28P01", WRONG_PASSWORD_MESSAGE);
        write_message(client, &[ERROR_TAG], &error).await?;
        return Ok(None);
    }
    access.was_used.store(true, Ordering::Relaxed);

    // The edge gets the token in place of the local password.
    let token = route.valid_token().await?;
    let password = [token.as_bytes(), b"\0"].concat();
    write_message(&mut edge, &[PASSWORD_TAG], &password).await?;
    Ok(Some(edge))
}

/// Reads the client's startup packet. The local port offers no encryption, so each request for it
/// is answered with "no".
async fn read_startup_packet(client: &mut TcpStream) -> Result<Vec<u8>> {
    let mut packet = read_message(client).await?;
    while packet == SSL_REQUEST || packet == GSS_REQUEST {
        client.write_u8(b'N').await.map_err(Failure::connection_lost)?;
        packet = read_message(client).await?;
    }
    Ok(packet)
}

/// Passes the edge's messages to the client. Returns true once the edge has asked for the password,
/// and false if it refuses the client instead.
async fn relay_until_password_request(
    edge: &mut TlsStream<TcpStream>,
    client: &mut TcpStream,
) -> Result<bool> {
    loop {
        let tag = edge.read_u8().await.map_err(Failure::connection_lost)?;
        let body = read_message(edge).await?;
        write_message(client, &[tag], &body).await?;
        match tag {
            AUTHENTICATION_TAG if body == CLEARTEXT_PASSWORD => return Ok(true),
            NEGOTIATE_VERSION_TAG | NOTICE_TAG => {}
            _ => return Ok(false),
        }
    }
}

/// Reads the client's next message, and returns true if it is a password message with `password`.
async fn client_sends_password(client: &mut TcpStream, password: &str) -> Result<bool> {
    let tag = client.read_u8().await.map_err(Failure::connection_lost)?;
    let body = read_message(client).await?;
    let expected = [password.as_bytes(), b"\0"].concat();
    Ok(tag == PASSWORD_TAG
        && aws_lc_rs::constant_time::verify_slices_are_equal(&body, &expected).is_ok())
}

async fn connect_to_edge(route: &EdgeRoute) -> Result<TlsStream<TcpStream>> {
    let (address, mut stream) = route.connect().await?;
    stream.set_nodelay(true).map_err(Failure::connection_lost)?;
    write_message(&mut stream, b"", &SSL_REQUEST).await?;
    if stream.read_u8().await.map_err(Failure::connection_lost)? != b'S' {
        return Err(Failure::other(format!(
            "{address} does not offer TLS, so it is not a Writ edge"
        )));
    }
    let host = split_edge_address(&address)?.0;
    pg_client::start_tls(stream, host, route.settings.ca_path()?, PeerRole::Edge).await
}

/// Returns a startup packet with `user` and `database` replaced. Fails if the client named another
/// database, so that a tool never shows one database under the name of another.
fn rewrite_startup_packet(startup: &[u8], user: &str, database: &str) -> Result<Vec<u8>> {
    let (version, parameters) = startup.split_at_checked(4).unwrap_or_default();
    let mut packet =
        [version, b"user\0", user.as_bytes(), b"\0database\0", database.as_bytes(), b"\0"].concat();
    let mut fields = parameters.split(|byte| *byte == 0);
    while let (Some(key @ [_, ..]), Some(value)) = (fields.next(), fields.next()) {
        match key {
            b"database" if value != database.as_bytes() => {
                return Err(Failure::other(format!(
                    "this port serves only the database {database}; run `writ connect` for another"
                )));
            }
            b"user" | b"database" => {}
            _ => packet.extend([key, b"\0", value, b"\0"].concat()),
        }
    }
    packet.push(0);
    Ok(packet)
}

/// Reads a length and the body that follows it.
async fn read_message(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let length = stream.read_u32().await.map_err(Failure::connection_lost)?;
    let size = length.checked_sub(4).filter(|size| *size <= MESSAGE_BYTES_MAX);
    let mut body = vec![0; size.ok_or_else(|| Failure::other("invalid message length"))? as usize];
    stream.read_exact(&mut body).await.map_err(Failure::connection_lost)?;
    Ok(body)
}

/// Writes one message. `tag` is empty for a startup packet.
async fn write_message(
    stream: &mut (impl AsyncWrite + Unpin),
    tag: &[u8],
    body: &[u8],
) -> Result<()> {
    let length = u32::try_from(body.len() + 4).unwrap_or(u32::MAX).to_be_bytes();
    stream.write_all(&[tag, &length, body].concat()).await.map_err(Failure::connection_lost)?;
    stream.flush().await.map_err(Failure::connection_lost)
}

/// Returns the body of an `ErrorResponse`.
fn fatal_error_body(sqlstate: &str, message: &str) -> Vec<u8> {
    format!("SFATAL\0VFATAL\0C{sqlstate}\0M{message}\0\0").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn startup_rewrite_sets_the_user_and_rejects_another_database() {
        let sent = rewrite_startup_packet(
            b"\0\x03\0\0user\0x\0options\0\0database\0shop\0\0",
            "dana",
            "shop",
        );
        assert_eq!(sent.expect("a packet"), b"\0\x03\0\0user\0dana\0database\0shop\0options\0\0\0");
        let other = rewrite_startup_packet(b"\0\x03\0\0database\0billing\0\0", "dana", "shop");
        assert!(
            other.expect_err("another database").to_string().contains("only the database shop")
        );
    }
}
