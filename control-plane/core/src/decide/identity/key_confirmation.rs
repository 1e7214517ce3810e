//! Confirms that a login key belongs to the invited user, and not to the inviter (C7).
//!
//! The user reads out the fingerprint of the key on their own machine. Somebody other than the inviter enters it.

use writ_model::{PrincipalId, Timestamp};

use super::principals;
use crate::command::CommandContext;
use crate::event::Event;
use crate::state::ControlState;
use crate::state::callers::require_human_admin;
use crate::types::actor::ActorName;
use crate::types::identity::administrator_rule::BOOTSTRAP_USER;
use crate::types::identity::invitation::LoginKey;
use crate::types::refusal::Refusal;
use crate::views::approvals::format_truncated_name_list;

/// The most administrators that a refusal names.
const LISTED_ADMINS_MAX: usize = 3;

/// Decides whether `actor` may confirm the key of `owner` that has `fingerprint`.
pub(super) fn confirm(
    state: &ControlState,
    (actor, at): CommandContext<'_>,
    owner: &PrincipalId,
    fingerprint: &str,
    is_single_sign_on: bool,
) -> Result<Vec<Event>, Refusal> {
    // No login key gives a token from single sign-on, so such a caller is the owner in person.
    let is_owner = is_single_sign_on && *actor == ActorName::Principal(owner.clone());
    if !is_owner && *actor != ActorName::System {
        require_human_admin(state, actor)?;
    }

    principals::find_principal(state, owner)?;
    let key = find_key(state, owner, fingerprint)?;
    let holders = state.login_key_holders(owner, key, at);
    if holders.is_empty() {
        return Ok(Vec::new());
    }

    if !is_owner {
        check_confirmer(actor, owner, &independent_admins(state, &holders, at))?;
    }
    let id = owner.clone();
    let fingerprint = key.fingerprint();
    Ok(vec![Event::LoginKeyConfirmed { id, invitation: key.invitation, fingerprint }])
}

/// Returns the key of `owner` that has `fingerprint`, in which case and separators do not matter.
fn find_key<'s>(
    state: &'s ControlState,
    owner: &PrincipalId,
    fingerprint: &str,
) -> Result<&'s LoginKey, Refusal> {
    let digits = |text: &str| text.to_lowercase().replace(['-', ' '], "");
    let mut keys = state.credentials.keys.get(owner).into_iter().flatten();

    // The refusal does not show the right fingerprint, which must come from the owner.
    keys.find(|key| digits(&key.fingerprint()) == digits(fingerprint)).ok_or_else(|| {
        Refusal::Invalid(format!(
            "{owner} has no login key with that fingerprint; ask that person to read it out again from `writ whoami` or the console. If it still differs, somebody else may have used the invitation: run `writ token revoke --all {owner}`"
        ))
    })
}

/// Returns the administrators who can log in, and whom none of `holders` could be acting as.
fn independent_admins<'s>(
    state: &'s ControlState,
    holders: &[&PrincipalId],
    at: Timestamp,
) -> Vec<&'s PrincipalId> {
    // Any administrator may be behind the bootstrap account.
    if holders.iter().any(|holder| holder.name() == BOOTSTRAP_USER) {
        return Vec::new();
    }

    let is_independent = |admin: &&PrincipalId| {
        state.is_confirmed_administrator(admin, at)
            && !holders.iter().any(|holder| state.may_be_one_person(admin, holder, at))
    };
    state.admins_able_to_log_in(at).filter(is_independent).collect()
}

/// Checks that `actor` is one of `admins`, or is a control plane machine while there is none.
fn check_confirmer(
    actor: &ActorName,
    owner: &PrincipalId,
    admins: &[&PrincipalId],
) -> Result<(), Refusal> {
    let is_allowed = match actor {
        ActorName::Principal(id) => admins.contains(&id),
        ActorName::System => admins.is_empty(),
        ActorName::Node(_) => false,
    };
    if is_allowed {
        return Ok(());
    }

    let next_step = if admins.is_empty() {
        format!(
            "there is none, so run `writ identities confirm {owner} --local --fingerprint FINGERPRINT` on a control plane machine"
        )
    } else {
        let names = admins.iter().map(ToString::to_string).collect();
        format!("ask one of these: {}", format_truncated_name_list(names, LISTED_ADMINS_MAX))
    };
    Err(Refusal::NotPermitted(
        actor.to_string(),
        format!(
            "the key of {owner} must be confirmed by an administrator who is not its inviter, and whose own keys are confirmed; {next_step}"
        ),
    ))
}
