//! Applies the principal's statement rate limit to a session. A statement is delayed until its
//! turn, or refused if the delay is too long.

use std::sync::Arc;

use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{RequestKind, StatementThrottle, ThrottleOutcome};

use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::{Session, StepContext};
use crate::wire::frame::client_tag;

impl<G: Gate> Session<G> {
    /// Counts the session's statements in `rate`, which it shares with its principal's other sessions.
    pub fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.enforcer.throttle.set_rate(rate);
    }

    /// Reports that the time of [`Effect::Wake`] has come. Call [`Session::on_client_bytes`] afterwards.
    pub fn on_wake(&mut self) {
        self.enforcer.throttle.on_wake();
    }
}

/// The result of applying the rate limit to a message.
#[must_use]
pub(crate) enum RateLimitCheck {
    Proceed,
    /// The message stays in the buffer until its turn.
    Wait,
    Refused(Arc<PostgresDecision>),
}

/// Applies the rate limit to a client message of type `tag`. Only messages that prepare or run a
/// statement are limited.
pub(crate) fn apply_rate_limit(
    throttle: &mut StatementThrottle,
    tag: u8,
    gate: &mut impl Gate,
    cx: &mut StepContext<'_>,
) -> RateLimitCheck {
    let kind = match tag {
        client_tag::QUERY | client_tag::FUNCTION_CALL => RequestKind::Query,
        client_tag::PARSE => RequestKind::Prepare,
        client_tag::EXECUTE => RequestKind::Execute,
        _ => return RateLimitCheck::Proceed,
    };

    match throttle.check(kind, cx.now) {
        ThrottleOutcome::Proceed => RateLimitCheck::Proceed,
        ThrottleOutcome::Wait => RateLimitCheck::Wait,
        ThrottleOutcome::Wake { at, refused } => {
            cx.out.effects.push(Effect::Wake { at, refused });
            RateLimitCheck::Wait
        }
        ThrottleOutcome::Refuse(code, denial) => {
            RateLimitCheck::Refused(gate.refuse(code, &denial.reason, &denial.next_step))
        }
    }
}
