//! Readiness checks for `writ dev`. Each is polled until it succeeds; there are no fixed delays.

use std::path::Path;

use writ_proto::v1;

use super::sample_logins;
use crate::args::Plane;
use crate::client::AdminClient;
use crate::dev_support::poll_until;
use crate::dev_support::state_files::DevSettings;
use crate::failure::{Failure, Result};

/// Succeeds if the node of this kind is connected and has acknowledged the newest epoch.
pub(super) async fn check_node_has_latest_epoch(
    mut admin: AdminClient,
    kind: v1::NodeKind,
) -> Result<()> {
    let reply = admin.list_edges(v1::Empty {}).await?.into_inner();
    let found = reply.edges.iter().find(|edge| edge.kind() == kind);
    match found {
        Some(edge) if edge.connected && edge.epoch_acknowledged >= reply.epoch => Ok(()),
        Some(edge) if !edge.reject_reason.is_empty() => {
            Err(Failure::other(format!("it rejected its configuration: {}", edge.reject_reason)))
        }
        _ => Err(Failure::other("it has not applied its configuration yet")),
    }
}

/// Succeeds if the edge has classified the database's columns.
pub(super) async fn check_columns_classified(
    mut admin: AdminClient,
    database: String,
) -> Result<()> {
    let request = v1::ShowClassificationRequest { database };
    match admin.show_classification(request).await?.into_inner().columns.is_empty() {
        true => Err(Failure::other(
            "its columns are not classified yet; can the edge reach the database?",
        )),
        false => Ok(()),
    }
}

/// Waits until a server of `writ dev` is ready after its restart. `plane` says which one: the
/// control plane, the edge (proxy) or the lake (audit server). Fails as soon as `check_alive`
/// reports that its process has exited.
pub(super) async fn wait_for_restart(
    dir: &Path,
    settings: &DevSettings,
    plane: Plane,
    mut check_alive: impl FnMut() -> Result<()>,
) -> Result<()> {
    // The edge and the lake are nodes that follow the control plane, which has no node kind itself.
    let (node_kind, address) = match plane {
        Plane::ControlPlane => (None, settings.control_plane_addr()),
        Plane::Edge => (Some(v1::NodeKind::Edge), settings.edge_addr()),
        Plane::Lake => (Some(v1::NodeKind::Lake), settings.lake_sql_addr()),
    };

    // Every plane must first accept connections.
    let check_listening = || async move {
        match tokio::net::TcpStream::connect(address).await {
            Ok(_connection) => Ok(()),
            Err(error) => Err(Failure::other(format!("{address}: {error}"))),
        }
    };
    poll_until(plane.name(), &mut check_alive, check_listening).await?;

    // The control plane is ready once an administrator can log in.
    let Some(node_kind) = node_kind else {
        let log_in = || sample_logins::admin_client(dir);
        poll_until("the control plane", &mut check_alive, log_in).await?;
        return Ok(());
    };

    // An edge serves without its control plane, so do not wait if the control plane is down.
    let Ok(admin) = sample_logins::admin_client(dir).await else { return Ok(()) };

    // Otherwise a node is ready once it has acknowledged the newest epoch (configuration version).
    let check_epoch = || check_node_has_latest_epoch(admin.clone(), node_kind);
    poll_until(plane.name(), &mut check_alive, check_epoch).await
}
