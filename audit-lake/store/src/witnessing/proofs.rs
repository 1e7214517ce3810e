//! Builds consistency proofs from the lake's files.

use std::ops::Range;

use arrow::array::AsArray;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use tokio_util::sync::CancellationToken;
use writ_audit::merkle::leaf_hash;
use writ_audit::witness::ConsistencyProver;
use writ_audit::{MerkleFrontier, MerkleHash};

use crate::delta::table::{self, file_error};
use crate::error::StoreError;
use crate::lake_state::LakeState;
use crate::records::columns::RECORD_COLUMN;
use crate::records::data_files::records_per_read_batch;

/// Builds the proof that the Merkle tree of the first `new` records extends the tree of the first
/// `old` records. A witness needs it before it cosigns the larger tree. The error is a phrase that
/// follows the witness's name in a message.
///
/// The proof is computed by reading the records. `known` is a saved tree of earlier records, which
/// lets us skip those.
pub(super) fn prove_consistency(
    lake: &LakeState,
    known: MerkleFrontier,
    old: u64,
    new: u64,
    stop: &CancellationToken,
) -> Result<Vec<MerkleHash>, String> {
    // No proof is needed if the old tree is empty or the tree has not grown.
    if old == 0 || old >= new {
        return Ok(Vec::new());
    }

    // The proof needs every record after `old`, so retention must not have deleted any of them.
    let deleted_tree = lake
        .retirement()
        .and_then(|retirement| MerkleFrontier::from_bytes(&retirement.content.frontier).ok())
        .unwrap_or_default();
    if deleted_tree.size() > old {
        return Err("is so far behind that retention has deleted the records for its proof; give the lake a new origin".to_owned());
    }

    // The known tree saves reading, if it lies between the deleted records and `old`.
    let is_known_usable = (deleted_tree.size()..=old).contains(&known.size());
    let start_tree = if is_known_usable { known } else { deleted_tree };
    let proof = match read_proof(lake, start_tree, old, new, stop) {
        Ok(proof) => proof,
        Err(error) => {
            tracing::error!(%error, "could not read the records for a witness's proof");
            None
        }
    };

    proof.ok_or_else(|| {
        "was not asked, because the lake could not read the records for its proof".to_owned()
    })
}

/// Calls `take` with the leaf of each record in `range`. Returns early if `stop` is cancelled.
fn read_leaves(
    lake: &LakeState,
    range: Range<u64>,
    stop: &CancellationToken,
    mut take: impl FnMut(MerkleHash),
) -> Result<(), StoreError> {
    let mut next_index = range.start;
    while next_index < range.end && !stop.is_cancelled() {
        // A merge may replace files during a long read, so each file comes from the current list.
        let files = lake.files();
        let file_index = files.partition_point(|file| file.end_index() <= next_index);
        let Some(file) = files.get(file_index) else { break };
        // Retention has deleted the record.
        if file.first > next_index {
            break;
        }

        let end = file.end_index().min(range.end);
        read_leaves_of_file(lake, file, next_index..end, &mut take)?;
        next_index = end;
    }

    Ok(())
}

/// Calls `take` with the leaf of each record in `range`, which must lie within `file`.
fn read_leaves_of_file(
    lake: &LakeState,
    file: &table::DataFile,
    range: Range<u64>,
    take: &mut impl FnMut(MerkleHash),
) -> Result<(), StoreError> {
    let row_offset = usize::try_from(range.start - file.first).unwrap_or(usize::MAX);
    let row_count = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);

    // Read only the records' bytes, and only the rows within the range.
    let path = lake.directory.join(table::DIRECTORY).join(&file.path);
    let opened = std::fs::File::open(&path).map_err(file_error(&path))?;
    let builder = ParquetRecordBatchReaderBuilder::try_new(opened)?;
    let record_column = ProjectionMask::columns(builder.parquet_schema(), [RECORD_COLUMN]);
    let reader = builder
        .with_projection(record_column)
        .with_offset(row_offset)
        .with_limit(row_count)
        .with_batch_size(records_per_read_batch(file))
        .build()?;

    for batch in reader {
        let batch = batch?;
        let Some(column) = batch.columns().first() else { continue };
        let Some(records) = column.as_binary_opt::<i32>() else { continue };
        for record in records.iter().flatten() {
            take(leaf_hash(record));
        }
    }
    Ok(())
}

/// Builds the proof from the records after `tree`. Returns `None` if not all of them were read.
fn read_proof(
    lake: &LakeState,
    mut tree: MerkleFrontier,
    old: u64,
    new: u64,
    stop: &CancellationToken,
) -> Result<Option<Vec<MerkleHash>>, StoreError> {
    read_leaves(lake, tree.size()..old, stop, |leaf| tree.push(leaf))?;
    let mut prover = ConsistencyProver::new(&tree, new);
    read_leaves(lake, old..new, stop, |leaf| prover.push(leaf))?;

    if tree.size() != old {
        return Ok(None);
    }
    Ok(prover.finish())
}
