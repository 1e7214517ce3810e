//! Arguments of `writ policy`.

use std::path::PathBuf;

use clap::Subcommand;
use writ_model::PrincipalId;

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Compile policy files locally and report errors
    Check {
        /// Cedar files, or directories that contain them
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
    /// Replace the active policy set with these files, atomically
    Apply {
        /// Cedar files, or directories that contain them; omit to use only the default pack
        paths: Vec<PathBuf>,
    },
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
