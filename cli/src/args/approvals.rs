//! Arguments of `writ approvals`.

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
    /// Show a request in full: statement, columns, rules and votes
    Show {
        /// Request ID, as shown by `writ approvals list`
        id: String,
    },
    /// Request approval for a SQL script, such as a migration, before running it
    Request {
        /// File with the SQL, exactly as it will run
        #[arg(long, value_name = "FILE")]
        file: PathBuf,
        /// Database that the script will run on
        #[arg(long)]
        database: String,
        /// Address of an edge that serves the database
        #[arg(long, env = "WRIT_EDGE", value_name = "HOST:PORT")]
        edge: String,
        /// Wait for the decision; exit with 0 if approved, 1 if not
        #[arg(long)]
        wait: bool,
    },
    /// Approve a request, so that each waiting session runs its statement once
    Approve {
        /// Request ID, as shown by `writ approvals list`
        id: String,
        /// Number of waiting sessions to approve; sessions that arrived later keep waiting
        #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
        sessions: Option<u32>,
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
