//! Reads the privileges of an account from the rows of `SHOW GRANTS`.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::limited_roles::{LimitedRole, RoleProblem};
use writ_model::config::LoginKind;

use crate::syntax::tokens::{quote_name, unquote_name};

/// Lists the privileges of the current account. A line can have the hash of its password.
pub const GRANTS_QUERY: &str = "SHOW GRANTS";

/// Without `REFERENCES`, `information_schema` hides the columns that an account cannot read.
const READ_PRIVILEGES: [&str; 5] = ["SELECT", "SHOW VIEW", "LOCK TABLES", "EXECUTE", "REFERENCES"];
const WRITE_PRIVILEGES: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "CREATE TEMPORARY TABLES"];
/// Those of them that an account gets on each table, and not on a schema. If it had `UPDATE` on the schema, MariaDB would
/// demand `SELECT` on the schema too, even to change a temporary table.
const ROW_PRIVILEGES: [&str; 3] = ["INSERT", "UPDATE", "DELETE"];
/// The privileges that make a schema one of the main login's own.
const DATA_PRIVILEGES: [&str; 4] = ["SELECT", "INSERT", "UPDATE", "DELETE"];
/// The privileges that an account has on a schema that it owns. Filling or renaming a new table needs `INSERT`.
const OWNER_PRIVILEGES: [&str; 7] =
    ["CREATE", "ALTER", "DROP", "INDEX", "CREATE VIEW", "INSERT", "CREATE TEMPORARY TABLES"];
/// Those of them that can be granted on a table.
const TABLE_PRIVILEGES: [&str; 6] =
    ["SELECT", "SHOW VIEW", "REFERENCES", "INSERT", "UPDATE", "DELETE"];
/// The privileges on the server with which the main login could read data around the edge's analysis.
const DANGEROUS_PRIVILEGES: [&str; 4] =
    ["ALL PRIVILEGES", "FILE", "SUPER", "SYSTEM_VARIABLES_ADMIN"];
/// Without these, `information_schema` hides a table's triggers and a view's query from the edge.
const CATALOG_PRIVILEGES: [&str; 2] = ["TRIGGER", "SHOW VIEW"];

/// The databases of users that the main login can see.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ServerSchemas {
    /// Their names.
    pub names: Vec<String>,
    /// True if a grant names one database. Otherwise it has a pattern.
    pub has_partial_revokes: bool,
}

impl ServerSchemas {
    /// Returns a database as the object of a `GRANT`.
    fn grant_object(&self, schema: &str) -> String {
        let pattern = schema.replace('\\', "\\\\").replace('_', "\\_").replace('%', "\\%");
        format!("{}.*", quote_name(if self.has_partial_revokes { schema } else { &pattern }))
    }

    /// Returns true if a grant on `object` applies to the whole of `schema`.
    fn is_covered_by(&self, schema: &str, object: &str) -> bool {
        let Some(quoted) = object.strip_prefix('`').and_then(|it| it.strip_suffix("`.*")) else {
            return object == "*.*";
        };
        let name = quoted.replace("``", "`");
        if self.has_partial_revokes { name == schema } else { matches_pattern(schema, &name) }
    }
}

/// Returns true if `text` matches a pattern of `LIKE`.
fn matches_pattern(text: &str, pattern: &str) -> bool {
    let characters: Vec<char> = text.chars().collect();

    // These are the lengths of the prefixes of `text` that match the pattern so far.
    let mut lengths = BTreeSet::from([0]);
    let mut rest = pattern.chars();
    while let Some(symbol) = rest.next() {
        let literal =
            if symbol == '\\' { rest.next() } else { Some(symbol).filter(|it| *it != '_') };
        let continues = |length: &usize| {
            characters.get(*length).is_some_and(|it| literal.is_none_or(|literal| literal == *it))
        };
        lengths = match (symbol, lengths.first()) {
            ('%', Some(&shortest)) => (shortest..=characters.len()).collect(),
            _ => lengths.into_iter().filter(continues).map(|length| length + 1).collect(),
        };
    }
    lengths.contains(&characters.len())
}

