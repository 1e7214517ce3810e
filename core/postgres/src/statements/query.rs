//! Analyses queries: SELECT, its CTEs and its FROM clause.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::SessionEffect;
use writ_model::mask::ColumnMask;
use writ_model::{ColumnMasks, OpaqueReason, Relation, RelationKind, StatementKind};

use crate::analyzer::{Analyzer, CodeTracker, FactCollector, MaskRewriter, NameResolver};
use crate::mask_sql::mask::{self, MaskedSource};
use crate::mask_sql::mask_expressions::is_constant;
use crate::mask_sql::splice::Splice;
use crate::masking::safe_views::sealed_read_sql;
use crate::names::scope::{
    EMITTED_COLUMN_COST, NAMES_PER_BUDGET_UNIT, QueryLevel, RangeEntry, RangeSource, UNKNOWN_ALIAS,
};
use crate::names::search_path::ResolvedRelation;
use crate::resolve::output_names;
use crate::statements::small_limit::has_small_limit;
use crate::syntax_tree::nodes::alias_and_columns;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

impl Analyzer<'_> {
    /// Runs `work` in a query level of its own.
    pub(crate) fn with_query_level(&mut self, work: impl FnOnce(&mut Self)) {
        self.resolver.levels.push(QueryLevel::default());
        let ctes = self.resolver.ctes.len();
        work(self);
        let Self { resolver, collector, .. } = self;
        resolver.ctes.truncate(ctes);
        if let Some(level) = resolver.levels.pop().filter(|level| level.locks) {
            collector.propagate_advisory_locks(level.correlated, resolver);
        }
    }

    pub(crate) fn with_output_columns_in_scope(&mut self, work: impl FnOnce(&mut Self)) {
        let set = |walk: &mut Self, on| {
            if let Some(level) = walk.resolver.levels.last_mut() {
                level.outputs_visible = on;
            }
        };
        set(self, true);
        work(self);
        set(self, false);
    }

    /// Records what one query reads, in a name scope (query level) of its own. If the user sees
    /// some columns only masked, each table that has them is replaced with a subquery that masks
    /// them.
    ///
    /// `x.children(walk)` analyses the expressions in `x`, where `walk` is this analyser.
    pub(crate) fn analyze_select(&mut self, select: &mut pb::SelectStmt) {
        if !select.locking_clause.is_empty() {
            self.collector.add_session_effect(SessionEffect::RowLocks);
        }

        self.with_query_level(|walk| {
            walk.analyze_ctes(select.with_clause.as_mut());
            // A small LIMIT bounds how often this query's expressions run, which matters for
            // functions that take locks. The enclosing query's value is restored at the end.
            let outer_has_small_limit = walk.clause.has_small_limit;
            walk.clause.has_small_limit = has_small_limit(select);

            // SELECT INTO stores its result in a new table.
            if let Some(into) = select.into_clause.as_mut() {
                let copies_data = true;
                let if_not_exists = false;
                walk.collector.record_persisted_rows(copies_data, &walk.clause);
                walk.record_into_clause(into, if_not_exists);
            }

            // A set operation or a VALUES list coerces each column to a common type, which can run
            // a user-defined cast.
            let is_set_operation = select.larg.is_some();
            if is_set_operation || !select.values_lists.is_empty() {
                walk.code.record_coercion();
            }

            // The arms of a set operation are queries of their own.
            select.larg.children(walk);
            select.rarg.children(walk);

            // FROM comes before the other clauses, because it brings the relations into scope. A
            // masking subquery has no system columns, such as `ctid`, unless they are requested
            // first.
            let outer_system_columns = walk.rewriter.request_system_columns(select);
            for item in &mut select.from_clause {
                walk.analyze_from_item(item);
            }
            walk.rewriter.system_columns = outer_system_columns;

            // A masking subquery does not behave quite like its table. So `*` must skip the added
            // system columns, GROUP BY can no longer rely on a primary key, and the equality
            // filters that may see real values must move inside the subquery.
            let Analyzer { rewriter, resolver, collector, .. } = walk;
            rewriter.expand_stars(select, resolver, collector);
            rewriter.add_key_dependent_group_columns(select, resolver, collector);
            rewriter.push_down_filters(&mut select.where_clause, &mut select.from_clause, resolver);

            select.values_lists.children(walk);
            select.target_list.children(walk);
            select.where_clause.children(walk);
            select.having_clause.children(walk);
            select.window_clause.children(walk);

            // DISTINCT ON, GROUP BY and ORDER BY can also refer to output columns by name.
            let output_names = output_names_if_needed(select);
            walk.analyze_sort_items(&mut select.distinct_clause, &output_names);
            walk.analyze_group_items(&mut select.group_clause, &output_names);
            walk.analyze_sort_items(&mut select.sort_clause, &output_names);

            select.limit_offset.children(walk);
            select.limit_count.children(walk);
            walk.clause.has_small_limit = outer_has_small_limit;
        });
    }

    /// Analyses the CTEs of a statement. They stay in scope until its level ends.
    pub(crate) fn analyze_ctes(&mut self, clause: Option<&mut pb::WithClause>) {
        let Some(clause) = clause else { return };

        // Under WITH RECURSIVE, every CTE is already in scope in all of their queries.
        if clause.recursive {
            for cte in &clause.ctes {
                if let Some(NodeEnum::CommonTableExpr(cte)) = &cte.node {
                    self.resolver.ctes.push((cte.ctename.clone(), cte_columns(cte)));
                }
            }
        }

        for cte in &mut clause.ctes {
            let Some(NodeEnum::CommonTableExpr(cte)) = cte.node.as_mut() else {
                self.collector.mark_opaque(OpaqueReason::UnknownNode("WITH".into()));
                continue;
            };

            let columns = cte_columns(cte);
            if let Some(query) = cte.ctequery.as_mut() {
                self.node(query);
            }
            // The names in SEARCH and CYCLE are columns of the CTE itself. Only the values in
            // CYCLE need analysis.
            if let Some(cycle) = cte.cycle_clause.as_mut() {
                cycle.children(self);
            }

            // The CTE is in scope for the later CTEs and for the statement itself.
            self.resolver.ctes.push((cte.ctename.clone(), columns));
        }
    }

    pub(crate) fn record_into_clause(&mut self, into: &mut pb::IntoClause, if_absent: bool) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        code.record_ddl_event();
        if let Some(relation) = &into.rel {
            collector.add_kind(StatementKind::Create, clause);
            script.record_new_relation(relation, if_absent, resolver, collector, clause);
            // The tag of EXPLAIN ANALYZE does not count the stored rows.
            if !clause.is_plan_only && collector.facts.kinds.contains(&StatementKind::Explain) {
                collector.facts.uncounted_changes = true;
                collector.facts.rows.is_unmeasurable = true;
            }
        }
        into.options.children(self);
    }

    /// Analyses one item of a FROM clause, and may replace the node.
    pub(crate) fn analyze_from_item(&mut self, node: &mut Node) {
        let before = self.resolver.set_partly_visible(true);
        self.dispatch_from_item(node);
        self.resolver.set_partly_visible(before);
    }

    /// Records what one item of a FROM clause reads, and brings its name into scope. A relation
    /// with masked columns is replaced, in `node`, with a subquery that masks them.
    ///
    /// `x.children(self)` analyses the expressions in `x`. A derived entry is a name in scope whose
    /// columns come from a subquery or function, and not directly from a table.
    fn dispatch_from_item(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::RangeVar(relation)) => {
                if let Some(masking_subselect) = self.analyze_from_relation(relation) {
                    node.node = Some(masking_subselect);
                }
            }
            Some(NodeEnum::RangeSubselect(subselect)) => {
                // Without LATERAL, a subquery cannot see the other items of the FROM clause.
                let hides_siblings = !subselect.lateral;
                let columns =
                    output_names::known_statement_output_names(subselect.subquery.as_deref());
                self.with_query_level_hidden(hides_siblings, |walk| {
                    subselect.subquery.children(walk)
                });
                self.resolver.push_derived_entry(subselect.alias.as_ref(), "", columns);
            }
            Some(NodeEnum::RangeFunction(function)) => {
                function.functions.children(self);
                function.coldeflist.children(self);
                let name = from_function_default_alias(&function.functions);
                self.resolver.push_derived_entry(function.alias.as_ref(), &name, Vec::new());
            }
            Some(NodeEnum::RangeTableFunc(table)) => {
                table.children(self);
                self.resolver.push_derived_entry(table.alias.as_ref(), "xmltable", Vec::new());
            }
            Some(NodeEnum::JsonTable(table)) => {
                table.children(self);
                self.resolver.push_derived_entry(table.alias.as_ref(), "json_table", Vec::new());
            }
            Some(NodeEnum::RangeTableSample(sample)) => {
                if let Some(relation) = sample.relation.as_mut() {
                    self.analyze_from_item(relation);
                }
                // The sampling method is a function, so it is checked like a call.
                let method = parse::strings(&sample.method);
                self.record_call(&method, None);
                sample.args.children(self);
                sample.repeatable.children(self);

                // TABLESAMPLE cannot apply to a subselect. If masking has replaced the table by
                // one, the clause must move inside it.
                let sampled = sample.relation.as_deref().and_then(|item| item.node.as_ref());
                let is_replaced = !matches!(sampled, Some(NodeEnum::RangeVar(_)));
                if is_replaced {
                    match mask::push_down_tablesample(sample) {
                        Some(subselect) => node.node = Some(subselect),
                        None => self.rewriter.refuse_rewrite(
                            "TABLESAMPLE of a masked table needs constant arguments",
                        ),
                    }
                }
            }
            Some(NodeEnum::JoinExpr(join)) => self.analyze_join(join),
            _ => self.collector.mark_opaque(OpaqueReason::UnknownNode("FROM".into())),
        }
    }

    fn with_query_level_hidden(&mut self, hide: bool, work: impl FnOnce(&mut Self)) {
        let set = |walk: &mut Self, on| {
            walk.resolver.levels.last_mut().map(|level| std::mem::replace(&mut level.is_hidden, on))
        };
        let depth = self.resolver.levels.len();
        let before = if hide { set(self, true) } else { None };
        work(self);
        debug_assert_eq!(depth, self.resolver.levels.len());
        if let Some(before) = before {
            set(self, before);
        }
    }

    /// Records the columns that a JOIN reads, and brings its two sides and its aliases into scope.
    /// An entry is a FROM item that is in scope.
    fn analyze_join(&mut self, join: &mut pb::JoinExpr) {
        // Each side appends its entries to the current query level.
        let left_start = current_entries(&self.resolver).len();
        if let Some(left) = join.larg.as_mut() {
            self.analyze_from_item(left);
        }
        let right_start = current_entries(&self.resolver).len();
        if let Some(right) = join.rarg.as_mut() {
            self.analyze_from_item(right);
        }

        // Matching columns by name is expensive for hostile SQL, so it is charged to a work budget.
        // An exhausted budget marks the statement as not fully analysed.
        let Self { resolver, collector, rewriter, .. } = self;
        if !resolver.charge_budget_for_lookup(collector, rewriter) {
            return;
        }
        // For a masked table, `tableoid` is replaced with a constant. That would be wrong on the
        // side that an outer join can fill with NULLs.
        resolver.clear_nullable_tableoids(join.jointype(), left_start, right_start);
        let entries = current_entries(resolver).to_vec();
        let left = entries.get(left_start..right_start).unwrap_or_default();
        let right = entries.get(right_start..).unwrap_or_default();

        let cost = column_matching_cost(join, &entries, left, right);
        if !resolver.charge_budget(cost, collector, rewriter) {
            return;
        }

        // USING and NATURAL read their columns on both sides, and compare them with `=`.
        for column in parse::strings(&join.using_clause) {
            self.record_join_column(left, &column);
            self.record_join_column(right, &column);
        }
        if join.is_natural || !join.using_clause.is_empty() {
            self.record_unqualified_operator("=");
        }
        if join.is_natural {
            refuse_natural_join_with_system_columns(&mut self.rewriter, left, right);
            self.record_natural_join(left, right);
            self.record_natural_join(right, left);
        }

        // Analyse the ON condition.
        join.quals.children(self);

        if let Some(entry) = using_alias_entry(join) {
            self.resolver.push_entry(entry);
        }
        if let Some(alias) = &join.alias {
            // In `(a JOIN b …) AS j`, the alias replaces both sides in the scope. References
            // through it are not traced, so all columns of both sides count as read.
            for entry in left.iter().chain(right) {
                self.record_entry_read(entry, None);
            }
            if let Some(level) = self.resolver.levels.last_mut() {
                level.entries.truncate(left_start);
            }
            self.resolver.push_entry(RangeEntry::derived(&alias.aliasname));
        }
    }

    fn record_join_column(&mut self, side: &[Rc<RangeEntry>], column: &str) {
        use crate::names::scope::ColumnLookup;
        for entry in side {
            if let ColumnLookup::Column(column) = entry.look_up_column(column) {
                self.record_entry_read(entry, Some(&column));
            }
        }
    }

    fn record_natural_join(&mut self, side: &[Rc<RangeEntry>], other: &[Rc<RangeEntry>]) {
        let columns = |e: &Rc<RangeEntry>| match &e.source {
            RangeSource::Relation { columns: Some(columns), .. } if e.renames.is_empty() => {
                Some(columns.clone())
            }
            _ => None,
        };
        let shared: Option<Vec<_>> = other.iter().map(columns).collect();
        for entry in side {
            match (&shared, columns(entry)) {
                (Some(shared), Some(own)) => {
                    for column in own.iter().filter(|c| shared.iter().any(|s| s.contains(c))) {
                        self.record_entry_read(entry, Some(column));
                    }
                }
                // Columns that are not known can be any.
                _ => self.record_entry_read(entry, None),
            }
        }
    }

    /// Records the read of a table, view or CTE that a FROM clause names, and brings it into scope
    /// as an entry. If the relation can expose masked columns, returns the subquery that must
    /// replace it.
    fn analyze_from_relation(&mut self, relation: &mut pb::RangeVar) -> Option<NodeEnum> {
        let Self { resolver, script, collector, rewriter, clause, .. } = self;
        let (alias, renames) = alias_and_columns(relation.alias.as_ref());
        let alias = alias.to_owned();

        // A CTE hides a relation of the same name. The search for one is charged to the budget.
        let cte_lookup_cost = resolver.ctes.len() / NAMES_PER_BUDGET_UNIT;
        if !resolver.charge_budget(cte_lookup_cost, collector, rewriter) {
            return None;
        }
        let is_cte = resolver.push_entry_if_cte(relation, collector, rewriter);
        if is_cte {
            return None;
        }

        let resolved = collector.resolve_relation(relation, resolver, script, clause);
        let mut replacement = None;
        let mut entry = match resolved {
            ResolvedRelation::Relation(table) => {
                let excludes_children = !relation.inh;
                // A view's definition may be pasted into the client's SQL, where the session's
                // search path applies. Its names must therefore carry their schemas.
                if resolver.is_inside_view() {
                    relation.schemaname.clone_from(&table.schema);
                }
                collector.record_read(table, &[], excludes_children, resolver, clause);

                // `references` is set in the pass that verifies rewritten SQL, which needs to know
                // the views that the SQL still names directly.
                if let Some(references) = &mut collector.references
                    && table.definition.is_some()
                    && !resolver.is_inside_view()
                {
                    references.views.entry(table.oid).or_default().push(relation.location);
                }

                // If the user has masks, the relation may be replaced, which also analyses a view's
                // definition. Without masks, the reads of that definition are recorded separately.
                replacement = self.build_masking_subselect(table, relation);
                if self.rewriter.masks.is_none() {
                    self.record_view_reads(table);
                }

                let mut entry =
                    RangeEntry::relation(self.resolver.catalog, table, &alias, excludes_children);
                // SQL that DDL stores, as in CREATE VIEW, is not given a masking subquery. `target`
                // marks a table that keeps its real values in this way, like the target of a write,
                // so that each use of its masked columns is checked.
                entry.target = self.rewriter.masks.is_some()
                    && self.clause.retention.is_inside_definition()
                    && table.kind != RelationKind::View;
                entry
            }
            ResolvedRelation::System(schema) => {
                rewriter.refuse_masked_system_relation(schema, &relation.relname);
                RangeEntry::system(schema, &relation.relname, &alias)
            }
            ResolvedRelation::Temporary | ResolvedRelation::Unknown => {
                let name = if alias.is_empty() { &relation.relname } else { &alias };
                RangeEntry::derived(name)
            }
        };

        // The entry brings the relation, or its replacement, into scope.
        entry.renames = renames;
        entry.replaced = replacement.is_some();
        if let Some(replacement) = &replacement {
            self.rewriter.record_replacement(relation, replacement, &mut entry, &self.resolver);
        }
        self.push_from_entry(entry);
        replacement
    }

    fn push_from_entry(&mut self, entry: RangeEntry) {
        let unknown = matches!(entry.source, RangeSource::Relation { columns: None, .. });
        if unknown {
            self.collector.record_system_read(&entry);
            if !entry.renames.is_empty() {
                // New names for columns hide which are read.
                self.record_entry_read(&entry, None);
            }
        }
        self.resolver.push_entry(entry);
    }

    /// Returns the subquery that replaces `relation` in a FROM clause, with a mask in place of each
    /// column that the user may not see. `from_item` is the name as the client wrote it.
    ///
    /// Returns `None` if no replacement is needed. It also returns `None` if masking is impossible,
    /// after recording that the statement must be refused or approved.
    fn build_masking_subselect(
        &mut self,
        relation: &Relation,
        from_item: &pb::RangeVar,
    ) -> Option<NodeEnum> {
        let Self { resolver, collector, code, rewriter, clause, .. } = self;
        let masks = rewriter.masks?;
        let only = !from_item.inh;
        let column_masks = mask::effective_column_masks(resolver.catalog, masks, relation, only);
        let is_view = relation.kind == RelationKind::View;

        // A view or materialized view can expose the masked columns of its base tables without
        // having masks of its own. Its definition must then be examined.
        let must_follow_definition = resolver.must_follow_definition(relation, masks, code);
        if column_masks.is_empty() && !must_follow_definition {
            return None;
        }

        // A query that DDL stores, as in CREATE VIEW, cannot be rewritten. For a table, each use of
        // a masked column is checked later. For a view, the DDL needs an approval, or is refused if
        // it cannot get one.
        if clause.retention.is_inside_definition() {
            let is_plain_table = !must_follow_definition && !is_view;
            if is_plain_table {
                return None;
            }
            let can_be_approved = collector.record_ddl_over_masked_columns(relation, clause);
            if !can_be_approved {
                let reason = "the definition would store its masked data";
                rewriter.refuse_rewrite(format!("{}.{}: {reason}", relation.schema, relation.name));
            }
            return None;
        }

        // A materialized view stores its rows, so it cannot be read through its definition.
        // It is either refused, or masked like a table.
        if must_follow_definition && !is_view && resolver.must_refuse_matview(relation, masks, code)
        {
            rewriter.refuse_rewrite(format!(
                "{}.{} stores masked values",
                relation.schema, relation.name
            ));
            return None;
        }
        if column_masks.is_empty() && !is_view {
            return None;
        }

        let cost = relation.columns.len() * EMITTED_COLUMN_COST;
        if !resolver.charge_budget(cost, collector, rewriter) {
            return None;
        }

        // A view that exposes masked columns is replaced with its definition, whose tables are
        // masked in turn. A security barrier keeps the client's conditions from running on rows
        // that the view hides. A safe view is read itself, and nothing in it is masked.
        let mut view_query = None;
        let must_expand = must_follow_definition && is_view;
        if masks.is_safe_view(relation.oid) {
            let sealed_read = parse::parse_query(&sealed_read_sql(relation, resolver.catalog));
            view_query = Some(rewriter.ok_or_refuse(sealed_read)?);
        } else if must_expand && let Some(definition) = &relation.definition {
            let expanded = self.expand_view(relation, definition);
            let select = self.rewriter.ok_or_refuse(expanded)?;
            let query =
                if relation.row_security { mask::add_security_barrier(select) } else { select };
            view_query = Some(query);
        }

        self.rewriter.mask_source(relation, from_item, &column_masks, view_query, &self.resolver)
    }
}

