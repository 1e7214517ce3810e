//! What is asked of the lake.

use std::path::PathBuf;

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum Audit {
    /// Ask the lake in SQL
    Sql {
        query: String,
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Answer one of the questions that auditors have again and again; without one, list them
    Ask {
        /// Its name or its number
        question: Option<String>,
        /// What it is narrowed by, such as `table=customers since=30d`
        #[arg(value_name = "NAME=VALUE")]
        values: Vec<String>,
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Print statements as they are recorded
    Tail {
        #[command(flatten)]
        lake: LakeAddress,
    },
    /// Send statements to a SIEM as they are recorded, as events of OCSF
    Stream(Stream),
    /// Prove, without asking any server, that the record is complete and unaltered
    Verify {
        /// The lake's directory, a copy of it, or its bucket as s3://NAME/PREFIX
        #[arg(env = "WRIT_LAKE_DIR")]
        dir: PathBuf,
        /// The public checkpoint key to trust [default: the one in DIR/keys]
        #[arg(long, value_name = "FILE")]
        key: Option<PathBuf>,
        /// A file of DIR/tables/checkpoints that you kept elsewhere: only that shows a lake that was rolled back whole
        #[arg(long, value_name = "FILE")]
        checkpoint: Vec<PathBuf>,
        /// Read only the records of the last days: the lake's checkpoint of then seals those before
        #[arg(long, value_name = "DAYS")]
        days: Option<u32>,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Stream {
    /// syslog+tls://HOST:PORT, or https://HOST/PATH that takes lines of JSON
    #[arg(long, env = "WRIT_STREAM_TO", hide_env_values = true, value_name = "URL")]
    pub(crate) to: String,
    /// The file that keeps how far the receiver is; one for each receiver
    #[arg(long, value_name = "FILE")]
    pub(crate) cursor: PathBuf,
    /// Where there is no such file yet, begin with the oldest statement instead of the next
    #[arg(long)]
    pub(crate) all: bool,
    /// The CA that the receiver's certificate is from (PEM) [default: the system's]
    #[arg(long, value_name = "FILE")]
    pub(crate) receiver_ca: Option<PathBuf>,
    /// A certificate and its key to show the receiver, in one file (PEM)
    #[arg(long, value_name = "FILE")]
    pub(crate) client_certificate: Option<PathBuf>,
    /// A file with the value of the header Authorization, such as `Bearer TOKEN`
    #[arg(long, value_name = "FILE")]
    pub(crate) authorization_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) lake: LakeAddress,
}

#[derive(Debug, Args)]
pub(crate) struct LakeAddress {
    /// libpq URL of the lake's SQL
    #[arg(long, env = "WRIT_LAKE_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) lake_url: Option<String>,
    /// The lake, when there is no URL: used with your token and CA
    #[arg(long, env = "WRIT_LAKE", value_name = "HOST:PORT")]
    pub(crate) lake: Option<String>,
}
