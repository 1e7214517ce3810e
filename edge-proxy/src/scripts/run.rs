//! Runs an approved script in a new session, one statement at a time.
//!
//! The session decides, masks and records each statement as any other session does.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use writ_enforcement::script::{PlannedStatement, skip_leading_comments};
use writ_model::approval::script::{SCRIPT_APPLICATION_NAME, Script, ScriptProgress, ScriptStatus};
use writ_model::{ApprovalId, SessionId, sqlstate};
use writ_proto::v1;
use writ_proto::v1::query_update::Update;

use super::{ScriptJob, refusal};
use crate::control_plane::approvals::scripts::ScriptGrant;
use crate::database::registry::served::ServedDatabase;
use crate::local_client::caller_gate::CallerGate;
use crate::local_client::collector::{ResultCollector, ResultLimits};
use crate::local_client::results::{FailureKind, StatementError};
use crate::local_client::{LocalClient, LocalLogin};
use crate::login::delegation::ClientOrigin;

/// The interval at which a cancel request is repeated. One that arrives too early has no effect.
const CANCEL_RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The size of all results that a script shows, in bytes. Later statements show no rows.
const RESULT_BYTES_MAX: usize = 2 << 20;

/// The state of a script's run.
pub(super) struct ScriptRunner<'a> {
    job: &'a ScriptJob,
    database: Arc<dyn ServedDatabase>,
    gate: CallerGate,
    script: Script,
    statements: Vec<PlannedStatement>,
    /// The number of statements that are known to have committed.
    committed: u32,
    /// True while the last SQL that was sent may have committed something.
    may_have_committed: bool,
    result_bytes: usize,
}

/// Runs one statement, and cancels it once `stop` is cancelled.
async fn run_statement(
    client: &mut dyn LocalClient,
    sql: &str,
    stop: &CancellationToken,
) -> Result<v1::QueryResult, StatementError> {
    let mut collector = ResultCollector::new(ResultLimits::SCRIPT, watch::Sender::default());
    let cancel = client.cancel_handle();
    let cancelling = async {
        stop.cancelled().await;
        loop {
            cancel();
            tokio::time::sleep(CANCEL_RETRY_INTERVAL).await;
        }
    };

    let command = tokio::select! {
        outcome = client.run(sql, 0, &mut collector) => outcome?,
        never = cancelling => never,
    };
    Ok(v1::QueryResult { command, ..collector.result })
}

/// Returns true if `error` leaves it unknown whether the statement took effect.
fn is_outcome_unknown(error: &StatementError) -> bool {
    error.kind == FailureKind::Lost || error.sqlstate == sqlstate::OUTCOME_UNKNOWN.0
}

pub(super) fn check_not_stopped(stop: &CancellationToken) -> Result<(), StatementError> {
    if !stop.is_cancelled() {
        return Ok(());
    }
    Err(StatementError::rejected(
        sqlstate::CANCELLED.0,
        "the script was stopped".to_owned(),
        String::new(),
    ))
}

impl<'a> ScriptRunner<'a> {
    pub(super) fn new(
        job: &'a ScriptJob,
        database: Arc<dyn ServedDatabase>,
        gate: CallerGate,
        script: Script,
        statements: Vec<PlannedStatement>,
    ) -> Self {
        Self {
            job,
            database,
            gate,
            script,
            statements,
            committed: 0,
            may_have_committed: false,
            result_bytes: 0,
        }
    }

    /// Runs an approved script in a new session, and reports its outcome to the control plane.
    ///
    /// `grant` is the approval, which can be revoked during the run. Both the result and the error
    /// have a summary of how far the script got.
    pub(super) async fn run(
        mut self,
        mut grant: ScriptGrant,
        session: SessionId,
    ) -> Result<v1::QueryResult, StatementError> {
        let job = self.job;
        let id = grant.id.clone();

        // If the approval ends during the run, the watcher stops the script. It never completes
        // itself, so the outcome always comes from the script.
        let mut revocation = None;
        let watch_approval = async {
            revocation = Some(grant.wait_until_ended().await);
            job.stop.cancel();
            std::future::pending().await
        };
        let outcome = tokio::select! {
            outcome = self.run_in_new_session(&id, session) => outcome,
            never = watch_approval => never,
        };

        // The status is unknown if the reply to something that may have committed was lost.
        let status = match &outcome {
            Ok(()) => ScriptStatus::Succeeded,
            Err(error) if self.may_have_committed && is_outcome_unknown(error) => {
                ScriptStatus::Unknown
            }
            Err(_) => ScriptStatus::Failed,
        };
        let progress = ScriptProgress { status, committed: self.committed };
        let approvals = &job.connector.acceptor.login.services.approvals;
        approvals.finish_script(grant, progress).await;

        let summary = self.script.describe_progress(progress);
        let Err(error) = outcome else {
            return Ok(v1::QueryResult { command: summary, ..v1::QueryResult::default() });
        };

        // `Lost` tells the client that the outcome is unknown.
        let kind =
            if status == ScriptStatus::Unknown { FailureKind::Lost } else { FailureKind::Rejected };
        // If the approval has ended, that explains the failure better than the statement's error.
        let message = match revocation {
            Some(reason) => format!("the script's approval has ended: {reason}"),
            None => error.message,
        };
        Err(StatementError { kind, message, hint: summary, ..error })
    }