impl NameResolver<'_> {
    /// Sets [`QueryLevel::partly_visible`] for the current level, and returns its previous value.
    pub(crate) fn set_partly_visible(&mut self, on: bool) -> bool {
        self.levels.last_mut().is_some_and(|l| std::mem::replace(&mut l.partly_visible, on))
    }

    /// Adds a derived entry. `columns` are the names that it is known to have, unless its alias
    /// renames them.
    fn push_derived_entry(&mut self, alias: Option<&pb::Alias>, name: &str, columns: Vec<String>) {
        let (alias, renames) = alias_and_columns(alias);
        let sure = if renames.is_empty() { columns } else { renames };
        let name = if alias.is_empty() { name } else { alias };
        self.push_entry(RangeEntry {
            source: RangeSource::Derived(sure),
            ..RangeEntry::derived(name)
        });
    }

    /// Brings the innermost CTE that `relation` names into scope. Returns false if there is none.
    #[inline]
    fn push_entry_if_cte(
        &mut self,
        relation: &pb::RangeVar,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
    ) -> bool {
        if !relation.schemaname.is_empty() {
            return false;
        }
        let cte = self.ctes.iter().rfind(|(name, _)| *name == relation.relname);
        let Some((name, columns)) = cte.cloned() else { return false };

        self.charge_budget(columns.len(), collector, rewriter);
        self.push_derived_entry(relation.alias.as_ref(), &name, columns);
        true
    }

    /// Returns true if `view` must be read through its definition, because it exposes masked
    /// columns. A limited role cannot read every view, so it always reads through definitions.
    #[inline]
    fn must_follow_definition(
        &self,
        view: &Relation,
        masks: &ColumnMasks,
        code: &CodeTracker,
    ) -> bool {
        if view.definition.is_none() || view.is_system() {
            return false;
        }
        (masks.is_for_limited_role() && view.kind == RelationKind::View)
            || self.view_exposes_masked(view, masks, code)
    }

    /// Returns the system columns to add to the subselect that replaces `relation`.
    fn needed_system_columns(
        &self,
        relation: &Relation,
        rewriter: &MaskRewriter<'_>,
    ) -> Vec<&'static str> {
        let is_needed = |place: &&str| {
            mask::may_show_system_columns(relation)
                && (*place != "tableoid" || self.constant_tableoid(relation).is_none())
        };
        rewriter.system_columns.iter().copied().filter(is_needed).collect()
    }

    /// Returns the oid of a plain table without children, for which `tableoid` is constant.
    fn constant_tableoid(&self, relation: &Relation) -> Option<u32> {
        let alone = self.catalog.child_relation_oids(relation.oid).is_empty();
        (alone && relation.kind == RelationKind::Table).then_some(relation.oid)
    }

    /// Clears the constant `tableoid` of the entries on the nullable side of an outer join.
    fn clear_nullable_tableoids(&mut self, kind: pb::JoinType, start: usize, middle: usize) {
        let Some(level) = self.levels.last_mut() else { return };
        for (at, entry) in level.entries.iter_mut().enumerate().skip(start) {
            let kept = match kind {
                pb::JoinType::JoinInner => true,
                pb::JoinType::JoinLeft => at < middle,
                pb::JoinType::JoinRight => at >= middle,
                _ => false,
            };
            if !kept {
                Rc::make_mut(entry).oid = None;
            }
        }
    }
}

