//! SCRAM-SHA-256 verifiers for service passwords (RFC 5802, RFC 7677).

use crate::secret::Secret;

/// The iteration count, which is the minimum that RFC 7677 recommends. It is the same for all
/// principals, because a different count would reveal which ones exist.
pub const ITERATIONS: u32 = 4_096;
/// The length of every salt, in bytes. A different length would also reveal which principals exist.
pub const SALT_BYTES: usize = 16;
/// The length of keys, in bytes.
pub const KEY_BYTES: usize = 32;
/// The maximum number of passwords per service: the current one and its replacement during
/// rotation.
pub const PASSWORDS_MAX: usize = 2;

/// The SCRAM keys of one password. They are not enough to log in, but they allow offline guessing
/// and so are secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordKeys {
    /// The hash of the key whose possession the client proves.
    pub stored_key: Secret<[u8; KEY_BYTES]>,
    /// The key with which the server authenticates itself to the client.
    pub server_key: Secret<[u8; KEY_BYTES]>,
}

/// The verifiers of a service's passwords.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PasswordVerifiers {
    /// The salt. All passwords share it, because the client receives one salt before it sends its
    /// proof.
    pub salt: [u8; SALT_BYTES],
    /// One for each password, at most [`PASSWORDS_MAX`].
    pub keys: Vec<PasswordKeys>,
}
