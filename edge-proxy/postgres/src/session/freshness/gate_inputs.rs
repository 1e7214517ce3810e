//! Lets the enforcer refresh a session's gate.

use writ_enforcement::staleness::Staleness;
use writ_enforcement::{AuthorizationError, EndReason, RefreshInputs};
use writ_model::{Timestamp, sqlstate};

use super::FreshnessTracker;
use super::ddl_race::DdlRaceDetector;
use crate::gate::Gate;
use crate::session::PostgresEnforcer;
use crate::session::ending::SessionEnd;
use crate::session::protocol::replies::ReplyTracker;

/// A gate, with the parts of its session that must learn of a change under statements in flight.
pub(crate) struct GateInputs<'s, G> {
    pub(crate) gate: &'s mut G,
    pub(crate) ddl_race: &'s mut DdlRaceDetector,
    pub(crate) replies: &'s ReplyTracker,
}

impl<G: Gate> RefreshInputs for GateInputs<'_, G> {
    #[inline]
    fn refresh_inputs(&mut self, now: Timestamp) -> Result<(), AuthorizationError> {
        let before = self.gate.version();
        self.gate.refresh(now)?;

        if self.gate.version() != before {
            self.ddl_race.note_config_refreshed(self.replies);
        }
        Ok(())
    }

    #[inline]
    fn counts_usage(&self) -> bool {
        Gate::counts_usage(self.gate)
    }

    #[inline]
    fn staleness(&self) -> Staleness {
        Gate::staleness(self.gate)
    }
}

impl FreshnessTracker {
    /// Loads the latest configuration. Fails if the principal has lost access.
    pub(crate) fn refresh_config(
        &mut self,
        gate: &mut impl Gate,
        enforcer: &mut PostgresEnforcer,
        replies: &ReplyTracker,
        now: Timestamp,
    ) -> Result<(), SessionEnd> {
        let mut inputs = GateInputs { gate, ddl_race: &mut self.ddl_race, replies };
        enforcer.refresh_gate(&mut inputs, now).map_err(|error| {
            SessionEnd::error(sqlstate::AUTHENTICATION, &error.to_string(), EndReason::Revoked)
        })
    }
}
