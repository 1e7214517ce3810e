//! A snapshot of a database's system catalog, against which names are resolved.

use std::collections::HashMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::implicit_code::{ImplicitCode, ImplicitCodeIndex};

/// The first OID of user-defined objects. Lower OIDs belong to objects created by initdb.
pub const FIRST_USER_OID: u32 = 16_384;

/// The kind of a relation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RelationKind {
    /// An ordinary table.
    Table,
    /// A partitioned table: its rows live in its children.
    PartitionedTable,
    /// A view: its definition is in [`Relation::definition`].
    View,
    /// A materialised view: stored data.
    MaterializedView,
    /// A foreign table: its rows live elsewhere.
    ForeignTable,
    /// A sequence.
    Sequence,
    /// A composite type made by CREATE TYPE.
    CompositeType,
    /// Anything else in pg_class (indexes, TOAST tables).
    Other,
}

/// One column of a relation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    /// `attnum`: its position, 1 for the first; dropped columns leave holes.
    pub number: i16,
    /// The exact name.
    pub name: String,
    /// The type as `format_type(atttypid, atttypmod)` prints it, such as `character varying(11)`.
    pub type_name: String,
    /// `pg_type.typcategory`: `S` string, `N` numeric, `D` date/time, `B` boolean, `A` array, `U` user, ….
    pub type_category: char,
    /// Whether it is declared NOT NULL.
    pub not_null: bool,
    /// Whether it is generated from other columns.
    pub generated: bool,
}

/// One relation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Relation {
    /// `pg_class.oid`.
    pub oid: u32,
    /// The schema's exact name.
    pub schema: String,
    /// The exact name.
    pub name: String,
    /// The kind of relation.
    pub kind: RelationKind,
    /// The role that owns it.
    pub owner: String,
    /// Its columns without dropped ones, in attnum order.
    pub columns: Vec<Column>,
    /// For views: `pg_get_viewdef(oid)`.
    pub definition: Option<String>,
    /// The oids of its direct inheritance or partition parents.
    pub parents: Vec<u32>,
    /// True if it has user triggers or rules (other than a view's own), so that a write runs
    /// implicit code.
    pub has_triggers: bool,
    /// Whether row security is on; for a view, whether it is a `security_barrier`.
    pub row_security: bool,
    /// `reltuples`: the planner's row estimate; negative where never analysed.
    pub row_estimate: f32,
}

impl Relation {
    /// Returns the column named exactly `name`.
    #[must_use]
    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|c| c.name == name)
    }

    fn column_names(&self) -> Arc<[String]> {
        self.columns.iter().map(|c| c.name.clone()).collect()
    }

    /// Returns true if the relation is a system catalog.
    #[must_use]
    pub fn is_system(&self) -> bool {
        crate::engine::DatabaseEngine::is_catalog_schema(&self.schema)
    }
}

/// The declared volatility of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volatility {
    /// Always returns the same result for the same arguments.
    Immutable,
    /// Returns the same result within a statement.
    Stable,
    /// May return any result and have side effects.
    Volatile,
}

/// A function, procedure, aggregate or window function. Each overload is a separate entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Function {
    /// `pg_proc.oid`.
    pub oid: u32,
    /// The schema's exact name.
    pub schema: String,
    /// The exact name.
    pub name: String,
    /// The language's name: `internal`, `c`, `sql`, `plpgsql`, ….
    pub language: String,
    /// The declared volatility.
    pub volatility: Volatility,
    /// Whether it runs with its owner's rights.
    pub security_definer: bool,
}

/// A database's catalog at one moment. Build it with [`Catalog::new`], which indexes it.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    /// `server_version_num`, such as 150018.
    pub server_version_num: u32,
    relations: Vec<Relation>,
    functions: Vec<Function>,
    relation_by_name: HashMap<String, HashMap<String, usize>>,
    relation_by_oid: HashMap<u32, usize>,
    /// The names of each relation's columns.
    column_names: Vec<Arc<[String]>>,
    functions_by_name: HashMap<String, Vec<usize>>,
    function_by_oid: HashMap<u32, usize>,
    children: HashMap<u32, Vec<u32>>,
    pub(crate) implicit_code: ImplicitCodeIndex,
}

