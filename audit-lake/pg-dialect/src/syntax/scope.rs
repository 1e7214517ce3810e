//! Name resolution, by PostgreSQL's rules.
//!
//! DataFusion's rules differ, so it receives only unambiguous names. Every column is qualified with
//! its table, and every table gets a name that no enclosing table has.

use std::cell::Cell;
use std::rc::Rc;

use datafusion::common::utils::datafusion_strsim::levenshtein;
use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{Expr, Ident, TableAlias, TableAliasColumnDef};
use writ_model::sqlstate::{SqlState, UNDEFINED_COLUMN, UNDEFINED_TABLE};

use super::{call, exact, folded, null, number, text};
use crate::error::{AMBIGUOUS_COLUMN, INVALID_REFERENCE, fault, quoted};
use crate::typing::WHOLE_ROW;
use crate::{MARK, shown};

/// The maximum edit distance at which an unknown column name is treated as a typo.
const SLIP_LETTERS_MAX: usize = 2;

/// A column of a table, or a column merged by `USING`.
pub(super) struct ScopeColumn {
    /// The name that the statement uses.
    pub(super) name: String,
    /// The expression that DataFusion evaluates.
    pub(super) value: Expr,
}

/// A table, a subquery or a function in `FROM`.
pub(super) struct ScopeTable {
    name: String,
    pub(super) columns: Vec<Rc<ScopeColumn>>,
    origin: TableOrigin,
    /// True if the table is on the nullable side of an outer join.
    is_optional: Cell<bool>,
}

/// The kind of a `FROM` item, which determines how its name may be used.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum TableOrigin {
    /// A stored table without an alias. Its name may be schema-qualified.
    Stored,
    /// A function. If it has one column, the table name also refers to that column.
    Function,
    Other,
}

/// The tables and columns that a `FROM` clause, or a part of one, makes visible.
#[derive(Clone, Default)]
pub(super) struct NameScope {
    tables: Vec<Rc<ScopeTable>>,
    /// The columns that `*` expands to and that an unqualified name can refer to.
    pub(super) columns: Vec<Rc<ScopeColumn>>,
}

/// The scopes that enclose a part of a statement, innermost last.
#[derive(Default)]
pub(super) struct ScopeStack(pub(super) Vec<NameScope>);

/// Normalizes an identifier for comparison: folds its case and truncates it, as PostgreSQL does.
pub(super) fn name(said: &Ident) -> String {
    shown(&folded(said)).to_owned()
}

/// Returns the plan's names for `columns` under `alias`. Afterwards the alias names either every
/// column or none.
pub(super) fn renamed(alias: &mut TableAlias, columns: Vec<String>) -> Result<Vec<String>> {
    let (has, said) = (columns.len(), alias.columns.len());
    if said == 0 {
        return Ok(columns);
    }
    if said > has {
        let table = quoted(&name(&alias.name));
        let text =
            format!("table {table} has {has} columns available but {said} columns specified");
        return Err(fault(INVALID_REFERENCE, text));
    }
    let names = alias.columns.iter().map(|column| name(&column.name));
    let names = names.chain(columns[said..].iter().map(|own| shown(own).to_owned()));
    let all: Vec<String> = names.zip(0..).map(|(own, at)| unused(&own, at, &columns)).collect();
    let column = |own| TableAliasColumnDef { name: exact(own), data_type: None };
    alias.columns = all.iter().map(column).collect();
    Ok(all)
}

/// Returns a name for the column at index `at` that differs from its siblings' names and from the
/// input columns in `taken`.
pub(super) fn unused(name: &str, at: usize, taken: &[String]) -> String {
    let mut name = format!("{name}{MARK}{at}");
    while taken.contains(&name) {
        name.push('a');
    }
    name
}

/// Returns the plan's name for the column, if `value` is a column reference.
pub(super) fn field(value: &Expr) -> Option<&String> {
    if let Expr::CompoundIdentifier(parts) = value { Some(&parts.last()?.value) } else { None }
}

/// Finds the column with this name. Fails if there are several.
pub(super) fn only<'c>(
    columns: &'c [Rc<ScopeColumn>],
    name: &str,
) -> Result<Option<&'c Rc<ScopeColumn>>> {
    let mut named = columns.iter().filter(|column| column.name == name);
    match (named.next(), named.next()) {
        (found, None) => Ok(found),
        _ => {
            Err(fault(AMBIGUOUS_COLUMN, format!("column reference {} is ambiguous", quoted(name))))
        }
    }
}

