//! Tokens that also say where the cluster is and how to recognize it.
//!
//! Only a token's secret is sent to the control plane, and only after its CA has matched the fingerprint.

use std::path::Path;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use clap::ValueEnum;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{DigitallySignedStruct, SignatureScheme};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use serde_json::{Value, json};
use tonic::transport::{ClientTlsConfig, Endpoint};
use writ_node::cluster_token;
use writ_proto::v1;
use writ_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::args::{JoinTokenArgs, Plane};
use crate::failure::{CommandOutcome, Failure, Result, chain};
use crate::output::{format_time, print_note, print_result};
use crate::settings::{ClientSettings, path_beside_saved_login, write_private};
use crate::{client, planes};

/// The text before the details in a cluster's address, which has no secret.
const ADDRESS_PREFIX: &str = "writ-cluster";
/// The end of a certificate in a PEM file.
const PEM_END: &str = "-----END CERTIFICATE-----";

/// Appends `details` to `secret`. The URLs that the issuer used follow the nodes' own, because they may
/// be those of a load balancer.
fn encode(issuer: &ClientSettings, secret: &str, mut details: v1::TokenDetails) -> String {
    let Some(cluster) = &mut details.cluster else { return secret.to_owned() };
    for url in writ_node::endpoints::split_urls(issuer.control_plane_url().unwrap_or_default()) {
        if !cluster.urls.iter().any(|known| known == url) {
            cluster.urls.push(url.to_owned());
        }
    }
    cluster_token::encode(secret, &details)
}

/// Returns the text with which a user of single sign-on finds the cluster.
pub(crate) fn encode_cluster_address(
    issuer: &ClientSettings,
    cluster: Option<v1::ClusterAddress>,
) -> String {
    let Some(v1::ClusterAddress { urls, ca_sha256, .. }) = cluster else { return String::new() };
    let cluster = Some(v1::ClusterAddress { urls, ca_sha256, ..Default::default() });
    encode(issuer, ADDRESS_PREFIX, v1::TokenDetails { cluster, ..Default::default() })
}

/// A new token, for display.
pub(crate) struct IssuedToken {
    pub(crate) text: String,
    expires_at_micros: i64,
}

impl IssuedToken {
    pub(crate) fn new(
        issuer: &ClientSettings,
        secret: &str,
        details: v1::TokenDetails,
        expires_at_micros: i64,
    ) -> Self {
        Self { text: encode(issuer, secret, details), expires_at_micros }
    }

    pub(crate) fn from_invitation(issuer: &ClientSettings, reply: v1::InviteReply) -> Self {
        let cluster = reply.cluster.map(|it| v1::ClusterAddress {
            urls: it.urls,
            ca_sha256: it.ca_sha256,
            ..Default::default()
        });
        Self::new(
            issuer,
            &reply.invitation,
            v1::TokenDetails { cluster, ..Default::default() },
            reply.expires_at_micros,
        )
    }

    /// Issues a join token for one new node of `plane`.
    pub(super) async fn for_node(
        settings: &ClientSettings,
        plane: Plane,
        args: &JoinTokenArgs,
    ) -> Result<Self> {
        // Zero selects the control plane's default lifetime.
        let valid_ms = args.valid.unwrap_or(0);

        let (kind, environment) = match plane {
            // A token for a control plane node is issued on the machine of an existing one.
            Plane::ControlPlane => {
                let config = planes::load_given_or_default_path(args.config.as_deref())?;
                return planes::members::issue_node_join_token(&config, valid_ms).await;
            }
            Plane::Edge => (v1::NodeKind::Edge, args.environment.clone()),
            // A lake belongs to no environment.
            Plane::Lake => (v1::NodeKind::Lake, String::new()),
        };

        // If the request needs an approval, it is sent again once it has been approved.
        let request = v1::IssueJoinTokenRequest {
            kind: kind.into(),
            environment: environment.clone(),
            valid_ms,
            replaces: args.replace.clone(),
        };
        let mut admin = client::connect(settings).await?;
        let reply = client::fetch_approved_secret(&mut admin, async |admin| {
            admin.issue_join_token(request.clone()).await
        })
        .await?;

        let details = v1::TokenDetails {
            cluster: reply.cluster,
            kind: plane.name().to_owned(),
            environment,
            replaces: args.replace.clone(),
        };
        Ok(Self::new(settings, &reply.join_token, details, reply.expires_at_micros))
    }

    pub(crate) fn expires_at(&self) -> String {
        format_time(self.expires_at_micros)
    }

    pub(crate) fn to_json(&self) -> Value {
        json!({ "join_token": self.text, "expires_at": self.expires_at() })
    }
}

