//! Enforces limits while a statement runs. Rows and bytes are counted as they pass, and a statement
//! that exceeds a limit is ended.
//!
//! A metered statement runs alone. Later client messages wait for its reply, so that nothing runs
//! that its failure would have prevented. When a limit is exceeded, the edge cancels the statement,
//! drops its remaining output, and replaces the server's error with its own. If the statement
//! finished before the cancel arrived, the server is made to raise an error instead (E4). Either
//! way, the server's transaction fails.
//!
//! Nothing is forwarded until the cancel request has completed, because it could hit the next
//! statement.

use writ_model::catalog::FIRST_USER_OID;
use writ_model::facts::{CursorUse, SessionEffect, ValueRetention};
use writ_model::{BudgetWindow, Limits, RelationUse, StatementFacts, StatementKind};

use super::approved_rows::{RowCheck, RowLimit};
use super::cutoff::{CutoffReason, delegation_used_up, used_up};
use super::implicit_transaction::ImplicitTransaction;
use crate::gate::{BudgetBalance, Gate, RemainingBudgets, StatementDecision};
use crate::outbox::Effect;
use crate::session::protocol::pending::{PendingReply, UndoRecord};
use crate::session::protocol::replies::{CopyInState, TransactionStatus};
use crate::session::running::RunningStatement;
use crate::session::{Session, StepContext};
use crate::wire::frame::FrameHeader;
use crate::wire::write::DiagnosticMessage;
use crate::wire::{frame, write};

/// The state of a metered statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MeterStage {
    /// Within its limits so far.
    Counting,
    /// A limit was exceeded. Output is dropped until the server's error.
    Cut,
    /// The statement had already finished, so the server was sent one that fails.
    Refused,
}

/// The counters of the running statement.
#[derive(Debug)]
pub(crate) struct StatementMeter {
    /// The statement's number.
    pub(crate) number: u64,
    pub(crate) stage: MeterStage,
    pub(crate) limits: Limits,
    rows_left: Option<u64>,
    bytes_left: Option<u64>,
    /// The budget balances as of the last check.
    left: RemainingBudgets,
    affected: u64,
    /// The number of completed statements in the query string.
    completed: u32,
    /// The cursors and portals whose counts carry over to the next FETCH or Execute.
    pub(crate) cursors: Vec<Box<[u8]>>,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    pub(crate) wrap: ImplicitTransaction,
    /// The check against the rows that an approval covers.
    pub(crate) check: Option<RowCheck>,
}

/// The action to take on a frame from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FrameAction {
    Pass,
    Drop,
}

/// Returns true if a statement may return rows to the client.
fn returns_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let silent = |kind: &K| {
        matches!(kind, K::Transaction | K::Set | K::Discard | K::Notify | K::Lock | K::Empty)
    };
    !facts.opaque.is_empty() || !facts.kinds.iter().all(silent)
}

/// Returns true if a statement changes rows and reports their number in its command tag. PREPARE
/// alone changes nothing.
pub(crate) fn changes_rows(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let only_prepares = facts.statements == 1 && !facts.prepares.is_empty();
    let changes = [K::Insert, K::Update, K::Delete, K::Merge, K::CopyIn];
    !only_prepares && changes.iter().any(|k| facts.kinds.contains(k))
}

/// Returns true if a statement may create a table from a query. Its command tag is then `SELECT`.
fn fills_table(facts: &StatementFacts) -> bool {
    facts.kinds.contains(&StatementKind::Create) && facts.rows.copies != ValueRetention::No
}

/// Returns true if a multi-statement query string ends a transaction.
pub(crate) fn ends_transactions(facts: &StatementFacts) -> bool {
    facts.statements > 1 && facts.session.contains(&SessionEffect::TransactionEnd)
}

/// Returns true if a query makes changes and returns rows, and leaves its transaction to the server. Rows that lose a
/// DDL race are replaced by an error, so the changes must not have committed by then (E10).
#[inline]
fn changes_and_returns(facts: &StatementFacts) -> bool {
    use StatementKind as K;
    let has = |kinds: &[K]| kinds.iter().any(|kind| facts.kinds.contains(kind));
    (facts.rows.returns || (facts.statements > 1 && has(&[K::Select, K::CopyOut])))
        && facts.may_write()
        && !has(&[K::Transaction, K::Do])
}

