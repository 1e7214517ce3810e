//! Normalizes `FROM` items and the outer clauses of a query.

use std::ops::ControlFlow;

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, LimitClause, ObjectName,
    Query, SetExpr, TableAlias, TableAliasColumnDef, TableFactor, TableWithJoins, Value, Values,
    visit_expressions, visit_relations,
};
use writ_model::sqlstate::SYNTAX_ERROR;

use super::{
    build_function_node, expressions, fold_ident, number_lit, query_from_template, quoted_ident,
    read_only_error, unqualified_builtin_name,
};
use crate::error::{pg_error, unsupported};
use crate::{SUFFIX_MARKER, catalog, tokens};

pub(crate) fn query_from_body(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Returns a placeholder for a query body that was moved out.
pub(super) fn placeholder_query_body() -> SetExpr {
    SetExpr::Values(Values { explicit_row: false, value_keyword: false, rows: Vec::new() })
}

pub(crate) fn derived_table(query: Query, alias: Option<TableAlias>) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery: Box::new(query), alias, sample: None }
}

pub(super) fn table_alias(name: &str, columns: &[&str]) -> TableAlias {
    let columns = columns
        .iter()
        .map(|name| TableAliasColumnDef { name: quoted_ident(*name), data_type: None })
        .collect();
    TableAlias { explicit: true, name: quoted_ident(name), columns, at: None }
}

/// Parses an internal query and replaces its first table with `table`.
pub(super) fn parse_query_replacing_table(sql: &str, table: TableFactor) -> Result<Query> {
    let mut query = tokens::parse_query(sql)?;
    if let SetExpr::Select(select) = query.body.as_mut()
        && let Some(from) = select.from.first_mut()
    {
        from.relation = table;
    }
    Ok(query)
}

/// Marks a query so that it is not wrapped. The marker is an empty `SETTINGS` clause, which
/// PostgreSQL lacks and DataFusion ignores.
fn exempt_query_from_wrapping(query: &mut Query) {
    query.settings = Some(Vec::new());
}

/// Removes parentheses around a whole query body, and merges the clauses inside them with those
/// outside.
fn unwrap_parenthesized_query(query: &mut Query) -> Result<()> {
    /// Moves a clause outward. Fails if it appears both inside and outside the parentheses.
    fn move_inner_clause_to_outer<T>(
        outer: &mut Option<T>,
        inner: Option<T>,
        clause_name: &str,
    ) -> Result<()> {
        let Some(inner_clause) = inner else { return Ok(()) };
        let outer_clause = outer.replace(inner_clause);
        if outer_clause.is_some() {
            let message = format!("multiple {clause_name} clauses not allowed");
            return Err(pg_error(SYNTAX_ERROR, message));
        }
        Ok(())
    }

    while let SetExpr::Query(parenthesized) = query.body.as_mut() {
        let placeholder = query_from_body(placeholder_query_body());
        let inner = std::mem::replace(parenthesized.as_mut(), placeholder);
        query.body = inner.body;
        query.locks.extend(inner.locks);
        move_inner_clause_to_outer(&mut query.with, inner.with, "WITH")?;
        move_inner_clause_to_outer(&mut query.order_by, inner.order_by, "ORDER BY")?;
        move_inner_clause_to_outer(&mut query.fetch, inner.fetch, "FETCH")?;

        // `LIMIT` and `OFFSET` share one syntax node, but each may come from a different level.
        match (&mut query.limit_clause, inner.limit_clause) {
            (
                Some(LimitClause::LimitOffset { limit, offset, .. }),
                Some(LimitClause::LimitOffset { limit: inner_limit, offset: inner_offset, .. }),
            ) => {
                move_inner_clause_to_outer(limit, inner_limit, "LIMIT")?;
                move_inner_clause_to_outer(offset, inner_offset, "OFFSET")?;
            }
            (outer, inner) => move_inner_clause_to_outer(outer, inner, "LIMIT")?,
        }
    }

    Ok(())
}

/// Normalizes a query's outer clauses. `VALUES` and set operations are moved into `FROM`, where
/// their column types are resolved.
pub(super) fn normalize_query(query: &mut Query) -> Result<()> {
    unwrap_parenthesized_query(query)?;

    // A locking clause such as `FOR UPDATE` counts as a write.
    if !query.locks.is_empty() {
        return Err(read_only_error());
    }

    rewrite_fetch_as_limit(query)?;
    exempt_recursive_ctes_from_wrapping(query);
    wrap_body_in_select(query)
}

