//! Definitions that change while a statement is on its way: it was sent the moment before, or waits for a lock that their
//! author has. The server reads it with the new ones, and it was decided with the old (E3). So an answer that may have been
//! overtaken is kept back until the database was looked at, and shown only where the same text would go on in the same words.

use std::sync::Arc;

use writ_model::facts::Copies;
use writ_model::{DurationMs, StatementFacts, StatementKind, Timestamp, Verdict, sqlstate};

use super::admit::detail;
use super::metered::Excess;
use super::pending::Pending;
use super::replies::Transaction;
use super::ticks::Ticks;
use super::{Cx, Session};
use crate::ahead::Footing;
use crate::frame::{self, Header, Scan};
use crate::gate::{Definitions, Gate, Ruling, Seen, Stamp};
use crate::outbox::{Effect, EndReason};
use crate::write::Message;

/// A statement that begins to answer later may have waited for the lock of somebody who changed what it was decided on, or for
/// those before it in its text.
const PROMPT: DurationMs = DurationMs(20);
/// So many descriptions of results are remembered in a session.
const DESCRIBED: usize = 16;
/// A look at the database is worth it for answers that took so many times as long.
const LOOKS_PER_ANSWER: u64 = 10;
/// And always for one that took so long to begin: looks are slowest just when definitions change.
const SLOW: DurationMs = DurationMs(500);

const WHAT: &str =
    "what the statement's names stand for changed while it ran: its result is not shown";
const NEXT: &str = "run it again";
const NEXT_CHANGE: &str = "what it changes may be done: look before you run it again";

/// What becomes of answers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Pass,
    /// They wait: the database is being looked at.
    Looking,
    /// The client was told that it gets none. What still comes is dropped, up to the end of the series.
    Dropping,
}

/// Whether this session changes what statements of others are decided on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Redefines {
    #[default]
    No,
    /// In a transaction that is open: nobody else sees it yet.
    Open,
    /// Its end is on its way: others may see it at any moment.
    Ending,
}

/// How far the answers of a session are known to be what was decided.
#[derive(Debug, Default)]
pub(crate) struct Overtaken {
    /// When all that is on its way was decided on what the database has, or before.
    good_at: Ticks,
    /// When the last look ended.
    resumed_at: Ticks,
    /// What comes next is the beginning of a statement's answer: the server has just looked its names up.
    begins: bool,
    /// It runs functions of users, which look names up at any time.
    is_late: bool,
    /// The database was looked at for the answer that passes.
    looked: bool,
    stage: Stage,
    redefines: Redefines,
    /// The last look came to nothing.
    unread: bool,
    /// A newer configuration was taken while something decided under the one before was on its way.
    refreshed: bool,
}

impl Overtaken {
    /// Whether the running statement calls functions that look names up at any time.
    pub(crate) fn is_late(&self) -> bool {
        self.is_late
    }
}

/// Results that showed nothing masked, by the hashes of their descriptions.
#[derive(Debug)]
pub(crate) struct Described {
    hasher: ahash::RandomState,
    /// The configuration that they were looked at with.
    stamp: Stamp,
    /// Each in the place that it gives.
    seen: [u64; DESCRIBED],
}

impl<G: Gate> Session<G> {
    /// A message about a statement goes on.
    #[inline]
    pub(crate) fn note_sent(&mut self, now: Timestamp) {
        self.overtaken.begins = true;
        if self.replies.pending.is_empty() {
            let now = Ticks::at(now);
            self.overtaken.good_at = now;
            (self.overtaken.is_late, self.overtaken.refreshed) = (false, false);
            if self.replies.transaction == Transaction::Idle {
                self.freshness.begun = now;
            }
        }
    }

    /// A statement is complete. Where more of what was sent answers now, the server looks its names up only then, and its answer may
    /// have to wait.
    #[inline]
    pub(crate) fn note_completed(&mut self, cx: &mut Cx<'_>) {
        let more = match self.replies.pending.front() {
            Some(Pending::Query(run)) => run.ruling.facts.statements > 1,
            // Mostly the Sync behind it is all that is left.
            _ => {
                let pending = &self.replies.pending;
                pending.len() > 1 && pending.iter().any(|pending| pending.run().is_some())
            }
        };
        if more {
            self.overtaken.begins = true;
            let _ = self.keeps_back(&[], cx);
        }
    }

    /// Whether `input`, which the server sent, has to wait.
    #[inline]
    pub(crate) fn keeps_back(&mut self, input: &[u8], cx: &mut Cx<'_>) -> bool {
        let Overtaken { stage, begins, is_late, good_at, refreshed, .. } = self.overtaken;
        let decided = !(begins || is_late)
            || (good_at.until(cx.now) <= PROMPT
                && !refreshed
                && self.definitions() == Definitions::Known);
        if stage == Stage::Pass && decided {
            self.pass_on();
            return false;
        }
        self.looks_first(input, cx)
    }

