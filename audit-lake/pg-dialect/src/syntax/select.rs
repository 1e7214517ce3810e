//! Rewrites one `SELECT`: expands `*`, and resolves references to the select list in `GROUP BY`,
//! `DISTINCT ON` and `ORDER BY`.

use std::collections::HashSet;

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::{
    Distinct, Expr, GroupByExpr, Ident, OrderBy, OrderByKind, Select, SelectItem,
    SelectItemQualifiedWildcardKind,
};
use writ_model::sqlstate::SYNTAX_ERROR;

use super::scope::{self, NameScope, ScopeColumn};
use super::size_limits::{TARGET_LIST_ITEMS_MAX, check_limit};
use super::{
    SyntaxRewriter, and, build_function_node, call, column_names, name_parts, number_lit,
    quoted_ident, read_only_error, size_limits, take_expr, windows,
};
use crate::client_column_name;
use crate::error::{
    AMBIGUOUS_COLUMN, INVALID_COLUMN_REFERENCE, pg_error, quote_for_error, unsupported,
};

/// A select list.
pub(super) struct SelectList {
    columns: Vec<ScopeColumn>,
    /// The plan's name for each item. DataFusion rejects duplicate names, and would confuse an item
    /// with an input column of the same name.
    pub(super) plan_names: Vec<String>,
}

impl SelectList {
    pub(super) fn new(columns: Vec<ScopeColumn>, from: &NameScope) -> Self {
        let read: HashSet<&Expr> = from.column_exprs().collect();
        let taken: Vec<String> =
            from.column_exprs().filter_map(scope::referenced_column_name).cloned().collect();
        let mut plan_names = Vec::new();
        for (at, ScopeColumn { name, value }) in columns.iter().enumerate() {
            let kept = scope::referenced_column_name(value).filter(|own| {
                client_column_name(own) == name
                    && read.contains(value)
                    && !plan_names.contains(*own)
            });
            plan_names
                .push(kept.cloned().unwrap_or_else(|| scope::unique_column_name(name, at, &taken)));
        }
        Self { columns, plan_names }
    }

    /// Returns the alias for item `at`, or `None` if it is an input column that keeps its name.
    fn item_alias(&self, at: usize, from: &NameScope) -> Option<Ident> {
        let is_taken = from
            .column_exprs()
            .any(|value| scope::referenced_column_name(value) == Some(&self.plan_names[at]));
        (!is_taken).then(|| quoted_ident(&self.plan_names[at]))
    }

    /// Builds the select list for DataFusion. `is_answer` is true if the columns are sent to the
    /// client.
    pub(super) fn to_select_items(&self, from: &NameScope, is_answer: bool) -> Vec<SelectItem> {
        let item = |(at, column): (usize, &ScopeColumn)| {
            let value = column.value.clone();
            let expr = if is_answer { call("shown", [value]) } else { value };
            match self.item_alias(at, from) {
                Some(alias) => SelectItem::ExprWithAlias { expr, alias },
                None => SelectItem::UnnamedExpr(expr),
            }
        };
        self.columns.iter().enumerate().map(item).collect()
    }

    /// Returns the index of the item that a key of `clause` refers to, by position or by name.
    fn item_index_by_position_or_name(&self, key: &Expr, clause: &str) -> Result<Option<usize>> {
        if let Some(at) = column_names::ordinal_key_to_select_index(key) {
            let text = || format!("{clause} position {} is not in select list", at + 1);
            return self
                .columns
                .get(at)
                .map(|_| Some(at))
                .ok_or_else(|| pg_error(INVALID_COLUMN_REFERENCE, text()));
        }

        let Expr::Identifier(ident) = key else { return Ok(None) };
        let name = scope::fold_and_truncate_ident(ident);
        let mut named = self.columns.iter().enumerate().filter(|(_, item)| item.name == name);
        match named.next() {
            Some((_, first)) if named.any(|(_, other)| other.value != first.value) => {
                Err(pg_error(
                    AMBIGUOUS_COLUMN,
                    format!("{clause} {} is ambiguous", quote_for_error(&name)),
                ))
            }
            first => Ok(first.map(|(at, _)| at)),
        }
    }
}

fn strip_parentheses(key: &mut Expr) {
    while let Expr::Nested(inner) = key {
        *key = take_expr(inner);
    }
}

