//! Hashes and message authentication codes, computed by AWS-LC.
//!
//! All cryptography that protects something uses that library, so that the feature `fips` replaces
//! it as a whole. `docs/reference/fips.md` lists the exceptions.

pub mod scram;

use std::fmt;

use aws_lc_rs::{constant_time, digest, hmac};

/// The length of a SHA-256 hash, in bytes.
pub const SHA256_BYTES: usize = 32;
const FIPS_MODULE_NAME: &str = "AWS-LC-FIPS";

/// A SHA-256 computation.
#[derive(Clone)]
pub struct Sha256(digest::Context);

impl Sha256 {
    /// Starts a hash.
    #[must_use]
    pub fn new() -> Self {
        Self(digest::Context::new(&digest::SHA256))
    }

    /// Returns the hash of `bytes`.
    #[must_use]
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; SHA256_BYTES] {
        to_array(digest::digest(&digest::SHA256, bytes.as_ref()).as_ref())
    }

    /// Appends `bytes` to the input.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Appends `bytes` to the input, and returns the computation.
    #[must_use]
    pub fn chain_update(mut self, bytes: impl AsRef<[u8]>) -> Self {
        self.update(bytes);
        self
    }

    /// Returns the hash of the input.
    #[must_use]
    pub fn finalize(self) -> [u8; SHA256_BYTES] {
        to_array(self.0.finish().as_ref())
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sha256")
    }
}

/// Returns the HMAC-SHA-256 of the concatenation of `parts`.
#[must_use]
pub fn hmac_sha256(key: &[u8], parts: &[&[u8]]) -> [u8; SHA256_BYTES] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in parts {
        context.update(part);
    }
    to_array(context.sign().as_ref())
}

/// Returns the SHA-1 of `bytes`. SHA-1 has collisions, so use it only where a protocol demands it.
#[must_use]
pub fn legacy_sha1(bytes: &[u8]) -> [u8; 20] {
    to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, bytes).as_ref())
}

/// Compares two secrets in constant time. It compares their hashes, so that their lengths do not leak either.
#[must_use]
pub fn constant_time_eq(left: &[u8], right: &[u8]) -> bool {
    constant_time::verify_slices_are_equal(&Sha256::digest(left), &Sha256::digest(right)).is_ok()
}

/// Copies the output of an algorithm whose length is `N`.
fn to_array<const N: usize>(output: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(output);
    array
}

/// Returns the name, version and mode of this process's cryptographic module.
#[must_use]
pub fn module_description() -> String {
    let version = aws_lc_rs::awslc_version();
    if is_fips_mode() {
        format!("{FIPS_MODULE_NAME} {version} (FIPS mode)")
    } else {
        format!("AWS-LC {version} (not in FIPS mode)")
    }
}

/// Returns true if a process's [`module_description`] says that it is in FIPS mode.
#[must_use]
pub fn describes_fips_mode(description: &str) -> bool {
    description.starts_with(FIPS_MODULE_NAME)
}

/// Returns true if this process uses the FIPS module, and that has passed its self-tests.
#[must_use]
pub fn is_fips_mode() -> bool {
    aws_lc_rs::try_fips_mode().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The vectors are from FIPS 180-4's examples and from RFC 4231, test case 2.
    #[test]
    fn hashes_match_the_published_vectors() {
        let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(hex::encode(Sha256::digest("abc")), abc);
        assert_eq!(hex::encode(Sha256::new().chain_update("a").chain_update("bc").finalize()), abc);
        assert_eq!(hex::encode(legacy_sha1(b"abc")), "a9993e364706816aba3e25717850c26c9cd0d89d");
        assert_eq!(
            hex::encode(hmac_sha256(b"Jefe", &[b"what do ya want ", b"for nothing?"])),
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"
        );
    }
}
