//! Analyses ALTER TABLE: the columns that each subcommand reads, and the changes that it makes.

use std::collections::BTreeSet;

use pb::AlterTableType as T;
use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::state::DataRetention;
use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::ddl::renames::constraint_columns;
use crate::names::scope::{RangeEntry, RangeSource, all_columns};
use crate::syntax_tree::visitor::Children;

/// Returns true if a subcommand reads no row values that an error could reveal.
fn reads_no_row_values(command: pb::AlterTableType) -> bool {
    matches!(
        command,
        T::AtAddColumn
            | T::AtColumnDefault
            | T::AtDropNotNull
            | T::AtSetNotNull
            | T::AtSetStatistics
            | T::AtSetOptions
            | T::AtResetOptions
            | T::AtSetStorage
            | T::AtSetCompression
            | T::AtDropColumn
            | T::AtDropConstraint
            | T::AtChangeOwner
            | T::AtClusterOn
            | T::AtDropCluster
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
            | T::AtDropIdentity
            | T::AtAttachPartition
    )
}

/// Returns true if a subcommand could reveal nothing about a table that is newer than the catalog.
fn is_independent_of_rows(command: &Node) -> bool {
    let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { return false };
    let is_plain_column = |it: &Node| {
        let Some(NodeEnum::ColumnDef(column)) = &it.node else { return false };
        column.constraints.iter().all(|it| {
            matches!(&it.node, Some(NodeEnum::Constraint(it)) if matches!(
                it.contype(),
                pb::ConstrType::ConstrNull | pb::ConstrType::ConstrNotnull | pb::ConstrType::ConstrDefault
            ))
        })
    };

    match command.subtype() {
        T::AtAddColumn => command.def.as_deref().is_some_and(is_plain_column),
        other => matches!(
            other,
            T::AtDropColumn
                | T::AtDropConstraint
                | T::AtColumnDefault
                | T::AtDropNotNull
                | T::AtChangeOwner
        ),
    }
}

fn has_cascade(command: &Node) -> bool {
    match &command.node {
        Some(NodeEnum::AlterTableCmd(c)) => c.behavior() == pb::DropBehavior::DropCascade,
        _ => false,
    }
}

/// Returns the name of the new column, if the subcommand is ADD COLUMN.
fn added_column_name(command: &pb::AlterTableCmd) -> Option<&str> {
    match &command.def.as_deref()?.node {
        Some(NodeEnum::ColumnDef(column)) if command.subtype() == T::AtAddColumn => {
            Some(column.colname.as_str())
        }
        _ => None,
    }
}

/// Removes the USING expression from an ALTER COLUMN … TYPE subcommand.
fn remove_using_expression(command: &mut pb::AlterTableCmd) {
    if let Some(definition) = command.def.as_deref_mut()
        && let Some(NodeEnum::ColumnDef(new_column)) = &mut definition.node
    {
        new_column.raw_default = None;
    }
}

fn subcommand_retention(command: &pb::AlterTableCmd) -> DataRetention {
    match command.subtype() {
        T::AtAddConstraint | T::AtAddColumn => {
            DataRetention::for_table_element(command.def.as_deref())
        }
        // Columns that inherit their masks from the parent lose them.
        T::AtDetachPartition | T::AtDetachPartitionFinalize | T::AtDropInherit => {
            DataRetention::Code
        }
        _ => DataRetention::Rows,
    }
}