impl<G: Gate> Session<G> {
    /// Reports that the request for [`Effect::CancelUpstream`] has completed. Call
    /// [`Session::on_client`] afterwards.
    pub fn on_cancel_sent(&mut self) {
        self.usage.cancelling = false;
    }

    /// Returns true if the statement must be metered. `portal` is the portal that it executes, if
    /// any.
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

    /// Returns true if a statement must run alone and in a transaction, so that it can be rolled
    /// back after a DDL race (see [`crate::session::freshness::ddl_race`]). This applies if it stores what it reads,
    /// if it would commit before its rows are checked, or if the session has uncommitted DDL.
    #[inline]
    pub(crate) fn may_be_undone(&self, facts: &StatementFacts) -> bool {
        (facts.rows.copies != ValueRetention::No
            || self.freshness.stale.catalog_in_transaction
            || (changes_and_returns(facts) && self.replies.transaction == TransactionStatus::Idle))
            && self.reads_what_others_define(facts)
    }

    /// Returns true if this session has masks and the statement reads user relations.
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

    /// Returns an error if the statement's budget is exhausted. The statement must not run at all,
    /// because its errors could leak data too. Statements that change rows are exempt from
    /// the budgets of rows and bytes.
    #[inline]
    pub(crate) fn took_enough(
        &self,
        decision: &StatementDecision,
        cx: &StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        let budgets = &decision.policy.limits.budgets;
        if budgets.is_empty() {
            return None;
        }
        if let Some(what) = self.gate.exhausted_budget(&decision.facts, cx.now) {
            return Some(delegation_used_up(what, decision));
        }
        if !returns_rows(&decision.facts) || changes_rows(&decision.facts) {
            return None;
        }
        let RemainingBudgets { rows, bytes } = self.gate.left(budgets, cx.now);
        let spent = |rest: Option<BudgetBalance>, what| {
            rest.filter(|rest| rest.left == 0)
                .map(|rest| used_up(what, budgets.get(rest.position), decision))
        };
        spent(rows, "rows").or_else(|| spent(bytes, "bytes"))
    }

    /// Starts metering a statement that is about to be forwarded.
    pub(crate) fn start_meter(
        &mut self,
        run: &RunningStatement,
        portal: Option<&[u8]>,
        cx: &StepContext<'_>,
    ) {
        let facts = &run.decision.facts;
        let mut limits = run.decision.policy.limits.clone();
        let approved = self.apart.approved.of(&run.decision);
        let check = approved.and_then(|it| RowCheck::new(it, &run.decision));
        if let Some(RowLimit::Template(template)) = approved.map(|it| &it.limit) {
            limits.rows_max = least(limits.rows_max, Some(template.terms.rows_max));
            portal.into_iter().for_each(|portal| self.usage.open_cursor(portal, &limits, false));
        }
        let (mut rows_left, mut bytes_left) = (limits.rows_max, limits.bytes_max);
        let names: Vec<Box<[u8]>> = self.cursors_of(facts, portal).map(Into::into).collect();
        for cursor in names.iter().filter_map(|name| self.usage.cursors.get(name)) {
            limits.tighten(&cursor.limits);
            let rest = |max: Option<u64>, used: u64| max.map(|max| max.saturating_sub(used));
            rows_left = least(rows_left, rest(cursor.limits.rows_max, cursor.rows));
            bytes_left = least(bytes_left, rest(cursor.limits.bytes_max, cursor.bytes));
        }
        let left = self.gate.left(&limits.budgets, cx.now);
        self.usage.meter = Some(Box::new(StatementMeter {
            number: run.number,
            stage: MeterStage::Counting,
            limits,
            rows_left,
            bytes_left,
            left,
            affected: 0,
            completed: 0,
            cursors: names,
            rows: 0,
            bytes: 0,
            wrap: ImplicitTransaction::No,
            check,
        }));
    }

