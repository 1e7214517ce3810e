//! Computes the lineage of expressions: the columns that each one reads, and whether it aggregates
//! rows.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::MaskKind;
use writ_model::Relation;
use writ_model::lineage::{IndirectUse, SourceColumn, ValueLineage};

use super::{
    COLUMNS_MAX, FromItemColumns, LineageAccumulator, LineageFromItem, LineagePass, LineageScope,
    TracedColumn, constructors, documents, hashes, is_column, masked, periods,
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
    /// Returns the columns of a SELECT or RETURNING list, each with its lineage.
    pub(super) fn trace_select_list(
        &mut self,
        list: &'a [Node],
        scope: &LineageScope<'a, '_>,
    ) -> Vec<TracedColumn> {
        let mut columns = Vec::with_capacity(list.len());
        for node in list {
            let Some(NodeEnum::ResTarget(target)) = &node.node else { continue };
            let value = target.val.as_deref();

            // A reference whose last field is not a name is `*` or `alias.*`.
            if let Some(Node { node: Some(NodeEnum::ColumnRef(reference)) }) = value
                && let Some(last_field) = reference.fields.last()
                && parse::as_string(last_field).is_none()
            {
                self.expand_star(reference, scope, &mut columns);
                continue;
            }

            let mut sum = LineageAccumulator::new();
            self.trace_optional_expr(value, scope, &mut sum);
            let name = if target.name.is_empty() { output_name(value) } else { &target.name };

            // A reference with several sources, such as a whole row, is not a copy of one column.
            let is_identity = is_column(value) && sum.sources.len() == 1;
            let lineage = sum.into_lineage(is_identity);
            columns.push(TracedColumn { name: name.to_owned(), value: lineage });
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

    /// Adds to `lineage` the table columns that the expression `node` reads, which are its sources.
    ///
    /// The same code serves a second pass, which warns about computations on masked (hidden) column
    /// values. A test such as `a IS TRUE` returns a plausible answer even if `a` is only a mask. So
    /// tests go through the `trace_predicate` functions, which in that pass flag a masked operand,
    /// and otherwise just trace it.
    pub(super) fn trace_expr(
        &mut self,
        node: &'a Node,
        scope: &LineageScope<'a, '_>,
        lineage: &mut LineageAccumulator,
    ) {
        let Some(expression) = &node.node else { return };
        let is_traced = if self.checks_hashes {
            hashes::trace_operation(self, expression, scope, lineage)
        } else {
            self.masks.is_some()
                && (documents::trace_operation(self, node, scope, lineage)
                    || periods::is_exact(self, expression, scope))
        };
        if !is_traced {
            self.trace_by_kind(expression, scope, lineage);
        }
    }

    fn trace_by_kind(
        &mut self,
        expression: &'a NodeEnum,
        scope: &LineageScope<'a, '_>,
        lineage: &mut LineageAccumulator,
    ) {
        match expression {
            // These read no column.
            NodeEnum::AConst(_)
            | NodeEnum::ParamRef(_)
            | NodeEnum::SqlvalueFunction(_)
            | NodeEnum::SetToDefault(_)
            | NodeEnum::Integer(_)
            | NodeEnum::String(_) => {}

            NodeEnum::ColumnRef(column) => self.trace_column(column, scope, lineage),
            NodeEnum::AExpr(operator) => self.trace_operator(operator, scope, lineage),
            NodeEnum::FuncCall(call) => self.trace_call(call, scope, lineage),

            // These test their operands, so their result does not show that an operand was masked.
            NodeEnum::BoolExpr(logic) => self.trace_predicate_operands(&logic.args, scope, lineage),
            NodeEnum::MinMaxExpr(call) => self.trace_predicate_operands(&call.args, scope, lineage),
            NodeEnum::BooleanTest(test) => {
                self.trace_predicate_operand(test.arg.as_deref(), scope, lineage)
            }
            NodeEnum::NullTest(test) => masked::trace_predicate(self, lineage, |pass, lineage| {
                masked::trace_null_test(pass, test.arg.as_deref(), scope, lineage)
            }),

            // CASE tests its conditions, and passes its results on.
            NodeEnum::CaseExpr(case) => {
                self.trace_predicate_operand(case.arg.as_deref(), scope, lineage);
                self.trace_exprs(&case.args, scope, lineage);
                self.trace_optional_expr(case.defresult.as_deref(), scope, lineage);
            }
            NodeEnum::CaseWhen(branch) => {
                self.trace_predicate_operand(branch.expr.as_deref(), scope, lineage);
                self.trace_optional_expr(branch.result.as_deref(), scope, lineage);
            }

            // A subquery with a test expression, as in `x IN (SELECT …)`, is a test too.
            NodeEnum::SubLink(link) if link.testexpr.is_some() => {
                masked::trace_predicate(self, lineage, |pass, lineage| {
                    pass.trace_subquery(link, scope, lineage)
                })
            }
            NodeEnum::SubLink(link) => self.trace_subquery(link, scope, lineage),

            // These have the sources of their one operand.
            NodeEnum::TypeCast(cast) => {
                self.trace_optional_expr(cast.arg.as_deref(), scope, lineage)
            }
            NodeEnum::SortBy(key) => self.trace_optional_expr(key.node.as_deref(), scope, lineage),
            NodeEnum::CollateClause(collate) => {
                self.trace_optional_expr(collate.arg.as_deref(), scope, lineage)
            }
            NodeEnum::NamedArgExpr(argument) => {
                self.trace_optional_expr(argument.arg.as_deref(), scope, lineage)
            }
            NodeEnum::MultiAssignRef(assignment) => {
                self.trace_optional_expr(assignment.source.as_deref(), scope, lineage)
            }
            NodeEnum::AIndirection(access) => {
                self.trace_optional_expr(access.arg.as_deref(), scope, lineage)
            }

            // These have the sources of all their elements.
            NodeEnum::CoalesceExpr(call) => self.trace_coalesce(call, scope, lineage),
            NodeEnum::AArrayExpr(array) => self.trace_exprs(&array.elements, scope, lineage),
            NodeEnum::RowExpr(row) => self.trace_exprs(&row.args, scope, lineage),
            NodeEnum::List(list) => self.trace_exprs(&list.items, scope, lineage),
            NodeEnum::GroupingSet(set) => self.trace_exprs(&set.content, scope, lineage),
            NodeEnum::WindowDef(window) => {
                self.trace_exprs(&window.partition_clause, scope, lineage);
                self.trace_exprs(&window.order_clause, scope, lineage);
            }

            rare => self.trace_rare_expression(rare, scope, lineage),
        }
    }

    /// Adds an expression of any other kind, which may look at any column. Only the mask pass follows constructors.
    fn trace_rare_expression(
        &mut self,
        expression: &'a NodeEnum,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        match constructors::nested_values(expression) {
            Some(values) if self.masks.is_some() => {
                for value in values {
                    self.trace_expr(value, scope, sum);
                }
            }
            _ => sum.unknown = true,
        }
    }

    /// Adds the operands of an operator to `sum`. An operator that hides masks counts as a test.
    fn trace_operator(
        &mut self,
        operator: &'a pb::AExpr,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let trace_operands = |pass: &mut Self, sum: &mut LineageAccumulator| {
            pass.trace_optional_expr(operator.lexpr.as_deref(), scope, sum);
            pass.trace_optional_expr(operator.rexpr.as_deref(), scope, sum);
        };
        if masked::operator_keeps_masks_visible(operator) {
            trace_operands(self, sum);
        } else {
            masked::trace_predicate(self, sum, trace_operands);
        }
    }

    /// Adds the arguments of COALESCE to `sum`. It would replace a mask that is NULL with a value that looks real.
    fn trace_coalesce(
        &mut self,
        call: &'a pb::CoalesceExpr,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        let Some((last, replaced)) = call.args.split_last() else { return };
        for argument in replaced {
            masked::trace_hiding_operand(self, Some(argument), scope, sum, |_, mask| {
                mask.kind == MaskKind::Null
            });
        }
        self.trace_expr(last, scope, sum);
    }

    pub(super) fn trace_predicate_operand(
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

    /// Adds to `sum` the table columns that determine the value of a subquery expression, such as
    /// `x IN (SELECT …)`: those of `x`, of the subquery's outputs, and of its other clauses. Sets
    /// `sum.unknown` if the subquery cannot be followed.
    ///
    /// `self.masks` is set in the mask pass, which only looks for results that are wrong because
    /// they were computed from a column's mask instead of its real value.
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

        // Tracing the subquery appends its uses, which are the columns that filter, join, group or
        // sort its rows. They will start at this index.
        let first_subquery_use = self.lineage.uses.len();
        let columns = self.trace_select(query, Some(scope));
        if link.sub_link_type() == pb::SubLinkType::ArraySublink {
            self.choosing_keys.append(&mut self.subquery_keys);
        }

        // EXISTS does not look at the output columns, so their masks cannot falsify it.
        let is_mask_pass = self.masks.is_some();
        let is_exists = link.sub_link_type() == pb::SubLinkType::ExistsSublink;
        match columns {
            Some(_) if is_mask_pass && is_exists => {}
            Some(columns) => {
                for column in &columns {
                    self.add_sources(sum, &column.value);
                }
            }
            None => sum.unknown = true,
        }

        // The columns that select the subquery's rows also determine its value, so they become
        // sources. The mask pass skips this step, because it reports the recorded uses directly.
        if !is_mask_pass {
            self.add_uses_as_sources(first_subquery_use, sum);
        }
    }

    /// Adds the columns of the recorded uses, from index `first_use` on, to `sum`.
    fn add_uses_as_sources(&mut self, first_use: usize, sum: &mut LineageAccumulator) {
        let use_count = self.lineage.uses.len() - first_use;
        if !self.charge_budget(use_count) {
            sum.unknown = true;
            return;
        }
        if let Some(uses) = self.lineage.uses.get(first_use..) {
            sum.sources.extend(uses.iter().map(|(_, source)| *source));
        }
    }

    /// Adds the columns that a function call reads to `sum`, and records whether it aggregates.
    fn trace_call(
        &mut self,
        call: &'a pb::FuncCall,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        // The pass that looks for computations on masks has its own rules for calls.
        if self.masks.is_some() {
            return masked::trace_call(self, call, scope, sum);
        }

        // An aggregate is recognized by its syntax or by its name. A window function counts as one.
        let name = call.funcname.last().and_then(parse::as_string).unwrap_or_default();
        let has_aggregate_syntax =
            call.agg_star || call.agg_distinct || call.agg_within_group || call.over.is_some();
        sum.aggregate |= has_aggregate_syntax || AGGREGATES.binary_search(&name).is_ok();

        // A count says no more about its argument than a WHERE clause would.
        if self.counts_as_filter
            && name == "count"
            && call.over.is_none()
            && call.agg_order.is_empty()
        {
            let mut counted = LineageAccumulator::new();
            self.trace_exprs(&call.args, scope, &mut counted);
            self.trace_optional_expr(call.agg_filter.as_deref(), scope, &mut counted);
            return self.record_indirect_uses(IndirectUse::Filter, counted);
        }

        self.trace_exprs(&call.args, scope, sum);
        self.trace_exprs(&call.agg_order, scope, sum);
        self.trace_optional_expr(call.agg_filter.as_deref(), scope, sum);
        if let Some(window) = &call.over {
            self.trace_exprs(&window.partition_clause, scope, sum);
            self.trace_exprs(&window.order_clause, scope, sum);
        }
    }

    /// Resolves a column reference, and adds its sources to `sum`.
    pub(super) fn trace_column(
        &mut self,
        column: &pb::ColumnRef,
        scope: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) {
        // The last field is the column's name, and the one before it is the FROM item's alias.
        let qualifier = column.fields.iter().rev().nth(1).and_then(parse::as_string);
        let Some(name) = column.fields.last().and_then(parse::as_string) else {
            // `count(t.*)` looks at whole rows.
            return self.trace_whole_row(qualifier, scope, sum);
        };
        if !self.charge_budget(1) {
            sum.unknown = true;
            return;
        }

        // The name belongs to the innermost query level that has a match.
        for level in std::iter::successors(Some(scope), |level| level.outer) {
            let is_resolved = match qualifier {
                Some(alias) => self.trace_qualified_column(alias, name, level, sum),
                None => self.trace_unqualified_column(name, level, sum),
            };
            if is_resolved {
                return;
            }
        }

        if qualifier.is_none() {
            // A name that is not a column refers to the whole row of a FROM item.
            return self.trace_whole_row(Some(name), scope, sum);
        }
        sum.unknown = true;
    }

    /// Adds the sources of `alias.name` to `sum`. Returns false if `level` has no such alias.
    fn trace_qualified_column(
        &mut self,
        alias: &str,
        name: &str,
        level: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) -> bool {
        let mut has_alias = false;
        for item in level.items.iter().filter(|item| item.alias == alias) {
            has_alias = true;
            let has_column = self.trace_from_item_column(item, name, sum);
            // `t.f` can mean `f(t)`. A row's masks stay visible in such a call.
            if !has_column && self.masks.is_none() {
                self.trace_whole_row(Some(alias), level, sum);
            }
        }
        has_alias
    }

    /// Adds the sources of the column `name` to `sum`. Returns false if no FROM item of `level` is
    /// known to have that column.
    fn trace_unqualified_column(
        &mut self,
        name: &str,
        level: &LineageScope<'a, '_>,
        sum: &mut LineageAccumulator,
    ) -> bool {
        self.trace_column_of_items(level.items.iter().filter(|item| item.unqualified), name, sum)
    }

    /// Adds the column `name` of `items` to `sum`. Returns false if none is known to have that column.
    fn trace_column_of_items<'i>(
        &mut self,
        items: impl Iterator<Item = &'i LineageFromItem<'a>>,
        name: &str,
        sum: &mut LineageAccumulator,
    ) -> bool
    where
        'a: 'i,
    {
        let mut has_column = false;
        let mut has_unknown_item = false;
        for item in items {
            if matches!(item.columns, FromItemColumns::Any) {
                has_unknown_item = true;
            } else {
                has_column |= self.trace_from_item_column(item, name, sum);
            }
        }

        // A name that two items had would be ambiguous, so a hash stays a hash beside an unknown item.
        sum.unknown |= has_unknown_item && !(has_column && self.checks_hashes);
        has_column
    }

    /// Records the column `name` that USING or NATURAL compares between the items of a join's two sides.
    pub(super) fn trace_join_column(&mut self, sides: [&[LineageFromItem<'a>]; 2], name: &str) {
        let mut both = LineageAccumulator::new();
        let [left, right] = sides.map(|items| {
            let mut column = LineageAccumulator::new();
            let has_column = self.trace_column_of_items(items.iter(), name, &mut column);
            column.unknown |= !has_column && self.checks_hashes;
            both.aggregate |= column.aggregate;
            column.into_lineage(false)
        });

        both.add(&left);
        both.add(&right);
        hashes::mark_if_never_equal(self, &left, &right, &mut both);
        self.record_indirect_uses(IndirectUse::Join, both);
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
    fn trace_from_item_column(
        &mut self,
        item: &LineageFromItem<'a>,
        name: &str,
        sum: &mut LineageAccumulator,
    ) -> bool {
        // An alias list, as in `t AS x (a, b)`, renames the first columns by position. Only the
        // columns after those keep their own names.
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
                let Some(column) = column else {
                    // A system column reveals little about a row's contents, so it adds no source.
                    return SYSTEM_COLUMNS.contains(&name);
                };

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
