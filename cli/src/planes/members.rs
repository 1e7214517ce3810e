//! `writ cluster invite` and `writ cluster join`, which add a machine to the control plane.

use super::ControlPlaneFile;
use crate::failure::{CommandOutcome, Result};
use crate::settings::ClientSettings;

/// Issues a join token for a new node. Runs on an existing node.
#[cfg(feature = "control-plane")]
pub(crate) async fn invite(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
) -> Result<CommandOutcome> {
    use writ_proto::v1;

    use crate::failure::Failure;
    use crate::output::moment;

    let proof = writ_control_plane::node_proof(&config.data_dir, super::startup::now());
    let machine = super::with_proof(config, proof.map_err(|e| Failure::no(e.to_string()))?);
    let mut cluster = crate::client::cluster(&machine).await?;
    let invited = cluster.invite_node(v1::InviteNodeRequest::default()).await?.into_inner();
    let v1::InviteNodeReply { join_token, expires_at_micros } = invited;
    let ends = moment(expires_at_micros);
    let value = serde_json::json!({ "join_token": join_token, "expires_at": ends });
    let text = format!(
        "{join_token}\nThis token lets one machine join until {ends} and receive all keys. Run `writ cluster join` on that machine"
    );
    crate::output::sentence(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Joins this machine to the cluster.
#[cfg(feature = "control-plane")]
pub(crate) async fn join(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
) -> Result<CommandOutcome> {
    use writ_control_plane::PendingJoin;

    use crate::failure::Failure;

    let failed = |error: writ_control_plane::JoinError| Failure::no(error.to_string());
    let host = config.host_names.first().ok_or_else(|| {
        Failure::usage("host_names is empty: set the name at which the other nodes reach this node")
    })?;
    let joining = PendingJoin::new(&config.data_dir).map_err(failed)?;
    let token = crate::commands::auth::paste("join token")?;
    let request = joining.request(token, format!("{host}:{}", config.listen.port()));
    let reply = crate::client::joining(settings).await?.join_cluster(request).await?.into_inner();
    let id = joining.finish(&reply).map_err(failed)?;
    let value = serde_json::json!({ "node": id });
    let text = format!(
        "this is node {id}. Start its control plane to replicate the log, then run `writ cluster promote {id}` to make it a voter"
    );
    crate::output::sentence(settings.format, &text, &value);
    Ok(CommandOutcome::Done)
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(crate) async fn invite(
    _settings: &ClientSettings,
    _config: &ControlPlaneFile,
) -> Result<CommandOutcome> {
    Err(super::startup::absent("control-plane"))
}

/// Fails, because this build does not include the control plane.
#[cfg(not(feature = "control-plane"))]
pub(crate) async fn join(
    _settings: &ClientSettings,
    _config: &ControlPlaneFile,
) -> Result<CommandOutcome> {
    Err(super::startup::absent("control-plane"))
}
