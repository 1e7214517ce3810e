//! Analyses queries, writes and utility statements, and records their facts.

mod ddl_side_effects;
pub(crate) mod dml;
pub(crate) mod guardrails;
pub(crate) mod lock_timeout;
pub(crate) mod on_conflict;
pub(crate) mod persisted_reads;
pub(crate) mod query;
pub(crate) mod setting_names;
pub(crate) mod settings;
mod single_values;
pub(crate) mod small_limit;
pub(crate) mod tautologies;
pub(crate) mod utility;
pub(crate) mod write_extent;
