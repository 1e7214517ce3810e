//! Limits how much rolled-back changes can leak about masked columns (E3).
//!
//! A principal who writes a guess to a masked column and measures the cost may learn whether the
//! guess was right, and can roll back and guess again. A committed change is free, because it
//! destroys the old value. A rolled-back change costs one bit per row and column, charged to the
//! hourly budget of every principal in the chain.
//!
//! Removing a value from a UNIQUE column is charged too. Inserting a value and deleting it after
//! the commit leaks as much as a rollback does. So is each value that a `Match` filter tries.

use writ_enforcement::{Budgets, DiagnosticMessage};
use writ_model::facts::{SessionEffect, StatementKind};
use writ_model::sqlstate;
use writ_model::text::pluralize;

use crate::gate::{Gate, PostgresDecision};
use crate::session::StepContext;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, rows_affected};

/// The number of rows assumed for a change that reports no row count, as in WITH or EXPLAIN
/// ANALYZE.
const ASSUMED_ROW_COUNT: u64 = 100;

/// The information that the open transaction would leak if it were rolled back.
#[derive(Debug, Default)]
pub(crate) struct UncommittedGuesses {
    /// The total in bits. It saturates above any possible budget.
    pending_bits: u32,
    /// The bits added by the client's last command.
    last_bits: u32,
    /// True if part of the transaction has already been rolled back.
    has_rolled_back: bool,
}

impl UncommittedGuesses {
    fn add_leaked_bits(&mut self, bits: u64) {
        let all = u64::from(self.pending_bits).saturating_add(bits);
        let all = u32::try_from(all).unwrap_or(u32::MAX);
        self.last_bits = all - self.pending_bits;
        self.pending_bits = all;
    }

    /// Limits guessing at masked values. A user can write a guess to a masked column, learn from
    /// the server's behavior whether it was right, and roll back. Each such guess costs one bit of
    /// an hourly budget.
    ///
    /// Returns an error if the statement could make or reveal a guess that the budget does not
    /// cover, and `None` if it may run.
    pub(crate) fn check_leak_budget(
        &self,
        decision: &PostgresDecision,
        gate: &impl Gate,
        cx: &StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        if let Some(error) = check_match_budget(decision, gate, cx) {
            return Some(error);
        }

        // EXPLAIN ANALYZE makes no guess, but can reveal the results of earlier ones: it counts the
        // index entries that it visits, including those of rolled-back changes.
        let is_masked_explain = decision.is_rewritten_for_masking()
            && decision.facts.kinds.contains(&StatementKind::Explain);
        if decision.guesses_per_row == 0 && !is_masked_explain {
            return None;
        }

        // If there is no budget, guesses are not limited.
        let budget = gate.budgets().bits_left(&decision.policy.limits, cx.now)?;
        let has_enough_bits = if is_masked_explain {
            // The open transaction's guesses (`pending_bits`) are not charged yet, so the budget
            // must be large enough to cover them.
            budget.remaining > self.pending_bits.into()
        } else {
            // A change needs at least one bit, and an upsert needs one for each value it tests.
            let mut bits_needed = count_upsert_guesses(decision).max(1);
            // A rollback inside a query string is known only after the whole string has run, so
            // each of its statements needs a bit.
            if decision.facts.session.contains(&SessionEffect::TransactionEnd) {
                bits_needed = bits_needed.max(u64::from(decision.facts.statements));
            }
            budget.remaining >= bits_needed
        };
        if has_enough_bits {
            return None;
        }

        let message = DiagnosticMessage::error(
            sqlstate::LIMIT_REACHED,
            format!(
                "uncommitted, rolled-back or failed changes to masked columns by {} in the last hour may have revealed more than {} bits of masked data, the limit set by policy",
                budget.principal, budget.max
            ),
            "wait for the budget to refill over the next hour (committed changes do not use it); send COMMIT and ROLLBACK as separate queries; or ask an administrator to raise @bits_per_hour",
        );
        Some(message.with_decision(decision, None))
    }

