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
use crate::analyzer::{Analyzer, ClauseContext, FactCollector, NameResolver, ScriptEffects};
use crate::names::scope::{RangeEntry, all_columns, relatives_sharing_rows};
use crate::names::search_path::ResolvedRelation;
use crate::resolve::qualify;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

impl Analyzer<'_> {
    /// Runs `work` so that column names resolve to the columns of `relation`, as they do in CHECK,
    /// USING and index expressions. With `None`, no columns are added to the scope.
    ///
    /// `retention` says what becomes of the values that `work` reads, such as whether they are
    /// stored.
    pub(crate) fn with_relation_scope(
        &mut self,
        relation: Option<&pb::RangeVar>,
        retention: DataRetention,
        work: impl FnOnce(&mut Self),
    ) {
        let Self { resolver, script, collector, clause, .. } = self;
        let mut target = None;
        if let Some(relation) = relation {
            let (_, entry) = collector.resolve_target(relation, resolver, script, clause);
            target = Some(entry);
        }

        // The entries that are pushed here are removed again when the closure returns.
        self.with_query_level(|walk| {
            if let Some(target) = target {
                // Triggers and rules can also refer to the row as OLD or NEW. An unqualified column
                // name never refers to those two.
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

            walk.with_retention(retention, work);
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
        let Self { resolver, script, collector, clause, .. } = self;
        match node.node.as_mut() {
            Some(NodeEnum::CreateStmt(create)) => self.analyze_create_table(create),
            Some(NodeEnum::CreateForeignTableStmt(create)) => {
                if let Some(table) = create.base_stmt.as_mut() {
                    // A foreign table already has rows, so it must not be recorded as a new table.
                    // IF NOT EXISTS has that effect on the analysis.
                    table.if_not_exists = true;
                    self.analyze_create_table(table);
                }
            }
            Some(NodeEnum::CreateTableAsStmt(create)) => self.analyze_create_as(create),
            Some(NodeEnum::ViewStmt(view)) => self.analyze_create_view(view),
            Some(NodeEnum::IndexStmt(index)) => self.analyze_create_index(index),
            Some(NodeEnum::AlterTableStmt(alter)) => self.analyze_alter_table(alter),
            Some(NodeEnum::DropStmt(drop)) => {
                script.analyze_drop(drop, resolver, collector, clause)
            }
            Some(NodeEnum::GrantStmt(grant)) => {
                analyze_grant(grant, resolver, script, collector, clause);
            }
            Some(NodeEnum::CreateSeqStmt(create)) => {
                collector.add_kind(Kind::Create, clause);
                if let Some(name) = &create.sequence {
                    let if_not_exists = create.if_not_exists;
                    script.record_new_relation(name, if_not_exists, resolver, collector, clause);
                }
            }
            Some(NodeEnum::AlterSeqStmt(alter)) => {
                collector.add_kind(Kind::Alter, clause);
                let renames_columns = false;
                self.record_altered_relation(alter.sequence.as_ref(), renames_columns);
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
    /// label, and records its kind and the objects that it affects. Passes any other DDL to the
    /// next analyser.
    fn analyze_metadata_change(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::RenameStmt(rename)) => self.analyze_rename(rename),
            Some(NodeEnum::AlterObjectSchemaStmt(alter)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                // Masks apply by name. In a function body, later statements could read the moved
                // table unmasked under its new schema, so the move counts as renaming its columns.
                let renames_columns = self.clause.in_body;
                let moved = self.record_altered_relation(alter.relation.as_ref(), renames_columns);

                // A moved relation must keep its masks, and it can hide another relation.
                let Self { resolver, script, collector, clause, .. } = self;
                if let Some(relation) = &moved {
                    let new_schema = &alter.newschema;
                    let name = &relation.name;
                    script.record_relation_move(relation, new_schema, name, collector);
                    collector.record_relation_shadowing(new_schema, name, resolver, clause);
                }
                collector.record_object_name(alter.object.as_deref());
                // The move can change what the names in function bodies refer to.
                script.record_redefinition(collector, clause);
            }
            Some(NodeEnum::AlterOwnerStmt(alter)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                let renames_columns = false;
                self.record_altered_relation(alter.relation.as_ref(), renames_columns);
                self.collector.record_object_name(alter.object.as_deref());
                self.collector.record_additive_ddl(&self.clause);
            }
            Some(NodeEnum::CommentStmt(comment)) => {
                let Self { resolver, script, collector, clause, .. } = self;
                analyze_comment(comment, resolver, script, collector, clause);
            }
            Some(NodeEnum::SecLabelStmt(label)) => {
                self.collector.add_kind(Kind::Alter, &self.clause);
                self.collector.record_object_name(label.object.as_deref());
            }
            _ => self.analyze_non_relation_ddl(node),
        }
    }

    /// Analyses CREATE TABLE: the relations that it uses, the names that it adds, and its
    /// expressions.
    ///
    /// In the closures, `walk` is this analyser. `children(walk)` analyses the expressions of a
    /// field.
    fn analyze_create_table(&mut self, create: &mut pb::CreateStmt) {
        self.collector.add_kind(Kind::Create, &self.clause);

        // Record the parents that INHERITS or PARTITION OF names. For a new partition, PostgreSQL
        // also scans the rows of the parent's default partition.
        let is_partition = create.partbound.is_some();
        for parent_node in &create.inh_relations {
            let Some(NodeEnum::RangeVar(parent_name)) = &parent_node.node else { continue };
            let Self { resolver, script, collector, clause, .. } = self;
            let parent = collector.record_relation_use(parent_name, resolver, script, clause);
            if is_partition {
                self.record_default_partition_scan(parent.as_ref());
            }
        }

        // Resolve LIKE first: the new table may have the same unqualified name as its source.
        for element in &mut create.table_elts {
            if is_like_clause(element) {
                self.analyze_table_element(element);
            }
        }

        // The types of the columns can run code, such as the constraints of a domain.
        self.code.record_column_types(&create.table_elts);
        create.of_typename.children(self);

        // Record the table before its constraints are analysed, because they can refer to it.
        let Self { resolver, script, collector, clause, .. } = self;
        collector.check_temp_inheritance(create);
        collector.record_parent_alter(create, resolver, clause);
        if let Some(table) = &create.relation {
            for element in create.table_elts.iter().chain(&create.constraints) {
                script.record_key_and_sequence_names(table, element, resolver, collector, clause);
            }
            script.record_new_relation(table, create.if_not_exists, resolver, collector, clause);
        }

        // The remaining expressions use the new table's columns, which are not in the snapshot.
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

    /// Analyses a column, a constraint, a LIKE clause or a partition clause in a table definition.
    /// `children` passes the expressions of a field to this analyser.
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
                // A foreign key reveals whether a value exists in the referenced columns.
                if let Some(referenced) = constraint.pktable.as_ref() {
                    let table = collector.record_relation_use(referenced, resolver, script, clause);

                    // Without a column list, the key references the primary key.
                    let mut columns = parse::strings(&constraint.pk_attrs);
                    if columns.is_empty() {
                        columns = resolver.primary_key_columns(table.as_ref());
                    }
                    // PostgreSQL makes this check on the real values, so no mask can apply.
                    self.with_retention(DataRetention::Code, |walk| {
                        walk.record_unmaskable_read(table.as_ref(), &columns)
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
            Some(NodeEnum::PartitionCmd(partition)) => {
                if let Some(relation) = &partition.name {
                    collector.record_relation_use(relation, resolver, script, clause);
                }
                self.with_unknown_columns(|walk| partition.bound.children(walk));
            }
            // Anything else is a plain expression.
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

    /// Analyses CREATE INDEX. An index is built from the real values of a table, so this also
    /// records what it can reveal about masked columns.
    ///
    /// In the closures, `walk` is this analyser. A `DataRetention` says what becomes of the values
    /// that are read, and `children(walk)` analyses the expressions of a field.
    fn analyze_create_index(&mut self, index: &mut pb::IndexStmt) {
        let Self { resolver, script, collector, clause, .. } = self;
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(index.idxname.clone());
        // The catalog snapshot must be reloaded afterwards.
        collector.add_session_effect(SessionEffect::Definitions);

        // The index of a temporary table is temporary too, so its name can hide another object.
        let Some(relation) = index.relation.clone() else { return };
        if temporary_relations::is_temporary(&relation.schemaname, &relation.relname, resolver) {
            temporary_relations::check_temporary_name(&index.idxname, resolver, collector);
        }

        // A unique index reads its columns, because the error on a duplicate shows the value.
        let table = collector.record_relation_use(&relation, resolver, script, clause);
        if index.unique {
            let key_columns = index_column_names(index);
            self.with_retention(DataRetention::Code, |walk| {
                walk.record_unmaskable_read(table.as_ref(), &key_columns)
            });
        }

        // An index can also expose the order of rows, and reject later writes.
        let Self { resolver, script, collector, clause, .. } = self;
        if let Some(table) = &table {
            collector.record_index_order(table, index, clause);
        }
        script.record_alter_if_index_can_reject(&relation, index, resolver, collector, clause);

        // PostgreSQL evaluates the key expressions and the predicate on every row.
        let retention = DataRetention::for_expressions(index_expressions(index));
        self.with_relation_scope(Some(&relation), retention, |walk| {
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

    /// Records that DDL alters a relation, and returns the relation if the snapshot has it.
    /// `renames_columns` is true if its columns may have other names afterwards.
    pub(crate) fn record_altered_relation(
        &mut self,
        name: Option<&pb::RangeVar>,
        renames_columns: bool,
    ) -> Option<Relation> {
        let Self { resolver, script, collector, clause, .. } = self;
        let name = name?;
        qualify::refuse_numbered_temp_schema(collector, &name.schemaname);
        // Policy sees the name in `defines`. `changed_names` is used to find the stored code that
        // mentions the relation, because the change can affect that code too.
        collector.facts.defines.insert(name.relname.clone());
        script.changed_names.insert(name.relname.clone());

        // The change also counts for the relation's partitions, parents and children.
        let relation = collector.record_relation_use(name, resolver, script, clause)?;
        let skip_descendants = false;
        if clause.is_plan_only {
            // Under EXPLAIN nothing is changed, so the use counts as a read without columns.
            collector.record_read(&relation, &[], skip_descendants, resolver, clause);
        } else {
            for member in relatives_sharing_rows(resolver.catalog, &relation, skip_descendants) {
                script.changed_names.insert(member.name.clone());
            }
            collector.record_inheritance_tree_ddl(&relation, resolver);
        }

        // Masks apply by name, so a column could be read unmasked under its new name. The rename
        // therefore counts as reading the real values of all columns.
        if renames_columns {
            let columns = all_columns(Some(&relation));
            self.record_unmaskable_read(Some(&relation), &columns);
        }
        Some(relation)
    }

    /// Analyses DDL for code, roles and other objects that are not relations.
    fn analyze_non_relation_ddl(&mut self, node: &mut Node) {
        let Self { resolver, script, collector, clause, .. } = self;
        match node.node.as_mut() {
            Some(NodeEnum::CreateFunctionStmt(create)) => self.analyze_create_function(create),
            Some(NodeEnum::CreateSchemaStmt(create)) if !create.schema_elts.is_empty() => {
                record_schema_with_objects(create, script, collector, clause);
            }
            Some(NodeEnum::CreateStatsStmt(stats)) => self.analyze_create_stats(stats),
            Some(NodeEnum::CreateDomainStmt(create)) => {
                collector.add_kind(Kind::Create, clause);
                collector.facts.defines.insert(parse::strings(&create.domainname).join("."));
                collector.record_creation_schema(&create.domainname);

                // A domain's constraints have the same form as those of a column.
                self.analyze_table_elements(&mut create.constraints);
                self.collector.record_additive_ddl(&self.clause);
            }
            Some(NodeEnum::AlterDomainStmt(alter)) => {
                let name_parts = parse::strings(&alter.type_name);
                collector.add_kind(Kind::Alter, clause);
                collector.facts.defines.insert(name_parts.join("."));

                // The subtypes are ADD CONSTRAINT (C), VALIDATE CONSTRAINT (V), SET NOT NULL (O).
                let reads_existing_values = matches!(alter.subtype.as_str(), "C" | "V" | "O");
                if reads_existing_values {
                    self.record_domain_recheck(&name_parts);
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
                analyze_ddl_without_expressions(other, resolver, script, collector, clause)
            }
            None => {}
        }
    }

    /// Analyses CREATE FUNCTION or CREATE PROCEDURE.
    fn analyze_create_function(&mut self, create: &mut pb::CreateFunctionStmt) {
        let Self { resolver, script, collector, code, clause, .. } = self;
        let mut name_parts = parse::strings(&create.funcname);
        collector.add_kind(Kind::Create, clause);
        collector.facts.defines.insert(name_parts.join("."));

        // OR REPLACE can change what other users' calls do, so it counts as an ALTER. Argument
        // types are not compared, so any user-defined function of this name is enough.
        let name = name_parts.pop().unwrap_or_default();
        let exists =
            resolver.catalog.functions_named(&name).any(|function| function.oid >= FIRST_USER_OID);
        if create.replace && exists {
            collector.add_kind(Kind::Alter, clause);
        }

        // A new function can change what the names in other functions' bodies refer to.
        script.has_ddl = true;
        collector.record_function_settings(&create.options, clause);
        collector.record_creation_schema(&create.funcname);

        // The return type can run code on each result, such as the constraints of a domain.
        if let Some(return_type) = &create.return_type {
            code.record_type_use(return_type, resolver, collector);
        }

        // The parameters and an SQL-standard body are part of the parse tree, so `children`
        // analyses their expressions. A reference to a parameter looks like a column of no
        // relation, so unknown columns are accepted. The function could keep whatever it reads
        // (`Rows`).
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
    /// Records the name in an ALTER INDEX statement, and does nothing for any other `kind` of
    /// object.
    ///
    /// Returns true if the name is certain not to be that of a table or a view. The caller can then
    /// skip its checks on relations.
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
        let schema = &relation.schemaname;
        let name = &relation.relname;
        self.facts.defines.insert(name.clone());
        qualify::refuse_numbered_temp_schema(self, schema);

        // PostgreSQL lets ALTER INDEX … RENAME rename any relation. The catalog snapshot has no
        // indexes, so a name that it does have belongs to something else.
        if schema.is_empty() {
            // Writ cannot add a schema to an index's name, so every schema must be searched.
            return !qualify::is_relation_name_in_use(resolver, name);
        }
        let resolved = resolver.names.resolve_relation_name(resolver.catalog, schema, name);
        resolved == ResolvedRelation::Unknown
    }
}

/// Analyses GRANT or REVOKE on objects.
fn analyze_grant(
    grant: &pb::GrantStmt,
    resolver: &mut NameResolver<'_>,
    script: &mut ScriptEffects,
    collector: &mut FactCollector,
    clause: &ClauseContext,
) {
    collector.add_kind(Kind::Grant, clause);
    for object in &grant.objects {
        collector.record_object_name(Some(object));
        let Some(NodeEnum::RangeVar(relation)) = &object.node else { continue };
        let resolved = resolver.names.resolve_relation_name(
            resolver.catalog,
            &relation.schemaname,
            &relation.relname,
        );
        resolver.qualify_relation(relation, resolved, script, collector, clause);
    }
    collector.invalidate_name_resolution(script);
}

/// Records a CREATE SCHEMA that also creates objects. They are not analysed, so it is opaque.
fn record_schema_with_objects(
    create: &pb::CreateSchemaStmt,
    script: &mut ScriptEffects,
    collector: &mut FactCollector,
    clause: &ClauseContext,
) {
    collector.add_kind(Kind::Create, clause);
    collector.add_kind(Kind::Unknown, clause);
    collector.mark_opaque(OpaqueReason::UnknownNode("CREATE SCHEMA with objects inside it".into()));
    let description = format!("the objects in schema {}", create.schemaname);
    collector.facts.ddl.code.insert(description);
    collector.invalidate_name_resolution(script);
    script.record_redefinition(collector, clause);
}

/// Analyses DDL that has no expressions to walk. A statement that is not known is opaque.
fn analyze_ddl_without_expressions(
    statement: &NodeEnum,
    resolver: &mut NameResolver<'_>,
    script: &mut ScriptEffects,
    collector: &mut FactCollector,
    clause: &ClauseContext,
) {
    collector.record_ddl_settings(statement, clause);
    let is_additive = script.analyze_additive_ddl(statement, resolver, collector, clause);
    if is_additive {
        return;
    }

    let extension_kind = resolver.kind_if_extension_installed(statement);
    if let Some(kind) = extension_kind.or_else(|| rowless_statement_kind(statement)) {
        collector.add_kind(kind, clause);
        collector.invalidate_name_resolution(script);
        script.record_redefinition(collector, clause);
    } else {
        collector.add_kind(Kind::Unknown, clause);
        collector.mark_opaque(OpaqueReason::UnknownNode("a statement".into()));
    }
}

fn is_like_clause(element: &Node) -> bool {
    matches!(element.node, Some(NodeEnum::TableLikeClause(_)))
}

/// Returns the column name of each key of an index. The name is empty for an expression.
fn index_column_names(index: &pb::IndexStmt) -> Vec<String> {
    let names = index.index_params.iter().filter_map(|key| match &key.node {
        Some(NodeEnum::IndexElem(element)) => Some(element.name.clone()),
        _ => None,
    });
    names.collect()
}

/// Returns the expressions that an index evaluates for each row: its computed keys and predicate.
fn index_expressions(index: &pb::IndexStmt) -> impl Iterator<Item = &Node> {
    let computed_keys = index.index_params.iter().filter_map(|key| match &key.node {
        Some(NodeEnum::IndexElem(element)) => element.expr.as_deref(),
        _ => None,
    });
    computed_keys.chain(index.where_clause.as_deref())
}

/// Analyses COMMENT, which counts as altering the object that it names.
fn analyze_comment(
    comment: &pb::CommentStmt,
    resolver: &mut NameResolver<'_>,
    script: &ScriptEffects,
    collector: &mut FactCollector,
    clause: &ClauseContext,
) {
    let object = comment.object.as_deref();
    collector.add_kind(Kind::Alter, clause);
    collector.record_object_name(object);

    // Unlike DROP, COMMENT names exactly one object.
    let index = 0;
    let kind = comment.objtype();
    let _ = qualify::qualify_drop_or_comment_target(
        resolver, index, kind, object, script, collector, clause,
    );
}