    /// Meters the server frame at the start of `rest`.
    pub(crate) fn meter_frame(
        &mut self,
        header: FrameHeader,
        rest: &[u8],
        cx: &mut StepContext<'_>,
    ) -> FrameAction {
        let Some(meter) = &mut self.usage.meter else { return FrameAction::Pass };
        // A notice can carry data, so it counts as a row.
        let is_data = matches!(header.tag, b'D' | b'd' | b'N') && self.freshness.probe.is_none();
        if meter.stage != MeterStage::Counting {
            // A Describe before the statement still needs its reply.
            let has_begun = self.replies.pending.front().is_some_and(|it| it.run().is_some());
            let silent =
                is_data || (has_begun && matches!(header.tag, b'T' | b't' | b'n' | b'H' | b'c'));
            return if silent { FrameAction::Drop } else { FrameAction::Pass };
        }
        // Rows are streamed. A notice is seen repeatedly until it is complete, and must be counted
        // only once.
        let is_there = header.tag != b'N' || rest.len() >= header.total;
        if !is_data || !is_there {
            return FrameAction::Pass;
        }
        if header.tag == b'N' {
            self.usage.rows_seen += u64::from(self.usage.counting);
        }
        match meter.take(header.total as u64) {
            None => FrameAction::Pass,
            Some(excess) => {
                self.cut_short(&excess, cx);
                FrameAction::Drop
            }
        }
    }

    /// Cancels a running statement.
    pub(in crate::session) fn cut_short(
        &mut self,
        excess: &CutoffReason,
        cx: &mut StepContext<'_>,
    ) {
        self.cut(excess);
        self.usage.cancelling = true;
        cx.out.effects.push(Effect::CancelUpstream);
    }

    /// Marks the statement as failed, with the edge's error replacing its result.
    fn cut(&mut self, excess: &CutoffReason) {
        self.apart.changes.note_undone();
        match excess {
            CutoffReason::Affected { .. }
            | CutoffReason::ChangedOfDelegation
            | CutoffReason::Approved(_) => self.note_guess_too_large(),
            _ => self.note_guess_failed(),
        }
        if let Some(meter) = &mut self.usage.meter {
            meter.stage = MeterStage::Cut;
        }
        if let Some(PendingReply::Query(run) | PendingReply::Execute(run)) =
            self.replies.pending.iter_mut().find(|it| it.run().is_some())
        {
            run.refusal = Some(Box::new(excess.message(run)));
        }
    }

    /// Meters CommandComplete or an equivalent message. `Drop` means that it is discarded or
    /// deferred.
    pub(crate) fn meter_completion(
        &mut self,
        whole: &[u8],
        tag: &[u8],
        cx: &mut StepContext<'_>,
    ) -> FrameAction {
        let Some(meter) = &mut self.usage.meter else { return FrameAction::Pass };
        meter.completed = meter.completed.saturating_add(1);
        if meter.stage == MeterStage::Counting {
            let facts = self
                .replies
                .pending
                .front()
                .and_then(PendingReply::run)
                .map(|run| &run.decision.facts);
            let along = facts.map_or(0, |facts| u64::from(facts.along));
            // COPY TO reports its rows with the same tag as COPY FROM.
            let is_change = facts.is_some_and(|facts| changes_rows(facts));
            let stored = facts.filter(|facts| fills_table(facts) && tag.starts_with(b"SELECT "));
            let stored = stored.map_or(0, |_| frame::rows_of_tag(tag));
            let changed = rows_affected(tag).saturating_mul(along.saturating_add(1));
            meter.affected = meter.affected.saturating_add(changed);
            if let Some(excess) = self.changed_too_many(whole.first() == Some(&b's'), cx) {
                self.cut(&excess);
            } else if !self
                .gate
                .charge_changed(stored + if is_change { changed } else { 0 }, cx.now)
            {
                self.cut(&CutoffReason::ChangedOfDelegation);
            }
        }
        let statements = match self.replies.pending.front() {
            Some(PendingReply::Query(run)) => run.decision.facts.statements,
            _ => 0,
        };
        let Some(meter) = &mut self.usage.meter else { return FrameAction::Pass };
        if meter.stage == MeterStage::Counting {
            let last = meter.completed >= statements;
            // Report completion only after the transaction has committed, as the server does.
            return if last && meter.wrap.hold_back(whole) {
                FrameAction::Drop
            } else {
                FrameAction::Pass
            };
        }
        if matches!(self.replies.pending.front(), Some(PendingReply::Execute(_))) {
            self.refuse_completed(cx);
        }
        FrameAction::Drop
    }