    /// Counts what a completed command may have revealed about masked values. `tag` is its command
    /// tag, such as `UPDATE 3`.
    ///
    /// A user can write a guess to a masked column, learn from the server's behavior whether it was
    /// right, and roll back. Each guess therefore costs one bit of an hourly budget. A commit
    /// destroys the old value, so committed writes are normally free.
    pub(crate) fn on_command_complete(
        &mut self,
        tag: &[u8],
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &StepContext<'_>,
    ) {
        // The command may settle the guesses that the transaction has made so far.
        match fate_of_earlier_changes(tag) {
            Some(ChangesFate::RolledBack) => return self.charge_pending_leaked_bits(gate, cx),
            Some(ChangesFate::Committed) => return self.discard_after_commit(),
            None => {}
        }

        // `last_bits` counts the guesses of the latest command only.
        self.last_bits = 0;
        let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
        else {
            return;
        };

        // Removing a value from a masked UNIQUE column reveals something even if it commits, so
        // each such row is charged at once. If the tag has no reliable row count, a minimum is
        // assumed.
        if run.decision.leaks_after_commit {
            let is_count_exact =
                command_tag_counts_changed_rows(tag) && !run.decision.facts.uncounted_changes;
            let reported_rows = rows_affected(tag);
            let freed_rows =
                if is_count_exact { reported_rows } else { reported_rows.max(ASSUMED_ROW_COUNT) };
            // The guesses of an upsert were already charged before it was sent.
            let leaked_bits = freed_rows.saturating_sub(count_upsert_guesses(&run.decision));
            charge_leaked_bits(gate, leaked_bits, cx);
        }

        // Other guesses stay pending until the transaction ends.
        let bits_per_row = u64::from(run.decision.guesses_per_row);
        if bits_per_row > 0 {
            let rows_min = if run.decision.facts.uncounted_changes { ASSUMED_ROW_COUNT } else { 1 };
            let rows = rows_affected(tag).max(rows_min);
            self.add_leaked_bits(bits_per_row.saturating_mul(rows));
        }
    }

    /// Accounts for a failed command. The transaction's earlier changes will be rolled back, and
    /// the error may answer a guess.
    pub(crate) fn on_command_failed(&mut self, replies: &ReplyTracker) {
        // A refused statement has not run.
        if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
            && run.refusal.is_none()
        {
            let guesses = run.decision.guesses_per_row;
            let tries = run.decision.values_tested;
            let bits = u64::from(guesses).saturating_mul(tries.into());
            self.add_leaked_bits(bits.saturating_sub(count_upsert_guesses(&run.decision)));
        }
        self.has_rolled_back = true;
    }

    /// Accounts for a change that the edge rolls back for exceeding its row limit. It costs as much
    /// as a failed one. Only an index keeps a trace of each row, and a write of many rows to an indexed masked column
    /// needs an approval.
    pub(crate) fn on_row_limit_exceeded(&mut self, replies: &ReplyTracker) {
        let last = std::mem::take(&mut self.last_bits);
        self.pending_bits = self.pending_bits.saturating_sub(last);
        self.on_command_failed(replies);
    }

    /// Records that the edge is rolling back a statement that it forwarded.
    pub(crate) fn on_rollback(&mut self) {
        self.has_rolled_back = true;
    }

    /// Charges or discards the open guesses, according to the transaction status in ReadyForQuery.
    pub(crate) fn on_transaction_status(
        &mut self,
        status: &[u8],
        gate: &impl Gate,
        cx: &StepContext<'_>,
    ) {
        let failed = status.first() == Some(&b'E');
        if failed || self.has_rolled_back {
            self.charge_pending_leaked_bits(gate, cx);
        } else if status.first() == Some(&b'I') {
            self.discard_after_commit();
        }
        self.has_rolled_back = false;
    }

    /// Charges the open guesses and those of running statements at the end of the session, when the
    /// server rolls back.
    pub(crate) fn charge_at_session_end(
        &mut self,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &StepContext<'_>,
    ) {
        self.add_leaked_bits(count_guesses_in_flight(replies));
        self.charge_pending_leaked_bits(gate, cx);
    }

    /// Discards the open guesses after a commit.
    fn discard_after_commit(&mut self) {
        self.pending_bits = 0;
    }

    fn charge_pending_leaked_bits(&mut self, gate: &impl Gate, cx: &StepContext<'_>) {
        let open = u64::from(std::mem::take(&mut self.pending_bits));
        charge_leaked_bits(gate, open, cx);
    }
}

