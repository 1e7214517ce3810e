//! Finds the table lock that DDL takes, and whether it rewrites the table.
//!
//! The modes are those of "Explicit Locking" and "ALTER TABLE" in the PostgreSQL manual. In doubt, the
//! stronger lock and a rewrite are assumed.

use LockMode::{AccessExclusive, Exclusive, Share, ShareRowExclusive, ShareUpdateExclusive};
use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::approval::impact::TableLock;
use writ_model::catalog::Volatility;
use writ_model::{OpaqueReason, Relation, StatementFacts, StatementKind as Kind};

use super::{ImpactContext, qualified_name};
use crate::mask_sql::mask_expressions::split_type_and_length;
use crate::names::search_path::ResolvedRelation;
use crate::statements::guardrails::find_option;
use crate::statements::utility::is_option_off;
use crate::syntax_tree::parse;

/// The statement copies the table's rows into new files while it holds the lock.
const REWRITES_TABLE: bool = true;
/// The statement does not rewrite the table.
const NO_REWRITE: bool = false;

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

/// Returns the locks that the statements of `text` take on existing relations. The result is empty
/// if the text has no DDL or maintenance command, or cannot be parsed.
pub(super) fn find_locks<'c>(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'c>,
) -> Vec<(&'c Relation, TableLock)> {
    let locking_kinds =
        [Kind::Create, Kind::Alter, Kind::AlterNew, Kind::Drop, Kind::Truncate, Kind::Maintenance];
    if !locking_kinds.iter().any(|kind| facts.kinds.contains(kind)) {
        return Vec::new();
    }

    // The search follows no views, so it needs no stack beyond that for the parse tree.
    let extra_levels = 0;
    let search = || parse_and_find_locks(text, context).map(Some);
    let locks_by_oid = parse::with_enough_stack(text, extra_levels, search).unwrap_or_default();

    let mut locks = Vec::new();
    for (oid, lock) in locks_by_oid {
        if let Some(relation) = context.catalog.relation_by_oid(oid) {
            locks.push((relation, lock));
        }
    }
    locks
}

/// Parses `text`, and returns the strongest lock that it takes on each table, with the table's OID.
fn parse_and_find_locks(
    text: &str,
    context: ImpactContext<'_>,
) -> Result<Vec<(u32, TableLock)>, OpaqueReason> {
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
    Ok(locks)
}

