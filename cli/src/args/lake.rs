//! Arguments of `writ lake`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use super::ServerArgs;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct LakeArgs {
    /// Configuration file; `WRIT_LAKE_*` variables override it [default: /etc/writ/lake.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<LakeCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LakeCommand {
    /// Run a worker, which executes parts of a lake's large queries
    Worker(ServerArgs),
    /// Make the standby lake on this machine the writer
    ///
    /// The former writer stops writing and becomes a standby. It need not be reachable. Edges, workers and the control plane
    /// switch to this lake if it is in their `lake_ingest` and `lake_sql`.
    Promote(ServerArgs),
    /// Rotate or copy the key that signs checkpoints
    #[command(subcommand)]
    Key(LakeKeyCommand),
    /// Erase SQL text and bind values from a stopped lake
    ///
    /// The records still show who did what and when, and all proofs stay valid.
    ///
    /// This is a dry run unless you add --yes.
    Erase(EraseArgs),
    /// Print the lake's `log` line for a witness policy
    ///
    /// A witness's operator needs the same line. It contains only the public key.
    LogKey {
        /// Name under which witnesses know the lake, such as writ.example.org/audit
        origin: String,
        /// The lake's public checkpoint key [default: /var/lib/writ/lake/keys/checkpoint.pub]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum LakeKeyCommand {
    /// Replace the key of a stopped lake
    ///
    /// Earlier checkpoints still verify. The old private key is deleted, and cannot vouch for later records.
    Rotate(ServerArgs),
    /// Print the private key, for a backup or a standby
    Export(ServerArgs),
    /// Read an exported key from standard input, and store it
    Import(ServerArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("which").required(true).multiple(true)))]
pub(crate) struct EraseArgs {
    /// The lake's configuration file [default: /etc/writ/lake.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Erase only the statement with this `statement_id`
    #[arg(long, value_name = "ID", group = "which")]
    pub(crate) statement: Option<String>,
    /// Erase only statements by or on behalf of this principal, such as user:dana
    #[arg(long, value_name = "ID", group = "which")]
    pub(crate) principal: Option<String>,
    /// Erase only statements in this environment
    #[arg(long, value_name = "NAME", group = "which")]
    pub(crate) environment: Option<String>,
    /// Erase only statements before this date or time (UTC)
    #[arg(long, value_name = "TIME", group = "which")]
    pub(crate) before: Option<String>,
    /// Reason for the erasure, kept permanently in the `erasures` table
    #[arg(long, value_name = "TEXT")]
    pub(crate) reason: String,
    /// Erase the matching records instead of only counting them
    #[arg(long)]
    pub(crate) yes: bool,
}
