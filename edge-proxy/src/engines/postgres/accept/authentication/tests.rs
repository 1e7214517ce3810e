//! Login tests over real TLS, with well-behaved and malicious clients.

use std::sync::Arc;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use writ_edge_postgres::auth::scram::{SCRAM, SCRAM_PLUS};
use writ_enforcement::login::throttle::FAILURES_PER_USER_AND_NETWORK_MAX;
use writ_model::config::{Environment, StaleConfigAction, TokenKey};
use writ_model::login::LoginOptions;
use writ_model::password::{KEY_BYTES, PasswordKeys, PasswordVerifiers};
use writ_model::{DurationMs, PrincipalId, Timestamp};
use writ_node::token::{Audience, TokenClaims, issue};

use super::*;
use crate::accept::tls::ServerTlsProvider;
use crate::engines::postgres::accept::handshake::{HandshakeOutcome, run_handshake};
use crate::engines::postgres::accept::testing::{SSL_REQUEST, connect_tls, localhost_tls};
use crate::login::RandomSource;

const PASSWORD: &[u8] = b"correct horse battery staple";
const NOW: Timestamp = Timestamp(1_700_000_000_000_000);

/// An edge that logs clients in, one after another.
struct Edge {
    authenticator: Authenticator,
    config: Mutex<Arc<EdgeConfig>>,
    tls: ServerTlsProvider,
    certificate: CertificateDer<'static>,
    listener: TcpListener,
}

/// Returns the test password's SCRAM verifier, as PostgreSQL computes it.
fn passwords() -> PasswordVerifiers {
    let text = postgres_protocol::password::scram_sha_256(PASSWORD);
    let rest = text.strip_prefix("SCRAM-SHA-256$4096:").expect("a verifier");
    let (salt, keys) = rest.split_once('$').expect("a salt");
    let (stored_key, server_key) = keys.split_once(':').expect("two keys");
    let decode = |text: &str| STANDARD.decode(text).expect("base64");
    let key = |text| Secret::new(decode(text).try_into().expect("32 bytes"));
    let keys = PasswordKeys { stored_key: key(stored_key), server_key: key(server_key) };
    PasswordVerifiers { salt: decode(salt).try_into().expect("16 bytes"), keys: vec![keys] }
}

/// A key that signs tokens, and its public part.
fn signer() -> (Vec<u8>, Vec<u8>) {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[9; 32]).expect("a seed");
    (pair.to_pkcs8().expect("pkcs8").as_ref().to_vec(), pair.public_key().as_ref().to_vec())
}

impl Edge {
    async fn start() -> Self {
        let (tls, certificate) = localhost_tls();
        let oauth = OauthIssuer { url: "https://id.example".into(), scope: "openid".into() };
        let environment = Environment {
            name: "prod".parse().expect("a name"),
            staleness_max: DurationMs(1),
            when_stale: StaleConfigAction::Refuse,
            protected: true,
            console: Default::default(),
            logins: LoginOptions { certificates: None, oauth: Some(oauth) },
        };
        let config = EdgeConfig {
            environment: Some(environment),
            passwords: [("service:robot".parse().expect("an id"), passwords())].into(),
            principals: crate::open_sessions::registry::testing::config_with_principal(
                "service:robot",
                false,
            )
            .principals,
            token_keys: vec![TokenKey { id: "t1".into(), ed25519_public: signer().1 }],
            mock_salts: Some(Secret::new([7; KEY_BYTES])),
            ..EdgeConfig::default()
        };
        let random: RandomSource = Arc::new(writ_node::random::fill);
        Self {
            authenticator: Authenticator::new(
                Arc::new(|| NOW),
                random,
                Arc::default(),
                crate::limits::LOGIN_TIMEOUT,
            ),
            config: Mutex::new(Arc::new(config)),
            tls,
            certificate,
            listener: TcpListener::bind("127.0.0.1:0").await.expect("a port"),
        }
    }

    /// Accepts the next client and returns the result of its login.
    async fn log_in(&self) -> Result<VerifiedIdentity, ClientRefusal> {
        let (tcp, address) = self.listener.accept().await.expect("a client");
        let tls = self.tls.current();
        let opening = run_handshake(tcp, tls.acceptor(false)).await.expect("opened");
        let HandshakeOutcome::Session(mut stream, startup) = opening else { panic!("no session") };
        let link = &channel_binding(&tls);
        let newest = || Some(Arc::clone(&self.config.lock()));
        authenticate(&self.authenticator, &mut stream, &startup, &newest, address.ip(), link).await
    }

    /// Replaces the configuration with a modified copy.
    fn change_config(&self, change: impl FnOnce(&mut EdgeConfig)) {
        let mut config = self.config.lock();
        let mut next = EdgeConfig::clone(&config);
        change(&mut next);
        *config = Arc::new(next);
    }

