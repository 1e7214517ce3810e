//! Arguments of `writ dev`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Plane;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct DevArgs {
    #[command(subcommand)]
    pub(crate) command: Option<DevCommand>,
    #[command(flatten)]
    pub(crate) start: DevStartArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DevStartArgs {
    #[command(flatten)]
    pub(crate) dir: DataDir,
    /// First of ten consecutive ports, or twelve with MySQL [default: same as the last run, or 7400]
    #[arg(long, value_name = "N")]
    pub(crate) port_base: Option<u16>,
    /// Use this database (postgresql://… or mysql://…) instead of the sample database
    #[arg(long, value_name = "URL")]
    pub(crate) database_url: Option<String>,
    /// Create the sample database on this server, given a superuser's URL, instead of a private one
    #[arg(long, value_name = "URL", conflicts_with = "database_url")]
    pub(crate) sample_server: Option<String>,
    /// Listen on all addresses, so that a container can publish the ports
    ///
    /// The console and the MCP server do not use TLS. Publish them only on a loopback address.
    #[arg(long)]
    pub(crate) in_container: bool,
    /// Run the control plane, the edge and the lake as separate processes
    #[arg(long)]
    pub(crate) separate: bool,
    /// Also run a local identity provider with sample users (needs Node.js 26 and npm)
    #[arg(long)]
    pub(crate) oidc: bool,
    /// Also run a private MariaDB with the sample shop, as the database shop-mysql
    #[arg(long, conflicts_with = "database_url")]
    pub(crate) mysql: bool,
    /// Also generate sample traffic, approval requests and an incident, so that the console has something to show
    #[arg(long, conflicts_with = "database_url")]
    pub(crate) demo: bool,
    /// Run in the background, and return when everything is ready
    #[arg(long)]
    pub(crate) detach: bool,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct DataDir {
    /// Directory for data, configuration and logs
    #[arg(long, value_name = "DIR", default_value = ".writ", env = "WRIT_DEV_DIR")]
    pub(crate) data_dir: PathBuf,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Stop everything that `writ dev` started, and keep the data
    Stop(DataDir),
    /// Generate the traffic of --demo (internal)
    #[command(hide = true)]
    DemoTraffic(DataDir),
    /// Restart a stopped component of `writ dev --separate`
    Start {
        /// Component to restart
        plane: Plane,
        #[command(flatten)]
        dir: DataDir,
    },
}
