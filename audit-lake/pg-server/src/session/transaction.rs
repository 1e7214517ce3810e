//! Transactions. The lake is read-only, so a transaction affects only settings, the current time
//! and the snapshot.
//!
//! As in PostgreSQL, every statement runs in a transaction. Without `BEGIN`, it ends with the
//! `Query` message or with `Sync`.

use datafusion::error::Result;
use pgwire::messages::response::TransactionStatus;
use writ_lake_pg_dialect::error::{pg_error, quote_for_error};
use writ_model::sqlstate::{SqlState, TOO_LARGE};

use super::quotas::RetainedMemory;
use super::runner_protocol::SerializedSnapshot;
use super::settings::SessionSettings;

/// The maximum number of savepoints in a transaction.
const SAVEPOINTS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Transaction {
    /// `Idle` means an implicit transaction, not started by `BEGIN`.
    pub(super) status: TransactionStatus,
    /// True if the transaction covers a query string with several statements.
    pub(super) is_multi_statement: bool,
    /// The start time, in microseconds since the Unix epoch.
    pub(super) started_at: i64,
    /// The first statement's snapshot, if the isolation level makes all statements share it.
    pub(super) snapshot: Option<SerializedSnapshot>,
    /// The settings that a rollback restores.
    pub(super) initial_settings: SessionSettings,
    savepoints: Vec<Savepoint>,
}

#[derive(Debug)]
struct Savepoint {
    name: String,
    /// The settings that a rollback to it restores.
    settings: SessionSettings,
    /// Its share of the session's quota, which is released with it.
    _memory: RetainedMemory,
}

impl Transaction {
    pub(super) fn new(settings: &SessionSettings, now: i64) -> Self {
        Self {
            status: TransactionStatus::Idle,
            is_multi_statement: false,
            started_at: now,
            snapshot: None,
            initial_settings: settings.clone(),
            savepoints: Vec::new(),
        }
    }

    pub(super) fn is_explicit_block(&self) -> bool {
        self.status != TransactionStatus::Idle
    }

    /// Refuses `what` outside a transaction block.
    pub(super) fn require_explicit_block(&self, what: &str) -> Result<()> {
        if self.is_explicit_block() {
            Ok(())
        } else {
            Err(pg_error(
                SqlState("25P01"),
                format!("{what} can only be used in transaction blocks"),
            ))
        }
    }

    pub(super) fn add_savepoint(
        &mut self,
        name: &str,
        settings: SessionSettings,
        memory: RetainedMemory,
    ) -> Result<()> {
        self.require_explicit_block("SAVEPOINT")?;
        if self.savepoints.len() >= SAVEPOINTS_MAX {
            return Err(pg_error(
                TOO_LARGE,
                format!("a transaction may have at most {SAVEPOINTS_MAX} savepoints; release some"),
            ));
        }
        self.savepoints.push(Savepoint { name: name.to_owned(), settings, _memory: memory });
        Ok(())
    }

    fn savepoint_index(&self, name: &str) -> Result<usize> {
        self.require_explicit_block("a savepoint")?;
        let found = self.savepoints.iter().rposition(|it| it.name == name);
        found.ok_or_else(|| {
            pg_error(
                SqlState("3B001"),
                format!("savepoint {} does not exist", quote_for_error(name)),
            )
        })
    }

    pub(super) fn release_savepoint(&mut self, name: &str) -> Result<()> {
        self.savepoint_index(name).map(|at| self.savepoints.truncate(at))
    }

    /// Rolls back to a savepoint, which also clears a failed state. Returns the settings saved with
    /// it.
    pub(super) fn roll_back_to_savepoint(&mut self, name: &str) -> Result<SessionSettings> {
        let at = self.savepoint_index(name)?;
        self.savepoints.truncate(at + 1);
        self.status = TransactionStatus::Transaction;
        Ok(self.savepoints[at].settings.clone())
    }
}
