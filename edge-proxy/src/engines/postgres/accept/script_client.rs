//! The connection on which `writ approvals` sends a script to the edge, for a database of any engine.
//!
//! It uses PostgreSQL's port and framing. The client logs in with a token, and sends one Query whose text is a `QueryScript`.
//! Each row of the answer is a `QueryUpdate`. Both are protobuf messages in hexadecimal digits.
//!
//! `writ databases harden` uses the same kind of connection under another application name. Its Query is a `RoleRequest`, and
//! the only row is the answer. Both are JSON.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio_util::sync::CancellationToken;
use writ_decision::limited_roles::ROLES_APPLICATION_NAME;
use writ_edge_postgres::wire::startup::StartupMessage;
use writ_edge_postgres::wire::write::framed;
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::sqlstate;
use writ_proto::v1;

use super::authentication::authenticate_with_token;
use super::{PostgresAcceptor, ScriptHandshake, tls_required_refusal};
use crate::accept::authenticator::authentication_timeout_refusal;
use crate::accept::closing::close_gracefully;
use crate::local_client::LocalConnector;
use crate::refusal::ClientRefusal;
use crate::role_requests;
use crate::scripts::{ScriptJob, TokenCaller};
use crate::stream::ClientStream;

/// The longest Query, in bytes. A script that is somewhat too long gets a better error when it is checked.
const QUERY_BYTES_MAX: usize = 16 * SHOWN_TEXT_BYTES_MAX;
/// The attributes of a result column of the type `text`.
const TEXT_COLUMN: &[u8] = b"\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";

/// The text of a client's only Query.
enum ClientQuery {
    Script(v1::QueryScript),
    /// A `RoleRequest` in JSON.
    Roles(Vec<u8>),
}

/// The connection of a client that has sent its Query.
struct ScriptConnection {
    stream: ClientStream,
    _permit: OwnedSemaphorePermit,
}

/// Serves a connection to the PostgreSQL port until it closes.
///
/// Most clients open an ordinary session. A script client instead submits several statements at
/// once, to have them approved or run, and gets progress updates in return.
pub(crate) async fn serve_session_or_script(
    connector: Arc<LocalConnector>,
    tcp: TcpStream,
    address: SocketAddr,
) {
    let acceptor = PostgresAcceptor { shared: Arc::clone(&connector.acceptor) };
    // An ordinary session runs to its end in this call. Only a script client is handed back.
    let Some(handshake) = acceptor.serve_connection(tcp, address).await else { return };

    // Boxed, so that ordinary sessions do not reserve the memory.
    let serve_query = Box::pin(async move {
        let acceptor = PostgresAcceptor { shared: Arc::clone(&connector.acceptor) };
        match acceptor.accept_script(*handshake).await {
            Some((connection, caller, ClientQuery::Script(script))) => {
                serve_script(&connector, connection, caller, script).await;
            }
            Some((connection, caller, ClientQuery::Roles(request))) => {
                let (row, outgoing) = unbounded_channel();
                let _ = row.send(role_requests::answer(&connector, &caller, &request).await);
                drop(row);

                let to_json = |answer| serde_json::to_string(&answer).unwrap_or_default();
                let _disconnected = connection.send_rows(outgoing, to_json).await;
            }
            None => {}
        }
    });
    serve_query.await;
}

/// Requests or runs a script, and sends its updates. The script stops if the client disconnects.
async fn serve_script(
    connector: &LocalConnector,
    connection: ScriptConnection,
    caller: TokenCaller,
    script: v1::QueryScript,
) {
    let (updates, outgoing) = unbounded_channel();
    let stop = CancellationToken::new();
    let connector = connector.clone();
    let job = ScriptJob { connector, caller, is_from_console: false, updates, stop: stop.clone() };

    let send_updates = async {
        let to_digits =
            |update| hex::encode(v1::QueryUpdate { update: Some(update) }.encode_to_vec());
        let _disconnected = connection.send_rows(outgoing, to_digits).await;
        stop.cancel();
    };
    tokio::join!(job.serve(script), send_updates);
}

impl PostgresAcceptor {
    /// Authenticates the client and reads its script, or tells the client why not.
    async fn accept_script(
        &self,
        handshake: ScriptHandshake,
    ) -> Option<(ScriptConnection, TokenCaller, ClientQuery)> {
        let ScriptHandshake { mut stream, startup, address } = handshake;

        // One timeout covers both the login and the transfer of the script.
        let login = self.log_in_and_read_script(&mut stream, &startup, address);
        let outcome = tokio::time::timeout(self.shared.login.limits.login_timeout(), login).await;
        match outcome.unwrap_or_else(|_| Err(authentication_timeout_refusal())) {
            Ok((permit, caller, script)) => {
                Some((ScriptConnection { stream, _permit: permit }, caller, script))
            }
            Err(refusal) => {
                self.refuse_client(&mut stream, &startup, address, refusal).await;
                None
            }
        }
    }

