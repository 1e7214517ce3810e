//! Recognizes DDL on a session's temporary relations, and lists the permanent relations that a statement creates.
//!
//! No other session can use a temporary relation, so the kind of such DDL is `alter_new`, not `alter` or `drop`.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;

use crate::analyzer::{FactCollector, NameResolver, ScriptEffects};
use crate::names::overlay::RowOrigin;
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

fn is_own_temporary_relation(
    script: &ScriptEffects,
    schema: &str,
    name: &str,
    resolver: &NameResolver<'_>,
) -> bool {
    if script.names_changed || script.definitions_changed {
        return false;
    }
    match (
        script.find_created_relation(schema, name, resolver),
        resolver.names.resolve_relation_name(resolver.catalog, schema, name),
    ) {
        (Some(made), _) => {
            made.content == RowOrigin::Own
                && !script.created.has_children
                && super::temporary_relations::is_temporary(script, schema, name, resolver)
        }
        (None, ResolvedRelation::Temporary) => !script.temp_maybe_dropped,
        _ => false,
    }
}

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
pub(crate) fn targets_only_temporary(
    script: &ScriptEffects,
    statement: &Node,
    resolver: &NameResolver<'_>,
) -> bool {
    all_ddl_targets_match(statement, |schema, name| {
        is_own_temporary_relation(script, schema, name, resolver)
    })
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

/// Records the results for a whole query string. The kinds change only now, because the analysis of implicit
/// code depends on them.
pub(crate) fn finalize_ddl_facts(
    script: &ScriptEffects,
    destroys_existing: bool,
    resolver: &NameResolver<'_>,
    collector: &mut FactCollector,
) {
    let kinds = &mut collector.facts.kinds;
    if !destroys_existing && kinds.remove(&Kind::Alter) | kinds.remove(&Kind::Drop) {
        kinds.insert(Kind::AlterNew);
    }
    if !script.definitions_changed {
        let is_added = |(schema, name): &&(String, String)| {
            !["", "pg_temp"].contains(&schema.as_str())
                && resolver.catalog.base_catalog().relation(schema, name).is_none()
                && script
                    .find_created_relation(schema, name, resolver)
                    .is_some_and(|it| it.content == RowOrigin::Own)
        };
        collector.facts.ddl.creates = script.created.names().filter(is_added).cloned().collect();
    }
}
