//! Implements `DdlWatch`, which sessions use to detect DDL that races with their statements.

use writ_model::DurationMs;
use writ_model::catalog::FIRST_USER_OID;

use super::PolicyGate;
use crate::gate::{CatalogFreshness, DdlWatch};
use crate::policy_gate::StatementEvaluator;
use crate::wire::frame::{self, DescribedColumn};

impl DdlWatch for PolicyGate {
    fn definitions(&self, own: bool) -> CatalogFreshness {
        match self.current.definitions(own) {
            CatalogFreshness::Known if !self.current.is_newest(&self.evaluator.state) => {
                CatalogFreshness::Replaced
            }
            known => known,
        }
    }

    fn is_outdated(&self) -> bool {
        self.evaluator.stale.is_unread()
    }

    fn look_takes(&self) -> DurationMs {
        self.current.look_takes()
    }

    fn hides_values(&self) -> bool {
        self.evaluator.hides_data()
    }

    fn hides_described(&self, description: &[u8]) -> bool {
        // A malformed description could refer to any column.
        frame::row_description(description)
            .is_none_or(|columns| columns.iter().any(|column| self.evaluator.hides_column(column)))
    }
}

impl StatementEvaluator {
    /// Returns true if a result column comes directly from a masked or unknown column.
    fn hides_column(&self, described: &DescribedColumn) -> bool {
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
            Some(known) => {
                writ_sql::masks_of(self.catalog(), masks, relation).contains_key(&known.name)
            }
            // A whole-row reference has number 0, and system columns have negative numbers.
            None => column > 0,
        }
    }
}
