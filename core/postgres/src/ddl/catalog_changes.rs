//! Records the objects that DDL creates, drops and moves.

use std::collections::BTreeMap;

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::facts::{RenamedRelation, SessionEffect};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use super::definitions::multirange_name;
use super::temporary_relations::{check_temporary_name, drops_only_temporary};
use crate::analyzer::{ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::names::scope::all_columns;
use crate::names::search_path::ResolvedRelation;
use crate::rare_sql::RareSql;
use crate::resolve::qualify;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

impl ScriptEffects {
    /// Records a new relation. `if_absent` is true for IF NOT EXISTS.
    pub(crate) fn record_new_relation(
        &mut self,
        relation: &pb::RangeVar,
        if_absent: bool,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        let dot = if relation.schemaname.is_empty() { "" } else { "." };
        let name = format!("{}{dot}{}", relation.schemaname, relation.relname);
        collector.facts.defines.insert(name);
        if clause.is_plan_only {
            return;
        }
        collector.add_session_effect(SessionEffect::Definitions);
        let temporary = relation.relpersistence == "t";
        qualify::refuse_numbered_temp_schema(collector, &relation.schemaname);
        let schema = resolver.names.schema_of_new_relation(relation).to_owned();
        let name = &relation.relname;

        if relation.schemaname.is_empty() && !temporary {
            qualify::add_qualifier(resolver, relation.location, &schema, self, clause);
        }
        if schema == "pg_temp" || schema.is_empty() {
            collector.add_session_effect(SessionEffect::Names);
        }
        if schema == "pg_temp" {
            check_temporary_name(name, resolver, collector);
        } else {
            self.changes_permanent = true;
        }

        let exists = resolver.names.resolve_relation_name(resolver.catalog, &schema, name)
            != ResolvedRelation::Unknown;
        if if_absent && exists && !schema.is_empty() {
            return;
        }

        self.has_ddl = true;
        self.changed_names.insert(name.clone());
        collector.record_relation_shadowing(&schema, name, resolver, clause);
        if !if_absent && !exists && schema != "pg_temp" && !schema.is_empty() {
            collector.facts.ddl.creates.insert((schema.clone(), name.clone()));
        }
        self.new_relation = Some((schema, name.clone()));
    }

    /// Records a new view.
    pub(crate) fn record_new_view(
        &mut self,
        view: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        self.record_new_relation(view, false, resolver, collector, clause);
        if self.new_relation_schema(&view.relname) == Some("pg_temp") {
            collector.rare_sql.insert(RareSql::TemporaryView(view.relname.clone()));
        }
    }

    /// Returns the schema of the relation that the statement creates, if it has this name.
    pub(crate) fn new_relation_schema(&self, name: &str) -> Option<&str> {
        let (schema, new_name) = self.new_relation.as_ref()?;
        (new_name == name).then_some(schema)
    }

    /// Returns true if a name can refer to the relation that the statement creates.
    pub(crate) fn is_new_relation(&self, schema: &str, name: &str) -> bool {
        self.new_relation_schema(name).is_some_and(|new| schema.is_empty() || new == schema)
    }

    /// Records DDL that may change what the names in function bodies refer to.
    pub(crate) fn record_redefinition(
        &mut self,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        if !clause.is_plan_only {
            collector.add_session_effect(SessionEffect::Definitions);
            self.has_ddl = true;
        }
    }

    /// Analyses DDL that only adds a schema or a type. Returns false
    /// for other statements.
    pub(crate) fn analyze_additive_ddl(
        &mut self,
        statement: &NodeEnum,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> bool {
        match statement {
            // The elements of CREATE SCHEMA are separate statements, and are not handled here.
            NodeEnum::CreateSchemaStmt(create) if create.schema_elts.is_empty() => {
                collector.record_new_schema(create, resolver, clause);
                collector.facts.defines.insert(create.schemaname.clone());
                self.has_ddl = true;
            }
            NodeEnum::CreateEnumStmt(create) => {
                collector.add_kind(Kind::Create, clause);
                collector.record_creation_schema(&create.type_name);
                collector.facts.defines.insert(parse::strings(&create.type_name).join("."));
            }
            NodeEnum::CompositeTypeStmt(create) => {
                collector.add_kind(Kind::Create, clause);
                if let Some(relation) = &create.typevar {
                    self.record_new_relation(relation, false, resolver, collector, clause);
                }
            }
            NodeEnum::CreateRangeStmt(create) if multirange_name(&create.params).is_some() => {
                collector.add_kind(Kind::Create, clause);
                collector.record_creation_schema(&create.type_name);
                collector.facts.defines.insert(parse::strings(&create.type_name).join("."));
            }
            NodeEnum::AlterEnumStmt(alter) => {
                collector.add_kind(Kind::Alter, clause);
                collector.facts.defines.insert(parse::strings(&alter.type_name).join("."));
            }
            _ => return false,
        }

        collector.record_additive_ddl(clause);
        true
    }

    pub(crate) fn analyze_drop(
        &mut self,
        drop: &pb::DropStmt,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        use pb::ObjectType as O;
        let statement_kind =
            if drops_only_temporary(drop, resolver) { Kind::Discard } else { Kind::Drop };
        collector.add_kind(statement_kind, clause);

        // PostgreSQL resolves all names before it drops anything.
        let kind = drop.remove_type();
        let mut resolved_schemas = Vec::with_capacity(drop.objects.len());
        for (index, object) in drop.objects.iter().enumerate() {
            let schema = qualify::qualify_drop_or_comment_target(
                resolver,
                index,
                kind,
                Some(object),
                self,
                collector,
                clause,
            );
            resolved_schemas.push(schema);
        }

        for (object, resolved_schema) in drop.objects.iter().zip(resolved_schemas) {
            collector.record_object_name(Some(object));
            match &object.node {
                Some(NodeEnum::List(list)) if is_relation_kind(kind) => {
                    let parts = parse::strings(&list.items);
                    let resolved_schema = resolved_schema.unwrap_or_default();
                    match parts.as_slice() {
                        [name] => {
                            self.record_relation_drop(&resolved_schema, name, resolver, collector)
                        }
                        [.., schema, name] => {
                            self.record_relation_drop(schema, name, resolver, collector)
                        }
                        [] => {}
                    }
                }
                Some(NodeEnum::String(schema)) if kind == O::ObjectSchema => {
                    let relations = resolver.catalog.relations().iter();
                    let members = relations.filter(|relation| relation.schema == schema.sval);
                    self.changed_names.extend(members.map(|relation| relation.name.clone()));
                }
                _ => {}
            }
        }

        collector.add_session_effect(SessionEffect::Names);
        self.record_redefinition(collector, clause);
    }

    fn record_relation_drop(
        &mut self,
        schema: &str,
        name: &str,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        qualify::refuse_numbered_temp_schema(collector, schema);
        if let ResolvedRelation::Relation(found) =
            resolver.names.resolve_relation_name(resolver.catalog, schema, name)
        {
            // Dropping a view does not write its base relation.
            collector.record_write_to_one_relation(found, &all_columns(Some(found)));
            // Stored code may find another relation of this name from now on.
            self.changed_names.insert(found.name.clone());
        }
    }

    /// Records that a relation gets a new name or schema. The policy gate carries its masks over.
    pub(crate) fn record_relation_move(
        &mut self,
        relation: &Relation,
        schema: &str,
        name: &str,
        collector: &mut FactCollector,
    ) {
        let schema = schema.to_owned();
        let name = name.to_owned();
        self.changed_names.insert(name.clone());
        let columns = BTreeMap::new();
        collector.facts.ddl.moves.insert(RenamedRelation {
            oid: relation.oid,
            schema,
            name,
            columns,
        });
    }

    /// Records that all relations of a schema move when the schema is renamed.
    pub(crate) fn record_schema_rename(
        &mut self,
        from: &str,
        to: &str,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        let members: Vec<&Relation> = resolver
            .catalog
            .relations()
            .iter()
            .filter(|relation| relation.schema == from)
            .collect();
        members.into_iter().for_each(|relation| {
            self.record_relation_move(relation, to, &relation.name, collector)
        });
    }
}

impl FactCollector {
    /// Records DDL that leaves the names in function bodies alone.
    pub(crate) fn record_additive_ddl(&mut self, clause: &ClauseContext) {
        if !clause.is_plan_only {
            self.add_session_effect(SessionEffect::Definitions);
        }
    }

    /// Marks a temporary table that inherits as opaque. A write to the parent also changes its
    /// temporary children, which only their session can see.
    pub(crate) fn check_temp_inheritance(&mut self, create: &pb::CreateStmt) {
        let is_temporary = create.relation.as_ref().is_some_and(|r| {
            r.relpersistence == "t"
                || r.schemaname == "pg_temp"
                || r.schemaname.starts_with("pg_temp_")
        });
        if is_temporary && !create.inh_relations.is_empty() {
            self.refuse_temp_inheritance();
        }
    }

    pub(crate) fn refuse_temp_inheritance(&mut self) {
        let why =
            "a temporary table cannot inherit from another table; use LIKE, or make it permanent";
        self.mark_opaque(OpaqueReason::Session(why.to_owned()));
    }

    /// Records that a column is renamed.
    pub(crate) fn record_column_rename(&mut self, relation: &Relation, from: &str, to: &str) {
        self.facts.ddl.moves.insert(RenamedRelation {
            oid: relation.oid,
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns: [(from.to_owned(), to.to_owned())].into(),
        });
    }
}
