//! Tracks the objects that a query string defines and then uses, as migrations do.
//!
//! If a statement's effect on the catalog is known exactly, it is applied for the statements that
//! follow. Otherwise every later name is unknown (E2).
//!
//! A query string runs in one transaction, and its DDL holds locks until the end. A new relation or
//! column therefore contains only what the query string puts there, which cannot be unmasked data.
//! Tracking stops at COMMIT or ROLLBACK.

use std::collections::BTreeMap;

use pg_query::{NodeEnum, protobuf as pb};
use writ_model::facts::{RenamedRelation, SessionEffect};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use super::definitions::multirange_name;
use crate::analyzer::{ClauseContext, FactCollector, MaskRewriter, NameResolver, ScriptEffects};
use crate::names::overlay::{CreatedRelation, RowOrigin, creation_schema};
use crate::names::scope::{all_columns, relatives_sharing_rows};
use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::resolve::qualify;
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

impl ScriptEffects {
    /// Records a new relation. `if_absent` is true for IF NOT EXISTS.
    pub(crate) fn record_new_relation(
        &mut self,
        relation: &pb::RangeVar,
        if_absent: bool,
        has_write_hooks: bool,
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
        let sure = !self.names_changed && !self.creates_schema && !self.definitions_changed;
        let schema = creation_schema(&resolver.names, &relation.schemaname, temporary, sure);
        self.created.changes_permanent |= schema != "pg_temp";
        if relation.schemaname.is_empty() && !temporary {
            qualify::add_qualifier(resolver, relation.location, &schema, self, clause);
        }
        if schema == "pg_temp" || schema.is_empty() {
            // Names that the relation may shadow become unknown: see `resolve`.
            collector.add_session_effect(SessionEffect::Names);
        }
        // The contents of the session's temporary schema are known exactly, because no other
        // session writes there.
        let told = sure && schema == "pg_temp";
        let is_there = match told {
            true => resolver.names.temp_relations.contains(&relation.relname),
            false => resolver.catalog.relation(&schema, &relation.relname).is_some(),
        };
        if if_absent && is_there {
            // An index or a sequence of this name may have gone with its table or column.
            if told && collector.facts.statements > 1 {
                self.created.changed_names.insert(relation.relname.clone());
            }
            return;
        }
        self.created.changed_names.insert(relation.relname.clone());
        let content = if if_absent && !told { RowOrigin::Unsure } else { RowOrigin::Own };
        // If a view of this name is still there after all, IF NOT EXISTS leaves it in place.
        let was_hooked = self.created.had_write_hooks(&relation.relname)
            || resolver.names.temp_with_code.contains(&relation.relname);
        let has_write_hooks = has_write_hooks || if_absent && was_hooked;
        self.created.insert(
            &schema,
            &relation.relname,
            CreatedRelation { content, has_write_hooks },
        );
        collector.record_relation_shadowing(&schema, &relation.relname, resolver, clause);
    }

    /// Returns the relation created by this query string that a name may refer to.
    pub(crate) fn find_created_relation(
        &self,
        schema: &str,
        name: &str,
        resolver: &NameResolver<'_>,
    ) -> Option<CreatedRelation> {
        if self.created.is_empty() {
            return None;
        }
        let path = known_search_path(&resolver.names, self.names_changed || self.creates_schema);
        self.created.get(schema, name, path.as_deref())
    }

    /// Returns the schema of the relation created by this query string that an unqualified name
    /// refers to.
    pub(crate) fn created_relation_schema(
        &self,
        name: &str,
        resolver: &NameResolver<'_>,
    ) -> Option<String> {
        if self.created.is_empty() {
            return None;
        }
        let path = known_search_path(&resolver.names, self.names_changed || self.creates_schema);
        self.created.schema_of(name, path.as_deref()).map(str::to_owned)
    }

    /// Records a read of a relation that this query string created.
    pub(crate) fn record_created_relation_read(
        &self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        let made = self.find_created_relation(&relation.schemaname, &relation.relname, resolver);
        if made.is_some_and(|m| m.content == RowOrigin::Unsure) {
            collector.mark_opaque(OpaqueReason::UnknownRelation(relation.relname.clone()));
        }
    }

    /// Records a write to a relation that this query string created.
    pub(crate) fn record_created_relation_write(
        &self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        let made = self.find_created_relation(&relation.schemaname, &relation.relname, resolver);
        if made.is_some_and(|m| m.has_write_hooks) {
            let name = format!("view definition or triggers of {}", relation.relname);
            collector.mark_opaque(OpaqueReason::UntrustedFunction(name));
        }
    }

    /// Returns true if an earlier statement of the query string changed name resolution or any
    /// definition.
    pub(crate) fn is_name_resolution_stale(&self, resolver: &NameResolver<'_>) -> bool {
        self.names_changed || self.has_earlier_ddl(resolver)
    }

