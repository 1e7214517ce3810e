//! Passes system columns through the subselect that replaces a masked table. Tools open a table
//! with `SELECT t.*, ctid`.
//!
//! The subselect includes the system columns that the query names. `*` is then expanded, so that it
//! does not include them.

use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};

use crate::analyzer::{Analyzer, FactCollector, MaskRewriter, NameResolver};
use crate::names::scope::{EMITTED_COLUMN_COST, RangeEntry, RangeSource};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// The system columns that are passed through: a row's location and version. SECURITY.md describes
/// what they reveal about masked values. `xmax` is excluded, because it reveals which row a new
/// foreign key value refers to.
pub(crate) const EXPOSED_SYSTEM_COLUMNS: [&str; 3] = ["ctid", "xmin", "tableoid"];

/// A visitor that collects the system columns that a query names, at any depth.
#[derive(Default)]
struct SystemColumnFinder(Vec<&'static str>);

impl Visitor for SystemColumnFinder {
    fn node(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(column)) => {
                let last = column.fields.last().and_then(parse::as_string).unwrap_or_default();
                let known = EXPOSED_SYSTEM_COLUMNS.into_iter().find(|name| *name == last);
                self.0.extend(known.filter(|name| !self.0.contains(name)));
            }
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            Some(inner) => drop(visit_node_children(inner, self)),
            None => {}
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    fn select(&mut self, select: &mut pb::SelectStmt) {
        select.target_list.children(self);
        select.from_clause.children(self);
        select.where_clause.children(self);
        select.group_clause.children(self);
        select.having_clause.children(self);
        select.sort_clause.children(self);
        select.distinct_clause.children(self);
        select.window_clause.children(self);
    }
}

/// Returns true if a FROM item has a join that merges columns, which `*` shows only once.
fn has_merged_join_columns(item: &Node) -> bool {
    match &item.node {
        Some(NodeEnum::JoinExpr(join)) => {
            let sides = [join.larg.as_deref(), join.rarg.as_deref()];
            join.is_natural
                || !join.using_clause.is_empty()
                || sides.into_iter().flatten().any(has_merged_join_columns)
        }
        _ => false,
    }
}

impl Analyzer<'_> {
    /// Analyses the FROM or USING list of a write with the system columns that its condition needs,
    /// as in `DELETE FROM t a USING t b WHERE a.ctid < b.ctid`.
    pub(crate) fn analyze_from_or_using_list(
        &mut self,
        items: &mut [Node],
        condition: Option<&mut Node>,
    ) {
        let mut asked = SystemColumnFinder::default();
        if let Some(condition) = condition
            && self.rewriter.masks.is_some()
            && !items.is_empty()
        {
            asked.node(condition);
        }
        let around = std::mem::replace(&mut self.rewriter.system_columns, asked.0);
        items.iter_mut().for_each(|item| self.analyze_from_item(item));
        self.rewriter.system_columns = around;
    }
}

impl MaskRewriter<'_> {
    /// Records the system columns that a query needs from the relations in its FROM clause. Returns
    /// those of the enclosing query.
    pub(crate) fn request_system_columns(
        &mut self,
        select: &mut pb::SelectStmt,
    ) -> Vec<&'static str> {
        let mut asked = SystemColumnFinder::default();
        if self.masks.is_some() && !select.from_clause.is_empty() {
            asked.select(select);
        }
        std::mem::replace(&mut self.system_columns, asked.0)
    }

    /// Expands each `*` that would otherwise include the added system columns.
    pub(crate) fn expand_stars(
        &mut self,
        select: &mut pb::SelectStmt,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        let entries = resolver.levels.last().map(|level| level.entries.clone()).unwrap_or_default();
        if entries.iter().all(|entry| entry.system_columns.is_empty()) {
            return;
        }

        let has_merged_columns = select.from_clause.iter().any(has_merged_join_columns);
        let mut outputs = Vec::new();
        for target in std::mem::take(&mut select.target_list) {
            match self.star_columns(&target, &entries, has_merged_columns, resolver, collector) {
                Some(columns) => outputs.extend(columns),
                None => outputs.push(target),
            }
        }
        select.target_list = outputs;
    }

    /// Returns the explicit columns that must replace the select list item `target`, or `None` if
    /// it stays as it is. `entries` are the FROM items of the query.
    ///
    /// Masking replaces a table with a subquery, which exposes requested system columns such as
    /// `ctid` as ordinary columns. A `*` would then wrongly include them, so it is spelled out. If
    /// that is impossible, the statement is refused.
    fn star_columns(
        &mut self,
        target: &Node,
        entries: &[Rc<RangeEntry>],
        has_merged_columns: bool,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
    ) -> Option<Vec<Node>> {
        // Only `*` and `alias.*` are expanded. Expansion is charged to the analysis budget, which
        // bounds the work for hostile SQL.
        let qualifier = star_qualifier(target)?;
        if !resolver.charge_budget_for_lookup(collector, self) {
            return None;
        }

        // `alias.*` covers one FROM item, and a bare `*` covers all that are visible.
        let covered: Vec<&Rc<RangeEntry>> = match qualifier {
            Some(alias) => entries.iter().filter(|entry| entry.alias == alias).collect(),
            None => entries.iter().filter(|entry| entry.unqualified).collect(),
        };
        if covered.iter().all(|entry| entry.system_columns.is_empty()) {
            return None;
        }

        let cost = covered.iter().map(|entry| entry.column_count() * EMITTED_COLUMN_COST).sum();
        if !resolver.charge_budget(cost, collector, self) {
            return None;
        }

        // All columns must be known. No join may merge columns, because `*` shows those only once.
        let columns_by_entry: Option<Vec<Vec<Node>>> =
            covered.iter().map(|entry| entry_output_columns(entry)).collect();
        match columns_by_entry {
            Some(columns) if !has_merged_columns => Some(columns.into_iter().flatten().collect()),
            _ => {
                self.refuse_rewrite("system columns cannot be combined with `*` over this join; list the columns instead");
                None
            }
        }
    }
}

/// Returns `Some` if an output column is `*`, with its qualifier if it has one.
fn star_qualifier(target: &Node) -> Option<Option<String>> {
    let Some(NodeEnum::ResTarget(target)) = &target.node else { return None };
    let Some(NodeEnum::ColumnRef(column)) = &target.val.as_deref()?.node else { return None };
    match column.fields.as_slice() {
        [star] if parse::as_string(star).is_none() => Some(None),
        [.., alias, star] if parse::as_string(star).is_none() => {
            Some(parse::as_string(alias).map(str::to_owned))
        }
        _ => None,
    }
}

/// Returns all columns of an entry as output columns, or `None` if they are unknown.
fn entry_output_columns(entry: &RangeEntry) -> Option<Vec<Node>> {
    let RangeSource::Relation { columns: Some(columns), .. } = &entry.source else { return None };
    let renamed = entry.renames.iter().chain(columns.iter().skip(entry.renames.len()));
    Some(renamed.map(|name| output_column_node(&entry.alias, name)).collect())
}

fn output_column_node(alias: &str, column: &str) -> Node {
    let text =
        |text: &str| Node { node: Some(NodeEnum::String(pb::String { sval: text.to_owned() })) };
    let reference = pb::ColumnRef { fields: vec![text(alias), text(column)], location: 0 };
    let target = pb::ResTarget {
        name: String::new(),
        indirection: Vec::new(),
        val: Some(Box::new(Node { node: Some(NodeEnum::ColumnRef(reference)) })),
        location: 0,
    };
    Node { node: Some(NodeEnum::ResTarget(Box::new(target))) }
}
