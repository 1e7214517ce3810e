//! Sends authenticated requests to HashiCorp Vault.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use reqwest::header::HeaderValue;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use super::store::{self, SecretStoreError};
use crate::http_client::{self, ProxyUse};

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

/// A Vault server, with this node's token for it.
#[derive(Debug, Clone)]
pub struct VaultServer {
    config: VaultConfig,
    address: VaultAddress,
}

#[derive(Debug, Clone)]
struct VaultAddress {
    tls: bool,
    host: String,
    port: u16,
}

impl VaultServer {
    /// Checks the settings. It does not connect.
    pub fn new(config: VaultConfig) -> Result<Self, VaultAddressError> {
        let address = VaultAddress::parse(&config.address)?;
        Ok(Self { config, address })
    }

    /// Reads `path`, which follows `/v1/` in the URL, or writes `body` to it. Returns the response's status and body.
    pub async fn request(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value), SecretStoreError> {
        let url = self.address.url(path);
        let client = self.build_http_client(&url).await.map_err(SecretStoreError::Unavailable)?;
        let method = if body.is_some() { Method::POST } else { Method::GET };

        let mut request = client
            .request(method, url)
            .header("X-Vault-Request", "true")
            .header("X-Vault-Token", self.read_token().await?);
        if let Some(namespace) = &self.config.namespace {
            request = request.header("X-Vault-Namespace", namespace);
        }
        if let Some(body) = body {
            request = request.body(body.to_string());
        }
        store::fetch_json(request).await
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

    async fn read_token(&self) -> Result<HeaderValue, SecretStoreError> {
        let file = &self.config.token_file;
        let token = tokio::fs::read_to_string(file).await.map_err(|error| {
            let file = file.display();
            SecretStoreError::Unavailable(format!(
                "cannot be queried: {file} cannot be read ({error})"
            ))
        })?;
        let mut token = HeaderValue::from_str(token.trim())
            .map_err(|_| SecretStoreError::Refused(format!("{} holds no token", file.display())))?;
        token.set_sensitive(true);
        Ok(token)
    }
}

/// The reason why `vault_address` is invalid. Each variant holds the address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VaultAddressError {
    /// The address is not an HTTP URL without a path.
    #[error("vault_address {0:?} is not https://HOST:PORT")]
    Malformed(String),
    /// The address contains a user name.
    #[error("vault_address {0:?} must not contain a user name; the token identifies the node")]
    HasUserName(String),
    /// The address is on another machine and does not use TLS.
    #[error("vault_address {0:?} would send the token in clear text; use https")]
    Unencrypted(String),
}

impl VaultAddress {
    /// Returns the URL of `path` in the API.
    fn url(&self, path: &str) -> String {
        let Self { tls, host, port } = self;
        let scheme = if *tls { "https" } else { "http" };
        let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
        format!("{scheme}://{host}:{port}/v1/{path}")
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
mod tests {
    use super::*;

    #[test]
    fn vault_address_must_be_https_or_loopback() {
        for (text, expected) in [
            ("https://vault.corp:8200", Some((true, "vault.corp", 8200))),
            ("https://vault.corp/", Some((true, "vault.corp", 443))),
            ("http://127.0.0.1:8200", Some((false, "127.0.0.1", 8200))),
            ("http://[::1]:8200", Some((false, "::1", 8200))),
            ("http://localhost", Some((false, "localhost", 80))),
            ("http://vault.corp:8200", None),
            ("http://127.0.0.1.evil.example:8200", None),
            ("http://localhost@evil.example", None),
            ("vault.corp:8200", None),
            ("ftp://vault.corp", None),
            ("https://", None),
            ("https://vault.corp/v1/", None),
        ] {
            let read = VaultAddress::parse(text).ok();
            let read = read.as_ref().map(|a| (a.tls, a.host.as_str(), a.port));
            assert_eq!(read, expected, "{text}");
        }
    }
}
