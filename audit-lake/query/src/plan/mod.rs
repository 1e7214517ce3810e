//! Optimizer rules and plan nodes that keep queries within their scope and limits.

pub(crate) mod batch_size;
pub(crate) mod cooperative_join;
pub mod join_sides;
pub mod pin_snapshot;
pub mod read_detection;
pub mod result_limits;
pub(crate) mod security_barrier;
pub(crate) mod window_memory;
