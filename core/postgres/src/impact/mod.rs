//! Describes what a held statement would affect, without running it.

mod dry_run;
mod guesses;
mod locks;
pub(crate) mod row_images;
mod trigger_rows;

use std::collections::{BTreeSet, VecDeque};

pub use dry_run::{
    DryRunObstacle, DryRunRefusal, DryRunScope, dry_run_scope, is_undone_by_rollback,
};
pub use guesses::check_single_guess;
pub use row_images::{SamplePlan, plan_sample, predict_undo};
use writ_model::approval::impact::{
    DependentView, ENTRIES_MAX, Impact, SensitiveFlow, WriteCause, WrittenTable,
};
use writ_model::facts::ValueRetention;
use writ_model::lineage::{Derivation, SourceColumn, ValueLineage};
use writ_model::{
    Catalog, Column, ColumnMasks, ColumnRef, Relation, StatementFacts, StatementKind as Kind,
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

/// Describes for an approver what the given query strings would affect, without running them: the
/// tables that they write and lock, the sensitive data that they copy, and the dependent views.
#[must_use]
pub fn assess_impact(statements: &[(&str, &StatementFacts)], context: ImpactContext<'_>) -> Impact {
    let mut impact = Impact::default();
    let mut changed_tables = Vec::new();

    for (text, facts) in statements {
        let mut reached_tables = written_tables(facts, context);

        // DDL changes the table that it locks, though it may write none of its columns.
        for (table, lock) in locks::find_locks(text, facts, context) {
            let is_listed = reached_tables.iter().any(|reached| reached.table.oid == table.oid);
            if !is_listed {
                reached_tables.push(ReachedTable::direct(table));
            }
            impact.locks.insert(lock);
        }

        // For a table that is written indirectly, `cause` is a foreign key or a trigger, and `via`
        // is the table whose change sets it off.
        for ReachedTable { table, cause, via } in reached_tables {
            changed_tables.push(table);
            impact.writes.insert(WrittenTable {
                cause,
                table: qualified_name(table),
                via: via.map(qualified_name),
            });
        }

        impact.flows.extend(find_sensitive_data_flows(text, facts, context));
    }

    impact.views = dependent_views(changed_tables, context.catalog);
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

/// Returns the tables that a statement may write, directly or through foreign keys and triggers. A
/// partition counts as its parent.
///
/// The search is breadth-first, so each table is reported with the shortest way to it.
fn written_tables<'c>(facts: &StatementFacts, context: ImpactContext<'c>) -> Vec<ReachedTable<'c>> {
    let catalog = context.catalog;

    // Each table comes with its written columns, or with `None` if any column counts as written.
    let mut queue: VecDeque<(ReachedTable<'c>, Option<&BTreeSet<String>>)> = VecDeque::new();
    for write in &facts.writes {
        let Some(table) = catalog.relation_by_oid(write.oid) else { continue };
        let columns = if removes_rows(facts) { None } else { Some(&write.columns) };
        queue.push_back((ReachedTable::direct(table), columns));
    }

    let mut search =
        WriteSearch { facts, context, written: Vec::new(), seen_oids: BTreeSet::new() };
    while let Some((reached, columns)) = queue.pop_front() {
        let table = reached.table;
        if search.written.len() > ENTRIES_MAX || search.seen_oids.contains(&table.oid) {
            continue;
        }
        // Visiting a table adds it to `search.written`, and returns the tables that it changes in
        // turn. Their written columns are not known.
        for (oid, cause) in search.visit_table(reached, columns) {
            let Some(target) = catalog.relation_by_oid(oid) else { continue };
            queue.push_back((ReachedTable { table: target, cause, via: Some(table) }, None));
        }
    }
    search.written
}

/// The state of the search in [`written_tables`].
struct WriteSearch<'f, 'c> {
    facts: &'f StatementFacts,
    context: ImpactContext<'c>,
    written: Vec<ReachedTable<'c>>,
    /// The written tables and their descendants.
    seen_oids: BTreeSet<u32>,
}

impl<'c> WriteSearch<'_, 'c> {
    /// Adds the `reached` table to the search's result, and returns the OIDs of the tables that its
    /// foreign keys and triggers write in turn, each with that cause.
    ///
    /// `columns` are the written columns, or `None` if any column may be written.
    fn visit_table(
        &mut self,
        reached: ReachedTable<'c>,
        columns: Option<&BTreeSet<String>>,
    ) -> Vec<(u32, WriteCause)> {
        let catalog = self.context.catalog;
        let table = reached.table;
        let table_and_descendants = relation_and_descendants(catalog, table.oid);
        self.written.push(reached);
        self.seen_oids.insert(table.oid);
        self.seen_oids.extend(&table_and_descendants);

        // A foreign key acts only when existing rows change. A table that was reached indirectly
        // may have such a change even if the statement itself only inserts.
        let can_cascade = changes_existing_rows(self.facts) || reached.cause != WriteCause::Direct;

        let mut indirect_writes = Vec::new();
        for member in table_and_descendants {
            if can_cascade {
                for target in tables_changed_by_foreign_keys(catalog, table, member, columns) {
                    indirect_writes.push((target, WriteCause::ForeignKey));
                }
            }
            for target in self.trigger_targets(member) {
                indirect_writes.push((target, WriteCause::Trigger));
            }
        }
        indirect_writes
    }

    /// Returns the OIDs of the relations that the triggers of the table `oid` may write.
    fn trigger_targets(&self, oid: u32) -> Vec<u32> {
        let ImpactContext { catalog, names, .. } = self.context;
        let inserts_rows = has_any_kind(self.facts, &[Kind::Insert, Kind::CopyIn]);
        if !inserts_rows && !changes_existing_rows(self.facts) {
            return Vec::new();
        }

        // Once a trigger writes a table, any kind of write is assumed.
        let events = if self.written.iter().any(|other| other.cause == WriteCause::Trigger) {
            WriteEvents::ANY
        } else {
            let statement_events = WriteEvents::from_facts(self.facts, catalog);
            statement_events.events_reaching_table(oid, catalog, &self.seen_oids)
        };
        relations_written_by_triggers(oid, events, catalog, names)
    }
}

