//! Runs the queries of the console's query page. Each statement has an ordinary session of its own, with the user's token.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::Streaming;
use writ_decision::VisibleColumn;
use writ_model::channel::CONSOLE_APPLICATION_NAME;
use writ_model::text::format_thousands;
use writ_model::{Relation, Secret, SessionChannel, sqlstate};
use writ_node::NodeIdentity;
use writ_node::peer::PeerRole;
use writ_proto::v1;
use writ_proto::v1::edge_service_client::EdgeServiceClient;
use writ_proto::v1::query_update::Update;
use writ_proto::v1::query_work::Work;

use crate::local_client::caller_gate::CallerGate;
use crate::local_client::collector::{Progress, ResultCollector, ResultLimits, to_wire_error};
use crate::local_client::results::{FailureKind, StatementError};
use crate::local_client::{LocalClient, LocalConnector, LocalLogin, first_keyword};
use crate::login::delegation::{ClientOrigin, describe_client_for_policy};
use crate::refusal::no_config_refusal;
use crate::scripts::{ScriptJob, TokenCaller};

/// The most queries at once. Further offers are left to other edges.
const QUERIES_MAX: usize = 64;
/// The time after which a statement is cancelled, unless it was held.
const RUN_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// The same for a held statement, with its wait for approval.
const HELD_TIME_MAX: Duration = Duration::from_secs(2 * 60 * 60);
/// The interval at which a cancel request is repeated. One that arrives too early has no effect.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The longest wait for the control plane, for a job and for the receipt of a result.
const RELAY_TIMEOUT: Duration = Duration::from_secs(60);
/// The most tables in the schema browser.
const TABLES_MAX: usize = 100;

/// Claims and runs queries.
#[derive(Clone)]
pub(crate) struct QueryRunner {
    pub(crate) connector: LocalConnector,
    pub(crate) control_plane: String,
    pub(crate) identity: watch::Receiver<Arc<NodeIdentity>>,
}

/// The edge's call to the control plane for one query.
struct RelayCall {
    updates: mpsc::Sender<v1::QueryUpdate>,
    jobs: Streaming<v1::QueryJob>,
}

/// The reason why the edge cancelled a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopReason {
    User,
    TimeLimit,
    ResultFull,
}

impl RelayCall {
    async fn send(&mut self, update: Update) {
        // If the call has ended, so have its jobs, which cancels the statement.
        let _ = self.updates.send(v1::QueryUpdate { update: Some(update) }).await;
    }

    /// Reports holds until the statement must stop. `is_read` is true if stopping it loses only rows that would not be shown.
    async fn wait_for_stop(
        &mut self,
        mut progress: watch::Receiver<Progress>,
        is_read: bool,
    ) -> StopReason {
        let started = Instant::now();
        let mut reported = None;
        loop {
            let deadline = started + if reported.is_some() { HELD_TIME_MAX } else { RUN_TIME_MAX };
            tokio::select! {
                _ = self.jobs.message() => return StopReason::User,
                () = tokio::time::sleep_until(deadline) => return StopReason::TimeLimit,
                Ok(()) = progress.changed() => {}
            }

            let Progress { request, is_full } = progress.borrow_and_update().clone();
            if is_full && is_read {
                return StopReason::ResultFull;
            }
            if let Some(id) = request.filter(|it| reported.as_ref() != Some(it)) {
                self.send(Update::Held(reported.insert(id).clone())).await;
            }
        }
    }
}

impl QueryRunner {
    /// Serves the control plane's offers until the edge stops.
    pub(crate) async fn run(self, mut offers: mpsc::Receiver<v1::QueryOffer>) {
        let mut running = JoinSet::new();
        while let Some(offer) = offers.recv().await {
            while running.try_join_next().is_some() {}
            let is_open = self.connector.acceptor.login.drain.check_accepting_sessions().is_ok();
            if is_open && running.len() < QUERIES_MAX {
                running.spawn(self.clone().serve(offer));
            }
        }
    }

