//! The state of a database's limited roles, and the statements that such a role cannot run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_decision::limited_roles::LimitedRole;
use writ_decision::logins::has_owner_only_kind;
use writ_model::config::Database;
use writ_model::{Catalog, Denial, OpaqueReason, RelationKind, StatementFacts, StatementKind};

use super::privileges::RolePrivileges;

/// The system relations with which a query can find the sessions to stop.
const SESSION_CATALOGS: [&str; 7] = [
    "pg_authid",
    "pg_class",
    "pg_database",
    "pg_locks",
    "pg_namespace",
    "pg_roles",
    "pg_stat_activity",
];

/// A role, and what it can do now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleState {
    /// The role.
    pub role: Arc<LimitedRole>,
    /// Its privileges.
    pub privileges: Arc<RolePrivileges>,
}

/// The edge's knowledge of a database's limited roles.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LimitedRoles {
    /// The base roles, and the extended roles that this edge has used, by name.
    pub by_name: BTreeMap<String, RoleState>,
    /// The tables on which a role has a dangerous privilege that the edge could not revoke.
    pub excess: BTreeSet<(String, u32)>,
}

/// The properties of a role that its open connections depend on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RoleVersion {
    oid: Option<u32>,
    fatal_faults: usize,
    has_other_search_path: bool,
}

impl LimitedRoles {
    /// Returns the privileges of a role that this edge follows.
    #[must_use]
    pub fn privileges_of(&self, name: &str) -> Option<&RolePrivileges> {
        self.by_name.get(name).map(|state| &*state.privileges)
    }

    /// Returns each role with its privileges. A base role comes before its members.
    pub fn iter(&self) -> impl Iterator<Item = (&LimitedRole, &RolePrivileges)> {
        self.by_name.values().map(|state| (&*state.role, &*state.privileges))
    }

    /// Returns the role's version. A connection that was checked under one version must not be reused under another.
    #[must_use]
    pub fn version(&self, name: &str) -> RoleVersion {
        let of = |it: &RolePrivileges| RoleVersion {
            oid: it.oid,
            fatal_faults: it.faults.iter().filter(|fault| fault.allows_privilege_bypass()).count(),
            has_other_search_path: it.search_path_differs_from_main(),
        };
        self.privileges_of(name).map(of).unwrap_or_default()
    }

    /// Returns the change to the role since `before` that ends its open sessions, if there is one.
    #[must_use]
    pub fn session_ending_change(&self, before: &Self, name: &str) -> Option<&'static str> {
        let now = self.version(name);
        let earlier = before.version(name);
        if now.fatal_faults > earlier.fatal_faults
            || (earlier.oid.is_some() && now.oid != earlier.oid)
        {
            return Some("was dropped, or has more rights than it should");
        }
        (earlier.has_other_search_path && !now.has_other_search_path)
            .then_some("has a new search path")
    }

    /// Returns a denial if the statement uses a table for which the limited `role` is
    /// not set up correctly, or `None` if it uses no such table.
    ///
    /// A session with masks runs under a limited role instead of the proxy's main login. That role
    /// must see the same tables and rows as the main login, and have no privileges beyond its own
    /// set.
    #[must_use]
    pub fn misconfiguration_denial(
        &self,
        database: &Database,
        catalog: &Catalog,
        role: &LimitedRole,
        facts: &StatementFacts,
    ) -> Option<Denial> {
        // A statement can be checked before any session has used the role. Its base role then stands for it.
        let LimitedRole { name, base_name, .. } = role;
        let privileges = self.privileges_of(name).or_else(|| self.privileges_of(base_name))?;

        for used in facts.reads.iter().chain(&facts.writes) {
            // Row security can give the role other rows than the main login.
            let sees_other_rows = privileges.other_rows.contains(&used.oid);
            let has_excess_privileges =
                self.excess.iter().any(|(it, oid)| *oid == used.oid && it == name);
            // Under another search path, a name that several schemas have may mean another table.
            let may_be_another_table = privileges.search_path_differs_from_main()
                && catalog.relations_named(&used.name).count() > 1;

            let (problem, remedy) = if sees_other_rows {
                let relation = catalog.relation_by_oid(used.oid);
                let relation_kind = relation.map_or(RelationKind::Table, |relation| relation.kind);
                explain_row_visibility_mismatch(relation_kind)
            } else if may_be_another_table {
                (
                    "several schemas have this name, and the role lacks the main login's search path",
                    "run `writ databases harden --apply`",
                )
            } else if has_excess_privileges {
                (
                    "the role has too many privileges on it, and the edge cannot revoke them",
                    "revoke them",
                )
            } else {
                continue;
            };

            let table = format!("{}.{}", used.schema, used.name);
            return Some(Denial {
                reason: format!("{table} cannot be used under the role {name}: {problem}"),
                next_step: format!(
                    "ask the table's owner to {remedy}; `writ databases harden {} --check` shows how",
                    database.name
                ),
            });
        }

        None
    }
}

