//! The audit lake's query engine: DataFusion over the lake's files, with row-level scopes, memory
//! limits and optional workers.

pub mod derive;
pub mod internal_udfs;
pub mod lake_error;
pub mod memory;
pub(crate) mod parquet_reader;
pub mod plan;
pub(crate) mod proof_tables;
pub(crate) mod provider;
pub(crate) mod scan;
pub mod scope;
pub mod sql;
pub mod task_tracker;
pub mod workers;
