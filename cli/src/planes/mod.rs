//! Runs the planes as processes. A plane's configuration comes from a TOML file and `WRIT_*`
//! variables, and the plane runs until it receives a shutdown signal.

use std::path::Path;

use writ_model::PrincipalId;

use crate::args::{EdgeServerArgs, LakeArgs, LakeCommand, Plane};
use crate::failure::{CommandOutcome, Failure, Result};
use crate::settings::ClientSettings;

pub(crate) mod backups;
mod config_file;
#[cfg(feature = "control-plane")]
mod http;
mod http_options;
mod key_options;
#[cfg_attr(not(feature = "lake"), path = "no_lake.rs")]
pub(crate) mod lake;
pub(crate) mod members;
mod options;
#[cfg(feature = "server")]
mod sd_notify;
mod startup;
mod workload;

pub(crate) use config_file::{load, load_given_or_default_path};
pub(crate) use http_options::is_tls_or_loopback;
pub(crate) use key_options::KeyOptions;
pub(crate) use options::{
    BootstrapOptions, ControlPlaneFile, EdgeFile, LakeFile, LakeOptions, SingleSignOnOptions,
    WorkerFile, sessions_per_agent_max,
};
pub(crate) use startup::RunningPlane;

/// Returns client settings that authenticate with a proof of access to the control plane's keys.
/// The proof allows inviting `id`.
pub(crate) async fn key_access_client_settings(
    config: &ControlPlaneFile,
    id: &str,
) -> Result<ClientSettings> {
    let id = id.parse::<PrincipalId>().map_err(|error| Failure::usage(error.to_string()))?;
    Ok(settings_with_proof(config, startup::machine_proof(config, &id).await?))
}

/// Returns client settings that present `proof` to the control plane described by `config`.
fn settings_with_proof(config: &ControlPlaneFile, proof: String) -> ClientSettings {
    let url = format!("https://{}", config.address());
    ClientSettings::from_parts(url, config.data_dir.join("ca.pem"), proof)
}

/// Runs a control plane node until it receives a shutdown signal.
pub(crate) async fn run_control_plane(config: Option<&Path>) -> Result<CommandOutcome> {
    let file: ControlPlaneFile = load_given_or_default_path(config)?;
    workload::join_cluster(&file).await?;
    let running = startup::start_control_plane(file.clone()).await?;
    tokio::spawn(members::request_promotion_until_voter(file));
    run_until_shutdown(running).await
}

/// Exchanges the workload token, if there is one, for a join token, unless the node is enrolled. The configuration files
/// of edges, lakes and workers have these fields in common, but no type.
macro_rules! use_workload_token {
    ($file:ident) => {
        if let Some(token_file) = &$file.workload_token_file
            && !writ_node::is_enrolled(&$file.data_dir)
        {
            let token =
                workload::fetch_join_token(&$file.control_plane, &$file.ca_file, token_file)
                    .await?;
            $file.join_token = Some(token);
        }
    };
}

/// Runs an edge until it receives a shutdown signal.
pub(crate) async fn run_edge(args: &EdgeServerArgs) -> Result<CommandOutcome> {
    let config = args.server.config.as_deref();
    let mut file: EdgeFile = load_given_or_default_path(config)?;
    if args.reload {
        #[cfg(not(feature = "server"))]
        return Err(client_only_error());
        #[cfg(feature = "server")]
        return sd_notify::replace_edge(config).await;
    }
    file.take_over |= args.take_over;
    use_workload_token!(file);
    run_until_shutdown(startup::start_edge(file).await?).await
}

/// Runs a lake or a worker until it receives a shutdown signal, or runs a command on a lake's files.
pub(crate) async fn run_lake(
    settings: &ClientSettings,
    LakeArgs { config, command }: LakeArgs,
) -> Result<CommandOutcome> {
    match command {
        // Without a subcommand, `writ lake` runs the lake itself.
        None => {
            let mut file: LakeFile = load_given_or_default_path(config.as_deref())?;
            // A node that is not enrolled yet exchanges its workload token for a join token.
            use_workload_token!(file);
            lake::run_server(file).await
        }
        Some(LakeCommand::Worker(args)) => {
            let mut file: WorkerFile = load_given_or_default_path(args.config.as_deref())?;
            use_workload_token!(file);
            lake::run_worker(file).await
        }
        Some(LakeCommand::Promote(args)) => {
            let file: LakeFile = load_given_or_default_path(args.config.as_deref())?;
            lake::promote(settings, &file).await
        }
        Some(LakeCommand::Key(command)) => lake::run_key_command(settings, command).await,
        Some(LakeCommand::Erase(args)) => lake::erase(settings, &args).await,
        Some(LakeCommand::LogKey { origin, key }) => {
            // The default is the checkpoint key of the lake on this machine.
            let key_file = key.unwrap_or_else(|| {
                crate::setup::layout::data_dir(Plane::Lake.name()).join("keys/checkpoint.pub")
            });
            crate::commands::verify::witnesses::print_log_line(settings, &origin, &key_file)
        }
    }
}

/// Starts `plane` in this process from its configuration file.
pub(crate) async fn start(plane: Plane, config: &Path) -> Result<RunningPlane> {
    match plane {
        Plane::ControlPlane => startup::start_control_plane(load(config)?).await,
        Plane::Edge => startup::start_edge(load(config)?).await,
        Plane::Lake => lake::start(load(config)?).await,
    }
}

async fn run_until_shutdown(mut running: RunningPlane) -> Result<CommandOutcome> {
    #[cfg(feature = "server")]
    sd_notify::notify_ready();
    let ended = tokio::select! {
        signal = wait_for_stop_signal() => Ok(signal?),
        retired = running.wait_until_replaced() => retired,
    };
    running.shutdown().await;
    ended.map(|()| CommandOutcome::Done)
}

/// Waits for SIGINT (Ctrl-C) or SIGTERM.
pub(crate) async fn wait_for_stop_signal() -> Result<()> {
    let failed =
        |error: std::io::Error| Failure::other(format!("cannot wait for signals: {error}"));
    writ_node::platform::interrupted().await.map_err(failed)
}

/// Returns the error for a command that sets up or runs a server.
#[cfg(not(feature = "server"))]
pub(crate) fn client_only_error() -> Failure {
    Failure::other(
        "this is the client build of writ; run this command on a Linux machine with the server package",
    )
}
