//! Analyses INSERT, UPDATE, DELETE and MERGE, and their RETURNING lists.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{OpaqueReason, Relation, StatementKind};

use crate::analyzer::writes::is_do_update;
use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::masking::equality_filters::restore_filters;
use crate::masking::mask_write_back::omission;
use crate::names::scope::{RangeEntry, RangeSource, all_columns};
use crate::names::search_path::ResolvedRelation;
use crate::statements::persisted_reads;
use crate::syntax_tree::nodes::{alias_and_columns, assigned_columns, is_non_star_item};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Children;

impl Analyzer<'_> {
    fn record_target_write(
        &mut self,
        found: Option<&Relation>,
        entry: &RangeEntry,
        columns: &[String],
    ) {
        let Some(found) = found else { return };
        let only = matches!(entry.source, RangeSource::Relation { only: true, .. });
        self.record_write(found, columns, only);
    }

    /// Records the columns that the RETURNING clause of a write reads, and masks those that the
    /// user may not see. `target` is the FROM item (entry) of the written table.
    fn analyze_returning(
        &mut self,
        returning: Option<&mut pb::ReturningClause>,
        target: &RangeEntry,
    ) {
        let Some(returning) = returning else { return };
        self.collector.facts.rows.has_returning = true;

        // RETURNING can name the target as `old`, as `new`, or by an alias from its WITH options.
        let mut aliases = vec!["old".to_owned(), "new".to_owned()];
        for option in &returning.options {
            if let Some(NodeEnum::ReturningOption(option)) = &option.node {
                aliases.push(option.value.clone());
            }
        }
        for alias in aliases {
            // A name that is already in scope, such as a rule's OLD or NEW, takes precedence.
            if self.resolver.nearest_entry(None, &alias).is_none() {
                let entry = RangeEntry { alias, unqualified: false, ..target.clone() };
                self.resolver.push_entry(entry);
            }
        }

        // The written table cannot be replaced with a masking subquery, so each column reference is
        // masked separately. A `*` must therefore be expanded into columns first.
        if self.rewriter.masks.is_some() {
            self.resolver.expand_returning_stars(returning, target);
        }

        // Analyse each output expression. While `in_returning` is set, that also replaces a
        // reference to a masked column of the target with its mask.
        let was_in_returning = std::mem::replace(&mut self.clause.in_returning, true);
        returning.exprs.children(self);
        self.clause.in_returning = was_in_returning;
    }

    /// Records what an INSERT reads and writes, including in ON CONFLICT and RETURNING. If the user
    /// sees some columns only as masks, such as `***`, also rewrites the statement so that it
    /// neither reveals their real values nor stores a mask as data.
    ///
    /// `x.children(walk)` analyses the expressions in `x`, where `walk` is this analyser.
    pub(crate) fn analyze_insert(&mut self, insert: &mut pb::InsertStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        // Policy needs to know how many existing rows the statement can change (its extent), and
        // whether it stores data that it reads from tables.
        collector.add_kind(StatementKind::Insert, clause);
        collector.record_insert_extent(insert, resolver, script, clause);
        let copies_data = persisted_reads::insert_copies_data(insert.select_stmt.as_deref_mut());
        collector.record_persisted_rows(copies_data, clause);

        self.with_query_level(|walk| {
            // The source of the rows is analysed before the target is in scope.
            walk.analyze_ctes(insert.with_clause.as_mut());
            insert.select_stmt.children(walk);

            // `target_table` is `None` if the catalog lacks the table. `target_entry` is the FROM
            // item through which the other clauses refer to it.
            let Some(relation) = insert.relation.as_ref() else { return };
            walk.collector.facts.rows.upserts |= insert.on_conflict_clause.is_some();
            let Analyzer { resolver, script, collector, clause, .. } = walk;
            let (target_table, target_entry) =
                collector.resolve_target(relation, resolver, script, clause);

            // Without a column list, the values fill the table's columns in order, and the
            // remaining columns get their defaults.
            let mut written_columns = assigned_columns(&insert.cols);
            if written_columns.is_empty() {
                walk.code.record_column_defaults_use();
                written_columns = all_columns(target_table.as_ref());
                written_columns.truncate(max_values_per_row(insert.select_stmt.as_deref()));
            }
            for column in &mut insert.cols {
                analyze_subscripts(walk, column);
            }

            walk.resolver.push_entry(target_entry.clone());
            if let Some(conflict) = insert.on_conflict_clause.as_mut() {
                walk.collector.proposed.record_conflict_clause(conflict, target_table.as_ref());
                let updates_rows = is_do_update(conflict);
                walk.analyze_conflict_target(
                    conflict.infer.as_deref_mut(),
                    &target_entry,
                    updates_rows,
                );

                // DO UPDATE sees the proposed row as `excluded`, and writes further columns.
                let excluded = RangeEntry::derived("excluded");
                walk.resolver.push_entry(RangeEntry { unqualified: false, ..excluded });
                written_columns.extend(assigned_columns(&conflict.target_list));

                let copies_data = persisted_reads::upsert_copies_data(&mut conflict.target_list);
                walk.collector.record_persisted_rows(copies_data, &walk.clause);

                // DO UPDATE must not save a mask over a real value. A mask is recognized only in a
                // literal or parameter, so `excluded.column` is replaced with the proposed value.
                if let Some(target_table) = &target_table
                    && let Some(row) = omission::single_values_row(insert.select_stmt.as_deref())
                {
                    let masks = walk.write_target_masks(target_table);
                    omission::inline_excluded_values(
                        &mut walk.rewriter,
                        &mut conflict.target_list,
                        target_table,
                        &masks,
                        &written_columns,
                        row,
                        &walk.resolver,
                    );
                }

                walk.analyze_set_list(
                    &mut conflict.target_list,
                    target_table.as_ref(),
                    &target_entry,
                    &mut insert.with_clause,
                );
                conflict.where_clause.children(walk);

                // Remove `excluded` from the scope again. RETURNING cannot see it, and the target
                // may have that name.
                if let Some(level) = walk.resolver.levels.last_mut() {
                    level.entries.pop();
                }
            }

            walk.record_target_write(target_table.as_ref(), &target_entry, &written_columns);

            // A row that consists of masks must not be stored as real data.
            if let Some(target_table) = &target_table {
                let masks = walk.write_target_masks(target_table);
                walk.rewriter.guard_against_inserting_masks(insert, target_table, &masks);
            }
            walk.analyze_returning(insert.returning_clause.as_mut(), &target_entry);
        });
    }

    /// Records the columns that the conflict target of ON CONFLICT, such as `(email)`, reads from
    /// the written table `entry`. `updates_rows` is true for DO UPDATE, and false for DO NOTHING.
    fn analyze_conflict_target(
        &mut self,
        infer: Option<&mut pb::InferClause>,
        entry: &RangeEntry,
        updates_rows: bool,
    ) {
        let Some(infer) = infer else { return };

        // The columns of a named constraint are not known here, so DO UPDATE reads all columns.
        let names_constraint = !infer.conname.is_empty();
        if updates_rows && names_constraint {
            self.record_entry_read(entry, None);
        }

        // DO UPDATE changes the row that has the proposed key, and so reveals which row that is.
        // This counts as a read of the key columns. DO NOTHING reveals only that some row has the
        // key, which is accounted for elsewhere by counting the proposed rows.
        for element in &infer.index_elems {
            let Some(NodeEnum::IndexElem(element)) = &element.node else { continue };
            let is_column = !element.name.is_empty();
            if updates_rows && is_column {
                self.record_entry_read(entry, Some(&element.name));
            }
        }

        // Analyse the index expressions and the WHERE clause.
        infer.children(self);
    }

    /// Records what an UPDATE reads and writes, and how many rows it can affect (its extent). Also
    /// rewrites its clauses to protect masked columns, if there are any.
    pub(crate) fn analyze_update(&mut self, update: &mut pb::UpdateStmt) {
        self.collector.add_kind(StatementKind::Update, &self.clause);
        self.with_query_level(|walk| {
            walk.analyze_ctes(update.with_clause.as_mut());
            // `target` is the written table, or `None` if the catalog lacks it. `entry` is the FROM
            // item through which the other clauses refer to it.
            let Some(relation) = update.relation.as_ref() else { return };
            let Analyzer { resolver, script, collector, clause, .. } = walk;
            let (target, entry) = collector.resolve_target(relation, resolver, script, clause);

            // The WHERE clause determines how many rows the statement can affect.
            let condition = update.where_clause.as_deref();
            let is_temporary = script.is_temporary_target(relation, resolver);
            collector.record_update_or_delete_extent(
                condition,
                target.as_ref(),
                &entry,
                is_temporary,
                resolver,
                clause,
            );

            let written_columns = assigned_columns(&update.target_list);
            walk.record_target_write(target.as_ref(), &entry, &written_columns);

            // An assignment from another column stores data that the statement reads. Policy needs
            // to know that, because the copy can be read later.
            let is_only_relation = update.from_clause.is_empty();
            let copies_data =
                persisted_reads::set_list_copies_data(&mut update.target_list, is_only_relation);
            walk.collector.record_persisted_rows(copies_data, &walk.clause);

            // The remaining clauses are analysed with the target in scope.
            walk.resolver.push_entry(entry.clone());
            walk.analyze_from_or_using_list(
                &mut update.from_clause,
                update.where_clause.as_deref_mut(),
            );
            walk.analyze_set_list(
                &mut update.target_list,
                target.as_ref(),
                &entry,
                &mut update.with_clause,
            );
            walk.analyze_write_where(&mut update.where_clause, &mut update.from_clause, &entry);
            walk.analyze_returning(update.returning_clause.as_mut(), &entry);
        });
    }

    /// Records what a DELETE reads and writes, and how many rows it can affect (its extent). Also
    /// rewrites its clauses to protect masked columns, if there are any.
    pub(crate) fn analyze_delete(&mut self, delete: &mut pb::DeleteStmt) {
        self.collector.add_kind(StatementKind::Delete, &self.clause);
        self.with_query_level(|walk| {
            walk.analyze_ctes(delete.with_clause.as_mut());
            // `target` is the written table, or `None` if the catalog lacks it. `entry` is the FROM
            // item through which the other clauses refer to it.
            let Some(relation) = delete.relation.as_ref() else { return };
            let Analyzer { resolver, script, collector, clause, .. } = walk;
            let (target, entry) = collector.resolve_target(relation, resolver, script, clause);

            // The WHERE clause determines how many rows the statement can affect.
            let condition = delete.where_clause.as_deref();
            let is_temporary = script.is_temporary_target(relation, resolver);
            collector.record_update_or_delete_extent(
                condition,
                target.as_ref(),
                &entry,
                is_temporary,
                resolver,
                clause,
            );

            // Deleting a row counts as a write to every column. If the target is a view,
            // `deletes_rows` extends that to every column of its base tables.
            let columns = all_columns(target.as_ref());
            let outer_deletes_rows = std::mem::replace(&mut walk.clause.deletes_rows, true);
            walk.record_target_write(target.as_ref(), &entry, &columns);
            walk.clause.deletes_rows = outer_deletes_rows;

            // The remaining clauses are analysed with the target in scope.
            walk.resolver.push_entry(entry.clone());
            walk.analyze_from_or_using_list(
                &mut delete.using_clause,
                delete.where_clause.as_deref_mut(),
            );
            walk.analyze_write_where(&mut delete.where_clause, &mut delete.using_clause, &entry);
            walk.analyze_returning(delete.returning_clause.as_mut(), &entry);
        });
    }

    /// Analyses the WHERE clause of an UPDATE or DELETE.
    fn analyze_write_where(
        &mut self,
        condition: &mut Option<Box<Node>>,
        others: &mut [Node],
        target: &RangeEntry,
    ) {
        let Self { resolver, rewriter, .. } = self;
        rewriter.push_down_filters(condition, others, resolver);
        let matched = rewriter.take_target_filters(condition, target, resolver);
        condition.children(self);
        restore_filters(condition, matched);
    }

    /// Records what a MERGE reads and writes, and how many rows it can affect (its extent). Also
    /// rewrites its clauses to protect masked columns, if there are any.
    ///
    /// `x.children(walk)` analyses the expressions in `x`, where `walk` is this analyser.
    pub(crate) fn analyze_merge(&mut self, merge: &mut pb::MergeStmt) {
        self.collector.add_kind(StatementKind::Merge, &self.clause);
        // MERGE always copies rows from a source.
        let copies_data = true;
        self.collector.record_persisted_rows(copies_data, &self.clause);

        self.with_query_level(|walk| {
            walk.analyze_ctes(merge.with_clause.as_mut());
            // `target` is the written table, or `None` if the catalog lacks it. `entry` is the FROM
            // item through which the other clauses refer to it.
            let Some(relation) = merge.relation.as_ref() else { return };
            let Analyzer { resolver, script, collector, clause, .. } = walk;
            let (target, entry) = collector.resolve_target(relation, resolver, script, clause);

            // The conditions determine how many rows the statement can affect.
            let is_temporary = script.is_temporary_target(relation, resolver);
            collector.record_merge_extent(
                merge,
                target.as_ref(),
                &entry,
                is_temporary,
                resolver,
                clause,
            );

            // The target's rows are read for matching, whatever the actions are.
            if let Some(target) = &target {
                let excludes_children = !relation.inh;
                collector.record_read(target, &[], excludes_children, resolver, clause);
            }

            // The join condition sees both the target and the source.
            resolver.push_entry(entry.clone());
            if let Some(source) = merge.source_relation.as_mut() {
                walk.analyze_from_item(source);
            }
            merge.join_condition.children(walk);

            let mut written_columns = Vec::new();
            // A WHEN NOT MATCHED clause sees only the source or only the target. `partly_visible`
            // tells name resolution that a name which matches one of them may still mean an outer
            // column.
            let was_partly_visible = walk.resolver.set_partly_visible(true);
            for when in &mut merge.merge_when_clauses {
                let Some(NodeEnum::MergeWhenClause(when)) = when.node.as_mut() else { continue };

                // An action without a column list, such as DELETE, counts as writing every column.
                let mut columns = assigned_columns(&when.target_list);
                if columns.is_empty() {
                    columns = all_columns(target.as_ref());
                }
                written_columns.extend(columns);

                if when.command_type() == pb::CmdType::CmdUpdate {
                    // A SET list needs its own analysis, which keeps masks from being stored over
                    // real values. It is taken out meanwhile, so that `children` does not visit it.
                    let mut set_list = std::mem::take(&mut when.target_list);
                    when.children(walk);
                    walk.analyze_set_list(
                        &mut set_list,
                        target.as_ref(),
                        &entry,
                        &mut merge.with_clause,
                    );
                    when.target_list = set_list;
                } else if when.command_type() == pb::CmdType::CmdInsert {
                    // An INSERT action never sees the target, which is the level's first entry.
                    let entries = walk.resolver.levels.last_mut().map(|level| &mut level.entries);
                    let hidden = entries.map(|entries| entries.remove(0));
                    when.children(walk);
                    if let Some((level, hidden)) = walk.resolver.levels.last_mut().zip(hidden) {
                        level.entries.insert(0, hidden);
                    }
                } else {
                    when.children(walk);
                }
            }
            walk.resolver.set_partly_visible(was_partly_visible);

            walk.record_target_write(target.as_ref(), &entry, &written_columns);
            walk.analyze_returning(merge.returning_clause.as_mut(), &entry);
        });
    }
}

