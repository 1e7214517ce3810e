//! Enforces limits on rows, bytes and statement rates.

pub(super) mod implicit_transaction;
pub(super) mod indirect_data;
pub(super) mod metering;
pub(super) mod row_counts;
pub(super) mod throttle;
