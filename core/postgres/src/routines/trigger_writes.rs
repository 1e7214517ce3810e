//! Finds the relations that triggers write when a statement fires them.
//!
//! The catalog does not say which condition fires a trigger, so the result lists what the triggers may write. The
//! audit record has that list. Policy is asked only about the writes that the edge measures.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::{FIRST_USER_OID, Volatility};
use writ_model::facts::CursorUse;
use writ_model::implicit_code::HookEvent;
use writ_model::{
    Catalog, Function, OpaqueReason, Relation, RelationKind, RelationUse, StatementFacts,
    StatementKind,
};

use crate::analyzer::Analyzer;
use crate::names::scope::relation_and_descendants;
use crate::names::search_path::NameContext;
use crate::routines::trigger_events::WriteEvents;
use crate::routines::trigger_reads::CodeIndex;
use crate::routines::uncounted_ddl::{may_remove_rows_by_ddl, routines_named_in};
use crate::routines::{audit_triggers, body_tokens, plpgsql};
use crate::syntax_tree::{limits, parse};

/// The most function bodies that are analysed for one statement.
const BODIES_MAX: usize = 64;

/// The possible effects of some triggers.
#[derive(Default)]
struct TriggerEffects {
    /// The written columns, by relation oid.
    writes: BTreeMap<u32, BTreeSet<String>>,
    /// True if a trigger may truncate or drop a table, write to a foreign table, or update or delete rows as late as the commit.
    is_unmeasurable: bool,
}

impl TriggerEffects {
    fn into_relation_uses(self, catalog: &Catalog) -> Vec<RelationUse> {
        let uses = self.writes.into_iter().filter_map(|(oid, columns)| {
            let relation = catalog.relation_by_oid(oid)?;
            let schema = relation.schema.clone();
            let name = relation.name.clone();
            Some(RelationUse { oid, schema, name, columns, through_view: false })
        });
        uses.collect()
    }
}

/// Returns what the triggers of the relations in `facts.writes` write, including the functions that they call and the triggers
/// that they fire in turn.
#[must_use]
pub fn trigger_writes(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> Vec<RelationUse> {
    find_effects(facts, catalog, names).unwrap_or_default().into_relation_uses(catalog)
}

/// Returns what the triggers of a table may write after any kind of change, including those that a cascade fires.
pub(crate) fn writes_of_all_triggers(
    oid: u32,
    catalog: &Catalog,
    names: &NameContext,
) -> Vec<RelationUse> {
    let tables = add_fk_cascade_targets(catalog, relation_and_descendants(catalog, oid));
    let triggers =
        tables.into_iter().flat_map(|oid| fired_triggers(catalog, oid, WriteEvents::ANY));
    effects_of(&triggers.collect::<Vec<_>>(), catalog, names)
        .unwrap_or_default()
        .into_relation_uses(catalog)
}

/// Returns `facts` with `rows.is_unmeasurable` set if the statement may change rows that cannot be
/// counted in time.
///
/// Writ enforces limits on changed rows by reading the server's row counts before the commit. Those
/// miss a TRUNCATE, writes to foreign tables, and changes that are made at the commit or that
/// commit themselves (E11).
pub(crate) fn mark_if_unmeasurable(
    mut facts: StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> StatementFacts {
    use StatementKind as K;
    let has_kind = |kind| facts.kinds.contains(&kind);

    // A DO block or a procedure can commit by itself.
    let may_commit = has_kind(K::Do) || has_kind(K::Call);

    // Functions and triggers can make such changes too. `effects_of` returns `None` for code that
    // is too complex to analyse, which counts as unmeasurable.
    let mut calls = unverified_calls(&facts, catalog);
    if !catalog.implicit_code().triggers.is_empty() {
        calls.extend(triggers_fired_by(&facts, catalog));
    }
    let effects = effects_of(&calls, catalog, names);
    let runs_unmeasurable_code = effects.is_none_or(|effects| effects.is_unmeasurable);

    // The server counts no rows for a foreign table.
    let row_changing_kinds = [K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn];
    let changes_rows = row_changing_kinds.into_iter().any(has_kind);
    let changes_foreign_rows =
        changes_rows && facts.writes.iter().any(|write| has_foreign_rows(catalog, write.oid));

    facts.rows.is_unmeasurable |= truncates_table(&facts)
        || may_commit
        || runs_unmeasurable_code
        || changes_foreign_rows
        || may_write_in_cursor(&facts, catalog);
    facts
}

/// Returns the calls of functions that run only if policy permits them by name, or after an approval.
fn unverified_calls<'c>(facts: &StatementFacts, catalog: &'c Catalog) -> Vec<CodeCall<'c>> {
    let mut calls = Vec::new();
    for reason in &facts.opaque {
        let OpaqueReason::UntrustedFunction(name) = reason else { continue };
        calls.extend(user_functions_named(catalog, name).into_iter().map(|function| CodeCall {
            function,
            relation: None,
            arguments: &[],
            is_deferrable: false,
        }));
    }
    calls
}

