//! One Parquet row group: its statistics, and the decoding of its columns for selected rows.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, UInt64Array};
use arrow::buffer::BooleanBuffer;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{Column, ScalarValue, exec_datafusion_err};
use datafusion::error::Result;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder, RowSelectionPolicy,
};
use parquet::basic::Encoding;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};

use super::positioned_reader::PositionedReader;
use super::row_selection::WantedRows;

/// A row group in one of a table's files. Columns are identified by their index in the table.
#[derive(Debug, Clone)]
pub(super) struct ScanRowGroup {
    pub(super) table: SchemaRef,
    pub(super) footer: Arc<ParquetMetaData>,
    pub(super) number: usize,
}

/// A row group, with the open file that contains it.
#[derive(Debug, Clone, Copy)]
pub(super) struct OpenRowGroup<'a> {
    pub(super) group: &'a ScanRowGroup,
    pub(super) file: &'a File,
}

/// A decoded batch, with a mask of its wanted rows.
#[derive(Debug)]
pub(super) struct DecodedBatch {
    batch: RecordBatch,
    pub(super) selection: BooleanBuffer,
}

impl DecodedBatch {
    /// Returns a column, which must be one of those that were decoded.
    pub(super) fn column(&self, field: &Field) -> ArrayRef {
        Arc::clone(&self.batch[field.name().as_str()])
    }
}

impl ScanRowGroup {
    fn metadata(&self) -> &RowGroupMetaData {
        self.footer.row_group(self.number)
    }

    pub(super) fn row_count(&self) -> usize {
        usize::try_from(self.metadata().num_rows()).unwrap_or(0)
    }

    /// Returns a column's chunk, or `None` if the column is nested.
    fn column_chunk(&self, column: usize) -> Option<&ColumnChunkMetaData> {
        let name = std::slice::from_ref(self.table.field(column).name());
        self.metadata().columns().iter().find(|chunk| chunk.column_path().parts() == name)
    }

    /// Returns a column's uncompressed size, in bytes.
    pub(super) fn column_uncompressed_bytes(&self, column: usize) -> u64 {
        self.column_chunk(column).map_or(0, |chunk| chunk.uncompressed_size().unsigned_abs())
    }

    pub(super) fn may_have_nulls(&self, column: usize) -> bool {
        self.column_chunk(column).and_then(|chunk| chunk.statistics()?.null_count_opt()) != Some(0)
    }

    /// Returns true if a column holds strings and is entirely dictionary-encoded.
    pub(super) fn is_dictionary_encoded_string(&self, column: usize) -> bool {
        let encodings =
            self.column_chunk(column).and_then(|chunk| chunk.page_encoding_stats_mask());
        *self.table.field(column).data_type() == DataType::Utf8
            && encodings.is_some_and(|all| all.is_only(Encoding::RLE_DICTIONARY))
    }

    /// Decodes `columns` for the wanted rows, in batches of `batch_rows`. The columns in
    /// `dictionary_columns` stay dictionary-encoded.
    ///
    /// Decoding works on spans of rows, which can include unwanted rows between wanted ones. Each
    /// batch therefore comes with a mask that marks its wanted rows.
    pub(super) fn decode_columns(
        &self,
        file: &File,
        columns: &[usize],
        dictionary_columns: &[usize],
        wanted: &WantedRows,
        batch_rows: usize,
    ) -> Result<impl Iterator<Item = Result<DecodedBatch>> + use<>> {
        let schema = self.schema_with_dictionaries(dictionary_columns);
        let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
        let footer = ArrowReaderMetadata::try_new(Arc::clone(&self.footer), options)?;

        let input = PositionedReader::from_file(file)?;
        let file_schema = self.footer.file_metadata().schema_descr();
        let mut reader = ParquetRecordBatchReaderBuilder::new_with_metadata(input, footer)
            .with_row_groups(vec![self.number])
            .with_projection(ProjectionMask::roots(file_schema, columns.iter().copied()))
            .with_row_selection(wanted.to_row_selection())
            // The alternative policy, a mask, decodes skipped rows beyond the batch size, however
            // long they are.
            .with_row_selection_policy(RowSelectionPolicy::Selectors)
            .with_batch_size(batch_rows)
            .build()?;

        // Pair each batch with the part of the mask that tells which of its rows are wanted.
        let mask = wanted.decoded_row_mask().clone();
        let mut offset = 0;
        Ok(std::iter::from_fn(move || {
            let rows_left = mask.len().saturating_sub(offset);
            if rows_left == 0 {
                return None;
            }

            // While rows are left, the reader must return at least one, and no more than are left.
            let batch: Result<RecordBatch> = match reader.next() {
                Some(Ok(batch)) if (1..=rows_left).contains(&batch.num_rows()) => Ok(batch),
                Some(Err(error)) => Err(error.into()),
                _ => Err(exec_datafusion_err!("a file's row count differs from its metadata")),
            };

            // An error uses up the remaining rows, and so ends the iterator.
            let row_count = batch.as_ref().map_or(rows_left, RecordBatch::num_rows);
            let selection = mask.slice(offset, row_count);
            offset += row_count;
            Some(batch.map(|batch| DecodedBatch { batch, selection }))
        }))
    }

    /// Returns the table's schema, with `dictionary_columns` as dictionary-encoded strings.
    fn schema_with_dictionaries(&self, dictionary_columns: &[usize]) -> Schema {
        let is_nullable = true;
        let mut fields: Vec<Arc<Field>> = Vec::new();
        for (index, field) in self.table.fields().iter().enumerate() {
            if dictionary_columns.contains(&index) {
                let encoded = Field::new_dictionary(
                    field.name(),
                    DataType::Int32,
                    DataType::Utf8,
                    is_nullable,
                );
                fields.push(Arc::new(encoded));
            } else {
                fields.push(Arc::clone(field));
            }
        }
        Schema::new(fields)
    }

    fn column_statistics_converter(&self, column: &Column) -> Option<StatisticsConverter<'_>> {
        let leaves = self.footer.file_metadata().schema_descr();
        let all = StatisticsConverter::try_new(&column.name, &self.table, leaves).ok()?;
        Some(all.with_missing_null_counts_as_zero(false))
    }
}

impl PruningStatistics for ScanRowGroup {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.column_statistics_converter(column)?.row_group_mins([self.metadata()]).ok()
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        self.column_statistics_converter(column)?.row_group_maxes([self.metadata()]).ok()
    }

    fn num_containers(&self) -> usize {
        1
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        Some(Arc::new(
            self.column_statistics_converter(column)?
                .row_group_null_counts([self.metadata()])
                .ok()?,
        ))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        Some(Arc::new(UInt64Array::from(vec![self.row_count() as u64])))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
