//! What each name in a statement means, by PostgreSQL's rules. The engine has rules of its own, so it is left no choice: it gets each column with its
//! table, and each table under a name that no table around it has.

use std::cell::Cell;
use std::rc::Rc;

use datafusion::common::utils::datafusion_strsim::levenshtein;
use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::{Expr, Ident, TableAlias, TableAliasColumnDef};
use writ_model::sqlstate::{SqlState, UNDEFINED_COLUMN, UNDEFINED_TABLE};

use super::{call, exact, folded, null, number, text};
use crate::dialect::fault::{AMBIGUOUS_COLUMN, INVALID_REFERENCE, fault, quoted};
use crate::dialect::typing::WHOLE_ROW;
use crate::dialect::{MARK, shown};

/// An unknown name is taken for a slip where it differs from a column's by so many letters at most.
const SLIP_LETTERS_MAX: usize = 2;

/// A column of a table, or the one that `USING` makes of two.
pub(super) struct Column {
    /// As statements call it.
    pub(super) name: String,
    /// How the engine reads it.
    pub(super) value: Expr,
}

/// A table, a subquery or a function in `FROM`.
pub(super) struct Table {
    name: String,
    pub(super) columns: Vec<Rc<Column>>,
    origin: Origin,
    /// Whether an outer join may find no row in it.
    is_optional: Cell<bool>,
}

/// What else the name of a table may do.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Origin {
    /// It is the table's own, and may be said with a schema.
    Stored,
    /// That of a function with one column also means that column.
    Function,
    Other,
}

/// What a `FROM` brings, or a part of one.
#[derive(Clone, Default)]
pub(super) struct Scope {
    tables: Vec<Rc<Table>>,
    /// Those that `*` has, and that a name without a table may mean.
    pub(super) columns: Vec<Rc<Column>>,
}

/// Those around a part of a statement; the nearest is the last.
#[derive(Default)]
pub(super) struct Scopes(pub(super) Vec<Scope>);

/// As names are compared: PostgreSQL cuts long ones.
pub(super) fn name(said: &Ident) -> String {
    shown(&folded(said)).to_owned()
}

/// What the engine calls these columns under an alias, which gets a name for each or for none.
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

/// A name for the column at this place that none beside it has, and none of these, which it is made of.
pub(super) fn unused(name: &str, at: usize, taken: &[String]) -> String {
    let mut name = format!("{name}{MARK}{at}");
    while taken.contains(&name) {
        name.push('a');
    }
    name
}

/// What the engine calls the column, where an expression is one.
pub(super) fn field(value: &Expr) -> Option<&String> {
    if let Expr::CompoundIdentifier(parts) = value { Some(&parts.last()?.value) } else { None }
}

/// The one of these that has a name.
pub(super) fn only<'c>(columns: &'c [Rc<Column>], name: &str) -> Result<Option<&'c Rc<Column>>> {
    let mut named = columns.iter().filter(|column| column.name == name);
    match (named.next(), named.next()) {
        (found, None) => Ok(found),
        _ => {
            Err(fault(AMBIGUOUS_COLUMN, format!("column reference {} is ambiguous", quoted(name))))
        }
    }
}

fn no_column<'c>(name: &str, among: impl Iterator<Item = &'c Rc<Column>>) -> DataFusionError {
    let nearest = among.map(|column| (levenshtein(name, &column.name), &column.name)).min();
    let hint = nearest
        .filter(|(letters, _)| *letters <= SLIP_LETTERS_MAX.min(name.len() / 2))
        .map_or_else(
            || "\\d TABLE lists those of a table".to_owned(),
            |(_, meant)| format!("perhaps you meant {}", quoted(meant)),
        );
    fault(UNDEFINED_COLUMN, format!("column {} does not exist; {hint}", quoted(name)))
}

impl Table {
    /// What its name means where it stands alone.
    pub(super) fn row(&self) -> Expr {
        if let (Origin::Function, [one]) = (self.origin, &self.columns[..]) {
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

impl Scope {
    /// Of one table with these columns, inside so many queries. Its alias becomes that for the engine.
    pub(super) fn of(
        alias: &mut TableAlias,
        columns: Vec<String>,
        origin: Origin,
        depth: usize,
    ) -> Result<Self> {
        let (columns, name) = (renamed(alias, columns)?, folded(&alias.name));
        alias.name = exact(format!("{name}{MARK}t{depth}"));
        let column = |own: String| {
            let value = Expr::CompoundIdentifier(vec![alias.name.clone(), exact(&own)]);
            Rc::new(Column { name: shown(&own).to_owned(), value })
        };
        let columns: Vec<_> = columns.into_iter().map(column).collect();
        let table = Table { name, columns: columns.clone(), origin, is_optional: Cell::default() };
        Ok(Self { tables: vec![Rc::new(table)], columns })
    }

    /// How many it has.
    pub(super) fn tables(&self) -> usize {
        self.tables.len()
    }

    /// Both side by side.
    pub(super) fn beside(&self, right: &Self) -> Self {
        let tables = [&self.tables[..], &right.tables].concat();
        Self { tables, columns: [&self.columns[..], &right.columns].concat() }
    }

    /// The same in one `FROM`, which has no name twice.
    pub(super) fn and(&self, right: &Self) -> Result<Self> {
        let is_known = |table: &&Rc<Table>| self.tables.iter().any(|own| own.name == table.name);
        if let Some(twice) = right.tables.iter().find(is_known) {
            let text = format!("table name {} specified more than once", quoted(&twice.name));
            return Err(fault(SqlState("42712"), text));
        }
        Ok(self.beside(right))
    }

    /// An outer join may find no row in it.
    pub(super) fn make_optional(&self) {
        self.tables.iter().for_each(|table| table.is_optional.set(true));
    }

    /// The columns of its tables, also those that `USING` has merged.
    pub(super) fn values(&self) -> impl Iterator<Item = &Expr> {
        self.tables.iter().flat_map(|table| &table.columns).map(|column| &column.value)
    }
}

impl Scopes {
    /// `t` or `schema.t`. A client may call the database as it likes.
    pub(super) fn table(&self, path: &[Ident]) -> Result<&Table> {
        let own = path.last().map(folded).unwrap_or_default();
        let mut all = self.0.iter().rev().flat_map(|scope| &scope.tables);
        let found =
            all.find(|it| it.name == own && (path.len() == 1 || it.origin == Origin::Stored));
        found.map(Rc::as_ref).ok_or_else(|| {
            fault(UNDEFINED_TABLE, format!("missing FROM-clause entry for table {}", quoted(&own)))
        })
    }

    /// `x`, `t.x`, or `t` for its whole row.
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
        self.table(path).map(Table::row).map_err(|_| no_column(&own, all))
    }
}
