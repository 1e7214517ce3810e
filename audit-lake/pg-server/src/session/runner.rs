//! The runner's side of a query: plans it and sends its rows on request.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use datafusion::error::Result;
use datafusion::execution::session_state::SessionState;
use datafusion::logical_expr::LogicalPlan;
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;
use writ_lake_pg_dialect::error::{INTERNAL_ERROR, pg_error, wrap_external_error};
use writ_lake_pg_dialect::values::{PgValue, binary, text};
use writ_lake_pg_dialect::{CancelFlag, PlannedQuery, QueryParameter, StatementContext};
use writ_lake_query::plan::pin_snapshot::pin_scans_to_snapshot;
use writ_lake_query::plan::read_detection::LakeReadFlag;
use writ_lake_query::sql::SqlEngine;
use writ_lake_query::task_tracker::QueryTasks;
use writ_lake_store::lake_view::LakeSnapshot;
use writ_model::sqlstate::TOO_LARGE;

use super::cancellation::catch_panic;
use super::commands::{QueryPurpose, SessionCommand};
use super::message_stream::MessageStream;
use super::rows::ResultRows;
use super::runner_protocol::{
    FetchRequest, PlanRequest, PlanSummary, RawParameter, RowEncoding, RunnerReply, RunnerRequest,
    SerializedSnapshot, SnapshotChoice,
};
use super::{copy_out, parsing, runner_protocol};
use crate::auditor::AuditorHeader;
use crate::listen::DisconnectDetector;
use crate::query_report;

/// The maximum number of result columns, as in PostgreSQL.
const COLUMNS_MAX: usize = 1_664;
/// The type byte of `DataRow`.
const DATA_ROW_TYPE: u8 = b'D';
/// How long DataFusion works ahead for an idle cursor before it is paused. No timeout applies to
/// that work, and it holds no statement slot.
const READ_AHEAD_TIME_MAX: Duration = Duration::from_millis(500);
/// The number of auditors whose catalog is cached. Building one takes longer than most statements,
/// and several megabytes.
const CACHED_CATALOGS_MAX: usize = 8;

/// Executes queries for sessions.
#[derive(Debug, Clone)]
pub(crate) struct QueryExecutor {
    engine: SqlEngine,
    /// The runtime on which DataFusion runs.
    runtime: Handle,
    /// The cached initial session state of recent auditors, most recent first.
    state_cache: Arc<Mutex<VecDeque<(AuditorHeader, SessionState)>>>,
}

/// The connection back to the session. All output passes through here, so the notice that the lake
/// is read always comes first.
pub(super) struct SessionConnection {
    stream: MessageStream,
    read_flag: Arc<LakeReadFlag>,
}

impl SessionConnection {
    pub(super) fn queue_report_and_get_stream(&mut self) -> &mut MessageStream {
        if self.read_flag.take() {
            runner_protocol::queue_message(&mut self.stream, &RunnerReply::Reads);
        }
        &mut self.stream
    }
}

impl QueryExecutor {
    /// Creates a runner whose queries run on the current runtime.
    pub(crate) fn new(engine: SqlEngine) -> Self {
        Self { engine, runtime: Handle::current(), state_cache: Arc::default() }
    }

    /// Serves one query until the session closes the connection, and closes this side once all the
    /// query's work has stopped.
    ///
    /// Call this on a runtime that queries cannot keep busy.
    pub(crate) async fn serve_one_query(self, stream: UnixStream) -> io::Result<()> {
        let same = DisconnectDetector::from_socket(&stream)?;
        let stop = CancelFlag::default();
        let work = QueryTasks::new();
        let threads = self.runtime.clone();
        let caller =
            SessionConnection { stream: MessageStream::new(stream), read_flag: Arc::default() };
        let answer = work.clone().track(self.handle_requests(caller, stop.clone(), work.clone()));
        let answer = AbortOnDropHandle::new(threads.spawn(answer));
        tokio::select! {
            () = same.wait_closed() => {}
            // The task ends only when the connection does.
            _closed = answer => {}
        }
        stop.set();
        work.end_and_wait_for_tasks().await;
        same.close().await
    }

