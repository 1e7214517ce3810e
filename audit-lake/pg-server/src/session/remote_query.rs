//! The session's side of a query.
//!
//! DataFusion runs in a runner, so nothing that it does can keep the session from reporting that a
//! statement has ended. Dropping a query here stops it there, by killing the runner if necessary.

use std::io;
use std::sync::Arc;

use datafusion::error::{DataFusionError, Result};
use tokio::net::UnixStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use writ_lake_pg_dialect::error::{DISK_FULL, DISK_NEARLY_FULL_MESSAGE, OUT_OF_MEMORY, pg_error};
use writ_lake_query::memory::resident_memory::{
    RESIDENT_BYTES_MAX, ResidentSizes, wait_until_over_limit,
};
use writ_lake_query::plan::read_detection::LakeReadFlag;
use writ_model::sqlstate::SqlState;

use super::client::ClientConnection;
use super::message_stream::{LONG_MESSAGE_BYTES, MessageStream};
use super::parsing::ParsedCommand;
use super::quotas::{PersonQuota, RetainedMemory};
use super::rows::ResultColumn;
use super::runner::QueryExecutor;
use super::runner_protocol::{
    FetchRequest, PlanRequest, PlanSummary, RUNNER_MESSAGE_TYPE, RunnerReply, RunnerRequest,
    SnapshotChoice,
};
use super::{parsing, runner_protocol};
use crate::runners::{KillReason, RunnerLease, RunnerPool};

/// The number of times a query is retried if its runner dies before the first row.
const LOST_RUNNER_RETRIES_MAX: usize = 2;
/// The memory charged for an open query in addition to its request, in bytes. This limits a person
/// to a few thousand runner connections.
const OPEN_QUERY_OVERHEAD_BYTES: usize = 24 * 1024;
/// PostgreSQL's SQLSTATE `system_error`, for failures that are not caused by the statement.
const SYSTEM_ERROR: SqlState = SqlState("58000");

/// Where queries run.
#[derive(Debug, Clone)]
pub(crate) enum RunnerLocation {
    /// In this process, where a query cannot be killed. For tests.
    Here(QueryExecutor),
    Apart(Arc<RunnerPool>),
}

/// The state shared by all queries of one session.
#[derive(Clone)]
pub(super) struct QueryDispatcher {
    pub(super) runners: RunnerLocation,
    pub(super) quota: Arc<PersonQuota>,
    /// Set when a query reads the lake.
    pub(super) read_flag: Arc<LakeReadFlag>,
    /// Tracks queries that have ended but whose work is still running. It is closed while the
    /// session waits for them.
    pub(super) ended_queries: TaskTracker,
    /// Cancelled when the client disconnects.
    pub(super) disconnected: CancellationToken,
}

/// A planned query whose rows can be fetched from a runner.
pub(super) struct RemoteQuery {
    pub(super) columns: Vec<ResultColumn>,
    request: PlanRequest,
    dispatcher: QueryDispatcher,
    /// The connection to the runner, or `None` once all rows were returned.
    connection: Option<RunnerConnection>,
    /// True once the client has received any part of the result.
    has_sent_rows: bool,
    _reservation: RetainedMemory,
}

/// A connection to the runner that executes a query.
struct RunnerConnection {
    /// Always `Some` until dropped.
    inner: Option<(MessageStream, Option<RunnerLease>)>,
    dispatcher: QueryDispatcher,
    /// True while a reply from the runner is outstanding.
    is_busy: bool,
}

/// The reason why a runner did not reply.
enum RunnerFailure {
    /// The runner was killed because of another statement.
    Bystander,
    /// The runner exited for another reason, possibly because of this statement.
    Lost,
    Failed(DataFusionError),
}

impl From<DataFusionError> for RunnerFailure {
    fn from(error: DataFusionError) -> Self {
        Self::Failed(error)
    }
}

impl From<RunnerFailure> for DataFusionError {
    fn from(why: RunnerFailure) -> Self {
        match why {
            RunnerFailure::Failed(error) => error,
            RunnerFailure::Bystander => pg_error(
                SYSTEM_ERROR,
                "the result is incomplete: the process that ran this statement was killed because another statement in it did not stop; try again",
            ),
            RunnerFailure::Lost => pg_error(
                SYSTEM_ERROR,
                "the process that ran this statement has exited; try again, and check the lake's log if the problem persists",
            ),
        }
    }
}

