//! Dispatches statements, and analyses utility statements: session and transaction control, COPY,
//! cursors, EXPLAIN and maintenance.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::{
    Analyzer, ClauseContext, FactCollector, MaskRewriter, NameResolver, ScriptEffects,
};
use crate::mask_sql::mask;
use crate::names::scope::{RangeEntry, all_columns};
use crate::names::search_path::ResolvedRelation;
use crate::rare_sql::RareSql;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

fn analyze_execute(walk: &mut Analyzer<'_>, execute: &mut pb::ExecuteStmt) {
    walk.collector.add_kind(Kind::Prepare, &walk.clause);
    walk.collector.facts.executes.insert(execute.name.clone());
    if walk.script.names_changed {
        // PostgreSQL plans the statement again with the current names.
        walk.collector.uses_stale_name = true;
        walk.collector.record_stale_name(&execute.name);
    }
    if !execute.params.iter().all(is_plain_argument) {
        walk.collector.rare_sql.insert(RareSql::ExecuteArgument);
    }

    // Even EXPLAIN evaluates the arguments.
    let is_plan_only = std::mem::replace(&mut walk.clause.is_plan_only, false);
    execute.children(walk);
    walk.clause.is_plan_only = is_plan_only;
}

fn analyze_declare(walk: &mut Analyzer<'_>, cursor: &mut pb::DeclareCursorStmt) {
    const SET_CONFIG: &str = "pg_catalog.set_config";
    walk.collector.add_kind(Kind::Cursor, &walk.clause);
    walk.collector.record_persisted_rows(true, &walk.clause);

    let earlier_calls = std::mem::take(&mut walk.collector.facts.functions);
    walk.analyze_nested_statement(cursor.query.as_deref_mut());
    if walk.collector.facts.functions.contains(SET_CONFIG) {
        walk.collector.rare_sql.insert(RareSql::SettingInCursor);
        // For a principal who may use rare SQL, the edge would not notice the change either.
        walk.collector.mark_opaque(OpaqueReason::Session("a cursor calls set_config".to_owned()));
    }
    walk.collector.facts.functions.extend(earlier_calls);
}

/// Returns true for a constant, a parameter, or an array of those, as drivers write them.
fn is_plain_argument(argument: &Node) -> bool {
    match &argument.node {
        Some(NodeEnum::AConst(_) | NodeEnum::ParamRef(_)) => true,
        Some(NodeEnum::TypeCast(cast)) => cast.arg.as_deref().is_some_and(is_plain_argument),
        // The parser folds a sign into a number, but not if the number has a cast.
        Some(NodeEnum::AExpr(sign))
            if sign.lexpr.is_none() && parse::strings(&sign.name) == ["-"] =>
        {
            sign.rexpr.as_deref().is_some_and(is_plain_argument)
        }
        Some(NodeEnum::AArrayExpr(array)) => array.elements.iter().all(is_plain_argument),
        _ => false,
    }
}