/// Returns true if a statement may update or remove rows.
fn changes_existing_rows(facts: &StatementFacts) -> bool {
    removes_rows(facts) || has_any_kind(facts, &[Kind::Update]) || facts.rows.upserts
}

/// Returns true if a statement may remove rows.
fn removes_rows(facts: &StatementFacts) -> bool {
    has_any_kind(facts, &[Kind::Delete, Kind::Merge, Kind::Truncate])
}

/// Returns true if a statement has one of `kinds`.
fn has_any_kind(facts: &StatementFacts, kinds: &[Kind]) -> bool {
    kinds.iter().any(|kind| facts.kinds.contains(kind))
}

/// Returns the OIDs of the tables that foreign key actions change when `table` is written. `member`
/// is the referenced relation: `table` itself or one of its descendants.
fn tables_changed_by_foreign_keys(
    catalog: &Catalog,
    table: &Relation,
    member: u32,
    written_columns: Option<&BTreeSet<String>>,
) -> Vec<u32> {
    let is_written = |number: &i16| {
        let Some(written) = written_columns else { return true };
        let column = table.columns.iter().find(|column| column.number == *number);
        column.is_none_or(|column| written.contains(&column.name))
    };

    // A descendant may number its columns differently, so all of its keys count as changed.
    let is_descendant = member != table.oid;
    let mut targets = Vec::new();
    for key in catalog.constraints(member) {
        let acts_on_change = key.has_action && key.referenced == member;
        let is_changed = is_descendant || key.referenced_columns.iter().any(is_written);
        if acts_on_change && is_changed {
            targets.push(key.relation);
        }
    }
    targets
}

