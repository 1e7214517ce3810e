//! Computes the rows of the derived tables for a range of records. It uses the same SQL as the
//! views over newer records, so the two always agree.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::cast::as_timestamp_microsecond_array;
use datafusion::datasource::MemTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::GreedyMemoryPool;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::prelude::{DataFrame, SessionContext};

use super::{OPEN_BYTES_MAX, Table};
use crate::columns;
use crate::data_files::{bytes_of_records, part_records};
use crate::error::StoreError;
use crate::log::sha256;
use crate::provider::{Files, Selection, register_stores};
use crate::table::DataFile;
use crate::views::{ACCESS, EVENTS, SESSIONS, STATEMENTS};
use crate::visible::Snapshot;

/// The memory limit for the sorts and joins of one part, in bytes.
const MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Selects statements or sessions that have ended, or never will because their process is gone.
const ENDED: &str = r#"
SELECT s.* FROM ({all}) s
LEFT JOIN (
  SELECT source, max(lake_index) AS last FROM records WHERE kind = 'source_started' GROUP BY source
) b ON b.source = s.source
WHERE s.ended_at IS NOT NULL OR b.last > s.lake_index
ORDER BY s."time", s.lake_index"#;

/// Selects the start records that have no matching end record.
const OPEN: &str = r#"
SELECT i.* FROM records i WHERE i.kind = '{begin}'
  AND NOT EXISTS (SELECT 1 FROM records o
    WHERE o.kind = '{end}' AND o.source = i.source AND o.{id} = i.{id})
  AND NOT EXISTS (SELECT 1 FROM records b
    WHERE b.kind = 'source_started' AND b.source = i.source AND b.lake_index > i.lake_index)"#;

/// Selects the end records whose start record was set aside.
const LATE: &str = r#"
SELECT o.* FROM records o WHERE o.kind = '{end}'
  AND NOT EXISTS (SELECT 1 FROM records i
    WHERE i.kind = '{begin}' AND i.source = o.source AND i.{id} = o.{id})"#;

/// The start record kind, the end record kind, and the id column that links them.
const PAIRS: [[&str; 3]; 2] =
    [["intent", "outcome", "statement_id"], ["session_opened", "session_closed", "session_id"]];

/// Selects the latest receive time. Files of earlier versions have none, so it falls back to `at`.
const NEWEST: &str = r#"SELECT max(coalesce(received_at, "at")) FROM records"#;

/// A sort order that clusters the accesses to each column.
const ACCESS_ORDER: &str = r#"
ORDER BY relation_name, column_name, "time", source, seq, schema_name, operation, tag, masked"#;

/// Returns a hash of the column version and of all SQL that derives the tables.
pub(super) fn projection() -> String {
    let texts = [STATEMENTS, ACCESS, ACCESS_ORDER, SESSIONS, EVENTS, ENDED, OPEN, LATE];
    sha256(format!("{} {}", columns::VERSION, texts.concat()).as_bytes())
}

/// The records of statements and sessions that were open at some lake index.
#[derive(Debug, Default)]
pub(crate) struct Open {
    pub(crate) records: Vec<RecordBatch>,
    /// True if other open records were set aside. Their end records may still arrive.
    pub(crate) are_aside: bool,
}

/// The rows that a range of records adds to each table.
#[derive(Debug)]
pub(crate) struct Rows {
    /// For each table of [`Table::OF_PARTS`].
    pub(crate) parts: BTreeMap<Table, RecordBatch>,
    /// All records that are still open. They replace the previous open records.
    pub(crate) open: RecordBatch,
    /// True if `open` is too large to reread in every step. It is then set aside, and the next step
    /// starts with no open records.
    pub(crate) is_aside: bool,
    /// The receive time of the newest record, in microseconds of Unix time.
    pub(crate) newest: i64,
}

/// Derives the tables from the records in `range` of the lake in `lake`, and from those that were `open` before it.
pub(crate) fn derive(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    range: Range<u64>,
    open: Open,
) -> std::result::Result<Rows, StoreError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(rows(lake, files, range, open))
    };
    // Use a dedicated thread, so as not to block ingest.
    let done = std::thread::scope(|scope| scope.spawn(run).join());
    let done = done.unwrap_or_else(|_| Err(DataFusionError::Execution("it panicked".to_owned())));
    done.map_err(StoreError::Derived)
}

