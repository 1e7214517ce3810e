//! Arguments of `writ approvals`, `writ access`, `writ migrate` and `writ templates`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum ApprovalsCommand {
    /// List pending approval requests
    List {
        /// Include requests that are no longer pending
        #[arg(long)]
        all: bool,
    },
    /// Show a request in full: statement, impact, rules and votes
    Show {
        /// Request ID, as shown by `writ approvals list`
        id: String,
        /// Show only a sample of the rows that it would change, under your own masks
        #[arg(long)]
        sample: bool,
        /// Address of an edge, for --sample [default: ask the control plane]
        #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
        edge: Option<String>,
        /// Address of the lake's SQL endpoint [default: ask the control plane]
        #[arg(long, env = "WRIT_LAKE", value_name = "HOST:PORT")]
        lake: Option<String>,
    },
    /// Request one approval for a SQL script, which Writ then runs for you
    Request {
        /// File with the SQL, exactly as it will run
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
        /// Database that the script will run on
        #[arg(long)]
        database: String,
        /// Address of an edge that serves the database [default: ask the control plane]
        #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
        edge: Option<String>,
        /// Commit each statement by itself, as CONCURRENTLY and MySQL's DDL require
        #[arg(long)]
        no_transaction: bool,
        /// Wait for the decision, and run the script once it is approved
        #[arg(long)]
        wait: bool,
    },
    /// Run a script that you requested, and that is now approved
    Run {
        /// Request ID, as shown by `writ approvals request`
        id: String,
        /// Address of an edge that serves the database [default: ask the control plane]
        #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
        edge: Option<String>,
    },
    /// Approve a request, so that each waiting session runs its statement once
    Approve {
        /// Request ID, as shown by `writ approvals list`
        id: String,
        /// Number of waiting sessions to approve; sessions that arrived later keep waiting
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        sessions: Option<u32>,
        /// Allow a held copy of sensitive data without tagging its target
        #[arg(long, conflicts_with = "sessions")]
        harmless: bool,
        /// Comment to record with your vote
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
    },
    /// Confirm a statement of an agent that acts for you
    ///
    /// A confirmation is not a vote. If the request also needs approval, approvers see it next.
    Confirm {
        /// Request ID, as shown by `writ approvals list`
        id: String,
    },
    /// Deny a request, or decline to confirm it
    Deny {
        /// Request ID, as shown by `writ approvals list`
        id: String,
        /// Reason for the denial, shown to the requester
        #[arg(long)]
        reason: String,
    },
    /// Revoke an approval, and stop any statement that is running under it
    Revoke {
        /// Request ID, as shown by `writ approvals list`
        id: String,
        /// Reason for the revocation
        #[arg(long)]
        reason: String,
    },
    /// Print requests as they are created and updated
    Watch,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Request membership of a group for a limited time
    Request {
        /// Group to join, such as pii-readers
        #[arg(long)]
        group: String,
        /// Length of the access from its approval, such as 30m or 1h
        #[arg(long = "for", value_name = "DURATION", value_parser = super::parse_duration_ms)]
        duration: u64,
        /// Reason for the request, shown to approvers and auditors
        #[arg(long)]
        reason: String,
        /// Take the access at once (break-glass); another person reviews it afterwards
        #[arg(long)]
        emergency: bool,
        /// Wait for the decision; exit with 0 if approved, 1 if not
        #[arg(long)]
        wait: bool,
    },
    /// List pending and active temporary access
    List {
        /// Include access that has ended or was not granted
        #[arg(long)]
        all: bool,
    },
    /// End temporary access now, or withdraw the request for it
    Revoke {
        /// Request ID, as shown by `writ access list`
        id: String,
        /// Reason for the revocation
        #[arg(long, default_value = "no longer needed")]
        reason: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum TemplatesCommand {
    /// Request approval for a parameterized statement, which then runs without a hold
    Propose {
        /// YAML file with name, database, sql, parameters, max_rows, runs_per_hour, expires_in, and groups or principals
        file: PathBuf,
        /// Address of an edge that serves the database [default: ask the control plane]
        #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
        edge: Option<String>,
        /// Wait for the decision; exit with 0 if approved, 1 if not
        #[arg(long)]
        wait: bool,
    },
    /// List the templates that you proposed, may use or may approve
    List {
        /// Include expired, denied, replaced and revoked templates
        #[arg(long)]
        all: bool,
    },
    /// Revoke a template, and stop the statements that are running under it
    Revoke {
        /// Name or request ID, as shown by `writ templates list`
        name: String,
        /// Reason for the revocation
        #[arg(long, default_value = "no longer needed")]
        reason: String,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct MigrateArgs {
    /// Database to change, as NAME or ENVIRONMENT/NAME
    pub(crate) database: String,
    /// What the deployment is for; shown to approvers and auditors
    #[arg(long)]
    pub(crate) reason: String,
    /// How long the command may run, at most 4h
    #[arg(long = "for", value_name = "DURATION", value_parser = super::parse_duration_ms, default_value = "30m")]
    pub(crate) duration_ms: u64,
    /// Tables or columns with data that the command may drop or truncate, such as orders.note or old.*
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) may_drop: Vec<String>,
    /// Let the command change roles, grants and owners
    #[arg(long)]
    pub(crate) may_grant: bool,
    /// File with the SQL or a description of the migration, for the approvers
    #[arg(long, value_name = "FILE")]
    pub(crate) plan: Option<PathBuf>,
    /// Commit that is deployed [default: from git, or from the CI job]
    #[arg(long)]
    pub(crate) commit: Option<String>,
    /// Address of an edge [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
    /// Program to run and its arguments, after `--`
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<std::ffi::OsString>,
}
