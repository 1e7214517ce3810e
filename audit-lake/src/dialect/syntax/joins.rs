//! `USING` and `NATURAL`. PostgreSQL makes one column of two and puts it first; the engine keeps both, and shows whichever it likes.

use datafusion::error::Result;
use datafusion::logical_expr::JoinType;
use datafusion::sql::sqlparser::ast::{
    Join, JoinConstraint, JoinOperator, Select, SelectItem, TableFactor, TableWithJoins,
};

use super::{Mentions, folded};
use crate::dialect::fault::unsupported;

/// Its kind and the columns that it merges, none for `NATURAL`; `None`: it is another join.
pub(in crate::dialect) fn merging(join: &Join) -> Option<(JoinType, Vec<String>)> {
    let (kind, how) = match &join.join_operator {
        JoinOperator::Join(how) | JoinOperator::Inner(how) => (JoinType::Inner, how),
        JoinOperator::Left(how) | JoinOperator::LeftOuter(how) => (JoinType::Left, how),
        JoinOperator::Right(how) | JoinOperator::RightOuter(how) => (JoinType::Right, how),
        JoinOperator::FullOuter(how) => (JoinType::Full, how),
        _ => return None,
    };
    match how {
        JoinConstraint::Using(names) => Some((
            kind,
            names.iter().filter_map(|name| name.0.last()?.as_ident().map(folded)).collect(),
        )),
        JoinConstraint::Natural => Some((kind, Vec::new())),
        _ => None,
    }
}

/// What the tables in it are called.
fn names(table: &TableFactor) -> Vec<String> {
    match table {
        TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => vec![folded(&alias.name)],
        TableFactor::Table { name, .. } => {
            name.0.last().and_then(|last| last.as_ident()).map(folded).into_iter().collect()
        }
        TableFactor::NestedJoin { table_with_joins: all, .. } => [&all.relation]
            .into_iter()
            .chain(all.joins.iter().map(|join| &join.relation))
            .flat_map(names)
            .collect(),
        _ => Vec::new(),
    }
}

/// Puts each such join into parentheses of its own, marked as global, where [`crate::dialect::typing`] plans it: the one column is then that of its
/// left table. A join stays the engine's where the statement asks for one of the two by its table, and could tell them apart.
pub(super) fn select(select: &mut Select, mentions: &Mentions) -> Result<()> {
    let has_all = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let all_of = |item: &SelectItem| {
        if let SelectItem::QualifiedWildcard(table, _) = item {
            Some(table.to_string().to_lowercase().replace('"', ""))
        } else {
            None
        }
    };
    let all_of: Vec<String> = select.projection.iter().filter_map(all_of).collect();
    let is_told = |table: &String, columns: &[String]| {
        all_of.contains(&format!("{table}.*"))
            || columns.iter().any(|column| mentions.has(table, column))
    };
    select.from.iter_mut().try_for_each(|from| nest(from, &|kind, [left, right], columns| {
        let is_merged = matches!(kind, JoinType::Right | JoinType::Full);
        let is_apart = right.iter().chain(left.iter().filter(|_| is_merged)).any(|table| is_told(table, columns));
        let is_asked = has_all && kind != JoinType::Inner || is_merged && columns.iter().any(|column| mentions.has("", column));
        match is_apart && is_asked {
            true => Err(unsupported("an outer join with USING whose column is asked for both with and without its table; write ON")),
            false => Ok(!is_apart),
        }
    }))
}

/// Is asked with the kind of a join, the tables of both sides, and its columns.
type IsOurs<'f> = &'f dyn Fn(JoinType, [Vec<String>; 2], &[String]) -> Result<bool>;

fn nest(from: &mut TableWithJoins, is_ours: IsOurs<'_>) -> Result<()> {
    if let TableFactor::NestedJoin { table_with_joins, .. } = &mut from.relation {
        nest(table_with_joins, is_ours)?;
    }
    for mut join in std::mem::take(&mut from.joins) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = &mut join.relation {
            nest(table_with_joins, is_ours)?;
        }
        let Some((kind, columns)) = merging(&join).filter(|_| !join.global) else {
            from.joins.push(join);
            continue;
        };
        let left = [&from.relation]
            .into_iter()
            .chain(from.joins.iter().map(|join| &join.relation))
            .flat_map(names)
            .collect();
        join.global = is_ours(kind, [left, names(&join.relation)], &columns)?;
        let is_nested = join.global;
        from.joins.push(join);
        if is_nested {
            let nothing = TableFactor::TableFunction { expr: super::null(), alias: None };
            let all = TableWithJoins {
                relation: std::mem::replace(&mut from.relation, nothing),
                joins: std::mem::take(&mut from.joins),
            };
            from.relation =
                TableFactor::NestedJoin { table_with_joins: Box::new(all), alias: None };
        }
    }
    Ok(())
}
