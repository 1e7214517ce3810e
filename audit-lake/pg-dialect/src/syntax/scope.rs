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

use super::{call, fold_ident, null, number_lit, quoted_ident, string_lit};
use crate::error::{AMBIGUOUS_COLUMN, INVALID_COLUMN_REFERENCE, pg_error, quote_for_error};
use crate::typing::WHOLE_ROW_PLACEHOLDER;
use crate::{SUFFIX_MARKER, client_column_name};

/// The maximum edit distance at which an unknown column name is treated as a typo.
const TYPO_EDIT_DISTANCE_MAX: usize = 2;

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
    is_nullable: Cell<bool>,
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
pub(super) fn fold_and_truncate_ident(ident: &Ident) -> String {
    client_column_name(&fold_ident(ident)).to_owned()
}

/// Returns the plan's names for `columns` under `alias`. Afterwards the alias names either every
/// column or none.
pub(super) fn apply_column_aliases(
    alias: &mut TableAlias,
    columns: Vec<String>,
) -> Result<Vec<String>> {
    let available = columns.len();
    let specified = alias.columns.len();
    if specified == 0 {
        return Ok(columns);
    }
    if specified > available {
        let table = quote_for_error(&fold_and_truncate_ident(&alias.name));
        let message = format!(
            "table {table} has {available} columns available but {specified} columns specified"
        );
        return Err(pg_error(INVALID_COLUMN_REFERENCE, message));
    }

    // Columns beyond the alias list keep their names. Each name gets a suffix that makes it unique,
    // because DataFusion rejects duplicates.
    let mut plan_names = Vec::new();
    for (index, column) in columns.iter().enumerate() {
        let name = match alias.columns.get(index) {
            Some(column_alias) => fold_and_truncate_ident(&column_alias.name),
            None => client_column_name(column).to_owned(),
        };
        plan_names.push(unique_column_name(&name, index, &columns));
    }

    alias.columns = plan_names
        .iter()
        .map(|name| TableAliasColumnDef { name: quoted_ident(name), data_type: None })
        .collect();
    Ok(plan_names)
}

/// Returns a name for the column at index `at` that differs from its siblings' names and from the
/// input columns in `taken`.
pub(super) fn unique_column_name(name: &str, at: usize, taken: &[String]) -> String {
    let mut name = format!("{name}{SUFFIX_MARKER}{at}");
    while taken.contains(&name) {
        name.push('a');
    }
    name
}

/// Returns the plan's name for the column, if `value` is a column reference.
pub(super) fn referenced_column_name(value: &Expr) -> Option<&String> {
    if let Expr::CompoundIdentifier(parts) = value { Some(&parts.last()?.value) } else { None }
}

/// Finds the column with this name. Fails if there are several.
pub(super) fn find_unambiguous_column<'c>(
    columns: &'c [Rc<ScopeColumn>],
    name: &str,
) -> Result<Option<&'c Rc<ScopeColumn>>> {
    let mut named = columns.iter().filter(|column| column.name == name);
    match (named.next(), named.next()) {
        (found, None) => Ok(found),
        _ => Err(pg_error(
            AMBIGUOUS_COLUMN,
            format!("column reference {} is ambiguous", quote_for_error(name)),
        )),
    }
}

fn unknown_column_error<'c>(
    name: &str,
    among: impl Iterator<Item = &'c Rc<ScopeColumn>>,
) -> DataFusionError {
    let nearest = among.map(|column| (levenshtein(name, &column.name), &column.name)).min();
    let hint = nearest
        .filter(|(letters, _)| *letters <= TYPO_EDIT_DISTANCE_MAX.min(name.len() / 2))
        .map_or_else(
            || "\\d TABLE lists a table's columns".to_owned(),
            |(_, meant)| format!("perhaps you meant {}", quote_for_error(meant)),
        );
    pg_error(UNDEFINED_COLUMN, format!("column {} does not exist; {hint}", quote_for_error(name)))
}

impl ScopeTable {
    /// Returns the expression that the bare table name refers to.
    pub(super) fn whole_row_expr(&self) -> Expr {
        if let (TableOrigin::Function, [one]) = (self.origin, &self.columns[..]) {
            return one.value.clone();
        }
        let members = self.columns.iter().flat_map(|it| [string_lit(&it.name), it.value.clone()]);
        let mut json = call("json of row", members);
        if self.is_nullable.get() {
            let known = call("num_nonnulls", self.columns.iter().map(|it| it.value.clone()));
            json = call("case when", [call(">", [known, number_lit(0)]), json, null()]);
        }
        call(WHOLE_ROW_PLACEHOLDER, [json])
    }
}

