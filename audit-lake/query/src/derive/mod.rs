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

async fn derive_rows(
    lake: &Path,
    files: &Arc<Vec<DataFile>>,
    range: Range<u64>,
    open: OpenRecords,
) -> Result<DerivedRows> {
    // Disable spilling: record contents must not be written anywhere else in cleartext.
    let nowhere = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(GreedyMemoryPool::new(MEMORY_BYTES_MAX)))
        .with_disk_manager_builder(nowhere)
        .build_arc()?;
    register_object_stores(&runtime, lake)?;

    let snapshot = Arc::new(LakeSnapshot { files: Arc::clone(files), ..LakeSnapshot::default() });
    let new = || -> Arc<dyn TableProvider> {
        let selection = RowSubset::Range(range.clone());
        Arc::new(LakeTableProvider::from_snapshot(
            Arc::clone(&snapshot),
            selection,
            columns::schema(),
        ))
    };

    let mut left = open_records_sql(open.has_set_aside);
    left.push_str(" ORDER BY lake_index");
    let open = Arc::new(MemTable::try_new(columns::schema(), vec![open.records])?);
    // Their texts may be long.
    let overlaps = |file: &&DataFile| file.first < range.end && file.end_index() > range.start;
    let at_once = files.iter().filter(overlaps).map(records_per_read_batch).min().unwrap_or(1);
    let all = session_with_records_union(&runtime, at_once, vec![new(), open])?;
    let new = session_with_records_union(&runtime, at_once, vec![new()])?;

    let ended = |of| ENDED_ROWS_SQL.replace("{all}", of);
    let mut parts = BTreeMap::new();
    for (table, records, sql) in [
        (DerivedTable::Access, &new, format!("{ACCESS}{ACCESS_ORDER}")),
        (DerivedTable::Events, &new, format!("{EVENTS} ORDER BY lake_index")),
        (DerivedTable::Disclosures, &new, format!("{DISCLOSURES} ORDER BY lake_index")),
        (DerivedTable::Sessions, &all, ended(SESSIONS)),
        (DerivedTable::Statements, &all, ended(STATEMENTS)),
    ] {
        parts.insert(table, collect_into_batch(records.sql(&sql).await?).await?);
    }

    let open = collect_into_batch(all.sql(&left).await?).await?;
    let is_set_aside = total_record_bytes(&open) > OPEN_RECORD_BYTES_MAX;
    let newest = collect_into_batch(new.sql(LATEST_RECEIVE_TIME_SQL).await?).await?;
    let newest = as_timestamp_microsecond_array(newest.column(0))?;
    let newest = newest.iter().flatten().next().unwrap_or_default();

    Ok(DerivedRows { parts, open, is_set_aside, newest })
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
