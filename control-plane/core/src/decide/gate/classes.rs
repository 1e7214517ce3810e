//! The list of the events that need no second administrator.

use writ_model::config::{Environment, StaleConfigAction};
use writ_model::delegation::untrusted_text::{TRUSTED_TEXT, UNTRUSTED_TEXT};
use writ_model::login::LoginOptions;
use writ_model::mask::is_safe_view_tag;
use writ_model::{ColumnRef, DatabaseKey, DurationMs, PrincipalId, PrincipalKind, Tag};

use crate::event::{Event, approval_events, deployment_events, slack_events};
use crate::state::ControlState;
use crate::types::actor::NodeKind;
use crate::types::federation::ExternalAccount;
use crate::types::federation::trust::TrustRemoval;
use crate::types::identity::tokens::IssuedToken;

/// The shortest staleness limit that one administrator can set.
const UNAPPROVED_STALENESS_MIN: DurationMs = DurationMs::from_seconds(30);

/// A pattern that matches the events that only reduce access.
macro_rules! reductions {
    () => {
        Event::PrincipalDisabled { .. }
            | Event::TokensEnded { .. }
            | Event::TokenRevoked { .. }
            | Event::PasswordRemoved { .. }
            | Event::InvitationWithdrawn { .. }
            | Event::AccessRevoked { .. }
            | Event::SessionKilled { .. }
            | Event::EdgeDrained { .. }
            | Event::ControlNodeRemoved { .. }
            | Event::KeysRetired { .. }
            | Event::ClockSetBack { .. }
            | Event::TwoAdministratorRuleSet { enabled: true, .. }
    };
}

/// A pattern that matches the events of logins and of SCIM's directory. Other events change the groups.
macro_rules! logins {
    () => {
        Event::LoggedIn { .. }
            | Event::InvitationUsed { .. }
            | Event::LoginKeyUsed { .. }
            | Event::LoginNameDiffered { .. }
            | Event::ScimUserSet { .. }
            | Event::ScimGroupSet { .. }
            | Event::ScimResourceDeleted { .. }
    };
}

/// A pattern that matches the reports of nodes, and their enrollment with a token that was already issued.
macro_rules! node_reports {
    () => {
        Event::JoinTokenUsed { .. }
            | Event::WorkloadAdmitted { .. }
            | Event::NodeEnrolled { .. }
            | Event::NodeRenewed { .. }
            | Event::ControlNodeJoined { .. }
            | Event::ClassificationDetected { .. }
            | Event::FlowsRecorded { .. }
            | Event::FlowsConfirmed { .. }
            | Event::FlowsReleased { .. }
            | Event::RunEnded { .. }
            | Event::EpochPassed { .. }
            | Event::LogRestored {}
            | Event::CryptoModulesChanged { .. }
            | Event::RecordsDiverged { .. }
            | Event::ChannelAdvanced { .. }
            | Event::EdgeFellSilent { .. }
            | Event::EdgeRecovered { .. }
            | Event::AuditGapReported { .. }
            | Event::DetectionsRan { .. }
            | Event::AlertRaised { .. }
            | Event::AlertRepeated { .. }
    };
}

/// A pattern that matches records and maintenance, which change nobody's rights. The control plane generates the keys.
macro_rules! records_and_maintenance {
    () => {
        Event::AccessReviewed { .. }
            | Event::DisclosuresSearched { .. }
            | Event::AlertClosed { .. }
            | Event::ReviewStarted { .. }
            | Event::ReviewItemsAdded { .. }
            | Event::MembershipReviewed { .. }
            | Event::CommandRefused { .. }
            | Event::AdministratorChanged { .. }
            | Event::GroupAdded { .. }
            | Event::LevelRaised { .. }
            | Event::KeysStaged { .. }
            | Event::KeysRotated { .. }
    };
}

