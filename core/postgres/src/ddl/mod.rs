//! Analyses DDL statements.

pub(crate) mod alter_table;
pub(crate) mod catalog_changes;
pub(crate) mod ddl_over_masked;
mod definitions;
pub(crate) mod deployment_guard;
pub(crate) mod do_blocks;
pub(crate) mod foreign_tables;
pub(crate) mod implicit_alter;
pub(crate) mod new_relations;
mod renames;
mod row_hooks;
mod statement_kinds;
mod stored_code;
pub(crate) mod temporary_relations;
pub(crate) mod type_widening;

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use statement_kinds::rowless_statement_kind;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::SessionEffect;
use writ_model::implicit_code::RelationConstraintKind;
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::state::DataRetention;
use crate::analyzer::{Analyzer, FactCollector, NameResolver};
use crate::names::scope::{RangeEntry, all_columns, relatives_sharing_rows};
use crate::names::search_path::ResolvedRelation;
use crate::resolve::qualify;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

impl Analyzer<'_> {
    /// Walks expressions over the rows of one relation, as in CHECK, USING and index expressions.
    pub(crate) fn with_relation_scope(
        &mut self,
        relation: Option<&pb::RangeVar>,
        keeping: DataRetention,
        work: impl FnOnce(&mut Self),
    ) {
        let target = relation.map(|relation| {
            let (_, entry) = self.collector.resolve_target(
                relation,
                &mut self.resolver,
                &self.script,
                &self.clause,
            );
            entry
        });

        self.with_query_level(|walk| {
            if let Some(target) = target {
                for alias in ["old", "new"] {
                    let entry = RangeEntry {
                        alias: alias.to_owned(),
                        unqualified: false,
                        ..target.clone()
                    };
                    walk.resolver.push_entry(entry);
                }
                walk.resolver.push_entry(target);
            }
            walk.with_retention(keeping, work);
        });
    }

    /// Analyses expressions whose columns are new or belong to no relation in the snapshot.
    fn with_unknown_columns(&mut self, work: impl FnOnce(&mut Self)) {
        self.with_query_level(|walk| {
            walk.resolver.push_entry(RangeEntry::derived("value"));
            work(walk);
        });
    }

    /// Analyses a statement that creates, alters or drops an object.
    pub(crate) fn analyze_ddl(&mut self, node: &mut Node) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.check_remote_source_ddl(node.node.as_ref(), resolver, clause);
        script.changes_permanent |=
            temporary_relations::may_change_permanent_objects(node, resolver, clause);
        stored_code::analyze_and_record_stored_code(self, node, |walk, node| {
            walk.analyze_relation_ddl(node)
        });
    }

    /// Analyses DDL for relations, and passes any other DDL on.
    fn analyze_relation_ddl(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreateStmt(create)) => self.analyze_create_table(create),
            Some(NodeEnum::CreateForeignTableStmt(create)) => {
                if let Some(base) = create.base_stmt.as_mut() {
                    // A foreign table already has rows.
                    base.if_not_exists = true;
                    self.analyze_create_table(base);
                }
            }
            Some(NodeEnum::CreateTableAsStmt(create)) => self.analyze_create_as(create),
            Some(NodeEnum::ViewStmt(view)) => self.analyze_create_view(view),
            Some(NodeEnum::IndexStmt(index)) => self.analyze_create_index(index),
            Some(NodeEnum::AlterTableStmt(alter)) => self.analyze_alter_table(alter),
            Some(NodeEnum::DropStmt(drop)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                script.analyze_drop(drop, resolver, collector, clause);
            }
            Some(NodeEnum::GrantStmt(grant)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                collector.add_kind(Kind::Grant, clause);
                for object in &grant.objects {
                    collector.record_object_name(Some(object));
                    let Some(NodeEnum::RangeVar(relation)) = &object.node else { continue };
                    let found = resolver.names.resolve_relation_name(
                        resolver.catalog,
                        &relation.schemaname,
                        &relation.relname,
                    );
                    resolver.qualify_relation(relation, found, script, collector, clause);
                }
                collector.invalidate_name_resolution(script);
            }
            Some(NodeEnum::CreateSeqStmt(create)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                collector.add_kind(Kind::Create, clause);
                if let Some(sequence) = &create.sequence {
                    script.record_new_relation(
                        sequence,
                        create.if_not_exists,
                        resolver,
                        collector,
                        clause,
                    );
                }
            }
            Some(NodeEnum::AlterSeqStmt(alter)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                self.record_altered_relation(alter.sequence.as_ref(), false);
            }
            _ => self.analyze_metadata_change(node),
        }
    }

    fn analyze_create_view(&mut self, view: &mut pb::ViewStmt) {
        let Self { resolver, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.add_session_effect(SessionEffect::Names);

        let temporary_before = resolver.qualifiers.temporary_uses;
        self.with_retention(DataRetention::Code, |walk| view.query.children(walk));

        let Self { resolver, script, collector, clause, .. } = self;
        if let Some(mut relation) = view.view.clone() {
            // A view over a temporary relation is temporary without saying so, unless
            // PostgreSQL finds that it does not need the relation. The qualifier settles it.
            if resolver.qualifiers.temporary_uses > temporary_before
                && relation.schemaname.is_empty()
            {
                qualify::add_qualifier(resolver, relation.location, "pg_temp", script, clause);
                relation.relpersistence = "t".to_owned();
            }
            if view.replace && relation.relpersistence != "t" {
                collector.record_implicit_alter(&relation, resolver, clause);
            }
            script.record_new_view(&relation, resolver, collector, clause);
        }
    }

    /// Analyses a statement that changes an object's name, schema, owner, comment or security
    /// label.
    fn analyze_metadata_change(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::RenameStmt(rename)) => self.analyze_rename(rename),
            Some(NodeEnum::AlterObjectSchemaStmt(alter)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                let moved =
                    self.record_altered_relation(alter.relation.as_ref(), self.clause.in_body);
                let Self { resolver, script, collector, clause, .. } = self;
                if let Some(relation) = &moved {
                    script.record_relation_move(
                        relation,
                        &alter.newschema,
                        &relation.name,
                        collector,
                    );
                    collector.record_relation_shadowing(
                        &alter.newschema,
                        &relation.name,
                        resolver,
                        clause,
                    );
                }
                collector.record_object_name(alter.object.as_deref());
                script.record_redefinition(collector, clause);
            }
            Some(NodeEnum::AlterOwnerStmt(alter)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                self.record_altered_relation(alter.relation.as_ref(), false);
                let Self { collector, clause, .. } = self;
                collector.record_object_name(alter.object.as_deref());
                collector.record_additive_ddl(clause);
            }
            Some(NodeEnum::CommentStmt(comment)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                collector.add_kind(Kind::Alter, clause);
                collector.record_object_name(comment.object.as_deref());
                let _ = qualify::qualify_drop_or_comment_target(
                    resolver,
                    0,
                    comment.objtype(),
                    comment.object.as_deref(),
                    script,
                    collector,
                    clause,
                );
            }
            Some(NodeEnum::SecLabelStmt(label)) => {
                let Self { collector, clause, .. } = self;
                collector.add_kind(Kind::Alter, clause);
                collector.record_object_name(label.object.as_deref());
            }
            _ => self.analyze_non_relation_ddl(node),
        }
    }

    fn analyze_create_table(&mut self, create: &mut pb::CreateStmt) {
        self.collector.add_kind(Kind::Create, &self.clause);
        for parent in &create.inh_relations {
            if let Some(NodeEnum::RangeVar(parent)) = &parent.node {
                let Self { resolver, script, collector, clause, .. } = self;
                let found = collector.record_relation_use(parent, resolver, script, clause);
                if create.partbound.is_some() {
                    self.record_default_partition_scan(found.as_ref());
                }
            }
        }

        // Resolve LIKE first: the new table may have the same unqualified name as its source.
        let is_like_clause =
            |element: &Node| matches!(element.node, Some(NodeEnum::TableLikeClause(_)));
        for element in &mut create.table_elts {
            if is_like_clause(element) {
                self.analyze_table_element(element);
            }
        }
        self.code.record_column_types(&create.table_elts);
        create.of_typename.children(self);

        let Self { resolver, script, collector, clause, .. } = self;
        collector.check_temp_inheritance(create);
        collector.record_parent_alter(create, resolver, clause);
        if let Some(relation) = &create.relation {
            for element in create.table_elts.iter().chain(&create.constraints) {
                script
                    .record_key_and_sequence_names(relation, element, resolver, collector, clause);
            }
            script.record_new_relation(relation, create.if_not_exists, resolver, collector, clause);
        }

        self.with_unknown_columns(|walk| {
            for element in &mut create.table_elts {
                if !is_like_clause(element) {
                    walk.analyze_table_element(element);
                }
            }
        });
        self.analyze_table_elements(&mut create.constraints);
        self.with_unknown_columns(|walk| {
            create.partbound.children(walk);
            create.partspec.children(walk);
            create.options.children(walk);
        });
    }

    fn analyze_table_elements(&mut self, elements: &mut [Node]) {
        self.with_unknown_columns(|walk| {
            for element in elements {
                walk.analyze_table_element(element);
            }
        });
    }

    /// Analyses a column, a constraint or a LIKE clause in a table definition.
    pub(crate) fn analyze_table_element(&mut self, element: &mut Node) {
        let Self { resolver, script, collector, clause, .. } = self;
        match element.node.as_mut() {
            Some(NodeEnum::ColumnDef(column)) => {
                column.raw_default.children(self);
                for constraint in &mut column.constraints {
                    self.analyze_table_element(constraint);
                }
            }
            Some(NodeEnum::Constraint(constraint)) => {
                if let Some(referenced) = constraint.pktable.as_ref() {
                    let found = collector.record_relation_use(referenced, resolver, script, clause);
                    // A foreign key reveals whether a value exists in the referenced column.
                    let named = parse::strings(&constraint.pk_attrs);
                    let columns = if named.is_empty() {
                        resolver.primary_key_columns(found.as_ref())
                    } else {
                        named
                    };
                    self.with_retention(DataRetention::Code, |walk| {
                        walk.record_unmaskable_read(found.as_ref(), &columns)
                    });
                }
                constraint.raw_expr.children(self);
                constraint.where_clause.children(self);
                constraint.exclusions.children(self);
            }
            Some(NodeEnum::TableLikeClause(like)) => {
                if let Some(relation) = &like.relation {
                    collector.record_relation_use(relation, resolver, script, clause);
                }
            }
            Some(NodeEnum::PartitionCmd(part)) => {
                if let Some(relation) = &part.name {
                    collector.record_relation_use(relation, resolver, script, clause);
                }
                self.with_unknown_columns(|walk| part.bound.children(walk));
            }
            _ => self.node(element),
        }
    }

    fn analyze_create_as(&mut self, create: &mut pb::CreateTableAsStmt) {
        let Self { collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.record_persisted_rows(true, clause);
        let stored = create.objtype() == pb::ObjectType::ObjectMatview;
        let query = create.query.as_deref_mut();
        let run = |walk: &mut Analyzer<'_>| match query {
            Some(Node { node: Some(NodeEnum::SelectStmt(select)) }) => walk.analyze_select(select),
            Some(query) => walk.analyze_statement(query),
            None => walk.collector.mark_opaque(OpaqueReason::UnknownNode("no query".into())),
        };
        if stored {
            self.with_retention(DataRetention::Rows, run);
        } else {
            run(self);
        }
        if let Some(into) = create.into.as_mut() {
            self.record_into_clause(into, create.if_not_exists);
        }
    }

    fn analyze_create_index(&mut self, index: &mut pb::IndexStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(index.idxname.clone());
        collector.add_session_effect(SessionEffect::Definitions);

        let Some(relation) = index.relation.clone() else { return };
        if temporary_relations::is_temporary(&relation.schemaname, &relation.relname, resolver) {
            temporary_relations::check_temporary_name(&index.idxname, resolver, collector);
        }

        let found = collector.record_relation_use(&relation, resolver, script, clause);
        if index.unique {
            // The error on a duplicate shows the value.
            let named = index.index_params.iter().filter_map(|p| match &p.node {
                Some(NodeEnum::IndexElem(element)) => Some(element.name.clone()),
                _ => None,
            });
            let named: Vec<String> = named.collect();
            self.with_retention(DataRetention::Code, |walk| {
                walk.record_unmaskable_read(found.as_ref(), &named)
            });
        }

        let Self { resolver, script, collector, clause, .. } = self;
        if let Some(found) = &found {
            collector.record_index_order(found, index, clause);
        }
        script.record_alter_if_index_can_reject(&relation, index, resolver, collector, clause);

        let computed = index.index_params.iter().filter_map(|part| match &part.node {
            Some(NodeEnum::IndexElem(element)) => element.expr.as_deref(),
            _ => None,
        });
        let keeping = DataRetention::for_expressions(computed.chain(index.where_clause.as_deref()));
        self.with_relation_scope(Some(&relation), keeping, |walk| {
            index.index_params.children(walk);
            index.where_clause.children(walk);
        });
    }

    /// Records the reads caused by a new partition. PostgreSQL checks that no row of the default
    /// partition belongs in it.
    pub(crate) fn record_default_partition_scan(&mut self, parent: Option<&Relation>) {
        let Some(parent) = parent else { return };
        let keys = self.resolver.catalog.constraints(parent.oid);
        let asked: BTreeSet<i16> = keys
            .filter(|k| {
                k.kind == RelationConstraintKind::DefaultPartition && k.relation == parent.oid
            })
            .flat_map(|key| key.columns.iter().copied())
            .collect();
        let columns = parent.columns.iter().filter(|column| asked.contains(&column.number));
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        if !columns.is_empty() {
            self.record_unmaskable_read(Some(parent), &columns);
        }
    }

    /// Records an altered relation. `renames` is true if its columns may have other names
    /// afterwards.
    pub(crate) fn record_altered_relation(
        &mut self,
        relation: Option<&pb::RangeVar>,
        renames: bool,
    ) -> Option<Relation> {
        let Self { resolver, script, collector, clause, .. } = self;
        let relation = relation?;
        qualify::refuse_numbered_temp_schema(collector, &relation.schemaname);
        collector.facts.defines.insert(relation.relname.clone());
        script.changed_names.insert(relation.relname.clone());

        let found = collector.record_relation_use(relation, resolver, script, clause)?;
        if clause.is_plan_only {
            collector.record_read(&found, &[], false, resolver, clause);
        } else {
            let members = relatives_sharing_rows(resolver.catalog, &found, false);
            script.changed_names.extend(members.iter().map(|it| it.name.clone()));
            collector.record_inheritance_tree_ddl(&found, resolver);
        }

        if renames {
            self.record_unmaskable_read(Some(&found), &all_columns(Some(&found)));
        }
        Some(found)
    }

    /// Analyses DDL for code, roles and other objects that are not relations.
    fn analyze_non_relation_ddl(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreateFunctionStmt(create)) => self.analyze_create_function(create),
            Some(NodeEnum::CreateSchemaStmt(create)) if !create.schema_elts.is_empty() => {
                let Self { script, collector, clause, .. } = self;
                collector.add_kind(Kind::Create, clause);
                collector.add_kind(Kind::Unknown, clause);
                collector.mark_opaque(OpaqueReason::UnknownNode(
                    "CREATE SCHEMA with objects inside it".into(),
                ));
                let description = format!("the objects in schema {}", create.schemaname);
                collector.facts.ddl.code.insert(description);
                collector.invalidate_name_resolution(script);
                script.record_redefinition(collector, clause);
            }
            Some(NodeEnum::CreateStatsStmt(stats)) => self.analyze_create_stats(stats),
            Some(NodeEnum::CreateDomainStmt(create)) => {
                let Self { collector, clause, .. } = self;
                collector.add_kind(Kind::Create, clause);
                collector.facts.defines.insert(parse::strings(&create.domainname).join("."));
                collector.record_creation_schema(&create.domainname);
                self.analyze_table_elements(&mut create.constraints);
                self.collector.record_additive_ddl(&self.clause);
            }
            Some(NodeEnum::AlterDomainStmt(alter)) => {
                let Self { collector, clause, .. } = self;
                collector.add_kind(Kind::Alter, clause);
                collector.facts.defines.insert(parse::strings(&alter.type_name).join("."));
                // ADD CONSTRAINT, VALIDATE CONSTRAINT and SET NOT NULL read all existing values.
                if matches!(alter.subtype.as_str(), "C" | "V" | "O") {
                    self.record_domain_recheck(&parse::strings(&alter.type_name));
                }
                if let Some(definition) = alter.def.as_deref_mut() {
                    self.with_unknown_columns(|walk| walk.analyze_table_element(definition));
                }
                self.script.record_redefinition(&mut self.collector, &self.clause);
            }
            Some(
                NodeEnum::CreatePolicyStmt(_)
                | NodeEnum::AlterPolicyStmt(_)
                | NodeEnum::CreateTrigStmt(_)
                | NodeEnum::RuleStmt(_),
            ) => self.analyze_policy_trigger_or_rule(node),
            Some(other) => {
                let Self { resolver, script, collector, clause, .. } = self;
                collector.record_ddl_settings(other, clause);
                let is_additive = script.analyze_additive_ddl(other, resolver, collector, clause);
                if is_additive {
                    return;
                }

                let extension_kind = resolver.kind_if_extension_installed(other);
                if let Some(kind) = extension_kind.or_else(|| rowless_statement_kind(other)) {
                    collector.add_kind(kind, clause);
                    collector.invalidate_name_resolution(script);
                    script.record_redefinition(collector, clause);
                } else {
                    collector.add_kind(Kind::Unknown, clause);
                    collector.mark_opaque(OpaqueReason::UnknownNode("a statement".into()));
                }
            }
            None => {}
        }
    }

    fn analyze_create_function(&mut self, create: &mut pb::CreateFunctionStmt) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(parse::strings(&create.funcname).join("."));

        let name = parse::strings(&create.funcname).pop().unwrap_or_default();
        let exists =
            resolver.catalog.functions_named(&name).any(|function| function.oid >= FIRST_USER_OID);
        if create.replace && exists {
            collector.add_kind(Kind::Alter, clause);
        }

        script.has_ddl = true;
        collector.record_function_settings(&create.options, clause);
        collector.record_creation_schema(&create.funcname);
        // The constraints of the return type apply to its results.
        if let Some(return_type) = &create.return_type {
            code.record_type_use(return_type, resolver, collector);
        }

        self.with_unknown_columns(|walk| {
            walk.with_retention(DataRetention::Rows, |walk| {
                create.parameters.children(walk);
                create.sql_body.children(walk);
            });
        });
        self.collector.record_additive_ddl(&self.clause);
    }

    fn analyze_create_stats(&mut self, stats: &mut pb::CreateStatsStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(parse::strings(&stats.defnames).join("."));
        collector.record_creation_schema(&stats.defnames);
        collector.record_relation_uses(&stats.relations.clone(), resolver, script, clause);
        let table = stats.relations.first().and_then(|n| match &n.node {
            Some(NodeEnum::RangeVar(r)) => Some(r.clone()),
            _ => None,
        });
        if let Some(table) = &table {
            collector.record_alter_if_stats_can_fail(table, stats, resolver, clause);
        }
        self.with_relation_scope(table.as_ref(), DataRetention::Rows, |walk| {
            stats.exprs.children(walk)
        });
        self.collector.add_session_effect(SessionEffect::Definitions);
    }
}

