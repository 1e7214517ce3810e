//! Applies the principal's statement rate limit to a session. A statement is delayed until its
//! turn, or refused if the delay is too long.

use std::sync::Arc;

use writ_model::Timestamp;
use writ_model::sqlstate::SqlState;

use super::{Cx, Session};
use crate::frame::Header;
use crate::gate::Gate;
use crate::outbox::Effect;
use crate::rate::{DELAY_MAX_US, Rate, Turn};

/// configuration_limit_exceeded.
pub(crate) const TOO_FAST: SqlState = SqlState("53400");

/// The rate limit state of the message at the front of the client's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Front {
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
pub(crate) struct Throttle {
    rate: Option<Arc<Rate>>,
    front: Front,
    /// The number of statements counted at Parse, whose Execute is not counted again.
    parsed: u32,
}

impl Throttle {
    /// Resets the state after the front message is consumed.
    pub(crate) fn next(&mut self) {
        self.front = Front::New;
    }

    /// Returns true if messages of this type are rate limited. Each statement counts once in either
    /// protocol.
    pub(crate) fn counts(&self, tag: u8) -> bool {
        self.rate.is_some() && matches!(tag, b'Q' | b'P' | b'E' | b'F')
    }

    fn ask(&mut self, tag: u8, now: Timestamp) -> Front {
        let Some(rate) = &self.rate else { return Front::Due };
        if tag == b'E' && self.parsed > 0 {
            self.parsed -= 1;
            return Front::Due;
        }
        let waits = |until, refused| Front::Waits { until, refused, woken: true };
        let turn = rate.take(now);
        if tag == b'P' && turn != Turn::TooLate {
            self.parsed = self.parsed.saturating_add(1);
        }
        match turn {
            Turn::Now => Front::Due,
            Turn::At(until) => waits(until, false),
            Turn::TooLate => waits(Timestamp(now.0.saturating_add(DELAY_MAX_US)), true),
        }
    }
}

impl<G: Gate> Session<G> {
    /// Counts the session's statements in `rate`, which it shares with its principal's other sessions.
    pub fn set_rate(&mut self, rate: Option<Arc<Rate>>) {
        self.throttle.rate = rate;
    }

    /// Reports that the time of [`Effect::Wake`] has come. Call [`Session::on_client`] afterwards.
    pub fn on_wake(&mut self) {
        if let Front::Waits { woken, .. } = &mut self.throttle.front {
            *woken = true;
        }
    }

    /// Applies the rate limit to a message. Returns `None` if it may proceed, `Some(None)` if it
    /// must wait, and otherwise the number of bytes consumed by refusing it.
    pub(crate) fn throttled(&mut self, header: Header, cx: &mut Cx<'_>) -> Option<Option<usize>> {
        if self.throttle.front == Front::New {
            self.throttle.front = self.throttle.ask(header.tag, cx.now);
        }
        if let Front::Waits { until, refused, woken } = &mut self.throttle.front {
            if cx.now < *until {
                if std::mem::replace(woken, false) {
                    cx.out.effects.push(Effect::Wake { at: *until, refused: *refused });
                }
                return Some(None);
            }
            self.throttle.front = if *refused { Front::Refused } else { Front::Due };
        }
        if self.throttle.front == Front::Due {
            return None;
        }
        let rate = self.throttle.rate.as_ref().map_or(0, |rate| rate.per_second());
        let ruling = self.gate.refuse(
            TOO_FAST,
            &format!("rate limit exceeded: this principal may run {rate} statements a second on this edge, and the backlog is over {} s", DELAY_MAX_US / 1_000_000),
            "send fewer statements at once, or ask the edge's operator to raise statements_per_second",
        );
        Some(self.refuse_frame(header, &ruling, cx))
    }
}
