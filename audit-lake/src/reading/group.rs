//! One row group of a file: what its footer says of it, and its columns for the rows that are wanted.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;

use arrow::array::{ArrayRef, BooleanArray, RecordBatch, UInt64Array, new_null_array};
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

use super::pages::Pages;
use super::wanted::Wanted;

/// A row group of a file of a table. Columns are named by their places in the table.
#[derive(Debug, Clone)]
pub(super) struct Group {
    pub(super) table: SchemaRef,
    /// How many of the table's columns the file has; the others are NULL.
    pub(super) columns: usize,
    pub(super) footer: Arc<ParquetMetaData>,
    pub(super) number: usize,
}

/// Some rows of some columns, as they were unpacked.
#[derive(Debug)]
pub(super) struct Unpacked {
    batch: RecordBatch,
    pub(super) wanted: BooleanBuffer,
}

impl Unpacked {
    pub(super) fn column(&self, field: &Field) -> ArrayRef {
        let missing = || new_null_array(field.data_type(), self.batch.num_rows());
        self.batch.column_by_name(field.name()).map_or_else(missing, Arc::clone)
    }
}

impl Group {
    fn said(&self) -> &RowGroupMetaData {
        self.footer.row_group(self.number)
    }

    pub(super) fn rows(&self) -> usize {
        usize::try_from(self.said().num_rows()).unwrap_or(0)
    }

    /// `None`: the file has no such column, or it has columns of its own.
    fn chunk(&self, column: usize) -> Option<&ColumnChunkMetaData> {
        let name = std::slice::from_ref(self.table.field(column).name());
        self.said().columns().iter().find(|chunk| chunk.column_path().parts() == name)
    }

    /// What a column takes when it is unpacked.
    pub(super) fn bytes(&self, column: usize) -> u64 {
        self.chunk(column).map_or(0, |chunk| chunk.uncompressed_size().unsigned_abs())
    }

    pub(super) fn may_have_nulls(&self, column: usize) -> bool {
        self.chunk(column).and_then(|chunk| chunk.statistics()?.null_count_opt()) != Some(0)
    }

    /// Whether a column has texts, each of them once, and its rows only say which.
    pub(super) fn is_dictionary(&self, column: usize) -> bool {
        let encodings = self.chunk(column).and_then(|chunk| chunk.page_encoding_stats_mask());
        *self.table.field(column).data_type() == DataType::Utf8
            && encodings.is_some_and(|all| all.is_only(Encoding::RLE_DICTIONARY))
    }

    /// These columns for the rows that are wanted, so many at once; those of `as_keys` stay dictionaries.
    pub(super) fn unpack(
        &self,
        file: &File,
        (columns, as_keys): (&[usize], &[usize]),
        wanted: &Wanted,
        at_once: usize,
    ) -> Result<impl Iterator<Item = Result<Unpacked>> + use<>> {
        let field = |(at, field): (usize, &Arc<Field>)| match as_keys.contains(&at) {
            true => {
                Field::new_dictionary(field.name(), DataType::Int32, DataType::Utf8, true).into()
            }
            false => Arc::clone(field),
        };
        let fields = self.table.fields().iter().take(self.columns).enumerate().map(field);
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let options = ArrowReaderOptions::new().with_schema(schema);
        let footer = ArrowReaderMetadata::try_new(Arc::clone(&self.footer), options)?;
        let there = columns.iter().copied().filter(|column| *column < self.columns);
        let mut reader =
            ParquetRecordBatchReaderBuilder::new_with_metadata(Pages::of(file)?, footer)
                .with_row_groups(vec![self.number])
                .with_projection(ProjectionMask::roots(
                    self.footer.file_metadata().schema_descr(),
                    there,
                ))
                .with_row_selection(wanted.selection())
                // The other way unpacks rows that no batch counts, however long they are.
                .with_row_selection_policy(RowSelectionPolicy::Selectors)
                .with_batch_size(at_once)
                .build()?;
        let (flags, mut at) = (wanted.flags().clone(), 0);
        Ok(std::iter::from_fn(move || {
            let left = flags.len().checked_sub(at).filter(|left| *left > 0)?;
            let next = reader.next().transpose().map_err(Into::into).and_then(|batch| {
                let batch = batch.filter(|batch| (1..=left).contains(&batch.num_rows()));
                batch.ok_or_else(|| exec_datafusion_err!("a file has other rows than it says"))
            });
            let rows = next.as_ref().map_or(left, RecordBatch::num_rows);
            at += rows;
            Some(next.map(|batch| Unpacked { batch, wanted: flags.slice(at - rows, rows) }))
        }))
    }

    fn statistics(&self, column: &Column) -> Option<StatisticsConverter<'_>> {
        let leaves = self.footer.file_metadata().schema_descr();
        let all = StatisticsConverter::try_new(&column.name, &self.table, leaves).ok()?;
        Some(all.with_missing_null_counts_as_zero(false))
    }
}

impl PruningStatistics for Group {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        self.statistics(column)?.row_group_mins([self.said()]).ok()
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        self.statistics(column)?.row_group_maxes([self.said()]).ok()
    }

    fn num_containers(&self) -> usize {
        1
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        Some(Arc::new(self.statistics(column)?.row_group_null_counts([self.said()]).ok()?))
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        Some(Arc::new(UInt64Array::from(vec![self.rows() as u64])))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
