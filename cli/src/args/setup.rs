//! Arguments of `writ init`, `writ join` and `writ apply`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};

/// One of Writ's three services.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[allow(clippy::enum_variant_names, reason = "`ControlPlane` is the component's name")]
pub(crate) enum Plane {
    ControlPlane,
    Edge,
    Lake,
}

impl Plane {
    /// The planes in the order in which they start.
    pub(crate) const ALL: [Self; 3] = [Self::ControlPlane, Self::Lake, Self::Edge];

    /// Returns the name of the plane's subcommand, files and service.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ControlPlane => "control-plane",
            Self::Edge => "edge",
            Self::Lake => "lake",
        }
    }
}

/// The options that describe the machine which is being set up.
#[derive(Debug, Clone, Args)]
pub(crate) struct MachineArgs {
    /// Name or address at which others reach this machine [default: its host name]
    ///
    /// With localhost or a loopback address, the services accept only local connections.
    #[arg(long, value_name = "HOST")]
    pub(crate) host: Option<String>,
    /// Further name for this machine's certificates, such as that of a load balancer; repeatable
    #[arg(long = "alt-name", value_name = "HOST")]
    pub(crate) alt_names: Vec<String>,
    /// First of the nine ports that the services use [default: 7400, or the cluster's]
    ///
    /// The control plane listens on this port, the edge on the next one, and the lake on the two after that.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..=65_527))]
    pub(crate) port_base: Option<u16>,
    /// Port at which the edge accepts PostgreSQL clients [default: the first port plus 1]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1024..))]
    pub(crate) edge_port: Option<u16>,
    /// Name of the edge or lake [default: derived from the host]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Ask for a database password, and store it for the edge under this name; repeatable
    ///
    /// Refer to it as `password_file: NAME` in writ.yaml. Without a terminal, each password is one
    /// line of standard input.
    #[arg(long = "credential", value_name = "NAME")]
    pub(crate) credentials: Vec<String>,
    #[command(flatten)]
    pub(crate) keys: crate::planes::KeyOptions,
    /// Do not start the services
    #[arg(long)]
    pub(crate) no_start: bool,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Set up only this service [default: all three]
    pub(crate) plane: Option<Plane>,
    #[command(flatten)]
    pub(crate) machine: MachineArgs,
    /// User name of the first administrator
    #[arg(long, value_name = "NAME", default_value = "admin")]
    pub(crate) admin: String,
    /// Host that will run the lake [default: this machine]
    #[arg(long, value_name = "HOST", requires = "plane")]
    pub(crate) lake: Option<String>,
    /// Environment that the edge serves; it is created if needed
    #[arg(long, value_name = "NAME", default_value = "prod")]
    pub(crate) environment: String,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Token from `writ join-token`, an invitation or the cluster's address [default: read it from standard input]
    #[arg(id = "join_token", value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) machine: MachineArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ApplyArgs {
    /// File with the desired configuration (YAML)
    #[arg(short, long, value_name = "FILE", default_value = "writ.yaml")]
    pub(crate) file: PathBuf,
    /// Show the changes without making them; needs none of the file's secrets
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Allow removing what the file no longer lists
    #[arg(long)]
    pub(crate) prune: bool,
    /// Do not ask for confirmation; without a terminal, this is the default
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Print or request an invitation for each user that is added
    #[arg(long)]
    pub(crate) invite: bool,
    /// Form of the changes in a dry run; `markdown` suits a pull request
    #[arg(long, value_enum, requires = "dry_run")]
    pub(crate) format: Option<ChangesFormat>,
    /// Accept a policy that names groups, tables or columns which do not exist yet
    #[arg(long)]
    pub(crate) allow_unknown: bool,
    #[command(flatten)]
    pub(crate) approval: super::PolicyApprovalArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ChangesFormat {
    Text,
    Markdown,
}