impl Analyzer<'_> {
    /// Records the kind of one statement, and passes it to the analysis for that kind.
    pub(crate) fn analyze_statement(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        let Self { resolver, script, collector, rewriter, clause, .. } = self;
        match inner {
            // Queries and changes of rows.
            NodeEnum::SelectStmt(select) => {
                collector.add_kind(Kind::Select, clause);
                self.analyze_select(select);
            }
            NodeEnum::InsertStmt(_)
            | NodeEnum::UpdateStmt(_)
            | NodeEnum::DeleteStmt(_)
            | NodeEnum::MergeStmt(_) => self.node(node),
            NodeEnum::CopyStmt(copy) => self.analyze_copy(copy),
            NodeEnum::ExplainStmt(explain) => self.analyze_explain(explain),

            // Prepared statements and cursors.
            NodeEnum::PrepareStmt(prepare) => {
                collector.add_kind(Kind::Prepare, clause);
                collector.facts.prepares.insert(prepare.name.clone());
                prepare.argtypes.children(self);
                self.analyze_nested_statement(prepare.query.as_deref_mut());
            }
            NodeEnum::ExecuteStmt(execute) => analyze_execute(self, execute),
            NodeEnum::DeallocateStmt(deallocate) => {
                collector.analyze_deallocate(deallocate, clause)
            }
            NodeEnum::DeclareCursorStmt(cursor) => analyze_declare(self, cursor),
            NodeEnum::ClosePortalStmt(_) | NodeEnum::FetchStmt(_) => {
                collector.add_kind(Kind::Cursor, clause)
            }

            // The state of the transaction and the session.
            NodeEnum::TransactionStmt(transaction) => {
                collector.analyze_transaction(transaction, script, clause)
            }
            NodeEnum::VariableSetStmt(set) => collector.analyze_set(set, resolver, script, clause),
            NodeEnum::VariableShowStmt(show) => {
                collector.add_kind(Kind::Set, clause);
                collector.refuse_mask_key_read(&show.name.to_ascii_lowercase());
            }
            NodeEnum::ConstraintsSetStmt(_) => collector.add_kind(Kind::Set, clause),
            NodeEnum::DiscardStmt(discard) => collector.analyze_discard(discard, script, clause),
            NodeEnum::ListenStmt(_) | NodeEnum::UnlistenStmt(_) | NodeEnum::NotifyStmt(_) => {
                collector.add_kind(Kind::Notify, clause);
            }
            NodeEnum::LockStmt(lock) => {
                collector.add_kind(Kind::Lock, clause);
                collector.record_relation_uses(&lock.relations, resolver, script, clause);
                adapt_lock_mode_for_writer_role(resolver, lock, rewriter);
            }

            // Procedural code is opaque, except for a DO block that has only simple DDL.
            NodeEnum::DoStmt(block) => {
                let is_simple_ddl = self.analyze_do_block(block);
                if !is_simple_ddl {
                    let Self { script, collector, clause, .. } = self;
                    collector.add_kind(Kind::Do, clause);
                    collector.record_opaque_code("DO", script, clause);
                }
            }
            NodeEnum::CallStmt(call) => {
                collector.add_kind(Kind::Call, clause);
                collector.record_opaque_code("CALL", script, clause);
                call.funccall.children(self);
            }

            NodeEnum::TruncateStmt(truncate) => self.analyze_truncate(truncate),
            // Maintenance commands and DDL.
            _ => self.analyze_maintenance(node),
        }
    }

    fn analyze_nested_statement(&mut self, query: Option<&mut Node>) {
        match query {
            Some(query) => self.analyze_statement(query),
            None => self.collector.mark_opaque(OpaqueReason::UnknownNode("no query".into())),
        }
    }

    fn analyze_explain(&mut self, explain: &mut pb::ExplainStmt) {
        let Self { collector, clause, .. } = self;
        collector.add_kind(Kind::Explain, clause);
        let before = clause.is_plan_only;
        clause.is_plan_only |= !is_explain_analyze(explain);
        self.analyze_nested_statement(explain.query.as_deref_mut());
        self.clause.is_plan_only = before;
    }

    /// Records the tables that a TRUNCATE empties, including those that CASCADE reaches.
    fn analyze_truncate(&mut self, truncate: &pb::TruncateStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        let cascades = truncate.behavior() == pb::DropBehavior::DropCascade;

        // Emptying only the session's own tables affects nobody else, so policy sees it as a
        // DELETE. The call records that and returns true, or records nothing if some table is not
        // its own.
        let is_recorded_as_delete = if cascades {
            false
        } else {
            script.record_temp_truncate_as_delete(&truncate.relations, resolver, collector, clause)
        };
        if !is_recorded_as_delete {
            collector.add_kind(Kind::Truncate, clause);
        }

        // Emptying a table counts as a write to every column.
        for node in &truncate.relations {
            let Some(NodeEnum::RangeVar(relation)) = &node.node else { continue };
            let Self { resolver, script, collector, clause, .. } = self;
            let resolved = collector.resolve_relation(relation, resolver, script, clause);
            let ResolvedRelation::Relation(table) = resolved else { continue };

            let excludes_children = !relation.inh;
            self.record_write(table, &all_columns(Some(table)), excludes_children);
            if cascades {
                self.record_truncate_cascade(table.oid);
            }
        }
    }

    /// TRUNCATE … CASCADE empties every table with a foreign key to one that it empties.
    fn record_truncate_cascade(&mut self, oid: u32) {
        let catalog = self.resolver.catalog;
        let mut next = vec![oid];
        let mut emptied = BTreeSet::from([oid]);
        while let Some(oid) = next.pop() {
            next.extend(catalog.child_relation_oids(oid));
            let foreign = |key: &&RelationConstraint| {
                key.kind == RelationConstraintKind::Foreign && key.referenced == oid
            };
            for key in catalog.constraints(oid).filter(foreign) {
                if emptied.insert(key.relation)
                    && let Some(referring) = catalog.relation_by_oid(key.relation)
                {
                    self.record_write(referring, &all_columns(Some(referring)), false);
                    next.push(key.relation);
                }
            }
        }
    }

    /// Analyses a COPY of a query or a relation, in either direction.
    fn analyze_copy(&mut self, copy: &mut pb::CopyStmt) {
        self.collector.add_kind(copy_kind(copy), &self.clause);

        // In `COPY (query) TO`, a SELECT adds no statement kind of its own, but a write does.
        if let Some(query) = copy.query.as_deref_mut() {
            match &mut query.node {
                Some(NodeEnum::SelectStmt(select)) => self.analyze_select(select),
                _ => self.analyze_statement(query),
            }
            return;
        }

        // Otherwise COPY names a relation, which is in scope in its WHERE clause.
        let Some(relation) = copy.relation.clone() else { return };
        let listed_columns = parse::strings(&copy.attlist);
        self.with_query_level(|walk| {
            walk.resolver.push_entry(RangeEntry::derived(&relation.relname));
            copy.where_clause.children(walk);
        });

        let Self { resolver, script, collector, clause, .. } = self;
        let resolved = collector.resolve_relation(&relation, resolver, script, clause);
        match resolved {
            // COPY FROM writes the listed columns, or all of them.
            ResolvedRelation::Relation(table) if copy.is_from => {
                let columns = if listed_columns.is_empty() {
                    all_columns(Some(table))
                } else {
                    listed_columns
                };
                let excludes_children = false;
                self.record_write(table, &columns, excludes_children);
            }
            ResolvedRelation::Relation(table) => self.analyze_copy_out(copy, table, listed_columns),
            // The snapshot omits the columns of this system relation. COPY TO therefore reads all
            // of them, and cannot be masked.
            ResolvedRelation::System(schema) if !copy.is_from => {
                let entry = RangeEntry::system(schema, &relation.relname, "");
                self.record_entry_read(&entry, None);
                if let Some(masks) = self.rewriter.masks
                    && masks.masks_of_relation(schema, &relation.relname).is_some()
                {
                    self.rewriter.refuse_rewrite(format!("COPY {schema}.{}", relation.relname));
                }
            }
            // COPY FROM into such a relation cannot be analysed.
            ResolvedRelation::System(schema) => {
                let name = format!("{schema}.{}", relation.relname);
                self.collector.mark_opaque(OpaqueReason::UnknownRelation(name));
            }
            ResolvedRelation::Temporary | ResolvedRelation::Unknown => {}
        }
    }

    /// Records the columns that `COPY table TO` reads. COPY cannot apply masks to a table, so if
    /// the user may not see some values, the statement is rewritten to `COPY (SELECT …) TO` and
    /// that query is masked.
    fn analyze_copy_out(
        &mut self,
        copy: &mut pb::CopyStmt,
        table: &Relation,
        listed_columns: Vec<String>,
    ) {
        let Self { resolver, collector, rewriter, clause, .. } = self;

        // Without a column list, COPY outputs every column that is not generated.
        let columns = if listed_columns.is_empty() {
            let copied = table.columns.iter().filter(|column| !column.generated);
            copied.map(|column| column.name.clone()).collect()
        } else {
            listed_columns
        };

        // COPY of a table leaves its children out.
        let excludes_children = true;
        collector.record_read(table, &columns, excludes_children, resolver, clause);
        // `references` is set in the pass that verifies rewritten SQL, which must see this read
        // too.
        if let Some(references) = &mut collector.references {
            let is_target = false;
            references.note_read(table, &columns, excludes_children, is_target);
        }

        // Without masks nothing is rewritten. For a view, the reads of its definition still count.
        let Some(masks) = rewriter.masks else {
            self.record_view_reads(table);
            return;
        };
        // A view can expose masked columns without having masks of its own.
        let column_masks =
            mask::effective_column_masks(resolver.catalog, masks, table, excludes_children);
        let may_need_masks = !column_masks.is_empty() || table.definition.is_some();
        if !may_need_masks {
            return;
        }

        // The statement becomes `COPY (SELECT …) TO`, and the analysis of that query masks it.
        let quoted_columns: Vec<String> =
            columns.iter().map(|name| mask::quote_ident(name)).collect();
        let schema = mask::quote_ident(&table.schema);
        let name = mask::quote_ident(&table.name);
        let sql = format!("SELECT {} FROM ONLY {schema}.{name}", quoted_columns.join(", "));
        match parse::parse_query(&sql) {
            Ok(mut query) => {
                self.analyze_select(&mut query);
                copy.relation = None;
                copy.attlist.clear();
                copy.query = Some(Box::new(Node { node: Some(NodeEnum::SelectStmt(query)) }));
            }
            Err(reason) => rewriter.refuse_rewrite(reason.detail()),
        }
    }

    /// Records the kind of a maintenance or server command, and the tables that it uses. Any other
    /// statement is passed on as DDL.
    ///
    /// Maintenance can run user code. `record_global_reindex` accounts for the index expressions of
    /// all tables, if the command does not name its tables. `record_ddl_event` accounts for event
    /// triggers.
    fn analyze_maintenance(&mut self, node: &mut Node) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        match node.node.as_mut() {
            Some(NodeEnum::VacuumStmt(vacuum)) => {
                collector.add_kind(Kind::Maintenance, clause);
                collector.record_relation_uses(&vacuum.rels, resolver, script, clause);
                // Without a list of tables, the command applies to the whole database.
                if vacuum.rels.is_empty() {
                    self.record_global_reindex();
                }
            }
            Some(NodeEnum::ClusterStmt(cluster)) => {
                collector.add_kind(Kind::Maintenance, clause);
                // Without a table, CLUSTER reorders every table that was clustered before.
                let Some(relation) = &cluster.relation else {
                    collector.record_reorder_of_any_table();
                    self.record_global_reindex();
                    return;
                };
                // The new row order can reveal how masked values compare, so it is recorded.
                let table = collector.record_relation_use(relation, resolver, script, clause);
                if let Some(table) = table {
                    collector.record_cluster_order(&table, &cluster.indexname, resolver, clause);
                }
            }
            Some(NodeEnum::CheckPointStmt(_)) => collector.add_kind(Kind::Maintenance, clause),
            Some(NodeEnum::ReindexStmt(reindex)) => {
                collector.add_kind(Kind::Maintenance, clause);
                code.record_ddl_event();
                // REINDEX of an index, a schema or a database does not name the affected tables.
                let is_for_table = reindex.kind() == pb::ReindexObjectType::ReindexObjectTable;
                if is_for_table && let Some(relation) = reindex.relation.as_ref() {
                    collector.record_relation_use(relation, resolver, script, clause);
                } else {
                    self.record_global_reindex();
                }
            }
            Some(NodeEnum::RefreshMatViewStmt(refresh)) => self.analyze_refresh_matview(refresh),
            Some(NodeEnum::LoadStmt(_)) => collector.add_kind(Kind::Server, clause),
            Some(alter @ NodeEnum::AlterSystemStmt(_)) => {
                collector.record_ddl_settings(alter, clause);
                collector.add_kind(Kind::Server, clause);
            }
            _ => {
                code.record_ddl_event();
                self.analyze_ddl(node);
            }
        }
    }

    /// Records the effects of REFRESH MATERIALIZED VIEW, which writes the view and reruns its
    /// query.
    fn analyze_refresh_matview(&mut self, refresh: &pb::RefreshMatViewStmt) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        collector.add_kind(Kind::Maintenance, clause);
        if refresh.skip_data {
            // WITH NO DATA discards the view's rows, so it counts as a TRUNCATE.
            collector.add_kind(Kind::Truncate, clause);
        }
        // A refresh fires event triggers, as DDL does.
        code.record_ddl_event();
        // CONCURRENTLY creates the session's temporary schema, which affects name resolution.
        collector.add_session_effect(SessionEffect::Names);

        let Some(relation) = &refresh.relation else { return };
        let resolved = collector.resolve_relation(relation, resolver, script, clause);
        let ResolvedRelation::Relation(view) = resolved else { return };

        // A refresh replaces all of the view's contents.
        let excludes_children = true;
        self.record_write(view, &all_columns(Some(view)), excludes_children);

        if self.rewriter.masks.is_none() {
            // The view's query runs again. Its rows stay in the server, but the size of the view
            // shows whether its filters matched. These reads are recorded only by the pass that
            // collects facts, and not by the one that applies masks.
            self.record_view_reads(view);
            crate::masking::ordering_leaks::record_matview_filter_columns(
                &mut self.collector,
                view,
                &self.resolver,
                &self.clause,
            );
        }
    }
}

