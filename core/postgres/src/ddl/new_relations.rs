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

/// Returns true if `statement` is DDL that affects only existing relations that it names, and
/// `accepts` returns true for the schema and name of each.
pub(super) fn all_ddl_targets_match(
    statement: &Node,
    accepts: impl Fn(&str, &str) -> bool,
) -> bool {
    let is_accepted = |target: &Option<pb::RangeVar>| match target {
        Some(relation) => accepts(&relation.schemaname, &relation.relname),
        None => false,
    };

    // CASCADE never matches, because it can affect relations that the statement does not name.
    match &statement.node {
        Some(NodeEnum::AlterTableStmt(alter)) => {
            is_accepted(&alter.relation) && alter.cmds.iter().all(affects_only_target)
        }
        Some(NodeEnum::RenameStmt(rename)) => {
            let cascades = rename.behavior() == pb::DropBehavior::DropCascade;
            is_accepted(&rename.relation) && !cascades
        }
        Some(NodeEnum::AlterSeqStmt(alter)) => is_accepted(&alter.sequence),
        Some(NodeEnum::IndexStmt(index)) => is_accepted(&index.relation),
        Some(NodeEnum::CreateTrigStmt(trigger)) => is_accepted(&trigger.relation),
        Some(NodeEnum::CreatePolicyStmt(policy)) => is_accepted(&policy.table),

        // The object of COMMENT or DROP can be a relation, or a part of one.
        Some(NodeEnum::CommentStmt(comment)) => {
            let Some(object) = comment.object.as_deref() else { return false };
            relation_of_object_matches(object, comment.objtype(), &accepts)
        }
        Some(NodeEnum::DropStmt(drop)) => {
            if drop.behavior() == pb::DropBehavior::DropCascade {
                return false;
            }
            let kind = drop.remove_type();
            drop.objects.iter().all(|object| relation_of_object_matches(object, kind, &accepts))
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

/// Returns true if `test` accepts the schema and name of the relation that `object` is, or is a part of.
fn relation_of_object_matches(
    object: &Node,
    kind: pb::ObjectType,
    test: &dyn Fn(&str, &str) -> bool,
) -> bool {
    use pb::ObjectType as T;
    let Some(NodeEnum::List(list)) = &object.node else { return false };
    let mut names = parse::strings(&list.items);

    if matches!(kind, T::ObjectColumn | T::ObjectTabconstraint | T::ObjectTrigger | T::ObjectPolicy)
    {
        // The name of a column, a trigger or a policy follows that of its relation.
        names.pop();
    } else if !is_relation_kind(kind) {
        return false;
    }

    match names.as_slice() {
        [name] => test("", name),
        [schema, name] => test(schema, name),
        _ => false,
    }
}
