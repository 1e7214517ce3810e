//! Determines from the SQL alone how many existing rows a write can affect.
//!
//! A write is bounded only if its condition selects rows by primary key or by physical location. A
//! range, a join or a subquery may be just as narrow, but that depends on the data. Cascades are not
//! predicted. The edge measures a write before it commits, and corrects its extent (E11).

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::WriteExtent;
use writ_model::facts::measurement::BOUNDED_WRITE_ROWS_MAX;
use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::{Catalog, Relation, RelationKind};

use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::masking::{client_values, equality_filters};
use crate::names::scope::{ColumnLookup, RangeEntry, has_no_relatives};
use crate::statements::single_values::SetReturningFinder;
use crate::statements::tautologies::{self, WriteTarget};
use crate::syntax_tree::nodes::is_const_or_param;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Visitor;

impl FactCollector {
    /// Records the extent of an UPDATE or a DELETE.
    pub(crate) fn record_update_or_delete_extent(
        &mut self,
        condition: Option<&Node>,
        found: Option<&Relation>,
        entry: &RangeEntry,
        is_temporary: bool,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let target = WriteTarget { alias: &entry.alias, relation: found };
        let keyed_rows = resolver.count_keyed_rows(condition, found, entry);
        let extent = if is_temporary || keyed_rows.is_some() {
            WriteExtent::Bounded
        } else if condition.is_some_and(|c| tautologies::can_exclude_rows(c, target)) {
            WriteExtent::Filtered
        } else if found.is_some_and(|it| statistics_show_one_row(resolver.catalog, it)) {
            self.facts.rows.assumes_one_row = true;
            WriteExtent::Filtered
        } else {
            WriteExtent::Everything
        };
        self.record_extent(extent, clause);
        self.proposed.add_keyed_rows(keyed_rows, clause);
    }

    /// Records how many existing rows a MERGE can change (its extent): none or a few that a key
    /// identifies (`Bounded`), those that meet a condition (`Filtered`), or `Everything`.
    ///
    /// `table` is the written table if it is known, and `entry` is its FROM item. A write to a
    /// temporary table always counts as bounded.
    pub(crate) fn record_merge_extent(
        &mut self,
        merge: &pb::MergeStmt,
        table: Option<&Relation>,
        entry: &RangeEntry,
        is_temporary: bool,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        use pb::{CmdType, MergeMatchKind};
        // A condition that is always true, such as `1 = 1`, does not count as a filter.
        let target = WriteTarget { alias: &entry.alias, relation: table };
        let excludes_rows = |condition: &Node| tautologies::can_exclude_rows(condition, target);
        let join_condition = merge.join_condition.as_deref();
        let is_join_filtered = join_condition.is_some_and(excludes_rows);

        // Only the WHEN clauses that update or delete affect existing rows.
        let mut changes_rows = false;
        let mut changes_only_matches = true;
        let mut are_all_changes_filtered = true;
        for when in &merge.merge_when_clauses {
            let Some(NodeEnum::MergeWhenClause(when)) = &when.node else { continue };
            if matches!(when.command_type(), CmdType::CmdInsert | CmdType::CmdNothing) {
                continue;
            }
            changes_rows = true;
            changes_only_matches &= when.match_kind() == MergeMatchKind::MergeWhenMatched;

            // The write is filtered only if each of these clauses has a condition that can
            // exclude rows: the join condition, or its own.
            let condition = when.condition.as_deref();
            are_all_changes_filtered &= is_join_filtered || condition.is_some_and(excludes_rows);
        }

        // A join on the key bounds the write, unless a clause also changes unmatched rows.
        let keyed_rows = resolver.count_keyed_rows(join_condition, table, entry);
        self.proposed.add_keyed_rows(keyed_rows, clause);
        let changes_few_rows = changes_only_matches && keyed_rows.is_some();
        let extent = if !changes_rows || changes_few_rows || is_temporary {
            WriteExtent::Bounded
        } else if are_all_changes_filtered {
            WriteExtent::Filtered
        } else {
            WriteExtent::Everything
        };

        self.record_extent(extent, clause);
    }

