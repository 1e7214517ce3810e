//! Compares a limited role's privileges with those that it should have, and writes the SQL that corrects them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_decision::limited_roles::{ColumnAccess, LimitedRole, RoleProblem};
use writ_model::config::LoginKind;
use writ_model::mask::DeclaredView;
use writ_model::{Catalog, RelationKind};
use writ_policy::ColumnSensitivity;

use super::privileges::{RelationAccess, RolePrivileges, hex_encoded_sql_text};
use super::quote_identifier;
use super::readable::{ReadableColumns, ReadableRelation};

/// The oid in the repair of a role's schemas.
const NO_RELATION: u32 = 0;

/// The privileges that one limited role should have, beside those that it has.
#[derive(Debug, Clone, Copy)]
pub struct RolePlan<'a> {
    /// The role.
    pub role: &'a LimitedRole,
    /// The columns that the role may read.
    pub readable: &'a ReadableColumns,
    /// For an extended role, the columns that its base role may read in the same catalog. It inherits those privileges.
    pub inherited: Option<&'a ReadableColumns>,
    /// The current privileges of the role and of the main login.
    pub privileges: &'a RolePrivileges,
}

/// Calls `use_plan` with the plan of each role, and returns the results. Analyzing the views can take a while.
pub fn map_role_plans<'r, T>(
    catalog: &Catalog,
    sensitive: &[ColumnSensitivity],
    declared_views: &[Arc<DeclaredView>],
    roles: impl IntoIterator<Item = (&'r LimitedRole, &'r RolePrivileges)>,
    mut use_plan: impl FnMut(RolePlan<'_>) -> T,
) -> Vec<T> {
    let readable_with = |access: &ColumnAccess| {
        let mut masks = access.masks(sensitive);
        masks.add_declared_views(declared_views);
        ReadableColumns::with_masks(catalog, &masks)
    };
    let base = readable_with(&ColumnAccess::default());

    let mut results = Vec::new();
    for (role, privileges) in roles {
        let extended = if role.is_base() { None } else { Some(readable_with(&role.access)) };
        let (readable, inherited) = match &extended {
            Some(extended) => (extended, Some(&base)),
            None => (&base, None),
        };
        results.push(use_plan(RolePlan { role, readable, inherited, privileges }));
    }
    results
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
    /// True if the role has no privilege of its own on the relation yet.
    pub is_new: bool,
}

impl RelationRepair {
    /// Returns true if it grants the use of schemas.
    #[must_use]
    pub fn is_of_schemas(&self) -> bool {
        self.oid == NO_RELATION
    }
}

/// The privileges that a role has and should have on one relation.
struct Comparison<'a> {
    relation: &'a ReadableRelation,
    granted: RelationAccess,
    wanted: RelationAccess,
    /// The part of `wanted` that the base role's own repair grants.
    inherited: RelationAccess,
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

    /// Returns the privileges to grant to the role itself.
    fn own_privileges(&self) -> impl Iterator<Item = &String> {
        self.wanted.privileges.difference(&self.inherited.privileges)
    }

    /// Returns the columns to grant to the role itself.
    fn own_columns(&self) -> impl Iterator<Item = &String> {
        self.wanted.columns.difference(&self.inherited.columns)
    }

    fn needs_repair(&self) -> bool {
        self.needs_revoke()
            || self.own_privileges().any(|it| !self.granted.privileges.contains(it))
            || self.own_columns().any(|column| !self.granted.can_read_column(column))
    }

    fn has_only_inherited_privileges(&self) -> bool {
        self.granted.privileges.is_subset(&self.inherited.privileges)
            && self.granted.columns.is_subset(&self.inherited.columns)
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
        let columns: Vec<String> = self.own_columns().map(|it| quote_identifier(it)).collect();
        let select = (!columns.is_empty()).then(|| format!("SELECT ({})", columns.join(", ")));
        let privileges: Vec<String> =
            select.into_iter().chain(self.own_privileges().cloned()).collect();
        let revoke = format!("REVOKE ALL ON {object} FROM {role};");
        match privileges.is_empty() {
            true => revoke,
            false => format!("{revoke}\nGRANT {} ON {object} TO {role};", privileges.join(", ")),
        }
    }
}

impl<'a> RolePlan<'a> {
    fn problem(&self, kind: &str, object: &str, description: String) -> RoleProblem {
        let role = self.role.name.clone();
        RoleProblem { role, kind: kind.to_owned(), object: object.to_owned(), description }
    }