impl FactCollector {
    /// Resolves the target of a write, without recording a read or a write. Returns the relation,
    /// if the catalog snapshot has it, and its range entry.
    pub(crate) fn resolve_target(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) -> (Option<Relation>, RangeEntry) {
        let (alias, _) = alias_and_columns(relation.alias.as_ref());
        let name = if alias.is_empty() { &relation.relname } else { alias };

        match self.resolve_relation(relation, resolver, script, clause) {
            ResolvedRelation::Relation(target) => {
                let excludes_children = !relation.inh;
                let mut entry =
                    RangeEntry::relation(resolver.catalog, target, alias, excludes_children);
                entry.target = true;
                (Some(target.clone()), entry)
            }
            // The snapshot omits this system relation, so a write to it cannot be analysed.
            ResolvedRelation::System(schema) => {
                let qualified_name = format!("{schema}.{}", relation.relname);
                self.mark_opaque(OpaqueReason::UnknownRelation(qualified_name));
                (None, RangeEntry::derived(name))
            }
            ResolvedRelation::Temporary | ResolvedRelation::Unknown => {
                (None, RangeEntry::derived(name))
            }
        }
    }
}

impl NameResolver<'_> {
    /// Expands `*` in RETURNING, so that each column can be replaced by its mask. Gives columns
    /// explicit output names, so that masking does not rename them.
    fn expand_returning_stars(&self, clause: &mut pb::ReturningClause, target: &RangeEntry) {
        let RangeSource::Relation { columns: Some(columns), .. } = &target.source else { return };

        // A bare `*` means only the target if no other relation is in scope.
        let is_only_entry = self.levels.last().is_some_and(|level| {
            level.entries.iter().filter(|entry| entry.unqualified).count() == 1
        });

        // The list is rebuilt one output at a time.
        let outputs = std::mem::take(&mut clause.exprs);
        for mut node in outputs {
            let Some(NodeEnum::ResTarget(output)) = node.node.as_mut() else {
                clause.exprs.push(node);
                continue;
            };
            let name_parts = match output.val.as_deref().and_then(|value| value.node.as_ref()) {
                Some(NodeEnum::ColumnRef(column)) => parse::strings(&column.fields),
                _ => Vec::new(),
            };

            // A star for the target is replaced by the target's columns.
            let is_target_star = match name_parts.as_slice() {
                [.., table, name] => name == "*" && *table == target.alias,
                [name] => name == "*" && is_only_entry,
                [] => false,
            };
            if is_target_star {
                for column in columns.iter() {
                    clause.exprs.push(returning_column_node(target, column));
                }
                continue;
            }

            // A column without an alias gets its own name as the alias.
            if let Some(name) = name_parts.last()
                && name != "*"
                && output.name.is_empty()
            {
                output.name.clone_from(name);
            }
            clause.exprs.push(node);
        }
    }
}

