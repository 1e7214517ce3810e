//! The audit lake's query engine: DataFusion over the lake's files, with row-level scopes, memory
//! limits and optional workers.

pub(crate) mod derive;
pub(crate) mod internal_udfs;
pub mod lake_error;
pub(crate) mod proof_tables;
pub(crate) mod provider;
pub(crate) mod parquet_reader;
pub(crate) mod scan;
pub mod scope;
pub mod sql;
pub(crate) mod task_tracker;
pub mod workers;
mod memory;
mod plan;

