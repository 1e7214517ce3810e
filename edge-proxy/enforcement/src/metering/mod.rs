//! Counts rows and bytes while a statement runs, and says when it has exceeded a limit.

pub(crate) mod cutoff;
pub(crate) mod meter;
pub(crate) mod review;
pub(crate) mod row_limit;
pub(crate) mod session_usage;
