//! Arguments of `writ policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use writ_model::PrincipalId;

use super::{LakeAddress, parse_duration_ms};

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Compile policy files, and check the names in them
    ///
    /// The names are compared with the snapshots beside the files, or else with the installation that you
    /// are logged in to.
    Check {
        /// Cedar files, or directories that contain them
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Only warn about groups, tables, columns and tags that do not exist
        #[arg(long)]
        allow_unknown: bool,
    },
    /// Show how a statement would be decided, without running it
    ///
    /// Exits with 1 if the statement would be refused.
    Explain(ExplainArgs),
    /// Save the schemas, tags and identities that `writ policy test` needs
    Snapshot(SnapshotArgs),
    /// Run the cases in DIR/*.test.yaml against the snapshots in DIR, without a server
    Test {
        /// Directory with Cedar files, test files and snapshots
        dir: PathBuf,
        /// Fail if a snapshot is older than this
        #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_duration_ms)]
        max_age: u64,
    },
    /// Replay recorded statements under a proposed policy, and report what would change
    ///
    /// Exits with 1 if the proposal widens access for one of those statements.
    Plan(PlanArgs),
    /// Replace the active policy set with these files, atomically
    Apply(ApplyPolicyArgs),
    /// List the versions of the policy set
    History,
    /// Show the difference between two versions of the policy set
    Diff {
        /// A version number, or a path [default: the previous version]
        from: Option<String>,
        /// A version number, or a path [default: the version in force]
        to: Option<String>,
    },
    /// Apply an earlier version of the policy set again
    Rollback {
        /// Number from `writ policy history` [default: the previous version]
        #[arg(value_name = "VERSION")]
        number: Option<usize>,
        #[command(flatten)]
        approval: PolicyApprovalArgs,
    },
    /// Let a service's statements run without holds for a limited time, and record which would be held
    Observe(ObserveArgs),
    /// Write narrow rules for the statements that a service ran in observe mode
    Suggest(SuggestArgs),
    /// Show which columns a principal sees unmasked, masked or not at all
    ///
    /// If a column is given, exits with 1 unless the principal can read it unmasked.
    Sees {
        /// Principal ID, such as user:dana
        who: PrincipalId,
        /// Name of the database
        database: String,
        /// Show only this column, as SCHEMA.TABLE.COLUMN
        column: Option<String>,
        /// Evaluate these Cedar files or directories instead of the active policy set
        #[arg(long, value_name = "PATH", num_args = 1..)]
        policies: Vec<PathBuf>,
    },
    /// Print the active policy set
    Show {
        /// Include the built-in default policies; without a login, print only those
        #[arg(long)]
        default_pack: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ApplyPolicyArgs {
    /// Cedar files, or directories that contain them; omit to use only the default pack
    pub(crate) paths: Vec<PathBuf>,
    /// Only warn about groups, tables, columns and tags that do not exist
    #[arg(long)]
    pub(crate) allow_unknown: bool,
    /// Fail unless the set in force still has this digest, which `writ policy plan` prints
    #[arg(long, value_name = "DIGEST", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) replaces: Option<String>,
    #[command(flatten)]
    pub(crate) approval: PolicyApprovalArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PolicyApprovalArgs {
    /// If a second administrator must approve, wait for the decision [default on a terminal]
    #[arg(long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Principal ID, such as user:dana
    pub(crate) who: PrincipalId,
    /// Name of the database
    pub(crate) database: String,
    /// The statement
    pub(crate) sql: String,
    /// Evaluate these Cedar files or directories instead of the active policy set
    #[arg(long, value_name = "PATH", num_args = 1..)]
    pub(crate) policies: Vec<PathBuf>,
    /// Use the snapshots beside --policies, and no server
    #[arg(long, requires = "policies")]
    pub(crate) offline: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotArgs {
    /// Directory of the policy files
    pub(crate) dir: PathBuf,
    /// Databases to save [default: those that have a snapshot in DIR, or else all]
    pub(crate) databases: Vec<String>,
    /// Write nothing, and exit with 1 if a snapshot is out of date
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PlanFormat {
    Text,
    List,
    Markdown,
}

#[derive(Debug, Args)]
pub(crate) struct PlanArgs {
    /// Cedar files, or directories that contain them
    #[arg(required_unless_present = "request")]
    pub(crate) paths: Vec<PathBuf>,
    /// Use the policy that this approval request proposes
    #[arg(long, value_name = "ID", conflicts_with = "paths")]
    pub(crate) request: Option<String>,
    /// Replay the statements of this period
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_duration_ms)]
    pub(crate) since: u64,
    /// Format of the report
    #[arg(long, value_enum, default_value = "text")]
    pub(crate) format: PlanFormat,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Args)]
pub(crate) struct ObserveArgs {
    /// The service, such as service:chat
    pub(crate) service: PrincipalId,
    /// Length of observe mode, at most 30d
    #[arg(long = "for", value_name = "DURATION", default_value = "7d", value_parser = parse_duration_ms)]
    pub(crate) duration: u64,
    /// Reason for the approver and the audit log
    #[arg(long, required_unless_present = "stop")]
    pub(crate) reason: Option<String>,
    /// End observe mode now
    #[arg(long, conflicts_with = "duration")]
    pub(crate) stop: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SuggestArgs {
    /// The service, such as service:chat
    pub(crate) service: PrincipalId,
    /// Use the statements of this period
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_duration_ms)]
    pub(crate) since: u64,
    /// Also write templates into this directory, as an alternative to the rules for single changes
    #[arg(long, value_name = "DIR")]
    pub(crate) templates: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}
