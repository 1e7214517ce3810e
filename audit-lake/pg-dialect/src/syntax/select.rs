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
use super::size_limits::{ITEMS_MAX, within};
use super::{
    SyntaxRewriter, and, call, column_names, exact, function, number, path, read_only, size_limits,
    take, windows,
};
use crate::error::{AMBIGUOUS_COLUMN, INVALID_REFERENCE, fault, quoted, unsupported};
use crate::shown;

/// A select list.
pub(super) struct SelectList {
    columns: Vec<ScopeColumn>,
    /// The plan's name for each item. DataFusion rejects duplicate names, and would confuse an item
    /// with an input column of the same name.
    pub(super) fields: Vec<String>,
}

impl SelectList {
    pub(super) fn new(columns: Vec<ScopeColumn>, from: &NameScope) -> Self {
        let read: HashSet<&Expr> = from.values().collect();
        let taken: Vec<String> = from.values().filter_map(scope::field).cloned().collect();
        let mut fields = Vec::new();
        for (at, ScopeColumn { name, value }) in columns.iter().enumerate() {
            let kept = scope::field(value)
                .filter(|own| shown(own) == name && read.contains(value) && !fields.contains(*own));
            fields.push(kept.cloned().unwrap_or_else(|| scope::unused(name, at, &taken)));
        }
        Self { columns, fields }
    }

    /// Returns the alias for item `at`, or `None` if it is an input column that keeps its name.
    fn alias(&self, at: usize, from: &NameScope) -> Option<Ident> {
        let is_taken = from.values().any(|value| scope::field(value) == Some(&self.fields[at]));
        (!is_taken).then(|| exact(&self.fields[at]))
    }

    /// Builds the select list for DataFusion. `is_answer` is true if the columns are sent to the
    /// client.
    pub(super) fn list(&self, from: &NameScope, is_answer: bool) -> Vec<SelectItem> {
        let item = |(at, column): (usize, &ScopeColumn)| {
            let value = column.value.clone();
            let expr = if is_answer { call("shown", [value]) } else { value };
            match self.alias(at, from) {
                Some(alias) => SelectItem::ExprWithAlias { expr, alias },
                None => SelectItem::UnnamedExpr(expr),
            }
        };
        self.columns.iter().enumerate().map(item).collect()
    }

    /// Returns the index of the item that a key of `clause` refers to, by position or by name.
    fn meant(&self, key: &Expr, clause: &str) -> Result<Option<usize>> {
        if let Some(at) = column_names::place(key) {
            let text = || format!("{clause} position {} is not in select list", at + 1);
            return self
                .columns
                .get(at)
                .map(|_| Some(at))
                .ok_or_else(|| fault(INVALID_REFERENCE, text()));
        }
        let Expr::Identifier(said) = key else { return Ok(None) };
        let name = scope::name(said);
        let mut named = self.columns.iter().enumerate().filter(|(_, item)| item.name == name);
        match named.next() {
            Some((_, first)) if named.any(|(_, other)| other.value != first.value) => {
                Err(fault(AMBIGUOUS_COLUMN, format!("{clause} {} is ambiguous", quoted(&name))))
            }
            first => Ok(first.map(|(at, _)| at)),
        }
    }
}

fn unwrap(key: &mut Expr) {
    while let Expr::Nested(inner) = key {
        *key = take(inner);
    }
}

impl SyntaxRewriter {
    /// Rewrites a `SELECT` and returns its columns' names in the plan.
    pub(super) fn select(
        &mut self,
        select: &mut Select,
        order: &mut Option<OrderBy>,
    ) -> Result<Vec<String>> {
        if select.into.is_some() {
            return Err(read_only());
        }
        size_limits::select(select)?;
        let named = std::mem::take(&mut select.named_window);
        windows::write_out(&named, &mut select.projection, &mut self.sizes)?;
        windows::write_out(&named, &mut select.distinct, &mut self.sizes)?;
        windows::write_out(&named, order, &mut self.sizes)?;
        let (mut tables, mut from) = (std::mem::take(&mut select.from), NameScope::default());
        for all in &mut tables {
            from = from.and(&self.joined(all, &from)?)?;
        }
        let items = self.within(from.clone(), |this| this.clauses(select, order, &from))?;
        select.projection = items.list(&from, self.depth == 1);
        select.from = tables;
        Ok(items.fields)
    }

