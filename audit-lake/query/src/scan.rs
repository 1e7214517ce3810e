//! Builds the physical plan for a scan of the lake's files. Workers get DataFusion's standard
//! nodes; the lake itself uses its own reader.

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
use writ_lake_store::records::value_sizes::LongValueSizes;

use crate::parquet_reader::ReadExec;

/// Low-cardinality columns with short values. They are dictionary-encoded, so a filter is evaluated
/// once per distinct value.
const LOW_CARDINALITY_COLUMNS: [&str; 17] = [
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
/// Other string columns that are never long.
const SHORT_STRING_COLUMNS: [&str; 13] = [
    "actor_groups",
    "application_name",
    "approval_id",
    "chain",
    "client_address",
    "delegation_id",
    "on_behalf_of",
    "principal_kind",
    "purpose",
    "session_id",
    "source",
    "statement_id",
    "ticket",
];
/// The maximum number of rows that a filter buffers. Emitting them early lets a top-N sort prune
/// later files.
const FILTER_BUFFER_ROWS_MAX: usize = 64;
/// The assumed size of a value when DataFusion chooses a join's build side, in bytes.
const ESTIMATED_VALUE_BYTES: usize = 16;

/// Returns true if a column can have long values.
pub(crate) fn may_have_long_values(column: &Field) -> bool {
    let name = column.name().as_str();
    let is_text = matches!(column.data_type(), DataType::Utf8 | DataType::Binary);
    is_text && !LOW_CARDINALITY_COLUMNS.contains(&name) && !SHORT_STRING_COLUMNS.contains(&name)
}

/// A file to scan.
#[derive(Debug, Clone)]
pub(crate) struct ScanFile {
    pub(crate) path: String,
    pub(crate) size_bytes: u64,
    pub(crate) rows: u64,
    pub(crate) long_values: LongValueSizes,
}

/// A request to scan a table.
#[derive(Debug)]
pub(crate) struct ScanRequest<'s> {
    pub(crate) url: &'static str,
    /// True if the files are listed newest first. Their row groups are then read in reverse too.
    pub(crate) is_newest_first: bool,
    pub(crate) schema: &'s SchemaRef,
    pub(crate) columns: &'s [usize],
    pub(crate) filter: Option<&'s Expr>,
    /// The row limit, applied after the filter.
    pub(crate) limit: Option<usize>,
}

/// Marks a session whose plans go to workers.
#[derive(Debug)]
pub(crate) struct ForWorkers;

/// Estimates the statistics of a scan with the output `schema`, which reads the columns `read` and
/// keeps one row in `one_of`.
///
/// They are never exact, so that DataFusion cannot answer a query from them. The byte size includes
/// long values, so that a join does not build on the side that has them.
pub(crate) fn estimate_statistics(
    schema: &Schema,
    read: &Schema,
    files: &[ScanFile],
    one_of: usize,
) -> Statistics {
    let sum = |of: fn(&ScanFile) -> u64| {
        usize::try_from(files.iter().map(of).sum::<u64>()).unwrap_or(usize::MAX).div_ceil(one_of)
    };
    let rows = sum(|file| file.rows);
    let columns = read.fields();
    let has_texts = columns.iter().any(|column| may_have_long_values(column));
    let long = if has_texts { sum(|file| file.long_values.total_bytes()) } else { 0 };
    let bytes = rows.saturating_mul(ESTIMATED_VALUE_BYTES * columns.len()).saturating_add(long);
    Statistics::new_unknown(schema)
        .with_num_rows(Precision::Inexact(rows))
        .with_total_byte_size(Precision::Inexact(bytes))
}