    /// Returns true if an earlier statement of the query string created, altered or dropped
    /// anything.
    pub(crate) fn has_earlier_ddl(&self, resolver: &NameResolver<'_>) -> bool {
        self.definitions_changed
            || self.creates_schema
            || self.dropped
            || !self.created.is_empty()
            || !self.created_functions.is_empty()
            || resolver.catalog.has_changes()
    }

    /// Records a catalog change that cannot be tracked.
    pub(crate) fn invalidate_catalog(
        &mut self,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        if !clause.is_plan_only {
            collector.add_session_effect(SessionEffect::Definitions);
            self.definitions_changed = true;
        }
    }

    /// Records that a new relation is modelled on `from`, and returns `from` if it is known.
    pub(crate) fn record_definition_copied_from(
        &mut self,
        from: &pb::RangeVar,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) -> Option<Relation> {
        let found = collector.record_relation_use(from, resolver, self, clause);
        self.record_inherited_code(found.as_ref(), resolver, collector, clause);
        found
    }

    /// Records that another relation gets the defaults, checks and triggers of `from`, which cannot
    /// be tracked there.
    pub(crate) fn record_inherited_code(
        &mut self,
        from: Option<&Relation>,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        if from.is_some_and(|from| resolver.catalog.hooks(from.oid).next().is_some()) {
            self.invalidate_catalog(collector, clause);
        }
    }

    /// Records the new definition of a relation in the snapshot. `None` means that it was dropped.
    pub(crate) fn update_overlay(
        &mut self,
        oid: u32,
        relation: Option<Relation>,
        resolver: &NameResolver<'_>,
        clause: &ClauseContext,
    ) {
        if !clause.is_plan_only && !resolver.catalog.record_change(oid, relation) {
            self.definitions_changed = true;
        }
    }