fn out_of_memory_failure() -> RunnerFailure {
    RunnerFailure::Failed(pg_error(
        OUT_OF_MEMORY,
        format!(
            "canceling statement: the lake's SQL process exceeded its limit of {} MiB of memory; query a shorter period, fewer columns or smaller windows, or try again when other statements have finished",
            RESIDENT_BYTES_MAX / (1024 * 1024)
        ),
    ))
}

fn runner_unavailable_failure(error: impl std::fmt::Display) -> RunnerFailure {
    let text = format!("no process is available to run this statement: {error}; try again later");
    RunnerFailure::Failed(pg_error(SYSTEM_ERROR, text))
}

async fn diagnose_lost_runner(lease: Option<&RunnerLease>) -> RunnerFailure {
    let Some(lease) = lease else { return RunnerFailure::Lost };
    match lease.kill_and_reap_lost_runner().await {
        Some(KillReason::DiskFull) => {
            RunnerFailure::Failed(pg_error(DISK_FULL, DISK_NEARLY_FULL_MESSAGE))
        }
        Some(KillReason::Stubborn) => RunnerFailure::Bystander,
        Some(KillReason::TooLarge) => out_of_memory_failure(),
        None => RunnerFailure::Lost,
    }
}

impl RunnerFailure {
    /// Returns true if the query should be retried. `losses` is the remaining number of retries
    /// after a lost runner.
    fn should_retry(&self, losses: &mut usize) -> bool {
        match self {
            Self::Bystander => true,
            Self::Lost => losses.checked_sub(1).map(|left| *losses = left).is_some(),
            Self::Failed(_) => false,
        }
    }
}

impl RunnerConnection {
    async fn new(asker: &QueryDispatcher) -> Result<Self, RunnerFailure> {
        let (stream, lease) = match &asker.runners {
            RunnerLocation::Here(runner) => {
                let (ours, theirs) = UnixStream::pair().map_err(runner_unavailable_failure)?;
                tokio::spawn(runner.clone().serve_one_query(theirs));
                (ours, None)
            }
            RunnerLocation::Apart(runners) => {
                let lease = runners
                    .lease_runner(asker.quota.person())
                    .map_err(runner_unavailable_failure)?;
                match lease.connect().await {
                    Ok(stream) => (stream, Some(lease)),
                    Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                        return Err(diagnose_lost_runner(Some(&lease)).await);
                    }
                    Err(error) => return Err(runner_unavailable_failure(error)),
                }
            }
        };

