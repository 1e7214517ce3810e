//! What tools ask of `pg_catalog` for each column, where the engine cannot plan it and the answer is the same for all: no
//! column of the lake has a default, a sequence or a collation of its own, and no table a key, an index or a constraint. And
//! ordinary SQL that the engine plans otherwise than PostgreSQL.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, Join,
    JoinOperator, ObjectName, Query, Select, SelectItem, SetExpr, Statement, TableAliasColumnDef,
    TableFactor, Value, Visit, VisitMut, Visitor, VisitorMut, visit_relations,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;

use super::{lists, printed};
use crate::views::VIEWS;

/// The lake's tables that are no views.
const OTHER_TABLES: [&str; 4] = ["records", "checkpoints", "retirement", "erasures"];
/// Relations that say nothing of the lake's columns.
const EMPTY: [&str; 6] = [
    "pg_catalog.pg_cursors",
    "pg_catalog.pg_attrdef",
    "pg_catalog.pg_sequence",
    "pg_catalog.pg_collation",
    "pg_catalog.pg_constraint",
    "pg_catalog.pg_index",
];
/// A column that this catalog does not have; it is NULL for views.
const UNKNOWN: &str = "reloptions";
/// What else is written in another way.
const OTHERWISE: [&str; 11] = [
    "::",
    "cast(",
    "'{",
    "array[",
    "''",
    "- -",
    "distinct",
    "escape",
    "array_to_string(",
    "similar",
    "generate_series(",
];
/// Functions that answer with a row where there is none.
const AGGREGATES: [&str; 7] = ["count(", "sum(", "min(", "max(", "avg(", "_agg(", "bool_"];
/// What SQLAlchemy compares a column's collation with.
const COLLATION_OF_TYPE: &str = "pg_catalog.pg_type.typcollation";

