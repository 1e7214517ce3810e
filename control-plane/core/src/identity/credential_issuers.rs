//! Tracks who issued each principal's credentials (C4).
//!
//! Anyone who issued a token for a service or agent, or set its password, can log in as it, and so
//! may not approve its requests. The same applies to an administrator who invited a user without
//! confirmation.

use std::collections::BTreeMap;

use writ_model::{DurationMs, PrincipalId, Timestamp};

use super::invitation::LoginKey;
use crate::event::ActorName;
use crate::persistent_map::PersistentMap;
use crate::state::ControlState;

/// How long a session is assumed to outlive the token or password that opened it. The log does not
/// record when sessions close.
pub const SESSION_OUTLASTS: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

/// The credential issuers of each service or agent, each with the time until which a session opened
/// with that credential is assumed to be open.
pub type CredentialIssuers = PersistentMap<PrincipalId, BTreeMap<PrincipalId, Timestamp>>;

impl ControlState {
    /// Returns true if `person` could have opened a session as `program`, which may be a service,
    /// an agent or another user.
    pub(crate) fn may_be_behind(
        &self,
        person: &PrincipalId,
        program: &PrincipalId,
        at: Timestamp,
    ) -> bool {
        let given = self.credentials.givers.get(program).and_then(|givers| givers.get(person));
        let keys = self.credentials.keys.get(program).map_or(&[][..], Vec::as_slice);
        let is_alone = |key: &LoginKey| {
            !key.confirmed
                && key.by == ActorName::Principal(person.clone())
                && key.expires_at.plus(SESSION_OUTLASTS) > at
        };
        if keys.iter().any(is_alone) {
            return true;
        }
        let mut passwords = self.passwords.get(program).into_iter().flat_map(|known| &known.list);
        given.is_some_and(|until| *until > at) || passwords.any(|password| password.is_by(person))
    }
}

/// Records that `by` gave `program` a credential that is valid until `ends`.
pub(crate) fn gave(
    state: &mut ControlState,
    at: Timestamp,
    (program, by): (&PrincipalId, &ActorName),
    ends: Timestamp,
) {
    let ActorName::Principal(by) = by else { return };
    state.credentials.givers.update(program, |givers| {
        givers.retain(|_, until| *until > at);
        let until = givers.entry(by.clone()).or_default();
        *until = (*until).max(ends.plus(SESSION_OUTLASTS));
    });
}
