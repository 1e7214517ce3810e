//! The queries that read what a limited role and the main login can do, and their results.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use writ_decision::limited_roles::LimitedRole;
use writ_model::config::{Database, LoginKind};
use writ_model::limited_role::{ROLE_DIGEST_DIGITS, RoleSettings};

use super::setup::dollar_quote_safe_literal;

/// Selects the properties that would let a role in `checked` bypass its privileges.
const FAULTS_SQL: &str = include_str!("faults.sql");
/// Selects one text value: [`RolePrivileges`] as JSON.
const PRIVILEGES_SQL: &str = include_str!("privileges.sql");
/// A regular expression for the stored form of the constant `true`.
const TRUE_CONSTANT_PATTERN: &str =
    "'^.CONST :consttype 16 .* :constisnull false .* :constvalue 1 . 1 '::pg_catalog.text";

/// Returns an SQL expression for `text`. Hexadecimal digits mean the same under every setting of a session.
#[must_use]
pub fn hex_encoded_sql_text(text: &str) -> String {
    let digits = text.bytes().flat_map(|byte| [byte >> 4, byte & 15]);
    let digits: String = digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect();
    format!("pg_catalog.convert_from(pg_catalog.decode('{digits}', 'hex'), 'UTF8')")
}

/// Returns a query for the role of the main login's user name. A hosted service may route by a suffix of that name,
/// as in `role@server` or `role.project`.
pub(super) fn main_role_query(username: &str) -> String {
    let ends = username.match_indices(['@', '.']).map(|(at, _)| at).chain([username.len()]);
    let names: Vec<String> =
        ends.filter_map(|end| username.get(..end)).map(hex_encoded_sql_text).collect();
    format!(
        "SELECT r.* FROM pg_catalog.unnest(ARRAY[SESSION_USER::pg_catalog.text, {}]) WITH ORDINALITY AS n (name, place) \
         JOIN pg_catalog.pg_roles AS r ON r.rolname::pg_catalog.text OPERATOR(pg_catalog.=) n.name ORDER BY n.place DESC LIMIT 1",
        names.join(", ")
    )
}

fn text_array(texts: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let texts: Vec<String> =
        texts.into_iter().map(|text| hex_encoded_sql_text(text.as_ref())).collect();
    format!("ARRAY[{}]::pg_catalog.text[]", texts.join(", "))
}

/// Returns a query for the roles with these names.
pub(super) fn roles_query(names: &[&str]) -> String {
    format!(
        "SELECT * FROM pg_catalog.pg_roles WHERE rolname::pg_catalog.text OPERATOR(pg_catalog.=) ANY ({})",
        text_array(names)
    )
}

/// Returns a query for a role, and for those of which it may be a member.
fn checked_roles_query(role: &LimitedRole) -> String {
    let mut names = vec![role.name.as_str(), &role.base_name];
    names.extend(role.owned_schemas.values().map(String::as_str));
    roles_query(&names)
}

/// Returns an expression for the comment that marks a role as this database's. Writ changes and uses no other role.
pub(super) fn role_marker_sql(database: &Database) -> String {
    let Database { environment, name, dbname, .. } = database;
    dollar_quote_safe_literal(&format!("Managed by Writ for {environment}/{name} on {dbname}"))
}

/// Returns the body of a function that gives the main login's name for a limited role, and the value of `keyword` for any other.
/// The `existing` body can have branches for the database's other entries, such as its standby. Those are kept.
pub(super) fn login_function_body(
    database: &Database,
    keyword: &str,
    existing: Option<&str>,
) -> String {
    const HEAD: &str = "SELECT CASE ";
    let branch = login_function_branch(database, keyword);

    match existing.and_then(|body| body.strip_prefix(HEAD)) {
        Some(branches) if branches.contains(&branch) => format!("{HEAD}{branches}"),
        Some(branches) => format!("{HEAD}{branch}{branches}"),
        None => format!("{HEAD}{branch}ELSE {keyword} END"),
    }
}

fn login_function_branch(database: &Database, keyword: &str) -> String {
    let defaults = RoleSettings::for_database(database.name.as_str(), database.engine);
    let settings = database.limited_roles.as_deref().unwrap_or(&defaults);
    let [restricted, writer] = LoginKind::LIMITED.map(|kind| settings.base_role_name(kind));

    let pattern = format!("^({restricted}|{writer})(_[0-9a-f]{{{ROLE_DIGEST_DIGITS}}})?$");
    let main = dollar_quote_safe_literal(&database.username);
    format!("WHEN {keyword} OPERATOR(pg_catalog.~) '{pattern}' THEN {main} ")
}

/// Returns the common table expressions that find the policies and views whose rows depend on the current role.
pub(super) fn role_dependence_sql(database: &Database) -> String {
    let branch_of = |keyword| hex_encoded_sql_text(&login_function_branch(database, keyword));
    include_str!("role_dependence.sql")
        .replace("$current_user_branch", &branch_of("current_user"))
        .replace("$session_user_branch", &branch_of("session_user"))
}

