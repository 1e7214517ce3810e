//! Finds the columns from which a migration computes other columns.
//!
//! It compares names and uses no catalog, because one query string may create, fill and drop its tables.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::lineage::{AssignedColumn, ColumnAssignment};

use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};

/// The most nodes that are visited in one statement. Subqueries are visited several times.
const NODE_VISITS_MAX: usize = 100_000;

/// Returns the assignments in `text` whose values come from columns, in order. SQL that cannot be parsed has none.
#[must_use]
pub fn column_assignments(text: &str) -> Vec<ColumnAssignment> {
    let found = parse::with_enough_stack(text, 0, || {
        let statements = parse::parse(text)?.stmts.into_iter().filter_map(|raw| raw.stmt?.node);
        Ok(Some(statements.flat_map(statement_assignments).collect()))
    });
    found.unwrap_or_default()
}

/// Collects the names that a statement uses.
#[derive(Default)]
struct NameCollector {
    /// The columns that the current value is computed from. Conditions and counts are left out.
    columns: BTreeSet<String>,
    tables: BTreeSet<String>,
    visits: usize,
    /// The output names of subqueries, with the columns that each is computed from.
    aliases: Vec<(String, BTreeSet<String>)>,
    assigned: Vec<(AssignedColumn, BTreeSet<String>)>,
    /// The queries of WITH, by name.
    named_queries: Vec<(String, Option<Box<Node>>)>,
}

impl NameCollector {
    fn collect_sources(&mut self, value: &mut impl Children) -> BTreeSet<String> {
        let outer = std::mem::take(&mut self.columns);
        value.children(self);
        std::mem::replace(&mut self.columns, outer)
    }

    /// Records a SET list.
    fn record_set_list(&mut self, targets: &mut [Node]) {
        for target in targets {
            let Some(NodeEnum::ResTarget(target)) = &mut target.node else { continue };
            let sources = self.collect_sources(&mut target.val);
            self.assigned.push((AssignedColumn::Named(target.name.clone()), sources));
        }
    }

    /// Adds to `self.assigned` each column that an INSERT or CREATE TABLE AS fills from `query`,
    /// with its sources, which are the names of the columns that its value is computed from.
    ///
    /// `columns` is the INSERT's column list. Without one, a column is identified by its position.
    fn record_query_assignments(&mut self, query: &mut pb::SelectStmt, columns: &[Node]) {
        // The statement's source tables and aliases are needed later. `collect_sources` records
        // them in `self` as a side effect, so its result is not used here.
        self.collect_sources(query);

        // Both sides of a set operation fill the same columns.
        for operand in [&mut query.larg, &mut query.rarg].into_iter().flatten() {
            self.record_query_assignments(operand, columns);
        }

        // `SELECT * FROM item` passes the item's columns on unchanged, so the item is traced in
        // place of this query.
        if let [only_output] = &mut query.target_list[..]
            && let [only_item] = &query.from_clause[..]
            && self.collect_sources(only_output).contains("*")
        {
            return self.record_from_item_assignments(only_item, columns);
        }

        // The values come from VALUES or from the select list. Only the first row of VALUES is
        // traced: a PL/pgSQL loop inserts one row at a time, and longer lists are taken to be
        // constants.
        let first_row = query.values_lists.iter_mut().find_map(|row| match &mut row.node {
            Some(NodeEnum::List(row)) => Some(&mut row.items),
            _ => None,
        });

        let value_lists = first_row.into_iter().chain([&mut query.target_list]);
        for values in value_lists {
            for (position, value) in values.iter_mut().enumerate() {
                let sources = self.collect_sources(value);
                // After a `*`, the positions of the values are unknown.
                if sources.contains("*") {
                    return;
                }
                self.assigned.push((Self::column_at(columns, position), sources));
            }
        }
    }

    /// Returns the column that the list `columns` names at `position`, or else just the position.
    fn column_at(columns: &[Node], position: usize) -> AssignedColumn {
        match columns.get(position).and_then(|column| column.node.as_ref()) {
            Some(NodeEnum::ResTarget(target)) => AssignedColumn::Named(target.name.clone()),
            _ => AssignedColumn::Position(position),
        }
    }

    /// Like [`Self::record_query_assignments`], for all columns of one FROM item.
    fn record_from_item_assignments(&mut self, from: &Node, columns: &[Node]) {
        match &from.node {
            Some(NodeEnum::RangeSubselect(it)) => {
                self.record_query_assignments(&mut into_select(it.subquery.clone()), columns)
            }
            Some(NodeEnum::RangeVar(table)) => {
                // Each query is followed once, because it may be recursive.
                let named: Vec<_> =
                    self.named_queries.extract_if(.., |it| it.0 == table.relname).collect();
                match named.into_iter().next() {
                    Some((_, inner)) => {
                        self.record_query_assignments(&mut into_select(inner), columns)
                    }
                    None if columns.is_empty() => self.record_star_assignment(AssignedColumn::All),
                    None => self.record_star_assignment(AssignedColumn::AllByName),
                }
            }
            _ => {}
        }
    }

