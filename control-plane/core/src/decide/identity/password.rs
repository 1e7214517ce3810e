//! The rules for setting and removing service passwords.

use std::collections::BTreeSet;

use writ_model::ids::PrincipalKind;
use writ_model::password::PASSWORDS_MAX;
use writ_model::{EnvironmentName, PrincipalId};

use super::principals::find_principal;
use crate::decide::databases::require_environment;
use crate::event::Event;
use crate::state::ControlState;
use crate::types::identity::password::{SEALED_KEYS_BYTES_MAX, Salt, SealedKeys};
use crate::types::refusal::Refusal;

/// Decides the addition of a password to service `id`. `keys` are the encrypted keys that were
/// derived from the password with `salt`.
pub(super) fn set(
    state: &ControlState,
    id: &PrincipalId,
    salt: Salt,
    keys: &SealedKeys,
    environments: &BTreeSet<EnvironmentName>,
) -> Result<Vec<Event>, Refusal> {
    find_principal(state, id)?;
    if id.kind() != PrincipalKind::Service {
        return Err(Refusal::Invalid(format!(
            "only services have passwords, and {id} is not a service: users and agents get tokens with `writ login`"
        )));
    }
    if keys.0.len() > SEALED_KEYS_BYTES_MAX {
        return Err(Refusal::Invalid(format!(
            "sealed keys have at most {SEALED_KEYS_BYTES_MAX} bytes, these have {}",
            keys.0.len()
        )));
    }

    let environments = resolve_environments(state, environments)?;
    let existing = state.passwords.get(id);

    // The new password must fit with those that the service already has.
    if let Some(existing) = existing
        && !existing.list.is_empty()
    {
        for environment in &environments {
            let count = existing
                .list
                .iter()
                .filter(|password| password.is_for_environment(environment))
                .count();
            if count >= PASSWORDS_MAX {
                return Err(Refusal::Conflict(format!(
                    "{id} has reached the limit of {PASSWORDS_MAX} passwords in {environment}; remove an unused one with \
                     `writ identities password remove {id} NUMBER`"
                )));
            }
        }

        // All passwords of a service share one salt, because the client receives the salt before
        // it authenticates.
        if existing.salt != salt {
            return Err(Refusal::Conflict(format!(
                "another password of {id} was set concurrently; run the command again"
            )));
        }
    }

    let last_number = existing.map_or(0, |passwords| passwords.last);
    Ok(vec![Event::PasswordSet {
        id: id.clone(),
        number: last_number.saturating_add(1),
        salt,
        keys: keys.clone(),
        environments,
    }])
}

/// Returns the environments that a new password is for. There is no default of all environments,
/// because any edge that receives the keys can test guesses against them.
fn resolve_environments(
    state: &ControlState,
    named: &BTreeSet<EnvironmentName>,
) -> Result<BTreeSet<EnvironmentName>, Refusal> {
    for environment in named {
        require_environment(state, environment)?;
    }

    if !named.is_empty() {
        return Ok(named.clone());
    }

    let all: Vec<&str> = state.environments.keys().map(EnvironmentName::as_str).collect();
    match all.len() {
        1 => Ok(state.environments.keys().cloned().collect()),
        0 => Err(Refusal::Invalid(
            "a password needs an environment, and none exists; add one with `writ environments add`".to_owned(),
        )),
        _ => Err(Refusal::Invalid(format!(
            "specify where the password is valid with --environment: {}",
            all.join(", ")
        ))),
    }
}

pub(super) fn remove(
    state: &ControlState,
    id: &PrincipalId,
    number: u32,
) -> Result<Vec<Event>, Refusal> {
    find_principal(state, id)?;
    let list = state.passwords.get(id).map_or(&[][..], |known| known.list.as_slice());
    if list.iter().any(|password| password.number == number) {
        return Ok(vec![Event::PasswordRemoved { id: id.clone(), number }]);
    }
    let name = format!("{number} of {id}");
    Err(Refusal::NotFound { kind: "password", name, list: "writ identities password list" })
}
