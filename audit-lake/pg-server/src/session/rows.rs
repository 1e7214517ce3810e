//! A query's result, read row by row. Execution starts when the first row is requested, so a cursor
//! that is never fetched costs nothing.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use writ_lake_pg_dialect::error::{OUT_OF_MEMORY, PgError, pg_error};
use writ_lake_pg_dialect::strip_internal_name_suffixes;
use writ_lake_pg_dialect::values::{PgTimeZone, PgType, PgValue, ValueReader, binary, text};
use writ_lake_query::plan::join_sides;
use writ_lake_query::plan::join_sides::JoinMeasurement;
use writ_model::sqlstate::TOO_LARGE;

use super::cancellation::catch_panic;
use super::runner::SessionConnection;

/// Substrings of DataFusion's out-of-memory errors. `JOIN` matches any join, and `HASH_JOIN_OOM_MARKER` a
/// hash join, which could be replaced by a sort-merge join.
const JOIN_OOM_MARKER: &str = "Join";
const HASH_JOIN_OOM_MARKER: &str = "HashJoinInput";
/// The approximate batch size for a sort-merge join, in bytes. That much of each sorted run is in
/// memory.
const MERGE_JOIN_BATCH_BYTES: usize = 256 * 1024;
/// The batch size for a sort-merge join if rows are long, in rows.
const MERGE_JOIN_BATCH_ROWS: usize = 64;

/// The maximum size of a row, in bytes. DataFusion stores a value once even if it appears in many
/// columns, but a message repeats it for each.
const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The maximum size of a [`ResultColumn`], in bytes.
pub(super) const COLUMN_METADATA_BYTES: usize = 128;

/// The name and type of a result column.
pub(super) type ResultColumn = (String, PgType);

/// A client's format codes: none for all text, one for all values, or one per value.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct FormatCodes(pub(super) Vec<i16>);

impl FormatCodes {
    pub(super) fn is_binary(&self, at: usize) -> bool {
        self.0.get(if self.0.len() == 1 { 0 } else { at }) == Some(&1)
    }

    pub(super) fn is_valid_for_count(&self, count: usize) -> bool {
        self.0.len() <= 1 || self.0.len() == count
    }
}

enum ResultSource {
    Waiting(Box<(LogicalPlan, SessionState)>),
    Running(SendableRecordBatchStream),
    Ended,
}

pub(super) struct ResultRows {
    pub(super) columns: Vec<ResultColumn>,
    source: ResultSource,
    /// The current batch, and the range of its rows that have not been read.
    batch: (Vec<ValueReader>, std::ops::Range<usize>),
    /// The reservation that holds the batch's memory between fetches, and the batch's size in
    /// bytes.
    idle_reservation: (MemoryReservation, usize),
    /// The session's time zone at the latest fetch.
    zone: PgTimeZone,
}

/// Removes internal name suffixes from `EXPLAIN` output.
fn strip_name_suffixes_from_explain(plans: &RecordBatch) -> Result<RecordBatch> {
    let plain = |column: &ArrayRef| match column.as_string_opt::<i32>() {
        Some(texts) => Arc::new(
            texts.iter().map(|it| it.map(strip_internal_name_suffixes)).collect::<StringArray>(),
        ),
        None => Arc::clone(column),
    };
    Ok(RecordBatch::try_new(plans.schema(), plans.columns().iter().map(plain).collect())?)
}

/// A result whose first batch has been computed.
struct StartedResult {
    first_batch: Option<RecordBatch>,
    rest: SendableRecordBatchStream,
}

