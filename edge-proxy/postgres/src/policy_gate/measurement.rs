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

/// Adds up the rows that a statement has really changed, so that policy can review the write before
/// it commits. `counts` has the server's numbers for each table, and `facts` has what the analysis
/// of the SQL predicted.
///
/// The result also lists the changed tables that were not predicted, and says whether the counts
/// may be incomplete.
fn measure(
    facts: &StatementFacts,
    counts: &RowCounts,
    catalog: &Catalog,
    names: &NameContext,
) -> WriteMeasurement {
    let predicted_tables: BTreeSet<String> =
        facts.writes.iter().map(|write| counted_table_name(write.oid, catalog)).collect();

    let mut measurement = WriteMeasurement::default();
    for (name, changes) in &counts.0 {
        let table = find_table(name, catalog);
        let updated_or_deleted = changes.updated.saturating_add(changes.deleted);
        let is_predicted = predicted_tables.contains(name);

        // Dynamic SQL in a trigger can change a table, or change it in a way, that the analysis did
        // not predict. If that table has a trigger whose effects cannot be counted, the total may
        // be too low.
        let is_unexpected = !is_predicted || has_other_kind(facts, changes);
        let may_miss_rows = match table {
            Some(table) if is_unexpected => {
                writ_postgres::has_unmeasurable_trigger(table.oid, catalog, names)
            }
            _ => false,
        };

        // Rows that a trigger only adds to another table, such as a history table, do not count.
        let may_be_history = !is_predicted && !may_miss_rows && updated_or_deleted == 0;
        if may_be_history && is_filled_by_trigger(name, facts, counts, catalog) {
            continue;
        }

        measurement.is_incomplete |= may_miss_rows;
        measurement.rows = measurement.rows.saturating_add(changes.total());
        measurement.existing_rows = measurement.existing_rows.saturating_add(updated_or_deleted);
        if table.is_some_and(|it| (1.0..2.0).contains(&it.row_estimate)) {
            measurement.existing_rows_in_one_table =
                measurement.existing_rows_in_one_table.max(updated_or_deleted);
        }
        if !is_predicted {
            measurement.other_tables.push(unpredicted_write(name, table));
        }
    }
    measurement
}

/// Describes a changed table that a statement's facts do not list. `table` is its entry in the
/// catalog, if it has one.
fn unpredicted_write(counted_name: &str, table: Option<&Relation>) -> RelationUse {
    let (oid, schema, name) = match table {
        Some(table) => (table.oid, table.schema.clone(), table.name.clone()),
        None => (0, "unknown".to_owned(), counted_name.to_owned()),
    };
    RelationUse { oid, schema, name, columns: BTreeSet::new(), through_view: true }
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
