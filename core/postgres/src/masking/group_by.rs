//! Keeps GROUP BY on a primary key valid after a table is replaced by a masked subselect.
//!
//! PostgreSQL lets a query select any column of a table whose primary key it groups by. A subselect
//! has no key, so the selected columns are added to GROUP BY. Each has one value per group, so the
//! groups do not change.

use std::collections::BTreeSet;
use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::implicit_code::RelationConstraintKind;
use writ_model::{Column, Relation, RelationKind};

use crate::analyzer::{FactCollector, MaskRewriter, NameResolver};
use crate::mask_sql::mask::{self, quote_ident};
use crate::names::scope::{ColumnLookup, RangeEntry, RangeSource};
use crate::syntax_tree::nodes::{is_non_star_item, visit_clauses};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// Types without an equality operator, which PostgreSQL cannot group by.
const UNGROUPABLE_TYPES: [&str; 10] =
    ["json", "xml", "point", "line", "lseg", "box", "path", "polygon", "circle", "txid_snapshot"];

impl MaskRewriter<'_> {
    /// Keeps `SELECT t.name … GROUP BY t.id` valid after masking has replaced `t` with a subquery.
    ///
    /// PostgreSQL accepts an ungrouped column if its table's primary key is grouped, but a subquery
    /// has no key. So the columns that the query uses are added to GROUP BY. Each has one value per
    /// key, so the groups do not change.
    pub(crate) fn add_key_dependent_group_columns(
        &mut self,
        select: &mut pb::SelectStmt,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        const OUTPUTS_PER_BUDGET_UNIT: usize = 8;
        if self.masks.is_none() || select.group_clause.is_empty() {
            return;
        }

        // An entry is a FROM item of this query. It is `replaced` if it became a masking subquery.
        let Some(level) = resolver.levels.last().cloned() else { return };
        let mut previous_search_cost = 0;
        for entry in level.entries.iter().filter(|entry| entry.replaced) {
            // Hostile SQL could make this loop expensive, so it stops when the work budget runs
            // out. The cost of a search is known only afterwards, so the next iteration pays for
            // it.
            let output_cost = select.target_list.len() / OUTPUTS_PER_BUDGET_UNIT;
            let cost_per_item = entry.lookup_cost() + output_cost;
            let grouping_cost = select.group_clause.len() * cost_per_item;
            let cost = grouping_cost + std::mem::take(&mut previous_search_cost);
            if !resolver.charge_budget(cost, collector, self) {
                return;
            }

            let Some(relation) = resolver.entry_table(entry) else { continue };
            let Some(grouped) = grouped_columns(select, entry, &level.entries) else { continue };
            if !self.groups_by_primary_key(entry, relation, &grouped, resolver) {
                continue;
            }

            // Search the query for the entry's columns, and add those that are not yet grouped.
            let mut used =
                UsedColumnFinder { entry, columns: BTreeSet::new(), whole_row: false, nodes: 0 };
            used.visit_output_clauses(select);
            previous_search_cost = used.nodes * entry.lookup_cost();
            group_by_used_columns(select, relation, used, &grouped);
        }
    }

    /// Returns true if `grouped` contains the whole unmasked primary key, and the entry includes no
    /// rows of inheritance children.
    fn groups_by_primary_key(
        &self,
        entry: &RangeEntry,
        relation: &Relation,
        grouped: &BTreeSet<String>,
        resolver: &NameResolver<'_>,
    ) -> bool {
        let Some(masks) = self.masks else { return false };
        let catalog = resolver.catalog;

        // A primary key is unique across partitions, but not across inheritance children.
        let only = matches!(entry.source, RangeSource::Relation { only: true, .. });
        let is_partitioned = relation.kind == RelationKind::PartitionedTable;
        let has_children = !catalog.child_relation_oids(relation.oid).is_empty();
        if has_children && !only && !is_partitioned {
            return false;
        }

        // The masks of a key column need not be unique.
        let masked = mask::effective_column_masks(catalog, masks, relation, only);
        let is_grouped_and_unmasked = |number: &i16| {
            let column = relation.columns.iter().find(|column| column.number == *number);
            let Some(column) = column else { return false };
            grouped.contains(&column.name) && !masked.contains_key(&column.name)
        };

        catalog.constraints(relation.oid).any(|key| {
            key.kind == RelationConstraintKind::Primary
                && key.relation == relation.oid
                && !key.columns.is_empty()
                && key.columns.iter().all(is_grouped_and_unmasked)
        })
    }
}

