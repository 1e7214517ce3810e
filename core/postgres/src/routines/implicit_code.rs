//! Finds the code that a statement runs implicitly: operators, casts, domain checks, and the
//! defaults, checks, row security policies and triggers of the relations that it uses.
//!
//! Code that is not known to be harmless makes the statement opaque (E2) under the function's name.
//! A policy that permits that function therefore permits its implicit calls too.

use std::collections::{BTreeMap, BTreeSet};

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::{HookEvent, RelationHook, UserCast, UserDomain};
use writ_model::{OpaqueReason, Relation, StatementKind as Kind};

use crate::analyzer::{Analyzer, CodeTracker, FactCollector, NameResolver, ScriptEffects};
use crate::resolve::qualify;
use crate::routines::calls::is_populate_record_function;
use crate::syntax_tree::parse;

/// Returns true if `node` is a type modifier that PostgreSQL accepts.
fn is_type_modifier(node: &Node) -> bool {
    matches!(node.node, Some(NodeEnum::AConst(_) | NodeEnum::ColumnRef(_)))
}

impl Analyzer<'_> {
    /// Records that indexes are rebuilt by a statement that does not name their table.
    pub(crate) fn record_global_reindex(&mut self) {
        let catalog = self.resolver.catalog;
        for hook in
            catalog.implicit_code().hooks.iter().filter(|hook| hook.event == HookEvent::Write)
        {
            match catalog.relation_by_oid(hook.relation) {
                Some(relation) => self.record_hook_run(relation, hook),
                None => self.record_user_function_call(hook.function),
            }
        }
    }

    /// Records a use of an operator, given its name as it appears in the parse tree.
    pub(crate) fn record_operator(&mut self, name: &[Node]) {
        match name {
            [] => {}
            [name] => match parse::as_string(name) {
                Some("BETWEEN" | "NOT BETWEEN" | "BETWEEN SYMMETRIC" | "NOT BETWEEN SYMMETRIC") => {
                    for name in ["<", "<=", ">=", ">"] {
                        self.record_unqualified_operator(name);
                    }
                }
                Some(name) => self.record_unqualified_operator(name),
                None => self.collector.mark_opaque(OpaqueReason::UnknownNode("an operator".into())),
            },
            _ => {
                let name = parse::strings(name);
                if let [.., schema, operator] = name.as_slice()
                    && schema != "pg_catalog"
                {
                    self.record_qualified_operator(schema, operator);
                }
            }
        }
    }

    /// Records a use of an unqualified operator. Every visible user-defined operator of that name
    /// counts as called.
    pub(crate) fn record_unqualified_operator(&mut self, name: &str) {
        let Self { resolver, script, .. } = self;
        let catalog = resolver.catalog;
        if catalog.operators_named(name).next().is_none() {
            return;
        }
        let all = script.names_changed
            || resolver.is_inside_view()
            || qualify::path_may_have_changed(resolver);
        let visible: Vec<u32> = {
            let path: Vec<&str> = resolver.names.effective_path().collect();
            catalog
                .operators_named(name)
                .filter(|o| all || path.contains(&o.schema.as_str()))
                .map(|o| o.function)
                .collect()
        };
        for function in visible {
            self.record_user_function_call(function);
        }
    }

    fn record_qualified_operator(&mut self, schema: &str, name: &str) {
        let catalog = self.resolver.catalog;
        let mut found = false;
        for operator in catalog.operators_named(name).filter(|o| o.schema == schema) {
            found = true;
            self.record_user_function_call(operator.function);
        }
        if !found {
            let name = format!("operator {schema}.{name}");
            self.collector.mark_opaque(OpaqueReason::UntrustedFunction(name));
        }
    }

    /// Records a call of a user-defined function. The statement is opaque unless the function is
    /// known to be harmless.
    pub(crate) fn record_user_function_call(&mut self, function: u32) {
        let Self { resolver, script, collector, code, rewriter, .. } = self;
        code.ran_code |= function >= FIRST_USER_OID && !resolver.is_compiled(function);
        if let Some(body) = code.function_facts_if_read_only(function, resolver, script) {
            return code.include_body_facts(function, &body, resolver, collector, rewriter);
        }
        let name = match resolver.catalog.function_by_oid(function) {
            Some(f) => format!("{}.{}", f.schema, f.name),
            None => format!("function {function}"),
        };
        collector.facts.functions.insert(name.clone());
        collector.mark_opaque(OpaqueReason::UntrustedFunction(name));
    }

    /// Records the implicit code of a query string: the functions that PostgreSQL runs although the
    /// SQL does not call them, such as triggers, defaults, row security policies and casts.
    ///
    /// This is called once, after the last statement, when all reads and writes are known.
    pub(crate) fn record_implicit_code(&mut self) {
        let catalog = self.resolver.catalog;
        if !catalog.is_implicit_code_loaded() {
            return;
        }

        // A hook is a piece of such code that is attached to a relation. Record the hooks of the
        // relations that are read or written.
        if !catalog.implicit_code().hooks.is_empty() {
            let kinds = &self.collector.facts.kinds;
            let is_maintenance = kinds.contains(&Kind::Maintenance);
            // LOCK names relations but reads none of their rows.
            let only_locks = kinds.iter().all(|kind| *kind == Kind::Lock);
            if !only_locks {
                for oid in self.collector.read_oids() {
                    let Some(relation) = catalog.relation_by_oid(oid) else { continue };
                    self.record_code_run_on_read(relation, is_maintenance);
                }
            }
            for written in self.collector.written_columns() {
                let Some(relation) = catalog.relation_by_oid(written.oid) else { continue };
                self.record_code_run_on_write(relation, &written.columns);
            }
        }

        // DDL fires the event triggers, which belong to no relation.
        if self.code.implicit_uses.defines {
            const NO_RELATION: u32 = 0;
            for hook in catalog.relation_hooks(NO_RELATION) {
                if hook.event == HookEvent::Definition {
                    self.record_user_function_call(hook.function);
                }
            }
        }

        if self.resolver.has_casts_or_domains() {
            self.record_casts_and_domain_checks();
        }
    }

    fn record_code_run_on_read(&mut self, relation: &Relation, maintains: bool) {
        let catalog = self.resolver.catalog;
        for hook in catalog.relation_hooks(relation.oid) {
            match hook.event {
                HookEvent::Virtual => self.record_user_function_call(hook.function),
                HookEvent::Policy if self.resolver.row_security_applies(relation) => {
                    self.record_user_function_call(hook.function)
                }
                HookEvent::Write if maintains => self.record_hook_run(relation, hook),
                _ => {}
            }
        }
        self.record_policy_reads(relation);
    }

    /// Records the columns that row security policies read. If one is masked, the set of visible
    /// rows reveals its values (E3).
    fn record_policy_reads(&mut self, relation: &Relation) {
        let catalog = self.resolver.catalog;
        if !self.resolver.row_security_applies(relation) {
            return;
        }
        for looked_at in catalog.column_dependencies(relation.oid).filter(|d| d.column == 0) {
            let Some(source) = catalog.relation_by_oid(looked_at.source) else { continue };
            let column = source.columns.iter().find(|c| c.number == looked_at.source_column);
            if let Some(column) = column {
                let Self { resolver, collector, clause, .. } = self;
                let columns = [column.name.clone()];
                collector.record_read(source, &columns, true, resolver, clause);
                self.refuse_if_masked(source, &columns, "row security reads masked columns");
            }
        }
    }

    /// Records the hooks of `relation` that run when the query string writes its `columns`. A hook
    /// is code that PostgreSQL runs implicitly: a default, check, row security policy, trigger or
    /// rule.
    fn record_code_run_on_write(&mut self, relation: &Relation, columns: &BTreeSet<String>) {
        let catalog = self.resolver.catalog;
        let kinds = &self.collector.facts.kinds;
        let inserting_kinds = [Kind::Insert, Kind::Merge, Kind::CopyIn];
        let inserts_rows = inserting_kinds.iter().any(|kind| kinds.contains(kind));
        let stores_rows = inserts_rows || kinds.contains(&Kind::Update);
        let deletes_rows = kinds.contains(&Kind::Delete) || kinds.contains(&Kind::Truncate);
        let changes_rows = stores_rows || deletes_rows;
        // A table that is altered or refreshed may have all rows and indexes written anew.
        let rebuilds = kinds.contains(&Kind::Alter) || kinds.contains(&Kind::Maintenance);

        for hook in catalog.relation_hooks(relation.oid) {
            let runs = match hook.event {
                HookEvent::Default => {
                    // A default runs if the SQL asks for defaults (`implicit_uses.defaults`), or if
                    // an inserted row has no value for its column.
                    let column =
                        relation.columns.iter().find(|column| column.number == hook.column);
                    let has_value = column.is_some_and(|column| columns.contains(&column.name));
                    self.code.implicit_uses.defaults || (inserts_rows && !has_value)
                }
                HookEvent::Generated | HookEvent::Write => stores_rows || rebuilds,
                HookEvent::Policy => changes_rows && self.resolver.row_security_applies(relation),
                HookEvent::Trigger | HookEvent::Rule => changes_rows,
                // These hooks run on reads or on DDL, and are recorded there.
                HookEvent::Virtual | HookEvent::Forced | HookEvent::Definition => false,
            };
            if runs {
                self.record_hook_run(relation, hook);
            }
        }

        if can_trigger_cascades(&self.collector.facts.kinds) {
            self.record_code_run_by_fk_cascade(relation.oid);
        }
    }

    /// Records that a relation's implicit code runs. The code was approved or did not come through
    /// an edge (see `stored_code`), so it may run; its output is checked where it becomes visible. If
    /// the session could change its name resolution, it is analysed like any other call.
    fn record_hook_run(&mut self, relation: &Relation, hook: &RelationHook) {
        let Self { resolver, script, collector, .. } = self;
        let makes =
            |function| resolver.function_may_create_temp_table(function, &mut BTreeSet::new());
        if hook.event != HookEvent::Rule
            && resolver.has_safe_name_resolution(script)
            && !makes(hook.function)
        {
            let function = resolver.catalog.function_by_oid(hook.function);
            let of_users = function.filter(|f| f.oid >= FIRST_USER_OID);
            collector.facts.functions.extend(of_users.map(|f| format!("{}.{}", f.schema, f.name)));
            return;
        }
        match hook.event {
            HookEvent::Trigger | HookEvent::Rule => self.analyze_fired_hook(relation, hook),
            _ => self.record_user_function_call(hook.function),
        }
    }

    /// Records the implicit code of the relations that foreign key actions change when rows of the
    /// relation `written_oid` change.
    fn record_code_run_by_fk_cascade(&mut self, written_oid: u32) {
        use HookEvent as E;
        let catalog = self.resolver.catalog;
        let mut pending = vec![written_oid];
        // The written table is not visited yet: a key that refers to its own table can turn a
        // DELETE into an UPDATE there.
        let mut visited = BTreeSet::new();

        while let Some(changed_oid) = pending.pop() {
            for key in catalog.constraints(changed_oid) {
                let acts_on_change = key.has_action && key.referenced == changed_oid;
                if !acts_on_change {
                    continue;
                }
                let Some(referencing) = catalog.relation_by_oid(key.relation) else { continue };
                if !visited.insert(key.relation) {
                    continue;
                }

                // The change can cascade further, from this table and from its children.
                pending.push(key.relation);
                pending.extend(catalog.child_relation_oids(key.relation));

                // The code for writes runs, except for policies. PostgreSQL runs these actions as
                // the table's owner, bypassing row security.
                for hook in catalog.relation_hooks(referencing.oid) {
                    if !matches!(hook.event, E::Virtual | E::Forced | E::Policy | E::Definition) {
                        self.record_hook_run(referencing, hook);
                    }
                }
            }
        }
    }

    fn analyze_fired_hook(&mut self, relation: &Relation, hook: &RelationHook) {
        let Self { resolver, script, collector, code, rewriter, .. } = self;
        // The function, and what the WHEN condition calls.
        let is_trigger = hook.event == HookEvent::Trigger;
        let body = if is_trigger {
            code.trigger_facts(Some(relation), hook.function, resolver, script)
        } else {
            None
        };
        match body {
            Some(body) => {
                code.include_body_facts(hook.function, &body, resolver, collector, rewriter)
            }
            _ => {
                let name = format!("triggers of {}.{}", relation.schema, relation.name);
                collector.mark_opaque(OpaqueReason::UntrustedFunction(name));
            }
        }
    }

    /// Records calls of the cast functions and domain checks that the query string may run.
    ///
    /// PostgreSQL applies these implicitly, and this analysis does not infer the types of
    /// expressions. So one counts as called if its types are named in the SQL, or occur in the
    /// columns of the relations that it uses.
    pub(super) fn record_casts_and_domain_checks(&mut self) {
        let Self { resolver, script, collector, code, .. } = self;

        // Complete the set of types that the SQL names. The column types of a new table count only
        // if rows are written, because only then are values converted to them.
        let write_kinds = [Kind::Insert, Kind::Update, Kind::Merge, Kind::CopyIn, Kind::Unknown];
        let is_write = write_kinds.iter().any(|kind| collector.facts.kinds.contains(kind));
        if is_write {
            code.implicit_uses.types.append(&mut code.implicit_uses.new_column_types);
        }
        code.add_domain_base_types(resolver);

        // Casts and checks that only compute need no record.
        let (casts, domains) = code.casts_and_domains_with_effects(resolver, script);
        if casts.is_empty() && domains.is_empty() {
            return;
        }

        // DDL combined with a write may fill a new relation, whose columns can have any type that
        // was read.
        let may_fill_new_relation = is_write && script.has_ddl;
        let column_types = UsedColumnTypes::find(code, collector, resolver);

        for cast in casts {
            if column_types.can_run_cast(cast, &self.code) {
                self.record_user_function_call(cast.function);
            }
        }
        for domain in domains {
            if column_types.can_run_domain_checks(domain, &self.code, may_fill_new_relation) {
                for oid in &domain.functions {
                    self.record_user_function_call(*oid);
                }
            }
        }
    }

    /// Records that every stored value of a domain is read and checked again.
    pub(crate) fn record_domain_recheck(&mut self, name: &[String]) {
        let catalog = self.resolver.catalog;
        let (Some(last), schema) = (name.last(), name.iter().rev().nth(1)) else { return };
        let meant = |domain: &&UserDomain| {
            let (of, called) = split_type_name(&domain.name);
            called == *last && schema.is_none_or(|schema| *schema == of)
        };

        for domain in catalog.implicit_code().domains.iter().filter(meant) {
            domain.functions.iter().for_each(|function| self.record_user_function_call(*function));
            for relation in catalog.relations().iter().filter(|r| r.oid >= FIRST_USER_OID) {
                if self
                    .resolver
                    .column_and_component_types(&[relation.oid])
                    .contains_key(&domain.name)
                {
                    // The domain may be nested in any user-defined type, so count all such columns.
                    let of_users = relation.columns.iter().filter(|c| c.type_name.contains('.'));
                    let columns: Vec<String> = of_users.map(|c| c.name.clone()).collect();
                    self.record_unmaskable_read(Some(relation), &columns);
                }
            }
        }
    }
}

