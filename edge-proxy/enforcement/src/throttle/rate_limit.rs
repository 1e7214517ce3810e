//! A lock-free token bucket that limits statements per second. All sessions of a principal share
//! one bucket.

use std::sync::atomic::{AtomicI64, Ordering};

use writ_model::Timestamp;

/// The maximum delay of a rate-limited statement, in microseconds. A statement that would need
/// longer waits this long and is then refused, so sending faster gains nothing.
pub const DELAY_MAX_US: i64 = 5_000_000;
/// The burst size, in seconds' worth of statements.
pub const BURST_SECONDS: i64 = 1;
/// The highest rate, in statements a second.
pub const STATEMENTS_PER_SECOND_MAX: u32 = 1_000_000;

const NANOS_PER_SECOND: i64 = 1_000_000_000;

/// The time at which a statement may be forwarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateLimitOutcome {
    /// Immediately. A token was taken.
    Now,
    /// At this time. A token was reserved.
    At(Timestamp),
    /// Not within [`DELAY_MAX_US`]. No token was taken.
    TooLate,
}

/// The bucket, kept as the time at which it would be full again (the generic cell rate algorithm).
#[derive(Debug)]
pub struct TokenBucket {
    per_second: u32,
    /// The timestamp in nanoseconds.
    full_at: AtomicI64,
}

impl TokenBucket {
    /// Creates a full bucket. `per_second` is clamped to between 1 and [`STATEMENTS_PER_SECOND_MAX`].
    #[must_use]
    pub fn new(per_second: u32) -> Self {
        Self {
            per_second: per_second.clamp(1, STATEMENTS_PER_SECOND_MAX),
            full_at: AtomicI64::new(i64::MIN),
        }
    }

    /// Statements a second.
    #[must_use]
    pub fn per_second(&self) -> u32 {
        self.per_second
    }

    /// Takes or reserves one token.
    pub fn take(&self, now: Timestamp) -> RateLimitOutcome {
        let now = now.0.saturating_mul(1_000);
        let each = NANOS_PER_SECOND / i64::from(self.per_second);
        // The statement's own token counts towards the burst.
        let room = (BURST_SECONDS * NANOS_PER_SECOND - each).max(0);

        let mut full_at = self.full_at.load(Ordering::Relaxed);
        loop {
            let base = full_at.max(now);
            let wait = base.saturating_sub(room).saturating_sub(now);
            if wait > DELAY_MAX_US * 1_000 {
                return RateLimitOutcome::TooLate;
            }

            let next = base.saturating_add(each);
            let order = Ordering::Relaxed;
            match self.full_at.compare_exchange_weak(full_at, next, order, order) {
                Ok(_) if wait <= 0 => return RateLimitOutcome::Now,
                // Round up, so that the token is available at that time.
                Ok(_) => return RateLimitOutcome::At(Timestamp((now + wait + 999) / 1_000)),
                Err(other) => full_at = other,
            }
        }
    }
}

impl TokenBucket {
    /// Takes a token if one is available now. Never waits.
    pub fn try_take_token(&self, now: Timestamp) -> bool {
        // Two concurrent callers may both see the last token.
        self.has_token(now) && self.take(now) == RateLimitOutcome::Now
    }

    /// Returns true if a token is available.
    #[must_use]
    pub fn has_token(&self, now: Timestamp) -> bool {
        let each = NANOS_PER_SECOND / i64::from(self.per_second);
        let room = (BURST_SECONDS * NANOS_PER_SECOND - each).max(0);
        let full_at = self.full_at.load(Ordering::Relaxed);
        full_at.saturating_sub(room) <= now.0.saturating_mul(1_000)
    }

    /// Returns true if the bucket is full.
    #[must_use]
    pub fn is_full(&self, now: Timestamp) -> bool {
        self.full_at.load(Ordering::Relaxed) <= now.0.saturating_mul(1_000)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const NOW: Timestamp = Timestamp(1_800_000_000_000_000);

    fn after(us: i64) -> Timestamp {
        Timestamp(NOW.0 + us)
    }

    fn drain_bucket(rate: &TokenBucket, at: Timestamp) -> (u32, u32) {
        let mut now = 0;
        let mut later = 0;
        loop {
            match rate.take(at) {
                RateLimitOutcome::Now => now += 1,
                RateLimitOutcome::At(_) => later += 1,
                RateLimitOutcome::TooLate => return (now, later),
            }
        }
    }

    #[test]
    fn burst_is_limited_to_one_second_of_tokens() {
        let rate = TokenBucket::new(10);
        assert_eq!(
            drain_bucket(&rate, NOW),
            (10, 50),
            "a second's worth at once, and what 5 s bring"
        );
        let rate = TokenBucket::new(10);
        for _ in 0..10 {
            assert_eq!(rate.take(NOW), RateLimitOutcome::Now);
        }
        assert_eq!(rate.take(NOW), RateLimitOutcome::At(after(100_000)));
        assert_eq!(rate.take(NOW), RateLimitOutcome::At(after(200_000)), "each has its own place");
        // An hour later it is not more than full.
        assert_eq!(drain_bucket(&rate, after(3_600_000_000)).0, 10);
    }

    #[test]
    fn waiting_caller_achieves_the_configured_rate() {
        let rate = TokenBucket::new(4);
        let mut at = NOW;
        let mut count = 0;
        while at < after(10_000_000) {
            match rate.take(at) {
                RateLimitOutcome::Now => count += 1,
                RateLimitOutcome::At(turn) => {
                    at = turn;
                    count += 1;
                }
                RateLimitOutcome::TooLate => {
                    panic!("one session never waits longer than for one turn")
                }
            }
        }
        assert!((43..=45).contains(&count), "{count}: 4 a second for 10 s, and 4 saved up");
    }

    #[test]
    fn rate_is_clamped_and_enforced_at_its_minimum_and_maximum() {
        let slow = TokenBucket::new(1);
        assert_eq!(drain_bucket(&slow, NOW), (1, 5));
        assert_eq!(TokenBucket::new(0).per_second(), 1);
        let fast = TokenBucket::new(u32::MAX);
        assert_eq!(fast.per_second(), STATEMENTS_PER_SECOND_MAX);
        for _ in 0..STATEMENTS_PER_SECOND_MAX {
            assert_eq!(fast.take(NOW), RateLimitOutcome::Now);
        }
        assert_ne!(fast.take(NOW), RateLimitOutcome::Now);
    }

    #[test]
    fn sessions_share_one_bucket() {
        let rate = Arc::new(TokenBucket::new(1_000));
        let threads: Vec<_> = (0..4)
            .map(|_| {
                let rate = Arc::clone(&rate);
                std::thread::spawn(move || drain_bucket(&rate, NOW))
            })
            .collect();
        let all = threads.into_iter().map(|t| t.join().expect("counted"));
        let (now, later) = all.fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
        assert_eq!((now, later), (1_000, 5_000));
    }
}
