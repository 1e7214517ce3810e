//! The records that the lake has not acknowledged yet: how long they have waited, and when none is
//! left.

use std::time::Duration;

use parking_lot::Mutex;
use writ_model::{DurationMs, Timestamp};

use super::Spool;

/// The interval at which the backlog is checked.
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits until the lake has acknowledged every record.
pub(crate) async fn wait_until_shipped(spool: &Spool) {
    while spool.stats().records_unshipped > 0 {
        tokio::time::sleep(BACKLOG_POLL_INTERVAL).await;
    }
}

/// Measures the audit lag. It follows one record at a time, so writing a record costs nothing.
#[derive(Debug, Default)]
pub(crate) struct LagMeter(Mutex<(u64, Timestamp)>);

impl LagMeter {
    /// Returns a lower bound on the age of the oldest unacknowledged record.
    pub(crate) fn measure_lag(&self, acked_seq: u64, last_seq: u64, now: Timestamp) -> DurationMs {
        let mut followed = self.0.lock();
        if acked_seq >= followed.0 {
            *followed = (last_seq, now);
        }
        now.since(followed.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_grows_only_while_a_record_waits() {
        let meter = LagMeter::default();
        let lag = |acked, last, second: i64| {
            meter.measure_lag(acked, last, Timestamp(second * 1_000_000)).0
        };
        assert_eq!([lag(5, 5, 1), lag(5, 5, 100)], [0, 0]);
        assert_eq!([lag(5, 9, 102), lag(6, 12, 104), lag(8, 20, 160)], [0, 2_000, 58_000]);
        assert_eq!(lag(20, 20, 162), 0);
    }
}