impl Analyzer<'_> {
    /// Analyses ALTER TABLE, and the statements that share its syntax, such as ALTER INDEX. For
    /// each subcommand, records the row values that it can reveal and the names that it changes.
    ///
    /// In the closures, `walk` is this analyser. `children(walk)` analyses the expressions of a
    /// field.
    pub(crate) fn analyze_alter_table(&mut self, alter: &mut pb::AlterTableStmt) {
        let Self { resolver, collector, clause, .. } = self;
        collector.add_kind(Kind::Alter, clause);

        // The catalog snapshot has no indexes, so nothing but the name is known about one.
        let table_name = alter.relation.as_ref();
        let is_index = collector.record_name_if_alter_index(alter.objtype(), table_name, resolver);
        if is_index {
            collector.record_additive_ddl(clause);
            return;
        }
        // ALTER TYPE has this syntax too. With CASCADE, it is marked as not analysable.
        check_type_cascade(alter, collector);

        let renames_columns = false;
        let table = self.record_altered_relation(table_name, renames_columns);
        let table = table.as_ref();

        let mut added_columns: Vec<String> = Vec::new();
        for command in &mut alter.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = command.node.as_mut() else { continue };
            added_columns.extend(added_column_name(command).map(str::to_owned));

            // Record what the subcommand reads from existing rows. `retention` says what becomes of
            // those values, which decides whether a read of a masked column can be accepted.
            let retention = subcommand_retention(command);
            self.with_retention(retention, |walk| walk.record_subcommand_reads(table, command));

            // Analyse the column or constraint that the subcommand defines.
            self.with_relation_scope(table_name, retention, |walk| {
                // A constraint may name columns that the same or an earlier subcommand adds.
                if !added_columns.is_empty() {
                    let source = RangeSource::Known(added_columns.clone());
                    walk.resolver.push_entry(RangeEntry { source, ..RangeEntry::derived("") });
                }

                let Some(definition) = command.def.as_deref_mut() else { return };
                // Existing rows get values of the column's type.
                if let Some(NodeEnum::ColumnDef(column)) = definition.node.as_mut() {
                    column.type_name.children(walk);
                }
                walk.analyze_table_element(definition);
            });

            // Inheritance and partitioning involve the rows of a second table.
            match command.subtype() {
                // A table that is not in the snapshot may be temporary.
                T::AtAddInherit if table.is_none() => self.collector.refuse_temp_inheritance(),
                T::AtAttachPartition => self.record_attach_partition_reads(table, command),
                T::AtDetachPartition => self.record_detach_partition_reads(table),
                _ => {}
            }

            // Record how the subcommand changes the catalog.
            let Self { resolver, script, collector, clause, .. } = self;
            if let Some(table_name) = table_name {
                script.record_implicit_names(table_name, command, resolver, collector, clause);
            }
            script.record_subcommand_change(command, collector, clause);
        }

        // With IF EXISTS, an unknown table is accepted if no subcommand could reveal its rows.
        apply_if_exists(alter, &mut self.collector);
    }

    /// Records the reads of ATTACH PARTITION. The parent's indexes, keys and bounds are built and
    /// checked over the rows of the new partition.
    fn record_attach_partition_reads(
        &mut self,
        parent: Option<&Relation>,
        command: &pb::AlterTableCmd,
    ) {
        let Self { resolver, script, collector, clause, .. } = self;
        let child = match command.def.as_deref().and_then(|d| d.node.as_ref()) {
            Some(NodeEnum::PartitionCmd(part)) => part
                .name
                .as_ref()
                .and_then(|name| collector.record_relation_use(name, resolver, script, clause)),
            _ => None,
        };
        self.record_unmaskable_read(child.as_ref(), &all_columns(child.as_ref()));
        self.record_default_partition_scan(parent);
    }

    /// Records the reads of DETACH PARTITION. A foreign key that references one of its rows makes
    /// the command fail, and the error quotes the key.
    fn record_detach_partition_reads(&mut self, parent: Option<&Relation>) {
        let Some(parent) = parent else { return };
        let catalog = self.resolver.catalog;
        let referred = catalog.constraints(parent.oid).filter(|key| key.referenced == parent.oid);
        let numbers: BTreeSet<i16> =
            referred.flat_map(|key| key.referenced_columns.clone()).collect();
        let columns = parent.columns.iter().filter(|column| numbers.contains(&column.number));
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        self.record_unmaskable_read(Some(parent), &columns);
    }

    /// Records the columns of existing rows that an ALTER TABLE subcommand reads. No mask applies
    /// to such a read, and an error message can quote the real value.
    ///
    /// `table` is `None` if the catalog snapshot does not have it.
    fn record_subcommand_reads(
        &mut self,
        table: Option<&Relation>,
        command: &mut pb::AlterTableCmd,
    ) {
        if reads_no_row_values(command.subtype()) {
            return;
        }

        // A change to a wider type cannot fail, so it reveals no value.
        if command.subtype() == T::AtAlterColumnType
            && let Some(table) = table
            && let Some(column) = table.column(&command.name)
        {
            let definition = command.def.as_deref();
            if self.script.is_widening_type_change(table, column, definition, &self.resolver) {
                // A USING expression can only be the column or a cast of it here. It is removed
                // from the tree, so that the later analysis does not count it as a read.
                remove_using_expression(command);
                return;
            }
        }

        // A failed conversion or check shows the value that failed. If the subcommand does not
        // name its columns, all of them count as read.
        let named_columns = match command.subtype() {
            T::AtAlterColumnType => Some(vec![command.name.clone()]),
            T::AtAddConstraint => constraint_columns(command.def.as_deref()),
            _ => None,
        };
        let read_columns = named_columns.unwrap_or_else(|| all_columns(table));
        self.record_unmaskable_read(table, &read_columns);
    }
}