    async fn serve(self, offer: v1::QueryOffer) {
        let claimed = tokio::time::timeout(RELAY_TIMEOUT, self.claim(offer)).await;
        let (mut call, job) = match claimed.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(claimed) => claimed,
            Err(error) => {
                return tracing::debug!(%error, "could not claim a query from the console");
            }
        };
        let last = self
            .run_job(&mut call, job)
            .await
            .unwrap_or_else(|it| Update::Error(to_wire_error(it)));
        call.send(last).await;
        // Dropping the call at once would discard the result on its way.
        let RelayCall { updates, mut jobs } = call;
        drop(updates);
        let received = async { while let Ok(Some(_)) = jobs.message().await {} };
        let _ = tokio::time::timeout(RELAY_TIMEOUT, received).await;
    }

    async fn claim(
        &self,
        offer: v1::QueryOffer,
    ) -> Result<(RelayCall, v1::QueryJob), tonic::codegen::StdError> {
        let identity = Arc::clone(&self.identity.borrow());
        let mut client =
            EdgeServiceClient::new(identity.channel(&self.control_plane, PeerRole::ControlPlane)?);
        let (updates, stream) = mpsc::channel(2);
        updates.send(v1::QueryUpdate { update: Some(Update::Claim(offer.id)) }).await?;
        let mut jobs = client.serve_query(ReceiverStream::new(stream)).await?.into_inner();
        let job = jobs.message().await?.ok_or("the control plane sent no job")?;
        Ok((RelayCall { updates, jobs }, job))
    }

    /// Runs a job from the console as the user whose token it carries. Returns the job's last
    /// update.
    async fn run_job(
        &self,
        call: &mut RelayCall,
        job: v1::QueryJob,
    ) -> Result<Update, StatementError> {
        let v1::QueryJob { token, database, client_address, work } = job;

        // The edge verifies the user's token itself.
        let acceptor = &self.connector.acceptor;
        let config = acceptor.login.databases.config().ok_or_else(no_config_refusal)?;
        let verified = acceptor.authenticator.verify_token(&config, &token).map_err(|error| {
            StatementError::rejected(sqlstate::AUTHENTICATION.0, error.to_string(), String::new())
        })?;

        let not_understood =
            || StatementError::unavailable("this edge does not understand the query; upgrade it");
        let address = client_address.parse().map_err(|_| not_understood())?;
        // The console uses TLS everywhere but on loopback, and so does the relay.
        let caller =
            TokenCaller { token: Secret::new(token), verified, address, is_tls: true, database };

        let work = work.and_then(|wrapper| wrapper.work).ok_or_else(not_understood)?;
        match work {
            Work::Statement(statement) => {
                // SQL with several statements runs as a script, in one transaction.
                let is_script = self.is_script(&caller, &statement).await?;
                if !is_script {
                    let result = self.run_statement(call, caller, statement).await?;
                    return Ok(Update::Result(result));
                }

                let script = v1::QueryScript {
                    sql: statement.sql,
                    is_transaction: true,
                    approval: String::new(),
                };
                Ok(self.relay_script(call, caller, script).await)
            }
            Work::Script(script) => Ok(self.relay_script(call, caller, script).await),
            Work::Schema(search) => {
                self.describe_schema(&caller, search.text).await.map(Update::Schema)
            }
        }
    }

    async fn caller_gate(&self, user: &TokenCaller) -> Result<CallerGate, StatementError> {
        let client = describe_client_for_policy(
            user.verified.principal(),
            user.verified.authentication(),
            None,
            user.address,
            SessionChannel::Console,
            CONSOLE_APPLICATION_NAME,
        );
        let now = (self.connector.acceptor.login.services.clock)();
        let database = self.connector.ready_database(&user.database).await?;
        self.connector.caller_gate(&database, client, now)
    }

    async fn is_script(
        &self,
        user: &TokenCaller,
        statement: &v1::QueryStatement,
    ) -> Result<bool, StatementError> {
        if statement.is_export || !statement.sql.trim_end().trim_end_matches(';').contains(';') {
            return Ok(false);
        }
        let now = (self.connector.acceptor.login.services.clock)();
        Ok(self.caller_gate(user).await?.scripts().is_script(&statement.sql, now))
    }

    /// Serves a multi-statement script from the web console, and relays its progress over `call`.
    ///
    /// A script without an approval only requests one. With an approval, it runs. Returns the final
    /// update, such as a result or an error, which the caller must send.
    async fn relay_script(
        &self,
        call: &mut RelayCall,
        caller: TokenCaller,
        script: v1::QueryScript,
    ) -> Update {
        let (updates, mut incoming) = mpsc::unbounded_channel();
        let stop = CancellationToken::new();
        let job = ScriptJob {
            connector: self.connector.clone(),
            caller,
            is_from_console: true,
            updates,
            stop: stop.clone(),
        };

        // Pass on the script's progress until its last update arrives.
        let relay = async {
            loop {
                let update = tokio::select! {
                    update = incoming.recv() => update,
                    // The console stops the script by sending any message, or by ending the call.
                    // The loop goes on, because the job still sends its final update.
                    _ = call.jobs.message(), if !stop.is_cancelled() => {
                        stop.cancel();
                        continue;
                    }
                };
                match update {
                    Some(progress @ (Update::Session(_) | Update::Step(_))) => {
                        call.send(progress).await
                    }
                    Some(last_update) => return last_update,
                    // The job has ended without a result.
                    None => return Update::Error(v1::QueryError::default()),
                }
            }
        };

        // Run the job and the relay concurrently, until both have finished.
        let serving = Box::pin(job.serve(script));
        let (_, last_update) = tokio::join!(serving, relay);
        last_update
    }

    /// Runs one statement in a new local session of `user`, and returns its result for the
    /// console's grid or for an export.
    async fn run_statement(
        &self,
        call: &mut RelayCall,
        user: TokenCaller,
        v1::QueryStatement { sql, is_export }: v1::QueryStatement,
    ) -> Result<v1::QueryResult, StatementError> {
        let (channel, limits) = if is_export {
            (SessionChannel::ConsoleExport, ResultLimits::EXPORT)
        } else {
            (SessionChannel::Console, ResultLimits::GRID)
        };

        let session = (self.connector.acceptor.login.new_session_id)();
        call.send(Update::Session(session.to_string())).await;

        // The session reports through this channel which columns of the result are masked.
        let (masked_columns_sender, masked_columns) = watch::channel(Vec::new());
        let login = LocalLogin {
            user: user.verified.principal().name().to_owned(),
            token: user.token,
            application: CONSOLE_APPLICATION_NAME,
            origin: ClientOrigin {
                address: user.address,
                is_tls: user.is_tls,
                channel,
                session,
                script: None,
            },
            // One extra row shows whether the result goes beyond the limit.
            rows_max: Some(limits.rows + 1),
            statement_time_max: None,
            masked_columns: Some(masked_columns_sender),
        };

        let connected = self.connector.connect(&user.database, login).await;
        let mut client =
            connected.map_err(|error| StatementError { kind: FailureKind::Rejected, ..error })?;
        let result = run_until_stopped(&mut *client, call, &sql, is_export, limits).await?;

        let is_partial = result.has_more_rows
            || result.rows.iter().flat_map(|row| &row.values).any(|value| value.is_truncated);
        // An exported file that lacks rows or has truncated values would look complete, so the
        // export fails instead (E10).
        if is_export && is_partial {
            let rows = format_thousands(limits.rows as u64);
            return Err(StatementError::rejected(
                sqlstate::LIMIT_REACHED.0,
                format!(
                    "the result is too large to export: the limits are {rows} rows, 48 MB, and 4 MB in one row"
                ),
                "select fewer rows or columns, or export with a database client".to_owned(),
            ));
        }

        let masked_columns = masked_columns.borrow().clone();
        Ok(v1::QueryResult { masked_columns, ..result })
    }

    async fn describe_schema(
        &self,
        user: &TokenCaller,
        search: String,
    ) -> Result<v1::QuerySchema, StatementError> {
        let gate = self.caller_gate(user).await?;
        let described = tokio::task::spawn_blocking(move || {
            let (tables, has_more_tables) = gate.readable_tables(&search, TABLES_MAX);
            let templates = gate.usable_templates().into_iter().map(|it| v1::SchemaTemplate {
                name: it.terms.name.clone(),
                description: it.terms.description.clone(),
                sql: it.sql.clone(),
                parameters: it.terms.parameters.clone(),
                rows_max: it.terms.rows_max,
            });
            v1::QuerySchema {
                tables: tables.into_iter().map(describe_table).collect(),
                has_more_tables,
                templates: templates.collect(),
            }
        });
        described.await.map_err(|_| StatementError::unavailable("the edge is shutting down"))
    }
}

