//! Computes the lineage of expressions: the columns that each one reads, and whether it aggregates
//! rows.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::Relation;
use writ_model::lineage::{SourceColumn, ValueLineage};

use super::{
    COLUMNS_MAX, FromItemColumns, LineageAccumulator, LineageFromItem, LineagePass, LineageScope,
    TracedColumn, is_column, masked,
};
use crate::names::scope::SYSTEM_COLUMNS;
use crate::syntax_tree::parse;

/// The names of the built-in aggregates, sorted.
const AGGREGATES: &[&str] = &[
    "any_value",
    "array_agg",
    "avg",
    "bit_and",
    "bit_or",
    "bit_xor",
    "bool_and",
    "bool_or",
    "corr",
    "count",
    "covar_pop",
    "covar_samp",
    "every",
    "json_agg",
    "json_object_agg",
    "jsonb_agg",
    "jsonb_object_agg",
    "max",
    "min",
    "mode",
    "percentile_cont",
    "percentile_disc",
    "range_agg",
    "range_intersect_agg",
    "regr_avgx",
    "regr_avgy",
    "regr_count",
    "regr_intercept",
    "regr_r2",
    "regr_slope",
    "regr_sxx",
    "regr_sxy",
    "regr_syy",
    "stddev",
    "stddev_pop",
    "stddev_samp",
    "string_agg",
    "sum",
    "var_pop",
    "var_samp",
    "variance",
    "xmlagg",
];

impl<'a> LineagePass<'a> {
    /// The columns of a SELECT or RETURNING list.
    pub(super) fn trace_select_list(
        &mut self,
        list: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) -> Vec<TracedColumn> {
        let mut columns = Vec::with_capacity(list.len());
        for node in list {
            let Some(NodeEnum::ResTarget(target)) = &node.node else { continue };
            let value = target.val.as_deref();
            if let Some(NodeEnum::ColumnRef(column)) = value.and_then(|v| v.node.as_ref())
                && column.fields.last().is_some_and(|f| parse::as_string(f).is_none())
            {
                self.expand_star(column, scope, &mut columns);
                continue;
            }

            let mut sum = LineageAccumulator::new();
            self.trace_optional_expr(value, scope, &mut sum);
            let name = if target.name.is_empty() { output_name(value) } else { &target.name };
            // The name of a FROM item is its whole row, which is made of its columns.
            let identity = is_column(value) && sum.sources.len() == 1;
            columns.push(TracedColumn { name: name.to_owned(), value: sum.into_lineage(identity) });
        }

        columns
    }

    fn expand_star(
        &mut self,
        column: &pb::ColumnRef,
        scope: &LineageScope<'a, '_>,
        columns: &mut Vec<TracedColumn>,
    ) {
        let qualifier = column.fields.iter().rev().nth(1).and_then(parse::as_string);
        let before = columns.len();
        for item in &scope.items {
            let meant = match qualifier {
                Some(alias) => item.alias == alias,
                None => item.unqualified,
            };
            if meant && columns.len() <= COLUMNS_MAX {
                push_from_item_columns(item, columns);
            }
        }

        if columns.len() == before {
            let mut sum = LineageAccumulator::new();
            sum.unknown = true;
            columns.push(TracedColumn { name: String::new(), value: sum.into_lineage(false) });
        }
    }