    /// Returns the privileges that a limited role should have on a relation. Sessions with masks
    /// use such a role, so that PostgreSQL itself refuses to read a masked column.
    ///
    /// The result never exceeds `main_access`, the privileges of the proxy's main login.
    fn desired_access(
        &self,
        relation: &ReadableRelation,
        main_access: &RelationAccess,
    ) -> RelationAccess {
        let mut access = RelationAccess::default();

        // Row security can show this role other rows than the main login. It then gets no access at
        // all, so PostgreSQL also refuses the triggers and functions that would read those rows.
        if self.privileges.other_rows.contains(&relation.oid) {
            return access;
        }

        let is_writer = self.role.kind == LoginKind::Writer;
        let on_whole_relation =
            if is_writer { writer_privileges(relation) } else { reader_privileges(relation) };
        for privilege in &main_access.privileges {
            if on_whole_relation.contains(&privilege.as_str()) {
                access.privileges.insert(privilege.clone());
            }
        }

        let needs_column_grants = match relation.kind {
            RelationKind::View if relation.is_safe_view => true,
            // Otherwise only a write names the view itself. A harmless view, which reads no masked column, is
            // granted as a whole.
            RelationKind::View => is_writer && !relation.is_harmless_view,
            RelationKind::Sequence => false,
            _ => true,
        };
        if !needs_column_grants {
            return access;
        }

        // SELECT is granted per column: a new column must not be readable before it is classified.
        for column in &relation.readable {
            if main_access.can_read_column(column) {
                access.columns.insert(column.clone());
            }
        }

        // Counting rows requires a privilege on some column, or on a table that has none.
        if relation.has_no_columns && main_access.privileges.contains("SELECT") {
            access.privileges.insert("SELECT".to_owned());
        }
        access
    }

    /// Returns true if the role owns a relation of one of its schemas, or is about to. It then needs no grants on it.
    fn manages(&self, relation: &ReadableRelation) -> bool {
        let RolePrivileges { owned_relations, ownership_repairs, .. } = self.privileges;
        ownership_repairs.contains_key(&relation.oid)
            || (owned_relations.contains(&relation.oid)
                && self.role.owned_schemas.contains_key(&relation.schema))
    }

