//! Reads passwords from HashiCorp Vault: a field of a KV version 2 secret, or a static role's login.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::StatusCode;
use reqwest::header::HeaderValue;
use writ_model::credential::VaultRef;
use writ_node::http_client::{self, ProxyUse};

use super::store::{self, SecretCache, SecretLifetime, StoreAnswer, StoreError, StoredLogin};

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
    cache: SecretCache,
}

struct VaultAddress {
    tls: bool,
    host: String,
    port: u16,
}

impl fmt::Debug for VaultClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vault({})", self.config.address)
    }
}

impl VaultClient {
    /// Creates a client with an empty cache. The error describes the invalid setting.
    pub fn new(config: VaultConfig) -> Result<Self, VaultAddressError> {
        let address = VaultAddress::parse(&config.address)?;
        Ok(Self { config, address, cache: SecretCache::default() })
    }

    /// Returns the secret that `reference` names. Rereads it if the cached copy is stale or `again`
    /// is true. The error says what is wrong and what to do.
    pub(super) async fn read_secret(
        &self,
        reference: &VaultRef,
        again: bool,
    ) -> Result<StoredLogin, String> {
        let read = async {
            self.request_secret(reference).await.map_err(|error| match error {
                StoreError::Unavailable(why) => {
                    StoreError::Unavailable(format!("{why}; check vault_address and the network"))
                }
                refused @ StoreError::Refused(_) => refused,
            })
        };
        self.cache.get_or_fetch(&reference.to_string(), again, read).await
    }

    async fn request_secret(&self, reference: &VaultRef) -> StoreAnswer {
        let url = self.address.url(reference);
        let client = self.build_http_client(&url).await.map_err(StoreError::Unavailable)?;
        let mut request = client
            .get(url)
            .header("X-Vault-Request", "true")
            .header("X-Vault-Token", self.read_token().await?);
        if let Some(namespace) = &self.config.namespace {
            request = request.header("X-Vault-Namespace", namespace);
        }
        let (status, answer) = store::fetch_json(request).await?;
        login_from_response(reference, status, &answer)
    }

    /// Builds a client for one request, so that replacing the CA file needs no restart.
    async fn build_http_client(&self, url: &str) -> Result<reqwest::Client, String> {
        let unusable =
            |why: &dyn fmt::Display| format!("cannot be verified ({why}); check vault_ca_file");
        let ca_pem = match &self.config.ca_file {
            Some(file) => Some(tokio::fs::read(file).await.map_err(|error| unusable(&error))?),
            None => None,
        };
        http_client::builder(url, ca_pem.as_deref(), ProxyUse::ForHttps)
            .map_err(|error| error.to_string())
            .and_then(|builder| builder.build().map_err(http_client::describe_error))
            .map_err(|why| unusable(&why))
    }

    async fn read_token(&self) -> Result<HeaderValue, StoreError> {
        let file = &self.config.token_file;
        let token = tokio::fs::read_to_string(file).await.map_err(|error| {
            let file = file.display();
            StoreError::Unavailable(format!("cannot be queried: {file} cannot be read ({error})"))
        })?;
        let mut token = HeaderValue::from_str(token.trim())
            .map_err(|_| StoreError::Refused(format!("{} holds no token", file.display())))?;
        token.set_sensitive(true);
        Ok(token)
    }
}

/// Extracts the login from Vault's response for `reference`, which is either a static database
/// role or a KV version 2 secret.
fn login_from_response(
    reference: &VaultRef,
    status: StatusCode,
    answer: &serde_json::Value,
) -> StoreAnswer {
    check_response_status(status)?;
    let data = &answer["data"];
    if !data.is_object() {
        return Err(StoreError::Unavailable(
            "did not return a KV version 2 secret or a static role".into(),
        ));
    }

    if reference.is_static_role() {
        // A static role has no lease. Its `ttl` is the time until the next rotation.
        let password = password_from_fields(reference, data)?;
        let until_rotation = Duration::from_secs(data["ttl"].as_u64().unwrap_or(0));
        let login = StoredLogin::new(data["username"].as_str(), password);
        return Ok((login, SecretLifetime::Rotates(until_rotation)));
    }

    // A KV secret has its fields one level deeper.
    let password = password_from_fields(reference, &data["data"])?;
    let lifetime = match answer["lease_duration"].as_u64() {
        None | Some(0) => SecretLifetime::Unlimited,
        Some(seconds) => SecretLifetime::Expires(Duration::from_secs(seconds)),
    };
    Ok((StoredLogin::new(None, password), lifetime))
}

/// Converts each HTTP status from Vault except OK into an error for the operator.
fn check_response_status(status: StatusCode) -> Result<(), StoreError> {
    let reason = match status {
        StatusCode::OK => return Ok(()),
        StatusCode::FORBIDDEN => {
            "denied the token access to this path; renew the token, or give it a policy for the path"
        }
        StatusCode::NOT_FOUND | StatusCode::BAD_REQUEST => {
            "has no such secret, or its version was deleted"
        }
        status if status.is_redirection() => {
            "returned a redirection, which is not followed; set vault_address to the active node"
        }
        // Vault is sealed, in standby or overloaded.
        status => return Err(StoreError::Unavailable(format!("returned {status}"))),
    };
    Err(StoreError::Refused(reason.into()))
}

/// Returns the password from the field of a secret that `reference` names.
fn password_from_fields<'a>(
    reference: &VaultRef,
    fields: &'a serde_json::Value,
) -> Result<&'a str, StoreError> {
    let refused = |reason: String| Err(StoreError::Refused(reason));
    match fields[reference.field()].as_str() {
        Some(password) if !password.is_empty() => Ok(password),
        _ if fields.is_null() => refused("has no such secret, or its version was deleted".into()),
        _ => refused(format!("has no string value in the secret's field {}", reference.field())),
    }
}

/// The reason why `vault_address` is invalid. Each variant holds the address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VaultAddressError {
    /// The address is not an HTTP URL without a path.
    #[error("vault_address {0:?} is not https://HOST:PORT")]
    Malformed(String),
    /// The address contains a user name.
    #[error("vault_address {0:?} must not contain a user name; the token identifies the edge")]
    HasUserName(String),
    /// The address is on another machine and does not use TLS.
    #[error("vault_address {0:?} would send the token in clear text; use https")]
    Unencrypted(String),
}

impl VaultAddress {
    /// Returns the URL of the secret that `reference` names.
    fn url(&self, reference: &VaultRef) -> String {
        let Self { tls, host, port } = self;
        let scheme = if *tls { "https" } else { "http" };
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        format!("{scheme}://{host}:{port}/v1/{}", reference.path())
    }

    fn parse(text: &str) -> Result<Self, VaultAddressError> {
        let (tls, rest) = match text.split_once("://") {
            Some(("https", rest)) => (true, rest),
            Some(("http", rest)) => (false, rest),
            _ => return Err(VaultAddressError::Malformed(text.to_owned())),
        };

        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let authority: axum::http::uri::Authority =
            rest.parse().map_err(|_| VaultAddressError::Malformed(text.to_owned()))?;
        if rest.contains('@') {
            return Err(VaultAddressError::HasUserName(text.to_owned()));
        }

        let host = authority.host().trim_matches(['[', ']']).to_owned();
        let loopback =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
        if !tls && !loopback {
            return Err(VaultAddressError::Unencrypted(text.to_owned()));
        }

        let port = authority.port_u16().unwrap_or(if tls { 443 } else { 80 });
        Ok(Self { tls, host, port })
    }
}

#[cfg(test)]
pub(super) mod tests;
