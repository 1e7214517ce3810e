//! The limited accounts of a MySQL database (E9). They can use rows, and cannot change definitions or the server.
//!
//! They can read masked columns, because `SELECT *` and `INSERT` fail under MySQL's column privileges.

use std::collections::BTreeSet;

use writ_decision::limited_roles::RoleProblem;
use writ_decision::logins::has_owner_only_kind;
use writ_model::config::LoginKind;
use writ_model::{StatementFacts, StatementKind};

use crate::quote_name;

/// Lists the privileges of the current account. A line can have the hash of its password.
pub const GRANTS_QUERY: &str = "SHOW GRANTS";

const READ_PRIVILEGES: [&str; 4] = ["SELECT", "SHOW VIEW", "LOCK TABLES", "EXECUTE"];
const WRITE_PRIVILEGES: [&str; 4] = ["INSERT", "UPDATE", "DELETE", "CREATE TEMPORARY TABLES"];
/// The privileges on the server with which the main login could read data around the edge's analysis.
const DANGEROUS_PRIVILEGES: [&str; 4] =
    ["ALL PRIVILEGES", "FILE", "SUPER", "SYSTEM_VARIABLES_ADMIN"];
/// Without these, `information_schema` hides a table's triggers and a view's query from the edge.
const CATALOG_PRIVILEGES: [&str; 2] = ["TRIGGER", "SHOW VIEW"];

/// Returns a database as the object of a `GRANT`. Its name is a pattern there, unless the server has partial revokes.
#[must_use]
pub fn grant_object(schema: &str, has_partial_revokes: bool) -> String {
    let pattern = schema.replace('\\', "\\\\").replace('_', "\\_").replace('%', "\\%");
    format!("{}.*", quote_name(if has_partial_revokes { schema } else { &pattern }))
}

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
        let (granted, grantee) = line.strip_prefix("GRANT ")?.split_once(" TO ")?;
        let (privileges, object) =
            granted.split_once(" ON ").map_or((granted, None), |it| (it.0, Some(it.1)));
        // A new MariaDB server lets every account use these databases.
        if grantee == "PUBLIC" && matches!(object, Some("`test`.*" | "`test\\_%`.*")) {
            return None;
        }
        let privileges = privileges.split(',').map(str::trim).filter(|it| *it != "USAGE").collect();
        Some(Self { privileges, object, can_grant: grantee.contains("WITH GRANT OPTION") })
    }

    fn has(&self, privilege: &str) -> bool {
        self.privileges.iter().any(|it| [privilege, "ALL PRIVILEGES"].contains(it))
    }
}

/// The privileges of one account.
pub struct AccountGrants<'a> {
    account: &'a str,
    lines: Vec<GrantLine<'a>>,
}

impl<'a> AccountGrants<'a> {
    /// Reads the rows of [`GRANTS_QUERY`].
    #[must_use]
    pub fn new(account: &'a str, rows: &'a [Vec<String>]) -> Self {
        Self {
            account,
            lines: rows.iter().flatten().filter_map(|it| GrantLine::parse(it)).collect(),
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
                if is_on_server || !allowed.contains(&privilege) {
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

    /// Returns the privileges that a limited account lacks on these results of [`grant_object`].
    #[must_use]
    pub fn missing_privileges(&self, kind: LoginKind, objects: &[String]) -> Vec<RoleProblem> {
        let of_object = |object: &String| {
            let plain = object.replace('\\', "");
            let lines = || {
                self.lines
                    .iter()
                    .filter(|it| it.object == Some(object) || it.object == Some(&plain))
            };
            let mut missing = allowed_privileges(kind);
            missing.retain(|privilege| !lines().any(|it| it.has(privilege)));
            (!missing.is_empty())
                .then(|| self.problem(object, format!("lacks {}", missing.join(", "))))
        };
        objects.iter().filter_map(of_object).collect()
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
pub fn setup_statements(kind: LoginKind, name: &str, objects: &[String]) -> Vec<String> {
    let account = quote_account(name);
    let privileges = allowed_privileges(kind).join(", ");
    let start = [
        format!("CREATE USER IF NOT EXISTS {account} ACCOUNT LOCK"),
        format!("REVOKE ALL PRIVILEGES, GRANT OPTION FROM {account}"),
    ];
    start
        .into_iter()
        .chain(objects.iter().map(|it| format!("GRANT {privileges} ON {it} TO {account}")))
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