impl NameResolver<'_> {
    /// Returns the table that an entry refers to, if it is a table.
    fn entry_table(&self, entry: &RangeEntry) -> Option<&Relation> {
        let RangeSource::Relation { schema, name, .. } = &entry.source else { return None };
        self.catalog.relation(schema, name).filter(|found| found.definition.is_none())
    }
}

/// Returns the expressions of a GROUP BY item: `GROUP BY (a, b)` means `GROUP BY a, b`.
fn flatten_group_by_item(item: &Node) -> &[Node] {
    match &item.node {
        Some(NodeEnum::RowExpr(row))
            if row.row_format() == pb::CoercionForm::CoerceImplicitCast =>
        {
            &row.args
        }
        _ => std::slice::from_ref(item),
    }
}

/// Returns whether `item` is a grouping set with an expression that is `wanted`.
fn is_in_grouping_set(item: &Node, wanted: &dyn Fn(&Node) -> bool) -> bool {
    let Some(NodeEnum::GroupingSet(set)) = &item.node else { return false };
    set.content
        .iter()
        .flat_map(flatten_group_by_item)
        .any(|inner| wanted(inner) || is_in_grouping_set(inner, wanted))
}

/// Returns the expression that a GROUP BY item stands for: the item itself, or the output column
/// that it names or numbers. Returns `None` if the item is neither a name nor a position.
fn resolve_group_by_item<'n>(
    item: &'n Node,
    select: &'n pb::SelectStmt,
    entries: &[Rc<RangeEntry>],
) -> Option<&'n Node> {
    let mut outputs = select.target_list.iter().filter_map(|target| match &target.node {
        Some(NodeEnum::ResTarget(target)) => Some((&target.name, target.val.as_deref()?)),
        _ => None,
    });

    match &item.node {
        // `GROUP BY 2` refers to an output column by its position, which starts at 1.
        Some(NodeEnum::AConst(constant)) => {
            let Some(pb::a_const::Val::Ival(number)) = &constant.val else { return None };
            let position = usize::try_from(number.ival).ok()?;
            let index = position.checked_sub(1)?;

            // A star has an unknown number of columns, so the positions after it are unknown.
            let values = outputs.map(|(_, value)| value);
            values.take_while(|value| is_non_star_item(value)).nth(index)
        }
        Some(NodeEnum::ColumnRef(column)) => {
            // A qualified name always refers to an input column.
            let fields = parse::strings(&column.fields);
            let [name] = fields.as_slice() else { return Some(item) };

            // An input column takes precedence over an output column of the same name.
            if entries.iter().any(|entry| entry.look_up_column(name) != ColumnLookup::None) {
                return Some(item);
            }
            let (_, value) = outputs.find(|(alias, _)| *alias == name)?;
            Some(value)
        }
        _ => None,
    }
}

/// Returns the columns of `entry` that the query groups by, or `None` if one of them is inside a
/// grouping set. Such a column has to stay NULL in the rows of the other sets.
fn grouped_columns(
    select: &pb::SelectStmt,
    entry: &RangeEntry,
    entries: &[Rc<RangeEntry>],
) -> Option<BTreeSet<String>> {
    let column_of_item = |item: &Node| {
        let expression = resolve_group_by_item(item, select, entries)?;
        referenced_column(entry, expression)
    };

    let is_entry_column = |item: &Node| column_of_item(item).is_some();
    if select.group_clause.iter().any(|item| is_in_grouping_set(item, &is_entry_column)) {
        return None;
    }

    let items = select.group_clause.iter().flat_map(flatten_group_by_item);
    Some(items.filter_map(column_of_item).collect())
}

