//! Finds the code that a statement runs implicitly: operators, casts, domain checks, and the
//! defaults, checks, row security policies and triggers of the relations that it uses.
//!
//! Code that is not known to be harmless makes the statement opaque (E2) under the function's name.
//! A policy that permits that function therefore permits its implicit calls too.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{
    HookEvent, RelationConstraint, RelationHook, UserDomain, UserOperator,
};
use writ_model::{Function, OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::{
    Analyzer, CodeTracker, FactCollector, ImplicitCodeAnalyzer, NameResolver, ScriptEffects,
};
use crate::resolve::qualify;
use crate::routines::calls::makes_rows;
use crate::syntax_tree::parse;

/// Returns true if `node` is a type modifier that PostgreSQL accepts.
fn is_modifier(node: &Node) -> bool {
    matches!(node.node, Some(NodeEnum::AConst(_) | NodeEnum::ColumnRef(_)))
}

impl ImplicitCodeAnalyzer<'_, '_> {
    /// Records that indexes are rebuilt by a statement that does not name their table.
    pub(crate) fn rebuild_any(&mut self) {
        let catalog = self.walk.resolver.catalog;
        for hook in catalog.behind().hooks.iter().filter(|hook| hook.event == HookEvent::Write) {
            match catalog.relation_by_oid(hook.relation) {
                Some(relation) => self.hook_runs(relation, hook),
                None => self.run(hook.function),
            }
        }
    }

    /// Records a use of an operator, given its name as it appears in the parse tree.
    pub(crate) fn operator(&mut self, name: &[Node]) {
        match name {
            [] => {}
            [name] => match parse::string(name) {
                Some("BETWEEN" | "NOT BETWEEN" | "BETWEEN SYMMETRIC" | "NOT BETWEEN SYMMETRIC") => {
                    for name in ["<", "<=", ">=", ">"] {
                        self.operator_named(name);
                    }
                }
                Some(name) => self.operator_named(name),
                None => self.walk.collector.opaque(OpaqueReason::UnknownNode("an operator".into())),
            },
            _ => {
                let name = parse::strings(name);
                if let [.., schema, operator] = name.as_slice()
                    && schema != "pg_catalog"
                {
                    self.operator_in(schema, operator);
                }
            }
        }
    }

    /// Records a use of an unqualified operator. Every visible user-defined operator of that name
    /// counts as called.
    pub(crate) fn operator_named(&mut self, name: &str) {
        let Analyzer { resolver, script, .. } = self.walk;
        let catalog = resolver.catalog;
        if catalog.operators_named(name).next().is_none() {
            return;
        }
        let all = script.names_changed || resolver.in_view() || qualify::is_path_unsure(resolver);
        let visible: Vec<u32> = {
            let path: Vec<&str> = resolver.names.path().collect();
            catalog
                .operators_named(name)
                .filter(|o| all || path.contains(&o.schema.as_str()))
                .map(|o| o.function)
                .collect()
        };
        for function in visible {
            self.run(function);
        }
    }

    fn operator_in(&mut self, schema: &str, name: &str) {
        let catalog = self.walk.resolver.catalog;
        let mut found = false;
        for operator in catalog.operators_named(name).filter(|o| o.schema == schema) {
            found = true;
            self.run(operator.function);
        }
        if !found {
            let name = format!("operator {schema}.{name}");
            self.walk.collector.opaque(OpaqueReason::UntrustedFunction(name));
        }
    }

    /// Records a call of a user-defined function. The statement is opaque unless the function is
    /// known to be harmless.
    pub(crate) fn run(&mut self, function: u32) {
        let Analyzer { resolver, script, collector, code, rewriter, .. } = self.walk;
        code.ran_code |= function >= FIRST_USER_OID && !resolver.is_compiled(function);
        if let Some(body) = code.harmless(function, resolver, script) {
            return code.include(function, &body, resolver, collector, rewriter);
        }
        let name = match resolver.catalog.function_by_oid(function) {
            Some(f) => format!("{}.{}", f.schema, f.name),
            None => format!("function {function}"),
        };
        collector.facts.functions.insert(name.clone());
        collector.opaque(OpaqueReason::UntrustedFunction(name));
    }

    /// Records the implicit code of everything that the query string uses. Called once, after the
    /// last statement.
    pub(crate) fn settle(&mut self) {
        let catalog = self.walk.resolver.catalog;
        if !catalog.knows_behind() {
            return;
        }
        if !catalog.behind().hooks.is_empty() {
            let maintains = self.walk.collector.facts.kinds.contains(&Kind::Maintenance);
            // LOCK names relations but reads none of their rows.
            let locks = self.walk.collector.facts.kinds.iter().all(|kind| *kind == Kind::Lock);
            let read = if locks { Vec::new() } else { self.walk.collector.read_oids() };
            for oid in read {
                let Some(relation) = catalog.relation_by_oid(oid) else { continue };
                self.behind_read(relation, maintains);
            }
            for (oid, columns) in self.walk.collector.written() {
                let Some(relation) = catalog.relation_by_oid(oid) else { continue };
                self.behind_write(relation, &columns);
            }
        }
        if self.walk.code.seen.defines {
            for hook in catalog.hooks(0).filter(|h| h.event == HookEvent::Definition) {
                self.run(hook.function);
            }
        }
        if self.walk.resolver.tracks_types() {
            self.conversions();
        }
    }

    fn behind_read(&mut self, relation: &Relation, maintains: bool) {
        let catalog = self.walk.resolver.catalog;
        for hook in catalog.hooks(relation.oid) {
            match hook.event {
                HookEvent::Virtual => self.run(hook.function),
                HookEvent::Policy if self.walk.resolver.under_policy(relation) => {
                    self.run(hook.function)
                }
                HookEvent::Write if maintains => self.hook_runs(relation, hook),
                _ => {}
            }
        }
        self.policy_columns(relation);
    }

    /// Records the columns that row security policies read. If one is masked, the set of visible
    /// rows reveals its values (E3).
    fn policy_columns(&mut self, relation: &Relation) {
        let catalog = self.walk.resolver.catalog;
        if !self.walk.resolver.under_policy(relation) {
            return;
        }
        for looked_at in catalog.dependences(relation.oid).filter(|d| d.column == 0) {
            let Some(source) = catalog.relation_by_oid(looked_at.source) else { continue };
            let column = source.columns.iter().find(|c| c.number == looked_at.source_column);
            if let Some(column) = column {
                let columns = [column.name.clone()];
                self.walk.collector.read(
                    source,
                    &columns,
                    true,
                    &self.walk.resolver,
                    &self.walk.clause,
                );
                self.walk.refuse_masked(source, &columns, "row security reads masked columns");
            }
        }
    }

    fn behind_write(&mut self, relation: &Relation, columns: &BTreeSet<String>) {
        let catalog = self.walk.resolver.catalog;
        let kinds = &self.walk.collector.facts.kinds;
        let inserts = [Kind::Insert, Kind::Merge, Kind::CopyIn].iter().any(|k| kinds.contains(k));
        let changes = inserts || kinds.contains(&Kind::Update);
        let rebuilds = kinds.contains(&Kind::Alter) || kinds.contains(&Kind::Maintenance);
        let fires = changes || kinds.contains(&Kind::Delete) || kinds.contains(&Kind::Truncate);
        let given = |hook: &RelationHook| {
            let column = relation.columns.iter().find(|c| c.number == hook.column);
            column.is_some_and(|c| columns.contains(&c.name))
        };
        for hook in catalog.hooks(relation.oid) {
            let runs = match hook.event {
                HookEvent::Default => self.walk.code.seen.defaults || (inserts && !given(hook)),
                // A table that is altered or refreshed may have all rows written and all indexes built anew.
                HookEvent::Generated | HookEvent::Write => changes || rebuilds,
                HookEvent::Policy => fires && self.walk.resolver.under_policy(relation),
                HookEvent::Trigger | HookEvent::Rule => fires,
                HookEvent::Virtual | HookEvent::Forced | HookEvent::Definition => false,
            };
            if runs {
                self.hook_runs(relation, hook);
            }
        }
        if kinds_act(&self.walk.collector.facts.kinds) {
            self.foreign_actions(relation.oid);
        }
    }

    /// Records that a relation's implicit code runs. The code was approved or did not come through
    /// an edge (see `stored_code`), so it may run; its output is checked where it becomes visible. If
    /// the session could change its name resolution, it is analysed like any other call.
    fn hook_runs(&mut self, relation: &Relation, hook: &RelationHook) {
        let Analyzer { resolver, script, collector, .. } = self.walk;
        let makes = |function| resolver.makes_temporary(function, &mut BTreeSet::new());
        if hook.event != HookEvent::Rule
            && resolver.finds_its_names(script)
            && !makes(hook.function)
        {
            let function = resolver.catalog.function_by_oid(hook.function);
            let of_users = function.filter(|f| f.oid >= FIRST_USER_OID);
            collector.facts.functions.extend(of_users.map(|f| format!("{}.{}", f.schema, f.name)));
            return;
        }
        match hook.event {
            HookEvent::Trigger | HookEvent::Rule => self.fire(relation, hook),
            _ => self.run(hook.function),
        }
    }

    /// Records the implicit code of the relations that foreign key actions change when rows of
    /// relation `oid` change.
    fn foreign_actions(&mut self, oid: u32) {
        let catalog = self.walk.resolver.catalog;
        let (mut next, mut seen) = (vec![oid], BTreeSet::from([oid]));
        while let Some(oid) = next.pop() {
            let acting = |key: &&RelationConstraint| key.acts && key.referenced == oid;
            for key in catalog.keys(oid).filter(acting) {
                let Some(relation) = catalog.relation_by_oid(key.relation) else { continue };
                if !seen.insert(key.relation) {
                    continue;
                }
                next.push(key.relation);
                next.extend(catalog.children(key.relation));
                // PostgreSQL runs these actions as the table's owner, bypassing row security.
                let runs = |hook: &&RelationHook| {
                    use HookEvent as E;
                    !matches!(hook.event, E::Virtual | E::Forced | E::Policy | E::Definition)
                };
                for hook in catalog.hooks(relation.oid).filter(runs) {
                    self.hook_runs(relation, hook);
                }
            }
        }
    }

    fn fire(&mut self, relation: &Relation, hook: &RelationHook) {
        let Analyzer { resolver, script, collector, code, rewriter, .. } = self.walk;
        // The function, and what the WHEN condition calls.
        let is_trigger = hook.event == HookEvent::Trigger;
        let body = if is_trigger {
            code.trigger(Some(relation), hook.function, resolver, script)
        } else {
            None
        };
        match body {
            Some(body) => code.include(hook.function, &body, resolver, collector, rewriter),
            _ => {
                let name = format!("triggers of {}.{}", relation.schema, relation.name);
                collector.opaque(OpaqueReason::UntrustedFunction(name));
            }
        }
    }

    /// Records the casts and domain checks that can run, given the types that the query string
    /// uses.
    fn conversions(&mut self) {
        let Analyzer { resolver, script, collector, code, .. } = self.walk;
        let catalog = resolver.catalog;
        let behind = catalog.behind();
        let writes = [Kind::Insert, Kind::Update, Kind::Merge, Kind::CopyIn, Kind::Unknown];
        let writes = writes.iter().any(|kind| collector.facts.kinds.contains(kind));
        if writes {
            code.seen.types.append(&mut code.seen.made);
        }
        // A new relation may have columns of any type that was read.
        let fills_new = writes && script.has_defined(resolver);
        code.name_types_below(resolver);
        // A harmless function that reads relations counts too: its reads are the statement's (E3).
        let harmful = |walk: &mut Analyzer<'_>, oid: u32| {
            walk.code
                .harmless(oid, &mut walk.resolver, &walk.script)
                .is_none_or(|facts| !facts.reads.is_empty())
        };
        let mut casts = Vec::new();
        for cast in &behind.casts {
            if harmful(self.walk, cast.function) {
                casts.push(cast);
            }
        }
        let mut domains = Vec::new();
        for domain in &behind.domains {
            if domain.functions.iter().any(|f| harmful(self.walk, *f)) {
                domains.push(domain);
            }
        }
        let Analyzer { resolver, collector, code, .. } = self.walk;
        if casts.is_empty() && domains.is_empty() {
            return;
        }
        let mut written: Vec<u32> = collector.written().into_iter().map(|(oid, _)| oid).collect();
        // A value of a relation's row type can be made without the relation.
        let rows = catalog.relations().filter(|r| code.seen.types.contains(&r.name));
        written.extend(rows.map(|r| r.oid));
        let mut used = collector.read_oids();
        used.extend(&written);
        let (used, made) = (resolver.types_of(&used), resolver.types_of(&written));
        let involved = |walk: &Analyzer<'_>, name: &str| {
            // The server's own types are printed without a schema.
            let (_, last) = split(name);
            !name.contains('.') || used.contains_key(name) || walk.code.seen.types.contains(&last)
        };
        for cast in casts {
            if involved(self.walk, &cast.source) && involved(self.walk, &cast.target) {
                self.run(cast.function);
            }
        }
        for domain in domains {
            let (_, last) = split(&domain.name);
            let inside = |inside: &bool| *inside || self.walk.code.seen.mixing || fills_new;
            let read = used.get(&domain.name).is_some_and(inside);
            if read || made.contains_key(&domain.name) || self.walk.code.seen.types.contains(&last)
            {
                domain.functions.iter().for_each(|f| self.run(*f));
            }
        }
    }

    /// Records that every stored value of a domain is read and checked again.
    pub(crate) fn values_of_domain(&mut self, name: &[String]) {
        let catalog = self.walk.resolver.catalog;
        let (Some(last), schema) = (name.last(), name.iter().rev().nth(1)) else { return };
        let meant = |domain: &&UserDomain| {
            let (of, called) = split(&domain.name);
            called == *last && schema.is_none_or(|schema| *schema == of)
        };
        for domain in catalog.behind().domains.iter().filter(meant) {
            domain.functions.iter().for_each(|function| self.run(*function));
            for relation in catalog.relations().filter(|r| r.oid >= FIRST_USER_OID) {
                if self.walk.resolver.types_of(&[relation.oid]).contains_key(&domain.name) {
                    // The domain may be nested in any user-defined type, so count all such columns.
                    let of_users = relation.columns.iter().filter(|c| c.type_name.contains('.'));
                    let columns: Vec<String> = of_users.map(|c| c.name.clone()).collect();
                    self.walk.reads_rows(Some(relation), &columns);
                }
            }
        }
    }
}