/// Runs a plan up to its first batch. If `physical_plan` is `None`, DataFusion creates one.
fn run_to_first_batch<'p>(
    plan: &'p LogicalPlan,
    physical_plan: Option<Arc<dyn ExecutionPlan>>,
    state: &'p SessionState,
    caller: &'p mut SessionConnection,
) -> BoxFuture<'p, Result<StartedResult>> {
    let run = async move {
        let physical_plan = match physical_plan {
            Some(given) => given,
            None => state.create_physical_plan(plan).await?,
        };

        // If the query reads the lake, send that notice now.
        caller.queue_report_and_get_stream().flush().await?;
        let mut batches = execute_stream(physical_plan, state.task_ctx())?;

        // `EXPLAIN` must not show the internal suffixes of names.
        if matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_)) {
            let schema = batches.schema();
            let stripped = batches.map(|batch| strip_name_suffixes_from_explain(&batch?));
            batches = Box::pin(RecordBatchStreamAdapter::new(schema, stripped));
        }

        let first_batch = batches.try_next().await?;
        Ok(StartedResult { first_batch, rest: batches })
    };
    catch_panic(run).boxed()
}

impl ResultRows {
    pub(super) fn new(columns: Vec<ResultColumn>, plan: LogicalPlan, state: SessionState) -> Self {
        Self {
            columns,
            idle_reservation: (
                MemoryConsumer::new("cursor").register(&state.runtime_env().memory_pool),
                0,
            ),
            source: ResultSource::Waiting(Box::new((plan, state))),
            batch: (Vec::new(), 0..0),
            zone: PgTimeZone::UTC,
        }
    }

    /// Advances to the next row of the result, and returns its index in the current batch. Returns
    /// `None` at the end, and on any call after an error. The first call starts the query.
    pub(super) async fn advance_to_next_row(
        &mut self,
        zone: PgTimeZone,
        caller: &mut SessionConnection,
    ) -> Result<Option<usize>> {
        self.zone = zone;
        loop {
            let (readers, unread_rows) = &mut self.batch;
            if let Some(row) = unread_rows.next() {
                return Ok(Some(row));
            }

            // The batch is exhausted. Release it, and the memory that was reserved for it between
            // fetches, before the next one is computed.
            let (reservation, batch_bytes) = &mut self.idle_reservation;
            readers.clear();
            reservation.free();
            *batch_bytes = 0;

            // The source stays `Ended` unless another batch arrives, so an error ends the result.
            let source = std::mem::replace(&mut self.source, ResultSource::Ended);
            let (next_batch, stream) = match source {
                ResultSource::Waiting(query) => {
                    let (plan, state) = *query;
                    let started = start_plan_retrying_join_oom(plan, state, caller).await?;
                    (started.first_batch, started.rest)
                }
                ResultSource::Running(mut stream) => (stream.try_next().await?, stream),
                ResultSource::Ended => return Ok(None),
            };
            let Some(batch) = next_batch else { return Ok(None) };

            // Make this the current batch. It may be empty, in which case the loop fetches another.
            let mut new_readers = Vec::new();
            for column in batch.columns() {
                new_readers.push(ValueReader::from_array(column, zone)?);
            }
            *readers = new_readers;
            *unread_rows = 0..batch.num_rows();
            *batch_bytes = get_record_batch_memory_size(&batch);
            self.source = ResultSource::Running(stream);

            // Yield, or a result that is always ready could never be cancelled.
            tokio::task::yield_now().await;
        }
    }

    /// Charges the current batch to the user's memory share between fetches, because a session may
    /// keep many cursors open.
    pub(super) fn reserve_memory_for_held_batch(&mut self) -> Result<()> {
        self.idle_reservation.0.try_resize(self.idle_reservation.1)
    }

    /// Returns the values and types of the row that [`Self::advance_to_next_row`] has just returned.
    fn row_values(&self, row: usize) -> impl Iterator<Item = Result<(PgValue<'_>, &PgType)>> {
        let mut bytes = 0;
        self.batch.0.iter().zip(&self.columns).map(move |(column, (_, kind))| {
            let value = column.get(row)?;
            bytes += value.items().iter().chain([&value]).map(|part| 1 + part.bytes().len()).sum::<usize>();
            if bytes > ROW_BYTES_MAX {
                return Err(pg_error(TOO_LARGE, format!("a row may have at most {ROW_BYTES_MAX} bytes; select fewer or shorter columns")));
            }
            Ok((value, kind))
        })
    }