/// Builds `alias.column AS column` for a RETURNING list.
fn returning_column_node(entry: &RangeEntry, column: &str) -> Node {
    let fields = [entry.alias.as_str(), column]
        .map(|text| Node { node: Some(NodeEnum::String(pb::String { sval: text.to_owned() })) });
    let reference = pb::ColumnRef { fields: fields.into(), location: 0 };
    Node {
        node: Some(NodeEnum::ResTarget(Box::new(pb::ResTarget {
            name: column.to_owned(),
            indirection: Vec::new(),
            val: Some(Box::new(Node { node: Some(NodeEnum::ColumnRef(reference)) })),
            location: 0,
        }))),
    }
}

/// Returns the maximum number of values in each row of an INSERT's query.
fn max_values_per_row(query: Option<&Node>) -> usize {
    let Some(query) = query else { return 0 };
    let Some(NodeEnum::SelectStmt(select)) = &query.node else { return usize::MAX };
    let row: Vec<Option<&Node>> = match select.values_lists.first().map(|row| &row.node) {
        Some(Some(NodeEnum::List(row))) => row.items.iter().map(Some).collect(),
        _ => select.target_list.iter().map(target_value).collect(),
    };
    let known = !row.is_empty() && row.iter().all(|value| value.is_some_and(is_non_star_item));
    if known { row.len() } else { usize::MAX }
}

fn target_value(target: &Node) -> Option<&Node> {
    match &target.node {
        Some(NodeEnum::ResTarget(target)) => target.val.as_deref(),
        _ => None,
    }
}

fn analyze_subscripts(walk: &mut Analyzer<'_>, column: &mut Node) {
    if let Some(NodeEnum::ResTarget(target)) = column.node.as_mut() {
        target.indirection.children(walk);
    }
}
