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
    RoleFault, RolePrivileges, hex_encoded_sql_text, privileges_query, role_faults_query,
    role_fingerprint_query,
};
pub use readable::ReadableColumns;
pub use sessions::{
    LimitedRoles, RoleVersion, is_cancel_or_terminate_query, is_maintenance, masks_all_sensitive,
    needs_main_login,
};

fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
