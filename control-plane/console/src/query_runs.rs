//! The statements that a browser session has run from the query page.
//!
//! A run is a task of its session, so it survives a reload or a closed tab. Its result stays in this node's memory for a
//! few minutes, and is never written to disk.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use futures::{Stream, StreamExt, stream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use writ_model::digest::DigestBuilder;
use writ_proto::v1::query_update::Update;
use writ_proto::v1::{self, query_work::Work};

use crate::Console;
use crate::csv::CsvFile;
use crate::database_ref::DatabaseRef;
use crate::error::{PageError, PageResult};
use crate::result_memory::{Reservation, ResultMemory};
use crate::user::{ConsoleClient, SignedInUser};

/// The time for which a result is kept.
const RESULT_RETENTION: Duration = Duration::from_secs(10 * 60);
/// The most finished runs in a session's history, and the most of them that keep their rows.
const HISTORY_RUNS_MAX: usize = 30;
const RESULTS_KEPT_MAX: usize = 3;
/// The longest statement, in bytes.
const SQL_BYTES_MAX: usize = 64 * 1024;
/// The longest wait for the data of a page, such as the tables of a database.
const PAGE_DATA_TIMEOUT: Duration = Duration::from_secs(12);

/// The values that a statement returned.
#[derive(Clone)]
pub(crate) enum ResultData {
    Rows(Arc<Vec<v1::QueryRow>>),
    Csv(Bytes),
    /// The statements of a script that have run.
    Steps(Arc<Vec<v1::ScriptStep>>),
}

/// The state of a run.
#[derive(Clone, Default)]
pub(crate) struct RunState {
    /// The id of its database session. Empty until an edge has started it.
    pub(crate) session: String,
    /// The id of its approval request, if it was held.
    pub(crate) request: Option<String>,
    /// True if the run has only made that request, because it has several statements.
    pub(crate) is_script_request: bool,
    /// The end time in microseconds, and the result without its rows.
    pub(crate) outcome: Option<(i64, Result<v1::QueryResult, v1::QueryError>)>,
    pub(crate) row_count: usize,
    /// `None` before the end, and once the values are discarded.
    data: Option<(ResultData, Arc<Reservation>)>,
    /// The reason why the values were never kept.
    pub(crate) unkept_reason: Option<&'static str>,
}

/// One statement from the query page.
pub(crate) struct QueryRun {
    pub(crate) id: String,
    pub(crate) database: DatabaseRef,
    /// The address of the browser that started it.
    pub(crate) address: SocketAddr,
    pub(crate) statement: v1::QueryStatement,
    /// The approval under which the SQL runs as a script.
    pub(crate) script: Option<String>,
    pub(crate) started_at: i64,
    /// The user's groups at the start.
    groups: BTreeSet<String>,
    state: watch::Sender<RunState>,
    pub(crate) cancelled: CancellationToken,
    /// Ending the task ends its call, which cancels the statement.
    _task: AbortOnDropHandle<()>,
}

/// The runs of one browser session.
#[derive(Default)]
pub(crate) struct QueryHistory {
    /// The newest first.
    runs: VecDeque<Arc<QueryRun>>,
    /// The ids of all runs, including those that the history no longer lists.
    started: HashSet<[u8; 12]>,
}

impl QueryHistory {
    pub(crate) fn find(&self, id: &str) -> Option<Arc<QueryRun>> {
        self.runs.iter().find(|it| it.id == id).cloned()
    }

    pub(crate) fn runs(&self) -> Vec<Arc<QueryRun>> {
        self.runs.iter().cloned().collect()
    }

    pub(crate) fn cancel_all(&self) {
        self.runs.iter().for_each(|it| it.cancelled.cancel());
    }

    fn add(&mut self, run: QueryRun) {
        let mut finished = 0;
        let is_export = run.statement.is_export;
        self.runs.retain(|run| {
            if run.state.borrow().outcome.is_none() {
                return true;
            }
            finished += 1;
            // A new export replaces the last one, so that it finds room.
            if finished >= RESULTS_KEPT_MAX || (is_export && run.statement.is_export) {
                run.state.send_modify(|it| it.data = None);
            }
            finished < HISTORY_RUNS_MAX
        });
        self.runs.push_front(Arc::new(run));
    }
}

impl QueryRun {
    pub(crate) fn state(&self) -> RunState {
        self.state.borrow().clone()
    }

    /// Returns the values, unless they were discarded or the user has since left a group that may have unmasked them.
    pub(crate) fn data_for(&self, user: &SignedInUser) -> Option<ResultData> {
        let data = self.state.borrow().data.as_ref().map(|(data, _)| data.clone())?;
        if self.groups.is_subset(&user.current_groups()) { Some(data) } else { None }
    }

