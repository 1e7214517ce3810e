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
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

fn execute_prepared(walk: &mut Analyzer<'_>, execute: &mut pb::ExecuteStmt) {
    walk.collector.kind(Kind::Prepare, &walk.clause);
    // A statement prepared here is already in the facts, but a write counts each time.
    let is_told = walk.collector.facts.prepares.contains(&execute.name)
        && !walk.collector.facts.kinds.iter().any(|kind| kind.is_modifying());
    if !is_told {
        walk.collector.facts.executes.insert(execute.name.clone());
    }
    if walk.script.has_changed(&walk.resolver) {
        // PostgreSQL plans the statement again with the current names.
        walk.collector.meaning_changed(&execute.name);
    }
    execute.children(walk);
}

impl Analyzer<'_> {
    /// Analyses one statement.
    pub(crate) fn statement(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        match inner {
            NodeEnum::SelectStmt(select) => {
                self.collector.kind(Kind::Select, &self.clause);
                self.select_stmt(select);
            }
            NodeEnum::InsertStmt(_)
            | NodeEnum::UpdateStmt(_)
            | NodeEnum::DeleteStmt(_)
            | NodeEnum::MergeStmt(_) => self.node(node),
            NodeEnum::CopyStmt(copy) => self.copy(copy),
            NodeEnum::ExplainStmt(explain) => self.explain(explain),
            NodeEnum::PrepareStmt(prepare) => {
                self.collector.kind(Kind::Prepare, &self.clause);
                self.collector.facts.prepares.insert(prepare.name.clone());
                prepare.argtypes.children(self);
                self.nested(prepare.query.as_deref_mut());
            }
            NodeEnum::ExecuteStmt(execute) => execute_prepared(self, execute),
            NodeEnum::DeallocateStmt(deallocate) => {
                self.collector.deallocate(deallocate, &self.clause)
            }
            NodeEnum::DeclareCursorStmt(cursor) => {
                self.collector.kind(Kind::Cursor, &self.clause);
                self.collector.keeps_rows(true, &self.clause);
                self.nested(cursor.query.as_deref_mut());
            }
            NodeEnum::ClosePortalStmt(_) | NodeEnum::FetchStmt(_) => {
                self.collector.kind(Kind::Cursor, &self.clause)
            }
            NodeEnum::TransactionStmt(transaction) => self.collector.transaction(
                transaction,
                &self.resolver,
                &mut self.script,
                &self.clause,
            ),
            NodeEnum::VariableSetStmt(set) => {
                self.collector.set(set, &self.resolver, &mut self.script, &self.clause)
            }
            NodeEnum::VariableShowStmt(show) => {
                self.collector.kind(Kind::Set, &self.clause);
                self.collector.guard_read(&show.name.to_ascii_lowercase());
            }
            NodeEnum::ConstraintsSetStmt(_) => self.collector.kind(Kind::Set, &self.clause),
            NodeEnum::DiscardStmt(discard) => {
                self.collector.discard(discard, &mut self.script, &self.clause)
            }
            NodeEnum::ListenStmt(_) | NodeEnum::UnlistenStmt(_) | NodeEnum::NotifyStmt(_) => {
                self.collector.kind(Kind::Notify, &self.clause);
            }
            NodeEnum::LockStmt(lock) => {
                self.collector.kind(Kind::Lock, &self.clause);
                self.collector.mention(
                    &lock.relations,
                    &mut self.resolver,
                    &self.script,
                    &self.clause,
                );
                lock_without_select(&self.resolver, lock, &mut self.rewriter);
            }
            NodeEnum::DoStmt(block) => {
                if !self.block(block) {
                    self.collector.kind(Kind::Do, &self.clause);
                    self.collector.unseen("DO", &mut self.script, &self.clause);
                }
            }
            NodeEnum::CallStmt(call) => {
                self.collector.kind(Kind::Call, &self.clause);
                self.collector.unseen("CALL", &mut self.script, &self.clause);
                call.funccall.children(self);
            }
            NodeEnum::TruncateStmt(truncate) => self.truncate(truncate),
            _ => self.maintenance(node),
        }
    }

    fn nested(&mut self, query: Option<&mut Node>) {
        match query {
            Some(query) => self.statement(query),
            None => self.collector.opaque(OpaqueReason::UnknownNode("no query".into())),
        }
    }

    fn explain(&mut self, explain: &mut pb::ExplainStmt) {
        self.collector.kind(Kind::Explain, &self.clause);
        let before = self.clause.planning;
        self.clause.planning |= !runs(explain);
        self.nested(explain.query.as_deref_mut());
        self.clause.planning = before;
    }

    fn truncate(&mut self, truncate: &pb::TruncateStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        let cascades = truncate.behavior() == pb::DropBehavior::DropCascade;
        if cascades || !script.empties_own(&truncate.relations, resolver, collector, clause) {
            collector.kind(Kind::Truncate, clause);
        }
        for node in &truncate.relations {
            let Some(NodeEnum::RangeVar(relation)) = &node.node else { continue };
            match self.collector.resolve(relation, &mut self.resolver, &self.script, &self.clause) {
                ResolvedRelation::Relation(found) => {
                    self.write(found, &all_columns(Some(found)), !relation.inh);
                    if cascades {
                        self.truncate_referring(found.oid);
                    }
                }
                ResolvedRelation::Temporary => {
                    self.script.write_made(relation, &self.resolver, &mut self.collector)
                }
                ResolvedRelation::System(_) | ResolvedRelation::Unknown => {}
            }
        }
    }

    /// TRUNCATE … CASCADE empties every table with a foreign key to one that it empties.
    fn truncate_referring(&mut self, oid: u32) {
        let catalog = self.resolver.catalog;
        let (mut next, mut emptied) = (vec![oid], BTreeSet::from([oid]));
        while let Some(oid) = next.pop() {
            next.extend(catalog.children(oid));
            let foreign = |key: &&RelationConstraint| {
                key.kind == RelationConstraintKind::Foreign && key.referenced == oid
            };
            for key in catalog.keys(oid).filter(foreign) {
                if emptied.insert(key.relation)
                    && let Some(referring) = catalog.relation_by_oid(key.relation)
                {
                    self.write(referring, &all_columns(Some(referring)), false);
                    next.push(key.relation);
                }
            }
        }
    }

    fn copy(&mut self, copy: &mut pb::CopyStmt) {
        self.collector.kind(
            match (copy.is_program, copy.filename.is_empty(), copy.is_from) {
                (true, ..) => Kind::CopyProgram,
                (false, false, _) => Kind::CopyServerFile,
                (false, true, true) => Kind::CopyIn,
                (false, true, false) => Kind::CopyOut,
            },
            &self.clause,
        );
        if let Some(query) = copy.query.as_deref_mut() {
            // A query's own kind adds nothing; a change in it does.
            return match &mut query.node {
                Some(NodeEnum::SelectStmt(select)) => self.select_stmt(select),
                _ => self.statement(query),
            };
        }
        let Some(relation) = copy.relation.clone() else { return };
        let named = parse::strings(&copy.attlist);
        self.level(|walk| {
            walk.resolver.push(RangeEntry::derived(&relation.relname));
            copy.where_clause.children(walk);
        });
        match self.collector.resolve(&relation, &mut self.resolver, &self.script, &self.clause) {
            ResolvedRelation::Relation(found) if copy.is_from => {
                let all = named.is_empty();
                let columns = if all { all_columns(Some(found)) } else { named };
                self.write(found, &columns, false);
            }
            ResolvedRelation::Relation(found) => self.copy_out(copy, found, named),
            ResolvedRelation::System(schema) if !copy.is_from => {
                let entry = RangeEntry::system(schema, &relation.relname, "");
                self.read_entry(&entry, None);
                if self
                    .rewriter
                    .masks
                    .is_some_and(|m| m.relation(schema, &relation.relname).is_some())
                {
                    self.rewriter.refuse(format!("COPY {schema}.{}", relation.relname));
                }
            }
            ResolvedRelation::System(schema) => {
                let name = format!("{schema}.{}", relation.relname);
                self.collector.opaque(OpaqueReason::UnknownRelation(name));
            }
            ResolvedRelation::Temporary if copy.is_from => {
                self.script.write_made(&relation, &self.resolver, &mut self.collector)
            }
            ResolvedRelation::Temporary => {
                self.script.read_made(&relation, &self.resolver, &mut self.collector)
            }
            ResolvedRelation::Unknown => {}
        }
    }

    /// Analyses `COPY t TO`. If `t` is masked, rewrites the statement to copy from a query.
    fn copy_out(&mut self, copy: &mut pb::CopyStmt, found: &Relation, named: Vec<String>) {
        let Self { resolver, collector, rewriter, clause, .. } = self;
        let columns = if named.is_empty() {
            found.columns.iter().filter(|c| !c.generated).map(|c| c.name.clone()).collect()
        } else {
            named
        };
        // COPY of a table leaves its children out.
        collector.read(found, &columns, true, resolver, clause);
        let Some(masks) = rewriter.masks else { return self.follow_view(found) };
        if mask::of(resolver.catalog, masks, found, true).is_empty() && found.definition.is_none() {
            return;
        }
        let list: Vec<String> = columns.iter().map(|c| mask::quoted(c)).collect();
        let (schema, name) = (mask::quoted(&found.schema), mask::quoted(&found.name));
        let text = format!("SELECT {} FROM ONLY {schema}.{name}", list.join(", "));
        match parse::parse_query(&text) {
            Ok(mut query) => {
                self.select_stmt(&mut query);
                copy.relation = None;
                copy.attlist.clear();
                copy.query = Some(Box::new(Node { node: Some(NodeEnum::SelectStmt(query)) }));
            }
            Err(reason) => rewriter.refuse(reason.detail()),
        }
    }

    fn maintenance(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::VacuumStmt(vacuum)) => {
                self.collector.kind(Kind::Maintenance, &self.clause);
                self.collector.mention(
                    &vacuum.rels,
                    &mut self.resolver,
                    &self.script,
                    &self.clause,
                );
                if vacuum.rels.is_empty() {
                    self.implicit().rebuild_any();
                }
            }
            Some(NodeEnum::ClusterStmt(cluster)) => {
                self.collector.kind(Kind::Maintenance, &self.clause);
                match &cluster.relation {
                    Some(relation) => {
                        if let Some(found) = self.collector.mention_one(
                            relation,
                            &mut self.resolver,
                            &self.script,
                            &self.clause,
                        ) {
                            self.collector.cluster_order(
                                &found,
                                &cluster.indexname,
                                &self.resolver,
                                &self.clause,
                            );
                        }
                    }
                    None => {
                        self.collector.any_order();
                        self.implicit().rebuild_any();
                    }
                }
            }
            Some(NodeEnum::CheckPointStmt(_)) => {
                self.collector.kind(Kind::Maintenance, &self.clause)
            }
            Some(NodeEnum::ReindexStmt(reindex)) => {
                self.collector.kind(Kind::Maintenance, &self.clause);
                self.code.see_definition();
                let of_table = reindex.kind() == pb::ReindexObjectType::ReindexObjectTable;
                match reindex.relation.as_ref().filter(|_| of_table) {
                    Some(relation) => {
                        self.collector.mention_one(
                            relation,
                            &mut self.resolver,
                            &self.script,
                            &self.clause,
                        );
                    }
                    None => self.implicit().rebuild_any(),
                }
            }
            Some(NodeEnum::RefreshMatViewStmt(refresh)) => {
                self.collector.kind(Kind::Maintenance, &self.clause);
                if refresh.skip_data {
                    // WITH NO DATA leaves the view unreadable.
                    self.collector.kind(Kind::Truncate, &self.clause);
                }
                self.code.see_definition();
                // CONCURRENTLY makes the session's temporary schema.
                self.collector.effect(SessionEffect::Names);
                if let Some(relation) = &refresh.relation
                    && let ResolvedRelation::Relation(found) = self.collector.resolve(
                        relation,
                        &mut self.resolver,
                        &self.script,
                        &self.clause,
                    )
                {
                    let found = found.clone();
                    self.write(&found, &all_columns(Some(&found)), true);
                    if self.rewriter.masks.is_none() {
                        // The query runs again; its rows stay in the server.
                        self.follow_view(&found);
                        crate::masking::ordering_leaks::note_refresh(
                            &mut self.collector,
                            &found,
                            &self.resolver,
                            &self.clause,
                        );
                    }
                }
            }
            Some(NodeEnum::LoadStmt(_)) => self.collector.kind(Kind::Server, &self.clause),
            Some(alter @ NodeEnum::AlterSystemStmt(_)) => {
                self.collector.stored_settings(alter, &self.clause);
                self.collector.kind(Kind::Server, &self.clause);
            }
            _ => {
                self.code.see_definition();
                self.ddl().definition(node);
            }
        }
    }
}