impl FactCollector {
    /// Lets the server report that a table does not exist.
    fn accept_missing_table(&mut self, table: &pb::RangeVar) {
        let dot = if table.schemaname.is_empty() { "" } else { "." };
        let name = format!("{}{dot}{}", table.schemaname, table.relname);
        self.facts.opaque.remove(&OpaqueReason::UnknownRelation(name));
    }
}

impl ScriptEffects {
    /// Records that an ALTER TABLE subcommand changes the catalog.
    ///
    /// Function bodies are analysed against the catalog as it was before the statement. A
    /// subcommand that may change what their names refer to invalidates that analysis, and is
    /// recorded as a redefinition. Any other one is recorded as additive.
    fn record_subcommand_change(
        &mut self,
        command: &pb::AlterTableCmd,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        // These subcommands change no name, so the functions that they run on existing rows can
        // still be analysed.
        let keeps_all_names = matches!(
            command.subtype(),
            T::AtAddConstraint
                | T::AtValidateConstraint
                | T::AtAlterColumnType
                | T::AtColumnDefault
                | T::AtSetNotNull
                | T::AtSetLogged
                | T::AtSetUnLogged
                | T::AtSetTableSpace
                | T::AtSetAccessMethod
        );

        if keeps_all_names {
            collector.record_additive_ddl(clause);
        } else {
            self.record_redefinition(collector, clause);
        }
    }

    /// Records the names of the keys and sequences that a subcommand creates.
    fn record_implicit_names(
        &mut self,
        relation: &pb::RangeVar,
        command: &pb::AlterTableCmd,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        command.def.iter().for_each(|element| {
            self.record_key_and_sequence_names(relation, element, resolver, collector, clause)
        });
        if command.subtype() == T::AtAddIdentity {
            super::implicit_alter::record_sequence_names(
                self,
                &relation.relname,
                &command.name,
                resolver,
            );
        }
    }
}

/// Marks ALTER TYPE with CASCADE as opaque.
fn check_type_cascade(alter: &pb::AlterTableStmt, collector: &mut FactCollector) {
    let is_composite_type = alter.objtype() == pb::ObjectType::ObjectType;
    if is_composite_type && alter.cmds.iter().any(has_cascade) {
        let why = "ALTER TYPE … CASCADE changes tables that it does not name";
        collector.mark_opaque(OpaqueReason::DynamicSql(why.to_owned()));
    }
}

/// Accepts an unknown table in ALTER TABLE IF EXISTS, if no subcommand could reveal its rows.
fn apply_if_exists(alter: &pb::AlterTableStmt, collector: &mut FactCollector) {
    if let Some(relation) = &alter.relation
        && alter.missing_ok
        && alter.cmds.iter().all(is_independent_of_rows)
    {
        collector.accept_missing_table(relation);
    }
}