    /// Waits until the run has finished or is newly held, but at most for `patience`.
    pub(crate) async fn wait_for_news(&self, patience: Duration) {
        let mut states = self.state.subscribe();
        let known = self.state.borrow().request.clone();
        let news =
            async { drop(states.wait_for(|it| it.outcome.is_some() || it.request != known).await) };
        let _elapsed = tokio::time::timeout(patience, news).await;
    }
}

fn query_request(
    console: &Console,
    database: &DatabaseRef,
    address: SocketAddr,
    work: Work,
) -> v1::QueryRequest {
    v1::QueryRequest {
        console: (console.ports.proof)(),
        environment: database.environment.clone(),
        database: database.name.clone(),
        client_address: address.to_string(),
        work: Some(v1::QueryWork { work: Some(work) }),
    }
}

/// Returns the messages of one call. The second one cancels the statement.
fn request_stream(
    first: v1::QueryRequest,
    cancelled: CancellationToken,
) -> impl Stream<Item = v1::QueryRequest> {
    let cancel = stream::once(cancelled.cancelled_owned()).map(|()| v1::QueryRequest::default());
    stream::iter([first]).chain(cancel)
}

/// Asks an edge (Writ's proxy) for the tables and templates of `database` that the user may use,
/// filtered by `search`. `address` is the browser's address.
pub(crate) async fn load_schema(
    user: &SignedInUser,
    database: &DatabaseRef,
    address: SocketAddr,
    search: &str,
) -> PageResult<v1::QuerySchema> {
    let work = Work::Schema(v1::QuerySchemaSearch { text: search.to_owned() });
    let request = query_request(&user.console, database, address, work);

    // The call is a bidirectional stream, whose sending side stays open until `end_of_call` is
    // cancelled. The guard cancels it when this function returns.
    let end_of_call = CancellationToken::new();
    let mut client = user.console_client();
    let _end_call = end_of_call.clone().drop_guard();

    // The first update is the complete answer.
    let first_update = async {
        let requests = request_stream(request, end_of_call);
        let mut updates = client.run_query(requests).await?.into_inner();
        updates.message().await
    };

    let no_answer =
        || tonic::Status::aborted("the edge did not answer; reload the page to try again");
    let Ok(reply) = tokio::time::timeout(PAGE_DATA_TIMEOUT, first_update).await else {
        return Err(no_answer().into());
    };

    let message = reply?;
    match message.and_then(|message| message.update) {
        Some(Update::Schema(schema)) => Ok(schema),
        Some(Update::Error(error)) => Err(tonic::Status::failed_precondition(error.message).into()),
        _ => Err(no_answer().into()),
    }
}

/// Runs a page's own queries in one database, as the signed-in user. They are not added to the session's history.
pub(crate) struct PageQueries<'a> {
    pub(crate) console: &'a Console,
    pub(crate) client: ConsoleClient,
    pub(crate) database: &'a DatabaseRef,
    /// The browser's address.
    pub(crate) address: SocketAddr,
}

impl PageQueries<'_> {
    pub(crate) async fn run(&self, sql: String) -> PageResult<v1::QueryResult> {
        let work = Work::Statement(v1::QueryStatement { sql, is_export: false });
        let request = query_request(self.console, self.database, self.address, work);
        let end_of_call = CancellationToken::new();
        let _end_call = end_of_call.clone().drop_guard();

        let outcome = async {
            let call = self.client.clone().run_query(request_stream(request, end_of_call)).await;
            follow_updates(call, &watch::Sender::default(), &mut Vec::new()).await
        };
        match tokio::time::timeout(PAGE_DATA_TIMEOUT, outcome).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(error)) => Err(PageError::forbidden(error.message)),
            Err(_) => {
                Err(tonic::Status::aborted("the edge did not answer; reload the page to try again")
                    .into())
            }
        }
    }
}

/// Starts a statement, unless the same form has already started it. `nonce` identifies the form. Returns the run's id.
pub(crate) fn start_run(
    user: &SignedInUser,
    nonce: &str,
    database: DatabaseRef,
    address: SocketAddr,
    statement: v1::QueryStatement,
) -> PageResult<String> {
    start_work(user, nonce, database, address, statement.clone(), Work::Statement(statement))
}

