//! A catalog table, stored as rows of values.

use std::collections::BTreeMap;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::error::Result;

use crate::values::{PgTimeZone, PgType, PgValue, ValueReader, ValueWriter, text};

/// The metadata key that marks a column of OIDs in the files of `data/pg_catalog`.
const OID_ALIAS_KEY: &str = "pg.oid_alias";

pub(crate) struct CatalogTable {
    columns: Vec<(String, PgType)>,
    rows: Vec<Vec<PgValue<'static>>>,
    /// Row indexes, keyed by the integer in the first column.
    oid_index: BTreeMap<i64, Vec<usize>>,
    /// The whole table as a batch for DataFusion. Set by `finish`.
    batch: Option<RecordBatch>,
}

#[derive(Clone, Copy)]
pub(crate) struct CatalogRow<'t> {
    table: &'t CatalogTable,
    values: &'t [PgValue<'static>],
}

impl<'t> CatalogRow<'t> {
    pub(crate) fn get(self, column: &str) -> &'t PgValue<'static> {
        self.table.column_index(column).and_then(|at| self.values.get(at)).unwrap_or(&PgValue::Null)
    }

    pub(crate) fn int(self, column: &str) -> i64 {
        self.get(column).int()
    }

    pub(crate) fn text(self, column: &str) -> &'t str {
        self.get(column).text()
    }
}

impl CatalogTable {
    /// Creates an empty table. `columns` lists each column as `name:type`, or just the name for a
    /// `text` column.
    pub(super) fn new(columns: &str) -> Self {
        let column = |definition: &str| {
            let (name, kind) = definition.split_once(':').unwrap_or((definition, "text"));
            (name.to_owned(), PgType::from_name(kind).unwrap_or(PgType::Text))
        };
        Self {
            columns: columns.split_whitespace().map(column).collect(),
            rows: Vec::new(),
            oid_index: BTreeMap::new(),
            batch: None,
        }
    }

    pub(super) fn columns(&self) -> &[(String, PgType)] {
        &self.columns
    }

    /// Creates a table with the columns of `schema` and the rows of `batches`.
    pub(super) fn from_batches(schema: &Schema, batches: &[RecordBatch]) -> Result<Self> {
        // OIDs are stored as plain integers, and only the field's metadata marks them.
        let column_type = |field: &Field| match PgType::from_arrow(field.data_type()) {
            PgType::Int4 if field.metadata().contains_key(OID_ALIAS_KEY) => PgType::Oid,
            other => other,
        };
        let columns = schema
            .fields()
            .iter()
            .map(|field| (field.name().clone(), column_type(field)))
            .collect();
        let empty_table = Self::new("");
        let mut table = Self { columns, ..empty_table };

        // A batch stores its values by column, but the table stores them by row.
        for batch in batches {
            let mut readers = Vec::new();
            for column in batch.columns() {
                readers.push(ValueReader::from_array(column, PgTimeZone::UTC)?);
            }

            for row in 0..batch.num_rows() {
                let mut values = Vec::new();
                for reader in &readers {
                    values.push(reader.get(row)?.into_owned());
                }
                table.push(values);
            }
        }

        Ok(table)
    }

    fn column_index(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|(name, _)| name == column)
    }

    fn push(&mut self, row: Vec<PgValue<'static>>) {
        self.oid_index
            .entry(row.first().map_or(0, PgValue::int))
            .or_default()
            .push(self.rows.len());
        self.rows.push(row);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = CatalogRow<'_>> {
        self.rows.iter().map(|values| CatalogRow { table: self, values })
    }

    pub(super) fn rows_by_oid(&self, number: i64) -> impl Iterator<Item = CatalogRow<'_>> {
        self.oid_index
            .get(&number)
            .into_iter()
            .flatten()
            .map(|at| CatalogRow { table: self, values: &self.rows[*at] })
    }

    /// Changes a column's type and maps its values with `new`. A missing column is added and filled
    /// with `new(NULL)`.
    pub(super) fn map_or_add_column(
        &mut self,
        column: &str,
        kind: PgType,
        new: impl Fn(&PgValue<'static>) -> PgValue<'static>,
    ) {
        let at = self.column_index(column).unwrap_or(self.columns.len());
        self.columns.resize(self.columns.len().max(at + 1), (column.to_owned(), PgType::Unknown));
        self.columns[at].1 = kind;
        for row in &mut self.rows {
            row.resize(self.columns.len(), PgValue::Null);
            row[at] = new(&row[at]);
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(CatalogRow<'_>) -> bool) {
        let kept: Vec<_> =
            self.rows().filter(|row| stays(*row)).map(|row| row.values.to_vec()).collect();
        self.rows = Default::default();
        self.oid_index = Default::default();
        kept.into_iter().for_each(|row| self.push(row));
    }

    /// Adds a row from space-separated `column=value` pairs. Omitted numbers are zero, omitted
    /// booleans are false, and other omitted columns are NULL.
    pub(super) fn add_row_from_pairs(&mut self, pairs: &str) -> Result<()> {
        let default_value = |(_, kind): &(String, PgType)| {
            PgValue::from((kind.is_number() || *kind == PgType::Bool).then_some(0))
        };
        let mut row: Vec<PgValue<'static>> = self.columns.iter().map(default_value).collect();
        for (column, value) in pairs.split_whitespace().filter_map(|pair| pair.split_once('=')) {
            if let Some(at) = self.column_index(column) {
                row[at] =
                    text::parse(value, &self.columns[at].1, PgTimeZone::UTC, None)?.into_owned();
            }
        }
        self.push(row);
        Ok(())
    }

    pub(super) fn build_record_batch(&mut self) -> Result<()> {
        let column = |(at, (name, kind)): (usize, &(String, PgType))| {
            let mut column = ValueWriter::new(kind, self.rows.len());
            self.rows.iter().try_for_each(|row| column.push(&row[at]).map(drop))?;
            Ok((name.clone(), column.finish()?, true))
        };
        self.batch = Some(RecordBatch::try_from_iter_with_nullable(
            self.columns.iter().enumerate().map(column).collect::<Result<Vec<_>>>()?,
        )?);
        Ok(())
    }

    pub(super) fn record_batch(&self) -> Option<RecordBatch> {
        self.batch.clone()
    }
}