/// Returns true if a command that produces `event` must be approved by a second administrator,
/// because it could widen access or weaken monitoring. `state` is the state before the whole
/// command.
///
/// A guarded group is one whose membership needs that approval. The match has no wildcard, so a new
/// kind of event does not compile until it is listed (C9).
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn needs_second_admin(state: &ControlState, event: &Event) -> bool {
    match event {
        // Each macro expands to a pattern for a family of events. These only reduce access, or
        // record logins and the reports of nodes.
        reductions!() | logins!() | node_reports!() => false,
        // The confirming person is the second one.
        Event::LoginKeyConfirmed { .. } => false,
        // A user links only their own account, and only to a Slack app that was approved.
        slack_events!() => false,
        // Approval requests and emergency access have their own approvers.
        approval_events!() | deployment_events!() | Event::AccessGranted { .. } => false,
        records_and_maintenance!() => false,

        // One administrator may add only a principal that is in no guarded group and cannot log in
        // yet. An agent can use the login of the person it acts for, and where client certificates
        // are accepted, one may already exist for the new name.
        Event::PrincipalAdded { principal } => {
            let is_agent = principal.id.kind() == PrincipalKind::Agent;
            is_agent
                || !state.are_all_groups_unguarded(&principal.groups)
                || accepts_client_certificates(state)
        }
        // Leaving a guarded group counts like joining one, because it can lift a restriction.
        Event::PrincipalGroupsSet { id, groups } => {
            !state.are_all_groups_unguarded(groups.symmetric_difference(&state.groups_of(id)))
        }
        // Revoking all of a user's tokens disables and enables the user in one command. That needs
        // no approval, so only a user who was disabled before the command counts.
        Event::PrincipalEnabled { id } => state.principals.get(id).is_none_or(|old| old.disabled),
        Event::ExternalAccountSet { id, account } => {
            !changes_only_unguarded_groups(state, id, account)
        }
        Event::TokenIssued { token } => !is_delegation_or_own_agent_token(state, token),
        Event::TrustRemoved { removal } => withdraws_guarded_group(state, removal),
        Event::EnvironmentSet { environment } => {
            let old = state.environments.get(&environment.name);
            old.is_none_or(|old| !is_at_least_as_strict(old, environment))
        }
        // A database that is removed and added again has lost the tags that were set by hand.
        Event::DatabaseRemoved { name } => count_protective_tags(state, name) > 0,
        // Any other tag ends the screening of the column for the readers of that tag. That holds for a name that is marked
        // as harmless too, because the mark may belong to a column that is gone.
        Event::ClassificationOverridden { classification, .. } => {
            classification.tag.as_ref().is_none_or(|tag| tag.as_str() != UNTRUSTED_TEXT)
        }
        // Removing a manual tag removes its protection, if it gave any.
        Event::ClassificationReset { database, column } => {
            let manual_tag = find_column_override(state, database, column).flatten();
            manual_tag.is_some_and(is_protective_tag)
        }
        Event::DisclosureIndexSet { settings } => {
            !settings.covers(&state.log.monitoring.disclosure_index)
        }
        // Without the lake, nobody sees the audit records.
        Event::NodeRemoved { name, .. } => {
            state.nodes.get(name).is_none_or(|node| node.kind != NodeKind::Edge)
        }

        // These events always need a second administrator.
        Event::ClusterBootstrapped { .. }
        | Event::TokenKeyAdded { .. }
        | Event::FirstAdministratorNamed { .. }
        | Event::PoliciesApplied { .. }
        | Event::DatabaseSet { .. }
        | Event::FlowsDeclaredHarmless { .. }
        | Event::PasswordSet { .. }
        | Event::JoinTokenIssued { .. }
        | Event::ControlNodeInvited { .. }
        | Event::InvitationIssued { .. }
        | Event::TrustAdded { .. }
        | Event::EdgeResumed { .. }
        | Event::DetectionRulesSet { .. }
        | Event::ReviewSettingsSet { .. }
        | Event::ChannelSet { .. }
        | Event::ChannelRemoved { .. }
        | Event::TwoAdministratorOptionsSet { .. }
        | Event::TwoAdministratorRuleSet { enabled: false, .. } => true,
    }
}

/// Returns true if any environment accepts logins with a client certificate.
fn accepts_client_certificates(state: &ControlState) -> bool {
    state.environments.values().any(|environment| environment.logins.certificates.is_some())
}

