//! The tables, views and routines of a server. A schema here is what MySQL calls a database.

mod exact_bodies;
mod listing;
mod load;
mod routines;
mod trigger_copies;
mod view_definitions;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

pub use exact_bodies::{ExactBodies, MissingBody};
pub use listing::CatalogListing;
pub use load::{
    CATALOG_QUERY_COUNT, CatalogRows, ROW_ESTIMATES_QUERY, SERVER_QUERY, TextRow, catalog_queries,
};
pub(crate) use routines::{MysqlRoutine, RoutineKind};
pub(crate) use trigger_copies::TriggerCopies;
pub use view_definitions::ViewDefinition;
use writ_model::digest::{DigestBuilder, DigestInput};
use writ_model::{Catalog, ColumnRef};

use crate::syntax::lexer::ServerVersion;

/// The schemas that belong to the server itself. The catalog does not list their tables.
pub(crate) const SYSTEM_SCHEMAS: [&str; 4] =
    ["information_schema", "mysql", "performance_schema", "sys"];

/// The family of a column's type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TypeFamily {
    Text,
    Json,
    Binary,
    Number,
    Date,
    DateTime,
    Timestamp,
    Time,
    Year,
    Uuid,
    /// Enumerations, sets, bits, geometries, and types that Writ does not know.
    Other,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableColumn {
    /// A number that stays the same while the column keeps its name.
    pub(crate) number: i16,
    pub(crate) name: String,
    /// `COLUMN_TYPE`, such as `varchar(11)`.
    pub(crate) type_name: String,
    pub(crate) family: TypeFamily,
    pub(crate) is_nullable: bool,
    pub(crate) is_invisible: bool,
    /// The columns that a generated column, or the default, is computed from.
    pub(crate) sources: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TableIndex {
    pub(crate) name: String,
    /// The columns in order, including those in expressions.
    pub(crate) columns: Vec<String>,
    pub(crate) is_unique: bool,
    /// True if a key is an expression or a prefix.
    pub(crate) is_partial: bool,
    /// True if the optimizer ignores the index, so that a hint cannot name it.
    pub(crate) is_invisible: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForeignKey {
    pub(crate) name: String,
    pub(crate) columns: Vec<String>,
    /// The schema and the name of the referenced table.
    pub(crate) parent: (String, String),
    pub(crate) parent_columns: Vec<String>,
    /// True if deleting a referenced row changes this table.
    pub(crate) acts_on_delete: bool,
    /// True if that deletes rows, instead of changing their keys.
    pub(crate) deletes_rows: bool,
    /// True if changing a referenced key changes this table.
    pub(crate) acts_on_update: bool,
}

/// A table, a view or a sequence.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MysqlTable {
    /// An id that stays the same in this process while the table keeps its name.
    pub(crate) oid: u32,
    pub(crate) schema: String,
    pub(crate) name: String,
    /// The query of a view. It is empty if the edge's account may not see it.
    pub(crate) definition: Option<String>,
    /// The same query with its exact literals, if those are known. Its tables can lack their database.
    pub(crate) exact_definition: Option<String>,
    /// The collation of a view's literals: the `collation_connection` under which it was created.
    pub(crate) literal_collation: String,
    /// True if a rollback undoes changes to its rows.
    pub(crate) is_transactional: bool,
    pub(crate) columns: Vec<TableColumn>,
    pub(crate) indexes: Vec<TableIndex>,
    pub(crate) partition_columns: BTreeSet<String>,
    /// The columns of each CHECK constraint, by its name.
    pub(crate) checks: BTreeMap<String, BTreeSet<String>>,
    pub(crate) foreign_keys: Vec<ForeignKey>,
    /// The name, the event and the body of each trigger.
    pub(crate) triggers: Vec<[String; 3]>,
    pub(crate) row_estimate: u64,
    /// The highest number that a column has had.
    last_column_number: i16,
}

impl MysqlTable {
    /// Returns the column with this name, in any ASCII case.
    pub(crate) fn column(&self, name: &str) -> Option<&TableColumn> {
        self.columns.iter().find(|it| it.name.eq_ignore_ascii_case(name))
    }

    pub(crate) fn column_names(&self) -> BTreeSet<String> {
        self.columns.iter().map(|it| it.name.clone()).collect()
    }

    pub(crate) fn primary_key(&self) -> Option<&TableIndex> {
        self.indexes.iter().find(|it| it.name == "PRIMARY")
    }

    /// Returns the columns in whose order the server could return the rows: those of indexes and of partitions.
    pub(crate) fn ordering_columns(&self) -> impl Iterator<Item = &String> {
        self.indexes.iter().flat_map(|index| &index.columns).chain(&self.partition_columns)
    }

    /// Returns the columns whose values can determine the order in which a scan returns the rows. Without a primary key,
    /// InnoDB stores the rows in the order of a unique index on NOT NULL columns.
    pub(crate) fn storage_order_columns(&self) -> impl Iterator<Item = &String> {
        let is_required = |name: &String| self.column(name).is_none_or(|it| !it.is_nullable);
        let is_clustered = move |index: &&TableIndex| match self.primary_key() {
            Some(primary) => primary.name == index.name,
            None => index.is_unique && index.columns.iter().all(is_required),
        };
        self.indexes
            .iter()
            .filter(is_clustered)
            .flat_map(|it| &it.columns)
            .chain(&self.partition_columns)
    }
}

/// Covers the parts of the definition that affect what a statement does. The ids are left out, because they are local to one edge.
impl DigestInput for MysqlTable {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self {
            schema,
            name,
            definition,
            columns,
            foreign_keys,
            triggers,
            oid: _,
            exact_definition: _,
            literal_collation: _,
            is_transactional: _,
            indexes: _,
            partition_columns: _,
            checks: _,
            row_estimate: _,
            last_column_number: _,
        } = self;
        let triggers: Vec<&[String]> = triggers.iter().map(|it| it.as_slice()).collect();

        digest.field(schema).field(name).field(definition);
        digest.field(columns).field(foreign_keys).field(&triggers);
    }
}

