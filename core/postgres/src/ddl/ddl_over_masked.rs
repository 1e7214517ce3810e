//! Handles DDL that reads masked columns, such as a view, a unique index or a check constraint.
//!
//! PostgreSQL stores the SQL of such a definition, so it cannot be rewritten. Later reads through
//! it are masked for each reader, so creating it only needs approval from someone who may see the
//! columns (E3). DDL that would copy the rows elsewhere is refused.

use pg_query::{Node, NodeEnum};
use writ_model::{OpaqueReason, Relation, RelationKind};

use crate::analyzer::state::DataRetention;
use crate::analyzer::{Analyzer, ClauseContext, FactCollector};
use crate::ddl::implicit_alter::is_infallible_expression;
use crate::mask_sql::mask;

impl Analyzer<'_> {
    /// Runs `work` with `what` as the use of the data that is read.
    pub(crate) fn with_retention(&mut self, what: DataRetention, work: impl FnOnce(&mut Self)) {
        let before = std::mem::replace(&mut self.clause.retention, what);
        work(self);
        self.clause.retention = before;
    }

    /// Refuses the rewrite where one of `columns` is masked, or where the relation is a view that
    /// shows masked columns.
    pub(crate) fn refuse_if_masked(&mut self, relation: &Relation, columns: &[String], why: &str) {
        let Self { resolver, collector, code, rewriter, clause, .. } = self;
        let Some(masks) = rewriter.masks else { return };
        let masked = mask::effective_column_masks(resolver.catalog, masks, relation, false);
        let view = relation.definition.is_some()
            && resolver.view_exposes_masked(relation, masks, code)
            && (relation.kind == RelationKind::View
                || resolver.must_refuse_matview(relation, masks, code));
        let columns: Vec<String> =
            columns.iter().filter(|c| masked.contains_key(*c)).cloned().collect();
        if (view || !columns.is_empty())
            && !collector.record_ddl_over_masked_columns(relation, clause)
        {
            rewriter.refuse_rewrite(format!("{}.{}: {why}", relation.schema, relation.name));
        }
    }

    /// Records that a definition reads rows in a way that no rewrite can mask.
    pub(crate) fn record_unmaskable_read(
        &mut self,
        relation: Option<&Relation>,
        columns: &[String],
    ) {
        let Some(relation) = relation else { return };
        self.collector.record_read(relation, columns, false, &self.resolver, &self.clause);
        self.refuse_if_masked(relation, columns, "a definition reads masked columns");
    }
}

impl FactCollector {
    /// Records that a definition reads masked columns of a relation. Returns true if that can be
    /// approved.
    pub(crate) fn record_ddl_over_masked_columns(
        &mut self,
        relation: &Relation,
        clause: &ClauseContext,
    ) -> bool {
        let may = !clause.in_body && clause.retention == DataRetention::Code;
        if may {
            let name = format!("{}.{}", relation.schema, relation.name);
            self.masked_definitions.insert(OpaqueReason::Replacement(name));
        }
        may
    }
}

impl DataRetention {
    /// Classifies expressions that PostgreSQL evaluates at once for every row. If one can fail, the
    /// error would quote the value.
    pub(crate) fn for_expressions<'n>(mut expressions: impl Iterator<Item = &'n Node>) -> Self {
        if expressions.all(is_infallible_expression) { Self::Code } else { Self::Rows }
    }

    /// Classifies a column or constraint that is added to a table.
    pub(crate) fn for_table_element(element: Option<&Node>) -> Self {
        match element.and_then(|element| element.node.as_ref()) {
            Some(NodeEnum::Constraint(added)) => Self::for_expressions(
                [&added.raw_expr, &added.where_clause].into_iter().flatten().map(|e| &**e),
            ),
            Some(NodeEnum::ColumnDef(column)) => {
                let mut parts =
                    column.constraints.iter().map(|part| Self::for_table_element(Some(part)));
                if parts.all(|part| part == Self::Code) { Self::Code } else { Self::Rows }
            }
            _ => Self::Rows,
        }
    }

    /// Returns true inside a definition, where masks cannot be applied.
    pub(crate) fn is_inside_definition(&self) -> bool {
        *self != Self::Nothing
    }
}
