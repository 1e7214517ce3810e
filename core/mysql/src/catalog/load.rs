//! The queries that read `information_schema`, and the catalog that their rows describe.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{ColumnDependency, RelationConstraint, RelationConstraintKind};
use writ_model::{Catalog, Column, ImplicitCode, Relation, RelationKind};

use super::routines::body_in_default_mode;
use super::{
    ForeignKey, MysqlCatalog, MysqlTable, SYSTEM_SCHEMAS, TableColumn, TableIndex, TypeFamily,
};
use crate::syntax::lexer::{ServerVersion, tokenize};

/// One row of a result. NULL is an empty string.
pub type TextRow = Vec<String>;

/// Selects the server's version, and whether it ignores the case of table names.
pub const SERVER_QUERY: &str = "SELECT VERSION(), @@lower_case_table_names";

/// Selects the schema, the name, the estimated rows and the time of the last write of each table. That time has whole
/// seconds, so it advances until it is certain to cover the write.
pub const ROW_ESTIMATES_QUERY: &str = "SELECT table_schema, table_name, table_rows, \
    FLOOR(UNIX_TIMESTAMP(LEAST(NOW(), update_time + INTERVAL 2 SECOND))) FROM information_schema.tables \
    WHERE table_schema NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1, 2";

/// The number of queries in [`catalog_queries`].
pub const CATALOG_QUERY_COUNT: usize = 11;

/// The rows of [`catalog_queries`], in the same order. Equal rows describe the same catalog.
pub type CatalogRows = [Vec<TextRow>; CATALOG_QUERY_COUNT];

/// Returns the queries that read the definitions, in the order of [`CatalogRows`].
#[must_use]
pub fn catalog_queries(version: ServerVersion) -> [String; CATALOG_QUERY_COUNT] {
    // Every query sorts by its first two columns. The last argument adds more sort keys.
    let tables = definition_query("table_schema", "table_name, table_type, engine", "tables", "");
    let columns = columns_query(version);
    let indexes = indexes_query(version);
    let checks = checks_query(version);

    // The columns of a foreign key and its actions are in different views.
    let keys = definition_query(
        "table_schema",
        "table_name, constraint_name, column_name, \
         referenced_table_schema, referenced_table_name, referenced_column_name",
        "key_column_usage",
        ", 3, ordinal_position",
    );
    let actions = definition_query(
        "constraint_schema",
        "table_name, constraint_name, delete_rule, update_rule",
        "referential_constraints",
        ", 3",
    );

    // The view repeats a table's partitioning for each partition, so duplicates are removed.
    let partitions = definition_query(
        "table_schema",
        "table_name, partition_method, partition_expression, subpartition_expression",
        "partitions",
        ", 3",
    )
    .replacen("SELECT", "SELECT DISTINCT", 1);

    let triggers = definition_query(
        "event_object_schema",
        "event_object_table, trigger_name, event_manipulation, sql_mode, action_statement",
        "triggers",
        ", 3",
    );
    let views = definition_query(
        "table_schema",
        "table_name, collation_connection, view_definition",
        "views",
        "",
    );
    let routines = definition_query(
        "routine_schema",
        "routine_name, routine_type, security_type, sql_mode, routine_definition",
        "routines",
        ", 3",
    );
    let parameters = definition_query(
        "specific_schema",
        "specific_name, routine_type, parameter_mode, parameter_name",
        "parameters",
        ", 3, ordinal_position",
    );

    [
        tables, columns, indexes, checks, keys, actions, partitions, triggers, views, routines,
        parameters,
    ]
}

/// Returns a query on a view of `information_schema` that leaves out the server's own schemas.
///
/// The rows are sorted by `schema_column`, by the first of `columns`, and then by `more_order`,
/// which is empty or starts with a comma.
fn definition_query(schema_column: &str, columns: &str, view: &str, more_order: &str) -> String {
    let system_schemas = SYSTEM_SCHEMAS.map(|schema| format!("'{schema}'")).join(", ");
    format!(
        "SELECT {schema_column}, {columns} FROM information_schema.{view} \
         WHERE {schema_column} NOT IN ({system_schemas}) ORDER BY 1, 2{more_order}"
    )
}

/// Returns the query that has one row for each column of a table or a view.
fn columns_query(version: ServerVersion) -> String {
    // A default can read other columns of its row, as a generated column does. MySQL lists a
    // literal without quotes.
    let default = if version.is_mariadb {
        "column_default"
    } else {
        "IF(extra LIKE '%DEFAULT_GENERATED%', column_default, '')"
    };
    let expression = format!("COALESCE(NULLIF(generation_expression, ''), {default}, '')");
    let columns = format!("table_name, column_name, column_type, is_nullable, extra, {expression}");
    definition_query("table_schema", &columns, "columns", ", ordinal_position")
}

