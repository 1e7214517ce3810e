//! Service passwords.
//!
//! The password keys are encrypted for the control plane's nodes and the edges. A reader of the log
//! or the lake learns that a password exists, but cannot test guesses against it.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use writ_model::password::SALT_BYTES;
use writ_model::{EnvironmentName, Timestamp};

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
    /// At most [`writ_model::password::PASSWORDS_MAX`] per environment. Empty if all were removed.
    pub list: Vec<ServicePassword>,
}
