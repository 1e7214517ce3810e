//! Optimizer rules and plan nodes that keep queries within their scope and limits.

pub(crate) mod batch_size;
pub(crate) mod cooperative_join;
pub(crate) mod join_sides;
pub(crate) mod pin_snapshot;
pub(crate) mod read_detection;
pub(crate) mod result_limits;
pub(crate) mod security_barrier;
pub(crate) mod window_memory;
