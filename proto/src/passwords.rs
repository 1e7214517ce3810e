//! Converts password verifiers between protobuf and model types.

use writ_model::password::{KEY_BYTES, PASSWORDS_MAX, PasswordKeys, PasswordVerifiers, SALT_BYTES};
use writ_model::{PrincipalId, Secret};

use crate::convert::ConvertError;
use crate::v1;

/// Converts a service's password verifiers from protobuf. Fails if there are too many, or if a salt
/// or key has the wrong length.
pub fn from_wire(wire: v1::Passwords) -> Result<(PrincipalId, PasswordVerifiers), ConvertError> {
    let v1::Passwords { principal, salt: bytes, keys: wire } = wire;
    let field = "passwords.principal";
    let id = principal.parse().map_err(|source| ConvertError::Id { field, source })?;
    if wire.len() > PASSWORDS_MAX {
        let value = i64::try_from(wire.len()).unwrap_or(i64::MAX);
        return Err(ConvertError::Unknown { field: "passwords.keys", value });
    }
    let keys = wire.into_iter().map(keys_from_wire).collect::<Result<_, _>>()?;
    Ok((id, PasswordVerifiers { salt: parse_salt("passwords.salt", &bytes)?, keys }))
}

/// Converts a service's password verifiers to protobuf.
#[must_use]
pub fn to_wire(principal: &PrincipalId, passwords: &PasswordVerifiers) -> v1::Passwords {
    let PasswordVerifiers { salt, keys } = passwords;
    let keys = keys.iter().map(|PasswordKeys { stored_key, server_key }| v1::PasswordKeys {
        stored_key: stored_key.expose().to_vec(),
        server_key: server_key.expose().to_vec(),
    });
    v1::Passwords { principal: principal.to_string(), salt: salt.to_vec(), keys: keys.collect() }
}

/// Converts the keys of one password.
pub fn keys_from_wire(wire: v1::PasswordKeys) -> Result<PasswordKeys, ConvertError> {
    let v1::PasswordKeys { stored_key, server_key } = wire;
    Ok(PasswordKeys {
        stored_key: parse_key("password.stored_key", &stored_key)?,
        server_key: parse_key("password.server_key", &server_key)?,
    })
}

/// Converts a salt, checking its length.
pub fn parse_salt(field: &'static str, bytes: &[u8]) -> Result<[u8; SALT_BYTES], ConvertError> {
    bytes.try_into().map_err(|_| wrong_length_error(field, bytes, SALT_BYTES))
}

/// Converts a key, checking its length.
pub fn parse_key(
    field: &'static str,
    bytes: &[u8],
) -> Result<Secret<[u8; KEY_BYTES]>, ConvertError> {
    bytes.try_into().map(Secret::new).map_err(|_| wrong_length_error(field, bytes, KEY_BYTES))
}

fn wrong_length_error(field: &'static str, bytes: &[u8], expected: usize) -> ConvertError {
    let reason = format!("got {} bytes, expected {expected}", bytes.len());
    ConvertError::Word { field, reason }
}

impl std::fmt::Debug for v1::PasswordKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PasswordKeys(…)")
    }
}

impl std::fmt::Debug for v1::MockSalts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MockSalts(…)")
    }
}
