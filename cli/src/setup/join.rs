//! `writ join`: adds this machine to a cluster.

use serde_json::json;
use writ_node::{NodeConfig, endpoints};
use writ_proto::v1;

use super::configs::NewConfig;
use super::layout;
use super::machine::{self, PendingSetup};
use super::token::ClusterToken;
use crate::args::{MachineArgs, Plane};
use crate::failure::{CommandOutcome, Failure, Result, file_error};
use crate::output::print_result;
use crate::planes::{self, EdgeFile, LakeFile, members};
use crate::settings::ClientSettings;

/// Configures, enrolls and starts one node.
pub(super) async fn set_up_node(
    settings: &ClientSettings,
    plane: Plane,
    token: &ClusterToken,
    args: &MachineArgs,
) -> Result<CommandOutcome> {
    let args = with_cluster_defaults(args, plane, token);
    let host = machine::public_host_name(&args)?;

    // All nodes must be able to reach a control plane node by its name.
    if plane == Plane::ControlPlane && tokio::net::lookup_host((host.as_str(), 0)).await.is_err() {
        return Err(Failure::usage(format!(
            "{host} does not resolve; give --host a name at which all nodes, including this one, reach this machine"
        )));
    }

    // Only an edge holds the passwords of databases.
    let is_edge = plane == Plane::Edge;
    let credentials = machine::ask_for_credentials(&args, is_edge)?;

    // If a later step fails, dropping `setup` removes what it has created.
    let config = NewConfig::new(plane, &host, &args);
    let mut setup = PendingSetup::default();
    setup.claim_data_dir(&config)?;
    if is_edge {
        setup.store_credentials(&credentials)?;
    }

    let enrollment =
        write_config_and_enroll(&mut setup, config, token, &host, args.name.as_deref());
    let name = machine::run_interruptible(enrollment).await?;
    setup.commit_and_start_services(&args)?;

    let text = match plane {
        Plane::ControlPlane => format!(
            "{host} has joined the control plane as node {name}. It becomes a voter when it has caught up."
        ),
        Plane::Edge => format!(
            "{host} has joined as the edge {name} of {}.\nTo check that it reaches its databases, run `writ doctor`.",
            token.environment
        ),
        Plane::Lake => format!("{host} has joined as the lake {name}."),
    };
    let json = json!({ "kind": plane.name(), "node": name, "host": host });
    print_result(settings.format, &text, &json);
    Ok(CommandOutcome::Done)
}

/// Returns `args`, with a missing host or first port derived from the lake's address in `token`.
fn with_cluster_defaults(args: &MachineArgs, plane: Plane, token: &ClusterToken) -> MachineArgs {
    let mut args = args.clone();
    let first_lake = endpoints::split_urls(&token.cluster.lake_ingest).next();
    let Some((lake_host, lake_port)) = first_lake.and_then(endpoints::split_host_and_port) else {
        return args;
    };

    // The other nodes already expect the lake under one name.
    if plane == Plane::Lake && args.host.is_none() {
        args.host = Some(lake_host.to_owned());
    }
    if args.port_base.is_none() {
        args.port_base = lake_port.checked_sub(super::configs::LAKE_INGEST_PORT_OFFSET);
    }
    args
}

/// Returns the default name of an edge or a lake, such as `edge-db1` on `db1.example.org`.
fn default_node_name(plane: Plane, host: &str) -> String {
    let is_address = host.parse::<std::net::IpAddr>().is_ok();
    let label = if is_address { host } else { host.split('.').next().unwrap_or(host) };
    if label.contains(plane.name()) {
        label.to_owned()
    } else {
        format!("{}-{label}", plane.name())
    }
}

/// Writes the configuration file of a new node, and enrolls the node in the cluster with the join
/// `token`. `setup` must already have reserved its data directory. Returns the node's name, or its
/// number if it belongs to the control plane.
///
/// The token works only once, so it is used last. It stays valid if an earlier step fails.
pub(super) async fn write_config_and_enroll(
    setup: &mut PendingSetup,
    mut config: NewConfig,
    token: &ClusterToken,
    host: &str,
    given_name: Option<&str>,
) -> Result<String> {
    // By default, a node that replaces another one takes over its name.
    let plane = config.plane;
    let name = match given_name {
        Some(name) => name.to_owned(),
        None if token.replaces.is_empty() => default_node_name(plane, host),
        None => token.replaces.clone(),
    };

    let ca_pem = token.download_ca().await?;
    config.set_options_from_join_token(token, &name);
    let config_file = setup.write_config(&config)?;

    // A control-plane node joins the Raft cluster as a member. An edge (proxy) or a lake (audit
    // server) instead exchanges the token for a certificate, below.
    let (kind, keys) = match plane {
        Plane::ControlPlane => return join_control_plane(&config_file, token, &ca_pem).await,
        Plane::Edge => (v1::NodeKind::Edge, planes::load::<EdgeFile>(&config_file)?.keys),
        Plane::Lake => (v1::NodeKind::Lake, planes::load::<LakeFile>(&config_file)?.keys),
    };

    let data_dir = layout::data_dir(plane.name());
    let node = NodeConfig {
        key_files: keys.open(&data_dir).await?,
        kind,
        name,
        environment: token.environment.parse().ok(),
        host_names: config.host_names,
        control_plane: token.urls(),
        ca_file: data_dir.join("ca.pem"),
        join_token: Some(token.secret.clone()),
        data_dir,
    };

    let world_readable = 0o644;
    setup.create_file(&node.ca_file, &ca_pem, world_readable)?;
    writ_node::enroll_or_load(&node).await.map_err(|error| Failure::other(error.to_string()))?;
    Ok(node.name)
}

/// Adds the control plane node that `config_file` configures to the cluster. Returns its number.
async fn join_control_plane(
    config_file: &std::path::Path,
    token: &ClusterToken,
    ca_pem: &str,
) -> Result<String> {
    // The data directory must be empty, so the CA's certificate goes to a temporary file.
    let temporary_error = |error: std::io::Error| file_error(&std::env::temp_dir(), error);
    let ca_file = tempfile::NamedTempFile::new().map_err(temporary_error)?;
    std::fs::write(&ca_file, ca_pem).map_err(temporary_error)?;

    let cluster =
        ClientSettings::from_parts(token.urls(), ca_file.path().to_owned(), String::new());
    let file = planes::load(config_file)?;
    let node_id = members::join_as_voter(&cluster, &file, &token.secret).await?;
    Ok(node_id.to_string())
}
