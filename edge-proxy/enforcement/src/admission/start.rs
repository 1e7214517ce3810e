//! The checks that come before a statement is decided: the rate limit, and the refresh of the session's inputs.

use writ_model::Timestamp;

use crate::admission::enforcer::Enforcer;
use crate::authorization::AuthorizationError;
use crate::decision::EngineDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::inputs::refresh::RefreshInputs;
use crate::inputs::staleness::Staleness;
use crate::throttle::{RequestKind, ThrottleOutcome};

/// The proof that a request is within the rate limit, and that its session is authorized under the latest inputs. Each
/// attempt at admission consumes one.
#[derive(Debug)]
pub struct ReadyRequest {
    staleness: Staleness,
}

impl ReadyRequest {
    #[inline]
    pub(super) fn into_staleness(self) -> Staleness {
        self.staleness
    }
}

/// The answer to [`Enforcer::begin_request`].
#[derive(Debug)]
#[must_use]
pub enum RequestStart {
    /// Decide the statement, and try to admit it.
    Ready(ReadyRequest),
    /// The request waits for its turn, and its timer is already set.
    Wait,
    /// The request waits for its turn. Call [`crate::StatementThrottle::on_wake`] at this time.
    Wake {
        /// The time of the request's turn.
        at: Timestamp,
        /// True if the request will then be refused.
        refused: bool,
    },
    /// The rate limit refuses the request.
    Refuse(Box<DiagnosticMessage>),
    /// The session has lost its access, and must end.
    End(AuthorizationError),
}

impl<D: EngineDecision, S: Default> Enforcer<D, S> {
    /// Runs the checks that precede the policy decision on a client's request. Applies the rate
    /// limit, and switches `gate`, which decides the session's statements, to the latest
    /// configuration and catalog. Returns `End` if the session has lost its access.
    ///
    /// Call it before each attempt to decide the request. Repeated calls count only once against
    /// the rate limit.
    #[inline(always)]
    pub fn begin_request(
        &mut self,
        gate: &mut impl RefreshInputs,
        kind: RequestKind,
        now: Timestamp,
    ) -> RequestStart {
        // A delay is reported at once, but a refusal only after the refresh below.
        let mut refusal = None;
        if self.throttle.is_limited() {
            match self.throttle.check(kind, now) {
                ThrottleOutcome::Proceed => {}
                // Both mean that the request must wait. With `Wake`, the caller has to set a timer.
                ThrottleOutcome::Wait => return RequestStart::Wait,
                ThrottleOutcome::Wake { at, refused } => return RequestStart::Wake { at, refused },
                ThrottleOutcome::Refuse(code, denial) => {
                    let error = DiagnosticMessage::error(code, denial.reason, denial.next_step);
                    refusal = Some(Box::new(error));
                }
            }
        }

        // A refused request gets an audit record too, so it also needs the latest configuration.
        if let Err(error) = self.refresh_gate(gate, now) {
            return RequestStart::End(error);
        }

        match refusal {
            Some(error) => RequestStart::Refuse(error),
            None => RequestStart::Ready(ReadyRequest { staleness: gate.staleness() }),
        }
    }

    /// Refreshes the gate, and counts the session's usage from now on if its new rules need that.
    #[inline]
    pub fn refresh_gate(
        &mut self,
        gate: &mut impl RefreshInputs,
        now: Timestamp,
    ) -> Result<(), AuthorizationError> {
        gate.refresh_inputs(now)?;
        self.usage.set_usage_counting(gate.counts_usage());
        Ok(())
    }
}
