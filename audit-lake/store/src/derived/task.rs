//! The background task that extends the derived tables, and publishes them in the bucket.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use writ_audit::keys::SigningKey;
use writ_node::Clock;

use super::{
    DeriveTimes, DerivedManifest, Deriver, STEP_BYTES, derive_next_part, manifest_or_empty,
};
use crate::bucket::TablePublisher;
use crate::error::StoreError;
use crate::lake_state::LakeState;

/// The default for [`DeriveTask::delay`] without a bucket. Retention deletes records in whole parts.
pub const DEFAULT_DELAY: Duration = Duration::from_secs(24 * 3_600);
/// The default with a bucket, where other engines see only what has been derived. A shorter delay makes more files.
pub const DEFAULT_DELAY_WITH_BUCKET: Duration = Duration::from_secs(3_600);
/// The smallest step size. A failed step is retried at half the size, down to this.
const STEP_BYTES_MIN: u64 = 1024 * 1024;
/// The interval between checks for a due step.
const STEP_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The nice value of a step. Under CPU contention it gets a third of the time of a normal thread.
const NICENESS: i32 = 5;
/// The pause after even the smallest step has failed.
const FAILURE_RETRY_DELAY: Duration = Duration::from_secs(60);

/// The inputs of the task.
pub struct DeriveTask {
    /// The lake.
    pub lake: Arc<LakeState>,
    /// The key that signs the manifest.
    pub key: Arc<SigningKey>,
    /// The wall clock.
    pub clock: Clock,
    /// The query engine.
    pub derive: Deriver,
    /// The longest that records wait to be derived, however few they are.
    pub delay: Duration,
    /// The publisher, if the lake has a bucket.
    pub publisher: Option<Arc<TablePublisher>>,
}

/// Runs a step on a low-priority thread, so that ingest and queries take precedence.
fn run_at_low_priority<T: Send>(step: impl FnOnce() -> T + Send) -> T {
    let run = || {
        // On Linux this affects only the current thread. If it fails, the step runs at normal
        // priority.
        let _refused = rustix::process::nice(NICENESS);
        step()
    };
    let done = std::thread::scope(|scope| scope.spawn(run).join());
    done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

impl DeriveTask {
    /// Derives new records step by step until `stop` is cancelled. Queries read the remainder from the records.
    pub async fn run(self, stop: CancellationToken) {
        // In a bucket, the tables should exist from the start. The earliest possible start time
        // makes the first step overdue at once.
        let started_at = if self.publisher.is_some() { i64::MIN } else { (self.clock)().0 };
        let task = Arc::new(self);
        let mut step_bytes = STEP_BYTES;
        let mut pause = STEP_CHECK_INTERVAL;

        while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            // A step blocks, so it runs on another thread. A panic counts as a failed step.
            let task = Arc::clone(&task);
            let step = move || task.run_step(step_bytes, started_at);
            let joined = tokio::task::spawn_blocking(|| run_at_low_priority(step)).await;
            let outcome = match joined {
                Ok(outcome) => outcome.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };

            match outcome {
                // After a step that derived records, more may be waiting, so there is no pause.
                Ok(has_derived) => {
                    step_bytes = STEP_BYTES;
                    pause = if has_derived { Duration::ZERO } else { STEP_CHECK_INTERVAL };
                }
                Err(error) if step_bytes > STEP_BYTES_MIN => {
                    step_bytes /= 2;
                    tracing::warn!(%error, "could not update the derived tables; retrying with a smaller step");
                }
                Err(error) => {
                    pause = FAILURE_RETRY_DELAY;
                    tracing::error!(%error, "could not update the derived tables; queries will be slower; retrying in a minute");
                }
            }
        }
    }

    /// Derives the next part from about `bytes` of records, and publishes the tables if that is
    /// due. Returns true if it derived any records. `started_at` is the time since which records
    /// have waited if nothing was derived yet.
    fn run_step(&self, bytes: u64, started_at: i64) -> Result<bool, StoreError> {
        let Self { lake, key, clock, derive, delay, publisher } = self;
        let times = DeriveTimes {
            started_at,
            now: clock().0,
            delay_us: i64::try_from(delay.as_micros()).unwrap_or(i64::MAX),
        };

        // Workers read from the bucket, so the new files are uploaded before queries can use them.
        let upload = |next: &DerivedManifest| {
            if let Some(publisher) = publisher {
                publisher.upload_ahead_of_queries(next);
            }
        };
        let step_result = derive_next_part(
            &lake.directory,
            &lake.files(),
            bytes,
            Some(times),
            key,
            *derive,
            &upload,
        );

        // The manifest on disk is reported and published even if the step failed.
        let manifest = manifest_or_empty(&lake.directory, key.public_keys());
        lake.set_derived_end_index(manifest.derived_end_index());
        if let Some(publisher) = publisher {
            publisher.publish_if_due(&manifest, *delay, clock());
        }
        step_result
    }
}
