//! A node's certificate: obtained with a join token, renewed automatically, and stored in one file.
//!
//! The key never changes, because the node's name is bound to it (C6).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use prost::Message;
use rcgen::{CertificateParams, KeyPair};
use tonic::transport::{Channel, Endpoint, Identity};
use writ_model::Timestamp;
use writ_model::crypto::Sha256;
use writ_proto::v1;
use writ_proto::v1::edge_service_client::EdgeServiceClient;

use super::{NodeConfig, NodeError, NodeRemoval, files};
use crate::endpoints;
use crate::endpoints::KnownEndpoints;
use crate::idempotent_retry::RetryingChannel;
use crate::peer::{self, ExpectedPeer, PeerRole, PeerTlsError};

/// The name of the identity file in the data directory.
const IDENTITY_FILE: &str = "identity.pb";
/// The timeout of one connection attempt.
const CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(5);
/// The interval between the keepalive pings that detect a dead control plane.
const KEEP_ALIVE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);

/// A node's certificate, private key and trust anchors.
#[derive(Clone, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The certificate chain, leaf first, PEM.
    pub certificate_pem: String,
    /// The private key, PEM (PKCS#8).
    pub key_pem: String,
    /// The CAs that verify peers, PEM. There are several during a key rotation.
    pub ca_pem: String,
    /// The certificate's expiry time.
    pub expires_at: Timestamp,
    /// The id of the key that signs configurations.
    pub config_key_id: String,
    /// The 32-byte Ed25519 public key that verifies configurations.
    pub config_key: Vec<u8>,
    /// The control plane event that issued this certificate.
    pub event: u64,
    /// The step of key rotation at which the certificate and the CA were issued.
    pub key_version: u64,
    /// The known addresses of the control plane's nodes.
    pub endpoints: KnownEndpoints,
}

impl std::fmt::Debug for NodeIdentity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeIdentity").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

/// Returns the path of the identity file. It contains the certificate message, the key, and the
/// digest of the join token configured at the time, each length-delimited.
fn identity_path(config: &NodeConfig) -> PathBuf {
    config.data_dir.join(IDENTITY_FILE)
}

/// Returns true if a node has enrolled with this data directory.
#[must_use]
pub fn is_enrolled(data_dir: &Path) -> bool {
    data_dir.join(IDENTITY_FILE).exists()
}

/// Returns the path of the file with the control plane's last reported addresses.
fn endpoints_path(config: &NodeConfig) -> PathBuf {
    config.data_dir.join("control-plane-addresses.json")
}

/// Records the control plane's current addresses, and saves them for the next start.
pub(super) fn save_endpoints(config: &NodeConfig, identity: &NodeIdentity, urls: Vec<String>) {
    let text = serde_json::to_vec(&urls).unwrap_or_default();
    if identity.endpoints.set_learned_urls(urls)
        && let Err(error) = files::write(&endpoints_path(config), &text)
    {
        tracing::warn!(%error, "could not save the control plane's addresses; they will be lost on restart");
    }
}

/// Returns the digest of the configured join token, or an empty vector if there is none. It is used
/// to detect a new token.
fn join_token_digest(config: &NodeConfig) -> Vec<u8> {
    let token = config.join_token.as_ref();
    token.map(|token| Sha256::digest(token.as_bytes()).to_vec()).unwrap_or_default()
}

impl NodeIdentity {
    fn new(certificate: v1::Certificate, key_pem: String) -> Self {
        let v1::Certificate {
            certificate_pem,
            ca_pem,
            expires_at_micros,
            config_key_id,
            config_key,
            event,
            key_version,
        } = certificate;
        Self {
            certificate_pem,
            key_pem,
            ca_pem,
            expires_at: Timestamp(expires_at_micros),
            config_key_id,
            config_key,
            event,
            key_version,
            endpoints: KnownEndpoints::default(),
        }
    }

    /// Loads the stored identity and its join token digest.
    fn load(config: &NodeConfig) -> Result<Option<(Self, Vec<u8>)>, NodeError> {
        let path = identity_path(config);
        let Some(bytes) = config.read_key_file(&path)? else { return Ok(None) };
        let damaged = |e: prost::DecodeError| {
            NodeError::Certificate(format!("{} is damaged: {e}", path.display()))
        };
        let mut rest = bytes.as_slice();
        let certificate = v1::Certificate::decode_length_delimited(&mut rest).map_err(damaged)?;
        let key_pem = String::decode_length_delimited(&mut rest).map_err(damaged)?;
        let token = Vec::<u8>::decode_length_delimited(&mut rest).map_err(damaged)?;
        Ok(Some((Self::new(certificate, key_pem), token)))
    }