    /// Checks the limit on changed rows. `suspended` means that the portal has unfetched rows.
    fn changed_too_many(&mut self, suspended: bool, cx: &StepContext<'_>) -> Option<CutoffReason> {
        let meter = self.usage.meter.as_ref()?;
        if let Some(check) = meter.check.as_ref().filter(|check| check.is_within != Some(true)) {
            return Some(CutoffReason::Approved(check.statement.limit.clone()));
        }
        let (max, affected) = (meter.limits.rows_affected_max?, meter.affected);
        let Some(PendingReply::Query(run) | PendingReply::Execute(run)) =
            self.replies.pending.front()
        else {
            return None;
        };
        if affected > max {
            let asks_next = self.gate.note_undone(&run.decision.text, affected, cx.now);
            return Some(CutoffReason::Affected {
                max,
                along: run.decision.facts.along,
                asks_next,
            });
        }
        (suspended && changes_rows(&run.decision.facts)).then_some(CutoffReason::Uncounted)
    }

    /// Makes the server fail the transaction after an Execute that completed but exceeded a limit
    /// (E4).
    fn refuse_completed(&mut self, cx: &mut StepContext<'_>) {
        if let Some(meter) = &mut self.usage.meter {
            meter.stage = MeterStage::Refused;
        }
        if let Some(PendingReply::Execute(run)) = self.replies.pending.pop_front() {
            let out = cx.out.control();
            write::parse(
                crate::session::protocol::extended_query::REFUSED_NAME,
                write::REFUSED_TEXT,
                &[],
                out,
            );
            write::bare(b'H', out);
            self.replies.pending.push_front(PendingReply::Parse(UndoRecord::Nothing, Some(run)));
        }
    }

    /// Handles ReadyForQuery for a metered query. `Drop` means that the edge has more to send
    /// before the client sees it.
    pub(crate) fn meter_ready(&mut self, body: &[u8], cx: &mut StepContext<'_>) -> FrameAction {
        let Some(meter) = &mut self.usage.meter else { return FrameAction::Pass };
        let failed = match self.replies.pending.front() {
            Some(PendingReply::Query(run)) => run.sqlstate.is_some(),
            _ => return FrameAction::Pass,
        };
        if meter.stage == MeterStage::Cut && !failed {
            meter.stage = MeterStage::Refused;
            write::query(write::REFUSED_TEXT, cx.out.control());
            return FrameAction::Drop;
        }
        self.wrap_up(body, cx)
    }

    /// Fails a COPY FROM STDIN that starts in a query which already exceeded a limit, so that the
    /// server does not wait for data.
    pub(crate) fn meter_copy_in(&mut self, cx: &mut StepContext<'_>) -> FrameAction {
        match &self.usage.meter {
            Some(meter) if meter.stage != MeterStage::Counting => {
                write::framed(b'f', cx.out.control(), |out| out.extend_from_slice(b"\0"));
                FrameAction::Drop
            }
            _ => FrameAction::Pass,
        }
    }

    /// Charges the rows and bytes sent so far to the budgets, and reloads their balances to include
    /// other sessions' usage.
    pub(crate) fn charge(&mut self, cx: &StepContext<'_>) {
        let rows = self.usage.rows_seen.saturating_sub(self.usage.rows_charged);
        let bytes = self.usage.bytes_to_client.saturating_sub(self.usage.bytes_charged);
        (self.usage.rows_charged, self.usage.bytes_charged) =
            (self.usage.rows_seen, self.usage.bytes_to_client);
        if self.usage.counting && (rows > 0 || bytes > 0) {
            // A statement with a budget runs alone, so all of this usage belongs to it.
            let budgets = self.usage.meter.as_ref().map_or(&[][..], |meter| &meter.limits.budgets);
            self.gate.charge(cx.now, (rows, bytes), budgets);
        }
        if let Some(meter) = self.usage.meter.as_mut().filter(|m| !m.limits.budgets.is_empty()) {
            meter.left = self.gate.left(&meter.limits.budgets, cx.now);
        }
    }

