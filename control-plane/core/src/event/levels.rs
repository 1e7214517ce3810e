//! The levels of the log format, and what each one added.

/// The highest log level (format version) that this version supports. A log starts at level 0.
///
/// Each release that adds an event kind or a field needs a new level. Otherwise earlier versions
/// would silently ignore the addition and compute a different state.
pub const LATEST_FORMAT_LEVEL: u32 = 21;
/// The level that added access reviews of memberships.
pub(super) const REVIEW_LEVEL: u32 = 21;
/// The level that added the disclosure index, detections, alerts, and channels for Teams and PagerDuty.
pub(super) const MONITORING_LEVEL: u32 = 20;
/// The level that added the console settings of environments, the engine of deployments, Slack apps and tickets.
pub(super) const WORKPLACE_LEVEL: u32 = 19;
/// The level that added MySQL databases.
pub(super) const ENGINE_LEVEL: u32 = 18;
/// The level that added database credentials from cloud providers and from Vault's static roles.
pub(super) const CREDENTIAL_LEVEL: u32 = 17;
/// The level that added open groups, changes that take effect on approval, `verify-ca` and login parameters.
pub(crate) const OPEN_GROUPS_LEVEL: u32 = 16;
/// The level that made the two-administrator rule a stored setting.
pub(super) const TWO_ADMIN_SETTING_LEVEL: u32 = 15;
/// The level that added deployments, and the limit in impact reports.
pub(crate) const MIGRATION_LEVEL: u32 = 14;
/// The level that added the writer role of databases.
pub(super) const WRITER_ROLE_LEVEL: u32 = 13;
/// The level that added the setting `protected` of environments.
pub(super) const PROTECTED_ENVIRONMENT_LEVEL: u32 = 12;
/// The level that added requests for configuration changes.
pub(super) const CONFIG_CHANGE_LEVEL: u32 = 11;

/// The level that added impact reports, approval steps, templates and temporary access.
pub(crate) const IMPACT_LEVEL: u32 = 10;
/// The level that added equal database names in several environments, and enrollment by workload
/// identity.
pub(super) const WORKLOAD_ENROLLMENT_LEVEL: u32 = 9;
/// The level that added delegations and `@confirm`.
pub(super) const AGENT_LEVEL: u32 = 8;
/// The level that added notifications, `@step_up` and the details for summaries of requests.
pub(crate) const CONSOLE_LEVEL: u32 = 7;