    /// Records the extent of a write that `FactCollector::add_kind` has counted.
    pub(crate) fn record_extent(&mut self, extent: WriteExtent, clause: &ClauseContext) {
        if !clause.is_plan_only {
            self.extents.known_count = self.extents.known_count.saturating_add(1);
            self.extents.weakest = self.extents.weakest.min(extent);
        }
    }

    /// Records how many existing rows an INSERT can change (its extent). Only ON CONFLICT DO UPDATE
    /// changes any, at most one for each row that the statement proposes to insert.
    pub(crate) fn record_insert_extent(
        &mut self,
        insert: &pb::InsertStmt,
        resolver: &mut NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        let conflict = insert.on_conflict_clause.as_deref();
        let updates_rows = conflict
            .is_some_and(|conflict| conflict.action() == pb::OnConflictAction::OnconflictUpdate);
        let target = insert.relation.as_ref();
        let is_temporary =
            target.is_some_and(|relation| script.is_temporary_target(relation, resolver));

        // The number of proposed rows is known only if the statement lists them.
        let source = insert.select_stmt.as_deref().map(|source| &source.node);
        let listed_rows = match source {
            // DEFAULT VALUES inserts one row.
            None => Some(1),
            Some(Some(NodeEnum::SelectStmt(select))) => resolver.values_row_count(select),
            Some(_) => None,
        };

        // A statement that is only planned, as under plain EXPLAIN, proposes no rows.
        if !clause.is_plan_only {
            self.add_proposed_rows(insert, listed_rows, resolver);
        }

        // Only an upsert of an unknown number of rows into a permanent table is unbounded.
        let is_bounded = !updates_rows || is_temporary || listed_rows.is_some();
        let extent = if is_bounded { WriteExtent::Bounded } else { WriteExtent::Filtered };
        self.record_extent(extent, clause);
    }

    /// Adds the rows that an INSERT tries to insert to the query string's total. Each row can test
    /// a guess at a masked value against a constraint, so their number matters.
    ///
    /// `listed_rows` is that number, if the statement lists the rows. A total of `None` means
    /// unknown, and stays so.
    #[inline]
    fn add_proposed_rows(
        &mut self,
        insert: &pb::InsertStmt,
        listed_rows: Option<usize>,
        resolver: &NameResolver<'_>,
    ) {
        // ORMs insert in bulk with `unnest` of arrays. Those count like a VALUES list of their length.
        let array_rows = match insert.select_stmt.as_deref().map(|source| &source.node) {
            Some(Some(NodeEnum::SelectStmt(select))) => resolver.unnest_row_count(select),
            _ => None,
        };
        let charged_rows = listed_rows.or(array_rows).and_then(|rows| u32::try_from(rows).ok());

        self.proposed.rows = match (self.proposed.rows, charged_rows) {
            (Some(total), Some(rows)) => Some(total.saturating_add(rows)),
            _ => None,
        };
    }
}

impl NameResolver<'_> {
    /// Returns the highest number of rows that `unnest` of constant arrays gives. Returns `None` if there can be too
    /// many, or if the rows come from anything else.
    fn unnest_row_count(&self, select: &pb::SelectStmt) -> Option<usize> {
        let [only_item] = select.from_clause.as_slice() else { return None };
        let Some(NodeEnum::RangeFunction(range)) = &only_item.node else { return None };
        let mut rows = 1;
        for function in &range.functions {
            for array in unnest_arguments(function)? {
                rows = rows.max(array_length_bound(array)?);
            }
        }

        // An output that returns a set would multiply the rows.
        for output in &select.target_list {
            let Some(NodeEnum::ResTarget(output)) = &output.node else { return None };
            let value = output.val.as_deref()?;
            if matches!(value.node, Some(NodeEnum::ColumnRef(_))) {
                continue;
            }

            let mut finder =
                SetReturningFinder { catalog: self.catalog, columns: None, may_return_set: false };
            finder.node(&mut value.clone());
            if finder.may_return_set {
                return None;
            }
        }
        (rows <= BOUNDED_WRITE_ROWS_MAX).then_some(rows)
    }

    /// Returns the number of rows in a VALUES list. Returns `None` if there are too many, or if a
    /// set-returning function may multiply them.
    fn values_row_count(&self, select: &pb::SelectStmt) -> Option<usize> {
        let is_one = |part: &Node, columns: Option<&[String]>| {
            let mut calls =
                SetReturningFinder { catalog: self.catalog, columns, may_return_set: false };
            calls.node(&mut part.clone());
            !calls.may_return_set
        };
        let (rows, one_each) = match client_values::as_select_from_values(select) {
            None => (&select.values_lists, true),
            Some((alias, list)) => {
                let columns = parse::strings(&alias.colnames);
                let mut values = client_values::output_and_sort_exprs(select);
                (&list.values_lists, values.all(|value| is_one(value, Some(&columns))))
            }
        };
        let few = (1..=BOUNDED_WRITE_ROWS_MAX).contains(&rows.len());
        (few && one_each && rows.iter().all(|row| is_one(row, None))).then_some(rows.len())
    }

    /// Returns the highest number of rows that a condition can select, if that number is small.
    fn count_keyed_rows(
        &self,
        condition: Option<&Node>,
        found: Option<&Relation>,
        entry: &RangeEntry,
    ) -> Option<usize> {
        BoundedWriteCheck { catalog: self.catalog, entry, relation: found? }.count_rows(condition?)
    }
}

