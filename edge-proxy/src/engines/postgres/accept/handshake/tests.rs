//! Tests of the startup handshake over real TCP and TLS, and comparisons with a real PostgreSQL
//! server.

use std::net::SocketAddr;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::client::TlsStream;
use writ_edge_postgres::wire::frame::{body, error_field};

use super::*;
use crate::accept::closing::close_gracefully;
use crate::engines::postgres::accept::testing::{SSL_REQUEST, connect_tls, localhost_tls};
use crate::engines::postgres::upstream::testing::Postgres;

const GSSENC_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];
const DANA: &[u8] = b"user\0dana\0database\0shop\0\0";
const NEGOTIATED: &[u8] = b"v\0\0\0\x0c\0\x03\0\x02\0\0\0\0";
/// A timeout that no passing test reaches.
const PATIENCE: Duration = Duration::from_secs(20);

/// An edge that opens one connection.
struct Edge {
    address: SocketAddr,
    certificate: CertificateDer<'static>,
    opened: JoinHandle<io::Result<HandshakeOutcome>>,
}

impl Edge {
    async fn start() -> Self {
        let (tls, certificate) = localhost_tls();
        let acceptor = tls.current().acceptor(false).clone();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let opened = tokio::spawn(async move {
            let (tcp, _) = listener.accept().await?;
            tokio::time::timeout(PATIENCE, run_handshake(tcp, &acceptor)).await?
        });
        Self { address, certificate, opened }
    }

    async fn tcp(&self) -> TcpStream {
        TcpStream::connect(self.address).await.expect("connected")
    }

    /// Performs the TLS handshake, offering these ALPN protocols.
    async fn tls(&self, tcp: TcpStream, alpn: &[&str]) -> io::Result<TlsStream<TcpStream>> {
        connect_tls(tcp, &self.certificate, alpn).await
    }

    async fn negotiate_tls(&self, alpn: &[&str]) -> io::Result<TlsStream<TcpStream>> {
        let mut tcp = self.tcp().await;
        tcp.write_all(&SSL_REQUEST).await?;
        assert_eq!(tcp.read_u8().await?, b'S');
        self.tls(tcp, alpn).await
    }

    async fn outcome(self) -> io::Result<HandshakeOutcome> {
        self.opened.await.expect("no panic")
    }

    async fn session(self) -> (ClientStream, StartupMessage) {
        match self.outcome().await.expect("opened") {
            HandshakeOutcome::Session(stream, startup) => (stream, startup),
            HandshakeOutcome::Cancel(..) => panic!("a cancel request"),
            HandshakeOutcome::Nothing(reason) => panic!("{reason}"),
        }
    }

    async fn was_rejected(self) -> bool {
        !matches!(
            self.outcome().await,
            Ok(HandshakeOutcome::Session(..) | HandshakeOutcome::Cancel(..))
        )
    }
}

fn packet(major: u16, minor: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(8 + body.len()).expect("a length").to_be_bytes();
    [&length, &major.to_be_bytes()[..], &minor.to_be_bytes(), body].concat()
}

/// Sends `bytes` and returns everything received until the connection closes. Fails if the
/// connection is reset.
async fn send_and_read_all(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    bytes: &[u8],
) -> io::Result<Vec<u8>> {
    stream.write_all(bytes).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await??;
    Ok(answer)
}

fn error_code(answer: &[u8]) -> String {
    assert_eq!(answer.first(), Some(&b'E'), "{answer:?}");
    let code = error_field(body(answer), b'C').expect("a SQLSTATE");
    String::from_utf8(code.to_vec()).expect("UTF-8")
}

#[tokio::test]
async fn every_protocol_version_works_over_plain_negotiated_and_direct_tls() {
    for (minor, is_negotiated) in [(0, false), (1, false), (2, false), (9, true)] {
        for link in ["plain", "asked", "direct"] {
            let edge = Edge::start().await;
            let mut client: Box<dyn Both> = match link {
                "plain" => Box::new(edge.tcp().await),
                "asked" => Box::new(edge.negotiate_tls(&[]).await.expect("TLS")),
                _ => {
                    let tcp = edge.tcp().await;
                    Box::new(edge.tls(tcp, &["postgresql"]).await.expect("TLS"))
                }
            };
            client.write_all(&packet(3, minor, DANA)).await.expect("sent");
            client.flush().await.expect("sent");
            let (mut stream, startup) = edge.session().await;
            assert_eq!(startup.requested.minor, minor);
            assert_eq!(stream.is_tls(), link != "plain", "{link}");
            assert_eq!(startup.get("user"), Some("dana"));
            send(&mut stream, b"R").await.expect("sent");
            stream.shutdown().await.expect("closed");
            let mut heard = Vec::new();
            client.read_to_end(&mut heard).await.expect("heard");
            let expected = [if is_negotiated { NEGOTIATED } else { b"" }, b"R"].concat();
            assert_eq!(heard, expected, "3.{minor} over {link}");
        }
    }
}

