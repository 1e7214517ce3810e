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

/// Proves that the tree of `new` records extends that of `old`. The error is a phrase that follows the witness's name.
///
/// Reading starts after the `known` tree. If the lake has lost its state, it starts at the first retained record.
pub(super) fn prove_consistency(
    lake: &LakeState,
    known: MerkleFrontier,
    old: u64,
    new: u64,
    stop: &CancellationToken,
) -> Result<Vec<MerkleHash>, String> {
    if old == 0 || old >= new {
        return Ok(Vec::new());
    }

    let removed = lake
        .retirement()
        .and_then(|it| MerkleFrontier::from_bytes(&it.content.frontier).ok())
        .unwrap_or_default();
    if removed.size() > old {
        return Err("is so far behind that retention has deleted the records for its proof; give the lake a new origin".to_owned());
    }

    let mut tree = if (removed.size()..=old).contains(&known.size()) { known } else { removed };
    let mut prove = || {
        read_leaves(lake, tree.size()..old, stop, |leaf| tree.push(leaf))?;
        let mut prover = ConsistencyProver::new(&tree, new);
        read_leaves(lake, old..new, stop, |leaf| prover.push(leaf))?;
        Ok::<_, StoreError>(if tree.size() == old { prover.finish() } else { None })
    };

    let proof = prove().inspect_err(
        |error| tracing::error!(%error, "could not read the records for a witness's proof"),
    );
    proof.ok().flatten().ok_or_else(|| {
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
    let mut next = range.start;
    while next < range.end && !stop.is_cancelled() {
        // A long read outlasts the files that a merge replaces, so each file comes from the current list.
        let files = lake.files();
        let Some(file) = files
            .get(files.partition_point(|it| it.end_index() <= next))
            .filter(|it| it.first <= next)
        else {
            break;
        };

        let path = lake.directory.join(table::DIRECTORY).join(&file.path);
        let end = file.end_index().min(range.end);
        let reader = ParquetRecordBatchReaderBuilder::try_new(
            std::fs::File::open(&path).map_err(file_error(&path))?,
        )?;
        let column = ProjectionMask::columns(reader.parquet_schema(), [RECORD_COLUMN]);
        let rows = |count| usize::try_from(count).unwrap_or(usize::MAX);
        let reader = reader
            .with_projection(column)
            .with_offset(rows(next - file.first))
            .with_limit(rows(end - next));

        for batch in reader.with_batch_size(records_per_read_batch(file)).build()? {
            let batch = batch?;
            let records = batch.columns().first().and_then(|it| it.as_binary_opt::<i32>());
            records.into_iter().flatten().flatten().for_each(|record| take(leaf_hash(record)));
        }
        next = end;
    }

    Ok(())
}
