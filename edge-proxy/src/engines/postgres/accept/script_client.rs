//! The connection on which `writ approvals` sends a script to the edge, for a database of any engine.
//!
//! It uses PostgreSQL's port and framing. The client logs in with a token, and sends one Query whose text is a `QueryScript`.
//! Each row of the answer is a `QueryUpdate`. Both are protobuf messages in hexadecimal digits.

use std::io;
use std::net::SocketAddr;

use bytes::{BufMut, BytesMut};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::mpsc::UnboundedReceiver;
use writ_edge_postgres::wire::write::framed;
use writ_model::approval::SHOWN_TEXT_BYTES_MAX;
use writ_model::{Secret, sqlstate};
use writ_node::token::VerifiedToken;
use writ_proto::v1::{self, query_update::Update};

use super::acceptor::{ClientAcceptor, ScriptHandshake, tls_required_refusal};
use super::authentication::authentication_timeout_refusal;
use super::handshake::close_gracefully;
use crate::refusal::ClientRefusal;
use crate::stream::ClientStream;

/// The longest Query, in bytes. A script that is somewhat too long gets a better error when it is checked.
const QUERY_BYTES_MAX: usize = 16 * SHOWN_TEXT_BYTES_MAX;
/// The attributes of a result column of the type `text`.
const TEXT_COLUMN: &[u8] = b"\0\0\0\0\0\0\0\0\0\x19\xff\xff\xff\xff\xff\xff\0\0";

/// An authenticated user of a script or a query.
pub(crate) struct TokenCaller {
    pub(crate) token: Secret<String>,
    pub(crate) verified: VerifiedToken,
    pub(crate) address: SocketAddr,
    pub(crate) is_tls: bool,
    /// The name of the database.
    pub(crate) database: String,
}

/// The connection of a client that has sent its script.
pub(crate) struct ScriptConnection {
    stream: ClientStream,
    _permit: OwnedSemaphorePermit,
}

impl ClientAcceptor {
    /// Authenticates the client and reads its script, or tells the client why not.
    pub(crate) async fn accept_script(
        &self,
        handshake: ScriptHandshake,
    ) -> Option<(ScriptConnection, TokenCaller, v1::QueryScript)> {
        let ScriptHandshake { mut stream, startup, address } = handshake;
        let login = async {
            if matches!(stream, ClientStream::Plain(_)) && !self.transport.plaintext {
                return Err(tls_required_refusal());
            }
            let permit = self.login.reserve_session_permit()?;

            let user = startup.get("user").unwrap_or_default();
            let config = || self.login.databases.config();
            let (token, verified) = self
                .authenticator
                .authenticate_with_token(&mut stream, user, &config, address.ip())
                .await?;
            let database = startup.get("database").unwrap_or_default().to_owned();
            let caller =
                TokenCaller { token, verified, address, is_tls: stream.is_tls(), database };

            let script = read_script(&mut stream).await.map_err(|error| {
                let reason = format!("could not read the script: {error}");
                ClientRefusal::new(
                    sqlstate::PROTOCOL_VIOLATION,
                    reason,
                    "send it with `writ approvals request`",
                )
            })?;
            Ok((permit, caller, script))
        };

        let login = tokio::time::timeout(self.login.limits.login_timeout(), login).await;
        match login.unwrap_or_else(|_| Err(authentication_timeout_refusal())) {
            Ok((permit, caller, script)) => {
                Some((ScriptConnection { stream, _permit: permit }, caller, script))
            }
            Err(refusal) => {
                self.refuse_client(&mut stream, &startup, address, refusal).await;
                None
            }
        }
    }
}

async fn write_all(stream: &mut ClientStream, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Completes the login, and reads the client's Query.
async fn read_script(stream: &mut ClientStream) -> io::Result<v1::QueryScript> {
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
    let encoded =
        hex::decode(body.strip_suffix(b"\0").unwrap_or_default()).map_err(io::Error::other)?;
    v1::QueryScript::decode(encoded.as_slice()).map_err(io::Error::other)
}

impl ScriptConnection {
    /// Sends the updates until there are no more. Returns early if the client disconnects.
    pub(crate) async fn send_updates(
        mut self,
        mut updates: UnboundedReceiver<Update>,
    ) -> io::Result<()> {
        let mut out = BytesMut::new();
        framed(b'T', &mut out, |out| {
            out.put_i16(1);
            out.put_slice(b"update\0");
            out.put_slice(TEXT_COLUMN);
        });

        loop {
            let update = tokio::select! {
                update = updates.recv() => update,
                // The client has nothing more to say, except that it leaves.
                _ = self.stream.read_u8() => return Ok(()),
            };
            let Some(update) = update else { break };

            let digits = hex::encode(v1::QueryUpdate { update: Some(update) }.encode_to_vec());
            framed(b'D', &mut out, |out| {
                out.put_i16(1);
                out.put_i32(i32::try_from(digits.len()).unwrap_or(i32::MAX));
                out.put_slice(digits.as_bytes());
            });
            write_all(&mut self.stream, &out.split()).await?;
        }

        framed(b'C', &mut out, |out| out.put_slice(b"SELECT\0"));
        framed(b'Z', &mut out, |out| out.put_u8(b'I'));
        write_all(&mut self.stream, &out).await?;
        close_gracefully(self.stream).await;
        Ok(())
    }
}
