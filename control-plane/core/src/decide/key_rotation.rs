//! Decides the steps of a key rotation (C6).

use writ_model::DurationMs;

use crate::GROUP_ADMINS;
use crate::command::CommandContext;
use crate::command::key_rotation::KeyCommand;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_group_member;
use crate::types::actor::ActorName;
use crate::types::key_rotation::{OVERLAP_MAX, OVERLAP_MIN};
use crate::types::refusal::Refusal;

fn check_overlap(overlap: DurationMs) -> Result<(), Refusal> {
    if (OVERLAP_MIN..=OVERLAP_MAX).contains(&overlap) {
        return Ok(());
    }
    Err(Refusal::Invalid(
        "the overlap must be between 1 minute and 30 days; to end it sooner, run `writ cluster rotate-keys --finish` after the rotation".to_owned(),
    ))
}

/// Decides one step of a rotation of the token signing key and the certificate authority (CA), and
/// returns its events.
///
/// The steps are to stage new keys, to activate them, and to retire the previous keys. Between the
/// last two lies the overlap, during which the previous keys stay trusted.
pub(super) fn decide(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    command: &KeyCommand,
) -> Result<Vec<Event>, Refusal> {
    let keys = &state.log.keys;

    // Every step needs an administrator, except that the system retires previous keys once their
    // overlap has ended.
    let has_overlap_ended = keys.overlap_ends.is_none_or(|ends| ends <= at);
    let is_retirement_due = keys.next_retirement().is_none_or(|ends| ends <= at);
    let is_scheduled_retirement =
        *command == KeyCommand::Retire && *actor == ActorName::System && is_retirement_due;
    if !is_scheduled_retirement {
        require_group_member(state, actor, &[GROUP_ADMINS])?;
    }

    match command {
        KeyCommand::Stage { token_key, ca, overlap } => {
            check_overlap(*overlap)?;
            Ok(vec![Event::KeysStaged { token_key: token_key.clone(), ca: *ca }])
        }
        KeyCommand::Activate { token_key_id, overlap } => {
            check_overlap(*overlap)?;
            let is_staged =
                keys.staged.as_ref().is_some_and(|staged| staged.token_key_id == *token_key_id);
            if !is_staged {
                return Err(Refusal::Conflict(
                    "another rotation started or the control plane's nodes changed; run `writ cluster rotate-keys` again".to_owned(),
                ));
            }

            let token_key_id = token_key_id.clone();
            let overlap_ends = at.plus(*overlap);
            Ok(vec![Event::KeysRotated { token_key_id, overlap_ends }])
        }
        KeyCommand::Retire if is_scheduled_retirement && !has_overlap_ended => {
            let due = keys.earlier_ends.iter().filter(|(_, ends)| **ends <= at);
            Ok(vec![Event::KeysRetired { only: due.map(|(id, _)| id.clone()).collect() }])
        }
        KeyCommand::Retire => {
            let Some(retired) = retire_previous_keys_event(state) else { return Ok(Vec::new()) };
            let mut events = vec![retired];
            // An administrator retires keys early when one was stolen. The thief may have issued
            // invitations and join tokens, so the unused ones become void.
            if !has_overlap_ended {
                events.extend(void_unused_secrets(state));
            }
            Ok(events)
        }
    }
}

/// Returns the event that retires the previous keys, if they are still trusted.
pub(super) fn retire_previous_keys_event(state: &ControlState) -> Option<Event> {
    state.log.keys.overlap_ends.map(|_| Event::KeysRetired { only: Vec::new() })
}

/// Returns events that void all unused invitations and join tokens.
pub(super) fn void_unused_secrets(state: &ControlState) -> Vec<Event> {
    let invitations = state.credentials.invitations.keys();
    let invitations = invitations.map(|hash| Event::InvitationWithdrawn { hash: *hash });
    let tokens = state.join_tokens.keys().map(|hash| Event::JoinTokenUsed { hash: *hash });
    invitations.chain(tokens).collect()
}