/// Returns the query that has one row for each part of an index.
fn indexes_query(version: ServerVersion) -> String {
    let details =
        if version.is_mariadb { "'', ignored = 'YES'" } else { "expression, is_visible = 'NO'" };
    let columns = format!("table_name, index_name, non_unique, column_name, sub_part, {details}");
    definition_query("table_schema", &columns, "statistics", ", 3, seq_in_index")
}

/// Returns the query that has one row for each CHECK constraint.
fn checks_query(version: ServerVersion) -> String {
    let view = if version.is_mariadb {
        "check_constraints"
    } else {
        "check_constraints JOIN information_schema.table_constraints USING (constraint_schema, constraint_name)"
    };
    definition_query("constraint_schema", "table_name, constraint_name, check_clause", view, ", 3")
}

fn type_family(type_name: &str) -> TypeFamily {
    match type_name.split(['(', ' ']).next().unwrap_or_default() {
        "char" | "varchar" | "tinytext" | "text" | "mediumtext" | "longtext" => TypeFamily::Text,
        "json" => TypeFamily::Json,
        "binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob" => {
            TypeFamily::Binary
        }
        "tinyint" | "smallint" | "mediumint" | "int" | "bigint" | "decimal" | "float"
        | "double" => TypeFamily::Number,
        "date" => TypeFamily::Date,
        "datetime" => TypeFamily::DateTime,
        "timestamp" => TypeFamily::Timestamp,
        "time" => TypeFamily::Time,
        "year" => TypeFamily::Year,
        "uuid" => TypeFamily::Uuid,
        _ => TypeFamily::Other,
    }
}

/// Returns the category of [`Column::type_category`] that is closest to the column's type.
fn type_category(column: &TableColumn) -> char {
    let starts = |prefix| column.type_name.starts_with(prefix);
    match column.family {
        TypeFamily::Number if starts("tinyint(1)") => 'B',
        TypeFamily::Number => 'N',
        TypeFamily::Text => 'S',
        TypeFamily::Date
        | TypeFamily::DateTime
        | TypeFamily::Timestamp
        | TypeFamily::Time
        | TypeFamily::Year => 'D',
        TypeFamily::Other if starts("enum") || starts("set") => 'S',
        TypeFamily::Other if starts("inet") => 'I',
        TypeFamily::Other if starts("bit") => 'V',
        TypeFamily::Json | TypeFamily::Binary | TypeFamily::Uuid | TypeFamily::Other => 'U',
    }
}

/// Returns the columns that a stored expression names. MySQL escapes its quotes in some views of `information_schema`,
/// so an expression that cannot be read counts as naming every column whose name it contains.
fn columns_in_expression(table: &MysqlTable, expression: &str) -> BTreeSet<String> {
    let lowercase = expression.to_lowercase();
    let tokens = tokenize(expression.as_bytes(), ServerVersion::default(), false).ok();
    let is_named = |name: &String| match &tokens {
        Some(tokens) if name.is_ascii() => (0..tokens.len())
            .any(|at| tokens.identifier(at).is_some_and(|it| it.eq_ignore_ascii_case(name))),
        _ => lowercase.contains(&name.to_lowercase().replace('`', "``")),
    };
    table
        .columns
        .iter()
        .map(|it| &it.name)
        .filter(|it| !expression.is_empty() && is_named(it))
        .cloned()
        .collect()
}

/// Returns a column's name in the case of its definition.
fn exact_column_name(table: &MysqlTable, name: &str) -> String {
    let found = table.columns.iter().find(|it| it.name.to_lowercase() == name.to_lowercase());
    found.map_or(name, |it| &it.name).to_owned()
}

impl MysqlTable {
    fn add_column(&mut self, row: &[String], before: Option<&Self>) {
        let [name, type_name, nullable, extra, _] = row else { return };
        let known = before.and_then(|it| it.columns.iter().find(|it| it.name == *name));
        let number = known.map(|it| it.number).unwrap_or_else(|| {
            self.last_column_number = self.last_column_number.checked_add(1).unwrap_or(1);
            self.last_column_number
        });
        self.columns.push(TableColumn {
            number,
            name: name.clone(),
            type_name: type_name.clone(),
            family: type_family(type_name),
            is_nullable: nullable == "YES",
            is_invisible: extra.contains("INVISIBLE"),
            sources: BTreeSet::new(),
        });
    }