    #[inline]
    fn definitions(&self) -> Definitions {
        self.gate.definitions(self.overtaken.redefines == Redefines::Ending)
    }

    /// The database could not be looked at: nobody knows whether an answer is what was decided.
    pub(crate) fn note_unread(&mut self) {
        self.overtaken.unread = self.overtaken.stage == Stage::Looking;
    }

    /// The gate has taken a newer configuration.
    #[cold]
    pub(crate) fn note_refreshed(&mut self) {
        self.overtaken.refreshed |= !self.replies.pending.is_empty();
    }

    #[inline]
    fn pass_on(&mut self) {
        self.overtaken.looked &= !self.overtaken.begins;
        self.overtaken.begins = false;
    }

    #[cold]
    fn looks_first(&mut self, input: &[u8], cx: &mut Cx<'_>) -> bool {
        match self.overtaken.stage {
            Stage::Dropping => return false,
            Stage::Looking => return self.is_looking(input, cx),
            Stage::Pass => {}
        }
        let running = |pending: &Pending| match pending {
            Pending::Query(run) | Pending::Execute(run) => run.refusal.is_none(),
            _ => false,
        };
        let runs = self.replies.pending.iter().any(running);
        let waited = self.overtaken.good_at.until(cx.now);
        let worth = waited > PROMPT
            && waited.0 >= self.gate.look_takes().0.saturating_mul(LOOKS_PER_ANSWER);
        // Without the time of a look, or each statement of a long series would wait for one.
        let looks_names_up = self.overtaken.begins || self.overtaken.is_late;
        let is_slow = looks_names_up && waited.min(self.overtaken.resumed_at.until(cx.now)) >= SLOW;
        let definitions = self.definitions();
        // In the middle of an answer only now and then, however long somebody is changing something.
        let unsettled = self.overtaken.begins
            && matches!(definitions, Definitions::Changing | Definitions::Changed);
        let replaced = self.overtaken.refreshed || definitions == Definitions::Replaced;
        if !runs || !self.gate.hides_values() {
            self.pass_on();
            return false;
        }
        if worth || is_slow || unsettled {
            self.look(cx);
            return true;
        }
        if replaced {
            // What the database has is known, and not yet whether the statement was decided on that.
            return self.compare(input, cx);
        }
        self.pass_on();
        false
    }