/// Returns an error if the budget does not cover the values that the statement's `Match` filters try.
fn check_match_budget(
    decision: &PostgresDecision,
    gate: &impl Gate,
    cx: &StepContext<'_>,
) -> Option<DiagnosticMessage> {
    let values = decision.masking.matched_values;
    if values == 0 {
        return None;
    }
    let budget = gate.budgets().bits_left(&decision.policy.limits, cx.now)?;
    if budget.remaining >= values + count_upsert_guesses(decision) {
        return None;
    }

    let message = DiagnosticMessage::error(
        sqlstate::LIMIT_REACHED,
        format!(
            "the statement searches masked columns for {}, but {} has {} of {} guesses left for this hour",
            pluralize(values, "value"),
            budget.principal,
            budget.remaining,
            budget.max
        ),
        "search for fewer values, wait for the budget to refill over the next hour, or ask an administrator to raise @bits_per_hour",
    );
    Some(message.with_decision(decision, None))
}

/// What a command does with the earlier changes of its transaction.
enum ChangesFate {
    Committed,
    RolledBack,
}

/// Returns `None` if the command with this tag neither commits nor undoes earlier changes.
fn fate_of_earlier_changes(tag: &[u8]) -> Option<ChangesFate> {
    match tag {
        b"COMMIT" => Some(ChangesFate::Committed),
        // Includes ROLLBACK TO. The edge cannot see whether a prepared transaction commits, so it
        // counts as rolled back.
        b"ROLLBACK" | b"PREPARE TRANSACTION" => Some(ChangesFate::RolledBack),
        _ => None,
    }
}

/// Returns true if a command tag counts changed rows. SELECT counts returned rows, and EXPLAIN has
/// no count.
fn command_tag_counts_changed_rows(tag: &[u8]) -> bool {
    [&b"DELETE"[..], b"UPDATE", b"MERGE", b"INSERT"].iter().any(|command| tag.starts_with(command))
}

/// Returns the number of values that a statement tests with ON CONFLICT on a masked key. The result
/// reveals whether each one exists.
#[inline]
fn count_upsert_guesses(decision: &PostgresDecision) -> u64 {
    if decision.leaks_after_commit && decision.facts.rows.upserts {
        decision.values_tested.into()
    } else {
        0
    }
}

/// Charges the guesses that a statement makes whether or not it commits. They are charged before it is forwarded, so the
/// principal's other sessions see them while its transaction is open.
#[inline]
pub(crate) fn charge_guesses_before_forwarding(
    gate: &impl Gate,
    decision: &PostgresDecision,
    cx: &StepContext<'_>,
) {
    charge_leaked_bits(gate, count_upsert_guesses(decision) + decision.masking.matched_values, cx);
}

#[inline]
fn charge_leaked_bits(gate: &impl Gate, bits: u64, cx: &StepContext<'_>) {
    if bits > 0 {
        gate.budgets().charge_bits(cx.now, bits);
    }
}

/// Returns true if a change must wait for those in flight, because rolling them back could
/// exhaust the budget.
pub(crate) fn must_wait_for_leak_budget(
    gate: &impl Gate,
    decision: &PostgresDecision,
    replies: &ReplyTracker,
    cx: &StepContext<'_>,
) -> bool {
    if decision.guesses_per_row == 0 {
        return false;
    }
    let ahead = count_guesses_in_flight(replies);
    ahead > 0
        && gate
            .budgets()
            .bits_left(&decision.policy.limits, cx.now)
            .is_some_and(|b| ahead >= b.remaining)
}

fn count_guesses_in_flight(replies: &ReplyTracker) -> u64 {
    let running = replies.pending.iter().map(|pending| match pending {
        PendingReply::Query(run) | PendingReply::Execute(run) | PendingReply::Wrap(run) => {
            run.decision.guesses_per_row
        }
        _ => 0,
    });
    running.map(u64::from).sum()
}

/// Accounts for a suspended portal. Its changes are already made, and it may never complete.
pub(crate) fn charge_suspended_portal_guesses(
    gate: &impl Gate,
    replies: &ReplyTracker,
    cx: &StepContext<'_>,
) {
    if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) = replies.pending.front()
        && run.decision.leaks_after_commit
    {
        charge_leaked_bits(gate, ASSUMED_ROW_COUNT, cx);
    }
}
