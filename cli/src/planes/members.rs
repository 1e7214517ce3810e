//! Adds machines to the control plane: `writ join-token control-plane`, `writ cluster join`, and the promotion of
//! a node that joined by itself.

use std::time::Duration;

use writ_proto::v1;

use super::ControlPlaneFile;
use crate::args::Plane;
use crate::client;
use crate::failure::{CommandOutcome, Result};
use crate::output::print_result;
use crate::settings::ClientSettings;
use crate::setup::token::IssuedToken;

/// A file in the data directory of a node that asks to become a voter. It contains the node's ID.
const PROMOTE_FILE: &str = "promote";
/// The wait between two requests for a promotion.
const PROMOTION_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns client settings that prove access to this node's keys.
#[cfg(feature = "control-plane")]
async fn member_settings(config: &ControlPlaneFile) -> Result<ClientSettings> {
    let key_files = config.keys.open(&config.data_dir).await?;
    let proof = writ_control_plane::sign_node_invitation_proof(
        &config.data_dir,
        super::startup::now(),
        &key_files,
    );
    Ok(super::settings_with_proof(
        config,
        proof.map_err(|error| crate::failure::Failure::other(error.to_string()))?,
    ))
}

/// Issues a join token for a new node. Runs on an existing node.
pub(crate) async fn issue_node_join_token(
    config: &ControlPlaneFile,
    valid_ms: u64,
) -> Result<IssuedToken> {
    let machine = member_settings(config).await?;
    let invited = client::connect_cluster(&machine)
        .await?
        .invite_node(v1::InviteNodeRequest { valid_ms })
        .await?;
    let v1::InviteNodeReply { join_token, expires_at_micros, cluster } = invited.into_inner();
    let details = v1::TokenDetails {
        cluster,
        kind: Plane::ControlPlane.name().to_owned(),
        ..Default::default()
    };
    Ok(IssuedToken::new(&machine, &join_token, details, expires_at_micros))
}

/// Joins the cluster as a learner, and returns the new node's ID.
#[cfg(feature = "control-plane")]
async fn join_as_learner(
    cluster: &ClientSettings,
    config: &ControlPlaneFile,
    token: &str,
) -> Result<u64> {
    use crate::failure::Failure;

    let failed = |error: writ_control_plane::JoinError| Failure::other(error.to_string());
    if config.host_names.is_empty() {
        return Err(Failure::usage(
            "host_names is empty: set the name at which the other nodes reach this node",
        ));
    }
    let key_files = config.keys.open(&config.data_dir).await?;
    let joining =
        writ_control_plane::PendingJoin::new(&config.data_dir, &key_files).map_err(failed)?;
    let request = joining.build_request(token, config.address());
    let reply =
        client::connect_cluster_anonymous(cluster).await?.join_cluster(request).await?.into_inner();
    joining.save_keys_and_identity(&reply).map_err(failed)
}

/// Runs `writ cluster join`.
pub(crate) async fn join(
    settings: &ClientSettings,
    config: &ControlPlaneFile,
) -> Result<CommandOutcome> {
    #[cfg(feature = "server")]
    crate::setup::layout::check_may_write(&config.data_dir)?;
    let id = join_as_learner(
        settings,
        config,
        &crate::commands::auth::read_secret_from_stdin("join token")?,
    )
    .await?;
    let text = format!(
        "this is node {id}. Start its control plane to replicate the log, then run `writ cluster promote {id}` to make it a voter"
    );
    print_result(settings.format, &text, &serde_json::json!({ "node": id }));
    Ok(CommandOutcome::Done)
}

/// Joins the cluster, and returns the new node's ID. The node becomes a voter once it runs and has
/// caught up.
pub(crate) async fn join_as_voter(
    cluster: &ClientSettings,
    config: &ControlPlaneFile,
    token: &str,
) -> Result<u64> {
    let id = join_as_learner(cluster, config, token).await?;
    let path = config.data_dir.join(PROMOTE_FILE);
    crate::settings::write_private(&path, &id.to_string())?;
    Ok(id)
}

/// Asks the leader to promote this node until it does, if the node joined with [`join_as_voter`].
pub(super) async fn request_promotion_until_voter(config: ControlPlaneFile) {
    let path = config.data_dir.join(PROMOTE_FILE);
    let Some(id) = std::fs::read_to_string(&path).ok().and_then(|text| text.parse().ok()) else {
        return;
    };
    let promote = async || -> Result<()> {
        client::connect_cluster(&member_settings(&config).await?)
            .await?
            .promote_node(v1::NodeRequest { id })
            .await?;
        Ok(())
    };
    while let Err(failure) = promote().await {
        tracing::debug!(%failure, "this node is not a voter yet");
        tokio::time::sleep(PROMOTION_RETRY_INTERVAL).await;
    }
    tracing::info!("this node is now a voter");
    let _ = std::fs::remove_file(path);
}

#[cfg(not(feature = "control-plane"))]
async fn member_settings(_config: &ControlPlaneFile) -> Result<ClientSettings> {
    Err(super::startup::missing_feature_error("control-plane"))
}

#[cfg(not(feature = "control-plane"))]
async fn join_as_learner(_: &ClientSettings, _: &ControlPlaneFile, _token: &str) -> Result<u64> {
    Err(super::startup::missing_feature_error("control-plane"))
}

/// Returns the settings with which this machine turns off the two-administrator rule.
#[cfg(feature = "control-plane")]
pub(crate) async fn recovery_settings(config: Option<&std::path::Path>) -> Result<ClientSettings> {
    let config: ControlPlaneFile = super::load_given_or_default_path(config)?;
    let key_files = config.keys.open(&config.data_dir).await?;
    let proof = writ_control_plane::sign_admin_recovery_proof(
        &config.data_dir,
        super::startup::now(),
        &key_files,
    );
    let failed = |error| {
        crate::failure::Failure::other(format!(
            "{error}; run this on a control plane machine, as the service's user"
        ))
    };
    Ok(super::settings_with_proof(&config, proof.map_err(failed)?))
}

#[cfg(not(feature = "control-plane"))]
pub(crate) async fn recovery_settings(_config: Option<&std::path::Path>) -> Result<ClientSettings> {
    Err(super::startup::missing_feature_error("control-plane"))
}
