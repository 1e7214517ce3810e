//! The SQL that creates and drops limited roles, and the query for the roles that a server has.

use std::collections::BTreeMap;

use serde::Deserialize;
use writ_decision::limited_roles::LimitedRole;
use writ_model::config::{Database, LoginKind};
use writ_model::limited_role::RoleSettings;

use super::privileges::{hex_encoded_sql_text, main_role_query, role_marker_sql};
use super::quote_identifier;

/// A role whose name starts with a database's prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct ServerRole {
    /// True if its comment says that Writ created it for this database.
    pub is_own: bool,
    /// True if it has a connection, from any edge.
    pub is_connected: bool,
}

/// The result of [`ServerRoles::query`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ServerRoles {
    main_role: String,
    database: String,
    /// The main login's default `search_path`, with its own schema for `$user`.
    pub search_path: String,
    /// True if the server is a standby, on which nobody can change roles.
    pub is_standby: bool,
    /// True if the session's login may create roles.
    pub may_create_roles: bool,
    /// True if the main login can give a new role all its privileges.
    pub may_grant: bool,
    /// The roles by name.
    pub roles: BTreeMap<String, ServerRole>,
}

impl ServerRoles {
    /// Returns SQL whose only value is this type as JSON. It needs a session of the main login that has set no search path.
    #[must_use]
    pub fn query(database: &Database, settings: &RoleSettings) -> String {
        let query = include_str!("server_roles.sql")
            .replace("$prefix", &hex_encoded_sql_text(&settings.prefix))
            .replace("$marker", &role_marker_sql(database))
            .replace("$main", &main_role_query(&database.username));
        format!("BEGIN READ ONLY; SET LOCAL search_path = pg_catalog;\n{query}; COMMIT")
    }

    /// Returns the extended roles that Writ created for the database.
    pub fn extended_roles<'a>(
        &'a self,
        settings: &'a RoleSettings,
    ) -> impl Iterator<Item = (&'a String, &'a ServerRole)> {
        self.roles.iter().filter(|(name, role)| {
            let kind = settings.kind_of_role(name);
            role.is_own && kind.is_some_and(|kind| **name != settings.base_role_name(kind))
        })
    }

    /// Returns the statements that create a role without a password or grants on relations, or reset its settings.
    ///
    /// They fail if the role exists and is not the database's own, unless `takes_over` is set.
    #[must_use]
    pub fn creation_sql(
        &self,
        database: &Database,
        role: &LimitedRole,
        takes_over: bool,
    ) -> String {
        let has_other_comment = "pg_catalog.shobj_description(pg_catalog.to_regrole(pg_catalog.quote_ident($role)), 'pg_authid') IS DISTINCT FROM $marker";
        let create_role = |name: &str, login: &str| {
            include_str!("create_role.sql")
                .trim_end()
                .replace("$login", login)
                .replace("$is_foreign", if takes_over { "false" } else { has_other_comment })
                .replace("$role", &dollar_quote_safe_literal(name))
                .replace("$marker", &role_marker_sql(database))
                .replace("$main", &dollar_quote_safe_literal(&self.main_role))
        };

        let name = quote_identifier(&role.name);
        let dbname = quote_identifier(&self.database);
        let access = match (role.is_base(), role.kind) {
            (false, _) => format!("GRANT {} TO {name};", quote_identifier(&role.base_name)),
            (true, LoginKind::Writer) => {
                format!("GRANT CONNECT, TEMPORARY ON DATABASE {dbname} TO {name};")
            }
            (true, LoginKind::Restricted | LoginKind::Main) => {
                format!("GRANT CONNECT ON DATABASE {dbname} TO {name};")
            }
        };

        let path = quote_search_path(&self.search_path);
        let set_path = format!("ALTER ROLE {name} IN DATABASE {dbname} SET search_path = {path};");
        let mut statements = vec![create_role(&role.name, "LOGIN"), access, set_path];

        // The main login must be able to use, grant and hand over whatever the role creates.
        let main = quote_identifier(&self.main_role);
        for owner in role.owned_schemas.values() {
            statements.push(create_role(owner, "NOLOGIN"));
            statements.push(format!("GRANT {} TO {name}, {main};", quote_identifier(owner)));
        }
        if !role.owned_schemas.is_empty() {
            statements.push(format!("GRANT {name} TO {main};"));
        }
        statements.join("\n")
    }
}

/// Returns the statement that revokes an extended role's privileges and drops it.
#[must_use]
pub fn drop_role_sql(name: &str) -> String {
    include_str!("drop_role.sql").replace("$role", &dollar_quote_safe_literal(name))
}

/// Returns a `search_path` setting as the value of a SET clause, with each schema quoted.
fn quote_search_path(search_path: &str) -> String {
    let schemas = crate::parse_search_path(search_path).unwrap_or_default();
    if schemas.is_empty() {
        return "''".to_owned();
    }
    let quoted_schemas: Vec<_> = schemas.iter().map(|schema| quote_identifier(schema)).collect();
    quoted_schemas.join(", ")
}

/// Returns an expression for a name that is safe inside a dollar-quoted block.
pub(super) fn dollar_quote_safe_literal(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@/: ".contains(&byte)) {
        true => format!("'{name}'"),
        false => hex_encoded_sql_text(name),
    }
}