    pub(super) fn trace_optional_expr(
        &mut self,
        node: Option<&'a Node>,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        if let Some(node) = node {
            self.trace_expr(node, scope, sum);
        }
    }

    pub(super) fn trace_exprs(
        &mut self,
        nodes: &'a [Node],
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        for node in nodes {
            self.trace_expr(node, scope, sum);
        }
    }

    /// Adds the columns that an expression reads to `sum`.
    pub(super) fn trace_expr(
        &mut self,
        node: &'a Node,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let Some(inner) = &node.node else { return };
        match inner {
            NodeEnum::AConst(_)
            | NodeEnum::ParamRef(_)
            | NodeEnum::SqlvalueFunction(_)
            | NodeEnum::SetToDefault(_)
            | NodeEnum::Integer(_)
            | NodeEnum::String(_) => {}
            NodeEnum::ColumnRef(column) => self.trace_column(column, scope, sum),
            NodeEnum::AExpr(e) => {
                let operands = |pass: &mut Self, sum: &mut LineageAccumulator| {
                    pass.trace_optional_expr(e.lexpr.as_deref(), scope, sum);
                    pass.trace_optional_expr(e.rexpr.as_deref(), scope, sum);
                };
                if masked::operator_keeps_masks_visible(e) {
                    operands(self, sum);
                } else {
                    masked::trace_predicate(self, sum, operands);
                }
            }
            NodeEnum::BoolExpr(e) => self.trace_predicate_operands(&e.args, scope, sum),
            NodeEnum::FuncCall(call) => self.trace_call(call, scope, sum),
            NodeEnum::TypeCast(e) => self.trace_optional_expr(e.arg.as_deref(), scope, sum),
            NodeEnum::CollateClause(e) => self.trace_optional_expr(e.arg.as_deref(), scope, sum),
            NodeEnum::NullTest(e) => masked::trace_predicate(self, sum, |pass, sum| {
                masked::trace_null_test(pass, e.arg.as_deref(), scope, sum)
            }),
            NodeEnum::BooleanTest(e) => self.trace_predicate_operand(e.arg.as_deref(), scope, sum),
            NodeEnum::NamedArgExpr(e) => self.trace_optional_expr(e.arg.as_deref(), scope, sum),
            NodeEnum::CoalesceExpr(e) => self.trace_exprs(&e.args, scope, sum),
            NodeEnum::MinMaxExpr(e) => self.trace_predicate_operands(&e.args, scope, sum),
            NodeEnum::AArrayExpr(e) => self.trace_exprs(&e.elements, scope, sum),
            NodeEnum::RowExpr(e) => self.trace_exprs(&e.args, scope, sum),
            NodeEnum::List(e) => self.trace_exprs(&e.items, scope, sum),
            NodeEnum::GroupingSet(e) => self.trace_exprs(&e.content, scope, sum),
            NodeEnum::MultiAssignRef(e) => {
                self.trace_optional_expr(e.source.as_deref(), scope, sum)
            }
            NodeEnum::SortBy(e) => self.trace_optional_expr(e.node.as_deref(), scope, sum),
            NodeEnum::CaseExpr(e) => {
                self.trace_predicate_operand(e.arg.as_deref(), scope, sum);
                self.trace_exprs(&e.args, scope, sum);
                self.trace_optional_expr(e.defresult.as_deref(), scope, sum);
            }
            NodeEnum::CaseWhen(e) => {
                self.trace_predicate_operand(e.expr.as_deref(), scope, sum);
                self.trace_optional_expr(e.result.as_deref(), scope, sum);
            }
            NodeEnum::WindowDef(e) => {
                self.trace_exprs(&e.partition_clause, scope, sum);
                self.trace_exprs(&e.order_clause, scope, sum);
            }
            NodeEnum::AIndirection(e) => self.trace_optional_expr(e.arg.as_deref(), scope, sum),
            NodeEnum::SubLink(link) if link.testexpr.is_some() => {
                masked::trace_predicate(self, sum, |pass, sum| {
                    pass.trace_subquery(link, scope, sum)
                })
            }
            NodeEnum::SubLink(link) => self.trace_subquery(link, scope, sum),
            // Anything else is rare, and may look at any column.
            _ => sum.unknown = true,
        }
    }

    fn trace_predicate_operand(
        &mut self,
        node: Option<&'a Node>,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        masked::trace_predicate(self, sum, |pass, sum| pass.trace_optional_expr(node, scope, sum));
    }

    fn trace_predicate_operands(
        &mut self,
        nodes: &'a [Node],
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        masked::trace_predicate(self, sum, |pass, sum| pass.trace_exprs(nodes, scope, sum));
    }

    fn trace_subquery(
        &mut self,
        link: &'a pb::SubLink,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        self.trace_optional_expr(link.testexpr.as_deref(), scope, sum);
        let subselect = link.subselect.as_deref().and_then(|subselect| subselect.node.as_ref());
        let Some(NodeEnum::SelectStmt(query)) = subselect else {
            sum.unknown = true;
            return;
        };

        let earlier_use_count = self.lineage.uses.len();
        let columns = self.trace_select(query, Some(scope));
        let ignores_columns =
            self.masks.is_some() && link.sub_link_type() == pb::SubLinkType::ExistsSublink;
        match columns {
            Some(_) if ignores_columns => {}
            Some(columns) => {
                for column in &columns {
                    self.add_sources(sum, &column.value);
                }
            }
            None => sum.unknown = true,
        }
        if self.masks.is_some() {
            return;
        }

        // The columns that filter the subquery's rows also determine its value.
        let new_use_count = self.lineage.uses.len() - earlier_use_count;
        if !self.charge_budget(new_use_count) {
            sum.unknown = true;
            return;
        }
        if let Some(new_uses) = self.lineage.uses.get(earlier_use_count..) {
            sum.sources.extend(new_uses.iter().map(|(_, source)| *source));
        }
    }

    fn trace_call(
        &mut self,
        call: &'a pb::FuncCall,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let name = call.funcname.last().and_then(parse::as_string).unwrap_or_default();
        if self.masks.is_some() {
            return masked::trace_call(self, call, scope, sum);
        }

        sum.aggregate |= call.agg_star
            || call.agg_distinct
            || call.agg_within_group
            || call.over.is_some()
            || AGGREGATES.binary_search(&name).is_ok();

        self.trace_exprs(&call.args, scope, sum);
        self.trace_exprs(&call.agg_order, scope, sum);
        self.trace_optional_expr(call.agg_filter.as_deref(), scope, sum);
        if let Some(window) = &call.over {
            self.trace_exprs(&window.partition_clause, scope, sum);
            self.trace_exprs(&window.order_clause, scope, sum);
        }
    }

    fn trace_column(
        &mut self,
        column: &pb::ColumnRef,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let qualifier = column.fields.iter().rev().nth(1).and_then(parse::as_string);
        let Some(name) = column.fields.last().and_then(parse::as_string) else {
            // `count(t.*)` looks at whole rows.
            return self.trace_whole_row(qualifier, scope, sum);
        };
        if !self.charge_budget(1) {
            sum.unknown = true;
            return;
        }

        let mut next_level = Some(scope);
        while let Some(level) = next_level {
            let mut is_found = false;
            for item in &level.items {
                let is_candidate = match qualifier {
                    Some(alias) => item.alias == alias,
                    None => item.unqualified,
                };
                if !is_candidate {
                    continue;
                }

                let is_column = self.trace_from_item_column(item, name, sum);
                let is_call = !is_column && qualifier.is_some();
                // `t.f` can mean `f(t)`. A row's masks stay visible in such a call.
                if is_call && self.masks.is_none() {
                    self.trace_whole_row(qualifier, level, sum);
                }
                is_found |= is_column || is_call;
            }
            if is_found {
                return;
            }
            next_level = level.outer;
        }

        if qualifier.is_none() {
            // A name that is no column is a whole row.
            return self.trace_whole_row(Some(name), scope, sum);
        }
        sum.unknown = true;
    }

    fn trace_whole_row(
        &mut self,
        alias: Option<&str>,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let mut around = Some(scope);
        while let Some(level) = around {
            let mut columns = Vec::new();
            for item in level.items.iter().filter(|i| alias.is_none_or(|a| i.alias == a)) {
                if columns.len() <= COLUMNS_MAX {
                    push_from_item_columns(item, &mut columns);
                }
            }

            if !columns.is_empty() {
                columns.iter().for_each(|c| self.add_sources(sum, &c.value));
                return;
            }
            around = level.outer;
        }

        sum.unknown = true;
    }

    /// Adds the column `name` of `item` to `sum`. Returns true if the item is known to have that
    /// column.
    pub(super) fn trace_from_item_column(
        &mut self,
        item: &LineageFromItem<'a>,
        name: &str,
        sum: &mut LineageAccumulator,
    ) -> bool {
        let renamed_position =
            item.renames.iter().position(|rename| parse::as_string(rename) == Some(name));
        let renamed_count = item.renames.len();

        match &item.columns {
            FromItemColumns::Any => {
                sum.unknown = true;
                false
            }
            FromItemColumns::Derived(columns) => {
                let column = match renamed_position {
                    Some(position) => columns.get(position),
                    None => columns.iter().skip(renamed_count).find(|column| column.name == name),
                };
                let Some(column) = column else { return false };
                self.add_sources(sum, &column.value);
                true
            }
            FromItemColumns::Relation(relation) => {
                let columns = &relation.columns;
                let column = match renamed_position {
                    Some(position) => columns.get(position),
                    None => columns.iter().skip(renamed_count).find(|column| column.name == name),
                };
                // System columns reveal little about a row's contents.
                let Some(column) = column else { return SYSTEM_COLUMNS.contains(&name) };
                sum.sources.push(source_column(relation, column.number));
                true
            }
        }
    }
}