    /// Saves a newly issued certificate.
    fn save_certificate(
        config: &NodeConfig,
        certificate: v1::Certificate,
        key_pem: String,
    ) -> Result<Self, NodeError> {
        let mut bytes = certificate.encode_length_delimited_to_vec();
        bytes.extend(key_pem.encode_length_delimited_to_vec());
        bytes.extend(join_token_digest(config).encode_length_delimited_to_vec());
        config.write_key_file(&identity_path(config), &bytes)?;
        Ok(Self::new(certificate, key_pem))
    }

    /// Returns a lazily connecting mTLS channel to `url`. The peer must match `expected`.
    pub fn channel(
        &self,
        url: &str,
        expected: impl Into<ExpectedPeer>,
    ) -> Result<Channel, NodeError> {
        let expected = expected.into();
        let places = &self.endpoints;
        let urls = match expected.role() {
            PeerRole::ControlPlane => places.merge_with_configured(url),
            _ => url.to_owned(),
        };
        lazy_tls_channel(&urls, places, self.ca_pem.as_bytes(), expected, Some(self.tls_identity()))
    }

    /// Like `channel`, but retries requests on another node if one fails.
    pub fn retrying_channel(
        self: &Arc<Self>,
        urls: &str,
        expected: impl Into<ExpectedPeer>,
    ) -> Result<RetryingChannel, NodeError> {
        let expected = expected.into();
        let channel = self.channel(urls, expected.clone())?;
        if endpoints::split_urls(&self.endpoints.merge_with_configured(urls)).nth(1).is_none() {
            return Ok(channel.into());
        }
        let identity = Arc::clone(self);
        let urls = urls.to_owned();
        Ok(RetryingChannel::new(channel, move || {
            identity.endpoints.prefer_next();
            identity.channel(&urls, expected.clone()).ok()
        }))
    }

    fn tls_identity(&self) -> Identity {
        Identity::from_pem(&self.certificate_pem, &self.key_pem)
    }

    /// Returns the time at which a third of the certificate's lifetime is left. An unreadable
    /// certificate is due at once.
    pub(super) fn renewal_due_at(&self) -> Timestamp {
        let Some(valid_from) = self.valid_from() else { return Timestamp::default() };
        let lifetime = self.expires_at.0.saturating_sub(valid_from.0);
        Timestamp(self.expires_at.0.saturating_sub(lifetime / 3))
    }

    /// Returns true if the certificate is valid at `now`. One that was issued by a clock that was ahead is not valid yet.
    pub(super) fn is_valid_at(&self, now: Timestamp) -> bool {
        self.valid_from().is_some_and(|valid_from| (valid_from..self.expires_at).contains(&now))
    }

    fn valid_from(&self) -> Option<Timestamp> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(self.certificate_pem.as_bytes()).ok()?;
        let seconds = pem.parse_x509().ok()?.validity().not_before.timestamp();
        Some(Timestamp(seconds.saturating_mul(1_000_000)))
    }
}

/// Returns a lazily connecting channel to one URL, or to any URL in a comma-separated list.
fn lazy_tls_channel(
    list: &str,
    places: &KnownEndpoints,
    ca_pem: &[u8],
    expected: impl Into<ExpectedPeer>,
    own: Option<Identity>,
) -> Result<Channel, NodeError> {
    let unreachable = |reason: String| NodeError::Unreachable { url: list.to_owned(), reason };
    let first = endpoints::split_urls(list).next().unwrap_or_default().to_owned();
    let endpoint = Endpoint::from_shared(first).map_err(|e| unreachable(e.to_string()))?;

    let failed = |error: PeerTlsError| NodeError::Certificate(format_error_chain(&error));
    let expected = expected.into().with_hosts_from(endpoints::split_urls(list));
    let endpoint = peer::configure_tls(endpoint, ca_pem, expected, own).map_err(failed)?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
        .keep_alive_while_idle(true);

    Ok(endpoints::connect_lazily(&endpoint, list, places))
}

/// Formats an error and its causes on one line. A transport error alone has no useful detail.
pub(super) fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

fn build_csr_pem(config: &NodeConfig, key: &KeyPair) -> Result<String, NodeError> {
    let request = CertificateParams::new(config.host_names.clone())
        .and_then(|params| params.serialize_request(key))
        .and_then(|request| request.pem());
    request.map_err(|e| NodeError::Certificate(e.to_string()))
}

