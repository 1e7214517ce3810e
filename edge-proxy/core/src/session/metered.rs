//! Running limits: rows and bytes are counted as they pass, and the statement that exceeds a limit is ended in its place.
//!
//! A metered statement runs alone: what the client sends after it waits until it is answered, so that nothing that the
//! client would have had refused has run. Past a limit the server is asked to cancel, what still comes is dropped, and
//! its error is given our words. Where it was done before the cancel came, it is made to refuse instead (E4): either way
//! the server's own transaction has failed. Nothing is forwarded before the cancel request is known to be over, because
//! it would hit the next statement.

use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::{Copies, CursorUse, SessionEffect};
use writ_model::{Limits, RelationUse, Span, StatementFacts, StatementKind, sqlstate};

use super::admit::detail;
use super::overtaken::overtaken;
use super::pending::{Pending, Undo};
use super::replies::{CopyIn, Transaction};
use super::running::Running;
use super::wrap::Wrap;
use super::{Cx, Session};
use crate::frame::{self, Header};
use crate::gate::{Gate, Left, Rest, Ruling};
use crate::outbox::Effect;
use crate::write::{self, Message};

/// How far a metered statement is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Within its limits so far.
    Counting,
    /// Past one: what comes is dropped until the server's error.
    Cut,
    /// The server had finished: it was sent something to refuse.
    Refused,
}

/// The counters of the one statement that runs.
#[derive(Debug)]
pub(crate) struct Meter {
    /// The statement's number.
    pub(crate) number: u64,
    pub(crate) stage: Stage,
    pub(crate) limits: Limits,
    rows_left: Option<u64>,
    bytes_left: Option<u64>,
    /// What budgets leave, as of the last look.
    left: Left,
    affected: u64,
    /// Statements of the text that are complete.
    completed: u32,
    /// Whose counts go on with the next FETCH or Execute.
    pub(crate) cursors: Vec<Box<[u8]>>,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    pub(crate) wrap: Wrap,
}

/// What becomes of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Passage {
    Pass,
    Drop,
}

/// Why a statement is ended.
pub(super) enum Excess {
    Rows(u64),
    Bytes(u64),
    /// A budget of rows is used up.
    RowsOf(Span),
    /// The same of bytes.
    BytesOf(Span),
    Affected {
        /// The most rows that it may change.
        max: u64,
        /// How many rows foreign keys may have changed along with each.
        along: u32,
        /// Whether it waits for an approval when it comes again.
        asks_next: bool,
    },
    /// Its rows are fetched in parts, so that its count comes after its end.
    Uncounted,
    /// What its names stand for changed meanwhile.
    Overtaken,
}

impl Excess {
    fn message(&self, run: &Running) -> Message {
        let (what, next) = match self {
            Self::Overtaken => {
                return overtaken(&run.ruling, !ends_transactions(&run.ruling.facts));
            }
            Self::Rows(max) => (
                format!("the statement returns more than {max} rows, the most that policy lets it"),
                "ask for fewer rows with WHERE or LIMIT",
            ),
            Self::Bytes(max) => (
                format!(
                    "the statement returns more than {max} bytes, the most that policy lets it"
                ),
                "ask for fewer rows or columns",
            ),
            Self::RowsOf(span) => used_up("rows", *span),
            Self::BytesOf(span) => used_up("bytes", *span),
            Self::Affected { max, along, asks_next } => (
                match along {
                    0 => format!(
                        "the statement changes more than {max} rows, the most that policy lets it"
                    ),
                    along => format!(
                        "the statement changes more than {max} rows, the most that policy lets it: foreign keys change up \
                         to {along} others along with each"
                    ),
                },
                if *asks_next {
                    "nothing was changed; name fewer rows in WHERE, or run it again to ask for an approval"
                } else {
                    "nothing was changed; name fewer rows in WHERE"
                },
            ),
            Self::Uncounted => (
                "rows that a statement changes cannot be counted while its rows are fetched in parts"
                    .to_owned(),
                "nothing was changed; execute it without a limit on rows",
            ),
        };
        limit_reached(what, next, &run.ruling)
    }
}

