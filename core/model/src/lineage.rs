//! Column lineage: the sources of a statement's values, and the columns that select and order its
//! rows. Lineage is recorded, but policy cannot use it yet.
//!
//! Columns are identified by `pg_class.oid` and `attnum`. The relation names are in the `reads` and
//! `writes` of the statement facts. A view's columns are not traced further; its underlying
//! relations are in `reads`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::implicit_code::ImplicitCode;

/// One column of one relation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SourceColumn {
    /// `pg_class.oid`.
    pub relation: u32,
    /// `attnum`.
    pub column: i16,
}

/// A column, and one column that its values are derived from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DerivedColumn {
    /// The derived column.
    pub column: SourceColumn,
    /// The source column.
    pub from: SourceColumn,
}

/// Returns each generated column with each column that its expression reads.
#[must_use]
pub fn generated_columns(code: &ImplicitCode) -> BTreeSet<DerivedColumn> {
    let mut found = BTreeSet::new();
    for dependency in code.dependencies.iter().filter(|it| it.column > 0) {
        let column = SourceColumn { relation: dependency.relation, column: dependency.column };
        let from = SourceColumn { relation: dependency.source, column: dependency.source_column };
        found.insert(DerivedColumn { column, from });
    }
    found
}

/// The way in which a value is derived from its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Derivation {
    /// It has no sources.
    Constant,
    /// It is the source.
    Identity,
    /// It is computed from one row of each source.
    Transform,
    /// It is computed from many rows.
    Aggregate,
    /// Not known: it may come from any column that the statement reads.
    Unknown,
}

/// A column of a query or of a temporary table, with its lineage.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TracedColumn {
    /// The column's name. It is empty if it is not known.
    pub name: String,
    /// The origin of its values.
    pub value: ValueLineage,
}

/// The lineage of one result column or stored value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ValueLineage {
    /// The way in which the value is derived.
    pub derivation: Derivation,
    /// The source columns, sorted.
    pub sources: Vec<SourceColumn>,
}

/// A use of a column other than returning or storing it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IndirectUse {
    /// It filters rows: WHERE, HAVING, ON CONFLICT, WHEN.
    Filter,
    /// It joins rows.
    Join,
    /// GROUP BY, DISTINCT, UNION, PARTITION BY.
    Group,
    /// ORDER BY.
    Order,
}

/// The lineage of one query.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Lineage {
    /// The columns of the last query's result, in order.
    pub outputs: Vec<ValueLineage>,
    /// The columns written, each with the lineage of its new value.
    pub assignments: Vec<(SourceColumn, ValueLineage)>,
    /// The columns that filter, join, group or order rows, sorted.
    pub uses: Vec<(IndirectUse, SourceColumn)>,
    /// True if `uses` may be incomplete.
    pub partial: bool,
    /// True if a column gets its name or its values by position, through an alias list or a set operation. The
    /// positions are not certain, so `outputs` may lack a source.
    pub is_positional: bool,
}