/// The text with NULL in place of such questions; `None`: it has none.
pub(super) fn planned(text: &str) -> Option<String> {
    let lower = text.to_lowercase();
    let mut words = EMPTY.iter().chain(&OTHERWISE).chain([&UNKNOWN]);
    if !words.any(|word| lower.contains(word)) && lower.matches("select").count() < 2 {
        return None;
    }
    let mut statements = Parser::parse_sql(&PostgreSqlDialect {}, text).ok()?;
    // What tools ask of the catalog is known to the engine's catalog by its words, and names its columns itself.
    let is_catalog = |name: &ObjectName| {
        let name = name.to_string().to_lowercase().replace('"', "");
        match name.starts_with("pg_") || name.starts_with("information_schema.") {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    };
    let is_of_lake = |name: &ObjectName| {
        let name =
            name.0.last().and_then(|last| last.as_ident()).map(|last| last.value.to_lowercase());
        let mut tables = VIEWS.iter().map(|(table, _)| table).chain(&OTHER_TABLES);
        match tables.any(|table| Some(*table) == name.as_deref()) {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    };
    let is_of_records = visit_relations(&statements, is_catalog).is_continue()
        || visit_relations(&statements, is_of_lake).is_break();
    let mut known = Known {
        answered: printed::keep(&mut statements),
        renames: !lower.contains("pg_catalog."),
        is_of_records,
    };
    for statement in &mut statements {
        if let Statement::Query(query) = statement
            && let Some(columns) = without_rows(query)
        {
            let parameters = Parameters::of(query).read();
            let nothing = format!("SELECT {columns} WHERE false{parameters}");
            **query = Parser::new(&PostgreSqlDialect {})
                .try_with_sql(&nothing)
                .ok()?
                .parse_query()
                .map(|q| *q)
                .ok()?;
            known.answered = true;
        }
    }
    let _: ControlFlow<()> = VisitMut::visit(&mut statements, &mut known);
    printed::keep(&mut statements);
    let texts = || statements.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    known.answered.then(texts)
}

struct Known {
    answered: bool,
    renames: bool,
    /// Whether the text reads a table of the lake, or no catalog.
    is_of_records: bool,
}

impl VisitorMut for Known {
    type Break = ();

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<()> {
        if let SetExpr::Select(select) = query.body.as_mut()
            && self.renames
        {
            for item in &mut select.projection {
                if let Some(named) = named_as_its_column(item) {
                    *item = named;
                    self.answered = true;
                }
            }
        }
        if let SetExpr::Select(select) = query.body.as_mut()
            && self.is_of_records
        {
            select.projection.iter_mut().for_each(|item| self.answered |= keep_subquery(item));
        }
        ControlFlow::Continue(())
    }

    /// The column of `generate_series(1, 3) AS g` is called `g`.
    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<()> {
        if let TableFactor::Table { name, args: Some(_), alias: Some(alias), .. } = table
            && alias.columns.is_empty()
            && name.to_string().eq_ignore_ascii_case("generate_series")
        {
            let column = TableAliasColumnDef { name: alias.name.clone(), data_type: None };
            alias.columns.push(column);
            self.answered = true;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        self.answered |= lists::write_out(expr);
        let is_null = match expr {
            Expr::Subquery(query) => is_null(query),
            Expr::CompoundIdentifier(parts) => {
                parts.last().is_some_and(|column| column.value == UNKNOWN)
            }
            // Of options and of rights, which nothing here has.
            Expr::Function(function) => {
                let text = function.to_string().to_lowercase();
                text.trim_start_matches("pg_catalog.").starts_with("array_to_string(")
                    && (text.contains(UNKNOWN) || text.contains("acl"))
            }
            _ => false,
        };
        if is_null {
            *expr = Parameters::of(expr).nothing();
            self.answered = true;
        } else if let Some(text) = with_a_backslash(expr)
            .or_else(|| as_a_pattern(expr))
            .or_else(|| before_and(expr))
            .or_else(|| lists::with_null(expr))
        {
            *expr = text;
            self.answered = true;
        }
        ControlFlow::Continue(())
    }
}

/// The library helps tools with the catalog by writing NULL for a subquery that is a column of the answer, or by taking its first row. In one
/// more pair of brackets it finds none. Whether this is such a column.
fn keep_subquery(item: &mut SelectItem) -> bool {
    let (SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }) = item else {
        return false;
    };
    let is_subquery = matches!(expr, Expr::Subquery(_));
    if is_subquery {
        *expr = Expr::Nested(Box::new(expr.clone()));
    }
    is_subquery
}

/// `time::date` is called `time`, and ORDER BY time means that.
fn named_as_its_column(item: &SelectItem) -> Option<SelectItem> {
    let SelectItem::UnnamedExpr(expr @ Expr::Cast { expr: column, .. }) = item else { return None };
    let alias = match column.as_ref() {
        Expr::Identifier(name) => name.clone(),
        Expr::CompoundIdentifier(parts) => parts.last()?.clone(),
        _ => return None,
    };
    Some(SelectItem::ExprWithAlias { expr: expr.clone(), alias })
}

/// `LIKE … ESCAPE '/'`: the engine knows the backslash alone.
fn with_a_backslash(expr: &Expr) -> Option<Expr> {
    let mut expr = expr.clone();
    let (Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. }) =
        &mut expr
    else {
        return None;
    };
    // It is written out several times, so it must not hold another of its kind.
    let escape = escape_char.take().map(|escape| escape.to_string());
    let escape = escape.filter(|escape| !escape.contains(" ESCAPE "))?;
    if escape == r"'\'" {
        return Some(expr);
    }
    // Twice in a row it stands for itself: a letter that nobody writes keeps that place meanwhile.
    let kept = format!(r"replace(replace({pattern}, '\', '\\'), {escape} || {escape}, chr(1))");
    let text = format!(r"replace(replace({kept}, {escape}, '\'), chr(1), '\' || {escape})");
    **pattern = parsed(&text)?;
    Some(expr)
}

/// `SIMILAR TO 'a%'`: the engine would take the text for a regular expression.
fn as_a_pattern(expr: &Expr) -> Option<Expr> {
    let Expr::SimilarTo { negated, expr, pattern, escape_char: None } = expr else { return None };
    let plain = ['.', '^', '$'].iter().fold(pattern.to_string(), |pattern, letter| {
        format!(r"replace({pattern}, '{letter}', '\{letter}')")
    });
    let matches = if *negated { "!~" } else { "~" };
    let pattern = format!("replace(replace({plain}, '%', '.*'), '_', '.')");
    parsed(&format!("({expr}) {matches} concat('^(?s:', {pattern}, ')$')"))
}

/// `a IS DISTINCT FROM b AND c`: the parser would compare `a` with all that follows.
fn before_and(expr: &Expr) -> Option<Expr> {
    let joins = |it: &Expr| {
        matches!(it, Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. })
    };
    let (Expr::IsDistinctFrom(left, right) | Expr::IsNotDistinctFrom(left, right)) = expr else {
        return None;
    };
    let mut all = joins(right).then(|| Expr::clone(right))?;
    let mut first = &mut all;
    while joins(first) {
        let Expr::BinaryOp { left, .. } = first else { return None };
        first = left;
    }
    let is_negated = matches!(expr, Expr::IsNotDistinctFrom(..));
    let compared = if is_negated { Expr::IsNotDistinctFrom } else { Expr::IsDistinctFrom };
    *first = Expr::Nested(Box::new(compared(left.clone(), Box::new(first.clone()))));
    Some(all)
}