impl FactCollector {
    fn analyze_deallocate(&mut self, deallocate: &pb::DeallocateStmt, clause: &ClauseContext) {
        self.add_kind(Kind::Prepare, clause);
        let name = Some(deallocate.name.clone()).filter(|name| !name.is_empty());
        self.facts.deallocates.insert(name);
    }

    fn analyze_discard(
        &mut self,
        discard: &pb::DiscardStmt,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        self.add_kind(Kind::Discard, clause);
        if discard.target() == pb::DiscardMode::DiscardAll {
            self.facts.deallocates.insert(None);
            // The only DISCARD that ends cursors.
            self.facts.cursors.insert(CursorUse::Close(None));
        }
        self.invalidate_name_resolution(script);
    }

    /// Records that the statement runs code that cannot be analysed.
    fn record_opaque_code(
        &mut self,
        what: &str,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        self.mark_opaque(OpaqueReason::DynamicSql(what.to_owned()));
        self.invalidate_name_resolution(script);
        script.record_redefinition(self, clause);
        self.add_session_effect(SessionEffect::TransactionEnd);
    }

    /// Records the effects of a transaction control statement. Two-phase commit is marked as
    /// opaque.
    fn analyze_transaction(
        &mut self,
        transaction: &pb::TransactionStmt,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        use pb::TransactionStmtKind as K;
        self.add_kind(Kind::Transaction, clause);

        // ROLLBACK TO counts as the end of a transaction, because it undoes settings as well.
        let kind = transaction.kind();
        let continues_transaction = matches!(
            kind,
            K::TransStmtBegin | K::TransStmtStart | K::TransStmtSavepoint | K::TransStmtRelease
        );
        if !continues_transaction {
            self.record_transaction_end(script);
        }
        if matches!(kind, K::TransStmtRollback | K::TransStmtRollbackTo) {
            self.add_session_effect(SessionEffect::Undo);
        }

        let two_phase_kinds =
            [K::TransStmtPrepare, K::TransStmtCommitPrepared, K::TransStmtRollbackPrepared];
        if two_phase_kinds.contains(&kind) {
            // A prepared transaction keeps its locks without a session, and anyone who knows its
            // name can end it. Revocations and approvals cannot reach it.
            self.mark_opaque(OpaqueReason::Session(
                "a prepared transaction would outlive its session and its approvals; use BEGIN and COMMIT instead".to_owned(),
            ));
            script.record_redefinition(self, clause);
        }
    }