    async fn client(&self, user: &str) -> Client {
        let address = self.listener.local_addr().expect("an address");
        let mut tcp = TcpStream::connect(address).await.expect("connected");
        tcp.write_all(&SSL_REQUEST).await.expect("sent");
        assert_eq!(tcp.read_u8().await.expect("an answer"), b'S');
        let mut stream = connect_tls(tcp, &self.certificate, &[]).await.expect("TLS");
        let body = [&[0, 3, 0, 0], b"user\0".as_slice(), user.as_bytes(), b"\0\0"].concat();
        let length = u32::try_from(4 + body.len()).expect("a length");
        stream.write_all(&[&length.to_be_bytes(), &body[..]].concat()).await.expect("sent");
        stream.flush().await.expect("sent");
        Client { stream }
    }

    /// Logs a client in with SCRAM and returns the result.
    async fn scram_login(
        &self,
        user: &str,
        password: &[u8],
    ) -> Result<VerifiedIdentity, ClientRefusal> {
        let hash = crate::upstream::channel_binding_hash(&self.certificate).expect("a hash");
        let client = async {
            let mut client = self.client(user).await;
            let offered = client.read_auth_request(10).await.expect("SASL");
            assert_eq!(offered, b"SCRAM-SHA-256-PLUS\0SCRAM-SHA-256\0OAUTHBEARER\0\0");
            let binding = ChannelBinding::tls_server_end_point(hash);
            client.run_scram(SCRAM_PLUS, password, binding).await;
        };
        tokio::join!(self.log_in(), client).0
    }
}

struct Client {
    stream: TlsStream<TcpStream>,
}

impl Client {
    /// Reads an authentication request of this kind. Returns `None` if the connection closed.
    async fn read_auth_request(&mut self, kind: i32) -> Option<Vec<u8>> {
        let tag = self.stream.read_u8().await.ok()?;
        assert_eq!(tag, b'R');
        let length = self.stream.read_i32().await.ok()?;
        assert_eq!(self.stream.read_i32().await.ok()?, kind);
        let mut body = vec![0; usize::try_from(length - 8).expect("a length")];
        self.stream.read_exact(&mut body).await.ok()?;
        Some(body)
    }

    async fn send_response(&mut self, body: &[u8]) {
        let length = i32::try_from(4 + body.len()).expect("a length");
        let message = [b"p", &length.to_be_bytes()[..], body].concat();
        self.stream.write_all(&message).await.expect("sent");
        self.stream.flush().await.expect("sent");
    }

    async fn begin_sasl(&mut self, mechanism: &str, response: &[u8]) {
        let length = i32::try_from(response.len()).expect("a length").to_be_bytes();
        self.send_response(&[mechanism.as_bytes(), &[0], &length, response].concat()).await;
    }

    async fn run_scram(&mut self, mechanism: &str, password: &[u8], binding: ChannelBinding) {
        let mut scram = ScramSha256::new(password, binding);
        self.begin_sasl(mechanism, scram.message()).await;
        let Some(challenge) = self.read_auth_request(11).await else { return };
        scram.update(&challenge).expect("a challenge");
        self.send_response(scram.message()).await;
        if let Some(last) = self.read_auth_request(12).await {
            scram.finish(&last).expect("the edge proves itself too");
        }
    }
}

fn summarize(
    outcome: Result<VerifiedIdentity, ClientRefusal>,
) -> Result<(String, &'static str), (String, String)> {
    let name =
        |proven: VerifiedIdentity| (proven.principal().to_string(), proven.method().as_str());
    outcome.map(name).map_err(|refused| (refused.code.0.to_owned(), refused.reason))
}

#[tokio::test]
async fn scram_plus_login_requires_the_services_correct_password() {
    let edge = Edge::start().await;
    let proven = summarize(edge.scram_login("service:robot", PASSWORD).await);
    assert_eq!(proven, Ok(("service:robot".into(), "scram-sha-256-plus")));
    let wrong = |user: &str| {
        let reason = format!("password authentication failed for user \"{user}\"");
        Err(("28P01".to_owned(), reason))
    };
    for (user, password) in
        [("service:robot", &b"wrong"[..]), ("service:nobody", PASSWORD), ("service:", PASSWORD)]
    {
        assert_eq!(summarize(edge.scram_login(user, password).await), wrong(user));
    }
}

#[tokio::test]
async fn channel_binding_downgrade_and_mismatch_are_refused() {
    let edge = Edge::start().await;
    let ways = [
        (SCRAM, ChannelBinding::unsupported(), None),
        (SCRAM, ChannelBinding::unrequested(), Some("negotiation error")),
        (SCRAM_PLUS, ChannelBinding::tls_server_end_point(vec![1; 32]), Some("check failed")),
    ];
    for (mechanism, binding, refused) in ways {
        let client = async {
            let mut client = edge.client("service:robot").await;
            client.read_auth_request(10).await.expect("SASL");
            client.run_scram(mechanism, PASSWORD, binding).await;
        };
        match (summarize(tokio::join!(edge.log_in(), client).0), refused) {
            (Ok((_, method)), None) => assert_eq!(method, "scram-sha-256"),
            (Err((code, reason)), Some(text)) => {
                assert_eq!(code, "28000");
                assert!(reason.contains(text), "{reason}");
            }
            (outcome, _) => panic!("{outcome:?}"),
        }
    }
}