/// Returns the reason that a role would get other rows from a relation of this kind, and the remedy.
fn explain_row_visibility_mismatch(kind: RelationKind) -> (&'static str, &'static str) {
    match kind == RelationKind::View {
        true => (
            "the view uses current_user or its owner's row security, so it would give the role other rows than the main login",
            "make the view independent of the role",
        ),
        false => (
            "row security would give the role other rows than the main login",
            "give the role the main login's rows",
        ),
    }
}

/// Returns true if the writer role lacks the rights for a statement.
#[must_use]
pub fn needs_main_login(facts: &StatementFacts) -> bool {
    // A conflict target needs the SELECT privilege on its columns.
    let finds_by_masked =
        facts.rows.upserts && facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Oracle(_)));
    let undoes = facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Undo(_)));
    has_owner_only_kind(facts)
        || finds_by_masked
        || undoes
        || facts.functions.contains("pg_catalog.setval")
}

/// Returns a statement to send in place of `CREATE SCHEMA IF NOT EXISTS` for one of the role's own schemas. The edge has
/// created those, but PostgreSQL would demand the privilege to create any schema. The statement fails if the schema is missing.
#[must_use]
pub fn replace_own_schema_creation(
    text: &str,
    facts: &StatementFacts,
    role: &LimitedRole,
) -> Option<String> {
    let is_plain = facts.statements == 1 && facts.opaque.is_empty();
    if role.owned_schemas.is_empty() || !is_plain || !facts.ddl.kinds.iter().eq(["schema"]) {
        return None;
    }

    let statement = crate::syntax_tree::parse::parse(text).ok()?.stmts.pop()?.stmt?.node?;
    let pg_query::NodeEnum::CreateSchemaStmt(create) = statement else { return None };
    let name = super::hex_encoded_sql_text(&create.schemaname);
    let is_replaced = create.if_not_exists && role.owned_schemas.contains_key(&create.schemaname);
    is_replaced.then(|| format!("DO $$BEGIN PERFORM pg_catalog.pg_get_object_address('schema', ARRAY[{name}], '{{}}'); END$$"))
}

/// Returns true for a single VACUUM, ANALYZE, CLUSTER, REINDEX or REFRESH. These need the table's owner, but
/// they return no rows, and the client writes no expression in them.
#[must_use]
pub fn is_maintenance(facts: &StatementFacts) -> bool {
    facts.statements == 1
        && facts.kinds.iter().eq([&StatementKind::Maintenance])
        && facts.opaque.is_empty()
}

/// Returns true for a query that stops server processes, and does nothing else. A role can stop
/// only its own processes, and the session that blocks others is usually the application's.
#[must_use]
pub fn is_cancel_or_terminate_query(facts: &StatementFacts) -> bool {
    let stops = |name: &str| {
        matches!(
            name.trim_start_matches("pg_catalog."),
            "pg_cancel_backend" | "pg_terminate_backend"
        )
    };
    facts.functions.iter().any(|name| stops(name))
        && facts.statements == 1
        && facts.kinds.iter().eq([&StatementKind::Select])
        && facts.settings.is_empty()
        && facts.functions.iter().all(|name| stops(name) || selects_processes(name))
        && facts
            .opaque
            .iter()
            .all(|why| matches!(why, OpaqueReason::UntrustedFunction(name) if stops(name)))
        && !facts.has_side_effects()
        && facts.reads.iter().all(|read| {
            read.schema == "pg_catalog" && SESSION_CATALOGS.contains(&read.name.as_str())
        })
}

/// Returns true for the built-in functions with which a query finds the processes to stop. None needs a privilege,
/// so the main login gives it the same answer as any other.
fn selects_processes(function: &str) -> bool {
    const FUNCTIONS: [&str; 12] = [
        "age",
        "cardinality",
        "clock_timestamp",
        "count",
        "current_database",
        "date_part",
        "extract",
        "lower",
        "now",
        "pg_backend_pid",
        "pg_blocking_pids",
        "unnest",
    ];
    function.strip_prefix("pg_catalog.").is_some_and(|name| FUNCTIONS.contains(&name))
}
