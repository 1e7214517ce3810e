//! The Delta Lake table of records: its log, commits, snapshots and checkpoints.

pub(crate) mod actions;
pub(crate) mod delta_checkpoints;
pub mod format;
pub mod log;
pub mod log_follower;
pub(crate) mod log_maintenance;
pub(crate) mod snapshots;
pub mod table;