/// Runs `writ join-token`, which issues one token for each kind of node in `args`.
pub(crate) async fn print_join_tokens(
    settings: &ClientSettings,
    args: &JoinTokenArgs,
) -> Result<CommandOutcome> {
    let is_one_edge_or_lake = matches!(args.kinds[..], [Plane::Edge | Plane::Lake]);
    if !args.replace.is_empty() && !is_one_edge_or_lake {
        return Err(Failure::usage("--replace needs exactly one kind, edge or lake"));
    }

    // Each token may need its own approval, so a failure must not lose the earlier ones.
    let mut tokens = Vec::new();
    for plane in &args.kinds {
        match IssuedToken::for_node(settings, *plane, args).await {
            Ok(token) => {
                print_issued_token(settings, args, *plane, &token);
                tokens.push(token);
            }
            Err(failure) => {
                print_token_array(settings, args, &tokens);
                print_missing_kinds(args, tokens.len());
                return Err(failure);
            }
        }
    }
    print_token_array(settings, args, &tokens);

    let expiry = tokens.first().map(IssuedToken::expires_at).unwrap_or_default();
    print_note(&format!(
        "Run `writ join TOKEN` on the new machine. A token works once, until {expiry}."
    ));
    Ok(CommandOutcome::Done)
}

/// Returns true if the tokens form one JSON array, which can be printed only at the end.
fn prints_token_array(settings: &ClientSettings, args: &JoinTokenArgs) -> bool {
    args.kinds.len() > 1 && settings.format == crate::output::OutputFormat::Json
}

/// Prints the token for `plane`, unless it belongs in a JSON array.
fn print_issued_token(
    settings: &ClientSettings,
    args: &JoinTokenArgs,
    plane: Plane,
    token: &IssuedToken,
) {
    // A single token is printed without a heading, so that a script can capture it.
    if args.kinds.len() == 1 {
        print_result(settings.format, &token.text, &token.to_json());
    } else if !prints_token_array(settings, args) {
        crate::output::say!("# {}\n{}\n", plane.name(), token.text);
    }
}

/// Prints `tokens` as a JSON array, if the output has that form and there are any.
fn print_token_array(settings: &ClientSettings, args: &JoinTokenArgs, tokens: &[IssuedToken]) {
    if prints_token_array(settings, args) && !tokens.is_empty() {
        let array = tokens.iter().map(IssuedToken::to_json).collect();
        print_result(settings.format, "", &array);
    }
}

/// Names the kinds of node that still need a token, if some tokens were issued before a failure.
fn print_missing_kinds(args: &JoinTokenArgs, issued_count: usize) {
    if issued_count == 0 {
        return;
    }

    let missing_kinds: Vec<_> =
        args.kinds.iter().skip(issued_count).map(|plane| plane.name()).collect();
    print_note(&format!(
        "Keep these tokens. When you run the command again, name only: {}",
        missing_kinds.join(" ")
    ));
}

/// A token whose checksum is correct.
#[derive(Clone, PartialEq)]
pub(crate) struct ClusterToken {
    pub(super) secret: String,
    pub(super) cluster: v1::ClusterAddress,
    /// The kind of node. `None` for a user.
    pub(super) plane: Option<Plane>,
    pub(super) environment: String,
    pub(super) replaces: String,
}