/// Adds to GROUP BY the columns of `relation` that the query uses but has not `grouped` yet.
///
/// The query groups by the relation's primary key, so the groups do not change. The columns must be
/// listed because masking replaces the table with a subquery, which has no key.
fn group_by_used_columns(
    select: &mut pb::SelectStmt,
    relation: &Relation,
    used: UsedColumnFinder<'_>,
    grouped: &BTreeSet<String>,
) {
    let entry = used.entry;
    let mut used_columns = used.columns;

    // A whole row is grouped as one value, which needs an equality operator for every column.
    if used.whole_row && relation.columns.iter().all(is_groupable) {
        used_columns.extend(relation.columns.iter().map(|column| column.name.clone()));
        let node = mask::parse_expression(&format!("{}.*", quote_ident(&entry.alias)));
        select.group_clause.push(Node { node });
    }

    for (index, column) in relation.columns.iter().enumerate() {
        if !used_columns.contains(&column.name) || grouped.contains(&column.name) {
            continue;
        }
        // An alias list renames the first columns.
        let visible_name = entry.renames.get(index).unwrap_or(&column.name);
        // A type without equality, such as `json`, cannot be grouped. The select list takes such a
        // column from any row of the group instead.
        if is_groupable(column) {
            select.group_clause.push(column_ref_node(&entry.alias, visible_name));
        } else {
            aggregate_ungroupable_column(&mut select.target_list, entry, column, visible_name);
        }
    }

    for name in &entry.system_columns {
        if used_columns.contains(*name) {
            select.group_clause.push(column_ref_node(&entry.alias, name));
        }
    }
}

/// Returns the column of `entry` that `node` names. If another entry of the same query has an unqualified name too, the two are
/// joined on it, or PostgreSQL reports the ambiguity.
fn referenced_column(entry: &RangeEntry, node: &Node) -> Option<String> {
    let Some(NodeEnum::ColumnRef(column)) = &node.node else { return None };
    let fields: Option<Vec<&str>> = column.fields.iter().map(parse::as_string).collect();
    let name = match fields?[..] {
        [name] => name,
        [.., table, name] if table == entry.alias => name,
        _ => return None,
    };
    match entry.look_up_column(name) {
        ColumnLookup::Column(real) | ColumnLookup::System(real) => Some(real),
        _ => None,
    }
}

/// Takes a column that cannot be grouped from any row of its group, where the select list shows it
/// or applies casts and operators to it. `visible_name` is the column's name in the query.
fn aggregate_ungroupable_column(
    targets: &mut [Node],
    entry: &RangeEntry,
    column: &Column,
    visible_name: &str,
) {
    // `array_agg` of arrays adds a dimension, so its first element would not be the array.
    let is_array = column.type_name.ends_with(']');
    if is_array {
        return;
    }

    let reference = format!("{}.{}", quote_ident(&entry.alias), quote_ident(visible_name));
    let first_value_sql = format!("(pg_catalog.array_agg({reference}))[1]");
    let Some(first_value) = mask::parse_expression(&first_value_sql) else { return };

    let is_reference = |node: &Node| referenced_column(entry, node).as_ref() == Some(&column.name);
    for target in targets {
        if let Some(NodeEnum::ResTarget(output)) = target.node.as_mut() {
            replace_column_in_output(output, is_reference, &first_value, visible_name);
        }
    }
}

