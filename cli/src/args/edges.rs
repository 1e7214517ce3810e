//! Arguments of `writ edges` and `writ join-token`.

use clap::{Args, Subcommand};

use super::{Plane, parse_duration_ms};

#[derive(Debug, Subcommand)]
pub(crate) enum EdgesCommand {
    /// List edges and lakes with their state and configuration epoch
    ///
    /// SPOOL BYTES ALLOCATED is the size of the edge's audit spool on disk, including preallocated
    /// space.
    ///
    /// For the backlog of audit records, see the edge's `records_unshipped` metric.
    List,
    /// List open sessions and their current statements
    Top {
        /// Show only the sessions of this edge
        edge: Option<String>,
    },
    /// Drain an edge: refuse new sessions, and end open ones between transactions
    ///
    /// The edge stays drained until you run `writ edges resume`.
    Drain {
        /// Name of the edge, as shown by `writ edges list`
        edge: String,
        /// Time after which the remaining sessions are terminated [default: 5m]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
        deadline: Option<u64>,
        /// Reason for the drain, shown to new clients
        #[arg(long, default_value = "", hide_default_value = true)]
        reason: String,
        /// Wait until no sessions are left
        #[arg(long)]
        wait: bool,
    },
    /// Let a drained edge accept sessions again
    Resume {
        /// Name of the edge, as shown by `writ edges list`
        edge: String,
    },
    /// Remove an edge or a lake
    ///
    /// An edge's sessions end, and the command waits until the lake has its records. The node then
    /// stops serving clients, and the lake rejects its records.
    Remove {
        /// Name of the edge or lake, as shown by `writ edges list`
        node: String,
        /// Remove an edge at once; the audit log then shows a gap
        #[arg(long)]
        force: bool,
    },
    /// Terminate one session and cancel its running statement
    Kill {
        /// Session ID, as shown by `writ edges top`
        session: String,
        /// Reason for the termination, shown to the client
        #[arg(long)]
        reason: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Kind of each new node; one token is printed for each
    ///
    /// Tokens for control plane nodes can be issued only on a control plane machine. Their holder receives all keys.
    #[arg(required = true, value_name = "KIND")]
    pub(crate) kinds: Vec<Plane>,
    /// Environment that the edges will serve (required for an edge)
    #[arg(long, required_if_eq("kinds", "edge"), default_value = "", hide_default_value = true)]
    pub(crate) environment: String,
    /// How long the token is valid, such as 10m [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_ms)]
    pub(crate) valid: Option<u64>,
    /// Re-enroll this existing node with a new key, for example after a disk loss
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) replace: String,
    /// Configuration file of this machine's control plane node [default: /etc/writ/control-plane.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<std::path::PathBuf>,
}
