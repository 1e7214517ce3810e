//! The properties of each kind of event: its effect on edges, its approval and its name.

use writ_model::ApprovalId;

use super::Event;

/// A pattern that matches the events of federated login and provisioning.
macro_rules! federation_events {
    () => {
        Event::TrustAdded { .. }
            | Event::TrustRemoved { .. }
            | Event::FirstAdministratorNamed { .. }
            | Event::ExternalAccountSet { .. }
            | Event::ScimUserSet { .. }
            | Event::ScimGroupSet { .. }
            | Event::ScimResourceDeleted { .. }
            | Event::LoggedIn { .. }
    };
}
pub(crate) use federation_events;

/// A pattern that matches the events of notification channels and alerts.
macro_rules! notification_events {
    () => {
        Event::ChannelSet { .. }
            | Event::ChannelRemoved { .. }
            | Event::ChannelAdvanced { .. }
            | Event::EdgeFellSilent { .. }
            | Event::EdgeRecovered { .. }
            | Event::AuditGapReported { .. }
    };
}
pub(crate) use notification_events;

/// A pattern that matches the events of the disclosure index, of detections and of their alerts.
macro_rules! monitoring_events {
    () => {
        Event::DisclosureIndexSet { .. }
            | Event::DisclosuresSearched { .. }
            | Event::DetectionRulesSet { .. }
            | Event::DetectionsRan { .. }
            | Event::AlertRaised { .. }
            | Event::AlertRepeated { .. }
            | Event::AlertClosed { .. }
    };
}
pub(crate) use monitoring_events;

/// A pattern that matches the events of access reviews of memberships.
macro_rules! review_events {
    () => {
        Event::ReviewSettingsSet { .. }
            | Event::ReviewStarted { .. }
            | Event::ReviewItemsAdded { .. }
            | Event::MembershipReviewed { .. }
    };
}
pub(crate) use review_events;

/// A pattern that matches the events of Slack apps.
macro_rules! slack_events {
    () => {
        Event::SlackAccountLinked { .. }
            | Event::SlackAccountUnlinked { .. }
            | Event::SlackMessagePosted { .. }
    };
}
pub(crate) use slack_events;

/// A pattern that matches the events of approvals.
macro_rules! approval_events {
    () => {
        Event::ApprovalRequested { .. }
            | Event::ApprovalJoined { .. }
            | Event::ApprovalLeft { .. }
            | Event::ApprovalMoved { .. }
            | Event::ApprovalVoted { .. }
            | Event::ApprovalConfirmed { .. }
            | Event::ApprovalAdvanced { .. }
            | Event::ApprovalGranted { .. }
            | Event::ApprovalDenied { .. }
            | Event::ApprovalExpired { .. }
            | Event::ApprovalCancelled { .. }
            | Event::ApprovalUsed { .. }
            | Event::ApprovalFinished { .. }
            | Event::ScriptReported { .. }
            | Event::ApprovalRevoked { .. }
    };
}
pub(crate) use approval_events;

/// A pattern that matches the events of a deployment's run.
macro_rules! deployment_events {
    () => {
        Event::DeploymentStarted { .. }
            | Event::DeploymentEnded { .. }
            | Event::DeploymentReported { .. }
    };
}
pub(crate) use deployment_events;