/// Returns true if a new cursor calls an unverified function that may write. It runs at a later FETCH or at the commit.
fn may_write_in_cursor(facts: &StatementFacts, catalog: &Catalog) -> bool {
    let is_volatile = |name: &str| {
        user_functions_named(catalog, name).iter().any(|it| it.volatility == Volatility::Volatile)
    };

    facts.cursors.iter().any(|it| matches!(it, CursorUse::Declare { .. }))
        && facts
            .opaque
            .iter()
            .any(|it| matches!(it, OpaqueReason::UntrustedFunction(name) if is_volatile(name)))
}

/// Returns true if a relation is a foreign table or has one as a partition. The server counts no rows for those.
fn has_foreign_rows(catalog: &Catalog, oid: u32) -> bool {
    let mut members = relation_and_descendants(catalog, oid)
        .into_iter()
        .filter_map(|it| catalog.relation_by_oid(it));
    members.any(|it| it.kind == RelationKind::ForeignTable)
}

/// Returns true if a change to this table can fire a trigger whose own changes cannot be measured.
#[must_use]
pub fn has_unmeasurable_trigger(oid: u32, catalog: &Catalog, names: &NameContext) -> bool {
    let tables = relation_and_descendants(catalog, oid).into_iter();
    let triggers: Vec<_> =
        tables.flat_map(|oid| fired_triggers(catalog, oid, WriteEvents::ANY)).collect();

    effects_of(&triggers, catalog, names).is_none_or(|it| it.is_unmeasurable)
}

/// Returns the effects of the triggers that a statement fires, or `None` if they are too complex.
fn find_effects(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> Option<TriggerEffects> {
    effects_of(&triggers_fired_by(facts, catalog), catalog, names)
}

fn triggers_fired_by<'c>(facts: &StatementFacts, catalog: &'c Catalog) -> Vec<CodeCall<'c>> {
    use StatementKind as K;
    let has = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    let can_cascade = facts.rows.upserts || has(&[K::Update, K::Delete, K::Merge, K::Truncate]);
    if !can_cascade && !has(&[K::Insert, K::CopyIn]) {
        return Vec::new();
    }

    let targets =
        facts.writes.iter().flat_map(|write| relation_and_descendants(catalog, write.oid));
    let written = match can_cascade {
        true => add_fk_cascade_targets(catalog, targets.collect()),
        false => targets.collect(),
    };
    let events =
        |oid| WriteEvents::from_facts(facts, catalog).events_reaching_table(oid, catalog, &written);
    let hooked = written.iter().filter(|oid| catalog.relation_hooks(**oid).next().is_some());
    hooked.flat_map(|oid| fired_triggers(catalog, *oid, events(*oid))).collect()
}

/// Returns the effects of some calls, or `None` if they are too complex.
fn effects_of(
    calls: &[CodeCall<'_>],
    catalog: &Catalog,
    names: &NameContext,
) -> Option<TriggerEffects> {
    if calls.is_empty() {
        return Some(TriggerEffects::default());
    }

    let find = || Ok(collect_effects(calls.to_vec(), catalog, names));
    parse::with_enough_stack("", 0, find).ok()
}

/// Returns the OIDs of the relations that the triggers of one relation may write.
pub(crate) fn relations_written_by_triggers(
    oid: u32,
    events: WriteEvents,
    catalog: &Catalog,
    names: &NameContext,
) -> Vec<u32> {
    let triggers: Vec<_> = fired_triggers(catalog, oid, events).collect();
    effects_of(&triggers, catalog, names).unwrap_or_default().writes.into_keys().collect()
}

/// Records the other schemas in which a write changes rows, through foreign key actions or inheritance.
pub(crate) fn record_schemas_reached(facts: &mut StatementFacts, catalog: &Catalog) {
    let can_cascade = WriteEvents::from_facts(facts, catalog).can_cascade();
    for write in &facts.writes {
        let mut reached = relation_and_descendants(catalog, write.oid);
        if can_cascade {
            reached = add_fk_cascade_targets(catalog, reached);
        }

        let tables = reached.into_iter().filter_map(|oid| catalog.relation_by_oid(oid));
        let outside = tables.filter(|table| table.schema != write.schema);
        facts.ddl.schemas.extend(outside.map(|table| Some(table.schema.clone())));
    }
}

/// Adds the relations whose rows follow a change by a foreign key's action. Their triggers fire too.
pub(crate) fn add_fk_cascade_targets(
    catalog: &Catalog,
    mut relations: BTreeSet<u32>,
) -> BTreeSet<u32> {
    let mut open: Vec<u32> = relations.iter().copied().collect();
    while let Some(oid) = open.pop() {
        let acting = catalog.constraints(oid).filter(|key| key.has_action && key.referenced == oid);
        open.extend(acting.map(|key| key.relation).filter(|child| relations.insert(*child)));
    }
    relations
}

/// A function that a statement or a trigger runs, directly or through other functions.
#[derive(Clone, Copy)]
struct CodeCall<'c> {
    function: &'c Function,
    /// The relation that has the trigger, or `None` if the statement itself makes the call.
    relation: Option<&'c Relation>,
    arguments: &'c [String],
    /// True if the call can happen as late as the commit.
    is_deferrable: bool,
}

