//! Communication with the control plane: commands, approvals and budget usage.

pub mod approvals;
pub(crate) mod commands;
pub(crate) mod row_estimates;
pub(crate) mod shared_usage;
