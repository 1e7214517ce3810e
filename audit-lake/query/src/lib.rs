//! The audit lake's query engine: DataFusion over the lake's files, with row-level scopes, memory
//! limits and optional workers.
//!
//! This crate implements DataFusion's async traits without `#[async_trait]`. In a function with that
//! macro's lifetime bounds, rustc cannot reuse its proof that a plan is `Send`, which takes seconds.
//! Each trait method therefore forwards to a function without bounds.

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
