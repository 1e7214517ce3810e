//! Authenticates to a database server with the method that it requests.

use bytes::{Buf, Bytes, BytesMut};
use postgres_protocol::authentication::md5_hash;
use writ_edge_postgres::auth::scram::client::{ClientBinding, ExpectServerFirst};
use writ_edge_postgres::auth::scram::{SCRAM, SCRAM_PLUS};
use writ_model::config::{Database, UpstreamTls};
use writ_model::crypto::is_fips_mode;

use super::error::parse_server_error;
use super::error::protocol_error;
use super::frames::{self, BackendFrame};
use super::{UpstreamConnection, unexpected_message_error};
use crate::upstream::{
    ConnectError, ConnectTarget, ServerError, UpstreamStream, UsedCredentials, format_host_port,
    tls,
};

/// The request in an Authentication message.
enum ServerAuthRequest {
    Nothing,
    ClearText,
    Md5([u8; 4]),
    Sasl(Vec<String>),
    SaslContinue(Bytes),
    SaslFinal(Bytes),
}

/// Answers the server's authentication requests until it sends AuthenticationOk.
pub(super) async fn authenticate(
    upstream: &mut UpstreamConnection,
    target: ConnectTarget<'_>,
    used: &mut UsedCredentials,
) -> Result<(), ConnectError> {
    let database = target.database;
    match read_auth_request(upstream, database).await? {
        ServerAuthRequest::Nothing => return Ok(()),
        ServerAuthRequest::ClearText => {
            // Without a verified certificate, an impostor could receive the password.
            let verifies_certificate =
                matches!(database.tls, UpstreamTls::VerifyCa | UpstreamTls::VerifyFull);
            let is_plaintext = matches!(upstream.stream, UpstreamStream::Plain(_));
            if !verifies_certificate || is_plaintext {
                let reason = "the server requests a cleartext password, but its identity is not verified; set --tls verify-full for the database, or let the server use scram-sha-256";
                return Err(auth_refused_error(database, reason.to_owned()));
            }
            let password = used.password(target).await?;
            send_auth_response(upstream, &[password.expose().as_bytes(), b"\0"]).await?;
        }
        ServerAuthRequest::Md5(_) if is_fips_mode() => {
            let reason = "the server requests an MD5 password, which a FIPS build refuses; set password_encryption to scram-sha-256 on the server and reset the role's password";
            return Err(auth_refused_error(database, reason.to_owned()));
        }
        ServerAuthRequest::Md5(salt) => {
            let password = used.password(target).await?;
            let hash = md5_hash(database.username.as_bytes(), password.expose().as_bytes(), salt);
            send_auth_response(upstream, &[hash.as_bytes(), b"\0"]).await?;
        }
        ServerAuthRequest::Sasl(mechanisms) => {
            return authenticate_scram(upstream, target, &mechanisms, used).await;
        }
        // These requests are valid only within a SASL exchange.
        ServerAuthRequest::SaslContinue(_) | ServerAuthRequest::SaslFinal(_) => {
            return Err(unexpected_message_error(b'R'));
        }
    }

    // After a password, the server must send AuthenticationOk, which requests nothing more.
    match read_auth_request(upstream, database).await? {
        ServerAuthRequest::Nothing => Ok(()),
        _ => Err(unexpected_message_error(b'R')),
    }
}

/// Runs a SCRAM exchange, in which both sides prove that they know the password. `mechanisms` are
/// the SASL mechanisms that the server offers.
async fn authenticate_scram(
    upstream: &mut UpstreamConnection,
    target: ConnectTarget<'_>,
    mechanisms: &[String],
    used: &mut UsedCredentials,
) -> Result<(), ConnectError> {
    let database = target.database;
    let unproven_server_error = |_| {
        auth_refused_error(database, "the server's SCRAM response does not prove that it knows the password; check the credential and that this is the right server".to_owned())
    };
    let (mechanism, binding) = choose_scram_mechanism(&upstream.stream, database, mechanisms)?;

    // Send the client-first message.
    let password = used.password(target).await?;
    let scram = ExpectServerFirst::new(binding, writ_node::random::bytes());
    let client_first = scram.client_first().into_bytes();
    let length = u32::try_from(client_first.len()).unwrap_or(u32::MAX).to_be_bytes();
    send_auth_response(upstream, &[mechanism.as_bytes(), b"\0", &length, &client_first]).await?;

    // Answer the server's challenge with our proof.
    let ServerAuthRequest::SaslContinue(data) = read_auth_request(upstream, database).await? else {
        return Err(unexpected_message_error(b'R'));
    };
    let (scram, proof) = scram.answer(&data, password.expose()).map_err(unproven_server_error)?;
    send_auth_response(upstream, &[proof.as_bytes()]).await?;

    // The server must sign the exchange before AuthenticationOk, to prove that it has the password.
    let ServerAuthRequest::SaslFinal(data) = read_auth_request(upstream, database).await? else {
        return Err(unexpected_message_error(b'R'));
    };
    scram.verify(&data).map_err(unproven_server_error)?;

    match read_auth_request(upstream, database).await? {
        ServerAuthRequest::Nothing => Ok(()),
        _ => Err(unexpected_message_error(b'R')),
    }
}

