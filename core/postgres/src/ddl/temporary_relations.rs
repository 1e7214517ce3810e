//! Recognises DDL on the session's temporary relations.
//!
//! DROP and TRUNCATE of them remove nobody else's rows, so they do not count as destructive.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;
use writ_model::facts::WriteExtent;

use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::ddl::new_relations;
use crate::names::search_path::ResolvedRelation;
use crate::names::types::is_type_name;
use crate::rare_sql::RareSql;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

pub(super) fn is_temporary(schema: &str, name: &str, resolver: &NameResolver<'_>) -> bool {
    resolver.names.resolve_relation_name(resolver.catalog, schema, name)
        == ResolvedRelation::Temporary
}

/// Reports a temporary relation that would come before a permanent relation or a type of the same name.
pub(super) fn check_temporary_name(
    name: &str,
    resolver: &NameResolver<'_>,
    collector: &mut FactCollector,
) {
    if resolver.names.has_permanent_relation(resolver.catalog, name) {
        collector.rare_sql.insert(RareSql::HiddenRelation(name.to_owned()));
    } else if is_type_name(resolver.catalog, name) {
        collector.rare_sql.insert(RareSql::HiddenType(name.to_owned()));
    }
}

/// Returns true unless a DDL statement is known to leave permanent objects alone. A new relation is
/// judged when its schema is known, in `ScriptEffects::record_new_relation`.
pub(super) fn may_change_permanent_objects(
    statement: &Node,
    resolver: &NameResolver<'_>,
    clause: &ClauseContext,
) -> bool {
    use NodeEnum as N;
    match &statement.node {
        _ if clause.is_plan_only => false,
        Some(N::CreateStmt(_) | N::CreateTableAsStmt(_) | N::ViewStmt(_) | N::CreateSeqStmt(_)) => {
            false
        }
        Some(N::DropStmt(drop)) if drops_only_temporary(drop, resolver) => false,
        _ => !new_relations::all_ddl_targets_match(statement, |schema, name| {
            is_temporary(schema, name, resolver)
        }),
    }
}

/// Makes the schemas of the defined objects show whether any of those is permanent. The pass that
/// collects the schemas does not know all DDL.
pub(crate) fn reconcile_temp_schema_facts(script: &ScriptEffects, collector: &mut FactCollector) {
    let temporary = Some("pg_temp".to_owned());
    let schemas = &mut collector.facts.ddl.schemas;
    if script.changes_permanent {
        let has_unknown = script.new_relation.as_ref().is_some_and(|(schema, _)| schema.is_empty());
        if has_unknown || schemas.iter().all(|schema| *schema == temporary) {
            schemas.insert(None);
        }
    } else if !collector.facts.kinds.contains(&Kind::Maintenance) && schemas.remove(&None) {
        schemas.insert(temporary);
    }
}

/// Returns true if a DROP removes only the session's temporary relations, as DISCARD TEMP does.
pub(super) fn drops_only_temporary(drop: &pb::DropStmt, resolver: &NameResolver<'_>) -> bool {
    let is_own = |object: &Node| {
        let Some(NodeEnum::List(list)) = &object.node else { return false };
        match parse::strings(&list.items).as_slice() {
            [name] => is_temporary("", name, resolver),
            [schema, name] => is_temporary(schema, name, resolver),
            _ => false,
        }
    };

    (drop.remove_type() == pb::ObjectType::ObjectIndex || is_relation_kind(drop.remove_type()))
        && drop.behavior() != pb::DropBehavior::DropCascade
        && drop.objects.iter().all(is_own)
}

impl ScriptEffects {
    /// Returns true if a write affects only the session's own rows, because the table is temporary.
    pub(crate) fn is_temporary_target(
        &self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
    ) -> bool {
        !self.names_changed
            && is_temporary(&relation.schemaname, &relation.relname, resolver)
            && !resolver.names.temp_with_code.contains(&relation.relname)
    }

    /// Records a TRUNCATE of the session's own relations as a DELETE. Returns false, and records
    /// nothing, if any relation is not the session's own.
    pub(crate) fn record_temp_truncate_as_delete(
        &self,
        relations: &[Node],
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> bool {
        let is_own = |relation: &Node| match &relation.node {
            Some(NodeEnum::RangeVar(relation)) => self.is_temporary_target(relation, resolver),
            _ => false,
        };
        let all_own = relations.iter().all(is_own);
        if all_own {
            collector.add_kind(Kind::Delete, clause);
            collector.record_extent(WriteExtent::Bounded, clause);
        }
        all_own
    }
}
