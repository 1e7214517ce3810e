//! Decides which user-defined functions are harmless: known to only compute and read.
//!
//! A function is harmless if everything that it can do is known. Examples are an SQL body of plain
//! queries, an aggregate of harmless functions, and a C function that is known to only compute. The
//! reads of a body count as reads of the calling statement.

use std::collections::BTreeMap;
use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::FunctionBody;
use writ_model::{Catalog, Function, OpaqueReason, StatementFacts, StatementKind};

use crate::analyzer::state::FunctionBodyCache;
use crate::analyzer::{
    Analyzer, CodeTracker, FactCollector, MaskRewriter, NameResolver, ScriptEffects,
};
use crate::mask_sql::mask;
use crate::names::scope::{QueryLevel, RangeEntry, RangeSource};
use crate::names::search_path::{NameContext, parse_search_path};
use crate::syntax_tree::parse;
use crate::syntax_tree::visitor::Visitor;
use crate::{builtin_functions, compiled_functions};

/// The maximum depth of nested function calls that is analysed.
const BODY_DEPTH_MAX: usize = 16;
/// The maximum number of function bodies that are analysed for one query string.
const BODIES_MAX: usize = 256;

/// Returns true if a statement is known not to change any function, operator or cast.
pub(crate) fn changes_no_routines(statement: &NodeEnum) -> bool {
    use NodeEnum as N;
    match statement {
        N::SelectStmt(_)
        | N::InsertStmt(_)
        | N::UpdateStmt(_)
        | N::DeleteStmt(_)
        | N::MergeStmt(_)
        | N::CopyStmt(_)
        | N::TransactionStmt(_)
        | N::VariableSetStmt(_)
        | N::CommentStmt(_)
        | N::CreateStmt(_)
        | N::CreateTableAsStmt(_)
        | N::CreateSeqStmt(_)
        | N::AlterSeqStmt(_)
        | N::CreateEnumStmt(_)
        | N::AlterEnumStmt(_)
        | N::CompositeTypeStmt(_)
        | N::CreateDomainStmt(_)
        | N::ViewStmt(_)
        | N::IndexStmt(_)
        | N::AlterTableStmt(_) => true,

        // CREATE SCHEMA can contain further statements, which are not examined here.
        N::CreateSchemaStmt(create) => create.schema_elts.is_empty(),

        // Renaming or moving a relation changes no code. `function_facts_if_read_only` handles code
        // that looks it up by name.
        N::RenameStmt(rename) => is_relation_object(rename.rename_type()),
        N::AlterObjectSchemaStmt(moved) => is_relation_object(moved.object_type()),
        _ => false,
    }
}

impl Analyzer<'_> {
    /// Analyses the statements of a body. Returns true if all of them are queries.
    pub(crate) fn analyze_body_queries(&mut self, tree: &mut pb::ParseResult) -> bool {
        tree.stmts
            .iter_mut()
            .filter_map(|raw| raw.stmt.as_deref_mut())
            .all(|s| self.analyze_body_query(s))
    }

    pub(crate) fn analyze_body_query(&mut self, node: &mut Node) -> bool {
        match node.node.as_mut() {
            Some(NodeEnum::SelectStmt(_)) => self.analyze_statement(node),
            Some(NodeEnum::CreateFunctionStmt(create)) => {
                return create
                    .sql_body
                    .as_deref_mut()
                    .is_some_and(|body| self.analyze_body_query(body));
            }
            Some(NodeEnum::List(list)) => {
                return list.items.iter_mut().all(|item| self.analyze_body_query(item));
            }
            Some(NodeEnum::ReturnStmt(back)) => {
                if let Some(value) = back.returnval.as_deref_mut() {
                    self.with_query_level(|walk| walk.node(value));
                }
            }
            _ => return false,
        }
        true
    }
}

/// The part of a [`FunctionBodyCache`] that is valid only under one name resolution state.
struct CachedResults {
    session: Option<NameContext>,
    provisional: Vec<u32>,
    facts_by_oid: BTreeMap<u32, Option<Rc<StatementFacts>>>,
}

impl FunctionBodyCache {
    /// Caches the facts of the function `oid`. `cycle_start` is the number of provisional results
    /// that existed before its analysis.
    ///
    /// While a cycle of calls is still being analysed, the cached facts are provisional. Once it is
    /// complete, all of its functions get the facts of the first one.
    fn cache_facts(&mut self, oid: u32, facts: Option<&Rc<StatementFacts>>, cycle_start: usize) {
        self.facts_by_oid.insert(oid, facts.cloned());
        let is_inside_cycle = !self.recursive.is_empty();
        if is_inside_cycle {
            self.provisional.push(oid);
        } else {
            for member in self.provisional.split_off(cycle_start) {
                self.facts_by_oid.insert(member, facts.cloned());
            }
        }
    }

