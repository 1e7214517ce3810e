//! Interprets the server's counts of changed rows, and asks policy about them (E11).

use std::collections::BTreeSet;

use writ_enforcement::WriteReview;
use writ_model::approval::impact::{RowChanges, RowCounts};
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::{Catalog, ColumnMasks, Relation, RelationUse, StatementFacts, Timestamp};
use writ_postgres::NameContext;

use super::StatementEvaluator;
use crate::gate::PostgresDecision;
use crate::gate::approval_support::counted_table_name;

impl StatementEvaluator {
    /// See [`crate::Gate::review_write`].
    pub(super) fn review_write(
        &self,
        decision: &PostgresDecision,
        changed: Option<&RowCounts>,
        now: Timestamp,
    ) -> WriteReview {
        let measurement = match changed {
            Some(counts) => measure(&decision.facts, counts, self.catalog(), &self.sql_names),
            None => WriteMeasurement { is_unavailable: true, ..WriteMeasurement::default() },
        };

        WriteReview::new(decision, measurement, |facts| {
            let no_masks = ColumnMasks::default();
            let masks = self.scope.masks.as_deref().unwrap_or(&no_masks);
            let context = self.request_context(&decision.text, decision.row_estimate, now);
            let request = self.decision_request(&context, masks);
            request.apply_session_rules(facts, request.evaluate_policy(facts)).0
        })
    }
}

/// Adds up the changed rows, except those that a trigger has added to a table which the statement does not name.
fn measure(
    facts: &StatementFacts,
    counts: &RowCounts,
    catalog: &Catalog,
    names: &NameContext,
) -> WriteMeasurement {
    let predicted: BTreeSet<String> =
        facts.writes.iter().map(|it| counted_table_name(it.oid, catalog)).collect();

    let mut measurement = WriteMeasurement::default();
    for (name, changes) in &counts.0 {
        let table = find_table(name, catalog);
        let existing_rows = changes.updated.saturating_add(changes.deleted);
        let is_predicted = predicted.contains(name);
        // Dynamic SQL in a trigger can make a change that the analysis has missed.
        let is_incomplete = (!is_predicted || has_other_kind(facts, changes))
            && table
                .is_some_and(|it| writ_postgres::has_unmeasurable_trigger(it.oid, catalog, names));
        let may_be_history = !is_predicted && !is_incomplete && existing_rows == 0;
        if may_be_history && is_filled_by_trigger(name, facts, counts, catalog) {
            continue;
        }

        measurement.is_incomplete |= is_incomplete;
        measurement.rows = measurement.rows.saturating_add(changes.total());
        measurement.existing_rows = measurement.existing_rows.saturating_add(existing_rows);
        if !is_predicted {
            measurement.other_tables.push(RelationUse {
                oid: table.map_or(0, |it| it.oid),
                schema: table.map_or("unknown", |it| &it.schema).to_owned(),
                name: table.map_or(name, |it| &it.name).clone(),
                columns: BTreeSet::new(),
                through_view: true,
            });
        }
    }
    measurement
}

/// Returns true if rows have changed in a way that the statement's own kinds do not explain.
fn has_other_kind(facts: &StatementFacts, changes: &RowChanges) -> bool {
    use writ_model::StatementKind as K;
    let lacks = |kinds: &[K]| !kinds.iter().any(|it| facts.kinds.contains(it));

    (changes.inserted > 0 && lacks(&[K::Insert, K::CopyIn, K::Merge]))
        || (changes.updated > 0 && !facts.rows.upserts && lacks(&[K::Update, K::Merge]))
        || (changes.deleted > 0 && lacks(&[K::Delete, K::Merge]))
}

/// Returns true if the statement has written another relation than `name` that has a trigger. Every trigger is trusted,
/// because storing one needs an approval.
fn is_filled_by_trigger(
    name: &str,
    facts: &StatementFacts,
    counts: &RowCounts,
    catalog: &Catalog,
) -> bool {
    catalog.implicit_code().triggers.keys().any(|oid| {
        let table = counted_table_name(*oid, catalog);
        table != name
            && (counts.0.contains_key(&table) || facts.writes.iter().any(|it| it.oid == *oid))
    })
}

/// Finds a table by its qualified name, whose parts can also contain dots.
fn find_table<'c>(name: &str, catalog: &'c Catalog) -> Option<&'c Relation> {
    name.match_indices('.')
        .find_map(|(at, _)| catalog.relation(name.get(..at)?, name.get(at + 1..)?))
}
