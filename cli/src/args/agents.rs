//! Arguments of `writ agent` and `writ mcp`.

use std::ffi::OsString;

use clap::{Args, Subcommand, ValueEnum};
use writ_model::DelegationAmounts;

use super::parse_duration_ms;

const BUDGET: DelegationAmounts = DelegationAmounts::DEFAULT_BUDGET;

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// Run a program as an agent that acts for you
    ///
    /// The program gets a token of its own in WRIT_TOKEN and PGPASSWORD. The token is valid in one
    /// environment, and allows only what both you and the agent may do. The delegation ends when the
    /// program exits.
    Run(RunAgent),
    /// List the active delegations, and how much of their budgets they have used
    List,
    /// End a delegation, its sessions and its pending requests
    Stop {
        /// Delegation ID, as shown by `writ agent list`
        #[arg(required_unless_present = "all")]
        id: Option<String>,
        /// End all of your own delegations
        #[arg(long, conflicts_with = "id")]
        all: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RunAgent {
    /// What the agent is meant to do; shown to approvers and auditors
    #[arg(long)]
    pub(crate) purpose: String,
    /// How long the delegation lasts, at most 24h
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_ms, default_value = "1h")]
    pub(crate) valid_ms: u64,
    #[command(flatten)]
    pub(crate) terms: DelegationArgs,
    /// Keep the delegation after the program exits, so that its pending changes can still run
    #[arg(long)]
    pub(crate) keep: bool,
    /// Address of an edge, for PGHOST and PGPORT [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
    /// Program to run and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct DelegationArgs {
    /// Agent to act as [default: the only one, or the only one that you sponsor]
    #[arg(long, value_name = "NAME")]
    pub(crate) agent: Option<String>,
    /// Environment that the agent works in [default: the only one]
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
    /// Maximum number of rows returned, in total
    #[arg(long, value_name = "N", default_value_t = BUDGET.rows)]
    pub(crate) max_rows: u64,
    /// Maximum number of bytes returned, in total
    #[arg(long, value_name = "N", default_value_t = BUDGET.bytes)]
    pub(crate) max_bytes: u64,
    /// Maximum number of rows inserted, updated or deleted, in total
    #[arg(long, value_name = "N", default_value_t = BUDGET.rows_changed)]
    pub(crate) max_rows_changed: u64,
    /// Maximum number of statements
    #[arg(long, value_name = "N", default_value_t = BUDGET.statements)]
    pub(crate) max_statements: u64,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct McpArgs {
    #[command(subcommand)]
    pub(crate) command: Option<McpCommand>,
    /// What the agent is meant to do, if this command starts the delegation
    #[arg(long, default_value = "interactive session in an MCP client")]
    pub(crate) purpose: String,
    /// How long that delegation lasts, at most 24h
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_ms, default_value = "8h")]
    pub(crate) valid_ms: u64,
    #[command(flatten)]
    pub(crate) terms: DelegationArgs,
    /// URL of an edge's MCP server [default: ask the control plane]
    #[arg(long, env = "WRIT_MCP_URL")]
    pub(crate) url: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum McpCommand {
    /// Print the entry for an MCP client's configuration file
    Config {
        /// Client to configure
        #[arg(value_enum)]
        client: McpClient,
        /// Connect to the edge directly and sign in through the console, instead of running `writ mcp`
        #[arg(long)]
        http: bool,
        /// Environment that the agent works in [default: the only one]
        #[arg(long, value_name = "NAME")]
        environment: Option<String>,
        /// Agent to act as [default: the only one, or the only one that you sponsor]
        #[arg(long, value_name = "NAME", conflicts_with = "http")]
        agent: Option<String>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum McpClient {
    ClaudeCode,
    Cursor,
    Vscode,
}
