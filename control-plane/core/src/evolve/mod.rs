//! Applies events to the state.

pub(crate) mod approvals;
mod clock;
mod cluster;
mod databases;
mod federation;
mod fleet;
mod identity;
mod key_rotation;
mod monitoring;
mod notifications;
mod policy;
mod restore;
mod reviews;

use self::approvals::{access, deployments, scripts};
use self::databases::{apply_database_set, classifications};
use self::federation::scim;
use self::fleet::apply_records_diverged;
use self::identity::principals::{self, apply_groups_set};
use self::identity::{administrator_rule as rule, holders, invitation, password, tokens};
use crate::event::{
    ChainError, Event, EventEnvelope, LATEST_FORMAT_LEVEL, NewerLogError, approval_events,
    deployment_events, monitoring_events, notification_events, review_events, slack_events,
};
use crate::state::ControlState;
use crate::types::approvals::request::ApprovalStatus::{Cancelled, Denied, Revoked};

impl ControlState {
    /// Applies the next event. On error, the state is unchanged.
    pub fn apply(&mut self, envelope: &EventEnvelope) -> Result<(), ChainError> {
        // C1: check for gaps and verify the hash chain wherever state is built.
        let expected = self.last.0.saturating_add(1);
        if envelope.seq.0 != expected {
            return Err(ChainError::Gap { last: self.last.0, found: envelope.seq.0 });
        }
        if envelope.previous_hash() != self.last_hash || !envelope.has_valid_hash() {
            return Err(ChainError::Hash(envelope.seq.0));
        }
        if let Event::LevelRaised { level, required_version } = &envelope.event
            && *level > LATEST_FORMAT_LEVEL
        {
            let event = envelope.seq.0;
            let required_version = required_version.clone();
            return Err(ChainError::Newer(NewerLogError::Level { event, required_version }));
        }

        self.log.clock.advance(envelope.at);
        evolve(self, envelope);
        self.last = envelope.seq;
        self.last_hash = envelope.hash();
        self.epoch = envelope.epoch;
        Ok(())
    }
}

/// A pattern that matches the events that change the tags of columns.
macro_rules! classification_events {
    () => {
        Event::ClassificationDetected { .. }
            | Event::ClassificationOverridden { .. }
            | Event::ClassificationReset { .. }
            | Event::FlowsRecorded { .. }
            | Event::FlowsConfirmed { .. }
            | Event::FlowsReleased { .. }
            | Event::FlowsDeclaredHarmless { .. }
    };
}

/// A pattern that matches the events of passwords, login keys and tokens.
macro_rules! credential_events {
    () => {
        Event::PasswordSet { .. }
            | Event::PasswordRemoved { .. }
            | Event::InvitationIssued { .. }
            | Event::InvitationWithdrawn { .. }
            | Event::InvitationUsed { .. }
            | Event::LoginKeyUsed { .. }
            | Event::TokenIssued { .. }
            | Event::TokenRevoked { .. }
    };
}

/// Applies one event to `state`. This never fails: an event about a missing object changes nothing.
/// The match is exhaustive, so that no event kind is forgotten. Some events exist only for the
/// audit trail.
fn evolve(state: &mut ControlState, envelope: &EventEnvelope) {
    let at = envelope.at;
    let by = &envelope.actor;

    // Observers run first, because they may need the state as it was before the event.
    apply_to_observers(state, envelope);

    match &envelope.event {
        // The cluster and its keys.
        Event::ClusterBootstrapped { cluster } => state.cluster.clone_from(cluster),
        Event::LevelRaised { level, .. } => state.log.level = *level,
        Event::EpochPassed { event, .. } => restore::apply_epoch_passed(state, at, *event),
        Event::CryptoModulesChanged { modules } => state.log.crypto_modules.clone_from(modules),
        Event::LogRestored {} => restore::apply_log_restored(state, at),
        Event::ClockSetBack { from } => clock::apply_set_back(state, envelope, *from),
        Event::ControlNodeInvited { .. } => cluster::apply_node_invited(state, envelope),
        Event::ControlNodeJoined { hash, id, .. } => cluster::apply_node_joined(state, hash, *id),
        Event::ControlNodeRemoved { id } => cluster::apply_node_removed(state, *id),
        Event::KeysStaged { token_key, ca } => key_rotation::apply_staged(state, token_key, *ca),
        Event::KeysRotated { .. } => key_rotation::apply_rotated(state, envelope),
        Event::KeysRetired { only } => key_rotation::apply_retired(state, only),

        // These exist only for the audit trail, or were applied by an observer above.
        Event::SessionKilled { .. } | Event::LoginNameDiffered { .. } => {}
        Event::AccessReviewed { .. } | Event::CommandRefused { .. } => {}
        Event::LoginKeyConfirmed { .. } => {}
        Event::AdministratorChanged { .. } | Event::RunEnded { .. } => {}
        slack_events!() | review_events!() => {}

        // The two-administrator rule.
        Event::TwoAdministratorOptionsSet { options } => state.rule_options = options.clone(),
        Event::LoggedIn { id, .. } => rule::apply_logged_in(state, id),
        Event::TwoAdministratorRuleSet { enabled, .. } => rule::apply_rule_set(state, *enabled),

        // Principals and their credentials.
        Event::PrincipalAdded { principal } => principals::apply_added(state, principal),
        Event::PrincipalDisabled { id } => principals::apply_disabled(state, id),
        Event::PrincipalEnabled { id } => principals::apply_enabled(state, id),
        Event::PrincipalGroupsSet { id, groups } => apply_groups_set(state, id, groups),
        Event::TokensEnded { id } => principals::apply_all_tokens_revoked(state, id),
        Event::GroupAdded { name } => _ = state.groups.insert(name.clone()),
        Event::TokenKeyAdded { key } => principals::apply_token_key_added(state, key),
        credential_events!() => evolve_credentials(state, envelope),

        // Identity providers.
        Event::TrustAdded { trust } => federation::apply_trust_added(state, trust),
        Event::TrustRemoved { removal } => federation::apply_trust_removed(state, removal),
        Event::FirstAdministratorNamed { provider, id } => {
            federation::apply_first_admin_named(state, provider, id)
        }
        Event::ExternalAccountSet { .. } => federation::apply_account_set(state, envelope),
        Event::ScimUserSet { .. } | Event::ScimGroupSet { .. } => scim::evolve(state, envelope),
        Event::ScimResourceDeleted { .. } => scim::evolve(state, envelope),

        // Policies, databases and the classification of their columns.
        Event::PoliciesApplied { files } => policy::store_policies(state, envelope, files),
        Event::EnvironmentSet { environment } => {
            databases::apply_environment_set(state, environment)
        }
        Event::DatabaseSet { database, key } => apply_database_set(state, database, key.as_ref()),
        Event::DatabaseRemoved { name } => databases::apply_database_removed(state, name),
        classification_events!() => classifications::evolve(state, envelope),

        // The fleet of nodes.
        Event::WorkloadAdmitted { .. } => fleet::apply_admitted(state, envelope),
        Event::JoinTokenIssued { .. } => fleet::apply_join_token_issued(state, envelope),
        Event::JoinTokenUsed { hash } => fleet::apply_join_token_used(state, hash),
        Event::NodeEnrolled { .. } => fleet::apply_enrolled(state, envelope),
        Event::NodeRenewed { .. } => fleet::apply_renewed(state, envelope),
        Event::NodeRemoved { name, .. } => fleet::apply_removed(state, envelope.seq, name),
        Event::RecordsDiverged { name, reason } => apply_records_diverged(state, by, name, reason),
        Event::EdgeDrained { .. } => fleet::apply_drained(state, envelope),
        Event::EdgeResumed { name } => fleet::apply_resumed(state, name),

        // These families of events have their own dispatch functions.
        Event::AccessGranted { .. } | Event::AccessRevoked { .. } => {
            access::evolve(state, at, &envelope.event)
        }
        monitoring_events!() => monitoring::evolve(state, envelope),
        notification_events!() => notifications::evolve(state, envelope),
        deployment_events!() => deployments::evolve(state, at, &envelope.event),
        approval_events!() => evolve_approval(state, envelope),
    }
}