/// Like [`start_run`], for an approved script.
pub(crate) fn start_script(
    user: &SignedInUser,
    nonce: &str,
    database: DatabaseRef,
    address: SocketAddr,
    script: v1::QueryScript,
) -> PageResult<String> {
    let statement = v1::QueryStatement { sql: script.sql.clone(), is_export: false };
    start_work(user, nonce, database, address, statement, Work::Script(script))
}

/// Returns a key that is the same if a form is submitted twice.
fn run_key(nonce: &str, database: &DatabaseRef, statement: &v1::QueryStatement) -> [u8; 12] {
    let DatabaseRef { environment, name } = database;
    let v1::QueryStatement { sql, is_export } = statement;

    let mut digest = DigestBuilder::new("writ query run v1");
    digest.field(nonce).field(environment).field(name).field(sql).field(is_export);
    digest.finish().first_chunk().copied().unwrap_or_default()
}

/// Starts a run of `work` (a statement or an approved script) for the query page, and returns the
/// run's ID. The run continues in the background, and is added to the browser session's history.
///
/// `statement` is how the history shows `work`, `nonce` identifies the submitted web form, and
/// `address` is the browser's address.
fn start_work(
    user: &SignedInUser,
    nonce: &str,
    database: DatabaseRef,
    address: SocketAddr,
    statement: v1::QueryStatement,
    work: Work,
) -> PageResult<String> {
    check_sql_text(&statement.sql)?;

    // A form that is submitted twice has the same key, and must start only one run.
    let key = run_key(nonce, &database, &statement);
    let run_id = hex::encode(key);
    let mut history = user.session.queries.lock();
    let is_new = history.started.insert(key);
    if !is_new {
        return Ok(run_id);
    }

    // The task publishes its progress in `state`. Cancelling `cancelled` stops the statement.
    let state = watch::Sender::default();
    let cancelled = CancellationToken::new();
    let script = match &work {
        Work::Script(script) => Some(script.approval.clone()),
        Work::Statement(_) | Work::Schema(_) => None,
    };
    let request = query_request(&user.console, &database, address, work);
    let requests = request_stream(request, cancelled.clone());

    // The session owns the task through its history, and dropping the session aborts it. The task
    // must therefore not refer to the session, and gets copies of what it needs.
    let mut client = user.console_client();
    let clock = Arc::clone(&user.console.ports.clock);
    let publisher = OutcomePublisher {
        state: state.clone(),
        memory: Arc::clone(&user.console.result_memory),
        principal: user.principal.id.clone(),
        is_export: statement.is_export,
    };
    let cancel_on_exit = cancelled.clone();
    let task = tokio::spawn(async move {
        // The call is closed however the task ends, even if it is aborted.
        let _end_call = cancel_on_exit.drop_guard();
        let mut steps = Vec::new();
        let call = client.run_query(requests).await;
        let outcome = follow_updates(call, &publisher.state, &mut steps).await;
        let ended_at = clock().0;
        publisher.publish(ended_at, outcome, steps);
        publisher.discard_values_later().await;
    });

    history.add(QueryRun {
        id: run_id.clone(),
        database,
        address,
        statement,
        script,
        started_at: user.now(),
        groups: user.current_groups(),
        state,
        cancelled,
        _task: AbortOnDropHandle::new(task),
    });
    Ok(run_id)
}

/// Refuses SQL that is empty, contains a NUL character or is too long.
fn check_sql_text(sql: &str) -> PageResult<()> {
    if sql.trim().is_empty() || sql.contains('\0') {
        return Err(PageError::invalid("Enter a statement. It must not contain a NUL character."));
    }
    if sql.len() > SQL_BYTES_MAX {
        return Err(PageError::invalid(
            "The statement is longer than 64 kB. Run it with a database client.",
        ));
    }
    Ok(())
}

