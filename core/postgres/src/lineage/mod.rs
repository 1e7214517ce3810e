//! Computes column lineage in a separate, read-only pass over the parse tree.
//!
//! Gaps are reported explicitly: a value is `Unknown`, or the uses are `partial`.

use std::collections::{BTreeMap, BTreeSet};

use accumulator::{LineageAccumulator, sort_and_dedup};
pub use hashes::HashParameter;
pub(crate) use hashes::looks_like_hash;
use helpers::{columns_budget_cost, find_cte, is_column, push_from_item, rename_columns};
use mask_lookup::MaskLookup;
pub(crate) use masked::find_computations_on_masks;
pub use masked::{MaskComputation, MaskUses, unmasked_view_columns};
pub(crate) use owned_views::defines_view_computing_on_masks;
use pg_query::{Node, NodeEnum, protobuf as pb};
use temporary_copies::CopyTracker;
use writ_model::lineage::{
    Derivation, IndirectUse, Lineage, SourceColumn, TracedColumn, ValueLineage,
};
use writ_model::mask::MaskMisuse;
use writ_model::{Catalog, ColumnMasks, Relation};

use crate::mask_sql::json_masks::ComputedKeys;
use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::names::temporary_copies::TemporaryCopies;
use crate::syntax_tree::parse;

/// The maximum depth of nested subqueries that is followed.
const QUERY_DEPTH_MAX: usize = 64;
/// The maximum number of columns and sources that one query string may touch. This bounds the work
/// for hostile input.
const WORK_MAX: usize = 200_000;
/// The maximum number of output columns of a query, as in PostgreSQL.
const COLUMNS_MAX: usize = 1_664;

/// The columns of a FROM item.
enum FromItemColumns<'a> {
    Relation(&'a Relation),
    Derived(Vec<TracedColumn>),
    /// Columns that are not known here.
    Any,
}

struct LineageFromItem<'a> {
    alias: &'a str,
    renames: &'a [Node],
    columns: FromItemColumns<'a>,
    /// True if an unqualified name can refer to this item.
    unqualified: bool,
}

/// The FROM items and CTEs of one query, linked to those of the enclosing queries.
struct LineageScope<'a, 's> {
    items: Vec<LineageFromItem<'a>>,
    outer: Option<&'s LineageScope<'a, 's>>,
    ctes: Vec<(&'a str, Option<Vec<TracedColumn>>)>,
}

/// The kinds of view that a pass expands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ViewExpansion {
    Nothing,
    Views,
    /// Views and materialised views.
    All,
}

/// The state of the lineage pass over one query string.
pub(crate) struct LineagePass<'a> {
    catalog: &'a Catalog,
    names: &'a NameContext,
    /// The kinds of view that are expanded to their base relations.
    expansion: ViewExpansion,
    /// Set in a pass that looks for computations on masks. It leaves out every use that masks do not falsify.
    masks: Option<&'a ColumnMasks>,
    /// The positions of the equality filters that the rewrite has made compare real values.
    matched_filters: Option<&'a BTreeSet<i32>>,
    /// Set, with `masks`, in a pass that looks only for computations on hashes that are not exact.
    checks_hashes: bool,
    /// The reasons, other than the usual one, that this pass has found a use of a hash to be wrong.
    hash_misuses: BTreeMap<SourceColumn, MaskMisuse>,
    /// The parameters that this pass has seen compared with a hashed column.
    hash_parameters: Vec<HashParameter>,
    /// The constant masks and hashes whose order chooses rows, as with LIMIT.
    choosing_keys: BTreeSet<SourceColumn>,
    /// Those of them that make a ranking, which is wrong even if the result shows the mask.
    ranking_keys: BTreeSet<SourceColumn>,
    /// The masks that have sorted a subquery without choosing its rows.
    subquery_keys: BTreeSet<SourceColumn>,
    /// The harmless keys whose values the statements use.
    computed_keys: ComputedKeys,
    /// The expressions of the statement whose values the client gets as they are.
    returned_values: Vec<&'a Node>,
    /// The temporary tables. There are none without `masks`, and inside a view.
    copies: CopyTracker<'a>,
    /// True while the pass is in one of `matched_filters`.
    is_in_matched_filter: bool,
    /// True while the pass is in a view's definition, of which a statement may use only some columns.
    is_in_view: bool,
    /// True if the arguments of `count` only select rows, and are no sources of its value.
    counts_as_filter: bool,
    pub(crate) lineage: Lineage,
    depth: usize,
    steps: usize,
}

