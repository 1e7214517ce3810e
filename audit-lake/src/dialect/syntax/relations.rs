//! What stands in `FROM`, and around a query.

use std::ops::ControlFlow;

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr, LimitClause, ObjectName,
    OrderBy, OrderByExpr, OrderByKind, Query, SelectItem, SetExpr, TableAlias, TableAliasColumnDef,
    TableFactor, Value, visit_expressions, visit_relations,
};
use writ_model::sqlstate::SYNTAX_ERROR;

use super::{
    Mentions, builtin, exact, expressions, folded, function, names, number, read_only, template,
};
use crate::dialect::fault::{fault, unsupported};
use crate::dialect::{MARK, catalog, tokens};

pub(in crate::dialect) fn of_body(body: SetExpr) -> Query {
    let (with, order_by, limit_clause, fetch, for_clause, settings, format_clause) =
        Default::default();
    Query {
        with,
        body: Box::new(body),
        order_by,
        limit_clause,
        fetch,
        locks: Vec::new(),
        for_clause,
        settings,
        format_clause,
        pipe_operators: Vec::new(),
    }
}

pub(in crate::dialect) fn derived(query: Query, alias: Option<TableAlias>) -> TableFactor {
    TableFactor::Derived { lateral: false, subquery: Box::new(query), alias, sample: None }
}

pub(super) fn alias(name: &str, columns: &[&str]) -> TableAlias {
    let columns = columns
        .iter()
        .map(|name| TableAliasColumnDef { name: exact(*name), data_type: None })
        .collect();
    TableAlias { explicit: true, name: exact(name), columns, at: None }
}

/// A query of ours, which reads this in the place of its first table.
fn over(sql: &str, table: TableFactor) -> Result<Query> {
    let mut query = tokens::query(sql)?;
    if let SetExpr::Select(select) = query.body.as_mut()
        && let Some(from) = select.from.first_mut()
    {
        from.relation = table;
    }
    Ok(query)
}

/// Has a query stay as it is, by a clause that PostgreSQL does not have and the engine does not read.
fn keep(query: &mut Query) {
    query.settings = Some(Vec::new());
}

