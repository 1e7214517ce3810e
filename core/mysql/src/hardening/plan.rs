//! Determines the privileges that a limited account should have, and compares them with those that it has.

use std::collections::{BTreeMap, BTreeSet};

use writ_decision::limited_roles::{LimitedRole, RoleProblem};

use super::closed_relations::{explain_if_closed, readable_columns};
use super::grants::{AccountGrants, GrantSet, ServerSchemas, column_privilege, privilege_list};
use super::quote_account;
use crate::catalog::{MysqlCatalog, MysqlTable};
use crate::decision::ClassifiedMysqlCatalog;
use crate::quote_name;

/// The privileges that one limited account should have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantPlan {
    role: LimitedRole,
    wanted: GrantSet,
    /// The tables and views of which the account must not read everything, by the object of their `GRANT`.
    guarded: BTreeMap<String, GuardedTable>,
    /// The reasons why the account cannot query some tables and views that its sessions otherwise could.
    notes: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct GuardedTable {
    oid: u32,
    /// The privileges that would reveal a masked value, in lowercase. The server ignores the case of a column's name.
    forbidden: BTreeSet<String>,
}

/// One `GRANT` or `REVOKE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GrantRepair {
    /// The statement.
    pub sql: String,
    /// True if the account has no privilege on the object yet.
    pub is_first_grant: bool,
}

/// Returns a table as the object of a `GRANT`, in the form in which the server lists it.
fn table_object(catalog: &MysqlCatalog, table: &MysqlTable) -> String {
    let schema = quote_name(&catalog.normalize_name(&table.schema));
    let name = quote_name(&catalog.normalize_name(&table.name));
    format!("{schema}.{name}")
}

impl GrantPlan {
    /// Plans the account of `role`. It gets no privilege that the `main` login lacks.
    #[must_use]
    pub fn new(
        role: &LimitedRole,
        main: &AccountGrants<'_>,
        schemas: &ServerSchemas,
        tables: &ClassifiedMysqlCatalog,
    ) -> Self {
        let mut plan = Self {
            role: role.clone(),
            wanted: main.grants_for(role, schemas),
            guarded: BTreeMap::new(),
            notes: Vec::new(),
        };

        let catalog = &tables.catalog;
        let masks = role.access.masks(tables.sensitive.list());
        let of_main = main.privileges_by_object(role);
        for schema in catalog.schemas() {
            let main_reads_schema = main.has_on_schema("SELECT", schema, schemas);
            let row_privileges = main.row_privileges_in(schema, role, schemas);

            for table in catalog.tables_of(schema) {
                let object = table_object(catalog, table);
                let main_has = |it: &str| of_main.get(&object).is_some_and(|all| all.contains(it));
                let readable = readable_columns(table, catalog, &masks);

                let mut privileges: BTreeSet<String> =
                    readable.iter().map(|column| column_privilege("SELECT", column)).collect();
                if !main_reads_schema && !main_has("SELECT") {
                    privileges.retain(|privilege| main_has(privilege));
                }
                privileges.extend(row_privileges.iter().cloned());

                plan.wanted.entry(object.clone()).or_default().extend(privileges);
                plan.guard_table(object, table, &readable);
                plan.notes.extend(explain_if_closed(table, &readable, catalog));
            }
        }

        plan.wanted.retain(|_, privileges| !privileges.is_empty());
        plan
    }

    fn guard_table(&mut self, object: String, table: &MysqlTable, readable: &BTreeSet<&str>) {
        let hidden = table.columns.iter().filter(|it| !readable.contains(it.name.as_str()));
        let mut forbidden: BTreeSet<String> =
            hidden.map(|it| column_privilege("SELECT", &it.name).to_lowercase()).collect();
        if forbidden.is_empty() {
            return;
        }

        forbidden.insert("select".to_owned());
        self.guarded.insert(object, GuardedTable { oid: table.oid, forbidden });
    }

