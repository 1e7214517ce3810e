//! Logs in to an edge's MySQL port: for a client at a local port, or for the command's own calls.

use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use writ_edge_mysql::EdgeCall;
use writ_edge_mysql::wire::command;
use writ_edge_mysql::wire::error::ErrorPacket;
use writ_edge_mysql::wire::handshake::{
    AuthChallenge, CACHING_SHA2_PASSWORD, FAST_AUTHENTICATION, FULL_AUTHENTICATION, Greeting,
    LoginRequest, NATIVE_PASSWORD, TLS_REQUEST_BYTES, UTF8MB4_COLLATION, caching_sha2_response,
    capability, native_password_response,
};
use writ_edge_mysql::wire::reply::{ReplyPart, ReplyReader, parse_text_row};
use writ_model::config::DatabaseEngine;
use writ_node::peer::PeerRole;

use super::MysqlEngine;
use super::packets::LoginStream;
use crate::edge_route::{EdgeRoute, name_without_kind, split_edge_address};
use crate::engines::connect::{
    ClientConnector, ClientProgram, LocalAccess, OTHER_USER_MESSAGE, WRONG_PASSWORD_MESSAGE,
};
use crate::failure::{Failure, Result};
use crate::pg_client;
use crate::settings::ClientSettings;

/// The time in which an edge must greet. It may wait for a database that was idle.
const GREETING_TIMEOUT: Duration = Duration::from_secs(50);

#[tonic::async_trait]
impl ClientConnector for MysqlEngine {
    fn client_program(&self) -> ClientProgram {
        ClientProgram {
            name: "mariadb or mysql",
            packages: "Debian: mariadb-client; Homebrew: mysql-client",
        }
    }

    async fn direct_client_command(&self, _: &EdgeRoute) -> Result<Option<Command>> {
        Ok(None)
    }

    /// Option files are ignored, because a password in one would take precedence.
    fn local_client_command(&self, route: &EdgeRoute, port: u16, password: &str) -> Command {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let has_mariadb = std::env::split_paths(&path).any(|dir| {
            dir.join("mariadb").with_extension(std::env::consts::EXE_EXTENSION).exists()
        });
        let mut command = Command::new(if has_mariadb { "mariadb" } else { "mysql" });
        let user = name_without_kind(&route.principal);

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

    fn migration_variables(
        &self,
        database: &str,
        port: u16,
        password: &str,
    ) -> Vec<(&'static str, String)> {
        let place = format!("127.0.0.1:{port}/{database}");
        vec![
            ("DATABASE_URL", format!("mysql://writ:{password}@{place}")),
            ("JDBC_DATABASE_URL", format!("jdbc:mysql://{place}?user=writ&password={password}")),
            ("MYSQL_HOST", "127.0.0.1".to_owned()),
            ("MYSQL_TCP_PORT", port.to_string()),
            ("MYSQL_PWD", password.to_owned()),
        ]
    }

    async fn log_in(
        &self,
        client: &mut TcpStream,
        route: &EdgeRoute,
        access: &LocalAccess,
    ) -> Option<TlsStream<TcpStream>> {
        let mut client = LoginStream::new(client);
        let failure = match relay_login(&mut client, route, access).await {
            Ok(edge) => return Some(edge),
            Err(failure) => failure,
        };
        let error = ErrorPacket {
            number: 1045,
            sqlstate: "28000".to_owned(),
            message: failure.to_string(),
        };
        let _ = client
            .write(&if client.sequence == 0 { error.encode_as_greeting() } else { error.encode() })
            .await;
        None
    }
}

async fn relay_login(
    client: &mut LoginStream<&mut TcpStream>,
    route: &EdgeRoute,
    access: &LocalAccess,
) -> Result<TlsStream<TcpStream>> {
    if !access.admits(client.stream).await {
        return Err(Failure::other(OTHER_USER_MESSAGE));
    }
    let (edge, mut greeting) = GreetedEdge::connect(route).await?;
    // The edge is not verified yet, so it must not choose the challenge for the local password.
    greeting.challenge.nonce = hex::encode(writ_node::random::bytes::<10>()).into_bytes();
    greeting.capabilities &= capability::OFFERED & !capability::SSL | capability::MYSQL;
    let request = check_local_password(client, &greeting, &access.password).await?;
    access.was_used.store(true, Ordering::Relaxed);

    let uses_sha2 = request.method == CACHING_SHA2_PASSWORD;
    let (edge, answer) = edge.log_in(route, request).await?;
    if uses_sha2 {
        client.write(&FAST_AUTHENTICATION).await?;
    }
    client.write(&answer).await?;
    Ok(edge.stream)
}

/// A connection to an edge that has sent its greeting.
struct GreetedEdge {
    address: String,
    plain: LoginStream<TcpStream>,
}

impl GreetedEdge {
    async fn connect(route: &EdgeRoute) -> Result<(Self, Greeting)> {
        let (address, stream) = route.connect().await?;
        stream.set_nodelay(true).map_err(Failure::connection_lost)?;
        let mut plain = LoginStream::new(stream);
        let silent = |_| {
            Failure::other(format!(
                "{address} sent no greeting, so it is not the MySQL port of an edge"
            ))
        };
        let greeting = tokio::time::timeout(GREETING_TIMEOUT, plain.read_greeting())
            .await
            .map_err(silent)??;
        Ok((Self { address, plain }, greeting))
    }