/// Rows of `VALUES` and of set operations get their types where they stand in `FROM`, so they are put there.
pub(super) fn query(query: &mut Query) -> Result<()> {
    if !query.locks.is_empty() {
        return Err(read_only());
    }
    if let Some(fetch) = query.fetch.take() {
        if fetch.with_ties || fetch.percent {
            return Err(unsupported("FETCH … WITH TIES; write rank()"));
        }
        let offset =
            if let Some(LimitClause::LimitOffset { offset, .. }) = query.limit_clause.take() {
                offset
            } else {
                None
            };
        let limit = Some(fetch.quantity.unwrap_or_else(|| number(1)));
        query.limit_clause = Some(LimitClause::LimitOffset { limit, offset, limit_by: Vec::new() });
    }
    for table in
        query.with.iter_mut().filter(|with| with.recursive).flat_map(|with| &mut with.cte_tables)
    {
        let own = folded(&table.alias.name);
        let is_own = |name: &ObjectName| {
            if builtin(name).is_ok_and(|name| name == own) {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        if visit_relations(&table.query, is_own).is_break() {
            keep(&mut table.query);
        }
    }
    if query.settings.is_none()
        && matches!(*query.body, SetExpr::SetOperation { .. } | SetExpr::Values(_))
    {
        let all = tokens::query("SELECT * FROM t")?.body;
        let mut inner = of_body(*std::mem::replace(&mut query.body, all));
        keep(&mut inner);
        query.body = over("SELECT * FROM t", derived(inner, None))?.body;
    }
    Ok(())
}

pub(super) fn table(table: &mut TableFactor, mentions: &Mentions) -> Result<()> {
    let call = |name: &ObjectName, args: &[FunctionArg]| {
        Result::<_>::Ok((builtin(name)?, args.iter().map(argument).collect::<Result<Vec<_>>>()?))
    };
    let ((name, arguments), is_numbered, said) = match table {
        TableFactor::Table { sample: Some(_), .. }
        | TableFactor::Derived { sample: Some(_), .. } => return Err(unsupported("TABLESAMPLE")),
        TableFactor::Table { args: None, .. } => return named(table),
        TableFactor::Derived { alias: said, .. } => {
            // Its columns are told from those of the answer by it.
            said.get_or_insert_with(|| alias(&format!("unnamed{MARK}"), &[]));
            return Ok(());
        }
        TableFactor::NestedJoin { .. } => return Ok(()),
        TableFactor::Table { alias: Some(own), .. } if own.name.value.contains(MARK) => {
            return Ok(());
        }
        TableFactor::Table { name, args: Some(args), with_ordinality, alias, .. } => {
            (call(name, &args.args)?, *with_ordinality, alias.take())
        }
        TableFactor::Function { name, args, with_ordinality, alias, .. } => {
            (call(name, args)?, *with_ordinality, alias.take())
        }
        TableFactor::UNNEST { array_exprs, with_ordinality, alias, with_offset: false, .. } => {
            (("unnest".to_owned(), std::mem::take(array_exprs)), *with_ordinality, alias.take())
        }
        other => return Err(unsupported(format!("{other} in FROM"))),
    };
    let mut said = said.unwrap_or_else(|| alias(&name, &[]));
    let is_column = |expr: &Expr| match expr {
        Expr::Identifier(_) | Expr::CompoundIdentifier(_) => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    let lateral = visit_expressions(&arguments, is_column).is_break();
    let (query, mut columns) = match catalog::view(&format!("pg_catalog.{name}()")) {
        Some(view) => (tokens::query(view)?, Vec::new()),
        None => rows_of(&name, arguments, is_numbered)?,
    };
    if let Some(first) = columns.first_mut().filter(|first| first.is_empty()) {
        // These have a name for their column, and PostgreSQL takes that of the table for it too.
        let own = folded(&said.name);
        *first = if name.contains("_array_elements") && !mentions.has("", &own) {
            "value".to_owned()
        } else {
            own
        };
    }
    said.columns.extend(
        columns
            .iter()
            .enumerate()
            .skip(said.columns.len())
            .map(|(at, name)| {
                if columns[..at].contains(name) {
                    format!("{name}{MARK}{at}")
                } else {
                    name.clone()
                }
            })
            .map(|name| TableAliasColumnDef { name: exact(name), data_type: None }),
    );
    *table = TableFactor::Derived {
        lateral,
        subquery: Box::new(query),
        alias: Some(said),
        sample: None,
    };
    Ok(())
}

pub(super) fn argument(argument: &FunctionArg) -> Result<Expr> {
    match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Ok(expr.clone()),
        other => Err(unsupported(format!("{other} as an argument"))),
    }
}

/// The catalog's tables are found without their schema, and its views are written out.
fn named(table: &mut TableFactor) -> Result<()> {
    let TableFactor::Table { name, alias: said, .. } = table else { return Ok(()) };
    let parts: Vec<String> = name.0.iter().filter_map(|part| part.as_ident().map(folded)).collect();
    if name.0.iter().any(|part| part.as_ident().is_none_or(|part| part.quote_style == Some('\''))) {
        return Err(fault(
            SYNTAX_ERROR,
            "syntax error: the name of a table has double quotes, or none",
        ));
    }
    let (schema, own) = match &parts[..] {
        [own] if own.starts_with("pg_") && catalog::has(own) => ("pg_catalog", own),
        // A client may call the database as it likes.
        [.., schema, own] => (schema.as_str(), own),
        _ => return Ok(()),
    };
    *name = ObjectName::from(vec![exact(schema), exact(own)]);
    said.get_or_insert_with(|| alias(own, &[]));
    if let Some(view) = catalog::view(&format!("{schema}.{own}")) {
        *table = derived(tokens::query(view)?, said.take());
    }
    Ok(())
}

/// The query that gives the rows of a function, and the names of its columns; none: it is called as the table is.
fn rows_of(name: &str, arguments: Vec<Expr>, is_numbered: bool) -> Result<(Query, Vec<String>)> {
    let whole = |argument: &Expr| match argument {
        Expr::Value(said) => matches!(said.value, Value::Number(..))
            .then(|| said.to_string().parse::<i64>().ok())
            .flatten(),
        _ => None,
    };
    // These need no list, however many they are.
    if let Some(bounds) = arguments
        .iter()
        .map(whole)
        .collect::<Option<Vec<_>>>()
        .filter(|_| name == "generate_series" && !is_numbered)
        && matches!(bounds[..], [from, to] | [from, to, 1..=i64::MAX] if from <= to)
    {
        let kind =
            if bounds.iter().all(|bound| i32::try_from(*bound).is_ok()) { "int4" } else { "int8" };
        let bounds: Vec<String> = bounds.iter().map(i64::to_string).collect();
        return Ok((
            tokens::query(&format!(
                "SELECT value::{kind} FROM generate_series({}) AS \"{MARK}\"",
                bounds.join(", ")
            ))?,
            vec![String::new()],
        ));
    }
    let call = |name: &str| Expr::Function(function(name, arguments.clone()));
    let list = |name: &str| Expr::Function(function(&format!("{MARK}{name}"), arguments.clone()));
    let (mut columns, lists): (Vec<&str>, Vec<Expr>) = match name {
        "unnest" if arguments.len() > 1 => (vec!["unnest"; arguments.len()], arguments.clone()),
        "unnest" => (vec![""], arguments.clone()),
        _ if name.starts_with("json") && name.contains("_each") => (
            vec!["key", "value"],
            vec![
                list(&format!("{}_object_keys", name.split('_').next().unwrap_or(name))),
                list(name),
            ],
        ),
        _ if expressions::gives_rows(name) && name != "regexp_matches" => {
            (vec![""], vec![list(name)])
        }
        _ if is_numbered => return Err(unsupported(format!("{name} WITH ORDINALITY"))),
        _ => return Ok((template("SELECT $1", &[call(name)])?, vec![String::new()])),
    };
    let mut items: Vec<String> =
        (1..=lists.len()).map(|place| format!("unnest(${place}) AS c{place}")).collect();
    if is_numbered {
        if columns.iter().filter(|name| **name == "unnest").count() > 1 {
            return Err(unsupported("WITH ORDINALITY for several arrays"));
        }
        items.push("generate_subscripts($1, 1)::int8".to_owned());
        columns.push("ordinality");
    }
    let has_query = |expr: &Expr| {
        if matches!(expr, Expr::Subquery(_)) || is_array_of_query(expr) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    if items.len() > 1 && visit_expressions(&lists, has_query).is_break() {
        return Err(unsupported(format!(
            "a subquery as the argument of {name} with several columns"
        )));
    }
    Ok((
        template(&format!("SELECT {}", items.join(", ")), &lists)?,
        columns.into_iter().map(str::to_owned).collect(),
    ))
}

pub(super) fn is_array_of_query(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(function) if matches!(function.args, FunctionArguments::Subquery(_)))
}

/// `ARRAY(SELECT …)` as an aggregate. The engine keeps no order of the rows that go into one, so the keys go along.
pub(super) fn gathered(mut query: Query) -> Result<Query> {
    let keys = match &query.order_by {
        Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) => keys.clone(),
        _ => Vec::new(),
    };
    let own = match query.body.as_ref() {
        SetExpr::Select(select) if select.projection.len() != 1 => {
            return Err(fault(SYNTAX_ERROR, "subquery must return only one column"));
        }
        SetExpr::Select(select) => {
            select.projection.first().and_then(names::said).map(|(name, expr)| (name, expr.clone()))
        }
        _ => None,
    };
    let (mut columns, mut order) = (vec!["c0".to_owned()], Vec::new());
    for OrderByExpr { expr, options, .. } in keys {
        let is_named = |(name, its): &(String, Expr)| {
            *its == expr || matches!(&expr, Expr::Identifier(said) if folded(said) == *name)
        };
        match query.body.as_mut() {
            SetExpr::Select(select)
                if names::place(&expr).is_none() && !own.as_ref().is_some_and(is_named) =>
            {
                let is_plain = select.distinct.is_none()
                    && matches!(select.group_by, GroupByExpr::Expressions(..));
                if !is_plain
                    || visit_expressions(&expr, |part| {
                        if is_array_of_query(part) {
                            ControlFlow::Break(())
                        } else {
                            ControlFlow::Continue(())
                        }
                    })
                    .is_break()
                {
                    return Err(unsupported("this ORDER BY inside ARRAY(…)"));
                }
                order.push(format!("c{} {options}", columns.len()));
                columns.push(format!("c{}", columns.len()));
                select.projection.push(SelectItem::UnnamedExpr(expr));
            }
            _ => order.push(format!("c0 {options}")),
        }
    }
    let order =
        if order.is_empty() { String::new() } else { format!("ORDER BY {}", order.join(", ")) };
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    over(
        &format!("SELECT coalesce(array_agg(c0 {order}), '{{}}') FROM t"),
        derived(query, Some(alias(&format!("array{MARK}"), &columns))),
    )
}