fn source_column(relation: &Relation, column: i16) -> SourceColumn {
    SourceColumn { relation: relation.oid, column }
}

/// All columns of an item.
pub(super) fn push_from_item_columns(item: &LineageFromItem<'_>, columns: &mut Vec<TracedColumn>) {
    let before = columns.len();
    match &item.columns {
        FromItemColumns::Relation(relation) => columns.extend(relation.columns.iter().map(|c| {
            let mut sum = LineageAccumulator::new();
            sum.sources.push(source_column(relation, c.number));
            TracedColumn { name: c.name.clone(), value: sum.into_lineage(true) }
        })),
        FromItemColumns::Derived(derived) => columns.extend(derived.iter().cloned()),
        FromItemColumns::Any => {
            let value = ValueLineage {
                derivation: writ_model::lineage::Derivation::Unknown,
                sources: vec![],
            };
            columns.push(TracedColumn { name: String::new(), value });
        }
    }

    for (column, name) in columns.iter_mut().skip(before).zip(item.renames) {
        if let Some(name) = parse::as_string(name) {
            name.clone_into(&mut column.name);
        }
    }
}

/// The name that the server gives to a column of the result, where an ORDER BY can use it.
fn output_name(node: Option<&Node>) -> &str {
    match node.and_then(|n| n.node.as_ref()) {
        Some(NodeEnum::ColumnRef(column)) => {
            column.fields.last().and_then(parse::as_string).unwrap_or_default()
        }
        Some(NodeEnum::FuncCall(call)) => {
            call.funcname.last().and_then(parse::as_string).unwrap_or_default()
        }
        Some(NodeEnum::TypeCast(cast)) => output_name(cast.arg.as_deref()),
        Some(NodeEnum::CollateClause(collate)) => output_name(collate.arg.as_deref()),
        _ => "",
    }
}