    fn look(&mut self, cx: &mut Cx<'_>) {
        // A reading that has begun already may have been too early.
        if !self.freshness.stale.awaiting_database {
            self.overtaken.stage = Stage::Looking;
            self.overtaken.good_at = Ticks::at(cx.now);
            self.freshness.stale.awaiting_database = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
    }

    /// Whether the look goes on. Afterwards what was overtaken is not shown.
    fn is_looking(&mut self, input: &[u8], cx: &mut Cx<'_>) -> bool {
        if self.freshness.stale.awaiting_database {
            return true;
        }
        self.overtaken.stage = Stage::Pass;
        self.overtaken.resumed_at = Ticks::at(cx.now);
        self.compare(input, cx)
    }

    /// Hides the answer to what was decided on something else than what is known now. Returns whether the session has ended.
    fn compare(&mut self, input: &[u8], cx: &mut Cx<'_>) -> bool {
        self.pass_on();
        self.overtaken.looked = true;
        let running = |pending: &Pending| match pending {
            Pending::Query(run) | Pending::Execute(run) if run.refusal.is_none() => {
                Some(Arc::clone(&run.ruling))
            }
            _ => None,
        };
        let running: Vec<_> = self.replies.pending.iter().filter_map(running).collect();
        // What a transaction has defined itself is in no catalog but its own, which cannot be asked for now. Others' definitions
        // are compared as everybody sees them: such a session runs one statement at a time.
        let defines = self.freshness.stale.catalog_in_transaction;
        let stood = defines.then(|| self.footing_of(&running));
        if !self.fresh(cx) {
            return true;
        }
        let unread = std::mem::take(&mut self.overtaken.unread);
        let stands = match stood {
            _ if unread => false,
            // What it was decided on has changed by what it has done, and all that it says is that it is done.
            _ if matches!(&running[..], [one] if only_defines(&one.facts)) && is_done(input) => {
                true
            }
            Some(before) => before == self.footing_of(&running),
            None => running.iter().all(|ruling| self.would_go_on(ruling, cx)),
        };
        self.overtaken.refreshed = false;
        if !stands {
            self.hide_answer(running.len() == 1, cx);
        }
        self.ended.is_some()
    }

    fn footing_of(&self, running: &[Arc<Ruling>]) -> Footing {
        let running: Vec<&Ruling> = running.iter().map(|ruling| &**ruling).collect();
        self.gate.footing(&running, Seen::Elsewhere)
    }

    /// Whether a statement that is on its way would be sent in the same words now, and its results be looked at alike.
    fn would_go_on(&mut self, ruling: &Arc<Ruling>, cx: &Cx<'_>) -> bool {
        // Of an EXECUTE that is what it runs.
        let mut texts = Vec::new();
        for name in &ruling.facts.executes {
            let name = name.as_bytes();
            texts.extend(self.prepared.by_sql.get(name).into_iter().flatten().cloned());
            texts.extend(self.prepared.statements.get(name).map(|p| Arc::clone(&p.ruling)));
        }
        if texts.is_empty() {
            texts.push(Arc::clone(ruling));
        }
        let names = Arc::clone(self.gate.names());
        texts.iter().all(|before| {
            let now = self.gate.rule_as(before, &names, cx.now);
            match now.decision.verdict {
                // Rules may look at the clock.
                Verdict::Deny(_) => now.facts == before.facts && now.touched == before.touched,
                Verdict::Allow | Verdict::Hold(_) => {
                    now.sent() == before.sent() && now.screen == before.screen
                }
            }
        })
    }

    /// The client gets an error in the place of the answer. `alone`: it is the only one that is due.
    fn hide_answer(&mut self, alone: bool, cx: &mut Cx<'_>) {
        let lasts = |pending: &Pending| pending.run().is_some_and(|run| outlives_undo(&run.ruling));
        let lasts = self.replies.pending.iter().any(lasts);
        if self.usage.meter.is_some() && !lasts {
            return self.cut_short(&Excess::Overtaken, cx);
        }
        if !alone || lasts || self.replies.transaction == Transaction::Open {
            // The client could not tell which of its statements were run, or its session has what they left: rows that they
            // locked, say.
            return self.end_with(
                sqlstate::SERIALIZATION_FAILURE,
                WHAT,
                EndReason::Unavailable,
                cx,
            );
        }
        let front = self.replies.pending.iter_mut().find_map(|pending| match pending {
            Pending::Query(run) | Pending::Execute(run) => Some(run),
            _ => None,
        });
        let Some(run) = front else { return };
        let message = overtaken(&run.ruling, false);
        message.put_in(self.freshness.charset, b'E', &mut cx.out.to_client);
        run.refusal = Some(Box::new(message));
        self.overtaken.stage = Stage::Dropping;
    }

    /// Whether a result is none of the columns that the statement was decided on: in the words that go on, nothing that is
    /// masked is shown as it is, so who finds it described found it under another's name. Then it is looked at first.
    #[inline]
    pub(crate) fn describes_hidden(
        &mut self,
        header: Header,
        rest: &[u8],
        cx: &mut Cx<'_>,
    ) -> bool {
        if header.tag != b'T' {
            return false;
        }
        let Some(whole) = rest.get(..header.total) else { return false };
        let body = frame::body(whole);
        let known = self.apart.described.as_deref();
        !known.is_some_and(|known| known.has(body, self.gate.stamp()))
            && self.describes_another(body, cx)
    }

    #[cold]
    fn describes_another(&mut self, body: &[u8], cx: &mut Cx<'_>) -> bool {
        let defines = self.freshness.stale.catalog_in_transaction;
        if !self.overtaken.looked
            && !defines
            && self.gate.hides_values()
            && self.gate.hides_described(body)
        {
            self.look(cx);
            return true;
        }
        let stamp = self.gate.stamp();
        let known = self.apart.described.take().filter(|known| known.stamp == stamp);
        let mut known = known.unwrap_or_else(|| Described::new(stamp));
        known.note(body);
        self.apart.described = Some(known);
        false
    }

    /// Whether an answer waits for a look at the database. The server's last words may be in it, so its connection has not ended for
    /// the client before that is over.
    #[must_use]
    pub fn keeps_answer(&self) -> bool {
        self.overtaken.stage == Stage::Looking
    }

    /// Whether it is neither kept back nor dropped.
    #[inline]
    pub(crate) fn passes_answer(&self) -> bool {
        self.overtaken.stage == Stage::Pass
    }

    /// Whether the client does not get what comes.
    #[inline]
    pub(crate) fn drops_answer(&self) -> bool {
        self.overtaken.stage == Stage::Dropping
    }

    /// Whether the client gets a message all the same: one that another session sent, or the end of the series. What the statement
    /// itself said beside its answer is as little for it: notices, and the values of settings.
    pub(crate) fn is_told(&mut self, tag: u8, cx: &mut Cx<'_>) -> bool {
        match tag {
            b'Z' => self.overtaken.stage = Stage::Pass,
            // The server waits for data, and the client was told that there is nothing to send it for.
            b'G' => {
                self.end_with(sqlstate::SERIALIZATION_FAILURE, WHAT, EndReason::Unavailable, cx)
            }
            _ => {}
        }
        matches!(tag, b'Z' | b'A')
    }

    /// What runs from here on looks names up whenever it comes to them.
    #[inline]
    pub(crate) fn note_late(&mut self, facts: &StatementFacts) {
        self.overtaken.is_late |= !facts.functions.is_empty() && facts.runs_users_code();
    }

    /// A definition is on its way. `ends`: others may see it once it has run.
    pub(crate) fn note_redefinition(&mut self, ruling: &Ruling, ends: bool, cx: &mut Cx<'_>) {
        if self.overtaken.redefines == Redefines::No && ruling.facts.redefines() {
            self.overtaken.redefines = Redefines::Open;
        }
        if ends {
            self.may_redefine(cx);
        }
    }

    /// What may end a transaction is on its way. From here on others' answers are looked at before they are shown, where it defines
    /// something.
    pub(crate) fn may_redefine(&mut self, cx: &mut Cx<'_>) {
        if self.overtaken.redefines == Redefines::Open {
            self.overtaken.redefines = Redefines::Ending;
            cx.out.effects.push(Effect::Redefining);
        }
    }

    /// The server said where the transaction is. What it defined is there for everyone, or for nobody, once it is over.
    pub(crate) fn end_redefinition(&mut self, open: bool, cx: &mut Cx<'_>) {
        if self.overtaken.redefines == Redefines::Ending {
            self.overtaken.redefines = if open { Redefines::Open } else { Redefines::No };
            cx.out.effects.push(Effect::Redefined);
        }
    }

    /// Whether nobody has changed what statements are decided on since the database was read. Otherwise it is read again first.
    #[inline]
    pub(crate) fn is_defined(&mut self, cx: &mut Cx<'_>) -> bool {
        !self.gate.is_outdated() || self.is_defined_for_it(cx)
    }

    #[cold]
    fn is_defined_for_it(&mut self, cx: &mut Cx<'_>) -> bool {
        if !self.gate.hides_values() {
            return true;
        }
        if !self.freshness.stale.awaiting_database {
            self.freshness.stale.awaiting_database = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
        false
    }
}

/// Whether a text does nothing but define, alter or drop.
fn only_defines(facts: &StatementFacts) -> bool {
    use StatementKind::{Alter, Create, Drop};
    facts.rows.copies == Copies::No
        && facts.kinds.iter().all(|kind| matches!(kind, Create | Alter | Drop))
}

/// Whether the server says that a statement is complete, and no more of it.
fn is_done(mut input: &[u8]) -> bool {
    while let Scan::Frame(header) = frame::scan(input) {
        match header.tag {
            b'C' => return true,
            b'1' | b'2' | b'3' | b'N' | b'n' | b't' => {}
            _ => return false,
        }
        input = input.get(header.total..).unwrap_or_default();
    }
    false
}

/// Whether a statement may leave something in its session that no ROLLBACK takes away: the lock, the number or the seed that a value
/// made.
fn outlives_undo(ruling: &Ruling) -> bool {
    let lasts = |name: &String| {
        name.strip_prefix("pg_catalog.").is_some_and(|name| {
            matches!(name, "nextval" | "set_config" | "setseed" | "setval")
                || name.contains("_advisory_")
        })
    };
    ruling.facts.functions.iter().any(lasts)
}

impl Described {
    fn new(stamp: Stamp) -> Box<Self> {
        Box::new(Self { hasher: ahash::RandomState::new(), stamp, seen: [0; DESCRIBED] })
    }

    fn has(&self, description: &[u8], stamp: Stamp) -> bool {
        let hash = self.hasher.hash_one(description);
        self.stamp == stamp && self.seen.get(place(hash)) == Some(&hash)
    }

    fn note(&mut self, description: &[u8]) {
        let hash = self.hasher.hash_one(description);
        if let Some(seen) = self.seen.get_mut(place(hash)) {
            *seen = hash;
        }
    }
}

fn place(hash: u64) -> usize {
    usize::try_from(hash % DESCRIBED as u64).unwrap_or_default()
}

/// What the client is told in the place of a result. `undone`: nothing of the statement stays.
pub(super) fn overtaken(ruling: &Ruling, undone: bool) -> Message {
    let facts = &ruling.facts;
    let changes =
        !undone && (facts.runs_users_code() || facts.kinds.iter().any(|kind| kind.changes()));
    // Drivers run again by themselves what failed so, and what changes something may have done it.
    let code = if changes { sqlstate::UNAVAILABLE } else { sqlstate::SERIALIZATION_FAILURE };
    let mut message = Message::error(code, WHAT, if changes { NEXT_CHANGE } else { NEXT });
    message.detail = detail(ruling, None);
    message
}