/// A readable and writable stream.
trait Both: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Both for S {}

#[tokio::test]
async fn gssenc_is_declined_once_and_tls_may_follow() {
    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    tcp.write_all(&GSSENC_REQUEST).await.expect("sent");
    assert_eq!(tcp.read_u8().await.expect("an answer"), b'N');
    tcp.write_all(&SSL_REQUEST).await.expect("sent");
    assert_eq!(tcp.read_u8().await.expect("an answer"), b'S');
    let mut client = edge.tls(tcp, &[]).await.expect("TLS");
    let answer = send_and_read_all(&mut client, &SSL_REQUEST).await.expect("an answer");
    assert_eq!(error_code(&answer), "0A000", "TLS inside TLS");
    assert!(edge.was_rejected().await);

    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    tcp.write_all(&GSSENC_REQUEST).await.expect("sent");
    assert_eq!(tcp.read_u8().await.expect("an answer"), b'N');
    assert_eq!(
        error_code(&send_and_read_all(&mut tcp, &GSSENC_REQUEST).await.expect("an answer")),
        "0A000"
    );
    assert!(edge.was_rejected().await);
}

#[tokio::test]
async fn plaintext_injected_before_the_tls_handshake_is_rejected() {
    let startup = packet(3, 0, DANA);
    // In the same packet, and before the handshake.
    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    let injected = [&SSL_REQUEST[..], &startup].concat();
    let answer = send_and_read_all(&mut tcp, &injected).await.unwrap_or_default();
    assert!(answer.is_empty() || answer[0] == b'S' && answer.get(1) != Some(&b'R'), "{answer:?}");
    assert!(edge.was_rejected().await);
    // Behind a request that holds more than its code.
    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    let longer = [&[0, 0, 0, 9], &SSL_REQUEST[4..], b"x"].concat();
    assert_eq!(send_and_read_all(&mut tcp, &longer).await.expect("closed"), b"");
    assert!(edge.was_rejected().await);
}

#[tokio::test]
async fn direct_tls_needs_its_alpn() {
    let edge = Edge::start().await;
    let tcp = edge.tcp().await;
    let mut client = edge.tls(tcp, &[]).await.expect("a handshake");
    let answer = send_and_read_all(&mut client, &packet(3, 0, DANA)).await.unwrap_or_default();
    assert!(answer.is_empty(), "closed without a word: {answer:?}");
    assert!(edge.was_rejected().await);
    for alpn in [&["h2"][..], &["http/1.1", "h2"]] {
        let edge = Edge::start().await;
        let tcp = edge.tcp().await;
        let refused = edge.tls(tcp, alpn).await.expect_err("no protocol in common");
        assert!(refused.to_string().contains("NoApplicationProtocol"), "{refused}");
        assert!(edge.was_rejected().await);
    }
}

#[tokio::test]
async fn negotiated_tls_allows_missing_alpn_but_rejects_other_protocols() {
    for alpn in [&[][..], &["postgresql"], &["h2", "postgresql"]] {
        let edge = Edge::start().await;
        let mut client = edge.negotiate_tls(alpn).await.expect("TLS");
        client.write_all(&packet(3, 2, DANA)).await.expect("sent");
        client.flush().await.expect("sent");
        assert_eq!(edge.session().await.1.cancel_key_bytes(), 32, "{alpn:?}");
    }
    let edge = Edge::start().await;
    let refused = edge.negotiate_tls(&["h2"]).await.expect_err("no protocol in common");
    assert!(refused.to_string().contains("NoApplicationProtocol"), "{refused}");
    assert!(edge.was_rejected().await);
}

