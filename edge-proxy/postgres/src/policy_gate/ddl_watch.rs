//! Implements `DdlWatch`, which sessions use to detect DDL that races with their statements.

use writ_model::DurationMs;
use writ_model::catalog::FIRST_USER_OID;

use super::PolicyGate;
use crate::gate::{CatalogFreshness, DdlWatch};
use crate::policy_gate::StatementEvaluator;
use crate::wire::frame::{self, DescribedColumn};

impl DdlWatch for PolicyGate {
    fn catalog_freshness(&self, own: bool) -> CatalogFreshness {
        let source = self.evaluator.inputs.source();
        match source.catalog_freshness(own) {
            CatalogFreshness::Known if !source.is_newest(self.state()) => {
                CatalogFreshness::Replaced
            }
            known => known,
        }
    }

    fn is_catalog_outdated(&self) -> bool {
        self.evaluator.inputs.staleness().needs_reload()
    }

    fn catalog_check_time(&self) -> DurationMs {
        self.evaluator.inputs.source().catalog_check_time()
    }

    fn has_masked_data(&self) -> bool {
        self.evaluator.has_masked_data()
    }

    fn describes_masked_column(&self, description: &[u8]) -> bool {
        // A malformed description could refer to any column.
        frame::read_row_description(description).is_none_or(|columns| {
            columns.iter().any(|column| self.evaluator.is_masked_or_unknown(column))
        })
    }
}

impl StatementEvaluator {
    /// Returns true if a result column comes directly from a masked or unknown column.
    fn is_masked_or_unknown(&self, described: &DescribedColumn<'_>) -> bool {
        let DescribedColumn { table, column, .. } = *described;
        if table < FIRST_USER_OID {
            return false;
        }
        let Some(relation) = self.catalog().relation_by_oid(table) else {
            // The session's temporary tables are not in the cached catalog.
            return self.names.temp_relations.is_empty();
        };
        let Ok(masks) = &self.scope.masks else { return true };
        match relation.columns.iter().find(|known| known.number == column) {
            Some(known) => writ_postgres::relation_masks(self.catalog(), masks, relation)
                .contains_key(&known.name),
            // A whole-row reference has number 0, and system columns have negative numbers.
            None => column > 0,
        }
    }
}