fn limit_reached(what: String, next: &str, ruling: &Ruling) -> Message {
    let hint = format!("{next}, or ask a policy author about the named rules");
    let mut message = Message::error(sqlstate::LIMIT_REACHED, what, hint);
    message.detail = detail(ruling, None);
    message
}

/// What a client reads whose budget is used up, and what it may do.
fn used_up(what: &str, span: Span) -> (String, &'static str) {
    let (span, next) = match span {
        Span::Hour => ("an hour", "wait: they come back every five minutes over the next hour"),
        Span::Day => ("a day", "wait: they come back hour by hour over the next day"),
    };
    (format!("the {what} that policy lets this principal have in {span} are used up"), next)
}

/// Whether a text may send rows to the client.
fn returns_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let silent = |kind: &K| {
        matches!(kind, K::Transaction | K::Set | K::Discard | K::Notify | K::Lock | K::Empty)
    };
    !facts.opaque.is_empty() || !facts.kinds.iter().all(silent)
}

/// Whether a text changes rows and its command tags say how many. PREPARE by itself changes nothing yet.
pub(crate) fn changes_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let only_prepares = facts.statements == 1 && !facts.prepares.is_empty();
    let changes = [K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn];
    !only_prepares && changes.iter().any(|k| facts.kinds.contains(k))
}

/// Whether a text ends a transaction by itself, among other things.
pub(crate) fn ends_transactions(facts: &StatementFacts) -> bool {
    facts.statements > 1 && facts.session.contains(&SessionEffect::TransactionEnd)
}

impl<G: Gate> Session<G> {
    /// The cancel request of [`Effect::CancelUpstream`] is over. Call [`Session::on_client`] afterwards.
    pub fn on_cancel_sent(&mut self) {
        self.usage.cancelling = false;
    }

    /// Whether the statement has to be counted. `portal`: what it executes.
    pub(crate) fn is_metered(
        &self,
        facts: &StatementFacts,
        limits: &Limits,
        portal: Option<&[u8]>,
    ) -> bool {
        if self.may_be_undone(facts) {
            return true;
        }
        (limits.counts_rows() && returns_rows(facts))
            || (limits.rows_affected_max.is_some() && changes_rows(facts))
            || (!self.usage.cursors.is_empty() && self.cursors_of(facts, portal).next().is_some())
    }

    /// Whether a statement runs alone, and within a transaction, so that nothing of it stays where its names turn out to stand for
    /// something else (see [`super::overtaken`]): because it keeps what it reads, or because its session has definitions of its own.
    #[inline]
    pub(crate) fn may_be_undone(&self, facts: &StatementFacts) -> bool {
        (facts.rows.copies != Copies::No || self.freshness.stale.catalog_in_transaction)
            && self.reads_what_others_define(facts)
    }

    /// Whether something is hidden from this session, and a statement reads relations of users.
    #[cold]
    pub(crate) fn reads_what_others_define(&self, facts: &StatementFacts) -> bool {
        let prepares = facts.statements == 1 && !facts.prepares.is_empty();
        let of_users = |read: &RelationUse| read.oid >= FIRST_USER_OID;
        !prepares && self.gate.hides_values() && facts.reads.iter().any(of_users)
    }

