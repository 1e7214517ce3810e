//! The levels of the log format, and the level that each event needs (C8).
//!
//! A release that adds an event kind or a field also adds a level. Otherwise the previous release
//! would ignore the addition and compute a different state.

use super::{
    Event, approval_events, deployment_events, federation_events, monitoring_events,
    notification_events, review_events, slack_events,
};

/// The level at which every log starts.
pub(crate) const FIRST_FORMAT_LEVEL: u32 = 1;
/// The highest log level (format version) that this version supports.
pub const LATEST_FORMAT_LEVEL: u32 = 1;

impl Event {
    /// Returns the lowest version of the log format (its "level") in which this event may be
    /// written. All current events belong to the first level.
    ///
    /// The match is exhaustive, so that a new kind must be assigned a level. A new field needs an
    /// arm for the events in which it is present. Each macro expands to the patterns of one event
    /// family.
    #[must_use]
    pub fn min_format_level(&self) -> u32 {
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
            | Self::DatabaseSet { .. }
            | Self::DatabaseRemoved { .. }
            | Self::ClassificationDetected { .. }
            | Self::ClassificationOverridden { .. }
            | Self::ClassificationReset { .. }
            | Self::FlowsRecorded { .. }
            | Self::FlowsConfirmed { .. }
            | Self::FlowsReleased { .. }
            | Self::RunEnded { .. }
            | Self::FlowsDeclaredHarmless { .. }
            | Self::PoliciesApplied { .. }
            | Self::TokenKeyAdded { .. }
            | Self::JoinTokenIssued { .. }
            | Self::JoinTokenUsed { .. }
            | Self::WorkloadAdmitted { .. }
            | Self::NodeEnrolled { .. }
            | Self::NodeRenewed { .. }
            | Self::NodeRemoved { .. }
            | Self::EpochPassed { .. }
            | Self::LogRestored {}
            | Self::CryptoModulesChanged { .. }
            | Self::ClockSetBack { .. }
            | Self::AdministratorChanged { .. }
            | Self::ControlNodeInvited { .. }
            | Self::ControlNodeJoined { .. }
            | Self::ControlNodeRemoved { .. }
            | Self::KeysStaged { .. }
            | Self::KeysRotated { .. }
            | Self::KeysRetired { .. }
            | Self::RecordsDiverged { .. }
            | Self::AccessGranted { .. }
            | Self::AccessRevoked { .. }
            | Self::EdgeDrained { .. }
            | Self::EdgeResumed { .. }
            | Self::SessionKilled { .. }
            | Self::InvitationIssued { .. }
            | Self::InvitationWithdrawn { .. }
            | Self::InvitationUsed { .. }
            | Self::LoginKeyUsed { .. }
            | Self::LoginKeyConfirmed { .. }
            | Self::TokenIssued { .. }
            | Self::TokenRevoked { .. }
            | Self::AccessReviewed { .. }
            | Self::TwoAdministratorRuleSet { .. }
            | Self::TwoAdministratorOptionsSet { .. }
            | Self::LoginNameDiffered { .. }
            | Self::CommandRefused { .. }
            | Self::LevelRaised { .. }
            | approval_events!()
            | deployment_events!()
            | federation_events!()
            | monitoring_events!()
            | notification_events!()
            | review_events!()
            | slack_events!() => FIRST_FORMAT_LEVEL,
        }
    }
}
