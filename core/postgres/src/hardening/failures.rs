//! Follows stored code through the functions and views that it uses, and finds what a limited role may not do there.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use writ_model::{Catalog, ColumnRef, Relation, RelationKind};

use super::needs::{CodeNeeds, Need, NeedFinder};
use super::plan::RoleAccess;
use super::schema_objects::SchemaObjects;

/// The reason that code fails under a limited role.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Denial {
    MaskedColumn(ColumnRef),
    /// The relation would give the role other rows, so the role has no privilege on it.
    ClosedRelation(u32),
    /// A function or a policy uses a view, which the edge cannot replace with its definition there.
    View(u32),
    /// A view reads a table that only the view's owner may read.
    HiddenTable(u32),
    Execute(u32),
    Ownership(&'static str),
}

/// The failures of one trigger, view, policy or default.
#[derive(Debug, Default)]
pub(super) struct Failures {
    /// Each denial, with the functions through which it is reached.
    pub(super) denials: BTreeMap<Denial, Vec<u32>>,
    /// The functions that could not be read completely.
    pub(super) unread: BTreeSet<u32>,
}

/// Finds failures in one database. It must run on a large stack.
pub(super) struct FailureFinder<'a> {
    catalog: &'a Catalog,
    objects: &'a SchemaObjects,
    finder: NeedFinder<'a>,
    needs_by_function: BTreeMap<u32, Rc<CodeNeeds>>,
    needs_by_view: BTreeMap<u32, Rc<CodeNeeds>>,
}

impl<'a> FailureFinder<'a> {
    pub(super) fn new(
        catalog: &'a Catalog,
        objects: &'a SchemaObjects,
        search_path: Vec<String>,
    ) -> Self {
        Self {
            catalog,
            objects,
            finder: NeedFinder::new(catalog, search_path),
            needs_by_function: BTreeMap::new(),
            needs_by_view: BTreeMap::new(),
        }
    }

    /// Returns the failures of a trigger function. Firing a trigger needs no privilege on its function.
    pub(super) fn check_trigger(
        &mut self,
        function: u32,
        table: &Relation,
        writer: &RoleAccess,
    ) -> Failures {
        let Some(code) = self.catalog.function_by_oid(function) else { return Failures::default() };
        if code.security_definer {
            return Failures::default();
        }

        let body = self.finder.needs_of_function(code, Some(table));
        let mut failures = self.check_needs(&body.needs, &[function], &[writer]);
        if body.is_incomplete && !self.finder.is_of_extension(function) {
            failures.unread.insert(function);
        }
        failures
    }

    /// Returns the failures of a view that the edge replaces with its definition.
    pub(super) fn check_view(&mut self, view: &Relation, roles: &[&RoleAccess]) -> Failures {
        let mut calls = BTreeSet::new();
        let mut denials = Vec::new();

        for need in self.expand_view(view) {
            let Need::Read(oid, columns) = &need else {
                calls.insert(need);
                continue;
            };
            if roles.iter().any(|role| role.is_closed(*oid)) {
                denials.push(Denial::ClosedRelation(*oid));
            } else if self.view(*oid).is_none()
                && roles.iter().any(|role| role.is_hidden_from_main(*oid, columns))
            {
                denials.push(Denial::HiddenTable(*oid));
            }
        }

        let mut failures = self.check_needs(&calls, &[], roles);
        failures.denials.extend(denials.into_iter().map(|denial| (denial, Vec::new())));
        failures
    }

    /// Returns the failures of code that the server runs as it is stored. `callers` are the functions that lead to it.
    pub(super) fn check_needs(
        &mut self,
        needs: &BTreeSet<Need>,
        callers: &[u32],
        roles: &[&RoleAccess],
    ) -> Failures {
        let mut failures = Failures::default();
        let mut seen = BTreeSet::new();
        let mut pending: VecDeque<(Need, Vec<u32>)> =
            needs.iter().map(|need| (need.clone(), callers.to_vec())).collect();

        while let Some((need, path)) = pending.pop_front() {
            if !seen.insert(need.clone()) {
                continue;
            }
            for role in roles {
                for denial in self.denials_of(&need, role) {
                    failures.denials.entry(denial).or_insert_with(|| path.clone());
                }
            }

            if let Need::Call(function) = need
                && let Some(body) = self.needs_of_callee(function)
            {
                if body.is_incomplete {
                    failures.unread.insert(function);
                }
                let path = [&path[..], &[function]].concat();
                pending.extend(body.needs.iter().map(|need| (need.clone(), path.clone())));
            }
        }
        failures
    }

