//! Applies the principal's statement rate limit to a session. A statement is delayed until its
//! turn, or refused if the delay is too long.

use std::sync::Arc;

use writ_model::Timestamp;
use writ_model::sqlstate::SqlState;

use crate::gate::Gate;
use crate::outbox::Effect;
use crate::rate_limit::{DELAY_MAX_US, RateLimitOutcome, TokenBucket};
use crate::session::{Session, StepContext};
use crate::wire::frame::FrameHeader;

/// configuration_limit_exceeded.
pub(crate) const TOO_FAST: SqlState = SqlState("53400");

/// The rate limit state of the message at the front of the client's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum ThrottleStage {
    /// The message has not been counted yet.
    #[default]
    New,
    /// The message is delayed.
    Waits { until: Timestamp, refused: bool, woken: bool },
    /// The message may proceed.
    Due,
    /// The message is refused.
    Refused,
}

/// A session's rate limit state. `rate` is `None` if there is no limit.
#[derive(Debug, Default)]
pub(crate) struct StatementThrottle {
    rate: Option<Arc<TokenBucket>>,
    front: ThrottleStage,
    /// The number of statements counted at Parse, whose Execute is not counted again.
    parsed: u32,
}

impl StatementThrottle {
    /// Resets the state after the front message is consumed.
    pub(crate) fn next(&mut self) {
        self.front = ThrottleStage::New;
    }

    /// Returns true if messages of this type are rate limited. Each statement counts once in either
    /// protocol.
    pub(crate) fn counts(&self, tag: u8) -> bool {
        self.rate.is_some() && matches!(tag, b'Q' | b'P' | b'E' | b'F')
    }

    fn ask(&mut self, tag: u8, now: Timestamp) -> ThrottleStage {
        let Some(rate) = &self.rate else { return ThrottleStage::Due };
        if tag == b'E' && self.parsed > 0 {
            self.parsed -= 1;
            return ThrottleStage::Due;
        }
        let waits = |until, refused| ThrottleStage::Waits { until, refused, woken: true };
        let turn = rate.take(now);
        if tag == b'P' && turn != RateLimitOutcome::TooLate {
            self.parsed = self.parsed.saturating_add(1);
        }
        match turn {
            RateLimitOutcome::Now => ThrottleStage::Due,
            RateLimitOutcome::At(until) => waits(until, false),
            RateLimitOutcome::TooLate => waits(Timestamp(now.0.saturating_add(DELAY_MAX_US)), true),
        }
    }
}

impl<G: Gate> Session<G> {
    /// Counts the session's statements in `rate`, which it shares with its principal's other sessions.
    pub fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.throttle.rate = rate;
    }

    /// Reports that the time of [`Effect::Wake`] has come. Call [`Session::on_client`] afterwards.
    pub fn on_wake(&mut self) {
        if let ThrottleStage::Waits { woken, .. } = &mut self.throttle.front {
            *woken = true;
        }
    }

    /// Applies the rate limit to a message. Returns `None` if it may proceed, `Some(None)` if it
    /// must wait, and otherwise the number of bytes consumed by refusing it.
    pub(crate) fn throttled(
        &mut self,
        header: FrameHeader,
        cx: &mut StepContext<'_>,
    ) -> Option<Option<usize>> {
        if self.throttle.front == ThrottleStage::New {
            self.throttle.front = self.throttle.ask(header.tag, cx.now);
        }
        if let ThrottleStage::Waits { until, refused, woken } = &mut self.throttle.front {
            if cx.now < *until {
                if std::mem::replace(woken, false) {
                    cx.out.effects.push(Effect::Wake { at: *until, refused: *refused });
                }
                return Some(None);
            }
            self.throttle.front =
                if *refused { ThrottleStage::Refused } else { ThrottleStage::Due };
        }
        if self.throttle.front == ThrottleStage::Due {
            return None;
        }
        let rate = self.throttle.rate.as_ref().map_or(0, |rate| rate.per_second());
        let decision = self.gate.refuse(
            TOO_FAST,
            &format!("rate limit exceeded: this principal may run {rate} statements a second on this edge, and the backlog is over {} s", DELAY_MAX_US / 1_000_000),
            "send fewer statements at once, or ask the edge's operator to raise statements_per_second",
        );
        Some(self.refuse_frame(header, &decision, cx))
    }
}
