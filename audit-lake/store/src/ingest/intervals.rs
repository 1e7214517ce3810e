//! How often the writer commits records and signs checkpoints.

use std::time::Duration;

/// The default maximum delay from the first staged record to its commit.
pub const COMMIT_INTERVAL: Duration = Duration::from_millis(300);
/// The maximum commit delay for records that a client is waiting for.
pub(super) const URGENT_COMMIT_DELAY: Duration = Duration::from_millis(10);
/// The default maximum delay from the first unsealed commit to its checkpoint.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The intervals at which the writer commits and seals.
#[derive(Debug, Clone, Copy)]
pub struct CommitIntervals {
    /// The maximum delay from the first staged record to its commit.
    pub commit: Duration,
    /// The maximum delay from the first unsealed commit to its checkpoint.
    pub checkpoint: Duration,
}

impl Default for CommitIntervals {
    fn default() -> Self {
        Self { commit: COMMIT_INTERVAL, checkpoint: CHECKPOINT_INTERVAL }
    }
}
