//! The request with which a command asks an edge to check or set up a database's roles, and the edge's answer.
//!
//! Only an edge knows the catalog, the masks and the secret of the roles' passwords. The request goes directly to the edge,
//! so an administrator's login never reaches the control plane.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use writ_model::config::PolicyFile;
use writ_model::row_images::RowImageSetup;

/// The `application_name` of a connection that carries a [`RoleRequest`].
pub const ROLES_APPLICATION_NAME: &str = "writ roles";

/// What a [`RoleRequest`] asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RoleAction {
    /// Lists the roles that the edge would need and could not create, and the derived masks. It reads no privileges.
    Plan,
    /// Lists only the masks that columns get from other columns. It does not contact the server.
    ListDerivedMasks,
    /// Reports the roles and their problems.
    Check,
    /// Also returns the SQL that sets up the roles, with the verifiers of their passwords.
    Script,
    /// Sets up the roles, drops unused ones, and reports the problems that remain.
    Apply,
    /// Carries out [`RoleRequest::row_images`], and leaves the roles as they are.
    SetUpRowImages,
}

/// A database login that may create roles. The edge uses it for one request, and does not store it.
#[derive(Clone, Serialize, Deserialize)]
pub struct AdministratorLogin {
    /// The name of the role or the account.
    pub username: String,
    /// Its password.
    pub password: String,
}

impl std::fmt::Debug for AdministratorLogin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.username)
    }
}

/// A request about the roles of one database.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RoleRequest {
    /// What to do.
    pub action: RoleAction,
    /// The login that creates the roles. `None` stands for the main login.
    pub administrator: Option<AdministratorLogin>,
    /// True if existing roles with the same names may be reset although they are not known to be this database's.
    pub takes_over: bool,
    /// For [`RoleAction::Plan`], the policy to use in place of the current one.
    pub proposed_policy: Option<Vec<PolicyFile>>,
    /// The order for [`RoleAction::SetUpRowImages`].
    pub row_images: Option<RowImageSetup>,
}

impl RoleRequest {
    /// Returns a request without options.
    #[must_use]
    pub fn new(action: RoleAction) -> Self {
        Self {
            action,
            administrator: None,
            takes_over: false,
            proposed_policy: None,
            row_images: None,
        }
    }

    /// Returns the request that carries out `setup`.
    #[must_use]
    pub fn for_row_images(setup: RowImageSetup) -> Self {
        Self { row_images: Some(setup), ..Self::new(RoleAction::SetUpRowImages) }
    }
}

/// One role in a [`RoleReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleStatus {
    /// The role's name.
    pub name: String,
    /// The sensitive columns that it reads. Empty for a base role.
    pub reads: String,
    /// Those of them that are masked, and that therefore only the edge protects.
    pub reads_masked: String,
    /// A principal or a group whose sessions use it. Empty for a base role.
    pub needed_by: String,
    /// True if the server has it.
    pub exists: bool,
}

/// Something that is wrong with a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleProblem {
    /// The role's name.
    pub role: String,
    /// The kind of problem, such as `reads_masked`.
    pub kind: String,
    /// The table, column, function, role or attribute.
    pub object: String,
    /// What is wrong, and what to do.
    pub description: String,
}

/// A trigger, view, row security policy or default that fails under the roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaObstacle {
    /// `trigger`, `view`, `row_security` or `expression`.
    pub kind: String,
    /// The object, as in `trigger log on public.orders`.
    pub object: String,
    /// Sentences that say why it fails.
    pub causes: Vec<String>,
    /// The statements that repair it.
    pub sql: Vec<String>,
    /// The commands that repair it, each after the words that say when to run it.
    pub commands: Vec<(String, String)>,
}

/// A column that is masked because a trigger, a default, a generated column or a materialized view fills it from others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DerivedMask {
    /// The column, as `schema.table.column`.
    pub column: String,
    /// The tags of its sources.
    pub tags: BTreeSet<String>,
    /// The sensitive columns from which it is filled.
    pub sources: BTreeSet<String>,
}

/// The state of a database's roles.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleReport {
    /// True if the login that was used may create roles.
    pub may_create_roles: bool,
    /// True if the server is a standby.
    pub is_standby: bool,
    /// The roles that the database needs.
    pub roles: Vec<RoleStatus>,
    /// Their problems.
    pub problems: Vec<RoleProblem>,
    /// The objects that fail under them, whether they exist yet or not.
    pub obstacles: Vec<SchemaObstacle>,
    /// The masks that no classification of the column itself explains.
    pub derived_masks: Vec<DerivedMask>,
    /// The problems of the main login.
    pub main_login_problems: Vec<RoleProblem>,
    /// Remarks that are not problems of the roles.
    pub notes: Vec<String>,
    /// The answer to [`RoleAction::Script`].
    pub script: String,
}

/// The reason that a [`RoleRequest`] failed, or that a session's role could not be set up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RoleSetupError {
    /// The database login lacks a privilege, and another might have it.
    NotPermitted(String),
    /// The server is a standby, on which no login can create roles.
    Standby,
    /// Anything else.
    Failed(String),
}

impl RoleSetupError {
    /// Returns the error for any other cause.
    pub fn failed(cause: impl std::fmt::Display) -> Self {
        Self::Failed(cause.to_string())
    }
}

impl std::fmt::Display for RoleSetupError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::NotPermitted(reason) | Self::Failed(reason) => reason,
            Self::Standby => "the server is a standby, so the roles must be created on its primary",
        })
    }
}
