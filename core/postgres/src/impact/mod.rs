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
    Catalog, ColumnMasks, ColumnRef, Relation, RelationUse, StatementFacts, StatementKind as Kind,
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
    let has = |kinds: &[Kind]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    let removes = has(&[Kind::Delete, Kind::Merge, Kind::Truncate]);
    let cascades = removes || has(&[Kind::Update]) || facts.rows.upserts;
    let fires = cascades || has(&[Kind::Insert, Kind::CopyIn]);

    let direct = facts.writes.iter().filter_map(|write| {
        let columns = (!removes).then_some(&write.columns);
        Some((ReachedTable::direct(catalog.relation_by_oid(write.oid)?), columns))
    });
    let mut next: VecDeque<(ReachedTable<'c>, Option<&BTreeSet<String>>)> = direct.collect();

    let mut found: Vec<ReachedTable<'c>> = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some((entry, columns)) = next.pop_front() {
        let ReachedTable { table, cause, .. } = entry;
        if found.len() > ENTRIES_MAX || !seen.insert(table.oid) {
            continue;
        }
        found.push(entry);

        let is_written = |number: &i16| {
            let column = table.columns.iter().find(|column| column.number == *number);
            columns.is_none_or(|written| column.is_none_or(|it| written.contains(&it.name)))
        };
        let family = relation_and_descendants(catalog, table.oid);
        seen.extend(&family);
        for oid in family {
            let follows_keys = cascades || cause != WriteCause::Direct;
            let keys = catalog
                .constraints(oid)
                .filter(|key| follows_keys && key.has_action && key.referenced == oid);
            let keys = keys
                .filter(|key| oid != table.oid || key.referenced_columns.iter().any(is_written));
            let children = keys.map(|key| (key.relation, WriteCause::ForeignKey));

            let events = if found.iter().any(|it| it.cause == WriteCause::Trigger) {
                WriteEvents::ANY
            } else {
                WriteEvents::from_facts(facts, catalog).events_reaching_table(oid, catalog, &seen)
            };
            let targets = if fires {
                relations_written_by_triggers(oid, events, catalog, names)
            } else {
                Vec::new()
            };

            let reached = children.chain(targets.into_iter().map(|it| (it, WriteCause::Trigger)));
            next.extend(reached.filter_map(|(oid, cause)| {
                let target = catalog.relation_by_oid(oid)?;
                Some((ReachedTable { table: target, cause, via: Some(table) }, None))
            }));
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
    let views = catalog.relations().iter().filter(|it| !it.is_system());
    let views: Vec<_> = views.filter_map(|it| Some((it, it.definition.as_deref()?))).collect();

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
            let is_word = |c: char| c.is_alphanumeric() || c == '_';
            let is_whole = |(at, _): (usize, &str)| {
                !text.get(..at).is_some_and(|before| before.ends_with(is_word))
                    && !text.get(at + name.len()..).is_some_and(|after| after.starts_with(is_word))
            };
            if view.oid != table.oid && text.match_indices(&name).any(is_whole) {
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
    let columns_of = |read: &RelationUse| {
        let relation = catalog.relation_by_oid(read.oid);
        let columns = relation.into_iter().flat_map(|it| it.columns.iter().map(move |c| (it, c)));
        columns.filter(|(_, column)| read.columns.contains(&column.name)).collect::<Vec<_>>()
    };

    let sensitive = facts.reads.iter().flat_map(columns_of).filter_map(|(relation, column)| {
        let schema = relation.schema.clone();
        let name = relation.name.clone();
        let tag = tag_of(&ColumnRef { schema, relation: name, column: column.name.clone() })?;
        Some((relation, column, tag))
    });
    let sensitive: Vec<_> = sensitive.collect();
    if sensitive.is_empty() || !facts.may_write() {
        return Vec::new();
    }

    let lineage = analyze(text, catalog, names).lineage(catalog, names);
    let unknown = ValueLineage { derivation: Derivation::Unknown, sources: Vec::new() };
    let stored = lineage.assignments.iter().filter_map(|(target, value)| {
        Some((qualified_name(catalog.relation_by_oid(target.relation)?), Some(*target), value))
    });
    let mut stored: Vec<_> = stored.collect();
    if stored.is_empty()
        && facts.rows.retention != ValueRetention::No
        && !facts.kinds.contains(&Kind::Delete)
    {
        stored.extend(facts.changed_objects().map(|name| (name, None, &unknown)));
    }

    let is_view = |oid| catalog.relation_by_oid(oid).is_none_or(|it| it.definition.is_some());
    let mut found = Vec::new();
    for (into, target, value) in stored {
        let is_unknown = value.derivation == Derivation::Unknown
            || value.sources.iter().any(|source| is_view(source.relation));
        for (relation, column, tag) in &sensitive {
            let source =
                writ_model::lineage::SourceColumn { relation: relation.oid, column: column.number };
            if target != Some(source) && (is_unknown || value.sources.contains(&source)) {
                found.push(SensitiveFlow {
                    column: format!("{}.{}", qualified_name(relation), column.name),
                    tag: tag.clone(),
                    into: into.clone(),
                    masked: crate::relation_masks(catalog, masks, relation)
                        .contains_key(&column.name),
                });
            }
        }
    }

    found
}
