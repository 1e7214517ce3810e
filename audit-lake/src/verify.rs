//! Verifies a lake offline (L2). The query engine recomputes the derived tables.

use std::path::Path;

use writ_audit::CheckpointKeys;
use writ_lake_query::derive::derive_tables;
pub use writ_lake_store::verify::*;

/// Verifies the whole lake in `lake`, the directory that holds `records/` and `checkpoints/`.
pub fn verify(lake: &Path, keys: &CheckpointKeys) -> Result<VerifyReport, VerifyError> {
    verify_with(lake, keys, VerifyOptions::default())
}

/// Verifies the part of the lake that `extent` selects.
pub fn verify_with(
    lake: &Path,
    keys: &CheckpointKeys,
    extent: VerifyOptions<'_>,
) -> Result<VerifyReport, VerifyError> {
    verify_lake(lake, keys, extent, derive_tables)
}
