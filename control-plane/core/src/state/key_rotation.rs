//! Computes the overlap that a key rotation needs.

use writ_model::{DurationMs, Timestamp};

use super::ControlState;
use crate::types::key_rotation::{OVERLAP_MAX, OVERLAP_MIN};

impl ControlState {
    /// Returns the shortest overlap that invalidates no token. `login_valid` is the lifetime of
    /// users' tokens, which the log does not list.
    #[must_use]
    pub fn min_overlap_covering_tokens(
        &self,
        now: Timestamp,
        login_valid: DurationMs,
    ) -> DurationMs {
        let issued = self.credentials.tokens.outstanding.values();
        let remaining = issued.map(|issued| issued.token.expires_at.since(now));
        remaining.fold(login_valid, DurationMs::max).clamp(OVERLAP_MIN, OVERLAP_MAX)
    }
}