    /// Makes callees resolve names with `names`. If that is a change, the results that are cached
    /// so far do not apply, so they are removed and returned.
    fn switch_names(&mut self, names: &NameContext) -> Option<CachedResults> {
        if self.session.as_ref() == Some(names) {
            return None;
        }
        Some(CachedResults {
            session: self.session.replace(names.clone()),
            provisional: std::mem::take(&mut self.provisional),
            facts_by_oid: std::mem::take(&mut self.facts_by_oid),
        })
    }

    /// Puts back the results that [`Self::switch_names`] removed.
    fn restore_results(&mut self, results: CachedResults) {
        self.session = results.session;
        self.provisional = results.provisional;
        self.facts_by_oid = results.facts_by_oid;
    }
}

impl CodeTracker {
    /// Returns the facts of the function `oid`, meaning the relations that it reads and the
    /// functions that it calls. Returns `None` if it may do anything else, or if that cannot be
    /// determined.
    ///
    /// Results are cached. `script` describes what earlier statements of the same query string did.
    pub(crate) fn function_facts_if_read_only(
        &mut self,
        oid: u32,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        // A body resolves its names when it runs, so earlier DDL can change their meaning. A
        // compiled function has no names, so it is affected only if that DDL changed functions,
        // operators or casts.
        if script.has_ddl && (script.code_changed || !resolver.is_compiled(oid)) {
            return None;
        }

        if let Some(cached) = self.bodies.facts_by_oid.get(&oid) {
            return cached.clone();
        }
        if self.bodies.in_progress.contains(&oid) {
            // This is a recursive call. The analysis that is in progress will find the function's
            // facts, so empty facts are enough here.
            self.bodies.recursive.insert(oid);
            return Some(Rc::default());
        }

        // A compiled function calls nothing, so it does not count towards the limits.
        let has_body = !resolver.is_compiled(oid);
        let is_at_limit =
            self.bodies.depth >= BODY_DEPTH_MAX || self.bodies.analyzed_count >= BODIES_MAX;
        if has_body && is_at_limit {
            return None;
        }
        let cost = usize::from(has_body);

        // Callees that call back into this function get incomplete (provisional) cache entries.
        // `cache_facts` completes those from this index on, once the whole cycle is analysed.
        let cycle_start = self.bodies.provisional.len();
        let facts = self.analyze_callee(oid, cost, resolver, script);
        self.bodies.cache_facts(oid, facts.as_ref(), cycle_start);
        facts
    }

    /// Analyses a function while it is marked as in progress, and then restores its caller's state.
    /// `cost` is charged to the limits on the depth and the number of bodies.
    fn analyze_callee(
        &mut self,
        oid: u32,
        cost: usize,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        self.bodies.in_progress.insert(oid);
        self.bodies.depth += cost;
        self.bodies.analyzed_count += cost;
        let allowed = compiled_functions::trusted_dynamic_sql_callees(resolver.catalog, oid);
        let allowed_for_caller = std::mem::replace(&mut self.bodies.allowed, allowed);

        let facts = self.analyze_function(oid, resolver, script);

        self.bodies.allowed = allowed_for_caller;
        self.bodies.depth -= cost;
        self.bodies.in_progress.remove(&oid);
        self.bodies.recursive.remove(&oid);
        facts
    }