/// Rewrites `FETCH FIRST n ROWS` as `LIMIT n`, where `n` defaults to 1.
fn rewrite_fetch_as_limit(query: &mut Query) -> Result<()> {
    let Some(fetch) = query.fetch.take() else { return Ok(()) };
    if fetch.with_ties || fetch.percent {
        return Err(unsupported("FETCH … WITH TIES; write rank()"));
    }

    let offset = match query.limit_clause.take() {
        Some(LimitClause::LimitOffset { limit: Some(_), .. }) => {
            return Err(pg_error(SYNTAX_ERROR, "multiple LIMIT clauses not allowed"));
        }
        Some(LimitClause::LimitOffset { offset, .. }) => offset,
        _ => None,
    };
    let limit = Some(fetch.quantity.unwrap_or_else(|| number_lit(1)));
    query.limit_clause = Some(LimitClause::LimitOffset { limit, offset, limit_by: Vec::new() });
    Ok(())
}

/// Exempts each `WITH` query that reads itself from wrapping, because it must keep its `UNION` at
/// the top level to be recursive.
fn exempt_recursive_ctes_from_wrapping(query: &mut Query) {
    if let Some(with) = &mut query.with
        && with.recursive
    {
        for cte in &mut with.cte_tables {
            if reads_relation(&cte.query, &fold_ident(&cte.alias.name)) {
                exempt_query_from_wrapping(&mut cte.query);
            }
        }
    }
}

/// Rewrites the query's body as `SELECT * FROM (body)`, unless it is a `SELECT` or is exempt.
fn wrap_body_in_select(query: &mut Query) -> Result<()> {
    // A `settings` clause marks a query as exempt.
    let is_exempt = query.settings.is_some();
    if is_exempt || matches!(*query.body, SetExpr::Select(_)) {
        return Ok(());
    }

    // The inner query must not be wrapped again.
    let body = std::mem::replace(&mut *query.body, placeholder_query_body());
    let mut inner = query_from_body(body);
    exempt_query_from_wrapping(&mut inner);
    let wrapper = parse_query_replacing_table("SELECT * FROM t", derived_table(inner, None))?;
    query.body = wrapper.body;
    Ok(())
}

/// Returns true if any of the joined tables is `LATERAL`.
pub(super) fn has_lateral(all: &TableWithJoins) -> bool {
    let mut tables = all.joins.iter().map(|join| &join.relation).chain([&all.relation]);
    tables.any(|table| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => has_lateral(table_with_joins),
        TableFactor::Derived { lateral, .. } => *lateral,
        _ => false,
    })
}

/// Rewrites table functions and catalog views as subqueries.
pub(super) fn expand_table_function_or_view(table: &mut TableFactor) -> Result<()> {
    match table {
        TableFactor::Table { sample: Some(_), .. }
        | TableFactor::Derived { sample: Some(_), .. } => return Err(unsupported("TABLESAMPLE")),
        TableFactor::Table { args: None, .. } => qualify_or_expand_catalog_table(table)?,
        TableFactor::Derived { .. } | TableFactor::NestedJoin { .. } => {}
        // The subquery that we generate for `generate_series` calls DataFusion's function of the
        // same name, under this reserved alias. Expanding that call again would never end.
        TableFactor::Table { alias: Some(alias), .. }
            if alias.name == quoted_ident(SUFFIX_MARKER) => {}

        // The parser has three forms for a function call in `FROM`.
        TableFactor::Table { name, args: Some(args), with_ordinality, alias, .. } => {
            let name = unqualified_builtin_name(name)?;
            let arguments = args.args.iter().map(argument_expr).collect::<Result<Vec<_>>>()?;
            *table = function_call_to_subquery(&name, &arguments, *with_ordinality, alias.take())?;
        }
        TableFactor::Function { name, args, with_ordinality, alias, .. } => {
            let name = unqualified_builtin_name(name)?;
            let arguments = args.iter().map(argument_expr).collect::<Result<Vec<_>>>()?;
            *table = function_call_to_subquery(&name, &arguments, *with_ordinality, alias.take())?;
        }
        TableFactor::UNNEST { array_exprs, with_ordinality, alias, with_offset: false, .. } => {
            let arrays = std::mem::take(array_exprs);
            *table = function_call_to_subquery("unnest", &arrays, *with_ordinality, alias.take())?;
        }
        other => return Err(unsupported(format!("{other} in FROM"))),
    }
    Ok(())
}

