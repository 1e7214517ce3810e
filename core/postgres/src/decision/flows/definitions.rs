//! Follows the DDL that creates, fills, renames or drops tables and columns.

use pg_query::{NodeEnum, protobuf as pb};
use writ_decision::flows::{Row, Sources, TableName, ValueForm};

use super::FlowTracer;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::ClearLocations;

impl FlowTracer<'_> {
    /// Records the effect of any statement other than a query or a change of rows.
    pub(super) fn trace_definition(&mut self, statement: &mut NodeEnum) {
        match statement {
            NodeEnum::CreateTableAsStmt(create) => self.trace_create_as(create),
            NodeEnum::CreateStmt(create) => self.trace_create_table(create),
            NodeEnum::ViewStmt(create) => self.trace_create_view(create),
            NodeEnum::AlterTableStmt(alter) => {
                self.with_real_values(|it| it.trace_alter_table(alter))
            }
            NodeEnum::RenameStmt(rename) => self.trace_rename(rename),
            NodeEnum::AlterObjectSchemaStmt(alter) if is_relation_kind(alter.object_type()) => {
                let Some(relation) = &alter.relation else { return };
                let old = self.resolve_relation(relation);
                self.move_table(&old, &TableName::new(&alter.newschema, &old.name));
            }
            NodeEnum::DropStmt(drop) => self.trace_drop(drop),
            NodeEnum::DoStmt(block) => self.with_real_values(|it| it.trace_block(block)),
            _ => {}
        }
    }

    /// Returns the result of a query, and records the table that its INTO clause creates.
    pub(super) fn trace_select_into(&mut self, select: &mut pb::SelectStmt) -> Row {
        let row = self.trace_query(select);

        // In a set operation, the clause is part of the first query.
        let mut first = &*select;
        while let Some(left) = first.larg.as_deref() {
            first = left;
        }
        if let Some(into) = &first.into_clause {
            self.create_table(into.rel.as_ref(), &row);
        }
        row
    }

    fn trace_create_as(&mut self, create: &mut pb::CreateTableAsStmt) {
        let is_view = create.objtype() == pb::ObjectType::ObjectMatview;
        let query = create.query.as_deref_mut();
        let row = match is_view {
            true => self.with_real_values(|tracer| tracer.trace_optional_statement(query)),
            false => self.trace_optional_statement(query),
        };

        let Some(into) = &create.into else { return };
        self.create_table(into.rel.as_ref(), &row.renamed(&parse::strings(&into.col_names)));
    }

    /// Records the columns of a new table. One that LIKE copies gets the tags of its model, whose rows are likely to follow.
    fn trace_create_table(&mut self, create: &pb::CreateStmt) {
        let mut row = Row::default();
        for element in &create.table_elts {
            match &element.node {
                Some(NodeEnum::ColumnDef(column)) => {
                    row.push(Some(column.colname.clone()), Sources::default());
                }
                Some(NodeEnum::TableLikeClause(like)) => {
                    let Some(model) = &like.relation else { continue };
                    let model = self.resolve_relation(model);
                    row.append(&self.read_table(&model));
                }
                _ => {}
            }
        }

        if !create.inh_relations.is_empty() || create.of_typename.is_some() {
            row.forget_positions();
        }
        self.create_table(create.relation.as_ref(), &row);

        let Some(table) = create.relation.as_ref().map(|it| self.name_of_new_relation(it)) else {
            return;
        };
        for element in create.table_elts.iter().chain(&create.inh_relations) {
            match &element.node {
                Some(NodeEnum::ColumnDef(column)) if is_generated(column) => {
                    self.trace.note_computed_column(&table, &column.colname);
                }
                Some(NodeEnum::TableLikeClause(pb::TableLikeClause {
                    relation: Some(model),
                    ..
                })) => {
                    self.trace.copy_computed_columns(&table, &self.resolve_relation(model));
                }
                Some(NodeEnum::RangeVar(parent)) => {
                    self.trace.create_partition(&table, &self.resolve_relation(parent));
                }
                _ => {}
            }
        }
    }

    fn trace_create_view(&mut self, create: &mut pb::ViewStmt) {
        let query = create.query.as_deref_mut();
        let result = self.with_real_values(|tracer| tracer.trace_optional_statement(query));
        let row = result.renamed(&parse::strings(&create.aliases));

        // The catalog will never have a temporary view, so the session remembers it like a table.
        let Some(view) = create.view.as_ref().map(|it| self.name_of_new_relation(it)) else {
            return;
        };
        if view.is_temporary() {
            let is_taken = false;
            self.trace.create_table(&view, &row, is_taken);
            return;
        }

        // The constants of a function's body do not come from the client.
        if self.calls.is_empty() {
            self.trace.define_view(has_data_constant(create));
        }
        self.views.insert(view, row);
    }

    fn name_of_new_relation(&self, relation: &pb::RangeVar) -> TableName {
        TableName::new(self.names.schema_of_new_relation(relation), &relation.relname)
    }

    fn create_table(&mut self, relation: Option<&pb::RangeVar>, row: &Row) {
        let Some(mut table) = relation.map(|it| self.name_of_new_relation(it)) else { return };

        // A temporary table that may not be created must not hide the table that later statements would then write.
        let namesake = self.resolve_table("", &table.name);
        if self.trace.is_conditional && table.is_temporary() && self.exists(&namesake) {
            self.trace.drop_table(&namesake);
            table = namesake;
        }

        let is_taken = self.exists(&table);
        self.trace.create_table(&table, row, is_taken);
    }

    fn trace_alter_table(&mut self, alter: &mut pb::AlterTableStmt) {
        let Some(table) = alter.relation.as_ref().map(|it| self.resolve_relation(it)) else {
            return;
        };

        self.scope.enter();
        self.scope.add_table(&table.name, self.trace.table_row(&table, ValueForm::Real));
        for command in &mut alter.cmds {
            if let Some(NodeEnum::AlterTableCmd(command)) = &mut command.node {
                self.trace_alter_command(&table, command);
            }
        }
        self.scope.leave();
    }

    fn trace_alter_command(&mut self, table: &TableName, command: &mut pb::AlterTableCmd) {
        use pb::AlterTableType as Action;

        match (command.subtype(), command.def.as_deref_mut().and_then(|it| it.node.as_mut())) {
            // The catalog will show the sources of a generated column, so it needs a flow only when it loses its expression.
            (Action::AtAddColumn, Some(NodeEnum::ColumnDef(column))) => {
                self.trace.add_column(table, &column.colname);
                if is_generated(column) {
                    self.trace.note_computed_column(table, &column.colname);
                }
            }
            (Action::AtDropExpression, _) => self.trace.drop_expression(table, &command.name),
            (Action::AtDropColumn, _) => self.trace.drop_column(table, &command.name),
            (Action::AtAlterColumnType, Some(NodeEnum::ColumnDef(column))) => {
                let using = self.trace_value(&mut column.raw_default);
                self.trace.store(table, Some(&command.name), &using);
            }
            (Action::AtAttachPartition, Some(NodeEnum::PartitionCmd(attach))) => {
                let Some(partition) = &attach.name else { return };
                let row = self.trace.table_row(&self.resolve_relation(partition), ValueForm::Real);
                self.trace.store_row(table, &row);
            }
            (Action::AtDetachPartition, Some(NodeEnum::PartitionCmd(detach))) => {
                let Some(partition) = &detach.name else { return };
                self.trace.detach_partition(table, &self.resolve_relation(partition));
            }
            (Action::AtDropInherit, Some(NodeEnum::RangeVar(parent))) => {
                self.trace.detach_partition(&self.resolve_relation(parent), table);
            }
            _ => {}
        }
    }

    fn trace_rename(&mut self, rename: &pb::RenameStmt) {
        if rename.rename_type() == pb::ObjectType::ObjectSchema {
            for table in self.tables_of_schema(&rename.subname) {
                self.move_table(&table, &TableName::new(&rename.newname, &table.name));
            }
            return;
        }

        let Some(table) = rename.relation.as_ref().map(|it| self.resolve_relation(it)) else {
            return;
        };
        match rename.rename_type() {
            // ALTER TYPE can rename a table's column too.
            pb::ObjectType::ObjectColumn | pb::ObjectType::ObjectAttribute
                if !self.is_plain_view(&table) =>
            {
                self.trace
                    .rename_columns(&table, &[(rename.subname.clone(), rename.newname.clone())]);
            }
            // ALTER INDEX can rename a table too.
            kind if is_relation_kind(kind) || kind == pb::ObjectType::ObjectIndex => {
                self.move_table(&table, &TableName::new(&table.schema, &rename.newname));
            }
            _ => {}
        }
    }

    fn move_table(&mut self, old: &TableName, new: &TableName) {
        if !self.is_plain_view(old) {
            let is_taken = self.exists(new);
            return self.trace.rename_table(old, new, is_taken);
        }

        // A view holds no data, so its columns need no tags.
        let row = self.with_real_values(|tracer| tracer.read_table(old));
        self.drop_table(old);
        self.views.insert(new.clone(), row);
    }

    pub(super) fn is_plain_view(&self, table: &TableName) -> bool {
        if self.trace.exists_after_changes(table) == Some(true) {
            return false;
        }
        match self.trace.context.catalog.relation(&table.schema, &table.name) {
            Some(relation) => relation.kind == writ_model::RelationKind::View,
            None => self.views.contains_key(table),
        }
    }

    fn trace_drop(&mut self, drop: &pb::DropStmt) {
        for object in &drop.objects {
            match &object.node {
                Some(NodeEnum::List(name)) if is_relation_kind(drop.remove_type()) => {
                    let table = match parse::strings(&name.items).as_slice() {
                        [name] => self.resolve_table("", name),
                        [.., schema, name] => self.resolve_table(schema, name),
                        [] => continue,
                    };
                    self.drop_table(&table);
                }
                Some(NodeEnum::String(schema))
                    if drop.remove_type() == pb::ObjectType::ObjectSchema =>
                {
                    self.tables_of_schema(&schema.sval).iter().for_each(|it| self.drop_table(it));
                }
                _ => {}
            }
        }
    }

    fn drop_table(&mut self, table: &TableName) {
        self.views.remove(table);
        self.trace.drop_table(table);
    }

    fn tables_of_schema(&self, schema: &str) -> Vec<TableName> {
        let relations = self.trace.context.catalog.relations().iter();
        relations
            .filter(|it| it.schema == schema)
            .map(|it| TableName::new(schema, &it.name))
            .collect()
    }
}

/// Returns true if a view's query has a string, or a number of several digits.
fn has_data_constant(view: &mut pb::ViewStmt) -> bool {
    use pb::a_const::Val;

    // This traversal reaches every node, and the trace needs no locations.
    let mut is_found = false;
    view.query.clear_locations(&mut |node| {
        let NodeEnum::AConst(constant) = node else { return };
        is_found |= match &constant.val {
            None | Some(Val::Boolval(_)) => false,
            Some(Val::Ival(number)) => number.ival.unsigned_abs() > 9,
            Some(Val::Fval(_) | Val::Sval(_) | Val::Bsval(_)) => true,
        };
    });
    is_found
}

fn is_generated(column: &pb::ColumnDef) -> bool {
    column.constraints.iter().any(|constraint| match &constraint.node {
        Some(NodeEnum::Constraint(it)) => it.contype() == pb::ConstrType::ConstrGenerated,
        _ => false,
    })
}
