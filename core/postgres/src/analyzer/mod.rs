//! The analyser, which traverses the parse tree of one query string.
//!
//! It resolves names by scope and records facts. In a rewriting pass, it also replaces masked
//! relations along the way, so that analysis and rewrite interpret the tree identically.

pub(crate) mod references;
pub(crate) mod state;
pub(crate) mod writes;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
pub(crate) use state::{
    ClauseContext, CodeTracker, FactCollector, MaskRewriter, NameResolver, ScriptEffects,
};
use writ_model::facts::SessionEffect;
use writ_model::{
    Catalog, ColumnMasks, OpaqueReason, Relation, RelationUse, StatementFacts, StatementKind,
};

use crate::analyzer::references::{NamedRelation, WrittenReference};
use crate::analyzer::state::{ColumnsByRelation, PendingQualifiers, UsedColumns};
use crate::names::scope::{
    RangeEntry, RangeSource, SYSTEM_COLUMNS, all_columns, has_no_relatives, relatives_sharing_rows,
};
use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::rare_sql::RareSql;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor, visit_node_children};
use crate::system_catalogs;

/// The maximum depth of nested views that is followed.
pub(crate) const VIEW_DEPTH_MAX: usize = 16;

/// The maximum number of comparisons between names and range entries for one query string. This
/// bounds the work for hostile input.
pub(crate) const NAME_COMPARISONS_MAX: usize = 300_000;

/// The state of one pass over one query string.
pub(crate) struct Analyzer<'a> {
    pub(crate) resolver: NameResolver<'a>,
    pub(crate) script: ScriptEffects,
    pub(crate) collector: FactCollector,
    pub(crate) code: CodeTracker,
    pub(crate) rewriter: MaskRewriter<'a>,
    pub(crate) clause: ClauseContext,
}

impl<'a> Analyzer<'a> {
    /// Creates the state for one pass over a query string.
    ///
    /// With `masks`, the pass rewrites the parse tree. Without them, it only records facts.
    pub(crate) fn new(
        catalog: &'a Catalog,
        names: &'a NameContext,
        masks: Option<&'a ColumnMasks>,
    ) -> Self {
        let resolver = NameResolver {
            catalog,
            names: Cow::Borrowed(names),
            levels: Vec::new(),
            ctes: Vec::new(),
            qualifiers: PendingQualifiers::default(),
            reads_all_scopes: false,
            checks_rewrite: false,
            comparisons: 0,
            too_deep: false,
            view_depth: 0,
            view_expansions: 0,
            views_seen: BTreeSet::new(),
        };

        Self {
            resolver,
            script: ScriptEffects::default(),
            collector: FactCollector::default(),
            code: CodeTracker::default(),
            rewriter: MaskRewriter { masks, ..MaskRewriter::default() },
            clause: ClauseContext::default(),
        }
    }

    /// Records a write to `columns` of a relation and of its partitions, parents and children.
    /// `only` is true if the statement excludes the descendants with `ONLY`.
    ///
    /// If the write can have effects that the analysis cannot see, the statement is marked as
    /// opaque.
    pub(crate) fn record_write(&mut self, relation: &Relation, columns: &[String], only: bool) {
        let Self { resolver, script, collector, rewriter, clause, .. } = self;

        // A write can fire the triggers of any related table: a write to a parent fires those of
        // its partitions, and partitions inherit the parent's. Triggers can be analysed only if the
        // catalog snapshot has their code.
        let related_tables = relatives_sharing_rows(resolver.catalog, relation, only);
        let is_code_unknown = !resolver.catalog.is_implicit_code_loaded();

        // EXPLAIN without ANALYZE only plans the write, so it counts as a read without any column.
        if clause.is_plan_only {
            for table in related_tables {
                // No trigger fires, but a rewrite rule affects even a statement that is only
                // planned. `has_triggers` covers rules too.
                if table.has_triggers && (is_code_unknown || resolver.has_rules(table)) {
                    collector.mark_opaque(unanalyzed_triggers(table));
                }
            }
            collector.record_read(relation, &[], only, resolver, clause);
            // The pass that applies masks need not follow the view here.
            let is_rewriting = rewriter.masks.is_some();
            if !is_rewriting {
                self.record_view_reads(relation);
            }
            return;
        }

        // A write to a system relation can change the session: UPDATE pg_settings acts as SET.
        if relation.is_system() {
            collector.mark_opaque(OpaqueReason::Session(format!(
                "{}.{} is a system relation and cannot be written directly; use SET, ALTER or GRANT",
                relation.schema, relation.name
            )));
            collector.invalidate_name_resolution(script);
        }

        for table in related_tables {
            add_column_uses(&mut collector.writes, table, columns);
            if table.has_triggers && is_code_unknown {
                collector.mark_opaque(unanalyzed_triggers(table));
            }
        }
        // A write to a view changes its base tables.
        if relation.kind == writ_model::RelationKind::View {
            self.record_base_writes(relation, columns);
        }
    }