fn fired_triggers(
    catalog: &Catalog,
    oid: u32,
    events: WriteEvents,
) -> impl Iterator<Item = CodeCall<'_>> {
    let triggers = catalog
        .relation_hooks(oid)
        .filter(move |hook| hook.event == HookEvent::Trigger && events.can_fire(hook, catalog));
    triggers.filter_map(move |hook| {
        let mut listed = catalog.implicit_code().triggers.get(&oid).into_iter().flatten();
        let is_deferrable = listed.any(|it| it.function == hook.function && it.is_deferrable);
        Some(CodeCall {
            function: catalog.function_by_oid(hook.function)?,
            relation: Some(catalog.relation_by_oid(oid)?),
            arguments: &hook.arguments,
            is_deferrable,
        })
    })
}

fn has_own_search_path(catalog: &Catalog, function: u32) -> bool {
    let mut settings = catalog.function_body(function).into_iter().flat_map(|it| &it.settings);
    settings.any(|it| it.to_ascii_lowercase().starts_with("search_path="))
}

/// Returns the tables that the functions in `calls` may write, including through the functions and
/// triggers that they run in turn. The result is flagged `is_unmeasurable` if the server's row
/// counts, which are read before the commit, may miss a change.
///
/// Returns `None` if a body is nested too deeply to be parsed on this stack.
fn collect_effects<'c>(
    mut calls: Vec<CodeCall<'c>>,
    catalog: &'c Catalog,
    names: &NameContext,
) -> Option<TriggerEffects> {
    let mut effects = TriggerEffects::default();
    let mut seen_calls = BTreeSet::new();
    let mut body_count = 0;

    while let Some(call) = calls.pop() {
        // Each call is examined once. The partitions of a table share its triggers, so a partition
        // is identified by its parent.
        let CodeCall { function, relation, arguments, is_deferrable } = call;
        let table_oid = relation.map(|table| *table.parents.first().unwrap_or(&table.oid));
        let is_new_call = seen_calls.insert((function.oid, table_oid, arguments, is_deferrable));
        if !is_new_call {
            continue;
        }

        // A body that is missing or exceeds a limit is skipped. The row counts still include its
        // changes, unless it is deferrable and so can run as late as the commit.
        body_count += 1;
        let body = catalog.function_body(function.oid).and_then(|body| body.body.as_deref());
        effects.is_unmeasurable |= body.is_some_and(|text| may_remove_rows_by_ddl(text, catalog));
        let depth = body.and_then(|text| limits::check_and_estimate_depth(text).ok());
        let (text, depth) = match (body, depth) {
            (Some(text), Some(depth)) if body_count <= BODIES_MAX => (text, depth),
            _ => {
                effects.is_unmeasurable |= is_deferrable;
                continue;
            }
        };

        if !parse::fits_on_stack(depth) {
            return None;
        }
        // This also appends to `calls` the functions and triggers that the body runs.
        add_body_effects(call, text, catalog, names, &mut effects, &mut calls);
    }
    Some(effects)
}