impl FactCollector {
    fn deallocate(&mut self, deallocate: &pb::DeallocateStmt, clause: &ClauseContext) {
        self.kind(Kind::Prepare, clause);
        let name = Some(deallocate.name.clone()).filter(|name| !name.is_empty());
        self.facts.deallocates.insert(name);
    }

    fn discard(
        &mut self,
        discard: &pb::DiscardStmt,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        self.kind(Kind::Discard, clause);
        if discard.target() == pb::DiscardMode::DiscardAll {
            self.facts.deallocates.insert(None);
            // The only DISCARD that ends cursors.
            self.facts.cursors.insert(CursorUse::Close(None));
        }
        self.names_change(script);
    }

    /// Records that the statement runs code that cannot be analysed.
    fn unseen(&mut self, what: &str, script: &mut ScriptEffects, clause: &ClauseContext) {
        self.opaque(OpaqueReason::DynamicSql(what.to_owned()));
        self.names_change(script);
        script.definitions_change(self, clause);
        self.effect(SessionEffect::TransactionEnd);
    }

    fn transaction(
        &mut self,
        transaction: &pb::TransactionStmt,
        resolver: &NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        use pb::TransactionStmtKind as K;
        self.kind(Kind::Transaction, clause);
        match transaction.kind() {
            K::TransStmtBegin | K::TransStmtStart | K::TransStmtSavepoint | K::TransStmtRelease => {
            }
            // ROLLBACK TO undoes settings as well.
            _ => self.transaction_end(resolver, script),
        }
        if matches!(transaction.kind(), K::TransStmtRollback | K::TransStmtRollbackTo) {
            self.effect(SessionEffect::Undo);
        }
        let prepared =
            [K::TransStmtPrepare, K::TransStmtCommitPrepared, K::TransStmtRollbackPrepared];
        if prepared.contains(&transaction.kind()) {
            // A prepared transaction keeps its locks without a session, and anyone who knows its
            // name can end it. Revocations and approvals cannot reach it.
            self.opaque(OpaqueReason::Session(
                "a prepared transaction would outlive its session and its approvals; use BEGIN and COMMIT instead".to_owned(),
            ));
            script.definitions_change(self, clause);
        }
    }