struct LockFinder<'c, 't> {
    context: ImpactContext<'c>,
    text: &'t str,
    locks: Vec<(&'c Relation, LockMode, bool)>,
}

fn is_option_on(options: &[Node], name: &str) -> bool {
    find_option(options, name).is_some_and(|option| !is_option_off(option))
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

    /// Records the table locks that one statement takes, and whether it rewrites the tables. The
    /// modes are those of "Explicit Locking" in the PostgreSQL manual.
    fn add_statement_locks(&mut self, statement: &NodeEnum) {
        use NodeEnum as N;
        let (name, mode, rewrites) = match statement {
            // These statements can lock several tables, and record their locks themselves.
            N::AlterTableStmt(alter) => return self.add_alter_locks(alter),
            N::DropStmt(drop) => {
                for object in &drop.objects {
                    self.add_drop_locks(drop, object);
                }
                return;
            }
            N::TruncateStmt(truncate) => {
                return self.add_locks(&truncate.relations, AccessExclusive, NO_REWRITE);
            }
            N::VacuumStmt(vacuum) if is_option_on(&vacuum.options, "full") => {
                return self.add_locks(&vacuum.rels, AccessExclusive, REWRITES_TABLE);
            }
            N::VacuumStmt(vacuum) => {
                return self.add_locks(&vacuum.rels, ShareUpdateExclusive, NO_REWRITE);
            }

            // These take a weaker lock with CONCURRENTLY.
            N::IndexStmt(index) => {
                let mode = if index.concurrent { ShareUpdateExclusive } else { Share };
                (&index.relation, mode, NO_REWRITE)
            }
            N::ReindexStmt(reindex) => {
                let is_concurrent = is_option_on(&reindex.params, "concurrently");
                let mode = if is_concurrent { ShareUpdateExclusive } else { Share };
                (&reindex.relation, mode, NO_REWRITE)
            }
            N::RefreshMatViewStmt(refresh) if refresh.concurrent => {
                (&refresh.relation, Exclusive, NO_REWRITE)
            }
            N::RefreshMatViewStmt(refresh) => (&refresh.relation, AccessExclusive, REWRITES_TABLE),

            // These always take the same lock.
            N::CreateTrigStmt(trigger) => (&trigger.relation, ShareRowExclusive, NO_REWRITE),
            N::ClusterStmt(cluster) => (&cluster.relation, AccessExclusive, REWRITES_TABLE),
            N::RenameStmt(rename) => (&rename.relation, AccessExclusive, NO_REWRITE),
            N::AlterObjectSchemaStmt(alter) => (&alter.relation, AccessExclusive, NO_REWRITE),
            N::RuleStmt(rule) => (&rule.relation, AccessExclusive, NO_REWRITE),
            N::ViewStmt(view) => (&view.view, AccessExclusive, NO_REWRITE),
            N::CreatePolicyStmt(policy) => (&policy.table, AccessExclusive, NO_REWRITE),
            N::AlterPolicyStmt(policy) => (&policy.table, AccessExclusive, NO_REWRITE),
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

    /// Records the lock that each subcommand of ALTER TABLE takes, and whether it rewrites the
    /// table.
    fn add_alter_locks(&mut self, statement: &pb::AlterTableStmt) {
        use pb::AlterTableType as A;
        let table = self.resolve_table(statement.relation.as_ref());

        for command in &statement.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { continue };
            let definition = command.def.as_deref().and_then(|definition| definition.node.as_ref());

            let (mode, rewrites) = match (command.subtype(), definition) {
                // A foreign key also locks the table that it references.
                (A::AtAddConstraint, Some(NodeEnum::Constraint(key))) if key.pktable.is_some() => {
                    let referenced_table = self.resolve_table(key.pktable.as_ref());
                    self.add_lock(referenced_table, ShareRowExclusive, NO_REWRITE);
                    (ShareRowExclusive, NO_REWRITE)
                }
                // A new column rewrites the table if each row needs a value of its own.
                (A::AtAddColumn, Some(NodeEnum::ColumnDef(column))) => {
                    (AccessExclusive, self.needs_backfill(column))
                }
                // A change of type rewrites the table, unless a string type only gets longer.
                (A::AtAlterColumnType, Some(NodeEnum::ColumnDef(new_column))) => {
                    let old_column = table.and_then(|table| table.column(&command.name));
                    let is_widening = old_column
                        .is_some_and(|old| is_string_widening(&old.type_name, new_column));
                    (AccessExclusive, !is_widening)
                }
                (subtype, _) => Self::lock_of_subcommand(subtype),
            };
            self.add_lock(table, mode, rewrites);
        }
    }

    /// Returns the lock mode of an ALTER TABLE subcommand, and whether it rewrites the table.
    fn lock_of_subcommand(subtype: pb::AlterTableType) -> (LockMode, bool) {
        use pb::AlterTableType as A;
        match subtype {
            A::AtSetTableSpace
            | A::AtSetLogged
            | A::AtSetUnLogged
            | A::AtSetAccessMethod
            | A::AtSetExpression => (AccessExclusive, REWRITES_TABLE),
            A::AtEnableTrig
            | A::AtEnableAlwaysTrig
            | A::AtEnableReplicaTrig
            | A::AtEnableTrigAll
            | A::AtEnableTrigUser
            | A::AtDisableTrig
            | A::AtDisableTrigAll
            | A::AtDisableTrigUser => (ShareRowExclusive, NO_REWRITE),
            A::AtSetStatistics
            | A::AtSetOptions
            | A::AtResetOptions
            | A::AtClusterOn
            | A::AtDropCluster
            | A::AtValidateConstraint
            | A::AtAttachPartition
            | A::AtSetRelOptions
            | A::AtResetRelOptions => (ShareUpdateExclusive, NO_REWRITE),
            _ => (AccessExclusive, NO_REWRITE),
        }
    }

    /// Returns true if a new column may need a value of its own in each existing row, so that
    /// PostgreSQL rewrites the table.
    fn needs_backfill(&self, column: &pb::ColumnDef) -> bool {
        use pb::ConstrType as C;
        let catalog = self.context.catalog;
        let type_name = column_type(column).map(|(name, _)| name).unwrap_or_default();

        // A domain's constraints are checked for each row, and a serial column numbers the rows.
        let domain_suffix = format!(".{type_name}");
        let domains = &catalog.implicit_code().domains;
        let is_domain = domains.iter().any(|domain| domain.name.ends_with(&domain_suffix));
        if is_domain || type_name.contains("serial") {
            return true;
        }

        column.constraints.iter().any(|constraint| {
            let Some(NodeEnum::Constraint(constraint)) = &constraint.node else { return false };
            match constraint.contype() {
                C::ConstrIdentity | C::ConstrGenerated => true,
                // A default is the same for all rows, unless it calls a volatile function.
                C::ConstrDefault => {
                    // The test searches the SQL text from this default to the next semicolon, so it
                    // can also find a later call. That errs on the side of reporting a rewrite.
                    let start = usize::try_from(constraint.location).unwrap_or(0);
                    let sql_from_default = self.text.get(start..).unwrap_or_default();
                    may_call_volatile_function(catalog, sql_from_default)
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
