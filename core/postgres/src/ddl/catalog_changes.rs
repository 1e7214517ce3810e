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
    /// Records that the statement creates a relation: for policy in `collector`, and in `self` for
    /// the resolution of later names in the query string.
    pub(crate) fn record_new_relation(
        &mut self,
        relation: &pb::RangeVar,
        if_not_exists: bool,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        let name = &relation.relname;
        let dot = if relation.schemaname.is_empty() { "" } else { "." };
        collector.facts.defines.insert(format!("{}{dot}{name}", relation.schemaname));

        // EXPLAIN without ANALYZE creates nothing.
        if clause.is_plan_only {
            return;
        }
        // The catalog snapshot must be reloaded afterwards. `schema` is empty if there is none in
        // which to create the relation.
        collector.add_session_effect(SessionEffect::Definitions);
        let schema = self.record_schema_of_new_relation(relation, resolver, collector, clause);

        // IF NOT EXISTS does nothing if the relation exists.
        let existing = resolver.names.resolve_relation_name(resolver.catalog, &schema, name);
        let exists = existing != ResolvedRelation::Unknown;
        if if_not_exists && exists && !schema.is_empty() {
            return;
        }

        // The new name can change what other SQL refers to, by hiding a relation in a later schema
        // of the search path.
        self.has_ddl = true;
        self.changed_names.insert(name.clone());
        collector.record_relation_shadowing(&schema, name, resolver, clause);

        // `ddl.creates` lists only permanent relations that are certain to be new if the statement
        // succeeds. With IF NOT EXISTS, success does not prove that.
        let is_certainly_new = !if_not_exists && !exists;
        let is_permanent = !schema.is_empty() && schema != "pg_temp";
        if is_certainly_new && is_permanent {
            collector.facts.ddl.creates.insert((schema.clone(), name.clone()));
        }
        self.new_relation = Some((schema, name.clone()));
    }

    /// Returns the schema in which a relation is created, and records the effects of creating it
    /// there. The schema is empty if the search path has none in which to create the relation.
    fn record_schema_of_new_relation(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> String {
        qualify::refuse_numbered_temp_schema(collector, &relation.schemaname);
        let schema = resolver.names.schema_of_new_relation(relation).to_owned();

        // The server must use the schema that was determined here, so it is written into the SQL
        // before an unqualified name. CREATE TEMPORARY (persistence `t`) needs no schema.
        let has_temporary_keyword = relation.relpersistence == "t";
        if relation.schemaname.is_empty() && !has_temporary_keyword {
            qualify::add_qualifier(resolver, relation.location, &schema, self, clause);
        }

        // The edge proxy tracks the session's search path and temporary relations. The `Names`
        // effect makes it query them again.
        let is_temporary = schema == "pg_temp";
        if is_temporary || schema.is_empty() {
            collector.add_session_effect(SessionEffect::Names);
        }
        // A temporary relation hides a permanent relation or a type of the same name.
        if is_temporary {
            check_temporary_name(&relation.relname, resolver, collector);
        } else {
            self.changes_permanent = true;
        }
        schema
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

    /// Analyses DDL that only adds a schema, a type or an enum label, and records its kind and the
    /// name that it defines.
    ///
    /// Returns true if it handled the statement. For any other statement it records nothing and
    /// returns false, so that the caller analyses it.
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
            // PostgreSQL stores a composite type as a relation.
            NodeEnum::CompositeTypeStmt(create) => {
                collector.add_kind(Kind::Create, clause);
                if let Some(relation) = &create.typevar {
                    let if_not_exists = false;
                    self.record_new_relation(relation, if_not_exists, resolver, collector, clause);
                }
            }
            NodeEnum::CreateRangeStmt(create) => {
                // A range type can name functions to run, and is then more than a new name.
                // `multirange_name` returns `None` for parameters that may do so.
                let may_have_own_code = multirange_name(&create.params).is_none();
                if may_have_own_code {
                    return false;
                }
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

    /// Analyses a DROP statement, and records the objects that it removes.
    pub(crate) fn analyze_drop(
        &mut self,
        drop: &pb::DropStmt,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        // Dropping only the session's temporary relations counts the same as DISCARD TEMP.
        let statement_kind =
            if drops_only_temporary(drop, resolver) { Kind::Discard } else { Kind::Drop };
        collector.add_kind(statement_kind, clause);

        // PostgreSQL resolves all names before it drops anything, so this does the same. The result
        // has the schema that was found for each object, or an empty string.
        let resolved_schemas = self.resolve_drop_targets(drop, resolver, collector, clause);
        let object_type = drop.remove_type();
        for (object, resolved_schema) in drop.objects.iter().zip(resolved_schemas) {
            collector.record_object_name(Some(object));
            match &object.node {
                Some(NodeEnum::List(list)) if is_relation_kind(object_type) => {
                    let name_parts = parse::strings(&list.items);
                    let (schema, name) = match name_parts.as_slice() {
                        [name] => (&resolved_schema, name),
                        [.., schema, name] => (schema, name),
                        [] => continue,
                    };
                    self.record_relation_drop(schema, name, resolver, collector);
                }
                Some(NodeEnum::String(schema)) if object_type == pb::ObjectType::ObjectSchema => {
                    self.record_relations_of_dropped_schema(&schema.sval, resolver);
                }
                _ => {}
            }
        }

        // After a drop, a name can refer to another object, both in the session's own SQL and in
        // function bodies.
        collector.add_session_effect(SessionEffect::Names);
        self.record_redefinition(collector, clause);
    }

    /// Qualifies the objects that DROP names. Returns the schema that was found for each one, or
    /// an empty string.
    fn resolve_drop_targets(
        &self,
        drop: &pb::DropStmt,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> Vec<String> {
        let kind = drop.remove_type();
        let mut schemas = Vec::with_capacity(drop.objects.len());
        for (index, object) in drop.objects.iter().enumerate() {
            let object = Some(object);
            let schema = qualify::qualify_drop_or_comment_target(
                resolver, index, kind, object, self, collector, clause,
            );
            schemas.push(schema.unwrap_or_default());
        }
        schemas
    }

    /// Marks the names of a schema's relations as changed, because they are dropped with it.
    fn record_relations_of_dropped_schema(&mut self, schema: &str, resolver: &NameResolver<'_>) {
        for relation in resolver.catalog.relations() {
            if relation.schema == schema {
                self.changed_names.insert(relation.name.clone());
            }
        }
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