fn parsed(expr: &str) -> Option<Expr> {
    Parser::new(&PostgreSqlDialect {}).try_with_sql(expr).ok()?.parse_expr().ok()
}

/// The parameters of what gives way to NULL, with their types. The client sends a value for each, and they are told apart by
/// their place among all.
#[derive(Default)]
struct Parameters(Vec<String>);

impl Parameters {
    fn of(node: &impl Visit) -> Self {
        let mut found = Self::default();
        let _: ControlFlow<()> = Visit::visit(node, &mut found);
        found
    }

    fn nothing(&self) -> Expr {
        let kept = (!self.0.is_empty())
            .then(|| parsed(&format!("CASE WHEN {} THEN NULL END", self.are_read())));
        kept.flatten().unwrap_or_else(|| Expr::value(Value::Null))
    }

    fn read(&self) -> String {
        match self.0.is_empty() {
            true => String::new(),
            false => format!(" AND ({})", self.are_read()),
        }
    }

    fn are_read(&self) -> String {
        self.0.iter().map(|value| format!("{value} IS NULL")).collect::<Vec<_>>().join(" OR ")
    }
}

impl Visitor for Parameters {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<()> {
        let mut typed = |value: &Expr, sort: &str| {
            if is_parameter(value) {
                self.0.push(format!("{value}::{sort}"));
            }
        };
        match expr {
            Expr::Cast { expr: value, data_type, .. } => typed(value, &data_type.to_string()),
            // SQLAlchemy gives no types to what it looks for by oid, nor to whether something is to be printed well.
            Expr::InList { list, .. } => list.iter().for_each(|value| typed(value, "BIGINT")),
            Expr::Function(function) => {
                if let FunctionArguments::List(given) = &function.args {
                    given.args.iter().for_each(|argument| {
                        if let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument {
                            typed(value, "BOOLEAN");
                        }
                    });
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }
}

fn is_parameter(expr: &Expr) -> bool {
    matches!(expr, Expr::Value(value) if matches!(value.value, Value::Placeholder(_)))
}

fn is_null(query: &Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let [table] = &select.from[..] else { return false };
    let TableFactor::Table { name, .. } = &table.relation else { return false };
    let [value] = &select.projection[..] else { return false };
    let is_empty = EMPTY.contains(&name.to_string().as_str()) && !counts(value);
    is_empty || value.to_string() == COLLATION_OF_TYPE
}

/// The columns of a query that has no rows because of what it reads from.
fn without_rows(query: &Query) -> Option<String> {
    let SetExpr::Select(select) = query.body.as_ref() else { return None };
    let column = |item: &SelectItem| match item {
        SelectItem::ExprWithAlias { alias, .. } => Some(format!("NULL AS {alias}")),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => {
            parts.last().map(|name| format!("NULL AS {name}"))
        }
        SelectItem::UnnamedExpr(Expr::Identifier(name)) => Some(format!("NULL AS {name}")),
        SelectItem::UnnamedExpr(_) => Some("NULL".to_owned()),
        _ => None,
    };
    let columns = select.projection.iter().map(column).collect::<Option<Vec<_>>>()?;
    is_empty(select).then(|| columns.join(", "))
}

/// Whether there is a row without groups: of how many there are of nothing.
fn counts(item: &SelectItem) -> bool {
    let text = item.to_string().to_lowercase();
    AGGREGATES.iter().any(|function| text.contains(function))
}

fn is_empty(select: &Select) -> bool {
    let groups = !matches!(&select.group_by, GroupByExpr::Expressions(by, _) if by.is_empty());
    let [table] = &select.from[..] else { return false };
    let joins = |join: &Join| {
        matches!(join.join_operator, JoinOperator::Join(_) | JoinOperator::Inner(_))
            && has_no_rows(&join.relation)
    };
    let only_left = table.joins.iter().all(|join| {
        use JoinOperator as J;
        matches!(join.join_operator, J::Join(_) | J::Inner(_) | J::Left(_) | J::LeftOuter(_))
    });
    only_left
        && (has_no_rows(&table.relation) || table.joins.iter().any(joins))
        && (groups || !select.projection.iter().any(counts))
}

fn has_no_rows(table: &TableFactor) -> bool {
    match table {
        TableFactor::Table { name, .. } => EMPTY.contains(&name.to_string().as_str()),
        TableFactor::Derived { subquery, .. } => match subquery.body.as_ref() {
            SetExpr::Select(select) => is_empty(select),
            _ => false,
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_column_has_is_not_asked() {
        let of = |column: &str| format!("SELECT {column} FROM pg_catalog.pg_attribute AS a");
        let default = "(SELECT d.adbin FROM pg_catalog.pg_attrdef AS d WHERE d.adnum = a.attnum)";
        assert_eq!(planned(&of(default)), Some(of("NULL")));
        let name = "(SELECT t.typname FROM pg_catalog.pg_type AS t WHERE t.oid = a.atttypid)";
        assert_eq!(planned(&of(name)), None);
        let number =
            "(SELECT count(*) FROM pg_catalog.pg_index AS i WHERE i.indrelid = a.attrelid)";
        assert_eq!(planned(&of(number)), None, "0, and not nothing");
    }

    #[test]
    fn what_a_client_sends_keeps_its_place() {
        let sequence = "pg_catalog.pg_sequence";
        let text = format!(
            "SELECT (SELECT concat($1::VARCHAR, s.seqmin) FROM {sequence} AS s), a.n = $2::INTEGER FROM a"
        );
        assert_eq!(
            planned(&text).as_deref(),
            Some("SELECT CASE WHEN $1::VARCHAR IS NULL THEN NULL END, a.n = $2::INTEGER FROM a")
        );
        let none = format!("SELECT a.n FROM {sequence} AS a WHERE a.n = $1::INTEGER");
        let expected = "SELECT NULL AS n WHERE false AND ($1::INTEGER IS NULL)";
        assert_eq!(planned(&none).as_deref(), Some(expected));
    }

    #[test]
    fn ordinary_sql_means_what_it_means_to_postgresql() {
        for (text, expected) in [
            (
                "SELECT s.time::DATE, n FROM s ORDER BY time",
                "SELECT s.time::DATE AS time, n FROM s ORDER BY time",
            ),
            (
                "SELECT g FROM generate_series(1, 3) AS g",
                "SELECT g FROM generate_series(1, 3) AS g (g)",
            ),
            (
                "SELECT 1 FROM s WHERE a NOT LIKE 'pg/_' || '%' ESCAPE '/'",
                r"SELECT 1 FROM s WHERE a NOT LIKE replace(replace(replace(replace('pg/_' || '%', '\', '\\'), '/' || '/', chr(1)), '/', '\'), chr(1), '\' || '/')",
            ),
        ] {
            assert_eq!(planned(text).as_deref(), Some(expected));
        }
        assert_eq!(planned("SELECT (a + 1)::INT FROM s"), None);
    }

    #[test]
    fn tables_without_keys_and_indexes_are_said_to_have_none() {
        let of = |from: &str| planned(&format!("SELECT a.relname, a.oid AS \"Id\" FROM {from}"));
        let nothing = "SELECT NULL AS relname, NULL AS \"Id\" WHERE false";
        let index = "pg_catalog.pg_index";
        for from in [
            format!("{index} AS a"),
            format!("pg_catalog.pg_class AS a JOIN {index} AS i ON a.oid = i.indrelid"),
            format!("(SELECT * FROM {index}) AS a LEFT JOIN pg_catalog.pg_class AS c ON true"),
        ] {
            assert_eq!(of(&from).as_deref(), Some(nothing), "{from}");
        }
        assert_eq!(of(&format!("pg_catalog.pg_class AS a LEFT JOIN {index} AS i ON true")), None);
        assert_eq!(planned(&format!("SELECT count(*) AS n FROM {index}")), None, "one row");
    }
}