    fn compare_privileges(self) -> impl Iterator<Item = Comparison<'a>> {
        self.readable.0.iter().enumerate().filter_map(move |(index, relation)| {
            if self.manages(relation) {
                return None;
            }

            let main_access = self.privileges.main_access.get(&relation.oid)?;
            let mut wanted = self.desired_access(relation, main_access);
            let granted =
                self.privileges.role_access.get(&relation.oid).cloned().unwrap_or_default();

            let of_base = self.inherited.and_then(|base| base.0.get(index));
            let inherited =
                of_base.map(|it| self.desired_access(it, main_access)).unwrap_or_default();
            wanted.privileges.extend(inherited.privileges.iter().cloned());
            Some(Comparison { relation, granted, wanted, inherited })
        })
    }

    /// Returns the schemas to grant to the role itself. An extended role inherits them all.
    fn schemas_to_grant(&self) -> impl Iterator<Item = &String> {
        let count = if self.role.is_base() { usize::MAX } else { 0 };
        self.privileges.closed_schemas.iter().take(count)
    }

    fn schema_usage_grants_sql(&self) -> impl Iterator<Item = String> {
        let role = quote_identifier(&self.role.name);
        self.schemas_to_grant().map(move |schema| {
            format!("GRANT USAGE ON SCHEMA {} TO {role};", quote_identifier(schema))
        })
    }

    /// Returns statements that make `DROP SCHEMA` wait for those grants. Looking up a schema's address locks it.
    fn schema_locks_sql(&self) -> impl Iterator<Item = String> {
        self.schemas_to_grant().map(|schema| {
            let name = hex_encoded_sql_text(schema);
            format!("SELECT pg_catalog.pg_get_object_address('schema', ARRAY[{name}], '{{}}');")
        })
    }

    /// Returns the transactions that give an existing limited role exactly the privileges that it
    /// should have. All but the urgent ones lock their objects first, so that concurrent DDL waits.
    #[must_use]
    pub fn repair_transactions(&self) -> Vec<RelationRepair> {
        let role = quote_identifier(&self.role.name);
        let mut repairs = Vec::new();

        // One transaction grants the use of all schemas that the role lacks.
        let mut schema_sql = String::new();
        schema_sql.extend(self.schema_locks_sql());
        schema_sql.extend(self.schema_usage_grants_sql());
        if !schema_sql.is_empty() {
            repairs.push(RelationRepair {
                oid: NO_RELATION,
                sql: schema_sql,
                revokes: false,
                is_dangerous: false,
                is_new: true,
            });
        }

        // A change of owner needs an exclusive lock, behind which other sessions must not queue for long.
        for (oid, sql) in &self.privileges.ownership_repairs {
            let sql = format!("SET LOCAL lock_timeout = '20ms'; {sql}");
            repairs.push(RelationRepair {
                oid: *oid,
                sql,
                revokes: true,
                is_dangerous: false,
                is_new: true,
            });
        }

        // Each relation with wrong privileges gets a transaction of its own.
        for comparison in self.compare_privileges().filter(Comparison::needs_repair) {
            // A dangerous privilege, such as reading a sensitive column, must be revoked at once.
            // That repair takes no lock, because the role's own sessions could block it.
            let is_dangerous = comparison.has_dangerous_privileges();
            let lock_sql = if is_dangerous { String::new() } else { comparison.lock_sql() };
            let repair_sql = comparison.repair_sql(&role);

            repairs.push(RelationRepair {
                oid: comparison.relation.oid,
                sql: format!("{lock_sql}{repair_sql}"),
                revokes: comparison.needs_revoke(),
                is_dangerous,
                is_new: comparison.has_only_inherited_privileges(),
            });
        }

        repairs
    }

    /// Returns the statements that correct the role's privileges on schemas and relations. They take no locks.
    #[must_use]
    pub fn grants_sql(&self) -> String {
        let role = quote_identifier(&self.role.name);
        let mut lines: Vec<String> = self.schema_usage_grants_sql().collect();
        lines.extend(self.privileges.ownership_repairs.values().cloned());
        for comparison in self.compare_privileges().filter(Comparison::needs_repair) {
            lines.push(comparison.repair_sql(&role));
        }
        lines.join("\n")
    }

    /// Returns what the role can do once it is set up.
    #[must_use]
    pub fn planned_access(&self) -> RoleAccess {
        let mut relations = BTreeMap::new();
        for Comparison { relation, granted, mut wanted, .. } in self.compare_privileges() {
            if relation.is_harmless_view && granted.privileges.contains("SELECT") {
                wanted.privileges.insert("SELECT".to_owned());
            }
            if !self.privileges.extension_relations.contains(&relation.oid) {
                relations.insert(relation.oid, wanted);
            }
        }

        let name = self.role.name.clone();
        RoleAccess { name, kind: self.role.kind, privileges: self.privileges.clone(), relations }
    }

    /// Returns true if `information_schema` will omit masked columns of a table that the role can read.
    #[must_use]
    pub fn hides_masked_columns(&self) -> bool {
        self.compare_privileges().any(|Comparison { relation, wanted, .. }| {
            relation.kind == RelationKind::Table
                && !relation.masked.is_empty()
                && !wanted.columns.is_empty()
                && wanted.privileges.is_empty()
        })
    }

    /// Returns everything that is wrong with the role.
    #[must_use]
    pub fn find_role_problems(&self) -> Vec<RoleProblem> {
        if !self.privileges.exists() {
            let description = "the role does not exist, so its sessions cannot connect";
            return vec![self.problem("no_role", &self.role.name, description.into())];
        }

        let mut problems = Vec::new();
        for fault in &self.privileges.faults {
            let (problem, remedy) = fault.description_and_remedy();
            let description = format!("the role {problem}; {remedy}");
            problems.push(self.problem(&fault.kind, &fault.object, description));
        }
        for schema in &self.privileges.closed_schemas {
            let description = "the role cannot use this schema";
            problems.push(self.problem("not_granted", schema, description.into()));
        }
        for sql in self.privileges.ownership_repairs.values() {
            let description = format!("the role cannot manage all of its schema yet; run {sql}");
            problems.push(self.problem("not_granted", "its schemas", description));
        }
        for comparison in self.compare_privileges() {
            problems.extend(self.find_relation_problems(&comparison));
        }
        problems
    }

    /// Returns what is wrong with the role's access to one relation.
    fn find_relation_problems(&self, comparison: &Comparison<'_>) -> Vec<RoleProblem> {
        let relation = comparison.relation;
        let table = format!("{}.{}", relation.schema, relation.name);
        let mut problems = Vec::new();

        // An extension sets the privileges on its own objects. They matter only if they expose a sensitive column.
        let is_of_extension = self.privileges.extension_relations.contains(&relation.oid);
        if is_of_extension && !comparison.has_dangerous_privileges() {
            return problems;
        }

        // The role can do too much.
        for column in comparison.readable_masked_columns() {
            let object = format!("{table}.{column}");
            let description = "masked, but the role can read it";
            problems.push(self.problem("reads_masked", &object, description.into()));
        }
        if let Some(extra) = join_sorted_names(comparison.extra_privileges()) {
            let description = format!("the role has {extra}, and should not");
            problems.push(self.problem("excess", &table, description));
        }

        // The role can do too little.
        if let Some(missing) = join_sorted_names(comparison.missing_privileges()) {
            let description = format!("the role lacks {missing}");
            problems.push(self.problem("not_granted", &table, description));
        }
        if let Some(columns) = join_sorted_names(comparison.missing_columns()) {
            let description = format!("the role cannot read the columns {columns}");
            problems.push(self.problem("not_granted", &table, description));
        }

        problems
    }
}

