//! The scopes for resolving column names: query levels and their range entries.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use writ_model::{Catalog, Relation};

/// The number of names that can be searched for one unit of the analysis budget.
pub(crate) const NAMES_PER_BUDGET_UNIT: usize = 64;
/// The budget cost of writing one column into the rewritten SQL.
pub(crate) const EMITTED_COLUMN_COST: usize = 8;

/// The alias of a FROM item such as `coalesce(…)`, which PostgreSQL names by its own rules. Any qualifier may mean it.
pub(crate) const UNKNOWN_ALIAS: &str = "\0";

/// The source of a range entry's columns.
#[derive(Debug, Clone)]
pub(crate) enum RangeSource {
    /// A relation: its schema and name, which key the facts.
    Relation {
        /// The schema.
        schema: String,
        /// The name.
        name: String,
        /// The real names of the columns; `None` for a system relation outside the snapshot.
        columns: Option<Arc<[String]>>,
        /// True if inheritance children are excluded (`ONLY`).
        only: bool,
    },
    /// A subquery, CTE or function, whose reads were recorded where it was defined. It has at least
    /// these columns.
    Derived(Vec<String>),
    /// A derived entry of these columns and no others.
    Known(Vec<String>),
}

/// One entry of a FROM clause, or the target of a write.
#[derive(Debug, Clone)]
pub(crate) struct RangeEntry {
    /// The name that qualifies its columns.
    pub(crate) alias: String,
    /// The schema that may qualify the name too; empty where an alias hides it.
    pub(crate) schema: String,
    /// New names of the first columns.
    pub(crate) renames: Vec<String>,
    /// The source of the entry's columns.
    pub(crate) source: RangeSource,
    /// True if the entry cannot be replaced by a subselect: it is the target of a write, or a
    /// relation in a definition.
    pub(crate) target: bool,
    /// True if the rewrite has replaced the entry by a subselect.
    pub(crate) replaced: bool,
    /// The constant value of `tableoid`, if a subselect replaces a single plain table.
    pub(crate) oid: Option<u32>,
    /// The system columns that the replacing subselect passes through.
    pub(crate) system_columns: Vec<&'static str>,
    /// True if an unqualified column name can refer to this entry.
    pub(crate) unqualified: bool,
}

/// The columns that every table has.
pub(crate) const SYSTEM_COLUMNS: [&str; 6] = ["ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"];

/// The result of looking up a column name in one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ColumnLookup {
    /// This real column.
    Column(String),
    /// A system column.
    System(String),
    /// Possibly a column of a derived entry.
    Maybe,
    /// Certainly a column of a derived entry.
    Derived,
    /// No column of the entry.
    None,
}

impl RangeEntry {
    /// An entry of a subquery, CTE or function.
    pub(crate) fn derived(alias: &str) -> Self {
        Self {
            alias: alias.to_owned(),
            schema: String::new(),
            renames: Vec::new(),
            source: RangeSource::Derived(Vec::new()),
            target: false,
            replaced: false,
            oid: None,
            system_columns: Vec::new(),
            unqualified: true,
        }
    }

    /// An entry of a relation of the snapshot.
    pub(crate) fn relation(
        catalog: &Catalog,
        relation: &Relation,
        alias: &str,
        only: bool,
    ) -> Self {
        let source = RangeSource::Relation {
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns: Some(catalog.column_names(relation)),
            only,
        };
        let schema = if alias.is_empty() { relation.schema.clone() } else { String::new() };
        let alias = if alias.is_empty() { &relation.name } else { alias };
        Self { schema, source, ..Self::derived(alias) }
    }

    /// An entry of a system relation that the snapshot omits.
    pub(crate) fn system(schema: &str, name: &str, alias: &str) -> Self {
        let source = RangeSource::Relation {
            schema: schema.to_owned(),
            name: name.to_owned(),
            columns: None,
            only: false,
        };
        let hidden = !alias.is_empty();
        let (schema, alias) = if hidden { ("", alias) } else { (schema, name) };
        Self { schema: schema.to_owned(), source, ..Self::derived(alias) }
    }

    /// Returns the number of column names in the entry.
    pub(crate) fn column_count(&self) -> usize {
        let columns = match &self.source {
            RangeSource::Relation { columns, .. } => {
                columns.as_ref().map_or(0, |columns| columns.len())
            }
            RangeSource::Derived(columns) | RangeSource::Known(columns) => columns.len(),
        };
        columns + self.renames.len()
    }

    /// Returns the budget cost of looking up a name in the entry.
    pub(crate) fn lookup_cost(&self) -> usize {
        1 + self.column_count() / NAMES_PER_BUDGET_UNIT
    }

