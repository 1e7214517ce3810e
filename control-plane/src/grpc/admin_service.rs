//! The gRPC service for users and their tools. The table of operations says who may call each method.

use std::sync::Arc;

use tonic::{Request, Response, Status};
use writ_control_core::cluster::ClusterCommand;
use writ_control_core::fleet::FleetCommand;
use writ_control_core::identity::password::ServicePassword;
use writ_control_core::{ActorName, Approval, Command, ControlState, identity};
use writ_model::config::Environment;
use writ_model::{ApprovalId, DatabaseName, EventSeq, PrincipalId, database_reference};
use writ_proto::v1;
use writ_proto::v1::admin_service_server::AdminService;

use crate::auth;
use crate::auth::caller::bearer_token;
use crate::convert::{self, parse_id, to_status};
use crate::federation::LoginProgress;
use crate::grpc::admin_handler::{AdminHandler, not_found_error, outcome_to_submit_reply};
use crate::grpc::approvals::is_listed_for;
use crate::grpc::leader_forwarding::NoLeaderMarker;
use crate::grpc::visibility::redacted_database;
use crate::grpc::watch_streams::{self, WatchStream};
use crate::grpc::{federation, login};
use crate::operations::{APPROVAL_READERS, READERS};

/// Translates the calls of `AdminService` to the operations of an [`AdminHandler`].
pub(crate) struct AdminRpcs(pub(crate) Arc<AdminHandler>);

impl std::ops::Deref for AdminRpcs {
    type Target = AdminHandler;

    fn deref(&self) -> &AdminHandler {
        &self.0
    }
}

fn warn_of_misspelt_groups(
    state: &writ_control_core::ControlState,
    command: &Command,
) -> Vec<String> {
    let groups = match command {
        Command::Identity(identity::IdentityCommand::AddPrincipal { principal }) => {
            &principal.groups
        }
        Command::Identity(identity::IdentityCommand::SetGroups { groups, .. }) => groups,
        _ => return Vec::new(),
    };
    writ_control_core::warn_of_misspelt_groups(
        groups,
        state.groups.iter(),
        &writ_policy::with_default_pack(&state.policies),
    )
}

#[tonic::async_trait]
impl AdminService for AdminRpcs {
    /// Submits one administrative command for the caller. If the command needs a second
    /// administrator's approval, this requests it and returns an error that says so.
    async fn submit(
        &self,
        request: Request<v1::Command>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let caller = auth::caller(&request)?;
        self.limits.count_command(&self.leader, &caller, request.get_ref())?;
        let seal_password = |id: &PrincipalId, salt, keys: &_| {
            let sealed = self.keys.current_key_set().password_sealer.seal(id, salt, keys);
            sealed.map_err(|_| Status::internal("could not encrypt the password keys"))
        };

        // A vote covers only the waiting sessions that the voter saw, and any others move to a
        // follow-up request. Its id is part of the command, so it is generated in advance.
        let follow_up: ApprovalId = parse_id("id", &self.ids.new_id("apr", self.leader.now()))?;
        let vote_context =
            convert::VoteContext { follow_up, authenticated_at: caller.authenticated_at() };
        let plan = convert::policy_plan(request.get_ref());
        let mut command =
            convert::parse_command(request.into_inner(), vote_context, &seal_password)?;
        if let Command::Fleet(FleetCommand::RemoveNode { name, completed_drain }) = &mut command {
            *completed_drain = self.fleet.completed_drain(name);
        }

        // The reply reminds the caller to replace the credentials that a disabled principal held.
        // The id comes from the command, so that disabling a principal again repeats the reminders.
        let disabled_id = match &command {
            Command::Identity(identity::IdentityCommand::DisablePrincipal { id }) => {
                Some(id.clone())
            }
            _ => None,
        };

        let mut next_steps = warn_of_misspelt_groups(&self.leader.state(), &command);

        let outcome = self.submit_or_request_approval(&caller, command, plan).await?;
        next_steps.extend(self.credential_rotation_reminders(&outcome, disabled_id.as_ref()));
        Ok(Response::new(v1::SubmitReply { next_steps, ..outcome_to_submit_reply(&outcome) }))
    }