    /// Returns the facts of the function `oid`, meaning the relations that it reads and the
    /// functions that it calls. Returns `None` if it may do anything else, or cannot be analysed.
    ///
    /// Empty facts (`Rc::default()`) describe a harmless function with nothing to report. This
    /// function does not use the cache.
    fn analyze_function(
        &mut self,
        oid: u32,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        // Whether the names in some code were resolved when the function was created.
        const RESOLVED: bool = true;
        const UNRESOLVED: bool = false;

        let catalog = resolver.catalog;
        let function = catalog.function_by_oid(oid)?;
        let is_builtin = oid < FIRST_USER_OID;
        if is_builtin {
            return builtin_functions::only_computes_or_reads(function).then(Rc::default);
        }
        let definition = catalog.function_body(oid)?;
        let source = definition.body.as_deref();

        // Any call may evaluate the defaults of the arguments.
        let mut default_facts = None;
        if let Some(defaults) = &definition.defaults {
            let sql = format!("SELECT {defaults}");
            default_facts = Some(
                self.analyze_sql_body(function, definition, &sql, RESOLVED, resolver, script)?,
            );
        }

        let is_aggregate = !definition.support.is_empty();
        let body_facts = match function.language.as_str() {
            // An aggregate has no code of its own, and only runs its support functions.
            _ if is_aggregate => {
                self.combined_function_facts(&definition.support, resolver, script)?
            }
            "internal" => {
                if !is_harmless_internal_function(catalog, source?, definition.extension.is_some())
                {
                    return None;
                }
                Rc::default()
            }
            "c" if compiled_functions::is_pure_computation(function, definition) => Rc::default(),
            // An SQL-standard body (BEGIN ATOMIC or RETURN) is stored parsed. Its text is valid
            // only inside CREATE FUNCTION, so it is wrapped in one.
            "sql" if definition.parsed => {
                let sql = format!("CREATE FUNCTION f() RETURNS int LANGUAGE sql {}", source?);
                self.analyze_sql_body(function, definition, &sql, RESOLVED, resolver, script)?
            }
            "sql" => {
                self.analyze_sql_body(function, definition, source?, UNRESOLVED, resolver, script)?
            }
            // Trigger functions cannot be called directly, and are analysed elsewhere.
            "plpgsql" if !definition.trigger => {
                let names =
                    self.function_name_context(function, definition, UNRESOLVED, resolver)?;
                // The function's name can qualify its arguments.
                let entries = [RangeEntry::derived(&function.name)];
                let arguments = Some(definition.arguments.as_slice());
                self.plpgsql_body_facts(source?, arguments, &entries, &names, resolver, script)?
            }
            _ => return None,
        };

        match default_facts {
            Some(default_facts) => {
                Some(Rc::new(merge_reads_and_calls(&body_facts, &default_facts)))
            }
            None => Some(body_facts),
        }
    }

    fn combined_function_facts(
        &mut self,
        functions: &[u32],
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let mut all = StatementFacts::default();
        for function in functions {
            all = merge_reads_and_calls(
                &all,
                &*self.function_facts_if_read_only(*function, resolver, script)?,
            );
        }
        Some(Rc::new(all))
    }

