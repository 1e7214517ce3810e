//! Applies events to the state.

use crate::approvals::approval::ApprovalStatus::{Cancelled, Denied, Revoked};
use crate::approvals::{access, confirmation, evolve as approvals};
use crate::databases::classifications;
use crate::envelope::EventEnvelope;
use crate::event::{Event, approval_events, deployment_events, notification_events};
use crate::federation::evolve as federation;
use crate::identity::{administrator_rule as rule, invitation, password, principals, tokens};
use crate::state::ControlState;
use crate::{cluster, databases, fleet, key_rotation, notifications, restore, scim};

/// Applies one event to `state`. This never fails: an event about a missing object changes nothing.
/// The match is exhaustive, so that no event kind is forgotten. Some events exist only for the
/// audit trail.
pub(crate) fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let (at, by) = (envelope.at, &envelope.actor);
    crate::identity::holders::evolve(state, envelope);
    match &envelope.event {
        Event::ClusterBootstrapped { cluster } => state.cluster.clone_from(cluster),
        Event::LevelRaised { level, .. } => state.log.level = *level,
        Event::EpochPassed { event, .. } => restore::was_passed(state, at, *event),
        Event::LogRestored {} => restore::was_restored(state, at),
        Event::ControlNodeInvited { .. } => cluster::invited(state, envelope),
        Event::ControlNodeJoined { hash, id, .. } => cluster::joined(state, hash, *id),
        Event::ControlNodeRemoved { id } => cluster::removed(state, *id),
        Event::KeysStaged { token_key, ca } => key_rotation::staged(state, token_key, *ca),
        Event::KeysRotated { .. } => key_rotation::rotated(state, envelope),
        Event::KeysRetired {} => key_rotation::retired(state),
        Event::SessionKilled { .. } | Event::LoginNameDiffered { .. } => {}
        Event::TwoAdministratorOptionsSet { options } => state.rule_options = options.clone(),
        Event::LoggedIn { id, .. } => rule::logged_in(state, id),
        Event::TwoAdministratorRuleSet { enabled, .. } => rule::was_set(state, *enabled),
        Event::WorkloadAdmitted { .. } => crate::fleet::workloads::admitted(state, envelope),
        Event::AccessReviewed { .. } | Event::CommandRefused { .. } => {}
        Event::PrincipalAdded { principal } => principals::added(state, envelope, principal),
        Event::PrincipalDisabled { id } => principals::disabled(state, at, id),
        Event::PrincipalEnabled { id } => principals::enabled(state, id),
        Event::PrincipalGroupsSet { id, groups } => principals::groups_set(state, at, id, groups),
        Event::TokensEnded { id } => principals::tokens_ended(state, id),
        Event::GroupAdded { name } => _ = state.groups.insert(name.clone()),
        Event::TokenKeyAdded { key } => principals::token_key_added(state, key),
        Event::PasswordSet { .. } => password::was_set(state, envelope),
        Event::PasswordRemoved { id, number } => password::was_removed(state, id, *number),
        Event::InvitationIssued { .. } => invitation::issued(state, envelope),
        Event::InvitationConfirmed { hash } => invitation::confirmed(state, hash),
        Event::InvitationWithdrawn { hash } => _ = state.credentials.invitations.remove(hash),
        Event::InvitationUsed { .. } => invitation::used(state, envelope),
        Event::TokenIssued { token } => tokens::issued(state, envelope, token),
        Event::TokenRevoked { id, expires_at } => tokens::revoked(state, at, id, *expires_at),
        Event::TrustProposed { .. } | Event::LoginsProposed { .. } => {}
        Event::TrustAdded { trust, .. } => federation::added(state, at, trust),
        Event::TrustRemoved { removal } => federation::removed(state, removal),
        Event::FirstAdministratorNamed { provider, id } => federation::named(state, provider, id),
        Event::ExternalAccountSet { .. } => federation::account_changed(state, envelope),
        Event::ScimUserSet { .. } | Event::ScimGroupSet { .. } => scim::evolve(state, envelope),
        Event::ScimResourceDeleted { .. } => scim::evolve(state, envelope),
        Event::PoliciesApplied { files } => crate::policy::applied(state, envelope, files),
        Event::EnvironmentSet { environment } => databases::environment_set(state, environment),
        Event::DatabaseSet { database, key } => databases::was_set(state, database, key.as_ref()),
        Event::DatabaseRemoved { name } => databases::removed(state, name),
        Event::ClassificationDetected { .. } => classify(state, &envelope.event),
        Event::ClassificationOverridden { .. } => classify(state, &envelope.event),
        Event::ClassificationReset { .. } => classify(state, &envelope.event),

        Event::JoinTokenIssued { .. } => fleet::join_token_issued(state, envelope),
        Event::JoinTokenUsed { hash } => crate::fleet::join_token_used(state, hash),
        Event::NodeEnrolled { .. } => fleet::enrolled(state, envelope),
        Event::NodeRenewed { .. } => fleet::renewed(state, envelope),
        Event::NodeRemoved { name } => fleet::removed(state, envelope.seq, name),
        Event::RecordsDiverged { name, reason } => fleet::diverged(state, by, name, reason),
        Event::EdgeDrained { .. } => fleet::drained(state, envelope),
        Event::EdgeResumed { name } => fleet::resumed(state, name),
        event @ (Event::AccessGranted { .. } | Event::AccessRevoked { .. }) => {
            access::evolve(state, at, event)
        }
        notification_events!() => notifications::evolve(state, envelope),
        deployment_events!() => crate::approvals::deployments::evolve(state, at, &envelope.event),
        approval_events!() => evolve_approval(state, envelope),
    }
}

fn evolve_approval(state: &mut ControlState, envelope: &EventEnvelope) {
    let (at, by) = (envelope.at, &envelope.actor);
    match &envelope.event {
        Event::ApprovalRequested { .. } => approvals::requested(state, envelope),
        Event::ApprovalJoined { id, session } => approvals::joined(state, at, id, session),
        Event::ApprovalLeft { .. } => approvals::left(state, envelope),
        Event::ApprovalMoved { id, to, first_seat } => approvals::moved(state, id, to, *first_seat),
        Event::ApprovalVoted { id, vote } => approvals::voted(state, id, vote),
        Event::ApprovalGranted { id, usable_until } => approvals::granted(state, id, *usable_until),
        Event::ApprovalDenied { id, reason } => approvals::ended(state, id, Denied, reason),
        Event::ApprovalAdvanced { id, expires_at, .. } => {
            approvals::advanced(state, id, *expires_at)
        }
        Event::ApprovalExpired { id } => approvals::expired(state, id),
        Event::ApprovalCancelled { id, reason } => approvals::ended(state, id, Cancelled, reason),
        Event::ApprovalUsed { .. } => approvals::used(state, envelope),
        Event::ApprovalFinished { id, key } => approvals::finished(state, by, id, key),
        Event::ApprovalRevoked { id, reason } => approvals::ended(state, id, Revoked, reason),
        Event::ApprovalConfirmed { id, expires_at } => {
            confirmation::confirmed(state, at, id, *expires_at);
        }
        _ => {}
    }
}

fn classify(state: &mut ControlState, event: &Event) {
    match event {
        Event::ClassificationDetected { database, columns, continued } => {
            classifications::detected(state, database, columns, *continued);
        }
        Event::ClassificationOverridden { database, classification } => {
            classifications::overridden(state, database, classification);
        }
        Event::ClassificationReset { database, column } => {
            classifications::was_reset(state, database, column);
        }
        _ => {}
    }
}
