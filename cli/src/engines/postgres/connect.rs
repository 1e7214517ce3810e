//! A local port for tools that store a password. It checks the local password, logs in
//! at the edge with the current token, and then copies bytes in both directions.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use writ_model::config::DatabaseEngine;
use writ_node::peer::PeerRole;

use super::route::EdgeRoute;
use crate::commands::auth::{name_without_kind, split_edge_address};
use crate::failure::{Failure, Result};
use crate::pg_client;

/// The request codes of startup packets, from the PostgreSQL manual's "Message Formats".
const CANCEL_REQUEST: [u8; 4] = 80_877_102_u32.to_be_bytes();
const SSL_REQUEST: [u8; 4] = 80_877_103_u32.to_be_bytes();
const GSS_REQUEST: [u8; 4] = 80_877_104_u32.to_be_bytes();
/// The body of an `AuthenticationCleartextPassword` message.
const CLEARTEXT_PASSWORD: [u8; 4] = 3_u32.to_be_bytes();
/// The maximum size of a message before the login is complete, in bytes.
const MESSAGE_BYTES_MAX: u32 = 10_000;
/// The time that a client has to log in.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after `accept` fails, which usually means that file descriptors ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The conditions for using a local port.
pub(super) struct LocalAccess {
    pub(super) password: String,
    /// True if other users of this machine may connect. They can capture a stored password, by
    /// opening the port while Writ is not running.
    pub(super) allows_any_user: bool,
    /// Set once a client has given the password.
    pub(super) was_used: Arc<AtomicBool>,
}

pub(super) const OTHER_USER_MESSAGE: &str = "this port accepts only the user who runs `writ connect`; \
    to accept other users of this machine, add --any-local-user";
pub(super) const WRONG_PASSWORD_MESSAGE: &str =
    "wrong local password; use the one that `writ connect` printed";

impl LocalAccess {
    /// Returns true if the user of this machine who has connected may use the port.
    pub(super) async fn admits(&self, client: &TcpStream) -> bool {
        self.allows_any_user || writ_node::platform::is_this_user_or_root(client).await
    }
}

/// Serves clients for ever, and keeps the route's token fresh.
pub(super) async fn serve(listener: TcpListener, route: Arc<EdgeRoute>, access: LocalAccess) {
    let access = Arc::new(access);
    let accept = async {
        loop {
            match listener.accept().await {
                Ok((client, _)) => {
                    tokio::spawn(relay_client_to_edge(
                        client,
                        Arc::clone(&route),
                        Arc::clone(&access),
                    ));
                }
                Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
            }
        }
    };
    tokio::join!(accept, route.keep_token_fresh());
}

async fn relay_client_to_edge(
    mut client: TcpStream,
    route: Arc<EdgeRoute>,
    access: Arc<LocalAccess>,
) {
    let _ = client.set_nodelay(true);
    let login = async {
        match route.engine {
            DatabaseEngine::Postgresql => {
                log_in_postgres_client(&mut client, &route, &access).await
            }
            DatabaseEngine::Mysql => super::mysql::log_in(&mut client, &route, &access).await,
        }
    };
    if let Ok(Some(mut edge)) = tokio::time::timeout(LOGIN_TIMEOUT, login).await {
        let _ = tokio::io::copy_bidirectional(&mut client, &mut edge).await;
    }
}

async fn log_in_postgres_client(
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

/// Runs the startup exchange. Returns the connection to the edge, or `None` if the client has been
/// refused.
async fn run_startup_handshake(
    client: &mut TcpStream,
    route: &EdgeRoute,
    access: &LocalAccess,
) -> Result<Option<TlsStream<TcpStream>>> {
    let mut startup = read_message(client).await?;
    while startup == SSL_REQUEST || startup == GSS_REQUEST {
        client.write_u8(b'N').await.map_err(Failure::connection_lost)?;
        startup = read_message(client).await?;
    }

    if startup.starts_with(&CANCEL_REQUEST) {
        let mut edge = connect_to_edge(route).await?;
        return write_message(&mut edge, b"", &startup).await.map(|()| Some(edge));
    }

    if !access.admits(client).await {
        return write_message(client, b"E", &fatal_error_body("28000", OTHER_USER_MESSAGE))
            .await
            .map(|()| None);
    }

    let mut edge = connect_to_edge(route).await?;
    write_message(
        &mut edge,
        b"",
        &rewrite_startup_packet(&startup, name_without_kind(&route.principal), &route.database)?,
    )
    .await?;

    // The edge may negotiate the protocol version, or refuse, before it asks for the password.
    loop {
        let tag = edge.read_u8().await.map_err(Failure::connection_lost)?;
        let body = read_message(&mut edge).await?;
        write_message(client, &[tag], &body).await?;
        match tag {
            b'R' if body == CLEARTEXT_PASSWORD => break,
            b'v' | b'N' => {}
            _ => return Ok(None),
        }
    }

    let tag = client.read_u8().await.map_err(Failure::connection_lost)?;
    let given = read_message(client).await?;
    let expected = [access.password.as_bytes(), b"\0"].concat();
    if tag != b'p' || aws_lc_rs::constant_time::verify_slices_are_equal(&given, &expected).is_err()
    {
        let error = fatal_error_body("28P01", WRONG_PASSWORD_MESSAGE);
        return write_message(client, b"E", &error).await.map(|()| None);
    }

    access.was_used.store(true, Ordering::Relaxed);
    write_message(&mut edge, b"p", &[route.valid_token().await?.as_bytes(), b"\0"].concat())
        .await?;
    Ok(Some(edge))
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
