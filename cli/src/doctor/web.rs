//! Checks the certificates that browsers and MCP clients get. A proxy in front of Writ may serve its own.

use std::collections::BTreeSet;
use std::time::Duration;

use writ_node::http_client::{self, ProxyUse};
use writ_proto::v1;

use super::Report;
use crate::output::format_relative;

const CHECK: &str = "web certificates";
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// ACME clients renew a certificate earlier than this before its expiry, in microseconds.
const EXPIRY_WARNING_MICROS: i64 = 7 * 24 * 3_600 * 1_000_000;

/// Returns the expiry of the certificate at `url`, in microseconds.
async fn fetch_cert_expiry(url: &str) -> Result<i64, String> {
    // The request has no credential, and this machine need not trust the issuer.
    let client = http_client::builder(url, None, ProxyUse::ForHttps)
        .map_err(|error| error.to_string())?
        .danger_accept_invalid_certs(true)
        .tls_info(true);
    let client = client.timeout(PROBE_TIMEOUT).build().map_err(http_client::describe_error)?;
    let response = client.head(url).send().await.map_err(http_client::describe_error)?;
    let der =
        response.extensions().get::<reqwest::tls::TlsInfo>().and_then(|it| it.peer_certificate());
    let parsed = x509_parser::parse_x509_certificate(der.unwrap_or_default());
    Ok(parsed
        .map_err(|error| error.to_string())?
        .1
        .validity()
        .not_after
        .timestamp()
        .saturating_mul(1_000_000))
}

/// Checks the expiry of the certificates that the console and the MCP servers present.
pub(super) async fn check_certificates(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    mcp_servers: &[v1::McpEndpoint],
) {
    let mut servers = BTreeSet::new();
    for endpoint in mcp_servers {
        servers.insert(("the MCP server", &endpoint.url));
    }
    servers.insert(("the console", &status.console_url));

    // Only a server that uses HTTPS has a certificate.
    servers.retain(|(_, url)| url.starts_with("https://"));
    if servers.is_empty() {
        return;
    }

    let probes = servers.iter().map(|(_, url)| fetch_cert_expiry(url));
    let results = futures::future::join_all(probes).await;

    let now = status.now_micros;
    let renewal_fix = "Renew it. Writ reloads http_cert_file and mcp_cert_file within seconds.";
    for ((name, url), result) in servers.iter().zip(results) {
        match result {
            Ok(expiry) if expiry < now => {
                let when = format_relative(expiry, now);
                report.fail(CHECK, format!("that of {name} at {url} expired {when}"), renewal_fix);
            }
            Ok(expiry) if expiry < now + EXPIRY_WARNING_MICROS => {
                let when = format_relative(expiry, now);
                report.warn(CHECK, format!("that of {name} at {url} expires {when}"), renewal_fix);
            }
            Ok(_) => {}
            Err(error) => {
                let fix = format!("Check that this machine reaches {url}.");
                report.warn(CHECK, format!("that of {name} was not checked: {error}"), fix);
            }
        }
    }

    let summary = "none that the console or an MCP server presents expires within a week";
    report.pass_if_no_findings(CHECK, summary);
}
