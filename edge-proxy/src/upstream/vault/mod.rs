//! Reads passwords from HashiCorp Vault. A password is one field of a KV version 2 secret, fetched
//! over HTTP with a token from a file.

use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use reqwest::StatusCode;
use reqwest::header::HeaderValue;
use serde::Deserialize;
use writ_model::Secret;
use writ_model::credential::VaultRef;
use writ_node::http_client::{self, ProxyUse};

/// The timeout of one request, including connecting.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum response size, in bytes.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// The maximum time that a cached secret is used before it is reread. A shorter lease reduces it.
const FRESH: Duration = Duration::from_secs(60);
/// The maximum number of cached secrets.
const SECRETS_MAX: usize = 4_096;

/// The settings for connecting to Vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VaultConfig {
    /// `https://host:port`, or `http://` with a loopback address, such as that of a Vault agent.
    pub address: String,
    /// The token file. It is read for each request, so renewing the token only requires replacing
    /// the file.
    pub token_file: PathBuf,
    /// A PEM file of CAs to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The Vault namespace, if namespaces are used.
    pub namespace: Option<String>,
}

/// A Vault client with a cache of recently read secrets.
pub struct VaultClient {
    config: VaultConfig,
    address: VaultAddress,
    read: Mutex<HashMap<String, CachedSecret>>,
}

struct VaultAddress {
    tls: bool,
    host: String,
    port: u16,
}

#[derive(Clone)]
struct CachedSecret {
    secret: Secret<String>,
    since: Instant,
    /// The lease duration that Vault reported, or zero if there is none.
    lease: Duration,
}

impl CachedSecret {
    fn is_fresh(&self) -> bool {
        let bound = if self.lease.is_zero() { FRESH } else { self.lease.min(FRESH) };
        self.since.elapsed() < bound
    }

    /// Returns true if the secret may still be used while Vault is unavailable.
    fn holds(&self) -> bool {
        self.lease.is_zero() || self.since.elapsed() < self.lease
    }
}

impl fmt::Debug for VaultClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vault({})", self.config.address)
    }
}

/// An error while reading a secret. The message says what to do, and never contains a secret.
#[derive(Debug)]
enum VaultReadError {
    /// The secret does not exist, or access to it is denied.
    Refused(String),
    /// Vault is unavailable.
    Silent(String),
}

/// The relevant fields of a Vault response.
#[derive(Deserialize)]
struct VaultResponse {
    #[serde(default)]
    lease_duration: u64,
    data: Option<VaultResponseData>,
}

#[derive(Deserialize)]
struct VaultResponseData {
    data: Option<HashMap<String, serde_json::Value>>,
}

impl VaultClient {
    /// Creates a client with an empty cache. The error describes the invalid setting.
    pub fn new(config: VaultConfig) -> Result<Self, String> {
        let address = VaultAddress::parse(&config.address)?;
        Ok(Self { config, address, read: Mutex::default() })
    }

    /// Returns the secret that `reference` names. Rereads it if the cached copy is stale or `again`
    /// is true. The error says what is wrong and what to do.
    pub(super) async fn secret(
        &self,
        reference: &VaultRef,
        again: bool,
    ) -> Result<Secret<String>, String> {
        let name = reference.to_string();
        let known = self.read.lock().get(&name).cloned();
        if let Some(kept) = known.as_ref().filter(|kept| !again && kept.is_fresh()) {
            return Ok(kept.secret.clone());
        }
        let asked = tokio::time::timeout(ANSWER_WAIT_MAX, self.ask(reference)).await;
        let late = |_| VaultReadError::Silent(format!("did not answer within {ANSWER_WAIT_MAX:?}"));
        match asked.map_err(late).flatten() {
            Ok(kept) => {
                let mut read = self.read.lock();
                if read.len() >= SECRETS_MAX {
                    read.clear();
                }
                read.insert(name, kept.clone());
                Ok(kept.secret)
            }
            Err(VaultReadError::Refused(why)) => {
                self.read.lock().remove(&name);
                Err(why)
            }
            Err(VaultReadError::Silent(why)) => match known.filter(CachedSecret::holds) {
                Some(kept) => {
                    tracing::warn!(
                        vault = self.config.address,
                        reason = why,
                        "Vault is unavailable; using the cached secret"
                    );
                    Ok(kept.secret)
                }
                None => Err(format!("{why}; check vault_address and the network")),
            },
        }
    }

