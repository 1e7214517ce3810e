//! SQL that ordinary work does not need, and that has broken the analysis before (E11).
//!
//! The analysis only reports it. The caller refuses or holds it for users, agents and masked services.

use writ_model::{Denial, OpaqueReason};

/// A construct that is refused instead of being modelled.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum RareSql {
    /// An argument of EXECUTE is neither a constant nor a parameter.
    ExecuteArgument,
    /// The name that `set_config` gets is neither a constant nor a parameter.
    ComputedSettingName,
    /// A cursor calls `set_config`, which would take effect at a later FETCH.
    SettingInCursor,
    /// This setting is not on the allow-list, and has no application's prefix.
    UnlistedSetting(String),
    /// A temporary relation gets the name of this type.
    HiddenType(String),
    /// A temporary relation has the name of this permanent relation.
    HiddenRelation(String),
    /// A schema gets the name of the database login. It would come first in the search path of sessions that are already open.
    LoginSchema(String),
    /// This temporary view is created. It lets a temporary name reach real rows.
    TemporaryView(String),
}

impl RareSql {
    /// Returns the reason for which policy holds the construct, or `None` if it is refused.
    #[must_use]
    pub fn approvable_reason(&self) -> Option<OpaqueReason> {
        let Self::TemporaryView(name) = self else { return None };
        Some(OpaqueReason::StoredCode(format!("temporary view {name}")))
    }

    /// Returns the refusal, or `None` if the construct can run with an approval.
    #[must_use]
    pub fn denial(&self) -> Option<Denial> {
        let (reason, next_step) = match self {
            Self::ExecuteArgument => (
                "the arguments of EXECUTE must be constants or parameters".to_owned(),
                "move the expression into the prepared statement",
            ),
            Self::ComputedSettingName => (
                "the name of a setting must be a constant or a parameter".to_owned(),
                "write the name into the statement",
            ),
            Self::SettingInCursor => (
                "a cursor cannot call set_config".to_owned(),
                "change the setting in a separate statement",
            ),
            Self::UnlistedSetting(name) => (
                format!("the setting {name} cannot be changed through Writ"),
                "check its spelling, or ask a DBA to set it for the role; an application's own setting needs its own prefix, as in app.tenant_id",
            ),
            Self::HiddenType(name) => (
                format!("a temporary relation named {name} would hide the type of that name"),
                "choose another name",
            ),
            Self::HiddenRelation(name) => (
                format!(
                    "a temporary relation named {name} hides the permanent relation of that name"
                ),
                "choose another name, or drop the temporary relation",
            ),
            Self::LoginSchema(name) => (
                format!(
                    "a schema named {name}, like the database login, would change the search path of open sessions"
                ),
                "choose another name, or create the schema with `writ migrate`",
            ),
            Self::TemporaryView(_) => return None,
        };

        Some(Denial { reason, next_step: next_step.to_owned() })
    }
}
