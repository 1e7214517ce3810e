//! Random bytes for keys, nonces and passwords, from AWS-LC's generator.

/// Fills `bytes`.
///
/// # Panics
///
/// If the generator fails. A process must not go on without unpredictable bytes.
pub fn fill(bytes: &mut [u8]) {
    assert!(aws_lc_rs::rand::fill(bytes).is_ok(), "the random number generator has failed");
}

/// Returns `N` random bytes.
#[must_use]
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    fill(&mut bytes);
    bytes
}