impl CodeTracker {
    /// Records a use of a type name.
    pub(crate) fn see_type(
        &mut self,
        name: &pb::TypeName,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        if !name.typmods.iter().all(is_modifier) {
            // PostgreSQL rejects this, and the deparser aborts the process on it if its assertions
            // are enabled.
            let why = "type modifiers must be simple constants or identifiers";
            collector.opaque(OpaqueReason::Syntax(why.to_owned()));
        }
        if let Some(name) = name.names.last().and_then(parse::string)
            && resolver.tracks_types()
        {
            self.seen.types.insert(name.to_owned());
        }
    }

    /// Records the column types of a new table.
    pub(crate) fn see_columns(&mut self, elements: &[Node]) {
        for element in elements {
            if let Some(NodeEnum::ColumnDef(column)) = &element.node
                && let Some(name) = column.type_name.as_ref().and_then(|t| t.names.last())
            {
                self.seen.made.extend(parse::string(name).map(str::to_owned));
            }
        }
    }

    /// Records a call, which may be a function-style cast.
    pub(crate) fn see_call(&mut self, name: &str, resolver: &NameResolver<'_>) {
        self.seen.mixing |= makes_rows(name);
        if resolver.tracks_types() {
            self.seen.types.insert(name.to_owned());
        }
    }

