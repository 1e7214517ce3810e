//! Service passwords and the rules for setting them.
//!
//! The password keys are encrypted for the control plane's nodes and the edges. A reader of the log
//! or the lake learns that a password exists, but cannot test guesses against it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use writ_model::ids::PrincipalKind;
use writ_model::password::{PASSWORDS_MAX, SALT_BYTES};
use writ_model::{EnvironmentName, PrincipalId, Timestamp};

use super::principals::find_principal;
use crate::databases::require_environment;
use crate::envelope::EventEnvelope;
use crate::event::Event;
use crate::refusal::Refusal;
use crate::state::ControlState;

/// The maximum size of sealed keys, in bytes: two 32-byte keys plus encryption overhead.
pub const SEALED_KEYS_BYTES_MAX: usize = 256;

/// A salt, hexadecimal in the log. It is not secret: every client that logs in receives it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Salt(pub [u8; SALT_BYTES]);

/// The encrypted keys of one password, hexadecimal in the log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SealedKeys(pub Vec<u8>);

impl fmt::Debug for Salt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Salt({})", hex::encode(self.0))
    }
}

impl fmt::Debug for SealedKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealedKeys({} bytes)", self.0.len())
    }
}

impl From<Salt> for String {
    fn from(salt: Salt) -> Self {
        hex::encode(salt.0)
    }
}

impl From<SealedKeys> for String {
    fn from(keys: SealedKeys) -> Self {
        hex::encode(keys.0)
    }
}

impl TryFrom<String> for Salt {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        let mut bytes = [0; SALT_BYTES];
        hex::decode_to_slice(&text, &mut bytes).map_err(|e| format!("not a salt: {e}"))?;
        Ok(Self(bytes))
    }
}

impl TryFrom<String> for SealedKeys {
    type Error = String;
    fn try_from(text: String) -> Result<Self, String> {
        hex::decode(&text).map(Self).map_err(|e| format!("not sealed keys: {e}"))
    }
}

/// One password.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePassword {
    /// The password's number, from 1. Numbers are never reused.
    pub number: u32,
    /// The time at which it was set.
    pub set_at: Timestamp,
    /// The encrypted keys that verify it.
    pub keys: SealedKeys,
    /// The environments in which it is valid.
    pub environments: BTreeSet<EnvironmentName>,
}

impl ServicePassword {
    /// Returns true if the edges of `environment` receive the password's keys.
    #[must_use]
    pub fn is_for_environment(&self, environment: &EnvironmentName) -> bool {
        self.environments.contains(environment)
    }
}

/// The passwords of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePasswords {
    /// The salt of all the passwords. It is shared because the client receives it before
    /// authenticating.
    pub salt: Salt,
    /// The last password number assigned.
    pub last: u32,
    /// At most [`PASSWORDS_MAX`] per environment. Empty if all were removed.
    pub list: Vec<ServicePassword>,
}

pub(crate) fn set(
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
    let known = state.passwords.get(id);
    if let Some(known) = known.filter(|known| !known.list.is_empty()) {
        let count = |place: &&EnvironmentName| {
            known.list.iter().filter(|p| p.is_for_environment(place)).count()
        };
        if let Some(full) = environments.iter().find(|place| count(place) >= PASSWORDS_MAX) {
            return Err(Refusal::Conflict(format!(
                "{id} has reached the limit of {PASSWORDS_MAX} passwords in {full}; remove an unused one with \
                 `writ identities password remove {id} NUMBER`"
            )));
        }
        if known.salt != salt {
            return Err(Refusal::Conflict(format!(
                "another password of {id} was set concurrently; run the command again"
            )));
        }
    }

    let number = known.map_or(0, |known| known.last).saturating_add(1);
    let id = id.clone();
    let keys = keys.clone();
    Ok(vec![Event::PasswordSet { id, number, salt, keys, environments }])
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

pub(crate) fn remove(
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

/// Applies a `PasswordSet` event.
pub(crate) fn apply_set(state: &mut ControlState, envelope: &EventEnvelope) {
    let Event::PasswordSet { id, number, salt, keys, environments } = &envelope.event else {
        return;
    };
    let mut list = state.passwords.get(id).map(|known| known.list.clone()).unwrap_or_default();
    list.push(ServicePassword {
        number: *number,
        set_at: envelope.at,
        keys: keys.clone(),
        environments: environments.clone(),
    });
    state.passwords.insert_mut(id.clone(), ServicePasswords { salt: *salt, last: *number, list });
}

/// Applies a `PasswordRemoved` event.
pub(crate) fn apply_removed(state: &mut ControlState, id: &PrincipalId, number: u32) {
    if let Some(known) = state.passwords.get_mut(id) {
        known.list.retain(|password| password.number != number);
    }
}