    fn add_generation_expression(&mut self, row: &[String]) {
        let [name, .., expression] = row else { return };
        if !expression.is_empty() {
            let mut sources = columns_in_expression(self, expression);
            sources.remove(name);
            self.columns
                .iter_mut()
                .filter(|it| it.name == *name)
                .for_each(|it| it.sources.clone_from(&sources));
        }
    }

    fn add_index_part(&mut self, row: &[String]) {
        let [name, non_unique, column, prefix, expression, invisible] = row else { return };
        let columns = match column.as_str() {
            "" => columns_in_expression(self, expression),
            column => [exact_column_name(self, column)].into(),
        };

        if self.indexes.last().is_none_or(|it| it.name != *name) {
            let is_unique = non_unique == "0";
            let is_invisible = invisible == "1";
            self.indexes.push(TableIndex {
                name: name.clone(),
                columns: Vec::new(),
                is_unique,
                is_partial: false,
                is_invisible,
            });
        }

        if let Some(index) = self.indexes.last_mut() {
            index.columns.extend(columns);
            index.is_partial |= column.is_empty() || !prefix.is_empty();
        }
    }

    fn add_check(&mut self, row: &[String]) {
        let [name, clause] = row else { return };
        let columns = columns_in_expression(self, clause);
        // MariaDB's JSON type is text with this constraint.
        for column in
            self.columns.iter_mut().filter(|it| *clause == format!("json_valid(`{}`)", it.name))
        {
            column.family = TypeFamily::Json;
            column.type_name = "json".to_owned();
        }
        self.checks.entry(name.clone()).or_default().extend(columns);
    }

    /// Adds one column of a foreign key, from a row of `key_column_usage`.
    fn add_foreign_key_part(&mut self, row: &[String]) {
        let [name, column, parent_schema, parent_table, parent_column] = row else { return };
        // The rows of primary and unique keys have no parent.
        if parent_table.is_empty() {
            return;
        }
        let column = exact_column_name(self, column);

        // The rows of one key are consecutive, so a new name starts a new key.
        let starts_key = self.foreign_keys.last().is_none_or(|key| key.name != *name);
        if starts_key {
            // A separate query reads the key's ON DELETE and ON UPDATE actions, and can miss a key
            // that was just created. Until its row is read, assume that the key has every action.
            self.foreign_keys.push(ForeignKey {
                name: name.clone(),
                columns: Vec::new(),
                parent: (parent_schema.clone(), parent_table.clone()),
                parent_columns: Vec::new(),
                acts_on_delete: true,
                deletes_rows: true,
                acts_on_update: true,
            });
        }

        if let Some(key) = self.foreign_keys.last_mut() {
            key.columns.push(column);
            key.parent_columns.push(parent_column.clone());
        }
    }

    fn set_foreign_key_actions(&mut self, row: &[String]) {
        let [name, on_delete, on_update] = row else { return };
        let acts = |rule: &String| !matches!(rule.as_str(), "RESTRICT" | "NO ACTION");
        for key in self.foreign_keys.iter_mut().filter(|it| it.name == *name) {
            key.acts_on_delete = acts(on_delete);
            key.deletes_rows = on_delete == "CASCADE";
            key.acts_on_update = acts(on_update);
        }
    }

    fn add_partitioning(&mut self, row: &[String]) {
        let [method, expression, inner] = row else { return };
        // `PARTITION BY KEY ()` uses the clustered index, which counts anyway.
        if !method.is_empty() {
            let columns = [expression, inner].map(|it| columns_in_expression(self, it));
            self.partition_columns.extend(columns.into_iter().flatten());
        }
    }

    fn to_relation(&self) -> Relation {
        let column = |it: &TableColumn| Column {
            number: it.number,
            name: it.name.clone(),
            type_name: it.type_name.clone(),
            type_category: type_category(it),
            not_null: !it.is_nullable,
            generated: !it.sources.is_empty(),
        };

        Relation {
            oid: self.oid,
            schema: self.schema.clone(),
            name: self.name.clone(),
            kind: if self.definition.is_some() { RelationKind::View } else { RelationKind::Table },
            owner: String::new(),
            columns: self.columns.iter().map(column).collect(),
            definition: self.definition.clone(),
            parents: Vec::new(),
            has_triggers: !self.triggers.is_empty(),
            row_security: false,
            row_estimate: self.row_estimate as f32,
        }
    }

