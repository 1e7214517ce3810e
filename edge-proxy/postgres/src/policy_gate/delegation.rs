//! The part of the gate that applies to a delegation: its end, its budget, and the record of the tags
//! that it has read.

use std::sync::Arc;

use writ_decision::flows::ColumnBaseline;
use writ_decision::{VisibleColumn, visible_columns};
use writ_enforcement::deployment::UsedColumns;
use writ_model::Relation;

use super::{PolicyGate, StatementEvaluator};

impl PolicyGate {
    /// Collects the columns that this session uses, for its deployment's report. Columns that `baseline` lacks count as new.
    pub fn join_deployment(
        &mut self,
        used: Arc<UsedColumns>,
        baseline: Option<Arc<ColumnBaseline>>,
    ) {
        let earlier = self.evaluator.earlier_statements.get_or_insert_default();
        earlier.used_columns = Some(used);
        earlier.flows.baseline = baseline;
    }

    /// Returns the readable columns of a relation, or `None` if policy does not let the principal read it.
    #[must_use]
    pub fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        self.evaluator.visible_columns(relation)
    }
}

impl StatementEvaluator {
    pub(super) fn visible_columns<'a>(
        &self,
        relation: &'a Relation,
    ) -> Option<Vec<VisibleColumn<'a>>> {
        let masks = self.scope.masks.as_ref().ok()?;
        let masks = writ_postgres::relation_masks(self.catalog(), masks, relation);
        let context = self.inputs.context_at_refresh();
        let policy = self.inputs.policy_context(&context, None);

        visible_columns(&policy, self.sensitive_columns(), relation, |name| {
            Some(masks.get(name)?.tag.clone())
        })
    }
}