/// Splits `text` at each `separator` that is outside quoted names and parentheses.
fn split_unquoted<'a>(text: &'a str, separator: &str) -> Vec<&'a str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut is_quoted = false;
    let mut is_in_list = false;

    for (at, character) in text.char_indices() {
        match character {
            '`' => is_quoted = !is_quoted,
            '(' | ')' if !is_quoted => is_in_list = character == '(',
            _ if !is_quoted && !is_in_list && at >= start && text[at..].starts_with(separator) => {
                parts.push(&text[start..at]);
                start = at + separator.len();
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

/// Returns the name of a privilege that may be limited to columns, such as `SELECT (id)`.
fn privilege_name(privilege: &str) -> &str {
    privilege.split(" (").next().unwrap_or(privilege)
}

/// Privileges by the object of their `GRANT`. A privilege on columns names one column.
pub(super) type GrantSet = BTreeMap<String, BTreeSet<String>>;

/// Returns a privilege on one column, in the form of [`GrantSet`].
pub(super) fn column_privilege(privilege: &str, column: &str) -> String {
    format!("{privilege} ({})", quote_name(column))
}

/// Returns privileges as SQL, with the columns of each in one list.
pub(super) fn privilege_list(privileges: &BTreeSet<String>) -> String {
    let mut whole = Vec::new();
    let mut on_columns: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for privilege in privileges {
        match privilege.strip_suffix(')').and_then(|it| it.split_once(" (")) {
            Some((name, column)) => on_columns.entry(name).or_default().push(column),
            None => whole.push(privilege.clone()),
        }
    }

    whole.extend(
        on_columns.iter().map(|(name, columns)| format!("{name} ({})", columns.join(", "))),
    );
    whole.join(", ")
}

fn allowed_privileges(kind: LoginKind) -> Vec<&'static str> {
    let mut privileges = READ_PRIVILEGES.to_vec();
    if kind != LoginKind::Restricted {
        privileges.extend(WRITE_PRIVILEGES);
    }
    privileges
}

/// Returns the privileges that an account may have on the object of a `GRANT`.
fn allowed_privileges_on(role: &LimitedRole, object: &str) -> Vec<&'static str> {
    let unescaped = object.replace('\\', "");
    let is_owned =
        role.owned_schemas.keys().any(|it| unescaped.starts_with(&format!("{}.", quote_name(it))));
    if is_owned {
        [&allowed_privileges(LoginKind::Writer)[..], &OWNER_PRIVILEGES].concat()
    } else {
        allowed_privileges(role.kind)
    }
}

/// One line of [`GRANTS_QUERY`].
struct GrantLine<'a> {
    privileges: Vec<&'a str>,
    /// `None` for the grant of a role.
    object: Option<&'a str>,
    can_grant: bool,
    /// True if every account has these privileges.
    is_public: bool,
}

impl<'a> GrantLine<'a> {
    /// Returns `None` for a line that gives no privilege on the server or on a user's database.
    fn parse(line: &'a str) -> Option<Self> {
        Self::parse_as(line, "GRANT ", " TO ")
    }

    fn parse_as(line: &'a str, verb: &str, preposition: &str) -> Option<Self> {
        let rest = line.strip_prefix(verb)?;
        let granted = *split_unquoted(rest, preposition).first()?;
        let grantee = rest.get(granted.len() + preposition.len()..)?;
        let parts = split_unquoted(granted, " ON ");
        let object = parts.get(1).copied();

        // A new MariaDB server lets every account use these databases.
        let is_public = grantee == "PUBLIC";
        if is_public && matches!(object, Some("`test`.*" | "`test\\_%`.*")) {
            return None;
        }
        let privileges = split_unquoted(parts.first()?, ",")
            .into_iter()
            .map(str::trim)
            .filter(|it| *it != "USAGE")
            .collect();
        Some(Self {
            privileges,
            object,
            can_grant: grantee.contains("WITH GRANT OPTION"),
            is_public,
        })
    }

    fn has(&self, privilege: &str) -> bool {
        self.privileges.iter().any(|it| [privilege, "ALL PRIVILEGES"].contains(it))
    }

    /// Returns those of the `allowed` privileges that the line gives, in the form of [`GrantSet`].
    fn privileges_among(&self, allowed: &[&str]) -> Vec<String> {
        let object = self.object.unwrap_or_default();
        let is_routine = object.starts_with("FUNCTION ") || object.starts_with("PROCEDURE ");
        let applies = |name: &str| match is_routine {
            true => name == "EXECUTE",
            false => object.ends_with(".*") || TABLE_PRIVILEGES.contains(&name),
        };
        let whole = allowed.iter().filter(|name| applies(name) && self.has(name));
        let mut found: Vec<String> = whole.map(ToString::to_string).collect();

        for privilege in &self.privileges {
            if let Some((name, list)) =
                privilege.strip_suffix(')').and_then(|it| it.split_once(" ("))
                && allowed.contains(&name)
            {
                // Older versions of MariaDB do not quote the columns.
                for column in split_unquoted(list, ", ") {
                    found.push(column_privilege(name, &unquote_name(column)));
                }
            }
        }
        found
    }
}

