//! Determines which values to redact from notices and notifications for a principal.

use std::sync::Arc;

use writ_model::ColumnRef;

use crate::message_redaction::RedactionRules;
use crate::policy_gate::StatementEvaluator;

impl StatementEvaluator {
    /// Returns the rules for removing sensitive values from the messages that database code sends,
    /// such as notices. Returns `None` if no data is masked for this user, so that nothing is
    /// removed.
    pub(super) fn redaction_rules(&self) -> Option<Arc<RedactionRules>> {
        let Ok(masks) = &self.scope.masks else {
            // If the masks cannot be evaluated, everything is redacted (C5).
            return Some(Arc::new(RedactionRules::redact_all()));
        };
        if !masks.masks_non_system_column() {
            return None;
        }

        // The detector recognizes kinds of data ("tags"), such as email addresses, by their
        // content. Determine which of those tags this user may not see.
        let masked_tags = match self.detector.as_deref() {
            None => [].into(),
            // If masking rules look only at tags, ask policy about an arbitrary column, because
            // every column gets the same answer.
            Some(detector) if self.inputs.state().policies.masks_depend_only_on_tags() => {
                let (schema, relation, column) = writ_postgres::SERVER_ACTIVITY_COLUMN;
                let sample_column = ColumnRef {
                    schema: schema.to_owned(),
                    relation: relation.to_owned(),
                    column: column.to_owned(),
                };
                self.masked_tags(&[sample_column], detector, self.inputs.refreshed_at())
            }
            // Otherwise the answer depends on the column. A message does not say which column a
            // value came from, so redact every tag.
            Some(detector) => (0..detector.tags().len()).collect(),
        };

        Some(Arc::new(RedactionRules::new(masks, masked_tags)))
    }
}
