//! Authorizes a command's request about a database's roles, and passes it to the database's engine.

use writ_decision::limited_roles::{
    ROLES_APPLICATION_NAME, RoleAction, RoleReport, RoleRequest, RoleSetupError,
};
use writ_decision::simulation::{may_read_catalog, may_set_up_roles};
use writ_model::{SessionChannel, sqlstate};

use crate::local_client::LocalConnector;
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

    if matches!(request.action, RoleAction::Script | RoleAction::Apply | RoleAction::SetUpRowImages)
    {
        let principal = verified.principal();
        tracing::info!(database, %principal, ?request, "an administrator is setting up the roles");
    }

    // The work would delay the sessions of this thread.
    let answer = async move { served.answer_role_request(request).await };
    login.services.background_runtime.spawn(answer).await.map_err(RoleSetupError::failed)?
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