    /// Analyses `text`, which is code of `function`, as a separate query string. Returns its facts
    /// if it only reads. `resolved` is true if every name in it is schema-qualified.
    fn analyze_sql_body(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        text: &str,
        resolved: bool,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let tree_depth = crate::syntax_tree::limits::check_and_estimate_depth(text).ok()?;

        // A body that is stored as text is parsed under the caller's `standard_conforming_strings`.
        if !resolved && !parses_same_in_both_escape_modes(text) {
            return None;
        }
        if !resolver.check_stack_room(tree_depth) {
            return None;
        }

        let names = self.function_name_context(function, body, resolved, resolver)?;
        let mut tree = parse::parse(text).ok()?;

        // The function's arguments are the outermost scope of its queries.
        let analyze_queries = |analyzer: &mut Analyzer<'_>| {
            analyzer.resolver.levels.push(argument_scope(function, body));
            analyzer.analyze_body_queries(&mut tree)
        };
        self.with_body_analyzer(&names, resolved, analyze_queries, resolver, script)
    }

    /// Analyses a function body with a fresh analyser, so that its findings stay apart from those
    /// of the calling statement. Returns the body's facts (what it reads and calls), or `None` if
    /// it may do more than read.
    ///
    /// `analyze_body` feeds the body to the analyser, and returns true if it consists only of
    /// queries. `names` holds the body's search path. `resolved` is true if the body's names were
    /// bound when the function was created.
    pub(crate) fn with_body_analyzer(
        &mut self,
        names: &NameContext,
        resolved: bool,
        analyze_body: impl FnOnce(&mut Analyzer<'_>) -> bool,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let mut analyzer = Analyzer::new(resolver.catalog, names, None);
        analyzer.script.names_changed = script.names_changed && !resolved;
        analyzer.clause.in_body = true;
        // A body cannot be rewritten to pin down an ambiguous name, so each name counts as a read
        // of everything that it could mean.
        analyzer.resolver.reads_all_scopes = true;

        // The cached facts of callees are valid for one search path only. If this body has a path
        // of its own, `switch_names` sets the caller's cache aside. A body that was bound at
        // creation has none, unless the function sets one.
        let has_own_path = !resolved || !names.search_path.is_empty();
        let caller_cache = if has_own_path { self.bodies.switch_names(names) } else { None };
        let allowed_callees = self.bodies.allowed.clone();

        // The new analyser borrows the cache of function bodies while it runs.
        std::mem::swap(&mut analyzer.code.bodies, &mut self.bodies);
        let has_only_queries = analyze_body(&mut analyzer);
        analyzer.record_implicit_code();
        std::mem::swap(&mut analyzer.code.bodies, &mut self.bodies);

        // Return to the caller's cache, and pass on a request for a larger stack.
        if let Some(results) = caller_cache {
            self.bodies.restore_results(results);
        }
        resolver.too_deep |= analyzer.resolver.too_deep;

        // A call of an untrusted function normally makes the facts opaque (incomplete). The callees
        // that this function is allowed to call are exempt.
        let mut facts = analyzer.collector.into_facts();
        facts.opaque.retain(|reason| match reason {
            OpaqueReason::UntrustedFunction(name) => !allowed_callees.contains(name),
            _ => true,
        });

        if !has_only_queries || !Self::has_only_reads(&facts) {
            return None;
        }
        Some(Rc::new(facts))
    }

    /// Returns true if `facts` are complete, and show nothing but queries without side effects.
    fn has_only_reads(facts: &StatementFacts) -> bool {
        facts.opaque.is_empty()
            && facts.writes.is_empty()
            && facts.session.is_empty()
            && facts.defines.is_empty()
            && facts.kinds.iter().all(|kind| *kind == StatementKind::Select)
    }

    /// Returns the name resolution state inside a function: the caller's, with the function's own
    /// settings applied. Returns `None` if it cannot be determined. `resolved` is true if the names
    /// in the code were resolved when the function was created.
    pub(crate) fn function_name_context(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        resolved: bool,
        resolver: &NameResolver<'_>,
    ) -> Option<NameContext> {
        use crate::statements::settings::{SettingEffect, classify_setting};

        // A body that is stored as text follows the session's names, even if a view calls it.
        let session_names =
            self.bodies.session.get_or_insert_with(|| NameContext::clone(&resolver.names));
        let mut names = session_names.clone();
        if resolved {
            names.search_path.clear();
        }

        // A function may set its own search path. Any other setting must be harmless.
        for setting in &body.settings {
            let (name, value) = setting.split_once('=')?;
            if name.eq_ignore_ascii_case("search_path") {
                names.search_path = parse_search_path(value)?;
                names.hints.has_own_path = true;
            } else if classify_setting(&name.to_ascii_lowercase()) != SettingEffect::Harmless {
                return None;
            }
        }

        // Under SECURITY DEFINER, `$user` means the function's owner instead of the session's role.
        let depends_on_role = names.search_path.iter().any(|schema| schema == "$user");
        if depends_on_role && function.security_definer {
            return None;
        }
        Some(names)
    }

    /// Makes a statement answer for what a function that it calls does. `body_facts` lists the
    /// reads and calls of the read-only function `oid`, which are added to the statement's own.
    ///
    /// A stored body cannot be rewritten to apply masks, so it sees real values. A function that
    /// reads masked columns therefore needs special handling.
    pub(crate) fn include_body_facts(
        &mut self,
        oid: u32,
        body_facts: &StatementFacts,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
    ) {
        let catalog = resolver.catalog;
        let function = catalog.function_by_oid(oid);
        let qualified_name =
            function.map(|function| format!("{}.{}", function.schema, function.name));

        let is_plpgsql = function.is_some_and(|function| function.language == "plpgsql");
        let is_callable = catalog.function_body(oid).is_some_and(|body| !body.trigger);
        if is_plpgsql && is_callable {
            // Policy may permit a PL/pgSQL function by name, whatever it reads. So its reads are
            // kept in `code_reads` to be judged later, and nothing is refused here.
            if !body_facts.reads.is_empty() {
                self.code_reads
                    .push((qualified_name.clone().unwrap_or_default(), body_facts.clone()));
            }
        } else if let Some(masks) = rewriter.masks
            && mask::reads_masked_column(catalog, masks, body_facts)
        {
            // Any other function that reads a masked column gets the statement refused.
            let reader = qualified_name.as_deref().unwrap_or("a function");
            rewriter.refuse_rewrite(format!("{reader} reads masked columns"));
        }

        let is_user_defined = oid >= FIRST_USER_OID;
        if is_user_defined {
            collector.facts.functions.extend(qualified_name);
        }
        collector.facts.functions.extend(body_facts.functions.iter().cloned());
        collector.include_reads(body_facts);
    }
}

