//! Detects when a session retains values from columns that its principal may no longer see.

use writ_model::mask::ColumnMask;
use writ_model::{ColumnRef, MaskKind, Relation, StatementFacts};

use crate::gate::RetainedColumn;
use crate::policy_gate::StatementEvaluator;

impl StatementEvaluator {
    /// Returns the columns that a statement with these facts reads, with their current masking.
    pub(super) fn columns_read_with_masks(&self, facts: &StatementFacts) -> Vec<RetainedColumn> {
        let mut taken = Vec::new();
        for read in &facts.reads {
            let Some(relation) = self.catalog().relation_by_oid(read.oid) else { continue };
            for column in relation.columns.iter().filter(|c| read.columns.contains(&c.name)) {
                taken.push(RetainedColumn {
                    relation: relation.oid,
                    column: column.number,
                    mask: self.current_mask(relation, &column.name),
                    sensitive: self
                        .sensitive_columns()
                        .tag(&column_ref(relation, &column.name))
                        .is_some(),
                });
            }
        }
        taken
    }

    /// Returns true if the column is masked more strictly now than when it was read.
    pub(super) fn is_mask_stricter_than_when_read(&self, taken: &RetainedColumn) -> bool {
        let relation = self.catalog().relation_by_oid(taken.relation);
        let column = relation.and_then(|r| r.columns.iter().find(|c| c.number == taken.column));
        match relation.zip(column) {
            Some((relation, column)) => {
                let mask = self.current_mask(relation, &column.name);
                mask.is_some() && mask != taken.mask && !only_adds_keys(taken.mask.as_ref(), mask)
            }
            // The column was dropped, so its current mask cannot be evaluated.
            None => taken.sensitive && taken.mask.is_none() && self.has_masked_data(),
        }
    }

    fn current_mask(&self, relation: &Relation, column: &str) -> Option<ColumnMask> {
        let masks = self.scope.masks.as_ref().ok()?;
        writ_postgres::relation_masks(self.catalog(), masks, relation).remove(column)
    }

    /// Returns true if any user column is masked in this session, or if the masks cannot be
    /// evaluated.
    #[must_use]
    pub(super) fn has_masked_data(&self) -> bool {
        self.scope.masks.as_ref().map_or(true, |masks| masks.masks_non_system_column())
    }
}

/// Returns true if a document is now masked by key, and shows all that it showed before.
fn only_adds_keys(before: Option<&ColumnMask>, now: Option<ColumnMask>) -> bool {
    let (Some(before), Some(now)) = (before, now) else { return false };
    matches!(now.kind, MaskKind::HarmlessKeys { .. })
        && now.kind.combine(before.kind.clone()) == before.kind
}

fn column_ref(relation: &Relation, column: &str) -> ColumnRef {
    ColumnRef {
        schema: relation.schema.clone(),
        relation: relation.name.clone(),
        column: column.to_owned(),
    }
}
