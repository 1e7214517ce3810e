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
        let mut finder = LockFinder { context, text, locks: Vec::new() };
        for raw in &parse::parse(text)?.stmts {
            raw.stmt
                .iter()
                .filter_map(|it| it.node.as_ref())
                .for_each(|it| finder.add_statement_locks(it));
        }
        let locks = finder.locks.into_iter().map(|(table, mode, rewrites)| {
            (
                table.oid,
                TableLock { table: qualified_name(table), mode: mode.name().to_owned(), rewrites },
            )
        });
        Ok(Some(locks.collect::<Vec<_>>()))
    };

    let found = parse::with_enough_stack(text, 0, find).unwrap_or_default().into_iter();
    found.filter_map(|(oid, lock)| Some((context.catalog.relation_by_oid(oid)?, lock))).collect()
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
        let unless = |is_weak, weak, strong| if is_weak { weak } else { strong };
        let (name, mode, rewrites) = match node {
            N::AlterTableStmt(it) => return self.add_alter_locks(it),
            N::DropStmt(it) => {
                return it.objects.iter().for_each(|object| self.add_drop_locks(it, object));
            }
            N::TruncateStmt(it) => return self.add_locks(&it.relations, AccessExclusive, false),
            N::VacuumStmt(it) => {
                let is_full = has_option(&it.options, "full");
                return self.add_locks(
                    &it.rels,
                    unless(!is_full, ShareUpdateExclusive, AccessExclusive),
                    is_full,
                );
            }
            N::IndexStmt(it) => {
                (&it.relation, unless(it.concurrent, ShareUpdateExclusive, Share), false)
            }
            N::ReindexStmt(it) => {
                let is_concurrent = has_option(&it.params, "concurrently");
                (&it.relation, unless(is_concurrent, ShareUpdateExclusive, Share), false)
            }
            N::RefreshMatViewStmt(it) => {
                (&it.relation, unless(it.concurrent, Exclusive, AccessExclusive), !it.concurrent)
            }
            N::CreateTrigStmt(it) => (&it.relation, ShareRowExclusive, false),
            N::ClusterStmt(it) => (&it.relation, AccessExclusive, true),
            N::RenameStmt(it) => (&it.relation, AccessExclusive, false),
            N::AlterObjectSchemaStmt(it) => (&it.relation, AccessExclusive, false),
            N::RuleStmt(it) => (&it.relation, AccessExclusive, false),
            N::ViewStmt(it) => (&it.view, AccessExclusive, false),
            N::CreatePolicyStmt(it) => (&it.table, AccessExclusive, false),
            N::AlterPolicyStmt(it) => (&it.table, AccessExclusive, false),
            _ => return,
        };

        self.add_lock(self.resolve_table(name.as_ref()), mode, rewrites);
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
            let definition = command.def.as_deref().and_then(|it| it.node.as_ref());
            let (mode, rewrites) = match (command.subtype(), definition) {
                (A::AtAddConstraint, Some(NodeEnum::Constraint(key))) if key.pktable.is_some() => {
                    self.add_lock(
                        self.resolve_table(key.pktable.as_ref()),
                        ShareRowExclusive,
                        false,
                    );
                    (ShareRowExclusive, false)
                }
                (A::AtAddColumn, Some(NodeEnum::ColumnDef(it))) => {
                    (AccessExclusive, self.needs_backfill(it))
                }
                (A::AtAlterColumnType, Some(NodeEnum::ColumnDef(it))) => {
                    let column = table.and_then(|table| table.column(&command.name));
                    (
                        AccessExclusive,
                        !column.is_some_and(|from| is_string_widening(&from.type_name, it)),
                    )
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
        let calls_volatile = |from: i32| {
            let rest = self.text.get(usize::try_from(from).unwrap_or(0)..).unwrap_or_default();
            let rest = rest.split(';').next().unwrap_or_default().to_lowercase();
            let calls = rest.split_inclusive('(').filter_map(|part| {
                let name = part.strip_suffix('(')?.trim_end().trim_end_matches('"');
                name.rsplit(|c: char| !c.is_alphanumeric() && c != '_').next()
            });
            calls
                .flat_map(|name| catalog.functions_named(name))
                .any(|it| it.volatility == Volatility::Volatile)
        };

        let fills = |constraint: &Node| match &constraint.node {
            Some(NodeEnum::Constraint(it)) => match it.contype() {
                C::ConstrIdentity | C::ConstrGenerated => true,
                C::ConstrDefault => calls_volatile(it.location),
                _ => false,
            },
            _ => false,
        };

        let type_name = column_type(column).map(|(name, _)| name).unwrap_or_default();
        let is_domain = |it: &writ_model::implicit_code::UserDomain| {
            it.name.ends_with(&format!(".{type_name}"))
        };
        type_name.contains("serial")
            || catalog.implicit_code().domains.iter().any(is_domain)
            || column.constraints.iter().any(fills)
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
