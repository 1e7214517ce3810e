//! What the sessions of an edge rest on: principals and tokens. Each edge tells the control plane, so that a revocation goes first to the few
//! edges that it concerns. Only speed depends on it: every edge gets the configuration that says the same.

/// The most that one edge names.
pub const GROUNDS_MAX: usize = 4_096;

/// What stands for a principal or the id of a token: FNV-1a. Two with the same one cost a message too many.
#[must_use]
pub fn digest(ground: &str) -> u32 {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    ground.bytes().fold(0x811c_9dc5, step)
}

/// Sorted, each once, and no more than [`GROUNDS_MAX`].
#[must_use]
pub fn bounded(mut digests: Vec<u32>) -> Vec<u32> {
    digests.sort_unstable();
    digests.dedup();
    digests.truncate(GROUNDS_MAX);
    digests.shrink_to_fit();
    digests
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Edges and control planes of different versions have to agree.
    #[test]
    fn the_digest_is_the_published_one() {
        assert_eq!(
            [digest(""), digest("a"), digest("foobar")],
            [0x811c_9dc5, 0xe40c_292c, 0xbf9c_f968]
        );
    }
}