        let inner = Some((MessageStream::new(stream), lease));
        Ok(Self { inner, dispatcher: asker.clone(), is_busy: false })
    }

    /// Sends a request to the runner, the process that executes this query, and returns its reply.
    /// Waits first if the person has too many statements running.
    ///
    /// A fetch sends result rows before its reply. For such a request, `destination` holds the
    /// client that receives them, and a flag that is set to true once any were forwarded.
    async fn send_request_and_await_reply(
        &mut self,
        request: &(impl serde::Serialize + Sync),
        destination: Option<(&mut ClientConnection, &mut bool)>,
    ) -> Result<RunnerReply, RunnerFailure> {
        let (stream, lease) = self.inner.as_mut().ok_or(RunnerFailure::Lost)?;
        let lease = lease.as_ref();
        let quota = &self.dispatcher.quota;

        let _statement_slot = quota.acquire_statement_slot().await;
        // `is_busy` stays set if this fails or is cancelled, because the runner may then still be
        // working.
        self.is_busy = true;
        runner_protocol::queue_message(stream, request);

        // Abort the statement if its runner uses too much memory.
        let memory_sizes =
            || lease.map_or_else(ResidentSizes::default, RunnerLease::resident_memory_sizes);
        let reply = tokio::select! {
            reply = Self::forward_until_reply(stream, lease, quota, destination) => reply?,
            () = wait_until_over_limit(memory_sizes) => return Err(out_of_memory_failure()),
        };

        stream.free_empty_buffers();
        self.is_busy = false;
        Ok(reply)
    }

    /// Reads messages from the runner, the process that executes this query, until its final reply,
    /// and returns that reply.
    ///
    /// Result rows come before the reply. `destination` holds the client that receives them, and a
    /// flag that is set to true once any were forwarded. Without a destination, they are dropped.
    async fn forward_until_reply(
        stream: &mut MessageStream,
        lease: Option<&RunnerLease>,
        quota: &PersonQuota,
        mut destination: Option<(&mut ClientConnection, &mut bool)>,
    ) -> Result<RunnerReply, RunnerFailure> {
        loop {
            // A long message for the client waits for memory from the person's quota.
            let memory_permit = match stream.peek_header().await {
                Ok((_, bytes)) if bytes > LONG_MESSAGE_BYTES && destination.is_some() => {
                    quota.sent.reserve(bytes).await
                }
                _ => None,
            };
            let Ok((kind, body)) = stream.next_message().await else {
                return Err(diagnose_lost_runner(lease).await);
            };

            if kind == RUNNER_MESSAGE_TYPE {
                // Every reply is final except `Reads`, which says that the query reads the lake.
                // Such a query must be audited, so we send its report ahead of any rows.
                let reply: RunnerReply =
                    serde_json::from_slice(&body).map_err(runner_unavailable_failure)?;
                if !matches!(reply, RunnerReply::Reads) {
                    return Ok(reply);
                }
                if let Some((client, _)) = &mut destination {
                    client.send_lake_read_report().await.map_err(DataFusionError::from)?;
                }
            } else if let Some((client, has_sent_rows)) = &mut destination {
                // Any other message is result data, which is forwarded unchanged.
                **has_sent_rows = true;
                client.queue_report_and_get_stream().queue_raw_message(kind, &body);
                drop(body);
                // The message now occupies the client's send buffer, so the buffer keeps the memory
                // permit until it has been sent.
                client.queue_report_and_get_stream().permit = memory_permit;
                let flushed = client.queue_report_and_get_stream().flush_if_full().await;
                flushed.map_err(DataFusionError::from)?;
            }
        }
    }

    /// Opens a connection and sends its first request, retrying if the runner is lost. Returns the
    /// connection and the reply.
    async fn connect_and_send_with_retry(
        asker: &QueryDispatcher,
        request: RunnerRequest<&str, &PlanRequest>,
    ) -> Result<(Self, RunnerReply), RunnerFailure> {
        let begin = async || {
            let mut call = Self::new(asker).await?;
            call.send_request_and_await_reply(&request, None).await.map(|reply| (call, reply))
        };
        let mut losses = LOST_RUNNER_RETRIES_MAX;
        loop {
            match begin().await {
                Err(why) if why.should_retry(&mut losses) => {}
                begun => return begun,
            }
        }
    }

    async fn connect_and_plan_query(
        asker: &QueryDispatcher,
        question: &PlanRequest,
    ) -> Result<(Self, PlanSummary), RunnerFailure> {
        match Self::connect_and_send_with_retry(asker, RunnerRequest::Plan(question)).await? {
            (call, RunnerReply::Planned(outline)) => Ok((call, outline)),
            (_, other) => Err(failure_from_reply(other)),
        }
    }
}

impl QueryDispatcher {
    /// Parses a query string into statements. Returns one empty statement if it has none.
    pub(super) async fn parse_statements(&self, text: &str) -> Result<Vec<ParsedCommand>> {
        if let Some(plain) = parsing::parse_unless_runner_needed(text)? {
            return Ok(plain);
        }
        match RunnerConnection::connect_and_send_with_retry(self, RunnerRequest::Read(text))
            .await?
            .1
        {
            RunnerReply::Statements(all) => Ok(all),
            other => Err(failure_from_reply(other).into()),
        }
    }
}

fn failure_from_reply(reply: RunnerReply) -> RunnerFailure {
    match reply {
        RunnerReply::Failed(state, text) => {
            RunnerFailure::Failed(runner_protocol::error_from_failed_reply(state, text))
        }
        _ => runner_unavailable_failure(io::ErrorKind::InvalidData),
    }
}

