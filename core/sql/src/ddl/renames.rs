//! Follows renames and changes of columns, for the later statements of the same query string.

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::SessionEffect;
use writ_model::{Relation, RelationKind, StatementKind as Kind};

use crate::analyzer::{Analyzer, DdlAnalyzer};
use crate::ddl::catalog_changes::remove_created_relation;
use crate::ddl::definitions::column_from_definition;
use crate::names::overlay::{CreatedRelation, RowOrigin};
use crate::names::scope::{all_columns, relatives_sharing_rows};
use crate::names::search_path::ResolvedRelation;
use crate::syntax_tree::parse;

impl DdlAnalyzer<'_, '_> {
    /// Analyses ALTER … RENAME.
    pub(crate) fn analyze_rename(&mut self, rename: &pb::RenameStmt) {
        let Analyzer { collector, clause, .. } = self.analyzer;
        use pb::ObjectType as O;
        collector.add_kind(Kind::Alter, clause);
        collector.record_object_name(rename.object.as_deref());
        collector.facts.defines.insert(rename.newname.clone());
        // A schema of the search path, or a temporary relation.
        collector.add_session_effect(SessionEffect::Names);
        match rename.rename_type() {
            kind @ O::ObjectIndex
                if self.analyzer.script.record_name_if_alter_index(
                    kind,
                    rename.relation.as_ref(),
                    &self.analyzer.resolver,
                    &mut self.analyzer.collector,
                ) =>
            {
                self.analyzer.script.created.changed_names.insert(rename.newname.clone());
                self.analyzer.collector.record_additive_ddl(&self.analyzer.clause);
            }
            O::ObjectIndex
            | O::ObjectTable
            | O::ObjectView
            | O::ObjectMatview
            | O::ObjectForeignTable
            | O::ObjectSequence => self.track_relation_rename(rename),
            O::ObjectColumn => self.track_column_rename(rename),
            O::ObjectTabconstraint | O::ObjectTrigger | O::ObjectPolicy => {
                self.record_altered_relation(rename.relation.as_ref(), false);
                self.analyzer.collector.record_additive_ddl(&self.analyzer.clause);
            }
            O::ObjectFunction | O::ObjectProcedure | O::ObjectRoutine | O::ObjectAggregate => {
                self.analyzer.script.created_functions.insert(rename.newname.clone());
                self.analyzer.collector.record_additive_ddl(&self.analyzer.clause);
            }
            kind => {
                let Analyzer { resolver, script, collector, .. } = self.analyzer;
                // A composite type is a relation.
                if kind == O::ObjectType {
                    script.created.changed_names.insert(rename.newname.clone());
                }
                if kind == O::ObjectSchema {
                    script.record_schema_rename(
                        &rename.subname,
                        &rename.newname,
                        resolver,
                        collector,
                    );
                }
                self.record_altered_relation(rename.relation.as_ref(), true);
                self.analyzer
                    .script
                    .invalidate_catalog(&mut self.analyzer.collector, &self.analyzer.clause);
            }
        }
    }

    fn track_relation_rename(&mut self, rename: &pb::RenameStmt) {
        let Analyzer { script, collector, clause, .. } = self.analyzer;
        let Some(relation) = rename.relation.as_ref() else {
            return script.invalidate_catalog(collector, clause);
        };
        // In a function body, later statements would read under the new name.
        let found = self.record_altered_relation(Some(relation), self.analyzer.clause.in_body);
        let Analyzer { resolver, script, collector, clause, .. } = self.analyzer;
        let schema = relation.schemaname.as_str();
        script.created.changed_names.insert(rename.newname.clone());
        match found {
            Some(found) => {
                script.record_relation_move(&found, &found.schema, &rename.newname, collector);
                let alone = relatives_sharing_rows(resolver.catalog, &found, false).len() == 1;
                if !alone || found.kind != RelationKind::Table {
                    return script.invalidate_catalog(collector, clause);
                }
                // Names that the new name may shadow become unknown.
                let own = CreatedRelation { content: RowOrigin::Unsure, has_write_hooks: true };
                let taken =
                    resolver.names.resolve_relation_name(resolver.catalog, schema, &rename.newname);
                if taken != ResolvedRelation::Unknown {
                    script.created.insert(&found.schema, &rename.newname, own);
                }
                collector.record_relation_shadowing(
                    &found.schema,
                    &rename.newname,
                    resolver,
                    clause,
                );
                let renamed = Relation { name: rename.newname.clone(), ..found };
                script.update_overlay(renamed.oid, Some(renamed), resolver, clause);
            }
            None => match remove_created_relation(script, schema, &relation.relname, resolver) {
                Some((schema, made)) => script.created.insert(&schema, &rename.newname, made),
                None => {
                    return script.invalidate_catalog(collector, clause);
                }
            },
        }
        collector.record_additive_ddl(clause);
    }

