//! Rewrites statements to read masked values, and finds ways in which they could leak masked data.

pub(crate) mod client_values;
pub(crate) mod constraint_oracles;
pub(crate) mod equality_filters;
pub(crate) mod group_by;
pub(crate) mod mask_write_back;
pub(crate) mod materialized_views;
pub(crate) mod ordering_leaks;
pub(crate) mod safe_views;
pub(crate) mod self_assignment;
pub(crate) mod system_columns;