    /// Records the effects of a SET or a RESET.
    fn analyze_set(
        &mut self,
        set: &pb::VariableSetStmt,
        resolver: &NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        match set.kind() {
            // RESET ALL also resets the search path.
            pb::VariableSetKind::VarResetAll => {
                self.add_kind(Kind::Set, clause);
                self.invalidate_name_resolution(script);
            }
            // SET TRANSACTION or SET SESSION CHARACTERISTICS.
            pb::VariableSetKind::VarSetMulti => {
                self.add_kind(Kind::Set, clause);
                self.record_session_defaults(set);
            }
            // SET ROLE to the current role changes nothing, so it counts as an ordinary SET.
            _ if set.name == "role" && resolver.is_set_role_to_current_role(set, script) => {
                self.add_kind(Kind::Set, clause)
            }
            // Any other statement changes one setting.
            _ => {
                self.record_setting_change(&set.name.to_ascii_lowercase(), script, clause);
                if let [value] = set.args.as_slice() {
                    self.refuse_unsupported_encoding(&set.name, parse::string_constant(value));
                }
            }
        }
    }

    /// Records the defaults that SET SESSION CHARACTERISTICS changes. SET TRANSACTION lasts only
    /// until its transaction ends.
    fn record_session_defaults(&mut self, set: &pb::VariableSetStmt) {
        if set.name != "SESSION CHARACTERISTICS" {
            return;
        }
        for option in &set.args {
            if let Some(NodeEnum::DefElem(option)) = &option.node {
                self.facts.settings.insert(format!("default_{}", option.defname));
            }
        }
    }

