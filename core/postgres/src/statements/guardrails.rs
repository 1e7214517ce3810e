//! Collects the facts that guardrails need besides reads and writes: SQL cursors, writes that no
//! command tag counts, attempts to leave read-only mode, and the schemas and kinds of defined
//! objects.
//!
//! This is a separate, read-only pass over the statements of a query string. It does not visit
//! expressions.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::{Catalog, StatementFacts};

use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::statements::{ddl_side_effects, utility};
use crate::syntax_tree::parse;

/// DECLARE … WITH HOLD, as the server's grammar encodes it.
const CURSOR_OPT_HOLD: i32 = 0x0020;

/// Returns true if the setting `name`, in lower case, controls whether transactions are read-only.
pub(crate) fn is_read_only_mode_setting(name: &str) -> bool {
    matches!(name, "transaction_read_only" | "default_transaction_read_only")
}

/// Adds the guardrail facts of `tree` to `facts`. Returns the number of writes whose command tag
/// has a row count.
pub(crate) fn record_facts(
    tree: &pb::ParseResult,
    catalog: &Catalog,
    names: &NameContext,
    facts: &mut StatementFacts,
) -> u32 {
    let mut guard =
        GuardrailPass { catalog, names, facts, counted_writes: 0, names_changed: false };
    for raw in &tree.stmts {
        guard.visit_statement(raw.stmt.as_deref());
        guard.names_changed |= raw
            .stmt
            .as_deref()
            .and_then(|s| s.node.as_ref())
            .is_none_or(may_change_name_resolution);
    }
    guard.counted_writes
}

/// Returns true if a statement may change how the next one resolves unqualified names. Any function
/// call may do so.
fn may_change_name_resolution(statement: &NodeEnum) -> bool {
    use pb::TransactionStmtKind as K;
    match statement {
        NodeEnum::CreateStmt(create) => {
            create.relation.as_ref().is_none_or(|relation| relation.relpersistence == "t")
        }
        NodeEnum::TransactionStmt(transaction) => !matches!(
            transaction.kind(),
            K::TransStmtBegin | K::TransStmtStart | K::TransStmtSavepoint | K::TransStmtRelease
        ),
        NodeEnum::IndexStmt(_)
        | NodeEnum::AlterTableStmt(_)
        | NodeEnum::CommentStmt(_)
        | NodeEnum::CreateSeqStmt(_)
        | NodeEnum::CreateEnumStmt(_)
        | NodeEnum::ViewStmt(_) => false,
        NodeEnum::DropStmt(drop) => drop.remove_type() == pb::ObjectType::ObjectSchema,
        _ => true,
    }
}

/// Returns true for LOCK and maintenance commands that keep other sessions from writing to a table.
fn blocks_writes_to_table(statement: &NodeEnum) -> bool {
    /// The weakest lock mode that conflicts with writes.
    const SHARE_MODE: i32 = 5;
    match statement {
        NodeEnum::LockStmt(lock) => lock.mode >= SHARE_MODE,
        NodeEnum::VacuumStmt(vacuum) => find_option(&vacuum.options, "full").is_some(),
        NodeEnum::ClusterStmt(_) => true,
        NodeEnum::ReindexStmt(reindex) => {
            find_option(&reindex.params, "concurrently").is_none_or(|it| it.arg.is_some())
        }
        NodeEnum::RefreshMatViewStmt(refresh) => !refresh.concurrent,
        _ => false,
    }
}

/// Returns the last option of this name, as the server does.
pub(crate) fn find_option<'n>(options: &'n [Node], name: &str) -> Option<&'n pb::DefElem> {
    options.iter().rev().find_map(|option| match &option.node {
        Some(NodeEnum::DefElem(option)) if option.defname == name => Some(&**option),
        _ => None,
    })
}

struct GuardrailPass<'a> {
    catalog: &'a Catalog,
    names: &'a NameContext,
    facts: &'a mut StatementFacts,
    counted_writes: u32,
    /// E2: true if an earlier statement of the query string may change how unqualified names
    /// resolve.
    names_changed: bool,
}