    /// Records that several expressions are coerced to a common type.
    pub(crate) fn see_mixing(&mut self) {
        self.seen.mixing = true;
    }

    /// Records that any column may get its default value.
    pub(crate) fn see_defaults(&mut self) {
        self.seen.defaults = true;
    }

    /// Records that an object is created, altered or dropped, which fires event triggers.
    pub(crate) fn see_definition(&mut self) {
        self.seen.defines = true;
    }

    /// Records every word of a function body as a possible type name, because the types of its
    /// variables are not reported separately.
    pub(crate) fn code_words(&mut self, text: &str, resolver: &NameResolver<'_>) {
        if resolver.tracks_types() {
            let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
            self.seen.types.extend(words.map(str::to_lowercase));
        }
    }

    /// Adds the base types of all named domains, because a domain value is built from a value of
    /// its base type.
    fn name_types_below(&mut self, resolver: &NameResolver<'_>) {
        let domains = &resolver.catalog.behind().domains;
        loop {
            let below = domains.iter().filter(|d| self.seen.types.contains(&split(&d.name).1));
            let below: Vec<String> = below.map(|d| last_of(&d.base)).collect();
            let before = self.seen.types.len();
            self.seen.types.extend(below);
            if self.seen.types.len() == before {
                return;
            }
        }
    }
}

