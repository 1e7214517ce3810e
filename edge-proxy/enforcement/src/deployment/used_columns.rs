//! Collects the columns that a deployment's sessions read and write, for its report.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use writ_model::facts::ValueRetention;
use writ_model::lineage::ColumnAssignment;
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
        uses.read.len() + uses.written.len() + uses.assignments.len()
    }

    /// Adds the columns that a statement reads, writes and assigns to those already used.
    #[cold]
    pub fn record_statement(
        &self,
        engine: writ_model::config::DatabaseEngine,
        facts: &StatementFacts,
        find_assignments: impl FnOnce() -> Vec<ColumnAssignment>,
    ) {
        use StatementKind as K;
        let columns_of = |relation: &RelationUse| {
            relation.columns.iter().map(|name| (relation.oid, name.clone())).collect::<Vec<_>>()
        };

        // Finding assignments parses the SQL again, so it is skipped if there can be none.
        let may_assign = facts.rows.retention != ValueRetention::No
            || !facts.opaque.is_empty()
            || !facts.defines.is_empty();
        let assignments = if may_assign { find_assignments() } else { Vec::new() };

        let mut uses = self.lock();
        for assignment in assignments {
            if uses.assignments.len() < ASSIGNMENTS_MAX && !uses.assignments.contains(&assignment) {
                uses.assignments.push(assignment);
            }
        }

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
    pub(crate) assignments: Vec<ColumnAssignment>,
    /// True if a statement may have used other columns. A stored copy may lack the last statements.
    #[serde(skip, default = "always")]
    pub(crate) is_incomplete: bool,
}

/// The most distinct assignments that are remembered.
pub(crate) const ASSIGNMENTS_MAX: usize = 10_000;

fn always() -> bool {
    true
}
