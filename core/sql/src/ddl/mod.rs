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
mod statement_kinds;
mod stored_code;
pub(crate) mod temporary_relations;
pub(crate) mod type_widening;

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use statement_kinds::plain;
use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::SessionEffect;
use writ_model::implicit_code::RelationConstraintKind;
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::Analyzer;
use crate::ddl::ddl_over_masked::DataRetention;
use crate::resolve::qualify;
use crate::resolve::scope::{RangeEntry, family};
use crate::resolve::search_path::ResolvedRelation;
use crate::statements::dml::all_columns;
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::{Children, Visitor};

impl Analyzer<'_> {
    /// Analyses a statement that creates, alters or drops an object.
    pub(crate) fn definition(&mut self, node: &mut Node) {
        self.shows_elsewhere(node.node.as_ref());
        self.made.changes_permanent |= temporary_relations::changes_permanent(self, node);
        stored_code::record(self, node, Self::relation_definition);
    }

    /// Analyses DDL for relations, and passes any other DDL on.
    fn relation_definition(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreateStmt(create)) => self.create_table(create),
            Some(NodeEnum::CreateForeignTableStmt(create)) => {
                if let Some(base) = create.base_stmt.as_mut() {
                    // A foreign table already has rows.
                    base.if_not_exists = true;
                    self.create_table(base);
                }
            }
            Some(NodeEnum::CreateTableAsStmt(create)) => self.create_as(create),
            Some(NodeEnum::ViewStmt(view)) => {
                self.kind(Kind::Create);
                self.effect(SessionEffect::Names);
                let temporary_before = self.qualified.temporary_uses;
                self.keeping(DataRetention::Code, |walk| view.query.children(walk));
                if let Some(mut relation) = view.view.clone() {
                    // A view over a temporary relation is temporary without saying so, unless
                    // PostgreSQL finds that it does not need the relation. The qualifier settles it.
                    if self.qualified.temporary_uses > temporary_before
                        && relation.schemaname.is_empty()
                    {
                        qualify::at(self, relation.location, "pg_temp");
                        relation.relpersistence = "t".to_owned();
                    }
                    if view.replace && relation.relpersistence != "t" {
                        self.alters(&relation);
                    }
                    self.define(&relation, false, true);
                }
            }
            Some(NodeEnum::IndexStmt(index)) => self.index(index),
            Some(NodeEnum::AlterTableStmt(alter)) => self.alter_table(alter),
            Some(NodeEnum::DropStmt(drop)) => self.drop(drop),
            Some(NodeEnum::GrantStmt(grant)) => {
                self.kind(Kind::Grant);
                for object in &grant.objects {
                    self.named(Some(object));
                    if let Some(NodeEnum::RangeVar(it)) = &object.node {
                        let found = self.names.resolve(self.catalog, &it.schemaname, &it.relname);
                        self.settle_name(it, found);
                    }
                }
                self.names_change();
            }
            Some(NodeEnum::CreateSeqStmt(create)) => {
                self.kind(Kind::Create);
                if let Some(sequence) = &create.sequence {
                    self.define(sequence, create.if_not_exists, false);
                }
            }
            Some(NodeEnum::AlterSeqStmt(alter)) => {
                self.kind(Kind::Alter);
                self.altered(alter.sequence.as_ref(), false);
            }
            _ => self.relabel(node),
        }
    }

    /// Analyses a statement that changes an object's name, schema, owner, comment or security
    /// label.
    fn relabel(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::RenameStmt(rename)) => self.rename(rename),
            Some(NodeEnum::AlterObjectSchemaStmt(alter)) => {
                self.kind(Kind::Alter);
                let moved = self.altered(alter.relation.as_ref(), self.in_body);
                if let Some(relation) = &moved {
                    self.moves(relation, &alter.newschema, &relation.name);
                    self.covers(&alter.newschema, &relation.name);
                }
                self.named(alter.object.as_deref());
                self.definitions_change();
            }
            Some(NodeEnum::AlterOwnerStmt(alter)) => {
                self.kind(Kind::Alter);
                self.altered(alter.relation.as_ref(), false);
                self.named(alter.object.as_deref());
                self.definitions_grow();
            }
            Some(NodeEnum::CommentStmt(comment)) => {
                self.kind(Kind::Alter);
                self.named(comment.object.as_deref());
                let _ =
                    qualify::listed_object(self, 0, comment.objtype(), comment.object.as_deref());
            }
            Some(NodeEnum::SecLabelStmt(label)) => {
                self.kind(Kind::Alter);
                self.named(label.object.as_deref());
            }
            _ => self.code(node),
        }
    }

    /// Records the schema of a new object. The first object in the temporary schema creates that
    /// schema.
    pub(crate) fn made_in(&mut self, name: &[Node]) {
        if parse::strings(name).first().is_some_and(|schema| schema.starts_with("pg_temp")) {
            self.effect(SessionEffect::Names);
        }
    }

    /// Walks expressions over the rows of one relation, as in CHECK, USING and index expressions.
    pub(crate) fn over(
        &mut self,
        relation: Option<&pb::RangeVar>,
        keeping: DataRetention,
        work: impl FnOnce(&mut Self),
    ) {
        let target = relation.map(|r| self.target(r).1);
        self.level(|walk| {
            for alias in ["old", "new"] {
                if let Some(target) = &target {
                    let alias = alias.to_owned();
                    walk.push(RangeEntry { alias, unqualified: false, ..target.clone() });
                }
            }
            if let Some(target) = target {
                walk.push(target);
            }
            walk.keeping(keeping, work);
        });
    }

    fn create_table(&mut self, create: &mut pb::CreateStmt) {
        self.kind(Kind::Create);
        for parent in &create.inh_relations {
            if let Some(NodeEnum::RangeVar(parent)) = &parent.node {
                let found = self.copied(parent);
                if create.partbound.is_some() {
                    self.partition_added(found.as_ref());
                }
            }
        }
        // Resolve LIKE first: the new table may have the same unqualified name as its source.
        let likes = |n: &&mut Node| matches!(n.node, Some(NodeEnum::TableLikeClause(_)));
        create.table_elts.iter_mut().filter(likes).for_each(|like| self.element(like));
        self.see_columns(&create.table_elts);
        create.of_typename.children(self);
        self.temporary_child(create);
        self.parent_alters(create);
        if let Some(relation) = &create.relation {
            for element in create.table_elts.iter().chain(&create.constraints) {
                self.keys_take_names(relation, element);
            }
            self.define(relation, create.if_not_exists, false);
            self.made.has_children |= !create.inh_relations.is_empty();
        }
        self.loose(|walk| {
            create.table_elts.iter_mut().filter(|n| !likes(n)).for_each(|e| walk.element(e));
        });
        self.elements(&mut create.constraints);
        self.loose(|walk| {
            create.partbound.children(walk);
            create.partspec.children(walk);
            create.options.children(walk);
        });
    }

    /// Analyses expressions whose columns are new or belong to no relation in the snapshot.
    fn loose(&mut self, work: impl FnOnce(&mut Self)) {
        self.level(|walk| {
            walk.push(RangeEntry::derived("value"));
            work(walk);
        });
    }

    fn elements(&mut self, elements: &mut [Node]) {
        self.loose(|walk| {
            for element in elements {
                walk.element(element);
            }
        });
    }

    /// Analyses a column, a constraint or a LIKE clause in a table definition.
    pub(crate) fn element(&mut self, element: &mut Node) {
        match element.node.as_mut() {
            Some(NodeEnum::ColumnDef(column)) => {
                column.raw_default.children(self);
                for constraint in &mut column.constraints {
                    self.element(constraint);
                }
            }
            Some(NodeEnum::Constraint(constraint)) => {
                if let Some(referenced) = constraint.pktable.as_ref() {
                    let found = self.mention_one(referenced);
                    // A foreign key reveals whether a value exists in the referenced column.
                    let named = parse::strings(&constraint.pk_attrs);
                    let columns =
                        if named.is_empty() { self.primary(found.as_ref()) } else { named };
                    self.keeping(DataRetention::Code, |walk| {
                        walk.reads_rows(found.as_ref(), &columns)
                    });
                }
                constraint.raw_expr.children(self);
                constraint.where_clause.children(self);
                constraint.exclusions.children(self);
            }
            Some(NodeEnum::TableLikeClause(like)) => {
                if let Some(relation) = &like.relation {
                    let _ = self.copied(relation);
                }
            }
            Some(NodeEnum::PartitionCmd(part)) => {
                if let Some(relation) = &part.name {
                    self.mention_one(relation);
                }
                self.loose(|walk| part.bound.children(walk));
            }
            _ => self.node(element),
        }
    }

    fn create_as(&mut self, create: &mut pb::CreateTableAsStmt) {
        self.kind(Kind::Create);
        self.keeps_rows(true);
        let stored = create.objtype() == pb::ObjectType::ObjectMatview;
        let query = create.query.as_deref_mut();
        let run = |walk: &mut Self| match query {
            Some(Node { node: Some(NodeEnum::SelectStmt(select)) }) => walk.select_stmt(select),
            Some(query) => walk.statement(query),
            None => walk.opaque(OpaqueReason::UnknownNode("no query".into())),
        };
        if stored {
            self.keeping(DataRetention::Rows, run);
        } else {
            run(self);
        }
        if let Some(into) = create.into.as_mut() {
            self.note_into(into, create.if_not_exists);
        }
    }

    fn index(&mut self, index: &mut pb::IndexStmt) {
        self.kind(Kind::Create);
        self.facts.defines.insert(index.idxname.clone());
        self.effect(SessionEffect::Definitions);
        let Some(relation) = index.relation.clone() else { return };
        let found = self.mention_one(&relation);
        if index.unique {
            // The error on a duplicate shows the value.
            let named = index.index_params.iter().filter_map(|p| match &p.node {
                Some(NodeEnum::IndexElem(element)) => Some(element.name.clone()),
                _ => None,
            });
            let named: Vec<String> = named.collect();
            self.keeping(DataRetention::Code, |walk| walk.reads_rows(found.as_ref(), &named));
        }
        if let Some(found) = &found {
            self.index_order(found, index);
        }
        self.index_alters(&relation, index);
        let computed = index.index_params.iter().filter_map(|part| match &part.node {
            Some(NodeEnum::IndexElem(element)) => element.expr.as_deref(),
            _ => None,
        });
        let keeping = DataRetention::of(computed.chain(index.where_clause.as_deref()));
        self.over(Some(&relation), keeping, |walk| {
            index.index_params.children(walk);
            index.where_clause.children(walk);
        });
    }

    /// Records the reads caused by a new partition. PostgreSQL checks that no row of the default
    /// partition belongs in it.
    pub(crate) fn partition_added(&mut self, parent: Option<&Relation>) {
        let Some(parent) = parent else { return };
        let keys = self.catalog.keys(parent.oid);
        let asked: BTreeSet<i16> = keys
            .filter(|k| {
                k.kind == RelationConstraintKind::DefaultPartition && k.relation == parent.oid
            })
            .flat_map(|key| key.columns.iter().copied())
            .collect();
        let columns = parent.columns.iter().filter(|column| asked.contains(&column.number));
        let columns: Vec<String> = columns.map(|column| column.name.clone()).collect();
        if !columns.is_empty() {
            self.reads_rows(Some(parent), &columns);
        }
    }

    /// Returns the columns of a relation's primary key, which a foreign key references by default.
    /// Returns all columns if the key is unknown.
    fn primary(&self, relation: Option<&Relation>) -> Vec<String> {
        let Some(relation) = relation else { return Vec::new() };
        let mut keys = self.catalog.keys(relation.oid).filter(|k| k.relation == relation.oid);
        let Some(key) = keys.find(|k| k.kind == RelationConstraintKind::Primary) else {
            return all_columns(Some(relation));
        };
        let columns = relation.columns.iter().filter(|c| key.columns.contains(&c.number));
        columns.map(|column| column.name.clone()).collect()
    }

    /// Returns true if a statement alters an index, and records its name. The snapshot does not
    /// include indexes.
    pub(crate) fn is_index(
        &mut self,
        kind: pb::ObjectType,
        relation: Option<&pb::RangeVar>,
    ) -> bool {
        let Some(relation) = relation.filter(|_| kind == pb::ObjectType::ObjectIndex) else {
            return false;
        };
        self.facts.defines.insert(relation.relname.clone());
        // ALTER INDEX … RENAME takes any relation. An index's name cannot be qualified, so it must not
        // be that of a relation in any schema.
        let (schema, name) = (&relation.schemaname, &relation.relname);
        qualify::refuse_numbered_temporary(self, schema);
        let may_be_another = match schema.as_str() {
            "" => qualify::is_name_in_use(self, name),
            _ => self.names.resolve(self.catalog, schema, name) != ResolvedRelation::Unknown,
        };
        !may_be_another && self.made(schema, name).is_none()
    }

    /// Records an altered relation. `renames` is true if its columns may have other names
    /// afterwards.
    pub(crate) fn altered(
        &mut self,
        relation: Option<&pb::RangeVar>,
        renames: bool,
    ) -> Option<Relation> {
        let relation = relation?;
        qualify::refuse_numbered_temporary(self, &relation.schemaname);
        self.facts.defines.insert(relation.relname.clone());
        self.made.changed_names.insert(relation.relname.clone());
        let found = self.mention_one(relation)?;
        if self.planning {
            self.read(&found, &[], false);
        } else {
            let members = family(self.catalog, &found, false);
            self.made.changed_names.extend(members.iter().map(|it| it.name.clone()));
            self.note_altered(&found);
        }
        if renames {
            self.reads_rows(Some(&found), &all_columns(Some(&found)));
        }
        Some(found)
    }

    /// Records the name of a defined object, in any of the forms that the grammar uses.
    pub(crate) fn named(&mut self, object: Option<&Node>) {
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

    /// Analyses DDL for code, roles and other objects that are not relations.
    fn code(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreateFunctionStmt(create)) => {
                self.kind(Kind::Create);
                self.facts.defines.insert(parse::strings(&create.funcname).join("."));
                let name = parse::strings(&create.funcname).pop().unwrap_or_default();
                let exists = self.catalog.functions_named(&name).any(|it| it.oid >= FIRST_USER_OID);
                if create.replace && exists {
                    self.kind(Kind::Alter);
                }
                self.made_functions.insert(name);
                self.function_settings(&create.options);
                self.made_in(&create.funcname);
                // The constraints of the return type apply to its results.
                create.return_type.iter().for_each(|name| self.see_type(name));
                self.loose(|walk| {
                    walk.keeping(DataRetention::Rows, |walk| {
                        create.parameters.children(walk);
                        create.sql_body.children(walk);
                    });
                });
                self.definitions_grow();
            }
            Some(NodeEnum::CreateSchemaStmt(create)) if !create.schema_elts.is_empty() => {
                self.new_schema_with_elements(create);
                self.definitions_change();
            }
            Some(NodeEnum::CreateStatsStmt(stats)) => self.statistics(stats),
            Some(NodeEnum::CreateDomainStmt(create)) => {
                self.kind(Kind::Create);
                self.facts.defines.insert(parse::strings(&create.domainname).join("."));
                self.made_in(&create.domainname);
                self.elements(&mut create.constraints);
                self.definitions_grow();
            }
            Some(NodeEnum::AlterDomainStmt(alter)) => {
                self.kind(Kind::Alter);
                self.facts.defines.insert(parse::strings(&alter.type_name).join("."));
                // ADD CONSTRAINT, VALIDATE CONSTRAINT and SET NOT NULL read all existing values.
                if matches!(alter.subtype.as_str(), "C" | "V" | "O") {
                    self.values_of_domain(&parse::strings(&alter.type_name));
                }
                if let Some(definition) = alter.def.as_deref_mut() {
                    self.loose(|walk| walk.element(definition));
                }
                self.definitions_change();
            }
            Some(
                NodeEnum::CreatePolicyStmt(_)
                | NodeEnum::AlterPolicyStmt(_)
                | NodeEnum::CreateTrigStmt(_)
                | NodeEnum::RuleStmt(_),
            ) => self.hook(node),
            Some(other) => {
                self.stored_settings(other);
                if self.simple_definition(other) {
                } else if let Some(kind) = self.nothing_to_install(other).or_else(|| plain(other)) {
                    self.kind(kind);
                    self.names_change();
                    self.definitions_change();
                } else {
                    self.kind(Kind::Unknown);
                    self.opaque(OpaqueReason::UnknownNode("a statement".into()));
                }
            }
            None => {}
        }
    }

    fn statistics(&mut self, stats: &mut pb::CreateStatsStmt) {
        self.kind(Kind::Create);
        self.facts.defines.insert(parse::strings(&stats.defnames).join("."));
        self.made_in(&stats.defnames);
        self.mention(&stats.relations.clone());
        let table = stats.relations.first().and_then(|n| match &n.node {
            Some(NodeEnum::RangeVar(r)) => Some(r.clone()),
            _ => None,
        });
        if let Some(table) = &table {
            self.statistics_alter(table, stats);
        }
        self.over(table.as_ref(), DataRetention::Rows, |walk| stats.exprs.children(walk));
        self.effect(SessionEffect::Definitions);
    }

    /// Analyses DDL for policies, triggers and rules, which have conditions over the rows of one
    /// relation.
    fn hook(&mut self, node: &mut Node) {
        match node.node.as_mut() {
            Some(NodeEnum::CreatePolicyStmt(policy)) => {
                self.kind(Kind::Create);
                let table = policy.table.clone();
                table.iter().for_each(|table| drop(self.alters(table)));
                self.over(table.as_ref(), DataRetention::Rows, |walk| {
                    policy.qual.children(walk);
                    policy.with_check.children(walk);
                });
            }
            Some(NodeEnum::AlterPolicyStmt(policy)) => {
                self.kind(Kind::Alter);
                let table = policy.table.clone();
                self.over(table.as_ref(), DataRetention::Rows, |walk| {
                    policy.qual.children(walk);
                    policy.with_check.children(walk);
                });
            }
            Some(NodeEnum::CreateTrigStmt(trigger)) => {
                self.kind(Kind::Create);
                self.facts.defines.insert(trigger.trigname.clone());
                let table = trigger.relation.clone();
                // A trigger changes the effect of everyone's writes to the table.
                if table.as_ref().and_then(|table| self.mention_one(table)).is_some() {
                    self.kind(Kind::Alter);
                }
                if let Some(other) = &trigger.constrrel {
                    self.mention_one(other);
                }
                self.over(table.as_ref(), DataRetention::Rows, |walk| {
                    trigger.when_clause.children(walk)
                });
                if let Some(table) = &table {
                    self.trigger_compares(table, &trigger.funcname);
                    self.defined_trigger(table);
                }
            }
            Some(NodeEnum::RuleStmt(rule)) => {
                self.kind(Kind::Create);
                self.facts.defines.insert(rule.rulename.clone());
                let table = rule.relation.clone();
                let found = table.as_ref().and_then(|table| self.mention_one(table));
                if found.is_some() {
                    self.kind(Kind::Alter);
                }
                if let Some(found) = found
                    && self.masks.is_none()
                {
                    // OLD and NEW are rows of a view, and so of its base relations.
                    self.follow_view(&found);
                }
                self.over(table.as_ref(), DataRetention::Rows, |walk| {
                    rule.where_clause.children(walk);
                    for action in &mut rule.actions {
                        walk.statement(action);
                    }
                });
                self.definitions_change();
            }
            _ => {}
        }
        // A temporary table with triggers or rules runs code.
        self.effect(SessionEffect::Names);
        self.definitions_grow();
    }
}