#[tokio::test]
async fn user_name_is_throttled_after_repeated_login_failures() {
    let edge = Edge::start().await;
    for _ in 0..FAILURES_PER_USER_AND_NETWORK_MAX {
        let (code, _) =
            summarize(edge.scram_login("service:robot", b"guess").await).expect_err("wrong");
        assert_eq!(code, "28P01");
    }
    let limited = summarize(edge.scram_login("service:robot", PASSWORD).await);
    let expected = ("28000".to_owned(), "too many logins failed from this address".to_owned());
    assert_eq!(limited, Err(expected), "even what is right");
    assert_eq!(edge.authenticator.metrics.logins_limited.get(), 1);
    assert_eq!(
        edge.authenticator.metrics.logins_failed.get(),
        u64::from(FAILURES_PER_USER_AND_NETWORK_MAX)
    );
    let other = summarize(edge.scram_login("service:other", b"guess").await);
    assert_eq!(other.expect_err("wrong").0, "28P01", "another name is heard");
}

#[tokio::test]
async fn invalid_bearer_token_gets_an_oauth_error_challenge() {
    let edge = Edge::start().await;
    for (user, auth) in [("user:dana", "auth=Bearer forged"), ("service:robot", "auth=")] {
        let client = async {
            let mut client = edge.client(user).await;
            client.read_auth_request(10).await.expect("SASL");
            let first = format!("n,,\x01{auth}\x01\x01");
            client.begin_sasl(oauthbearer::OAUTHBEARER, first.as_bytes()).await;
            let failure = client.read_auth_request(11).await.expect("a failure");
            let failure: serde_json::Value = serde_json::from_slice(&failure).expect("JSON");
            assert_eq!(failure["status"], "invalid_token");
            client.send_response(b"\x01").await;
        };
        let refused = summarize(tokio::join!(edge.log_in(), client).0).expect_err("refused");
        let reason = format!("OAuth bearer authentication failed for user \"{user}\"");
        assert_eq!(refused, ("28000".to_owned(), reason));
    }
}

#[tokio::test]
async fn unoffered_or_malformed_sasl_mechanism_is_a_protocol_violation() {
    let edge = Edge::start().await;
    for (user, response) in [
        ("user:dana", &b"SCRAM-SHA-256\0\0\0\0\x0bn,,n=,r=abc"[..]),
        ("service:robot", b"PLAIN\0\0\0\0\0"),
        ("service:robot", b"SCRAM-SHA-256"),
        ("service:robot", b""),
    ] {
        let client = async {
            let mut client = edge.client(user).await;
            client.read_auth_request(10).await.expect("SASL");
            client.send_response(response).await;
        };
        let refused = summarize(tokio::join!(edge.log_in(), client).0).expect_err("refused");
        assert_eq!(refused.0, "08P01", "{response:?}");
    }
}

/// A client may take ten seconds to respond. Its credential is checked against the configuration at
/// that time (C6).
#[tokio::test]
async fn credential_revoked_during_authentication_is_refused() {
    let edge = Edge::start().await;
    let robot: PrincipalId = "service:robot".parse().expect("an id");
    let actor = edge.config.lock().actor(&robot).expect("an actor");
    let asked = Audience::Edge("prod".parse().expect("a name"));
    let expires_at = Timestamp(NOW.0 + 60_000_000);
    let token = issue(
        &TokenClaims::new(&actor, None, asked, NOW, expires_at, "j".into()),
        "t1",
        &signer().0,
    );
    let token = [token.expect("issued").as_bytes(), &[0]].concat();
    let disable_and_enable = |config: &mut EdgeConfig| {
        config.principals.values_mut().for_each(|principal| principal.token_generation += 1);
    };
    for ends in [false, true] {
        let client = async {
            let mut client = edge.client("robot").await;
            client.read_auth_request(3).await.expect("asked for a password");
            if ends {
                edge.change_config(disable_and_enable);
            }
            client.send_response(&token).await;
        };
        let proven = tokio::join!(edge.log_in(), client).0;
        assert_eq!(proven.is_err(), ends, "{:?}", summarize(proven));
    }
    let hash = crate::upstream::channel_binding_hash(&edge.certificate).expect("a hash");
    for ends in [false, true] {
        let client = async {
            let mut client = edge.client("service:robot").await;
            client.read_auth_request(10).await.expect("SASL");
            let binding = ChannelBinding::tls_server_end_point(hash.clone());
            let mut scram = ScramSha256::new(PASSWORD, binding);
            client.begin_sasl(SCRAM_PLUS, scram.message()).await;
            scram
                .update(&client.read_auth_request(11).await.expect("a salt"))
                .expect("a challenge");
            if ends {
                edge.change_config(|config| config.passwords.clear());
            }
            client.send_response(scram.message()).await;
        };
        let proven = tokio::join!(edge.log_in(), client).0;
        assert_eq!(proven.is_err(), ends, "a password: {:?}", summarize(proven));
    }
}