fn error_from_status(config: &NodeConfig, status: &tonic::Status) -> NodeError {
    if let Some(removal) = NodeRemoval::from_status(status) {
        return NodeError::Removed(removal);
    }
    if status.code() == tonic::Code::Unavailable {
        let reason = std::error::Error::source(status)
            .map_or_else(|| status.message().to_owned(), format_error_chain);
        return NodeError::Unreachable { url: config.control_plane.clone(), reason };
    }
    NodeError::Refused(status.message().to_owned())
}

/// Generates the key of a certificate. With P-384, the library's default, a TLS handshake costs both sides much more.
pub fn generate_certificate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// Loads the identity from the data directory, or enrolls with the join token.
///
/// If the configured join token has changed, the node enrolls again, because an operator only
/// supplies a new token when the node needs one.
pub async fn enroll_or_load(config: &NodeConfig) -> Result<NodeIdentity, NodeError> {
    let Some((identity, token_then)) = NodeIdentity::load(config)? else {
        let key = generate_certificate_key().map_err(|e| NodeError::Certificate(e.to_string()))?;
        return enroll(config, &key).await;
    };
    let learned = files::read(&endpoints_path(config))?.unwrap_or_default();
    identity.endpoints.set_learned_urls(serde_json::from_slice(&learned).unwrap_or_default());
    if config.join_token.is_none() || join_token_digest(config) == token_then {
        return Ok(identity);
    }
    let key = parse_key_pair(&identity)?;
    match enroll(config, &key).await {
        Ok(fresh) => Ok(fresh),
        // The token may be old and already used, and a node must be able to start without its
        // control plane.
        Err(error) => {
            tracing::warn!(%error, "could not enroll with the join token; continuing with the existing certificate");
            Ok(identity)
        }
    }
}

fn parse_key_pair(identity: &NodeIdentity) -> Result<KeyPair, NodeError> {
    KeyPair::from_pem(&identity.key_pem).map_err(|e| NodeError::Certificate(e.to_string()))
}

/// Exchanges the node's join token for a certificate for `key`, and saves the new identity.
async fn enroll(config: &NodeConfig, key: &KeyPair) -> Result<NodeIdentity, NodeError> {
    let Some(configured_token) = config.join_token.as_deref() else {
        return Err(NodeError::NotEnrolled(config.name.clone()));
    };
    let join_token = crate::token_secret(configured_token).to_owned();

    // The control plane is verified against the CA file. This node has no certificate to show yet.
    let ca_pem = std::fs::read(&config.ca_file)
        .map_err(|source| NodeError::File { path: config.ca_file.clone(), source })?;
    let channel = lazy_tls_channel(
        &config.control_plane,
        &KnownEndpoints::default(),
        &ca_pem,
        PeerRole::ControlPlane,
        None,
    )?;

    let request = v1::EnrollRequest {
        join_token,
        csr_pem: build_csr_pem(config, key)?,
        kind: config.kind.into(),
        name: config.name.clone(),
        environment: config.environment.as_ref().map(ToString::to_string).unwrap_or_default(),
        host_names: config.host_names.clone(),
    };

    let certificate = EdgeServiceClient::new(channel)
        .enroll(request)
        .await
        .map_err(|status| error_from_status(config, &status))?
        .into_inner();
    NodeIdentity::save_certificate(config, certificate, key.serialize_pem())
}

/// Obtains and saves a new certificate for the same key.
pub(super) async fn renew_certificate(
    config: &NodeConfig,
    identity: &NodeIdentity,
    now: Timestamp,
) -> Result<NodeIdentity, NodeError> {
    let csr_pem = build_csr_pem(config, &parse_key_pair(identity)?)?;
    // TLS rejects a certificate outside its period. The signature on the request is then the only
    // authentication.
    let own = identity.is_valid_at(now).then(|| identity.tls_identity());
    let ca_pem = identity.ca_pem.as_bytes();
    let urls = identity.endpoints.merge_with_configured(&config.control_plane);
    let channel =
        lazy_tls_channel(&urls, &identity.endpoints, ca_pem, PeerRole::ControlPlane, own)?;
    let certificate = EdgeServiceClient::new(channel)
        .renew(v1::RenewRequest { csr_pem, name: config.name.clone() })
        .await
        .map_err(|status| error_from_status(config, &status))?
        .into_inner();
    let fresh = NodeIdentity::save_certificate(config, certificate, identity.key_pem.clone())?;
    Ok(NodeIdentity { endpoints: identity.endpoints.clone(), ..fresh })
}
