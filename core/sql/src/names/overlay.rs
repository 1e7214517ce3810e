//! The catalog as each statement of a query string sees it: the snapshot, overlaid with what
//! earlier statements created, altered, renamed or dropped.
//!
//! After a change that cannot be tracked exactly, the analyser treats every name as unknown (E2).

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_model::{Catalog, Function, Relation};

use crate::names::search_path::NameContext;

/// The maximum number of relation changes that are tracked for one query string. After that, later
/// statements are opaque.
pub(crate) const CHANGES_MAX: usize = 256;

/// The definition of one relation after a statement.
#[derive(Debug)]
struct RelationChange {
    oid: u32,
    /// The new definition, or `None` if the relation was dropped.
    relation: Option<Relation>,
    next: RelationChangeList,
}

/// An append-only list of the changes of one query string. Entries never move, so references to
/// resolved relations stay valid.
#[derive(Debug, Default)]
pub(crate) struct RelationChangeList(OnceCell<Box<RelationChange>>);

/// The catalog snapshot with the changes applied.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CatalogOverlay<'a> {
    base: &'a Catalog,
    changes: Option<&'a RelationChangeList>,
}

impl<'a> From<&'a Catalog> for CatalogOverlay<'a> {
    fn from(base: &'a Catalog) -> Self {
        Self { base, changes: None }
    }
}

impl<'a> CatalogOverlay<'a> {
    /// Returns true if the query string changed a relation of the snapshot.
    pub(crate) fn has_changes(self) -> bool {
        self.changes.is_some_and(|c| c.0.get().is_some())
    }

    /// Creates an overlay that records its changes in `changes`.
    pub(crate) fn new(base: &'a Catalog, changes: &'a RelationChangeList) -> Self {
        Self { base, changes: Some(changes) }
    }