/// Returns true if `event` only ends memberships whose removal a reviewer decided in `command_events`, and that lifts no restriction.
pub(super) fn is_reviewed_reduction(
    state: &ControlState,
    command_events: &[Event],
    event: &Event,
) -> bool {
    let Event::PrincipalGroupsSet { id: member, groups } = event else { return false };
    let is_reviewed = |left| {
        command_events.iter().any(|it| {
            matches!(it, Event::MembershipReviewed { id, group, only_reduces_access: true, .. } if (id, group) == (member, left))
        })
    };
    let old = state.groups_of(member);
    groups.is_subset(&old) && old.difference(groups).all(is_reviewed)
}

fn changes_only_unguarded_groups(
    state: &ControlState,
    id: &PrincipalId,
    new: &ExternalAccount,
) -> bool {
    let ExternalAccount { issuer, subject, granted } = new;
    state.credentials.federation.accounts.get(id).is_some_and(|old| {
        (&old.issuer, &old.subject) == (issuer, subject)
            && state.are_all_groups_unguarded(
                old.granted.symmetric_difference(granted).map(|it| &it.group),
            )
    })
}

/// Returns true for a delegation, and for a token of a user's own agent. Only that user can issue it.
fn is_delegation_or_own_agent_token(state: &ControlState, token: &IssuedToken) -> bool {
    let last = state
        .resolve_actor_chain(&token.principal)
        .ok()
        .and_then(|it| it.chain_ids().last().cloned());
    token.delegation.is_some() || last.is_some_and(|it| it.kind() == PrincipalKind::User)
}

/// Leaving a group can lift a rule, and so can never joining it.
fn withdraws_guarded_group(state: &ControlState, removal: &TrustRemoval) -> bool {
    match removal {
        TrustRemoval::Mapping { mapping, .. } => !state.are_all_groups_unguarded([&mapping.group]),
        TrustRemoval::Provider { name } => {
            let provider = state.credentials.federation.providers.get(name);
            !provider.is_some_and(|it| {
                state.are_all_groups_unguarded(it.mappings.iter().map(|it| &it.group))
            })
        }
        TrustRemoval::Workload { .. } | TrustRemoval::ScimToken { .. } => false,
    }
}

/// Returns true if no setting of `new` allows more than `old` does. Every field is named, so that a new one gets a decision.
fn is_at_least_as_strict(old: &Environment, new: &Environment) -> bool {
    let Environment { name: _, staleness_max, when_stale, protected, logins, console } = new;
    let writ_model::login::ConsoleFeatures { connect, query } = console;
    let LoginOptions { certificates, oauth } = logins;
    let leniency = |action: &StaleConfigAction| match action {
        StaleConfigAction::Refuse => 0,
        StaleConfigAction::ReadOnly => 1,
        StaleConfigAction::GoOn => 2,
    };
    // A short limit stops the edges at every change of the leader, and undoing it would need two administrators.
    let staleness_min = old.staleness_max.min(UNAPPROVED_STALENESS_MIN);

    (staleness_min..=old.staleness_max).contains(staleness_max)
        && leniency(when_stale) <= leniency(&old.when_stale)
        && (*protected || !old.protected)
        && (!connect || old.console.connect)
        && (!query || old.console.query)
        && (certificates.is_none() || *certificates == old.logins.certificates)
        && (oauth.is_none() || *oauth == old.logins.oauth)
}

/// Returns a column's override. The inner `None` marks it as harmless.
pub(super) fn find_column_override<'s>(
    state: &'s ControlState,
    database: &DatabaseKey,
    column: &ColumnRef,
) -> Option<Option<&'s Tag>> {
    let mut overrides = state.classifications.get(database)?.overrides.iter();
    overrides.find(|it| it.column == *column).map(|it| it.tag.as_ref())
}

/// Returns the number of a database's overrides and flows that protect a column. No scan would find them again.
pub(super) fn count_protective_tags(state: &ControlState, database: &DatabaseKey) -> usize {
    let Some(known) = state.classifications.get(database) else { return 0 };
    let overrides =
        known.overrides.iter().filter(|it| it.tag.as_ref().is_some_and(is_protective_tag));
    overrides.count() + known.flows.tagging_flows().count()
}

/// Returns false for the tags that give access: those of trusted text and of safe views.
fn is_protective_tag(tag: &Tag) -> bool {
    tag.as_str() != TRUSTED_TEXT && !is_safe_view_tag(tag)
}
