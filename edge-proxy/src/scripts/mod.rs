//! Scripts: the edge checks several statements, requests one approval for them, and later runs them itself (C4).
//!
//! `writ approvals` sends a script on its own connection, and the console through the control plane. In both cases the
//! caller sends the SQL again to start it, and the control plane compares that with the approved request.

mod run;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::CancellationToken;
use writ_audit::{RecordedDelegation, SessionProfile};
use writ_enforcement::script::ScriptPlan;
use writ_enforcement::{ApprovalPurpose, ApprovalSubmission, RequestContent};
use writ_model::approval::GrantBinding;
use writ_model::approval::script::{SCRIPT_APPLICATION_NAME, Script};
use writ_model::sqlstate::SqlState;
use writ_model::{ApprovalId, BasisDigest, Epoch, Secret, SessionChannel, SessionId, sqlstate};
use writ_node::token::VerifiedToken;
use writ_proto::v1;
use writ_proto::v1::query_update::Update;

use self::run::{ScriptRunner, check_not_stopped};
use crate::control_plane::approvals::ApprovalRequester;
use crate::control_plane::approvals::scripts::ScriptGrant;
use crate::database::registry::DatabaseHandle;
use crate::database::registry::served::{ServedDatabase, refresh_database};
use crate::local_client::LocalConnector;
use crate::local_client::caller_gate::CallerGate;
use crate::local_client::collector::to_wire_error;
use crate::local_client::results::StatementError;
use crate::login::delegation::{describe_client_for_policy, session_and_rate_limit_key};
use crate::refusal::ClientRefusal;

/// An authenticated user of a script or a query.
pub(crate) struct TokenCaller {
    pub(crate) token: Secret<String>,
    pub(crate) verified: VerifiedToken,
    pub(crate) address: SocketAddr,
    pub(crate) is_tls: bool,
    /// The name of the database.
    pub(crate) database: String,
}

/// One request for a script, or one run of it.
pub(crate) struct ScriptJob {
    pub(crate) connector: LocalConnector,
    pub(crate) caller: TokenCaller,
    pub(crate) is_from_console: bool,
    /// Receives the progress, and at last the outcome.
    pub(crate) updates: UnboundedSender<Update>,
    /// Cancelled when the caller no longer wants the script to run.
    pub(crate) stop: CancellationToken,
}

/// The stage that a script has reached before any of its statements runs.
enum ScriptStage<'a> {
    Requested(ApprovalId),
    Started { runner: Box<ScriptRunner<'a>>, grant: ScriptGrant, session: SessionId },
}

fn refusal(message: String, hint: &str) -> StatementError {
    StatementError::rejected(sqlstate::REFUSED.0, message, hint.to_owned())
}

impl ScriptJob {
    /// Requests the script's approval, or runs it if it names one.
    pub(crate) async fn serve(self, script: v1::QueryScript) {
        let outcome = match self.request_or_start(script).await {
            Ok(ScriptStage::Requested(id)) => Ok(Update::Requested(id.to_string())),
            Ok(ScriptStage::Started { runner, grant, session }) => {
                runner.run(grant, session).await.map(Update::Result)
            }
            // The caller may run these statements directly, so nothing was refused.
            Err(error) if error.sqlstate == sqlstate::NO_DATA.0 => Err(error),
            Err(error) => {
                self.record_refusal(&error);
                Err(error)
            }
        };
        self.send(outcome.unwrap_or_else(|it| Update::Error(to_wire_error(it))));
    }

    /// Records a script that got no request or did not start. It has no session, so it counts as a refused connection.
    fn record_refusal(&self, error: &StatementError) {
        // A syntax error quotes the SQL, which can contain sensitive values.
        let is_syntax_error = error.sqlstate == sqlstate::SYNTAX_ERROR.0;
        let reason = if is_syntax_error { "it could not be parsed" } else { &error.message };
        let code = [sqlstate::SYNTAX_ERROR, sqlstate::UNAVAILABLE, SqlState("53300")]
            .into_iter()
            .find(|code| code.0 == error.sqlstate)
            .unwrap_or(sqlstate::REFUSED);
        let refusal = ClientRefusal::new(code, format!("a script was refused: {reason}"), "");

        let TokenCaller { verified, address, database, .. } = &self.caller;
        let names = [verified.principal().to_string(), database.clone()];
        self.connector.acceptor.login.record_refusal(*address, names, refusal);
    }

    fn send(&self, update: Update) {
        // Sending fails only if the caller has gone.
        let _ = self.updates.send(update);
    }

    fn channel(&self, uses_main_login: bool) -> SessionChannel {
        SessionChannel::Script { is_from_console: self.is_from_console, uses_main_login }
    }

    /// Checks a script, which is a list of statements that people approve as a whole, and takes it
    /// to its next stage.
    ///
    /// If it names no approval, one is requested and the result is `Requested`. Otherwise, the
    /// control plane is asked to start that approval, and `Started` has the runner for the script.
    async fn request_or_start(
        &self,
        script: v1::QueryScript,
    ) -> Result<ScriptStage<'_>, StatementError> {
        let v1::QueryScript { sql, is_transaction, approval } = script;
        let has_approval = !approval.is_empty();
        let login = &self.connector.acceptor.login;

