//! Computes the rows of the derived tables for a range of records.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion::catalog::TableProvider;
use datafusion::common::cast::as_timestamp_microsecond_array;
use datafusion::datasource::MemTable;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion::execution::memory_pool::GreedyMemoryPool;
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use datafusion::prelude::{DataFrame, SessionContext};
use writ_lake_store::delta::table::DataFile;
use writ_lake_store::derived::tables::{
    ACCESS_ORDER, DerivedRows, ENDED_ROWS_SQL, LATEST_RECEIVE_TIME_SQL, OpenRecords,
    open_records_sql, storage_schema,
};
use writ_lake_store::derived::{DerivedTable, OPEN_RECORD_BYTES_MAX};
use writ_lake_store::error::StoreError;
use writ_lake_store::lake_view::LakeSnapshot;
use writ_lake_store::records::columns;
use writ_lake_store::records::data_files::{records_per_read_batch, total_record_bytes};
use writ_lake_store::views::{ACCESS, DISCLOSURES, EVENTS, SESSIONS, STATEMENTS};

use crate::provider::{LakeTableProvider, RowSubset, register_object_stores};

/// The memory limit for the sorts and joins of one part, in bytes.
const MEMORY_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Derives the tables from the records in `range` of the lake in `lake`, and from those that were `open` before it.
pub fn derive_tables(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    range: Range<u64>,
    open: OpenRecords,
) -> std::result::Result<DerivedRows, StoreError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(derive_rows(lake, files, range, open))
    };
    // Use a dedicated thread, so as not to block ingest.
    let done = std::thread::scope(|scope| scope.spawn(run).join());
    let done = done.unwrap_or_else(|_| Err(DataFusionError::Execution("it panicked".to_owned())));
    done.map_err(|error| StoreError::Derived(error.into()))
}

/// Computes the rows that the audit records in `range` add to each derived table. These tables
/// summarize the records, for example with one row for each statement or session.
///
/// A statement or session can start in one range and end in a later one. Until then, its records
/// are open. `open` holds those left by earlier ranges, and the result has those for the next
/// range.
async fn derive_rows(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    range: Range<u64>,
    open: OpenRecords,
) -> Result<DerivedRows> {
    let runtime = build_runtime_without_spilling(lake)?;
    let snapshot = Arc::new(LakeSnapshot { files: Arc::clone(files), ..LakeSnapshot::default() });
    let new_records = || -> Arc<dyn TableProvider> {
        let selection = RowSubset::Range(range.clone());
        let snapshot = Arc::clone(&snapshot);
        Arc::new(LakeTableProvider::from_snapshot(snapshot, selection, columns::schema()))
    };
    let open_records = Arc::new(MemTable::try_new(columns::schema(), vec![open.records])?);

    // The tables are defined in SQL. Some read only the new records, and others need the open ones
    // too, so each set gets its own SQL session.
    let batch_rows = batch_size_for_range(files, &range);
    let new_and_open =
        session_with_records_union(&runtime, batch_rows, vec![new_records(), open_records])?;
    let new_only = session_with_records_union(&runtime, batch_rows, vec![new_records()])?;
    let parts = query_derived_tables(&new_only, &new_and_open).await?;

    // Find the records that are still open. If they are too large to read again in every step, the
    // caller sets them aside, and the next step starts without them.
    let still_open_sql = format!("{} ORDER BY lake_index", open_records_sql(open.has_set_aside));
    let still_open_query = new_and_open.sql(&still_open_sql).await?;
    let still_open = collect_into_batch(still_open_query).await?;
    let is_set_aside = total_record_bytes(&still_open) > OPEN_RECORD_BYTES_MAX;

    let newest = query_newest_receive_time(&new_only).await?;
    Ok(DerivedRows { parts, open: still_open, is_set_aside, newest })
}

/// Builds a runtime that reads the files of `lake`. It cannot spill, because record contents must
/// not be written anywhere else in cleartext.
fn build_runtime_without_spilling(lake: &Path) -> Result<Arc<RuntimeEnv>> {
    let no_disk = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(GreedyMemoryPool::new(MEMORY_BYTES_MAX)))
        .with_disk_manager_builder(no_disk)
        .build_arc()?;
    register_object_stores(&runtime, lake)?;
    Ok(runtime)
}

/// Returns the smallest batch size that any file in `range` needs, because records may be long.
fn batch_size_for_range(files: &[DataFile], range: &Range<u64>) -> usize {
    let overlaps = |file: &&DataFile| file.first < range.end && file.end_index() > range.start;
    files.iter().filter(overlaps).map(records_per_read_batch).min().unwrap_or(1)
}

/// Computes the new rows of each derived table. The session `new_only` reads the new records, and
/// `new_and_open` also reads the earlier ones of unfinished sessions and statements.
async fn query_derived_tables(
    new_only: &SessionContext,
    new_and_open: &SessionContext,
) -> Result<BTreeMap<DerivedTable, RecordBatch>> {
    // A session or statement gets its row when it ends. Its start may precede the new records.
    let queries = [
        (DerivedTable::Access, new_only, format!("{ACCESS}{ACCESS_ORDER}")),
        (DerivedTable::Events, new_only, format!("{EVENTS} ORDER BY lake_index")),
        (DerivedTable::Disclosures, new_only, format!("{DISCLOSURES} ORDER BY lake_index")),
        (DerivedTable::Sessions, new_and_open, ENDED_ROWS_SQL.replace("{all}", SESSIONS)),
        (DerivedTable::Statements, new_and_open, ENDED_ROWS_SQL.replace("{all}", STATEMENTS)),
    ];

    let mut parts = BTreeMap::new();
    for (table, session, sql) in queries {
        let query = session.sql(&sql).await?;
        let rows = collect_into_batch(query).await?;
        parts.insert(table, rows);
    }
    Ok(parts)
}

/// Returns the receive time of the newest record that `session` reads.
async fn query_newest_receive_time(session: &SessionContext) -> Result<i64> {
    let query = session.sql(LATEST_RECEIVE_TIME_SQL).await?;
    let batch = collect_into_batch(query).await?;
    let times = as_timestamp_microsecond_array(batch.column(0))?;
    Ok(times.iter().flatten().next().unwrap_or_default())
}

/// Returns a session in which `records` is the union of `tables`, with a batch size of `at_once`.
pub(crate) fn session_with_records_union(
    runtime: &Arc<RuntimeEnv>,
    at_once: usize,
    tables: Vec<Arc<dyn TableProvider>>,
) -> Result<SessionContext> {
    let config = crate::parquet_reader::base_session_config()
        .with_target_partitions(1)
        .with_batch_size(at_once);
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

async fn collect_into_batch(rows: DataFrame) -> Result<RecordBatch> {
    let schema = storage_schema(rows.schema().as_arrow());
    let batches = rows.collect().await?;
    let again =
        |batch: &RecordBatch| RecordBatch::try_new(Arc::clone(&schema), batch.columns().to_vec());
    let batches = batches.iter().map(again).collect::<std::result::Result<Vec<_>, _>>()?;
    Ok(concat_batches(&schema, &batches)?)
}
