//! Analyses function calls, function bodies, triggers and other code that a statement runs.

pub(crate) mod audit_triggers;
pub(crate) mod body_tokens;
pub(crate) mod calls;
pub(crate) mod deferred_calls;
pub(crate) mod derived_columns;
pub(crate) mod fast_path;
pub(crate) mod function_bodies;
pub(crate) mod implicit_code;
mod name_safety;
pub(crate) mod named_relations;
pub(crate) mod plpgsql;
pub(crate) mod plpgsql_facts;
pub(crate) mod raised_messages;
pub(crate) mod refcursors;
mod shared_columns;
pub(crate) mod skipped_calls;
pub(crate) mod special_calls;
mod trigger_assignments;
pub(crate) mod trigger_events;
mod trigger_reads;
pub(crate) mod trigger_writes;
mod uncounted_ddl;