fn no_column<'c>(name: &str, among: impl Iterator<Item = &'c Rc<ScopeColumn>>) -> DataFusionError {
    let nearest = among.map(|column| (levenshtein(name, &column.name), &column.name)).min();
    let hint = nearest
        .filter(|(letters, _)| *letters <= SLIP_LETTERS_MAX.min(name.len() / 2))
        .map_or_else(
            || "\\d TABLE lists a table's columns".to_owned(),
            |(_, meant)| format!("perhaps you meant {}", quoted(meant)),
        );
    fault(UNDEFINED_COLUMN, format!("column {} does not exist; {hint}", quoted(name)))
}

impl ScopeTable {
    /// Returns the expression that the bare table name refers to.
    pub(super) fn row(&self) -> Expr {
        if let (TableOrigin::Function, [one]) = (self.origin, &self.columns[..]) {
            return one.value.clone();
        }
        let members = self.columns.iter().flat_map(|it| [text(&it.name), it.value.clone()]);
        let mut json = call("json of row", members);
        if self.is_optional.get() {
            let known = call("num_nonnulls", self.columns.iter().map(|it| it.value.clone()));
            json = call("case when", [call(">", [known, number(0)]), json, null()]);
        }
        call(WHOLE_ROW, [json])
    }
}

impl NameScope {
    /// Creates the scope of one table at query nesting level `depth`, and replaces its alias with
    /// the name used in the plan.
    pub(super) fn of(
        alias: &mut TableAlias,
        columns: Vec<String>,
        origin: TableOrigin,
        depth: usize,
    ) -> Result<Self> {
        let (columns, name) = (renamed(alias, columns)?, folded(&alias.name));
        alias.name = exact(format!("{name}{MARK}t{depth}"));
        let column = |own: String| {
            let value = Expr::CompoundIdentifier(vec![alias.name.clone(), exact(&own)]);
            Rc::new(ScopeColumn { name: shown(&own).to_owned(), value })
        };
        let columns: Vec<_> = columns.into_iter().map(column).collect();
        let table =
            ScopeTable { name, columns: columns.clone(), origin, is_optional: Cell::default() };
        Ok(Self { tables: vec![Rc::new(table)], columns })
    }

    /// Returns the number of tables.
    pub(super) fn tables(&self) -> usize {
        self.tables.len()
    }

    /// Concatenates two scopes.
    pub(super) fn beside(&self, right: &Self) -> Self {
        let tables = [&self.tables[..], &right.tables].concat();
        Self { tables, columns: [&self.columns[..], &right.columns].concat() }
    }

    /// Concatenates two scopes of the same `FROM` clause. Fails on a duplicate table name.
    pub(super) fn and(&self, right: &Self) -> Result<Self> {
        let is_known =
            |table: &&Rc<ScopeTable>| self.tables.iter().any(|own| own.name == table.name);
        if let Some(twice) = right.tables.iter().find(is_known) {
            let text = format!("table name {} specified more than once", quoted(&twice.name));
            return Err(fault(SqlState("42712"), text));
        }
        Ok(self.beside(right))
    }

    /// Marks all tables as being on the nullable side of an outer join.
    pub(super) fn make_optional(&self) {
        self.tables.iter().for_each(|table| table.is_optional.set(true));
    }

    /// Returns the columns of all tables, including those that `USING` has merged.
    pub(super) fn values(&self) -> impl Iterator<Item = &Expr> {
        self.tables.iter().flat_map(|table| &table.columns).map(|column| &column.value)
    }
}

impl ScopeStack {
    /// Resolves `t` or `schema.t`. A database name is ignored, because a client may choose it
    /// freely.
    pub(super) fn table(&self, path: &[Ident]) -> Result<&ScopeTable> {
        let own = path.last().map(folded).unwrap_or_default();
        let mut all = self.0.iter().rev().flat_map(|scope| &scope.tables);
        let found =
            all.find(|it| it.name == own && (path.len() == 1 || it.origin == TableOrigin::Stored));
        found.map(Rc::as_ref).ok_or_else(|| {
            fault(UNDEFINED_TABLE, format!("missing FROM-clause entry for table {}", quoted(&own)))
        })
    }

    /// Resolves `x`, `t.x`, or the whole-row reference `t`.
    pub(super) fn value(&self, path: &[Ident]) -> Result<Expr> {
        let own = path.last().map(name).unwrap_or_default();
        if let [table @ .., _] = path
            && !table.is_empty()
        {
            let columns = &self.table(table)?.columns;
            let found = only(columns, &own)?.map(|column| column.value.clone());
            return found.ok_or_else(|| no_column(&own, columns.iter()));
        }
        for scope in self.0.iter().rev() {
            if let Some(column) = only(&scope.columns, &own)? {
                return Ok(column.value.clone());
            }
        }
        let all = self.0.iter().flat_map(|scope| &scope.columns);
        self.table(path).map(ScopeTable::row).map_err(|_| no_column(&own, all))
    }
}
