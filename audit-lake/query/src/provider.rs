//! The lake's files as tables for DataFusion: plain Parquet scans, each over the files of one snapshot.

use std::borrow::Cow;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::ScalarValue;
use datafusion::datasource::TableType;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::runtime_env::RuntimeEnv;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, LogicalPlan, Operator, TableProviderFilterPushDown,
};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::prelude::{ident, lit};
use futures::future::BoxFuture;
use object_store::ObjectStore;
use object_store::local::LocalFileSystem;
use writ_lake_pg_dialect::passthrough_exec::ExecutionStrategy;
use writ_lake_store::bucket::BucketReader;
use writ_lake_store::delta::table;
use writ_lake_store::delta::table::DataFile;
use writ_lake_store::derived;
use writ_lake_store::derived::{DerivedFile, DerivedManifest, DerivedTable};
use writ_lake_store::lake_view::{LakeSnapshot, LakeView};
use writ_lake_store::records::row::to_bigint;
use writ_lake_store::records::value_sizes::LongValueSizes;

use crate::lake_error::from_store_error;
use crate::plan::batch_size::BatchSizeOverride;
use crate::plan::read_detection::LakeReadFlag;
use crate::scan::{ScanFile, ScanRequest, may_have_long_values};

/// The object store URLs of the records directory and the derived tables directory.
pub(crate) const RECORDS_URL: &str = "writ-lake://records";
const DERIVED_URL: &str = "writ-lake://derived";
/// The column that holds a record's position in the lake.
const LAKE_INDEX_COLUMN: &str = "lake_index";

/// Registers the directories of the lake in `lake` as object stores.
pub(crate) fn register_object_stores(runtime: &RuntimeEnv, lake: &Path) -> Result<()> {
    for (url, directory) in [(RECORDS_URL, table::DIRECTORY), (DERIVED_URL, derived::DIRECTORY)] {
        // If the directory is missing, nothing refers to its files.
        if let Ok(store) = LocalFileSystem::new_with_prefix(lake.join(directory)) {
            register_object_store(runtime, url, Arc::new(store))?;
        }
    }
    Ok(())
}

/// Registers a bucket's files in place of the lake's directories.
pub(crate) fn register_bucket(runtime: &RuntimeEnv, files: &Arc<BucketReader>) -> Result<()> {
    [RECORDS_URL, DERIVED_URL]
        .into_iter()
        .try_for_each(|url| register_object_store(runtime, url, Arc::<BucketReader>::clone(files)))
}

fn register_object_store(
    runtime: &RuntimeEnv,
    url: &str,
    store: Arc<dyn ObjectStore>,
) -> Result<()> {
    let url = url::Url::parse(url).map_err(|error| DataFusionError::External(error.into()))?;
    runtime.register_object_store(&url, store);
    Ok(())
}

/// The subset of the lake's rows that a table contains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RowSubset {
    /// All records.
    Records,
    /// The records that are newer than the derived tables.
    Recent,
    /// The records at these lake indexes.
    Range(Range<u64>),
    /// A derived table.
    Derived(DerivedTable),
}

/// The files of a scan.
struct SelectedFiles {
    url: &'static str,
    files: Vec<ScanFile>,
    /// The wanted lake indexes, if the files also contain other records.
    index_range: Option<Range<u64>>,
}

impl RowSubset {
    /// Returns the files to scan, skipping those whose rows are all before lake index `least`.
    fn select_files_to_scan(&self, snapshot: &LakeSnapshot, least: u64) -> SelectedFiles {
        let records = |range| SelectedFiles::from_record_files(&snapshot.files, range, least);
        match self {
            Self::Records => records(0..u64::MAX),
            Self::Recent => records(snapshot.derived.derived_end_index()..u64::MAX),
            Self::Range(range) => records(range.clone()),
            Self::Derived(table) => {
                SelectedFiles::from_derived_table(&snapshot.derived, *table, least)
            }
        }
    }
}

