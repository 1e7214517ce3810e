//! Checks renames of relations and columns that are masked for the principal. Tags and masks must
//! still apply under the new name (E3).

use writ_decision::OLD_NAME_RETENTION;
use writ_decision::renames::{explain_override_change, renamed_column_ref};
use writ_model::facts::RenamedRelation;
use writ_model::{ColumnRef, OpaqueReason, Relation, StatementFacts};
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

    fn explain_unmasking_by_rename(&self, moved: &RenamedRelation) -> Option<String> {
        let relation = self.catalog.relation_by_oid(moved.oid)?;
        let schema = relation.schema.as_str();
        let name = relation.name.as_str();
        let masked =
            self.masks.masks_of_relation(schema, name).filter(|masked| !masked.is_empty())?;

        let is_masked = |found: &&ColumnSensitivity| {
            found.column.schema == schema
                && found.column.relation == name
                && masked.contains_key(&found.column.column)
        };
        let mut renamed_columns = Vec::new();
        for found in self.sensitive.list().iter().filter(is_masked) {
            let column = renamed_column_ref(moved, &found.column.column);
            if let Some(why) = explain_override_change(self.shared.known, &found.column, &column) {
                return Some(why);
            }
            if let Some(why) = self.explain_unsafe_name_reuse(relation, found, &column) {
                return Some(why);
            }
            renamed_columns.push(ColumnSensitivity { column, tag: found.tag.clone() });
        }

        // Masks are evaluated independently of any statement.
        let PolicyContext { policies, subject, context, .. } = self.policy;
        let context = RequestContext { rows_expected: None, rows_undone: None, ..context.clone() };
        let new_masks =
            match masks_for_principal(policies, &subject, &context, &renamed_columns, self.catalog)
            {
                Ok(new_masks) => new_masks,
                Err(denial) => return Some(denial.reason),
            };

        let still_masked = new_masks.masks_of_relation(&moved.schema, &moved.name);
        for column in masked.keys() {
            let renamed = renamed_column_ref(moved, column);
            if !still_masked.is_some_and(|masks| masks.contains_key(renamed.column.as_str())) {
                return Some(format!(
                    "policy would unmask {schema}.{name}.{column} under the name {renamed}"
                ));
            }
        }
        None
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