    /// Completes the MySQL login on a connection to an edge (Writ's proxy) that has sent its
    /// greeting. The user is the route's principal, and the password is the route's token.
    ///
    /// Returns the TLS connection and the edge's OK packet.
    async fn log_in(
        mut self,
        route: &EdgeRoute,
        mut request: LoginRequest,
    ) -> Result<(LoginStream<TlsStream<TcpStream>>, Vec<u8>)> {
        request.capabilities |= capability::SSL;
        request.user = name_without_kind(&route.principal).to_owned();
        request.method = CACHING_SHA2_PASSWORD.to_owned();
        // This field normally holds a hash of the password. The edge needs the token itself and
        // asks for it below, so a placeholder is enough to show that there is a password.
        request.response = vec![1; 32];
        let payload = request.encode();

        // A MySQL client asks for TLS by sending the first bytes of its login request.
        let tls_request = payload.get(..TLS_REQUEST_BYTES).unwrap_or_default();
        self.plain.write(tls_request).await?;
        let (host, _) = split_edge_address(&self.address)?;
        let ca = route.settings.ca_path()?;
        let tls = pg_client::start_tls(self.plain.stream, host, ca, PeerRole::Edge).await?;

        // The complete request follows over TLS. When the edge asks for the password itself, it
        // gets the token.
        let mut edge = LoginStream { stream: tls, sequence: self.plain.sequence };
        edge.write(&payload).await?;
        let mut answer = edge.read().await?;
        if answer == FULL_AUTHENTICATION {
            let token = route.valid_token().await?;
            let password = [token.as_bytes(), b"\0"].concat();
            edge.write(&password).await?;
            answer = edge.read().await?;
        }

        match ErrorPacket::parse(&answer) {
            Some(error) => Err(Failure::other(error.message)),
            None => Ok((edge, answer)),
        }
    }
}

/// Sends `call` to an edge (Writ's proxy) in a new MySQL session of the logged-in user. The edge
/// answers such a call itself, with a JSON document that is returned as `T`.
pub(super) async fn call_edge<T: serde::de::DeserializeOwned>(
    settings: &ClientSettings,
    database: &str,
    edge: Option<&str>,
    call: EdgeCall,
) -> Result<T> {
    let route = EdgeRoute::find(settings, database, DatabaseEngine::Mysql, edge).await?;
    let request = LoginRequest {
        capabilities: capability::REQUIRED | capability::MYSQL,
        collation: UTF8MB4_COLLATION,
        attributes: vec![("program_name".to_owned(), "writ".to_owned())],
        ..LoginRequest::default()
    };
    let (greeted_edge, _) = GreetedEdge::connect(&route).await?;
    let (mut session, _) = greeted_edge.log_in(&route, request).await?;

    // The call is sent as a query. Packet numbers restart at zero with each command.
    let query_packet = [&[command::QUERY], call.query().as_bytes()].concat();
    session.sequence = 0;
    session.write(&query_packet).await?;

    // The answer is a result set whose cells, joined in order, form the JSON document. `reader`
    // tracks the position in the reply, and says what each packet is.
    let mut reader = ReplyReader::Result;
    let mut document = String::new();
    while reader != ReplyReader::Done {
        let payload = session.read().await?;
        let part = reader.advance(&payload).ok_or_else(unreadable_answer)?;
        match part {
            ReplyPart::Row => {
                let cells = parse_text_row(&payload).ok_or_else(unreadable_answer)?;
                document.extend(cells);
            }
            ReplyPart::Error => {
                let error = ErrorPacket::parse(&payload).ok_or_else(unreadable_answer)?;
                return Err(Failure::other(error.message));
            }
            _ => {}
        }
    }

    session.sequence = 0;
    session.write(&[command::QUIT]).await?;
    serde_json::from_str(&document).map_err(|_| unreadable_answer())
}

fn unreadable_answer() -> Failure {
    Failure::other("the edge's answer cannot be read; use the edge's version of writ")
}

/// Greets the client, and returns its request if it proves that it knows `password`.
async fn check_local_password(
    client: &mut LoginStream<&mut TcpStream>,
    greeting: &Greeting,
    password: &str,
) -> Result<LoginRequest> {
    client.write(&greeting.encode()).await?;
    let packet = client.read().await?;
    let Some(mut request) = LoginRequest::parse(&packet) else {
        let message = "the login request is invalid; turn SSL off for this local port";
        return Err(Failure::other(message));
    };

    // A driver that does not name its method has only the older one.
    let is_native = matches!(request.method.as_str(), "" | NATIVE_PASSWORD);
    let method = if is_native { NATIVE_PASSWORD } else { CACHING_SHA2_PASSWORD };
    let challenge = AuthChallenge { method: method.to_owned(), ..greeting.challenge.clone() };

    // A client can wait with its response until the server asks for its own method.
    let mut knows_password = proves_password(&request.response, password, &challenge);
    let may_switch = request.capabilities & capability::PLUGIN_AUTH != 0;
    if !knows_password && may_switch && request.method != CACHING_SHA2_PASSWORD {
        client.write(&challenge.encode_switch()).await?;
        knows_password = proves_password(&client.read().await?, password, &challenge);
    }
    if !knows_password {
        return Err(Failure::other(WRONG_PASSWORD_MESSAGE));
    }

    request.method = challenge.method;
    Ok(request)
}

/// Returns true if `response` answers `challenge` with `password`.
fn proves_password(response: &[u8], password: &str, challenge: &AuthChallenge) -> bool {
    let respond = match challenge.method.as_str() {
        NATIVE_PASSWORD => native_password_response,
        _ => caching_sha2_response,
    };

    // After a switch, some clients include the nonce's zero terminator in their hash.
    let terminated_nonce = [challenge.nonce.as_slice(), b"\0"].concat();
    [&challenge.nonce, &terminated_nonce].into_iter().any(|nonce| {
        let expected = respond(password.as_bytes(), nonce);
        aws_lc_rs::constant_time::verify_slices_are_equal(response, &expected).is_ok()
    })
}
