//! Dispatches statements, and analyses utility statements: session and transaction control, COPY,
//! cursors, EXPLAIN and maintenance.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::implicit_code::{RelationConstraint, RelationConstraintKind};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::Analyzer;
use crate::masking::mask;
use crate::resolve::scope::RangeEntry;
use crate::resolve::search_path::ResolvedRelation;
use crate::statements::dml::all_columns;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

fn execute_prepared(walk: &mut Analyzer<'_>, execute: &mut pb::ExecuteStmt) {
    walk.kind(Kind::Prepare);
    // A statement prepared here is already in the facts, but a write counts each time.
    let is_told = walk.facts.prepares.contains(&execute.name)
        && !walk.facts.kinds.iter().any(|kind| kind.changes());
    if !is_told {
        walk.facts.executes.insert(execute.name.clone());
    }
    if walk.has_changed() {
        // PostgreSQL plans the statement again with the current names.
        walk.meaning_changed(&execute.name);
    }
    execute.children(walk);
}

impl Analyzer<'_> {
    /// Analyses one statement.
    pub(crate) fn statement(&mut self, node: &mut Node) {
        let Some(inner) = node.node.as_mut() else { return };
        match inner {
            NodeEnum::SelectStmt(select) => {
                self.kind(Kind::Select);
                self.select_stmt(select);
            }
            NodeEnum::InsertStmt(_)
            | NodeEnum::UpdateStmt(_)
            | NodeEnum::DeleteStmt(_)
            | NodeEnum::MergeStmt(_) => self.node(node),
            NodeEnum::CopyStmt(copy) => self.copy(copy),
            NodeEnum::ExplainStmt(explain) => self.explain(explain),
            NodeEnum::PrepareStmt(prepare) => {
                self.kind(Kind::Prepare);
                self.facts.prepares.insert(prepare.name.clone());
                prepare.argtypes.children(self);
                self.nested(prepare.query.as_deref_mut());
            }
            NodeEnum::ExecuteStmt(execute) => execute_prepared(self, execute),
            NodeEnum::DeallocateStmt(deallocate) => self.deallocate(deallocate),
            NodeEnum::DeclareCursorStmt(cursor) => {
                self.kind(Kind::Cursor);
                self.keeps_rows(true);
                self.nested(cursor.query.as_deref_mut());
            }
            NodeEnum::ClosePortalStmt(_) | NodeEnum::FetchStmt(_) => self.kind(Kind::Cursor),
            NodeEnum::TransactionStmt(transaction) => self.transaction(transaction),
            NodeEnum::VariableSetStmt(set) => self.set(set),
            NodeEnum::VariableShowStmt(show) => {
                self.kind(Kind::Set);
                self.guard_read(&show.name.to_ascii_lowercase());
            }
            NodeEnum::ConstraintsSetStmt(_) => self.kind(Kind::Set),
            NodeEnum::DiscardStmt(discard) => self.discard(discard),
            NodeEnum::ListenStmt(_) | NodeEnum::UnlistenStmt(_) | NodeEnum::NotifyStmt(_) => {
                self.kind(Kind::Notify);
            }
            NodeEnum::LockStmt(lock) => {
                self.kind(Kind::Lock);
                self.mention(&lock.relations);
                lock_without_select(self, lock);
            }
            NodeEnum::DoStmt(block) => {
                if !self.block(block) {
                    self.kind(Kind::Do);
                    self.unseen("DO");
                }
            }
            NodeEnum::CallStmt(call) => {
                self.kind(Kind::Call);
                self.unseen("CALL");
                call.funccall.children(self);
            }
            NodeEnum::TruncateStmt(truncate) => self.truncate(truncate),
            _ => self.maintenance(node),
        }
    }

    fn deallocate(&mut self, deallocate: &pb::DeallocateStmt) {
        self.kind(Kind::Prepare);
        let name = Some(deallocate.name.clone()).filter(|name| !name.is_empty());
        self.facts.deallocates.insert(name);
    }

    fn discard(&mut self, discard: &pb::DiscardStmt) {
        self.kind(Kind::Discard);
        if discard.target() == pb::DiscardMode::DiscardAll {
            self.facts.deallocates.insert(None);
            // The only DISCARD that ends cursors.
            self.facts.cursors.insert(CursorUse::Close(None));
        }
        self.names_change();
    }

    /// Records that the statement runs code that cannot be analysed.
    fn unseen(&mut self, what: &str) {
        self.opaque(OpaqueReason::DynamicSql(what.to_owned()));
        self.names_change();
        self.definitions_change();
        self.effect(SessionEffect::TransactionEnd);
    }

    fn nested(&mut self, query: Option<&mut Node>) {
        match query {
            Some(query) => self.statement(query),
            None => self.opaque(OpaqueReason::UnknownNode("no query".into())),
        }
    }

    fn explain(&mut self, explain: &mut pb::ExplainStmt) {
        self.kind(Kind::Explain);
        let before = self.planning;
        self.planning |= !runs(explain);
        self.nested(explain.query.as_deref_mut());
        self.planning = before;
    }

    fn transaction(&mut self, transaction: &pb::TransactionStmt) {
        use pb::TransactionStmtKind as K;
        self.kind(Kind::Transaction);
        match transaction.kind() {
            K::TransStmtBegin | K::TransStmtStart | K::TransStmtSavepoint | K::TransStmtRelease => {
            }
            // ROLLBACK TO undoes settings as well.
            _ => self.transaction_end(),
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
            self.definitions_change();
        }
    }

    fn set(&mut self, set: &pb::VariableSetStmt) {
        match set.kind() {
            pb::VariableSetKind::VarResetAll => {
                self.kind(Kind::Set);
                self.names_change();
            }
            pb::VariableSetKind::VarSetMulti => {
                self.kind(Kind::Set);
                self.characteristics(set);
            }
            _ if set.name == "role" && self.keeps_role(set) => self.kind(Kind::Set),
            _ => {
                self.setting(&set.name.to_ascii_lowercase());
                if let [value] = set.args.as_slice() {
                    self.guard_charset(&set.name, parse::constant(value));
                }
            }
        }
    }

    /// Returns true if SET ROLE names the session's current role, as tools do after a migration.
    fn keeps_role(&self, set: &pb::VariableSetStmt) -> bool {
        let given = match set.args.as_slice() {
            [role] => parse::constant(role),
            _ => None,
        };
        !self.names_changed && given.is_some_and(|role| role == self.names.role && role != "none")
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
    fn transaction_end(&mut self) {
        self.effect(SessionEffect::TransactionEnd);
        self.names_changing |= self.facts.session.contains(&SessionEffect::Names);
        self.definitions_changed |= self.has_defined();
    }

    /// Records uses of relations without any of their columns.
    pub(crate) fn mention(&mut self, relations: &[Node]) {
        for node in relations {
            match &node.node {
                Some(NodeEnum::RangeVar(relation)) => {
                    self.mention_one(relation);
                }
                Some(NodeEnum::VacuumRelation(relation)) => {
                    if let Some(relation) = &relation.relation {
                        self.mention_one(relation);
                    }
                }
                _ => self.opaque(OpaqueReason::UnknownNode("a relation list".into())),
            }
        }
    }

    /// Records a use of one relation without any of its columns, and returns the relation if it is
    /// known.
    pub(crate) fn mention_one(&mut self, relation: &pb::RangeVar) -> Option<Relation> {
        match self.resolve(relation) {
            ResolvedRelation::Relation(found) => {
                self.read(found, &[], !relation.inh);
                Some(found.clone())
            }
            _ => None,
        }
    }

    fn truncate(&mut self, truncate: &pb::TruncateStmt) {
        let cascades = truncate.behavior() == pb::DropBehavior::DropCascade;
        if cascades || !self.empties_own(&truncate.relations) {
            self.kind(Kind::Truncate);
        }
        for node in &truncate.relations {
            let Some(NodeEnum::RangeVar(relation)) = &node.node else { continue };
            match self.resolve(relation) {
                ResolvedRelation::Relation(found) => {
                    self.write(found, &all_columns(Some(found)), !relation.inh);
                    if cascades {
                        self.truncate_referring(found.oid);
                    }
                }
                ResolvedRelation::Temporary => self.write_made(relation),
                ResolvedRelation::System(_) | ResolvedRelation::Unknown => {}
            }
        }
    }

    /// TRUNCATE … CASCADE empties every table with a foreign key to one that it empties.
    fn truncate_referring(&mut self, oid: u32) {
        let catalog = self.catalog;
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
        self.kind(match (copy.is_program, copy.filename.is_empty(), copy.is_from) {
            (true, ..) => Kind::CopyProgram,
            (false, false, _) => Kind::CopyServerFile,
            (false, true, true) => Kind::CopyIn,
            (false, true, false) => Kind::CopyOut,
        });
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
            walk.push(RangeEntry::derived(&relation.relname));
            copy.where_clause.children(walk);
        });
        match self.resolve(&relation) {
            ResolvedRelation::Relation(found) if copy.is_from => {
                let all = named.is_empty();
                let columns = if all { all_columns(Some(found)) } else { named };
                self.write(found, &columns, false);
            }
            ResolvedRelation::Relation(found) => self.copy_out(copy, found, named),
            ResolvedRelation::System(schema) if !copy.is_from => {
                let entry = RangeEntry::system(schema, &relation.relname, "");
                self.read_entry(&entry, None);
                if self.masks.is_some_and(|m| m.relation(schema, &relation.relname).is_some()) {
                    self.refuse(format!("COPY {schema}.{}", relation.relname));
                }
            }
            ResolvedRelation::System(schema) => {
                let name = format!("{schema}.{}", relation.relname);
                self.opaque(OpaqueReason::UnknownRelation(name));
            }
            ResolvedRelation::Temporary if copy.is_from => self.write_made(&relation),
            ResolvedRelation::Temporary => self.read_made(&relation),
            ResolvedRelation::Unknown => {}
        }
    }

    /// Analyses `COPY t TO`. If `t` is masked, rewrites the statement to copy from a query.
    fn copy_out(&mut self, copy: &mut pb::CopyStmt, found: &Relation, named: Vec<String>) {
        let columns = if named.is_empty() {
            found.columns.iter().filter(|c| !c.generated).map(|c| c.name.clone()).collect()
        } else {
            named
        };
        // COPY of a table leaves its children out.
        self.read(found, &columns, true);
        let Some(masks) = self.masks else { return self.follow_view(found) };
        if mask::of(self.catalog, masks, found, true).is_empty() && found.definition.is_none() {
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
            Err(reason) => self.refuse(reason.detail()),
        }
    }

    fn maintenance(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::VacuumStmt(vacuum)) => {
                self.kind(Kind::Maintenance);
                self.mention(&vacuum.rels);
                if vacuum.rels.is_empty() {
                    self.rebuild_any();
                }
            }
            Some(NodeEnum::ClusterStmt(cluster)) => {
                self.kind(Kind::Maintenance);
                match &cluster.relation {
                    Some(relation) => {
                        if let Some(found) = self.mention_one(relation) {
                            self.cluster_order(&found, &cluster.indexname);
                        }
                    }
                    None => {
                        self.any_order();
                        self.rebuild_any();
                    }
                }
            }
            Some(NodeEnum::CheckPointStmt(_)) => self.kind(Kind::Maintenance),
            Some(NodeEnum::ReindexStmt(reindex)) => {
                self.kind(Kind::Maintenance);
                self.see_definition();
                let of_table = reindex.kind() == pb::ReindexObjectType::ReindexObjectTable;
                match reindex.relation.as_ref().filter(|_| of_table) {
                    Some(relation) => {
                        self.mention_one(relation);
                    }
                    None => self.rebuild_any(),
                }
            }
            Some(NodeEnum::RefreshMatViewStmt(refresh)) => {
                self.kind(Kind::Maintenance);
                if refresh.skip_data {
                    // WITH NO DATA leaves the view unreadable.
                    self.kind(Kind::Truncate);
                }
                self.see_definition();
                // CONCURRENTLY makes the session's temporary schema.
                self.effect(SessionEffect::Names);
                if let Some(relation) = &refresh.relation
                    && let ResolvedRelation::Relation(found) = self.resolve(relation)
                {
                    let found = found.clone();
                    self.write(&found, &all_columns(Some(&found)), true);
                    if self.masks.is_none() {
                        // The query runs again; its rows stay in the server.
                        self.follow_view(&found);
                        crate::masking::ordering_leaks::note_refresh(self, &found);
                    }
                }
            }
            Some(NodeEnum::LoadStmt(_)) => self.kind(Kind::Server),
            Some(alter @ NodeEnum::AlterSystemStmt(_)) => {
                self.stored_settings(alter);
                self.kind(Kind::Server);
            }
            _ => {
                self.see_definition();
                self.definition(node);
            }
        }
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
fn lock_without_select(walk: &mut Analyzer<'_>, lock: &mut pb::LockStmt) {
    const ACCESS_SHARE: i32 = 1;
    const ROW_EXCLUSIVE: i32 = 3;
    if lock.mode == ACCESS_SHARE
        && walk.masks.is_some_and(writ_model::ColumnMasks::is_restricted)
        && walk.catalog.base().server_version_num < 160_000
    {
        lock.mode = ROW_EXCLUSIVE;
        walk.is_changed = true;
    }
}