    fn denials_of(&mut self, need: &Need, role: &RoleAccess) -> Vec<Denial> {
        match need {
            Need::Ownership(statement) => vec![Denial::Ownership(statement)],
            Need::Call(oid) => {
                let is_denied = self.objects.functions.get(oid).is_some_and(|it| it.is_denied);
                Vec::from_iter(is_denied.then_some(Denial::Execute(*oid)))
            }
            Need::Read(oid, _) | Need::Write(oid) if role.is_closed(*oid) => {
                vec![Denial::ClosedRelation(*oid)]
            }
            Need::Write(oid) => match self.view(*oid) {
                Some(view) if role.lacks_write(*oid) => self.denials_of_view(view, role),
                _ => Vec::new(),
            },
            Need::Read(oid, columns) => match self.view(*oid) {
                Some(view) if role.lacks_read(*oid, columns) => self.denials_of_view(view, role),
                Some(_) => Vec::new(),
                None => self.masked_columns(*oid, columns, role),
            },
        }
    }

    /// Returns the reasons that the role lacks a privilege on a view.
    fn denials_of_view(&mut self, view: &Relation, role: &RoleAccess) -> Vec<Denial> {
        let mut denials = Vec::new();
        for need in self.expand_view(view) {
            if let Need::Read(oid, columns) = need
                && self.view(oid).is_none()
            {
                denials.extend(self.masked_columns(oid, &columns, role));
            }
        }
        if denials.is_empty() {
            denials.push(Denial::View(view.oid));
        }
        denials
    }

    fn masked_columns(
        &self,
        oid: u32,
        columns: &BTreeSet<String>,
        role: &RoleAccess,
    ) -> Vec<Denial> {
        let Some(table) = self.catalog.relation_by_oid(oid) else { return Vec::new() };
        let names = table.columns.iter().map(|column| &column.name);
        names
            .filter(|name| columns.contains(*name) && role.lacks_column(oid, name))
            .map(|name| Denial::MaskedColumn(writ_decision::sensitivity::column_ref(table, name)))
            .collect()
    }

    /// Returns the needs of a view, and of the views that it reads.
    fn expand_view(&mut self, view: &Relation) -> BTreeSet<Need> {
        let mut all = BTreeSet::new();
        let mut pending = vec![view.oid];

        while let Some(oid) = pending.pop() {
            let Some(definition) = self.view(oid).and_then(|it| it.definition.as_deref()) else {
                continue;
            };
            let known = self.needs_by_view.entry(oid);
            let body = known.or_insert_with(|| Rc::new(self.finder.needs_of_view(definition)));
            for need in &body.needs {
                if all.insert(need.clone())
                    && let Need::Read(read, _) = need
                {
                    pending.push(*read);
                }
            }
        }
        all
    }

    /// Returns the needs of a function that runs with its caller's privileges. An extension grants what its own code needs.
    fn needs_of_callee(&mut self, oid: u32) -> Option<Rc<CodeNeeds>> {
        let function = self.catalog.function_by_oid(oid)?;
        if function.security_definer || self.finder.is_of_extension(oid) {
            return None;
        }
        let known = self.needs_by_function.entry(oid);
        Some(Rc::clone(
            known.or_insert_with(|| Rc::new(self.finder.needs_of_function(function, None))),
        ))
    }

    fn view(&self, oid: u32) -> Option<&'a Relation> {
        self.catalog.relation_by_oid(oid).filter(|it| it.kind == RelationKind::View)
    }
}
