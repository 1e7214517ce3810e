//! Arguments of `writ run`, `writ jobs` and `writ lineage`.

use std::ffi::OsString;

use clap::{Args, Subcommand};

use super::{LakeAddress, parse_duration_ms};

#[derive(Debug, Args)]
pub(crate) struct RunJob {
    /// Name of the job, which all of its runs share
    #[arg(long, value_name = "NAME")]
    pub(crate) job: String,
    /// Label of this run, for the audit log; those of Airflow and GitHub Actions are added
    #[arg(long = "label", value_name = "NAME=VALUE")]
    pub(crate) labels: Vec<String>,
    /// How long the run may last, at most 24h
    #[arg(long = "for", value_name = "DURATION", value_parser = parse_duration_ms, default_value = "8h")]
    pub(crate) valid_ms: u64,
    /// Environment that the job works in [default: the only one]
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
    /// Address of an edge, for PGHOST and PGPORT [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
    /// Program to run and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum JobsCommand {
    /// List the active runs
    List,
    /// End a run, its sessions and its pending requests
    Stop {
        /// Run ID, as shown by `writ jobs list`
        id: String,
    },
    /// Unmask columns that a job creates after it has read sensitive data
    ///
    /// Such columns may derive from that data, and are masked for others. Confirm those that hold none of it. The
    /// confirmation also applies to the job's later runs.
    Confirm {
        /// Name of the job
        job: String,
        /// Database, as NAME or ENVIRONMENT/NAME
        database: String,
        /// Tables or columns to unmask, as SCHEMA.TABLE or SCHEMA.TABLE.COLUMN
        #[arg(required = true, value_name = "TABLE")]
        names: Vec<String>,
        /// Column of those tables that stays masked
        #[arg(long = "keep", value_name = "SCHEMA.TABLE.COLUMN")]
        kept: Vec<String>,
        /// Why the columns are harmless; recorded in the audit log
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct LineageArgs {
    /// Column, as TABLE.COLUMN or SCHEMA.TABLE.COLUMN
    pub(crate) column: String,
    /// Database, as NAME or ENVIRONMENT/NAME [default: the only one with such a column]
    #[arg(long, value_name = "NAME")]
    pub(crate) database: Option<String>,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}