#[tokio::test]
async fn cancel_requests_accept_4_and_32_byte_keys() {
    for length in [4, 32] {
        let edge = Edge::start().await;
        let key = [&[0, 0, 0, 7], &vec![9; length][..]].concat();
        let mut tcp = edge.tcp().await;
        tcp.write_all(&packet(1_234, 5_678, &key)).await.expect("sent");
        let HandshakeOutcome::Cancel(_, request) = edge.outcome().await.expect("opened") else {
            panic!("no cancel request");
        };
        assert_eq!((request.process_id, request.key.expose().len()), (7, length));
    }
}

#[tokio::test]
async fn tls_cancel_connection_closes_with_close_notify() {
    for sends_close_notify in [true, false] {
        let edge = Edge::start().await;
        let mut client = edge.negotiate_tls(&[]).await.expect("TLS");
        client.write_all(&packet(1_234, 5_678, &[0, 0, 0, 7, 9, 9, 9, 9])).await.expect("sent");
        let HandshakeOutcome::Cancel(stream, _) = edge.outcome().await.expect("opened") else {
            panic!("no cancel request");
        };
        if sends_close_notify {
            close_gracefully(stream).await;
        } else {
            drop(stream);
        }
        let end = client.read(&mut [0; 1]).await.map_err(|error| error.kind());
        // Without `close_notify`, the client assumes a truncation attack.
        assert_eq!(end, if sends_close_notify { Ok(0) } else { Err(io::ErrorKind::UnexpectedEof) });
    }
}

#[tokio::test]
async fn startup_error_is_delivered_while_the_client_is_still_sending() {
    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    let oversize = packet(3, 0, &vec![b'x'; 30_000]);
    // The edge has seen enough, and said so, long before the client is done.
    tcp.write_all(&oversize[..1_000]).await.expect("sent");
    tokio::time::sleep(Duration::from_millis(100)).await;
    let answer = send_and_read_all(&mut tcp, &oversize[1_000..]).await.expect("not reset");
    assert_eq!(error_code(&answer), "08P01");
    assert!(error_field(body(&answer), b'H').is_some(), "a hint");
    assert!(edge.was_rejected().await);
    // What is no PostgreSQL client gets no answer.
    let edge = Edge::start().await;
    let mut tcp = edge.tcp().await;
    let answer = send_and_read_all(&mut tcp, b"GET / HTTP/1.1\r\n\r\n").await.unwrap_or_default();
    assert!(answer.is_empty(), "{answer:?}");
    assert!(edge.was_rejected().await);
}

#[tokio::test]
async fn startup_errors_and_negotiation_match_postgres() {
    let server = Postgres::start();
    let refused = [
        packet(4, 0, DANA),
        packet(1_234, 7, DANA),
        packet(3, 0, b""),
        packet(3, 0, b"user\0dana"),
        packet(3, 0, b"user\0dana\0\0more"),
        packet(3, 0, b"database\0shop\0\0"),
    ];
    for bytes in refused {
        let mut theirs = TcpStream::connect(("127.0.0.1", server.port)).await.expect("PostgreSQL");
        let theirs = send_and_read_all(&mut theirs, &bytes).await.expect("an answer");
        let edge = Edge::start().await;
        let ours = send_and_read_all(&mut edge.tcp().await, &bytes).await.expect("an answer");
        assert_eq!(error_code(&ours), error_code(&theirs), "{bytes:?}");
        assert!(edge.was_rejected().await);
    }
    // The server has 3.0 alone and knows no options either: then both say the same, byte for byte.
    let options = packet(3, 0, b"user\0dana\0_pq_.a\0on\0_pq_.b\0\0\0");
    let mut theirs = TcpStream::connect(("127.0.0.1", server.port)).await.expect("PostgreSQL");
    theirs.write_all(&options).await.expect("sent");
    let edge = Edge::start().await;
    let mut ours = edge.tcp().await;
    ours.write_all(&options).await.expect("sent");
    let (_, startup) = edge.session().await;
    let mut reply = [0; 27];
    let mut expected = [0; 27];
    ours.read_exact(&mut reply).await.expect("an answer");
    theirs.read_exact(&mut expected).await.expect("an answer");
    assert_eq!(reply, expected);
    assert_eq!(reply.first(), Some(&b'v'));
    assert_eq!(startup.unknown_options, ["_pq_.a", "_pq_.b"]);
}
