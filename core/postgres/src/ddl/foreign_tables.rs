//! Analyses DDL on foreign tables.
//!
//! The name and options of a foreign column select the remote column that it shows. A developer
//! could use that to expose a masked column under another name, without a mask. A masked principal
//! therefore needs approval from someone with unmasked access to create a foreign table or to
//! change its mapping (E3).

use pb::AlterTableType as T;
use pg_query::{NodeEnum, protobuf as pb};
use writ_model::{Relation, RelationKind};

use crate::analyzer::{ClauseContext, FactCollector, NameResolver};
use crate::names::scope::relatives_sharing_rows;
use crate::names::search_path::ResolvedRelation;

impl FactCollector {
    /// Records DDL after which a foreign table may show different remote rows or columns.
    ///
    /// Masks apply to local column names. Pointing a local column at another remote one could
    /// therefore expose a masked column without its mask.
    pub(crate) fn check_remote_source_ddl(
        &mut self,
        definition: Option<&NodeEnum>,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        match definition {
            Some(NodeEnum::CreateForeignTableStmt(create)) => {
                let table = create.base_stmt.as_ref().and_then(|base| base.relation.as_ref());
                let name = table.map_or("", |table| &table.relname);
                self.record_foreign_source_change(name, clause);
            }
            Some(NodeEnum::AlterTableStmt(alter))
                if alter.cmds.iter().any(changes_remote_source) =>
            {
                self.check_foreign_relatives(alter.relation.as_ref(), resolver, clause);
            }
            // The names of the remote schema, table and columns default to the local names.
            Some(NodeEnum::RenameStmt(rename)) => {
                if rename.rename_type() == pb::ObjectType::ObjectSchema {
                    self.check_foreign_tables_in_schema(&rename.subname, resolver, clause);
                } else {
                    self.check_foreign_relatives(rename.relation.as_ref(), resolver, clause);
                }
            }
            Some(NodeEnum::AlterObjectSchemaStmt(alter)) => {
                self.check_foreign_relatives(alter.relation.as_ref(), resolver, clause);
            }
            _ => {}
        }
    }

    /// Records a change of the remote source if `schema` contains a foreign table.
    fn check_foreign_tables_in_schema(
        &mut self,
        schema: &str,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let mut relations = resolver.catalog.relations().iter();
        if let Some(table) = relations.find(|table| table.schema == schema && is_foreign(table)) {
            self.record_foreign_source_change(&table.name, clause);
        }
    }

    /// Records a change of the remote source if `target`, or a relation that shares rows with it,
    /// is a foreign table.
    fn check_foreign_relatives(
        &mut self,
        target: Option<&pb::RangeVar>,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let Some(target) = target else { return };
        let catalog = resolver.catalog;
        let resolved =
            resolver.names.resolve_relation_name(catalog, &target.schemaname, &target.relname);
        let ResolvedRelation::Relation(relation) = resolved else { return };

        let relatives = relatives_sharing_rows(catalog, relation, false);
        if let Some(table) = relatives.into_iter().find(|relative| is_foreign(relative)) {
            self.record_foreign_source_change(&table.name, clause);
        }
    }

    fn record_foreign_source_change(&mut self, table: &str, clause: &ClauseContext) {
        if !clause.is_plan_only {
            self.facts.ddl.replaces.insert(format!("foreign table {table}"));
        }
    }
}

fn is_foreign(relation: &Relation) -> bool {
    relation.kind == RelationKind::ForeignTable
}

/// Returns true if an ALTER TABLE subcommand changes the remote source of a column.
fn changes_remote_source(command: &pg_query::Node) -> bool {
    match &command.node {
        Some(NodeEnum::AlterTableCmd(command)) => matches!(
            command.subtype(),
            T::AtAddColumn | T::AtGenericOptions | T::AtAlterColumnGenericOptions
        ),
        _ => false,
    }
}