/// Runs a console statement and collects its result. The statement is cancelled if its user asks,
/// if its time is up, or if it only reads and the result already has all the rows that can be
/// shown.
async fn run_until_stopped(
    client: &mut dyn LocalClient,
    call: &mut RelayCall,
    sql: &str,
    is_export: bool,
    limits: ResultLimits,
) -> Result<v1::QueryResult, StatementError> {
    let keyword = first_keyword(sql);
    let is_read = is_export || matches!(&*keyword, "SELECT" | "TABLE" | "VALUES");
    let is_query = is_read || (keyword == "WITH" && !has_word_of_change(sql));
    let rows_max = rows_to_request(is_query, limits);

    let (progress, progress_seen) = watch::channel(Progress::default());
    let mut collector = ResultCollector::new(limits, progress);

    // This future waits for a reason to stop, and then repeats the cancel request. It never
    // completes, so the `select!` below always ends with the statement's own outcome.
    let cancel = client.cancel_handle();
    let mut stop_reason = None;
    let cancelling = async {
        stop_reason = Some(call.wait_for_stop(progress_seen, is_read).await);
        loop {
            // Most statements end by themselves just after their last row, so a full result gets a
            // moment to do that before it is cancelled.
            if stop_reason == Some(StopReason::ResultFull) {
                tokio::time::sleep(CANCEL_RETRY_INTERVAL).await;
            }
            cancel();
            tokio::time::sleep(CANCEL_RETRY_INTERVAL).await;
        }
    };

    let outcome: Result<_, StatementError> = tokio::select! {
        outcome = run_with_approval(client, sql, rows_max, &mut collector) => outcome,
        never = cancelling => never,
    };
    // The error may come from our own cancel request, so `stop_reason` decides what is shown.
    match outcome {
        Ok(command) => Ok(v1::QueryResult { command, ..collector.result }),
        Err(error) => outcome_after_error(error, stop_reason, collector.result),
    }
}