/// The privileges of one account.
pub struct AccountGrants<'a> {
    account: &'a str,
    lines: Vec<GrantLine<'a>>,
    /// The exceptions from its privileges on the whole server.
    partial_revokes: Vec<GrantLine<'a>>,
}

impl<'a> AccountGrants<'a> {
    /// Reads the rows of [`GRANTS_QUERY`].
    #[must_use]
    pub fn new(account: &'a str, rows: &'a [Vec<String>]) -> Self {
        Self {
            account,
            lines: rows.iter().flatten().filter_map(|it| GrantLine::parse(it)).collect(),
            partial_revokes: rows
                .iter()
                .flatten()
                .filter_map(|it| GrantLine::parse_as(it, "REVOKE ", " FROM "))
                .collect(),
        }
    }

    pub(super) fn problem(&self, object: &str, description: String) -> RoleProblem {
        let role = self.account.to_owned();
        RoleProblem { role, kind: "privileges".to_owned(), object: object.to_owned(), description }
    }

    /// Compares an account's grants with the privileges that its `role` allows, and returns a
    /// problem for each grant that goes beyond them.
    ///
    /// The account is meant to use rows only, so the edge proxy does not use one that has any
    /// problem.
    #[must_use]
    pub fn excess_privileges(&self, role: &LimitedRole) -> Vec<RoleProblem> {
        let mut problems = Vec::new();

        for grant in &self.lines {
            // A grant without an object grants roles, and a limited account must have none.
            let Some(object) = grant.object else {
                let roles = grant.privileges.join(", ");
                problems.push(self.problem("roles", format!("has the role {roles}")));
                continue;
            };

            // The `allowed` privileges apply only to user databases. On the server's own objects,
            // every privilege is excess.
            let allowed = allowed_privileges_on(role, object);
            let is_on_server = is_server_object(object);
            let mut excess: Vec<&str> = Vec::new();
            for &privilege in &grant.privileges {
                // The writer account may have PROCESS, so that DBAs can list all sessions. The edge
                // removes the literals from the SQL in that list.
                if privilege == "PROCESS" && role.kind == LoginKind::Writer {
                    continue;
                }
                let reads_whole_schema = privilege == "SELECT" && object.ends_with(".*");
                if is_on_server
                    || reads_whole_schema
                    || !allowed.contains(&privilege_name(privilege))
                {
                    excess.push(privilege);
                }
            }
            if grant.can_grant {
                excess.push("GRANT OPTION");
            }

            if !excess.is_empty() {
                let description = format!("has {}", excess.join(", "));
                problems.push(self.problem(object, description));
            }
        }

        problems
    }