    fn record_star_assignment(&mut self, columns: AssignedColumn) {
        self.assigned.push((columns, ["*".to_owned()].into()));
    }

    /// Visits a subquery, whose output columns get new `names`.
    fn visit_subquery(&mut self, inner: &mut Option<Box<Node>>, names: &[Node]) {
        inner.children(self);
        let Some(NodeEnum::SelectStmt(inner)) = inner.as_mut().and_then(|it| it.node.as_mut())
        else {
            return;
        };
        for (name, value) in parse::strings(names).into_iter().zip(&mut inner.target_list) {
            let sources = self.collect_sources(value);
            self.aliases.push((name, sources));
        }
    }

    /// Records that a new table is made from `query`.
    fn record_create_as(&mut self, query: &mut pb::SelectStmt) {
        self.record_query_assignments(query, &[]);
        self.record_set_list(&mut query.target_list);
        if self.collect_sources(query).contains("*") {
            self.assigned
                .extend(self.aliases.iter().cloned().map(|it| (AssignedColumn::Named(it.0), it.1)));
            self.record_star_assignment(AssignedColumn::AllByName);
        }
    }
}

impl Visitor for NameCollector {
    /// Adds to `self.columns` the sources of `node`, which are the names of the columns that its
    /// value is computed from. Also records the tables, aliases and WITH queries that it finds.
    ///
    /// `x.children(self)` visits `x` and adds its sources to `self.columns`. `collect_sources(x)`
    /// returns them instead. Both record the tables and aliases in `x`.
    fn node(&mut self, node: &mut Node) {
        // Subqueries are visited several times, so the work needs a limit.
        self.visits += 1;
        if self.visits >= NODE_VISITS_MAX {
            return;
        }

        match node.node.as_mut() {
            None => {}
            Some(NodeEnum::ColumnRef(column)) => {
                let unqualified_name = parse::strings(&column.fields).pop();
                self.columns.extend(unqualified_name);
            }
            Some(NodeEnum::ResTarget(target)) => {
                // An outer query can refer to these sources by the output's name.
                let sources = self.collect_sources(&mut target.val);
                self.columns.extend(sources.clone());
                self.aliases.push((target.name.clone(), sources));
            }
            Some(NodeEnum::FuncCall(call)) => {
                // A count does not carry the values of its argument.
                let name = call.funcname.last().and_then(parse::as_string);
                if name != Some("count") {
                    call.args.children(self);
                }
            }
            Some(NodeEnum::RangeSubselect(subselect)) => {
                let column_names: &[Node] = match &subselect.alias {
                    Some(alias) => &alias.colnames,
                    None => &[],
                };
                self.visit_subquery(&mut subselect.subquery, column_names);
            }
            Some(NodeEnum::CommonTableExpr(cte)) => {
                self.visit_subquery(&mut cte.ctequery, &cte.aliascolnames);
                self.named_queries.push((cte.ctename.clone(), cte.ctequery.clone()));
            }
            Some(NodeEnum::MultiAssignRef(assignment)) => {
                // In `SET (a, b) = (x, y)`, each column has a node that holds the whole right side.
                // All of it is visited for its tables, but only the value at this column's position
                // is a source.
                self.collect_sources(&mut assignment.source);
                let source = assignment.source.take().and_then(|source| source.node);
                let values = match source {
                    Some(NodeEnum::RowExpr(row)) => row.args,
                    Some(NodeEnum::SubLink(link)) => into_select(link.subselect).target_list,
                    _ => Vec::new(),
                };
                let position = usize::try_from(assignment.colno - 1).unwrap_or(0);
                let mut assigned_value = values.into_iter().nth(position);
                assigned_value.children(self);
            }
            // The condition only chooses a branch, so it is not a source.
            Some(NodeEnum::CaseWhen(branch)) => branch.result.children(self),
            Some(NodeEnum::SelectStmt(select)) => self.select(select),
            Some(NodeEnum::RangeVar(relation)) => self.range_var(relation),
            // Any other node has the sources of its children. An unsupported node adds none.
            Some(other) => drop(visit_node_children(other, self)),
        }
    }

    fn range_var(&mut self, relation: &mut pb::RangeVar) {
        self.tables.insert(relation.relname.clone());
    }