impl MaskRewriter<'_> {
    fn refuse_masked_system_relation(&mut self, schema: &str, name: &str) {
        if self.masks.is_some_and(|m| m.masks_of_relation(schema, name).is_some()) {
            self.refuse_rewrite(format!(
                "{schema}.{name}: its columns are missing from the catalog snapshot"
            ));
        }
    }

    /// Records that a masking subselect replaces `relation`, and sets the system columns of its entry.
    fn record_replacement(
        &mut self,
        relation: &pb::RangeVar,
        replacement: &NodeEnum,
        entry: &mut RangeEntry,
        resolver: &NameResolver<'_>,
    ) {
        self.is_changed = true;
        if !resolver.is_inside_view() {
            self.splices.extend(Splice::new(relation, replacement));
        }
        if let RangeSource::Relation { schema, name, .. } = &entry.source
            && let Some(found) = resolver.catalog.relation(schema, name)
        {
            entry.oid = resolver.constant_tableoid(found);
            entry.system_columns = resolver.needed_system_columns(found, self);
        }
    }

    /// Returns true if the statement is known to read a column of this name, in any relation.
    fn is_column_read(&self, column: &str) -> bool {
        let mut reads = self.known_reads.into_iter().flatten();
        reads.any(|read| read.columns.contains(column) || read.columns.contains("*"))
    }

    /// Builds the subquery that reads `relation` with a mask in place of each column in `masked`.
    /// It replaces `from_item`, the name as the client wrote it. For a view, `view_query` is its
    /// rewritten definition. If the subquery cannot be built, refuses the statement and returns
    /// `None`.
    #[inline]
    fn mask_source(
        &mut self,
        relation: &Relation,
        from_item: &pb::RangeVar,
        masked: &BTreeMap<String, ColumnMask>,
        view_query: Option<Box<pb::SelectStmt>>,
        resolver: &NameResolver<'_>,
    ) -> Option<NodeEnum> {
        let system_columns = resolver.needed_system_columns(relation, self);

        // Computing a mask from the real value needs a privilege on the column. So that is done
        // only for the columns that the statement reads, and the others get a constant.
        let computed = masked
            .iter()
            .filter(|(column, mask)| !is_constant(mask) && self.is_column_read(column))
            .map(|(column, _)| column)
            .collect();

        // The subquery selects only the columns that the client's SQL may refer to. `None` selects
        // all columns.
        let selected = match &self.named_columns {
            Some(named) if !resolver.is_inside_view() && !relation.is_system() => {
                named.columns_needed_from(from_item, relation)
            }
            _ => None,
        };

        let source = MaskedSource {
            selected,
            relation,
            masked,
            only: !from_item.inh,
            system_columns: &system_columns,
            computed,
            computed_keys: &self.computed_keys,
        };
        let subselect = source.build_subselect(view_query, from_item);
        self.ok_or_refuse(subselect)
    }

    /// Returns the value of `result`. An error refuses the rewrite, unless it is already refused.
    fn ok_or_refuse<T>(&mut self, result: Result<T, OpaqueReason>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(reason) => {
                self.refusal.get_or_insert(reason);
                None
            }
        }
    }
}