/// Updates the parts of the state that follow the events of other subjects, besides their own.
fn apply_to_observers(state: &mut ControlState, envelope: &EventEnvelope) {
    holders::evolve(state, envelope);
    notifications::slack::evolve(state, envelope);
    reviews::evolve(&mut state.log.reviews, envelope);
}

/// Applies an event of a password, a login key or a token. Any other event changes nothing.
fn evolve_credentials(state: &mut ControlState, envelope: &EventEnvelope) {
    match &envelope.event {
        Event::PasswordSet { .. } => password::apply_set(state, envelope),
        Event::PasswordRemoved { id, number } => password::apply_removed(state, id, *number),
        Event::InvitationIssued { .. } => invitation::apply_issued(state, envelope),
        Event::InvitationWithdrawn { hash } => _ = state.credentials.invitations.remove_mut(hash),
        Event::InvitationUsed { .. } => invitation::apply_used(state, envelope),
        Event::LoginKeyUsed { .. } => invitation::apply_key_used(state, envelope),
        Event::TokenIssued { token } => tokens::apply_issued(state, envelope, token),
        Event::TokenRevoked { id, expires_at } => tokens::apply_revoked(state, id, *expires_at),
        _ => {}
    }
}

/// Applies an event in the life of an approval request. Any other event changes nothing.
fn evolve_approval(state: &mut ControlState, envelope: &EventEnvelope) {
    let at = envelope.at;
    let by = &envelope.actor;
    match &envelope.event {
        Event::ApprovalRequested { .. } => approvals::apply_requested(state, envelope),
        Event::ApprovalJoined { id, session } => {
            approvals::apply_session_joined(state, at, id, session)
        }
        Event::ApprovalLeft { .. } => approvals::apply_session_left(state, envelope),
        Event::ApprovalMoved { id, to, first_waiter } => {
            approvals::apply_sessions_moved(state, id, to, *first_waiter)
        }
        Event::ApprovalVoted { id, vote } => approvals::apply_voted(state, id, vote),
        Event::ApprovalGranted { id, usable_until } => {
            approvals::apply_granted(state, id, *usable_until)
        }
        Event::ApprovalDenied { id, reason } => approvals::apply_ended(state, id, Denied, reason),
        Event::ApprovalAdvanced { id, expires_at, .. } => {
            approvals::apply_step_advanced(state, id, *expires_at)
        }
        Event::ApprovalExpired { id } => approvals::apply_expired(state, id),
        Event::ApprovalCancelled { id, reason } => {
            approvals::apply_ended(state, id, Cancelled, reason)
        }
        Event::ApprovalUsed { .. } => approvals::apply_grant_used(state, envelope),
        Event::ApprovalFinished { id, key } => {
            approvals::apply_statement_finished(state, by, id, key)
        }
        Event::ScriptReported { id, progress } => scripts::apply_reported(state, id, *progress),
        Event::ApprovalRevoked { id, reason } => approvals::apply_ended(state, id, Revoked, reason),
        Event::ApprovalConfirmed { id, expires_at } => {
            approvals::apply_confirmed(state, at, id, *expires_at);
        }
        _ => {}
    }
}
