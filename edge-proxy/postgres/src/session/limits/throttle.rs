//! Applies the principal's statement rate limit to a session. A statement is delayed until its
//! turn, or refused if the delay is too long.

use std::sync::Arc;

use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{RequestKind, ThrottleOutcome};

use crate::gate::Gate;
use crate::outbox::Effect;
use crate::session::{Session, StepContext};
use crate::wire::frame::FrameHeader;

impl<G: Gate> Session<G> {
    /// Counts the session's statements in `rate`, which it shares with its principal's other sessions.
    pub fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.enforcer.throttle.set_rate(rate);
    }

    /// Reports that the time of [`Effect::Wake`] has come. Call [`Session::on_client_bytes`] afterwards.
    pub fn on_wake(&mut self) {
        self.enforcer.throttle.on_wake();
    }

    /// Applies the rate limit to a message. Returns `None` if it may proceed, `Some(None)` if it
    /// must wait, and otherwise the number of bytes consumed by refusing it.
    pub(crate) fn apply_rate_limit(
        &mut self,
        header: FrameHeader,
        cx: &mut StepContext<'_>,
    ) -> Option<Option<usize>> {
        let kind = match header.tag {
            b'Q' | b'F' => RequestKind::Query,
            b'P' => RequestKind::Prepare,
            b'E' => RequestKind::Execute,
            _ => return None,
        };

        match self.enforcer.throttle.check(kind, cx.now) {
            ThrottleOutcome::Proceed => return None,
            ThrottleOutcome::Wait => {}
            ThrottleOutcome::Wake { at, refused } => {
                cx.out.effects.push(Effect::Wake { at, refused })
            }
            ThrottleOutcome::Refuse(code, denial) => {
                let decision = self.gate.refuse(code, &denial.reason, &denial.next_step);
                return Some(self.refuse_frame(header, &decision, cx));
            }
        }
        Some(None)
    }
}
