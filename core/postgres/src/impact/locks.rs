//! Finds the table lock that DDL takes, and whether it rewrites the table.
//!
//! The modes are those of "Explicit Locking" and "ALTER TABLE" in the PostgreSQL manual. In doubt, the
//! stronger lock and a rewrite are assumed.

use LockMode::{AccessExclusive, Exclusive, Share, ShareRowExclusive, ShareUpdateExclusive};
use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::approval::impact::TableLock;
use writ_model::catalog::Volatility;
use writ_model::{Relation, StatementFacts, StatementKind as Kind};

use super::{ImpactContext, qualified_name};
use crate::mask_sql::mask_expressions::split_type_and_length;
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::parse;

/// The lock modes that DDL takes, weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LockMode {
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    AccessExclusive,
}

impl LockMode {
    fn name(self) -> &'static str {
        match self {
            ShareUpdateExclusive => "SHARE UPDATE EXCLUSIVE",
            Share => "SHARE",
            ShareRowExclusive => "SHARE ROW EXCLUSIVE",
            Exclusive => "EXCLUSIVE",
            AccessExclusive => "ACCESS EXCLUSIVE",
        }
    }
}

/// Returns the locks that the statements of `text` take on existing relations.
pub(super) fn find_locks<'c>(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'c>,
) -> Vec<(&'c Relation, TableLock)> {
    let kinds =
        [Kind::Create, Kind::Alter, Kind::AlterNew, Kind::Drop, Kind::Truncate, Kind::Maintenance];
    if !kinds.iter().any(|kind| facts.kinds.contains(kind)) {
        return Vec::new();
    }

    let find = || {
        let tree = parse::parse(text)?;
        let mut finder = LockFinder { context, text, locks: Vec::new() };
        for statement in tree.stmts.iter().filter_map(|raw| raw.stmt.as_deref()?.node.as_ref()) {
            finder.add_statement_locks(statement);
        }

        let mut locks = Vec::new();
        for (table, mode, rewrites) in finder.locks {
            let lock =
                TableLock { table: qualified_name(table), mode: mode.name().to_owned(), rewrites };
            locks.push((table.oid, lock));
        }
        Ok(Some(locks))
    };
    let locks_by_oid = parse::with_enough_stack(text, 0, find).unwrap_or_default();

    let mut locks = Vec::new();
    for (oid, lock) in locks_by_oid {
        if let Some(relation) = context.catalog.relation_by_oid(oid) {
            locks.push((relation, lock));
        }
    }
    locks
}

