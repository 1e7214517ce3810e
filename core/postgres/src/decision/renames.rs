//! Checks renames of relations and columns that are masked for the principal. Tags and masks must
//! still apply under the new name (E3).

use writ_decision::OLD_NAME_RETENTION;
use writ_decision::renames::renamed_column_ref;
use writ_model::facts::RenamedRelation;
use writ_model::mask::ColumnMask;
use writ_model::{
    ColumnMasks, ColumnRef, Denial, MaskKind, OpaqueReason, Relation, StatementFacts,
};
use writ_policy::session::PolicyContext;
use writ_policy::{ColumnSensitivity, RequestContext};

use super::request::DecisionRequest;
use super::sensitivity::masks_for_principal;

impl DecisionRequest<'_> {
    /// Returns the reason to reject a rename if masked data would be readable under the new name.
    pub(crate) fn unmasking_rename_reason(&self, facts: &StatementFacts) -> Option<OpaqueReason> {
        let mut moves = facts.ddl.moves.iter();
        moves.find_map(|moved| self.explain_unmasking_by_rename(moved)).map(OpaqueReason::Rewrite)
    }

    /// Returns how a rename could make a masked column readable, or `None` if the rename is safe.
    ///
    /// A column is masked because of its tag, which says what kind of sensitive data it holds. Both
    /// tags and policy rules are attached to names, so a new name can lose the mask.
    fn explain_unmasking_by_rename(&self, rename: &RenamedRelation) -> Option<String> {
        let relation = self.catalog.relation_by_oid(rename.oid)?;
        let schema = relation.schema.as_str();
        let name = relation.name.as_str();
        let old_masks = self.masks.masks_of_relation(schema, name)?;
        if old_masks.is_empty() {
            return None;
        }

        // Each masked column must keep its tag under the new name.
        let mut renamed_columns = Vec::new();
        for sensitivity in self.sensitive.list().iter() {
            let old_column = &sensitivity.column;
            let is_in_relation = old_column.schema == schema && old_column.relation == name;
            if !is_in_relation || !old_masks.contains_key(&old_column.column) {
                continue;
            }

            let new_column = renamed_column_ref(rename, &old_column.column);
            if let Some(why) = self.explain_unsafe_name_reuse(relation, sensitivity, &new_column) {
                return Some(why);
            }
            renamed_columns.push(ColumnSensitivity { column: new_column, ..sensitivity.clone() });
        }

        // The tags survive, but a policy rule could still unmask them under the new names.
        self.explain_unmasking_by_policy(relation, rename, &renamed_columns)
    }

    /// Returns why policy would leave a masked column of `relation` unmasked after `rename`, or
    /// `None` if all of them stay masked. That can happen because policy rules can test names.
    ///
    /// `renamed_columns` has the masked columns under their new names, with their tags.
    fn explain_unmasking_by_policy(
        &self,
        relation: &Relation,
        rename: &RenamedRelation,
        renamed_columns: &[ColumnSensitivity],
    ) -> Option<String> {
        let Relation { schema, name, .. } = relation;
        let old_masks = self.masks.masks_of_relation(schema, name)?;
        let masks_after_rename = match self.masks_for_columns(renamed_columns) {
            Ok(masks) => masks,
            Err(denial) => return Some(denial.reason),
        };
        let new_masks = masks_after_rename.masks_of_relation(&rename.schema, &rename.name);

        let shows_keys = |mask: &ColumnMask| matches!(mask.kind, MaskKind::HarmlessKeys { .. });
        for (column, old_mask) in old_masks {
            let renamed = renamed_column_ref(rename, column);
            let new_mask = new_masks.and_then(|masks| masks.get(renamed.column.as_str()));
            let is_still_masked =
                new_mask.is_some_and(|it| shows_keys(old_mask) || !shows_keys(it));
            if !is_still_masked {
                return Some(format!(
                    "policy would unmask {schema}.{name}.{column} under the name {renamed}"
                ));
            }
        }
        None
    }

    /// Returns the principal's masks on `columns`. Masks are evaluated independently of any
    /// statement.
    fn masks_for_columns(&self, columns: &[ColumnSensitivity]) -> Result<ColumnMasks, Denial> {
        let PolicyContext { policies, subject, context, .. } = self.policy;
        let context = RequestContext { rows_expected: None, rows_undone: None, ..context.clone() };
        masks_for_principal(policies, &subject, &context, columns, self.catalog)
    }

    fn explain_unsafe_name_reuse(
        &self,
        relation: &Relation,
        found: &ColumnSensitivity,
        after: &ColumnRef,
    ) -> Option<String> {
        let number = relation.column(&found.column.column)?.number;
        let column = (after, number);
        let now = self.policy.context.now;
        let at_risk = self.shared.is_exposed_by_name_reuse(relation.oid, column, &found.tag, now);
        at_risk.then(|| {
            format!(
                "{after} recently referred to another object, and other sessions may still resolve it that way: choose another name for {}, or free the name {} s before reusing it",
                found.column,
                OLD_NAME_RETENTION.0 / 1_000
            )
        })
    }
}
