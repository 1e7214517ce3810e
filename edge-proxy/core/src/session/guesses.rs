//! Changes of masked columns that are undone: each can be a guess at what was there (E3).
//!
//! Who sets a masked value and looks at what that cost may learn whether the guess was right, and who undoes the change can
//! guess again. A change that stays costs nothing: what it replaced is gone. One that does not is counted, a bit for each row
//! and column, against an hour's budget of everybody in the chain. So is a value that goes from under a UNIQUE: storing it and
//! taking it away again asks as an undone change does, a commit later.

use writ_model::facts::{SessionEffect, StatementKind};
use writ_model::sqlstate;

use super::admit::detail;
use super::metered::rows_affected;
use super::pending::Pending;
use super::{Cx, Session};
use crate::gate::{Gate, Ruling};
use crate::write::Message;

/// What a change is counted as that does not say how many rows it had: in WITH, or below EXPLAIN ANALYZE. In rows.
const UNCOUNTED_ROWS: u64 = 100;

/// What the open transaction would tell if it were undone.
#[derive(Debug, Default)]
pub(crate) struct Guesses {
    /// In bits; no more are counted than a budget can have.
    open: u32,
    /// Of those, what the last command of the client's added.
    last: u32,
    /// Whether something of it is undone already.
    undone: bool,
}

impl Guesses {
    fn add(&mut self, bits: u64) {
        let all = u64::from(self.open).saturating_add(bits);
        let all = u32::try_from(all).unwrap_or(u32::MAX);
        self.last = all - self.open;
        self.open = all;
    }
}

/// How a command ends what was changed before it.
fn ends(tag: &[u8]) -> Option<bool> {
    match tag {
        b"COMMIT" => Some(false),
        // To a savepoint, too. A prepared transaction is out of sight: nobody sees whether it stays.
        b"ROLLBACK" | b"PREPARE TRANSACTION" => Some(true),
        _ => None,
    }
}

/// Whether the number in a command's tag is that of changed rows: a SELECT counts those that it shows, EXPLAIN none.
fn says_changes(tag: &[u8]) -> bool {
    [&b"DELETE"[..], b"UPDATE", b"MERGE", b"INSERT"].iter().any(|command| tag.starts_with(command))
}

/// Returns how many values a statement offers to ON CONFLICT on a masked key. The result tells of each whether it exists.
#[inline]
fn offered(ruling: &Ruling) -> u64 {
    if ruling.frees_keys && ruling.facts.rows.upserts { ruling.tries.into() } else { 0 }
}

impl<G: Gate> Session<G> {
    /// Charges the guesses that a statement makes whether or not it commits. They are charged before it is forwarded, so the
    /// principal's other sessions see them while its transaction is open.
    #[inline]
    pub(crate) fn charge_offered(&self, ruling: &Ruling, cx: &Cx<'_>) {
        self.charge_bits(offered(ruling), cx);
    }

    #[inline]
    fn charge_bits(&self, bits: u64, cx: &Cx<'_>) {
        if bits > 0 {
            self.gate.charge_bits(cx.now, bits);
        }
    }

    /// Why a change is refused that could be one more guess, or a look at what many did; `None`: it may go on.
    pub(crate) fn guessed_enough(&self, ruling: &Ruling, cx: &Cx<'_>) -> Option<Message> {
        // What runs counts the index entries that it meets, those of undone changes too.
        let looks = ruling.reads_masks() && ruling.facts.kinds.contains(&StatementKind::Explain);
        if ruling.guesses == 0 && !looks {
            return None;
        }
        let bits = self.gate.bits_left(&ruling.decision.limits, cx.now)?;
        let enough = if looks {
            // One change of many rows is many guesses at once, and may not be undone yet.
            bits.left > self.guesses.open.into()
        } else {
            // What a text undoes within itself is known only when all of it has run.
            let ends = ruling.facts.session.contains(&SessionEffect::TransactionEnd);
            let least = offered(ruling).max(1);
            bits.left >= if ends { u64::from(ruling.facts.statements).max(least) } else { least }
        };
        if enough {
            return None;
        }
        let mut message = Message::error(
            sqlstate::LIMIT_REACHED,
            format!(
                "changes of masked columns by {} that are not committed, were undone or failed in the last hour may have told more \
                 than {} bits of what is masked, the most that policy lets them",
                bits.principal, bits.max
            ),
            "wait: they come back minute by minute over the next hour, and changes that are committed cost none; send COMMIT \
             and ROLLBACK by themselves; or ask a policy author for @bits_per_hour",
        );
        message.detail = detail(ruling, None);
        Some(message)
    }