impl NameResolver<'_> {
    /// Returns true if implicit code resolves names as intended: the search path is the role's
    /// default or unambiguous, and no temporary relation shadows a relation or a type.
    fn finds_its_names(&self, script: &ScriptEffects) -> bool {
        if script.names_changed
            || script.has_defined(self)
            || !self.names.standard_conforming_strings
        {
            return false;
        }
        let catalog = self.catalog.base();
        // System catalogs can be shadowed too: the temporary schema comes before `pg_catalog`.
        let hides = |name: &String| {
            name.starts_with("pg_")
                || catalog.relations_named(name).next().is_some()
                || self.is_type(name)
        };
        if self.names.temp_relations.iter().any(hides) {
            return false;
        }
        self.names.has_default_path() || self.names_are_unique()
    }

    /// Returns true if a user-defined function may create temporary relations. The session would
    /// treat such a relation as its own, although it may hold data from elsewhere.
    fn makes_temporary(&self, function: u32, seen: &mut BTreeSet<u32>) -> bool {
        if function < FIRST_USER_OID || !seen.insert(function) {
            return false;
        }
        let catalog = self.catalog.base();
        let Some(text) = catalog.function_body(function).and_then(|body| body.body.as_deref())
        else {
            return false;
        };
        let text = text.to_lowercase();
        let letter = |c: char| c.is_alphanumeric() || c == '_';
        let words: Vec<&str> = text.split(|c| !letter(c)).filter(|word| !word.is_empty()).collect();
        let makes = |pair: &[&str]| {
            matches!(
                pair,
                ["create" | "replace" | "local" | "global" | "into", "temp" | "temporary"]
            )
        };
        words.windows(2).any(makes)
            || words.iter().any(|word| word.starts_with("pg_temp"))
            || words.into_iter().any(|word| {
                let mut named = catalog.functions_named(word);
                named.any(|function| self.makes_temporary(function.oid, seen))
            })
    }

    /// Returns true if no object in the schemas of the search path shares its name with an object
    /// elsewhere.
    fn names_are_unique(&self) -> bool {
        let catalog = self.catalog.base();
        let path: Vec<&str> = self.names.path().filter(|s| !s.starts_with("pg_temp")).collect();
        let is_here = |schema: &String| schema != "pg_catalog" && path.contains(&schema.as_str());
        let own = |f: &&Function| {
            catalog.function_body(f.oid).is_none_or(|body| body.extension.is_none())
        };
        // An extension's operators are for its own types, and resolve the same way with the default
        // path.
        let of_extension = |operator: &UserOperator| {
            let body = catalog.function_body(operator.function);
            self.names.begins_with(&operator.schema)
                && body.is_some_and(|body| body.extension.is_some())
        };
        let mut relations = catalog.relations().iter().filter(|r| is_here(&r.schema));
        let mut functions = catalog.functions().iter().filter(|f| is_here(&f.schema)).filter(own);
        path.first() == Some(&"pg_catalog")
            && relations.all(|r| catalog.relations_named(&r.name).count() == 1)
            && functions.all(|f| catalog.functions_named(&f.name).count() == 1)
            && catalog
                .implicit_code()
                .operators
                .iter()
                .filter(|o| is_here(&o.schema))
                .all(of_extension)
            && !self.lacks_meanings(&path)
    }

    /// Returns true if the search path omits a default schema that overrides built-in behaviour:
    /// functions with the names of built-in ones, or the comparison of `citext`.
    fn lacks_meanings(&self, path: &[&str]) -> bool {
        let catalog = self.catalog.base();
        let is_left_out = |schema: &String| {
            schema != "pg_catalog"
                && self.names.begins_with(schema)
                && !path.contains(&schema.as_str())
        };
        let folds = |relation: &Relation| {
            relation.columns.iter().any(|column| column.type_name.ends_with("citext"))
        };
        let functions = || catalog.functions().iter().filter(|f| is_left_out(&f.schema));
        functions().any(|f| catalog.functions_named(&f.name).any(|own| own.oid < FIRST_USER_OID))
            || (catalog
                .implicit_code()
                .operators
                .iter()
                .any(|o| o.name == "=" && is_left_out(&o.schema))
                && catalog.relations().iter().any(folds))
    }

    fn tracks_types(&self) -> bool {
        let behind = self.catalog.behind();
        !behind.casts.is_empty() || !behind.domains.is_empty()
    }

    /// Returns true if row security applies to this session's reads of `relation`.
    fn under_policy(&self, relation: &Relation) -> bool {
        let forced = self.catalog.hooks(relation.oid).any(|h| h.event == HookEvent::Forced);
        relation.row_security && (forced || relation.owner != self.names.role)
    }

    /// Returns the column types of `relations` and their component types. The flag is true if the
    /// type is nested in another value.
    fn types_of(&self, relations: &[u32]) -> BTreeMap<String, bool> {
        let mut found = BTreeMap::new();
        let mut next = Vec::new();
        let mut rows = Vec::new();
        let relations = relations.iter().filter_map(|oid| self.catalog.relation_by_oid(*oid));
        for relation in relations {
            next.extend(relation.columns.iter().map(|c| (c.type_name.clone(), false)));
            rows.push((format!("{}.{}", relation.schema, relation.name), true));
        }
        while let Some((name, inside)) = next.pop() {
            if !name.contains('.') {
                continue;
            }
            let inside = inside || name.ends_with(']');
            let name = name.split(['[', '(']).next().unwrap_or_default().to_owned();
            if found.get(&name).is_some_and(|known| *known || !inside) {
                continue;
            }
            let (schema, last) = split(&name);
            if let Some(row) = self.catalog.relation(&schema, &last) {
                next.extend(row.columns.iter().map(|c| (c.type_name.clone(), true)));
            }
            let domains = &self.catalog.behind().domains;
            if let Some(domain) = domains.iter().find(|d| d.name == name) {
                next.push((domain.base.clone(), inside));
            }
            found.insert(name, inside);
        }
        found.extend(rows);
        found
    }
}

/// Returns true if statements of these kinds can trigger foreign key actions.
fn kinds_act(kinds: &BTreeSet<Kind>) -> bool {
    [Kind::Update, Kind::Delete, Kind::Merge].iter().any(|kind| kinds.contains(kind))
}

/// Returns the unqualified name of a type, without modifiers and array brackets.
pub(crate) fn last_of(name: &str) -> String {
    split(name.split(['[', '(']).next().unwrap_or_default()).1
}

/// Splits the output of `format_type` into schema and name.
fn split(name: &str) -> (String, String) {
    let mut parts = vec![String::new()];
    let mut quoted = false;
    for c in name.chars() {
        match c {
            '"' => quoted = !quoted,
            '.' if !quoted => parts.push(String::new()),
            _ => {
                if let Some(last) = parts.last_mut() {
                    last.push(c);
                }
            }
        }
    }
    let last = parts.pop().unwrap_or_default();
    (parts.pop().unwrap_or_default(), last)
}