        // The script has no session yet, but checking it counts as one against the caller's limits.
        let verified = &self.caller.verified;
        let key = session_and_rate_limit_key(verified.principal(), verified.delegation());
        let database_name = self.caller.database.as_str();
        let engine = self.connector.engine(database_name);
        let (_slot, database) = login.take_session_slot(&key, database_name, engine).await?;

        // Check each statement against policy. `gate` is the policy evaluator that did so.
        let (gate, plan) = self.plan(&database, sql, is_transaction).await?;

        // Planning can take long. If the caller has left by now, a start would waste the approval.
        check_not_stopped(&self.stop)?;

        // Describe the script for the control plane. Requesting and starting send the same
        // submission, and differ only in its purpose.
        let ScriptPlan { script, statements, mut request, epoch } = plan;
        if has_approval {
            let id = approval
                .parse()
                .map_err(|_| refusal("the approval's id is not valid".to_owned(), ""))?;
            request.purpose = ApprovalPurpose::StartScript(id, script);
        }
        let session = (login.new_session_id)();
        let profile = self.session_profile(&database, session.clone());
        let mut submission = build_submission(&profile, script, epoch, request);
        let requester = ApprovalRequester::for_request(
            &mut submission,
            &profile,
            database.database(),
            gate.catalog(),
        );

        let approvals = &login.services.approvals;
        // Without an approval, request one. The caller sends the script again once it is granted.
        if !has_approval {
            let id = approvals
                .propose_script(&submission, &requester)
                .await
                .map_err(|reason| refusal(reason, ""))?;
            return Ok(ScriptStage::Requested(id));
        }

        // The control plane compares the submission with the request that was approved.
        let grant = approvals.start_script(submission, requester).await.map_err(|reason| {
            refusal(
                format!("the script was not started: {reason}"),
                "before you request it again, check with `writ approvals show` whether it has already run",
            )
        })?;
        let runner = Box::new(ScriptRunner::new(self, database, gate, script, statements));
        Ok(ScriptStage::Started { runner, grant, session })
    }

    /// Checks the statements of the script `sql` against policy and the database's current
    /// definitions, without running them. Returns the plan, and the gate (the caller's policy
    /// evaluator) that made it. `is_transaction` says whether the script runs as one transaction.
    async fn plan(
        &self,
        database: &Arc<dyn ServedDatabase>,
        sql: String,
        is_transaction: bool,
    ) -> Result<(CallerGate, ScriptPlan), StatementError> {
        let TokenCaller { verified, address, .. } = &self.caller;
        if verified.delegation().is_some_and(|delegation| delegation.deployment.is_some()) {
            return Err(refusal(
                "a deployment cannot request a script".to_owned(),
                "send its statements directly",
            ));
        }

        // The script is checked against the policy that applies to the caller.
        let uses_main_login = false;
        let client = describe_client_for_policy(
            verified.principal(),
            verified.authentication(),
            verified.delegation(),
            *address,
            self.channel(uses_main_login),
            SCRIPT_APPLICATION_NAME,
        );
        let clock = &self.connector.acceptor.login.services.clock;
        let mut gate = self.connector.caller_gate(database, client, clock())?;

        // Only a limited number of scripts are checked at the same time.
        let _permit = self.connector.acceptor.login.script_check_permits.acquire().await;
        self.read_current_definitions(database, &mut gate).await?;
        gate.read_session_names().await?;

        // Planning is CPU-bound, so it does not run on a thread that serves clients.
        let now = clock();
        let planned = tokio::task::spawn_blocking(move || {
            let plan = gate.scripts().plan(&sql, is_transaction, now)?;
            Ok((gate, plan))
        });
        planned.await.map_err(|_| StatementError::unavailable("the edge is shutting down"))?
    }

    async fn read_current_definitions(
        &self,
        database: &Arc<dyn ServedDatabase>,
        gate: &mut CallerGate,
    ) -> Result<(), StatementError> {
        if !refresh_database(&**database).await {
            return Err(StatementError::unavailable("the database's catalog could not be read"));
        }
        gate.scripts().refresh((self.connector.acceptor.login.services.clock)())
    }

    fn session_profile(&self, database: &DatabaseHandle, session: SessionId) -> SessionProfile {
        let verified = &self.caller.verified;
        let delegation = verified.delegation().map(|it| RecordedDelegation {
            id: it.id.clone(),
            purpose: it.purpose.clone(),
            channel: self.channel(false).as_str().to_owned(),
        });

        SessionProfile {
            session,
            principal: verified.principal().clone(),
            on_behalf_of: verified.actor().chain_ids().cloned().collect(),
            client_address: self.caller.address.to_string(),
            application_name: SCRIPT_APPLICATION_NAME.to_owned(),
            database: database.database().name.clone(),
            environment: database.database().environment.clone(),
            database_role: String::new(),
            delegation,
        }
    }
}

fn build_submission(
    profile: &SessionProfile,
    script: Script,
    epoch: Epoch,
    content: RequestContent,
) -> ApprovalSubmission {
    let binding = GrantBinding {
        principal: profile.principal.clone(),
        session: profile.session.clone(),
        database: profile.database.clone(),
        role: String::new(),
        search_path: Vec::new(),
        statement: content.approver_view.statement.clone().into_bytes(),
        bind: Vec::new(),
        basis: BasisDigest(script.definitions.0),
    };
    ApprovalSubmission::new(0, format!("{}/script", profile.session), binding, epoch, content)
}
