//! Determines which values to redact from notices and notifications for a principal.

use std::sync::Arc;

use writ_model::ColumnRef;

use crate::message_redaction::RedactionRules;
use crate::policy_gate::StatementEvaluator;

impl StatementEvaluator {
    /// Returns the rules for redacting messages, or `None` if no data is masked for the principal.
    pub(super) fn redaction_rules(&self) -> Option<Arc<RedactionRules>> {
        let Ok(masks) = &self.scope.masks else {
            // If the masks cannot be evaluated, everything is redacted (C5).
            return Some(Arc::new(RedactionRules::redact_all()));
        };
        if !masks.masks_non_system_column() {
            return None;
        }

        let masked_tags = match self.detector.as_deref() {
            None => [].into(),
            // Policy gives the same answer for every column, so any one can stand for all.
            Some(detector) if self.inputs.state().policies.masks_depend_only_on_tags() => {
                let (schema, relation, column) = writ_postgres::SERVER_ACTIVITY_COLUMN;
                let sample_column = ColumnRef {
                    schema: schema.to_owned(),
                    relation: relation.to_owned(),
                    column: column.to_owned(),
                };
                self.masked_tags(&[sample_column], detector, self.inputs.refreshed_at())
            }
            // A value's source column is unknown, so redact every tag that could be masked in any
            // column.
            Some(detector) => (0..detector.tags().len()).collect(),
        };

        Some(Arc::new(RedactionRules::new(masks, masked_tags)))
    }
}
