//! Audit records as Parquet: their columns, and the files that hold them.

pub mod columns;
pub(crate) mod compaction;
pub mod data_files;
pub mod empty_strings;
pub mod row;
pub mod value_sizes;
pub mod write_throttle;