impl ClusterToken {
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let decode = || {
            let (secret, details) = cluster_token::decode(text)?;
            let v1::TokenDetails { cluster, kind, environment, replaces } = details;
            let plane =
                (!kind.is_empty()).then(|| Plane::from_str(&kind, false)).transpose().ok()?;
            Some(Self {
                secret: secret.to_owned(),
                cluster: cluster?,
                plane,
                environment,
                replaces,
            })
        };
        decode().ok_or_else(|| {
            Failure::usage("the token is truncated or mistyped; copy all of it, as one line")
        })
    }

    /// Returns true if the token only says where the cluster is.
    pub(super) fn is_address_only(&self) -> bool {
        self.secret == ADDRESS_PREFIX
    }

    /// Returns the control plane's URLs, separated by commas.
    pub(super) fn urls(&self) -> String {
        self.cluster.urls.join(",")
    }

    /// Returns the certificate in `pem` that has the token's fingerprint. C6: the other certificates
    /// are dropped, because anyone on the network could have added them.
    fn find_pinned_certificate(&self, pem: &str) -> Option<String> {
        let is_pinned = |block: &&str| {
            let certificates: Vec<_> = CertificateDer::pem_slice_iter(block.as_bytes()).collect();
            matches!(&certificates[..], [Ok(der)] if digest(&SHA256, der).as_ref() == self.cluster.ca_sha256)
        };
        pem.split_inclusive(PEM_END).find(is_pinned).map(|block| format!("{}\n", block.trim()))
    }

    /// Downloads the cluster's CA certificate, and checks its fingerprint.
    pub(super) async fn download_ca(&self) -> Result<String> {
        let mut problems = Vec::new();
        for url in &self.cluster.urls {
            match fetch_unverified_ca(url).await.map(|pem| self.find_pinned_certificate(&pem)) {
                Ok(Some(pem)) => return Ok(pem),
                Ok(None) => problems
                    .push(format!("the server at {url} is not the cluster that issued this token")),
                Err(reason) => problems.push(format!("{url} cannot be reached: {reason}")),
            }
        }
        Err(Failure::other(format!(
            "{}; check the name resolution and the firewall, or get a new token",
            problems.join("; ")
        )))
    }

    /// Returns the settings with which a user reaches the token's cluster. `current` is kept if it is
    /// already for that cluster.
    pub(crate) async fn settings_for_user(
        &self,
        current: &ClientSettings,
    ) -> Result<ClientSettings> {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        let is_same = current
            .ca_path()
            .ok()
            .and_then(read)
            .is_some_and(|pem| self.find_pinned_certificate(&pem).is_some());
        if is_same && current.control_plane_url().is_ok() {
            return Ok(current.clone());
        }
        // A saved login for another cluster keeps its own CA file, in case this login fails.
        let path =
            path_beside_saved_login(&format!("ca-{}.pem", hex::encode(&self.cluster.ca_sha256)))?;
        write_private(&path, &self.download_ca().await?)?;
        Ok(current.for_cluster(self.urls(), path))
    }
}

async fn fetch_unverified_ca(url: &str) -> std::result::Result<String, String> {
    let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|error| chain(&error))?;
    let tls = ClientTlsConfig::new().timeout(client::CONNECT_TIMEOUT);
    let endpoint = endpoint
        .tls_config_with_verifier(tls, Arc::new(AnyServer))
        .map_err(|error| chain(&error))?;
    let endpoint =
        endpoint.connect_timeout(client::CONNECT_TIMEOUT).timeout(3 * client::CONNECT_TIMEOUT);
    let channel = endpoint.connect().await.map_err(|error| chain(&error))?;
    let reply = ClusterServiceClient::new(channel).show_ca(v1::Empty {}).await;
    Ok(reply.map_err(|status| status.message().to_owned())?.into_inner().ca_pem)
}

/// A verifier that accepts every server. Only [`fetch_unverified_ca`] may use it: that call sends no secret, and
/// its reply is checked against the fingerprint.
#[derive(Debug)]
struct AnyServer;

type Verified<T> = std::result::Result<T, rustls::Error>;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verified<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verified<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        rustls::crypto::aws_lc_rs::default_provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(ca_sha256: Vec<u8>) -> String {
        let issuer = ClientSettings::from_parts(
            "https://lb:7400,https://a:7400".into(),
            "ca.pem".into(),
            String::new(),
        );
        let cluster = v1::ClusterAddress {
            urls: vec!["https://a:7400".into()],
            ca_sha256,
            ..Default::default()
        };
        let details =
            v1::TokenDetails { cluster: Some(cluster), kind: "edge".into(), ..Default::default() };
        encode(&issuer, "writ-join-00ff", details)
    }

    #[test]
    fn a_truncated_or_altered_token_is_rejected() {
        let text = token(vec![7; 32]);
        let parsed = ClusterToken::parse(&format!("{text}\n")).expect("complete");
        assert_eq!((parsed.secret.as_str(), parsed.plane), ("writ-join-00ff", Some(Plane::Edge)));
        assert_eq!(parsed.urls(), "https://a:7400,https://lb:7400");
        assert_eq!(writ_node::token_secret(&text), parsed.secret);
        for length in 0..text.len() {
            assert!(ClusterToken::parse(&text[..length]).is_err(), "{length}");
        }
        assert!(ClusterToken::parse(&text.replace("00ff", "00fe")).is_err());
    }

    #[test]
    fn only_the_certificate_with_the_fingerprint_is_trusted() {
        let [own, forged] = ["own", "forged"]
            .map(|name| rcgen::generate_simple_self_signed([name.to_owned()]).expect("made").cert);
        let token = ClusterToken::parse(&token(digest(&SHA256, own.der()).as_ref().to_vec()))
            .expect("complete");
        assert_eq!(token.find_pinned_certificate(&forged.pem()), None);
        assert_eq!(
            token.find_pinned_certificate(&(forged.pem() + &own.pem() + &forged.pem())),
            Some(own.pem())
        );
    }
}
