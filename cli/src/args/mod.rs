//! The command-line interface, as parsed by clap.
//!
//! Command and flag names are part of the public interface. The doc comments of commands and
//! arguments are the `--help` texts: `-h` shows only their first paragraph.

mod agents;
mod approvals;
mod audit;
mod changes;
mod channels;
mod cluster;
mod databases;
mod dev;
mod edges;
mod environments;
mod evidence;
mod help;
mod identities;
mod identity_providers;
mod jobs;
mod lake;
#[cfg(test)]
mod mentions;
mod monitoring;
mod policy;
mod setup;
#[cfg(test)]
mod tests;
mod tokens;

use std::path::PathBuf;

pub(crate) use agents::{AgentCommand, DelegationArgs, McpArgs, McpClient, McpCommand, RunAgent};
pub(crate) use approvals::{AccessCommand, ApprovalsCommand, MigrateArgs, TemplatesCommand};
pub(crate) use audit::{AuditCommand, LakeAddress, StreamArgs, StreamFormat, VerifyArgs};
pub(crate) use changes::{
    ChangeSearch, ChangeSelection, ChangedDatabase, ChangesCommand, UndoArgs,
};
pub(crate) use channels::{AddChannel, ChannelsCommand};
use clap::{Args, Parser, Subcommand};
pub(crate) use cluster::ClusterCommand;
pub(crate) use databases::{
    AddDatabase, AdministratorOptions, DatabasesCommand, HardenArgs, PoolingMode, RoleChoice,
    RoleOptions, TlsFiles, TlsMode,
};
pub(crate) use dev::{DevArgs, DevCommand, DevStartArgs};
pub(crate) use edges::{EdgesCommand, JoinTokenArgs};
pub(crate) use environments::{AddEnvironment, ClientNames, EnvironmentsCommand, StaleBehavior};
pub(crate) use evidence::{Evidence, EvidenceLimits, Export, Framework, SampledFrom, Trusted};
pub(crate) use help::grouped_command;
pub(crate) use identities::{IdentitiesCommand, PasswordCommand};
pub(crate) use identity_providers::{
    AddProvider, AddWorkload, IdentityProvidersCommand, IssuerArgs, MapGroup, ProviderPreset,
};
pub(crate) use jobs::{JobsCommand, LineageArgs, RunJob};
pub(crate) use lake::{EraseArgs, LakeArgs, LakeCommand, LakeKeyCommand};
pub(crate) use monitoring::{
    AlertFilter, AlertsCommand, DetectionsCommand, DisclosedArgs, DisclosureIndexArgs,
    ExposureArgs, ReviewDecisionArgs, ReviewSettingsArgs, ReviewsCommand, SearchArgs,
};
pub(crate) use policy::{
    ApplyPolicyArgs, ExplainArgs, ObserveArgs, PlanArgs, PlanFormat, PolicyApprovalArgs,
    PolicyCommand, SnapshotArgs, SuggestArgs,
};
pub(crate) use setup::{ApplyArgs, ChangesFormat, InitArgs, JoinArgs, MachineArgs, Plane};
pub(crate) use tokens::TokenCommand;

/// The heading under which `--help` lists the global options.
const GLOBAL_OPTIONS_HEADING: &str = "Global options";