    fn set(
        &mut self,
        set: &pb::VariableSetStmt,
        resolver: &NameResolver<'_>,
        script: &mut ScriptEffects,
        clause: &ClauseContext,
    ) {
        match set.kind() {
            pb::VariableSetKind::VarResetAll => {
                self.kind(Kind::Set, clause);
                self.names_change(script);
            }
            pb::VariableSetKind::VarSetMulti => {
                self.kind(Kind::Set, clause);
                self.characteristics(set);
            }
            _ if set.name == "role" && resolver.keeps_role(set, script) => {
                self.kind(Kind::Set, clause)
            }
            _ => {
                self.setting(&set.name.to_ascii_lowercase(), script, clause);
                if let [value] = set.args.as_slice() {
                    self.guard_charset(&set.name, parse::constant(value));
                }
            }
        }
    }

    /// Records the defaults that SET SESSION CHARACTERISTICS changes. SET TRANSACTION lasts only
    /// until its transaction ends.
    fn characteristics(&mut self, set: &pb::VariableSetStmt) {
        if set.name != "SESSION CHARACTERISTICS" {
            return;
        }
        for option in &set.args {
            if let Some(NodeEnum::DefElem(option)) = &option.node {
                self.facts.settings.insert(format!("default_{}", option.defname));
            }
        }
    }

