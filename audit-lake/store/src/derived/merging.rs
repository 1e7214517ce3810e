//! Merges adjacent derived parts, to keep the file count low as the lake ages. Rows keep the order
//! in which they were derived, so merging needs no sort memory and the verifier can reproduce it.

use std::collections::BTreeMap;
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

/// Merges adjacent parts of the derived tables into one, if there are enough of them. A part holds
/// the rows for one range of records, in one file for each table.
///
/// Updates the manifest `derived`, and returns the files that it no longer lists.
pub(super) fn merge_parts_if_due(
    directory: &Path,
    derived: &mut DerivedManifest,
) -> Result<Vec<DerivedFile>, StoreError> {
    let Some(due) = next_parts_to_merge(&derived.parts) else { return Ok(Vec::new()) };

    // Take the parts out of the manifest. The later ones are put back after the merged part.
    let later_parts = derived.parts.split_off(due.end);
    let mut old_parts = derived.parts.split_off(due.start);

    // Verification repeats each step that built a part, so the merged part keeps all their ends.
    let steps = old_parts.iter().flat_map(|part| part.steps.iter().copied()).collect();
    let newest = old_parts.iter().map(|part| part.newest).max().unwrap_or_default();

    // The merged part has one file for each table.
    let mut files = BTreeMap::new();
    for table in DerivedTable::OF_PARTS {
        let old_files: Vec<&DerivedFile> =
            old_parts.iter().filter_map(|part| part.files.get(&table)).collect();
        let merged_file = concatenate_files(directory, table, &old_files)?;
        files.insert(table, merged_file);
    }

    // The merged part starts in the same state as the first part that it replaces.
    let open_at_start = old_parts.first_mut().and_then(|part| part.open_at_start.take());
    let set_aside_count = old_parts.first().map_or(0, |part| part.set_aside_count);
    derived.parts.push(DerivedPart { steps, newest, open_at_start, set_aside_count, files });
    derived.parts.extend(later_parts);

    let replaced_files = old_parts.iter().flat_map(DerivedPart::all_files);
    Ok(replaced_files.cloned().collect())
}

fn concatenate_files(
    directory: &Path,
    table: DerivedTable,
    files: &[&DerivedFile],
) -> Result<DerivedFile, StoreError> {
    let mut schema: Option<SchemaRef> = None;
    let mut readers = Vec::new();
    for file in files {
        let (file_schema, reader) = open_batch_reader(directory, file)?;
        if schema.is_none() {
            schema = Some(storage_schema(&file_schema));
        }
        readers.push(reader);
    }

    let schema = schema.unwrap_or_else(crate::records::columns::schema);
    let with_schema = |batch: RecordBatch| {
        RecordBatch::try_new(schema.clone(), batch.columns().to_vec()).map_err(StoreError::from)
    };
    let batches = readers.into_iter().flatten().map(|batch| with_schema(batch?));

    let row_count = files.iter().map(|file| file.rows).sum();
    write_batches(directory, table, row_count, schema.clone(), batches)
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