    /// Records the end of a transaction. It may undo settings and DDL of earlier query strings, which only the
    /// session knows.
    fn record_transaction_end(&mut self, script: &mut ScriptEffects) {
        self.add_session_effect(SessionEffect::TransactionEnd);
        script.names_changing |= self.facts.session.contains(&SessionEffect::Names);
    }

    /// Records uses of relations without any of their columns.
    pub(crate) fn record_relation_uses(
        &mut self,
        relations: &[Node],
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) {
        for node in relations {
            match &node.node {
                Some(NodeEnum::RangeVar(relation)) => {
                    self.record_relation_use(relation, resolver, script, clause);
                }
                Some(NodeEnum::VacuumRelation(relation)) => {
                    if let Some(relation) = &relation.relation {
                        self.record_relation_use(relation, resolver, script, clause);
                    }
                }
                _ => self.mark_opaque(OpaqueReason::UnknownNode("a relation list".into())),
            }
        }
    }

    /// Records a use of one relation without any of its columns, and returns the relation if it is
    /// known.
    pub(crate) fn record_relation_use(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) -> Option<Relation> {
        match self.resolve_relation(relation, resolver, script, clause) {
            ResolvedRelation::Relation(found) => {
                self.record_read(found, &[], !relation.inh, resolver, clause);
                Some(found.clone())
            }
            _ => None,
        }
    }
}