/// Chooses one of the server's `mechanisms`, and the channel binding to use with it.
fn choose_scram_mechanism(
    stream: &UpstreamStream,
    database: &Database,
    mechanisms: &[String],
) -> Result<(&'static str, ClientBinding), ConnectError> {
    let offers = |name: &str| mechanisms.iter().any(|mechanism| mechanism == name);
    let certificate_hash = match stream {
        UpstreamStream::Tls(stream) => tls::server_channel_binding(stream),
        UpstreamStream::Plain(_) | UpstreamStream::Local(..) => None,
    };

    // Bind the exchange to the server's certificate if both sides can. Otherwise, tell the server
    // whether binding was possible, so that it can detect a downgrade.
    let (mechanism, binding) = match certificate_hash {
        Some(hash) if offers(SCRAM_PLUS) => (SCRAM_PLUS, ClientBinding::EndPoint(hash)),
        Some(_) => (SCRAM, ClientBinding::NotOffered),
        None => (SCRAM, ClientBinding::Impossible),
    };

    if !offers(mechanism) {
        let reason = format!(
            "the server offers {mechanisms:?} but not {SCRAM}; set password_encryption to scram-sha-256 on the server and reset the role's password"
        );
        return Err(auth_refused_error(database, reason));
    }
    Ok((mechanism, binding))
}

/// Sends a PasswordMessage, SASLInitialResponse or SASLResponse: all have the tag `p`.
async fn send_auth_response(
    upstream: &mut UpstreamConnection,
    parts: &[&[u8]],
) -> Result<(), ConnectError> {
    let mut out = BytesMut::new();
    frames::put_frame(&mut out, b'p', parts)
        .ok_or_else(|| protocol_error("the password is too long"))?;
    Ok(upstream.send(&out).await?)
}

async fn read_auth_request(
    upstream: &mut UpstreamConnection,
    database: &Database,
) -> Result<ServerAuthRequest, ConnectError> {
    loop {
        let BackendFrame { tag, body } = upstream.read_login_message().await?;
        match tag {
            b'R' => return parse_auth_request(database, body),
            b'E' => return Err(classify_login_error(database, parse_server_error(&body))),
            b'N' | b'v' => {}
            _ => return Err(unexpected_message_error(tag)),
        }
    }
}

fn parse_auth_request(
    database: &Database,
    mut body: Bytes,
) -> Result<ServerAuthRequest, ConnectError> {
    let short = || protocol_error("truncated authentication request");
    let kind = body.try_get_i32().map_err(|_| short())?;
    match kind {
        0 => Ok(ServerAuthRequest::Nothing),
        3 => Ok(ServerAuthRequest::ClearText),
        5 => Ok(ServerAuthRequest::Md5(body.first_chunk::<4>().copied().ok_or_else(short)?)),
        10 => Ok(ServerAuthRequest::Sasl(parse_mechanisms(&body))),
        11 => Ok(ServerAuthRequest::SaslContinue(body)),
        12 => Ok(ServerAuthRequest::SaslFinal(body)),
        _ => {
            let reason = format!(
                "the server requests authentication method {kind}, which the edge does not support; use scram-sha-256 in its pg_hba.conf"
            );
            Err(auth_refused_error(database, reason))
        }
    }
}

fn parse_mechanisms(body: &[u8]) -> Vec<String> {
    let names = body.split(|byte| *byte == 0).take_while(|name| !name.is_empty());
    names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

fn auth_refused_error(database: &Database, reason: String) -> ConnectError {
    ConnectError::AuthenticationRefused {
        address: format_host_port(database),
        role: database.username.clone(),
        reason,
        is_rejected: false,
    }
}

/// Classifies a server error during login. SQLSTATE class 28 is an authentication failure.
pub(super) fn classify_login_error(database: &Database, error: ServerError) -> ConnectError {
    if !error.sqlstate.starts_with("28") {
        return ConnectError::Server(error);
    }
    let next = "check the role, its password and the server's pg_hba.conf";
    ConnectError::AuthenticationRefused {
        address: format_host_port(database),
        role: database.username.clone(),
        reason: format!("{error}; {next}"),
        is_rejected: true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::postgres::upstream::testing::test_database;

    #[test]
    fn unsupported_auth_methods_are_refused_with_a_hint() {
        let database = test_database();
        let Err(error) = parse_auth_request(&database, Bytes::from_static(b"\0\0\0\x07")) else {
            panic!("GSSAPI was taken");
        };
        assert!(error.to_string().contains("use scram-sha-256"), "{error}");
        assert!(parse_auth_request(&database, Bytes::from_static(b"\0\0")).is_err());
        assert!(parse_auth_request(&database, Bytes::from_static(b"\0\0\0\x05abc")).is_err());
    }

    #[test]
    fn sasl_mechanism_list_ends_at_the_empty_name() {
        assert_eq!(parse_mechanisms(b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0\0"), [SCRAM_PLUS, SCRAM]);
        assert!(parse_mechanisms(b"\0").is_empty());
    }
}