    /// Records the end of a transaction.
    ///
    /// It may undo settings and DDL of earlier query strings, which only the session knows. This
    /// query string's own changes are not tracked past it, because other sessions can then modify
    /// the new objects.
    fn transaction_end(&mut self, resolver: &NameResolver<'_>, script: &mut ScriptEffects) {
        self.effect(SessionEffect::TransactionEnd);
        script.names_changing |= self.facts.session.contains(&SessionEffect::Names);
        script.definitions_changed |= script.has_defined(resolver);
    }

    /// Records uses of relations without any of their columns.
    pub(crate) fn mention(
        &mut self,
        relations: &[Node],
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) {
        for node in relations {
            match &node.node {
                Some(NodeEnum::RangeVar(relation)) => {
                    self.mention_one(relation, resolver, script, clause);
                }
                Some(NodeEnum::VacuumRelation(relation)) => {
                    if let Some(relation) = &relation.relation {
                        self.mention_one(relation, resolver, script, clause);
                    }
                }
                _ => self.opaque(OpaqueReason::UnknownNode("a relation list".into())),
            }
        }
    }

    /// Records a use of one relation without any of its columns, and returns the relation if it is
    /// known.
    pub(crate) fn mention_one(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
        clause: &ClauseContext,
    ) -> Option<Relation> {
        match self.resolve(relation, resolver, script, clause) {
            ResolvedRelation::Relation(found) => {
                self.read(found, &[], !relation.inh, resolver, clause);
                Some(found.clone())
            }
            _ => None,
        }
    }
}