    /// Records a possible write to everything that a view reads.
    pub(crate) fn record_all_view_base_writes(&mut self, view: &Relation) {
        self.clause.writing_view = true;
        self.resolver.views_seen.remove(&view.oid);
        self.record_view_reads(view);
        self.clause.writing_view = false;
    }

    /// Records a read of one column of `entry`, or of all its columns if `column` is `None`. An
    /// entry is a FROM item, or a target: a relation that the statement modifies or puts in a
    /// definition.
    ///
    /// A masked column can be read through a FROM item, but a read through a target is refused.
    pub(crate) fn record_entry_read(&mut self, entry: &RangeEntry, column: Option<&str>) {
        let Self { resolver, collector, clause, .. } = self;
        // The reads of a subquery, CTE or function were recorded where it was defined.
        let RangeSource::Relation { schema, name, columns, only } = &entry.source else { return };
        let Some(relation) = resolver.catalog.relation(schema, name) else {
            add_unlisted_relation_read(&mut collector.reads, schema, name, column);
            return;
        };

        let read_columns = match column {
            Some(column) => vec![column.to_owned()],
            None => columns.as_deref().unwrap_or_default().to_vec(),
        };
        collector.record_read(relation, &read_columns, *only, resolver, clause);

        // After masking, a separate pass verifies the rewritten SQL. Only that pass sets
        // `references`, to list the reads that the SQL makes directly and not through a view.
        if let Some(references) = &mut collector.references
            && !resolver.is_inside_view()
        {
            references.note_read(relation, &read_columns, *only, entry.target);
        }

        // Masking replaces a FROM item with a subquery that hides the real values. A target cannot
        // be replaced, so its real values would be read.
        if !entry.target {
            return;
        }
        // A write to a view may read columns that depend on no masked column of the base table.
        let is_view = relation.kind == writ_model::RelationKind::View;
        if is_view && self.may_read_columns_in_view_write(relation, &read_columns) {
            return;
        }

        let reason = if self.clause.retention.is_inside_definition() {
            "a definition reads masked columns"
        } else {
            "the statement reads masked columns of the table that it modifies"
        };
        self.refuse_if_masked(relation, &read_columns, reason);
    }
}

impl FactCollector {
    /// Returns the recorded facts.
    pub(crate) fn into_facts(self) -> StatementFacts {
        let mut reads = flatten_relation_uses(self.reads);
        if !self.through_views.is_empty() {
            let mark_through_view = |read: RelationUse| {
                let through_view = self.through_views.contains(&read.oid);
                RelationUse { through_view, ..read }
            };
            reads = reads.into_iter().map(mark_through_view).collect();
        }

        let writes = flatten_relation_uses(self.writes);
        StatementFacts { reads, writes, extent: self.extents.extent(), ..self.facts }
    }

    /// The oids of the relations that are read.
    pub(crate) fn read_oids(&self) -> Vec<u32> {
        self.reads.values().flat_map(BTreeMap::values).map(|used| used.oid).collect()
    }

    /// The oids of the relations that are written, with the columns.
    pub(crate) fn written_columns(&self) -> Vec<UsedColumns> {
        self.writes.values().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Adds the reads in `facts` to those of this query string.
    pub(crate) fn include_reads(&mut self, facts: &StatementFacts) {
        for read in &facts.reads {
            if !read.through_view {
                self.through_views.remove(&read.oid);
            }
            update_relation_uses(&mut self.reads, &read.schema, &read.name, |used| {
                used.oid = read.oid;
                used.columns.extend(read.columns.iter().cloned());
            });
        }
    }

    pub(crate) fn mark_opaque(&mut self, reason: OpaqueReason) {
        self.facts.opaque.insert(reason);
    }

    pub(crate) fn add_kind(&mut self, kind: StatementKind, clause: &ClauseContext) {
        if !clause.is_plan_only || !kind.is_modifying() {
            use StatementKind as K;
            let changes = matches!(kind, K::Insert | K::Update | K::Delete | K::Merge);
            if changes {
                self.extents.add_write();
            }
            self.extents.alterations += usize::from(matches!(kind, K::Alter | K::Drop));
            self.facts.kinds.insert(kind);
        }
    }

    /// Records an effect on the session state, which the edge has to refresh afterwards.
    pub(crate) fn add_session_effect(&mut self, effect: SessionEffect) {
        self.facts.session.insert(effect);
    }

    /// Records that names resolve differently after this statement, including in the rest of this
    /// query string.
    pub(crate) fn invalidate_name_resolution(&mut self, script: &mut ScriptEffects) {
        self.add_session_effect(SessionEffect::Names);
        script.names_changing = true;
    }

    /// Returns the relation that a name refers to at this point of the query string. If the name is
    /// unknown, or the server could resolve it differently, also marks the statement as opaque,
    /// which means that its effects are not known.
    pub(crate) fn resolve_relation<'a>(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &mut NameResolver<'a>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) -> ResolvedRelation<'a> {
        let schema = &relation.schemaname;
        let name = &relation.relname;
        let is_unqualified = schema.is_empty();