    /// Returns the reason and a hint if the limits on a data-changing statement cannot be enforced
    /// in this form.
    pub(crate) fn unboundable(
        &self,
        facts: &StatementFacts,
        limits: &Limits,
    ) -> Option<(&'static str, &'static str)> {
        let limited = limits.rows_affected_max.is_some() || limits.counts_rows();
        let is_delegated = || limits.budgets.iter().any(|it| it.span == BudgetWindow::Delegation);
        if !limited || !(changes_rows(facts) || fills_table(facts) && is_delegated()) {
            return None;
        }
        let transacts = facts.kinds.contains(&StatementKind::Transaction);
        if transacts && facts.statements > 1 {
            return Some((
                "changed rows cannot be counted in a query string that begins or ends a transaction",
                "send BEGIN and COMMIT by themselves",
            ));
        }
        None
    }

    /// Returns true if a simple query must be wrapped in a transaction, so that it can be rolled
    /// back.
    pub(crate) fn needs_wrap(&self, facts: &StatementFacts) -> bool {
        // The server must still reject DECLARE without HOLD outside a transaction.
        let ends = |cursor: &CursorUse| matches!(cursor, CursorUse::Declare { hold: false, .. });
        self.replies.transaction == TransactionStatus::Idle
            && (changes_rows(facts)
                || facts.rows.copies == ValueRetention::Kept
                || changes_and_returns(facts))
            && !facts.cursors.iter().any(ends)
            && !ends_transactions(facts)
            // The edge must not commit a transaction that the query itself begins.
            && !facts.kinds.contains(&StatementKind::Transaction)
    }

    /// Returns true if a client message must wait for the metered statement to finish.
    pub(crate) fn holds_back(&self, tag: u8) -> bool {
        self.usage.runs_alone()
            && self.replies.copy_in == CopyInState::No
            && !matches!(tag, b'd' | b'c' | b'f' | b'H')
    }
}

impl StatementMeter {
    /// Counts one row of `bytes`. Returns the limit that it exceeds, if any.
    fn take(&mut self, bytes: u64) -> Option<CutoffReason> {
        let (rows, sum) = (self.rows + 1, self.bytes.saturating_add(bytes));
        if self.rows_left.is_some_and(|max| rows > max) {
            return Some(CutoffReason::Rows(self.limits.rows_max.unwrap_or(rows)));
        }
        if self.bytes_left.is_some_and(|max| sum > max) {
            return Some(CutoffReason::Bytes(self.limits.bytes_max.unwrap_or(sum)));
        }
        if let Some(position) = use_up(&mut self.left.rows, 1) {
            return Some(CutoffReason::Budget("rows", self.limits.budgets.get(position).cloned()));
        }
        if let Some(position) = use_up(&mut self.left.bytes, bytes) {
            return Some(CutoffReason::Budget("bytes", self.limits.budgets.get(position).cloned()));
        }
        (self.rows, self.bytes) = (rows, sum);
        None
    }
}

/// Subtracts `amount` from a budget. Returns the budget's position if the balance is too small.
fn use_up(rest: &mut Option<BudgetBalance>, amount: u64) -> Option<usize> {
    let rest = rest.as_mut()?;
    match rest.left.checked_sub(amount) {
        Some(left) => {
            rest.left = left;
            None
        }
        None => Some(rest.position),
    }
}

fn least(a: Option<u64>, b: Option<u64>) -> Option<u64> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (one, other) => one.or(other),
    }
}

/// Returns the number of changed rows in a command tag.
pub(crate) fn rows_affected(tag: &[u8]) -> u64 {
    let changes = [&b"INSERT "[..], b"UPDATE ", b"DELETE ", b"MERGE ", b"COPY "];
    if changes.iter().any(|word| tag.starts_with(word)) { frame::rows_of_tag(tag) } else { 0 }
}
