//! The restricted role and the writer role, with which PostgreSQL itself enforces masks (E9,
//! docs/guides/database-roles.md).
//!
//! [`ReadableColumns`] says what a masked session may read, and [`RolePrivileges`] what a role can do
//! now. A [`RolePlan`] compares the two. The edge, `writ databases harden` and `writ doctor` all use it.

mod plan;
mod privileges;
mod readable;
mod sessions;

pub use plan::{RelationRepair, RolePlan, RoleProblem};
pub use privileges::{
    RoleFault, RolePrivileges, faults_query, privileges_query, role_fingerprint_query,
    text_expression,
};
pub use readable::ReadableColumns;
pub use sessions::{
    LimitedRoles, RoleVersion, hides_everything, is_maintenance, needs_main_login, stops_sessions,
};

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