/// Returns the lowest lake index that can satisfy `filters`.
fn min_lake_index_from_filters(filters: &[Expr]) -> u64 {
    let least = |filter: &Expr| {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = filter else { return None };
        let (Expr::Column(column), Expr::Literal(ScalarValue::Int64(Some(value)), _)) =
            (left.as_ref(), right.as_ref())
        else {
            return None;
        };
        let value = match op {
            Operator::Gt => value.saturating_add(1),
            Operator::GtEq | Operator::Eq => *value,
            _ => return None,
        };
        (column.name == LAKE_INDEX_COLUMN).then(|| u64::try_from(value).unwrap_or(0))
    };
    filters.iter().filter_map(least).max().unwrap_or(0)
}

impl SelectedFiles {
    fn from_record_files(files: &[DataFile], range: Range<u64>, least: u64) -> Self {
        let is_wanted =
            |f: &&DataFile| f.end_index() > range.start.max(least) && f.first < range.end;
        let files: Vec<&DataFile> = files.iter().filter(is_wanted).collect();
        let is_whole = files.iter().all(|f| f.first >= range.start && f.end_index() <= range.end);
        let scanned = |file: &DataFile| ScanFile {
            path: file.path.clone(),
            size_bytes: file.size_bytes,
            rows: file.count,
            long_values: file.long_values,
        };
        let files = files.into_iter().map(scanned).collect();
        Self { url: RECORDS_URL, files, index_range: (!is_whole).then_some(range) }
    }

    fn from_derived_table(derived: &DerivedManifest, table: DerivedTable, least: u64) -> Self {
        let files =
            derived.table_files_newest_first(table, least).into_iter().filter(|file| file.rows > 0);
        let scanned = |&DerivedFile { ref path, size_bytes, rows, long_values, sha256: _ }| {
            ScanFile { path: path.clone(), size_bytes, rows, long_values }
        };
        Self { url: DERIVED_URL, files: files.map(scanned).collect(), index_range: None }
    }
}

/// The point in time at which a table shows the lake.
#[derive(Debug, Clone)]
enum ReadPoint {
    /// The lake's state at the time of the scan.
    Now(Arc<dyn LakeView>),
    /// A fixed snapshot.
    At(Arc<LakeSnapshot>),
}

/// A table provider over a subset of the lake's rows.
#[derive(Debug, Clone)]
pub(crate) struct LakeTableProvider {
    read_point: ReadPoint,
    selection: RowSubset,
    schema: SchemaRef,
}

impl LakeTableProvider {
    pub(crate) fn new(lake: Arc<dyn LakeView>, selection: RowSubset, schema: SchemaRef) -> Self {
        Self { read_point: ReadPoint::Now(lake), selection, schema }
    }

    /// Creates a table over a fixed snapshot.
    pub(crate) fn from_snapshot(
        snapshot: Arc<LakeSnapshot>,
        selection: RowSubset,
        schema: SchemaRef,
    ) -> Self {
        Self { read_point: ReadPoint::At(snapshot), selection, schema }
    }

    /// Returns the same table, pinned to `snapshot`.
    pub(crate) fn pinned_to(&self, snapshot: Arc<LakeSnapshot>) -> Self {
        Self { read_point: ReadPoint::At(snapshot), ..self.clone() }
    }

    fn select_files_for_filters(&self, filters: &[Expr]) -> Result<SelectedFiles> {
        let least = min_lake_index_from_filters(filters);
        Ok(match &self.read_point {
            ReadPoint::Now(lake) => self
                .selection
                .select_files_to_scan(&lake.snapshot().map_err(from_store_error)?, least),
            ReadPoint::At(snapshot) => self.selection.select_files_to_scan(snapshot, least),
        })
    }

    /// Returns the sizes of the long values that a scan with this projection and these filters may
    /// read.
    pub(crate) fn long_value_sizes(
        &self,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
    ) -> Result<LongValueSizes> {
        let is_read = |at: usize, name: &String| {
            let uses_column =
                |filter: &Expr| filter.column_refs().iter().any(|it| it.name == *name);
            projection.is_none_or(|wanted| wanted.contains(&at)) || filters.iter().any(uses_column)
        };
        let mut columns = self.schema.fields().iter().enumerate();
        if !columns.any(|(at, column)| may_have_long_values(column) && is_read(at, column.name())) {
            return Ok(LongValueSizes::default());
        }
        Ok(self
            .select_files_for_filters(filters)?
            .files
            .iter()
            .map(|file| file.long_values)
            .fold(LongValueSizes::default(), LongValueSizes::combine))
    }