    /// Analyses DDL that does not change the meaning of any name in the query string. Returns false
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
                self.creates_schema = true;
            }
            NodeEnum::CreateEnumStmt(create) => {
                collector.add_kind(Kind::Create, clause);
                collector.record_creation_schema(&create.type_name);
                collector.facts.defines.insert(parse::strings(&create.type_name).join("."));
            }
            NodeEnum::CompositeTypeStmt(create) => {
                collector.add_kind(Kind::Create, clause);
                if let Some(relation) = &create.typevar {
                    self.record_new_relation(relation, false, false, resolver, collector, clause);
                }
            }
            NodeEnum::CreateRangeStmt(create) if multirange_name(&create.params).is_some() => {
                collector.add_kind(Kind::Create, clause);
                collector.record_creation_schema(&create.type_name);
                collector.facts.defines.insert(parse::strings(&create.type_name).join("."));
                // Each of the two types comes with functions of its name.
                let multirange = multirange_name(&create.params).flatten();
                if let Some(name) = parse::strings(&create.type_name).pop() {
                    self.created_functions.insert(name.replacen("range", "multirange", 1));
                    self.created_functions.insert(format!("{name}_multirange"));
                    self.created_functions.insert(name);
                }
                self.created_functions.extend(multirange);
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
        collector.add_kind(
            if self.drops_only_temporary(drop, resolver) { Kind::Discard } else { Kind::Drop },
            clause,
        );
        let cascade = drop.behavior() == pb::DropBehavior::DropCascade;
        let kind = drop.remove_type();
        // PostgreSQL resolves all names before it drops anything.
        let listed = drop.objects.iter().enumerate();
        let schemas: Vec<_> = listed
            .map(|(at, it)| {
                qualify::qualify_drop_or_comment_target(
                    resolver,
                    at,
                    kind,
                    Some(it),
                    self,
                    collector,
                    clause,
                )
            })
            .collect();
        for (object, schema) in drop.objects.iter().zip(schemas) {
            collector.record_object_name(Some(object));
            if let (true, Some(NodeEnum::List(list))) = (is_relation_kind(kind), &object.node) {
                let name = parse::strings(&list.items);
                match name.as_slice() {
                    [name] => self.track_relation_drop(
                        &schema.unwrap_or_default(),
                        name,
                        cascade,
                        resolver,
                        collector,
                        clause,
                    ),
                    [.., schema, name] => {
                        self.track_relation_drop(schema, name, cascade, resolver, collector, clause)
                    }
                    [] => {}
                }
            } else if cascade {
                // Any dependent object is dropped too.
                self.invalidate_catalog(collector, clause);
            }
            if let (O::ObjectSchema, Some(NodeEnum::String(schema))) = (kind, &object.node) {
                let members = resolver.catalog.relations().filter(|it| it.schema == schema.sval);
                self.created.changed_names.extend(members.map(|it| it.name.clone()));
            }
        }
        let followed = Self::can_track_drop(kind);
        self.dropped |= !clause.is_plan_only;
        collector.add_session_effect(SessionEffect::Names);
        if followed {
            collector.record_additive_ddl(clause)
        } else {
            self.invalidate_catalog(collector, clause)
        }
    }

    fn can_track_drop(kind: pb::ObjectType) -> bool {
        use pb::ObjectType as O;
        is_relation_kind(kind)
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
            )
    }

    fn track_relation_drop(
        &mut self,
        schema: &str,
        name: &str,
        cascade: bool,
        resolver: &mut NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        qualify::refuse_numbered_temp_schema(collector, schema);
        let found = resolver.names.resolve_relation_name(resolver.catalog, schema, name);
        let moved = self.names_changed && schema.is_empty();
        if clause.is_plan_only {
            return;
        }
        let made = self.find_created_relation(schema, name, resolver).is_some();
        if moved || self.definitions_changed || (made && found != ResolvedRelation::Unknown) {
            collector.record_stale_name(name);
        }
        match found {
            ResolvedRelation::Relation(found) => {
                // Dropping a view does not write its base relation.
                collector.record_write_to_one_relation(found, &all_columns(Some(found)));
                // Stored code may find another relation of this name from now on.
                self.created.changed_names.insert(found.name.clone());
                if cascade || !resolver.catalog.children(found.oid).is_empty() {
                    self.invalidate_catalog(collector, clause);
                }
                self.update_overlay(found.oid, None, resolver, clause);
            }
            ResolvedRelation::Temporary if cascade => self.invalidate_catalog(collector, clause),
            ResolvedRelation::Temporary => {
                resolver.names.to_mut().temp_relations.retain(|t| t != name)
            }
            ResolvedRelation::Unknown if made => {
                if cascade || remove_created_relation(self, schema, name, resolver).is_none() {
                    self.invalidate_catalog(collector, clause);
                }
            }
            ResolvedRelation::System(_) | ResolvedRelation::Unknown => {}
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
        let (schema, name) = (schema.to_owned(), name.to_owned());
        self.created.changed_names.insert(name.clone());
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
        let members: Vec<&Relation> =
            resolver.catalog.relations().filter(|relation| relation.schema == from).collect();
        members.into_iter().for_each(|relation| {
            self.record_relation_move(relation, to, &relation.name, collector)
        });
    }

    /// Tracks ATTACH PARTITION. A partition that this query string created holds nothing that the
    /// parent's masks would hide.
    pub(crate) fn track_attach_partition(
        &mut self,
        command: &pb::AlterTableCmd,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        let child = command.def.as_deref().and_then(|d| match &d.node {
            Some(NodeEnum::PartitionCmd(part)) => part.name.as_ref(),
            _ => None,
        });
        let made =
            child.and_then(|c| self.find_created_relation(&c.schemaname, &c.relname, resolver));
        let unknown = child.is_some_and(|c| {
            resolver.names.resolve_relation_name(resolver.catalog, &c.schemaname, &c.relname)
                == ResolvedRelation::Unknown
        });
        match made {
            Some(CreatedRelation { content: RowOrigin::Own, has_write_hooks: false })
                if unknown =>
            {
                collector.record_additive_ddl(clause);
            }
            _ => self.invalidate_catalog(collector, clause),
        }
    }

    /// Records that writes to a relation run a trigger from now on.
    pub(crate) fn record_new_trigger(
        &mut self,
        relation: &pb::RangeVar,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        clause: &ClauseContext,
    ) {
        self.created.mark_write_hook(&relation.schemaname, &relation.relname);
        let found = resolver.names.resolve_relation_name(
            resolver.catalog,
            &relation.schemaname,
            &relation.relname,
        );
        if let ResolvedRelation::Relation(found) = found {
            // The new trigger is not analysed, so any later use of the relation is unknown.
            let hidden = CreatedRelation { content: RowOrigin::Unsure, has_write_hooks: true };
            for member in relatives_sharing_rows(resolver.catalog, found, false) {
                self.created.insert(&member.schema, &member.name, hidden);
            }
        }
        collector.record_additive_ddl(clause);
    }
}

impl FactCollector {
    /// Records a catalog change that does not affect the names in this query string.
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

impl NameResolver<'_> {
    /// Refuses a new column whose name already has a mask, because the column's type is unknown to
    /// the mask.
    pub(crate) fn refuse_new_masked_column(
        &self,
        relation: &Relation,
        column: &str,
        rewriter: &mut MaskRewriter<'_>,
    ) {
        let Some(masks) = rewriter.masks else { return };
        let members = relatives_sharing_rows(self.catalog, relation, false);
        let masked = |r: &&Relation| {
            masks.masks_of_relation(&r.schema, &r.name).is_some_and(|m| m.contains_key(column))
        };
        if members.iter().any(masked) {
            rewriter.refuse_rewrite(format!(
                "{}.{column}: a new column cannot take the name of a masked column",
                relation.name
            ));
        }
    }
}

fn known_search_path(names: &NameContext, has_changed: bool) -> Option<Vec<&str>> {
    (!has_changed).then(|| names.effective_path().collect())
}

/// Removes the created relation that a name refers to, and returns it with its schema.
pub(crate) fn remove_created_relation(
    script: &mut ScriptEffects,
    schema: &str,
    name: &str,
    resolver: &NameResolver<'_>,
) -> Option<(String, CreatedRelation)> {
    let path = known_search_path(&resolver.names, script.names_changed || script.creates_schema);
    script.created.remove(schema, name, path.as_deref())
}
