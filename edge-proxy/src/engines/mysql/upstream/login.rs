//! Logs in to a MySQL or MariaDB server, with the method that it requests.

use std::fmt::Display;

use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{
    AuthChallenge, CACHING_SHA2_PASSWORD, FAST_AUTHENTICATION, FULL_AUTHENTICATION, Greeting,
    LoginRequest, NATIVE_PASSWORD, TLS_REQUEST_BYTES, caching_sha2_response, capability,
    native_password_response,
};
use writ_edge_mysql::wire::reply::{ReplyPart, ReplyReader};
use writ_model::Secret;
use writ_model::config::{Database, UpstreamTls};
use writ_model::server::ServerAddress;

use super::MysqlConnection;
use super::packets::PacketStream;
use crate::upstream::{
    ConnectError, ConnectTarget, ServerError, UpstreamStream, UsedCredentials, format_host_port,
    session_counter_key, stream, tls,
};

/// The method of cloud logins, whose password is a token.
const CLEAR_PASSWORD: &str = "mysql_clear_password";
/// The most packets that a server may send after the login request.
const LOGIN_PACKETS_MAX: usize = 4;
/// The errors for a wrong user or password, and for a locked account. MySQL picks a random plugin for an unknown user, and
/// reports 1524 if that plugin is not loaded.
const ACCESS_DENIED_ERRORS: [u16; 5] = [1045, 1524, 1698, 3118, 4151];

/// Returns the error for a peer that violated the protocol, or closed the connection.
fn protocol_error(reason: impl Display) -> ConnectError {
    ConnectError::Protocol(format!(
        "{reason}; check that the database's host and port are those of MySQL or MariaDB"
    ))
}

fn refused_error(database: &Database, reason: String, is_rejected: bool) -> ConnectError {
    ConnectError::AuthenticationRefused {
        address: format_host_port(database),
        role: database.username.clone(),
        reason,
        is_rejected,
    }
}

/// Returns the error for a packet that the login cannot continue with.
fn unexpected_packet_error(database: &Database, payload: &[u8]) -> ConnectError {
    match ErrorPacket::parse(payload) {
        Some(error) if ACCESS_DENIED_ERRORS.contains(&error.number) => {
            refused_error(database, format!("{error}; check the account's password and host"), true)
        }
        Some(error) => ConnectError::Server(ServerError {
            message: error.to_string(),
            sqlstate: error.sqlstate,
        }),
        None => protocol_error("the server sent an unexpected packet"),
    }
}

/// Returns the first response of an authentication method.
fn respond(
    database: &Database,
    challenge: &AuthChallenge,
    password: &Secret<String>,
) -> Result<Vec<u8>, ConnectError> {
    let password = password.expose().as_bytes();
    let is_verified = matches!(database.tls, UpstreamTls::VerifyCa | UpstreamTls::VerifyFull);
    let reason = match challenge.method.as_str() {
        NATIVE_PASSWORD | CACHING_SHA2_PASSWORD if password.is_empty() => return Ok(Vec::new()),
        NATIVE_PASSWORD => return Ok(native_password_response(password, &challenge.nonce)),
        CACHING_SHA2_PASSWORD => return Ok(caching_sha2_response(password, &challenge.nonce)),
        CLEAR_PASSWORD if is_verified => return Ok([password, b"\0"].concat()),
        CLEAR_PASSWORD => "the server requests a cleartext password, but its identity is not verified; set --tls verify-full for the database".to_owned(),
        other => format!("the account uses the authentication method {other}; change it to {CACHING_SHA2_PASSWORD} or {NATIVE_PASSWORD}"),
    };
    Err(refused_error(database, reason, false))
}

/// Connects to one MySQL server, and logs in by sending `request` with the credential of `target`.
///
/// `used` supplies the password, and remembers it so that the caller can try another one if the
/// server rejects it.
pub(super) async fn log_in(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    mut request: LoginRequest,
    used: &mut UsedCredentials,
) -> Result<MysqlConnection, ConnectError> {
    let database = target.database;
    // A rotated secret may name another user than the configured one.
    let alternate_user = used.prepare_login_attempt(target).await?;
    request.user = alternate_user.unwrap_or_else(|| database.username.clone());

    let tcp = stream::connect_tcp(database).await?;
    let key = session_counter_key(server, database);
    let counter = target.credentials.connection_counts.counter_for(&key);
    counter.begin_login();
    let login = exchange_login_packets(target, server, tcp, request, used).await;
    counter.end_login(&login);
    login
}