    /// Returns the lake, unless the table is pinned to a snapshot.
    pub(crate) fn lake_unless_pinned(&self) -> Option<&Arc<dyn LakeView>> {
        match &self.read_point {
            ReadPoint::Now(lake) => Some(lake),
            ReadPoint::At(_) => None,
        }
    }
}

impl TableProvider for LakeTableProvider {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Exact; filters.len()])
    }

    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'future, Result<Arc<dyn ExecutionPlan>>> {
        Box::pin(std::future::ready(self.plan_scan(state, projection, filters, limit)))
    }
}

impl LakeTableProvider {
    /// Plans a scan of the files that may hold matching rows, and notes that the lake is read.
    fn plan_scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        // A query that reads the lake must be audited, and this flag tells the session that it
        // does.
        LakeReadFlag::set_in_config(state.config());
        let SelectedFiles { url, files, index_range } = self.select_files_for_filters(filters)?;
        let columns: Vec<usize> = match projection {
            Some(columns) => columns.clone(),
            None => (0..self.schema.fields().len()).collect(),
        };
        if files.is_empty() {
            let schema = Arc::new(self.schema.project(&columns)?);
            return Ok(Arc::new(EmptyExec::new(schema)));
        }

        // If the files also hold records outside this table's range, a filter excludes those.
        let range_filter = index_range.as_ref().map(Self::lake_index_filter);
        let filter = conjunction(range_filter.into_iter().chain(filters.iter().cloned()));

        let scan = ScanRequest {
            url,
            is_newest_first: url == DERIVED_URL,
            schema: &self.schema,
            columns: &columns,
            filter: filter.as_ref(),
            limit,
        };
        // A query over very long values runs with a reduced batch size, to bound its memory. In
        // that case, this extension holds the normal, larger size.
        let Some(large_batches) = state.config().get_extension::<BatchSizeOverride>() else {
            return scan.build_plan(state, &files);
        };

        // Small batches are slow, and only the files with long values need them. The other files
        // get a scan of their own, which uses the larger size.
        let reads_no_long_values = self.long_value_sizes(projection, filters)?.is_empty();
        let (short_row_files, long_row_files): (Vec<_>, Vec<_>) =
            files.into_iter().partition(|file: &ScanFile| {
                reads_no_long_values
                    || file.long_values.max_batch_rows() >= large_batches.batch_size()
            });

        let mut scans = Vec::new();
        if !short_row_files.is_empty() {
            let plan = scan.build_plan(state, &short_row_files)?;
            scans.push(BatchSizeOverride::clone(&large_batches).wrap_plan(plan));
        }
        if !long_row_files.is_empty() {
            scans.push(scan.build_plan(state, &long_row_files)?);
        }
        UnionExec::try_new(scans)
    }

    /// Builds the filter that keeps the records whose lake index is in `range`.
    fn lake_index_filter(range: &Range<u64>) -> Expr {
        let from_start = ident(LAKE_INDEX_COLUMN).gt_eq(lit(to_bigint(range.start)));
        let before_end = ident(LAKE_INDEX_COLUMN).lt(lit(to_bigint(range.end)));
        from_start.and(before_end)
    }
}

/// A view that clients see as a table. Auditors start with psql's `\dt`, which does not list views.
#[derive(Debug)]
pub(crate) struct ViewAsTable(pub(crate) Arc<dyn TableProvider>);

impl TableProvider for ViewAsTable {
    fn schema(&self) -> SchemaRef {
        self.0.schema()
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn get_logical_plan(&self) -> Option<Cow<'_, LogicalPlan>> {
        self.0.get_logical_plan()
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        self.0.supports_filters_pushdown(filters)
    }

    fn scan<'a: 'future, 'b: 'future, 'c: 'future, 'd: 'future, 'future>(
        &'a self,
        state: &'b dyn Session,
        projection: Option<&'c Vec<usize>>,
        filters: &'d [Expr],
        limit: Option<usize>,
    ) -> BoxFuture<'future, Result<Arc<dyn ExecutionPlan>>> {
        LakeReadFlag::set_in_config(state.config());
        self.0.scan(state, projection, filters, limit)
    }
}