    fn column_numbers<'n>(&self, names: impl IntoIterator<Item = &'n String>) -> Vec<i16> {
        names.into_iter().filter_map(|name| Some(self.column(name)?.number)).collect()
    }

    fn add_trigger(&mut self, row: &[String], version: ServerVersion) {
        let [name, event, sql_mode, body] = row else { return };
        let body = body_in_default_mode(body, sql_mode, version).unwrap_or_default();
        self.triggers.push([name.clone(), event.clone(), body]);
    }

    fn set_view_definition(&mut self, row: &[String]) {
        let [collation, listed, exact @ ..] = row else { return };
        self.literal_collation.clone_from(collation);
        self.definition = Some(listed.clone());
        self.exact_definition = exact.first().filter(|text| !text.is_empty()).cloned();
    }

    fn set_row_estimate(&mut self, row: &[String]) {
        self.row_estimate = row.first().and_then(|count| count.parse().ok()).unwrap_or(0);
    }

    /// Returns one entry for each column that a generated column or a default is computed from.
    fn column_dependencies(&self) -> Vec<ColumnDependency> {
        let mut dependencies = Vec::new();
        for column in &self.columns {
            for source_column in self.column_numbers(&column.sources) {
                dependencies.push(ColumnDependency {
                    relation: self.oid,
                    column: column.number,
                    source: self.oid,
                    source_column,
                });
            }
        }
        dependencies
    }

    fn primary_key_constraint(&self) -> Option<RelationConstraint> {
        let key = self.primary_key()?;
        Some(RelationConstraint {
            relation: self.oid,
            name: key.name.clone(),
            kind: RelationConstraintKind::Primary,
            columns: self.column_numbers(&key.columns),
            referenced: 0,
            referenced_columns: Vec::new(),
            has_action: false,
        })
    }

    fn foreign_key_constraint(&self, key: &ForeignKey, parent: &Self) -> RelationConstraint {
        RelationConstraint {
            relation: self.oid,
            name: key.name.clone(),
            kind: RelationConstraintKind::Foreign,
            columns: self.column_numbers(&key.columns),
            referenced: parent.oid,
            referenced_columns: parent.column_numbers(&key.parent_columns),
            has_action: key.acts_on_delete || key.acts_on_update,
        }
    }
}

impl MysqlCatalog {
    /// Builds a catalog from the results of [`SERVER_QUERY`], [`catalog_queries`] and
    /// [`ROW_ESTIMATES_QUERY`]. Returns `None` if the `server` row is malformed.
    ///
    /// MySQL has no numeric identifiers for tables and columns, so the catalog assigns its own.
    /// Those that exist in `before`, the previous catalog, keep their numbers.
    #[must_use]
    pub fn from_rows(
        server: &TextRow,
        rows: &CatalogRows,
        estimates: &[TextRow],
        before: Option<&Self>,
    ) -> Option<Self> {
        let [version, lower_case_table_names] = server.as_slice() else { return None };
        let [
            tables,
            columns,
            indexes,
            checks,
            keys,
            actions,
            partitions,
            triggers,
            views,
            routines,
            parameters,
        ] = rows;

        let mut catalog = Self {
            version: ServerVersion::parse(version)?,
            ignores_name_case: lower_case_table_names != "0",
            last_oid: before.map_or(FIRST_USER_OID, |old| old.last_oid),
            ..Self::default()
        };

        // Tables and columns come first, because the other definitions refer to them.
        // `for_each_row` passes each row to the table that the row names.
        for row in tables {
            catalog.add_table(row, before);
        }
        catalog.for_each_row(columns, |table, row| {
            let old_table = before.and_then(|old| old.table(&table.schema, &table.name));
            table.add_column(row, old_table);
        });

        catalog.for_each_row(columns, MysqlTable::add_generation_expression);
        catalog.for_each_row(indexes, MysqlTable::add_index_part);
        catalog.for_each_row(checks, MysqlTable::add_check);
        catalog.for_each_row(keys, MysqlTable::add_foreign_key_part);
        catalog.for_each_row(actions, MysqlTable::set_foreign_key_actions);
        catalog.for_each_row(partitions, MysqlTable::add_partitioning);
        let version = catalog.version;
        catalog.for_each_row(triggers, |table, row| table.add_trigger(row, version));
        catalog.for_each_row(views, MysqlTable::set_view_definition);
        catalog.for_each_row(estimates, MysqlTable::set_row_estimate);
        catalog.add_functions(routines);
        catalog.add_routines(routines, parameters);

        // A table without columns was not read completely, so nothing is known about its data.
        for schema_tables in catalog.tables.values_mut() {
            schema_tables.retain(|_, table| {
                let is_view = table.definition.is_some();
                is_view || !table.columns.is_empty()
            });
        }

        catalog.build_lookups(Vec::new());
        Some(catalog)
    }