impl FactCollector {
    /// Records the schema of a new object. The first object in the temporary schema creates that
    /// schema.
    pub(crate) fn record_creation_schema(&mut self, name: &[Node]) {
        if parse::strings(name).first().is_some_and(|schema| schema.starts_with("pg_temp")) {
            self.add_session_effect(SessionEffect::Names);
        }
    }

    /// Records the name of a defined object, in any of the forms that the grammar uses.
    pub(crate) fn record_object_name(&mut self, object: Option<&Node>) {
        let name = match object.and_then(|o| o.node.as_ref()) {
            Some(NodeEnum::List(list)) => parse::strings(&list.items).join("."),
            Some(NodeEnum::String(name)) => name.sval.clone(),
            Some(NodeEnum::RangeVar(r)) if r.schemaname.is_empty() => r.relname.clone(),
            Some(NodeEnum::RangeVar(r)) => format!("{}.{}", r.schemaname, r.relname),
            Some(NodeEnum::ObjectWithArgs(o)) => parse::strings(&o.objname).join("."),
            Some(NodeEnum::TypeName(t)) => parse::strings(&t.names).join("."),
            _ => return,
        };
        self.facts.defines.insert(name);
    }
}

impl NameResolver<'_> {
    /// Returns the columns of a relation's primary key, which a foreign key references by default.
    /// Returns all columns if the key is unknown.
    fn primary_key_columns(&self, relation: Option<&Relation>) -> Vec<String> {
        let Some(relation) = relation else { return Vec::new() };
        let mut keys =
            self.catalog.constraints(relation.oid).filter(|k| k.relation == relation.oid);
        let Some(key) = keys.find(|k| k.kind == RelationConstraintKind::Primary) else {
            return all_columns(Some(relation));
        };
        let columns = relation.columns.iter().filter(|c| key.columns.contains(&c.number));
        columns.map(|column| column.name.clone()).collect()
    }
}

impl FactCollector {
    /// Returns true if a statement alters an index, and records its name. The snapshot does not
    /// include indexes.
    pub(crate) fn record_name_if_alter_index(
        &mut self,
        kind: pb::ObjectType,
        relation: Option<&pb::RangeVar>,
        resolver: &NameResolver<'_>,
    ) -> bool {
        if kind != pb::ObjectType::ObjectIndex {
            return false;
        }

        let Some(relation) = relation else { return false };
        self.facts.defines.insert(relation.relname.clone());

        // ALTER INDEX … RENAME takes any relation. An index's name cannot be qualified, so it must not
        // be that of a relation in any schema.
        let schema = &relation.schemaname;
        let name = &relation.relname;
        qualify::refuse_numbered_temp_schema(self, schema);
        let may_be_another = match schema.as_str() {
            "" => qualify::is_relation_name_in_use(resolver, name),
            _ => {
                resolver.names.resolve_relation_name(resolver.catalog, schema, name)
                    != ResolvedRelation::Unknown
            }
        };
        !may_be_another
    }
}