    fn track_column_rename(&mut self, rename: &pb::RenameStmt) {
        // In a function body, later statements would read under the new name.
        let Some(found) =
            self.record_altered_relation(rename.relation.as_ref(), self.analyzer.clause.in_body)
        else {
            // The columns of a relation that this query string created are not tracked.
            return self.analyzer.collector.record_additive_ddl(&self.analyzer.clause);
        };
        let members: Vec<Relation> =
            relatives_sharing_rows(self.analyzer.resolver.catalog, &found, false)
                .into_iter()
                .cloned()
                .collect();
        let holds_rows =
            |of: &Relation| matches!(of.kind, RelationKind::Table | RelationKind::PartitionedTable);
        if !members.iter().all(holds_rows) {
            self.analyzer.record_unmaskable_read(Some(&found), &all_columns(Some(&found)));
            return self
                .analyzer
                .script
                .invalidate_catalog(&mut self.analyzer.collector, &self.analyzer.clause);
        }
        let Analyzer { resolver, script, collector, rewriter, clause, .. } = self.analyzer;
        resolver.refuse_new_masked_column(&found, &rename.newname, rewriter);
        members
            .iter()
            .for_each(|m| collector.record_column_rename(m, &rename.subname, &rename.newname));
        if members.len() > 1 {
            return script.invalidate_catalog(collector, clause);
        }
        let mut renamed = found;
        for column in renamed.columns.iter_mut().filter(|c| c.name == rename.subname) {
            column.name.clone_from(&rename.newname);
        }
        script.update_overlay(renamed.oid, Some(renamed), resolver, clause);
        collector.record_additive_ddl(clause);
    }

    /// Records the effect of one ALTER TABLE subcommand on the catalog.
    pub(crate) fn track_alter_subcommand(
        &mut self,
        relation: &pb::RangeVar,
        command: &pb::AlterTableCmd,
    ) {
        let Analyzer { resolver, script, collector, clause, .. } = self.analyzer;
        use pb::AlterTableType as T;
        if command.behavior() == pb::DropBehavior::DropCascade {
            return script.invalidate_catalog(collector, clause);
        }
        let found = match resolver.names.resolve_relation_name(
            resolver.catalog,
            &relation.schemaname,
            &relation.relname,
        ) {
            ResolvedRelation::Relation(found) => Some(found.clone()),
            _ => None,
        };
        match command.subtype() {
            T::AtAddColumn | T::AtDropColumn => match found {
                Some(found) => self.track_column_change(found, command),
                None => collector.record_additive_ddl(clause),
            },
            T::AtAttachPartition => {
                script.track_attach_partition(command, resolver, collector, clause)
            }
            T::AtAddConstraint
            | T::AtDropConstraint
            | T::AtValidateConstraint
            | T::AtAlterConstraint
            | T::AtAlterColumnType
            | T::AtColumnDefault
            | T::AtDropNotNull
            | T::AtSetNotNull
            | T::AtSetStatistics
            | T::AtSetOptions
            | T::AtResetOptions
            | T::AtSetStorage
            | T::AtSetCompression
            | T::AtChangeOwner
            | T::AtClusterOn
            | T::AtDropCluster
            | T::AtSetLogged
            | T::AtSetUnLogged
            | T::AtSetTableSpace
            | T::AtSetRelOptions
            | T::AtResetRelOptions
            | T::AtEnableRowSecurity
            | T::AtDisableRowSecurity
            | T::AtForceRowSecurity
            | T::AtNoForceRowSecurity
            | T::AtReplicaIdentity
            | T::AtAddIdentity
            | T::AtSetIdentity
            | T::AtDropIdentity => collector.record_additive_ddl(clause),
            _ => script.invalidate_catalog(collector, clause),
        }
    }

    fn track_column_change(&mut self, mut found: Relation, command: &pb::AlterTableCmd) {
        let Analyzer { resolver, script, collector, rewriter, clause, .. } = self.analyzer;
        let plain = matches!(found.kind, RelationKind::Table | RelationKind::PartitionedTable);
        if !plain || !resolver.catalog.children(found.oid).is_empty() {
            return script.invalidate_catalog(collector, clause);
        }
        let definition = command.def.as_deref().and_then(|d| d.node.as_ref());
        match (command.subtype(), definition) {
            (pb::AlterTableType::AtDropColumn, _) => {
                found.columns.retain(|c| c.name != command.name);
            }
            (_, Some(NodeEnum::ColumnDef(column))) => {
                if found.column(&column.colname).is_none() {
                    resolver.refuse_new_masked_column(&found, &column.colname, rewriter);
                    found.columns.push(column_from_definition(&found, column));
                }
            }
            _ => {
                return script.invalidate_catalog(collector, clause);
            }
        }
        script.update_overlay(found.oid, Some(found), resolver, clause);
        collector.record_additive_ddl(clause);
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
