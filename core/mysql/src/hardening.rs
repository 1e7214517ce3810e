//! The limited accounts of a MySQL database (E9). They can use rows, and cannot change definitions or the server.
//!
//! They can read masked columns, because `SELECT *` and `INSERT` fail under MySQL's column privileges.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::limited_roles::RoleProblem;
use writ_decision::logins::has_owner_only_kind;
use writ_model::config::LoginKind;
use writ_model::{StatementFacts, StatementKind};

use crate::quote_name;

/// Lists the privileges of the current account. A line can have the hash of its password.
pub const GRANTS_QUERY: &str = "SHOW GRANTS";

const READ_PRIVILEGES: [&str; 4] = ["SELECT", "SHOW VIEW", "LOCK TABLES", "EXECUTE"];
const WRITE_PRIVILEGES: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "CREATE TEMPORARY TABLES"];
/// Those of them that can be granted on a table.
const TABLE_PRIVILEGES: [&str; 5] = ["SELECT", "SHOW VIEW", "INSERT", "UPDATE", "DELETE"];
/// The privileges on the server with which the main login could read data around the edge's analysis.
const DANGEROUS_PRIVILEGES: [&str; 4] =
    ["ALL PRIVILEGES", "FILE", "SUPER", "SYSTEM_VARIABLES_ADMIN"];
/// Without these, `information_schema` hides a table's triggers and a view's query from the edge.
const CATALOG_PRIVILEGES: [&str; 2] = ["TRIGGER", "SHOW VIEW"];

/// The databases of users that the main login can see.
#[derive(Debug, Clone, Default)]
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

/// The privileges that a limited account should have, by the object of their `GRANT`. One on columns names one column.
pub type WantedGrants = BTreeMap<String, Vec<String>>;

fn allowed_privileges(kind: LoginKind) -> Vec<&'static str> {
    let mut privileges = READ_PRIVILEGES.to_vec();
    if kind != LoginKind::Restricted {
        privileges.extend(WRITE_PRIVILEGES);
    }
    privileges
}