/// Reads the updates of a run until it ends, and returns its outcome. Progress is published to
/// `state`, and the results of a script's statements are added to `steps`.
async fn follow_updates(
    call: Result<tonic::Response<tonic::Streaming<v1::QueryUpdate>>, tonic::Status>,
    state: &watch::Sender<RunState>,
    steps: &mut Vec<v1::ScriptStep>,
) -> Result<v1::QueryResult, v1::QueryError> {
    let mut updates = match call {
        Ok(response) => response.into_inner(),
        Err(status) => {
            // Only a refusal proves that no edge has received the statement.
            return Err(v1::QueryError {
                message: status.message().to_owned(),
                is_outcome_unknown: !is_refusal(&status),
                ..v1::QueryError::default()
            });
        }
    };

    loop {
        let message = updates.message().await.ok().flatten();
        match message.and_then(|message| message.update) {
            // These updates report progress.
            Some(Update::Session(id)) => state.send_modify(|run| run.session = id),
            Some(Update::Held(id)) => state.send_modify(|run| run.request = Some(id)),
            Some(Update::Step(step)) => steps.push(step),

            // The SQL has several statements, so it became a request for a script and did not run.
            Some(Update::Requested(id)) => {
                state.send_modify(|run| {
                    run.request = Some(id);
                    run.is_script_request = true;
                });
                return Ok(v1::QueryResult {
                    command: "Requested".to_owned(),
                    ..Default::default()
                });
            }
            Some(Update::Result(result)) => return Ok(result),
            Some(Update::Error(error)) => return Err(error),

            // The stream has ended or sent an unexpected update. The statement may have run.
            Some(Update::Claim(_) | Update::Schema(_)) | None => {
                return Err(v1::QueryError {
                    message: "the connection to the edge was lost".to_owned(),
                    is_outcome_unknown: true,
                    ..v1::QueryError::default()
                });
            }
        }
    }
}

/// The part of a run's background task that makes the outcome available to the pages.
struct OutcomePublisher {
    state: watch::Sender<RunState>,
    memory: Arc<ResultMemory>,
    /// The user for whom the memory of the returned values is reserved.
    principal: String,
    is_export: bool,
}

impl OutcomePublisher {
    /// Makes the outcome of a query that ended at `now` visible to the page. `steps` has the
    /// results of a script's statements, and is empty for a single statement.
    ///
    /// The console limits the memory that holds results. The returned values are kept only if
    /// memory can be reserved for them.
    fn publish(
        &self,
        now: i64,
        mut outcome: Result<v1::QueryResult, v1::QueryError>,
        steps: Vec<v1::ScriptStep>,
    ) {
        // A script's values are in its steps, even if it failed. A statement's values are moved out
        // of its result, so that `outcome` is stored without them.
        let (row_count, data_and_size) = if !steps.is_empty() {
            (steps.len(), Some(steps_with_size(steps)))
        } else if let Ok(result) = &mut outcome {
            (result.rows.len(), Some(take_rows(result, self.is_export)))
        } else {
            (0, None)
        };

        // Without a reservation, the values are dropped, and the page shows the reason.
        let (kept_data, unkept_reason) = match data_and_size {
            Some((data, bytes)) => match self.memory.reserve(&self.principal, bytes) {
                Ok(reservation) => (Some((data, Arc::new(reservation))), None),
                Err(reason) => (None, Some(reason)),
            },
            None => (None, None),
        };

        self.state.send_modify(|run| {
            run.outcome = Some((now, outcome));
            run.row_count = row_count;
            run.data = kept_data;
            run.unkept_reason = unkept_reason;
        });
    }

    /// Waits until the retention period is over, and then discards the returned values.
    async fn discard_values_later(&self) {
        tokio::time::sleep(RESULT_RETENTION).await;
        self.state.send_modify(|state| state.data = None);
    }
}

/// Returns the steps of a script as a run's data, with the size of their rows in bytes.
fn steps_with_size(steps: Vec<v1::ScriptStep>) -> (ResultData, usize) {
    let results = steps.iter().filter_map(|step| step.result.as_ref());
    let bytes = results.map(|result| size_of_rows(&result.rows)).sum();
    (ResultData::Steps(Arc::new(steps)), bytes)
}

/// Takes the rows out of a result. Returns them in the form in which they are kept, and their size in bytes.
fn take_rows(result: &mut v1::QueryResult, is_export: bool) -> (ResultData, usize) {
    let rows = std::mem::take(&mut result.rows);
    if !is_export {
        let bytes = size_of_rows(&rows);
        return (ResultData::Rows(Arc::new(rows)), bytes);
    }

    let mut file = CsvFile::new(result.columns.iter().map(|it| it.name.as_str()));
    for row in &rows {
        file.add_row(row.values.iter().map(|it| it.text.as_deref()));
    }
    let file = file.into_bytes();
    (ResultData::Csv(file.clone()), file.len())
}

fn size_of_rows(rows: &[v1::QueryRow]) -> usize {
    rows.iter().flat_map(|it| &it.values).map(|it| it.text().len() + size_of_val(it)).sum()
}

/// Returns true for the refusals after which no edge has received the statement.
fn is_refusal(status: &tonic::Status) -> bool {
    use tonic::Code;
    matches!(
        status.code(),
        Code::PermissionDenied
            | Code::NotFound
            | Code::InvalidArgument
            | Code::Unauthenticated
            | Code::ResourceExhausted
            | Code::Aborted
    )
}
