//! Compares a limited role's privileges with those that it should have, and writes the SQL that corrects them.

use std::collections::BTreeSet;

use writ_model::RelationKind;
use writ_model::config::LoginKind;

use super::privileges::{RelationAccess, RolePrivileges, hex_encoded_sql_text};
use super::quote_identifier;
use super::readable::{ReadableColumns, ReadableRelation};

/// The privileges that one limited role should have, beside those that it has.
#[derive(Debug, Clone, Copy)]
pub struct RolePlan<'a> {
    /// The restricted role or the writer role.
    pub kind: LoginKind,
    /// The name for the role if it does not exist yet.
    pub name: &'a str,
    /// The columns that the role may read.
    pub readable: &'a ReadableColumns,
    /// The current privileges of the role and of the main login.
    pub privileges: &'a RolePrivileges,
}

/// Something that is wrong with a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RoleProblem {
    /// The kind of problem, such as `reads_masked`.
    pub kind: String,
    /// The table, column, function, role or attribute.
    pub object: String,
    /// What is wrong, and what to do.
    pub description: String,
}

/// One transaction that corrects a role's privileges on one relation or schema.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelationRepair {
    /// The relation's oid, or 0 for the schemas.
    pub oid: u32,
    /// The statements, without BEGIN and COMMIT.
    pub sql: String,
    /// True if the role has a privilege that it should not have.
    pub revokes: bool,
    /// True if the role can read a sensitive column, or empty or hook into a table.
    pub is_dangerous: bool,
    /// True if the role has no privilege on the relation yet.
    pub is_new: bool,
}

/// The privileges that a role has and should have on one relation.
struct Comparison<'a> {
    relation: &'a ReadableRelation,
    granted: RelationAccess,
    wanted: RelationAccess,
}

impl Comparison<'_> {
    fn extra_privileges(&self) -> impl Iterator<Item = &String> {
        let extra = self.granted.privileges.difference(&self.wanted.privileges);
        extra.filter(|it| !(self.relation.is_harmless_view && *it == "SELECT"))
    }

    fn readable_masked_columns(&self) -> impl Iterator<Item = &String> {
        self.relation.masked.iter().filter(|column| self.granted.can_read_column(column))
    }

    fn needs_revoke(&self) -> bool {
        let reads_more =
            self.granted.columns.iter().any(|column| !self.wanted.can_read_column(column));
        self.extra_privileges().next().is_some() || (reads_more && !self.relation.is_harmless_view)
    }

    fn missing_privileges(&self) -> impl Iterator<Item = &String> {
        self.wanted.privileges.difference(&self.granted.privileges)
    }

    fn missing_columns(&self) -> impl Iterator<Item = &String> {
        self.wanted.columns.iter().filter(|column| !self.granted.can_read_column(column))
    }

    fn needs_repair(&self) -> bool {
        self.needs_revoke()
            || self.missing_privileges().chain(self.missing_columns()).next().is_some()
    }

    fn has_dangerous_privileges(&self) -> bool {
        let reads = self.relation.is_sensitive && self.readable_masked_columns().next().is_some();
        let controls = self.extra_privileges().any(|it| it == "TRUNCATE" || it == "TRIGGER");
        self.relation.kind != RelationKind::View && (reads || controls)
    }

    fn quoted_table_name(&self) -> String {
        format!(
            "{}.{}",
            quote_identifier(&self.relation.schema),
            quote_identifier(&self.relation.name)
        )
    }

    /// Returns statements that lock the relation until the transaction ends. `GRANT` takes no lock, so DDL would
    /// otherwise fail with "tuple concurrently updated" instead of waiting for it.
    fn lock_sql(&self) -> String {
        use RelationKind as K;
        let name = self.quoted_table_name();
        match self.relation.kind {
            K::Table | K::PartitionedTable => {
                format!("LOCK TABLE ONLY {name} IN ROW EXCLUSIVE MODE;\n")
            }
            // `LOCK` refuses a sequence. This function takes the same lock as `nextval`.
            K::Sequence => {
                format!("SELECT pg_catalog.pg_sequence_last_value({});\n", self.relation.oid)
            }
            // `LOCK` refuses these, or needs privileges on a view's tables. `PREPARE` locks them and runs nothing.
            K::View | K::MaterializedView | K::ForeignTable => {
                format!("PREPARE writ_lock AS SELECT FROM {name}; DEALLOCATE writ_lock;\n")
            }
            K::CompositeType | K::Other => String::new(),
        }
    }

    /// Returns the statements that replace the privileges of `role`, which is quoted.
    fn repair_sql(&self, role: &str) -> String {
        let kind = if self.relation.kind == RelationKind::Sequence { "SEQUENCE " } else { "" };
        let object = format!("{kind}{}", self.quoted_table_name());
        let columns: Vec<String> =
            self.wanted.columns.iter().map(|it| quote_identifier(it)).collect();
        let select = (!columns.is_empty()).then(|| format!("SELECT ({})", columns.join(", ")));
        let privileges: Vec<String> =
            select.into_iter().chain(self.wanted.privileges.iter().cloned()).collect();
        let revoke = format!("REVOKE ALL ON {object} FROM {role};");
        match privileges.is_empty() {
            true => revoke,
            false => format!("{revoke}\nGRANT {} ON {object} TO {role};", privileges.join(", ")),
        }
    }
}

