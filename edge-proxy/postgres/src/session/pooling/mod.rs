//! Shares upstream connections between sessions (transaction pooling).

pub(super) mod aborted_wait;
pub(super) mod lease;
pub(super) mod pinning;
