//! Tracks the objects that a query string defines and then uses, as migrations do.
//!
//! If a statement's effect on the catalog is known exactly, it is applied for the statements that
//! follow. Otherwise every later name is unknown (E2).
//!
//! A query string runs in one transaction, and its DDL holds locks until the end. A new relation or
//! column therefore contains only what the query string puts there, which cannot be unmasked data.
//! Tracking stops at COMMIT or ROLLBACK.

use std::collections::BTreeMap;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::{RenamedRelation, SessionEffect};
use writ_model::{OpaqueReason, Relation, RelationKind, StatementKind as Kind};

use super::definitions::{new_column, range_parts};
use crate::analyzer::Analyzer;
use crate::resolve::overlay::{CreatedRelation, RowOrigin, creation_schema};
use crate::resolve::qualify;
use crate::resolve::scope::family;
use crate::resolve::search_path::{NameContext, ResolvedRelation};
use crate::statements::dml::all_columns;
use crate::syntax_tree::parse;

impl Analyzer<'_> {
    /// Records a new relation. `if_absent` is true for IF NOT EXISTS.
    pub(crate) fn define(&mut self, relation: &pb::RangeVar, if_absent: bool, hooked: bool) {
        let dot = if relation.schemaname.is_empty() { "" } else { "." };
        let name = format!("{}{dot}{}", relation.schemaname, relation.relname);
        self.facts.defines.insert(name);
        if self.planning {
            return;
        }
        self.effect(SessionEffect::Definitions);
        let temporary = relation.relpersistence == "t";
        qualify::refuse_numbered_temporary(self, &relation.schemaname);
        let sure = !self.names_changed && !self.schema_made && !self.definitions_changed;
        let schema = creation_schema(&self.names, &relation.schemaname, temporary, sure);
        self.made.changes_permanent |= schema != "pg_temp";
        if relation.schemaname.is_empty() && !temporary {
            qualify::at(self, relation.location, &schema);
        }
        if schema == "pg_temp" || schema.is_empty() {
            // Names that the relation may shadow become unknown: see `resolve`.
            self.effect(SessionEffect::Names);
        }
        // The contents of the session's temporary schema are known exactly, because no other
        // session writes there.
        let told = sure && schema == "pg_temp";
        let is_there = match told {
            true => self.names.temp_relations.contains(&relation.relname),
            false => self.catalog.relation(&schema, &relation.relname).is_some(),
        };
        if if_absent && is_there {
            // An index or a sequence of this name may have gone with its table or column.
            if told && self.facts.statements > 1 {
                self.made.changed_names.insert(relation.relname.clone());
            }
            return;
        }
        self.made.changed_names.insert(relation.relname.clone());
        let content = if if_absent && !told { RowOrigin::Unsure } else { RowOrigin::Own };
        // If a view of this name is still there after all, IF NOT EXISTS leaves it in place.
        let was_hooked = self.made.was_hooked(&relation.relname)
            || self.names.temp_active.contains(&relation.relname);
        let hooked = hooked || if_absent && was_hooked;
        self.made.insert(&schema, &relation.relname, CreatedRelation { content, hooked });
        self.covers(&schema, &relation.relname);
    }

    /// Returns the relation created by this query string that a name may refer to.
    pub(crate) fn made(&self, schema: &str, name: &str) -> Option<CreatedRelation> {
        if self.made.is_empty() {
            return None;
        }
        let path = known_path(&self.names, self.names_changed || self.schema_made);
        self.made.get(schema, name, path.as_deref())
    }

    /// Returns the schema of the relation created by this query string that an unqualified name
    /// refers to.
    pub(crate) fn made_schema(&self, name: &str) -> Option<String> {
        if self.made.is_empty() {
            return None;
        }
        let path = known_path(&self.names, self.names_changed || self.schema_made);
        self.made.schema_of(name, path.as_deref()).map(str::to_owned)
    }

    /// Records a read of a relation that this query string created.
    pub(crate) fn read_made(&mut self, relation: &pb::RangeVar) {
        let made = self.made(&relation.schemaname, &relation.relname);
        if made.is_some_and(|m| m.content == RowOrigin::Unsure) {
            self.opaque(OpaqueReason::UnknownRelation(relation.relname.clone()));
        }
    }

    /// Records a write to a relation that this query string created.
    pub(crate) fn write_made(&mut self, relation: &pb::RangeVar) {
        let made = self.made(&relation.schemaname, &relation.relname);
        if made.is_some_and(|m| m.hooked) {
            let name = format!("view definition or triggers of {}", relation.relname);
            self.opaque(OpaqueReason::UntrustedFunction(name));
        }
    }

    /// Returns true if an earlier statement of the query string changed name resolution or any
    /// definition.
    pub(crate) fn has_changed(&self) -> bool {
        self.names_changed || self.has_defined()
    }

    /// Returns true if an earlier statement of the query string created, altered or dropped
    /// anything.
    pub(crate) fn has_defined(&self) -> bool {
        self.definitions_changed
            || self.schema_made
            || self.dropped
            || !self.made.is_empty()
            || !self.made_functions.is_empty()
            || self.catalog.has_changes()
    }

    /// Records a catalog change that cannot be tracked.
    pub(crate) fn definitions_change(&mut self) {
        if !self.planning {
            self.effect(SessionEffect::Definitions);
            self.definitions_changed = true;
        }
    }

    /// Records a catalog change that does not affect the names in this query string.
    pub(crate) fn definitions_grow(&mut self) {
        if !self.planning {
            self.effect(SessionEffect::Definitions);
        }
    }

    /// Records that a new relation is modelled on `from`, and returns `from` if it is known.
    pub(crate) fn copied(&mut self, from: &pb::RangeVar) -> Option<Relation> {
        let found = self.mention_one(from);
        self.takes_over(found.as_ref());
        found
    }

    /// Marks a temporary table that inherits as opaque. A write to the parent also changes its
    /// temporary children, which only their session can see.
    pub(crate) fn temporary_child(&mut self, create: &pb::CreateStmt) {
        let is_temporary = create.relation.as_ref().is_some_and(|r| {
            r.relpersistence == "t"
                || r.schemaname == "pg_temp"
                || r.schemaname.starts_with("pg_temp_")
        });
        if is_temporary && !create.inh_relations.is_empty() {
            self.temporary_inherits();
        }
    }

    pub(crate) fn temporary_inherits(&mut self) {
        let why =
            "a temporary table cannot inherit from another table; use LIKE, or make it permanent";
        self.opaque(OpaqueReason::Session(why.to_owned()));
    }

    /// Records that another relation gets the defaults, checks and triggers of `from`, which cannot
    /// be tracked there.
    pub(crate) fn takes_over(&mut self, from: Option<&Relation>) {
        if from.is_some_and(|from| self.catalog.hooks(from.oid).next().is_some()) {
            self.definitions_change();
        }
    }

    /// Records the new definition of a relation in the snapshot. `None` means that it was dropped.
    fn changed(&mut self, oid: u32, relation: Option<Relation>) {
        if !self.planning && !self.catalog.change(oid, relation) {
            self.definitions_changed = true;
        }
    }

    /// Analyses DDL that does not change the meaning of any name in the query string. Returns false
    /// for other statements.
    pub(crate) fn simple_definition(&mut self, statement: &NodeEnum) -> bool {
        match statement {
            // The elements of CREATE SCHEMA are separate statements, and are not handled here.
            NodeEnum::CreateSchemaStmt(create) if create.schema_elts.is_empty() => {
                self.new_schema(create);
                self.facts.defines.insert(create.schemaname.clone());
                self.schema_made = true;
            }
            NodeEnum::CreateEnumStmt(create) => {
                self.kind(Kind::Create);
                self.made_in(&create.type_name);
                self.facts.defines.insert(parse::strings(&create.type_name).join("."));
            }
            NodeEnum::CompositeTypeStmt(create) => {
                self.kind(Kind::Create);
                if let Some(relation) = &create.typevar {
                    self.define(relation, false, false);
                }
            }
            NodeEnum::CreateRangeStmt(create) if range_parts(&create.params).is_some() => {
                self.kind(Kind::Create);
                self.made_in(&create.type_name);
                self.facts.defines.insert(parse::strings(&create.type_name).join("."));
                // Each of the two types comes with functions of its name.
                let multirange = range_parts(&create.params).flatten();
                if let Some(name) = parse::strings(&create.type_name).pop() {
                    self.made_functions.insert(name.replacen("range", "multirange", 1));
                    self.made_functions.insert(format!("{name}_multirange"));
                    self.made_functions.insert(name);
                }
                self.made_functions.extend(multirange);
            }
            NodeEnum::AlterEnumStmt(alter) => {
                self.kind(Kind::Alter);
                self.facts.defines.insert(parse::strings(&alter.type_name).join("."));
            }
            _ => return false,
        }
        self.definitions_grow();
        true
    }

    pub(crate) fn drop(&mut self, drop: &pb::DropStmt) {
        use pb::ObjectType as O;
        self.kind(if self.drops_own(drop) { Kind::Discard } else { Kind::Drop });
        let cascade = drop.behavior() == pb::DropBehavior::DropCascade;
        let kind = drop.remove_type();
        // PostgreSQL resolves all names before it drops anything.
        let listed = drop.objects.iter().enumerate();
        let schemas: Vec<_> =
            listed.map(|(at, it)| qualify::listed_object(self, at, kind, Some(it))).collect();
        for (object, schema) in drop.objects.iter().zip(schemas) {
            self.named(Some(object));
            if let (true, Some(NodeEnum::List(list))) = (is_relation(kind), &object.node) {
                let name = parse::strings(&list.items);
                match name.as_slice() {
                    [name] => self.drop_relation(&schema.unwrap_or_default(), name, cascade),
                    [.., schema, name] => self.drop_relation(schema, name, cascade),
                    [] => {}
                }
            } else if cascade {
                // Any dependent object is dropped too.
                self.definitions_change();
            }
            if let (O::ObjectSchema, Some(NodeEnum::String(schema))) = (kind, &object.node) {
                let members = self.catalog.relations().filter(|it| it.schema == schema.sval);
                self.made.changed_names.extend(members.map(|it| it.name.clone()));
            }
        }
        let followed = is_relation(kind)
            || matches!(
                kind,
                O::ObjectIndex
                    | O::ObjectTrigger
                    | O::ObjectPolicy
                    | O::ObjectFunction
                    | O::ObjectProcedure
                    | O::ObjectType
                    | O::ObjectDomain
                    | O::ObjectSchema
                    | O::ObjectStatisticExt
            );
        self.dropped |= !self.planning;
        self.effect(SessionEffect::Names);
        if followed { self.definitions_grow() } else { self.definitions_change() }
    }

    fn drop_relation(&mut self, schema: &str, name: &str, cascade: bool) {
        qualify::refuse_numbered_temporary(self, schema);
        let found = self.names.resolve(self.catalog, schema, name);
        let moved = self.names_changed && schema.is_empty();
        if self.planning {
            return;
        }
        let made = self.made(schema, name).is_some();
        if moved || self.definitions_changed || (made && found != ResolvedRelation::Unknown) {
            self.meaning_changed(name);
        }
        match found {
            ResolvedRelation::Relation(found) => {
                // Dropping a view does not write its base relation.
                self.note_write(found, &all_columns(Some(found)));
                // Stored code may find another relation of this name from now on.
                self.made.changed_names.insert(found.name.clone());
                if cascade || !self.catalog.children(found.oid).is_empty() {
                    self.definitions_change();
                }
                self.changed(found.oid, None);
            }
            ResolvedRelation::Temporary if cascade => self.definitions_change(),
            ResolvedRelation::Temporary => self.names.to_mut().temp_relations.retain(|t| t != name),
            ResolvedRelation::Unknown if made => {
                if cascade || forget_created(self, schema, name).is_none() {
                    self.definitions_change();
                }
            }
            ResolvedRelation::System(_) | ResolvedRelation::Unknown => {}
        }
    }

    /// Analyses ALTER … RENAME.
    pub(crate) fn rename(&mut self, rename: &pb::RenameStmt) {
        use pb::ObjectType as O;
        self.kind(Kind::Alter);
        self.named(rename.object.as_deref());
        self.facts.defines.insert(rename.newname.clone());
        // A schema of the search path, or a temporary relation.
        self.effect(SessionEffect::Names);
        match rename.rename_type() {
            kind @ O::ObjectIndex if self.is_index(kind, rename.relation.as_ref()) => {
                self.made.changed_names.insert(rename.newname.clone());
                self.definitions_grow();
            }
            O::ObjectIndex
            | O::ObjectTable
            | O::ObjectView
            | O::ObjectMatview
            | O::ObjectForeignTable
            | O::ObjectSequence => self.rename_relation(rename),
            O::ObjectColumn => self.rename_column(rename),
            O::ObjectTabconstraint | O::ObjectTrigger | O::ObjectPolicy => {
                self.altered(rename.relation.as_ref(), false);
                self.definitions_grow();
            }
            O::ObjectFunction | O::ObjectProcedure | O::ObjectRoutine | O::ObjectAggregate => {
                self.made_functions.insert(rename.newname.clone());
                self.definitions_grow();
            }
            kind => {
                // A composite type is a relation.
                if kind == O::ObjectType {
                    self.made.changed_names.insert(rename.newname.clone());
                }
                if kind == O::ObjectSchema {
                    self.moves_schema(&rename.subname, &rename.newname);
                }
                self.altered(rename.relation.as_ref(), true);
                self.definitions_change();
            }
        }
    }

    /// Records that a relation gets a new name or schema. The policy gate carries its masks over.
    pub(crate) fn moves(&mut self, relation: &Relation, schema: &str, name: &str) {
        let (schema, name) = (schema.to_owned(), name.to_owned());
        self.made.changed_names.insert(name.clone());
        let columns = BTreeMap::new();
        self.facts.defined.moves.insert(RenamedRelation {
            oid: relation.oid,
            schema,
            name,
            columns,
        });
    }

    /// Records that a column is renamed.
    fn moves_column(&mut self, relation: &Relation, from: &str, to: &str) {
        self.facts.defined.moves.insert(RenamedRelation {
            oid: relation.oid,
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns: [(from.to_owned(), to.to_owned())].into(),
        });
    }

    /// Records that all relations of a schema move when the schema is renamed.
    fn moves_schema(&mut self, from: &str, to: &str) {
        let members: Vec<&Relation> =
            self.catalog.relations().filter(|relation| relation.schema == from).collect();
        members.into_iter().for_each(|relation| self.moves(relation, to, &relation.name));
    }

    fn rename_relation(&mut self, rename: &pb::RenameStmt) {
        let Some(relation) = rename.relation.as_ref() else { return self.definitions_change() };
        // In a function body, later statements would read under the new name.
        let found = self.altered(Some(relation), self.in_body);
        let schema = relation.schemaname.as_str();
        self.made.changed_names.insert(rename.newname.clone());
        match found {
            Some(found) => {
                self.moves(&found, &found.schema, &rename.newname);
                let alone = family(self.catalog, &found, false).len() == 1;
                if !alone || found.kind != RelationKind::Table {
                    return self.definitions_change();
                }
                // Names that the new name may shadow become unknown.
                let own = CreatedRelation { content: RowOrigin::Unsure, hooked: true };
                let taken = self.names.resolve(self.catalog, schema, &rename.newname);
                if taken != ResolvedRelation::Unknown {
                    self.made.insert(&found.schema, &rename.newname, own);
                }
                self.covers(&found.schema, &rename.newname);
                let renamed = Relation { name: rename.newname.clone(), ..found };
                self.changed(renamed.oid, Some(renamed));
            }
            None => match forget_created(self, schema, &relation.relname) {
                Some((schema, made)) => self.made.insert(&schema, &rename.newname, made),
                None => return self.definitions_change(),
            },
        }
        self.definitions_grow();
    }

    fn rename_column(&mut self, rename: &pb::RenameStmt) {
        // In a function body, later statements would read under the new name.
        let Some(found) = self.altered(rename.relation.as_ref(), self.in_body) else {
            // The columns of a relation that this query string created are not tracked.
            return self.definitions_grow();
        };
        let members: Vec<Relation> =
            family(self.catalog, &found, false).into_iter().cloned().collect();
        let holds_rows =
            |of: &Relation| matches!(of.kind, RelationKind::Table | RelationKind::PartitionedTable);
        if !members.iter().all(holds_rows) {
            self.reads_rows(Some(&found), &all_columns(Some(&found)));
            return self.definitions_change();
        }
        self.refuse_new_column(&found, &rename.newname);
        members.iter().for_each(|m| self.moves_column(m, &rename.subname, &rename.newname));
        if members.len() > 1 {
            return self.definitions_change();
        }
        let mut renamed = found;
        for column in renamed.columns.iter_mut().filter(|c| c.name == rename.subname) {
            column.name.clone_from(&rename.newname);
        }
        self.changed(renamed.oid, Some(renamed));
        self.definitions_grow();
    }

    /// Refuses a new column whose name already has a mask, because the column's type is unknown to
    /// the mask.
    fn refuse_new_column(&mut self, relation: &Relation, column: &str) {
        let Some(masks) = self.masks else { return };
        let members = family(self.catalog, relation, false);
        let masked = |r: &&Relation| {
            masks.relation(&r.schema, &r.name).is_some_and(|m| m.contains_key(column))
        };
        if members.iter().any(masked) {
            self.refuse(format!(
                "{}.{column}: a new column cannot take the name of a masked column",
                relation.name
            ));
        }
    }

    /// Records the effect of one ALTER TABLE subcommand on the catalog.
    pub(crate) fn alter_command(&mut self, relation: &pb::RangeVar, command: &pb::AlterTableCmd) {
        use pb::AlterTableType as T;
        if command.behavior() == pb::DropBehavior::DropCascade {
            return self.definitions_change();
        }
        let found = match self.names.resolve(self.catalog, &relation.schemaname, &relation.relname)
        {
            ResolvedRelation::Relation(found) => Some(found.clone()),
            _ => None,
        };
        match command.subtype() {
            T::AtAddColumn | T::AtDropColumn => match found {
                Some(found) => self.alter_columns(found, command),
                None => self.definitions_grow(),
            },
            T::AtAttachPartition => self.attach(command),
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
            | T::AtDropIdentity => self.definitions_grow(),
            _ => self.definitions_change(),
        }
    }

    fn alter_columns(&mut self, mut found: Relation, command: &pb::AlterTableCmd) {
        let plain = matches!(found.kind, RelationKind::Table | RelationKind::PartitionedTable);
        if !plain || !self.catalog.children(found.oid).is_empty() {
            return self.definitions_change();
        }
        let definition = command.def.as_deref().and_then(|d| d.node.as_ref());
        match (command.subtype(), definition) {
            (pb::AlterTableType::AtDropColumn, _) => {
                found.columns.retain(|c| c.name != command.name);
            }
            (_, Some(NodeEnum::ColumnDef(column))) => {
                if found.column(&column.colname).is_none() {
                    self.refuse_new_column(&found, &column.colname);
                    found.columns.push(new_column(&found, column));
                }
            }
            _ => return self.definitions_change(),
        }
        self.changed(found.oid, Some(found));
        self.definitions_grow();
    }

    /// Tracks ATTACH PARTITION. A partition that this query string created holds nothing that the
    /// parent's masks would hide.
    fn attach(&mut self, command: &pb::AlterTableCmd) {
        let child = command.def.as_deref().and_then(|d| match &d.node {
            Some(NodeEnum::PartitionCmd(part)) => part.name.as_ref(),
            _ => None,
        });
        let made = child.and_then(|c| self.made(&c.schemaname, &c.relname));
        let unknown = child.is_some_and(|c| {
            self.names.resolve(self.catalog, &c.schemaname, &c.relname) == ResolvedRelation::Unknown
        });
        match made {
            Some(CreatedRelation { content: RowOrigin::Own, hooked: false }) if unknown => {
                self.definitions_grow();
            }
            _ => self.definitions_change(),
        }
    }

    /// Records that writes to a relation run a trigger from now on.
    pub(crate) fn defined_trigger(&mut self, relation: &pb::RangeVar) {
        self.made.hook(&relation.schemaname, &relation.relname);
        let found = self.names.resolve(self.catalog, &relation.schemaname, &relation.relname);
        if let ResolvedRelation::Relation(found) = found {
            // The new trigger is not analysed, so any later use of the relation is unknown.
            let hidden = CreatedRelation { content: RowOrigin::Unsure, hooked: true };
            for member in family(self.catalog, found, false) {
                self.made.insert(&member.schema, &member.name, hidden);
            }
        }
        self.definitions_grow();
    }
}

fn known_path(names: &NameContext, has_changed: bool) -> Option<Vec<&str>> {
    (!has_changed).then(|| names.path().collect())
}

/// Removes the created relation that a name refers to, and returns it with its schema.
fn forget_created(
    walk: &mut Analyzer<'_>,
    schema: &str,
    name: &str,
) -> Option<(String, CreatedRelation)> {
    let path = known_path(&walk.names, walk.names_changed || walk.schema_made);
    walk.made.remove(schema, name, path.as_deref())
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

pub(crate) fn is_relation(kind: pb::ObjectType) -> bool {
    matches!(
        kind,
        pb::ObjectType::ObjectTable
            | pb::ObjectType::ObjectView
            | pb::ObjectType::ObjectMatview
            | pb::ObjectType::ObjectForeignTable
            | pb::ObjectType::ObjectSequence
    )
}
