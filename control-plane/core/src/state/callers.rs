//! Checks that a caller is a member of a group, an enrolled node or the control plane itself.

use writ_model::ids::PrincipalKind;
use writ_model::{EdgeId, PrincipalId};

use super::ControlState;
use crate::GROUP_ADMINS;
use crate::types::actor::{ActorName, NodeKind};
use crate::types::fleet::FleetNode;
use crate::types::refusal::Refusal;

/// Returns the calling principal, or an error unless it is enabled and in one of `groups`.
pub(crate) fn require_group_member<'a>(
    state: &ControlState,
    actor: &'a ActorName,
    groups: &[&str],
) -> Result<&'a PrincipalId, Refusal> {
    let forbidden =
        || Refusal::Forbidden { actor: actor.to_string(), required: groups.join(" or ") };
    let ActorName::Principal(id) = actor else { return Err(forbidden()) };
    state.resolve_actor_chain(id)?;
    if state.is_member(id, groups) { Ok(id) } else { Err(forbidden()) }
}

/// Returns the calling node, or an error unless the caller is an enrolled node.
pub(crate) fn require_node_caller<'a, 's>(
    state: &'s ControlState,
    actor: &'a ActorName,
) -> Result<(&'a EdgeId, &'s FleetNode), Refusal> {
    let forbidden = || Refusal::Forbidden {
        actor: actor.to_string(),
        required: "the fleet; enrol this node again with `writ join-token`".to_owned(),
    };
    let ActorName::Node(name) = actor else { return Err(forbidden()) };
    let node = state.nodes.get(name).ok_or_else(forbidden)?;
    Ok((name, node))
}

/// Returns the calling edge, or an error unless the caller is an enrolled edge. A lake has no
/// authority over databases or their users.
pub(crate) fn require_edge_caller<'a, 's>(
    state: &'s ControlState,
    actor: &'a ActorName,
) -> Result<(&'a EdgeId, &'s FleetNode), Refusal> {
    let (name, node) = require_node_caller(state, actor)?;
    match node.kind {
        NodeKind::Edge => Ok((name, node)),
        NodeKind::Lake => {
            let required = "the fleet as an edge, and this node is a lake".to_owned();
            Err(Refusal::Forbidden { actor: actor.to_string(), required })
        }
    }
}

pub(crate) fn require_system_caller(actor: &ActorName) -> Result<(), Refusal> {
    if *actor == ActorName::System {
        return Ok(());
    }
    Err(Refusal::Forbidden { actor: actor.to_string(), required: "the control plane".to_owned() })
}

/// Returns the caller, or an error unless it is an administrator and a user. A service's
/// or agent's token must not be enough to obtain users' credentials.
pub(crate) fn require_human_admin<'a>(
    state: &ControlState,
    actor: &'a ActorName,
) -> Result<&'a PrincipalId, Refusal> {
    let id = require_group_member(state, actor, &[GROUP_ADMINS])?;
    if id.kind() == PrincipalKind::User {
        return Ok(id);
    }
    let required = format!("{GROUP_ADMINS} as a user, not as a service or agent");
    Err(Refusal::Forbidden { actor: actor.to_string(), required })
}
