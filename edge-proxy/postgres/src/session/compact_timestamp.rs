//! 32-bit timestamps, which keep sessions small.

use writ_model::{DurationMs, Timestamp};

/// The base-2 logarithm of a tick's length in microseconds.
const TICK_BITS: u32 = 10;

/// A timestamp in ticks of 1,024 microseconds. It wraps around after seven weeks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CompactTimestamp(u32);

impl CompactTimestamp {
    #[inline]
    pub(crate) fn from_timestamp(moment: Timestamp) -> Self {
        Self(u32::try_from((moment.0 >> TICK_BITS) & i64::from(u32::MAX)).unwrap_or_default())
    }

    /// Returns the time elapsed until `now`.
    #[inline]
    pub(crate) fn elapsed(self, now: Timestamp) -> DurationMs {
        DurationMs(
            (u64::from(Self::from_timestamp(now).0.wrapping_sub(self.0)) << TICK_BITS) / 1_000,
        )
    }

    /// Converts to a full timestamp relative to `now`, rounding down.
    pub(crate) fn to_timestamp(self, now: Timestamp) -> Timestamp {
        let ago = i64::from(Self::from_timestamp(now).0.wrapping_sub(self.0).saturating_add(1));
        Timestamp(now.0.saturating_sub(ago << TICK_BITS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_timestamp_round_trips_across_wraparound() {
        for at in [0, 1, (1_i64 << 42) - 5, 1_800_000_000_000_000] {
            let then = Timestamp(at);
            let now = Timestamp(at + 3_000_000);
            assert!(
                CompactTimestamp::from_timestamp(then).elapsed(now).0.abs_diff(3_000) <= 2,
                "{at}"
            );
            assert!(
                (0..=2_048).contains(
                    &(then.0 - CompactTimestamp::from_timestamp(then).to_timestamp(now).0)
                ),
                "{at}"
            );
        }
    }
}