    /// Returns true if the account has a privilege on a whole schema.
    pub(super) fn has_on_schema(
        &self,
        privilege: &str,
        schema: &str,
        schemas: &ServerSchemas,
    ) -> bool {
        let applies = |line: &GrantLine<'_>| {
            line.has(privilege) && line.object.is_some_and(|it| schemas.is_covered_by(schema, it))
        };
        self.lines.iter().any(applies) && !self.partial_revokes.iter().any(applies)
    }

    /// Returns those of the account's privileges on users' databases that the account of `role` can have.
    pub(super) fn privileges_by_object(&self, role: &LimitedRole) -> GrantSet {
        let mut held = GrantSet::new();
        for line in &self.lines {
            if let Some(object) = line.object.filter(|it| !is_server_object(it)) {
                let allowed = allowed_privileges_on(role, object);
                held.entry(object.to_owned()).or_default().extend(line.privileges_among(&allowed));
            }
        }
        held
    }

    /// Returns those of this main login's privileges that the account of `role` gets, except for `SELECT`
    /// and those of [`Self::row_privileges_in`].
    pub(super) fn grants_for(&self, role: &LimitedRole, schemas: &ServerSchemas) -> GrantSet {
        // Grants on tables, columns and routines are copied.
        let mut wanted = self.privileges_by_object(role);
        wanted.retain(|object, _| !object.ends_with(".*"));

        // A grant on a pattern or on the whole server is applied to each schema.
        for schema in &schemas.names {
            let mut held = allowed_privileges(role.kind);
            held.retain(|it| {
                !ROW_PRIVILEGES.contains(it) && self.has_on_schema(it, schema, schemas)
            });
            wanted.insert(
                schemas.grant_object(schema),
                held.into_iter().map(str::to_owned).collect(),
            );
        }

        // An owner can create its schema, which therefore need not exist.
        for schema in role.owned_schemas.keys() {
            let held =
                OWNER_PRIVILEGES.into_iter().filter(|it| self.has_on_schema(it, schema, schemas));
            wanted.entry(schemas.grant_object(schema)).or_default().extend(held.map(str::to_owned));
        }

        for privileges in wanted.values_mut() {
            privileges.retain(|it| privilege_name(it) != "SELECT");
        }
        wanted
    }

    /// Returns the privileges to change rows that the account of `role` gets on each table of a schema.
    pub(super) fn row_privileges_in(
        &self,
        schema: &str,
        role: &LimitedRole,
        schemas: &ServerSchemas,
    ) -> Vec<String> {
        let mut held = allowed_privileges_on(role, &schemas.grant_object(schema));
        held.retain(|it| ROW_PRIVILEGES.contains(it) && self.has_on_schema(it, schema, schemas));
        held.into_iter().map(str::to_owned).collect()
    }

    /// Returns the objects on which this main login has privileges that it may not pass on.
    #[must_use]
    pub fn objects_without_grant_option(&self) -> BTreeSet<&'a str> {
        let mut objects = BTreeSet::new();
        let mut with_option = BTreeSet::new();
        for line in self.lines.iter().filter(|line| !line.is_public) {
            let Some(object) = line.object else { continue };
            let is_user_data = object == "*.*" || !is_server_object(object);
            if line.can_grant {
                with_option.insert(object);
            } else if is_user_data
                && !line.privileges_among(&allowed_privileges(LoginKind::Writer)).is_empty()
            {
                objects.insert(object);
            }
        }

        objects.retain(|object| !with_option.contains(object) && !with_option.contains("*.*"));
        objects
    }

    /// Returns true if the account may create others.
    #[must_use]
    pub fn may_create_accounts(&self) -> bool {
        self.lines.iter().any(|it| it.object == Some("*.*") && it.has("CREATE USER"))
    }

    /// Returns the schemas whose rows the account can use, and on which it lacks `privilege`.
    fn schemas_lacking<'s>(&self, privilege: &str, schemas: &'s ServerSchemas) -> Vec<&'s String> {
        let is_used = |schema: &str| {
            let table_prefix = format!("{}.", quote_name(schema));
            self.lines.iter().any(|line| {
                let object = line.object.unwrap_or_default();
                (object.starts_with(&table_prefix) || schemas.is_covered_by(schema, object))
                    && !line.privileges_among(&DATA_PRIVILEGES).is_empty()
            })
        };

        let used = schemas.names.iter().filter(|schema| is_used(schema));
        used.filter(|schema| !self.has_on_schema(privilege, schema, schemas)).collect()
    }

    /// Returns the schemas whose triggers the server may hide from the account.
    #[must_use]
    pub fn schemas_with_hidden_triggers(&self, schemas: &ServerSchemas) -> Vec<String> {
        self.schemas_lacking("TRIGGER", schemas).into_iter().cloned().collect()
    }

    /// Returns the problems of the main login.
    #[must_use]
    pub fn main_login_problems(&self, schemas: &ServerSchemas) -> Vec<RoleProblem> {
        let of_server =
            self.lines.iter().filter(|it| it.object == Some("*.*")).flat_map(|it| &it.privileges);
        let dangerous: BTreeSet<&str> =
            of_server.copied().filter(|it| DANGEROUS_PRIVILEGES.contains(it)).collect();
        let excess = dangerous.into_iter().map(|it| self.problem("*.*", format!("has {it}")));

        let mut problems: Vec<RoleProblem> = excess.collect();
        for privilege in CATALOG_PRIVILEGES {
            for schema in self.schemas_lacking(privilege, schemas) {
                let object = format!("{}.*", quote_name(schema));
                problems.push(self.problem(&object, format!("lacks {privilege}")));
            }
        }
        problems
    }
}

/// Returns true if the object of a grant is the whole server, or is in one of the server's own databases.
fn is_server_object(object: &str) -> bool {
    let prefixes =
        ["*.", "`%`.", "`mysql`.", "`sys`.", "`performance_schema`.", "`performance\\_schema`."];
    let name = object.trim_start_matches("FUNCTION ").trim_start_matches("PROCEDURE ");
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}