/// Returns true if the server's statistics show exactly one row. They can be out of date, so a write to such a
/// table counts as filtered, not as bounded, and only until its measurement shows more rows.
fn statistics_show_one_row(catalog: &Catalog, relation: &Relation) -> bool {
    relation.kind == RelationKind::Table
        && has_no_relatives(catalog, relation)
        && (1.0..2.0).contains(&relation.row_estimate)
}

/// Checks whether a write's condition selects few rows of its target.
struct BoundedWriteCheck<'a> {
    catalog: &'a Catalog,
    entry: &'a RangeEntry,
    relation: &'a Relation,
}

/// A column that a condition restricts to a fixed number of values.
enum ColumnRestriction {
    Column(i16, usize),
    /// `ctid`, or the current row of a cursor.
    Place(usize),
}

impl BoundedWriteCheck<'_> {
    fn count_rows(&self, condition: &Node) -> Option<usize> {
        let pinned: Vec<ColumnRestriction> = conjuncts(condition)
            .into_iter()
            .filter_map(|part| self.conjunct_restriction(part))
            .collect();

        // Neither the primary key nor `ctid` is unique across inheritance children.
        let oid = self.relation.oid;
        let is_alone = self.catalog.child_relation_oids(oid).is_empty();
        let is_key_unique = is_alone || self.relation.kind == RelationKind::PartitionedTable;

        let mut bounds = Vec::new();
        for restriction in &pinned {
            if let ColumnRestriction::Place(rows) = restriction
                && is_alone
            {
                bounds.push(*rows);
            }
        }
        for key in self.catalog.constraints(oid) {
            if is_key_unique && key.kind == RelationConstraintKind::Primary && key.relation == oid {
                bounds.extend(max_matching_rows(key, &pinned));
            }
        }
        bounds.into_iter().min().filter(|rows| *rows <= BOUNDED_WRITE_ROWS_MAX)
    }

    /// Returns the column that one conjunct of a condition restricts.
    fn conjunct_restriction(&self, part: &Node) -> Option<ColumnRestriction> {
        let compared = match &part.node {
            Some(NodeEnum::CurrentOfExpr(_)) => return Some(ColumnRestriction::Place(1)),
            Some(NodeEnum::AExpr(compared)) if self.is_builtin_equality(&compared.name) => compared,
            _ => return None,
        };
        let left = compared.lexpr.as_deref()?;
        let right = compared.rexpr.as_deref()?;
        match compared.kind() {
            pb::AExprKind::AexprOp => {
                let one = std::slice::from_ref;
                self.column_restriction(left, one(right))
                    .or_else(|| self.column_restriction(right, one(left)))
            }
            pb::AExprKind::AexprIn => match &right.node {
                Some(NodeEnum::List(list)) => self.column_restriction(left, &list.items),
                _ => None,
            },
            _ => None,
        }
    }

    /// Examines `column = value` or `column IN (values)` in the WHERE clause of a write, to help
    /// prove that it selects only a few rows by key.
    ///
    /// Returns the restricted column of the written table and the number of values. Returns `None`
    /// unless the values are constants or parameters that are compared by the built-in equality.
    fn column_restriction(&self, column: &Node, values: &[Node]) -> Option<ColumnRestriction> {
        let Some(NodeEnum::ColumnRef(reference)) = &column.node else { return None };

        // A qualifier, if there is one, must name the target of the write.
        let name_parts: Vec<&str> =
            reference.fields.iter().map(parse::as_string).collect::<Option<_>>()?;
        let name = match name_parts[..] {
            [name] => name,
            [table, name] if table == self.entry.alias => name,
            [schema, table, name] if schema == self.entry.schema && table == self.entry.alias => {
                name
            }
            _ => return None,
        };

        match self.entry.look_up_column(name) {
            // `ctid` selects a row by its physical location.
            ColumnLookup::System(system_column) if system_column == "ctid" => {
                let are_constants = values.iter().all(is_const_or_param);
                are_constants.then_some(ColumnRestriction::Place(values.len()))
            }
            // An ordinary column counts only if each value is compared by the built-in equality.
            ColumnLookup::Column(real_name) => {
                let column = self.relation.column(&real_name)?;
                for value in values {
                    if !equality_filters::is_builtin_equality_operand(&column.type_name, value) {
                        return None;
                    }
                }
                Some(ColumnRestriction::Column(column.number, values.len()))
            }
            _ => None,
        }
    }

    /// Returns true if an operator is the built-in `=`, and cannot resolve to a user-defined one.
    fn is_builtin_equality(&self, name: &[Node]) -> bool {
        match parse::strings(name).as_slice() {
            [schema, name] if schema == "pg_catalog" => name == "=",
            [name] if name == "=" => {
                let of_extension = |function: u32| {
                    self.catalog
                        .function_body(function)
                        .is_some_and(|body| body.extension.is_some())
                };
                self.catalog.operators_named("=").all(|found| of_extension(found.function))
            }
            _ => false,
        }
    }
}

