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
    pub(crate) fn check_remote_source_ddl(
        &mut self,
        definition: Option<&NodeEnum>,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        let is_foreign = |relation: &Relation| relation.kind == RelationKind::ForeignTable;
        let named = match definition {
            Some(NodeEnum::CreateForeignTableStmt(create)) => {
                let table = create.base_stmt.as_ref().and_then(|base| base.relation.as_ref());
                self.record_foreign_source_change(table.map_or("", |table| &table.relname), clause);
                return;
            }
            Some(NodeEnum::AlterTableStmt(alter))
                if alter.cmds.iter().any(changes_remote_source) =>
            {
                alter.relation.as_ref()
            }
            Some(NodeEnum::RenameStmt(rename))
                if rename.rename_type() == pb::ObjectType::ObjectSchema =>
            {
                // The remote schema defaults to the local schema's name.
                let mut relations = resolver.catalog.relations().iter();
                if let Some(found) = relations.find(|r| r.schema == rename.subname && is_foreign(r))
                {
                    self.record_foreign_source_change(&found.name, clause);
                }
                None
            }
            Some(NodeEnum::RenameStmt(rename)) => rename.relation.as_ref(),
            Some(NodeEnum::AlterObjectSchemaStmt(moved)) => moved.relation.as_ref(),
            _ => None,
        };

        let Some(named) = named else { return };
        let resolved = resolver.names.resolve_relation_name(
            resolver.catalog,
            &named.schemaname,
            &named.relname,
        );
        let ResolvedRelation::Relation(relation) = resolved else { return };

        let relatives = relatives_sharing_rows(resolver.catalog, relation, false);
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
