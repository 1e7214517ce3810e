//! A stand-in for the control plane that issues a CA, certificates, a signed configuration and
//! tokens.

use std::collections::BTreeMap;
use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use prost::Message;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use writ_model::{Actor, Epoch, Principal, Timestamp};
use writ_node::directory::{FORMAT_FILE, FORMAT_VERSION};
use writ_node::token::{Audience, TokenClaims};
use writ_node::{config_store, token};
use writ_proto::v1;

use crate::support::files::NOW;

const HOUR_US: i64 = 3_600_000_000;

/// The keys that sign certificates, configurations and tokens.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub ca_pem: String,
    config_key: Ed25519KeyPair,
    token_key: Ed25519KeyPair,
    /// The enrolled nodes, by name.
    nodes: BTreeMap<String, v1::EnrolledNode>,
    /// The certificate with which each name is enrolled.
    certificates: BTreeMap<String, Certified>,
}

/// A certificate and its key, in PEM format.
#[derive(Clone)]
pub struct Certified {
    pub certificate: String,
    pub key: String,
}

fn signing_key(seed: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("seed")
}

fn principal(id: &str, groups: &[&str], on_behalf_of: &str) -> v1::resource::Kind {
    v1::resource::Kind::Principal(v1::Principal {
        id: id.into(),
        display_name: id.into(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        on_behalf_of: on_behalf_of.into(),
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    })
}

impl Authority {
    /// Creates the keys, and enrols `edge-1` and `edge-2`. They have no environment, so that a test
    /// can ship the records of any.
    pub fn new() -> Self {
        let key = KeyPair::generate().expect("key");
        let mut params = CertificateParams::new(vec![]).expect("params");
        // Not the leaves' name: OpenSSL would take them for self-signed.
        params.distinguished_name.push(DnType::CommonName, "Test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_pem = params.self_signed(&key).expect("signed").pem();
        let issuer = Issuer::new(params, key);
        let config_key = signing_key(1);
        let token_key = signing_key(2);
        let nodes = BTreeMap::new();
        let certificates = BTreeMap::new();
        let mut authority = Self { issuer, ca_pem, config_key, token_key, nodes, certificates };

        for name in ["edge-1", "edge-2"] {
            let certified = authority.certify(&[&format!("writ://edge/{name}")]);
            authority.enrol(name, &certified, "");
        }
        authority
    }

    /// Binds `name` to the key of a certificate, for an environment.
    pub fn enrol(&mut self, name: &str, certified: &Certified, environment: &str) {
        let certificate = CertificateDer::from_pem_slice(certified.certificate.as_bytes());
        let key =
            writ_node::peer::public_key_digest(&certificate.expect("pem")).expect("a key").to_vec();
        let name = name.to_owned();
        let environment = environment.to_owned();
        self.certificates.insert(name.clone(), certified.clone());
        self.nodes.insert(name.clone(), v1::EnrolledNode { name, key, environment });
    }

    /// Returns the certificate with which `name` is enrolled.
    pub fn enrolled_certificate(&self, name: &str) -> Certified {
        self.certificates.get(name).expect("an enrolled node").clone()
    }

    /// Issues a certificate for localhost with these URI identities.
    pub fn certify(&self, uris: &[&str]) -> Certified {
        let key = KeyPair::generate().expect("key");
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).expect("params");
        for uri in uris {
            params.subject_alt_names.push(SanType::URI((*uri).try_into().expect("ASCII")));
        }
        let certificate = params.signed_by(&key, &self.issuer).expect("signed").pem();
        Certified { certificate, key: key.serialize_pem() }
    }

    /// Initializes `data_dir` for an enrolled lake with a last known good configuration.
    pub fn enrol_lake(&self, data_dir: &Path) {
        self.init_data_dir(data_dir, self.certify(&["writ://lake/lake-1"]));
    }

    /// Like `enrol_lake`, for the node with the given certificate.
    pub fn init_data_dir(&self, data_dir: &Path, Certified { certificate, key }: Certified) {
        let certificate = v1::Certificate {
            certificate_pem: certificate,
            ca_pem: self.ca_pem.clone(),
            expires_at_micros: NOW.0 + HOUR_US,
            config_key_id: "k1".into(),
            config_key: self.config_key.public_key().as_ref().to_vec(),
            event: 1,
            key_version: 0,
        };
        let mut identity = certificate.encode_length_delimited_to_vec();
        identity.extend(key.encode_length_delimited_to_vec());
        let join_token_digest = Vec::<u8>::new();
        identity.extend(join_token_digest.encode_length_delimited_to_vec());
        std::fs::create_dir_all(data_dir).expect("directory");
        // Some tests fill the tables first, without starting a lake.
        std::fs::write(data_dir.join(FORMAT_FILE), FORMAT_VERSION.to_string()).expect("format");
        std::fs::write(data_dir.join("identity.pb"), identity).expect("identity");
        std::fs::write(data_dir.join("last-known-good.pb"), self.snapshot().encode_to_vec())
            .expect("configuration");
    }

    fn snapshot(&self) -> v1::Snapshot {
        let token_key = v1::TokenKey {
            id: "t1".into(),
            ed25519_public: self.token_key.public_key().as_ref().to_vec(),
        };
        let kinds = [
            principal("user:erin", &["auditors"], ""),
            principal("user:root", &["admins"], ""),
            principal("user:pat", &["auditors-test"], ""),
            principal("user:dana", &["developers"], ""),
            principal("agent:helper", &["auditors"], "user:dana"),
            principal("user:paula", &["auditors-prod"], ""),
            principal("user:olga", &["shop-team"], ""),
            principal("service:billing", &["developers"], ""),
            principal("agent:copilot", &[], "user:dana"),
            v1::resource::Kind::Group(v1::Group {
                name: "shop-team".into(),
                owns: vec!["prod/shop".into()],
            }),
            v1::resource::Kind::TokenKey(token_key),
        ];
        let resources: BTreeMap<String, Vec<u8>> = kinds
            .into_iter()
            .chain(self.nodes.values().cloned().map(v1::resource::Kind::Node))
            .enumerate()
            .map(|(n, kind)| (format!("r/{n}"), v1::Resource { kind: Some(kind) }.encode_to_vec()))
            .collect();
        let signed =
            config_store::sign_resources("", Epoch(3), NOW.0, &resources, "k1", &self.config_key);
        let resources =
            resources.into_iter().map(|(key, resource)| v1::KeyedResource { key, resource });
        v1::Snapshot { signed: Some(signed), resources: resources.collect() }
    }

    /// Issues a token for the lake that expires in `lasts_s` seconds.
    pub fn token(&self, principal: &str, lasts_s: i64) -> String {
        self.token_for(principal, lasts_s, Audience::Lake)
    }

    /// Issues a token for `audience`. The principal need not exist.
    pub fn token_for(&self, principal: &str, lasts_s: i64, audience: Audience) -> String {
        let principal = Principal {
            id: principal.parse().expect("id"),
            display_name: String::new(),
            groups: [].into(),
            on_behalf_of: None,
            disabled: false,
            token_generation: 0,
            temporary: Vec::new(),
        };
        let actor = Actor { principal, chain: Vec::new() };
        let pkcs8 = self.token_key.to_pkcs8().expect("pkcs8");
        let issued = Timestamp(NOW.0 - HOUR_US);
        let ends = Timestamp(NOW.0 + lasts_s * 1_000_000);
        let claims = TokenClaims::new(&actor, None, audience, issued, ends, "j1".into());
        token::issue(&claims, "t1", pkcs8.as_ref()).expect("token")
    }
}
