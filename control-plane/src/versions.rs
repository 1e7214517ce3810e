//! Which events the log may take. A node of an earlier version stops where it does not know an event, and may take the majority along: nodes are
//! upgraded one after the other, and can be taken back, until an administrator says that the upgrade is final.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use writ_control_core::{Command, Refusal, cluster};

/// The level up to which all other nodes know events.
#[derive(Debug, Clone)]
pub struct KnownToAll(Arc<AtomicU32>);

/// Nobody else is there.
pub(crate) const ALONE: u32 = u32::MAX;

impl Default for KnownToAll {
    fn default() -> Self {
        Self(Arc::new(AtomicU32::new(ALONE)))
    }
}

impl KnownToAll {
    pub(crate) fn set(&self, level: u32) {
        self.0.store(level, Ordering::Relaxed);
    }

    /// Whether `command` may raise the log to `level`.
    pub(crate) fn allows(&self, level: u32, command: &Command) -> Result<(), Refusal> {
        let known = self.0.load(Ordering::Relaxed);
        let reason = if level > known {
            "not all nodes of the control plane say that their version has this; upgrade them and start them, or remove those that are gone"
        } else if known != ALONE && *command != Command::Cluster(cluster::Command::FinalizeUpgrade)
        {
            "this is newer than the log, and a version that does not know it could not start afterwards; once the upgrade is to stay, run `writ cluster finalize`"
        } else {
            return Ok(());
        };
        Err(Refusal::Conflict(reason.to_owned()))
    }
}
