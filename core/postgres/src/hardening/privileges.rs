//! The queries that read what a limited role and the main login can do, and their results.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

/// Selects the properties that would let the role `limited` bypass its privileges.
const FAULTS_SQL: &str = include_str!("faults.sql");
/// Selects one text value: [`RolePrivileges`] as JSON.
const PRIVILEGES_SQL: &str = include_str!("privileges.sql");
/// A regular expression for the stored form of the constant `true`.
const TRUE_CONSTANT_PATTERN: &str =
    "'^.CONST :consttype 16 .* :constisnull false .* :constvalue 1 . 1 '::pg_catalog.text";
/// A regular expression for the stored forms of `current_user` and its synonyms.
const CURRENT_USER_PATTERN: &str = "'SQLVALUEFUNCTION :op (9|10|11|12) '::pg_catalog.text";

/// Returns an SQL expression for `text`. Hexadecimal digits mean the same under every setting of a session.
#[must_use]
pub fn hex_encoded_sql_text(text: &str) -> String {
    let digits = text.bytes().flat_map(|byte| [byte >> 4, byte & 15]);
    let digits: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
    format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')")
}

/// Returns a query for the role of a user name. A hosted service may route by a suffix of that name,
/// as in `role@server` or `role.project`. `otherwise` is an expression for the name to use if no role matches.
fn role_lookup_query(username: &str, otherwise: &str) -> String {
    let ends = username.match_indices(['@', '.']).map(|(at, _)| at).chain([username.len()]);
    let names: Vec<String> =
        ends.filter_map(|end| username.get(..end)).map(hex_encoded_sql_text).collect();
    format!(
        "SELECT r.* FROM pg_catalog.unnest(ARRAY[{otherwise}, {}]) WITH ORDINALITY AS n (name, place) \
         JOIN pg_catalog.pg_roles AS r ON r.rolname::pg_catalog.text OPERATOR(pg_catalog.=) n.name ORDER BY n.place DESC LIMIT 1",
        names.join(", ")
    )
}

/// Returns a query whose only value is the [`RolePrivileges`] of the user `role`, as JSON. `main` is the
/// user name of the main login.
#[must_use]
pub fn privileges_query(role: &str, main: &str) -> String {
    PRIVILEGES_SQL
        .replace("$faults", FAULTS_SQL)
        .replace("$true", TRUE_CONSTANT_PATTERN)
        .replace("$asks_role", CURRENT_USER_PATTERN)
        .replace("$role", &role_lookup_query(role, "NULL"))
        .replace("$main", &role_lookup_query(main, "SESSION_USER::pg_catalog.text"))
}

/// Returns a query whose only value changes with the properties of a role that the catalog's fingerprint lacks.
#[must_use]
pub fn role_fingerprint_query(role: &str) -> String {
    format!(
        "SELECT concat((SELECT concat(r, ARRAY(SELECT roleid FROM pg_auth_members WHERE member = r.oid ORDER BY 1)) FROM ({}) AS r),
           (SELECT concat(datdba, datacl) FROM pg_database WHERE datname = current_database()),
           (SELECT sum(hashtext(s::text)) FROM pg_db_role_setting AS s),
           (SELECT sum(hashtext(concat(oid, nspowner, nspacl))) FROM pg_namespace WHERE nspname !~ '^pg_'))",
        role_lookup_query(role, "NULL")
    )
}

/// Returns a query for the faults that make the session's own role useless as a barrier. Each row has
/// a [`RoleFault`]'s kind and object.
#[must_use]
pub fn role_faults_query() -> String {
    format!(
        "WITH limited AS (SELECT * FROM pg_catalog.pg_roles WHERE rolname OPERATOR(pg_catalog.=) SESSION_USER) {FAULTS_SQL}"
    )
}

/// A wrong property of a role, other than its privileges on relations.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RoleFault {
    /// The kind of fault, such as `attribute`.
    pub kind: String,
    /// The attribute, role, object or setting.
    pub object: String,
}

impl RoleFault {
    /// Returns true if the fault lets the role bypass its privileges. These are the kinds of [`role_faults_query`].
    pub(super) fn allows_privilege_bypass(&self) -> bool {
        matches!(self.kind.as_str(), "attribute" | "member" | "owner" | "reads_files")
    }

    /// Returns a phrase that follows "the role", and the remedy.
    #[must_use]
    pub fn description_and_remedy(&self) -> (String, &'static str) {
        let object = &self.object;
        match self.kind.as_str() {
            "attribute" => (format!("has the attribute {object}"), "remove it with ALTER ROLE"),
            "member" => (format!("is a member of {object}"), "revoke the membership"),
            "owner" => (format!("owns {object}"), "give it another owner"),
            "reads_files" => {
                (format!("can use the server's files with {object}"), "revoke EXECUTE")
            }
            "search_path" => {
                ("lacks this search path of the main login".to_owned(), "run `harden --apply`")
            }
            "no_login" => ("may not log in to this database".to_owned(), "grant LOGIN and CONNECT"),
            "setting" => (
                format!("lacks the main login's setting {object}"),
                "apply the script as a superuser",
            ),
            "creates" => (
                format!("can create objects in the schema {object}"),
                "revoke CREATE, usually from PUBLIC",
            ),
            "security_definer" => (
                "can execute this SECURITY DEFINER function".to_owned(),
                "revoke EXECUTE, usually from PUBLIC",
            ),
            other => (format!("has a fault of the kind {other}"), "upgrade the writ command"),
        }
    }
}

/// What one role can do with one relation, including through PUBLIC.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub(super) struct RelationAccess {
    /// The privileges on the whole relation, such as `INSERT`.
    pub(super) privileges: BTreeSet<String>,
    /// The readable columns, unless the role has `SELECT` on the whole relation.
    pub(super) columns: BTreeSet<String>,
}

impl RelationAccess {
    pub(super) fn can_read_column(&self, column: &str) -> bool {
        self.privileges.contains("SELECT") || self.columns.contains(column)
    }
}

/// The result of [`privileges_query`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RolePrivileges {
    /// The role's name, or `None` if it does not exist.
    pub(super) role: Option<String>,
    /// The role's oid. A role that is dropped and created again has another.
    pub(super) oid: Option<u32>,
    /// The main login's role.
    pub(super) main_role: String,
    pub(super) database: String,
    /// The default `search_path` of the session that ran the query, with the main login's schema for `$user`.
    pub(super) search_path: String,
    pub(super) faults: Vec<RoleFault>,
    /// The schemas that the main login can use, including empty ones.
    pub schemas: BTreeSet<String>,
    /// The schemas that the main login can use and the role cannot.
    pub(super) closed_schemas: BTreeSet<String>,
    /// The tables in which row security would give the role other rows than the main login, and the views
    /// that use `current_user`.
    pub(super) other_rows: BTreeSet<u32>,
    pub(super) main_access: BTreeMap<u32, RelationAccess>,
    pub(super) role_access: BTreeMap<u32, RelationAccess>,
}

impl RolePrivileges {
    /// Returns true if an unqualified name can mean another relation for the role than for the main login.
    pub(super) fn search_path_differs_from_main(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == "search_path")
    }

    /// Returns true if the role exists.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.role.is_some()
    }
}
