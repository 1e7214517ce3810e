//! What is derived from the state for others: configurations, summaries, notifications and SCIM resources.

pub mod approvals;
mod config;
pub(crate) mod groups;
pub mod notifications;
pub mod scim;