/// The types in the relations that a query string uses. Each type's flag is true if the type is
/// nested in another value.
struct UsedColumnTypes {
    read_or_written: BTreeMap<String, bool>,
    written: BTreeMap<String, bool>,
}

impl UsedColumnTypes {
    /// Finds the column types of the relations that are read or written.
    fn find(code: &CodeTracker, collector: &FactCollector, resolver: &NameResolver<'_>) -> Self {
        let mut written_oids: Vec<u32> =
            collector.written_columns().into_iter().map(|written| written.oid).collect();
        // A named row type counts as written, because its values can be made without the relation.
        for relation in resolver.catalog.relations() {
            if code.implicit_uses.types.contains(&relation.name) {
                written_oids.push(relation.oid);
            }
        }

        let mut used_oids = collector.read_oids();
        used_oids.extend(&written_oids);
        Self {
            read_or_written: resolver.column_and_component_types(&used_oids),
            written: resolver.column_and_component_types(&written_oids),
        }
    }

    /// Returns true if values of both types of `cast` can occur.
    fn can_run_cast(&self, cast: &UserCast, code: &CodeTracker) -> bool {
        let can_occur = |type_name: &str| {
            let (_, unqualified) = split_type_name(type_name);
            // The server's own types are printed without a schema.
            let is_builtin = !type_name.contains('.');
            is_builtin
                || self.read_or_written.contains_key(type_name)
                || code.implicit_uses.types.contains(&unqualified)
        };
        can_occur(&cast.source) && can_occur(&cast.target)
    }

