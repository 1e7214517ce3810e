//! The checks that look at this machine: its services, its disks, and what it can reach.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use tokio::net::TcpStream;
use writ_node::endpoints;
use writ_node::http_client::{self, ProxyUse};
use writ_proto::v1;

use super::Report;
use crate::args::Plane;
use crate::failure::{CommandOutcome, Failure, Result};
use crate::planes::{self, ControlPlaneFile, EdgeFile, LakeFile};
use crate::setup::layout::{self, FREE_BYTES_MIN};

/// The timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a health check's response, in bytes.
const RESPONSE_BYTES_MAX: usize = 4_096;

/// Returns the reason why the service at `address` is not ready.
async fn not_ready_reason(address: SocketAddr, path: &str) -> Option<String> {
    let url = format!("http://{address}{path}");
    let get = async {
        let client = http_client::builder(&url, None, ProxyUse::Never)
            .map_err(|error| error.to_string())?
            .timeout(PROBE_TIMEOUT);
        let request = client.build().map_err(http_client::describe_error)?.get(&url);
        let response = request.send().await.map_err(http_client::describe_error)?;
        let status = response.status();
        let body = http_client::read_body(response, RESPONSE_BYTES_MAX).await;
        body.map(|body| (status, body)).map_err(|error| error.to_string())
    };
    match get.await {
        Ok((status, _)) if status == 200 => None,
        Ok((_, body)) => {
            Some(String::from_utf8_lossy(&body).lines().last().unwrap_or_default().to_owned())
        }
        Err(error) => Some(format!("{address} does not answer: {error}")),
    }
}

/// Runs `writ health`. An edge counts as healthy while one of its databases is down.
pub(crate) async fn run_health_check(address: SocketAddr) -> Result<CommandOutcome> {
    not_ready_reason(address, "/readyz?exclude=databases")
        .await
        .map_or(Ok(CommandOutcome::Done), |reason| {
            Err(Failure::other(format!("not ready: {reason}")))
        })
}

/// Returns a plane's data directory and its address for health checks.
fn data_dir_and_health_addr(plane: Plane, path: &Path) -> Result<(PathBuf, Option<SocketAddr>)> {
    match plane {
        Plane::ControlPlane => {
            planes::load(path).map(|it: ControlPlaneFile| (it.data_dir, it.metrics_listen))
        }
        Plane::Edge => planes::load(path).map(|it: EdgeFile| (it.data_dir, it.metrics_listen)),
        Plane::Lake => planes::load(path).map(|it: LakeFile| (it.data_dir, it.metrics_listen)),
    }
}

/// Checks the services that are configured on this machine. Returns true if there is one.
pub(super) async fn check_local_services(report: &mut Report) -> bool {
    const CHECK: &str = "this machine";
    const MIB: u64 = 1024 * 1024;

    let is_configured = |plane: &Plane| layout::config_file(plane.name()).exists();
    let planes: Vec<Plane> = Plane::ALL.into_iter().filter(is_configured).collect();
    if planes.is_empty() {
        return false;
    }

    for plane in &planes {
        let name = plane.name();
        let config_file = layout::config_file(name);
        let (data_dir, health_address) = match data_dir_and_health_addr(*plane, &config_file) {
            Ok(options) => options,
            Err(failure) => {
                let fix = "Correct the file. The service cannot start with it.";
                report.fail(CHECK, failure.to_string(), fix);
                continue;
            }
        };

        // Report low disk space well before the directory counts as full.
        if let Ok(free_bytes) = writ_node::platform::free_bytes(&data_dir)
            && free_bytes < 4 * FREE_BYTES_MIN
        {
            let message = format!("{} has {} MiB free", data_dir.display(), free_bytes / MIB);
            report.fail(CHECK, message, "Free some space, or enlarge the disk.");
        }

        // Readiness can be checked only if the service has a health endpoint.
        if let Some(address) = health_address
            && let Some(reason) = not_ready_reason(address, "/readyz").await
        {
            let fix = format!("For the cause, see `journalctl -u writ-{name}`.");
            report.fail(CHECK, format!("the {name} is not ready: {reason}"), fix);
        }
    }

    let names: Vec<&str> = planes.iter().map(|plane| plane.name()).collect();
    report.pass_if_no_findings(CHECK, format!("ready: {}", names.join(", ")));
    true
}

/// Checks that this machine can open a connection to every port that clients use.
pub(super) async fn check_client_ports_reachable(
    report: &mut Report,
    status: &v1::ClusterStatusReply,
    nodes: &[v1::EdgeStatus],
) {
    const CHECK: &str = "reachability";

    // Nodes that are down are reported by other checks, so they are left out.
    let mut ports = Vec::new();
    for member in status.members.iter().filter(|member| !member.unresponsive) {
        ports.push((format!("node {}", member.id), &member.address));
    }
    for node in nodes.iter().filter(|node| node.connected) {
        ports.push((node.id.clone(), &node.address));
    }
    if let Some(cluster) = &status.cluster {
        ports.push(("the lake's SQL port".to_owned(), &cluster.lake_sql));
    }

    // Try all known addresses at the same time. A probe returns a message only if it fails.
    let mut probes = Vec::new();
    for (name, address) in ports {
        if !address.is_empty() {
            probes.push(describe_unreachable_port(name, address));
        }
    }
    let results = join_all(probes).await;

    let fix = "If clients here need it, check that the name resolves and that the firewall allows the port.";
    for message in results.iter().flatten() {
        report.warn(CHECK, message, fix);
    }

    let summary = format!("this machine reaches all {} addresses", results.len());
    report.pass_if_no_findings(CHECK, summary);
}

/// Returns the latest expiry of the certificates in a PEM file, in microseconds since the Unix epoch.
pub(super) fn ca_expiry(path: &Path) -> Option<i64> {
    let bytes = std::fs::read(path).ok()?;
    let expiry =
        |pem: x509_parser::pem::Pem| Some(pem.parse_x509().ok()?.validity().not_after.timestamp());
    x509_parser::pem::Pem::iter_from_buffer(&bytes)
        .flatten()
        .filter_map(expiry)
        .max()?
        .checked_mul(1_000_000)
}

/// Tries to connect to `address`, which may be a list. Returns a message if nothing answers.
async fn describe_unreachable_port(name: String, address: &str) -> Option<String> {
    let connect = async |address: &str| {
        let connected = tokio::time::timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
        connected.unwrap_or_else(|late| Err(late.into())).map_err(|error| error.to_string())
    };

    // Of a lake and its standbys, only one listens.
    let attempts =
        endpoints::split_urls(address).map(|url| (url.to_owned(), connect(url))).collect();
    let error = endpoints::first_to_answer(attempts).await.err()?;
    Some(format!("this machine cannot reach {name} at {address}: {error}"))
}