async fn exchange_login_packets(
    target: ConnectTarget<'_>,
    server: &ServerAddress,
    tcp: tokio::net::TcpStream,
    mut request: LoginRequest,
    used: &mut UsedCredentials,
) -> Result<MysqlConnection, ConnectError> {
    let database = target.database;

    // The server speaks first. Its greeting has the challenge for the password.
    let first_sequence = 0;
    let mut plain = PacketStream::new(tcp, first_sequence);
    let payload = plain.read_login_packet().await.map_err(protocol_error)?;
    let greeting =
        Greeting::parse(&payload).ok_or_else(|| unexpected_packet_error(database, &payload))?;

    let password = if target.has_password() {
        used.password(target).await?
    } else {
        Secret::new(String::new())
    };
    answer_first_challenge(database, &greeting, &password, &mut request)?;

    // Of the requested capabilities, keep only those that the edge can pass through.
    request.capabilities &= capability::FORWARDED;
    request.has_extended_metadata &= greeting.has_extended_metadata;
    if !request.has_extended_metadata {
        request.capabilities |= capability::MYSQL;
    }

    // Switch to TLS before the login request is sent, unless TLS is disabled.
    let mut packets = if database.tls == UpstreamTls::Disable {
        PacketStream::new(UpstreamStream::Plain(plain.stream), plain.sequence)
    } else {
        check_tls_support(database, &greeting)?;
        request.capabilities |= capability::SSL;
        switch_to_tls(target, plain, &request, used).await?
    };

    packets.write(&request.encode()).await.map_err(protocol_error)?;
    let status = authenticate(&mut packets, database, &password).await?;
    Ok(MysqlConnection { packets, server: server.clone(), greeting, status, warning_count: 0 })
}

/// Puts the answer to the greeting's challenge into the login request.
fn answer_first_challenge(
    database: &Database,
    greeting: &Greeting,
    password: &Secret<String>,
    request: &mut LoginRequest,
) -> Result<(), ConnectError> {
    // The server asks again if the account has another method.
    let method = if greeting.challenge.method == CACHING_SHA2_PASSWORD {
        CACHING_SHA2_PASSWORD
    } else {
        NATIVE_PASSWORD
    };
    request.method = method.to_owned();
    let challenge = AuthChallenge { method: method.to_owned(), ..greeting.challenge.clone() };
    request.response = respond(database, &challenge, password)?;
    Ok(())
}

/// Fails unless the server's greeting offers TLS.
fn check_tls_support(database: &Database, greeting: &Greeting) -> Result<(), ConnectError> {
    if greeting.capabilities & capability::SSL != 0 {
        return Ok(());
    }
    let reason = "the server does not support TLS; give it a certificate, or set the database's tls to disable if the network is private";
    Err(ConnectError::Tls { address: format_host_port(database), reason: reason.to_owned() })
}

/// Asks the server for TLS, and runs the TLS handshake.
async fn switch_to_tls(
    target: ConnectTarget<'_>,
    mut plain: PacketStream<tokio::net::TcpStream>,
    request: &LoginRequest,
    used: &mut UsedCredentials,
) -> Result<PacketStream<UpstreamStream>, ConnectError> {
    // The request for TLS is the start of the login request.
    let encoded = request.encode();
    let tls_request = encoded.get(..TLS_REQUEST_BYTES).unwrap_or_default();
    plain.write(tls_request).await.map_err(protocol_error)?;

    let tls = tls::handshake(target, plain.stream, Some(used)).await?;
    Ok(PacketStream::new(UpstreamStream::Tls(Box::new(tls)), plain.sequence))
}

/// Answers a MySQL server's authentication packets, after the login request has been sent. Returns
/// the server's status flags once it accepts the login.
async fn authenticate(
    packets: &mut PacketStream<UpstreamStream>,
    database: &Database,
    password: &Secret<String>,
) -> Result<u16, ConnectError> {
    // The number of packets is limited, so that a server cannot prolong the login forever.
    for _ in 0..LOGIN_PACKETS_MAX {
        let payload = packets.read_login_packet().await.map_err(protocol_error)?;
        let response = if let Some(challenge) = AuthChallenge::parse_switch(&payload) {
            // The account has another authentication method, with a new challenge.
            respond(database, &challenge, password)?
        } else if payload == FAST_AUTHENTICATION {
            // The server has accepted a cached password. Its OK packet follows.
            continue;
        } else if payload == FULL_AUTHENTICATION && packets.stream.is_tls() {
            // The server asks for the password itself, which is sent only over TLS.
            [password.expose().as_bytes(), b"\0"].concat()
        } else if payload == FULL_AUTHENTICATION {
            // Without TLS, the password cannot be sent safely, so the login fails.
            let reason = format!(
                "{CACHING_SHA2_PASSWORD} needs TLS; set --tls verify-full or --tls require for the database"
            );
            let is_rejected = false;
            return Err(refused_error(database, reason, is_rejected));
        } else if let Some(ReplyPart::End { status, .. }) = ReplyReader::Result.advance(&payload) {
            // An OK packet ends the login.
            return Ok(status);
        } else {
            return Err(unexpected_packet_error(database, &payload));
        };
        packets.write(&response).await.map_err(protocol_error)?;
    }

    Err(protocol_error("the server sent too many packets during login"))
}
