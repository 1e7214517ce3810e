//! Arguments of `writ cluster`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show the nodes, the leader and the state of the event log
    ///
    /// Exits with 1 if there is no leader, or if events cannot be shipped to the lake.
    Status,
    /// Join this machine to a control plane cluster as a learner
    ///
    /// Use this instead of `writ join` if you write the configuration file yourself.
    ///
    /// Contacts the cluster at --control-plane. Reads the join token from standard input.
    Join {
        /// Configuration file of the new node, whose `data_dir` will be initialized [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Promote a learner that has caught up to a voter
    Promote {
        /// Node ID, as shown by `writ cluster status`
        node: u64,
    },
    /// Transfer leadership to another node
    Transfer {
        /// Node ID, as shown by `writ cluster status`
        node: u64,
    },
    /// Remove a node permanently, even if it is unreachable
    ///
    /// The node's disk still holds the cluster's keys. Run `writ cluster rotate-keys` afterwards.
    Remove {
        /// Node ID, as shown by `writ cluster status`
        node: u64,
    },
    /// Replace the CA and the signing keys, without downtime
    ///
    /// All control plane nodes must be running. The previous keys stay trusted for an overlap, so
    /// that existing tokens keep working. Edges and lakes renew their certificates automatically.
    RotateKeys {
        /// How long the previous keys stay trusted, such as 1h [default: until all tokens expire]
        #[arg(long, value_name = "DURATION", value_parser = super::parse_duration_ms)]
        overlap: Option<u64>,
        /// End the overlap of the last rotation now, which invalidates all older tokens
        ///
        /// It also voids all unused invitations and join tokens.
        #[arg(long, conflicts_with = "overlap")]
        finish: bool,
    },
    /// Finalize an upgrade and enable the new version's features (irreversible)
    ///
    /// Run this after all nodes are upgraded. Downgrading is not possible afterwards.
    Finalize,
    /// Invite a user when no administrator can log in (run on a control plane node)
    ///
    /// The recovery is recorded in the event log.
    Recover {
        /// Configuration file of this control plane node [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// User to invite [default: the first administrator]
        id: Option<String>,
        /// Instead, turn off the two-administrator rule, and notify every channel
        #[arg(long, conflicts_with = "id")]
        single_administrator: bool,
    },
    /// Show or change the two-administrator rule
    ///
    /// While the rule is on, each change to it needs another administrator's approval.
    TwoAdministrators {
        /// New state of the rule
        #[arg(value_parser = ["on", "off"], conflicts_with_all = ["open_groups", "step_up"])]
        state: Option<String>,
        /// All groups whose members one administrator may change; without a value, none
        #[arg(long, value_name = "GROUP", value_delimiter = ',', num_args = 0..)]
        open_groups: Option<Vec<String>>,
        /// Whether approvers must log in at the identity provider again, as with `@step_up`
        #[arg(long, value_name = "BOOL")]
        step_up: Option<bool>,
    },
    /// Back up the keys and the event log (run on a running control plane node)
    ///
    /// The backup is one encrypted file. The first backup prints the recovery key, only once.
    Backup {
        /// Backup file to create
        file: PathBuf,
        /// Configuration file of this control plane node [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Generate a new recovery key for this backup and all later ones
        #[arg(long)]
        new_recovery_key: bool,
    },
    /// Restore a backup into an empty control plane data directory
    ///
    /// Reads the recovery key from standard input. Recovers events after the backup from the lake.
    Restore {
        /// Backup file to restore
        file: PathBuf,
        /// Configuration file of the control plane node, whose `data_dir` will be written [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Restore without the lake, losing the events after the backup
        #[arg(long)]
        without_lake: bool,
    },
    /// Declare that this control plane node was started from an older copy of its data
    ///
    /// For a day, it then recovers policies and restrictions from the edges. `restore` does this by itself.
    DeclareRestore {
        /// Configuration file of the control plane node [default: /etc/writ/control-plane.toml]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Print the event log
    Events {
        /// Sequence number of the first event to print
        #[arg(long, default_value_t = 1)]
        from: u64,
        /// Keep printing new events as they occur
        #[arg(long)]
        follow: bool,
    },
}