struct LockFinder<'c, 't> {
    context: ImpactContext<'c>,
    text: &'t str,
    locks: Vec<(&'c Relation, LockMode, bool)>,
}

fn has_option(options: &[Node], name: &str) -> bool {
    options.iter().any(|it| matches!(&it.node, Some(NodeEnum::DefElem(it)) if it.defname == name))
}

impl<'c> LockFinder<'c, '_> {
    fn resolve(&self, schema: &str, name: &str) -> Option<&'c Relation> {
        match self.context.names.resolve_relation_name(self.context.catalog, schema, name) {
            ResolvedRelation::Relation(found) => Some(found),
            _ => None,
        }
    }

    fn resolve_table(&self, name: Option<&pb::RangeVar>) -> Option<&'c Relation> {
        name.and_then(|name| self.resolve(&name.schemaname, &name.relname))
    }

    fn add_lock(&mut self, table: Option<&'c Relation>, mode: LockMode, rewrites: bool) {
        let Some(table) = table else { return };
        match self.locks.iter_mut().find(|(known, ..)| known.oid == table.oid) {
            Some(known) => *known = (table, known.1.max(mode), known.2 || rewrites),
            None => self.locks.push((table, mode, rewrites)),
        }
    }

    fn add_statement_locks(&mut self, node: &NodeEnum) {
        use NodeEnum as N;
        let (name, mode, rewrites) = match node {
            N::AlterTableStmt(alter) => return self.add_alter_locks(alter),
            N::DropStmt(drop) => {
                for object in &drop.objects {
                    self.add_drop_locks(drop, object);
                }
                return;
            }
            N::TruncateStmt(truncate) => {
                return self.add_locks(&truncate.relations, AccessExclusive, false);
            }
            N::VacuumStmt(vacuum) => {
                let is_full = has_option(&vacuum.options, "full");
                let mode = if is_full { AccessExclusive } else { ShareUpdateExclusive };
                return self.add_locks(&vacuum.rels, mode, is_full);
            }
            N::IndexStmt(index) => {
                let mode = if index.concurrent { ShareUpdateExclusive } else { Share };
                (&index.relation, mode, false)
            }
            N::ReindexStmt(reindex) => {
                let is_concurrent = has_option(&reindex.params, "concurrently");
                let mode = if is_concurrent { ShareUpdateExclusive } else { Share };
                (&reindex.relation, mode, false)
            }
            N::RefreshMatViewStmt(refresh) => {
                let mode = if refresh.concurrent { Exclusive } else { AccessExclusive };
                (&refresh.relation, mode, !refresh.concurrent)
            }
            N::CreateTrigStmt(trigger) => (&trigger.relation, ShareRowExclusive, false),
            N::ClusterStmt(cluster) => (&cluster.relation, AccessExclusive, true),
            N::RenameStmt(rename) => (&rename.relation, AccessExclusive, false),
            N::AlterObjectSchemaStmt(alter) => (&alter.relation, AccessExclusive, false),
            N::RuleStmt(rule) => (&rule.relation, AccessExclusive, false),
            N::ViewStmt(view) => (&view.view, AccessExclusive, false),
            N::CreatePolicyStmt(policy) => (&policy.table, AccessExclusive, false),
            N::AlterPolicyStmt(policy) => (&policy.table, AccessExclusive, false),
            _ => return,
        };

        let table = self.resolve_table(name.as_ref());
        self.add_lock(table, mode, rewrites);
    }

    fn add_locks(&mut self, tables: &[Node], mode: LockMode, rewrites: bool) {
        for table in tables {
            let name = match &table.node {
                Some(NodeEnum::RangeVar(name)) => Some(name),
                Some(NodeEnum::VacuumRelation(it)) => it.relation.as_ref(),
                _ => None,
            };
            self.add_lock(self.resolve_table(name), mode, rewrites);
        }
    }

    fn add_drop_locks(&mut self, statement: &pb::DropStmt, object: &Node) {
        use pb::ObjectType as T;
        let Some(NodeEnum::List(list)) = &object.node else { return };
        let mut parts = parse::strings(&list.items);
        match statement.remove_type() {
            T::ObjectTrigger | T::ObjectRule | T::ObjectPolicy => _ = parts.pop(),
            T::ObjectTable | T::ObjectView | T::ObjectMatview | T::ObjectForeignTable => {}
            _ => return,
        }
        let name = parts.pop().unwrap_or_default();
        let schema = parts.pop().unwrap_or_default();
        self.add_lock(self.resolve(&schema, &name), AccessExclusive, false);
    }

    fn add_alter_locks(&mut self, statement: &pb::AlterTableStmt) {
        use pb::AlterTableType as A;
        let table = self.resolve_table(statement.relation.as_ref());
        for command in &statement.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { continue };
            let definition = command.def.as_deref().and_then(|definition| definition.node.as_ref());
            let (mode, rewrites) = match (command.subtype(), definition) {
                (A::AtAddConstraint, Some(NodeEnum::Constraint(key))) if key.pktable.is_some() => {
                    let referenced_table = self.resolve_table(key.pktable.as_ref());
                    self.add_lock(referenced_table, ShareRowExclusive, false);
                    (ShareRowExclusive, false)
                }
                (A::AtAddColumn, Some(NodeEnum::ColumnDef(column))) => {
                    (AccessExclusive, self.needs_backfill(column))
                }
                (A::AtAlterColumnType, Some(NodeEnum::ColumnDef(new_column))) => {
                    let old_column = table.and_then(|table| table.column(&command.name));
                    let is_widening = old_column
                        .is_some_and(|old| is_string_widening(&old.type_name, new_column));
                    (AccessExclusive, !is_widening)
                }
                (A::AtSetTableSpace | A::AtSetLogged | A::AtSetUnLogged, _)
                | (A::AtSetAccessMethod | A::AtSetExpression, _) => (AccessExclusive, true),
                (A::AtEnableTrig | A::AtEnableAlwaysTrig | A::AtEnableReplicaTrig, _)
                | (A::AtEnableTrigAll | A::AtEnableTrigUser | A::AtDisableTrig, _)
                | (A::AtDisableTrigAll | A::AtDisableTrigUser, _) => (ShareRowExclusive, false),
                (A::AtSetStatistics | A::AtSetOptions | A::AtResetOptions | A::AtClusterOn, _)
                | (A::AtDropCluster | A::AtValidateConstraint | A::AtAttachPartition, _)
                | (A::AtSetRelOptions | A::AtResetRelOptions, _) => (ShareUpdateExclusive, false),
                _ => (AccessExclusive, false),
            };

            self.add_lock(table, mode, rewrites);
        }
    }

    /// Returns true if a new column needs a value of its own in each existing row.
    fn needs_backfill(&self, column: &pb::ColumnDef) -> bool {
        use pb::ConstrType as C;
        let catalog = self.context.catalog;
        let type_name = column_type(column).map(|(name, _)| name).unwrap_or_default();
        let domain_suffix = format!(".{type_name}");
        let is_domain = catalog
            .implicit_code()
            .domains
            .iter()
            .any(|domain| domain.name.ends_with(&domain_suffix));
        if is_domain || type_name.contains("serial") {
            return true;
        }

        column.constraints.iter().any(|constraint| {
            let Some(NodeEnum::Constraint(constraint)) = &constraint.node else { return false };
            match constraint.contype() {
                C::ConstrIdentity | C::ConstrGenerated => true,
                C::ConstrDefault => {
                    let start = usize::try_from(constraint.location).unwrap_or(0);
                    let rest = self.text.get(start..).unwrap_or_default();
                    may_call_volatile_function(catalog, rest)
                }
                _ => false,
            }
        })
    }
}

