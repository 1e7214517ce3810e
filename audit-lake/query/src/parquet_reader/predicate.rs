//! One conjunct of a scan's filter, evaluated in the cheapest possible way: from row group
//! statistics, once per dictionary value, or row by row.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::array::{
    Array, ArrayData, ArrayRef, AsArray, BooleanArray, BooleanBufferBuilder, Int32DictionaryArray,
    RecordBatch, RecordBatchOptions, new_null_array,
};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{cast, concat};
use arrow::datatypes::{DataType, Schema, SchemaRef};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::pruning::PruningStatistics;
use datafusion::error::Result;
use datafusion::logical_expr::Operator;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{BinaryExpr, Column, Literal};
use datafusion::physical_expr::utils::{collect_columns, reassign_expr_columns, split_disjunction};
use datafusion::physical_expr_common::physical_expr::is_volatile;

use super::TimeSlice;
use super::row_group::{DecodedBatch, OpenRowGroup, ScanRowGroup};
use super::row_selection::WantedRows;

/// The fixed cost of evaluating a row, in bytes, on top of the size of its columns.
const ROW_BASE_COST_BYTES: u64 = 2;

/// A boolean expression over only the columns that it uses.
#[derive(Debug)]
struct PredicateTerm {
    expr: Arc<dyn PhysicalExpr>,
    schema: SchemaRef,
    /// The indexes of those columns in the table.
    columns: Vec<usize>,
}

/// A term's result for each value of a dictionary, followed by its result for NULL.
#[derive(Debug)]
struct DictionaryResults {
    values: ArrayData,
    matches: Vec<bool>,
}

impl PredicateTerm {
    fn new(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Self> {
        let mut columns: Vec<usize> = collect_columns(expr).iter().map(Column::index).collect();
        columns.sort_unstable();
        let schema = Arc::new(table.project(&columns)?);
        Ok(Self { expr: reassign_expr_columns(Arc::clone(expr), &schema)?, schema, columns })
    }

    /// Returns the term's column, if it uses exactly one and is not volatile.
    fn sole_referenced_column(&self) -> Option<usize> {
        let [column] = self.columns[..] else { return None };
        (!is_volatile(&self.expr)).then_some(column)
    }

    /// Returns a mask of the rows for which the term is true. With `among`, evaluates only those
    /// rows.
    fn evaluate(
        &self,
        columns: impl IntoIterator<Item = ArrayRef>,
        rows: usize,
        among: Option<&BooleanBuffer>,
    ) -> Result<BooleanBuffer> {
        let fields = columns.into_iter().zip(self.schema.fields());
        let columns = fields.map(|(column, field)| cast(&column, field.data_type()));
        let columns = columns.collect::<Result<_, _>>()?;
        let schema = Arc::clone(&self.schema);
        let count = RecordBatchOptions::new().with_row_count(Some(rows));
        let batch = RecordBatch::try_new_with_options(schema, columns, &count)?;

        let matches = match among {
            Some(among) => self.expr.evaluate_selection(&batch, &BooleanArray::from(among.clone())),
            None => self.expr.evaluate(&batch),
        };
        let matches = cast(&matches?.into_array(rows)?, &DataType::Boolean)?;
        let matches = as_boolean_array(&matches)?;
        Ok(matches
            .nulls()
            .map_or_else(|| matches.values().clone(), |known| matches.values() & known.inner()))
    }

    fn input_columns(&self, rows: &DecodedBatch) -> Vec<ArrayRef> {
        self.schema.fields().iter().map(|field| rows.column(field)).collect()
    }

    /// Evaluates this filter term on a batch, and returns one flag for each row.
    ///
    /// A dictionary-encoded column stores each distinct value once. If the term reads only such a
    /// column, with at most `values_max` values, we evaluate it on those values and look up each
    /// row's result. `cache` keeps the results for later batches.
    fn evaluate_per_dictionary_value(
        &self,
        rows: &DecodedBatch,
        cache: &mut Option<DictionaryResults>,
        values_max: usize,
    ) -> Result<BooleanBuffer> {
        // A dictionary helps only if the term depends on nothing but that one column.
        let columns = self.input_columns(rows);
        let encoded_column: Option<&Int32DictionaryArray> = match columns.first() {
            Some(column) if self.sole_referenced_column().is_some() => column.as_dictionary_opt(),
            _ => None,
        };
        let dictionary = match encoded_column {
            Some(dictionary) if dictionary.values().len() <= values_max => dictionary,
            _ => return self.evaluate(columns, rows.selection.len(), None),
        };

        // Cached results are valid for as long as the batches share the same dictionary.
        let values = dictionary.values().to_data();
        let results = match cache.take() {
            Some(cached) if cached.values.ptr_eq(&values) => cached,
            _ => {
                // One extra value gives the result for rows that are NULL.
                let null = new_null_array(&DataType::Utf8, 1);
                let values_and_null = concat(&[dictionary.values(), &null])?;
                let matches = self.evaluate([values_and_null], values.len() + 1, None)?;
                DictionaryResults { matches: matches.iter().collect(), values }
            }
        };

        let mask = results.row_mask(dictionary);
        *cache = Some(results);
        Ok(mask)
    }

    /// Returns `Some(true)` if the statistics prove the term for all rows: it is a comparison that
    /// holds for both the minimum and the maximum.
    fn evaluate_on_statistics(&self, group: &ScanRowGroup) -> Option<bool> {
        use Operator::{Gt, GtEq, Lt, LtEq};
        let compared = self.expr.downcast_ref::<BinaryExpr>()?;
        let column = compared.left().downcast_ref::<Column>()?.name().into();
        let kind = self.schema.fields().first()?.data_type();
        let is_ordered = matches!(compared.op(), Lt | LtEq | Gt | GtEq)
            && compared.right().is::<Literal>()
            && matches!(kind, DataType::Int64 | DataType::Timestamp(..))
            && !group.may_have_nulls(self.sole_referenced_column()?);
        let ends =
            is_ordered.then(|| group.min_values(&column).zip(group.max_values(&column)))??;
        let ends = concat(&[&ends.0, &ends.1]).ok()?;
        Some(self.evaluate([ends], 2, None).ok()?.count_set_bits() == 2)
    }
}

impl DictionaryResults {
    fn row_mask(&self, rows: &Int32DictionaryArray) -> BooleanBuffer {
        let keys = rows.keys().values();
        let of_key = |key: &i32| self.matches.get(key.cast_unsigned() as usize) == Some(&true);
        let word = |keys: &[i32]| match keys {
            // In sorted files, adjacent keys are usually equal.
            [first, rest @ ..] if keys.starts_with(rest) => u64::from(of_key(first)) * u64::MAX,
            _ => keys.iter().rfold(0, |word, key| word << 1 | u64::from(of_key(key))).to_le(),
        };
        let holds =
            BooleanBuffer::new(keys.chunks(u64::BITS as usize).map(word).collect(), 0, keys.len());
        match (rows.nulls(), self.matches.last()) {
            (None, _) => holds,
            (Some(known), Some(true)) => &holds | &!known.inner(),
            (Some(known), _) => &holds & known.inner(),
        }
    }

