//! The limited roles, with which PostgreSQL itself enforces masks (E9, docs/guides/database-roles.md).
//!
//! [`ReadableColumns`] says what a role's sessions may read, and [`RolePrivileges`] what the role can do
//! now. A [`RolePlan`] compares the two. A [`SchemaInspector`] finds the stored code that fails under the roles.

mod failures;
mod needs;
mod plan;
mod privileges;
mod readable;
mod report;
mod schema_objects;
mod sessions;
mod setup;

pub(crate) use needs::own_search_path;
pub use plan::{RelationRepair, RoleAccess, RolePlan, map_role_plans};
pub use privileges::{
    RoleFault, RolePrivileges, hex_encoded_sql_text, privileges_query, role_faults_query,
    role_fingerprint_query,
};
pub use readable::ReadableColumns;
pub use report::{SchemaFindings, SchemaInspector};
pub use schema_objects::SchemaObjects;
pub use sessions::{
    LimitedRoles, RoleState, RoleVersion, is_cancel_or_terminate_query, is_maintenance,
    needs_main_login, replace_own_schema_creation,
};
pub use setup::{ServerRole, ServerRoles, drop_role_sql};

fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
