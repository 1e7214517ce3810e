//! Predicts whether the next statement will run inside an explicit transaction block (E6).
//!
//! The server reports its status only in ReadyForQuery. In a pipeline, later statements are sent before that.

use writ_model::facts::SessionEffect;
use writ_model::{StatementFacts, StatementKind};

use super::pending::PendingReply;
use super::replies::{ReplyTracker, TransactionStatus};

/// The transaction control that was forwarded, and that the server's last status does not reflect.
#[derive(Debug, Default)]
pub(crate) struct BlockChanges {
    may_have_ended: bool,
    /// The last of it opens a block or fails. A failure skips the rest of the series, so this holds only until Sync.
    pub(crate) is_open_until_sync: bool,
}

/// Returns true if the query may commit or roll back.
fn may_end_transaction_block(facts: &StatementFacts) -> bool {
    facts.session.contains(&SessionEffect::TransactionEnd) || !facts.opaque.is_empty()
}

/// Like `may_end_transaction_block`, except for a single ROLLBACK or ROLLBACK TO.
pub(crate) fn may_commit_transaction_block(facts: &StatementFacts) -> bool {
    let is_rollback = facts.statements == 1
        && facts.opaque.is_empty()
        && facts.executes.is_empty()
        && facts.session.contains(&SessionEffect::Undo);
    may_end_transaction_block(facts) && !is_rollback
}

impl BlockChanges {
    pub(crate) fn note_statement_forwarded(&mut self, facts: &StatementFacts) {
        if may_end_transaction_block(facts) {
            *self = Self { may_have_ended: true, is_open_until_sync: false };
        } else if facts.kinds.iter().eq([&StatementKind::Transaction]) {
            // This is BEGIN, SAVEPOINT or RELEASE. The last two fail outside a block.
            self.is_open_until_sync = true;
        }
    }
}

impl ReplyTracker {
    /// Returns true if a statement that is forwarded now either runs inside a block or does not run.
    pub(crate) fn is_inside_transaction_block(&self) -> bool {
        self.stays_in_reported_block() || self.block.is_open_until_sync
    }

    /// Returns true if the server has reported a block, and nothing that was forwarded since can end it.
    pub(crate) fn stays_in_reported_block(&self) -> bool {
        self.transaction != TransactionStatus::Idle && !self.block.may_have_ended
    }

    /// Returns true if a statement that is forwarded now reaches a failed transaction.
    pub(crate) fn stays_in_failed_block(&self) -> bool {
        self.transaction == TransactionStatus::Failed && !self.block.may_have_ended
    }

    /// Returns true if a simple query that is forwarded now could commit by itself. The last status misses a COMMIT
    /// that no Sync has followed yet.
    pub(crate) fn may_autocommit(&self) -> bool {
        self.transaction == TransactionStatus::Idle
            || (self.awaits_sync && self.block.may_have_ended)
    }

    /// Returns true if the edge's own BEGIN and COMMIT would affect an open series. One that has only prepared or read
    /// does not count: asyncpg sends a simple query after such a series.
    pub(crate) fn has_unfinished_series_work(&self) -> bool {
        let controls_transaction = self.block.is_open_until_sync || self.block.may_have_ended;
        self.awaits_sync && (controls_transaction || self.series.has_written)
    }

    /// Stores the status from a ReadyForQuery, whose request is no longer pending.
    #[inline]
    pub(crate) fn set_transaction_status(&mut self, status: TransactionStatus) {
        self.transaction = status;
        self.has_cursor_on_real_values &= status != TransactionStatus::Idle;
        if self.block.may_have_ended {
            let mut running = self.pending.iter().filter_map(PendingReply::running_statement);
            self.block.may_have_ended =
                running.any(|run| may_end_transaction_block(&run.decision.facts));
        }
    }
}

/// Returns true if a multi-statement query string ends a transaction.
#[inline]
pub(crate) fn is_multi_statement_ending_tx(facts: &StatementFacts) -> bool {
    facts.statements > 1 && facts.session.contains(&SessionEffect::TransactionEnd)
}
