//! Arguments of `writ audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{DisclosedArgs, DisclosureIndexArgs, ExposureArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Run a SQL query on the audit lake
    Sql {
        /// SQL query, such as "SELECT count(*) FROM statements"
        query: String,
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Answer a predefined audit question, or list the questions
    Ask {
        /// Name or number of the question; omit it to list all questions
        question: Option<String>,
        /// Filters, such as `table=customers since=30d`
        #[arg(value_name = "NAME=VALUE")]
        values: Vec<String>,
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// List who saw a person's data unmasked (for auditors)
    ///
    /// The search is logged with your name, but without the values.
    Disclosed(DisclosedArgs),
    /// Count the people whose data an account saw unmasked (for auditors)
    Exposure(ExposureArgs),
    /// Show or change what the disclosure index covers
    ///
    /// A change applies to later statements only.
    Index(DisclosureIndexArgs),
    /// Print statements as they are recorded
    Tail {
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Stream statements to a SIEM as OCSF events
    Stream(StreamArgs),
    /// Verify that the audit log is complete and unaltered
    ///
    /// Exits with 1 if verification fails.
    Verify(VerifyArgs),
}

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The lake's directory, a copy of it, or its bucket (s3://NAME/PREFIX) [default: read the running lake with your login]
    #[arg(env = "WRIT_LAKE_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Public checkpoint key to trust [default: the lake's own]
    #[arg(long, value_name = "FILE")]
    pub(crate) key: Option<PathBuf>,
    /// Witness policy: the lake's key, its witnesses and their quorum
    ///
    /// The witnesses reveal a rollback, and a history that was rewritten with the lake's key.
    #[arg(long, value_name = "FILE")]
    pub(crate) witness_policy: Option<PathBuf>,
    /// Check only the stored cosignatures, and do not ask the witnesses
    #[arg(long, requires = "witness_policy")]
    pub(crate) offline: bool,
    /// Earlier output of `writ evidence anchor`; repeatable
    #[arg(long, value_name = "LINE")]
    pub(crate) anchor: Vec<String>,
    /// Checkpoint file that you saved from DIR/tables/checkpoints; repeatable
    #[arg(long, value_name = "FILE", requires = "dir")]
    pub(crate) checkpoint: Vec<PathBuf>,
    /// Verify only the last DAYS days; older records are covered by the checkpoint of that time
    #[arg(long, value_name = "DAYS", requires = "dir")]
    #[cfg_attr(not(feature = "lake"), allow(dead_code))]
    pub(crate) days: Option<u32>,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum StreamFormat {
    /// Every statement, as OCSF Datastore Activity
    Ocsf,
    /// The runs of jobs and their flows of sensitive data, as one OpenLineage event in each HTTPS request
    Openlineage,
}

#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    /// Receiver: syslog+tls://HOST:PORT, or https://HOST/PATH for newline-delimited JSON
    #[arg(long, env = "WRIT_STREAM_TO", hide_env_values = true, value_name = "URL")]
    pub(crate) to: String,
    /// What to send
    #[arg(long, value_enum, default_value = "ocsf")]
    pub(crate) format: StreamFormat,
    /// File that stores the stream position; use one file per receiver
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor: PathBuf,
    /// If the cursor file does not exist yet, start with the oldest statement instead of the next
    /// one
    #[arg(long)]
    pub(crate) all: bool,
    /// CA certificate of the receiver (PEM) [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    pub(crate) receiver_ca: Option<PathBuf>,
    /// Client certificate and private key to present to the receiver, in one PEM file
    #[arg(long, value_name = "FILE")]
    pub(crate) client_certificate: Option<PathBuf>,
    /// File with the value of the Authorization header, such as `Bearer TOKEN`
    #[arg(long, value_name = "FILE")]
    pub(crate) authorization_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Args)]
pub(crate) struct LakeAddress {
    /// Connection URL of the lake's SQL endpoint (libpq format)
    #[arg(long, env = "WRIT_LAKE_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) lake_url: Option<String>,
    /// Address of the lake's SQL endpoint [default: ask the control plane]
    #[arg(long, env = "WRIT_LAKE", value_name = "HOST:PORT")]
    pub(crate) lake: Option<String>,
}
