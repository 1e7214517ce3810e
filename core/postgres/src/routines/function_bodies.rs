//! Decides which user-defined functions are harmless: known to only compute and read.
//!
//! A function is harmless if everything that it can do is known. Examples are an SQL body of plain
//! queries, an aggregate of harmless functions, and a C function that is known to only compute. The
//! reads of a body count as reads of the calling statement.

use std::rc::Rc;

use pg_query::{Node, NodeEnum, protobuf as pb};
use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::FunctionBody;
use writ_model::{Function, OpaqueReason, StatementFacts, StatementKind};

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
    matches!(
        statement,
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
            | N::AlterTableStmt(_)
    ) || match statement {
        N::CreateSchemaStmt(create) => create.schema_elts.is_empty(),
        // Renaming or moving a relation changes no code. `function_facts_if_read_only` handles code that looks it
        // up by name.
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

impl CodeTracker {
    /// Returns the reads and calls of a function, or `None` if it may do anything else.
    pub(crate) fn function_facts_if_read_only(
        &mut self,
        oid: u32,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        if script.has_ddl && (script.code_changed || !resolver.is_compiled(oid)) {
            // The names in a body are resolved when it runs.
            return None;
        }

        if let Some(cached) = self.bodies.facts_by_oid.get(&oid) {
            return cached.clone();
        }
        if self.bodies.in_progress.contains(&oid) {
            // A recursive call adds nothing to its cycle. Overloads of one name often call each
            // other.
            self.bodies.recursive.insert(oid);
            return Some(Rc::default());
        }

        // A compiled function calls nothing, so it does not count towards the limits.
        let cost = usize::from(!resolver.is_compiled(oid));
        let is_at_limit =
            self.bodies.depth >= BODY_DEPTH_MAX || self.bodies.analyzed_count >= BODIES_MAX;
        if cost > 0 && is_at_limit {
            return None;
        }

        self.bodies.in_progress.insert(oid);
        let cycle_start = self.bodies.provisional.len();
        self.bodies.depth += cost;
        self.bodies.analyzed_count += cost;
        let allowed = compiled_functions::trusted_dynamic_sql_callees(resolver.catalog, oid);
        let allowed_for_caller = std::mem::replace(&mut self.bodies.allowed, allowed);

        let facts = self.analyze_function(oid, resolver, script);

        self.bodies.allowed = allowed_for_caller;
        self.bodies.depth -= cost;
        self.bodies.in_progress.remove(&oid);
        self.bodies.recursive.remove(&oid);

        self.bodies.facts_by_oid.insert(oid, facts.clone());
        if self.bodies.recursive.is_empty() {
            // All functions of a cycle get the facts of the first one.
            let cycle = self.bodies.provisional.split_off(cycle_start);
            for member in cycle {
                self.bodies.facts_by_oid.insert(member, facts.clone());
            }
        } else {
            self.bodies.provisional.push(oid);
        }
        facts
    }

    fn analyze_function(
        &mut self,
        oid: u32,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let catalog = resolver.catalog;
        let function = catalog.function_by_oid(oid)?;
        if oid < FIRST_USER_OID {
            return builtin_functions::only_computes_or_reads(function).then(Rc::default);
        }

        let body = catalog.function_body(oid)?;
        let source = body.body.as_deref();
        let mut default_facts = None;
        if let Some(defaults) = &body.defaults {
            let query = format!("SELECT {defaults}");
            let facts = self.analyze_sql_body(function, body, &query, true, resolver, script)?;
            default_facts = Some(facts);
        }

        let facts = match function.language.as_str() {
            _ if !body.support.is_empty() => {
                self.combined_function_facts(&body.support, resolver, script)?
            }
            "internal" => {
                let name = source?;
                let mut builtins = catalog.functions_named(name).filter(|f| f.oid < FIRST_USER_OID);
                if !builtins.all(builtin_functions::only_computes_or_reads) {
                    return None;
                }
                Rc::default()
            }
            "c" if compiled_functions::is_pure_computation(function, body) => Rc::default(),
            "sql" if body.parsed => {
                let source = source?;
                let text = format!("CREATE FUNCTION f() RETURNS int LANGUAGE sql {source}");
                self.analyze_sql_body(function, body, &text, true, resolver, script)?
            }
            "sql" => self.analyze_sql_body(function, body, source?, false, resolver, script)?,
            // A trigger's function is called by triggers alone.
            "plpgsql" if !body.trigger => {
                let names = self.function_name_context(function, body, false, resolver)?;
                let entries = [RangeEntry::derived(&function.name)];
                let arguments = Some(body.arguments.as_slice());
                self.plpgsql_body_facts(source?, arguments, &entries, &names, resolver, script)?
            }
            _ => return None,
        };

        match default_facts {
            Some(default_facts) => Some(Rc::new(merge_reads_and_calls(&facts, &default_facts))),
            None => Some(facts),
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

    /// Analyses a body as a separate query string. `resolved` is true if every name in it is
    /// schema-qualified.
    fn analyze_sql_body(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        text: &str,
        resolved: bool,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let levels = crate::syntax_tree::limits::check_and_estimate_depth(text).ok()?;
        if (!resolved && !parses_same_in_both_escape_modes(text))
            || !resolver.check_stack_room(levels)
        {
            return None;
        }

        let names = self.function_name_context(function, body, resolved, resolver)?;
        let mut tree = parse::parse(text).ok()?;
        self.with_body_analyzer(
            &names,
            resolved,
            |below| {
                below.resolver.levels.push(argument_scope(function, body));
                below.analyze_body_queries(&mut tree)
            },
            resolver,
            script,
        )
    }

    /// Runs `work` with a separate analyser for a function body. Returns the body's facts if it
    /// consists only of queries.
    pub(crate) fn with_body_analyzer(
        &mut self,
        names: &NameContext,
        resolved: bool,
        work: impl FnOnce(&mut Analyzer<'_>) -> bool,
        resolver: &mut NameResolver<'_>,
        script: &ScriptEffects,
    ) -> Option<Rc<StatementFacts>> {
        let mut analyzer = Analyzer::new(resolver.catalog, names, None);
        analyzer.script.names_changed = script.names_changed && !resolved;
        analyzer.clause.in_body = true;
        analyzer.resolver.reads_all_scopes = true;
        let allowed = self.bodies.allowed.clone();
        std::mem::swap(&mut analyzer.code.bodies, &mut self.bodies);

        // Callees resolve names with this body's search path. A body resolved at creation has no
        // path of its own.
        let has_own_path = !resolved || !names.search_path.is_empty();
        let bodies = &mut analyzer.code.bodies;
        let mut caller_state = None;
        if has_own_path && bodies.session.as_ref() != Some(names) {
            let session = bodies.session.replace(names.clone());
            let provisional = std::mem::take(&mut bodies.provisional);
            let facts_by_oid = std::mem::take(&mut bodies.facts_by_oid);
            caller_state = Some((session, provisional, facts_by_oid));
        }

        let has_only_queries = work(&mut analyzer);
        analyzer.record_implicit_code();

        if let Some((session, provisional, facts_by_oid)) = caller_state {
            analyzer.code.bodies.session = session;
            analyzer.code.bodies.provisional = provisional;
            analyzer.code.bodies.facts_by_oid = facts_by_oid;
        }
        std::mem::swap(&mut analyzer.code.bodies, &mut self.bodies);
        resolver.too_deep |= analyzer.resolver.too_deep;

        let mut facts = analyzer.collector.into_facts();
        facts.opaque.retain(|reason| match reason {
            OpaqueReason::UntrustedFunction(name) => !allowed.contains(name),
            _ => true,
        });

        let only_reads = facts.opaque.is_empty()
            && facts.writes.is_empty()
            && facts.session.is_empty()
            && facts.defines.is_empty()
            && facts.kinds.iter().all(|kind| *kind == StatementKind::Select);
        if !has_only_queries || !only_reads {
            return None;
        }
        Some(Rc::new(facts))
    }

    /// Returns the name resolution state inside a function: the caller's, with the function's own
    /// settings applied.
    pub(crate) fn function_name_context(
        &mut self,
        function: &Function,
        body: &FunctionBody,
        resolved: bool,
        resolver: &NameResolver<'_>,
    ) -> Option<NameContext> {
        // Bodies stored as strings are resolved when they run: see `Analyzer::expand_view`.
        let mut names =
            self.bodies.session.get_or_insert_with(|| NameContext::clone(&resolver.names)).clone();
        if resolved {
            names.search_path.clear();
        }

        for setting in &body.settings {
            let (name, value) = setting.split_once('=')?;
            if name.eq_ignore_ascii_case("search_path") {
                names.search_path = parse_search_path(value)?;
                names.hints.has_own_path = true;
            } else if crate::statements::settings::classify_setting(&name.to_ascii_lowercase())
                != crate::statements::settings::SettingEffect::Harmless
            {
                return None;
            }
        }

        let by_role = names.search_path.iter().any(|s| s == "$user");
        (!by_role || !function.security_definer).then_some(names)
    }

    /// Adds the reads and calls of a harmless function to the statement's facts. A body cannot be
    /// rewritten, so the statement is refused if the body reads masked columns.
    pub(crate) fn include_body_facts(
        &mut self,
        function: u32,
        body: &StatementFacts,
        resolver: &NameResolver<'_>,
        collector: &mut FactCollector,
        rewriter: &mut MaskRewriter<'_>,
    ) {
        let found = resolver.catalog.function_by_oid(function);
        let name = found.map(|f| format!("{}.{}", f.schema, f.name));

        // Policy may permit such a function by name, whatever it reads.
        let by_name = found.is_some_and(|f| f.language == "plpgsql")
            && resolver.catalog.function_body(function).is_some_and(|body| !body.trigger);
        if by_name && !body.reads.is_empty() {
            self.code_reads.push((name.clone().unwrap_or_default(), body.clone()));
        }
        if let Some(masks) = rewriter.masks
            && !by_name
            && mask::reads_masked_column(resolver.catalog, masks, body)
        {
            rewriter.refuse_rewrite(format!(
                "{} reads masked columns",
                name.as_deref().unwrap_or("a function")
            ));
        }

        if function >= FIRST_USER_OID {
            collector.facts.functions.extend(name);
        }
        collector.facts.functions.extend(body.functions.iter().cloned());
        collector.include_reads(body);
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