impl SyntaxRewriter {
    /// Rewrites a `SELECT` and returns its columns' names in the plan.
    pub(super) fn rewrite_select(
        &mut self,
        select: &mut Select,
        order: &mut Option<OrderBy>,
    ) -> Result<Vec<String>> {
        // `SELECT INTO` would create a table.
        if select.into.is_some() {
            return Err(read_only_error());
        }
        size_limits::check_select_size_limits(select)?;

        // Replace each reference to a `WINDOW` clause with the window's definition.
        let named_windows = std::mem::take(&mut select.named_window);
        windows::inline_named_windows(&named_windows, &mut select.projection, &mut self.budget)?;
        windows::inline_named_windows(&named_windows, &mut select.distinct, &mut self.budget)?;
        windows::inline_named_windows(&named_windows, order, &mut self.budget)?;

        // Rewrite `FROM` first, because it brings names into scope. It is taken out of `select`
        // meanwhile, so that it is not visited again with the other clauses.
        let mut tables = std::mem::take(&mut select.from);
        let mut scope = NameScope::default();
        for table in &mut tables {
            let table_scope = self.rewrite_joins(table, &scope)?;
            scope = scope.concat_rejecting_duplicates(&table_scope)?;
        }
        let items = self.with_scope(scope.clone(), |rewriter| {
            rewriter.rewrite_clauses_except_from(select, order, &scope)
        })?;

        let is_outermost = self.depth == 1;
        select.projection = items.to_select_items(&scope, is_outermost);
        select.from = tables;
        Ok(items.plan_names)
    }

    /// Resolves the names and rewrites the expressions in all clauses of a `SELECT` except `FROM`,
    /// whose visible names are in `from`. Returns the select list, and leaves `select.projection`
    /// empty for the caller to fill.
    fn rewrite_clauses_except_from(
        &mut self,
        select: &mut Select,
        order: &mut Option<OrderBy>,
        from: &NameScope,
    ) -> Result<SelectList> {
        // Expand the select list first, because the keys of other clauses can refer to its items.
        let mut columns = Vec::new();
        for item in std::mem::take(&mut select.projection) {
            columns.extend(self.expand_select_item(item, from)?);
            check_limit(columns.len(), TARGET_LIST_ITEMS_MAX, "columns in a select list")?;
        }
        let items = SelectList::new(columns, from);

        // The keys of `DISTINCT ON` and `GROUP BY` can name a select list item by alias or
        // position. We take them out of `select` so that `rewrite_exprs` skips them, and put them
        // back at the end.
        let mut distinct = select.distinct.take();
        let group_keys = self.take_and_rewrite_group_keys(select, &items, from)?;

        // The clauses that remain in `select` cannot refer to select list items.
        self.rewrite_exprs(select)?;
        let sort_keys = self.rewrite_order_by(order, &items, from)?;

        if let Some(Distinct::On(keys)) = &mut distinct {
            self.rewrite_distinct_on_keys(keys, &items, &sort_keys)?;
        }

        select.distinct = distinct;
        select.group_by = GroupByExpr::Expressions(group_keys, Vec::new());
        Ok(items)
    }

