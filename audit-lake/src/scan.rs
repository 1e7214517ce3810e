//! What is wanted of some of the lake's files, and the plan for it. Workers are sent steps that the engine knows; the lake reads by its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Statistics};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::parquet::CachedParquetFileReaderFactory;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{BinaryExpr, Expr, Operator, cast};
use datafusion::physical_expr::create_physical_expr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::filter::FilterExecBuilder;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::prelude::ident;

use crate::long::Long;
use crate::reading::ReadExec;

/// Columns that have few values, and short ones. Files keep each of them once, and a filter is asked once for each.
const OF_FEW_VALUES: [&str; 17] = [
    "actor_kind",
    "actor_user",
    "column_name",
    "database",
    "database_name",
    "decision",
    "effect",
    "environment",
    "event_kind",
    "kind",
    "operation",
    "principal",
    "relation_name",
    "schema_name",
    "sqlstate",
    "statement_kinds",
    "tag",
];
/// Other columns of texts that are never long.
const SHORT: [&str; 9] = [
    "application_name",
    "approval_id",
    "chain",
    "client_address",
    "on_behalf_of",
    "principal_kind",
    "session_id",
    "source",
    "statement_id",
];
/// A filter gathers so many rows at most before it hands them on. Whoever wants the first few by some order has later files skipped by those.
const GATHERED_ROWS_MAX: usize = 64;
/// What is taken for the bytes of a value where the engine chooses which side of a join to keep in memory.
const VALUE_BYTES: usize = 16;

/// Whether a column can have long values.
pub(crate) fn may_be_long(column: &Field) -> bool {
    let name = column.name().as_str();
    let is_text = matches!(column.data_type(), DataType::Utf8 | DataType::Binary);
    is_text && !OF_FEW_VALUES.contains(&name) && !SHORT.contains(&name)
}

/// A file that is to be read.
#[derive(Debug, Clone)]
pub(crate) struct Scanned {
    pub(crate) path: String,
    pub(crate) size_bytes: u64,
    pub(crate) rows: u64,
    pub(crate) long: Long,
    /// How many of the table's columns it has: later ones came with later versions.
    pub(crate) columns: usize,
}

/// What is wanted of a table.
#[derive(Debug)]
pub(crate) struct Scan<'s> {
    pub(crate) url: &'static str,
    /// Whether the files come with the newest first; their parts are read so too.
    pub(crate) is_newest_first: bool,
    pub(crate) schema: &'s SchemaRef,
    pub(crate) columns: &'s [usize],
    pub(crate) filter: Option<&'s Expr>,
    /// Of rows that the filter wants.
    pub(crate) limit: Option<usize>,
}

/// Marks a session whose plans go to workers.
#[derive(Debug)]
pub(crate) struct ForWorkers;

/// What the engine is told of rows of `schema` from these files, where one of so many rows is `read` with some columns. Never exact: an answer is
/// made of rows that were read. A join gathers the side with fewer bytes, which is not the one with texts of a megabyte.
pub(crate) fn statistics(
    schema: &Schema,
    read: &Schema,
    files: &[Scanned],
    one_of: usize,
) -> Statistics {
    let sum = |of: fn(&Scanned) -> u64| {
        usize::try_from(files.iter().map(of).sum::<u64>()).unwrap_or(usize::MAX).div_ceil(one_of)
    };
    let (rows, columns) = (sum(|file| file.rows), read.fields());
    let has_texts = columns.iter().any(|column| may_be_long(column));
    let long = if has_texts { sum(|file| file.long.bytes()) } else { 0 };
    let bytes = rows.saturating_mul(VALUE_BYTES * columns.len()).saturating_add(long);
    Statistics::new_unknown(schema)
        .with_num_rows(Precision::Inexact(rows))
        .with_total_byte_size(Precision::Inexact(bytes))
}

/// The columns with few values of which a filter asks nothing but how they compare with constants.
fn only_compared(filter: &Expr) -> Result<BTreeSet<&str>> {
    use Operator::{Eq, NotEq, RegexMatch, RegexNotMatch};
    let mut columns: BTreeSet<&str> = filter.column_refs().iter().map(|it| &*it.name).collect();
    columns.retain(|name| OF_FEW_VALUES.contains(name));
    filter.apply(|expr| {
        let compared = match expr {
            Expr::BinaryExpr(BinaryExpr {
                left,
                op: Eq | NotEq | RegexMatch | RegexNotMatch,
                right,
            }) => right
                .as_literal()
                .is_some_and(|it| it.data_type() == DataType::Utf8)
                .then_some(left),
            Expr::IsNull(column) | Expr::IsNotNull(column) => Some(column),
            Expr::Column(column) => {
                columns.remove(column.name.as_str());
                None
            }
            _ => None,
        };
        Ok(match compared.and_then(|it| it.try_as_col()) {
            Some(_) => TreeNodeRecursion::Jump,
            None => TreeNodeRecursion::Continue,
        })
    })?;
    Ok(columns)
}

