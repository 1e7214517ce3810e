//! Authorizes a command's request about a database's roles, and passes it to the database's engine.

use std::sync::Arc;

use writ_audit::{SessionClosed, SessionOpened, SessionProfile};
use writ_decision::limited_roles::{
    ROLES_APPLICATION_NAME, RoleAction, RoleReport, RoleRequest, RoleSetupError,
};
use writ_decision::simulation::{may_read_catalog, may_set_up_roles};
use writ_enforcement::login::LoginMethod;
use writ_model::config::Database;
use writ_model::row_images::RowImageSetup;
use writ_model::{SessionChannel, SessionId, Timestamp, sqlstate};

use crate::local_client::LocalConnector;
use crate::login::LoginService;
use crate::login::delegation::{describe_client_for_policy, session_and_rate_limit_key};
use crate::refusal::ClientRefusal;
use crate::scripts::TokenCaller;

/// Answers a request, which is in JSON. A refusal is recorded as that of a connection.
pub(crate) async fn answer(
    connector: &LocalConnector,
    caller: &TokenCaller,
    request: &[u8],
) -> Result<RoleReport, RoleSetupError> {
    let request: RoleRequest = serde_json::from_slice(request).map_err(|_| {
        RoleSetupError::failed("the edge cannot read the request; use the edge's version of writ")
    })?;

    let login = &connector.acceptor.login;
    let TokenCaller { verified, address, database, .. } = caller;
    let refuse = |reason: String| {
        let names = [verified.principal().to_string(), database.clone()];
        login.record_refusal(*address, names, ClientRefusal::new(sqlstate::REFUSED, &reason, ""));
        RoleSetupError::Failed(reason)
    };
    check_caller_groups(connector, caller, &request).map_err(|reason| refuse(reason.to_owned()))?;

    // The request counts as a session, and policy must let the caller connect.
    let key = session_and_rate_limit_key(verified.principal(), verified.delegation());
    let slot = login.take_session_slot(&key, database, connector.engine(database)).await;
    let (_slot, served) = slot.map_err(|refusal| RoleSetupError::Failed(refusal.reason))?;
    let _client = served.catalog_watcher().register_client();

    let client = describe_client_for_policy(
        verified.principal(),
        verified.authentication(),
        verified.delegation(),
        *address,
        SessionChannel::Native,
        ROLES_APPLICATION_NAME,
    );
    connector
        .caller_gate(&served, client, login.databases.now())
        .map_err(|it| refuse(it.message))?;

    let mut recorded = None;
    if let Some(work) = describe_setup(&request) {
        let principal = verified.principal();
        tracing::info!(database, %principal, ?request, "an administrator is setting up the roles");
        recorded = Some(record_start(login, caller, served.database(), work));
    }

    // The work would delay the sessions of this thread. It is finished and recorded even if the caller leaves.
    let services = Arc::clone(&login.services);
    let answer = async move {
        let answer = served.answer_role_request(request).await;
        if let Some((session, opened_at)) = recorded {
            let now = (services.clock)();
            let reason = if answer.is_ok() { "setup_finished" } else { "setup_failed" }.to_owned();
            let duration_us = u64::try_from(now.0.saturating_sub(opened_at.0)).unwrap_or(0);
            let closed = SessionClosed { session, reason, statements: 0, duration_us };
            services.journal.record_session_closed(now, closed);
        }
        answer
    };
    login.services.background_runtime.spawn(answer).await.map_err(RoleSetupError::failed)?
}

/// Names the work of a request for its record. Returns `None` if it changes nothing and reveals no credential.
fn describe_setup(request: &RoleRequest) -> Option<&'static str> {
    match request.action {
        RoleAction::Plan | RoleAction::ListDerivedMasks | RoleAction::Check => None,
        RoleAction::Script => Some("print the SQL for the roles"),
        RoleAction::Apply => Some("set up the roles"),
        RoleAction::SetUpRowImages => match request.row_images.as_ref()? {
            RowImageSetup::Enable { is_dry_run: true, .. } => None,
            RowImageSetup::Enable { is_dry_run: false, .. } => Some("enable row images"),
            RowImageSetup::Disable => Some("disable row images"),
            RowImageSetup::Erase(_) => Some("erase row images"),
        },
    }
}

/// Records the start of `work` as a session without statements. Returns its id and its time.
fn record_start(
    login: &LoginService,
    caller: &TokenCaller,
    database: &Database,
    work: &str,
) -> (SessionId, Timestamp) {
    let id = (login.new_session_id)();
    let session = SessionProfile {
        session: id.clone(),
        principal: caller.verified.principal().clone(),
        on_behalf_of: Vec::new(),
        client_address: caller.address.to_string(),
        application_name: format!("{ROLES_APPLICATION_NAME}: {work}"),
        database: database.name.clone(),
        environment: database.environment.clone(),
        database_role: String::new(),
        delegation: None,
    };
    let opened = SessionOpened {
        session,
        authentication: LoginMethod::Token.as_str().to_owned(),
        tls: caller.is_tls,
        epoch: login.databases.config().map(|config| config.epoch).unwrap_or_default(),
        controls: None,
    };

    let now = (login.services.clock)();
    login.services.journal.record_session_opened(now, opened);
    (id, now)
}

/// Checks that the caller's groups allow the request.
fn check_caller_groups(
    connector: &LocalConnector,
    caller: &TokenCaller,
    request: &RoleRequest,
) -> Result<(), &'static str> {
    let databases = &connector.acceptor.login.databases;
    let actor = databases.config().and_then(|it| it.actor(caller.verified.principal()).ok());
    let (Some(actor), None) = (actor, caller.verified.delegation()) else {
        return Err("an agent or a deployment cannot ask about a database's roles");
    };
    let actor = actor.with_groups_at(databases.now());

    let only_reads = match request.action {
        RoleAction::Plan | RoleAction::ListDerivedMasks | RoleAction::Check => {
            request.administrator.is_none()
        }
        RoleAction::Script | RoleAction::Apply | RoleAction::SetUpRowImages => false,
    };
    if request.proposed_policy.is_some() && request.action != RoleAction::Plan {
        Err("roles are set up only for the policy in force")
    } else if request.action == RoleAction::SetUpRowImages && !may_set_up_roles(&actor) {
        Err("only a member of admins may set up or erase row images")
    } else if !only_reads && !may_set_up_roles(&actor) {
        Err("only a member of admins may set up a database's roles")
    } else if !may_read_catalog(&actor) {
        Err("only a member of admins or dba may check a database's roles")
    } else {
        Ok(())
    }
}
