//! Recognizes DDL on a session's temporary relations.
//!
//! No other session can use a temporary relation, so the kind of such DDL is `alter_new`, not `alter` or `drop`.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;

use super::temporary_relations::is_temporary;
use crate::analyzer::{FactCollector, NameResolver};
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

/// Returns true if a subcommand of ALTER TABLE changes no other relation.
fn affects_only_target(command: &Node) -> bool {
    use pb::AlterTableType as T;
    let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { return false };
    let links = [
        T::AtAddInherit,
        T::AtDropInherit,
        T::AtAttachPartition,
        T::AtDetachPartition,
        T::AtDetachPartitionFinalize,
    ];
    command.behavior() != pb::DropBehavior::DropCascade && !links.contains(&command.subtype())
}

/// Returns true if `statement` is DDL whose only targets are temporary relations. Call it before the statement
/// is analysed.
pub(crate) fn targets_only_temporary(statement: &Node, resolver: &NameResolver<'_>) -> bool {
    all_ddl_targets_match(statement, |schema, name| is_temporary(schema, name, resolver))
}

/// Returns true if `statement` is DDL on existing relations alone, and `test` accepts the schema and
/// name of each.
pub(super) fn all_ddl_targets_match(statement: &Node, test: impl Fn(&str, &str) -> bool) -> bool {
    let target = |relation: &Option<pb::RangeVar>| {
        relation.as_ref().is_some_and(|it| test(&it.schemaname, &it.relname))
    };

    // The name of a column, a trigger or a policy follows that of its relation.
    let owner = |object: &Node, kind: pb::ObjectType| {
        use pb::ObjectType as T;
        let Some(NodeEnum::List(list)) = &object.node else { return false };
        let is_part = matches!(
            kind,
            T::ObjectColumn | T::ObjectTabconstraint | T::ObjectTrigger | T::ObjectPolicy
        );
        let mut parts = parse::strings(&list.items);
        parts.truncate(parts.len().saturating_sub(usize::from(is_part)));
        match parts.as_slice() {
            _ if !is_part && !is_relation_kind(kind) => false,
            [name] => test("", name),
            [schema, name] => test(schema, name),
            _ => false,
        }
    };

    match &statement.node {
        Some(NodeEnum::AlterTableStmt(it)) => {
            target(&it.relation) && it.cmds.iter().all(affects_only_target)
        }
        Some(NodeEnum::RenameStmt(it)) => {
            target(&it.relation) && it.behavior() != pb::DropBehavior::DropCascade
        }
        Some(NodeEnum::AlterSeqStmt(it)) => target(&it.sequence),
        Some(NodeEnum::IndexStmt(it)) => target(&it.relation),
        Some(NodeEnum::CreateTrigStmt(it)) => target(&it.relation),
        Some(NodeEnum::CreatePolicyStmt(it)) => target(&it.table),
        Some(NodeEnum::CommentStmt(it)) => {
            it.object.as_deref().is_some_and(|object| owner(object, it.objtype()))
        }
        Some(NodeEnum::DropStmt(it)) => {
            it.behavior() != pb::DropBehavior::DropCascade
                && it.objects.iter().all(|object| owner(object, it.remove_type()))
        }
        _ => false,
    }
}

/// Records that DDL changes only temporary relations. Call it last, because the analysis of implicit code depends
/// on the kinds.
pub(crate) fn mark_ddl_as_temporary(collector: &mut FactCollector) {
    let kinds = &mut collector.facts.kinds;
    if kinds.remove(&Kind::Alter) | kinds.remove(&Kind::Drop) {
        kinds.insert(Kind::AlterNew);
    }
}