impl NameScope {
    /// Creates the scope of one table at query nesting level `depth`, and replaces its alias with
    /// the name used in the plan.
    pub(super) fn for_table(
        alias: &mut TableAlias,
        columns: Vec<String>,
        origin: TableOrigin,
        depth: usize,
    ) -> Result<Self> {
        let columns = apply_column_aliases(alias, columns)?;
        let name = fold_ident(&alias.name);
        alias.name = quoted_ident(format!("{name}{SUFFIX_MARKER}t{depth}"));
        let column = |own: String| {
            let value = Expr::CompoundIdentifier(vec![alias.name.clone(), quoted_ident(&own)]);
            Rc::new(ScopeColumn { name: client_column_name(&own).to_owned(), value })
        };
        let columns: Vec<_> = columns.into_iter().map(column).collect();
        let table =
            ScopeTable { name, columns: columns.clone(), origin, is_nullable: Cell::default() };
        Ok(Self { tables: vec![Rc::new(table)], columns })
    }

    /// Returns the number of tables.
    pub(super) fn table_count(&self) -> usize {
        self.tables.len()
    }

    /// Concatenates two scopes.
    pub(super) fn concat(&self, right: &Self) -> Self {
        let tables = [&self.tables[..], &right.tables].concat();
        Self { tables, columns: [&self.columns[..], &right.columns].concat() }
    }

    /// Concatenates two scopes of the same `FROM` clause. Fails on a duplicate table name.
    pub(super) fn concat_rejecting_duplicates(&self, right: &Self) -> Result<Self> {
        let is_known =
            |table: &&Rc<ScopeTable>| self.tables.iter().any(|own| own.name == table.name);
        if let Some(twice) = right.tables.iter().find(is_known) {
            let text =
                format!("table name {} specified more than once", quote_for_error(&twice.name));
            return Err(pg_error(SqlState("42712"), text));
        }
        Ok(self.concat(right))
    }

    /// Marks all tables as being on the nullable side of an outer join.
    pub(super) fn mark_tables_nullable(&self) {
        self.tables.iter().for_each(|table| table.is_nullable.set(true));
    }

    /// Returns the columns of all tables, including those that `USING` has merged.
    pub(super) fn column_exprs(&self) -> impl Iterator<Item = &Expr> {
        self.tables.iter().flat_map(|table| &table.columns).map(|column| &column.value)
    }
}

impl ScopeStack {
    /// Resolves `t` or `schema.t`. A database name is ignored, because a client may choose it
    /// freely.
    pub(super) fn resolve_table(&self, path: &[Ident]) -> Result<&ScopeTable> {
        let own = path.last().map(fold_ident).unwrap_or_default();
        let mut all = self.0.iter().rev().flat_map(|scope| &scope.tables);
        let found =
            all.find(|it| it.name == own && (path.len() == 1 || it.origin == TableOrigin::Stored));
        found.map(Rc::as_ref).ok_or_else(|| {
            pg_error(
                UNDEFINED_TABLE,
                format!("missing FROM-clause entry for table {}", quote_for_error(&own)),
            )
        })
    }

    /// Resolves `x`, `t.x`, or the whole-row reference `t`.
    pub(super) fn resolve_column(&self, path: &[Ident]) -> Result<Expr> {
        let own = path.last().map(fold_and_truncate_ident).unwrap_or_default();
        if let [table @ .., _] = path
            && !table.is_empty()
        {
            let columns = &self.resolve_table(table)?.columns;
            let found = find_unambiguous_column(columns, &own)?.map(|column| column.value.clone());
            return found.ok_or_else(|| unknown_column_error(&own, columns.iter()));
        }
        for scope in self.0.iter().rev() {
            if let Some(column) = find_unambiguous_column(&scope.columns, &own)? {
                return Ok(column.value.clone());
            }
        }
        let all = self.0.iter().flat_map(|scope| &scope.columns);
        self.resolve_table(path)
            .map(ScopeTable::whole_row_expr)
            .map_err(|_| unknown_column_error(&own, all))
    }
}
