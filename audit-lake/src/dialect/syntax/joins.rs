//! `USING` and `NATURAL`. PostgreSQL makes one column of two and puts it first; the engine keeps both, and shows whichever it likes.

use std::cell::OnceCell;
use std::collections::HashSet;
use std::ops::ControlFlow;

use datafusion::error::Result;
use datafusion::logical_expr::JoinType;
use datafusion::sql::sqlparser::ast::{
    ExcludeSelectItem, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, OrderBy,
    Select, SelectItem, TableFactor, TableWithJoins, Visit, Visitor, visit_expressions,
    visit_expressions_mut,
};

use super::{Mentions, exact, folded, take};
use crate::dialect::MARK;
use crate::dialect::fault::unsupported;

fn kind_of(join: &Join) -> Option<(JoinType, &JoinConstraint)> {
    Some(match &join.join_operator {
        JoinOperator::Join(how) | JoinOperator::Inner(how) => (JoinType::Inner, how),
        JoinOperator::Left(how) | JoinOperator::LeftOuter(how) => (JoinType::Left, how),
        JoinOperator::Right(how) | JoinOperator::RightOuter(how) => (JoinType::Right, how),
        JoinOperator::FullOuter(how) => (JoinType::Full, how),
        _ => return None,
    })
}

/// Adds the tables that an outer join of these may find no row in.
pub(super) fn optional(from: &TableWithJoins, found: &mut HashSet<String>) {
    let mut before = Vec::new();
    let later = from.joins.iter().map(|join| (&join.relation, kind_of(join).map(|(kind, _)| kind)));
    for (table, kind) in [(&from.relation, None)].into_iter().chain(later) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = table {
            optional(table_with_joins, found);
        }
        if matches!(kind, Some(JoinType::Right | JoinType::Full)) {
            found.extend(before.drain(..));
        }
        if matches!(kind, Some(JoinType::Left | JoinType::Full)) {
            found.extend(names(table));
        }
        before.extend(names(table));
    }
}

/// Its kind and the columns that it merges, none for `NATURAL`; `None`: it is another join.
pub(in crate::dialect) fn merging(join: &Join) -> Option<(JoinType, Vec<String>)> {
    let (kind, how) = kind_of(join)?;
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
        | TableFactor::UNNEST { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. }
        | TableFactor::Derived { alias: Some(alias), .. } => vec![folded(&alias.name)],
        TableFactor::Table { name, .. } => {
            name.0.last().and_then(|last| last.as_ident()).map(folded).into_iter().collect()
        }
        TableFactor::NestedJoin { table_with_joins: all, .. } => all_names(all),
        _ => Vec::new(),
    }
}

fn all_names(all: &TableWithJoins) -> Vec<String> {
    let later = all.joins.iter().map(|join| &join.relation);
    [&all.relation].into_iter().chain(later).flat_map(names).collect()
}

/// The table of a kept column without a name: the statement asks for the left one by its table, and expects its own type.
pub(in crate::dialect) const LEFT_IS_TOLD: &str = "left";

/// A column by its table.
type Told = (String, String);

/// What `b.x` is called once `USING (x)` has made one column of it and another.
fn kept((table, column): &Told) -> Ident {
    exact(format!("{column}{MARK}{table}"))
}

fn told(expr: &Expr) -> Option<Told> {
    let Expr::CompoundIdentifier(parts) = expr else { return None };
    parts.last_chunk().map(|[table, column]| (folded(table), folded(column)))
}

