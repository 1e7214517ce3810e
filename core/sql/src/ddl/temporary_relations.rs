//! Recognises DROP and TRUNCATE of the session's temporary relations.
//!
//! These statements remove nobody else's rows, so they do not count as destructive.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::StatementKind as Kind;
use writ_model::facts::WriteExtent;

use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::ddl::new_relations;
use crate::names::overlay::RowOrigin;
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

pub(super) fn is_temporary(
    script: &ScriptEffects,
    schema: &str,
    name: &str,
    resolver: &NameResolver<'_>,
) -> bool {
    let is_made = || match schema {
        "" => script.created_relation_schema(name, resolver).as_deref() == Some("pg_temp"),
        schema => schema.starts_with("pg_temp"),
    };
    match resolver.names.resolve_relation_name(resolver.catalog, schema, name) {
        _ if script.names_changed || script.definitions_changed => false,
        ResolvedRelation::Temporary => true,
        ResolvedRelation::Unknown => is_made(),
        ResolvedRelation::Relation(_) | ResolvedRelation::System(_) => false,
    }
}

/// Returns true unless a DDL statement is known to leave permanent objects alone. A new relation is
/// judged when its schema is known, in `Analyzer::define`.
pub(super) fn may_change_permanent_objects(
    script: &ScriptEffects,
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
        Some(N::DropStmt(drop)) if script.drops_only_temporary(drop, resolver) => false,
        _ => !new_relations::all_ddl_targets_match(statement, |schema, name| {
            is_temporary(script, schema, name, resolver)
        }),
    }
}

/// Makes the schemas of the defined objects show whether any of those is permanent. The pass that
/// collects the schemas does not follow a query string's own changes, and does not know all DDL.
pub(crate) fn reconcile_temp_schema_facts(script: &ScriptEffects, collector: &mut FactCollector) {
    let temporary = Some("pg_temp".to_owned());
    let schemas = &mut collector.facts.ddl.schemas;
    if script.created.changes_permanent {
        let has_unknown = script.created.names().any(|(schema, _)| schema.is_empty());
        if has_unknown || schemas.iter().all(|schema| *schema == temporary) {
            schemas.insert(None);
        }
    } else if !collector.facts.kinds.contains(&Kind::Maintenance) && schemas.remove(&None) {
        schemas.insert(temporary);
    }
}

impl ScriptEffects {
    /// Returns true if a DROP removes only the session's temporary relations, as DISCARD TEMP does.
    /// This includes those that the query string created.
    pub(crate) fn drops_only_temporary(
        &self,
        drop: &pb::DropStmt,
        resolver: &NameResolver<'_>,
    ) -> bool {
        let is_index = drop.remove_type() == pb::ObjectType::ObjectIndex;
        let own = |object: &Node| {
            let Some(NodeEnum::List(list)) = &object.node else { return false };
            let parts = parse::strings(&list.items);
            let (schema, name) = match parts.as_slice() {
                [name] => ("", name),
                [schema, name] => (schema.as_str(), name),
                _ => return false,
            };
            match resolver.names.resolve_relation_name(resolver.catalog, schema, name) {
                ResolvedRelation::Temporary => true,
                ResolvedRelation::Unknown if is_index => false,
                ResolvedRelation::Unknown => {
                    let made = self
                        .find_created_relation(schema, name, resolver)
                        .filter(|made| made.content == RowOrigin::Own);
                    let place = self.created_relation_schema(name, resolver);
                    made.is_some() && place.as_deref() == Some("pg_temp")
                }
                ResolvedRelation::Relation(_) | ResolvedRelation::System(_) => false,
            }
        };
        !self.names_changed
            && !self.definitions_changed
            && (is_index || is_relation_kind(drop.remove_type()))
            && drop.behavior() != pb::DropBehavior::DropCascade
            && drop.objects.iter().all(own)
    }

    /// Returns true if a write affects only the session's own rows, because the table is temporary.
    pub(crate) fn is_temporary_target(
        &self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
    ) -> bool {
        let (schema, name) = (&relation.schemaname, &relation.relname);
        if self.names_changed || self.definitions_changed {
            return false;
        }
        match (
            self.find_created_relation(schema, name, resolver),
            resolver.names.resolve_relation_name(resolver.catalog, schema, name),
        ) {
            (Some(made), ResolvedRelation::Temporary | ResolvedRelation::Unknown) => {
                made.content == RowOrigin::Own
                    && !made.has_write_hooks
                    && is_temporary(self, schema, name, resolver)
            }
            (None, ResolvedRelation::Temporary) => !resolver.names.temp_with_code.contains(name),
            _ => false,
        }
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
            collector.record_extent(WriteExtent::Bounded, 0, clause);
        }
        all_own
    }
}
