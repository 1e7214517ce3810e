//! Finds the relations that triggers write when a statement fires them, for the audit record.
//!
//! Policy is not asked about these writes: a trigger is judged when it is defined. The catalog does not say which
//! condition fires a trigger, so the result lists what the triggers may write.

use std::collections::{BTreeMap, BTreeSet};

use writ_model::catalog::FIRST_USER_OID;
use writ_model::implicit_code::HookEvent;
use writ_model::{Catalog, Function, Relation, RelationUse, StatementFacts, StatementKind};

use crate::analyzer::Analyzer;
use crate::names::search_path::NameContext;
use crate::routines::trigger_events::WriteEvents;
use crate::routines::{audit_triggers, derived_columns, plpgsql};
use crate::syntax_tree::{limits, parse};

/// The most function bodies that are analysed for one statement.
const BODIES_MAX: usize = 64;

/// The written columns, by relation oid.
type WrittenColumns = BTreeMap<u32, BTreeSet<String>>;

/// Returns what the triggers of the relations in `facts.writes` write, including the functions that they call and the triggers
/// that they fire in turn.
#[must_use]
pub fn trigger_writes(
    facts: &StatementFacts,
    catalog: &Catalog,
    names: &NameContext,
) -> Vec<RelationUse> {
    use StatementKind as K;
    let fires = [K::Insert, K::Update, K::Delete, K::Merge, K::Truncate, K::CopyIn];
    let written = facts.writes.iter().map(|write| write.oid).collect();
    let cascades = [K::Update, K::Delete, K::Merge, K::Truncate];
    let written = match facts.rows.upserts || cascades.iter().any(|k| facts.kinds.contains(k)) {
        true => add_fk_cascade_targets(catalog, written),
        false => written,
    };
    let events =
        |oid| WriteEvents::from_facts(facts, catalog).events_reaching_table(oid, catalog, &written);
    let hooked = written.iter().filter(|oid| catalog.relation_hooks(**oid).next().is_some());
    let triggers: Vec<_> =
        hooked.flat_map(|oid| fired_triggers(catalog, *oid, events(*oid))).collect();
    if triggers.is_empty() || !fires.iter().any(|kind| facts.kinds.contains(kind)) {
        return Vec::new();
    }
    let find = || Ok(collect_writes(triggers.clone(), catalog, names));
    let writes = parse::with_enough_stack("", 0, find).unwrap_or_default();
    let used = |(oid, columns)| {
        let Relation { schema, name, .. } = catalog.relation_by_oid(oid)?;
        let (schema, name) = (schema.clone(), name.clone());
        Some(RelationUse { oid, schema, name, columns, through_view: false })
    };
    writes.into_iter().filter_map(used).collect()
}

/// Returns the OIDs of the relations that the triggers of one relation may write.
pub(crate) fn relations_written_by_triggers(
    oid: u32,
    events: WriteEvents,
    catalog: &Catalog,
    names: &NameContext,
) -> Vec<u32> {
    let triggers: Vec<_> = fired_triggers(catalog, oid, events).collect();
    if triggers.is_empty() {
        return Vec::new();
    }
    let find = || Ok(collect_writes(triggers.clone(), catalog, names));
    parse::with_enough_stack("", 0, find).unwrap_or_default().into_keys().collect()
}

/// Adds the relations whose rows follow a change by a foreign key's action. Their triggers fire too.
fn add_fk_cascade_targets(catalog: &Catalog, mut relations: BTreeSet<u32>) -> BTreeSet<u32> {
    let mut open: Vec<u32> = relations.iter().copied().collect();
    while let Some(oid) = open.pop() {
        let acting = catalog.constraints(oid).filter(|key| key.has_action && key.referenced == oid);
        open.extend(acting.map(|key| key.relation).filter(|child| relations.insert(*child)));
    }
    relations
}

/// A function to analyse, with the relation whose trigger runs it and the trigger's arguments.
type TriggerCall<'c> = (&'c Function, &'c Relation, &'c [String]);