/// An identity-aware gateway for PostgreSQL and MySQL.
#[derive(Debug, Parser)]
#[command(name = "writ", version, about, propagate_version = true, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) connection: GlobalOptions,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The global options, which every command accepts.
#[derive(Debug, Clone, Args)]
pub(crate) struct GlobalOptions {
    /// Control plane URL; separate several with commas
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "WRIT_CONTROL_PLANE", value_name = "URL")]
    pub(crate) control_plane: Option<String>,
    /// File with your token (mode 0600); or set WRIT_TOKEN
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "WRIT_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// Your token (insecure: visible in the process list)
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, hide = true)]
    pub(crate) token: Option<String>,
    /// Certificate of Writ's CA (PEM)
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING, env = "WRIT_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Print output as JSON
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Set up Writ on this machine, and start it
    ///
    /// Writes the configuration to /etc/writ and the data to /var/lib/writ. To use other directories,
    /// set WRIT_ROOT to a prefix for both.
    ///
    /// For a control plane, this creates a new cluster and logs you in as its administrator. For only
    /// an edge or a lake, you must be logged in as an administrator already.
    Init(InitArgs),
    /// Add this machine to a cluster, or log in to one for the first time
    ///
    /// The token carries the cluster's address, the fingerprint of its CA and a single-use secret. With
    /// a token for a node, this command also writes the node's configuration and starts it.
    Join(JoinArgs),
    /// Show what Writ would mask in a database, without installing anything
    ///
    /// Reads the catalog and a sample of each table. It changes nothing, and prints no values.
    Scan {
        /// postgresql://USER:PASSWORD@HOST/DB or mysql://USER:PASSWORD@HOST/DB; the variable keeps it out of the process list
        #[arg(value_name = "DATABASE-URL", env = "DATABASE_URL", hide_env_values = true)]
        url: String,
    },
    /// Make databases, identities, policy and the rest of the configuration match a file
    ///
    /// Shows the difference first. All changes take effect together, or none does.
    Apply(ApplyArgs),
    /// Check the installation, and say how to fix each problem
    ///
    /// Exits with 1 if a check fails. Warnings do not change the exit status.
    Doctor,
    /// Check that a service on this machine is ready, for example in a container
    Health {
        /// The service's `metrics_listen` address
        #[arg(default_value = "127.0.0.1:7405")]
        address: std::net::SocketAddr,
    },
    /// Run a control plane node
    ControlPlane(ServerArgs),
    /// Run an edge, the proxy in front of the databases
    Edge(EdgeServerArgs),
    /// Run the lake, which stores audit records and answers SQL queries on them
    Lake(LakeArgs),
    /// Run the lake's SQL query process (internal; started by the lake)
    #[command(hide = true)]
    LakeSql(LakeSqlArgs),
    /// Run all of Writ locally with a sample database
    Dev(DevArgs),
    /// Log in with single sign-on, an invitation or a token
    ///
    /// By default, this opens your identity provider's login page in a browser. Your token is then
    /// renewed automatically.
    ///
    /// An invitation registers a key on this machine, which also renews your token. A token in
    /// WRIT_TOKEN is checked and saved.
    Login(LoginArgs),
    /// Log out, and delete the saved token and login key
    ///
    /// With single sign-on, this also ends the sessions that you opened with this login.
    Logout,
    /// Show the principal that you are logged in as
    Whoami {
        /// Also connect to this database, and show the session's role and what protects masked columns
        #[arg(long, value_name = "NAME")]
        database: Option<String>,
    },
    /// Connect to a database with psql or mysql, or open a local port for other tools
    Connect(ConnectArgs),
    /// Open the web console in a browser, signed in as you
    Console {
        /// Print the one-time link instead of opening it
        #[arg(long)]
        print: bool,
    },
    /// Run, list and stop AI agents that act for you
    #[command(subcommand)]
    Agent(AgentCommand),
    /// Serve an MCP client on standard input and output
    ///
    /// The client's tool calls go to an edge. Under `writ agent run` they use that delegation.
    /// Otherwise this command starts a delegation with your login, and reuses it until it ends.
    Mcp(McpArgs),
    /// Issue, list and revoke tokens
    #[command(subcommand)]
    Token(TokenCommand),
    /// Issue tokens with which new machines run `writ join`
    JoinToken(JoinTokenArgs),
    /// Request, review and decide approvals
    Approvals {
        #[command(subcommand)]
        command: ApprovalsCommand,
    },
    /// Run a migration tool under one approval
    ///
    /// Requests a deployment, waits for its approval, and runs COMMAND with DATABASE_URL and the PG* variables
    /// set. The command has the access of the database's owner until it exits. Exits with the command's status.
    Migrate(MigrateArgs),
    /// Run a pipeline or a script under an identity of its own
    ///
    /// COMMAND gets a token for this run in the PG* variables, with your access. The audit log ties its statements to the
    /// job and the run. The run ends when COMMAND exits, and this command exits with its status.
    Run(RunJob),
    /// List and stop runs, and confirm the tables that a job creates
    #[command(subcommand)]
    Jobs(JobsCommand),
    /// Show where a sensitive column's data came from, and where it went
    Lineage(LineageArgs),
    /// See how rows were changed, and by whom
    #[command(subcommand)]
    Changes(ChangesCommand),
    /// Request that changes be reversed, and wait for the result
    Undo(UndoArgs),
    /// Request, list and end temporary access
    Access {
        #[command(subcommand)]
        command: AccessCommand,
    },
    /// Manage statements that are approved once and then run without a hold
    Templates {
        #[command(subcommand)]
        command: TemplatesCommand,
    },
    /// Manage notifications by webhook, Slack, Teams, PagerDuty and e-mail
    Channels {
        #[command(subcommand)]
        command: ChannelsCommand,
    },
    /// Check, apply and inspect Cedar policies
    Policy {
        #[command(subcommand)]
        command: PolicyCommand,
    },
    /// Manage users, services and agents
    Identities {
        #[command(subcommand)]
        command: IdentitiesCommand,
    },
    /// Manage single sign-on and workload identity
    IdentityProviders {
        #[command(subcommand)]
        command: IdentityProvidersCommand,
    },
    /// Manage environments
    Environments {
        #[command(subcommand)]
        command: EnvironmentsCommand,
    },
    /// Manage databases and the classification of their columns
    Databases {
        #[command(subcommand)]
        command: DatabasesCommand,
    },
    /// Manage edges and lakes, and the sessions on edges
    Edges {
        #[command(subcommand)]
        command: EdgesCommand,
    },
    /// Manage the control plane cluster and its backups
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Query, stream and verify the audit log
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// List and close the alerts that detection rules have raised
    #[command(subcommand)]
    Alerts(AlertsCommand),
    /// Test and apply the SQL rules that watch the audit log
    #[command(subcommand)]
    Detections(DetectionsCommand),
    /// Review accounts and group memberships, and remove unneeded access
    #[command(subcommand)]
    Reviews(ReviewsCommand),
    /// Export and verify evidence packs for auditors
    Evidence {
        #[command(subcommand)]
        command: Evidence,
    },
    /// Print a shell completion script
    ///
    /// For bash, add `source <(writ completions bash)` to ~/.bashrc.
    ///
    /// For zsh, save the script as `_writ` in a directory on your $fpath.
    ///
    /// For fish, save the script as ~/.config/fish/completions/writ.fish.
    Completions {
        /// Shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the manual pages (internal; used to build packages)
    #[command(hide = true)]
    ManPages {
        /// Directory to write them to
        directory: PathBuf,
    },
}

