//! An engine's part of `writ databases harden`: the privileges of the limited roles, and the SQL that sets them up.

#[cfg(feature = "edge")]
use writ_edge_proxy::database::role_setup::RoleSetupError;
use writ_model::config::LoginKind;
use writ_proto::v1;

use crate::failure::{CommandOutcome, Result};
use crate::settings::ClientSettings;

/// The titles and the keys of the columns in a table of problems.
pub(super) const PROBLEM_COLUMNS: [(&str, &str); 3] =
    [("ROLE", "role"), ("OBJECT", "object"), ("PROBLEM", "description")];

/// Checks and sets up the limited roles of an engine's databases.
#[tonic::async_trait(?Send)]
pub(crate) trait RoleHardener: Sync {
    /// Prints the differences between the roles' privileges and those that they should have.
    async fn check(&self, target: &mut HardenTarget<'_>) -> Result<CommandOutcome>;

    /// Returns the script that creates or corrects the roles.
    async fn build_script(&self, target: &mut HardenTarget<'_>) -> Result<SetupScript>;

    /// Runs the script over a direct connection, and sets the roles' passwords.
    #[cfg(feature = "edge")]
    async fn run_script(&self, setup: &RoleSetup<'_>) -> std::result::Result<(), RoleSetupError>;

    /// Returns the privileges that the script needs, as the end of "a role that may".
    #[cfg(feature = "edge")]
    fn required_privileges(&self) -> &'static str;

    /// Prints the problems that the script has not corrected.
    async fn print_remaining_problems(&self, target: &mut HardenTarget<'_>) -> Result<()>;
}

/// The database and the roles that the command works on.
pub(crate) struct HardenTarget<'a> {
    pub(crate) settings: &'a ClientSettings,
    /// The database as the user named it, possibly with its environment.
    pub(crate) database: &'a str,
    /// The edge to query. If the user chose none, an engine may store the one that it has found.
    pub(crate) edge: Option<String>,
    pub(crate) roles: &'a [ChosenRole],
}

/// A limited role that the command works on.
pub(crate) struct ChosenRole {
    pub(crate) kind: LoginKind,
    pub(crate) name: String,
    /// The source of its password, if the options or the database's entry name one.
    #[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
    pub(crate) credential: Option<v1::CredentialRef>,
    /// True if the options or the entry name the role.
    pub(crate) is_named: bool,
    /// True if the edges use it.
    pub(crate) is_in_use: bool,
}

/// The SQL that sets up the limited roles.
pub(crate) struct SetupScript {
    /// The script for a person to run.
    pub(crate) text: String,
    /// The queries that `--apply` sends.
    #[cfg_attr(not(feature = "edge"), expect(dead_code, reason = "only --apply uses it"))]
    pub(crate) queries: Vec<String>,
}

/// A script, and the logins with which and for which it runs.
#[cfg(feature = "edge")]
pub(crate) struct RoleSetup<'a> {
    pub(crate) script: &'a SetupScript,
    /// The database's entry, with the login that runs the script.
    pub(crate) admin: &'a writ_model::config::Database,
    pub(crate) credentials: &'a writ_edge_proxy::upstream::CredentialSources,
    /// The roles that get their passwords.
    pub(crate) logins: &'a [&'a writ_model::config::LimitedLogin],
}