impl Event {
    /// Returns true if the event changes the edge configuration, and so starts a new epoch (E5).
    #[must_use]
    pub fn changes_configuration(&self) -> bool {
        match self {
            Self::PrincipalAdded { .. }
            | Self::PrincipalDisabled { .. }
            | Self::PrincipalEnabled { .. }
            | Self::PrincipalGroupsSet { .. }
            | Self::TokensEnded { .. }
            | Self::PasswordSet { .. }
            | Self::PasswordRemoved { .. }
            | Self::GroupAdded { .. }
            | Self::EnvironmentSet { .. }
            | Self::DatabaseSet { .. }
            | Self::DatabaseRemoved { .. }
            | Self::ClassificationDetected { .. }
            | Self::ClassificationOverridden { .. }
            | Self::ClassificationReset { .. }
            | Self::FlowsRecorded { .. }
            | Self::FlowsConfirmed { .. }
            | Self::FlowsReleased { .. }
            | Self::FlowsDeclaredHarmless { .. }
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::TokenRevoked { .. }
            | Self::ClockSetBack { .. }
            | Self::EpochPassed { .. } => true,
            Self::KeysStaged { .. } | Self::KeysRotated { .. } | Self::KeysRetired { .. } => true,
            Self::AccessGranted { .. } | Self::AccessRevoked { .. } => true,
            monitoring_events!() => matches!(self, Self::DisclosureIndexSet { .. }),

            // The remaining events leave the edge configuration as it is.
            Self::ClusterBootstrapped { .. }
            | Self::WorkloadAdmitted { .. }
            | Self::JoinTokenIssued { .. }
            | Self::JoinTokenUsed { .. }
            | Self::NodeEnrolled { .. }
            | Self::NodeRenewed { .. }
            | Self::NodeRemoved { .. }
            | Self::RecordsDiverged { .. }
            | approval_events!()
            | deployment_events!()
            | Self::EdgeDrained { .. }
            | Self::EdgeResumed { .. }
            | Self::SessionKilled { .. }
            | Self::InvitationIssued { .. }
            | Self::InvitationWithdrawn { .. }
            | Self::InvitationUsed { .. }
            | Self::LoginKeyUsed { .. }
            | Self::LoginKeyConfirmed { .. }
            | Self::TokenIssued { .. }
            | Self::RunEnded { .. }
            | Self::LogRestored {}
            | Self::CryptoModulesChanged { .. }
            | Self::AdministratorChanged { .. }
            | Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. }
            | Self::AccessReviewed { .. }
            | Self::TwoAdministratorRuleSet { .. }
            | Self::TwoAdministratorOptionsSet { .. }
            | Self::LoginNameDiffered { .. }
            | Self::CommandRefused { .. }
            | federation_events!()
            | notification_events!()
            | slack_events!()
            | review_events!()
            | Self::LevelRaised { .. } => false,
        }
    }

    /// Returns true for an emergency or an alert, and for the end of one. Their notifications overtake all others.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::ApprovalRequested { request, .. } => {
                request.access().is_some_and(|it| it.emergency)
            }
            Self::AlertRaised { .. }
            | Self::AlertClosed { .. }
            | Self::EdgeFellSilent { .. }
            | Self::EdgeRecovered { .. }
            | Self::AuditGapReported { .. }
            | Self::NodeRemoved { .. }
            | Self::TwoAdministratorRuleSet { .. } => true,
            _ => false,
        }
    }

    /// Returns the id of the approval that the event concerns, if any.
    #[must_use]
    pub fn approval_id(&self) -> Option<&ApprovalId> {
        match self {
            Self::ApprovalRequested { id, .. }
            | Self::ApprovalJoined { id, .. }
            | Self::ApprovalLeft { id, .. }
            | Self::ApprovalMoved { id, .. }
            | Self::ApprovalVoted { id, .. }
            | Self::ApprovalConfirmed { id, .. }
            | Self::ApprovalAdvanced { id, .. }
            | Self::ApprovalGranted { id, .. }
            | Self::ApprovalDenied { id, .. }
            | Self::ApprovalExpired { id }
            | Self::ApprovalCancelled { id, .. }
            | Self::ApprovalUsed { id, .. }
            | Self::ApprovalFinished { id, .. }
            | Self::ScriptReported { id, .. }
            | Self::DeploymentStarted { id, .. }
            | Self::DeploymentEnded { id, .. }
            | Self::DeploymentReported { id, .. }
            | Self::ApprovalRevoked { id, .. } => Some(id),
            _ => None,
        }
    }

    /// Returns the event's stable type name, as written in the log.
    #[must_use]
    pub fn kind(&self) -> String {
        serde_json::to_value(self)
            .ok()
            .and_then(|v| v.get("type").and_then(|t| t.as_str().map(str::to_owned)))
            .unwrap_or_default()
    }
}
