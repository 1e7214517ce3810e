//! Readiness checks for `writ dev`. Each is polled until it succeeds; there are no fixed delays.

use std::future::Future;
use std::path::Path;
use std::time::{Duration, Instant};

use writ_node::peer::PeerRole;
use writ_proto::v1;

use super::sample_logins;
use super::state_files::DevSettings;
use crate::args::Plane;
use crate::client::AdminClient;
use crate::failure::{Failure, Result};
use crate::pg_client;
use crate::pg_client::PgTarget;

/// How long a plane may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls `ask` until it succeeds. Fails as soon as `alive` fails, or with the last error from `ask`
/// after the timeout.
pub(super) async fn poll_until<T, F>(
    what: &str,
    mut alive: impl FnMut() -> Result<()>,
    mut ask: impl FnMut() -> F,
) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        alive()?;
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(failure) if Instant::now() >= deadline => {
                let seconds = READY_TIMEOUT.as_secs();
                return Err(Failure::other(format!(
                    "{what} is not ready after {seconds} s: {failure}"
                )));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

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

/// Succeeds if the edge has read the database's catalog. Otherwise the error is the edge's.
pub(super) async fn check_database_reached(mut admin: AdminClient, database: &str) -> Result<()> {
    let nodes = admin.list_edges(v1::Empty {}).await?.into_inner().edges;
    if let Some(error) = nodes.iter().find_map(|it| it.database_errors.get(database)) {
        return Err(Failure::other(error));
    }
    let has_reached = |it: &v1::EdgeStatus| {
        it.kind() == v1::NodeKind::Edge
            && it.connected
            && it.served_epoch > 0
            && it.unreachable_databases.is_empty()
    };
    nodes
        .iter()
        .any(has_reached)
        .then_some(())
        .ok_or_else(|| Failure::other("it has not read the database yet"))
}

/// Returns true if the database behind the edge `target` has a table with a column. The edge reports no
/// classification for any other database.
pub(super) async fn has_tables(target: &PgTarget) -> Result<bool> {
    const SQL: &str = "SELECT FROM pg_catalog.pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p') \
        AND relpersistence <> 't' AND relnatts > 0 LIMIT 1";
    let client = pg_client::connect(target, PeerRole::Edge).await?;
    let rows = client.query(SQL, &[]).await;
    Ok(!rows.map_err(|e| Failure::other(pg_client::format_error(&e)))?.is_empty())
}

/// Succeeds if `target` executes a statement.
pub(super) async fn check_accepts_queries(target: &PgTarget, role: PeerRole) -> Result<()> {
    let client = pg_client::connect(target, role).await?;
    client
        .simple_query("SELECT 1")
        .await
        .map_err(|e| Failure::other(pg_client::format_error(&e)))?;
    Ok(())
}

/// Waits until a restarted plane is ready: the control plane answers, or the node listens and is
/// connected.
pub(super) async fn wait_for_restart(
    dir: &Path,
    choices: &DevSettings,
    plane: Plane,
    mut alive: impl FnMut() -> Result<()>,
) -> Result<()> {
    let (kind, address) = match plane {
        Plane::ControlPlane => (None, choices.control_plane_addr()),
        Plane::Edge => (Some(v1::NodeKind::Edge), choices.edge_addr()),
        Plane::Lake => (Some(v1::NodeKind::Lake), choices.lake_sql_addr()),
    };

    let listens = || async move {
        let connected = tokio::net::TcpStream::connect(address).await;
        connected.map(drop).map_err(|error| Failure::other(format!("{address}: {error}")))
    };
    poll_until(plane.name(), &mut alive, listens).await?;

    match kind {
        None => poll_until("the control plane", &mut alive, || sample_logins::admin_client(dir))
            .await
            .map(drop),
        // An edge serves without its control plane, so do not wait if the control plane is down.
        Some(kind) => match sample_logins::admin_client(dir).await {
            Ok(admin) => {
                poll_until(plane.name(), &mut alive, || {
                    check_node_has_latest_epoch(admin.clone(), kind)
                })
                .await
            }
            Err(_) => Ok(()),
        },
    }
}
