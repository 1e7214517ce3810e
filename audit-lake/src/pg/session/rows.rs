//! The answer of a query, row by row. The engine begins when the first is wanted, so a cursor that is never asked costs nothing.

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, StringArray};
use datafusion::common::utils::memory::get_record_batch_memory_size;
use datafusion::error::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::execute_stream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use writ_model::sqlstate::TOO_LARGE;

use super::runner::Caller;
use super::running::survive;
use crate::dialect::fault::{Fault, OUT_OF_MEMORY, fault};
use crate::dialect::unmarked;
use crate::dialect::values::{Kind, Reader, Value, Zone, binary, text};

/// What wants the memory where a join does not fit, in the words of the engine.
const QUICK_JOIN: &str = "HashJoinInput";
/// How many rows the other joins work on at once: of each sorted run some are in memory, and they may be long.
const SORTED_ROWS_AT_ONCE: usize = 64;

/// The longest row, in bytes: the engine has a value once that stands in many columns, a message has it for each.
const ROW_BYTES_MAX: usize = 32 * 1024 * 1024;

/// How many bytes a [`Column`] takes at most.
pub(super) const COLUMN_BYTES: usize = 128;

/// Its name and its type.
pub(super) type Column = (String, Kind);

/// Which values are binary, as a client says it: nothing, one number for all, or one for each.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Formats(pub(super) Vec<i16>);

impl Formats {
    pub(super) fn is_binary(&self, at: usize) -> bool {
        self.0.get(if self.0.len() == 1 { 0 } else { at }) == Some(&1)
    }

    pub(super) fn fit(&self, count: usize) -> bool {
        self.0.len() <= 1 || self.0.len() == count
    }
}

enum Source {
    Waiting(Box<(LogicalPlan, SessionState)>),
    Running(SendableRecordBatchStream),
    Ended,
}

pub(super) struct Rows {
    pub(super) columns: Vec<Column>,
    source: Source,
    /// The rows that the engine gave last, and those of them that are left.
    batch: (Vec<Reader>, std::ops::Range<usize>),
    /// What they take while nobody asks for them, and how many bytes that is.
    parked: (MemoryReservation, usize),
    /// That of the session when the last were asked for.
    zone: Zone,
}

/// What `EXPLAIN` says, with the statement's own names.
fn readable(plans: &RecordBatch) -> Result<RecordBatch> {
    let plain = |column: &ArrayRef| match column.as_string_opt::<i32>() {
        Some(texts) => Arc::new(texts.iter().map(|it| it.map(unmarked)).collect::<StringArray>()),
        None => Arc::clone(column),
    };
    Ok(RecordBatch::try_new(plans.schema(), plans.columns().iter().map(plain).collect())?)
}

/// Runs a plan up to its first rows.
fn begun<'p>(
    plan: &'p LogicalPlan,
    state: &'p SessionState,
    caller: &'p mut Caller,
) -> BoxFuture<'p, Result<(Option<RecordBatch>, SendableRecordBatchStream)>> {
    let run = async move {
        let planned = state.create_physical_plan(plan).await?;
        // That it reads the lake is sent now, where it does.
        caller.link().flush().await?;
        let mut rest = execute_stream(planned, state.task_ctx())?;
        if matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_)) {
            rest = Box::pin(RecordBatchStreamAdapter::new(
                rest.schema(),
                rest.map(|it| readable(&it?)),
            ));
        }
        Ok((rest.try_next().await?, rest))
    };
    survive(run).boxed()
}

impl Rows {
    pub(super) fn new(columns: Vec<Column>, plan: LogicalPlan, state: SessionState) -> Self {
        Self {
            columns,
            parked: (MemoryConsumer::new("cursor").register(&state.runtime_env().memory_pool), 0),
            source: Source::Waiting(Box::new((plan, state))),
            batch: (Vec::new(), 0..0),
            zone: Zone::UTC,
        }
    }

