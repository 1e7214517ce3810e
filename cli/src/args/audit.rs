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
    /// Verify offline that the audit log is complete and unaltered
    ///
    /// Exits with 1 if verification fails.
    Verify {
        /// The lake's directory, a copy of it, or its bucket (s3://NAME/PREFIX)
        #[arg(env = "WRIT_LAKE_DIR")]
        dir: PathBuf,
        /// Public checkpoint key to trust [default: the key in DIR/keys]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// Checkpoint file that you saved from DIR/tables/checkpoints; repeatable
        ///
        /// Only a checkpoint kept outside the lake can reveal that the whole lake was rolled back.
        #[arg(long, value_name = "FILE")]
        checkpoint: Vec<PathBuf>,
        /// Verify only the last DAYS days; older records are covered by the checkpoint of that time
        #[arg(long, value_name = "DAYS")]
        days: Option<u32>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct StreamArgs {
    /// Receiver: syslog+tls://HOST:PORT, or https://HOST/PATH for newline-delimited JSON
    #[arg(long, env = "WRIT_STREAM_TO", hide_env_values = true, value_name = "URL")]
    pub(crate) to: String,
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
