//! The guarded events that a node or the system may cause without a second administrator.
//!
//! Nobody can approve such a command, so a missing exemption breaks a feature wherever the rule is on.
//! C9: every command is therefore matched by name, and a new one does not compile until it is listed.

#![deny(clippy::wildcard_enum_match_arm)]

use writ_model::delegation::untrusted_text::is_text_trust_tag;
use writ_model::mask::is_safe_view_tag;

use crate::command::Command;
use crate::command::approvals::{ApprovalCommand, DeploymentCommand};
use crate::command::cluster::ClusterCommand;
use crate::command::databases::DatabaseCommand;
use crate::command::federation::FederationCommand;
use crate::command::fleet::FleetCommand;
use crate::command::identity::IdentityCommand;
use crate::command::key_rotation::KeyCommand;
use crate::command::monitoring::MonitoringCommand;
use crate::command::notifications::{NotificationCommand, SlackCommand};
use crate::command::policy::PolicySetCommand;
use crate::command::reviews::ReviewCommand;
use crate::event::Event;
use crate::state::ControlState;

/// Returns true if `command`, sent by a node or the system, may cause `event` without approval.
///
/// `event` is guarded, which means that it normally needs a second administrator's approval. Nobody
/// can approve for a node or the system, so the caller refuses the command on false. Every command
/// is listed, so that a new one does not compile until it is classified.
pub(super) fn is_exempt(state: &ControlState, command: &Command, event: &Event) -> bool {
    match command {
        Command::Approvals(command) => is_approval_command_exempt(command, event),
        Command::Cluster(command) => is_cluster_command_exempt(command, event),
        Command::Federation(command) => is_federation_command_exempt(state, command, event),
        Command::Fleet(command) => is_fleet_command_exempt(command, event),
        Command::Identity(command) => is_identity_command_exempt(command, event),

        // The two-administrator rule is off in a new cluster.
        Command::Bootstrap { .. } => false,

        // These cause no guarded event.
        Command::Databases(
            DatabaseCommand::ReportClassification { .. }
            | DatabaseCommand::RecordFlows { .. }
            | DatabaseCommand::ConfirmFlows { .. },
        )
        | Command::Monitoring(
            MonitoringCommand::ReportFindings { .. } | MonitoringCommand::ReportProgress { .. },
        )
        | Command::Notifications(
            NotificationCommand::AdvanceChannel { .. }
            | NotificationCommand::ReportSilence { .. }
            | NotificationCommand::ReportRecovery { .. }
            | NotificationCommand::ReportGap { .. },
        )
        | Command::Review(ReviewCommand::Start)
        | Command::Slack(SlackCommand::RecordSlackMessage { .. }) => false,

        // Only principals send these.
        Command::ApproveChange { .. }
        | Command::Batch(_)
        | Command::Databases(
            DatabaseCommand::SetEnvironment { .. }
            | DatabaseCommand::SetDatabase { .. }
            | DatabaseCommand::RemoveDatabase { .. }
            | DatabaseCommand::OverrideClassification { .. }
            | DatabaseCommand::ConfirmDerived { .. }
            | DatabaseCommand::ResetClassification { .. },
        )
        | Command::Monitoring(
            MonitoringCommand::SetDisclosureIndex { .. }
            | MonitoringCommand::RecordSearch { .. }
            | MonitoringCommand::SetRules { .. }
            | MonitoringCommand::CloseAlert { .. },
        )
        | Command::Notifications(
            NotificationCommand::AddChannel { .. } | NotificationCommand::RemoveChannel { .. },
        )
        | Command::Policy(
            PolicySetCommand::ApplyPolicies { .. } | PolicySetCommand::ReplacePolicies { .. },
        )
        | Command::Review(ReviewCommand::SetSettings { .. } | ReviewCommand::Decide { .. })
        | Command::Slack(
            SlackCommand::LinkSlackAccount { .. } | SlackCommand::UnlinkSlackAccount,
        ) => false,
    }
}

/// Returns true if `command`, sent by a node or the system, may cause `event` without approval.
///
/// `event` is guarded, which means that it normally needs a second administrator's approval. The
/// caller refuses the command on false.
fn is_approval_command_exempt(command: &ApprovalCommand, event: &Event) -> bool {
    match command {
        // A deployment (a schema migration) may copy sensitive columns, and the edge proxy reports
        // the copies so that they are tagged and masked. It tags only columns that have no tag,
        // which its classifier may do as well. Removing a tag, or setting one that describes trust
        // in a column's text or declares a view safe, is not exempt.
        ApprovalCommand::Deployment { command: DeploymentCommand::Report(_), .. } => {
            let Event::ClassificationOverridden { classification, .. } = event else {
                return false;
            };
            classification
                .tag
                .as_ref()
                .is_some_and(|tag| !is_text_trust_tag(tag) && !is_safe_view_tag(tag))
        }

        // These cause no guarded event.
        ApprovalCommand::Deployment { command: DeploymentCommand::End { .. }, .. }
        | ApprovalCommand::RequestApproval { .. }
        | ApprovalCommand::ClaimGrant { .. }
        | ApprovalCommand::ReportScript { .. }
        | ApprovalCommand::UseGrant { .. }
        | ApprovalCommand::FinishApproval { .. }
        | ApprovalCommand::CancelApproval { .. }
        | ApprovalCommand::SuspendTemplate { .. }
        | ApprovalCommand::ExpireDue => false,

        // Only principals send these.
        ApprovalCommand::Deployment {
            command: DeploymentCommand::Request(_) | DeploymentCommand::Start { .. },
            ..
        }
        | ApprovalCommand::Vote { .. }
        | ApprovalCommand::DeclareHarmless { .. }
        | ApprovalCommand::VoteInSlack(_)
        | ApprovalCommand::Confirm { .. }
        | ApprovalCommand::RevokeApproval { .. }
        | ApprovalCommand::RequestAccess { .. }
        | ApprovalCommand::RequestChange { .. }
        | ApprovalCommand::ObserveService { .. } => false,
    }
}