    /// Returns the result for the whole row group, if it is the same for all rows. A non-empty
    /// dictionary holds every value in its row group.
    fn result_if_same_for_all_rows(&self, may_have_nulls: bool) -> Option<bool> {
        let (null, values) = self.matches.split_last()?;
        let first = values.first()?;
        values.iter().chain(may_have_nulls.then_some(null)).all(|it| it == first).then_some(*first)
    }
}

/// A predicate that a row must satisfy.
#[derive(Debug)]
pub(super) struct ScanPredicate {
    combined: PredicateTerm,
    /// The disjuncts of the predicate.
    terms: Vec<PredicateTerm>,
    /// The number of rows evaluated. `removed` counts those that were rejected.
    rows_evaluated: AtomicU64,
    removed: AtomicU64,
}

/// The rows for which at least one term of a predicate is true.
enum TermMatches {
    /// Every row of the row group matches.
    WholeGroup,
    /// No row of the row group matches.
    NoneInGroup,
    /// These rows of the current batch match.
    InBatch(BooleanBuffer),
}

impl ScanPredicate {
    /// Creates a predicate from an expression over the columns of `table`.
    pub(super) fn new(expr: &Arc<dyn PhysicalExpr>, table: &Schema) -> Result<Self> {
        let terms = split_disjunction(expr).into_iter().map(|term| PredicateTerm::new(term, table));
        let combined = PredicateTerm::new(expr, table)?;
        let terms = terms.collect::<Result<_>>()?;
        Ok(Self { combined, terms, rows_evaluated: AtomicU64::new(2), removed: AtomicU64::new(1) })
    }

    /// Returns the estimated cost per rejected row, in thousandths of a byte. The cheapest
    /// predicate is evaluated first.
    pub(super) fn cost_per_rejected_row(&self, group: &ScanRowGroup) -> u64 {
        let bytes: u64 = self
            .combined
            .columns
            .iter()
            .map(|column| group.column_uncompressed_bytes(*column))
            .sum();
        let each = bytes.saturating_mul(1_000) / (group.row_count() as u64).max(1)
            + ROW_BASE_COST_BYTES * 1_000;
        let [evaluated, removed] =
            [&self.rows_evaluated, &self.removed].map(|it| it.load(Ordering::Relaxed));
        each.saturating_mul(evaluated) / removed.max(1)
    }

    /// Returns the `wanted` rows that satisfy the predicate. Other rows are evaluated too, so an
    /// error may come from an unwanted row.
    pub(super) async fn filter_rows(
        &self,
        opened: OpenRowGroup<'_>,
        wanted: &WantedRows,
        turn: &mut TimeSlice,
    ) -> Result<WantedRows> {
        let left = self.filter_by_terms(opened, wanted, turn).await?;
        self.rows_evaluated.fetch_add(wanted.count() as u64, Ordering::Relaxed);
        self.removed.fetch_add((wanted.count() - left.count()) as u64, Ordering::Relaxed);
        Ok(left)
    }