/// Returns the lineage of the statements in `tree`.
pub(crate) fn trace_statements(
    tree: &pb::ParseResult,
    catalog: &Catalog,
    names: &NameContext,
) -> Lineage {
    let mut pass = LineagePass::new(catalog, names, ViewExpansion::Nothing);
    pass.counts_as_filter = true;
    for statement in tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()) {
        pass.trace_statement(statement);
    }
    pass.finish()
}

/// Returns the output columns of a view or materialized view, and the columns that determine its
/// rows, traced to its base relations. Returns `None` if the definition cannot be analysed.
pub(crate) fn trace_view_definition(
    definition: &str,
    catalog: &Catalog,
    into: ViewExpansion,
) -> Option<(Vec<TracedColumn>, Lineage)> {
    let names = NameContext::default();
    LineagePass::new(catalog, &names, into).trace_nested_view(definition)
}

impl<'a> LineagePass<'a> {
    fn new(catalog: &'a Catalog, names: &'a NameContext, expansion: ViewExpansion) -> Self {
        Self {
            catalog,
            names,
            expansion,
            masks: None,
            matched_filters: None,
            checks_hashes: false,
            counts_as_filter: false,
            hash_misuses: BTreeMap::new(),
            hash_parameters: Vec::new(),
            choosing_keys: BTreeSet::new(),
            ranking_keys: BTreeSet::new(),
            subquery_keys: BTreeSet::new(),
            computed_keys: ComputedKeys::new(),
            returned_values: Vec::new(),
            copies: CopyTracker {
                lookup: MaskLookup { catalog, masks: None, finds_only_hashes: false },
                names,
                tables: TemporaryCopies::default(),
                has_dropped: false,
                stored: Vec::new(),
                computed_on: Vec::new(),
            },
            is_in_matched_filter: false,
            is_in_view: false,
            lineage: Lineage::default(),
            depth: 0,
            steps: 0,
        }
    }

    fn finish(mut self) -> Lineage {
        sort_and_dedup(&mut self.lineage.uses);
        sort_and_dedup(&mut self.lineage.assignments);
        self.lineage
    }