impl Catalog {
    /// Indexes `relations` and `functions`. A later entry of the same schema and name replaces an earlier one.
    #[must_use]
    pub fn new(
        server_version_num: u32,
        relations: Vec<Relation>,
        functions: Vec<Function>,
    ) -> Self {
        let mut catalog = Self { server_version_num, relations, functions, ..Self::default() };

        for (index, relation) in catalog.relations.iter().enumerate() {
            let schema_index = catalog.relation_by_name.entry(relation.schema.clone()).or_default();
            schema_index.insert(relation.name.clone(), index);
            catalog.relation_by_oid.insert(relation.oid, index);
            catalog.column_names.push(relation.column_names());

            // A relation lists only its parents, so record the reverse direction too.
            for parent in &relation.parents {
                catalog.children.entry(*parent).or_default().push(relation.oid);
            }
        }

        // Several functions can have the same name.
        for (index, function) in catalog.functions.iter().enumerate() {
            catalog.functions_by_name.entry(function.name.clone()).or_default().push(index);
            catalog.function_by_oid.insert(function.oid, index);
        }

        catalog
    }

    /// Returns the catalog with its implicit code added.
    #[must_use]
    pub fn with_implicit_code(self, behind: ImplicitCode) -> Self {
        let mut catalog = Self { implicit_code: ImplicitCodeIndex::new(behind), ..self };
        catalog.implicit_code.may_set_path = catalog.may_trigger_set_search_path();
        catalog
    }

    /// All relations.
    #[must_use]
    pub fn relations(&self) -> &[Relation] {
        &self.relations
    }

    /// The relation called exactly `schema.name`.
    #[must_use]
    pub fn relation(&self, schema: &str, name: &str) -> Option<&Relation> {
        let index = *self.relation_by_name.get(schema)?.get(name)?;
        self.relations.get(index)
    }

    /// The relations called exactly `name`, in any schema.
    pub fn relations_named(&self, name: &str) -> impl Iterator<Item = &Relation> {
        let indexes = self.relation_by_name.values().filter_map(move |names| names.get(name));
        indexes.filter_map(|index| self.relations.get(*index))
    }

    /// The relation with this oid.
    #[must_use]
    pub fn relation_by_oid(&self, oid: u32) -> Option<&Relation> {
        self.relations.get(*self.relation_by_oid.get(&oid)?)
    }

    /// Returns a relation's column names, from the snapshot's cache if possible.
    #[must_use]
    pub fn column_names(&self, relation: &Relation) -> Arc<[String]> {
        let own = self.relation_by_oid.get(&relation.oid).filter(|index| {
            // A copy that an earlier statement altered has the same OID, but may have other
            // columns.
            self.relations.get(**index).is_some_and(|known| std::ptr::eq(known, relation))
        });
        let names = own.and_then(|index| self.column_names.get(*index));
        names.map_or_else(|| relation.column_names(), Arc::clone)
    }

    /// Resolves an unqualified name to the first matching relation in `search_path`.
    #[must_use]
    pub fn resolve(&self, search_path: &[String], name: &str) -> Option<&Relation> {
        search_path.iter().find_map(|schema| self.relation(schema, name))
    }

    /// All overloads of every function called `name`, in any schema.
    pub fn functions_named(&self, name: &str) -> impl Iterator<Item = &Function> {
        let indexes = self.functions_by_name.get(name).map_or(&[][..], Vec::as_slice);
        indexes.iter().filter_map(|index| self.functions.get(*index))
    }

    /// The function with this oid.
    #[must_use]
    pub fn function_by_oid(&self, oid: u32) -> Option<&Function> {
        self.functions.get(*self.function_by_oid.get(&oid)?)
    }

    /// All functions.
    #[must_use]
    pub fn functions(&self) -> &[Function] {
        &self.functions
    }

    /// The oids of direct inheritance or partition children.
    #[must_use]
    pub fn child_relation_oids(&self, oid: u32) -> &[u32] {
        self.children.get(&oid).map_or(&[], Vec::as_slice)
    }
}
