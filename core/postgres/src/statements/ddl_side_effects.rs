//! Finds the schemas that DDL changes besides that of its target: through `CASCADE`, inheritance, a foreign key or a replaced view.

use std::collections::BTreeSet;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::facts::DdlFacts;
use writ_model::{Catalog, Relation};

use crate::names::search_path::{NameContext, ResolvedRelation};
use crate::syntax_tree::nodes::is_relation_kind;
use crate::syntax_tree::parse;

/// The kind of object that policy sees if a statement gives something to a database role.
const ROLE_KIND: &str = "role";

/// Adds those schemas to `ddl`.
pub(crate) fn record_ddl_side_effects(
    statement: &NodeEnum,
    catalog: &Catalog,
    names: &NameContext,
    ddl: &mut DdlFacts,
) {
    let mut finder = SideEffectFinder { catalog, names, ddl };
    match statement {
        NodeEnum::CreateStmt(create) => {
            for element in create.inh_relations.iter().chain(&create.table_elts) {
                finder.visit_table_element(element);
            }
        }
        NodeEnum::AlterTableStmt(alter) => finder.visit_alter_table(alter),
        NodeEnum::ViewStmt(view) if view.replace => {
            let replaced =
                view.view.as_ref().and_then(|it| finder.find(&it.schemaname, &it.relname));
            replaced.into_iter().for_each(|it| finder.add_dependents(it));
        }
        NodeEnum::DropStmt(drop) => finder.visit_drop(drop),
        NodeEnum::CreateSchemaStmt(create) if create.authrole.is_some() => {
            ddl.kinds.insert(ROLE_KIND.to_owned());
        }
        _ => {}
    }
}

struct SideEffectFinder<'a> {
    catalog: &'a Catalog,
    names: &'a NameContext,
    ddl: &'a mut DdlFacts,
}

impl<'a> SideEffectFinder<'a> {
    fn find(&self, schema: &str, name: &str) -> Option<&'a Relation> {
        match self.names.resolve_relation_name(self.catalog, schema, name) {
            ResolvedRelation::Relation(found) => Some(found),
            ResolvedRelation::System(_)
            | ResolvedRelation::Temporary
            | ResolvedRelation::Unknown => None,
        }
    }

    fn visit_table_element(&mut self, element: &Node) {
        let linked = match &element.node {
            Some(NodeEnum::ColumnDef(column)) => {
                return column.constraints.iter().for_each(|it| self.visit_table_element(it));
            }
            Some(NodeEnum::RangeVar(parent)) => Some(parent),
            Some(NodeEnum::PartitionCmd(command)) => command.name.as_ref(),
            Some(NodeEnum::Constraint(constraint)) => constraint.pktable.as_ref(),
            _ => None,
        };

        if let Some(table) = linked.and_then(|it| self.find(&it.schemaname, &it.relname)) {
            self.ddl.schemas.insert(Some(table.schema.clone()));
        }
    }

    fn visit_alter_table(&mut self, alter: &pb::AlterTableStmt) {
        let table = alter.relation.as_ref().and_then(|it| self.find(&it.schemaname, &it.relname));

        for command in &alter.cmds {
            let Some(NodeEnum::AlterTableCmd(command)) = &command.node else { continue };
            if let Some(definition) = &command.def {
                self.visit_table_element(definition);
            }
            if command.subtype() == pb::AlterTableType::AtChangeOwner {
                self.ddl.kinds.insert(ROLE_KIND.to_owned());
            }
            if command.behavior() == pb::DropBehavior::DropCascade
                && let Some(table) = table
            {
                self.add_dependents(table);
            }
        }
    }

    fn visit_drop(&mut self, drop: &pb::DropStmt) {
        if drop.behavior() != pb::DropBehavior::DropCascade {
            return;
        }
        if !is_relation_kind(drop.remove_type()) {
            self.ddl.schemas.insert(None);
            return;
        }

        for object in &drop.objects {
            let Some(NodeEnum::List(name)) = &object.node else { continue };
            let dropped = match parse::strings(&name.items).as_slice() {
                [name] => self.find("", name),
                [.., schema, name] => self.find(schema, name),
                [] => None,
            };
            if let Some(relation) = dropped {
                self.add_dependents(relation);
            }
        }
    }

    /// Adds the schemas of all that depends on `relation`, directly or not.
    fn add_dependents(&mut self, relation: &Relation) {
        let pairs = &self.catalog.implicit_code().dependents;
        let mut seen = BTreeSet::from([relation.oid]);
        let mut pending = vec![relation.oid];

        while let Some(current) = pending.pop() {
            let start = pairs.partition_point(|(oid, _)| *oid < current);
            for (_, dependent) in pairs.iter().skip(start).take_while(|(oid, _)| *oid == current) {
                if seen.insert(*dependent) {
                    let found = self.catalog.relation_by_oid(*dependent);
                    self.ddl.schemas.insert(found.map(|it| it.schema.clone()));
                    pending.push(*dependent);
                }
            }
        }
    }
}
