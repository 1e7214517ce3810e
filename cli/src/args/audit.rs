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
pub(crate) struct LakeAddress {
    /// libpq URL of the lake's SQL
    #[arg(long, env = "WRIT_LAKE_URL", hide_env_values = true, value_name = "URL")]
    pub(crate) lake_url: Option<String>,
    /// The lake, when there is no URL: used with your token and CA
    #[arg(long, env = "WRIT_LAKE", value_name = "HOST:PORT")]
    pub(crate) lake: Option<String>,
}