impl DigestInput for TableColumn {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self {
            name,
            type_name,
            sources,
            number: _,
            family: _,
            is_nullable: _,
            is_invisible: _,
        } = self;
        digest.field(name).field(type_name).field(sources);
    }
}

impl DigestInput for ForeignKey {
    fn encode(&self, digest: &mut DigestBuilder) {
        let Self {
            columns,
            parent: (parent_schema, parent_name),
            acts_on_delete,
            acts_on_update,
            name: _,
            parent_columns: _,
            deletes_rows: _,
        } = self;
        digest.field(columns).field(parent_schema).field(parent_name);
        digest.field(acts_on_delete).field(acts_on_update);
    }
}

/// The definitions on one server at one moment.
#[derive(Debug, Default)]
pub struct MysqlCatalog {
    /// The server's version.
    pub version: ServerVersion,
    /// The same tables in the form that classification and policy use.
    pub shared: Arc<Catalog>,
    /// True if the server compares the names of schemas and tables without case.
    pub(crate) ignores_name_case: bool,
    /// The tables by schema and name, as `normalize_name` returns them.
    tables: BTreeMap<String, BTreeMap<String, MysqlTable>>,
    /// The tables that have a foreign key to each table.
    children: HashMap<u32, Vec<(String, String)>>,
    /// The names of the stored functions of each schema, in lowercase.
    functions: BTreeMap<String, BTreeSet<String>>,
    /// The functions and procedures, by normalized schema, name in lowercase, and kind.
    routines: BTreeMap<(String, String, RoutineKind), MysqlRoutine>,
    /// The triggers whose code is known, by `schema.name`. Each has the columns whose values it can leave in its session.
    traced_triggers: HashMap<String, Vec<ColumnRef>>,
    /// See [`CatalogListing::schemas_with_hidden_triggers`].
    pub(crate) schemas_with_hidden_triggers: Vec<String>,
    last_oid: u32,
}

impl MysqlCatalog {
    /// Returns the name of a schema or a table in the form in which the server compares it.
    pub(crate) fn normalize_name(&self, name: &str) -> String {
        if self.ignores_name_case { name.to_lowercase() } else { name.to_owned() }
    }

    /// Returns the table that these names refer to.
    #[must_use]
    pub fn table(&self, schema: &str, name: &str) -> Option<&MysqlTable> {
        if self.ignores_name_case {
            return self.tables.get(&schema.to_lowercase())?.get(&name.to_lowercase());
        }
        self.tables.get(schema)?.get(name)
    }

    /// Returns true if the schema has a table.
    #[must_use]
    pub fn has_schema(&self, schema: &str) -> bool {
        self.tables.contains_key(&self.normalize_name(schema))
    }

    /// Returns the schemas that have a table.
    pub fn schemas(&self) -> impl Iterator<Item = &str> {
        self.tables.keys().map(String::as_str)
    }

    pub(crate) fn tables_of(&self, schema: &str) -> impl Iterator<Item = &MysqlTable> + use<'_> {
        self.tables.get(&self.normalize_name(schema)).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the foreign keys that reference `parent`, each with its own table.
    pub(crate) fn references_to<'c>(
        &'c self,
        parent: &'c MysqlTable,
    ) -> impl Iterator<Item = (&'c MysqlTable, &'c ForeignKey)> {
        let children = self.children.get(&parent.oid).into_iter().flatten();
        let keys = children
            .filter_map(|(schema, name)| self.table(schema, name))
            .flat_map(|child| child.foreign_keys.iter().map(move |key| (child, key)));
        keys.filter(|(_, key)| {
            self.table(&key.parent.0, &key.parent.1).is_some_and(|it| it.oid == parent.oid)
        })
    }

    /// Returns true if `name`, which is in lowercase, could call a stored function of the schema. The server ignores
    /// accents in these names, so any name outside ASCII matches all others of its length.
    pub(crate) fn may_have_function(&self, schema: &str, name: &str) -> bool {
        let is_alike = |known: &String| {
            known == name || (!known.is_ascii() && known.chars().count() == name.len())
        };
        self.functions
            .get(&self.normalize_name(schema))
            .is_some_and(|names| names.iter().any(is_alike))
    }
}