impl NameResolver<'_> {
    /// Returns true if a function is compiled code, and so contains no names to resolve.
    pub(crate) fn is_compiled(&self, oid: u32) -> bool {
        let compiled = |oid: u32| {
            let language = self.catalog.function_by_oid(oid).map(|f| f.language.as_str());
            let defaults = self.catalog.function_body(oid).is_some_and(|b| b.defaults.is_some());
            matches!(language, Some("internal" | "c")) && !defaults
        };
        let support = self.catalog.function_body(oid).map_or(&[][..], |body| &body.support);
        compiled(oid) && support.iter().all(|part| compiled(*part))
    }

    /// Returns true if a function reads the same relations for every caller: its names were
    /// resolved at creation, or it has none.
    pub(crate) fn is_search_path_independent(&self, oid: u32) -> bool {
        self.is_compiled(oid) || self.catalog.function_body(oid).is_some_and(|body| body.parsed)
    }

    /// Returns true if a tree of depth `levels` fits on this stack. If it does not, the whole
    /// analysis restarts on a larger stack.
    pub(crate) fn check_stack_room(&mut self, levels: usize) -> bool {
        let fits = parse::fits_on_stack(levels);
        self.too_deep |= !fits;
        fits
    }
}

/// Returns true if a function in `LANGUAGE internal` is harmless. Its source is the C `symbol` of the server's code
/// that it runs, which is usually also the name of a built-in function.
fn is_harmless_internal_function(catalog: &Catalog, symbol: &str, is_of_extension: bool) -> bool {
    let namesakes = catalog.functions_named(symbol);
    let mut builtins = namesakes.filter(|namesake| namesake.oid < FIRST_USER_OID).peekable();
    if builtins.peek().is_some() {
        return builtins.all(builtin_functions::only_computes_or_reads);
    }

    // Any other symbol could be the code of `set_config` or `lo_export`. Extensions use such symbols for the casts of
    // their types, and `CREATE TYPE … AS RANGE` for its constructors.
    let is_range_constructor = symbol.trim_start_matches("multi").starts_with("range_constructor");
    is_of_extension || is_range_constructor
}

fn is_relation_object(kind: pb::ObjectType) -> bool {
    use pb::ObjectType as O;
    matches!(
        kind,
        O::ObjectTable
            | O::ObjectColumn
            | O::ObjectView
            | O::ObjectMatview
            | O::ObjectForeignTable
            | O::ObjectSequence
            | O::ObjectIndex
            | O::ObjectTabconstraint
    )
}

/// Returns true if a body has the same tokens whatever the value of `standard_conforming_strings`.
/// With `off`, a backslash escapes a quote, as it always does in `E'…'`.
pub(crate) fn parses_same_in_both_escape_modes(text: &str) -> bool {
    let is_plain = |token: &pb::ScanToken| {
        let place = |at: i32| usize::try_from(at).unwrap_or(usize::MAX);
        let written = text.get(place(token.start)..place(token.end)).unwrap_or("\\");
        !written.contains('\\') || matches!(written.as_bytes(), [b'e' | b'E' | b'$', ..])
    };
    !text.contains("\\'")
        || pg_query::scan(text).is_ok_and(|scanned| scanned.tokens.iter().all(is_plain))
}

/// Returns the scope of a function's arguments, which the function's name may qualify.
fn argument_scope(function: &Function, body: &FunctionBody) -> QueryLevel {
    let named: Vec<String> = body.arguments.iter().filter(|a| !a.is_empty()).cloned().collect();
    let rows = named.iter().map(|a| RangeEntry { unqualified: false, ..RangeEntry::derived(a) });
    let mut entries: Vec<RangeEntry> = rows.collect();
    entries.push(RangeEntry {
        source: RangeSource::Known(named),
        ..RangeEntry::derived(&function.name)
    });
    let entries = entries.into_iter().map(Rc::new).collect();
    QueryLevel { entries, ..QueryLevel::default() }
}

fn merge_reads_and_calls(a: &StatementFacts, b: &StatementFacts) -> StatementFacts {
    StatementFacts {
        reads: a.reads.union(&b.reads).cloned().collect(),
        functions: a.functions.union(&b.functions).cloned().collect(),
        ..StatementFacts::default()
    }
}
