//! A catalog table, stored as rows of values.

use std::collections::BTreeMap;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, Schema};
use datafusion::error::Result;
use datafusion_pg_catalog::pg_catalog::oid_field::OID_ALIAS_KEY;

use crate::dialect::values::{Kind, Reader, Value, Writer, Zone, text};

pub(in crate::dialect) struct Table {
    columns: Vec<(String, Kind)>,
    rows: Vec<Vec<Value<'static>>>,
    /// Row indexes, keyed by the integer in the first column.
    places: BTreeMap<i64, Vec<usize>>,
    /// The whole table as a batch for DataFusion. Set by `finish`.
    batch: Option<RecordBatch>,
}

#[derive(Clone, Copy)]
pub(in crate::dialect) struct Row<'t> {
    table: &'t Table,
    values: &'t [Value<'static>],
}

impl<'t> Row<'t> {
    pub(in crate::dialect) fn get(self, column: &str) -> &'t Value<'static> {
        self.table.place(column).and_then(|at| self.values.get(at)).unwrap_or(&Value::Null)
    }

    pub(in crate::dialect) fn int(self, column: &str) -> i64 {
        self.get(column).int()
    }

    pub(in crate::dialect) fn text(self, column: &str) -> &'t str {
        self.get(column).text()
    }
}

impl Table {
    /// Creates an empty table. `columns` lists each column as `name:type`, or just the name for a
    /// `text` column.
    pub(super) fn new(columns: &str) -> Self {
        let column = |said: &str| {
            let (name, kind) = said.split_once(':').unwrap_or((said, "text"));
            (name.to_owned(), Kind::named(kind).unwrap_or(Kind::Text))
        };
        Self {
            columns: columns.split_whitespace().map(column).collect(),
            rows: Vec::new(),
            places: BTreeMap::new(),
            batch: None,
        }
    }

    pub(super) fn columns(&self) -> &[(String, Kind)] {
        &self.columns
    }

    pub(super) fn read(schema: &Schema, batches: &[RecordBatch]) -> Result<Self> {
        let kind = |field: &Field| match Kind::of(field.data_type()) {
            Kind::Int4 if field.metadata().contains_key(OID_ALIAS_KEY) => Kind::Oid,
            other => other,
        };
        let columns =
            schema.fields().iter().map(|field| (field.name().clone(), kind(field))).collect();
        let mut table = Self { columns, ..Self::new("") };
        for batch in batches {
            let readers = batch
                .columns()
                .iter()
                .map(|column| Reader::of(column, Zone::UTC))
                .collect::<Result<Vec<_>>>()?;
            for row in 0..batch.num_rows() {
                table.push(
                    readers
                        .iter()
                        .map(|column| Ok(column.get(row)?.owned()))
                        .collect::<Result<_>>()?,
                );
            }
        }
        Ok(table)
    }

    fn place(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|(name, _)| name == column)
    }

    fn push(&mut self, row: Vec<Value<'static>>) {
        self.places.entry(row.first().map_or(0, Value::int)).or_default().push(self.rows.len());
        self.rows.push(row);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = Row<'_>> {
        self.rows.iter().map(|values| Row { table: self, values })
    }

    pub(super) fn of(&self, number: i64) -> impl Iterator<Item = Row<'_>> {
        self.places
            .get(&number)
            .into_iter()
            .flatten()
            .map(|at| Row { table: self, values: &self.rows[*at] })
    }

    /// Changes a column's type and maps its values with `new`. A missing column is added and filled
    /// with `new(NULL)`.
    pub(super) fn change(
        &mut self,
        column: &str,
        kind: Kind,
        new: impl Fn(&Value<'static>) -> Value<'static>,
    ) {
        let at = self.place(column).unwrap_or(self.columns.len());
        self.columns.resize(self.columns.len().max(at + 1), (column.to_owned(), Kind::Unknown));
        self.columns[at].1 = kind;
        for row in &mut self.rows {
            row.resize(self.columns.len(), Value::Null);
            row[at] = new(&row[at]);
        }
    }

    pub(super) fn retain(&mut self, stays: impl Fn(Row<'_>) -> bool) {
        let kept: Vec<_> =
            self.rows().filter(|row| stays(*row)).map(|row| row.values.to_vec()).collect();
        (self.rows, self.places) = Default::default();
        kept.into_iter().for_each(|row| self.push(row));
    }

    /// Adds a row from space-separated `column=value` pairs. Omitted numbers are zero, omitted
    /// booleans are false, and other omitted columns are NULL.
    pub(super) fn add(&mut self, said: &str) -> Result<()> {
        let unsaid = |(_, kind): &(String, Kind)| {
            Value::from((kind.is_number() || *kind == Kind::Bool).then_some(0))
        };
        let mut row: Vec<Value<'static>> = self.columns.iter().map(unsaid).collect();
        for (column, value) in said.split_whitespace().filter_map(|pair| pair.split_once('=')) {
            if let Some(at) = self.place(column) {
                row[at] = text::read(value, &self.columns[at].1, Zone::UTC, None)?.owned();
            }
        }
        self.push(row);
        Ok(())
    }

    pub(super) fn finish(&mut self) -> Result<()> {
        let column = |(at, (name, kind)): (usize, &(String, Kind))| {
            let mut column = Writer::new(kind, self.rows.len());
            self.rows.iter().try_for_each(|row| column.push(&row[at]).map(drop))?;
            Ok((name.clone(), column.finish()?, true))
        };
        self.batch = Some(RecordBatch::try_from_iter_with_nullable(
            self.columns.iter().enumerate().map(column).collect::<Result<Vec<_>>>()?,
        )?);
        Ok(())
    }

    pub(super) fn batch(&self) -> Option<RecordBatch> {
        self.batch.clone()
    }
}