/// One line of [`GRANTS_QUERY`].
struct GrantLine<'a> {
    privileges: Vec<&'a str>,
    /// `None` for the grant of a role.
    object: Option<&'a str>,
    can_grant: bool,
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
        if grantee == "PUBLIC" && matches!(object, Some("`test`.*" | "`test\\_%`.*")) {
            return None;
        }
        let privileges = split_unquoted(parts.first()?, ",")
            .into_iter()
            .map(str::trim)
            .filter(|it| *it != "USAGE")
            .collect();
        Some(Self { privileges, object, can_grant: grantee.contains("WITH GRANT OPTION") })
    }

    fn has(&self, privilege: &str) -> bool {
        self.privileges.iter().any(|it| [privilege, "ALL PRIVILEGES"].contains(it))
    }

    /// Returns those of the `allowed` privileges that the line gives, in the form of [`WantedGrants`].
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
                found.extend(
                    split_unquoted(list, ", ").iter().map(|column| format!("{name} ({column})")),
                );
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

    fn problem(&self, object: &str, description: String) -> RoleProblem {
        let role = self.account.to_owned();
        RoleProblem { role, kind: "privileges".to_owned(), object: object.to_owned(), description }
    }

    /// Compares an account's grants with the privileges that its `kind` allows, and returns a
    /// problem for each grant that goes beyond them.
    ///
    /// The account is meant to use rows only, so the edge proxy does not use one that has any
    /// problem.
    #[must_use]
    pub fn excess_privileges(&self, kind: LoginKind) -> Vec<RoleProblem> {
        let allowed = allowed_privileges(kind);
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
            let is_on_server = is_server_object(object);
            let mut excess: Vec<&str> = Vec::new();
            for &privilege in &grant.privileges {
                // The writer account may have PROCESS, so that DBAs can list all sessions. The edge
                // removes the literals from the SQL in that list.
                if privilege == "PROCESS" && kind == LoginKind::Writer {
                    continue;
                }
                if is_on_server || !allowed.contains(&privilege_name(privilege)) {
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

    /// Returns those of this main login's privileges that a limited account of this kind may have.
    #[must_use]
    pub fn grants_for(&self, kind: LoginKind, schemas: &ServerSchemas) -> WantedGrants {
        let allowed = allowed_privileges(kind);
        let mut wanted = WantedGrants::new();

        for schema in &schemas.names {
            let has = |lines: &[GrantLine<'_>], privilege: &str| {
                lines.iter().any(|it| {
                    it.has(privilege)
                        && it.object.is_some_and(|object| schemas.is_covered_by(schema, object))
                })
            };
            let held =
                allowed.iter().filter(|it| has(&self.lines, it) && !has(&self.partial_revokes, it));
            wanted.insert(schemas.grant_object(schema), held.map(ToString::to_string).collect());
        }

        // Grants on tables, columns and routines are copied.
        for line in &self.lines {
            if let Some(object) =
                line.object.filter(|it| !it.ends_with(".*") && !is_server_object(it))
            {
                wanted
                    .entry(object.to_owned())
                    .or_default()
                    .extend(line.privileges_among(&allowed));
            }
        }

        wanted.retain(|_, privileges| !privileges.is_empty());
        wanted
    }

    /// Returns the privileges that a limited account lacks, and those that it has although the main login lacks them.
    #[must_use]
    pub fn differences_from(&self, kind: LoginKind, wanted: &WantedGrants) -> Vec<RoleProblem> {
        // A DBA may have written a database's name without escapes.
        let key = |object: &str, privilege: &str| (object.replace('\\', ""), privilege.to_owned());
        let mut expected = BTreeSet::new();
        for (object, privileges) in wanted {
            expected.extend(privileges.iter().map(|it| key(object, it)));
        }

        let mut held = BTreeSet::new();
        let mut problems = Vec::new();
        for line in &self.lines {
            let Some(object) = line.object.filter(|it| !is_server_object(it)) else { continue };
            let mut privileges = line.privileges_among(&allowed_privileges(kind));
            held.extend(privileges.iter().map(|it| key(object, it)));

            privileges.retain(|it| !expected.contains(&key(object, it)));
            if !privileges.is_empty() {
                problems.push(self.problem(
                    object,
                    format!("has {}, which the main login lacks", privileges.join(", ")),
                ));
            }
        }

        for (object, privileges) in wanted {
            let mut missing = privileges.clone();
            missing.retain(|it| !held.contains(&key(object, it)));
            if !missing.is_empty() {
                problems.push(self.problem(object, format!("lacks {}", missing.join(", "))));
            }
        }
        problems
    }

    /// Returns true if the account may create others.
    #[must_use]
    pub fn may_create_accounts(&self) -> bool {
        self.lines.iter().any(|it| it.object == Some("*.*") && it.has("CREATE USER"))
    }

    /// Returns the problems of the main login.
    #[must_use]
    pub fn main_login_problems(&self) -> Vec<RoleProblem> {
        let of_server =
            self.lines.iter().filter(|it| it.object == Some("*.*")).flat_map(|it| &it.privileges);
        let dangerous: BTreeSet<&str> =
            of_server.copied().filter(|it| DANGEROUS_PRIVILEGES.contains(it)).collect();
        let excess = dangerous.into_iter().map(|it| self.problem("*.*", format!("has {it}")));
        let missing = CATALOG_PRIVILEGES
            .into_iter()
            .filter(|privilege| !self.lines.iter().any(|it| it.has(privilege)));
        excess
            .chain(missing.map(|it| self.problem("its databases", format!("lacks {it}"))))
            .collect()
    }
}

/// Returns an account's name as SQL.
#[must_use]
pub fn quote_account(name: &str) -> String {
    format!("{}@'%'", quote_name(name))
}

/// Returns the statements that create an account, or reset its privileges. A new one is locked until it has a password.
#[must_use]
pub fn setup_statements(name: &str, grants: &WantedGrants) -> Vec<String> {
    let account = quote_account(name);
    let start = [
        format!("CREATE USER IF NOT EXISTS {account} ACCOUNT LOCK"),
        format!("REVOKE ALL PRIVILEGES, GRANT OPTION FROM {account}"),
    ];
    start
        .into_iter()
        .chain(grants.iter().map(|(object, privileges)| {
            format!("GRANT {} ON {object} TO {account}", privileges.join(", "))
        }))
        .collect()
}

/// Returns true if the writer account lacks the privileges for a statement. Each such statement commits implicitly.
#[must_use]
pub fn needs_main_login(facts: &StatementFacts) -> bool {
    has_owner_only_kind(facts) && !facts.rows.upserts && !facts.kinds.contains(&StatementKind::Lock)
}

/// Returns true if the object of a grant is the whole server, or is in one of the server's own databases.
fn is_server_object(object: &str) -> bool {
    let prefixes =
        ["*.", "`%`.", "`mysql`.", "`sys`.", "`performance_schema`.", "`performance\\_schema`."];
    let name = object.trim_start_matches("FUNCTION ").trim_start_matches("PROCEDURE ");
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}