    /// Returns true if a value of `domain` can be made, which runs its checks.
    fn can_run_domain_checks(
        &self,
        domain: &UserDomain,
        code: &CodeTracker,
        may_fill_new_relation: bool,
    ) -> bool {
        let (_, unqualified) = split_type_name(&domain.name);
        let is_named = code.implicit_uses.types.contains(&unqualified);
        if is_named || self.written.contains_key(&domain.name) {
            return true;
        }

        // A column that is only read leads to a new value if the domain is nested in another value,
        // or if values may be converted.
        let Some(&is_nested) = self.read_or_written.get(&domain.name) else { return false };
        is_nested || code.implicit_uses.has_coercion || may_fill_new_relation
    }
}

impl CodeTracker {
    /// Records a use of a type name.
    pub(crate) fn record_type_use(
        &mut self,
        name: &pb::TypeName,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
    ) {
        if !name.typmods.iter().all(is_type_modifier) {
            // PostgreSQL rejects this, and the deparser aborts the process on it if its assertions
            // are enabled.
            let why = "type modifiers must be simple constants or identifiers";
            collector.mark_opaque(OpaqueReason::Syntax(why.to_owned()));
        }
        if let Some(name) = name.names.last().and_then(parse::as_string)
            && resolver.has_casts_or_domains()
        {
            self.implicit_uses.types.insert(name.to_owned());
        }
    }