    /// Records the names of the routines that are stored functions.
    fn add_functions(&mut self, routines: &[TextRow]) {
        for row in routines {
            if let [schema, name, kind, ..] = row.as_slice()
                && kind == "FUNCTION"
            {
                let schema = self.normalize_name(schema);
                self.functions.entry(schema).or_default().insert(name.to_lowercase());
            }
        }
    }

    /// Adds a table, still without columns, from a row of `information_schema.tables`.
    ///
    /// MySQL has no numeric identifier for a table, so the catalog assigns one, called its OID.
    /// `old_catalog` is the previous catalog of the same server.
    fn add_table(&mut self, row: &TextRow, old_catalog: Option<&Self>) {
        let [schema, name, kind, engine] = row.as_slice() else { return };

        // The code that classifies sensitive columns is shared with PostgreSQL, and skips schemas
        // with these names as system schemas. Their tables would stay unclassified, so they are
        // left out of the catalog.
        let is_reserved_schema =
            ["pg_catalog", "pg_temp", "pg_toast"].iter().any(|prefix| schema.starts_with(prefix));
        if is_reserved_schema || kind == "TEMPORARY" {
            return;
        }

        // A table keeps the numbers that it had in the old catalog. A new table gets the next OID.
        let old_table = old_catalog.and_then(|catalog| catalog.table(schema, name));
        let (oid, last_column_number) = match old_table {
            Some(old_table) => (old_table.oid, old_table.last_column_number),
            None => {
                self.last_oid += 1;
                (self.last_oid, 0)
            }
        };

        // A view has an empty definition until its own row is read.
        let definition = if kind == "VIEW" { Some(String::new()) } else { None };
        let table = MysqlTable {
            oid,
            schema: schema.clone(),
            name: name.clone(),
            definition,
            is_transactional: engine == "InnoDB" && kind != "SEQUENCE",
            last_column_number,
            ..MysqlTable::default()
        };

        let schema_key = self.normalize_name(schema);
        let table_key = self.normalize_name(name);
        self.tables.entry(schema_key).or_default().insert(table_key, table);
    }

    /// Passes each row to the table that its first two columns name.
    fn for_each_row(&mut self, rows: &[TextRow], mut add: impl FnMut(&mut MysqlTable, &[String])) {
        for row in rows {
            let [schema, name, rest @ ..] = row.as_slice() else { continue };
            let schema = self.normalize_name(schema);
            let name = self.normalize_name(name);
            if let Some(table) = self.tables.get_mut(&schema).and_then(|it| it.get_mut(&name)) {
                add(table, rest);
            }
        }
    }

    /// Fills in two fields that derive from the tables, once all of those are loaded.
    ///
    /// `children` maps each table to the tables whose foreign keys refer to it. `shared` is the
    /// catalog in the engine-independent form that classification and policy use.
    /// `dependencies` has the columns that triggers fill.
    pub(super) fn build_lookups(&mut self, dependencies: Vec<ColumnDependency>) {
        let mut relations = Vec::new();
        let mut keys_and_dependencies = ImplicitCode { dependencies, ..ImplicitCode::default() };
        let mut children: HashMap<u32, Vec<(String, String)>> = HashMap::new();

        for table in self.tables.values().flat_map(|tables| tables.values()) {
            relations.push(table.to_relation());
            keys_and_dependencies.dependencies.extend(table.column_dependencies());
            keys_and_dependencies.keys.extend(table.primary_key_constraint());

            for key in &table.foreign_keys {
                let (parent_schema, parent_name) = &key.parent;
                let Some(parent) = self.table(parent_schema, parent_name) else { continue };

                // A table with several foreign keys to one parent is listed only once.
                let children_of_parent = children.entry(parent.oid).or_default();
                let child = (table.schema.clone(), table.name.clone());
                if children_of_parent.last() != Some(&child) {
                    children_of_parent.push(child);
                }

                keys_and_dependencies.keys.push(table.foreign_key_constraint(key, parent));
            }
        }

        self.children = children;
        let functions = Vec::new();
        let shared = Catalog::new(self.version.number, relations, functions);
        self.shared = Arc::new(shared.with_implicit_code(keys_and_dependencies));
    }
}