    /// Returns the reasons why the account cannot query some tables and views that its sessions otherwise could.
    #[must_use]
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Returns the IDs of the tables of which the account must not read everything.
    #[must_use]
    pub fn guarded_tables(&self) -> BTreeSet<u32> {
        self.guarded.values().map(|table| table.oid).collect()
    }

    /// Returns the statements that turn the `held` privileges into the planned ones, with the revocations first. They
    /// leave alone what [`AccountGrants::excess_privileges`] reports, except for `SELECT`.
    #[must_use]
    pub fn repairs(&self, held: &AccountGrants<'_>) -> Vec<GrantRepair> {
        let account = quote_account(&self.role.name);
        let mut held = held.privileges_by_object(&self.role);
        let wanted = self.wanted_in_spelling_of(&held);
        let mut repairs = Vec::new();

        for (object, privileges) in &mut held {
            let excess = difference(privileges, wanted.get(object));
            if excess.is_empty() {
                continue;
            }
            let sql = format!("REVOKE {} ON {object} FROM {account}", privilege_list(&excess));
            repairs.push(GrantRepair { sql, is_first_grant: false });

            // Revoking a privilege on a table also revokes it on the table's columns.
            privileges.retain(|it| !excess.contains(it.split(" (").next().unwrap_or(it)));
        }

        for (object, privileges) in &wanted {
            let missing = difference(privileges, held.get(object));
            if !missing.is_empty() {
                let sql = format!("GRANT {} ON {object} TO {account}", privilege_list(&missing));
                repairs.push(GrantRepair { sql, is_first_grant: !held.contains_key(object) });
            }
        }
        repairs
    }

    /// Returns the planned privileges, with each schema spelled as in `held`.
    ///
    /// A DBA may have written a schema's name without escapes. The server uses only one of two grants that match a schema.
    fn wanted_in_spelling_of(&self, held: &GrantSet) -> GrantSet {
        let mut wanted = self.wanted.clone();
        for object in self.wanted.keys().filter(|it| it.ends_with(".*") && !held.contains_key(*it))
        {
            let unescaped = object.replace('\\', "");
            if held.contains_key(&unescaped)
                && let Some(privileges) = wanted.remove(object)
            {
                wanted.insert(unescaped, privileges);
            }
        }
        wanted
    }

    /// Returns the IDs of the tables in which the `held` privileges reveal a masked column.
    #[must_use]
    pub fn exposed_tables(&self, held: &AccountGrants<'_>) -> BTreeSet<u32> {
        let mut exposed = BTreeSet::new();
        for (object, privileges) in held.privileges_by_object(&self.role) {
            if let Some(table) = self.guarded.get(&object)
                && privileges.iter().any(|it| table.forbidden.contains(&it.to_lowercase()))
            {
                exposed.insert(table.oid);
            }
        }
        exposed
    }

    /// Returns everything in which the `held` privileges differ from the planned ones.
    #[must_use]
    pub fn problems(&self, held: &AccountGrants<'_>) -> Vec<RoleProblem> {
        let mut problems = held.excess_privileges(&self.role);
        let privileges = held.privileges_by_object(&self.role);
        let wanted = self.wanted_in_spelling_of(&privileges);

        for (object, on_object) in &privileges {
            let mut excess = difference(on_object, wanted.get(object));

            // `excess_privileges` has reported this one.
            if object.ends_with(".*") {
                excess.remove("SELECT");
            }
            if !excess.is_empty() {
                let description =
                    format!("has {}, which it should not have", privilege_list(&excess));
                problems.push(held.problem(object, description));
            }
        }

        for (object, on_object) in &wanted {
            let missing = difference(on_object, privileges.get(object));
            if !missing.is_empty() {
                problems.push(held.problem(object, format!("lacks {}", privilege_list(&missing))));
            }
        }
        problems
    }
}

fn difference(all: &BTreeSet<String>, removed: Option<&BTreeSet<String>>) -> BTreeSet<String> {
    match removed {
        Some(removed) => all.difference(removed).cloned().collect(),
        None => all.clone(),
    }
}