    /// Records the column types of a new table.
    pub(crate) fn record_column_types(&mut self, elements: &[Node]) {
        for element in elements {
            if let Some(NodeEnum::ColumnDef(column)) = &element.node
                && let Some(name) = column.type_name.as_ref().and_then(|t| t.names.last())
            {
                self.implicit_uses
                    .new_column_types
                    .extend(parse::as_string(name).map(str::to_owned));
            }
        }
    }

    /// Records a call, which may be a function-style cast.
    pub(crate) fn record_possible_cast(&mut self, name: &str, resolver: &NameResolver<'_>) {
        self.implicit_uses.has_coercion |= is_populate_record_function(name);
        if resolver.has_casts_or_domains() {
            self.implicit_uses.types.insert(name.to_owned());
        }
    }

    /// Records that several expressions are coerced to a common type.
    pub(crate) fn record_coercion(&mut self) {
        self.implicit_uses.has_coercion = true;
    }

    /// Returns the casts and domains whose functions may do more than compute. A harmless function
    /// that reads relations counts too: its reads are the statement's (E3).
    fn casts_and_domains_with_effects<'c>(
        &mut self,
        resolver: &mut NameResolver<'c>,
        script: &ScriptEffects,
    ) -> (Vec<&'c UserCast>, Vec<&'c UserDomain>) {
        let catalog = resolver.catalog;
        let implicit_code = catalog.implicit_code();
        let mut has_effects = |oid: u32| {
            let facts = self.function_facts_if_read_only(oid, resolver, script);
            facts.is_none_or(|facts| !facts.reads.is_empty())
        };

        let casts = implicit_code.casts.iter().filter(|cast| has_effects(cast.function)).collect();
        let mut domains = Vec::new();
        for domain in &implicit_code.domains {
            if domain.functions.iter().any(|oid| has_effects(*oid)) {
                domains.push(domain);
            }
        }
        (casts, domains)
    }

    /// Records that any column may get its default value.
    pub(crate) fn record_column_defaults_use(&mut self) {
        self.implicit_uses.defaults = true;
    }

    /// Records that an object is created, altered or dropped, which fires event triggers.
    pub(crate) fn record_ddl_event(&mut self) {
        self.implicit_uses.defines = true;
    }

    /// Records every word of a function body as a possible type name, because the types of its
    /// variables are not reported separately.
    pub(crate) fn record_words_as_types(&mut self, text: &str, resolver: &NameResolver<'_>) {
        if resolver.has_casts_or_domains() {
            let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
            self.implicit_uses.types.extend(words.map(str::to_lowercase));
        }
    }

    /// Adds the base types of all named domains, because a domain value is built from a value of
    /// its base type.
    fn add_domain_base_types(&mut self, resolver: &NameResolver<'_>) {
        let domains = &resolver.catalog.implicit_code().domains;
        loop {
            let below = domains
                .iter()
                .filter(|d| self.implicit_uses.types.contains(&split_type_name(&d.name).1));
            let below: Vec<String> = below.map(|d| bare_type_name(&d.base)).collect();
            let before = self.implicit_uses.types.len();
            self.implicit_uses.types.extend(below);
            if self.implicit_uses.types.len() == before {
                return;
            }
        }
    }
}