/// Returns the entries of the innermost query level.
fn current_entries<'r>(resolver: &'r NameResolver<'_>) -> &'r [Rc<RangeEntry>] {
    match resolver.levels.last() {
        Some(level) => &level.entries,
        None => &[],
    }
}

/// Returns the known output names of a query if it has DISTINCT ON, GROUP BY or ORDER BY, which can
/// refer to them. Finding them for every query would be quadratic in a chain of set operations.
fn output_names_if_needed(select: &pb::SelectStmt) -> BTreeSet<String> {
    let clauses = [&select.distinct_clause, &select.group_clause, &select.sort_clause];
    if clauses.iter().all(|clause| clause.is_empty()) {
        return BTreeSet::new();
    }
    output_names::known_output_names(select).into_iter().collect()
}

/// Returns the entry for `USING (…) AS alias`, which gives a qualifier to the join columns alone.
fn using_alias_entry(join: &pb::JoinExpr) -> Option<RangeEntry> {
    let alias = join.join_using_alias.as_ref()?;
    let source = RangeSource::Known(parse::strings(&join.using_clause));
    Some(RangeEntry { source, unqualified: false, ..RangeEntry::derived(&alias.aliasname) })
}

/// Refuses the rewrite if a side of a NATURAL JOIN passes system columns through.
fn refuse_natural_join_with_system_columns(
    rewriter: &mut MaskRewriter<'_>,
    left: &[Rc<RangeEntry>],
    right: &[Rc<RangeEntry>],
) {
    if left.iter().chain(right).any(|entry| !entry.system_columns.is_empty()) {
        rewriter.refuse_rewrite("system columns cannot be combined with a NATURAL JOIN of a masked relation; use USING instead");
    }
}

