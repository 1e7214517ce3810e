//! Limits how much rolled-back changes can leak about masked columns (E3).
//!
//! A principal who writes a guess to a masked column and measures the cost may learn whether the
//! guess was right, and can roll back and guess again. A committed change is free, because it
//! destroys the old value. A rolled-back change costs one bit per row and column, charged to the
//! hourly budget of every principal in the chain.
//!
//! Removing a value from a UNIQUE column is charged too. Inserting a value and deleting it after
//! the commit leaks as much as a rollback does.

use writ_enforcement::{Budgets, DiagnosticMessage};
use writ_model::facts::{SessionEffect, StatementKind};
use writ_model::sqlstate;

use crate::gate::{Gate, PostgresDecision};
use crate::session::StepContext;
use crate::session::limits::metering::rows_affected;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::ReplyTracker;

/// The number of rows assumed for a change that reports no row count, as in WITH or EXPLAIN
/// ANALYZE.
const UNCOUNTED_ROWS: u64 = 100;

/// The information that the open transaction would leak if it were rolled back.
#[derive(Debug, Default)]
pub(crate) struct UncommittedGuesses {
    /// The total in bits. It saturates above any possible budget.
    open: u32,
    /// The bits added by the client's last command.
    last: u32,
    /// True if part of the transaction has already been rolled back.
    undone: bool,
}

impl UncommittedGuesses {
    fn add(&mut self, bits: u64) {
        let all = u64::from(self.open).saturating_add(bits);
        let all = u32::try_from(all).unwrap_or(u32::MAX);
        self.last = all - self.open;
        self.open = all;
    }

    /// Returns an error if the budget does not cover a change that could be a guess, or an EXPLAIN
    /// that could reveal the results of guesses.
    pub(crate) fn guessed_enough(
        &self,
        decision: &PostgresDecision,
        gate: &impl Gate,
        cx: &StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        // EXPLAIN ANALYZE counts the index entries that it visits, including those of rolled-back
        // changes.
        let looks =
            decision.reads_masks() && decision.facts.kinds.contains(&StatementKind::Explain);
        if decision.guesses == 0 && !looks {
            return None;
        }
        let bits = gate.budgets().bits_left(&decision.policy.limits, cx.now)?;
        let enough = if looks {
            // A multi-row change makes many guesses at once, and may not have been rolled back yet.
            bits.left > self.open.into()
        } else {
            // A rollback inside a query string is known only after the whole string has run.
            let ends = decision.facts.session.contains(&SessionEffect::TransactionEnd);
            let least = offered(decision).max(1);
            bits.left >= if ends { u64::from(decision.facts.statements).max(least) } else { least }
        };
        if enough {
            return None;
        }
        let mut message = DiagnosticMessage::error(
            sqlstate::LIMIT_REACHED,
            format!(
                "uncommitted, rolled-back or failed changes to masked columns by {} in the last hour may have revealed more than {} bits of masked data, the limit set by policy",
                bits.principal, bits.max
            ),
            "wait for the budget to refill over the next hour (committed changes do not use it); send COMMIT and ROLLBACK as separate queries; or ask a policy author to raise @bits_per_hour",
        );
        message.detail = decision.detail(None);
        Some(message)
    }

    /// Accounts for a completed client command.
    pub(crate) fn note_guess(
        &mut self,
        tag: &[u8],
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &StepContext<'_>,
    ) {
        match ends(tag) {
            Some(true) => return self.charge_guesses(gate, cx),
            Some(false) => return self.keep_guesses(),
            None => {}
        }
        self.last = 0;
        let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
        else {
            return;
        };
        if run.decision.frees_keys {
            let freed = match says_changes(tag) && !run.decision.facts.uncounted_changes {
                true => rows_affected(tag),
                false => rows_affected(tag).max(UNCOUNTED_ROWS),
            };
            charge_bits(gate, freed.saturating_sub(offered(&run.decision)), cx);
        }
        let bits = u64::from(run.decision.guesses);
        if bits > 0 {
            let uncounted = if run.decision.facts.uncounted_changes { UNCOUNTED_ROWS } else { 1 };
            let rows = rows_affected(tag).max(uncounted);
            self.add(bits.saturating_mul(rows));
        }
    }

    /// Accounts for a failed command. The transaction's earlier changes will be rolled back, and
    /// the error may answer a guess.
    pub(crate) fn note_guess_failed(&mut self, replies: &ReplyTracker) {
        // A refused statement has not run.
        if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
            && run.refusal.is_none()
        {
            let (guesses, tries) = (run.decision.guesses, run.decision.tries);
            let bits = u64::from(guesses).saturating_mul(tries.into());
            self.add(bits.saturating_sub(offered(&run.decision)));
        }
        self.undone = true;
    }