impl GuardrailPass<'_> {
    /// Records the facts about one statement that safety limits (guardrails) need: its use of
    /// cursors, its table locks, its DDL, and attempts to leave read-only mode.
    ///
    /// A limit on changed rows relies on the count in the server's command tag, as in `UPDATE 3`.
    /// `counted_writes` is the number of writes that report one. `uncounted_changes` is set if rows
    /// may change without one.
    fn visit_statement(&mut self, node: Option<&Node>) {
        let Some(node) = node.and_then(|node| node.node.as_ref()) else { return };
        match node {
            // The command tag reports the row count of these writes, but not that of TRUNCATE.
            NodeEnum::InsertStmt(_)
            | NodeEnum::UpdateStmt(_)
            | NodeEnum::DeleteStmt(_)
            | NodeEnum::MergeStmt(_) => self.counted_writes = self.counted_writes.saturating_add(1),
            NodeEnum::TruncateStmt(_) => self.facts.uncounted_changes = true,
            NodeEnum::PrepareStmt(prepare) => self.visit_statement(prepare.query.as_deref()),
            NodeEnum::ExplainStmt(explain) => {
                // The command tag of EXPLAIN has no row count, even with ANALYZE. So the inner
                // statement is visited for its other facts, and its effect on `counted_writes` is
                // undone.
                let earlier_writes = self.counted_writes;
                self.visit_statement(explain.query.as_deref());
                self.counted_writes = earlier_writes;

                // EXPLAIN ANALYZE EXECUTE runs a prepared statement, which may be a write.
                let explained = explain.query.as_deref().and_then(|query| query.node.as_ref());
                let is_execute = matches!(explained, Some(NodeEnum::ExecuteStmt(_)));
                self.facts.uncounted_changes |= is_execute && utility::is_explain_analyze(explain);
            }
            NodeEnum::DeclareCursorStmt(cursor) => {
                let hold = cursor.options & CURSOR_OPT_HOLD != 0;
                let name = cursor.portalname.clone();
                self.facts.cursors.insert(CursorUse::Declare { name, hold });
            }
            NodeEnum::FetchStmt(fetch) => {
                self.facts.cursors.insert(CursorUse::Fetch(fetch.portalname.clone()));
            }
            NodeEnum::ClosePortalStmt(close) => {
                let closes_all = close.portalname.is_empty();
                let name = if closes_all { None } else { Some(close.portalname.clone()) };
                self.facts.cursors.insert(CursorUse::Close(name));
            }
            _ if blocks_writes_to_table(node) => {
                self.facts.session.insert(SessionEffect::TableLocks);
                self.visit_ddl(node);
            }
            // SET and BEGIN can leave read-only mode.
            NodeEnum::VariableSetStmt(set) => self.check_set_statement(set),
            NodeEnum::TransactionStmt(transaction) => {
                self.check_transaction_modes(&transaction.options)
            }
            _ => {
                self.visit_ddl(node);
                ddl_side_effects::record_ddl_side_effects(
                    node,
                    self.catalog,
                    self.names,
                    &mut self.facts.ddl,
                );
            }
        }
    }

    fn check_set_statement(&mut self, set: &pb::VariableSetStmt) {
        let name = set.name.to_ascii_lowercase();
        self.facts.rows.sets_isolation |= name.starts_with("transaction");

        match set.kind() {
            pb::VariableSetKind::VarSetMulti => self.check_transaction_modes(&set.args),
            _ if !is_read_only_mode_setting(&name) => {}
            pb::VariableSetKind::VarSetValue
                if set.args.len() == 1 && is_true_constant(set.args.first()) => {}
            // Back to what the connection started with, which the edge chose.
            pb::VariableSetKind::VarSetDefault | pb::VariableSetKind::VarReset
                if name == "default_transaction_read_only" => {}
            _ => self.record_read_write_mode(),
        }
    }

    /// Checks the transaction modes of BEGIN, SET TRANSACTION or SET SESSION CHARACTERISTICS.
    fn check_transaction_modes(&mut self, options: &[Node]) {
        for option in options {
            if let Some(NodeEnum::DefElem(option)) = &option.node
                && is_read_only_mode_setting(&option.defname)
                && !is_true_constant(option.arg.as_deref())
            {
                self.record_read_write_mode();
            }
        }
    }

    fn record_read_write_mode(&mut self) {
        self.facts.session.insert(SessionEffect::ReadWrite);
    }

    /// Records the schema and the kind of each object that a DDL statement creates, changes or
    /// drops. Other statements are ignored.
    fn visit_ddl(&mut self, node: &NodeEnum) {
        use NodeEnum as N;
        use pb::ObjectType as T;
        match node {
            // Statements that create a relation.
            N::CreateStmt(stmt) => self.record_new_relation(stmt.relation.as_ref(), T::ObjectTable),
            N::CreateForeignTableStmt(stmt) => {
                let relation = stmt.base_stmt.as_ref().and_then(|base| base.relation.as_ref());
                self.record_new_relation(relation, T::ObjectForeignTable);
            }
            N::CreateTableAsStmt(stmt) => {
                let relation = stmt.into.as_ref().and_then(|into| into.rel.as_ref());
                self.record_new_relation(relation, stmt.objtype());
            }
            N::SelectStmt(stmt) => {
                if let Some(into) = &stmt.into_clause {
                    self.record_new_relation(into.rel.as_ref(), T::ObjectTable);
                }
            }
            N::ViewStmt(stmt) => self.record_new_relation(stmt.view.as_ref(), T::ObjectView),
            N::CreateSeqStmt(stmt) => {
                self.record_new_relation(stmt.sequence.as_ref(), T::ObjectSequence)
            }
            N::CompositeTypeStmt(stmt) => {
                self.record_new_relation(stmt.typevar.as_ref(), T::ObjectType)
            }

            // Statements that change an existing relation, or add an object to one.
            N::IndexStmt(stmt) => self.record_relation_ddl(stmt.relation.as_ref(), T::ObjectIndex),
            N::AlterTableStmt(stmt) => {
                self.record_relation_ddl(stmt.relation.as_ref(), stmt.objtype())
            }
            N::AlterSeqStmt(stmt) => {
                self.record_relation_ddl(stmt.sequence.as_ref(), T::ObjectSequence)
            }
            N::CreateTrigStmt(stmt) => {
                self.record_relation_ddl(stmt.relation.as_ref(), T::ObjectTrigger)
            }
            N::RuleStmt(stmt) => self.record_relation_ddl(stmt.relation.as_ref(), T::ObjectRule),
            N::CreatePolicyStmt(stmt) => {
                self.record_relation_ddl(stmt.table.as_ref(), T::ObjectPolicy)
            }
            N::AlterPolicyStmt(stmt) => {
                self.record_relation_ddl(stmt.table.as_ref(), T::ObjectPolicy)
            }
            N::RefreshMatViewStmt(stmt) => {
                self.record_relation_ddl(stmt.relation.as_ref(), T::ObjectMatview)
            }

            // Statements that create another kind of object.
            N::CreateFunctionStmt(stmt) => {
                let kind = if stmt.is_procedure { T::ObjectProcedure } else { T::ObjectFunction };
                self.record_new_object(&stmt.funcname, kind);
            }
            N::CreateDomainStmt(stmt) => self.record_new_object(&stmt.domainname, T::ObjectDomain),
            N::CreateEnumStmt(stmt) => self.record_new_object(&stmt.type_name, T::ObjectType),
            N::CreateRangeStmt(stmt) => self.record_new_object(&stmt.type_name, T::ObjectType),
            N::DefineStmt(stmt) => self.record_new_object(&stmt.defnames, stmt.kind()),
            N::CreateStatsStmt(stmt) => {
                self.record_new_object(&stmt.defnames, T::ObjectStatisticExt)
            }
            N::CreateSchemaStmt(stmt) => {
                self.record_ddl_target(Some(stmt.schemaname.clone()), T::ObjectSchema)
            }

            N::DropStmt(stmt) => {
                for object in &stmt.objects {
                    self.record_object_ddl(Some(object), stmt.remove_type());
                }
            }
            _ => self.visit_alter(node),
        }
    }

    /// Records the schema and the kind of the object that a statement renames, moves, annotates or
    /// alters. Other statements are ignored.
    fn visit_alter(&mut self, node: &NodeEnum) {
        use NodeEnum as N;
        use pb::ObjectType as T;
        match node {
            // The next three statements name either a relation or another kind of object.
            N::RenameStmt(stmt) => match &stmt.relation {
                Some(relation) => self.record_relation_ddl(Some(relation), stmt.rename_type()),
                // Renaming a schema affects both its old name and its new one.
                None if stmt.rename_type() == T::ObjectSchema => {
                    self.record_ddl_target(Some(stmt.subname.clone()), T::ObjectSchema);
                    self.record_ddl_target(Some(stmt.newname.clone()), T::ObjectSchema);
                }
                None => self.record_object_ddl(stmt.object.as_deref(), stmt.rename_type()),
            },
            N::AlterObjectSchemaStmt(stmt) => {
                match &stmt.relation {
                    Some(relation) => self.record_relation_ddl(Some(relation), stmt.object_type()),
                    None => self.record_object_ddl(stmt.object.as_deref(), stmt.object_type()),
                }
                // The schema that the object moves to is affected too.
                self.record_ddl_target(Some(stmt.newschema.clone()), stmt.object_type());
            }
            N::AlterOwnerStmt(stmt) => match &stmt.relation {
                Some(relation) => self.record_relation_ddl(Some(relation), stmt.object_type()),
                None => self.record_object_ddl(stmt.object.as_deref(), stmt.object_type()),
            },

            N::CommentStmt(stmt) => self.record_object_ddl(stmt.object.as_deref(), stmt.objtype()),
            N::SecLabelStmt(stmt) => self.record_object_ddl(stmt.object.as_deref(), stmt.objtype()),
            N::AlterFunctionStmt(stmt) => {
                let name = match &stmt.func {
                    Some(function) => parse::strings(&function.objname),
                    None => Vec::new(),
                };
                self.record_ddl_by_name(&name, T::ObjectFunction);
            }
            N::AlterEnumStmt(stmt) => {
                self.record_ddl_by_name(&parse::strings(&stmt.type_name), T::ObjectType)
            }
            N::AlterTypeStmt(stmt) => {
                self.record_ddl_by_name(&parse::strings(&stmt.type_name), T::ObjectType)
            }
            N::AlterDomainStmt(stmt) => {
                self.record_ddl_by_name(&parse::strings(&stmt.type_name), T::ObjectDomain)
            }
            _ => {}
        }
    }

    /// Records a new relation, in its explicit schema or in the default creation schema.
    fn record_new_relation(&mut self, relation: Option<&pb::RangeVar>, kind: pb::ObjectType) {
        let schema = relation.and_then(|r| match r.schemaname.as_str() {
            _ if r.relpersistence == "t" => Some("pg_temp".to_owned()),
            "" => self.creation_schema(),
            schema => Some(schema.to_owned()),
        });
        self.record_ddl_target(schema, kind);
    }

    fn record_new_object(&mut self, name: &[Node], kind: pb::ObjectType) {
        let schema = match parse::strings(name).as_slice() {
            [_] => self.creation_schema(),
            [.., schema, _] => Some(schema.clone()),
            [] => None,
        };
        self.record_ddl_target(schema, kind);
    }

    fn creation_schema(&self) -> Option<String> {
        if self.names_changed {
            return None;
        }
        Some(self.names.creation_schema()).filter(|schema| !schema.is_empty()).map(str::to_owned)
    }

    /// Records DDL on an existing relation.
    fn record_relation_ddl(&mut self, relation: Option<&pb::RangeVar>, kind: pb::ObjectType) {
        let parts = match relation {
            None => Vec::new(),
            Some(r) if r.schemaname.is_empty() => vec![r.relname.clone()],
            Some(r) => vec![r.schemaname.clone(), r.relname.clone()],
        };
        self.record_ddl_by_name(&parts, kind);
    }

    /// Records DDL on an object, named in any of the forms that the grammar uses.
    fn record_object_ddl(&mut self, object: Option<&Node>, kind: pb::ObjectType) {
        use pb::ObjectType as T;
        let mut name_parts = match object.and_then(|object| object.node.as_ref()) {
            Some(NodeEnum::List(list)) => parse::strings(&list.items),
            Some(NodeEnum::String(name)) => vec![name.sval.clone()],
            Some(NodeEnum::ObjectWithArgs(routine)) => parse::strings(&routine.objname),
            Some(NodeEnum::TypeName(type_name)) => parse::strings(&type_name.names),
            _ => Vec::new(),
        };

        match kind {
            // A schema's name needs no lookup.
            T::ObjectSchema => {
                let schema = name_parts.pop();
                self.record_ddl_target(schema, kind);
                return;
            }
            // These objects are in the schema of their relation, so their own name is removed.
            T::ObjectColumn
            | T::ObjectTabconstraint
            | T::ObjectTrigger
            | T::ObjectRule
            | T::ObjectPolicy => {
                name_parts.pop();
            }
            _ => {}
        }

        self.record_ddl_by_name(&name_parts, kind);
    }

    fn record_ddl_by_name(&mut self, parts: &[String], kind: pb::ObjectType) {
        let schema = match parts {
            [] => None,
            [_] if self.names_changed => None,
            [name] => match self.names.resolve_relation_name(self.catalog, "", name) {
                ResolvedRelation::Relation(found) => Some(found.schema.clone()),
                ResolvedRelation::System(schema) => Some(schema.to_owned()),
                ResolvedRelation::Temporary => Some("pg_temp".to_owned()),
                ResolvedRelation::Unknown => None,
            },
            [.., schema, _] => Some(schema.clone()),
        };
        self.record_ddl_target(schema, kind);
    }

    fn record_ddl_target(&mut self, schema: Option<String>, kind: pb::ObjectType) {
        let schema = schema.map(|schema| match schema.strip_prefix("pg_temp") {
            Some(_) => "pg_temp".to_owned(),
            None => schema,
        });
        self.facts.ddl.schemas.insert(schema);
        self.facts.ddl.kinds.insert(object_kind_name(kind).to_owned());
    }
}