/// Returns the budget cost of matching a join's columns by name, which grows faster than the input.
/// `entries` are those of the whole query level, and include the sides `left` and `right`.
fn column_matching_cost(
    join: &pb::JoinExpr,
    entries: &[Rc<RangeEntry>],
    left: &[Rc<RangeEntry>],
    right: &[Rc<RangeEntry>],
) -> usize {
    let natural_cost = if join.is_natural { natural_join_cost(left, right) } else { 0 };
    let lookup_cost: usize = entries.iter().map(|entry| entry.lookup_cost()).sum();
    natural_cost + join.using_clause.len() * lookup_cost
}

/// Returns the cost, in units of the analysis budget, of matching the columns of a NATURAL JOIN.
fn natural_join_cost(left: &[Rc<RangeEntry>], right: &[Rc<RangeEntry>]) -> usize {
    const COMPARISONS_PER_BUDGET_UNIT: usize = 8;
    let left_columns: usize = left.iter().map(|entry| entry.column_count()).sum();
    let right_columns: usize = right.iter().map(|entry| entry.column_count()).sum();
    left_columns * (1 + right_columns / COMPARISONS_PER_BUDGET_UNIT)
}

/// Returns the columns that a CTE is known to have.
fn cte_columns(cte: &pb::CommonTableExpr) -> Vec<String> {
    let named = parse::strings(&cte.aliascolnames);
    if named.is_empty() {
        output_names::known_statement_output_names(cte.ctequery.as_deref())
    } else {
        named
    }
}

fn from_function_default_alias(functions: &[Node]) -> String {
    let call = functions.first().and_then(|f| match &f.node {
        Some(NodeEnum::List(list)) => list.items.first(),
        _ => Some(f),
    });
    match call.and_then(|c| c.node.as_ref()) {
        Some(NodeEnum::FuncCall(call)) => {
            call.funcname.last().and_then(parse::as_string).unwrap_or_default().to_owned()
        }
        _ => UNKNOWN_ALIAS.to_owned(),
    }
}