impl<'a> RolePlan<'a> {
    fn role_name(&self) -> &'a str {
        self.privileges.role.as_deref().unwrap_or(self.name)
    }

    /// Returns what the role should be able to do with a relation. That is never more than the main login can do.
    fn desired_access(
        &self,
        relation: &ReadableRelation,
        of_main: &RelationAccess,
    ) -> RelationAccess {
        use RelationKind as K;
        // Without a privilege, PostgreSQL also refuses the triggers and functions that would see other rows.
        if self.privileges.other_rows.contains(&relation.oid) {
            return RelationAccess::default();
        }

        let writer_privileges: &[&str] = match relation.kind {
            K::Table | K::PartitionedTable | K::ForeignTable => &["INSERT", "UPDATE", "DELETE"],
            K::View if relation.is_harmless_view => &["SELECT", "INSERT", "UPDATE", "DELETE"],
            K::View if !relation.readable.is_empty() => &["INSERT", "UPDATE", "DELETE"],
            // A view reads with its owner's privileges, so the edge replaces it with its definition. This
            // privilege allows nothing, but lists the view in information_schema.
            K::View => &["REFERENCES"],
            K::Sequence => &["USAGE", "SELECT"],
            K::MaterializedView | K::CompositeType | K::Other => &[],
        };
        let is_writer = self.kind == LoginKind::Writer;
        let privileges = of_main
            .privileges
            .iter()
            .filter(|privilege| is_writer && writer_privileges.contains(&privilege.as_str()));

        // Never the whole table: a new column must not be readable before it is classified.
        let has_columns = match relation.kind {
            // Only a write names the view itself.
            K::View => is_writer && !relation.is_harmless_view,
            kind => kind != K::Sequence,
        };
        let columns = relation
            .readable
            .iter()
            .filter(|column| has_columns && of_main.can_read_column(column));

        // Counting rows requires a privilege on some column, or on a table that has none.
        let needs_whole_table = has_columns && relation.has_no_columns;
        let table_select = if needs_whole_table { of_main.privileges.get("SELECT") } else { None };

        RelationAccess {
            privileges: privileges.chain(table_select).cloned().collect(),
            columns: columns.cloned().collect(),
        }
    }

    fn compare_privileges(self) -> impl Iterator<Item = Comparison<'a>> {
        self.readable.0.iter().filter_map(move |relation| {
            let wanted =
                self.desired_access(relation, self.privileges.main_access.get(&relation.oid)?);
            let granted =
                self.privileges.role_access.get(&relation.oid).cloned().unwrap_or_default();
            Some(Comparison { relation, granted, wanted })
        })
    }

    fn schema_usage_grants_sql(&self) -> impl Iterator<Item = String> {
        let role = quote_identifier(self.role_name());
        let schemas = self.privileges.closed_schemas.iter();
        schemas.map(move |schema| {
            format!("GRANT USAGE ON SCHEMA {} TO {role};", quote_identifier(schema))
        })
    }

    /// Returns statements that make `DROP SCHEMA` wait for those grants. Looking up a schema's address locks it.
    fn schema_locks_sql(&self) -> impl Iterator<Item = String> {
        self.privileges.closed_schemas.iter().map(|schema| {
            let name = hex_encoded_sql_text(schema);
            format!("SELECT pg_catalog.pg_get_object_address('schema', ARRAY[{name}], '{{}}');")
        })
    }

    /// Returns the transactions that correct the privileges of an existing role.
    #[must_use]
    pub fn repair_transactions(&self) -> Vec<RelationRepair> {
        let role = quote_identifier(self.role_name());
        let mut repairs = Vec::new();

        let schema_sql: String =
            self.schema_locks_sql().chain(self.schema_usage_grants_sql()).collect();
        if !schema_sql.is_empty() {
            repairs.push(RelationRepair {
                oid: 0,
                sql: schema_sql,
                revokes: false,
                is_dangerous: false,
                is_new: true,
            });
        }

        for comparison in self.compare_privileges().filter(Comparison::needs_repair) {
            // An urgent revocation takes no lock, because the role's own sessions could hold a conflicting one.
            let is_dangerous = comparison.has_dangerous_privileges();
            let lock = if is_dangerous { String::new() } else { comparison.lock_sql() };
            repairs.push(RelationRepair {
                oid: comparison.relation.oid,
                sql: format!("{lock}{}", comparison.repair_sql(&role)),
                revokes: comparison.needs_revoke(),
                is_dangerous,
                is_new: comparison.granted == RelationAccess::default(),
            });
        }

        repairs
    }

    /// Returns one script for several roles. It runs in one transaction, and can be run again.
    #[must_use]
    pub fn setup_script(plans: &[Self]) -> String {
        let head = "-- Run this as a role that may create roles and owns the tables. It is safe to run again.";
        let roles: Vec<String> = plans.iter().map(Self::role_setup_sql).collect();
        format!("{head}\nBEGIN;\n\n{}\n\nCOMMIT;\n", roles.join("\n\n"))
    }

    fn role_setup_sql(&self) -> String {
        let RolePrivileges { main_role, database, search_path, .. } = self.privileges;
        let role = quote_identifier(self.role_name());
        let in_database = quote_identifier(database);
        let name = dollar_quote_safe_literal(self.role_name());
        let main_name = dollar_quote_safe_literal(main_role);
        let (purpose, privileges) = match self.kind {
            LoginKind::Writer => {
                ("reads the unmasked columns and changes rows", "CONNECT, TEMPORARY")
            }
            LoginKind::Restricted | LoginKind::Main => ("reads the unmasked columns", "CONNECT"),
        };

        let schemas = crate::parse_search_path(search_path).unwrap_or_default();
        let quoted_schemas: Vec<_> =
            schemas.iter().map(|schema| quote_identifier(schema)).collect();
        let path = if schemas.is_empty() { "''".to_owned() } else { quoted_schemas.join(", ") };

        let mut lines = vec![
            format!(
                "-- The {} {purpose}. It gets the settings of the main login.",
                self.kind.as_str()
            ),
            include_str!("create_role.sql")
                .trim_end()
                .replace("$role", &name)
                .replace("$main", &main_name),
            format!("GRANT {privileges} ON DATABASE {in_database} TO {role};"),
            format!("ALTER ROLE {role} IN DATABASE {in_database} SET search_path = {path};"),
        ];

        lines.extend(self.schema_usage_grants_sql());
        for comparison in self.compare_privileges().filter(Comparison::needs_repair) {
            lines.push(comparison.repair_sql(&role));
        }
        lines.join("\n")
    }

    /// Returns everything that is wrong with the role, and the tables that its sessions cannot use.
    #[must_use]
    pub fn find_role_problems(&self) -> Vec<RoleProblem> {
        let mut problems = Vec::new();
        let mut add = |kind: &str, object: &str, description: String| {
            problems.push(RoleProblem {
                kind: kind.to_owned(),
                object: object.to_owned(),
                description,
            });
        };

        if !self.privileges.exists() {
            let description = "the role does not exist, so its sessions cannot connect";
            add("no_role", self.name, description.into());
            return problems;
        }

        for fault in &self.privileges.faults {
            let (description, remedy) = fault.description_and_remedy();
            add(&fault.kind, &fault.object, format!("the role {description}; {remedy}"));
        }
        for schema in &self.privileges.closed_schemas {
            add("not_granted", schema, "the role cannot use this schema".into());
        }

        for comparison in self.compare_privileges() {
            let relation = &comparison.relation;
            let table = format!("{}.{}", relation.schema, relation.name);
            if self.privileges.other_rows.contains(&relation.oid) {
                let (problem, remedy) = explain_row_visibility_mismatch(relation.kind);
                add("row_security", &table, format!("{problem}; {remedy}"));
            }

            for column in comparison.readable_masked_columns() {
                let object = format!("{table}.{column}");
                add("reads_masked", &object, "masked, but the role can read it".into());
            }

            if let Some(extra) = join_sorted_names(comparison.extra_privileges()) {
                add("excess", &table, format!("the role has {extra}, and should not"));
            }
            if let Some(missing) = join_sorted_names(comparison.missing_privileges()) {
                add("not_granted", &table, format!("the role lacks {missing}"));
            }
            if let Some(columns) = join_sorted_names(comparison.missing_columns()) {
                let description = format!("the role cannot read the unmasked columns {columns}");
                add("not_granted", &table, description);
            }

            if self.kind == LoginKind::Writer {
                let remedy = "make it SECURITY DEFINER, and revoke EXECUTE from PUBLIC";
                for function in &relation.triggers {
                    let problem =
                        format!("writes may fail, because {function} queries a masked column");
                    add("trigger", &table, format!("{problem}; {remedy}"));
                }
            }
        }

        problems
    }
}

/// Returns the reason that a role would get other rows from a relation of this kind, and the remedy.
pub(super) fn explain_row_visibility_mismatch(kind: RelationKind) -> (&'static str, &'static str) {
    match kind == RelationKind::View {
        true => (
            "the view uses current_user, so it would give the role other rows than the main login",
            "use the main login's name or the setting writ.principal in the view",
        ),
        false => (
            "row security would give the role other rows than the main login",
            "give the role the main login's policies, or a policy USING (true) if the main login bypasses them",
        ),
    }
}

fn join_sorted_names<'n>(names: impl Iterator<Item = &'n String>) -> Option<String> {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| names.into_iter().collect::<Vec<_>>().join(", "))
}

/// Returns an expression for a name that is safe inside a dollar-quoted block.
fn dollar_quote_safe_literal(name: &str) -> String {
    match name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@".contains(&byte)) {
        true => format!("'{name}'"),
        false => hex_encoded_sql_text(name),
    }
}