        // A view's definition may omit a schema that is not on this session's search path.
        let mut resolved = resolver.names.resolve_relation_name(resolver.catalog, schema, name);
        if resolved == ResolvedRelation::Unknown && is_unqualified && resolver.is_inside_view() {
            resolved = resolver.resolve_if_unique_in_any_schema(name);
        }
        // Remember the schema, so that it can be written into the SQL that the server receives.
        resolver.qualify_relation(relation, resolved, script, self, clause);
        self.named_relations.extend(NamedRelation::new(resolved, name));

        // The name was resolved with the session's state from before the query string. An earlier
        // statement may have changed the search path or the temporary relations since then, which
        // makes the result stale. `record_stale_name` marks the statement as opaque.
        let depends_on_session = is_unqualified || schema.starts_with("pg_temp");
        let is_stale = script.names_changed && depends_on_session;
        self.uses_stale_name |= is_stale;

        let exists = resolved != ResolvedRelation::Unknown;
        if is_stale {
            self.record_stale_name(name);
        } else if script.is_new_relation(schema, name) {
            // The statement refers to the relation that it creates, which the catalog cannot have
            // yet. It is treated like a temporary one. If the catalog does have the name, either
            // relation could be meant.
            if !exists {
                return ResolvedRelation::Temporary;
            }
            self.record_stale_name(name);
        } else if !exists {
            let dot = if is_unqualified { "" } else { "." };
            self.mark_opaque(OpaqueReason::UnknownRelation(format!("{schema}{dot}{name}")));
        }

        if resolved == ResolvedRelation::Temporary {
            self.check_temporary_relation_use(relation, resolver);
        }
        resolved
    }

    /// Reports the use of a temporary relation that hides a permanent one, or that has code.
    fn check_temporary_relation_use(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
    ) {
        let name = &relation.relname;
        if relation.schemaname.is_empty()
            && resolver.names.has_permanent_relation(resolver.catalog, name)
        {
            self.rare_sql.insert(RareSql::HiddenRelation(name.clone()));
        }
        if resolver.names.temp_with_code.contains(name) {
            let why = format!(
                "pg_temp.{name} is a temporary view, or a temporary table with user-defined code (triggers, rules, domains, defaults); make it permanent, or avoid it"
            );
            self.mark_opaque(OpaqueReason::Session(why));
        }
    }

    /// Records the use of a name whose meaning an earlier statement may have changed.
    pub(crate) fn record_stale_name(&mut self, name: &str) {
        let why =
            format!("{name}: an earlier statement in this query string may change its meaning");
        self.mark_opaque(OpaqueReason::Session(why));
    }

    /// Records a read of `columns` of a relation and of its partitions, parents and children.
    pub(crate) fn record_read(
        &mut self,
        relation: &Relation,
        columns: &[String],
        only: bool,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        if has_no_relatives(resolver.catalog, relation) && !clause.writing_view {
            self.record_read_of_one_relation(relation, columns, resolver);
            return;
        }
        for member in relatives_sharing_rows(resolver.catalog, relation, only) {
            self.record_read_of_one_relation(member, columns, resolver);
            if clause.writing_view && clause.deletes_rows {
                add_column_uses(&mut self.writes, member, &all_columns(Some(member)));
            } else if clause.writing_view {
                add_column_uses(&mut self.writes, member, columns);
            }
        }
    }

    fn record_read_of_one_relation(
        &mut self,
        relation: &Relation,
        columns: &[String],
        resolver: &NameResolver<'_>,
    ) {
        if resolver.is_inside_view() {
            let read = self.reads.get(&relation.schema).and_then(|of| of.get(&relation.name));
            if read.is_none() {
                self.through_views.insert(relation.oid);
            }
        } else if !self.through_views.is_empty() {
            self.through_views.remove(&relation.oid);
        }
        add_column_uses(&mut self.reads, relation, columns);
    }

    /// Records a write to one relation, without its parents, children or base relations.
    pub(crate) fn record_write_to_one_relation(&mut self, relation: &Relation, columns: &[String]) {
        add_column_uses(&mut self.writes, relation, columns);
    }

    /// Records DDL on a relation and on its partitions, parents and children.
    pub(crate) fn record_inheritance_tree_ddl(
        &mut self,
        relation: &Relation,
        resolver: &NameResolver<'_>,
    ) {
        for member in relatives_sharing_rows(resolver.catalog, relation, false) {
            add_column_uses(&mut self.writes, member, &[]);
        }
    }

    /// Records a read of a system relation outside the snapshot, even if no column is used.
    pub(crate) fn record_system_read(&mut self, entry: &RangeEntry) {
        if let RangeSource::Relation { schema, name, .. } = &entry.source {
            update_relation_uses(&mut self.reads, schema, name, |_| {});
        }
    }
}