impl Scan<'_> {
    /// The columns that are read: those that are wanted, then those that only the filter needs.
    fn read_columns(&self) -> Vec<usize> {
        let used = self.filter.iter().flat_map(|filter| filter.column_refs());
        let used: BTreeSet<usize> =
            used.filter_map(|it| self.schema.index_of(&it.name).ok()).collect();
        let others = used.into_iter().filter(|column| !self.columns.contains(column));
        self.columns.iter().copied().chain(others).collect()
    }

    /// The plan that does it with these files.
    pub(crate) fn of(
        &self,
        state: &dyn Session,
        files: &[Scanned],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        if state.config().get_extension::<ForWorkers>().is_none() {
            return Ok(Arc::new(ReadExec::new(self, state, files)?));
        }
        let Some(filter) = self.filter else { return self.read(state, self.schema, files) };
        let packed = only_compared(filter)?;
        let fields =
            self.schema.fields().iter().map(|field| match packed.contains(field.name().as_str()) {
                true => Arc::new(Field::new_dictionary(
                    field.name(),
                    DataType::Int32,
                    DataType::Utf8,
                    true,
                )),
                false => Arc::clone(field),
            });
        let all = self.read(state, &Arc::new(Schema::new(fields.collect::<Vec<_>>())), files)?;
        // Not by the session, which would unpack the columns first.
        let schema = DFSchema::try_from(all.schema())?;
        let planning = PhysicalPlanningContext::default();
        let physical =
            |expr: &Expr| create_physical_expr(expr, &schema, state.execution_props(), &planning);
        let gathered = state.config().batch_size().min(GATHERED_ROWS_MAX);
        let kept = FilterExecBuilder::new(physical(filter)?, all).with_batch_size(gathered);
        let kept = kept.apply_projection(Some((0..self.columns.len()).collect()))?.build()?;
        let wanted =
            self.columns.iter().map(|column| self.schema.field(*column).name()).map(|name| {
                let column = match packed.contains(name.as_str()) {
                    true => cast(ident(name), DataType::Utf8),
                    false => ident(name),
                };
                Ok((physical(&column)?, name.clone()))
            });
        Ok(Arc::new(ProjectionExec::try_new(wanted.collect::<Result<Vec<_>>>()?, Arc::new(kept))?))
    }

    fn read(
        &self,
        state: &dyn Session,
        schema: &SchemaRef,
        files: &[Scanned],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (runtime, url) = (state.runtime_env(), ObjectStoreUrl::parse(self.url)?);
        // Files never change, so what is known of their inside is kept from query to query.
        let known = runtime.cache_manager.get_file_metadata_cache();
        let reader = CachedParquetFileReaderFactory::new(runtime.object_store(&url)?, known);
        let source = ParquetSource::new(Arc::clone(schema))
            .with_parquet_file_reader_factory(Arc::new(reader));
        let file = |file: &Scanned| {
            let its = match file.columns < schema.fields().len() {
                true => Arc::new(schema.project(&(0..file.columns).collect::<Vec<_>>())?),
                false => Arc::clone(schema),
            };
            Ok(PartitionedFile::new(file.path.clone(), file.size_bytes).with_arrow_schema(its))
        };
        // As many groups as there are cores to read them, each in the order of the files.
        let each = files.len().div_ceil(state.config().target_partitions().max(1)).max(1);
        let groups = files.chunks(each).map(|chunk| chunk.iter().map(file).collect());
        let columns = self.read_columns();
        let config = FileScanConfigBuilder::new(url, Arc::new(source))
            .with_file_groups(groups.collect::<Result<Vec<FileGroup>>>()?)
            .with_statistics(statistics(schema, &schema.project(&columns)?, files, 1))
            .with_projection_indices(Some(columns))?
            .with_limit(self.limit.filter(|_| self.filter.is_none()))
            .build();
        Ok(DataSourceExec::from_data_source(config))
    }
}
