//! Requests, starts and ends deployments.

use tonic::Status;
use writ_control_core::approvals::{ApprovalCommand, DeploymentCommand, PermittedDeployment};
use writ_control_core::{Approval, ApprovalStatus, ControlState, EventHash};
use writ_model::ApprovalId;
use writ_model::approval::deployment::RequestedDeployment;
use writ_node::token::{Audience, TokenClaims};
use writ_policy::PolicySubject;
use writ_proto::v1;

use crate::auth::caller::Caller;
use crate::convert::{invalid_argument, parse_id, to_status};
use crate::deployment_leases::active_deployment_delegation;
use crate::grpc::admin_handler::{AdminHandler, not_found_error};

const RUN_KEY_BYTES_MIN: usize = 16;

fn run_key_digest(run_key: &[u8]) -> Result<String, Status> {
    let digest =
        (run_key.len() >= RUN_KEY_BYTES_MIN).then(|| hex::encode(EventHash::digest(run_key).0));
    digest.ok_or_else(|| {
        invalid_argument(format!("run_key must have at least {RUN_KEY_BYTES_MIN} bytes"))
    })
}

impl AdminHandler {
    /// Creates an approval request for a deployment, which gives a schema migration temporary
    /// access to a database as its owner. Fails if the policies do not let the caller request it.
    pub(crate) async fn submit_deployment(
        &self,
        caller: &Caller,
        request: v1::RequestDeploymentRequest,
    ) -> Result<v1::Approval, Status> {
        let v1::RequestDeploymentRequest {
            environment,
            database,
            reason,
            deployment_json,
            run_key,
        } = request;
        let environment = parse_id("environment", &environment)?;
        let database = parse_id("database", &database)?;
        let deployment: RequestedDeployment =
            serde_json::from_str(&deployment_json).map_err(invalid_argument)?;

        // Look up the requester and the database.
        let state = self.leader.state();
        let now = self.leader.now();
        let actor = state
            .resolve_actor_chain(caller.id())
            .map_err(|error| Status::permission_denied(error.to_string()))?;
        let (_, target) = state
            .database_in_environment(&environment, &database)
            .ok_or_else(|| not_found_error("database", &database, "writ databases list"))?;

        // Policy decides whether the deployment may be requested, and on which terms. It also sees
        // the authentication methods (`amr`) of the caller's login.
        let subject = PolicySubject {
            actor: &actor,
            database: target,
            is_protected: true,
            epoch: state.epoch,
        };
        let amr: Vec<String> = match caller.authentication_facts() {
            Some(facts) => facts.amr.iter().cloned().collect(),
            None => Vec::new(),
        };
        let policies = self.visibility.compiled_policies(&state)?;
        let decision = policies.decide_deployment(&subject, deployment.duration, now, &amr);
        let (rules, terms) = decision.map_err(|denial| {
            Status::permission_denied(format!("{}; {}", denial.reason, denial.next_step))
        })?;

        // The run key is a secret that the client must present again to use the approval, so only
        // its digest is stored. `basis` identifies the policies and groups behind this decision.
        let run_key = run_key_digest(&run_key)?;
        let basis = state.policy_and_groups_digest(caller.id());
        let permitted = PermittedDeployment {
            environment,
            database,
            deployment: RequestedDeployment { engine: Some(target.engine), ..deployment },
            reason,
            rules,
            terms,
            run_key,
            basis,
        };

        let id = parse_id("id", &self.ids.new_id("apr", now))?;
        let command = DeploymentCommand::Request(Box::new(permitted));
        self.submit_request(caller, ApprovalCommand::Deployment { id, command }).await
    }

    /// Handles the call that `writ migrate` repeats throughout a deployment (a schema migration
    /// that needs approval). The run key is the secret that the client chose when it requested it.
    ///
    /// Each call renews the lease, which shows that the client is alive. It also starts the
    /// deployment once it is approved, or ends it if the request reports an `outcome`. While the
    /// deployment is active, the reply has a token with which the migration connects.
    pub(crate) async fn start_renew_or_end_deployment(
        &self,
        caller: &Caller,
        request: v1::RunDeploymentRequest,
    ) -> Result<v1::RunDeploymentReply, Status> {
        let id: ApprovalId = parse_id("id", &request.id)?;
        let run_key = run_key_digest(&request.run_key)?;
        let not_found = || not_found_error("deployment", &id, "writ approvals list");

        // To anyone but its requester with the right run key, the deployment appears not to exist.
        let state = self.leader.state();
        let approval = state.approvals.get(&id).ok_or_else(not_found)?;
        if approval.check_requester_and_run_key(&caller.actor_name(), &run_key).is_err() {
            return Err(not_found());
        }
        self.leases.renew(id.clone());

        // An approved deployment waits while another one is running in the same database.
        let is_granted = approval.status == ApprovalStatus::Granted;
        let blocking_deployment = if is_granted {
            state.blocking_deployment(approval).map(ToString::to_string)
        } else {
            None
        };

        if !request.outcome.is_empty() {
            let end = DeploymentCommand::End { run_key: Some(run_key), reason: request.outcome };
            self.submit_deployment_command(caller, &id, end).await?;
        } else if is_granted && blocking_deployment.is_none() {
            let login = caller.login_id().map(str::to_owned);
            let start = DeploymentCommand::Start { run_key, login };
            self.submit_deployment_command(caller, &id, start).await?;
        }

        // Read the state again, because the command may have started or ended the deployment.
        let state = self.leader.state();
        let approval = state.approvals.get(&id).ok_or_else(not_found)?;
        let signed_token = self.sign_deployment_token(&state, caller, approval);

        let details = self.approval_details(caller, id.as_str())?;
        let waits_for = blocking_deployment.unwrap_or_default();
        Ok(v1::RunDeploymentReply { approval: Some(details), token: signed_token?, waits_for })
    }

    /// Submits `command` for the deployment `id` in the caller's name.
    async fn submit_deployment_command(
        &self,
        caller: &Caller,
        id: &ApprovalId,
        command: DeploymentCommand,
    ) -> Result<(), Status> {
        let command = ApprovalCommand::Deployment { id: id.clone(), command };
        self.leader.submit(caller.actor_name(), command.into()).await.map_err(|e| to_status(&e))?;
        Ok(())
    }

    /// Returns the token with which a deployment's command connects, or an empty string if the
    /// deployment is not active.
    fn sign_deployment_token(
        &self,
        state: &ControlState,
        caller: &Caller,
        approval: &Approval,
    ) -> Result<String, Status> {
        let now = self.leader.now();
        let Some(terms) = active_deployment_delegation(state, approval, now) else {
            return Ok(String::new());
        };

        let audience = Audience::Edge(approval.request.environment.clone());
        let token_id = approval.id.to_string();
        let claims = TokenClaims {
            authentication: caller.authentication_facts().cloned(),
            delegation: Some(terms.clone()),
            ..TokenClaims::new(caller.actor(), None, audience, now, terms.expires_at, token_id)
        };
        self.sign_for_caller(caller, &claims).map_err(|e| Status::internal(e.to_string()))
    }
}
