//! Audit records as Parquet: their columns, and the files that hold them.

pub mod columns;
pub(crate) mod compaction;
pub(crate) mod data_files;
pub(crate) mod empty_strings;
pub mod row;
pub mod value_sizes;
pub(crate) mod write_throttle;
