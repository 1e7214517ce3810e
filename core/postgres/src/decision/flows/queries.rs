//! Finds the sources of each result column of a query.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_decision::flows::{Row, Sources, TableName};
use writ_model::{Relation, RelationKind};

use super::FlowTracer;
use super::values::column_name_of;
use crate::analyzer::VIEW_DEPTH_MAX;
use crate::decision::safe_views::declared_views;
use crate::syntax_tree::limits::check_and_estimate_depth;
use crate::syntax_tree::nodes::{alias_and_columns, is_non_star_item};
use crate::syntax_tree::parse;

impl FlowTracer<'_> {
    /// Returns the result of a query.
    pub(super) fn trace_query(&mut self, select: &mut pb::SelectStmt) -> Row {
        let Some(queries_left) = self.queries_left.checked_sub(1) else {
            return Row::unknown(self.trace.unknown_sources());
        };
        self.queries_left = queries_left;

        // A recursive CTE is traced several times, so the clause is put back afterwards.
        let mut with = select.with_clause.take();
        let row = self.in_new_scope(with.as_mut(), |tracer| {
            if select.larg.is_some() {
                return tracer.trace_set_operation(select);
            }
            if !select.values_lists.is_empty() {
                return tracer.trace_values_lists(&mut select.values_lists);
            }
            let input = tracer.add_from_items(&mut select.from_clause);
            tracer.trace_select_list(&mut select.target_list, &input)
        });
        select.with_clause = with;
        row
    }

    /// Runs `work` in the scope of a query or a change, which has the CTEs of `with`.
    pub(super) fn in_new_scope(
        &mut self,
        with: Option<&mut pb::WithClause>,
        work: impl FnOnce(&mut Self) -> Row,
    ) -> Row {
        let outer_cte_count = self.ctes.len();
        if let Some(with) = with {
            self.add_ctes(with);
        }

        self.scope.enter();
        let row = work(self);
        self.scope.leave();

        self.ctes.truncate(outer_cte_count);
        row
    }

    fn add_ctes(&mut self, with: &mut pb::WithClause) {
        let first = self.ctes.len();
        let mut definitions = Vec::new();
        for node in &mut with.ctes {
            if let Some(NodeEnum::CommonTableExpr(cte)) = &mut node.node {
                definitions.push(cte);
            }
        }

        if !with.recursive {
            for cte in definitions {
                let row = self.trace_cte(cte);
                self.ctes.push((cte.ctename.clone(), row));
            }
            return;
        }

        // Under RECURSIVE, each CTE can read any other. Sources only grow, so the passes come to an end.
        self.ctes.extend(definitions.iter().map(|cte| (cte.ctename.clone(), Row::default())));
        let mut has_changed = true;
        while has_changed {
            has_changed = false;
            for (index, cte) in definitions.iter_mut().enumerate() {
                let row = self.trace_cte(cte);
                if let Some((_, known)) = self.ctes.get_mut(first + index) {
                    has_changed |= *known != row;
                    *known = row;
                }
            }
            has_changed &= self.queries_left > 0;
        }
    }

    fn trace_cte(&mut self, cte: &mut pb::CommonTableExpr) -> Row {
        let result = self.trace_optional_statement(cte.ctequery.as_deref_mut());
        let mut row = result.renamed(&parse::strings(&cte.aliascolnames));

        // SEARCH and CYCLE add columns with the values of others.
        if cte.search_clause.is_some() || cte.cycle_clause.is_some() {
            row.rest = Some(row.all_sources());
        }
        row
    }

    fn trace_set_operation(&mut self, select: &mut pb::SelectStmt) -> Row {
        let mut row = select.larg.as_deref_mut().map(|it| self.trace_query(it)).unwrap_or_default();

        // The right side of EXCEPT is only a filter.
        if select.op() != pb::SetOperation::SetopExcept
            && let Some(right) = select.rarg.as_deref_mut()
        {
            row.merge(&self.trace_query(right));
        }
        row
    }

    fn trace_values_lists(&mut self, lists: &mut [Node]) -> Row {
        let mut result: Option<Row> = None;
        for list in lists {
            let Some(NodeEnum::List(list)) = &mut list.node else { continue };
            let row = self.trace_expression_list(&mut list.items);
            match &mut result {
                Some(result) => result.merge(&row),
                None => result = Some(row),
            }
        }
        result.unwrap_or_default()
    }

    /// Returns one row of VALUES.
    pub(super) fn trace_expression_list(&mut self, values: &mut [Node]) -> Row {
        let mut row = Row::default();
        for value in values {
            if is_non_star_item(value) {
                let name = format!("column{}", row.columns.len() + 1);
                row.push(Some(name), self.trace_value(value));
            } else {
                row.append(&Row::unknown(self.trace_value(value)));
            }
        }
        row
    }

    /// Returns the result of a select list or of RETURNING. `input` is what `*` stands for.
    pub(super) fn trace_select_list(&mut self, targets: &mut [Node], input: &Row) -> Row {
        let mut row = Row::default();
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = &mut target.node else { continue };
            let Some(value) = target.val.as_deref_mut() else { continue };

            if is_non_star_item(value) {
                let name = match target.name.as_str() {
                    "" => column_name_of(value),
                    alias => Some(alias.to_owned()),
                };
                row.push(name, self.trace_value(value));
            } else {
                row.append(&self.expand_star(value, input));
            }
        }
        row
    }

    /// Returns the columns of `*`, `table.*` or `(value).*`.
    fn expand_star(&mut self, item: &mut Node, input: &Row) -> Row {
        if let Some(NodeEnum::ColumnRef(reference)) = &item.node {
            match parse::strings(&reference.fields).as_slice() {
                [_star] => return input.clone(),
                [.., table, _star] => {
                    if let Some(row) = self.scope.row_of(table) {
                        return row;
                    }
                }
                [] => {}
            }
        }
        Row::unknown(self.trace_value(item))
    }

    /// Adds the items of FROM to the scope, and returns all their columns.
    pub(super) fn add_from_items(&mut self, items: &mut [Node]) -> Row {
        let mut all = Row::default();
        for item in items {
            all.append(&self.add_from_item(Some(item)));
        }
        all
    }

    /// Adds one item of FROM to the scope, and returns its columns.
    pub(super) fn add_from_item(&mut self, item: Option<&mut Node>) -> Row {
        let Some(item) = item else { return Row::default() };
        let (row, alias, own_name) = match &mut item.node {
            Some(NodeEnum::RangeVar(relation)) => {
                (self.read_relation(relation), relation.alias.clone(), relation.relname.clone())
            }
            Some(NodeEnum::RangeSubselect(subquery)) => {
                let row = self.trace_optional_statement(subquery.subquery.as_deref_mut());
                (row, subquery.alias.clone(), String::new())
            }
            Some(NodeEnum::RangeTableSample(sample)) => {
                return self.add_from_item(sample.relation.as_deref_mut());
            }
            Some(NodeEnum::JoinExpr(join)) => {
                let row = self.add_join(join);
                if join.alias.is_none() {
                    return row;
                }
                (row, join.alias.clone(), String::new())
            }
            Some(NodeEnum::RangeFunction(call)) => {
                let own_name = function_item_name(call).unwrap_or_default();
                let alias = call.alias.clone();
                (Row::unknown(self.trace_value(item)), alias, own_name)
            }
            Some(NodeEnum::RangeTableFunc(xml)) => {
                let alias = xml.alias.clone();
                (Row::unknown(self.trace_value(item)), alias, "xmltable".to_owned())
            }
            Some(NodeEnum::JsonTable(json)) => {
                let alias = json.alias.clone();
                (Row::unknown(self.trace_value(item)), alias, "json_table".to_owned())
            }
            _ => (Row::unknown(self.trace.unknown_sources()), None, String::new()),
        };

        let (name, columns) = alias_and_columns(alias.as_ref());
        let row = row.renamed(&columns);
        self.scope.add_table(if name.is_empty() { &own_name } else { name }, row.clone());
        row
    }

    /// Adds both sides of a join to the scope, and returns its columns. Those of USING come first, and only once.
    fn add_join(&mut self, join: &mut pb::JoinExpr) -> Row {
        let mut left = self.add_from_item(join.larg.as_deref_mut());
        let mut right = self.add_from_item(join.rarg.as_deref_mut());

        let mut common = parse::strings(&join.using_clause);
        if join.is_natural {
            let names = left.columns.iter().filter_map(|column| column.name.clone());
            common = names.filter(|name| right.sources_named(name).is_some()).collect();
        }

        let mut row = Row::default();
        for name in &common {
            let mut sources = Sources::default();
            for side in [&mut left, &mut right] {
                sources.add(&side.sources_named(name).unwrap_or_else(|| side.unnamed_sources()));
                side.columns.retain(|column| column.name.as_ref() != Some(name));
            }
            row.push(Some(name.clone()), sources);
        }
        if let Some(alias) = &join.join_using_alias {
            self.scope.add_record(&alias.aliasname, row.clone());
        }

        row.append(&left);
        row.append(&right);
        row
    }

    /// Returns the columns of a CTE, a table or a view.
    fn read_relation(&mut self, relation: &pb::RangeVar) -> Row {
        let cte = self.ctes.iter().rev().find(|(name, _)| *name == relation.relname);
        match cte {
            Some((_, row)) if relation.schemaname.is_empty() => row.clone(),
            _ => self.read_table(&self.resolve_relation(relation)),
        }
    }

    /// Returns the columns of a table or a view.
    pub(super) fn read_table(&mut self, table: &TableName) -> Row {
        if let Some(row) = self.views.get(table) {
            return row.clone();
        }

        let mut row = self.trace.table_row(table, self.form);
        let is_unchanged = self.trace.exists_after_changes(table).is_none();
        let relation = self.trace.context.catalog.relation(&table.schema, &table.name);
        self.read_relations.extend(relation.map(|it| it.oid));

        // Several system views show the session's settings.
        if relation.is_some_and(Relation::is_system) {
            row.merge(&Row::unknown(self.sources_of_settings()));
        }
        if is_unchanged && let Some(view) = relation.filter(|it| self.passes_on_base_tags(it)) {
            row.merge(&self.trace_view_definition(view));
            self.views.insert(table.clone(), row.clone());
        }
        row
    }

    /// Returns true for a view or a materialized view, unless an administrator has declared its result safe.
    fn passes_on_base_tags(&self, relation: &Relation) -> bool {
        let is_view = matches!(relation.kind, RelationKind::View | RelationKind::MaterializedView);
        if !is_view || relation.is_system() {
            return false;
        }

        let context = &self.trace.context;
        let declared = declared_views(context.known, context.catalog);
        !declared.iter().any(|view| view.oid == relation.oid && view.is_current)
    }

    fn trace_view_definition(&mut self, view: &Relation) -> Row {
        let definition = view.definition.as_deref().unwrap_or_default();
        let has_room = self.view_depth < VIEW_DEPTH_MAX
            && check_and_estimate_depth(definition).is_ok_and(parse::fits_on_stack);
        let query = has_room.then(|| parse::parse_query(definition).ok()).flatten();
        let Some(mut query) = query else { return Row::unknown(self.trace.unknown_sources()) };

        // The definition sees neither the tables nor the CTEs of the query that uses the view.
        let outer_scope = std::mem::take(&mut self.scope);
        let outer_ctes = std::mem::take(&mut self.ctes);
        self.view_depth += 1;
        let row = self.trace_query(&mut query);
        self.view_depth -= 1;
        self.ctes = outer_ctes;
        self.scope = outer_scope;
        row
    }
}

/// Returns the name that a function in FROM has without an alias.
fn function_item_name(item: &pb::RangeFunction) -> Option<String> {
    let Some(NodeEnum::List(first)) = &item.functions.first()?.node else { return None };
    column_name_of(first.items.first()?)
}