impl Drop for RunnerConnection {
    fn drop(&mut self) {
        let (Some((link, lease)), was_interrupted) = (self.inner.take(), self.is_busy) else {
            return;
        };
        let QueryDispatcher { ended_queries, disconnected, .. } = self.dispatcher.clone();
        let is_urgent =
            move || was_interrupted || ended_queries.is_closed() || disconnected.is_cancelled();
        self.dispatcher.ended_queries.spawn(async move {
            let closed = link.close_and_wait_for_peer();
            let Some(lease) = lease else { return drop(closed.await) };
            tokio::select! {
                biased;
                _either = closed => {}
                () = lease.kill_runner_after_grace_period(is_urgent) => {}
            }
        });
    }
}

/// A guard that marks the lake as read on drop, unless the runner has replied. The duration of
/// planning also reveals information.
struct LakeReadGuard<'a>(Option<&'a LakeReadFlag>);

impl Drop for LakeReadGuard<'_> {
    fn drop(&mut self) {
        self.0.inspect(|asking| asking.set());
    }
}

impl RemoteQuery {
    /// Plans a query in a runner. Returns a handle for fetching its rows, and the plan's summary.
    pub(super) async fn plan(
        dispatcher: &QueryDispatcher,
        mut request: PlanRequest,
    ) -> Result<(Self, PlanSummary)> {
        let (connection, summary) =
            RunnerConnection::connect_and_plan_query(dispatcher, &request).await?;

        // The request is sent again if the runner is lost, and must then read the same snapshot.
        if let Some(snapshot) = &summary.snapshot {
            request.snapshot = SnapshotChoice::Pinned(Some(snapshot.clone()));
        }

        // The query counts against the person's memory quota for as long as it is open.
        let bytes = OPEN_QUERY_OVERHEAD_BYTES + request.size_bytes() + summary.size_bytes();
        let reservation = dispatcher.quota.reserve_session_state_memory(bytes)?;

        let query = Self {
            columns: summary.columns.clone(),
            request,
            dispatcher: dispatcher.clone(),
            connection: Some(connection),
            has_sent_rows: false,
            _reservation: reservation,
        };
        Ok((query, summary))
    }

    /// Fetches rows from the runner, the process that executes this query, and forwards them to the
    /// client. Returns their number. After an error, the query has no more rows.
    pub(super) async fn forward_rows_to_client(
        &mut self,
        fetch: FetchRequest,
        client: &mut ClientConnection,
    ) -> Result<u64> {
        // There is no connection once all rows have been returned.
        let Some(mut connection) = self.connection.take() else { return Ok(0) };

        // A query that reads the lake must be audited, and the runner normally tells us if it does.
        // If we stop before its reply, we cannot know, so dropping the guard marks the query as a
        // read.
        let mut read_guard = LakeReadGuard(Some(&self.dispatcher.read_flag));
        let mut retries_left = LOST_RUNNER_RETRIES_MAX;

        let reply = loop {
            let destination = Some((&mut *client, &mut self.has_sent_rows));
            let outcome = connection.send_request_and_await_reply(&fetch, destination).await;
            match outcome {
                // After a failure such as a lost runner, we plan the query again on a new
                // connection. That is safe only while the client has none of its rows.
                Err(failure) if !self.has_sent_rows && failure.should_retry(&mut retries_left) => {
                    let (new_connection, _) =
                        RunnerConnection::connect_and_plan_query(&self.dispatcher, &self.request)
                            .await?;
                    connection = new_connection;
                }
                outcome => break outcome?,
            }
        };

        // The runner has replied, so it has already reported any read. Disarm the guard.
        read_guard.0 = None;

        let RunnerReply::Sent(count) = reply else { return Err(failure_from_reply(reply).into()) };
        self.has_sent_rows |= count > 0;

        // Keep the connection for the next fetch only if this one stopped at its row limit.
        let may_have_more_rows = fetch.rows_max == Some(count);
        if may_have_more_rows {
            self.connection = Some(connection);
        }
        Ok(count)
    }
}
