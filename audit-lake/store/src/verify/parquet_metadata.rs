//! Verifies a Parquet file's metadata against its rows: schema, counts, statistics and page
//! indexes. Readers skip rows based on it, so false metadata could hide records without changing
//! any (L2).
//!
//! Statistics need only bound the rows, because another version of the writer may truncate long
//! values differently.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, Scalar, UInt64Array};
use arrow::compute::kernels::cmp;
use arrow::datatypes::Schema;
use arrow::error::ArrowError;
use bytes::Bytes;
use parquet::arrow::ArrowSchemaConverter;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::column::page::PageReader;
use parquet::errors::ParquetError;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::serialized_reader::SerializedPageReader;

/// The only key-value metadata that the lake writes: the Arrow schema.
const ARROW_SCHEMA_KEY: &str = "ARROW:schema";

/// Checks a file's metadata against its rows. The error describes the mismatch.
pub(super) fn check(
    file: &Bytes,
    metadata: &ParquetMetaData,
    schema: &Schema,
    batches: &[RecordBatch],
    expected: &Schema,
) -> Result<(), String> {
    check_structure(metadata, schema, expected)?;

    // The row groups and the footer must both state the actual number of rows.
    let rows: usize = batches.iter().map(RecordBatch::num_rows).sum();
    let claimed: i64 = metadata.row_groups().iter().map(|group| group.num_rows()).sum();
    if usize::try_from(claimed) != Ok(rows) || metadata.file_metadata().num_rows() != claimed {
        return Err(format!("its metadata claims {claimed} records, but it has {rows}"));
    }

    // Readers skip rows by a column's statistics, so these must hold for the actual values.
    for (position, field) in schema.fields().iter().enumerate() {
        // No reader prunes by the contents of lists.
        if field.data_type().is_nested() {
            continue;
        }

        let name = field.name();
        let parts: Vec<&ArrayRef> = batches.iter().map(|batch| batch.column(position)).collect();
        let ranges = column_statistics(file, metadata, schema, name).map_err(|error| {
            format!("its statistics of column `{name}` cannot be read: {error}")
        })?;
        for range in ranges {
            let is_correct = range.matches_column(&parts).map_err(|error| error.to_string())?;
            if !is_correct {
                return Err(format!(
                    "its statistics of column `{name}` are not those of its records {} to {}: queries would skip them",
                    range.rows.start,
                    range.rows.end.saturating_sub(1)
                ));
            }
        }
    }

    Ok(())
}

/// Checks that the Arrow and Parquet schemas are the lake's, and that there is no metadata that the
/// lake does not write.
fn check_structure(
    metadata: &ParquetMetaData,
    schema: &Schema,
    expected: &Schema,
) -> Result<(), String> {
    let expected_parquet =
        ArrowSchemaConverter::new().convert(expected).map_err(|error| error.to_string())?;
    let footer = metadata.file_metadata();
    if schema.fields() != expected.fields() || *footer.schema_descr() != expected_parquet {
        return Err("its schema is not that of the lake".to_owned());
    }

    // The only key-value entry that the lake writes is the Arrow schema.
    if let Some(entries) = footer.key_value_metadata()
        && let Some(entry) = entries.iter().find(|entry| entry.key != ARROW_SCHEMA_KEY)
    {
        return Err(format!("it has an entry `{}`, which the lake does not write", entry.key));
    }

    // Readers trust these features, so a forged one could change the results of a query.
    let is_foreign = |column: &ColumnChunkMetaData| {
        column.bloom_filter_offset().is_some() || column.file_path().is_some()
    };
    for group in metadata.row_groups() {
        let has_sort_order = group.sorting_columns().is_some();
        if has_sort_order || group.columns().iter().any(is_foreign) {
            let text = "it has a Bloom filter, a sort order or external columns, which the lake does not write";
            return Err(text.to_owned());
        }
    }

    Ok(())
}

/// The claimed statistics of one column over a range of rows.
struct ClaimedStatistics {
    rows: Range<usize>,
    /// A single value, which is NULL if the statistic is absent.
    min: ArrayRef,
    max: ArrayRef,
    nulls: Option<u64>,
}

impl ClaimedStatistics {
    /// Returns true if the statistics are correct. `parts` must hold the whole column.
    fn matches_column(&self, parts: &[&ArrayRef]) -> Result<bool, ArrowError> {
        let mut at = 0;
        let mut nulls = 0;
        for part in parts {
            let end = at + part.len();
            let from = self.rows.start.max(at);
            let to = self.rows.end.min(end);
            if from < to {
                let values = part.slice(from - at, to - from);
                nulls += values.null_count() as u64;
                let below = cmp::lt(&values, &Scalar::new(Arc::clone(&self.min)))?;
                let above = cmp::gt(&values, &Scalar::new(Arc::clone(&self.max)))?;
                if below.true_count() + above.true_count() > 0 {
                    return Ok(false);
                }
            }
            at = end;
        }
        Ok(self.nulls.is_none_or(|claimed| claimed == nulls))
    }
}