    async fn apply(
        &self,
        request: Request<v1::ApplyRequest>,
    ) -> Result<Response<v1::ApplyReply>, Status> {
        let caller = auth::caller(&request)?;
        self.apply_changes(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn who_am_i(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::WhoAmIReply>, Status> {
        let caller = auth::caller(&request)?;
        Ok(Response::new(v1::WhoAmIReply {
            unconfirmed_keys: login::unconfirmed_keys(&self.leader, &caller),
            lake_address: self
                .local
                .lake_public_address
                .as_ref()
                .or(self.local.lake_sql.as_ref())
                .cloned()
                .unwrap_or_default(),
            principal: Some((&caller.actor().principal).into()),
            on_behalf_of: caller.actor().chain_ids().map(ToString::to_string).collect(),
            token_expires_at_micros: caller.token_expires_at().0,
        }))
    }

    async fn issue_token(
        &self,
        request: Request<v1::IssueTokenRequest>,
    ) -> Result<Response<v1::IssueTokenReply>, Status> {
        let caller = auth::caller(&request)?;
        self.issue_for_caller(&caller, request.get_ref()).await.map(Response::new)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListTokensReply>, Status> {
        let caller = auth::caller(&request)?;
        let tokens = self.visible_tokens(caller.id());
        Ok(Response::new(v1::ListTokensReply { tokens }))
    }

    async fn start_delegation(
        &self,
        request: Request<v1::StartDelegationRequest>,
    ) -> Result<Response<v1::StartDelegationReply>, Status> {
        let caller = auth::caller(&request)?;
        self.delegate_to_agent(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_delegations(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListDelegationsReply>, Status> {
        Ok(Response::new(self.visible_delegations(&auth::caller(&request)?)))
    }

    async fn invite(
        &self,
        request: Request<v1::InviteRequest>,
    ) -> Result<Response<v1::InviteReply>, Status> {
        self.invite_person(request).await.map(Response::new)
    }

    async fn confirm_login_key(
        &self,
        request: Request<v1::ConfirmLoginKeyRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        login::confirm_key(&self.leader, request).await.map(Response::new)
    }

    async fn show_invitation(
        &self,
        request: Request<v1::ShowInvitationRequest>,
    ) -> Result<Response<v1::ShowInvitationReply>, Status> {
        login::describe_invitation(&self.leader, &request.get_ref().invitation).map(Response::new)
    }

    async fn use_invitation(
        &self,
        request: Request<v1::UseInvitationRequest>,
    ) -> Result<Response<v1::LogInReply>, Status> {
        self.redeem_invitation(request.into_inner()).await.map(Response::new)
    }

    async fn log_in(
        &self,
        request: Request<v1::LogInRequest>,
    ) -> Result<Response<v1::LogInReply>, Status> {
        self.log_in_with_key(request.get_ref()).await.map(Response::new)
    }

    async fn start_login(
        &self,
        request: Request<v1::StartLoginRequest>,
    ) -> Result<Response<v1::StartLoginReply>, Status> {
        self.begin_login(request.into_inner()).await.map(Response::new)
    }

    async fn finish_login(
        &self,
        request: Request<v1::FinishLoginRequest>,
    ) -> Result<Response<v1::FederatedLoginReply>, Status> {
        self.complete_login(request.into_inner()).await.map(Response::new)
    }

    async fn refresh_login(
        &self,
        request: Request<v1::RefreshLoginRequest>,
    ) -> Result<Response<v1::FederatedLoginReply>, Status> {
        Ok(Response::new(self.sso.refresh(&request.get_ref().refresh_token).await?.into()))
    }

    async fn log_out(
        &self,
        request: Request<v1::RefreshLoginRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        self.sso.log_out(&request.get_ref().refresh_token).await?;
        Ok(Response::new(v1::Empty {}))
    }

    async fn log_in_workload(
        &self,
        request: Request<v1::LogInWorkloadRequest>,
    ) -> Result<Response<v1::FederatedLoginReply>, Status> {
        let token = self.sso.log_in_workload(request.get_ref().token.trim()).await?;
        Ok(Response::new(LoginProgress::Done { token, refresh_token: None }.into()))
    }

    async fn change_trust(
        &self,
        request: Request<v1::FederationChange>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let caller = auth::caller(&request)?;
        self.apply_trust_change(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_trusts(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::FederationSettings>, Status> {
        Ok(Response::new(federation::list_trusts(&self.leader.state().credentials.federation)))
    }

    async fn scim(
        &self,
        request: Request<v1::ScimRequest>,
    ) -> Result<Response<v1::ScimResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let token = bearer_token(&metadata).unwrap_or_default();
        Ok(Response::new(self.sso.handle_scim_request(token, request).await))
    }

    async fn list_providers(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::ListProvidersReply>, Status> {
        let state = self.leader.state();
        let names = state.credentials.federation.providers.keys().map(ToString::to_string);
        Ok(Response::new(v1::ListProvidersReply { names: names.collect() }))
    }

    async fn create_console_link(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ConsoleLink>, Status> {
        let caller = auth::caller(&request)?;
        self.issue_sign_in_link(&caller, bearer_token(request.metadata())?).map(Response::new)
    }

    async fn redeem_console_link(
        &self,
        request: Request<v1::RedeemConsoleLinkRequest>,
    ) -> Result<Response<v1::LogInReply>, Status> {
        self.redeem_sign_in_link(request.get_ref()).map(Response::new)
    }

    async fn add_channel(
        &self,
        request: Request<v1::AddChannelRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let caller = auth::caller(&request)?;
        self.set_channel(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn remove_channel(
        &self,
        request: Request<v1::ChannelRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let caller = auth::caller(&request)?;
        self.delete_channel(&caller, &request.get_ref().name).await.map(Response::new)
    }

    async fn list_channels(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::ListChannelsReply>, Status> {
        Ok(Response::new(self.channel_list()))
    }

    async fn show_channel_secret(
        &self,
        request: Request<v1::ChannelRequest>,
    ) -> Result<Response<v1::ChannelSecret>, Status> {
        let caller = auth::caller(&request)?;
        self.reveal_webhook_secret(&caller, &request.get_ref().name).map(Response::new)
    }

    async fn test_channel(
        &self,
        request: Request<v1::ChannelRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        let caller = auth::caller(&request)?;
        self.send_test_notification(&caller, &request.get_ref().name).await.map(Response::new)
    }

    async fn find_edges(
        &self,
        request: Request<v1::FindEdgesRequest>,
    ) -> Result<Response<v1::FindEdgesReply>, Status> {
        let caller = auth::caller(&request)?;
        let state = self.leader.state();
        let name = &request.get_ref().database;
        let visible = self.visibility.visible_databases(&state, &caller, self.leader.now());
        let database = database_reference::resolve(name, visible, |it| (&it.environment, &it.name));
        let database = database.map_err(|error| Status::not_found(error.to_string()))?;
        let addresses = self.fleet.edge_addresses(&state, &database, request.get_ref().main_port);
        Ok(Response::new(v1::FindEdgesReply { addresses }))
    }

    async fn issue_join_token(
        &self,
        request: Request<v1::IssueJoinTokenRequest>,
    ) -> Result<Response<v1::IssueJoinTokenReply>, Status> {
        let caller = auth::caller(&request)?;
        self.new_join_token(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_approvals(
        &self,
        request: Request<v1::ListApprovalsRequest>,
    ) -> Result<Response<v1::ListApprovalsReply>, Status> {
        let caller = auth::caller(&request)?;
        Ok(Response::new(self.select_approvals(&caller, request.into_inner())))
    }

    async fn show_approval(
        &self,
        request: Request<v1::ShowApprovalRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let caller = auth::caller(&request)?;
        let id = &request.get_ref().id;

        let approval = match caller.delegation() {
            Some(delegation) => self.script_of_delegation(delegation, id),
            None => self.approval_details(&caller, id),
        };
        approval.map(Response::new)
    }

    async fn request_access(
        &self,
        request: Request<v1::RequestAccessRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let caller = auth::caller(&request)?;
        self.submit_access_request(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn request_deployment(
        &self,
        request: Request<v1::RequestDeploymentRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let caller = auth::caller(&request)?;
        self.submit_deployment(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn run_deployment(
        &self,
        request: Request<v1::RunDeploymentRequest>,
    ) -> Result<Response<v1::RunDeploymentReply>, Status> {
        let caller = auth::caller(&request)?;
        self.start_renew_or_end_deployment(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn observe_service(
        &self,
        request: Request<v1::ObserveServiceRequest>,
    ) -> Result<Response<v1::Approval>, Status> {
        let caller = auth::caller(&request)?;
        self.submit_observe_request(&caller, request.into_inner()).await.map(Response::new)
    }

    type WatchApprovalsStream = WatchStream<v1::Approval>;

    async fn watch_approvals(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<Self::WatchApprovalsStream>, Status> {
        let caller = auth::caller(&request)?;
        let id = caller.id().clone();
        // Checked on every change, because permissions can be revoked while the stream is open.
        let visible = move |state: &ControlState, approval: &Approval| {
            state.resolve_actor_chain(&id).is_ok_and(|actor| is_listed_for(state, &actor, approval))
        };
        let right = self.stream_authorization(caller, &[]);
        let stop = self.stop.clone();
        Ok(Response::new(watch_streams::stream_approvals(
            self.leader.watch_state(),
            visible,
            right,
            stop,
        )))
    }

    type ListEventsStream = WatchStream<v1::Event>;

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<Self::ListEventsStream>, Status> {
        let caller = auth::caller(&request)?;
        let reader = caller.id().clone();
        let permit = self.stream_limiter.acquire(&reader)?;
        let right = self.stream_authorization(caller, &READERS);
        let v1::ListEventsRequest { from, follow } = request.into_inner();
        let store = Arc::clone(&self.store);
        let log = watch_streams::EventStreamParams {
            store,
            from: EventSeq(from),
            follow,
            reader,
            permit,
        };
        let stop = self.stop.clone();
        Ok(Response::new(watch_streams::stream_events(log, self.leader.watch_state(), right, stop)))
    }

    async fn list_edges(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListEdgesReply>, Status> {
        let state = self.leader.state();
        let mut edges = self.fleet.node_statuses(&state);
        // The errors name hosts, roles and files.
        if !state.is_member(auth::caller(&request)?.id(), &[writ_control_core::GROUP_ADMINS]) {
            edges.iter_mut().for_each(|it| it.database_errors.clear());
        }
        Ok(Response::new(v1::ListEdgesReply { edges, epoch: state.epoch.0 }))
    }

    async fn list_sessions(
        &self,
        request: Request<v1::ListSessionsRequest>,
    ) -> Result<Response<v1::ListSessionsReply>, Status> {
        let caller = auth::caller(&request)?;
        self.visible_sessions(&caller, &request.get_ref().edge).await.map(Response::new)
    }

    async fn kill_session(
        &self,
        request: Request<v1::KillSessionRequest>,
    ) -> Result<Response<v1::KillSessionReply>, Status> {
        let caller = auth::caller(&request)?;
        self.find_and_kill_session(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_databases(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListDatabasesReply>, Status> {
        let caller = auth::caller(&request)?;
        let state = self.leader.state();
        let seen = self.visibility.visible_databases(&state, &caller, self.leader.now());
        Ok(Response::new(v1::ListDatabasesReply { databases: seen }))
    }

    async fn list_environments(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ListEnvironmentsReply>, Status> {
        let caller = auth::caller(&request)?;
        let state = self.leader.state();

        // Administrators, auditors and DBAs see all environments and their databases.
        if state.is_member(caller.id(), &APPROVAL_READERS) {
            let environments = state.environments.values().map(v1::Environment::from).collect();
            let databases = state.databases.values().map(redacted_database).collect();
            return Ok(Response::new(v1::ListEnvironmentsReply { environments, databases }));
        }

        // Anybody else sees only the environments that have a database which is visible to them.
        let visible_databases =
            self.visibility.visible_databases(&state, &caller, self.leader.now());
        let has_visible_database = |environment: &&Environment| {
            let name = environment.name.as_str();
            visible_databases.iter().any(|database| database.environment == name)
        };
        let environments = state
            .environments
            .values()
            .filter(has_visible_database)
            .map(v1::Environment::from)
            .collect();

        Ok(Response::new(v1::ListEnvironmentsReply { environments, databases: Vec::new() }))
    }

    async fn describe_access(
        &self,
        request: Request<v1::DescribeAccessRequest>,
    ) -> Result<Response<v1::DescribeAccessReply>, Status> {
        let caller = auth::caller(&request)?;
        self.access_overview(&caller, request.into_inner()).await.map(Response::new)
    }

    async fn list_identities(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::ListIdentitiesReply>, Status> {
        let state = self.leader.state();
        let principals = state.principals.values().map(Into::into).collect();
        let withheld = state.withheld_memberships().into_iter().map(|(user, group)| {
            v1::WithheldMembership { user: user.to_string(), group: group.to_string() }
        });
        let at = self.leader.log_time();
        let unconfirmed = state.principals.keys().filter(|id| state.has_unconfirmed_key(id, at));
        Ok(Response::new(v1::ListIdentitiesReply {
            unconfirmed: convert::to_strings(unconfirmed),
            withheld: withheld.collect(),
            principals,
            groups: convert::to_strings(state.groups.iter()),
        }))
    }

    async fn list_passwords(
        &self,
        request: Request<v1::ListPasswordsRequest>,
    ) -> Result<Response<v1::ListPasswordsReply>, Status> {
        let id: PrincipalId = parse_id("id", &request.into_inner().id)?;
        let state = self.leader.state();
        if !state.principals.contains_key(&id) {
            return Err(not_found_error("principal", &id, "writ identities list"));
        }
        let known = state.passwords.get(&id).filter(|known| !known.list.is_empty());
        let list = known.map_or(&[][..], |known| known.list.as_slice()).iter();
        let status = |p: &ServicePassword| v1::PasswordStatus {
            number: p.number,
            set_at_micros: p.set_at.0,
            environments: p.environments.iter().map(ToString::to_string).collect(),
        };
        Ok(Response::new(v1::ListPasswordsReply {
            salt: known.map(|known| known.salt.0.to_vec()).unwrap_or_default(),
            passwords: list.map(status).collect(),
        }))
    }

    async fn show_classification(
        &self,
        request: Request<v1::ShowClassificationRequest>,
    ) -> Result<Response<v1::DatabaseClassification>, Status> {
        let name: DatabaseName = parse_id("database", &request.into_inner().database)?;
        let state = self.leader.state();
        let (key, _) = state.find_database(&name).map_err(|refusal| to_status(&refusal.into()))?;
        let known =
            state.classifications.get(key).map(|c| c.with_untrusted_flags()).unwrap_or_default();
        let columns = known.iter().map(|(column, untrusted)| v1::ColumnClassification {
            untrusted: *untrusted,
            ..column.into()
        });
        let columns = columns.collect();
        Ok(Response::new(v1::DatabaseClassification { database: name.to_string(), columns }))
    }

    async fn show_policies(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::PolicySet>, Status> {
        let files = self.leader.state().policies.iter().map(Into::into).collect();
        Ok(Response::new(v1::PolicySet { files }))
    }

    async fn list_rules(
        &self,
        _: Request<v1::Empty>,
    ) -> Result<Response<v1::ListRulesReply>, Status> {
        self.visibility.rules(&self.leader.state()).map(Response::new)
    }

    async fn cluster_status(
        &self,
        request: Request<v1::Empty>,
    ) -> Result<Response<v1::ClusterStatusReply>, Status> {
        let is_led = request.extensions().get::<NoLeaderMarker>().is_none();
        Ok(Response::new(self.local_cluster_status(is_led)))
    }

    async fn set_administrator_rule(
        &self,
        request: Request<v1::SetAdministratorRuleRequest>,
    ) -> Result<Response<v1::SubmitReply>, Status> {
        let command = ClusterCommand::SetAdministratorRule {
            enabled: convert::require_field("enabled", request.get_ref().enabled)?,
        }
        .into();
        let outcome = match request.extensions().get() {
            Some(auth::RequestSender::Machine(_)) => self
                .leader
                .submit(ActorName::System, command)
                .await
                .map_err(|error| to_status(&error))?,
            _ => {
                self.submit_or_request_approval(&auth::caller(&request)?, command, String::new())
                    .await?
            }
        };
        Ok(Response::new(outcome_to_submit_reply(&outcome)))
    }

    type BackupStream = WatchStream<v1::StoredEvents>;

    async fn backup(&self, _: Request<v1::Empty>) -> Result<Response<Self::BackupStream>, Status> {
        let end = self.leader.state().last;
        tracing::info!(%end, "reading the event log for a backup");
        let store = Arc::clone(&self.store);
        Ok(Response::new(watch_streams::stream_stored_events(store, end, self.stop.clone())))
    }
}