    /// Writes a row in the layout of `DataRow`, which binary `COPY` also uses.
    pub(super) fn write_data_row(
        &self,
        row: usize,
        formats: &FormatCodes,
        out: &mut BytesMut,
    ) -> Result<()> {
        out.put_u16(self.columns.len() as u16);
        self.row_values(row).enumerate().try_for_each(|(at, value)| {
            let (value, kind) = value?;
            binary::write_length_prefixed(&value, out, |out| match formats.is_binary(at) {
                true => binary::encode_value(&value, kind, out),
                false => {
                    text::format(&value, kind, self.zone).map(|text| out.put_slice(text.as_bytes()))
                }
            })
        })
    }

    /// Returns a row's values in text format. `None` is NULL.
    pub(super) fn row_as_text(&self, row: usize) -> Result<Vec<Option<String>>> {
        let written = |(value, kind): (PgValue<'_>, _)| {
            (!value.is_null())
                .then(|| Ok(text::format(&value, kind, self.zone)?.into_owned()))
                .transpose()
        };
        self.row_values(row).map(|value| written(value?)).collect()
    }
}

fn is_out_of_memory(answer: &Result<StartedResult>, wanted_by: &str) -> bool {
    answer.as_ref().is_err_and(|error| {
        PgError::from_datafusion(error).state == OUT_OF_MEMORY
            && error.to_string().contains(wanted_by)
    })
}

/// Runs a plan up to its first batch, retrying if a join runs out of memory.
///
/// DataFusion's fast joins keep one side in memory and fail before their first row if it is too
/// large. The first retry builds on the sides that are actually smaller. Later retries use
/// sort-merge joins, which can spill to disk.
async fn start_plan_retrying_join_oom(
    plan: LogicalPlan,
    mut state: SessionState,
    caller: &mut SessionConnection,
) -> Result<StartedResult> {
    let mut result = run_to_first_batch(&plan, None, &state, caller).await;
    if !is_out_of_memory(&result, JOIN_OOM_MARKER) {
        return result;
    }
    let mut has_hash_join_failed = is_out_of_memory(&result, HASH_JOIN_OOM_MARKER);

    // First retry: measure the joins' inputs. That gives a new plan only if one side of every join
    // fits in memory.
    let measuring = join_sides::measure_join_input_sizes(&plan, &state);
    let JoinMeasurement { plan: measured_plan, row_bytes } = catch_panic(measuring).boxed().await?;
    if measured_plan.is_some() {
        result = run_to_first_batch(&plan, measured_plan, &state, caller).await;
        has_hash_join_failed |= is_out_of_memory(&result, HASH_JOIN_OOM_MARKER);
    }

    // Later retries: only a hash join can be replaced by a sort-merge join, so one must have
    // failed. We try each batch size for as long as any operator runs out of memory.
    // `is_out_of_memory` searches the message for a marker, and the empty marker always matches.
    let any_operator = "";
    for batch_rows in merge_join_batch_sizes(row_bytes) {
        if has_hash_join_failed && is_out_of_memory(&result, any_operator) {
            switch_to_merge_joins(&mut state, batch_rows);
            result = run_to_first_batch(&plan, None, &state, caller).await;
        }
    }

    result
}

/// Returns the batch sizes to try for sort-merge joins over rows of `row_bytes`, largest first.
fn merge_join_batch_sizes(row_bytes: usize) -> Vec<usize> {
    // The last attempt has small batches, because rows that were not measured may be longer.
    let measured_batch_rows = MERGE_JOIN_BATCH_BYTES / row_bytes;
    if measured_batch_rows > MERGE_JOIN_BATCH_ROWS {
        vec![measured_batch_rows, MERGE_JOIN_BATCH_ROWS]
    } else {
        vec![MERGE_JOIN_BATCH_ROWS]
    }
}

/// Makes `state` plan sort-merge joins, with batches of at most `batch_rows`.
fn switch_to_merge_joins(state: &mut SessionState, batch_rows: usize) {
    let config = state.config_mut();
    let batch_size = config.batch_size().min(batch_rows);
    *config = config.clone().with_batch_size(batch_size);
    config.options_mut().optimizer.prefer_hash_join = false;
}
