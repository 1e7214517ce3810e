//! The first start of a cluster: its initial state and its first administrator.

use std::path::PathBuf;

use writ_control_core::federation::FederationCommand;
use writ_control_core::federation::trust::ProviderSettings;
use writ_control_core::identity::administrator_rule::BOOTSTRAP_USER;
use writ_control_core::{ActorName, Command, GROUP_ADMINS};
use writ_model::{Principal, PrincipalId, PrincipalKind};
use writ_node::token::Audience;

use crate::config::{ControlPlaneConfig, FirstLogin};
use crate::ids::IdGenerator;
use crate::leader::{LeaderHandle, SubmitError};
use crate::pki::key_files::write_owner_only_file;
use crate::pki::keys::ControlPlaneKeys;
use crate::pki::tokens::{TOKEN_LIFETIME_MAX, sign};
use crate::rotation;
use crate::start_error::StartError;

/// The name of the identity provider from the configuration.
const INITIAL_PROVIDER_NAME: &str = "sso";

/// Returns the first administrator, and the command that adds their identity provider.
fn first_administrator(
    login: Option<&FirstLogin>,
) -> Result<(PrincipalId, Option<FederationCommand>), StartError> {
    let name = login.map_or(BOOTSTRAP_USER, |login| &login.admin).to_lowercase();
    let admin = PrincipalId::new(PrincipalKind::User, &name)?;
    let Some((issuer, client_id)) = login.and_then(|it| it.provider.clone()) else {
        return Ok((admin, None));
    };
    let settings = Box::new(ProviderSettings::new(issuer, client_id));
    // Fail before the cluster exists, while the configuration can still be corrected.
    settings.validate().map_err(SubmitError::from)?;
    let name = INITIAL_PROVIDER_NAME.parse()?;
    Ok((admin.clone(), Some(FederationCommand::BootstrapProvider { name, settings, admin })))
}

/// Creates the initial state if there is none, and writes `ca.pem` and the first administrator's
/// token. Returns the paths of both files.
pub(crate) async fn bootstrap(
    config: &ControlPlaneConfig,
    keys: &ControlPlaneKeys,
    ids: &IdGenerator,
    leader: &LeaderHandle,
) -> Result<(PathBuf, PathBuf), StartError> {
    // A node that has just joined a cluster also has an empty log, but it is not the only node.
    let is_log_empty = leader.state().last.0 == 0;
    let is_first_start = is_log_empty && leader.cluster_view().borrow().is_single_node();
    let first_admin =
        if is_first_start { Some(create_cluster(config, keys, ids, leader).await?) } else { None };

    // The keys on disk must belong to this log. A node that has just joined has no log to check.
    let state = leader.state();
    let has_log = state.last.0 > 0;
    if has_log && !keys.has_token_key_in_log(&state) {
        return Err(StartError::ForeignKeys(config.data_dir.join("keys")));
    }
    keys.apply_rotations(&state)?;

    // C6: only the first administrator gets a token in a file. Later administrators are invited,
    // which the log records.
    let admin_token_file = config.data_dir.join("admin.token");
    if let Some(admin_id) = first_admin
        && let Ok(admin) = leader.state().resolve_actor_chain(&admin_id)
    {
        let now = leader.now();
        let lifetime = config.token_valid.min(TOKEN_LIFETIME_MAX);
        let expires_at = leader.now().plus(lifetime);
        let epoch = leader.state().epoch;
        let token = sign(keys, ids, &admin, Audience::ControlPlane, epoch, now, expires_at)?;
        write_owner_only_file(&admin_token_file, token.as_bytes())?;
    }

    let ca_file = config.data_dir.join("ca.pem");
    rotation::write_ca_file_if_changed(keys, &ca_file)?;
    Ok((ca_file, admin_token_file))
}

/// Creates the cluster with its first administrator, and with their identity provider, if any.
/// Returns the administrator's id.
async fn create_cluster(
    config: &ControlPlaneConfig,
    keys: &ControlPlaneKeys,
    ids: &IdGenerator,
    leader: &LeaderHandle,
) -> Result<PrincipalId, StartError> {
    let (admin_id, add_provider) = first_administrator(config.first_login.as_ref())?;
    let group = GROUP_ADMINS.parse()?;
    let admin = Principal {
        id: admin_id.clone(),
        display_name: "Administrator".to_owned(),
        groups: [group].into(),
        on_behalf_of: None,
        disabled: false,
        token_generation: 0,
        temporary: Vec::new(),
    };

    let command = Command::Bootstrap {
        cluster: ids.new_id("writ", leader.now()),
        admin,
        token_key: keys.current_key_set().current.token.token_key(),
    };
    leader.submit(ActorName::System, command).await?;
    crate::fleet::crypto_modules::submit(leader, [writ_model::crypto::module_description()].into())
        .await?;

    if let Some(command) = add_provider {
        leader.submit(ActorName::System, command.into()).await?;
    }
    Ok(admin_id)
}