/// Puts `replacement` in place of each reference to a column in one select list item. Only casts
/// and operators are searched for nested references.
///
/// PostgreSQL names the outputs `col` and `col::text` after the column. The replacement would
/// change that name, so `column_name` becomes the alias of such an output.
fn replace_column_in_output(
    output: &mut pb::ResTarget,
    is_reference: impl Fn(&Node) -> bool,
    replacement: &NodeEnum,
    column_name: &str,
) {
    // An output that applies an operator is not named after the column. The walk is top-down, so it
    // meets the operator before the references under it.
    let mut is_named_after_column = true;
    let mut pending: Vec<&mut Node> = output.val.as_deref_mut().into_iter().collect();
    while let Some(operand) = pending.pop() {
        if is_reference(&*operand) {
            operand.node = Some(replacement.clone());
            if is_named_after_column && output.name.is_empty() {
                column_name.clone_into(&mut output.name);
            }
            continue;
        }

        match operand.node.as_mut() {
            Some(NodeEnum::TypeCast(cast)) => pending.extend(cast.arg.as_deref_mut()),
            Some(NodeEnum::AExpr(operation)) => {
                is_named_after_column = false;
                pending.extend(operation.lexpr.as_deref_mut());
                pending.extend(operation.rexpr.as_deref_mut());
            }
            _ => {}
        }
    }
}

fn is_groupable(column: &Column) -> bool {
    let element = column.type_name.split('[').next().unwrap_or_default();
    !UNGROUPABLE_TYPES.contains(&element)
}

fn column_ref_node(alias: &str, column: &str) -> Node {
    let fields = [alias, column]
        .map(|text| Node { node: Some(NodeEnum::String(pb::String { sval: text.to_owned() })) });
    Node { node: Some(NodeEnum::ColumnRef(pb::ColumnRef { fields: fields.into(), location: 0 })) }
}

/// A visitor that collects the columns of `entry` that a query selects or sorts by.
struct UsedColumnFinder<'a> {
    entry: &'a RangeEntry,
    columns: BTreeSet<String>,
    /// Whether the row is used as one value, as in `to_json(t)`.
    whole_row: bool,
    /// The number of nodes visited.
    nodes: usize,
}

impl UsedColumnFinder<'_> {
    fn visit_output_clauses(&mut self, select: &pb::SelectStmt) {
        select.target_list.clone().children(self);
        select.having_clause.clone().children(self);
        select.sort_clause.clone().children(self);
        select.distinct_clause.clone().children(self);
        select.window_clause.clone().children(self);
    }

    fn record_column_use(&mut self, column: &Node) {
        if let Some(real) = referenced_column(self.entry, column) {
            self.columns.insert(real);
            return;
        }
        let Some(NodeEnum::ColumnRef(column)) = &column.node else { return };
        let names = parse::strings(&column.fields);
        let star = column.fields.last().is_some_and(|field| parse::as_string(field).is_none());
        self.whole_row |= !star && names == [self.entry.alias.as_str()];
        let here = match names.as_slice() {
            [_] => true,
            [table, _] => *table == self.entry.alias,
            _ => false,
        };
        if let (true, true, RangeSource::Relation { columns: Some(all), .. }) =
            (star, here, &self.entry.source)
        {
            self.columns.extend(all.iter().cloned());
        }
    }
}

impl Visitor for UsedColumnFinder<'_> {
    fn node(&mut self, node: &mut Node) {
        self.nodes += 1;
        if let Some(NodeEnum::FuncCall(call)) = &node.node {
            self.whole_row |= !call.args.iter().all(is_non_star_item);
        }
        match node.node.as_mut() {
            Some(NodeEnum::ColumnRef(_)) => self.record_column_use(node),
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            Some(inner) => {
                // The analyser reports unknown nodes as opaque. Here they are just not columns.
                let _ = visit_node_children(inner, self);
            }
            None => {}
        }
    }

    fn range_var(&mut self, _: &mut pb::RangeVar) {}

    /// Visits a subquery, which can refer to the columns of the outer query.
    fn select(&mut self, select: &mut pb::SelectStmt) {
        visit_clauses(select, self);
    }
}
