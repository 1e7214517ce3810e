//! Collects the columns that a deployment's sessions read and write, for its report.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use writ_model::{RelationUse, StatementFacts, StatementKind};

/// The columns that a deployment's statements have used.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UsedColumns(Mutex<ColumnUses>);

impl UsedColumns {
    pub(crate) fn lock(&self) -> MutexGuard<'_, ColumnUses> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a number that grows with each new use.
    #[must_use]
    pub fn use_count(&self) -> usize {
        let uses = self.lock();
        uses.read.len() + uses.written.len()
    }

    /// Adds the columns that a statement reads and writes to those already used.
    #[cold]
    pub fn record_statement(
        &self,
        engine: writ_model::config::DatabaseEngine,
        facts: &StatementFacts,
    ) {
        use StatementKind as K;
        let columns_of = |relation: &RelationUse| {
            relation.columns.iter().map(|name| (relation.oid, name.clone())).collect::<Vec<_>>()
        };

        let mut uses = self.lock();

        // Opaque SQL, user code and DO blocks can use columns that the analysis does not see.
        uses.is_incomplete |= !facts.opaque.is_empty()
            || facts.may_run_user_code(engine)
            || facts.kinds.contains(&K::Do);
        uses.read.extend(facts.reads.iter().flat_map(columns_of));

        // A column counts as written only if the statement stores values in it.
        let stores_values = facts
            .kinds
            .iter()
            .any(|kind| matches!(kind, K::Insert | K::Update | K::Merge | K::CopyIn));
        if stores_values {
            uses.written.extend(facts.writes.iter().flat_map(columns_of));
        }
    }
}

/// Columns are given by the OID of their table and their name.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ColumnUses {
    pub(crate) read: BTreeSet<(u32, String)>,
    pub(crate) written: BTreeSet<(u32, String)>,
    /// True if a statement may have used other columns. A stored copy may lack the last statements.
    #[serde(skip, default = "always")]
    pub(crate) is_incomplete: bool,
}

fn always() -> bool {
    true
}