/// Returns the low-cardinality columns that `filter` only compares with constants.
fn dictionary_filterable_columns(filter: &Expr) -> Result<BTreeSet<&str>> {
    use Operator::{Eq, NotEq, RegexMatch, RegexNotMatch};

    // Start with every low-cardinality column in the filter.
    let mut columns: BTreeSet<&str> =
        filter.column_refs().iter().map(|column| &*column.name).collect();
    columns.retain(|name| LOW_CARDINALITY_COLUMNS.contains(name));

    let is_column = |expr: &Expr| expr.try_as_col().is_some();
    let is_text_literal =
        |expr: &Expr| expr.as_literal().is_some_and(|value| value.data_type() == DataType::Utf8);

    filter.apply(|expr| {
        // These tests work on a dictionary. `Jump` skips their operands, so the column stays.
        let is_simple_test = match expr {
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                matches!(op, Eq | NotEq | RegexMatch | RegexNotMatch)
                    && is_column(left)
                    && is_text_literal(right)
            }
            Expr::IsNull(operand) | Expr::IsNotNull(operand) => is_column(operand),
            _ => false,
        };
        if is_simple_test {
            return Ok(TreeNodeRecursion::Jump);
        }

        // Any other use of a column rules it out.
        if let Expr::Column(column) = expr {
            columns.remove(column.name.as_str());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(columns)
}

impl ScanRequest<'_> {
    /// Returns the columns to read: the projected ones, followed by those that only the filter
    /// needs.
    fn columns_to_read(&self) -> Vec<usize> {
        let used = self.filter.iter().flat_map(|filter| filter.column_refs());
        let used: BTreeSet<usize> =
            used.filter_map(|it| self.schema.index_of(&it.name).ok()).collect();
        let others = used.into_iter().filter(|column| !self.columns.contains(column));
        self.columns.iter().copied().chain(others).collect()
    }

    /// Returns the plan that runs this scan over `files`.
    pub(crate) fn build_plan(
        &self,
        state: &dyn Session,
        files: &[ScanFile],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        // The lake uses its own reader. Workers get DataFusion's standard nodes.
        if state.config().get_extension::<ForWorkers>().is_none() {
            return Ok(Arc::new(ReadExec::new(self, state, files)?));
        }
        let Some(filter) = self.filter else {
            return self.parquet_source_plan(state, self.schema, files);
        };

        // Columns that are read as dictionaries let the filter run once per distinct value.
        let dictionary_columns = dictionary_filterable_columns(filter)?;
        let read_schema = self.schema_with_dictionaries(&dictionary_columns);
        let source = self.parquet_source_plan(state, &read_schema, files)?;

        // Compile expressions without the session, which would decode the dictionaries first.
        let schema = DFSchema::try_from(source.schema())?;
        let planning = PhysicalPlanningContext::default();
        let to_physical =
            |expr: &Expr| create_physical_expr(expr, &schema, state.execution_props(), &planning);

        // The source lists the requested columns first. The others are dropped after the filter.
        let predicate = to_physical(filter)?;
        let buffer_rows = state.config().batch_size().min(FILTER_BUFFER_ROWS_MAX);
        let filtered = FilterExecBuilder::new(predicate, source)
            .with_batch_size(buffer_rows)
            .apply_projection(Some((0..self.columns.len()).collect()))?
            .build()?;

        // Convert the dictionaries back to the plain strings that the table's schema declares.
        let mut outputs = Vec::new();
        for index in self.columns {
            let name = self.schema.field(*index).name();
            let mut column = ident(name);
            if dictionary_columns.contains(name.as_str()) {
                column = cast(column, DataType::Utf8);
            }
            outputs.push((to_physical(&column)?, name.clone()));
        }
        let projection = ProjectionExec::try_new(outputs, Arc::new(filtered))?;
        Ok(Arc::new(projection))
    }

    /// Returns the table's schema, with `dictionary_columns` as dictionary-encoded strings.
    fn schema_with_dictionaries(&self, dictionary_columns: &BTreeSet<&str>) -> SchemaRef {
        let is_nullable = true;
        let mut fields = Vec::new();
        for field in self.schema.fields() {
            if dictionary_columns.contains(field.name().as_str()) {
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
        Arc::new(Schema::new(fields))
    }

    /// Returns DataFusion's standard node for reading `files` with `schema`. It does not apply the
    /// filter, but reads the columns that the filter needs.
    fn parquet_source_plan(
        &self,
        state: &dyn Session,
        schema: &SchemaRef,
        files: &[ScanFile],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let runtime = state.runtime_env();
        let url = ObjectStoreUrl::parse(self.url)?;

        // Files are immutable, so their footers are cached across queries.
        let footer_cache = runtime.cache_manager.get_file_metadata_cache();
        let reader = CachedParquetFileReaderFactory::new(runtime.object_store(&url)?, footer_cache);
        let source = ParquetSource::new(Arc::clone(schema))
            .with_parquet_file_reader_factory(Arc::new(reader));

        // Each core reads one group of consecutive files.
        let core_count = state.config().target_partitions().max(1);
        let files_per_group = files.len().div_ceil(core_count).max(1);
        let to_partitioned_file = |file: &ScanFile| {
            PartitionedFile::new(file.path.clone(), file.size_bytes)
                .with_arrow_schema(Arc::clone(schema))
        };
        let mut groups: Vec<FileGroup> = Vec::new();
        for chunk in files.chunks(files_per_group) {
            groups.push(chunk.iter().map(to_partitioned_file).collect());
        }

        let columns = self.columns_to_read();
        let no_reduction = 1;
        let statistics =
            estimate_statistics(schema, &schema.project(&columns)?, files, no_reduction);

        // The limit counts rows after the filter, so it applies here only if there is no filter.
        let limit = if self.filter.is_none() { self.limit } else { None };
        let config = FileScanConfigBuilder::new(url, Arc::new(source))
            .with_file_groups(groups)
            .with_statistics(statistics)
            .with_projection_indices(Some(columns))?
            .with_limit(limit)
            .build();
        Ok(DataSourceExec::from_data_source(config))
    }
}