    /// Returns the `wanted` rows for which at least one of the predicate's `OR` terms is true.
    async fn filter_by_terms(
        &self,
        opened: OpenRowGroup<'_>,
        wanted: &WantedRows,
        time_slice: &mut TimeSlice,
    ) -> Result<WantedRows> {
        let OpenRowGroup { group, file } = opened;

        // Nothing needs decoding if the statistics prove one term for the whole row group.
        if self.terms.iter().any(|term| term.evaluate_on_statistics(group) == Some(true)) {
            return Ok(wanted.clone());
        }

        // A term over one dictionary-encoded column is evaluated once per distinct value.
        let sole_columns = self.terms.iter().filter_map(PredicateTerm::sole_referenced_column);
        let dictionary_columns: Vec<usize> =
            sole_columns.filter(|column| group.is_dictionary_encoded_string(*column)).collect();
        let batches = group.decode_columns(
            file,
            &self.combined.columns,
            &dictionary_columns,
            wanted,
            time_slice.rows,
        )?;

        // `kept` collects one flag for each decoded row. `caches` keeps each term's results for its
        // dictionary from one batch to the next.
        let mut caches: Vec<Option<DictionaryResults>> = self.terms.iter().map(|_| None).collect();
        let mut kept = BooleanBufferBuilder::new(wanted.decoded_row_mask().len());
        for batch in batches {
            // A dictionary holds every value in the row group, so it may show that all rows or no
            // rows match. One check is enough, so only the first batch (`kept` is empty) makes it.
            let batch = batch?;
            let group_to_decide = kept.is_empty().then_some(group);
            match self.match_terms(&batch, &mut caches, group_to_decide, time_slice).await? {
                TermMatches::WholeGroup => return Ok(wanted.clone()),
                TermMatches::NoneInGroup => return Ok(WantedRows::none()),
                TermMatches::InBatch(matches) => kept.append_buffer(&matches),
            }
        }

        Ok(wanted.intersect(&kept.finish()))
    }

    /// Evaluates the predicate `term OR term OR …` on one batch of a row group.
    ///
    /// A term over a dictionary-encoded column is evaluated once for each dictionary value, and its
    /// entry in `caches` keeps those results. The dictionary holds every value in the row group, so
    /// equal results for all of them decide the term for the whole group. That is checked only if
    /// `group_to_decide` is given.
    ///
    /// Returns `WholeGroup` if some term is true for all rows of the group, `NoneInGroup` if every
    /// term is false for all of them, and otherwise the matching rows of this batch.
    async fn match_terms(
        &self,
        batch: &DecodedBatch,
        caches: &mut [Option<DictionaryResults>],
        group_to_decide: Option<&ScanRowGroup>,
        time_slice: &mut TimeSlice,
    ) -> Result<TermMatches> {
        let mut has_undecided_term = false;
        let mut matches = BooleanBuffer::new_unset(batch.selection.len());
        for (term, cache) in self.terms.iter().zip(caches) {
            let term_matches = term.evaluate_per_dictionary_value(batch, cache, time_slice.rows)?;
            matches = &matches | &term_matches;

            // This is the term's value for every row of the group, or `None` if that is not known.
            let group_result = match (group_to_decide, cache.as_ref(), term.columns.first()) {
                (Some(group), Some(results), Some(column)) => {
                    results.result_if_same_for_all_rows(group.may_have_nulls(*column))
                }
                _ => None,
            };
            match group_result {
                Some(true) => return Ok(TermMatches::WholeGroup),
                // The term is false for every row of the group.
                Some(false) => {}
                None => has_undecided_term = true,
            }
            time_slice.yield_if_due().await;
        }

        Ok(if has_undecided_term {
            TermMatches::InBatch(matches)
        } else {
            TermMatches::NoneInGroup
        })
    }

    /// Like `filter_rows`, but evaluates the predicate as written and only on the `wanted` rows. An error
    /// therefore fails the statement.
    pub(super) async fn filter_wanted_rows_only(
        &self,
        opened: OpenRowGroup<'_>,
        wanted: &WantedRows,
        turn: &mut TimeSlice,
    ) -> Result<WantedRows> {
        let OpenRowGroup { group, file } = opened;
        let mut kept = BooleanBufferBuilder::new(wanted.decoded_row_mask().len());
        for rows in group.decode_columns(file, &self.combined.columns, &[], wanted, turn.rows)? {
            let rows = rows?;
            let columns = self.combined.input_columns(&rows);
            kept.append_buffer(&self.combined.evaluate(
                columns,
                rows.selection.len(),
                Some(&rows.selection),
            )?);
            turn.yield_if_due().await;
        }
        Ok(wanted.intersect(&kept.finish()))
    }
}