/// Returns true for a constant that PostgreSQL reads as `on`.
fn is_true_constant(value: Option<&Node>) -> bool {
    use pb::a_const::Val;
    match value.and_then(|v| v.node.as_ref()) {
        Some(NodeEnum::AConst(constant)) => match &constant.val {
            Some(Val::Ival(i)) => i.ival != 0,
            Some(Val::Boolval(b)) => b.boolval,
            Some(Val::Sval(s)) => {
                matches!(s.sval.to_ascii_lowercase().as_str(), "on" | "true" | "yes" | "1")
            }
            _ => false,
        },
        _ => false,
    }
}

fn object_kind_name(kind: pb::ObjectType) -> &'static str {
    use pb::ObjectType as T;
    match kind {
        T::ObjectTable | T::ObjectColumn | T::ObjectTabconstraint | T::ObjectAttribute => "table",
        T::ObjectView => "view",
        T::ObjectMatview => "materialized_view",
        T::ObjectForeignTable => "foreign_table",
        T::ObjectIndex => "index",
        T::ObjectSequence => "sequence",
        T::ObjectFunction | T::ObjectRoutine => "function",
        T::ObjectProcedure => "procedure",
        T::ObjectAggregate => "aggregate",
        T::ObjectType => "type",
        T::ObjectDomain | T::ObjectDomconstraint => "domain",
        T::ObjectSchema => "schema",
        T::ObjectTrigger => "trigger",
        T::ObjectRule => "rule",
        T::ObjectPolicy => "policy",
        T::ObjectStatisticExt => "statistics",
        _ => "other",
    }
}