impl MaskRewriter<'_> {
    pub(crate) fn refuse_rewrite(&mut self, why: impl Into<String>) {
        if self.masks.is_some() && self.refusal.is_none() {
            self.refusal = Some(OpaqueReason::Rewrite(why.into()));
        }
    }
}

impl<'a> NameResolver<'a> {
    /// Returns the only relation of that name in any schema. A definition that was printed with a
    /// search path omits schemas, but a unique name is still unambiguous.
    fn resolve_if_unique_in_any_schema(&self, name: &str) -> ResolvedRelation<'a> {
        let mut named = self.catalog.relations().iter().filter(|r| r.name == name);
        match (named.next(), named.next()) {
            (Some(found), None) => ResolvedRelation::Relation(found),
            _ => ResolvedRelation::Unknown,
        }
    }

    fn has_rules(&self, relation: &Relation) -> bool {
        let mut hooks = self.catalog.relation_hooks(relation.oid);
        hooks.any(|hook| hook.event == writ_model::implicit_code::HookEvent::Rule)
    }
}

impl Analyzer<'_> {
    /// Records the code that an expression node runs without a function call, such as operators,
    /// casts and column defaults. Users can define such code, so it must be checked like a
    /// function.
    ///
    /// The node's children are not visited.
    fn record_node_implicit_code(&mut self, node: &NodeEnum) {
        match node {
            NodeEnum::AExpr(expression) => {
                // `references` is set only in the pass that verifies SQL after masking.
                if let Some(references) = &mut self.collector.references {
                    references.note_equality(expression);
                }
                self.record_operator(&expression.name);
            }
            NodeEnum::SubLink(link) => {
                // `x IN (SELECT …)` names no operator, and compares with `=`.
                if link.oper_name.is_empty() && link.testexpr.is_some() {
                    self.record_unqualified_operator("=");
                }
                self.record_operator(&link.oper_name);
            }
            NodeEnum::SortBy(sort) => self.record_operator(&sort.use_op),
            NodeEnum::CaseExpr(case) => {
                // `CASE x WHEN y` compares with `=`.
                if case.arg.is_some() {
                    self.record_unqualified_operator("=");
                }
                self.code.record_coercion();
            }
            // PostgreSQL can read `(x).name` as the call `name(x)`.
            NodeEnum::AIndirection(access) => {
                for name in parse::strings(&access.indirection) {
                    self.record_dot_notation_call(&name);
                }
            }
            NodeEnum::SetToDefault(_) => self.code.record_column_defaults_use(),
            // These convert their arguments to a common type, which can run a cast.
            NodeEnum::CoalesceExpr(_) | NodeEnum::MinMaxExpr(_) | NodeEnum::AArrayExpr(_) => {
                self.code.record_coercion();
            }
            _ => {}
        }
    }
}

fn add_column_uses(uses: &mut ColumnsByRelation, relation: &Relation, columns: &[String]) {
    update_relation_uses(uses, &relation.schema, &relation.name, |used| {
        used.oid = relation.oid;
        for column in columns {
            let exists =
                || relation.column(column).is_some() || SYSTEM_COLUMNS.contains(&column.as_str());
            if !used.columns.contains(column) && exists() {
                used.columns.insert(column.clone());
            }
        }
    });
}

/// Updates the recorded uses of one relation. The names are copied only for a new relation, which
/// is rare.
fn update_relation_uses(
    uses: &mut ColumnsByRelation,
    schema: &str,
    name: &str,
    change: impl FnOnce(&mut UsedColumns),
) {
    match uses.get_mut(schema).and_then(|relations| relations.get_mut(name)) {
        Some(found) => change(found),
        None => {
            let relations = uses.entry(schema.to_owned()).or_default();
            change(relations.entry(name.to_owned()).or_default());
        }
    }
}

