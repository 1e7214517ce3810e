//! Arguments of `writ changes` and `writ undo`.

use clap::{Args, Subcommand};
use writ_model::row_images::DEFAULT_MEGABYTES_MAX;

use super::parse_duration_ms;

#[derive(Debug, Args)]
pub(crate) struct ChangedDatabase {
    /// Database, as NAME or ENVIRONMENT/NAME
    pub(crate) database: String,
    /// Address of an edge [default: ask the control plane]
    #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
    pub(crate) edge: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeSelection {
    /// Numbers of the changes, as shown by `writ changes list`
    #[arg(value_name = "CHANGE")]
    pub(crate) changes: Vec<i64>,
    /// Select the changes of an agent's delegation or of a run
    #[arg(long, visible_alias = "run", value_name = "ID")]
    pub(crate) delegation: Option<String>,
    /// Select the changes of a session
    #[arg(long, value_name = "ID")]
    pub(crate) session: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ChangeSearch {
    #[command(flatten)]
    pub(crate) target: ChangedDatabase,
    #[command(flatten)]
    pub(crate) selection: ChangeSelection,
    /// Select the changes of a principal and of its agents, such as user:dana
    #[arg(long, value_name = "PRINCIPAL")]
    pub(crate) by: Option<String>,
    /// Select the changes of a table
    #[arg(long, value_name = "TABLE")]
    pub(crate) table: Option<String>,
    /// Select the changes of the rows that have or had this value, such as id=7
    #[arg(long, value_name = "COLUMN=VALUE", requires = "table", value_parser = parse_column_value)]
    pub(crate) row: Vec<(String, String)>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ChangesCommand {
    /// List the newest changes
    ///
    /// A change is one transaction. DBAs and administrators see all changes. Others see their own and their agents'.
    List {
        #[command(flatten)]
        search: ChangeSearch,
        /// Most changes to list
        #[arg(long, default_value_t = 20)]
        limit: u32,
    },
    /// Show the old and new values of changed rows
    Show {
        #[command(flatten)]
        search: ChangeSearch,
        /// Most rows to show of each table
        #[arg(long, default_value_t = 50)]
        limit: u32,
    },
    /// Start to keep row images in a PostgreSQL database, or change their limits
    Enable {
        #[command(flatten)]
        target: ChangedDatabase,
        /// How long images are kept [default: 7d]
        #[arg(long = "keep", value_name = "DURATION", value_parser = parse_duration_ms)]
        retention_ms: Option<u64>,
        /// Size above which the oldest images are erased
        #[arg(long = "max-megabytes", value_name = "NUMBER", default_value_t = DEFAULT_MEGABYTES_MAX, value_parser = clap::value_parser!(u32).range(1..))]
        megabytes_max: u32,
        /// Print the SQL, and install nothing
        #[arg(long = "dry-run")]
        is_dry_run: bool,
    },
    /// Remove the row images, and everything that `enable` has installed
    Disable(ChangedDatabase),
    /// Erase the images of some changes before they expire
    Erase(ChangeSearch),
}

#[derive(Debug, Args)]
pub(crate) struct UndoArgs {
    #[command(flatten)]
    pub(crate) target: ChangedDatabase,
    #[command(flatten)]
    pub(crate) selection: ChangeSelection,
}

fn parse_column_value(text: &str) -> Result<(String, String), String> {
    let (column, value) = text.split_once('=').ok_or("write COLUMN=VALUE")?;
    Ok((column.to_owned(), value.to_owned()))
}
