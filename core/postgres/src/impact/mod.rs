//! Describes what a held statement would affect, without running it.

mod dry_run;
mod locks;

use std::collections::{BTreeSet, VecDeque};

pub use dry_run::{
    DryRunObstacle, DryRunRefusal, DryRunScope, dry_run_scope, is_undone_by_rollback,
};
use writ_model::approval::impact::{
    DependentView, ENTRIES_MAX, Impact, SensitiveFlow, WriteCause, WrittenTable,
};
use writ_model::facts::ValueRetention;
use writ_model::lineage::{Derivation, ValueLineage};
use writ_model::{
    Catalog, ColumnMasks, ColumnRef, Relation, StatementFacts, StatementKind as Kind,
};

use crate::names::scope::relation_and_descendants;
use crate::routines::trigger_events::WriteEvents;
use crate::routines::trigger_writes::relations_written_by_triggers;
use crate::{NameContext, analyze};

/// The inputs of an impact report other than the statements.
#[derive(Clone, Copy)]
pub struct ImpactContext<'a> {
    /// The catalog.
    pub catalog: &'a Catalog,
    /// The context in which names are resolved.
    pub names: &'a NameContext,
    /// The requester's masks.
    pub masks: &'a ColumnMasks,
    /// Returns the tag of a sensitive column.
    pub tag_of: &'a (dyn Fn(&ColumnRef) -> Option<String> + Sync),
}

fn qualified_name(relation: &Relation) -> String {
    format!("{}.{}", relation.schema, relation.name)
}

/// Returns the impact of query strings, each given with its facts. The report has no dry run.
#[must_use]
pub fn assess_impact(statements: &[(&str, &StatementFacts)], context: ImpactContext<'_>) -> Impact {
    let mut impact = Impact::default();
    let mut changed = Vec::new();

    for (text, facts) in statements {
        let locks = locks::find_locks(text, facts, context);
        let mut tables = written_tables(facts, context);
        // DDL changes the table that it locks, though it may write none of its columns.
        let altered = locks.iter().map(|(relation, _)| *relation);
        let altered = altered.filter(|it| tables.iter().all(|known| known.table.oid != it.oid));
        tables.extend(altered.map(ReachedTable::direct).collect::<Vec<_>>());

        for ReachedTable { table, cause, via } in tables {
            changed.push(table);
            impact.writes.insert(WrittenTable {
                cause,
                table: qualified_name(table),
                via: via.map(qualified_name),
            });
        }

        impact.locks.extend(locks.into_iter().map(|(_, lock)| lock));
        impact.flows.extend(find_sensitive_data_flows(text, facts, context));
    }

    impact.views = dependent_views(changed, context.catalog);
    impact.truncate();
    impact
}

/// A table that a statement may write.
#[derive(Clone, Copy)]
struct ReachedTable<'c> {
    table: &'c Relation,
    cause: WriteCause,
    /// The table whose foreign key or trigger leads to this one.
    via: Option<&'c Relation>,
}

impl<'c> ReachedTable<'c> {
    fn direct(table: &'c Relation) -> Self {
        Self { table, cause: WriteCause::Direct, via: None }
    }
}

/// Returns the tables that a statement may write, each with the shortest way to it. A partition
/// counts as its parent.
fn written_tables<'c>(facts: &StatementFacts, context: ImpactContext<'c>) -> Vec<ReachedTable<'c>> {
    let ImpactContext { catalog, names, .. } = context;
    let has_kind = |kinds: &[Kind]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    let removes_rows = has_kind(&[Kind::Delete, Kind::Merge, Kind::Truncate]);
    let can_cascade = removes_rows || has_kind(&[Kind::Update]) || facts.rows.upserts;
    let fires_triggers = can_cascade || has_kind(&[Kind::Insert, Kind::CopyIn]);

    // Each table comes with its written columns, or with `None` if any column counts as written.
    let mut queue: VecDeque<(ReachedTable<'c>, Option<&BTreeSet<String>>)> = VecDeque::new();
    for write in &facts.writes {
        let Some(table) = catalog.relation_by_oid(write.oid) else { continue };
        let columns = if removes_rows { None } else { Some(&write.columns) };
        queue.push_back((ReachedTable::direct(table), columns));
    }

    let mut found: Vec<ReachedTable<'c>> = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some((entry, columns)) = queue.pop_front() {
        let ReachedTable { table, cause, .. } = entry;
        if found.len() > ENTRIES_MAX || !seen.insert(table.oid) {
            continue;
        }
        found.push(entry);

        let is_written = |number: &i16| {
            let Some(written) = columns else { return true };
            let column = table.columns.iter().find(|column| column.number == *number);
            column.is_none_or(|column| written.contains(&column.name))
        };
        let mut enqueue = |oid: u32, cause: WriteCause| {
            if let Some(target) = catalog.relation_by_oid(oid) {
                queue.push_back((ReachedTable { table: target, cause, via: Some(table) }, None));
            }
        };

        let follows_keys = can_cascade || cause != WriteCause::Direct;
        let family = relation_and_descendants(catalog, table.oid);
        seen.extend(&family);
        for oid in family {
            for key in catalog.constraints(oid) {
                let acts_on_change = follows_keys && key.has_action && key.referenced == oid;
                let is_changed = oid != table.oid || key.referenced_columns.iter().any(is_written);
                if acts_on_change && is_changed {
                    enqueue(key.relation, WriteCause::ForeignKey);
                }
            }
            if !fires_triggers {
                continue;
            }

            let events = if found.iter().any(|reached| reached.cause == WriteCause::Trigger) {
                WriteEvents::ANY
            } else {
                WriteEvents::from_facts(facts, catalog).events_reaching_table(oid, catalog, &seen)
            };
            for target in relations_written_by_triggers(oid, events, catalog, names) {
                enqueue(target, WriteCause::Trigger);
            }
        }
    }

    found
}