fn is_cluster_command_exempt(command: &ClusterCommand, event: &Event) -> bool {
    match command {
        // These need the keys of a control plane machine.
        ClusterCommand::SetAdministratorRule { .. } => matches!(
            event,
            Event::TwoAdministratorRuleSet { .. } | Event::TwoAdministratorOptionsSet { .. }
        ),
        ClusterCommand::InviteNode { .. } => matches!(event, Event::ControlNodeInvited { .. }),

        // These cause no guarded event while the rule is on.
        ClusterCommand::SetClockBack { .. }
        | ClusterCommand::JoinNode { .. }
        | ClusterCommand::Keys(KeyCommand::Retire) => false,

        // Only principals send these.
        ClusterCommand::RemoveNode { .. }
        | ClusterCommand::FinalizeUpgrade
        | ClusterCommand::SetRuleOptions { .. }
        | ClusterCommand::Keys(KeyCommand::Stage { .. } | KeyCommand::Activate { .. }) => false,
    }
}

/// Returns true if the federation `command`, sent by the system, may cause the guarded `event`
/// without a second administrator.
fn is_federation_command_exempt(
    state: &ControlState,
    command: &FederationCommand,
    event: &Event,
) -> bool {
    match command {
        // The provider has signed the claims, and the mappings are approved.
        FederationCommand::LogInUser { .. } => matches!(
            event,
            Event::PrincipalAdded { .. }
                | Event::PrincipalGroupsSet { .. }
                | Event::ExternalAccountSet { .. }
        ),
        FederationCommand::Provision { .. } => may_scim_cause(state, event),

        // The two-administrator rule is off in a new cluster.
        FederationCommand::BootstrapProvider { .. } => false,

        // These cause no guarded event.
        FederationCommand::LogInWorkload { .. } | FederationCommand::EndLogin { .. } => false,

        // Only principals send these.
        FederationCommand::AddTrust { .. } | FederationCommand::RemoveTrust { .. } => false,
    }
}

/// An administrator has seen the SCIM token, so SCIM adds nobody to a guarded group.
fn may_scim_cause(state: &ControlState, event: &Event) -> bool {
    if let Event::PrincipalGroupsSet { id, groups } = event {
        return state.are_all_groups_unguarded(groups.difference(&state.groups_of(id)));
    }
    if let Event::PrincipalAdded { principal } = event {
        return principal.groups.is_empty();
    }
    matches!(event, Event::PrincipalEnabled { .. } | Event::ExternalAccountSet { .. })
}

/// Returns true if `command`, sent by a node or the system, may cause `event` without approval.
///
/// `event` is guarded, which means that it normally needs a second administrator's approval. The
/// caller refuses the command on false.
fn is_fleet_command_exempt(command: &FleetCommand, event: &Event) -> bool {
    match command {
        // A workload is admitted only if the configuration file of a control plane machine has a
        // rule for it, so an operator has already authorized these events.
        FleetCommand::AdmitWorkload { .. } => matches!(
            event,
            Event::JoinTokenIssued { .. }
                | Event::ControlNodeInvited { .. }
                | Event::EnvironmentSet { .. }
        ),
        // After the log is restored from a backup, a node reports the changes that the log has
        // lost. They were approved once, so they need no second approval.
        FleetCommand::PassEpoch { .. } => matches!(
            event,
            Event::PoliciesApplied { .. }
                | Event::PrincipalGroupsSet { .. }
                | Event::ClassificationOverridden { .. }
                | Event::ClassificationReset { .. }
                | Event::NodeRemoved { .. }
        ),

        // These cause no guarded event.
        FleetCommand::Enroll { .. }
        | FleetCommand::RenewNode { .. }
        | FleetCommand::GoOnFromCopy
        | FleetCommand::ReportCryptoModules { .. }
        | FleetCommand::NoteNodeAhead { .. }
        | FleetCommand::ReportDivergence { .. }
        | FleetCommand::ReportLogDiverged { .. } => false,

        // Only principals send these.
        FleetCommand::IssueJoinToken { .. }
        | FleetCommand::RemoveNode { .. }
        | FleetCommand::KillSession { .. }
        | FleetCommand::DrainEdge { .. }
        | FleetCommand::ResumeEdge { .. } => false,
    }
}

fn is_identity_command_exempt(command: &IdentityCommand, event: &Event) -> bool {
    match command {
        // This needs the keys of a control plane machine.
        IdentityCommand::Invite { .. } => matches!(event, Event::InvitationIssued { .. }),

        // These cause no guarded event.
        IdentityCommand::NoteRefused { .. } | IdentityCommand::ConfirmLoginKey { .. } => false,

        // Only principals send these.
        IdentityCommand::AddPrincipal { .. }
        | IdentityCommand::DisablePrincipal { .. }
        | IdentityCommand::EnablePrincipal { .. }
        | IdentityCommand::SetGroups { .. }
        | IdentityCommand::SetPassword { .. }
        | IdentityCommand::RemovePassword { .. }
        | IdentityCommand::UseInvitation { .. }
        | IdentityCommand::UseLoginKey { .. }
        | IdentityCommand::IssueToken { .. }
        | IdentityCommand::RevokeToken { .. }
        | IdentityCommand::EndRun { .. }
        | IdentityCommand::Review { .. }
        | IdentityCommand::EndTokens { .. } => false,
    }
}
