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

/// Returns the readable columns of a relation, or `None` if policy does not let the principal read it. `mask_tag` returns
/// the tag because of which the column with a name is masked.
pub fn visible_columns<'a>(
    policy: &PolicyContext<'_>,
    sensitive: &SensitiveColumns,
    relation: &'a Relation,
    mask_tag: impl Fn(&String) -> Option<Tag>,
) -> Option<Vec<VisibleColumn<'a>>> {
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

    let may_read_all = may_read(&relation.columns);
    if !may_read_all && !may_read(&[]) {
        return None;
    }

    let mut visible = Vec::new();
    for column in &relation.columns {
        if !may_read_all && !may_read(std::slice::from_ref(column)) {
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