/// The statistics of several ranges of rows, in the order of the rows.
struct RangeStatistics {
    mins: ArrayRef,
    maxes: ArrayRef,
    nulls: UInt64Array,
}

impl RangeStatistics {
    fn statistics_for_row_range(&self, index: usize, rows: Range<usize>) -> ClaimedStatistics {
        let nulls = self.nulls.is_valid(index).then(|| self.nulls.value(index));
        ClaimedStatistics {
            rows,
            min: self.mins.slice(index, 1),
            max: self.maxes.slice(index, 1),
            nulls,
        }
    }
}

/// Returns all row group and page statistics of a column, read with the same code that the lake's
/// queries prune with.
fn column_statistics(
    file: &Bytes,
    metadata: &ParquetMetaData,
    schema: &Schema,
    name: &str,
) -> Result<Vec<ClaimedStatistics>, ParquetError> {
    let parquet_schema = metadata.file_metadata().schema_descr();
    let converter = StatisticsConverter::try_new(name, schema, parquet_schema)?;
    let groups = metadata.row_groups();
    let by_group = RangeStatistics {
        mins: converter.row_group_mins(groups)?,
        maxes: converter.row_group_maxes(groups)?,
        nulls: converter.row_group_null_counts(groups)?,
    };

    // Each row group has statistics for all its rows, and may have more for each of its pages.
    let mut statistics = Vec::new();
    let mut group_start = 0;
    for (index, group) in groups.iter().enumerate() {
        let row_count = usize::try_from(group.num_rows())
            .map_err(|error| ParquetError::External(error.into()))?;
        let group_end = group_start + row_count;

        statistics.push(by_group.statistics_for_row_range(index, group_start..group_end));
        statistics.extend(page_statistics(
            file,
            metadata,
            &converter,
            index,
            group_start..group_end,
        )?);
        group_start = group_end;
    }

    Ok(statistics)
}

/// Returns the statistics of each page of the converter's column in one row group. The list is
/// empty if the file has no page index.
fn page_statistics(
    file: &Bytes,
    metadata: &ParquetMetaData,
    converter: &StatisticsConverter<'_>,
    group_index: usize,
    group_rows: Range<usize>,
) -> Result<Vec<ClaimedStatistics>, ParquetError> {
    let (Some(columns), Some(offsets)) = (metadata.column_index(), metadata.offset_index()) else {
        return Ok(Vec::new());
    };
    let this_group = [group_index];
    let by_page = RangeStatistics {
        mins: converter.data_page_mins(columns, offsets, &this_group)?,
        maxes: converter.data_page_maxes(columns, offsets, &this_group)?,
        nulls: converter.data_page_null_counts(columns, offsets, &this_group)?,
    };

    // The index must state the same row counts as the headers of the pages themselves.
    let indexed_counts =
        converter.data_page_row_counts(offsets, metadata.row_groups(), &this_group)?;
    let present_counts = indexed_counts.iter().flat_map(|counts| counts.iter().flatten());
    let claimed_counts: Vec<usize> =
        present_counts.filter_map(|count| usize::try_from(count).ok()).collect();

    let mismatch = || ParquetError::General("its page index does not match its pages".to_owned());
    let column_index = converter.parquet_column_index().ok_or_else(mismatch)?;
    let column = metadata.row_group(group_index).column(column_index);
    if page_row_counts(file, column, group_rows.len())? != claimed_counts {
        return Err(mismatch());
    }

    // Each page's statistics cover the rows that follow those of the previous page.
    let mut statistics = Vec::new();
    let mut page_start = group_rows.start;
    for (page, row_count) in claimed_counts.into_iter().enumerate() {
        let page_end = page_start + row_count;
        statistics.push(by_page.statistics_for_row_range(page, page_start..page_end));
        page_start = page_end;
    }
    Ok(statistics)
}

/// Returns the row count of each page, from the page headers.
fn page_row_counts(
    file: &Bytes,
    column: &ColumnChunkMetaData,
    rows: usize,
) -> Result<Vec<usize>, ParquetError> {
    let mut pages = SerializedPageReader::new(Arc::new(file.clone()), column, rows, None)?;
    let mut counts = Vec::new();
    while let Some(page) = pages.peek_next_page()? {
        if !page.is_dict {
            counts.push(page.num_rows.or(page.num_levels).unwrap_or_default());
        }
        pages.skip_next_page()?;
    }
    Ok(counts)
}