/// What a limited role can do once it is set up, beside what the main login can do.
#[derive(Debug, Clone)]
pub struct RoleAccess {
    pub(super) name: String,
    pub(super) kind: LoginKind,
    pub(super) privileges: RolePrivileges,
    /// The role's privileges on each relation that belongs neither to the system nor to an extension.
    relations: BTreeMap<u32, RelationAccess>,
}

impl RoleAccess {
    /// Returns the privileges of the role and of the main login.
    fn access_to(&self, oid: u32) -> Option<(&RelationAccess, &RelationAccess)> {
        self.relations.get(&oid).zip(self.privileges.main_access.get(&oid))
    }

    pub(super) fn is_used_by_main(&self, oid: u32) -> bool {
        self.access_to(oid).is_some_and(|(_, main)| *main != RelationAccess::default())
    }

    pub(super) fn may_main_write(&self, oid: u32) -> bool {
        self.access_to(oid).is_some_and(|(_, main)| main.can_write())
    }

    /// Returns true if the relation would give the role other rows than the main login.
    pub(super) fn is_closed(&self, oid: u32) -> bool {
        self.relations.contains_key(&oid) && self.privileges.other_rows.contains(&oid)
    }

    pub(super) fn is_hidden_from_main(&self, oid: u32, columns: &BTreeSet<String>) -> bool {
        self.access_to(oid).is_some_and(|(_, main)| !main.can_read(columns))
    }

    /// Returns true if the main login can read the column, and the role cannot.
    pub(super) fn lacks_column(&self, oid: u32, column: &str) -> bool {
        let access = self.access_to(oid);
        access
            .is_some_and(|(own, main)| main.can_read_column(column) && !own.can_read_column(column))
    }

    /// Returns true if the main login can read these columns, and the role cannot.
    pub(super) fn lacks_read(&self, oid: u32, columns: &BTreeSet<String>) -> bool {
        self.access_to(oid)
            .is_some_and(|(own, main)| main.can_read(columns) && !own.can_read(columns))
    }

    /// Returns true if this is the writer role, and only the main login can change the relation's rows.
    pub(super) fn lacks_write(&self, oid: u32) -> bool {
        self.kind == LoginKind::Writer
            && self.access_to(oid).is_some_and(|(own, main)| main.can_write() && !own.can_write())
    }
}

/// Returns the privileges that a restricted role may have on the whole of a relation.
fn reader_privileges(relation: &ReadableRelation) -> &'static [&'static str] {
    use RelationKind as K;
    match relation.kind {
        // Without it, information_schema leaves out views, masked columns and constraints. A foreign key would also need
        // a permanent table, which the role cannot create.
        K::Table | K::PartitionedTable | K::ForeignTable | K::View => &["REFERENCES"],
        K::Sequence | K::MaterializedView | K::CompositeType | K::Other => &[],
    }
}

/// Returns the privileges that the writer role may have on the whole of a relation.
fn writer_privileges(relation: &ReadableRelation) -> &'static [&'static str] {
    use RelationKind as K;
    match relation.kind {
        K::Table | K::PartitionedTable | K::ForeignTable => &["INSERT", "UPDATE", "DELETE"],
        K::View if relation.is_harmless_view => &["SELECT", "INSERT", "UPDATE", "DELETE"],
        K::View if !relation.readable.is_empty() && !relation.is_safe_view => {
            &["INSERT", "UPDATE", "DELETE"]
        }
        // A view reads with its owner's privileges, so the edge replaces it with its definition.
        // This privilege allows nothing, but lists the view in information_schema.
        K::View => &["REFERENCES"],
        K::Sequence => &["USAGE", "SELECT"],
        K::MaterializedView | K::CompositeType | K::Other => &[],
    }
}

fn join_sorted_names<'n>(names: impl Iterator<Item = &'n String>) -> Option<String> {
    let names: BTreeSet<&str> = names.map(String::as_str).collect();
    (!names.is_empty()).then(|| names.into_iter().collect::<Vec<_>>().join(", "))
}