impl NameResolver<'_> {
    /// Returns true if SET ROLE names the session's current role, as tools do after a migration.
    fn is_set_role_to_current_role(
        &self,
        set: &pb::VariableSetStmt,
        script: &ScriptEffects,
    ) -> bool {
        let given = match set.args.as_slice() {
            [role] => parse::string_constant(role),
            _ => None,
        };
        !script.names_changed && given.is_some_and(|role| role == self.names.role && role != "none")
    }
}

/// Returns true if an EXPLAIN executes its statement.
pub(crate) fn is_explain_analyze(explain: &pb::ExplainStmt) -> bool {
    explain.options.iter().any(|option| match &option.node {
        Some(NodeEnum::DefElem(option)) => option.defname == "analyze" && !is_option_off(option),
        _ => true,
    })
}

pub(crate) fn is_option_off(option: &pb::DefElem) -> bool {
    let Some(arg) = option.arg.as_deref() else { return false };
    match &arg.node {
        Some(NodeEnum::Boolean(b)) => !b.boolval,
        Some(NodeEnum::Integer(i)) => i.ival == 0,
        Some(NodeEnum::String(s)) => {
            matches!(s.sval.to_ascii_lowercase().as_str(), "false" | "off" | "0" | "no")
        }
        _ => false,
    }
}

/// Lets the writer role lock a table as pg_dump does. Before PostgreSQL 16, ACCESS SHARE requires SELECT on
/// the whole table. ROW EXCLUSIVE is the weakest mode that the right to change rows permits.
fn adapt_lock_mode_for_writer_role(
    resolver: &NameResolver<'_>,
    lock: &mut pb::LockStmt,
    rewriter: &mut MaskRewriter<'_>,
) {
    const ACCESS_SHARE: i32 = 1;
    const ROW_EXCLUSIVE: i32 = 3;
    if lock.mode == ACCESS_SHARE
        && rewriter.masks.is_some_and(writ_model::ColumnMasks::is_for_limited_role)
        && resolver.catalog.server_version_num < 160_000
    {
        lock.mode = ROW_EXCLUSIVE;
        rewriter.is_changed = true;
    }
}

/// Returns the kind of a COPY, which depends on where its data comes from or goes to.
#[inline]
fn copy_kind(copy: &pb::CopyStmt) -> Kind {
    if copy.is_program {
        Kind::CopyProgram
    } else if !copy.filename.is_empty() {
        Kind::CopyServerFile
    } else if copy.is_from {
        Kind::CopyIn
    } else {
        Kind::CopyOut
    }
}