    fn changes(self) -> impl Iterator<Item = &'a RelationChange> {
        let first = self.changes.and_then(|c| c.0.get());
        std::iter::successors(first, |change| change.next.0.get()).map(|c| &**c)
    }

    /// Returns the latest definition of a relation that the query string changed. The inner `None`
    /// means that it was dropped.
    fn changed_definition(self, oid: u32) -> Option<Option<&'a Relation>> {
        self.changes().filter(|c| c.oid == oid).last().map(|c| c.relation.as_ref())
    }

    /// Records the new definition of a relation. Returns false if there are too many changes
    /// already.
    pub(crate) fn record_change(self, oid: u32, relation: Option<Relation>) -> bool {
        let Some(mut end) = self.changes else { return false };
        let mut count = 0;
        while let Some(change) = end.0.get() {
            end = &change.next;
            count += 1;
        }
        let change = RelationChange { oid, relation, next: RelationChangeList::default() };
        count < CHANGES_MAX && end.0.set(Box::new(change)).is_ok()
    }

    pub(crate) fn relation(self, schema: &str, name: &str) -> Option<&'a Relation> {
        let named = |r: &&Relation| r.schema == schema && r.name == name;
        let is_newest = |c: &&RelationChange| {
            let newest = self.changed_definition(c.oid).flatten();
            newest.zip(c.relation.as_ref()).is_some_and(|(a, b)| std::ptr::eq(a, b))
        };
        let of_text = || {
            let mut all = self.changes().filter(|c| c.relation.as_ref().filter(named).is_some());
            all.find(is_newest).and_then(|c| c.relation.as_ref())
        };
        match self.base.relation(schema, name) {
            Some(found) => self.latest_definition(found).filter(named).or_else(of_text),
            None => of_text(),
        }
    }

    fn latest_definition(self, found: &'a Relation) -> Option<&'a Relation> {
        self.changed_definition(found.oid).unwrap_or(Some(found))
    }

    pub(crate) fn relation_by_oid(self, oid: u32) -> Option<&'a Relation> {
        self.latest_definition(self.base.relation_by_oid(oid)?)
    }

    /// Returns the children of a relation in the snapshot. Changes to inheritance are not tracked.
    pub(crate) fn children(self, oid: u32) -> &'a [u32] {
        self.base.child_relation_oids(oid)
    }

    /// Returns true if a relation has no parents and no children.
    pub(crate) fn has_no_inheritance(self, relation: &Relation) -> bool {
        relation.parents.is_empty() && self.base.child_relation_oids(relation.oid).is_empty()
    }

    pub(crate) fn column_names(self, relation: &Relation) -> Arc<[String]> {
        self.base.column_names(relation)
    }

    pub(crate) fn relations(self) -> impl Iterator<Item = &'a Relation> {
        self.base.relations().iter().filter_map(move |r| self.latest_definition(r))
    }

    /// Returns true if the snapshot includes implicit code.
    pub(crate) fn has_implicit_code(self) -> bool {
        self.base.is_implicit_code_loaded()
    }

    /// Returns the snapshot without the changes.
    pub(crate) fn base_catalog(self) -> &'a Catalog {
        self.base
    }

    pub(crate) fn function_body(
        self,
        function: u32,
    ) -> Option<&'a writ_model::implicit_code::FunctionBody> {
        self.base.function_body(function)
    }

    pub(crate) fn hooks(
        self,
        relation: u32,
    ) -> impl Iterator<Item = &'a writ_model::implicit_code::RelationHook> {
        self.base.relation_hooks(relation)
    }

    pub(crate) fn relation_constraints(
        self,
        relation: u32,
    ) -> impl Iterator<Item = &'a writ_model::implicit_code::RelationConstraint> {
        self.base.constraints(relation)
    }

    pub(crate) fn column_dependencies(
        self,
        relation: u32,
    ) -> impl Iterator<Item = &'a writ_model::implicit_code::ColumnDependency> {
        self.base.column_dependencies(relation)
    }

    pub(crate) fn implicit_code(self) -> &'a writ_model::implicit_code::ImplicitCode {
        self.base.implicit_code()
    }

    pub(crate) fn operators_named(
        self,
        name: &str,
    ) -> impl Iterator<Item = &'a writ_model::implicit_code::UserOperator> {
        self.base.operators_named(name)
    }

    pub(crate) fn function_by_oid(self, oid: u32) -> Option<&'a Function> {
        self.base.function_by_oid(oid)
    }

    pub(crate) fn functions_named(self, name: &str) -> impl Iterator<Item = &'a Function> {
        self.base.functions_named(name)
    }
}

/// The origin of the rows in a relation that the query string creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RowOrigin {
    /// Only rows that this query string writes. It cannot read unmasked values, so the rows contain
    /// none.
    Own,
    /// Possibly rows from elsewhere. The relation is a foreign table, or it may have existed
    /// without the snapshot knowing, so that `IF NOT EXISTS` did nothing. It may be written but not
    /// read.
    Unsure,
}

/// A relation that the query string creates.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CreatedRelation {
    pub(crate) content: RowOrigin,
    /// True if a write to the relation has further effects, through a view definition or a trigger.
    pub(crate) has_write_hooks: bool,
}

impl CreatedRelation {
    /// Describes a relation that may be `self` or `other`.
    fn merge(self, other: Self) -> Self {
        let content = if self.content == other.content { self.content } else { RowOrigin::Unsure };
        Self { content, has_write_hooks: self.has_write_hooks || other.has_write_hooks }
    }
}

/// The relations that the query string creates, by schema and name. An empty schema means that it
/// is unknown.
#[derive(Debug, Clone, Default)]
pub(crate) struct CreatedRelations {
    by_name: BTreeMap<(String, String), CreatedRelation>,
    /// The names that a view or a table with triggers has had, even if it is gone.
    hooked_names: BTreeSet<String>,
    /// True if one of them is a partition or inherits, and so may hold another relation's rows.
    pub(crate) has_children: bool,
    /// The names of all relations that are created, renamed, altered or dropped.
    pub(crate) changed_names: BTreeSet<String>,
    /// True if the query string creates, alters or drops any object that is not temporary.
    pub(crate) changes_permanent: bool,
}

