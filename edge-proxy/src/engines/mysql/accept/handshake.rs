//! The packets that a MySQL client exchanges with the edge until it has sent its token.

use std::io;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use writ_edge_mysql::wire::handshake::{
    AuthChallenge, CACHING_SHA2_PASSWORD, CHALLENGE_BYTES, FULL_AUTHENTICATION, Greeting,
    LoginRequest, capability,
};
use writ_model::Secret;

use crate::engines::mysql::session::connection_ids::greeting_id;
use crate::engines::mysql::upstream::packets::PacketStream;
use crate::login::RandomSource;
use crate::stream::ClientStream;

pub(super) type ClientPackets = PacketStream<ClientStream>;

/// Returns the greeting for one client. It has the server's version, because drivers choose their SQL by it.
pub(super) fn new_greeting(server: &Greeting, random: &RandomSource) -> Greeting {
    let mut id = [0; 4];
    let mut nonce = [0; CHALLENGE_BYTES];
    random(&mut id);
    random(&mut nonce);
    // Some clients read the challenge as ASCII text.
    let challenge = AuthChallenge {
        method: CACHING_SHA2_PASSWORD.to_owned(),
        nonce: nonce.map(|it| b'0' + it % 64).to_vec(),
    };
    let capabilities = capability::OFFERED | server.capabilities & capability::MYSQL;
    Greeting { connection_id: greeting_id(id), capabilities, challenge, ..server.clone() }
}

/// Sends the greeting, starts TLS if the client asks for it, and reads the login request.
pub(super) async fn read_login_request(
    tcp: TcpStream,
    greeting: &Greeting,
    tls: &TlsAcceptor,
) -> io::Result<(ClientPackets, Option<LoginRequest>)> {
    let mut plain = PacketStream::new(tcp, 0);
    plain.write(&greeting.encode()).await?;
    let first = plain.read_login_packet().await?;
    if !LoginRequest::is_tls_request(&first) {
        return Ok((
            PacketStream::new(ClientStream::Plain(plain.stream), plain.sequence),
            LoginRequest::parse(&first),
        ));
    }
    let stream = ClientStream::Tls(Box::new(tls.accept(plain.stream).await?));
    let mut packets = PacketStream::new(stream, plain.sequence);
    let request = packets.read_login_packet().await.ok().and_then(|it| LoginRequest::parse(&it));
    Ok((packets, request))
}

/// Asks the client for its password in clear, which every client sends over TLS without an option. Returns `None` if it
/// has no password.
pub(super) async fn read_password(
    packets: &mut ClientPackets,
    request: &LoginRequest,
    greeting: &Greeting,
) -> io::Result<Option<Secret<String>>> {
    let mut response = request.response.clone();
    if request.method != CACHING_SHA2_PASSWORD {
        packets.write(&greeting.challenge.encode_switch()).await?;
        response = packets.read_login_packet().await?;
    }
    if matches!(response[..], [] | [0]) {
        return Ok(None);
    }
    packets.write(&FULL_AUTHENTICATION).await?;
    let mut password = packets.read_login_packet().await?;
    password.pop_if(|last| *last == 0);
    Ok(String::from_utf8(password).ok().filter(|it| !it.is_empty()).map(Secret::new))
}
