//! The login of a MySQL client at a local port, and the command that runs such a client.

use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{
    CACHING_SHA2_PASSWORD, FAST_AUTHENTICATION, FULL_AUTHENTICATION, Greeting, LoginRequest,
    TLS_REQUEST_BYTES, caching_sha2_response, capability,
};
use writ_node::peer::PeerRole;

use super::local_port::{LocalAccess, OTHER_USER_MESSAGE, WRONG_PASSWORD_MESSAGE};
use super::route::EdgeRoute;
use crate::commands::auth::{name_without_kind, split_edge_address};
use crate::failure::{Failure, Result};
use crate::mysql_packets::LoginStream;
use crate::pg_client;

/// The time in which an edge must greet. It may wait for a database that was idle.
const GREETING_TIMEOUT: Duration = Duration::from_secs(50);

/// Returns the command of the installed client, for the local port. Option files are ignored, because a password in one
/// would take precedence.
pub(super) fn client_command(user: &str, port: u16, password: &str) -> Command {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_mariadb = std::env::split_paths(&path)
        .any(|dir| dir.join("mariadb").with_extension(std::env::consts::EXE_EXTENSION).exists());
    let mut command = Command::new(if has_mariadb { "mariadb" } else { "mysql" });
    // Without --comments, the client would remove those that Writ reads.
    command.args([
        "--no-defaults",
        "--comments",
        "--default-character-set=utf8mb4",
        "--host=127.0.0.1",
    ]);
    command
        .args([format!("--port={port}"), format!("--user={user}")])
        .args(has_mariadb.then_some("--skip-ssl"));
    command.env("MYSQL_PWD", password);
    command
}

/// Logs a client in. Returns the connection to the edge, or `None` if the client was refused.
pub(super) async fn log_in(
    client: &mut TcpStream,
    route: &EdgeRoute,
    access: &LocalAccess,
) -> Option<TlsStream<TcpStream>> {
    let mut client = LoginStream::new(client);
    let failure = match relay_login(&mut client, route, access).await {
        Ok(edge) => return Some(edge),
        Err(failure) => failure,
    };
    let error =
        ErrorPacket { number: 1045, sqlstate: "28000".to_owned(), message: failure.to_string() };
    let _ = client
        .write(&if client.sequence == 0 { error.encode_as_greeting() } else { error.encode() })
        .await;
    None
}

async fn relay_login(
    client: &mut LoginStream<&mut TcpStream>,
    route: &EdgeRoute,
    access: &LocalAccess,
) -> Result<TlsStream<TcpStream>> {
    if !access.admits(client.stream).await {
        return Err(Failure::other(OTHER_USER_MESSAGE));
    }
    let (address, stream) = route.connect().await?;
    stream.set_nodelay(true).map_err(Failure::connection_lost)?;
    let mut plain = LoginStream::new(stream);
    let silent = || {
        Failure::other(format!(
            "{address} sent no greeting, so it is not the MySQL port of an edge"
        ))
    };
    let mut greeting = tokio::time::timeout(GREETING_TIMEOUT, plain.read_greeting())
        .await
        .map_err(|_| silent())??;
    // The edge is not verified yet, so it must not choose the challenge for the local password.
    greeting.challenge.nonce = hex::encode(rand::random::<[u8; 10]>()).into_bytes();
    greeting.capabilities &= capability::OFFERED & !capability::SSL | capability::MYSQL;
    let mut request = check_local_password(client, &greeting, &access.password).await?;
    access.was_used.store(true, Ordering::Relaxed);
    request.capabilities |= capability::SSL;
    (request.user, request.method) =
        (name_without_kind(&route.principal).to_owned(), CACHING_SHA2_PASSWORD.to_owned());
    // The edge needs only to see that there is a password.
    request.response.fill(1);
    let payload = request.encode();
    plain.write(payload.get(..TLS_REQUEST_BYTES).unwrap_or_default()).await?;
    let tls = pg_client::start_tls(
        plain.stream,
        split_edge_address(&address)?.0,
        route.settings.ca_path()?,
        PeerRole::Edge,
    )
    .await?;
    let mut edge = LoginStream { stream: tls, sequence: plain.sequence };
    edge.write(&payload).await?;
    let mut answer = edge.read().await?;
    if answer == FULL_AUTHENTICATION {
        edge.write(&[route.valid_token().await?.as_bytes(), b"\0"].concat()).await?;
        answer = edge.read().await?;
    }
    if let Some(error) = ErrorPacket::parse(&answer) {
        return Err(Failure::other(error.message));
    }
    client.write(&FAST_AUTHENTICATION).await?;
    client.write(&answer).await?;
    Ok(edge.stream)
}

/// Greets the client, and returns its request if it proves that it knows `password`.
async fn check_local_password(
    client: &mut LoginStream<&mut TcpStream>,
    greeting: &Greeting,
    password: &str,
) -> Result<LoginRequest> {
    client.write(&greeting.encode()).await?;
    let request = LoginRequest::parse(&client.read().await?);
    let mut request = request.ok_or_else(|| {
        Failure::other("the login request is invalid; turn SSL off for this local port")
    })?;
    if request.method != CACHING_SHA2_PASSWORD {
        client.write(&greeting.challenge.encode_switch()).await?;
        request.response = client.read().await?;
    }
    // After a switch, some clients take the terminator for a part of the challenge.
    let nonce = &greeting.challenge.nonce;
    let is_proof = |nonce: &[u8]| {
        aws_lc_rs::constant_time::verify_slices_are_equal(
            &request.response,
            &caching_sha2_response(password.as_bytes(), nonce),
        )
        .is_ok()
    };
    if is_proof(nonce) || is_proof(&[nonce, &[0][..]].concat()) {
        Ok(request)
    } else {
        Err(Failure::other(WRONG_PASSWORD_MESSAGE))
    }
}