    /// Removes the keys of `GROUP BY` from `select`, and returns them rewritten. If all rows form
    /// one group, extends `HAVING` so that DataFusion creates that group.
    fn take_and_rewrite_group_keys(
        &mut self,
        select: &mut Select,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Vec<Expr>> {
        let GroupByExpr::Expressions(written_keys, _) = &mut select.group_by else {
            return Err(pg_error(SYNTAX_ERROR, "syntax error: GROUP BY needs its keys"));
        };
        let written_keys = std::mem::take(written_keys);
        let has_group_by = !written_keys.is_empty();
        let group_keys = self.rewrite_group_by(written_keys, items, from)?;

        // With `GROUP BY ()` or a bare `HAVING`, all rows form one group. DataFusion creates that
        // group only if there is an aggregate, so one is added.
        let is_single_group = group_keys.is_empty() && (has_group_by || select.having.is_some());
        if is_single_group {
            let count = Expr::Function(build_function_node("count", []));
            let always_true = Expr::IsNotNull(Box::new(count));
            select.having = match select.having.take() {
                Some(having) => Some(and(having, always_true)),
                None => Some(always_true),
            };
        }
        Ok(group_keys)
    }

    /// Resolves the keys of `DISTINCT ON`, removes duplicates, and orders them like `sort_keys`.
    fn rewrite_distinct_on_keys(
        &mut self,
        keys: &mut Vec<Expr>,
        items: &SelectList,
        sort_keys: &[Expr],
    ) -> Result<()> {
        check_limit(keys.len(), TARGET_LIST_ITEMS_MAX, "keys in DISTINCT ON")?;
        for key in keys.iter_mut() {
            if let Some(index) = self.resolve_key_to_select_index(key, items, "DISTINCT ON")? {
                *key = self.budget.clone_within_budget(&items.columns[index].value)?;
            }
        }

        let mut seen_keys = HashSet::new();
        keys.retain(|key| seen_keys.insert(key.clone()));
        // DataFusion requires the keys in the same order as in `ORDER BY`.
        keys.sort_by_cached_key(|key| {
            sort_keys.iter().position(|sort_key| sort_key == key).unwrap_or(usize::MAX)
        });
        Ok(())
    }

    /// Rewrites `ORDER BY` and returns its key expressions.
    fn rewrite_order_by(
        &mut self,
        order: &mut Option<OrderBy>,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Vec<Expr>> {
        let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order else {
            return Ok(Vec::new());
        };
        check_limit(keys.len(), TARGET_LIST_ITEMS_MAX, "keys in ORDER BY")?;
        let value = |key: &mut Expr| {
            let Some(at) = self.resolve_key_to_select_index(key, items, "ORDER BY")? else {
                return Ok(key.clone());
            };
            let own = self.budget.clone_within_budget(&items.columns[at].value)?;
            *key = items.item_alias(at, from).map_or_else(|| own.clone(), Expr::Identifier);
            Ok(own)
        };
        keys.iter_mut().map(|key| &mut key.expr).map(value).collect()
    }

    /// Expands a select list item into its columns: one for an expression, and all matching columns
    /// for `*` or `t.*`.
    fn expand_select_item(
        &mut self,
        item: SelectItem,
        from: &NameScope,
    ) -> Result<Vec<ScopeColumn>> {
        // An item without an alias is named after its expression as written, so we derive the name
        // before the rewrite. A wildcard has no name of its own.
        let name = match column_names::item_name_and_expr(&item) {
            Some((name, _)) => client_column_name(&name).to_owned(),
            None => String::new(),
        };

        let wildcard_columns = match item {
            SelectItem::UnnamedExpr(mut value)
            | SelectItem::ExprWithAlias { expr: mut value, .. } => {
                self.rewrite_exprs(&mut value)?;
                // DataFusion would type a bare integer literal as `bigint`. We wrap literals in the
                // identity function `itself`, so that they are typed by PostgreSQL's rules.
                if matches!(value, Expr::Value(_)) {
                    value = call("itself", [value]);
                }
                return Ok(vec![ScopeColumn { name, value }]);
            }
            SelectItem::Wildcard(_) if from.table_count() == 0 => {
                return Err(pg_error(
                    SYNTAX_ERROR,
                    "SELECT * with no tables specified is not valid",
                ));
            }
            SelectItem::Wildcard(_) => &from.columns,
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(table),
                _,
            ) => &self.scopes.resolve_table(&name_parts(&table))?.columns,
            other => return Err(unsupported(format!("{other} in a select list"))),
        };

        self.budget.clone_columns_within_budget(wildcard_columns)
    }

    /// Returns the index of the item that a key refers to or repeats. A bare name prefers an output
    /// column; a name inside an expression is an input column.
    fn resolve_key_to_select_index(
        &mut self,
        key: &mut Expr,
        items: &SelectList,
        clause: &str,
    ) -> Result<Option<usize>> {
        strip_parentheses(key);
        if let Some(at) = items.item_index_by_position_or_name(key, clause)? {
            return Ok(Some(at));
        }
        self.rewrite_exprs(key)?;
        Ok(items.columns.iter().position(|item| item.value == *key))
    }

    /// Resolves a `GROUP BY` key, where an input column takes precedence over an output column with
    /// the same name.
    fn resolve_group_key(
        &mut self,
        key: &mut Expr,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Option<usize>> {
        strip_parentheses(key);
        let is_read = matches!(key, Expr::Identifier(ident) if scope::find_unambiguous_column(&from.columns, &scope::fold_and_truncate_ident(ident))?.is_some());
        let meant =
            if is_read { None } else { items.item_index_by_position_or_name(key, "GROUP BY")? };
        if meant.is_none() {
            self.rewrite_exprs(key)?;
        }
        Ok(meant)
    }

    fn rewrite_group_by(
        &mut self,
        keys: Vec<Expr>,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Vec<Expr>> {
        let flat = |key| if let Expr::Tuple(keys) = key { keys } else { vec![key] };
        let mut keys: Vec<Expr> = keys.into_iter().flat_map(flat).collect();

        for key in &mut keys {
            // DataFusion treats numbers as positions only outside grouping sets.
            if let Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) = key {
                for key in sets.iter_mut().flatten() {
                    if let Some(at) = self.resolve_group_key(key, items, from)? {
                        *key = self.budget.clone_within_budget(&items.columns[at].value)?;
                    }
                }
            } else if let Some(at) = self.resolve_group_key(key, items, from)? {
                *key = number_lit(at + 1);
            }
        }

        Ok(keys)
    }
}
