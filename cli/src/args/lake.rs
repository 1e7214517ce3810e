//! The lake as a process, and what is done on its machine.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use super::Server;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Lake {
    /// The TOML configuration file; `WRIT_*` variables win over it
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) config: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<LakeCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LakeCommand {
    /// Run a worker: takes a part of large questions off a lake
    Worker(Server),
    /// Erase texts and values of statements from a stopped lake; who did what and when stays, and every proof holds
    Erase(Erase),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").required(true).multiple(true)))]
pub(crate) struct Erase {
    /// The lake's TOML configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Only this statement, by its `statement_id`
    #[arg(long, value_name = "ID", group = "which")]
    pub(crate) statement: Option<String>,
    /// Only those of this principal and of who acted for it, such as user:dana
    #[arg(long, value_name = "ID", group = "which")]
    pub(crate) principal: Option<String>,
    /// Only those of this environment
    #[arg(long, value_name = "NAME", group = "which")]
    pub(crate) environment: Option<String>,
    /// Only those from before this day or time (UTC)
    #[arg(long, value_name = "TIME", group = "which")]
    pub(crate) before: Option<String>,
    /// Why: auditors read it in the table `erasures`, for ever
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    /// Do it; without this they are only counted
    #[arg(long)]
    pub(crate) yes: bool,
}
