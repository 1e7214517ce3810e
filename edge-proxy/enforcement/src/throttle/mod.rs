//! Applies the principal's statement rate limit to a session. A statement is delayed until its
//! turn, or refused if the delay is too long.

pub mod rate_limit;

use std::sync::Arc;

use writ_model::sqlstate::SqlState;
use writ_model::{Denial, Timestamp};

use crate::throttle::rate_limit::{DELAY_MAX_US, RateLimitOutcome, TokenBucket};

/// configuration_limit_exceeded.
const RATE_LIMIT_SQLSTATE: SqlState = SqlState("53400");

/// The rate limit state of the message at the front of the client's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ThrottleStage {
    /// The message has not been counted yet.
    #[default]
    New,
    /// The message is delayed.
    Waits { until: Timestamp, refused: bool, needs_timer: bool },
    /// The message may proceed.
    Due,
    /// The message is refused.
    Refused,
}

/// The kinds of request. A statement that is prepared and then executed counts once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    /// Runs a statement from its text.
    Query,
    /// Prepares a statement.
    Prepare,
    /// Runs a prepared statement.
    Execute,
    /// A further step of a request that counts elsewhere, such as binding values or one part of a query string.
    Continuation,
}

/// The effect of the rate limit on a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ThrottleOutcome {
    /// The request may go on.
    Proceed,
    /// The request waits, and its timer is already set.
    Wait,
    /// The request waits. Call [`StatementThrottle::on_wake`] at this time.
    Wake {
        /// The time of the request's turn.
        at: Timestamp,
        /// True if the request will then be refused.
        refused: bool,
    },
    /// The request is refused.
    Refuse(SqlState, Denial),
}

/// A session's rate limit state. `rate` is `None` if there is no limit.
#[derive(Debug, Default)]
pub struct StatementThrottle {
    rate: Option<Arc<TokenBucket>>,
    stage: ThrottleStage,
    /// The number of statements counted when they were prepared, whose execution is not counted again.
    counted_at_parse: u32,
}

impl StatementThrottle {
    /// Counts the session's statements in `rate`, which it shares with its principal's other sessions.
    pub fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.rate = rate;
    }

    /// Returns true if the session has a rate limit.
    #[inline]
    #[must_use]
    pub fn is_limited(&self) -> bool {
        self.rate.is_some()
    }

    /// Reports that the time of [`ThrottleOutcome::Wake`] has come.
    pub fn on_wake(&mut self) {
        if let ThrottleStage::Waits { needs_timer, .. } = &mut self.stage {
            *needs_timer = true;
        }
    }

    /// Tells the caller whether the client's next request may proceed under the statement rate
    /// limit.
    ///
    /// A request that must wait is checked repeatedly. Only the first call counts it against the
    /// limit, and `self.stage` remembers the result until [`Self::end_request`].
    pub fn check(&mut self, kind: RequestKind, now: Timestamp) -> ThrottleOutcome {
        // A continuation, such as binding values, is part of a request that is counted elsewhere.
        if kind == RequestKind::Continuation {
            return ThrottleOutcome::Proceed;
        }
        if self.stage == ThrottleStage::New {
            self.stage = self.take_token(kind, now);
        }

        // A request over the limit is delayed. If its turn was too far away, it is already marked
        // as `refused`, but the client is told only after the delay.
        if let ThrottleStage::Waits { until, refused, ref mut needs_timer } = self.stage {
            if now < until {
                // `Wake` asks the caller to start a timer. While that timer runs, `Wait` is enough.
                if !*needs_timer {
                    return ThrottleOutcome::Wait;
                }
                *needs_timer = false;
                return ThrottleOutcome::Wake { at: until, refused };
            }
            self.stage = if refused { ThrottleStage::Refused } else { ThrottleStage::Due };
        }

        if self.stage == ThrottleStage::Due {
            return ThrottleOutcome::Proceed;
        }
        ThrottleOutcome::Refuse(RATE_LIMIT_SQLSTATE, self.denial())
    }

    /// Returns the denial for a request whose turn is too far away.
    fn denial(&self) -> Denial {
        let rate = self.rate.as_ref().map_or(0, |rate| rate.per_second());
        let reason = format!(
            "rate limit exceeded: this principal may run {rate} statements a second on this edge, and the backlog is over {} s",
            DELAY_MAX_US / 1_000_000
        );
        let next_step = "send fewer statements at once, or ask the edge's operator to raise statements_per_second";
        Denial { reason, next_step: next_step.to_owned() }
    }

    /// Makes the next request count. Admission calls this, so an engine does only for a request that it answers without one.
    #[inline]
    pub fn end_request(&mut self) {
        self.stage = ThrottleStage::New;
    }

    fn take_token(&mut self, kind: RequestKind, now: Timestamp) -> ThrottleStage {
        let Some(rate) = &self.rate else { return ThrottleStage::Due };
        if kind == RequestKind::Execute && self.counted_at_parse > 0 {
            self.counted_at_parse -= 1;
            return ThrottleStage::Due;
        }
        let waits = |until, refused| ThrottleStage::Waits { until, refused, needs_timer: true };
        let turn = rate.take(now);
        if kind == RequestKind::Prepare && turn != RateLimitOutcome::TooLate {
            self.counted_at_parse = self.counted_at_parse.saturating_add(1);
        }
        match turn {
            RateLimitOutcome::Now => ThrottleStage::Due,
            RateLimitOutcome::At(until) => waits(until, false),
            RateLimitOutcome::TooLate => waits(Timestamp(now.0.saturating_add(DELAY_MAX_US)), true),
        }
    }
}