    /// Serves the requests on one connection from a session. The first request parses or plans a
    /// query, and each later one fetches rows. Returns only when the connection fails or closes.
    async fn handle_requests(
        self,
        mut caller: SessionConnection,
        stop: CancelFlag,
        tasks: QueryTasks,
    ) -> io::Result<()> {
        let request: RunnerRequest<String, PlanRequest> =
            runner_protocol::read_message(&mut caller.stream).await?;

        let mut planned_rows = None;
        let parse_or_plan = async {
            match request {
                RunnerRequest::Read(text) => {
                    parsing::parse_statements(&text).map(RunnerReply::Statements)
                }
                RunnerRequest::Plan(query) => {
                    let (summary, rows) = self.plan_query(query, &mut caller, &stop).await?;
                    planned_rows = Some(rows);
                    Ok(RunnerReply::Planned(summary))
                }
            }
        };
        let mut reply = match catch_panic(parse_or_plan).await {
            Ok(reply) => reply,
            Err(error) => RunnerReply::from_error(&error),
        };

        // Each iteration sends the reply to the previous request, and then serves one fetch.
        loop {
            reply.queue_reply(caller.queue_report_and_get_stream());

            // The query's tasks compute ahead between fetches, when no statement timeout applies.
            // If the next fetch does not come soon, we pause them until it does.
            let next_request = caller.stream.peek_header();
            let is_idle = tokio::time::timeout(READ_AHEAD_TIME_MAX, next_request).await.is_err();
            if is_idle {
                tasks.pause();
            }
            let fetch = runner_protocol::read_message(&mut caller.stream).await?;
            tasks.resume();

            // A fetch is valid only after a query has been planned.
            let rows = planned_rows.as_mut().ok_or(io::ErrorKind::InvalidInput)?;
            reply = match catch_panic(send_rows(rows, fetch, &mut caller)).await {
                Ok(count) => RunnerReply::Sent(count),
                Err(error) => RunnerReply::from_error(&error),
            };
        }
    }

    async fn session_state_for(&self, auditor: AuditorHeader) -> Result<SessionState> {
        let is_theirs = |(of, _): &(AuditorHeader, SessionState)| *of == auditor;
        let known = self.state_cache.lock().iter().find(|it| is_theirs(it)).map(|it| it.1.clone());
        let state = match known {
            Some(state) => state,
            None => {
                let share = self.engine.memory_share(&auditor.responsible);
                self.engine.scoped_session(share, &auditor.scope).await?.state()
            }
        };
        let mut known = self.state_cache.lock();
        known.retain(|it| !is_theirs(it));
        known.push_front((auditor, state.clone()));
        known.truncate(CACHED_CATALOGS_MAX);
        Ok(state)
    }

    /// Plans a query without executing it. Returns the summary for the session, and the result from
    /// which rows can be fetched.
    async fn plan_query(
        &self,
        request: PlanRequest,
        caller: &mut SessionConnection,
        stop: &CancelFlag,
    ) -> Result<(PlanSummary, ResultRows)> {
        let PlanRequest { auditor, text, context, parameters, batch_rows, snapshot } = request;
        let Some((SessionCommand::Query(purpose), query)) = parsing::reparse_query(&text)? else {
            let message = "a runner received a statement that is not a query";
            return Err(pg_error(INTERNAL_ERROR, message));
        };

        // The audit report notes the position of a query that only polls for new records.
        let tail_position = match purpose {
            QueryPurpose::Answer => query_report::detect_log_tailing_query(&query),
            _ => None,
        };

        // Adapt a copy of the auditor's state to this query: its batch size, the flag that detects
        // reads of the lake, and the flag that cancels it.
        let mut state = self.session_state_for(auditor).await?;
        let config = state.config_mut();
        *config = std::mem::take(config).with_batch_size(batch_rows);
        caller.read_flag = LakeReadFlag::install(config);
        stop.install(&mut state);

        let mut decoded = Vec::new();
        for raw in parameters {
            decoded.push(decode_parameter(raw, &context)?);
        }
        let mut planned =
            writ_lake_pg_dialect::plan_read_only_query(*query, state.clone(), context, decoded)
                .await?;
        Self::check_column_count(&planned.plan)?;
        if let QueryPurpose::Explain { verbose, analyze } = purpose {
            planned = planned.into_explain(verbose, analyze)?;
        }

        let columns = planned.result_columns();
        let PlannedQuery { plan, parameters, changes, settings } = planned;
        let (plan, snapshot) = Self::apply_snapshot_choice(plan, &snapshot)?;
        let rows = ResultRows::new(columns.clone(), plan, state);
        let summary =
            PlanSummary { columns, parameters, changes, settings, snapshot, tail_position };
        Ok((summary, rows))
    }