    fn select(&mut self, select: &mut pb::SelectStmt) {
        self.collect_sources(&mut select.with_clause);
        self.collect_sources(&mut select.from_clause);
        select.target_list.children(self);
        select.larg.children(self);
        select.rarg.children(self);
    }
}

fn into_select(node: Option<Box<Node>>) -> Box<pb::SelectStmt> {
    match node.and_then(|it| it.node) {
        Some(NodeEnum::SelectStmt(query)) => query,
        _ => Box::default(),
    }
}

/// Returns the tables that a query reads, and the columns from which it computes each of its results.
pub(super) fn query_tables_and_column_sources(
    text: &str,
) -> (BTreeSet<String>, Vec<(String, BTreeSet<String>)>) {
    let found = parse::with_enough_stack(text, 0, || {
        let mut names = NameCollector::default();
        let mut select = into_select(parse::parse(text)?.stmts.pop().and_then(|it| it.stmt));
        names.collect_sources(&mut *select);
        let results = select.target_list.iter_mut().map(|value| {
            let sources = names.collect_sources(value);
            (
                names.aliases.last().map(|it| it.0.clone()).unwrap_or_default(),
                expand_aliases(&names.aliases, sources),
            )
        });
        let results = results.collect();
        Ok(Some((names.tables, results)))
    });
    found.unwrap_or_default()
}

/// Adds the sources of the aliases among `names`. An alias comes after those that it uses.
pub(super) fn expand_aliases(
    aliases: &[(String, BTreeSet<String>)],
    mut names: BTreeSet<String>,
) -> BTreeSet<String> {
    for (alias, sources) in aliases.iter().rev() {
        if names.contains(alias) {
            names.extend(sources.clone());
        }
    }
    names
}

/// Returns the assignments of one statement whose values come from columns.
fn statement_assignments(statement: NodeEnum) -> Vec<ColumnAssignment> {
    if let NodeEnum::DoStmt(block) = &statement {
        return super::blocks::block_assignments(block).unwrap_or_default();
    }

    let mut names = NameCollector::default();
    let Some(target) = record_assigned_values(&mut names, statement) else { return Vec::new() };

    let mut assignments = Vec::new();
    for (column, sources) in names.assigned {
        if sources.is_empty() {
            continue;
        }
        assignments.push(ColumnAssignment {
            table: target.relname.clone(),
            column,
            source_tables: names.tables.clone(),
            source_columns: expand_aliases(&names.aliases, sources),
        });
    }
    assignments
}

/// Finds the columns that `statement` fills, and adds each to `names.assigned` with the names of
/// the columns that its value comes from. Returns the table that receives the values, or `None` for
/// a statement that is not traced.
///
/// The calls of `collect_sources` are made for their side effect: they record in `names` the tables
/// and aliases that the values can come from.
fn record_assigned_values(names: &mut NameCollector, statement: NodeEnum) -> Option<pb::RangeVar> {
    match statement {
        NodeEnum::UpdateStmt(mut update) => {
            names.collect_sources(&mut update.with_clause);
            names.collect_sources(&mut update.from_clause);
            names.collect_sources(&mut update.relation);
            names.record_set_list(&mut update.target_list);
            update.relation
        }
        NodeEnum::InsertStmt(mut insert) => {
            names.collect_sources(&mut insert.with_clause);
            let mut query = into_select(insert.select_stmt);
            names.record_query_assignments(&mut query, &insert.cols);
            insert.relation
        }
        NodeEnum::CreateTableAsStmt(create) => {
            let mut query = into_select(create.query);
            names.record_create_as(&mut query);
            create.into.and_then(|into| into.rel)
        }
        // SELECT INTO creates a table, like CREATE TABLE AS.
        NodeEnum::SelectStmt(mut select) if select.into_clause.is_some() => {
            names.record_create_as(&mut select);
            select.into_clause.and_then(|into| into.rel)
        }
        // A rename counts as a copy from the old name to the new one.
        NodeEnum::RenameStmt(mut rename)
            if rename.rename_type() == pb::ObjectType::ObjectColumn =>
        {
            names.collect_sources(&mut rename.relation);
            let new_column = AssignedColumn::Named(rename.newname);
            names.assigned.push((new_column, BTreeSet::from([rename.subname])));
            rename.relation
        }
        NodeEnum::RenameStmt(mut rename) if rename.rename_type() == pb::ObjectType::ObjectTable => {
            names.collect_sources(&mut rename.relation);
            names.record_star_assignment(AssignedColumn::All);
            Some(pb::RangeVar { relname: rename.newname, ..Default::default() })
        }
        _ => None,
    }
}
