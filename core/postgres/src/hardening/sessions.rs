//! Decides which sessions use a limited role, and which of their statements that role cannot run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_decision::logins::has_owner_only_kind;
use writ_model::config::{Database, LoginKind};
use writ_model::{
    Catalog, ColumnMasks, Denial, OpaqueReason, RelationKind, StatementFacts, StatementKind,
};
use writ_policy::ColumnSensitivity;

use super::plan::explain_row_visibility_mismatch;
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

/// The edge's knowledge of a database's limited roles.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LimitedRoles {
    /// The privileges of each configured role.
    pub privileges: BTreeMap<LoginKind, Arc<RolePrivileges>>,
    /// The tables on which a role has a dangerous privilege that the edge could not revoke.
    pub excess: BTreeSet<(LoginKind, u32)>,
}

/// The properties of a role that its open connections depend on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RoleVersion {
    oid: Option<u32>,
    fatal_faults: usize,
    has_other_search_path: bool,
}

impl LimitedRoles {
    /// Returns the role's version. A connection that was checked under one version must not be reused under another.
    #[must_use]
    pub fn version(&self, kind: LoginKind) -> RoleVersion {
        let of = |it: &Arc<RolePrivileges>| RoleVersion {
            oid: it.oid,
            fatal_faults: it.faults.iter().filter(|fault| fault.allows_privilege_bypass()).count(),
            has_other_search_path: it.search_path_differs_from_main(),
        };
        self.privileges.get(&kind).map(of).unwrap_or_default()
    }

    /// Returns the change to the role since `before` that ends its open sessions, if there is one.
    #[must_use]
    pub fn session_ending_change(&self, before: &Self, kind: LoginKind) -> Option<&'static str> {
        let now = self.version(kind);
        let earlier = before.version(kind);
        if now.fatal_faults > earlier.fatal_faults
            || (earlier.oid.is_some() && now.oid != earlier.oid)
        {
            return Some("was dropped, or has more rights than it should");
        }
        (earlier.has_other_search_path && !now.has_other_search_path)
            .then_some("has a new search path")
    }

    /// Returns a denial if the statement uses a table for which the limited role of this `kind` is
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
        kind: LoginKind,
        facts: &StatementFacts,
    ) -> Option<Denial> {
        let role = &database.limited_login(kind)?.username;
        let privileges = self.privileges.get(&kind)?;

        for used in facts.reads.iter().chain(&facts.writes) {
            // Row security can give the role other rows than the main login.
            let sees_other_rows = privileges.other_rows.contains(&used.oid);
            let has_excess_privileges = self.excess.contains(&(kind, used.oid));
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
                reason: format!("{table} cannot be used under the role {role}: {problem}"),
                next_step: format!(
                    "ask the table's owner to {remedy}; `writ databases harden {} --check` lists such problems",
                    database.name
                ),
            });
        }

        None
    }
}

/// Returns whether a principal with these masks has no `Unmasked` or `Match` right on any sensitive column.
#[must_use]
pub fn masks_all_sensitive(masks: &ColumnMasks, sensitive: &[ColumnSensitivity]) -> bool {
    let is_masked = |ColumnSensitivity { column, .. }: &ColumnSensitivity| {
        let masked = masks.masks_of_relation(&column.schema, &column.relation);
        masked.is_some_and(|masked| masked.contains_key(&column.column))
    };
    !masks.may_match_any_column() && sensitive.iter().all(is_masked)
}

/// Returns true if the writer role lacks the rights for a statement.
#[must_use]
pub fn needs_main_login(facts: &StatementFacts) -> bool {
    // A conflict target needs the SELECT privilege on its columns.
    let finds_by_masked =
        facts.rows.upserts && facts.opaque.iter().any(|why| matches!(why, OpaqueReason::Oracle(_)));
    has_owner_only_kind(facts) || finds_by_masked || facts.functions.contains("pg_catalog.setval")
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
