//! Connects a client's session to its database, as the right role.

use std::sync::Arc;

use writ_edge_postgres::gate::DdlWatch;
use writ_edge_postgres::gate::approval_support::ApprovalSupport;
use writ_edge_postgres::policy_gate::PolicyGate;
use writ_model::PrincipalId;

use super::mask_settings::{mask_parameters, planner_settings_for_masking};
use crate::database::registry::DatabaseHandle;
use crate::engines::postgres::database::served::PostgresDatabase;
use crate::engines::postgres::database::session_connection::{
    LIMITED_ROLE_PARAMETER, ROLE_PARAMETER, connect, login_failed_refusal, pool_acquire_refusal,
    set_role_failed_refusal,
};
use crate::engines::postgres::session::{PooledLink, UpstreamLink};
use crate::engines::postgres::upstream::UpstreamConnection;
use crate::engines::postgres::upstream::pool::ServerGreeting;
use crate::mask_key::MaskKey;
use crate::refusal::ClientRefusal;
use crate::upstream::buffering::buffered_peer::BufferedPeer;

/// Returns the startup parameters that depend on the session's principal: its role and the masking
/// settings.
pub(super) fn principal_startup_parameters(
    gate: &PolicyGate,
    mask_key: &MaskKey,
) -> Vec<(String, String)> {
    if gate.deployment().is_some() {
        // It could read the key, which also masks other databases.
        return Vec::new();
    }
    if let Some(role) = gate.limited_role() {
        // Only a session that computes a keyed mask gets the key.
        let mut parameters: Vec<_> = match role.access.needs_mask_key() {
            true => mask_parameters(mask_key, gate.has_masked_data()).collect(),
            false => planner_settings_for_masking(gate.has_masked_data()).collect(),
        };
        let login = format!("{} {:?}", role.name, gate.state().roles.version(&role.name));
        parameters.push((LIMITED_ROLE_PARAMETER.to_owned(), login));
        return parameters;
    }
    let role = gate.role().map(|role| (ROLE_PARAMETER.to_owned(), role.to_owned()));
    mask_parameters(mask_key, gate.has_masked_data()).chain(role).collect()
}

/// Returns the startup parameter that turns on the capture of row images. Its value becomes their label.
pub(super) fn row_images_parameter(
    principal: &PrincipalId,
    delegation: Option<&writ_model::Delegation>,
    session: Option<&writ_model::SessionId>,
) -> (String, String) {
    let parts = [
        Some(principal.to_string()),
        delegation.map(|it| it.person.to_string()),
        delegation.map(|it| it.id.to_string()),
        session.map(ToString::to_string),
    ];
    let label = parts.map(|part| part.unwrap_or_else(|| "-".to_owned())).join(" ");
    ("writ.images".to_owned(), label)
}

/// Checks that the server reports the expected role, in case an intermediary dropped or changed the
/// parameter.
pub(super) fn verify_server_reported_role(
    gate: &PolicyGate,
    database_role: &str,
    served: &DatabaseHandle,
) -> Result<(), ClientRefusal> {
    let database = served.database();
    match (gate.role(), gate.limited_role()) {
        (Some(role), _) if role != database_role => Err(set_role_failed_refusal(
            database.name.as_str(),
            "the server reports a different role",
        )),
        (_, Some(role)) if role.name != database_role => Err(login_failed_refusal(
            served,
            role,
            &format!("the session has role {database_role}"),
        )),
        _ => Ok(()),
    }
}

/// Returns the startup parameters with which a session of the writer role connects to the main login.
pub(super) fn main_login_parameters(parameters: &[(String, String)]) -> Vec<(String, String)> {
    parameters.iter().filter(|(name, _)| name != LIMITED_ROLE_PARAMETER).cloned().collect()
}

/// Links a new session to its database, and returns the server's greeting: the parameters and name
/// resolution settings that the session starts with.
///
/// Without pooling, the link is the session's own connection. With pooling, it holds only the key
/// under which the session borrows connections later. `parameters` are the startup parameters.
pub(super) async fn open_upstream_link(
    served: &PostgresDatabase,
    principal: &PrincipalId,
    is_pooled: bool,
    parameters: Vec<(String, String)>,
) -> Result<(UpstreamLink, ServerGreeting), ClientRefusal> {
    // Without pooling, the session keeps one connection for its whole life.
    let pool = if is_pooled { served.pool() } else { None };
    let Some(pool) = pool else {
        let (upstream, names) = connect(served, &parameters).await?;
        let UpstreamConnection { stream, leftover, parameters, cancel_key } = upstream;
        let greeting = ServerGreeting { parameters: Arc::new(parameters), names: Arc::new(names) };
        let peer = BufferedPeer::new(stream, leftover);
        return Ok((UpstreamLink::Own { peer, cancel_key }, greeting));
    };

    // A pooled session needs only the server's greeting for now. If none is cached, it borrows a
    // connection just long enough to copy the greeting.
    let key = pool.intern_key(principal, parameters);
    let greeting = match pool.cached_greeting(&key) {
        Some(greeting) => greeting,
        None => {
            let acquired = pool.acquire(&key, || connect(served, key.parameters())).await;
            let leased = acquired.map_err(|error| pool_acquire_refusal(served, error))?;
            let greeting = leased.pooled.greeting.clone();
            pool.release(&key, leased);
            greeting
        }
    };

    let link = PooledLink::new(key, Arc::clone(&greeting.parameters));
    Ok((UpstreamLink::Shared(link), greeting))
}