    /// Reserves a place among the edge's sessions, authenticates the client, and reads its script.
    async fn log_in_and_read_script(
        &self,
        stream: &mut ClientStream,
        startup: &StartupMessage,
        address: SocketAddr,
    ) -> Result<(OwnedSemaphorePermit, TokenCaller, ClientQuery), ClientRefusal> {
        let is_plaintext = matches!(stream, ClientStream::Plain(_));
        if is_plaintext && !self.shared.transport.plaintext {
            return Err(tls_required_refusal());
        }
        let permit = self.shared.login.reserve_session_permit()?;

        // A script client always logs in with a token.
        let authenticator = &self.shared.authenticator;
        let user = startup.get("user").unwrap_or_default();
        let config = || self.shared.login.databases.config();
        let (token, verified) =
            authenticate_with_token(authenticator, stream, user, &config, address.ip()).await?;
        let database = startup.get("database").unwrap_or_default().to_owned();
        let caller = TokenCaller { token, verified, address, is_tls: stream.is_tls(), database };

        let is_about_roles = startup.get("application_name") == Some(ROLES_APPLICATION_NAME);
        let script = read_query(stream, is_about_roles).await.map_err(|error| {
            let reason = format!("could not read the script: {error}");
            let hint = "send it with `writ approvals request`";
            ClientRefusal::new(sqlstate::PROTOCOL_VIOLATION, reason, hint)
        })?;
        Ok((permit, caller, script))
    }
}

async fn write_all(stream: &mut ClientStream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Completes the login, and reads the client's Query.
async fn read_query(stream: &mut ClientStream, is_about_roles: bool) -> io::Result<ClientQuery> {
    let mut out = BytesMut::new();
    framed(b'R', &mut out, |out| out.put_i32(0));
    framed(b'Z', &mut out, |out| out.put_u8(b'I'));
    write_all(stream, &out).await?;

    let tag = stream.read_u8().await?;
    let length = (stream.read_u32().await? as usize).saturating_sub(4);
    if tag != b'Q' || length > QUERY_BYTES_MAX {
        return Err(io::Error::other("it is too long, or is not a Query"));
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    let text = body.strip_suffix(b"\0").unwrap_or_default();
    if is_about_roles {
        return Ok(ClientQuery::Roles(text.to_vec()));
    }

    let encoded = hex::decode(text).map_err(io::Error::other)?;
    v1::QueryScript::decode(encoded.as_slice()).map(ClientQuery::Script).map_err(io::Error::other)
}

impl ScriptConnection {
    /// Sends the texts of `updates` to the client, as the rows of one PostgreSQL query
    /// result. Returns when there are no more, or early if the client disconnects.
    async fn send_rows<T>(
        mut self,
        mut updates: UnboundedReceiver<T>,
        to_text: impl Fn(T) -> String,
    ) -> io::Result<()> {
        const COLUMN_COUNT: i16 = 1;

        // RowDescription: the result has a single text column. This is sent with the first write.
        let mut out = BytesMut::new();
        framed(b'T', &mut out, |out| {
            out.put_i16(COLUMN_COUNT);
            out.put_slice(b"update\0");
            out.put_slice(TEXT_COLUMN);
        });

        loop {
            let update = tokio::select! {
                update = updates.recv() => update,
                // The client sends nothing after its script, so any input means that it is leaving.
                _ = self.stream.read_u8() => return Ok(()),
            };
            let Some(update) = update else { break };

            // DataRow
            let text = to_text(update);
            framed(b'D', &mut out, |out| {
                out.put_i16(COLUMN_COUNT);
                out.put_i32(i32::try_from(text.len()).unwrap_or(i32::MAX));
                out.put_slice(text.as_bytes());
            });
            write_all(&mut self.stream, &out.split()).await?;
        }

        // CommandComplete and ReadyForQuery end the result.
        framed(b'C', &mut out, |out| out.put_slice(b"SELECT\0"));
        framed(b'Z', &mut out, |out| out.put_u8(b'I'));
        write_all(&mut self.stream, &out).await?;
        close_gracefully(self.stream).await;
        Ok(())
    }
}
