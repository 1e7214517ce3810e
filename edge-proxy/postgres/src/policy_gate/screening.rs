//! Decides which results to screen: those with unmasked text columns that are not known to be
//! harmless.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use writ_decision::is_screened;
use writ_enforcement::screening::masked_detector_tags;
use writ_model::{Column, ColumnRef, Relation, StatementFacts, StatementKind, Timestamp};

use crate::policy_gate::StatementEvaluator;
use crate::screen::{ScreeningRules, ValueDetector};

impl StatementEvaluator {
    fn screens_column(&self, relation: &Relation, column: &Column) -> bool {
        // Without masks, every statement is refused.
        self.scope.masks.as_deref().is_ok_and(|masks| {
            is_screened(
                relation,
                column,
                self.sensitive_columns(),
                &self.inputs.state().known_columns,
                masks,
            )
        })
    }

    /// Determines how to screen the results of a statement with these `facts`. Screening scans
    /// unmasked text columns for values that look sensitive, such as a card number in a comment,
    /// and hides them.
    ///
    /// Returns the columns to scan and the kinds of value ("tags") to hide, or `None` if there is
    /// nothing to hide.
    pub(super) fn screening_rules(
        &self,
        facts: &StatementFacts,
        now: Timestamp,
    ) -> Option<ScreeningRules> {
        let detector = self.detector.as_deref()?;

        // Collect the columns to scan. Results identify a column by table OID and column number
        // (`tables`), whereas policy identifies it by name (`columns`).
        let mut tables: BTreeMap<u32, BTreeSet<i16>> = BTreeMap::new();
        let mut columns = Vec::new();
        for read in &facts.reads {
            let Some(relation) = self.catalog().relation(&read.schema, &read.name) else {
                continue;
            };
            // Views are skipped, because the tables behind them are also in `facts.reads`.
            let is_view = relation.definition.is_some();
            if is_view || relation.is_system() {
                continue;
            }

            let column_numbers = tables.entry(relation.oid).or_default();
            for column in &relation.columns {
                if read.columns.contains(&column.name) && self.screens_column(relation, column) {
                    column_numbers.insert(column.number);
                    columns.push(column_ref(relation, &column.name));
                }
            }
        }
        if columns.is_empty() {
            return None;
        }

        // Screening is needed only if policy would mask some kind of value in those columns.
        let masked_tags = self.masked_tags(&columns, detector, now);
        if masked_tags.is_empty() {
            return None;
        }
        Some(ScreeningRules { tables, masked_tags, adds_costs: false })
    }

    /// Returns the detector's tags that policy would mask in any of these columns.
    pub(super) fn masked_tags(
        &self,
        columns: &[ColumnRef],
        detect: &dyn ValueDetector,
        now: Timestamp,
    ) -> BTreeSet<usize> {
        let ask = || {
            let subject = self.inputs.subject();
            let context = self.inputs.authorization().request_context(now);
            masked_detector_tags(&self.inputs.state().policies, &subject, &context, columns, detect)
        };
        if self.inputs.state().policies.masks_depend_only_on_tags() {
            self.scope.masked_tags.get_or_init(ask).clone()
        } else {
            ask()
        }
    }
}

/// Returns the columns that a statement overwrites and that this user sees only "screened", with
/// their sensitive-looking parts hidden. Returns `None` if there are none.
///
/// A client that writes back what it has read from such a column would destroy the real text.
pub(super) fn screened_columns_updated_by(
    evaluator: &StatementEvaluator,
    facts: &StatementFacts,
    now: Timestamp,
) -> Option<Arc<Vec<ColumnRef>>> {
    let replaces_values = facts.kinds.contains(&StatementKind::Update)
        || facts.kinds.contains(&StatementKind::Merge)
        || facts.rows.upserts;
    if !replaces_values {
        return None;
    }
    let detector = evaluator.detector.as_deref()?;

    let mut screened = Vec::new();
    for write in &facts.writes {
        let Some(relation) = evaluator.catalog().relation(&write.schema, &write.name) else {
            continue;
        };
        for column in &relation.columns {
            if write.columns.contains(&column.name) && evaluator.screens_column(relation, column) {
                screened.push(column_ref(relation, &column.name));
            }
        }
    }

    // Screening hides nothing unless policy would mask some kind of value in those columns.
    if screened.is_empty() || evaluator.masked_tags(&screened, detector, now).is_empty() {
        return None;
    }
    Some(Arc::new(screened))
}

fn column_ref(relation: &Relation, column: &str) -> ColumnRef {
    ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.to_owned(),
    }
}
