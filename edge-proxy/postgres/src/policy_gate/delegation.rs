//! The part of the gate that applies to a delegation: its end, its budget, and the record of the tags
//! that it has read.

use std::sync::Arc;

use writ_model::{Column, ColumnRef, Relation, RelationUse, StatementFacts, Tag, Verdict};

use super::PolicyGate;

/// A column as one principal sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VisibleColumn<'a> {
    /// The column.
    pub column: &'a Column,
    /// The tag because of which the column is masked, or `None` if it is not masked.
    pub mask_tag: Option<Tag>,
    /// True if outsiders write the column.
    pub is_untrusted: bool,
}

impl PolicyGate {
    /// Collects the columns that this session uses, for its deployment's report.
    pub fn track_used_columns(&mut self, used: Arc<crate::used_columns::UsedColumns>) {
        self.evaluator.earlier_statements.get_or_insert_default().used_columns = Some(used);
    }

    /// Returns the readable columns of a relation, or `None` if policy does not let the principal read it.
    #[must_use]
    pub fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        let masks = writ_sql::relation_masks(
            self.evaluator.catalog(),
            self.evaluator.scope.masks.as_ref().ok()?,
            relation,
        );
        let (schema, name) = (relation.schema.clone(), relation.name.clone());
        let table = RelationUse {
            oid: relation.oid,
            schema,
            name,
            columns: [].into(),
            through_view: false,
        };
        let context = self.evaluator.authorization.request_context(self.evaluator.now);
        let subject =
            self.evaluator.state.policy_inputs().subject(self.evaluator.authorization.actor());
        let may_read = |columns: &[Column]| {
            let facts = StatementFacts::for_plain_select(RelationUse {
                columns: columns.iter().map(|it| it.name.clone()).collect(),
                ..table.clone()
            });
            !matches!(
                self.evaluator
                    .state
                    .policies
                    .decide(
                        &subject,
                        &context,
                        &facts,
                        &self.evaluator.sensitive_columns().used_by_statement(&facts)
                    )
                    .verdict,
                Verdict::Deny(_)
            )
        };
        let visible = |column: &'a Column| {
            let (schema, relation) = (relation.schema.clone(), relation.name.clone());
            let place = ColumnRef { schema, relation, column: column.name.clone() };
            let mask_tag = masks.get(&column.name).map(|mask| mask.tag.clone());
            VisibleColumn {
                column,
                mask_tag,
                is_untrusted: self.evaluator.sensitive_columns().holds_untrusted_text(&place),
            }
        };
        let has_all = may_read(&relation.columns);
        let readable =
            relation.columns.iter().filter(|it| has_all || may_read(std::slice::from_ref(it)));
        (has_all || may_read(&[])).then(|| readable.map(visible).collect())
    }
}