async fn rows(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    range: Range<u64>,
    open: Open,
) -> Result<Rows> {
    // Disable spilling: record contents must not be written anywhere else in cleartext.
    let nowhere = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(GreedyMemoryPool::new(MEMORY_BYTES_MAX)))
        .with_disk_manager_builder(nowhere)
        .build_arc()?;
    register_stores(&runtime, lake)?;
    let snapshot = Arc::new(Snapshot { files: Arc::clone(files), ..Snapshot::default() });
    let new = || -> Arc<dyn TableProvider> {
        let selection = Selection::Range(range.clone());
        Arc::new(Files::of(Arc::clone(&snapshot), selection, columns::schema()))
    };
    let mut left = left(open.are_aside);
    left.push_str(" ORDER BY lake_index");
    let open = Arc::new(MemTable::try_new(columns::schema(), vec![open.records])?);
    // Their texts may be long.
    let overlaps = |file: &&DataFile| file.first < range.end && file.end() > range.start;
    let at_once = files.iter().filter(overlaps).map(part_records).min().unwrap_or(1);
    let all = over(&runtime, at_once, vec![new(), open])?;
    let new = over(&runtime, at_once, vec![new()])?;
    let ended = |of| ENDED.replace("{all}", of);
    let mut parts = BTreeMap::new();
    for (table, records, sql) in [
        (Table::Access, &new, format!("{ACCESS}{ACCESS_ORDER}")),
        (Table::Events, &new, format!("{EVENTS} ORDER BY lake_index")),
        (Table::Sessions, &all, ended(SESSIONS)),
        (Table::Statements, &all, ended(STATEMENTS)),
    ] {
        parts.insert(table, collect(records.sql(&sql).await?).await?);
    }
    let open = collect(all.sql(&left).await?).await?;
    let is_aside = bytes_of_records(&open) > OPEN_BYTES_MAX;
    let newest = collect(new.sql(NEWEST).await?).await?;
    let newest = as_timestamp_microsecond_array(newest.column(0))?;
    let newest = newest.iter().flatten().next().unwrap_or_default();
    Ok(Rows { parts, open, is_aside, newest })
}

/// Returns SQL that selects the open records. With `are_aside`, it also selects end records whose
/// start is missing.
fn left(are_aside: bool) -> String {
    let kinds = [OPEN, LATE].into_iter().take(if are_aside { 2 } else { 1 });
    let of = |sql: &str, [begin, end, id]: [&str; 3]| {
        sql.replace("{begin}", begin).replace("{end}", end).replace("{id}", id)
    };
    let all = kinds.flat_map(|sql| PAIRS.map(|pair| of(sql, pair)));
    all.collect::<Vec<_>>().join(" UNION ALL ")
}

/// Returns a session in which `records` is the union of `tables`, with a batch size of `at_once`.
pub(crate) fn over(
    runtime: &Arc<RuntimeEnv>,
    at_once: usize,
    tables: Vec<Arc<dyn TableProvider>>,
) -> Result<SessionContext> {
    let config = crate::reading::config().with_target_partitions(1).with_batch_size(at_once);
    let context = SessionContext::new_with_config_rt(config, Arc::clone(runtime));
    let mut all: Option<DataFrame> = None;
    for table in tables {
        let table = context.read_table(table)?;
        all = Some(match all {
            Some(all) => all.union(table)?,
            None => table,
        });
    }
    if let Some(all) = all {
        context.register_table("records", all.into_view())?;
    }
    Ok(context)
}

async fn collect(rows: DataFrame) -> Result<RecordBatch> {
    let schema = plain(rows.schema().as_arrow());
    let batches = rows.collect().await?;
    let again =
        |batch: &RecordBatch| RecordBatch::try_new(Arc::clone(&schema), batch.columns().to_vec());
    let batches = batches.iter().map(again).collect::<std::result::Result<Vec<_>, _>>()?;
    Ok(concat_batches(&schema, &batches)?)
}

/// Returns the schema as files store it: names and types only, all nullable.
pub(crate) fn plain(schema: &Schema) -> SchemaRef {
    let fields = schema.fields().iter();
    let fields = fields.map(|field| Field::new(field.name(), field.data_type().clone(), true));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}
