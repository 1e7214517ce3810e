//! Adds a node to a control plane, as `writ join-token control-plane`, `join` and `promote` do.

use std::path::Path;
use std::time::{Duration, Instant};

use tonic::Request;
use writ_control_plane::app::ControlPlanePorts;
use writ_control_plane::{PendingJoin, sign_node_invitation_proof};
use writ_node::idempotent_retry::RetryingChannel;
use writ_proto::v1;
use writ_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::Result;

/// The timeout for a new node to catch up.
const READY_WITHIN: Duration = Duration::from_secs(60);

pub(crate) fn with_token<T>(token: &str, message: T) -> Result<Request<T>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse()?);
    Ok(request)
}

/// Initializes `dir` for a new node at `address`, and returns the node's id. `first` is the data
/// directory of an existing node.
pub(crate) async fn join(
    channel: RetryingChannel,
    first: &Path,
    dir: &Path,
    address: String,
) -> Result<u64> {
    let mut cluster = ClusterServiceClient::new(channel);
    let proof = sign_node_invitation_proof(
        first,
        (ControlPlanePorts::production().clock)(),
        &writ_node::KeyFiles::PLAIN,
    )?;
    let invited =
        cluster.invite_node(with_token(&proof, v1::InviteNodeRequest::default())?).await?;
    let joining = PendingJoin::new(dir, &writ_node::KeyFiles::PLAIN)?;
    let reply = cluster
        .join_cluster(joining.build_request(&invited.into_inner().join_token, address))
        .await?;
    Ok(joining.save_keys_and_identity(&reply.into_inner())?)
}

/// Promotes node `id` to a voter once it has caught up.
pub(crate) async fn promote(channel: RetryingChannel, token: &str, id: u64) -> Result<()> {
    let mut cluster = ClusterServiceClient::new(channel);
    let begun = Instant::now();
    while let Err(status) = cluster.promote_node(with_token(token, v1::NodeRequest { id })?).await {
        if begun.elapsed() > READY_WITHIN {
            return Err(status.into());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