    /// Rewrites all clauses except `FROM`. Removes the select list from `select` and returns it.
    fn clauses(
        &mut self,
        select: &mut Select,
        order: &mut Option<OrderBy>,
        from: &NameScope,
    ) -> Result<SelectList> {
        let mut columns = Vec::new();
        for item in std::mem::take(&mut select.projection) {
            columns.extend(self.item(item, from)?);
            within(columns.len(), ITEMS_MAX, "columns in a select list")?;
        }
        let (items, mut distinct) = (SelectList::new(columns, from), select.distinct.take());
        let GroupByExpr::Expressions(keys, _) = &mut select.group_by else {
            return Err(fault(SYNTAX_ERROR, "syntax error: GROUP BY needs its keys"));
        };
        let (is_grouped, keys) =
            (!keys.is_empty(), self.group_by(std::mem::take(keys), &items, from)?);
        if keys.is_empty() && (is_grouped || select.having.is_some()) {
            // All rows form one group, which DataFusion creates only if there is an aggregate.
            let counted = Expr::IsNotNull(Box::new(Expr::Function(function("count", []))));
            select.having = select.having.take().into_iter().chain([counted]).reduce(and);
        }
        // The remaining clauses cannot refer to select list items.
        self.part(select)?;
        let ordered_by = self.order_by(order, &items, from)?;
        if let Some(Distinct::On(keys)) = &mut distinct {
            within(keys.len(), ITEMS_MAX, "keys in DISTINCT ON")?;
            for key in keys.iter_mut() {
                if let Some(at) = self.key(key, &items, "DISTINCT ON")? {
                    *key = self.sizes.copy(&items.columns[at].value)?;
                }
            }
            let mut known = HashSet::new();
            keys.retain(|key| known.insert(key.clone()));
            // DataFusion requires the keys in the same order as in `ORDER BY`.
            keys.sort_by_cached_key(|key| {
                ordered_by.iter().position(|it| it == key).unwrap_or(usize::MAX)
            });
        }
        (select.distinct, select.group_by) = (distinct, GroupByExpr::Expressions(keys, Vec::new()));
        Ok(items)
    }

    /// Rewrites `ORDER BY` and returns its key expressions.
    fn order_by(
        &mut self,
        order: &mut Option<OrderBy>,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Vec<Expr>> {
        let Some(OrderBy { kind: OrderByKind::Expressions(keys), .. }) = order else {
            return Ok(Vec::new());
        };
        within(keys.len(), ITEMS_MAX, "keys in ORDER BY")?;
        let value = |key: &mut Expr| {
            let Some(at) = self.key(key, items, "ORDER BY")? else { return Ok(key.clone()) };
            let own = self.sizes.copy(&items.columns[at].value)?;
            *key = items.alias(at, from).map_or_else(|| own.clone(), Expr::Identifier);
            Ok(own)
        };
        keys.iter_mut().map(|key| &mut key.expr).map(value).collect()
    }

    /// Expands a select list item into its columns.
    fn item(&mut self, item: SelectItem, from: &NameScope) -> Result<Vec<ScopeColumn>> {
        let name =
            column_names::said(&item).map(|(name, _)| shown(&name).to_owned()).unwrap_or_default();
        let all = match item {
            SelectItem::UnnamedExpr(mut value)
            | SelectItem::ExprWithAlias { expr: mut value, .. } => {
                self.part(&mut value)?;
                // DataFusion would type a bare integer literal as `bigint`.
                let value =
                    if let Expr::Value(_) = value { call("itself", [value]) } else { value };
                return Ok(vec![ScopeColumn { name, value }]);
            }
            SelectItem::Wildcard(_) if from.tables() == 0 => {
                return Err(fault(SYNTAX_ERROR, "SELECT * with no tables specified is not valid"));
            }
            SelectItem::Wildcard(_) => &from.columns,
            SelectItem::QualifiedWildcard(
                SelectItemQualifiedWildcardKind::ObjectName(table),
                _,
            ) => &self.scopes.table(&path(&table))?.columns,
            other => return Err(unsupported(format!("{other} in a select list"))),
        };
        self.sizes.columns(all)
    }

    /// Returns the index of the item that a key refers to or repeats. A bare name prefers an output
    /// column; a name inside an expression is an input column.
    fn key(&mut self, key: &mut Expr, items: &SelectList, clause: &str) -> Result<Option<usize>> {
        unwrap(key);
        if let Some(at) = items.meant(key, clause)? {
            return Ok(Some(at));
        }
        self.part(key)?;
        Ok(items.columns.iter().position(|item| item.value == *key))
    }

    /// Resolves a `GROUP BY` key, where an input column takes precedence over an output column with
    /// the same name.
    fn group_key(
        &mut self,
        key: &mut Expr,
        items: &SelectList,
        from: &NameScope,
    ) -> Result<Option<usize>> {
        unwrap(key);
        let is_read = matches!(key, Expr::Identifier(said) if scope::only(&from.columns, &scope::name(said))?.is_some());
        let meant = if is_read { None } else { items.meant(key, "GROUP BY")? };
        if meant.is_none() {
            self.part(key)?;
        }
        Ok(meant)
    }

    fn group_by(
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
                    if let Some(at) = self.group_key(key, items, from)? {
                        *key = self.sizes.copy(&items.columns[at].value)?;
                    }
                }
            } else if let Some(at) = self.group_key(key, items, from)? {
                *key = number(at + 1);
            }
        }
        Ok(keys)
    }
}