    fn mask_lookup(&self) -> MaskLookup<'a> {
        MaskLookup {
            catalog: self.catalog,
            masks: self.masks,
            finds_only_hashes: self.checks_hashes,
        }
    }

    /// Charges `work` to the budget. Returns false if the budget is exhausted.
    fn charge_budget(&mut self, work: usize) -> bool {
        self.steps = self.steps.saturating_add(work);
        self.steps <= WORK_MAX
    }

    /// Adds the sources of `value` to `sum`.
    fn add_sources(&mut self, sum: &mut LineageAccumulator, value: &ValueLineage) {
        if self.charge_budget(1 + value.sources.len()) {
            sum.add(value);
        } else {
            sum.unknown = true;
        }
    }

    /// Analyses a view definition within this pass's remaining budget.
    fn trace_nested_view(&mut self, definition: &str) -> Option<(Vec<TracedColumn>, Lineage)> {
        let levels = crate::syntax_tree::limits::check_and_estimate_depth(definition).ok()?;
        if !parse::fits_on_stack(levels) {
            return None;
        }
        let query = parse::parse_query(definition).ok()?;
        let names = NameContext { search_path: Vec::new(), ..NameContext::default() };
        let mut pass = LineagePass::new(self.catalog, &names, self.expansion);
        pass.masks = self.masks;
        pass.matched_filters = self.matched_filters;
        pass.checks_hashes = self.checks_hashes;
        pass.is_in_view = true;
        pass.depth = self.depth + 1;
        pass.steps = self.steps;
        let columns = pass.trace_select(&query, None);
        self.steps = pass.steps;
        self.hash_misuses.append(&mut pass.hash_misuses);
        self.choosing_keys.append(&mut pass.choosing_keys);
        self.ranking_keys.append(&mut pass.ranking_keys);
        self.subquery_keys.append(&mut pass.subquery_keys);
        for (document, paths) in std::mem::take(&mut pass.computed_keys) {
            self.computed_keys.entry(document).or_default().extend(paths);
        }
        Some((columns?, pass.finish()))
    }

    /// Adds the lineage of one top-level statement to `self.lineage`.
    fn trace_statement(&mut self, node: &'a Node) {
        match &node.node {
            Some(NodeEnum::SelectStmt(select)) => {
                self.trace_query_statement(select, temporary_copies::select_target(select))
            }
            Some(NodeEnum::InsertStmt(_) | NodeEnum::UpdateStmt(_) | NodeEnum::DeleteStmt(_)) => {
                self.trace_write(node, None);
            }
            Some(NodeEnum::MergeStmt(_)) => {
                // Only a pass with masks traces the assignments in its WHEN clauses.
                self.lineage.partial = true;
                self.trace_write(node, None);
            }

            // These statements have the lineage of the query that they contain.
            Some(NodeEnum::ExplainStmt(explain)) => {
                self.trace_nested_statement(explain.query.as_deref())
            }
            Some(NodeEnum::PrepareStmt(prepare)) => {
                self.trace_nested_statement(prepare.query.as_deref())
            }
            Some(NodeEnum::DeclareCursorStmt(cursor)) => {
                self.trace_nested_statement(cursor.query.as_deref())
            }
            Some(NodeEnum::CreateTableAsStmt(create)) => {
                if let Some(Node { node: Some(NodeEnum::SelectStmt(select)) }) =
                    create.query.as_deref()
                {
                    self.trace_query_statement(select, create.into.as_deref());
                }
            }
            Some(NodeEnum::CopyStmt(copy)) => self.trace_nested_statement(copy.query.as_deref()),

            Some(other) => self.copies.note_definition(other),
            None => {}
        }
    }

    /// Traces a query whose rows go to the client, or into the new table `target`.
    fn trace_query_statement(
        &mut self,
        select: &'a pb::SelectStmt,
        target: Option<&pb::IntoClause>,
    ) {
        let columns = self.trace_select(select, None);
        self.lineage.partial |= columns.is_none();
        let columns = columns.unwrap_or_default();

        if let Some(target) = target {
            self.copies.note_filled_table(target, select, &columns);
        }
        self.lineage.outputs = columns.into_iter().map(|column| column.value).collect();
    }

    fn trace_nested_statement(&mut self, query: Option<&'a Node>) {
        if let Some(query) = query {
            self.trace_statement(query);
        }
    }

    fn trace_indirect_use(
        &mut self,
        place: IndirectUse,
        node: Option<&'a Node>,
        scope: &LineageScope<'a, '_>,
    ) {
        let Some(node) = node else { return };
        let mut sum = LineageAccumulator::new();
        match (place, self.masks) {
            (IndirectUse::Filter, Some(masks)) if masks.may_match_any_column() => {
                masked::trace_filter(self, node, scope, &mut sum)
            }
            _ => self.trace_expr(node, scope, &mut sum),
        }
        self.record_indirect_uses(place, sum);
    }

    fn record_indirect_uses(&mut self, place: IndirectUse, sum: LineageAccumulator) {
        self.lineage.partial |= sum.unknown;
        if self.checks_hashes && !sum.aggregate {
            return;
        }
        self.lineage.uses.extend(sum.sources.into_iter().map(|s| (place, s)));
    }

    /// Returns the output columns of a query, or `None` if it cannot be followed.
    fn trace_select(
        &mut self,
        select: &'a pb::SelectStmt,
        around: Option<&LineageScope<'a, '_>>,
    ) -> Option<Vec<TracedColumn>> {
        if self.depth >= QUERY_DEPTH_MAX {
            self.lineage.partial = true;
            return None;
        }
        self.depth += 1;
        let columns = self.trace_select_clauses(select, around);
        self.depth -= 1;
        columns.filter(|c| c.len() <= COLUMNS_MAX)
    }

    /// Traces every clause of a query. Returns its output columns, or `None` if an operand of a set
    /// operation cannot be followed. `outer` is the scope of the enclosing query.
    fn trace_select_clauses(
        &mut self,
        select: &'a pb::SelectStmt,
        outer: Option<&LineageScope<'a, '_>>,
    ) -> Option<Vec<TracedColumn>> {
        let mut scope = LineageScope { items: Vec::new(), outer, ctes: Vec::new() };
        self.trace_ctes(select.with_clause.as_ref(), &mut scope);

        // A set operation, such as UNION, takes its columns from its two operands.
        if let (Some(left), Some(right)) = (&select.larg, &select.rarg) {
            let columns = self.trace_set_operation(select, left, right, &scope)?;
            self.trace_order_by(select, &scope, &columns);
            return Some(columns);
        }

        for item in &select.from_clause {
            self.trace_from_item(item, &mut scope);
        }
        ordering::note_inherited_keys(self, select);

        let columns = if select.values_lists.is_empty() {
            self.trace_select_list(&select.target_list, &scope)
        } else {
            self.trace_values_lists(&select.values_lists, &scope)
        };

        // The remaining clauses add no values. They only filter, group or order the rows.
        self.trace_indirect_use(IndirectUse::Filter, select.where_clause.as_deref(), &scope);
        self.trace_indirect_use(IndirectUse::Filter, select.having_clause.as_deref(), &scope);
        self.trace_indirect_use(IndirectUse::Filter, select.limit_count.as_deref(), &scope);
        self.trace_indirect_use(IndirectUse::Filter, select.limit_offset.as_deref(), &scope);
        for window in &select.window_clause {
            self.trace_indirect_use(IndirectUse::Group, Some(window), &scope);
        }
        self.trace_grouping(&select.group_clause, &scope, &columns);
        self.trace_grouping(&select.distinct_clause, &scope, &columns);
        self.trace_order_by(select, &scope, &columns);

        Some(columns)
    }

    /// Records the uses of the `items` of GROUP BY or DISTINCT. `columns` are the query's output columns.
    fn trace_grouping(
        &mut self,
        items: &'a [Node],
        scope: &LineageScope<'a, '_>,
        columns: &[TracedColumn],
    ) {
        let first_use = self.lineage.uses.len();
        for item in items {
            if item.node.is_some() {
                self.trace_sort_or_group_key(IndirectUse::Group, item, scope, columns);
            } else {
                // Plain DISTINCT compares all output columns.
                for column in columns {
                    self.record_indirect_value_uses(IndirectUse::Group, &column.value);
                }
            }
        }
        masked::drop_uses_if_grouped_by_key(self, first_use, items, scope, columns);
    }

    fn trace_order_by(
        &mut self,
        select: &'a pb::SelectStmt,
        scope: &LineageScope<'a, '_>,
        columns: &[TracedColumn],
    ) {
        // WITH TIES returns all rows that equal the last one.
        let has_ties = self.masks.is_some() && select.limit_option() == pb::LimitOption::WithTies;
        let usage = if has_ties { IndirectUse::Group } else { IndirectUse::Order };

        let first_use = self.lineage.uses.len();
        for item in &select.sort_clause {
            if let Some(NodeEnum::SortBy(sort)) = &item.node
                && let Some(node) = sort.node.as_deref()
            {
                self.trace_sort_or_group_key(usage, node, scope, columns);
            }
        }
        if self.masks.is_some() {
            ordering::note_choosing_keys(self, select, usage, first_use);
        }
    }

    /// Records the table columns that one key of ORDER BY, GROUP BY or DISTINCT ON depends on, as
    /// used for `usage` (sorting or grouping). The key is an expression over the FROM items in
    /// `scope`, or the name or position of one of the query's `outputs`.
    fn trace_sort_or_group_key(
        &mut self,
        usage: IndirectUse,
        node: &'a Node,
        scope: &LineageScope<'a, '_>,
        outputs: &[TracedColumn],
    ) {
        match &node.node {
            // A constant is the position of an output, as in `ORDER BY 2`.
            Some(NodeEnum::AConst(_)) => self.trace_output_position(usage, node, outputs),
            Some(NodeEnum::ColumnRef(reference)) => {
                // An unqualified name can mean an output or an input column, so both are recorded.
                let names_output = self.trace_output_name(usage, reference, outputs);
                // ORDER BY prefers the output, and a refusal must be exact.
                if names_output && usage == IndirectUse::Order && self.masks.is_some() {
                    return;
                }
                let mut input = LineageAccumulator::new();
                self.trace_expr(node, scope, &mut input);
                // An output alias usually matches no input column. That failed lookup must not mark
                // the lineage as incomplete.
                if names_output {
                    input.unknown = false;
                }
                self.record_indirect_uses(usage, input);
            }
            Some(NodeEnum::GroupingSet(set)) => {
                for key in &set.content {
                    self.trace_sort_or_group_key(usage, key, scope, outputs);
                }
            }
            Some(NodeEnum::RowExpr(row)) => {
                for key in &row.args {
                    self.trace_sort_or_group_key(usage, key, scope, outputs);
                }
            }
            _ => self.trace_indirect_use(usage, Some(node), scope),
        }
    }

    /// Records the uses of a key that is the position of an output, as in `ORDER BY 2`.
    fn trace_output_position(
        &mut self,
        usage: IndirectUse,
        position: &Node,
        outputs: &[TracedColumn],
    ) {
        // A position counts as every output, so that statements which differ only in integers have
        // the same facts. Only the search for computations on masks is exact.
        let used_outputs = match masked::output_at_position(position, outputs) {
            Some(output) if self.masks.is_some() => std::slice::from_ref(output),
            _ => outputs,
        };
        for output in used_outputs {
            self.record_indirect_value_uses(usage, &output.value);
        }
    }

    /// Records the uses of the `outputs` that `reference` names. Returns true if there are any.
    fn trace_output_name(
        &mut self,
        usage: IndirectUse,
        reference: &pb::ColumnRef,
        outputs: &[TracedColumn],
    ) -> bool {
        let [field] = reference.fields.as_slice() else { return false };
        let Some(name) = parse::as_string(field) else { return false };

        let mut names_output = false;
        for output in outputs.iter().filter(|output| output.name == name) {
            self.record_indirect_value_uses(usage, &output.value);
            names_output = true;
        }
        names_output
    }

    fn record_indirect_value_uses(&mut self, place: IndirectUse, value: &ValueLineage) {
        let afford = self.charge_budget(1 + value.sources.len());
        self.lineage.partial |= !afford || value.derivation == Derivation::Unknown;
        if !afford || (self.checks_hashes && value.derivation != Derivation::Aggregate) {
            return;
        }
        self.lineage.uses.extend(value.sources.iter().map(|s| (place, *s)));
    }

    fn trace_ctes(&mut self, clause: Option<&'a pb::WithClause>, scope: &mut LineageScope<'a, '_>) {
        let Some(clause) = clause else { return };
        for node in &clause.ctes {
            let Some(NodeEnum::CommonTableExpr(cte)) = &node.node else { continue };
            if clause.recursive {
                // A recursive reference has columns that are not known yet.
                scope.ctes.push((&cte.ctename, None));
                let first_term = masked::trace_non_recursive_term(self, cte, scope);
                let columns = first_term.map(|columns| rename_columns(columns, &cte.aliascolnames));
                scope.ctes.push((&cte.ctename, columns));
            }

            let statement = cte.ctequery.as_deref().and_then(|query| query.node.as_ref());
            let columns = if let Some(NodeEnum::SelectStmt(query)) = statement {
                self.trace_select(query, Some(scope))
            } else {
                self.lineage.partial = true;
                masked::trace_cte_write(self, cte.ctequery.as_deref(), scope)
            };
            self.lineage.is_positional |= !cte.aliascolnames.is_empty();
            let columns = columns.map(|columns| rename_columns(columns, &cte.aliascolnames));
            scope.ctes.push((&cte.ctename, columns));
        }
    }

    /// Adds one item of a FROM clause to `scope`, so that later column references can be traced
    /// through it to table columns.
    ///
    /// An item whose columns cannot be determined is added with `FromItemColumns::Any`.
    /// `lineage.partial` tells the consumer that some used columns may be missing from the result.
    fn trace_from_item(&mut self, node: &'a Node, scope: &mut LineageScope<'a, '_>) {
        match &node.node {
            Some(NodeEnum::RangeVar(relation)) => {
                let item = self.trace_range_var(relation, scope);
                scope.items.push(item);
            }
            Some(NodeEnum::RangeSubselect(subselect)) => {
                let subquery = subselect.subquery.as_deref().and_then(|query| query.node.as_ref());
                let outputs = match subquery {
                    Some(NodeEnum::SelectStmt(query)) => self.trace_select(query, Some(scope)),
                    _ => None,
                };
                let columns = match outputs {
                    Some(outputs) => FromItemColumns::Derived(outputs),
                    None => {
                        self.lineage.partial = true;
                        FromItemColumns::Any
                    }
                };
                push_from_item(scope, subselect.alias.as_ref(), columns);
            }
            Some(NodeEnum::JoinExpr(join)) => self.trace_join(join, scope),
            Some(NodeEnum::RangeTableSample(sample)) => {
                if let Some(relation) = sample.relation.as_deref() {
                    self.trace_from_item(relation, scope);
                }
            }
            Some(NodeEnum::RangeFunction(function)) => {
                // The arguments determine the function's rows. Its columns are not known here.
                for call in &function.functions {
                    let mut arguments = LineageAccumulator::new();
                    self.trace_predicate_operand(Some(call), scope, &mut arguments);
                    self.record_indirect_uses(IndirectUse::Filter, arguments);
                }
                push_from_item(scope, function.alias.as_ref(), FromItemColumns::Any);
            }
            _ => {
                self.trace_indirect_use(IndirectUse::Filter, Some(node), scope);
                self.lineage.partial = true;
                push_from_item(scope, None, FromItemColumns::Any);
            }
        }

        // An alias list, as in `t AS x (a, b)`, names the columns by position. The lineage then
        // depends on the order of the table's columns, which `is_positional` records.
        if let Some(item) = scope.items.last()
            && !item.renames.is_empty()
        {
            self.lineage.is_positional = true;
        }
    }

    /// Adds the FROM items on both sides of a join to `scope`, and records the table columns that
    /// the join compares.
    fn trace_join(&mut self, join: &'a pb::JoinExpr, scope: &mut LineageScope<'a, '_>) {
        // Each side appends one or more items to `scope.items`. These indexes mark where each side
        // starts.
        let left_start = scope.items.len();
        if let Some(left) = &join.larg {
            self.trace_from_item(left, scope);
        }
        let right_start = scope.items.len();
        if let Some(right) = &join.rarg {
            self.trace_from_item(right, scope);
        }
        self.trace_indirect_use(IndirectUse::Join, join.quals.as_deref(), scope);

        // USING and NATURAL compare the columns that have the same name on both sides.
        let natural_names = if join.is_natural {
            masked::natural_join_columns(&scope.items, left_start, right_start)
        } else {
            Vec::new()
        };
        let using_names = join.using_clause.iter().filter_map(parse::as_string);
        let compared_names = using_names.chain(natural_names.iter().map(String::as_str));
        let left_items = scope.items.get(left_start..right_start).unwrap_or_default();
        let right_items = scope.items.get(right_start..).unwrap_or_default();
        for name in compared_names {
            self.trace_join_column([left_items, right_items], name);
        }

        // NATURAL merges columns, and an alias exposes them under a new name. Neither is followed
        // exactly, so the lineage of such a join is marked as incomplete.
        let alias = join.alias.as_ref().or(join.join_using_alias.as_ref());
        let is_plain_join = !join.is_natural && alias.is_none();
        if is_plain_join {
            return;
        }
        self.lineage.partial = true;
        let columns = self.joined_columns(scope, left_start);

        // `(a JOIN b …) AS j` hides `a` and `b` from the rest of the query, so they leave the
        // scope. `USING (…) AS j` only adds a name.
        if join.alias.is_some() {
            scope.items.truncate(left_start);
        }
        if alias.is_some() {
            push_from_item(scope, alias, columns);
        }
    }

    /// Returns the columns of a join, whose items are those of `scope` from index `start` on. Only
    /// the pass that looks for computations on masks follows them.
    fn joined_columns(
        &mut self,
        scope: &LineageScope<'a, '_>,
        start: usize,
    ) -> FromItemColumns<'a> {
        if self.masks.is_none() {
            return FromItemColumns::Any;
        }

        let mut columns = Vec::new();
        for item in scope.items.iter().skip(start) {
            expression::push_from_item_columns(item, &mut columns);
        }
        if columns.is_empty() || !self.charge_budget(columns_budget_cost(&columns)) {
            return FromItemColumns::Any;
        }
        FromItemColumns::Derived(columns)
    }

    fn trace_range_var(
        &mut self,
        relation: &'a pb::RangeVar,
        scope: &LineageScope<'a, '_>,
    ) -> LineageFromItem<'a> {
        let alias = relation.alias.as_ref();
        let name = alias.map_or(&relation.relname, |a| &a.aliasname);
        let cte =
            if relation.schemaname.is_empty() { find_cte(scope, &relation.relname) } else { None };
        let derived = cte.or_else(|| self.copies.masked_columns_of(relation).map(Some));
        let columns = match derived.map(Option::<&Vec<_>>::cloned) {
            Some(Some(columns)) if self.charge_budget(columns_budget_cost(&columns)) => {
                FromItemColumns::Derived(columns)
            }
            Some(Some(_)) => FromItemColumns::Any,
            Some(None) => FromItemColumns::Any,
            None => self.relation_columns(relation),
        };
        let renames = alias.map_or(&[][..], |a| &a.colnames);
        LineageFromItem { alias: name, renames, columns, unqualified: true }
    }

    /// Returns the columns of a named relation. If this pass expands such a view, they are traced
    /// to its base relations. Returns `Any` if they cannot be determined.
    fn relation_columns(&mut self, name: &pb::RangeVar) -> FromItemColumns<'a> {
        let resolved =
            self.names.resolve_relation_name(self.catalog, &name.schemaname, &name.relname);
        let ResolvedRelation::Relation(relation) = resolved else { return FromItemColumns::Any };

        // A table, or a view that is not expanded, is itself the source of its columns.
        let is_expanded = match self.expansion {
            ViewExpansion::Nothing => false,
            ViewExpansion::Views => {
                relation.kind == writ_model::RelationKind::View
                    && !self.masks.is_some_and(|masks| masks.is_safe_view(relation.oid))
            }
            ViewExpansion::All => true,
        };
        let definition = match relation.definition.as_deref() {
            Some(definition) if is_expanded => definition,
            _ => return FromItemColumns::Relation(relation),
        };

        // The view's query shares the limits of this pass, and its uses count as the statement's.
        if self.depth >= QUERY_DEPTH_MAX || !self.charge_budget(definition.len()) {
            return FromItemColumns::Any;
        }
        let Some((outputs, view_lineage)) = self.trace_nested_view(definition) else {
            return FromItemColumns::Any;
        };
        self.lineage.uses.extend(view_lineage.uses);
        self.lineage.partial |= view_lineage.partial;

        // The names come from the catalog, because they can differ from those in the query.
        let mut columns = Vec::new();
        for (column, output) in relation.columns.iter().zip(outputs) {
            columns.push(TracedColumn { name: column.name.clone(), value: output.value });
        }
        FromItemColumns::Derived(columns)
    }
}

mod accumulator;
mod constructors;
mod documents;
mod expression;
mod hashes;
mod helpers;
mod mask_lookup;
mod masked;
mod ordering;
mod owned_views;
mod periods;
mod set_operations;
mod stored_pseudonyms;
mod temporary_copies;
mod writes;