/// Returns the unqualified name of a column's type, and its length if it has one.
fn column_type(column: &pb::ColumnDef) -> Option<(String, Option<usize>)> {
    let type_name = column.type_name.as_ref().filter(|it| it.array_bounds.is_empty())?;
    let length = type_name.typmods.first().and_then(crate::ddl::type_widening::integer_constant);
    Some((parse::strings(&type_name.names).pop()?, length))
}

/// Returns true if a change of type keeps the stored values: a string type that only gets longer.
fn is_string_widening(from: &str, to: &pb::ColumnDef) -> bool {
    let (Some((name, length)), (base, before)) = (column_type(to), split_type_and_length(from))
    else {
        return false;
    };
    to.raw_default.is_none()
        && matches!((base, name.as_str()), ("character varying" | "text", "varchar" | "text"))
        && length.is_none_or(|length| before.is_some_and(|before| before <= length))
}

/// Returns true if the name of a volatile function precedes a parenthesis, before the first semicolon of `sql`.
fn may_call_volatile_function(catalog: &writ_model::Catalog, sql: &str) -> bool {
    let statement = sql.split(';').next().unwrap_or_default().to_lowercase();
    for part in statement.split_inclusive('(') {
        let Some(before_parenthesis) = part.strip_suffix('(') else { continue };
        let head = before_parenthesis.trim_end().trim_end_matches('"');
        let name =
            head.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        if catalog.functions_named(name).any(|function| function.volatility == Volatility::Volatile)
        {
            return true;
        }
    }
    false
}