    /// Refuses a plan whose result has too many columns.
    fn check_column_count(plan: &LogicalPlan) -> Result<()> {
        if plan.schema().fields().len() > COLUMNS_MAX {
            let message = format!("a result may have at most {COLUMNS_MAX} columns");
            return Err(pg_error(TOO_LARGE, message));
        }
        Ok(())
    }

    /// Makes the scans of `plan` read the transaction's snapshot, if `choice` asks for that. If the
    /// transaction has none yet, pins the current snapshot and returns it with the plan.
    fn apply_snapshot_choice(
        plan: LogicalPlan,
        choice: &SnapshotChoice,
    ) -> Result<(LogicalPlan, Option<SerializedSnapshot>)> {
        let SnapshotChoice::Pinned(transaction_snapshot) = choice else { return Ok((plan, None)) };

        let mut snapshot = transaction_snapshot.as_ref().map(deserialize_snapshot).transpose()?;
        let pinned_plan = pin_scans_to_snapshot(plan, &mut snapshot)?.data;
        let new_snapshot = match snapshot {
            Some(pinned) if transaction_snapshot.is_none() => Some(serialize_snapshot(&pinned)?),
            _ => None,
        };
        Ok((pinned_plan, new_snapshot))
    }
}

fn serialize_snapshot(snapshot: &LakeSnapshot) -> Result<SerializedSnapshot> {
    serde_json::value::to_raw_value(&(&*snapshot.files, &snapshot.derived))
        .map_err(wrap_external_error)
}

fn deserialize_snapshot(moment: &SerializedSnapshot) -> Result<Arc<LakeSnapshot>> {
    let (files, derived) = serde_json::from_str(moment.get()).map_err(wrap_external_error)?;
    Ok(Arc::new(LakeSnapshot { files: Arc::new(files), derived }))
}

fn decode_parameter(
    RawParameter { kind, bytes, is_binary }: RawParameter,
    scene: &StatementContext,
) -> Result<QueryParameter> {
    let bytes = bytes.map(hex::decode).transpose().map_err(wrap_external_error)?;
    let value = match &bytes {
        None => PgValue::Null,
        Some(bytes) if is_binary => binary::decode_value(bytes, &kind)?,
        Some(bytes) => {
            text::parse(binary::decode_utf8(bytes)?, &kind, scene.zone, Some(scene.start_times.0))?
        }
    };
    Ok(QueryParameter { value: value.into_owned(), kind })
}

/// Sends the requested rows and returns their number.
async fn send_rows(
    rows: &mut ResultRows,
    fetch: FetchRequest,
    caller: &mut SessionConnection,
) -> Result<u64> {
    let FetchRequest { rows_max, encoding, zone } = fetch;

    // `COPY` has its own messages, and always sends all rows.
    if let RowEncoding::Copy(options) = &encoding {
        return copy_out::send_rows(rows, options, zone, caller).await;
    }

    let mut count = 0;
    let mut body = BytesMut::new();
    while rows_max != Some(count)
        && let Some(row) = rows.advance_to_next_row(zone, caller).await?
    {
        count += 1;
        // `MOVE` only counts the rows.
        if let RowEncoding::Rows(formats) = &encoding {
            body.clear();
            rows.write_data_row(row, formats, &mut body)?;
            caller.queue_report_and_get_stream().queue_raw_message(DATA_ROW_TYPE, &body);
            caller.queue_report_and_get_stream().flush_if_full().await?;
        }
    }

    // A cursor keeps its current batch until the next fetch, so that memory must be accounted for.
    rows.reserve_memory_for_held_batch()?;
    Ok(count)
}