    /// The place of the next row; `None`: there is no more. After an error there is none either.
    pub(super) async fn next(&mut self, zone: Zone, caller: &mut Caller) -> Result<Option<usize>> {
        self.zone = zone;
        loop {
            if let Some(row) = self.batch.1.next() {
                return Ok(Some(row));
            }
            self.batch.0.clear();
            self.parked.0.free();
            self.parked.1 = 0;
            let (batch, rest) = match std::mem::replace(&mut self.source, Source::Ended) {
                Source::Waiting(query) => first(query.0, query.1, caller).await?,
                Source::Running(mut rest) => (rest.try_next().await?, rest),
                Source::Ended => return Ok(None),
            };
            let Some(batch) = batch else { return Ok(None) };
            self.batch = (
                batch
                    .columns()
                    .iter()
                    .map(|column| Reader::of(column, zone))
                    .collect::<Result<_>>()?,
                0..batch.num_rows(),
            );
            (self.source, self.parked.1) =
                (Source::Running(rest), get_record_batch_memory_size(&batch));
            // An answer that is there at once would never let a request to cancel be heard.
            tokio::task::yield_now().await;
        }
    }

    /// No more are asked for now. A session may keep many like this, so they count in its share.
    pub(super) fn park(&mut self) -> Result<()> {
        self.parked.0.try_resize(self.parked.1)
    }

    /// Those of a row that [`Self::next`] has just named, each with its type.
    fn values(&self, row: usize) -> impl Iterator<Item = Result<(Value<'_>, &Kind)>> {
        let mut bytes = 0;
        self.batch.0.iter().zip(&self.columns).map(move |(column, (_, kind))| {
            let value = column.get(row)?;
            bytes += value.items().iter().chain([&value]).map(|part| 1 + part.bytes().len()).sum::<usize>();
            if bytes > ROW_BYTES_MAX {
                return Err(fault(TOO_LARGE, format!("a row may have {ROW_BYTES_MAX} bytes; ask for fewer columns, or for shorter ones")));
            }
            Ok((value, kind))
        })
    }

    /// As a `DataRow` has it, and `COPY` in its binary format.
    pub(super) fn write(&self, row: usize, formats: &Formats, out: &mut BytesMut) -> Result<()> {
        out.put_u16(self.columns.len() as u16);
        self.values(row).enumerate().try_for_each(|(at, value)| {
            let (value, kind) = value?;
            binary::framed(&value, out, |out| match formats.is_binary(at) {
                true => binary::write(&value, kind, out),
                false => {
                    text::write(&value, kind, self.zone).map(|text| out.put_slice(text.as_bytes()))
                }
            })
        })
    }

    /// `None` is NULL.
    pub(super) fn texts(&self, row: usize) -> Result<Vec<Option<String>>> {
        let written = |(value, kind): (Value<'_>, _)| {
            (!value.is_null())
                .then(|| Ok(text::write(&value, kind, self.zone)?.into_owned()))
                .transpose()
        };
        self.values(row).map(|value| written(value?)).collect()
    }
}

/// The engine's quick joins keep one side in memory and fail where it is too large, always before their first row. Those that sort both sides go
/// on with the disk, so a statement that failed so runs again with them.
async fn first(
    plan: LogicalPlan,
    mut state: SessionState,
    caller: &mut Caller,
) -> Result<(Option<RecordBatch>, SendableRecordBatchStream)> {
    match begun(&plan, &state, caller).await {
        Err(error)
            if Fault::of(&error).state == OUT_OF_MEMORY
                && error.to_string().contains(QUICK_JOIN) =>
        {
            let config = state.config_mut();
            *config = config.clone().with_batch_size(config.batch_size().min(SORTED_ROWS_AT_ONCE));
            config.options_mut().optimizer.prefer_hash_join = false;
            begun(&plan, &state, caller).await
        }
        answer => answer,
    }
}