    /// Looks up the column `name` in the entry.
    pub(crate) fn look_up_column(&self, name: &str) -> ColumnLookup {
        let is_listed = |columns: &[String]| columns.iter().any(|column| column == name);
        match &self.source {
            // A derived entry may have more columns than those that are listed.
            RangeSource::Derived(columns) if is_listed(columns) => ColumnLookup::Derived,
            RangeSource::Derived(_) => ColumnLookup::Maybe,

            RangeSource::Known(columns) if is_listed(columns) => ColumnLookup::Derived,
            RangeSource::Known(_) => ColumnLookup::None,

            // A system relation outside the snapshot is assumed to have any column. The real name
            // of a renamed column is unknown.
            RangeSource::Relation { columns: None, .. } => match self.column_alias_index(name) {
                Some(_) => ColumnLookup::Maybe,
                None => ColumnLookup::Column(name.to_owned()),
            },

            RangeSource::Relation { columns: Some(columns), .. } => {
                // An alias list renames the first columns. Only the others keep their names.
                let real_name = match self.column_alias_index(name) {
                    Some(index) => columns.get(index),
                    None => columns.iter().skip(self.renames.len()).find(|column| *column == name),
                };
                match real_name {
                    Some(real_name) => ColumnLookup::Column(real_name.clone()),
                    None if SYSTEM_COLUMNS.contains(&name) => ColumnLookup::System(name.to_owned()),
                    None => ColumnLookup::None,
                }
            }
        }
    }

    fn column_alias_index(&self, name: &str) -> Option<usize> {
        self.renames.iter().position(|r| r == name)
    }
}

/// One query level.
#[derive(Debug, Clone, Default)]
pub(crate) struct QueryLevel {
    /// True if the entries are the variables of a PL/pgSQL function.
    pub(crate) has_variables: bool,
    /// The entries that the FROM clause or the write brings into scope.
    pub(crate) entries: Vec<Rc<RangeEntry>>,
    /// True while the level is out of scope, as it is for a FROM subquery without LATERAL.
    pub(crate) is_hidden: bool,
    /// True if PostgreSQL may hide some entries from the current clause: ON, TABLESAMPLE, a LATERAL
    /// item or MERGE's WHEN. A match in this level then does not end the search for a name.
    pub(crate) partly_visible: bool,
    /// True while output column names are in scope (ORDER BY, GROUP BY, DISTINCT ON).
    pub(crate) outputs_visible: bool,
    /// True if the query uses columns of an enclosing query, which may run it once per row.
    pub(crate) correlated: bool,
    /// True if the query takes a bounded number of advisory locks.
    pub(crate) locks: bool,
}

/// Returns all relations that share rows with `relation`: itself, its ancestors and, unless `only`,
/// its descendants. Partitions and inheritance children count with their parents.
pub(crate) fn relatives_sharing_rows<'a>(
    catalog: &'a Catalog,
    relation: &'a Relation,
    only: bool,
) -> Vec<&'a Relation> {
    let mut relatives = vec![relation];

    // With multiple inheritance, a relative can be reached twice. It is listed only once.
    let mut pending_ancestors: Vec<u32> = relation.parents.clone();
    while let Some(oid) = pending_ancestors.pop() {
        if let Some(parent) = catalog.relation_by_oid(oid)
            && !relatives.iter().any(|relative| relative.oid == oid)
        {
            relatives.push(parent);
            pending_ancestors.extend(&parent.parents);
        }
    }
    if only {
        return relatives;
    }

    let mut pending_descendants: Vec<u32> = catalog.child_relation_oids(relation.oid).to_vec();
    while let Some(oid) = pending_descendants.pop() {
        if let Some(child) = catalog.relation_by_oid(oid)
            && !relatives.iter().any(|relative| relative.oid == oid)
        {
            relatives.push(child);
            pending_descendants.extend(catalog.child_relation_oids(oid));
        }
    }
    relatives
}

pub(crate) fn all_columns(relation: Option<&Relation>) -> Vec<String> {
    relation.map_or(Vec::new(), |r| r.columns.iter().map(|c| c.name.clone()).collect())
}

/// Returns the columns of a parent table that decide which of its partitions or children holds a row.
pub(crate) fn partition_columns<'c>(
    table: &'c Relation,
    catalog: &'c Catalog,
) -> impl Iterator<Item = &'c writ_model::Column> {
    let all = &catalog.implicit_code().partition_columns;
    table.columns.iter().filter(|column| all.binary_search(&(table.oid, column.number)).is_ok())
}

/// Returns true if a relation has no parents and no children.
pub(crate) fn has_no_relatives(catalog: &Catalog, relation: &Relation) -> bool {
    relation.parents.is_empty() && catalog.child_relation_oids(relation.oid).is_empty()
}

/// Returns a relation and all of its partitions and inheritance children.
pub(crate) fn relation_and_descendants(catalog: &Catalog, oid: u32) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    let mut next = vec![oid];
    while let Some(oid) = next.pop() {
        if found.insert(oid) {
            next.extend(catalog.child_relation_oids(oid));
        }
    }
    found
}
