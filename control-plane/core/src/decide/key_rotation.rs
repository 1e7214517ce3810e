//! Rotation of the CA and the signing keys (C6).
//!
//! The log holds only public facts about keys. A rotation has three steps:
//!
//! 1. **Stage.** Edges and lakes learn the new token key, and each control plane node receives the
//!    private keys. No token is signed with the new key yet.
//! 2. **Activate.** The new keys sign. The previous keys stay trusted for an overlap.
//! 3. **Retire.** The previous keys are no longer trusted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::config::TokenKey;
use writ_model::{DurationMs, Timestamp};

use crate::GROUP_ADMINS;
use crate::decide::{CommandContext, require_group_member};
use crate::envelope::EventEnvelope;
use crate::event::{ActorName, Event, EventHash};
use crate::persistent_map::PersistentMap;
use crate::refusal::Refusal;
use crate::restore;
use crate::state::ControlState;

/// The shortest overlap. Edges and lakes need this time to renew their certificates.
pub const OVERLAP_MIN: DurationMs = DurationMs::from_seconds(60);
/// The longest overlap.
pub const OVERLAP_MAX: DurationMs = DurationMs::from_seconds(30 * 24 * 60 * 60);

/// A step of a key rotation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyCommand {
    /// Announces new keys. It replaces keys that were staged and never activated.
    Stage {
        /// The key that will verify new tokens.
        token_key: TokenKey,
        /// The SHA-256 of the new CA certificate, in DER format.
        ca: EventHash,
        /// The overlap that will follow. It is checked here, before any key is distributed.
        overlap: DurationMs,
    },
    /// Starts signing with the staged keys.
    Activate {
        /// The id of the staged token key.
        token_key_id: String,
        /// The time for which the previous keys stay trusted.
        overlap: DurationMs,
    },
    /// Ends the overlap. An administrator may do this at any time, and the system once it is due.
    /// Ending it early also voids all unused invitations and join tokens.
    Retire,
}

/// Keys that were announced and do not sign yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedKeys {
    /// The id of the token key.
    pub token_key_id: String,
    /// The SHA-256 of the CA certificate, in DER format.
    pub ca: EventHash,
}

/// The progress of key rotation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRotation {
    /// The number of activations and retirements so far. An edge or a lake renews its certificate
    /// when this changes.
    pub version: u64,
    /// The id of the token key that signs. `None` until the first rotation.
    pub current: Option<String>,
    /// The time of the latest activation.
    pub rotated_at: Option<Timestamp>,
    /// The keys of a rotation that has not been activated.
    pub staged: Option<StagedKeys>,
    /// The time at which the previous keys are retired, while they are still trusted.
    pub overlap_ends: Option<Timestamp>,
    /// The removed control plane nodes whose disks hold the current keys.
    pub exposed_to: BTreeSet<u64>,
}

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

fn check_overlap(overlap: DurationMs) -> Result<(), Refusal> {
    if (OVERLAP_MIN..=OVERLAP_MAX).contains(&overlap) {
        return Ok(());
    }
    Err(Refusal::Invalid(
        "the overlap must be between 1 minute and 30 days; to end it sooner, run `writ cluster rotate-keys --finish` after the rotation".to_owned(),
    ))
}

pub(crate) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &KeyCommand,
) -> Result<Vec<Event>, Refusal> {
    let keys = &state.log.keys;
    let is_due = keys.overlap_ends.is_none_or(|ends| ends <= at);
    if !(*command == KeyCommand::Retire && *actor == ActorName::System && is_due) {
        require_group_member(state, actor, &[GROUP_ADMINS])?;
    }

    match command {
        KeyCommand::Stage { token_key, ca, overlap } => {
            check_overlap(*overlap)?;
            Ok(vec![Event::KeysStaged { token_key: token_key.clone(), ca: *ca }])
        }
        KeyCommand::Activate { token_key_id, overlap } => {
            check_overlap(*overlap)?;
            if keys.staged.as_ref().is_none_or(|staged| staged.token_key_id != *token_key_id) {
                return Err(Refusal::Conflict(
                    "another rotation started or the control plane's nodes changed; run `writ cluster rotate-keys` again".to_owned(),
                ));
            }

            let token_key_id = token_key_id.clone();
            let overlap_ends = at.plus(*overlap);
            Ok(vec![Event::KeysRotated { token_key_id, overlap_ends }])
        }
        KeyCommand::Retire => {
            let Some(retired) = retire_previous_keys_event(state) else { return Ok(Vec::new()) };
            // An overlap is cut short after a theft, and the thief may have issued these.
            let voided = if is_due { Vec::new() } else { restore::void_unused_secrets(state) };
            Ok([retired].into_iter().chain(voided).collect())
        }
    }
}

/// Returns the event that retires the previous keys, if they are still trusted.
pub(crate) fn retire_previous_keys_event(state: &ControlState) -> Option<Event> {
    state.log.keys.overlap_ends.map(|_| Event::KeysRetired {})
}

/// Applies a `KeysStaged` event.
pub(crate) fn apply_staged(state: &mut ControlState, token_key: &TokenKey, ca: EventHash) {
    let staged = StagedKeys { token_key_id: token_key.id.clone(), ca };
    if let Some(abandoned) = state.log.keys.staged.replace(staged) {
        state.token_keys.retain(|key| key.id != abandoned.token_key_id);
    }
    state.token_keys.push(token_key.clone());
}

/// Applies a `KeysRotated` event.
pub(crate) fn apply_rotated(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::KeysRotated { token_key_id, overlap_ends } = &envelope.event else { return };
    state.log.keys = KeyRotation {
        version: state.log.keys.version.saturating_add(1),
        current: Some(token_key_id.clone()),
        rotated_at: Some(envelope.at),
        staged: None,
        overlap_ends: Some(*overlap_ends),
        exposed_to: BTreeSet::new(),
    };
    // A holder of the previous keys could have issued these, and a new node receives all keys.
    state.log.nodes.invitations = PersistentMap::default();
}

/// Applies a `KeysRetired` event.
pub(crate) fn apply_retired(state: &mut ControlState) {
    let KeyRotation { version, current, staged, overlap_ends, .. } = &mut state.log.keys;
    *version = version.saturating_add(1);
    *overlap_ends = None;
    let staged = staged.as_ref().map(|staged| &staged.token_key_id);
    state.token_keys.retain(|key| [current.as_ref(), staged].contains(&Some(&key.id)));
}

/// Abandons the staged keys when the control plane's nodes change. A new node may lack them, and a
/// removed node may hold them.
pub(crate) fn abandon_staged_keys(state: &mut ControlState) {
    state.log.keys.staged = None;
}
