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

pub(super) async fn check_certificates(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    mcp_servers: &[v1::McpEndpoint],
) {
    let all = mcp_servers
        .iter()
        .map(|it| ("the MCP server", &it.url))
        .chain([("the console", &status.console_url)]);
    let servers: BTreeSet<_> = all.filter(|(_, url)| url.starts_with("https://")).collect();
    let expiries =
        futures::future::join_all(servers.iter().map(|(_, url)| fetch_cert_expiry(url))).await;

    let now = status.now_micros;
    let fix = "Renew it. Writ reloads http_cert_file and mcp_cert_file within seconds.";
    for ((name, url), expiry) in servers.iter().zip(expiries) {
        match expiry {
            Ok(end) if end < now => report.fail(
                CHECK,
                format!("that of {name} at {url} expired {}", format_relative(end, now)),
                fix,
            ),
            Ok(end) if end < now + EXPIRY_WARNING_MICROS => report.warn(
                CHECK,
                format!("that of {name} at {url} expires {}", format_relative(end, now)),
                fix,
            ),
            Ok(_) => {}
            Err(error) => report.warn(
                CHECK,
                format!("that of {name} was not checked: {error}"),
                format!("Check that this machine reaches {url}."),
            ),
        }
    }

    if !servers.is_empty() {
        report.pass_if_no_findings(
            CHECK,
            "none that the console or an MCP server presents expires within a week",
        );
    }
}