/// Builds the subquery that replaces a call of the function `name` in `FROM`. `is_numbered` is true
/// for `WITH ORDINALITY`.
fn function_call_to_subquery(
    name: &str,
    arguments: &[Expr],
    is_numbered: bool,
    alias: Option<TableAlias>,
) -> Result<TableFactor> {
    // A function whose arguments read columns is implicitly `LATERAL`.
    let lateral = arguments
        .iter()
        .any(|argument| visit_expressions(argument, stop_at_column_reference).is_break());

    // A few catalog functions are defined by a query, like views.
    let (query, columns) = match catalog::view_definition(&format!("pg_catalog.{name}()")) {
        Some(view) => (tokens::parse_query(view)?, Vec::new()),
        None => table_function_query(name, arguments, is_numbered)?,
    };

    let mut alias = alias.unwrap_or_else(|| table_alias(name, &[]));
    add_default_column_aliases(&mut alias, name, columns);
    Ok(TableFactor::Derived {
        lateral,
        subquery: Box::new(query),
        alias: Some(alias),
        sample: None,
    })
}

/// Extends `alias` with the default names of those `columns` of `function` that it does not name.
fn add_default_column_aliases(alias: &mut TableAlias, function: &str, mut columns: Vec<String>) {
    // An unnamed column takes the name of the table, except in the JSON array functions.
    if let Some(first_column) = columns.first_mut()
        && first_column.is_empty()
    {
        let is_json_elements = function.contains("_array_elements");
        *first_column = if is_json_elements { "value".to_owned() } else { fold_ident(&alias.name) };
    }

    let aliased_count = alias.columns.len();
    for column in columns.into_iter().skip(aliased_count) {
        alias.columns.push(TableAliasColumnDef { name: quoted_ident(column), data_type: None });
    }
}

pub(super) fn argument_expr(argument: &FunctionArg) -> Result<Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr.clone()),
        other => Err(unsupported(format!("{other} as an argument"))),
    }
}

/// Qualifies catalog table names with their schema, and expands catalog views.
fn qualify_or_expand_catalog_table(table: &mut TableFactor) -> Result<()> {
    let TableFactor::Table { name, alias, .. } = table else { return Ok(()) };
    let parts: Vec<String> =
        name.0.iter().filter_map(|part| part.as_ident().map(fold_ident)).collect();

    // The parser also accepts a string literal as a table name, but PostgreSQL does not.
    let has_invalid_part = name.0.iter().any(|part| match part.as_ident() {
        Some(ident) => ident.quote_style == Some('\''),
        None => true,
    });
    if has_invalid_part {
        return Err(pg_error(
            SYNTAX_ERROR,
            "syntax error: a table name must be unquoted or in double quotes",
        ));
    }

    // The query must still be able to refer to the table by its bare name.
    let bare_name = parts.last().map_or("", String::as_str);
    alias.get_or_insert_with(|| table_alias(bare_name, &[]));

    let (schema, table_name) = match &parts[..] {
        // As in PostgreSQL, a catalog table can be named without its schema.
        [table_name] if table_name.starts_with("pg_") && catalog::has_relation(table_name) => {
            ("pg_catalog", table_name)
        }
        // Ignore the database name, which a client may choose freely.
        [.., schema, table_name] => (schema.as_str(), table_name),
        _ => return Ok(()),
    };

    *name = ObjectName::from(vec![quoted_ident(schema), quoted_ident(table_name)]);
    if let Some(view) = catalog::view_definition(&format!("{schema}.{table_name}")) {
        *table = derived_table(tokens::parse_query(view)?, alias.take());
    }
    Ok(())
}

/// Returns the query that produces a function's rows, and its column names. An empty name means
/// that the column is named after the table. `is_numbered` is true for `WITH ORDINALITY`.
fn table_function_query(
    name: &str,
    arguments: &[Expr],
    is_numbered: bool,
) -> Result<(Query, Vec<String>)> {
    // DataFusion can generate an ascending series of integers without building an array, so that
    // series may have any length. The bounds must be constants, and a step must be positive.
    if name == "generate_series"
        && !is_numbered
        && let Some(bounds) = arguments.iter().map(as_integer_constant).collect::<Option<Vec<_>>>()
        && matches!(bounds[..], [from, to] | [from, to, 1..=i64::MAX] if from <= to)
    {
        let query = tokens::parse_query(&build_generate_series_sql(&bounds))?;
        return Ok((query, vec![String::new()]));
    }

    // Other set-returning functions are evaluated as one array for each column.
    if let Some((mut columns, arrays)) = column_names_and_arrays(name, arguments) {
        let query = unnest_side_by_side(name, &arrays, is_numbered)?;
        if is_numbered {
            columns.push("ordinality");
        }
        return Ok((query, columns.into_iter().map(str::to_owned).collect()));
    }

    // The remaining functions are called in a select list.
    if is_numbered {
        return Err(unsupported(format!("{name} WITH ORDINALITY")));
    }
    let call = Expr::Function(build_function_node(name, arguments.to_vec()));
    let query = query_from_template("SELECT $1", &[call])?;
    Ok((query, vec![String::new()]))
}