impl NameResolver<'_> {
    pub(crate) fn has_casts_or_domains(&self) -> bool {
        let behind = self.catalog.implicit_code();
        !behind.casts.is_empty() || !behind.domains.is_empty()
    }

    /// Returns true if row security applies to this session's reads of `relation`.
    fn row_security_applies(&self, relation: &Relation) -> bool {
        let forced =
            self.catalog.relation_hooks(relation.oid).any(|h| h.event == HookEvent::Forced);
        let role = self.names.main_role.as_deref().unwrap_or(&self.names.role);
        relation.row_security && (forced || relation.owner != role)
    }

    /// Returns the row types of `relations`, their user-defined column types, and the components of
    /// those. Each type's flag is true if the type is nested in another value.
    fn column_and_component_types(&self, relations: &[u32]) -> BTreeMap<String, bool> {
        let mut column_types = Vec::new();
        let mut row_types = Vec::new();
        for oid in relations {
            let Some(relation) = self.catalog.relation_by_oid(*oid) else { continue };
            column_types.extend(relation.columns.iter().map(|column| column.type_name.clone()));
            row_types.push(format!("{}.{}", relation.schema, relation.name));
        }

        let mut types = self.user_types_with_components(column_types);
        for row_type in row_types {
            let is_nested = true;
            types.insert(row_type, is_nested);
        }
        types
    }

    /// Returns the user-defined types among `type_names` and their components. Each type's flag is
    /// true if the type is nested in another value.
    fn user_types_with_components(&self, type_names: Vec<String>) -> BTreeMap<String, bool> {
        const NESTED: bool = true;
        const NOT_NESTED: bool = false;

        let mut pending: Vec<_> = type_names.into_iter().map(|name| (name, NOT_NESTED)).collect();
        let mut types: BTreeMap<String, bool> = BTreeMap::new();
        while let Some((type_name, is_in_other_value)) = pending.pop() {
            // The server's own types are printed without a schema.
            if !type_name.contains('.') {
                continue;
            }

            // Array brackets and modifiers are stripped. The elements of an array count as nested.
            let base_name = type_name.split(['[', '(']).next().unwrap_or_default().to_owned();
            let is_array = type_name.ends_with(']');
            let is_nested = is_in_other_value || is_array;

            // A type is visited again only if it now turns out to be nested.
            if let Some(&was_nested) = types.get(&base_name)
                && (was_nested || !is_nested)
            {
                continue;
            }

            // A composite type contains the types of its columns, and a domain has a base type.
            let (schema, unqualified) = split_type_name(&base_name);
            if let Some(composite) = self.catalog.relation(&schema, &unqualified) {
                for column in &composite.columns {
                    pending.push((column.type_name.clone(), NESTED));
                }
            }
            let domains = &self.catalog.implicit_code().domains;
            if let Some(domain) = domains.iter().find(|domain| domain.name == base_name) {
                pending.push((domain.base.clone(), is_nested));
            }
            types.insert(base_name, is_nested);
        }
        types
    }
}

/// Returns true if statements of these kinds can trigger foreign key actions.
fn can_trigger_cascades(kinds: &BTreeSet<Kind>) -> bool {
    [Kind::Update, Kind::Delete, Kind::Merge].iter().any(|kind| kinds.contains(kind))
}

/// Returns the unqualified name of a type, without modifiers and array brackets.
pub(crate) fn bare_type_name(name: &str) -> String {
    split_type_name(name.split(['[', '(']).next().unwrap_or_default()).1
}

/// Splits the output of `format_type` into schema and name.
fn split_type_name(name: &str) -> (String, String) {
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
