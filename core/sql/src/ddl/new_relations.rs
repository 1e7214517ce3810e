//! Recognizes DDL on relations that the session has just created, as in a migration.
//!
//! Such DDL can do only what the CREATE could have done, so its kind is `alter_new`, not `alter` or `drop`.
//! Masks, and the checks on code, apply to it as to any other DDL.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{Relation, RelationKind, StatementKind as Kind};

use crate::analyzer::Analyzer;
use crate::ddl::catalog_changes::is_relation;
use crate::resolve::overlay::RowOrigin;
use crate::resolve::scope::family;
use crate::resolve::search_path::ResolvedRelation;
use crate::syntax_tree::parse;

/// Returns true if the session has just created `relation`, and all its parents and children.
pub(crate) fn is_hinted(walk: &Analyzer<'_>, relation: &Relation) -> bool {
    let new = &walk.names.hints.new_relations;
    new.contains(&relation.oid)
        && relation.kind != RelationKind::ForeignTable
        && family(walk.catalog, relation, false).iter().all(|it| new.contains(&it.oid))
}

fn is_new(walk: &Analyzer<'_>, schema: &str, name: &str) -> bool {
    if walk.names_changed || walk.definitions_changed {
        return false;
    }
    match (walk.made(schema, name), walk.names.resolve(walk.catalog, schema, name)) {
        (Some(made), ResolvedRelation::Temporary | ResolvedRelation::Unknown) => {
            made.content == RowOrigin::Own && !walk.made.has_children
        }
        (None, ResolvedRelation::Temporary) => !walk.temporary_gone,
        (None, ResolvedRelation::Relation(found)) => is_hinted(walk, found),
        _ => false,
    }
}

/// Returns true if a subcommand of ALTER TABLE changes no other relation.
fn stays_within(command: &Node) -> bool {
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

/// Returns true if `statement` is DDL whose only targets are new relations. Call it before the statement
/// is analysed.
pub(crate) fn are_targets(walk: &Analyzer<'_>, statement: &Node) -> bool {
    all_targets(statement, |schema, name| is_new(walk, schema, name))
}

/// Returns true if `statement` is DDL on existing relations alone, and `test` accepts the schema and
/// name of each.
pub(super) fn all_targets(statement: &Node, test: impl Fn(&str, &str) -> bool) -> bool {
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
            _ if !is_part && !is_relation(kind) => false,
            [name] => test("", name),
            [schema, name] => test(schema, name),
            _ => false,
        }
    };
    match &statement.node {
        Some(NodeEnum::AlterTableStmt(it)) => {
            target(&it.relation) && it.cmds.iter().all(stays_within)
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
pub(crate) fn conclude(walk: &mut Analyzer<'_>, destroys_existing: bool) {
    let kinds = &mut walk.facts.kinds;
    if !destroys_existing && kinds.remove(&Kind::Alter) | kinds.remove(&Kind::Drop) {
        kinds.insert(Kind::AlterNew);
    }
    if !walk.definitions_changed {
        let is_added = |(schema, name): &&(String, String)| {
            !["", "pg_temp"].contains(&schema.as_str())
                && walk.catalog.base().relation(schema, name).is_none()
                && walk.made(schema, name).is_some_and(|it| it.content == RowOrigin::Own)
        };
        walk.facts.defined.creates = walk.made.names().filter(is_added).cloned().collect();
    }
}