/// Returns true if `sql` has a keyword with which a change starts, even in a name or a string. A query that is taken for a
/// change merely runs to its end.
fn has_word_of_change(sql: &str) -> bool {
    let mut words = sql.split(|it: char| !it.is_alphabetic() && it != '_');
    words.any(|word| {
        ["insert", "update", "delete", "merge"].iter().any(|it| word.eq_ignore_ascii_case(it))
    })
}

/// Returns the row limit with which a console statement runs.
fn rows_to_request(is_query: bool, limits: ResultLimits) -> i32 {
    const NO_ROW_LIMIT: i32 = 0;

    if is_query {
        // One extra row shows whether the result goes beyond the limit.
        i32::try_from(limits.rows + 1).unwrap_or(NO_ROW_LIMIT)
    } else {
        // With a row limit, a change would not report how many rows it changed.
        NO_ROW_LIMIT
    }
}

/// Runs a statement, and runs it again if it turns out to need approval. Returns its command tag.
async fn run_with_approval(
    client: &mut dyn LocalClient,
    sql: &str,
    rows_max: i32,
    collector: &mut ResultCollector,
) -> Result<String, StatementError> {
    match client.run(sql, rows_max, &mut *collector).await {
        // The first run was rolled back. The second one waits for approval.
        Err(error) if error.kind == FailureKind::NeedsApproval => {
            client.run(sql, rows_max, collector).await
        }
        outcome => outcome,
    }
}

/// Returns what the console shows for a failed statement. If the edge's own cancel request caused
/// the error, that depends on the reason for the request.
fn outcome_after_error(
    error: StatementError,
    stop_reason: Option<StopReason>,
    partial_result: v1::QueryResult,
) -> Result<v1::QueryResult, StatementError> {
    let is_cancelled =
        error.sqlstate == sqlstate::CANCELLED.0 && error.kind == FailureKind::Rejected;
    match stop_reason {
        Some(StopReason::ResultFull) if is_cancelled => Ok(partial_result),
        Some(StopReason::TimeLimit) if is_cancelled => Err(StatementError {
            message: "the statement reached the time limit of the query page, and was cancelled"
                .to_owned(),
            hint: "make it faster, or use a database client".to_owned(),
            ..error
        }),
        _ => Err(error),
    }
}

fn describe_table((relation, columns): (&Relation, Vec<VisibleColumn<'_>>)) -> v1::SchemaTable {
    let column = |VisibleColumn { column, mask_tag, .. }| v1::SchemaColumn {
        name: column.name.clone(),
        r#type: column.type_name.clone(),
        mask_tag: mask_tag.map(String::from).unwrap_or_default(),
    };
    v1::SchemaTable {
        schema: relation.schema.clone(),
        name: relation.name.clone(),
        is_view: relation.definition.is_some(),
        columns: columns.into_iter().map(column).collect(),
    }
}
