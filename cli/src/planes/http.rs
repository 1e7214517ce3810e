//! Validates the settings of the control plane's HTTP listeners, and wires up the console.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use url::{Host, Url};
use writ_console::{ConsolePorts, ConsoleSettings};
use writ_control_plane::app::{ConsoleBackend, ConsoleConfig, ConsoleFactory, HttpConfig};

use super::ControlPlaneFile;
use crate::failure::{Failure, Result, file};

/// Returns the settings of the SCIM listener and of the console.
pub(super) fn listeners(
    file: &ControlPlaneFile,
) -> Result<(Option<HttpConfig>, Option<ConsoleConfig>)> {
    let scim = file.http_listen.map(|listen| listener(file, "http_listen", listen)).transpose()?;
    let console = match (file.console_listen, &file.console_url) {
        (None, None) => None,
        (None, Some(_)) => return Err(Failure::usage("console_url needs console_listen")),
        (Some(listen), url) => {
            let http = listener(file, "console_listen", listen)?;
            let url = console_url(&url.clone().map_or_else(|| default_url(file, &http), Ok)?)?;
            Some(ConsoleConfig { http, url })
        }
    };
    Ok((scim, console))
}

fn listener(file: &ControlPlaneFile, option: &str, listen: SocketAddr) -> Result<HttpConfig> {
    let tls = match (file.http_cert_file.clone(), file.http_key_file.clone()) {
        (Some(certificate), Some(key)) => Some((certificate, key)),
        (None, None) if file.http_plaintext || listen.ip().is_loopback() => None,
        _ => {
            return Err(Failure::usage(format!(
                "{option} needs http_cert_file and http_key_file; behind a proxy that terminates TLS, set http_plaintext = true instead"
            )));
        }
    };
    Ok(HttpConfig { listen, tls })
}

fn default_url(file: &ControlPlaneFile, http: &HttpConfig) -> Result<String> {
    match (&http.tls, file.host_names.first()) {
        (Some(_), Some(host)) => Ok(format!("https://{host}:{}", http.listen.port())),
        (None, _) if http.listen.ip().is_loopback() => Ok(format!("http://{}", http.listen)),
        _ => Err(Failure::usage(
            "set console_url to the address that browsers use, such as https://writ.example.com",
        )),
    }
}

/// Returns the URL as a browser writes it in the `Origin` header.
fn console_url(text: &str) -> Result<String> {
    let is_valid = |url: &Url| {
        let is_local = match url.host() {
            Some(Host::Ipv4(ip)) => ip.is_loopback(),
            Some(Host::Ipv6(ip)) => ip.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        };
        url.path() == "/" && (url.scheme() == "https" || (url.scheme() == "http" && is_local))
    };
    let url = Url::parse(text).ok().filter(is_valid).ok_or_else(|| {
        Failure::usage(format!(
            "invalid console_url {text}; use https://HOST or https://HOST:PORT, without a path"
        ))
    })?;
    Ok(url.origin().ascii_serialization())
}

/// Returns the function that builds the console once the control plane runs.
pub(super) fn console_factory(config: &ControlPlaneFile) -> Result<ConsoleFactory> {
    let address = |text: &String| {
        let parsed = text
            .rsplit_once(':')
            .and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
        parsed.ok_or_else(|| Failure::usage(format!("invalid lake_sql `{text}`; use HOST:PORT")))
    };
    let lake = config.lake_sql.as_ref().map(address).transpose()?;
    let program = std::env::current_exe().map_err(|error| file(Path::new("writ"), error))?;
    let export_dir = config.data_dir.join("console-exports");
    Ok(Arc::new(move |backend| {
        let ConsoleBackend { url, admin_service, proof, ca_file } = backend;
        let (lake, program, export_dir) = (lake.clone(), program.clone(), export_dir.clone());
        let (clock, random) = (Arc::new(super::startup::now), Arc::new(rand::random));
        writ_console::router(
            ConsoleSettings { url, lake, ca_file, program, export_dir },
            ConsolePorts { admin_service, proof, clock, random },
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_console_url_is_an_https_origin() {
        assert_eq!(
            console_url("https://Writ.example.com:443/"),
            Ok("https://writ.example.com".to_owned())
        );
        assert_eq!(console_url("http://127.0.0.1:7408"), Ok("http://127.0.0.1:7408".to_owned()));
        for url in ["http://writ.example.com", "https://example.com/writ", "writ.example.com"] {
            assert!(console_url(url).is_err(), "{url}");
        }
    }
}
