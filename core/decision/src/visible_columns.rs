//! Lists the columns of a table that a principal may read.

use writ_model::{Column, ColumnRef, Relation, RelationUse, StatementFacts, Tag, Verdict};

use crate::{PolicyContext, SensitiveColumns};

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

/// Returns the readable columns of a relation, or `None` if policy does not let the principal read
/// the relation. `mask_tag` takes a column's name, and returns the tag for which it is masked.
pub fn visible_columns<'a>(
    policy: &PolicyContext<'_>,
    sensitive: &SensitiveColumns,
    relation: &'a Relation,
    mask_tag: impl Fn(&String) -> Option<Tag>,
) -> Option<Vec<VisibleColumn<'a>>> {
    // Columns are readable unless policy would refuse a plain SELECT of them.
    let may_read = |columns: &[Column]| {
        let facts = StatementFacts::for_plain_select(RelationUse {
            oid: relation.oid,
            schema: relation.schema.clone(),
            name: relation.name.clone(),
            columns: columns.iter().map(|column| column.name.clone()).collect(),
            through_view: false,
        });
        let decision = policy.evaluate(&facts, &sensitive.used_by_statement(&facts));
        !matches!(decision.verdict, Verdict::Deny(_))
    };

    // If even a SELECT of no columns is refused, the whole relation is hidden.
    let may_read_all = may_read(&relation.columns);
    if !may_read_all && !may_read(&[]) {
        return None;
    }

    let mut visible = Vec::new();
    for column in &relation.columns {
        // Each column needs a decision of its own only if the full list was refused.
        let is_readable = may_read_all || may_read(std::slice::from_ref(column));
        if !is_readable {
            continue;
        }

        let qualified_name = ColumnRef {
            schema: relation.schema.clone(),
            relation: relation.name.clone(),
            column: column.name.clone(),
        };
        visible.push(VisibleColumn {
            column,
            mask_tag: mask_tag(&column.name),
            is_untrusted: sensitive.holds_untrusted_text(&qualified_name),
        });
    }
    Some(visible)
}