/// Describes a set-returning function in `FROM` as one array for each of its columns, which the
/// caller unnests side by side. Returns the column names and the array expressions, or `None` if
/// the function is not evaluated in this way.
///
/// An empty column name means that the column is named after the table.
fn column_names_and_arrays(
    name: &str,
    arguments: &[Expr],
) -> Option<(Vec<&'static str>, Vec<Expr>)> {
    // With the marker before its name, a set-returning function is later rewritten to return one
    // array instead of rows.
    let array_call = |name: &str| {
        Expr::Function(build_function_node(&format!("{SUFFIX_MARKER}{name}"), arguments.to_vec()))
    };

    match name {
        "unnest" if arguments.len() > 1 => {
            Some((vec!["unnest"; arguments.len()], arguments.to_owned()))
        }
        "unnest" => Some((vec![""], arguments.to_owned())),
        // `json_each` and its variants have two columns. Their own array holds only the values, so
        // the keys come from `json_object_keys` or `jsonb_object_keys`.
        _ if name.starts_with("json") && name.contains("_each") => {
            let json_type = name.split('_').next().unwrap_or(name);
            let keys = array_call(&format!("{json_type}_object_keys"));
            Some((vec!["key", "value"], vec![keys, array_call(name)]))
        }
        _ if expressions::is_set_returning(name) && name != "regexp_matches" => {
            Some((vec![""], vec![array_call(name)]))
        }
        _ => None,
    }
}

/// Builds the query that unnests the `arrays` of the function `name`, with one column for each.
/// If `is_numbered` is true, a last column numbers the rows.
fn unnest_side_by_side(name: &str, arrays: &[Expr], is_numbered: bool) -> Result<Query> {
    let mut items: Vec<String> =
        (1..=arrays.len()).map(|number| format!("unnest(${number}) AS c{number}")).collect();
    if is_numbered {
        if name == "unnest" && arrays.len() > 1 {
            return Err(unsupported("WITH ORDINALITY for several arrays"));
        }
        items.push("generate_subscripts($1, 1)::int8".to_owned());
    }

    let has_subquery = |array: &Expr| visit_expressions(array, stop_at_subquery).is_break();
    if items.len() > 1 && arrays.iter().any(has_subquery) {
        return Err(unsupported(format!(
            "a subquery as the argument of {name} with several columns"
        )));
    }

    query_from_template(&format!("SELECT {}", items.join(", ")), arrays)
}

fn build_generate_series_sql(bounds: &[i64]) -> String {
    let kind =
        if bounds.iter().all(|bound| i32::try_from(*bound).is_ok()) { "int4" } else { "int8" };
    let bounds: Vec<String> = bounds.iter().map(i64::to_string).collect();
    format!(
        "SELECT value::{kind} FROM generate_series({}) AS \"{SUFFIX_MARKER}\"",
        bounds.join(", ")
    )
}

pub(super) fn is_array_subquery(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if matches!(function.args, FunctionArguments::Subquery(_)))
}

/// Returns the alias for the rows of `ARRAY(SELECT …)`.
pub(super) fn array_subquery_alias() -> TableAlias {
    table_alias(&format!("array{SUFFIX_MARKER}"), &["item"])
}

/// Rewrites `ARRAY(SELECT …)` as an aggregate that preserves row order.
pub(super) fn array_subquery_to_agg(query: Query) -> Result<Query> {
    parse_query_replacing_table(
        "SELECT coalesce(array_agg(item), '{}') FROM t",
        derived_table(query, Some(array_subquery_alias())),
    )
}

/// Returns whether `query` refers to a relation called `wanted`.
fn reads_relation(query: &Query, wanted: &str) -> bool {
    let stop_at_match = |name: &ObjectName| match unqualified_builtin_name(name) {
        Ok(name) if name == wanted => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    visit_relations(query, stop_at_match).is_break()
}

/// A visitor that stops at a column name, or at a call with an argument such as `t.*`.
fn stop_at_column_reference(expr: &Expr) -> ControlFlow<()> {
    let is_whole_row = |argument: &FunctionArg| {
        matches!(argument, FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(_)))
    };
    let reads_column = match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => true,
        Expr::Function(Function { args: FunctionArguments::List(list), .. }) => {
            list.args.iter().any(is_whole_row)
        }
        _ => false,
    };
    if reads_column { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
}

/// Returns the value of an integer literal.
fn as_integer_constant(expr: &Expr) -> Option<i64> {
    match expr {
        Expr::Value(literal) if matches!(literal.value, Value::Number(..)) => {
            literal.to_string().parse().ok()
        }
        _ => None,
    }
}

/// A visitor that stops at a subquery.
fn stop_at_subquery(expr: &Expr) -> ControlFlow<()> {
    if matches!(expr, Expr::Subquery(_)) || is_array_subquery(expr) {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}