impl NameResolver<'_> {
    /// Returns true if SET ROLE names the session's current role, as tools do after a migration.
    fn keeps_role(&self, set: &pb::VariableSetStmt, script: &ScriptEffects) -> bool {
        let given = match set.args.as_slice() {
            [role] => parse::constant(role),
            _ => None,
        };
        !script.names_changed && given.is_some_and(|role| role == self.names.role && role != "none")
    }
}

/// Returns true if an EXPLAIN executes its statement.
pub(crate) fn runs(explain: &pb::ExplainStmt) -> bool {
    explain.options.iter().any(|option| match &option.node {
        Some(NodeEnum::DefElem(option)) => option.defname == "analyze" && !is_off(option),
        _ => true,
    })
}

pub(crate) fn is_off(option: &pb::DefElem) -> bool {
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
fn lock_without_select(
    resolver: &NameResolver<'_>,
    lock: &mut pb::LockStmt,
    rewriter: &mut MaskRewriter<'_>,
) {
    const ACCESS_SHARE: i32 = 1;
    const ROW_EXCLUSIVE: i32 = 3;
    if lock.mode == ACCESS_SHARE
        && rewriter.masks.is_some_and(writ_model::ColumnMasks::is_restricted)
        && resolver.catalog.base().server_version_num < 160_000
    {
        lock.mode = ROW_EXCLUSIVE;
        rewriter.is_changed = true;
    }
}
