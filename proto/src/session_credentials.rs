//! Digests of the principals and tokens that an edge's sessions depend on.
//!
//! Each edge reports them, so that the control plane can send a revocation to the affected edges
//! first. This only reduces latency: every edge also receives the revocation in its configuration.

/// The maximum number of digests that one edge reports.
pub const CREDENTIAL_DIGESTS_MAX: usize = 4_096;
/// The maximum number of single sign-on logins that one edge reports. The control plane keeps asking the provider about them.
pub const REPORTED_LOGINS_MAX: usize = 16_384;

/// Returns the FNV-1a hash of a principal or token id. A collision only causes an unnecessary
/// message.
#[must_use]
pub fn fnv1a_hash(credential: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    credential.bytes().fold(0x811c_9dc5, step)
}

/// Sorts and deduplicates `digests`, and truncates them to [`CREDENTIAL_DIGESTS_MAX`].
#[must_use]
pub fn sort_dedup_truncate(mut digests: Vec<u32>) -> Vec<u32> {
    digests.sort_unstable();
    digests.dedup();
    digests.truncate(CREDENTIAL_DIGESTS_MAX);
    digests.shrink_to_fit();
    digests
}