impl Visitor for Analyzer<'_> {
    /// Analyses one node of the parse tree, and its children.
    ///
    /// The same traversal serves three passes: one collects facts for policy, one rewrites the tree
    /// to mask columns, and one verifies the rewritten SQL.
    fn node(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        match inner {
            NodeEnum::ColumnRef(column) => {
                // Resolving the column records the reads that it makes. Only the verifying pass
                // has `references`, and it attributes those reads to `current`.
                if let Some(references) = &mut self.collector.references {
                    let parts = parse::strings(&column.fields);
                    references.current =
                        Some(WrittenReference { location: column.location, parts });
                }
                self.resolve_column(column);
                if let Some(references) = &mut self.collector.references {
                    references.current = None;
                }

                // In the rewriting pass, `resolve_column` can leave an expression in `replacement`
                // that must take the place of this reference.
                if let Some(replacement) = self.rewriter.replacement.take() {
                    *inner = replacement;
                    self.rewriter.is_changed = true;
                }
            }
            // The highest `$n` gives the number of parameters.
            NodeEnum::ParamRef(parameter) => {
                let number = u32::try_from(parameter.number).unwrap_or_default();
                self.collector.facts.parameters = self.collector.facts.parameters.max(number);
            }
            NodeEnum::FuncCall(call) => self.analyze_call(call),
            // The body of a function, as in `RETURN a + 1`.
            NodeEnum::ReturnStmt(body) => body.returnval.children(self),
            NodeEnum::SelectStmt(select) => self.analyze_select(select),
            NodeEnum::InsertStmt(insert) => self.analyze_insert(insert),
            NodeEnum::UpdateStmt(update) => self.analyze_update(update),
            NodeEnum::DeleteStmt(delete) => self.analyze_delete(delete),
            NodeEnum::MergeStmt(merge) => self.analyze_merge(merge),
            NodeEnum::RangeVar(_)
            | NodeEnum::RangeSubselect(_)
            | NodeEnum::RangeFunction(_)
            | NodeEnum::RangeTableFunc(_)
            | NodeEnum::RangeTableSample(_)
            | NodeEnum::JsonTable(_)
            | NodeEnum::JoinExpr(_) => self.analyze_from_item(node),
            other => {
                // Any other node can run code without a call: through an operator or a cast, or
                // because an older server reads its syntax as a function call.
                self.record_syntax_as_old_server_call(other);
                self.record_node_implicit_code(other);

                // An unknown kind of node could hide anything, so the statement is marked as
                // opaque.
                if let Err(node_kind) = visit_node_children(other, self) {
                    self.collector.mark_opaque(OpaqueReason::UnknownNode(node_kind.to_owned()));
                }
            }
        }
    }

    fn range_var(&mut self, relation: &mut pb::RangeVar) {
        // Every statement with a relation as a field has a handler; one that has not is not known.
        self.collector
            .mark_opaque(OpaqueReason::UnknownNode(format!("a use of {}", relation.relname)));
    }

    fn select(&mut self, select: &mut pb::SelectStmt) {
        self.analyze_select(select);
    }

    fn type_name(&mut self, name: &pb::TypeName) {
        self.code.record_type_use(name, &self.resolver, &mut self.collector);
    }
}

/// Lists the relations of all schemas, each with its used columns.
fn flatten_relation_uses(by_schema: ColumnsByRelation) -> BTreeSet<RelationUse> {
    let mut uses = BTreeSet::new();
    for (schema, relations) in by_schema {
        for (name, UsedColumns { oid, columns }) in relations {
            let schema = schema.clone();
            uses.insert(RelationUse { oid, schema, name, columns, through_view: false });
        }
    }
    uses
}

/// Returns the reason for which a write to `table` is opaque if its triggers cannot be analysed.
fn unanalyzed_triggers(table: &Relation) -> OpaqueReason {
    OpaqueReason::UntrustedFunction(format!("triggers of {}.{}", table.schema, table.name))
}

/// Records a read of a system relation that the catalog snapshot omits. Without `column`, the read
/// covers the relation's sensitive columns, because the others are not known.
fn add_unlisted_relation_read(
    reads: &mut ColumnsByRelation,
    schema: &str,
    name: &str,
    column: Option<&str>,
) {
    update_relation_uses(reads, schema, name, |used| {
        if let Some(column) = column {
            used.columns.insert(column.to_owned());
        } else {
            let sensitive = system_catalogs::sensitive_columns_of(schema, name);
            used.columns.extend(sensitive.map(str::to_owned));
        }
    });
}