/// Returns a query whose only value is the [`RolePrivileges`] of a role, as JSON.
#[must_use]
pub fn privileges_query(database: &Database, role: &LimitedRole) -> String {
    PRIVILEGES_SQL
        .replace("$faults", FAULTS_SQL)
        .replace("$ownership", include_str!("ownership.sql").trim_end())
        .replace("$schemas", &text_array(role.owned_schemas.keys()))
        .replace("$owners", &text_array(role.owned_schemas.values()))
        .replace("$true", TRUE_CONSTANT_PATTERN)
        .replace("$role_dependence", &role_dependence_sql(database))
        .replace("$role", &roles_query(&[&role.name]))
        .replace("$checked", &checked_roles_query(role))
        .replace("$main", &main_role_query(&database.username))
        .replace("$marker", &role_marker_sql(database))
}

/// Returns a query whose only value changes with the properties of these roles that the catalog's fingerprint lacks.
#[must_use]
pub fn role_fingerprint_query(names: &[&str]) -> String {
    format!(
        "SELECT concat(ARRAY(SELECT concat(r, shobj_description(r.oid, 'pg_authid'),
             ARRAY(SELECT roleid FROM pg_auth_members WHERE member = r.oid ORDER BY 1)) FROM ({}) AS r ORDER BY r.oid),
           (SELECT concat(datdba, datacl) FROM pg_database WHERE datname = current_database()),
           (SELECT sum(hashtext(s::text)) FROM pg_db_role_setting AS s),
           (SELECT sum(hashtext(concat(oid, nspowner, nspacl))) FROM pg_namespace WHERE nspname !~ '^pg_'))",
        roles_query(names)
    )
}

/// Returns a query for the faults that make a role useless as a barrier. Each row has a [`RoleFault`]'s kind and
/// object. It runs in a client's session, so every function, operator and type is qualified.
#[must_use]
pub fn role_faults_query(database: &Database, role: &LimitedRole) -> String {
    let faults = FAULTS_SQL
        .replace("$schemas", &text_array(role.owned_schemas.keys()))
        .replace("$marker", &role_marker_sql(database));
    format!("WITH checked AS ({}) {faults}", checked_roles_query(role))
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
        matches!(self.kind.as_str(), "attribute" | "member" | "owner" | "reads_files" | "foreign")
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
            "foreign" => (
                format!("is not this database's: the comment on {object} does not name it"),
                "add the database with another --role-prefix, or run `harden --apply --take-over`",
            ),
            "search_path" => {
                ("lacks this search path of the main login".to_owned(), "run `harden --apply`")
            }
            "no_login" => ("may not log in to this database".to_owned(), "grant LOGIN and CONNECT"),
            "setting" => (
                format!("lacks the main login's setting {object}"),
                "apply the script as a superuser",
            ),
            "extra_setting" => (
                format!("has the setting {object}, which the main login lacks"),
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

    /// Returns true if a query on these columns is permitted. One that names none needs a privilege on some column.
    pub(super) fn can_read(&self, columns: &BTreeSet<String>) -> bool {
        self.privileges.contains("SELECT")
            || (!self.columns.is_empty() && columns.is_subset(&self.columns))
    }

    pub(super) fn can_write(&self) -> bool {
        ["INSERT", "UPDATE", "DELETE"].iter().any(|it| self.privileges.contains(*it))
    }
}

/// The result of [`privileges_query`].
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct RolePrivileges {
    /// The role's oid, or `None` if it does not exist. A role that is dropped and created again has another.
    pub(super) oid: Option<u32>,
    /// The main login's role.
    pub main_role: String,
    pub(super) faults: Vec<RoleFault>,
    /// The schemas that the main login can use, including empty ones.
    pub schemas: BTreeSet<String>,
    /// The schemas that the main login can use and the role cannot.
    pub(super) closed_schemas: BTreeSet<String>,
    /// The tables in which row security would give the role other rows than the main login, and the views
    /// that use `current_user` or their owner's row security.
    pub(super) other_rows: BTreeSet<u32>,
    /// The statements that give the role's own schemas, under the OID 0, and their relations to the schemas' owners.
    pub(super) ownership_repairs: BTreeMap<u32, String>,
    /// The relations that the role owns, directly or through the owner of a schema.
    pub(super) owned_relations: BTreeSet<u32>,
    /// The relations that belong to an extension.
    pub(super) extension_relations: BTreeSet<u32>,
    pub(super) main_access: BTreeMap<u32, RelationAccess>,
    pub(super) role_access: BTreeMap<u32, RelationAccess>,
}

impl RolePrivileges {
    /// Returns true if an unqualified name can mean another relation for the role than for the main login.
    pub(super) fn search_path_differs_from_main(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == "search_path")
    }

    /// Returns the names of the settings that differ from the main login's. A search path is given by its value.
    #[must_use]
    pub fn differing_settings(&self) -> Vec<String> {
        let is_setting = |it: &&RoleFault| {
            matches!(it.kind.as_str(), "setting" | "extra_setting" | "search_path")
        };
        self.faults.iter().filter(is_setting).map(|it| it.object.clone()).collect()
    }

    /// Returns true if the role exists.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.oid.is_some()
    }

    /// Returns true if the role exists, and Writ created it for this database. Only then may its privileges be changed.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.exists() && self.faults.iter().all(|fault| fault.kind != "foreign")
    }
}
