//! Merges adjacent derived parts, to keep the file count low as the lake ages. Rows keep the order
//! in which they were derived, so merging needs no sort memory and the verifier can reproduce it.

use std::ops::Range;
use std::path::Path;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};

use super::{
    DerivedFile, DerivedManifest, DerivedPart, DerivedTable, storage_schema, write_batches,
};
use crate::delta::table::file_error;
use crate::error::StoreError;

/// The number of single-step parts that are merged into one.
pub const PARTS_PER_MERGE: usize = 16;
/// The maximum time span of a merged part, in microseconds. Retention deletes its records together,
/// when the newest has expired.
const MERGE_SPAN_US: i64 = 7 * 24 * 3_600 * 1_000_000;
/// The limits on a read batch, in bytes and in rows.
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
const BATCH_ROWS_MAX: u64 = 8_192;

/// Returns the parts to merge next: as many single-step parts from one week as possible.
fn next_parts_to_merge(parts: &[DerivedPart]) -> Option<Range<usize>> {
    let small = parts.iter().rev().take_while(|part| part.steps.len() == 1).count();
    let mut first = parts.len() - small;
    while let Some(part) = parts.get(first) {
        let until = part.newest.saturating_add(MERGE_SPAN_US);
        let week = parts.iter().skip(first + 1).take_while(|part| part.newest < until);
        let end = first + 1 + week.take(PARTS_PER_MERGE - 1).count();
        let is_whole = end - first == PARTS_PER_MERGE || end < parts.len();
        if is_whole && end - first > 1 {
            return Some(first..end);
        }
        first = end;
    }
    None
}

/// Merges parts if there are enough of them, and returns the files that this replaces.
pub(super) fn merge_parts_if_due(
    directory: &Path,
    derived: &mut DerivedManifest,
) -> Result<Vec<DerivedFile>, StoreError> {
    let Some(due) = next_parts_to_merge(&derived.parts) else { return Ok(Vec::new()) };
    let later = derived.parts.split_off(due.end);
    let mut run = derived.parts.split_off(due.start);

    let steps = run.iter().flat_map(|part| part.steps.iter().copied()).collect();
    let newest = run.iter().map(|part| part.newest).max().unwrap_or_default();
    let one = |table: DerivedTable| {
        let files: Vec<&DerivedFile> =
            run.iter().filter_map(|part| part.files.get(&table)).collect();
        Ok((table, concatenate_files(directory, table, &files)?))
    };
    let files = DerivedTable::OF_PARTS.into_iter().map(one).collect::<Result<_, StoreError>>()?;

    let first = run.first_mut();
    let (open_at_start, set_aside_count) =
        first.map(|part| (part.open_at_start.take(), part.set_aside_count)).unwrap_or_default();
    derived.parts.push(DerivedPart { steps, newest, open_at_start, set_aside_count, files });
    derived.parts.extend(later);

    Ok(run.iter().flat_map(DerivedPart::all_files).cloned().collect())
}

fn concatenate_files(
    directory: &Path,
    table: DerivedTable,
    files: &[&DerivedFile],
) -> Result<DerivedFile, StoreError> {
    let mut schema: Option<SchemaRef> = None;
    let mut readers = Vec::new();
    for file in files {
        let reader = open_batch_reader(directory, file)?;
        schema.get_or_insert_with(|| storage_schema(&reader.0));
        readers.push(reader.1);
    }

    let schema = schema.unwrap_or_else(crate::records::columns::schema);
    let again = |batch: RecordBatch| {
        RecordBatch::try_new(schema.clone(), batch.columns().to_vec()).map_err(StoreError::from)
    };
    let batches = readers.into_iter().flatten().map(|batch| again(batch?));
    write_batches(
        directory,
        table,
        files.iter().map(|file| file.rows).sum(),
        schema.clone(),
        batches,
    )
}

/// Opens a file for reading in batches that fit in memory, however long its statements are.
fn open_batch_reader(
    directory: &Path,
    file: &DerivedFile,
) -> Result<(SchemaRef, ParquetRecordBatchReader), StoreError> {
    let path = directory.join(&file.path);
    let opened = std::fs::File::open(&path).map_err(file_error(&path))?;
    let builder = ParquetRecordBatchReaderBuilder::try_new(opened)?;
    let groups = builder.metadata().row_groups().iter();
    let bytes: u64 = groups.map(|group| u64::try_from(group.total_byte_size()).unwrap_or(0)).sum();
    let rows = (BATCH_BYTES_MAX / (bytes / file.rows.max(1)).max(1)).clamp(1, BATCH_ROWS_MAX);
    let schema = builder.schema().clone();
    Ok((
        schema,
        builder
            .with_batch_size(
                usize::try_from(rows).unwrap_or(1).min(file.long_values.max_batch_rows()),
            )
            .build()?,
    ))
}