impl CreatedRelations {
    /// Iterates over the schemas and names.
    pub(crate) fn names(&self) -> impl Iterator<Item = &(String, String)> {
        self.by_name.keys()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Records a relation. If the name is taken, the statement may leave the first relation in place,
    /// so the entry keeps the restrictions of both.
    pub(crate) fn insert(&mut self, schema: &str, name: &str, made: CreatedRelation) {
        let entry = self.by_name.entry((schema.to_owned(), name.to_owned())).or_insert(made);
        *entry = entry.merge(made);
        self.hooked_names.extend(made.has_write_hooks.then(|| name.to_owned()));
    }

    /// Returns true if writes to a created relation of this name ever had further effects.
    pub(crate) fn had_write_hooks(&self, name: &str) -> bool {
        self.hooked_names.contains(name)
    }

    /// Returns the created relation that a name may refer to. An unqualified name is looked up in
    /// `path`, if that is known.
    pub(crate) fn get(
        &self,
        schema: &str,
        name: &str,
        path: Option<&[&str]>,
    ) -> Option<CreatedRelation> {
        let found = self.candidates(schema, name, path);
        found.into_iter().map(|(_, made)| made).reduce(CreatedRelation::merge)
    }

    /// Returns the schema of the created relation that an unqualified name may refer to, if it is
    /// known.
    pub(crate) fn schema_of(&self, name: &str, path: Option<&[&str]>) -> Option<&str> {
        match self.candidates("", name, path).as_slice() {
            [(schema, _)] if !schema.is_empty() => Some(schema),
            _ => None,
        }
    }

    /// Returns the created relations that a name may refer to, with their schemas. There are several
    /// only if the path, or the schema of one of them, is unknown.
    fn candidates(
        &self,
        schema: &str,
        name: &str,
        path: Option<&[&str]>,
    ) -> Vec<(&str, CreatedRelation)> {
        let has = |schema: &&str| self.by_name.keys().any(|(s, n)| s == schema && n == name);
        // The server's name for the temporary schema of a session has a number.
        let first = path.map(|path| path.iter().map(|it| normalize_temp_schema(it)).find(has));
        let fits = |of: &str| match schema {
            "" => of.is_empty() || first.is_none_or(|first| first == Some(of)),
            schema => of == normalize_temp_schema(schema),
        };
        let named = self.by_name.iter().filter(|((of, n), _)| n == name && fits(of));
        named.map(|((of, _), made)| (of.as_str(), *made)).collect()
    }

    /// Records that writes to a created relation have further effects.
    pub(crate) fn mark_write_hook(&mut self, schema: &str, name: &str) {
        let schema = normalize_temp_schema(schema);
        self.hooked_names.insert(name.to_owned());
        for ((s, n), made) in &mut self.by_name {
            made.has_write_hooks |= n == name && (s == schema || schema.is_empty());
        }
    }

    /// Removes the relation that a name refers to, and returns it with its schema. Returns `None`
    /// unless the name matches exactly one created relation.
    pub(crate) fn remove(
        &mut self,
        schema: &str,
        name: &str,
        path: Option<&[&str]>,
    ) -> Option<(String, CreatedRelation)> {
        let key = match self.candidates(schema, name, path).as_slice() {
            [(schema, _)] => ((*schema).to_owned(), name.to_owned()),
            _ => return None,
        };
        self.by_name.remove(&key).map(|made| (key.0, made))
    }
}

fn normalize_temp_schema(schema: &str) -> &str {
    if schema.starts_with("pg_temp") { "pg_temp" } else { schema }
}

/// Returns the schema in which `schema.name` is created. `schema` is empty for an unqualified name.
pub(crate) fn creation_schema(
    names: &NameContext,
    schema: &str,
    temporary: bool,
    sure: bool,
) -> String {
    if temporary || schema.starts_with("pg_temp") {
        return "pg_temp".to_owned();
    }
    if !schema.is_empty() || !sure {
        return schema.to_owned();
    }
    names.creation_schema().to_owned()
}
