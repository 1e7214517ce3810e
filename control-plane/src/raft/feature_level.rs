//! Restricts which event levels the log may contain during a rolling upgrade.
//!
//! An older node stops at an event that it does not know, which could cost the cluster its
//! majority. Nodes are therefore upgraded one at a time, and can be rolled back until an
//! administrator finalizes the upgrade.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use writ_control_core::{Command, Refusal, cluster};

/// The highest event level that all other nodes support.
#[derive(Debug, Clone)]
pub struct PeerFeatureLevel(Arc<AtomicU32>);

/// The level that stands for a cluster without other nodes.
pub(crate) const SINGLE_NODE_LEVEL: u32 = u32::MAX;

impl Default for PeerFeatureLevel {
    fn default() -> Self {
        Self(Arc::new(AtomicU32::new(SINGLE_NODE_LEVEL)))
    }
}

impl PeerFeatureLevel {
    pub(crate) fn set(&self, level: u32) {
        self.0.store(level, Ordering::Relaxed);
    }

    /// Checks that `command` may raise the log to `level`.
    pub(crate) fn check_level_raise(&self, level: u32, command: &Command) -> Result<(), Refusal> {
        let known = self.0.load(Ordering::Relaxed);
        let reason = if level > known {
            "not all control plane nodes report a version that supports this command; upgrade them and start them, or remove those that no longer exist"
        } else if known != SINGLE_NODE_LEVEL
            && *command != Command::Cluster(cluster::ClusterCommand::FinalizeUpgrade)
        {
            "this command needs a newer log format, which would prevent a rollback to the previous version; to make the upgrade permanent, run `writ cluster finalize`"
        } else {
            return Ok(());
        };
        Err(Refusal::Conflict(reason.to_owned()))
    }
}
