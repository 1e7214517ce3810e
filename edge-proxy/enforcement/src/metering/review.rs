//! Compares policy's decision on what a write did with its decision on what was predicted (E11).

use writ_model::approval::RUN_AGAIN_HINT;
use writ_model::approval::impact::display_name;
use writ_model::facts::measurement::{BOUNDED_WRITE_ROWS_MAX, WriteMeasurement};
use writ_model::{Decision, StatementFacts, Verdict, sqlstate};

use crate::decision::StatementDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::metering::cutoff::CutoffReason;

/// A write's measurement, and policy's decision on it.
#[derive(Debug, Default)]
pub struct WriteReview {
    pub(super) measurement: WriteMeasurement,
    /// `None` if the prediction was right.
    pub(super) revised: Option<Decision>,
}

impl WriteReview {
    /// Reviews a write. `decide` is called only if the measurement contradicts the facts of `decision`.
    pub fn new(
        decision: &StatementDecision,
        measurement: WriteMeasurement,
        decide: impl FnOnce(&StatementFacts) -> Decision,
    ) -> Self {
        // An approval without counts says that it has no row limit.
        let is_approved = matches!(decision.policy.verdict, Verdict::Hold(_));
        if is_approved && measurement.is_unavailable {
            return Self::default();
        }

        let revised = measurement.correct_facts(&decision.facts).map(|facts| decide(&facts));
        Self { measurement, revised }
    }

    /// Returns the reason to roll the write back, if policy refuses it or demands an approval that
    /// it lacks. `decision` is the one under which the write ran.
    pub(super) fn objection(&self, decision: &StatementDecision) -> Option<CutoffReason> {
        let revised = self.revised.as_ref()?;
        match &revised.verdict {
            Verdict::Allow => None,
            // The write was already approved under the same terms.
            Verdict::Hold(_) if revised.verdict == decision.policy.verdict => None,
            Verdict::Hold(terms) => {
                let error = self.rollback_error(decision, revised, &terms.reason, RUN_AGAIN_HINT);
                Some(CutoffReason::NeedsApproval(Box::new(error.with_held_retry(true))))
            }
            Verdict::Deny(denial) => {
                let error =
                    self.rollback_error(decision, revised, &denial.reason, &denial.next_step);
                Some(CutoffReason::Refused(Box::new(error)))
            }
        }
    }

    /// Returns the error for a write that is rolled back. It names the rules of `revised`.
    fn rollback_error(
        &self,
        decision: &StatementDecision,
        revised: &Decision,
        reason: &str,
        hint: &str,
    ) -> DiagnosticMessage {
        let finding = self.finding(&decision.facts);
        let message = format!("the statement was rolled back because {finding}: {reason}");
        let rules: Vec<_> = revised.rules.iter().map(|rule| rule.as_str()).collect();
        let error = DiagnosticMessage::error(sqlstate::REFUSED, message, hint);
        error.with_rules(rules.join(","), None, revised.epoch)
    }

    /// Describes the difference from the prediction. It has no counts, because they may depend on masked values.
    fn finding(&self, predicted: &StatementFacts) -> String {
        let tables = self.measurement.other_tables.iter();
        let names: Vec<_> =
            tables.map(|it| display_name(&format!("{}.{}", it.schema, it.name))).collect();

        if self.measurement.is_unavailable {
            "the database does not count changed rows (track_counts is off, or the transaction has written to a foreign table)".to_owned()
        } else if self.measurement.is_incomplete {
            "it fired a trigger whose changes cannot be counted".to_owned()
        } else if self.measurement.disproves_one_row(predicted) {
            "it changed more than one row".to_owned()
        } else if names.is_empty() {
            format!("it changed more than {BOUNDED_WRITE_ROWS_MAX} rows")
        } else {
            format!("it also changed {}", names.join(", "))
        }
    }
}