    fn cursors_of<'a>(
        &'a self,
        facts: &'a StatementFacts,
        portal: Option<&'a [u8]>,
    ) -> impl Iterator<Item = &'a [u8]> {
        let fetched = facts.cursors.iter().filter_map(|cursor| match cursor {
            CursorUse::Fetch(name) => Some(name.as_bytes()),
            _ => None,
        });
        fetched.chain(portal).filter(|name| self.usage.cursors.contains_key(*name))
    }

    /// Why a statement is refused whose budget is used up: its error, too, could bring what its rows would have. `None`: it may go on,
    /// as all changes may.
    #[inline]
    pub(crate) fn took_enough(&self, ruling: &Ruling, cx: &Cx<'_>) -> Option<Message> {
        let budgets = &ruling.decision.limits.budgets;
        if budgets.is_empty() || !returns_rows(&ruling.facts) || changes_rows(&ruling.facts) {
            return None;
        }
        let Left { rows, bytes } = self.gate.left(budgets, cx.now);
        let gone = |rest: Option<Rest>| rest.filter(|rest| rest.left == 0).map(|rest| rest.span);
        let of_rows = gone(rows).map(|span| used_up("rows", span));
        let (what, next) = of_rows.or_else(|| gone(bytes).map(|span| used_up("bytes", span)))?;
        Some(limit_reached(what, next, ruling))
    }

    /// Starts to count a statement that is about to go on.
    pub(crate) fn start_meter(&mut self, run: &Running, portal: Option<&[u8]>, cx: &Cx<'_>) {
        let facts = &run.ruling.facts;
        let mut limits = run.ruling.decision.limits.clone();
        let (mut rows_left, mut bytes_left) = (limits.rows_max, limits.bytes_max);
        let names: Vec<Box<[u8]>> = self.cursors_of(facts, portal).map(Into::into).collect();
        for cursor in names.iter().filter_map(|name| self.usage.cursors.get(name)) {
            limits.tighten(&cursor.limits);
            let rest = |max: Option<u64>, used: u64| max.map(|max| max.saturating_sub(used));
            rows_left = least(rows_left, rest(cursor.limits.rows_max, cursor.rows));
            bytes_left = least(bytes_left, rest(cursor.limits.bytes_max, cursor.bytes));
        }
        let left = self.gate.left(&limits.budgets, cx.now);
        self.usage.meter = Some(Box::new(Meter {
            number: run.number,
            stage: Stage::Counting,
            limits,
            rows_left,
            bytes_left,
            left,
            affected: 0,
            completed: 0,
            cursors: names,
            rows: 0,
            bytes: 0,
            wrap: Wrap::No,
        }));
    }

    /// A frame of the server while a statement is metered; `rest` begins with it.
    pub(crate) fn meter_frame(&mut self, header: Header, rest: &[u8], cx: &mut Cx<'_>) -> Passage {
        let Some(meter) = &mut self.usage.meter else { return Passage::Pass };
        // A notice may bring a row as well as one of the result.
        let is_data = matches!(header.tag, b'D' | b'd' | b'N');
        if meter.stage != Stage::Counting {
            let silent = is_data || matches!(header.tag, b'T' | b't' | b'n' | b'H' | b'c');
            return if silent { Passage::Drop } else { Passage::Pass };
        }
        // Rows pass in pieces; a notice is looked at again until all of it is there.
        let is_there = header.tag != b'N' || rest.len() >= header.total;
        if !is_data || !is_there {
            return Passage::Pass;
        }
        if header.tag == b'N' {
            self.usage.rows_seen += u64::from(self.usage.counting);
        }
        match meter.take(header.total as u64) {
            None => Passage::Pass,
            Some(excess) => {
                self.cut_short(&excess, cx);
                Passage::Drop
            }
        }
    }

    /// Ends a statement that still runs.
    pub(super) fn cut_short(&mut self, excess: &Excess, cx: &mut Cx<'_>) {
        self.cut(excess);
        self.usage.cancelling = true;
        cx.out.effects.push(Effect::CancelUpstream);
    }

    /// From here on the statement's fate is our error.
    fn cut(&mut self, excess: &Excess) {
        self.apart.changes.note_undone();
        match excess {
            Excess::Affected { .. } => self.note_guess_too_large(),
            _ => self.note_guess_failed(),
        }
        if let Some(meter) = &mut self.usage.meter {
            meter.stage = Stage::Cut;
        }
        if let Some(Pending::Query(run) | Pending::Execute(run)) = self.replies.pending.front_mut()
        {
            run.refusal = Some(Box::new(excess.message(run)));
        }
    }

    /// CommandComplete and its like while a statement is metered. `Drop`: the client does not see it, or not yet.
    pub(crate) fn meter_completion(
        &mut self,
        whole: &[u8],
        tag: &[u8],
        cx: &mut Cx<'_>,
    ) -> Passage {
        let Some(meter) = &mut self.usage.meter else { return Passage::Pass };
        meter.completed = meter.completed.saturating_add(1);
        if meter.stage == Stage::Counting {
            let along = match self.replies.pending.front().and_then(Pending::run) {
                Some(run) => u64::from(run.ruling.facts.along),
                None => 0,
            };
            let changed = rows_affected(tag).saturating_mul(along.saturating_add(1));
            meter.affected = meter.affected.saturating_add(changed);
            if let Some(excess) = self.changed_too_many(whole.first() == Some(&b's'), cx) {
                self.cut(&excess);
            }
        }
        let statements = match self.replies.pending.front() {
            Some(Pending::Query(run)) => run.ruling.facts.statements,
            _ => 0,
        };
        let Some(meter) = &mut self.usage.meter else { return Passage::Pass };
        if meter.stage == Stage::Counting {
            let last = meter.completed >= statements;
            // The server says that a statement is complete only after its transaction is.
            return if last && meter.wrap.hold_back(whole) { Passage::Drop } else { Passage::Pass };
        }
        if matches!(self.replies.pending.front(), Some(Pending::Execute(_))) {
            self.refuse_completed(cx);
        }
        Passage::Drop
    }

    /// Why what a statement changed may not stay. `suspended`: its rows are not all fetched.
    fn changed_too_many(&mut self, suspended: bool, cx: &Cx<'_>) -> Option<Excess> {
        let meter = self.usage.meter.as_ref()?;
        let (max, affected) = (meter.limits.rows_affected_max?, meter.affected);
        let Some(Pending::Query(run) | Pending::Execute(run)) = self.replies.pending.front() else {
            return None;
        };
        if affected > max {
            let asks_next = self.gate.note_undone(&run.ruling.text, affected, cx.now);
            return Some(Excess::Affected { max, along: run.ruling.facts.along, asks_next });
        }
        (suspended && changes_rows(&run.ruling.facts)).then_some(Excess::Uncounted)
    }

    /// The server finished an Execute that may not have: it is made to fail the transaction (E4).
    fn refuse_completed(&mut self, cx: &mut Cx<'_>) {
        if let Some(meter) = &mut self.usage.meter {
            meter.stage = Stage::Refused;
        }
        if let Some(Pending::Execute(run)) = self.replies.pending.pop_front() {
            let out = cx.out.control();
            write::parse(super::extended::REFUSED_NAME, write::REFUSED_TEXT, &[], out);
            write::bare(b'H', out);
            self.replies.pending.push_front(Pending::Parse(Undo::Nothing, Some(run)));
        }
    }

    /// ReadyForQuery while a query is metered. `Drop`: more is to come before the client sees it.
    pub(crate) fn meter_ready(&mut self, body: &[u8], cx: &mut Cx<'_>) -> Passage {
        let Some(meter) = &mut self.usage.meter else { return Passage::Pass };
        let failed = match self.replies.pending.front() {
            Some(Pending::Query(run)) => run.sqlstate.is_some(),
            _ => return Passage::Pass,
        };
        if meter.stage == Stage::Cut && !failed {
            meter.stage = Stage::Refused;
            write::query(write::REFUSED_TEXT, cx.out.control());
            return Passage::Drop;
        }
        self.wrap_up(body, cx)
    }

    /// A COPY from the client begins in a text that was cut: the server must not wait for its data.
    pub(crate) fn meter_copy_in(&mut self, cx: &mut Cx<'_>) -> Passage {
        match &self.usage.meter {
            Some(meter) if meter.stage != Stage::Counting => {
                write::framed(b'f', cx.out.control(), |out| out.extend_from_slice(b"\0"));
                Passage::Drop
            }
            _ => Passage::Pass,
        }
    }

    /// What passed so far is charged to budgets, and what other sessions took is seen.
    pub(crate) fn charge(&mut self, cx: &Cx<'_>) {
        let rows = self.usage.rows_seen.saturating_sub(self.usage.rows_charged);
        let bytes = self.usage.bytes_to_client.saturating_sub(self.usage.bytes_charged);
        (self.usage.rows_charged, self.usage.bytes_charged) =
            (self.usage.rows_seen, self.usage.bytes_to_client);
        if self.usage.counting && (rows > 0 || bytes > 0) {
            // A statement with a budget runs alone, so all of this is its own.
            let budgets = self.usage.meter.as_ref().map_or(&[][..], |meter| &meter.limits.budgets);
            self.gate.charge(cx.now, (rows, bytes), budgets);
        }
        if let Some(meter) = self.usage.meter.as_mut().filter(|m| !m.limits.budgets.is_empty()) {
            meter.left = self.gate.left(&meter.limits.budgets, cx.now);
        }
    }

    /// Why a statement with a bound on the rows that it changes cannot be run this way.
    pub(crate) fn unboundable(
        &self,
        facts: &StatementFacts,
        limits: &Limits,
    ) -> Option<(&'static str, &'static str)> {
        let limited = limits.rows_affected_max.is_some() || limits.counts_rows();
        if !limited || !changes_rows(facts) {
            return None;
        }
        let transacts = facts.kinds.contains(&StatementKind::Transaction);
        if transacts && facts.statements > 1 {
            return Some((
                "rows that a statement changes cannot be counted in a text that begins or ends a transaction",
                "send BEGIN and COMMIT by themselves",
            ));
        }
        None
    }

    /// Whether a simple query has to run in a transaction of the edge's own, so that it can be undone.
    pub(crate) fn needs_wrap(&self, facts: &StatementFacts) -> bool {
        // Cursors that end with their transaction are refused without one.
        let ends = |cursor: &CursorUse| matches!(cursor, CursorUse::Declare { hold: false, .. });
        self.replies.transaction == Transaction::Idle
            && (changes_rows(facts) || facts.rows.copies == Copies::Kept)
            && !facts.cursors.iter().any(ends)
            && !ends_transactions(facts)
    }

    /// Whether the barrier of a metered statement keeps a message of the client back.
    pub(crate) fn holds_back(&self, tag: u8) -> bool {
        self.usage.runs_alone()
            && self.replies.copy_in == CopyIn::No
            && !matches!(tag, b'd' | b'c' | b'f' | b'H')
    }
}