/// Returns the views that read `tables`, directly or through other views. The catalog has their
/// definitions with every name qualified, so a text search finds them.
fn dependent_views<'c>(
    mut tables: Vec<&'c Relation>,
    catalog: &'c Catalog,
) -> BTreeSet<DependentView> {
    let user_relations = catalog.relations().iter().filter(|relation| !relation.is_system());
    let views: Vec<_> =
        user_relations.filter_map(|view| Some((view, view.definition.as_deref()?))).collect();

    let mut found = BTreeSet::new();
    let mut seen = BTreeSet::new();
    while let Some(table) = tables.pop()
        && found.len() <= ENTRIES_MAX
    {
        if !seen.insert(table.oid) {
            continue;
        }

        let name = qualified_name(table);
        for (view, definition) in views.iter().filter(|(_, text)| text.contains(&table.name)) {
            let text = definition.replace('"', "");
            if view.oid != table.oid && contains_whole_name(&text, &name) {
                found.insert(DependentView { view: qualified_name(view), reads: name.clone() });
                tables.push(view);
            }
        }
    }

    found
}

/// Returns the sensitive columns whose values a statement stores elsewhere. Where the lineage of a
/// value is not known, every sensitive column that the statement reads counts.
fn find_sensitive_data_flows(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Vec<SensitiveFlow> {
    let ImpactContext { catalog, names, masks, tag_of } = context;
    let mut sensitive = Vec::new();
    for read in &facts.reads {
        let Some(relation) = catalog.relation_by_oid(read.oid) else { continue };
        for column in relation.columns.iter().filter(|column| read.columns.contains(&column.name)) {
            let reference = ColumnRef {
                schema: relation.schema.clone(),
                relation: relation.name.clone(),
                column: column.name.clone(),
            };
            if let Some(tag) = tag_of(&reference) {
                sensitive.push((relation, column, tag));
            }
        }
    }
    if sensitive.is_empty() || !facts.may_write() {
        return Vec::new();
    }

    let lineage = analyze(text, catalog, names).lineage(catalog, names);
    let unknown = ValueLineage { derivation: Derivation::Unknown, sources: Vec::new() };
    let mut stored = Vec::new();
    for (target, value) in &lineage.assignments {
        if let Some(table) = catalog.relation_by_oid(target.relation) {
            stored.push((qualified_name(table), Some(*target), value));
        }
    }
    let keeps_values =
        facts.rows.retention != ValueRetention::No && !facts.kinds.contains(&Kind::Delete);
    if stored.is_empty() && keeps_values {
        stored.extend(facts.changed_objects().map(|name| (name, None, &unknown)));
    }

    let is_view =
        |oid| catalog.relation_by_oid(oid).is_none_or(|relation| relation.definition.is_some());
    let mut found = Vec::new();
    for (into, target, value) in stored {
        let is_unknown = value.derivation == Derivation::Unknown
            || value.sources.iter().any(|source| is_view(source.relation));
        for (relation, column, tag) in &sensitive {
            let source =
                writ_model::lineage::SourceColumn { relation: relation.oid, column: column.number };
            let may_be_copied = is_unknown || value.sources.contains(&source);
            if !may_be_copied || target == Some(source) {
                continue;
            }

            let masked = crate::relation_masks(catalog, masks, relation).contains_key(&column.name);
            found.push(SensitiveFlow {
                column: format!("{}.{}", qualified_name(relation), column.name),
                tag: tag.clone(),
                into: into.clone(),
                masked,
            });
        }
    }

    found
}

/// Returns true if `name` occurs in `text`, and not only as part of a longer word.
fn contains_whole_name(text: &str, name: &str) -> bool {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    text.match_indices(name).any(|(start, _)| {
        let before = text.get(..start).unwrap_or_default();
        let after = text.get(start + name.len()..).unwrap_or_default();
        !before.ends_with(is_word) && !after.starts_with(is_word)
    })
}