    /// Whether a change has to wait for those before it, because they could use up what is left if they were undone.
    pub(crate) fn guesses_ahead(&self, ruling: &Ruling, cx: &Cx<'_>) -> bool {
        if ruling.guesses == 0 {
            return false;
        }
        let ahead = self.guesses_running();
        ahead > 0
            && self.gate.bits_left(&ruling.decision.limits, cx.now).is_some_and(|b| ahead >= b.left)
    }

    fn guesses_running(&self) -> u64 {
        let running = self.replies.pending.iter().map(|pending| match pending {
            Pending::Query(run) | Pending::Execute(run) | Pending::Wrap(run) => run.ruling.guesses,
            _ => 0,
        });
        running.map(u64::from).sum()
    }

    /// A command of the client's is complete.
    pub(crate) fn note_guess(&mut self, tag: &[u8], cx: &Cx<'_>) {
        match ends(tag) {
            Some(true) => return self.charge_guesses(cx),
            Some(false) => return self.keep_guesses(),
            None => {}
        }
        self.guesses.last = 0;
        let Some(Pending::Query(run) | Pending::Execute(run)) = self.replies.pending.front() else {
            return;
        };
        if run.ruling.frees_keys {
            let freed = match says_changes(tag) && !run.ruling.facts.uncounted_changes {
                true => rows_affected(tag),
                false => rows_affected(tag).max(UNCOUNTED_ROWS),
            };
            self.charge_bits(freed.saturating_sub(offered(&run.ruling)), cx);
        }
        let bits = u64::from(run.ruling.guesses);
        if bits > 0 {
            let uncounted = if run.ruling.facts.uncounted_changes { UNCOUNTED_ROWS } else { 1 };
            let rows = rows_affected(tag).max(uncounted);
            self.guesses.add(bits.saturating_mul(rows));
        }
    }

    /// A portal of the client's pauses. What it changes is changed already, and its end may never come.
    pub(crate) fn note_guess_paused(&self, cx: &Cx<'_>) {
        if let Some(Pending::Query(run) | Pending::Execute(run)) = self.replies.pending.front()
            && run.ruling.frees_keys
        {
            self.charge_bits(UNCOUNTED_ROWS, cx);
        }
    }

    /// A command failed: whatever the transaction changed before it will not stay, and the error may answer a guess.
    pub(crate) fn note_guess_failed(&mut self) {
        // What was refused has not run.
        if let Some(Pending::Query(run) | Pending::Execute(run)) = self.replies.pending.front()
            && run.refusal.is_none()
        {
            let (guesses, tries) = (run.ruling.guesses, run.ruling.tries);
            let bits = u64::from(guesses).saturating_mul(tries.into());
            self.guesses.add(bits.saturating_sub(offered(&run.ruling)));
        }
        self.guesses.undone = true;
    }

    /// The edge undoes a change of more rows than it may have. Whoever sent it learns that there were too many, and nothing of
    /// single rows: all of them together count as one.
    pub(crate) fn note_guess_too_large(&mut self) {
        let last = std::mem::take(&mut self.guesses.last);
        self.guesses.open = self.guesses.open.saturating_sub(last);
        self.note_guess_failed();
    }

    /// The edge itself undoes what it let run.
    pub(crate) fn note_guess_undone(&mut self) {
        self.guesses.undone = true;
    }

    /// The server says how the transaction stands.
    pub(crate) fn settle_guesses(&mut self, status: &[u8], cx: &Cx<'_>) {
        let failed = status.first() == Some(&b'E');
        if failed || self.guesses.undone {
            self.charge_guesses(cx);
        } else if status.first() == Some(&b'I') {
            self.keep_guesses();
        }
        self.guesses.undone = false;
    }

    /// The session ends: the server undoes what is open, and what runs may have told something by then.
    pub(crate) fn leave_guesses(&mut self, cx: &Cx<'_>) {
        self.guesses.add(self.guesses_running());
        self.charge_guesses(cx);
    }

    /// What was changed stays.
    fn keep_guesses(&mut self) {
        self.guesses.open = 0;
    }

    fn charge_guesses(&mut self, cx: &Cx<'_>) {
        let open = u64::from(std::mem::take(&mut self.guesses.open));
        self.charge_bits(open, cx);
    }
}
