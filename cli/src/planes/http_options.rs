//! Validates the options that all HTTP listeners have: the address, TLS and the public URL.
#![cfg_attr(not(any(feature = "control-plane", feature = "edge")), allow(dead_code))]

use std::net::SocketAddr;
use std::path::PathBuf;

use url::{Host, Url};
use writ_node::client_address::ProxyNetworks;
use writ_node::http_listener::HttpConfig;

use crate::failure::{Failure, Result};

/// The options `PREFIX_cert_file`, `PREFIX_key_file`, `PREFIX_plaintext` and `trusted_proxies`.
pub(super) struct ListenerOptions {
    pub(super) prefix: &'static str,
    /// The certificate chain and the private key.
    pub(super) tls_files: (Option<PathBuf>, Option<PathBuf>),
    pub(super) is_plaintext: bool,
    pub(super) trusted_proxies: Vec<String>,
}

impl ListenerOptions {
    /// Returns the settings of the listener whose address is in `option`.
    pub(super) fn listener_config(&self, option: &str, listen: SocketAddr) -> Result<HttpConfig> {
        let prefix = self.prefix;
        let tls = match self.tls_files.clone() {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) if self.is_plaintext || listen.ip().is_loopback() => None,
            _ => {
                return Err(Failure::usage(format!(
                    "{option} needs {prefix}_cert_file and {prefix}_key_file; behind a proxy that terminates TLS, set {prefix}_plaintext = true instead"
                )));
            }
        };
        let proxies = ProxyNetworks::parse("trusted_proxies", &self.trusted_proxies)
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(HttpConfig { listen, tls, proxies })
    }
}

/// Returns the origin at which clients reach a listener: the value of `option`, or else the one that
/// follows from the listener.
pub(super) fn public_origin(
    option: &str,
    given: Option<&str>,
    http: &HttpConfig,
    host_names: &[String],
) -> Result<String> {
    match (given, &http.tls, host_names.first()) {
        (Some(url), ..) => parse_origin(option, url),
        (None, Some(_), Some(host)) => {
            parse_origin(option, &format!("https://{host}:{}", http.listen.port()))
        }
        (None, None, _) if http.listen.ip().is_loopback() => {
            parse_origin(option, &format!("http://{}", http.listen))
        }
        _ => Err(Failure::usage(format!(
            "set {option} to the address that clients use, such as https://writ.example.com"
        ))),
    }
}

/// Returns true if a credential may be sent to `url`: it uses TLS or stays on this machine.
pub(crate) fn is_tls_or_loopback(url: &Url) -> bool {
    let is_local = match url.host() {
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    };
    url.scheme() == "https" || (url.scheme() == "http" && is_local)
}

/// Returns the URL as a browser writes it in the `Origin` header.
pub(super) fn parse_origin(option: &str, text: &str) -> Result<String> {
    let url = Url::parse(text)
        .ok()
        .filter(|url| url.path() == "/" && is_tls_or_loopback(url))
        .ok_or_else(|| {
            Failure::usage(format!(
                "invalid {option} {text}; use https://HOST or https://HOST:PORT, without a path"
            ))
        })?;
    Ok(url.origin().ascii_serialization())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn console_url_must_be_an_https_or_loopback_origin() {
        assert_eq!(
            parse_origin("console_url", "https://Writ.example.com:443/"),
            Ok("https://writ.example.com".to_owned())
        );
        assert_eq!(
            parse_origin("console_url", "http://127.0.0.1:7408"),
            Ok("http://127.0.0.1:7408".to_owned())
        );
        for url in ["http://writ.example.com", "https://example.com/writ", "writ.example.com"] {
            assert!(parse_origin("console_url", url).is_err(), "{url}");
        }
    }
}
