//! Follows an updated key into the rows that refer to it.

use writ_model::{Relation, StatementKind};

use super::rows::Sources;
use super::trace::{FlowTrace, TableName};
use crate::sensitivity::column_ref;

impl FlowTrace<'_> {
    /// Stores `sources` in the columns that a foreign key can fill from the column `name`, if the statement updates rows.
    ///
    /// The catalog does not tell `ON UPDATE CASCADE` from other actions, so each of them counts.
    pub(super) fn store_through_foreign_keys(
        &mut self,
        table: &Relation,
        name: &str,
        sources: &Sources,
    ) {
        let catalog = self.context.catalog;
        let facts = self.context.facts;
        let updates_rows = facts.rows.upserts
            || [StatementKind::Update, StatementKind::Merge]
                .iter()
                .any(|it| facts.kinds.contains(it));
        let Some(column) = table.column(name) else { return };
        if !updates_rows {
            return;
        }

        for key in
            catalog.constraints(table.oid).filter(|it| it.has_action && it.referenced == table.oid)
        {
            let Some(child) = catalog.relation_by_oid(key.relation) else { continue };
            let mut pairs = key.columns.iter().zip(&key.referenced_columns);
            let Some((number, _)) = pairs.find(|(_, referenced)| **referenced == column.number)
            else {
                continue;
            };
            let Some(filled) = child.columns.iter().find(|it| it.number == *number) else {
                continue;
            };

            // Foreign keys can form a cycle.
            let stored = self.stored.get(&column_ref(child, &filled.name));
            if !stored.is_some_and(|it| it.sources.includes(sources)) {
                self.store(
                    &TableName::new(&child.schema, &child.name),
                    Some(&filled.name),
                    sources,
                );
            }
        }
    }
}
