//! Analyses renames, so that masks can follow their columns.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::SessionEffect;
use writ_model::{Relation, RelationKind, StatementKind as Kind};

use crate::analyzer::{Analyzer, FactCollector, NameResolver};
use crate::ddl::temporary_relations::{check_temporary_name, is_temporary};
use crate::names::scope::{all_columns, relatives_sharing_rows};
use crate::syntax_tree::parse;

impl Analyzer<'_> {
    /// Analyses ALTER … RENAME. Masks and policy refer to objects by name, so this records which
    /// names change.
    ///
    /// A rename that may change what the names in function bodies refer to is recorded as a
    /// redefinition, and any other as additive DDL.
    pub(crate) fn analyze_rename(&mut self, rename: &pb::RenameStmt) {
        use pb::ObjectType as O;
        let Self { resolver, script, collector, clause, .. } = self;
        let object_type = rename.rename_type();
        let relation = rename.relation.as_ref();
        let new_name = &rename.newname;

        collector.add_kind(Kind::Alter, clause);
        collector.record_object_name(rename.object.as_deref());
        collector.facts.defines.insert(new_name.clone());
        // The object may be a schema of the search path or a temporary relation, so the edge proxy
        // must query the session's names again afterwards.
        collector.add_session_effect(SessionEffect::Names);

        // The snapshot does not include indexes, so only an index's names are recorded.
        let is_index = collector.record_name_if_alter_index(object_type, relation, resolver);
        if is_index {
            script.changed_names.insert(new_name.clone());
            collector.record_additive_ddl(clause);
            return;
        }

        match object_type {
            // ALTER INDEX can also rename any other kind of relation.
            O::ObjectIndex
            | O::ObjectTable
            | O::ObjectView
            | O::ObjectMatview
            | O::ObjectForeignTable
            | O::ObjectSequence => self.analyze_relation_rename(rename),
            O::ObjectColumn => self.analyze_column_rename(rename),
            O::ObjectTabconstraint | O::ObjectTrigger | O::ObjectPolicy => {
                let renames_columns = false;
                self.record_altered_relation(relation, renames_columns);
                self.collector.record_additive_ddl(&self.clause);

                // The index of a key is renamed with its constraint. On a temporary table, the new
                // name could then hide a permanent relation.
                if object_type == O::ObjectTabconstraint {
                    check_new_temporary_name(rename, &self.resolver, &mut self.collector);
                }
            }
            _ => {
                // A composite type is a relation, so its new name can change what a table name
                // means.
                if object_type == O::ObjectType {
                    script.changed_names.insert(new_name.clone());
                }
                if object_type == O::ObjectSchema {
                    let old_name = &rename.subname;
                    script.record_schema_rename(old_name, new_name, resolver, collector);
                    collector.check_new_schema_name(new_name, resolver);
                }

                // These forms include RENAME ATTRIBUTE, which renames a column.
                let renames_columns = true;
                self.record_altered_relation(relation, renames_columns);
                self.script.record_redefinition(&mut self.collector, &self.clause);
            }
        }
    }

    fn analyze_relation_rename(&mut self, rename: &pb::RenameStmt) {
        // In a function body, later statements would read under the new name.
        let found = self.record_altered_relation(rename.relation.as_ref(), self.clause.in_body);
        let Self { resolver, script, collector, clause, .. } = self;
        script.changed_names.insert(rename.newname.clone());
        script.record_redefinition(collector, clause);

        if let Some(found) = found {
            script.record_relation_move(&found, &found.schema, &rename.newname, collector);
            collector.record_relation_shadowing(&found.schema, &rename.newname, resolver, clause);
        }
        check_new_temporary_name(rename, resolver, collector);
    }

    fn analyze_column_rename(&mut self, rename: &pb::RenameStmt) {
        // In a function body, later statements would read under the new name.
        let found = self.record_altered_relation(rename.relation.as_ref(), self.clause.in_body);
        let Self { resolver, script, collector, clause, .. } = self;
        script.record_redefinition(collector, clause);
        let Some(found) = found else { return };

        let members = relatives_sharing_rows(resolver.catalog, &found, false);
        let holds_rows = |of: &&Relation| {
            matches!(of.kind, RelationKind::Table | RelationKind::PartitionedTable)
        };
        if !members.iter().all(holds_rows) {
            return self.record_unmaskable_read(Some(&found), &all_columns(Some(&found)));
        }
        for member in members {
            collector.record_column_rename(member, &rename.subname, &rename.newname);
        }
    }
}

fn check_new_temporary_name(
    rename: &pb::RenameStmt,
    resolver: &NameResolver<'_>,
    collector: &mut FactCollector,
) {
    let relation = rename.relation.as_ref();
    if relation.is_some_and(|it| is_temporary(&it.schemaname, &it.relname, resolver)) {
        check_temporary_name(&rename.newname, resolver, collector);
    }
}

/// Returns the columns that a constraint reads, or `None` if the statement does not list them.
pub(crate) fn constraint_columns(definition: Option<&Node>) -> Option<Vec<String>> {
    let Some(NodeEnum::Constraint(constraint)) = definition.and_then(|d| d.node.as_ref()) else {
        return None;
    };
    if !constraint.indexname.is_empty() {
        return None;
    }
    let mut columns = parse::strings(&constraint.keys);
    columns.extend(parse::strings(&constraint.fk_attrs));
    for exclusion in &constraint.exclusions {
        let Some(NodeEnum::List(pair)) = &exclusion.node else { return None };
        match pair.items.first().and_then(|i| i.node.as_ref()) {
            Some(NodeEnum::IndexElem(element)) => columns.push(element.name.clone()),
            _ => return None,
        }
    }
    Some(columns)
}
