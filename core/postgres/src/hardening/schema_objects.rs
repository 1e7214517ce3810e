//! The query for the details of triggers, policies and functions that the report on a schema needs, and its result.

use std::collections::BTreeMap;

use serde::Deserialize;
use writ_model::Catalog;
use writ_model::config::{Database, LoginKind};
use writ_model::limited_role::RoleSettings;

use super::privileges::{main_role_query, role_dependence_sql, role_marker_sql, roles_query};

/// The result of [`SchemaObjects::query`]. Names are quoted for use in SQL, except those of triggers.
#[derive(Debug, Clone, Default, Deserialize)]
pub struct SchemaObjects {
    /// The qualified names of the relations, by oid.
    pub(super) names: BTreeMap<u32, String>,
    pub(super) functions: BTreeMap<u32, FunctionDetails>,
    /// The bodies of the existing functions `writ_current_user()` and `writ_session_user()`, by signature.
    pub(super) login_functions: BTreeMap<String, String>,
    /// The enabled triggers, without their copies on partitions.
    pub(super) triggers: Vec<TriggerDetails>,
    /// The policies of the tables that have row security.
    pub(super) policies: Vec<PolicyDetails>,
    /// The changes after which a view no longer depends on the role, by the view's oid.
    pub(super) view_rewrites: BTreeMap<u32, Vec<DefinitionRewrite>>,
    /// The same for the trigger functions that test the role, by the function's oid.
    pub(super) trigger_rewrites: BTreeMap<u32, Vec<DefinitionRewrite>>,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct FunctionDetails {
    pub(super) signature: String,
    /// True if a superuser other than the main login owns it.
    pub(super) is_of_superuser: bool,
    /// True if the main login may execute it, and a base role may not.
    pub(super) is_denied: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct TriggerDetails {
    pub(super) name: String,
    pub(super) table: u32,
    pub(super) function: u32,
}

#[derive(Debug, Clone, Deserialize)]
pub(super) struct PolicyDetails {
    pub(super) name: String,
    pub(super) table: u32,
    pub(super) is_permissive: bool,
    /// False if the main login bypasses the table's row security.
    pub(super) is_enforced: bool,
    pub(super) applies_to_main: bool,
    pub(super) is_public: bool,
    /// The roles that it names. For PUBLIC, these are the roles that can use the table, without the limited ones.
    pub(super) roles: Vec<String>,
    pub(super) calls: Vec<u32>,
    /// The relation and the name of each column that it reads.
    pub(super) reads: Vec<(u32, String)>,
    /// The changes after which it no longer depends on the role.
    pub(super) rewrites: Vec<DefinitionRewrite>,
}

/// A statement that replaces `current_user` and its relatives in one definition.
#[derive(Debug, Clone, Deserialize)]
pub(super) struct DefinitionRewrite {
    /// The function that it replaces, or `None` for the policy or the view itself.
    pub(super) function: Option<String>,
    /// The schema in which it expects `writ_current_user()` and `writ_session_user()`.
    pub(super) schema: String,
    pub(super) sql: String,
}

impl SchemaObjects {
    /// Returns a query whose only value is this type as JSON. The session's search path must be `pg_catalog`.
    #[must_use]
    pub fn query(database: &Database, settings: &RoleSettings) -> String {
        let [restricted, writer] = LoginKind::LIMITED.map(|kind| settings.base_role_name(kind));
        include_str!("schema_objects.sql")
            .replace("$role_dependence", &role_dependence_sql(database))
            .replace("$base_roles", &roles_query(&[&restricted, &writer]))
            .replace("$main", &main_role_query(&database.username))
            .replace("$marker", &role_marker_sql(database))
    }

    /// Returns the part that a catalog has: its triggers, each under the name of its function.
    #[must_use]
    pub fn from_catalog(catalog: &Catalog) -> Self {
        let mut triggers = Vec::new();
        for (&table, of_table) in &catalog.implicit_code().triggers {
            let enabled = of_table.iter().filter(|trigger| trigger.kinds != 0);
            for function in enabled.filter_map(|it| catalog.function_by_oid(it.function)) {
                let name = format!("{}()", function.name);
                triggers.push(TriggerDetails { name, table, function: function.oid });
            }
        }
        Self { triggers, ..Self::default() }
    }
}