    async fn ask(&self, reference: &VaultRef) -> Result<CachedSecret, VaultReadError> {
        let url = self.address.url(reference);
        let client = self.client(&url).await.map_err(VaultReadError::Silent)?;
        let mut request = client
            .get(url)
            .header("X-Vault-Request", "true")
            .header("X-Vault-Token", self.token().await?);
        if let Some(namespace) = &self.config.namespace {
            request = request.header("X-Vault-Namespace", namespace);
        }
        let response = request.send().await.map_err(|error| {
            VaultReadError::Silent(format!("cannot be reached ({})", http_client::describe(error)))
        })?;
        let status = response.status();
        let body = http_client::read_body(response, ANSWER_BYTES_MAX).await;
        let body = body.map_err(|why| {
            VaultReadError::Silent(format!("did not complete the request ({why})"))
        })?;
        kept(reference, status, &body)
    }

    /// Builds a client for one request, so that replacing the CA file needs no restart.
    async fn client(&self, url: &str) -> Result<reqwest::Client, String> {
        let unusable =
            |why: &dyn fmt::Display| format!("cannot be verified ({why}); check vault_ca_file");
        let ca_pem = match &self.config.ca_file {
            Some(file) => Some(tokio::fs::read(file).await.map_err(|error| unusable(&error))?),
            None => None,
        };
        http_client::builder(url, ca_pem.as_deref(), ProxyUse::Never)
            .and_then(|builder| builder.build().map_err(http_client::describe))
            .map_err(|why| unusable(&why))
    }

    async fn token(&self) -> Result<HeaderValue, VaultReadError> {
        let file = &self.config.token_file;
        let token = tokio::fs::read_to_string(file).await.map_err(|error| {
            let file = file.display();
            VaultReadError::Silent(format!("cannot be queried: {file} cannot be read ({error})"))
        })?;
        let mut token = HeaderValue::from_str(token.trim())
            .map_err(|_| VaultReadError::Refused(format!("{} holds no token", file.display())))?;
        token.set_sensitive(true);
        Ok(token)
    }
}

fn kept(
    reference: &VaultRef,
    status: StatusCode,
    body: &[u8],
) -> Result<CachedSecret, VaultReadError> {
    let refused = |why: String| Err(VaultReadError::Refused(why));
    match status {
        StatusCode::OK => {}
        StatusCode::FORBIDDEN => {
            return refused("denied the token access to this path; renew the token, or give it a policy for the path".into());
        }
        StatusCode::NOT_FOUND => {
            return refused("has no such secret, or its version was deleted".into());
        }
        status if status.is_redirection() => {
            return refused("returned a redirection, which is not followed; set vault_address to the active node".into());
        }
        // Vault is sealed, in standby or overloaded.
        status => return Err(VaultReadError::Silent(format!("returned {status}"))),
    }
    let Ok(answer) = serde_json::from_slice::<VaultResponse>(body) else {
        return refused("did not return a KV version 2 response".into());
    };
    let Some(fields) = answer.data.and_then(|data| data.data) else {
        return refused("has no such secret, or its version was deleted".into());
    };
    match fields.get(reference.field()) {
        Some(serde_json::Value::String(text)) if !text.is_empty() => Ok(CachedSecret {
            secret: Secret::new(text.clone()),
            since: Instant::now(),
            lease: Duration::from_secs(answer.lease_duration),
        }),
        _ => refused(format!("has no string value in the secret's field {}", reference.field())),
    }
}

impl VaultAddress {
    /// Returns the URL of the secret that `reference` names.
    fn url(&self, reference: &VaultRef) -> String {
        let Self { tls, host, port } = self;
        let scheme = if *tls { "https" } else { "http" };
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        format!("{scheme}://{host}:{port}/v1/{}", reference.path())
    }

    fn parse(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| format!("vault_address {text:?} {why}");
        let (tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err(wrong("is not https://HOST:PORT")),
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let authority: axum::http::uri::Authority =
            rest.parse().map_err(|_| wrong("is not https://HOST:PORT"))?;
        if rest.contains('@') {
            return Err(wrong("must not contain a user name; the token identifies the edge"));
        }
        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let loopback =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if !tls && !loopback {
            return Err(wrong("would send the token in clear text; use https"));
        }
        let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
        Ok(Self { tls, host, port })
    }
}

#[cfg(test)]
pub(super) mod tests;