    /// Opens a session as the caller, and runs the script of approval `id` in it.
    async fn run_in_new_session(
        &mut self,
        id: &ApprovalId,
        session: SessionId,
    ) -> Result<(), StatementError> {
        let ScriptJob { connector, caller, stop, .. } = self.job;
        self.job.send(Update::Session(session.to_string()));

        let channel = self.job.channel(self.script.uses_main_login);
        let login = LocalLogin {
            user: caller.verified.principal().name().to_owned(),
            token: caller.token.clone(),
            application: SCRIPT_APPLICATION_NAME,
            origin: ClientOrigin {
                address: caller.address,
                is_tls: caller.is_tls,
                channel,
                session,
                script: Some(id.clone()),
            },
            rows_max: None,
            statement_time_max: None,
            masked_columns: None,
        };
        let mut client = connector.connect(&caller.database, login).await?;

        if !self.script.is_transaction {
            return self.run_without_transaction(&mut *client, id).await;
        }

        run_statement(&mut *client, "BEGIN", stop).await?;
        let outcome = self.run_and_commit(&mut *client).await;
        if outcome.is_err() && client.is_usable() {
            // The ROLLBACK must run even if the script was stopped. If it fails, the end of the
            // session rolls the transaction back.
            let never_cancelled = CancellationToken::new();
            let _failed = run_statement(&mut *client, "ROLLBACK", &never_cancelled).await;
        }
        outcome
    }

    async fn run_and_commit(&mut self, client: &mut dyn LocalClient) -> Result<(), StatementError> {
        let all = 0..self.statements.len();
        for index in all.clone() {
            self.run_step(client, index).await?;
        }

        // The edge's catalog lacks the script's own DDL, so it shows only what others have changed meanwhile.
        self.check_definitions(all).await?;
        check_not_stopped(&self.job.stop)?;

        self.may_have_committed = true;
        run_statement(client, "COMMIT", &CancellationToken::new()).await?;
        self.committed = self.script.statements;
        Ok(())
    }

    /// Runs the statements of the script with the approval `id`, one at a time. Each commits by
    /// itself, so a failure leaves the earlier ones in effect.
    async fn run_without_transaction(
        &mut self,
        client: &mut dyn LocalClient,
        id: &ApprovalId,
    ) -> Result<(), StatementError> {
        let approvals = &self.job.connector.acceptor.login.services.approvals;
        let first_ddl =
            self.statements.iter().position(|statement| statement.is_ddl).unwrap_or(usize::MAX);

        for index in 0..self.statements.len() {
            // This edge could crash midway, and people must then be able to see how far the script
            // got. So the control plane records the progress before each further statement.
            if index > 0 {
                let progress =
                    ScriptProgress { status: ScriptStatus::Running, committed: self.committed };
                let is_recorded = approvals.report_script_progress(id, progress).await;
                if !is_recorded {
                    return Err(StatementError::unavailable(
                        "the control plane did not record the script's progress",
                    ));
                }
            }

            // The approval holds only while the objects are defined as they were approved. That was
            // checked for the first statement at the start. Later ones are checked again, but only
            // until the script's own DDL may have changed the definitions.
            if index > 0 && index <= first_ddl {
                self.check_definitions(index..index + 1).await?;
            }

            // The flag stays set if the statement fails, because its outcome may then be unknown.
            self.may_have_committed = true;
            self.run_step(client, index).await?;
            self.may_have_committed = false;
            self.committed += 1;
        }
        Ok(())
    }

    /// Runs one statement of the script, and sends its result.
    async fn run_step(
        &mut self,
        client: &mut dyn LocalClient,
        index: usize,
    ) -> Result<(), StatementError> {
        check_not_stopped(&self.job.stop)?;
        let sql =
            self.statements.get(index).map(|statement| statement.sql.clone()).unwrap_or_default();
        let number = u32::try_from(index + 1).unwrap_or(u32::MAX);

        let outcome = run_statement(client, &sql, &self.job.stop).await;
        let mut result = outcome.map_err(|error| {
            let message = format!("statement {number}: {}", error.message);
            StatementError { message, ..error }
        })?;

        // Once the script's results exceed their size limit, a step reports no rows.
        self.result_bytes += result.encoded_len();
        if self.result_bytes > RESULT_BYTES_MAX {
            result = v1::QueryResult {
                command: result.command,
                has_more_rows: !result.rows.is_empty(),
                ..Default::default()
            };
        }

        let sql = skip_leading_comments(&sql).to_owned();
        self.job.send(Update::Step(v1::ScriptStep { number, sql, result: Some(result) }));
        Ok(())
    }

    /// Fails if the objects of these statements have changed since the script was started (C4).
    async fn check_definitions(
        &mut self,
        indexes: std::ops::Range<usize>,
    ) -> Result<(), StatementError> {
        self.job.read_current_definitions(&self.database, &mut self.gate).await?;
        let now = (self.job.connector.acceptor.login.services.clock)();

        let mut statements = self.statements.get(indexes).unwrap_or_default().iter();
        if statements.all(|it| self.gate.scripts().digest(&it.sql, now) == it.definitions) {
            return Ok(());
        }
        Err(refusal("objects that the script uses were changed while it ran".to_owned(), ""))
    }
}