impl Command {
    /// Returns true if the command runs a server.
    pub(crate) fn is_server(&self) -> bool {
        match self {
            Self::Lake(lake) => !matches!(lake.command, Some(LakeCommand::Erase(_))),
            _ => matches!(self, Self::ControlPlane(_) | Self::Edge(_) | Self::LakeSql(_)),
        }
    }

    /// Returns true if the command creates data directories or files in them.
    pub(crate) fn writes_data_directory(&self) -> bool {
        let restores = matches!(
            self,
            Self::Cluster {
                command: ClusterCommand::Backup { .. } | ClusterCommand::Restore { .. }
            }
        );
        self.is_server()
            || restores
            || matches!(self, Self::Dev(_) | Self::Lake(_) | Self::Init(_) | Self::Join(_))
    }
}

#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Configuration file; `WRIT_*` variables override it [default: /etc/writ/SERVICE.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct LakeSqlArgs {
    /// Directory that holds the lake's tables
    pub(crate) tables: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct EdgeServerArgs {
    #[command(flatten)]
    pub(crate) server: ServerArgs,
    /// Replace the running edge process without downtime
    ///
    /// Takes over from the process that uses the same `data_dir`, or starts normally if there is
    /// none.
    ///
    /// Same as `WRIT_EDGE_TAKE_OVER=true`.
    #[arg(long)]
    pub(crate) take_over: bool,
    /// Start a process with --take-over, report it to systemd, and exit; for `ExecReload`
    #[arg(long, conflicts_with = "take_over")]
    pub(crate) reload: bool,
}

#[derive(Debug, Default, Args)]
pub(crate) struct LoginArgs {
    /// Redeem an invitation; omit the value to read it from standard input
    #[arg(long, value_name = "INVITATION", num_args = 0..=1, default_missing_value = "")]
    pub(crate) invitation: Option<String>,
    /// Identity provider to use [default: the only one]
    #[arg(long, value_name = "NAME", conflicts_with = "invitation")]
    pub(crate) provider: Option<String>,
    /// Show a code to confirm on another device, instead of opening a browser
    #[arg(long, conflicts_with = "invitation")]
    pub(crate) device: bool,
    /// Authenticate again, even if you are still signed in at the provider
    #[arg(long, conflicts_with_all = ["invitation", "device"])]
    pub(crate) fresh: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Name of the database, or ENVIRONMENT/NAME
    pub(crate) database: String,
    /// Address of an edge that serves the database [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
    /// Engine of the database, if you have only a token for an edge: postgresql or mysql
    #[arg(long, default_value = writ_model::config::DatabaseEngine::USER_DEFAULT.as_str(), hide_default_value = true)]
    pub(crate) engine: writ_model::config::DatabaseEngine,
    /// Accept connections on this local port instead of running a client
    ///
    /// Tools connect to 127.0.0.1 with a local password that does not change. Writ logs them in
    /// with your current token.
    #[arg(long, value_name = "PORT", conflicts_with = "client_arguments")]
    pub(crate) listen: Option<u16>,
    /// Let other users of this machine connect to the local port, if they have its password
    #[arg(long, requires = "listen")]
    pub(crate) any_local_user: bool,
    /// Arguments to pass to psql, mariadb or mysql, after `--`
    #[arg(last = true, value_name = "ARGUMENT")]
    pub(crate) client_arguments: Vec<String>,
}

/// Parses a duration such as `500ms`, `90s`, `30m`, `8h` or `1d` into milliseconds.
pub(crate) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    text.parse::<writ_model::DurationMs>().map(|length| length.0).map_err(|error| error.to_string())
}