fn fired_triggers(
    catalog: &Catalog,
    oid: u32,
    events: WriteEvents,
) -> impl Iterator<Item = TriggerCall<'_>> {
    let triggers = catalog
        .relation_hooks(oid)
        .filter(move |hook| hook.event == HookEvent::Trigger && events.can_fire(hook, catalog));
    triggers.filter_map(move |hook| {
        let function = catalog.function_by_oid(hook.function)?;
        Some((function, catalog.relation_by_oid(oid)?, hook.arguments.as_slice()))
    })
}

/// Returns `None` if a body does not fit on this stack.
fn collect_writes<'c>(
    mut calls: Vec<TriggerCall<'c>>,
    catalog: &'c Catalog,
    names: &NameContext,
) -> Option<WrittenColumns> {
    let (mut writes, mut seen) = (WrittenColumns::new(), BTreeSet::new());
    while let Some(call @ (function, relation, arguments)) = calls.pop() {
        if seen.len() >= BODIES_MAX || !seen.insert((function.oid, relation.oid)) {
            continue;
        }
        let Some(text) = catalog.function_body(function.oid).and_then(|body| body.body.as_deref())
        else {
            continue;
        };
        let Ok(levels) = limits::check_and_estimate_depth(text) else { continue };
        if !parse::fits_on_stack(levels) {
            return None;
        }
        let found: Vec<(u32, BTreeSet<String>)> = match analyze_body(function, text, catalog, names)
        {
            Some(facts) => {
                let called =
                    facts.functions.iter().flat_map(|name| user_functions_named(catalog, name));
                calls.extend(called.map(|function| (function, relation, arguments)));
                facts.writes.into_iter().map(|write| (write.oid, write.columns)).collect()
            }
            None => guess_writes_from_words(call, text, catalog),
        };
        for (oid, columns) in found {
            let reached = add_fk_cascade_targets(catalog, BTreeSet::from([oid]));
            calls.extend(
                reached.into_iter().flat_map(|oid| fired_triggers(catalog, oid, WriteEvents::ANY)),
            );
            writes.entry(oid).or_default().extend(columns);
        }
    }
    Some(writes)
}

fn user_functions_named<'c>(catalog: &'c Catalog, qualified: &str) -> Vec<&'c Function> {
    let (schema, name) = qualified.split_once('.').unwrap_or_default();
    let named = catalog.functions_named(name);
    named.filter(|f| f.oid >= FIRST_USER_OID && f.schema == schema).collect()
}

/// Analyses a body. Returns `None` if it has dynamic SQL or is in another language.
pub(crate) fn analyze_body(
    function: &Function,
    text: &str,
    catalog: &Catalog,
    names: &NameContext,
) -> Option<StatementFacts> {
    let body = catalog.function_body(function.oid)?;
    let pieces = match function.language.as_str() {
        "plpgsql" => plpgsql::parse(text, (!body.trigger).then_some(&body.arguments))?.fragments,
        "sql" if !body.parsed => vec![plpgsql::SqlFragment::Statement(text.to_owned())],
        _ => return None,
    };
    let mut walk = Analyzer::new(catalog, names, None);
    let names = walk.code.function_name_context(function, body, false, &walk.resolver)?;
    let mut walk = Analyzer::new(catalog, &names, None);
    // Variables are unknown names here. That does not affect which relations are written.
    let is_known = pieces.iter().all(|piece| walk.analyze_fragment(piece));
    if walk.resolver.has_casts_or_domains() {
        walk.implicit().record_casts_and_domain_checks();
    }
    is_known.then(|| walk.into_facts())
}

/// Guesses the writes of a body from its words.
fn guess_writes_from_words(
    (_, trigger_table, arguments): TriggerCall<'_>,
    text: &str,
    catalog: &Catalog,
) -> Vec<(u32, BTreeSet<String>)> {
    let tokens = derived_columns::tokenize(text);
    let followed = audit_triggers::FunctionWriteCache::default();
    let code = audit_triggers::TriggerBodyScan {
        catalog,
        trigger_table,
        arguments,
        tokens: &tokens,
        cache: &followed,
    };
    let columns = code.written_columns().into_iter().flat_map(|stored| stored.columns);
    let named = columns.filter_map(|at| {
        let relation = catalog.relation_by_oid(at.relation)?;
        let column = relation.columns.iter().find(|column| column.number == at.column)?;
        Some((relation.oid, BTreeSet::from([column.name.clone()])))
    });
    named.collect()
}
