//! The properties of each kind of event: its effect on edges, its log level and its name.

use writ_model::ApprovalId;
use writ_model::config::{CredentialRef, Database, UpstreamTls};

use super::Event;
use super::levels::{
    AGENT_LEVEL, CONFIG_CHANGE_LEVEL, CONSOLE_LEVEL, CREDENTIAL_LEVEL, ENGINE_LEVEL, IMPACT_LEVEL,
    MIGRATION_LEVEL, MONITORING_LEVEL, OPEN_GROUPS_LEVEL, PROTECTED_ENVIRONMENT_LEVEL,
    REVIEW_LEVEL, TWO_ADMIN_SETTING_LEVEL, WORKLOAD_ENROLLMENT_LEVEL, WORKPLACE_LEVEL,
    WRITER_ROLE_LEVEL,
};
use crate::federation::trust::Trust;
use crate::notifications::ChannelKind;
use crate::notifications::message::NotificationKind;

/// A pattern that matches the events of federated login and provisioning.
macro_rules! federation_events {
    () => {
        Event::TrustProposed { .. }
            | Event::TrustAdded { .. }
            | Event::TrustRemoved { .. }
            | Event::FirstAdministratorNamed { .. }
            | Event::ExternalAccountSet { .. }
            | Event::ScimUserSet { .. }
            | Event::ScimGroupSet { .. }
            | Event::ScimResourceDeleted { .. }
            | Event::LoggedIn { .. }
    };
}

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
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::TokenRevoked { .. }
            | Self::EpochPassed { .. } => true,
            Self::KeysStaged { .. } | Self::KeysRotated { .. } | Self::KeysRetired {} => true,
            Self::AccessGranted { .. } | Self::AccessRevoked { .. } => true,
            monitoring_events!() => matches!(self, Self::DisclosureIndexSet { .. }),
            Self::ClusterBootstrapped { .. }
            | Self::LoginsProposed { .. }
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
            | Self::InvitationConfirmed { .. }
            | Self::InvitationWithdrawn { .. }
            | Self::InvitationUsed { .. }
            | Self::TokenIssued { .. }
            | Self::LogRestored {}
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

    /// Returns the lowest log level at which this event may be written.
    ///
    /// An event kind added after a release needs the next level. So does a new field, whenever it
    /// is present.
    #[must_use]
    pub fn min_format_level(&self) -> u32 {
        self.format_level_of_kind().max(self.format_level_of_fields())
    }

    /// Returns the level of the newest optional field that the event uses.
    fn format_level_of_fields(&self) -> u32 {
        match self {
            Self::ChannelSet { channel }
                if channel.filter.events.contains(&NotificationKind::ReviewStarted) =>
            {
                REVIEW_LEVEL
            }
            Self::ChannelSet { channel } if channel.needs_alerts() => MONITORING_LEVEL,
            _ if self.uses_workplace_fields() => WORKPLACE_LEVEL,
            Self::DatabaseSet { database, .. } if !database.engine.is_postgresql() => ENGINE_LEVEL,
            Self::DatabaseSet { database, .. } if needs_credential_format_level(database) => {
                CREDENTIAL_LEVEL
            }
            Self::DatabaseSet { database, .. } if database.tls == UpstreamTls::VerifyCa => {
                OPEN_GROUPS_LEVEL
            }
            Self::TrustAdded { trust, .. } => match &**trust {
                Trust::Provider { settings: it, .. }
                    if !it.omitted_scopes.is_empty() || !it.authorization_parameters.is_empty() =>
                {
                    OPEN_GROUPS_LEVEL
                }
                _ => 0,
            },
            Self::DatabaseSet { database, .. } if database.writer.is_some() => WRITER_ROLE_LEVEL,
            Self::EnvironmentSet { environment } if !environment.protected => {
                PROTECTED_ENVIRONMENT_LEVEL
            }
            Self::ChannelSet { channel, .. }
                if channel.filter.events.contains(&NotificationKind::EmergencyAccess) =>
            {
                IMPACT_LEVEL
            }
            Self::DatabaseSet { key: Some(_), .. } => WORKLOAD_ENROLLMENT_LEVEL,
            Self::TokenIssued { token } if token.delegation.is_some() => AGENT_LEVEL,
            Self::ChannelSet { channel, .. }
                if channel.filter.events.contains(&NotificationKind::ConfirmationRequested) =>
            {
                AGENT_LEVEL
            }
            // C8: an earlier version that became the leader would ignore these requirements.
            Self::PoliciesApplied { files }
                if files.iter().any(|it| it.text.contains("@confirm")) =>
            {
                AGENT_LEVEL
            }
            Self::PoliciesApplied { files }
                if files.iter().any(|it| it.text.contains("step_up")) =>
            {
                CONSOLE_LEVEL
            }
            // The restricted role.
            Self::DatabaseSet { database, .. } => 5 * u32::from(database.restricted.is_some()),
            Self::ApprovalRequested { request, .. } => format_level_of_request(request),
            // SQL that runs after its approval.
            Self::ApprovalJoined { session, .. } => u32::from(session.is_claim),
            // Tracking of statements that still run under an approval.
            Self::ApprovalUsed { reports_finish, .. } => 2 * u32::from(*reports_finish),
            // Restore from an older backup.
            Self::EpochPassed { event, .. } => 3 * u32::from(event.is_some()),
            _ => 0,
        }
    }

    fn uses_workplace_fields(&self) -> bool {
        match self {
            Self::EnvironmentSet { environment } => !environment.console.is_default(),
            Self::ChannelSet { channel } => channel.kind == ChannelKind::SlackApp,
            // Cedar allows white space after the `@`.
            Self::PoliciesApplied { files } => files.iter().any(|file| {
                let mut names = file.text.split('@').skip(1).map(str::trim_start);
                names.any(|it| it.starts_with("ticket") || it.starts_with("approve_in_slack"))
            }),
            Self::ApprovalRequested { request, .. } => {
                request.approve_in_slack || !request.ticket_patterns.is_empty()
            }
            Self::ApprovalVoted { vote, .. } => vote.slack.is_some(),
            _ => false,
        }
    }

    /// Returns the level that introduced the event's kind. The match is exhaustive, so that a new
    /// kind must be assigned a level.
    fn format_level_of_kind(&self) -> u32 {
        match self {
            Self::ClusterBootstrapped { .. }
            | Self::PrincipalAdded { .. }
            | Self::PrincipalDisabled { .. }
            | Self::PrincipalEnabled { .. }
            | Self::PrincipalGroupsSet { .. }
            | Self::TokensEnded { .. }
            | Self::PasswordSet { .. }
            | Self::PasswordRemoved { .. }
            | Self::GroupAdded { .. }
            | Self::EnvironmentSet { .. }
            | Self::LoginsProposed { .. }
            | Self::DatabaseRemoved { .. }
            | Self::ClassificationDetected { .. }
            | Self::ClassificationOverridden { .. }
            | Self::ClassificationReset { .. }
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::JoinTokenIssued { .. }
            | Self::JoinTokenUsed { .. }
            | Self::NodeEnrolled { .. }
            | Self::NodeRenewed { .. }
            | Self::NodeRemoved { .. }
            | Self::RecordsDiverged { .. }
            | Self::ApprovalLeft { .. }
            | Self::ApprovalMoved { .. }
            | Self::ApprovalVoted { .. }
            | Self::ApprovalGranted { .. }
            | Self::ApprovalDenied { .. }
            | Self::ApprovalExpired { .. }
            | Self::ApprovalCancelled { .. }
            | Self::ApprovalRevoked { .. }
            | Self::EdgeDrained { .. }
            | Self::EdgeResumed { .. }
            | Self::SessionKilled { .. }
            | Self::InvitationIssued { .. }
            | Self::InvitationConfirmed { .. }
            | Self::InvitationUsed { .. }
            | Self::TokenIssued { .. }
            | Self::DatabaseSet { .. }
            | Self::ApprovalRequested { .. }
            | Self::ApprovalJoined { .. }
            | Self::ApprovalUsed { .. }
            | Self::EpochPassed { .. }
            | Self::LevelRaised { .. } => 0,
            Self::TokenRevoked { .. } => 1,
            Self::ApprovalFinished { .. } | Self::ScriptReported { .. } => 2,
            Self::LogRestored {} | Self::InvitationWithdrawn { .. } => 3,
            Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. } => 3,
            Self::AccessReviewed { .. } | Self::CommandRefused { .. } => 4,
            federation_events!() => 6,
            Self::KeysStaged { .. } | Self::KeysRotated { .. } | Self::KeysRetired {} => 6,
            notification_events!() => CONSOLE_LEVEL,
            Self::ApprovalConfirmed { .. } => AGENT_LEVEL,
            Self::WorkloadAdmitted { .. } => WORKLOAD_ENROLLMENT_LEVEL,
            Self::TwoAdministratorRuleSet { .. } => TWO_ADMIN_SETTING_LEVEL,
            Self::TwoAdministratorOptionsSet { .. } => OPEN_GROUPS_LEVEL,
            Self::LoginNameDiffered { .. } => OPEN_GROUPS_LEVEL,
            review_events!() => REVIEW_LEVEL,
            deployment_events!() => MIGRATION_LEVEL,
            slack_events!() => WORKPLACE_LEVEL,
            monitoring_events!() => MONITORING_LEVEL,
            Self::ApprovalAdvanced { .. } => IMPACT_LEVEL,
            Self::AccessGranted { .. } | Self::AccessRevoked { .. } => IMPACT_LEVEL,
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

/// Returns the level of the newest optional field that a request uses.
fn format_level_of_request(request: &crate::ApprovalRequest) -> u32 {
    let has_limit = request.impact.as_ref().is_some_and(|it| it.limit.is_some());
    let has_terms = request.template().is_some()
        || request.access().is_some()
        || !request.earlier_steps.is_empty();
    let levels = [
        (request.deployment().is_some_and(|it| !it.engine.is_postgresql()), WORKPLACE_LEVEL),
        (request.config().is_some_and(|it| it.proposal.is_some()), OPEN_GROUPS_LEVEL),
        (request.deployment().is_some() || has_limit, MIGRATION_LEVEL),
        (request.config().is_some(), CONFIG_CHANGE_LEVEL),
        (request.impact.is_some() || has_terms, IMPACT_LEVEL),
        (request.confirm || request.delegation.is_some(), AGENT_LEVEL),
        (
            request.step_up || request.table_rows.is_some() || !request.objects.is_empty(),
            CONSOLE_LEVEL,
        ),
        (request.runs_later(), 1),
    ];
    levels.into_iter().find_map(|(is_used, level)| is_used.then_some(level)).unwrap_or(0)
}

/// Returns true if a node below [`CREDENTIAL_LEVEL`] cannot parse one of the credentials.
fn needs_credential_format_level(database: &Database) -> bool {
    let limited = database.restricted.iter().chain(&database.writer).map(|it| &it.credential);
    limited.chain([&database.credential]).any(|it| match it {
        CredentialRef::Vault(reference) => reference.path().split('/').nth(1) != Some("data"),
        other => other.is_rotated_automatically(),
    })
}