/// Returns the views that read `tables`, directly or through other views. The catalog has their
/// definitions with every name qualified, so a text search finds them.
fn dependent_views<'c>(
    mut tables: Vec<&'c Relation>,
    catalog: &'c Catalog,
) -> BTreeSet<DependentView> {
    let mut views = Vec::new();
    for relation in catalog.relations() {
        if !relation.is_system()
            && let Some(definition) = relation.definition.as_deref()
        {
            views.push((relation, definition));
        }
    }

    let mut dependents = BTreeSet::new();
    let mut visited_oids = BTreeSet::new();
    while let Some(table) = tables.pop()
        && dependents.len() <= ENTRIES_MAX
    {
        let is_new = visited_oids.insert(table.oid);
        if !is_new {
            continue;
        }

        let name = qualified_name(table);
        for &(view, definition) in &views {
            // The plain substring test rules out most views cheaply.
            if view.oid == table.oid || !definition.contains(&table.name) {
                continue;
            }

            let unquoted_definition = definition.replace('"', "");
            if contains_whole_name(&unquoted_definition, &name) {
                let view_name = qualified_name(view);
                dependents.insert(DependentView { view: view_name, reads: name.clone() });
                // Other views may read this one.
                tables.push(view);
            }
        }
    }

    dependents
}

/// Returns the sensitive columns whose values a statement copies elsewhere, each with its
/// destination. If the sources of a stored value cannot be traced, every sensitive column that the
/// statement reads counts as a source.
fn find_sensitive_data_flows(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Vec<SensitiveFlow> {
    let ImpactContext { catalog, masks, .. } = context;
    let sensitive_reads = sensitive_columns_read(facts, context);
    if sensitive_reads.is_empty() || !facts.may_write() {
        return Vec::new();
    }

    let mut flows = Vec::new();
    for stored in find_stored_values(text, facts, context) {
        let is_untraceable = has_unknown_sources(&stored.value, catalog);
        for (relation, column, tag) in &sensitive_reads {
            let source = SourceColumn { relation: relation.oid, column: column.number };
            let may_be_copied = is_untraceable || stored.value.sources.contains(&source);
            // An assignment such as `SET a = upper(a)` copies nothing to a new place.
            let stays_in_column = stored.target == Some(source);
            if !may_be_copied || stays_in_column {
                continue;
            }

            let column_masks = crate::relation_masks(catalog, masks, relation);
            flows.push(SensitiveFlow {
                column: format!("{}.{}", qualified_name(relation), column.name),
                tag: tag.clone(),
                into: stored.destination.clone(),
                masked: column_masks.contains_key(&column.name),
            });
        }
    }

    flows
}

/// A value that a statement stores.
struct StoredValue {
    /// The name of the object that receives the value.
    destination: String,
    /// The column that receives the value, if it is known.
    target: Option<SourceColumn>,
    value: ValueLineage,
}

/// Returns the values that a statement stores.
fn find_stored_values(
    text: &str,
    facts: &StatementFacts,
    context: ImpactContext<'_>,
) -> Vec<StoredValue> {
    let ImpactContext { catalog, names, .. } = context;
    let lineage = analyze(text, catalog, names).lineage(catalog, names);

    let mut stored = Vec::new();
    for (target, value) in lineage.assignments {
        let Some(table) = catalog.relation_by_oid(target.relation) else { continue };
        let destination = qualified_name(table);
        stored.push(StoredValue { destination, target: Some(target), value });
    }

    // If values are kept without a known assignment, any changed object may receive any of them.
    let keeps_values =
        facts.rows.retention != ValueRetention::No && !facts.kinds.contains(&Kind::Delete);
    if stored.is_empty() && keeps_values {
        for destination in facts.changed_objects() {
            let value = ValueLineage { derivation: Derivation::Unknown, sources: Vec::new() };
            stored.push(StoredValue { destination, target: None, value });
        }
    }
    stored
}

/// Returns the sensitive columns that a statement reads, each with its relation and its tag.
fn sensitive_columns_read<'c>(
    facts: &StatementFacts,
    context: ImpactContext<'c>,
) -> Vec<(&'c Relation, &'c Column, String)> {
    let ImpactContext { catalog, tag_of, .. } = context;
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
    sensitive
}

/// Returns true if a value cannot be traced to the columns of tables.
fn has_unknown_sources(value: &ValueLineage, catalog: &Catalog) -> bool {
    let is_view =
        |oid| catalog.relation_by_oid(oid).is_none_or(|relation| relation.definition.is_some());
    value.derivation == Derivation::Unknown
        || value.sources.iter().any(|source| is_view(source.relation))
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
