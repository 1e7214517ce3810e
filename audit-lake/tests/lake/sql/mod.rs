//! Tests of the SQL port and the query engine.

pub(crate) mod answers;
pub(crate) mod cancellation;
pub(crate) mod disk;
pub(crate) mod idle_sessions;
pub(crate) mod joins;
pub(crate) mod messages;
pub(crate) mod query_audit;
pub(crate) mod questions;
pub(crate) mod readers;
pub(crate) mod runners;
pub(crate) mod sql_port;
pub(crate) mod views;
pub(crate) mod workers;