    /// Accounts for a change that the edge rolls back for exceeding its row limit. The client
    /// learns nothing about individual rows, so they count as one.
    pub(crate) fn note_guess_too_large(&mut self, replies: &ReplyTracker) {
        let last = std::mem::take(&mut self.last);
        self.open = self.open.saturating_sub(last);
        self.note_guess_failed(replies);
    }

    /// Records that the edge is rolling back a statement that it forwarded.
    pub(crate) fn note_guess_undone(&mut self) {
        self.undone = true;
    }

    /// Charges or discards the open guesses, according to the transaction status in ReadyForQuery.
    pub(crate) fn settle_guesses(&mut self, status: &[u8], gate: &impl Gate, cx: &StepContext<'_>) {
        let failed = status.first() == Some(&b'E');
        if failed || self.undone {
            self.charge_guesses(gate, cx);
        } else if status.first() == Some(&b'I') {
            self.keep_guesses();
        }
        self.undone = false;
    }

    /// Charges the open guesses and those of running statements at the end of the session, when the
    /// server rolls back.
    pub(crate) fn leave_guesses(
        &mut self,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &StepContext<'_>,
    ) {
        self.add(guesses_running(replies));
        self.charge_guesses(gate, cx);
    }

    /// Discards the open guesses after a commit.
    fn keep_guesses(&mut self) {
        self.open = 0;
    }

    fn charge_guesses(&mut self, gate: &impl Gate, cx: &StepContext<'_>) {
        let open = u64::from(std::mem::take(&mut self.open));
        charge_bits(gate, open, cx);
    }
}

/// Returns `Some(true)` if a command tag undoes earlier changes, `Some(false)` if it commits them,
/// and otherwise `None`.
fn ends(tag: &[u8]) -> Option<bool> {
    match tag {
        b"COMMIT" => Some(false),
        // Includes ROLLBACK TO. The edge cannot see whether a prepared transaction commits, so it
        // counts as rolled back.
        b"ROLLBACK" | b"PREPARE TRANSACTION" => Some(true),
        _ => None,
    }
}

/// Returns true if a command tag counts changed rows. SELECT counts returned rows, and EXPLAIN has
/// no count.
fn says_changes(tag: &[u8]) -> bool {
    [&b"DELETE"[..], b"UPDATE", b"MERGE", b"INSERT"].iter().any(|command| tag.starts_with(command))
}

/// Returns the number of values that a statement tests with ON CONFLICT on a masked key. The result
/// reveals whether each one exists.
#[inline]
fn offered(decision: &PostgresDecision) -> u64 {
    if decision.frees_keys && decision.facts.rows.upserts { decision.tries.into() } else { 0 }
}

/// Charges the guesses that a statement makes whether or not it commits. They are charged before it is forwarded, so the
/// principal's other sessions see them while its transaction is open.
#[inline]
pub(crate) fn charge_offered(gate: &impl Gate, decision: &PostgresDecision, cx: &StepContext<'_>) {
    charge_bits(gate, offered(decision), cx);
}

#[inline]
fn charge_bits(gate: &impl Gate, bits: u64, cx: &StepContext<'_>) {
    if bits > 0 {
        gate.budgets().charge_bits(cx.now, bits);
    }
}

/// Returns true if a change must wait for those in flight, because rolling them back could
/// exhaust the budget.
pub(crate) fn guesses_ahead(
    gate: &impl Gate,
    decision: &PostgresDecision,
    replies: &ReplyTracker,
    cx: &StepContext<'_>,
) -> bool {
    if decision.guesses == 0 {
        return false;
    }
    let ahead = guesses_running(replies);
    ahead > 0
        && gate
            .budgets()
            .bits_left(&decision.policy.limits, cx.now)
            .is_some_and(|b| ahead >= b.left)
}

fn guesses_running(replies: &ReplyTracker) -> u64 {
    let running = replies.pending.iter().map(|pending| match pending {
        PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) => {
            run.decision.guesses
        }
        _ => 0,
    });
    running.map(u64::from).sum()
}

/// Accounts for a suspended portal. Its changes are already made, and it may never complete.
pub(crate) fn note_guess_paused(gate: &impl Gate, replies: &ReplyTracker, cx: &StepContext<'_>) {
    if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
        && run.decision.frees_keys
    {
        charge_bits(gate, UNCOUNTED_ROWS, cx);
    }
}