/// Whether each `table.column` of the query means that of its own `FROM`, after all joins.
fn is_plain(select: &Select, order: &Option<OrderBy>, it: &Told) -> bool {
    struct Count<'c>(&'c str, usize);
    impl Visitor for Count<'_> {
        type Break = ();
        fn pre_visit_table_factor(&mut self, table: &TableFactor) -> ControlFlow<()> {
            let is_one = !matches!(table, TableFactor::NestedJoin { .. });
            self.1 += usize::from(is_one && names(table).iter().any(|name| name == self.0));
            ControlFlow::Continue(())
        }
    }
    let mut tables = Count(&it.0, 0);
    let _ = (Visit::visit(select, &mut tables), Visit::visit(order, &mut tables));
    let is_it = |expr: &Expr| {
        if told(expr).as_ref() == Some(it) {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    tables.1 == 1 && visit_expressions(&select.from, is_it).is_continue()
}

/// Puts each such join into parentheses of its own, marked as global, where [`crate::dialect::typing`] plans it: the one column is then that of its
/// left table. Where the statement asks for one of the two by its table, the join stays the engine's if that knows enough; else it keeps that one too,
/// under another name.
pub(super) fn select(
    select: &mut Select,
    order: &mut Option<OrderBy>,
    mentions: &Mentions,
) -> Result<()> {
    let merges = select.from.iter().flat_map(|from| &from.joins).filter_map(merging).count();
    let has_all = select.projection.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let all_of: Vec<String> = select.projection.iter().filter_map(all_of).collect();
    let is_whole =
        |table: &&String| all_of.contains(&format!("{table}.*")) || mentions.has("", table);
    // Those of `NATURAL` are not known here: it may be any.
    let is_among = |table: &str, columns: &[String]| match columns {
        [] => mentions.0.iter().any(|(its, _)| its == table),
        _ => columns.iter().any(|column| mentions.has(table, column)),
    };
    let (said, mut all_kept) = (OnceCell::new(), Vec::new());
    let mut from = select.from.clone();
    from.iter_mut().filter(|_| !has_all).for_each(|from| turn(from, |table| is_whole(&table)));
    let mut decide = |kind, [left, right]: [Vec<String>; 2], columns: &[String]| {
        let is_merged = matches!(kind, JoinType::Right | JoinType::Full);
        let tables = || right.iter().chain(left.iter().filter(|_| is_merged));
        let is_apart = tables().any(|table| is_whole(&table) || is_among(table, columns));
        let is_asked = has_all && kind != JoinType::Inner
            || is_merged && (merges > 1 || is_among("", columns));
        // `t.*` has the columns of `t` in their own order.
        let in_place = left.iter().any(|table| is_whole(&table)).then(Told::default);
        if in_place.is_some() && !is_asked && (has_all || columns.is_empty()) {
            return Ok(None);
        }
        if in_place.is_some() && has_all {
            return Err(unsupported("`*` beside `t.*` in an outer join with USING; write ON"));
        }
        let is_left_told =
            !is_merged && left.iter().any(|table| is_whole(&table) || is_among(table, columns));
        let marks = in_place
            .into_iter()
            .chain(is_left_told.then(|| (LEFT_IS_TOLD.to_owned(), String::new())));
        if !is_apart || kind == JoinType::Inner && columns.is_empty() && has_all {
            return Ok(Some(marks.collect()));
        }
        let each =
            tables().flat_map(|table| columns.iter().map(|column| (table.clone(), column.clone())));
        let each: Vec<Told> =
            each.filter(|it| said.get_or_init(|| mentioned(select, order)).contains(it)).collect();
        let can_keep = !columns.is_empty()
            && !tables().any(|table| is_whole(&table))
            && each.iter().all(|it| is_plain(select, order, it));
        if can_keep && (is_asked || has_all || merges > 1) {
            all_kept.extend(each.iter().cloned());
            return Ok(Some(each.into_iter().chain(marks).collect()));
        }
        match is_asked {
            true => Err(unsupported(
                "an outer join with USING whose column is asked for in so many ways; write ON",
            )),
            false => Ok(None),
        }
    };
    from.iter_mut().try_for_each(|from| nest(from, &mut decide))?;
    select.from = from;
    if !all_kept.is_empty() {
        read_kept(select, order, &all_kept.into_iter().collect());
    }
    Ok(())
}

/// `t.*`, where an item is that.
fn all_of(item: &SelectItem) -> Option<String> {
    let SelectItem::QualifiedWildcard(table, _) = item else { return None };
    Some(table.to_string().to_lowercase().replace('"', ""))
}

/// Puts the table of an inner join with `USING` to the left, if it alone is asked for whole: the one column can then be its own. Where the join stays
/// the engine's, `WHERE` does not know that column.
fn turn(from: &mut TableWithJoins, is_whole: impl Fn(&String) -> bool) {
    for mut join in std::mem::take(&mut from.joins) {
        let stands_alone = matches!(
            join.relation,
            TableFactor::Table { args: None, .. } | TableFactor::Derived { lateral: false, .. }
        );
        let is_inner =
            matches!(merging(&join), Some((JoinType::Inner, names)) if !names.is_empty());
        if stands_alone
            && is_inner
            && !join.global
            && names(&join.relation).iter().any(&is_whole)
            && !all_names(from).iter().any(&is_whole)
        {
            std::mem::swap(&mut from.relation, &mut join.relation);
            if !from.joins.is_empty() {
                let joins = std::mem::take(&mut from.joins);
                let table_with_joins = Box::new(TableWithJoins { relation: join.relation, joins });
                join.relation = TableFactor::NestedJoin { table_with_joins, alias: None };
            }
        }
        from.joins.push(join);
    }
}

fn mentioned(select: &Select, order: &Option<OrderBy>) -> HashSet<Told> {
    let mut all = HashSet::new();
    let mut note = |expr: &Expr| {
        all.extend(told(expr));
        ControlFlow::<()>::Continue(())
    };
    let _ = (visit_expressions(select, &mut note), visit_expressions(order, &mut note));
    all
}

/// Has the query read these by their other names, and `*` leave them out.
fn read_kept(select: &mut Select, order: &mut Option<OrderBy>, all: &HashSet<Told>) {
    for item in &mut select.projection {
        match item {
            SelectItem::Wildcard(options) => {
                let names = all.iter().map(|it| ObjectName::from(vec![kept(it)]));
                options.opt_exclude = Some(ExcludeSelectItem::Multiple(names.collect()));
            }
            SelectItem::UnnamedExpr(expr) => {
                if let Some((_, column)) = told(expr).filter(|it| all.contains(it)) {
                    *item = SelectItem::ExprWithAlias { expr: take(expr), alias: exact(column) };
                }
            }
            _ => {}
        }
    }
    let mut rename = |expr: &mut Expr| {
        if let Some(it) = told(expr).filter(|it| all.contains(it)) {
            *expr = Expr::Identifier(kept(&it));
        }
        ControlFlow::<()>::Continue(())
    };
    let _ = (visit_expressions_mut(select, &mut rename), visit_expressions_mut(order, &mut rename));
}

/// Is asked with the kind of a join, the tables of both sides, and its columns. Says which it keeps beside the merged ones, and by one
/// without a name that these do not come first; `None`: it is the engine's.
type Decide<'f> =
    &'f mut dyn FnMut(JoinType, [Vec<String>; 2], &[String]) -> Result<Option<Vec<Told>>>;

fn nest(from: &mut TableWithJoins, decide: Decide<'_>) -> Result<()> {
    if let TableFactor::NestedJoin { table_with_joins, .. } = &mut from.relation {
        nest(table_with_joins, decide)?;
    }
    for mut join in std::mem::take(&mut from.joins) {
        if let TableFactor::NestedJoin { table_with_joins, .. } = &mut join.relation {
            nest(table_with_joins, decide)?;
        }
        let Some((kind, columns)) = merging(&join).filter(|_| !join.global) else {
            from.joins.push(join);
            continue;
        };
        let keeps = decide(kind, [all_names(from), names(&join.relation)], &columns)?;
        join.global = keeps.is_some();
        if let JoinOperator::Join(JoinConstraint::Using(said))
        | JoinOperator::Inner(JoinConstraint::Using(said))
        | JoinOperator::Left(JoinConstraint::Using(said))
        | JoinOperator::LeftOuter(JoinConstraint::Using(said))
        | JoinOperator::Right(JoinConstraint::Using(said))
        | JoinOperator::RightOuter(JoinConstraint::Using(said))
        | JoinOperator::FullOuter(JoinConstraint::Using(said)) = &mut join.join_operator
        {
            said.extend(keeps.iter().flatten().map(|it| ObjectName::from(vec![kept(it)])));
        }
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