/// Adds to `effects` the tables that one `call` writes, where `text` is its function's body. Queues
/// the functions and triggers that the body runs in `pending_calls`.
///
/// Also sets `effects.is_unmeasurable` if the server's row counts, which are read before the
/// commit, may miss one of the changes.
fn add_body_effects<'c>(
    call: CodeCall<'c>,
    text: &str,
    catalog: &'c Catalog,
    names: &NameContext,
    effects: &mut TriggerEffects,
    pending_calls: &mut Vec<CodeCall<'c>>,
) {
    // `facts` lists the body's writes and calls. It is `None` if the body cannot be analysed.
    let facts = analyze_body(call.function, text, catalog, names);
    effects.is_unmeasurable |= is_body_unmeasurable(call, text, facts.as_ref(), catalog, names);

    // The functions that the body calls are examined later.
    if let Some(facts) = &facts {
        let callees = facts.functions.iter().flat_map(|name| user_functions_named(catalog, name));
        pending_calls.extend(callees.map(|function| CodeCall { function, ..call }));
    }

    // The facts do not name a procedure, and a body without facts can call anything that it names.
    if facts.as_ref().is_none_or(|facts| facts.kinds.contains(&StatementKind::Call)) {
        let callees = routines_named_in(text, catalog);
        pending_calls.extend(callees.into_iter().map(|function| CodeCall { function, ..call }));
    }

    // Without facts, the writes are guessed from the words of the body. Each write can run further
    // code, such as the triggers of its table.
    let writes: Vec<(u32, BTreeSet<String>)> = match facts {
        Some(facts) => facts.writes.into_iter().map(|write| (write.oid, write.columns)).collect(),
        None => guess_writes_from_words(call, text, catalog),
    };
    for (oid, columns) in writes {
        effects.is_unmeasurable |= is_write_unmeasurable(call, oid, catalog);
        add_calls_caused_by_write(catalog, oid, call, pending_calls);
        effects.writes.entry(oid).or_default().extend(columns);
    }
}

/// Returns true if the server's row counts may miss a change that the body `text` makes. `facts`
/// are the body's facts, if it could be analysed.
fn is_body_unmeasurable(
    call: CodeCall<'_>,
    text: &str,
    facts: Option<&StatementFacts>,
    catalog: &Catalog,
    names: &NameContext,
) -> bool {
    // dblink writes on a connection of its own, which commits by itself. TRUNCATE is not counted.
    if text.to_lowercase().contains("dblink") || facts.is_some_and(truncates_table) {
        return true;
    }
    if !call.is_deferrable {
        return false;
    }

    // The row counts miss a change that happens as late as the commit. The client can also change
    // the search path before then.
    let may_change_rows = facts.is_none_or(changes_existing_rows);
    let follows_client_path = !has_own_search_path(catalog, call.function.oid)
        && depends_on_search_path(text, catalog, names);
    may_change_rows || follows_client_path
}

/// Returns true if the server's row counts may miss a write by `call` to the relation `oid`.
fn is_write_unmeasurable(call: CodeCall<'_>, oid: u32, catalog: &Catalog) -> bool {
    // A rule can turn one write into another.
    let has_rule = || catalog.relation_hooks(oid).any(|hook| hook.event == HookEvent::Rule);
    has_foreign_rows(catalog, oid) || (call.is_deferrable && has_rule())
}

/// Returns the functions in SQL or a procedural language that a table's defaults, checks and policies call.
fn functions_of_expressions(catalog: &Catalog, oid: u32) -> impl Iterator<Item = &Function> {
    let hooks = catalog.relation_hooks(oid).filter(|hook| hook.event != HookEvent::Trigger);
    let functions = hooks.filter_map(|hook| catalog.function_by_oid(hook.function));
    functions
        .filter(|it| it.oid >= FIRST_USER_OID && !matches!(it.language.as_str(), "c" | "internal"))
}

fn truncates_table(facts: &StatementFacts) -> bool {
    facts.kinds.contains(&StatementKind::Truncate) && !facts.writes.is_empty()
}

fn changes_existing_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    facts.rows.upserts || facts.kinds.iter().any(|kind| kind.is_modifying() && *kind != K::Insert)
}

fn user_functions_named<'c>(catalog: &'c Catalog, qualified: &str) -> Vec<&'c Function> {
    let (schema, name) = qualified.split_once('.').unwrap_or_default();
    let named = catalog.functions_named(name);
    named.filter(|f| f.oid >= FIRST_USER_OID && f.schema == schema).collect()
}