impl Meter {
    /// Takes one row of `bytes`; says where that is too much.
    fn take(&mut self, bytes: u64) -> Option<Excess> {
        let (rows, sum) = (self.rows + 1, self.bytes.saturating_add(bytes));
        if self.rows_left.is_some_and(|max| rows > max) {
            return Some(Excess::Rows(self.limits.rows_max.unwrap_or(rows)));
        }
        if self.bytes_left.is_some_and(|max| sum > max) {
            return Some(Excess::Bytes(self.limits.bytes_max.unwrap_or(sum)));
        }
        if let Some(span) = use_up(&mut self.left.rows, 1) {
            return Some(Excess::RowsOf(span));
        }
        if let Some(span) = use_up(&mut self.left.bytes, bytes) {
            return Some(Excess::BytesOf(span));
        }
        (self.rows, self.bytes) = (rows, sum);
        None
    }
}

/// Takes `amount` of what is left. Returns over how long the budget runs, where that is more than it has.
fn use_up(rest: &mut Option<Rest>, amount: u64) -> Option<Span> {
    let rest = rest.as_mut()?;
    match rest.left.checked_sub(amount) {
        Some(left) => {
            rest.left = left;
            None
        }
        None => Some(rest.span),
    }
}

fn least(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// The rows that a command tag says were changed.
pub(crate) fn rows_affected(tag: &[u8]) -> u64 {
    let changes = [&b"INSERT "[..], b"UPDATE ", b"DELETE ", b"MERGE ", b"COPY "];
    if changes.iter().any(|word| tag.starts_with(word)) { frame::rows_of_tag(tag) } else { 0 }
}