/// Returns the maximum number of matching rows, if every column of `key` is restricted.
fn max_matching_rows(key: &RelationConstraint, pinned: &[ColumnRestriction]) -> Option<usize> {
    let values = |number: &i16| {
        let of_column = pinned.iter().filter_map(|p| match p {
            ColumnRestriction::Column(column, values) if column == number => Some(*values),
            _ => None,
        });
        of_column.min()
    };

    if key.columns.is_empty() {
        return None;
    }
    key.columns.iter().try_fold(1_usize, |rows, column| rows.checked_mul(values(column)?))
}

/// Returns the conjuncts of a condition.
fn conjuncts(condition: &Node) -> Vec<&Node> {
    let mut open = vec![condition];
    let mut parts = Vec::new();
    while let Some(node) = open.pop() {
        match &node.node {
            Some(NodeEnum::BoolExpr(all)) if all.boolop() == pb::BoolExprType::AndExpr => {
                open.extend(&all.args);
            }
            _ => parts.push(node),
        }
    }
    parts
}

/// Returns the arguments of a function in FROM, if it is `unnest`.
fn unnest_arguments(function: &Node) -> Option<&[Node]> {
    let call = match &function.node {
        Some(NodeEnum::List(list)) => list.items.first()?,
        _ => function,
    };
    let Some(NodeEnum::FuncCall(call)) = &call.node else { return None };
    let is_unnest = parse::strings(&call.funcname).last().is_some_and(|name| name == "unnest");
    is_unnest.then_some(call.args.as_slice())
}

/// Returns the most elements that a constant such as `'{a,b}'::text[]` can have. The length of a parameter is unknown.
fn array_length_bound(array: &Node) -> Option<usize> {
    // Without this one cast, the constant could become something else that `unnest` takes, such as a `tsvector`.
    let Some(NodeEnum::TypeCast(cast)) = &array.node else { return None };
    if cast.type_name.as_ref()?.array_bounds.is_empty() {
        return None;
    }
    let Some(NodeEnum::AConst(constant)) = &cast.arg.as_deref()?.node else { return None };
    let Some(pb::a_const::Val::Sval(text)) = &constant.val else { return None };

    // A comma separates the elements, or a semicolon for the type `box`.
    let mut length = 1;
    let mut is_quoted = false;
    let mut characters = text.sval.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '"' => is_quoted = !is_quoted,
            ',' | ';' if !is_quoted => length += 1,
            _ => {}
        }
    }
    Some(length)
}