/// Returns the facts of `text`, which is the body of `function`. Returns `None` if the body has
/// dynamic SQL or is in a language other than SQL and PL/pgSQL.
pub(crate) fn analyze_body(
    function: &Function,
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
) -> Option<StatementFacts> {
    let body = catalog.function_body(function.oid)?;
    let fragments = match function.language.as_str() {
        "plpgsql" => {
            // A trigger function declares no arguments.
            let arguments = if body.trigger { None } else { Some(&body.arguments[..]) };
            plpgsql::parse(text, arguments)?.fragments
        }
        "sql" if !body.parsed => vec![plpgsql::SqlFragment::Statement(text.to_owned())],
        _ => return None,
    };

    // The body's names are resolved when it runs, under the function's own settings.
    let is_resolved = false;
    let mut caller = Analyzer::new(catalog, names, None);
    let body_names =
        caller.code.function_name_context(function, body, is_resolved, &caller.resolver)?;

    // Variables are unknown names here. That does not affect which relations are written.
    let mut analyzer = Analyzer::new(catalog, &body_names, None);
    let is_fully_analyzed = fragments.iter().all(|fragment| analyzer.analyze_fragment(fragment));
    if analyzer.resolver.has_casts_or_domains() {
        analyzer.record_casts_and_domain_checks();
    }

    is_fully_analyzed.then(|| analyzer.collector.into_facts())
}

/// Returns true if an unqualified name in a body could mean another table, function or operator under another search path.
fn depends_on_search_path(text: &str, catalog: &Catalog, names: &NameContext) -> bool {
    let is_volatile =
        |oid| catalog.function_by_oid(oid).is_none_or(|it| it.volatility == Volatility::Volatile);
    let relations = catalog.relations().iter().map(|it| (&it.name, &it.schema));
    let functions = catalog.functions().iter().map(|it| (&it.name, &it.schema));
    let operators = catalog.implicit_code().operators.iter().filter(|it| is_volatile(it.function));

    let mut schemas_by_name: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, schema) in
        relations.chain(functions).chain(operators.map(|it| (&it.name, &it.schema)))
    {
        if schema != "information_schema" {
            schemas_by_name.entry(name).or_default().insert(schema);
        }
    }

    let path: BTreeSet<&str> = names.effective_path().collect();
    let text = text.to_lowercase().replace("\"\"", "\"");
    let mut ambiguous =
        schemas_by_name.iter().filter(|(_, it)| it.len() > 1 || !it.is_subset(&path));
    text.contains("u&\"")
        || ambiguous.any(|(name, _)| has_unqualified_name(&text, &name.to_lowercase()))
}

/// Returns true if `name` occurs in `text` as a whole, and not after a dot.
fn has_unqualified_name(text: &str, name: &str) -> bool {
    let is_letter = |it: char| it.is_alphanumeric() || it == '_';
    text.match_indices(name).any(|(at, _)| {
        let before = text.get(..at).unwrap_or_default();
        let after = text.get(at + name.len()..).unwrap_or_default();
        let is_part_of_word = (name.starts_with(is_letter) && before.ends_with(is_letter))
            || (name.ends_with(is_letter) && after.starts_with(is_letter));
        !is_part_of_word && !before.trim_end_matches('"').ends_with('.')
    })
}

/// Guesses the writes of a body from its words.
fn guess_writes_from_words(
    CodeCall { relation: trigger_table, arguments, .. }: CodeCall<'_>,
    text: &str,
    catalog: &Catalog,
) -> Vec<(u32, BTreeSet<String>)> {
    let Some(trigger_table) = trigger_table else { return Vec::new() };

    // The body may be in another language, whose strings and comments differ from those of SQL.
    let mut tokens = body_tokens::tokenize(text);
    for statement in text.split(';') {
        tokens.extend(body_tokens::split_words(statement));
        tokens.push(";".to_owned());
    }
    let code =
        audit_triggers::TriggerBodyScan::new(catalog, trigger_table, arguments, text, &tokens);

    let writes = code.written_columns(&CodeIndex::new(catalog));
    let columns = writes.into_iter().flat_map(|stored| stored.columns);
    let named = columns.filter_map(|at| {
        let relation = catalog.relation_by_oid(at.relation)?;
        let column = relation.columns.iter().find(|column| column.number == at.column)?;
        Some((relation.oid, BTreeSet::from([column.name.clone()])))
    });
    named.collect()
}

/// Adds the code that runs when `writer` writes to relation `oid`.
fn add_calls_caused_by_write<'c>(
    catalog: &'c Catalog,
    oid: u32,
    writer: CodeCall<'c>,
    calls: &mut Vec<CodeCall<'c>>,
) {
    if writer.is_deferrable {
        for function in functions_of_expressions(catalog, oid) {
            calls.push(CodeCall { function, ..writer });
        }
    }

    let written_oids = relation_and_descendants(catalog, oid);
    for reached_oid in add_fk_cascade_targets(catalog, written_oids) {
        for trigger in fired_triggers(catalog, reached_oid, WriteEvents::ANY) {
            let is_deferrable = writer.is_deferrable || trigger.is_deferrable;
            calls.push(CodeCall { is_deferrable, ..trigger });
        }
    }
}
