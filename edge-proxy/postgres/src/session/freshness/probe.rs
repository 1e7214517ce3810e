//! Probes are the edge's own queries on the client's connection. They read the session's name
//! resolution state and its uncommitted DDL. The client does not see their results.

use std::sync::LazyLock;

use writ_enforcement::EndReason;
use writ_model::{StatementFacts, StatementKind, Verdict, sqlstate};

use super::{CatalogReloadState, FreshnessTracker};
use crate::catalog::{
    ASK_PLAINLY, BACK_TO_MARK, DROP_MARK, NAMES_QUERY, OWN_CATALOG_QUERY, PRINT_AS_BEFORE,
    PRINT_PLAINLY, SET_MARK, parse_names,
};
use crate::gate::{Gate, LocalCatalogResult};
use crate::outbox::Effect;
use crate::session::limits::approved_rows;
use crate::session::login_change::transfer;
use crate::session::masking::screening::ScreeningState;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{PostgresEnforcer, ReplyHandler, Session, StatementDecider, StepContext};
use crate::wire::{frame, write};

pub(crate) const PROBE: &[u8] = b"writ_probe";

/// The number of replies to each probe statement: one each for Parse, Bind, Execute and two Closes.
pub(crate) const REPLIES: usize = 5;

/// The SQLSTATE of a statement that was cancelled.
const CANCELLED: &[u8] = b"57014";
/// The SQLSTATEs of a probe that conflicted with another session: a deadlock, the client's
/// `lock_timeout`, and a relation that was dropped while its definition was being read.
const DISTURBED: [&[u8]; 3] = [b"40P01", b"55P03", b"XX000"];
/// The maximum number of retries of a probe.
const PROBES_CANCELLED_MAX: u8 = 3;
/// The maximum length in bytes of SQL that is checked for using no names. Such statements are
/// short.
const NAMELESS_BYTES_MAX: usize = 512;

/// The statements that read the session-local catalog in the middle of an extended-query series.
static IN_SERIES: LazyLock<[&str; 3]> =
    LazyLock::new(|| [PRINT_PLAINLY, &OWN_CATALOG_QUERY, PRINT_AS_BEFORE]);
/// The statements that read the session-local catalog in a transaction block.
static IN_BLOCK: LazyLock<[&str; 5]> =
    LazyLock::new(|| [SET_MARK, ASK_PLAINLY, &OWN_CATALOG_QUERY, BACK_TO_MARK, DROP_MARK]);

/// A probe in flight.
#[derive(Debug)]
pub(crate) struct Probe {
    what: ProbeKind,
    /// The statements that it runs.
    texts: &'static [&'static str],
    /// One row from each statement that returns one.
    rows: Vec<Vec<u8>>,
    answered: usize,
    /// True if the probe must be retried after a cancel request, the client's `statement_timeout`
    /// or a conflict.
    cancelled: bool,
}

impl Probe {
    /// Creates a probe whose statements are prepared only to take their locks, and return nothing.
    pub(crate) fn lock() -> Self {
        Self { what: ProbeKind::Lock, texts: &[], rows: vec![], answered: 0, cancelled: false }
    }

    /// Creates a probe that reads the counts of changed rows.
    pub(crate) fn row_counts() -> Self {
        Self { what: ProbeKind::RowCounts, ..Self::lock() }
    }

    /// Creates a probe that reads or restores the session's state when it changes its login.
    pub(crate) fn login_change() -> Self {
        Self { what: ProbeKind::LoginChange, ..Self::lock() }
    }

    pub(crate) fn counts_rows(&self) -> bool {
        self.what == ProbeKind::RowCounts
    }

    pub(crate) fn locks(&self) -> bool {
        self.what == ProbeKind::Lock
    }

    /// Returns true if the probe's savepoint has been created.
    fn is_marked(&self) -> bool {
        self.what != ProbeKind::Undo && self.texts.contains(&SET_MARK) && self.answered > 0
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProbeKind {
    Names,
    Catalog,
    /// Rolls the client's transaction back to the savepoint after a failed probe.
    Undo,
    /// Locks the objects that an approved statement uses.
    Lock,
    /// Reads the rows that the transaction has changed.
    RowCounts,
    /// Carries the session's state to a connection of another login.
    LoginChange,
    /// Checks whether the tables and columns that a deployment drops hold data.
    Data,
}

impl ProbeKind {
    /// Returns the probe's statements. In a transaction block they run in a savepoint. Otherwise
    /// their locks, including those on the base relations of views, would block other sessions' DDL
    /// until the transaction ends.
    fn texts(self, in_block: bool) -> &'static [&'static str] {
        match (self, in_block) {
            (ProbeKind::Names, false) => &[NAMES_QUERY],
            (ProbeKind::Names, true) => &[SET_MARK, NAMES_QUERY, BACK_TO_MARK, DROP_MARK],
            (ProbeKind::Catalog, false) => &*IN_SERIES,
            (ProbeKind::Catalog, true) => &*IN_BLOCK,
            (ProbeKind::Undo, _) => &[BACK_TO_MARK, DROP_MARK],
            (
                ProbeKind::Lock | ProbeKind::RowCounts | ProbeKind::LoginChange | ProbeKind::Data,
                _,
            ) => &[],
        }
    }

    /// Returns the index of the row that has the result.
    fn answer(self) -> usize {
        match self {
            ProbeKind::Names
            | ProbeKind::Undo
            | ProbeKind::Lock
            | ProbeKind::RowCounts
            | ProbeKind::LoginChange
            | ProbeKind::Data => 0,
            ProbeKind::Catalog => 1,
        }
    }
}

/// Writes the messages that run `text` under a name, and close it again.
pub(crate) fn write_probe(name: &[u8], text: &str, out: &mut bytes::BytesMut) {
    write::parse(name, text.as_bytes(), &[], out);
    write::bind_plain(name, name, out);
    write::execute(name, out);
    write::close(b'P', name, out);
    write::close(b'S', name, out);
}

/// Sends the statements of a probe, and expects their replies.
fn send(
    freshness: &FreshnessTracker,
    texts: &[&str],
    in_series: bool,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) {
    let out = cx.out.control();
    // A failed probe leaves its statement and portal open, because the server skipped its
    // Closes.
    let left = freshness.probes_cancelled > 0;
    if left {
        write::close(b'P', PROBE, out);
        write::close(b'S', PROBE, out);
    }
    texts.iter().for_each(|text| write_probe(PROBE, text, out));
    // In the middle of a series, Sync would end the client's implicit transaction: Flush does not.
    write::bare(if in_series { b'H' } else { b'S' }, out);
    for _ in 1..REPLIES * texts.len() + 2 * usize::from(left) {
        replies.pending.push_back(PendingReply::Own { last: false });
    }
    replies.pending.push_back(PendingReply::Own { last: in_series });
    if !in_series {
        replies.pending.push_back(PendingReply::OwnSync);
    }
}

/// Starts the probe of a deployment's guard. No reply may be pending.
pub(in crate::session) fn ask_for_data(
    freshness: &mut FreshnessTracker,
    query: &str,
    replies: &mut ReplyTracker,
    enforcer: &PostgresEnforcer,
    cx: &mut StepContext<'_>,
) {
    let in_series = replies.series_open || freshness.has_locks_to_keep(replies, enforcer);
    send(freshness, &[query], in_series, replies, cx);
    freshness.probe = Some(Probe { what: ProbeKind::Data, ..Probe::lock() });
}

/// Returns true if a probe statement returns a row.
fn yields_row(text: &str) -> bool {
    !matches!(text, SET_MARK | BACK_TO_MARK | DROP_MARK)
}

/// Returns true if a statement resolves no names and runs no code. With `locks`, this includes
/// LOCK, which resolves names but runs nothing.
pub(in crate::session) fn is_nameless(facts: &StatementFacts, locks: bool) -> bool {
    use StatementKind as K;
    let nameless = |kind: &K| match kind {
        K::Transaction | K::Set | K::Notify | K::Empty => true,
        K::Lock => locks,
        _ => false,
    };
    facts.opaque.is_empty() && facts.kinds.iter().all(nameless)
}

/// The readiness of the session to decide a statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DecisionReadiness {
    Yes,
    Wait,
}

impl<G: Gate> Session<G> {
    fn probe_failed(&mut self, reason: &str, cx: &mut StepContext<'_>) {
        let what = match self.freshness.probe.as_ref().map(|probe| probe.what) {
            Some(ProbeKind::Data) => "the tables that the deployment drops",
            _ => "the session's name resolution state",
        };
        let text = format!("cannot decide statements because {what} could not be read: {reason}");
        self.end_with(sqlstate::UNAVAILABLE, &text, EndReason::Unavailable, cx);
    }
}

impl<G: Gate> StatementDecider<'_, G> {
    /// Brings the name resolution state and the catalog up to date before a statement is decided,
    /// probing the server if necessary.
    pub(crate) fn ready_to_rule(
        &mut self,
        text: Option<&[u8]>,
        cx: &mut StepContext<'_>,
    ) -> DecisionReadiness {
        let Session { freshness, .. } = self.session;
        if freshness.probe.is_some() || freshness.stale.awaiting_database {
            return DecisionReadiness::Wait;
        }
        if freshness.reading == CatalogReloadState::Failed {
            // The current statement is refused, and the next one retries the reload.
            return DecisionReadiness::Yes;
        }
        if self.session.freshness.stale.catalog_in_transaction {
            // The session-local catalog is a snapshot, and the transaction may stay open for hours.
            if !self.session.fresh(cx) {
                return DecisionReadiness::Wait;
            }
            let changed = self.session.gate.own_catalog_is_outdated();
            self.session.freshness.stale.catalog |=
                self.session.freshness.ask_again(changed, cx.now);
        }
        let own = self.session.freshness.stale.names || self.session.freshness.stale.catalog;
        if has_temporary_relations(&self.session.gate) {
            // E5: the code behind temporary relations depends on definitions that other sessions
            // can change, so both must be read for the same state.
            if !self.session.fresh(cx) {
                return DecisionReadiness::Wait;
            }
            let changed = self.session.gate.stamp() != self.session.freshness.named_at;
            self.session.freshness.stale.names |= self.session.freshness.ask_again(changed, cx.now);
        }
        let Session { gate, enforcer, protocol, freshness, masking, .. } = self.session;
        if !(freshness.stale.names || freshness.stale.catalog)
            || protocol.replies.transaction == TransactionStatus::Failed
        {
            // In a failed transaction the server rejects probes, and runs only statements that end
            // it.
            return DecisionReadiness::Yes;
        }
        if text.is_some_and(|text| {
            needs_no_answer(gate, text, own, &protocol.replies, &mut masking.screening, cx)
        }) {
            freshness.stale.names &= own;
            return DecisionReadiness::Yes;
        }
        if !protocol.replies.pending.is_empty() {
            protocol.replies.flush(cx);
            return DecisionReadiness::Wait;
        }
        if protocol.replies.skipping {
            return DecisionReadiness::Yes;
        }
        if freshness.stale.names {
            freshness.ask_server(ProbeKind::Names, &mut protocol.replies, enforcer, cx);
        } else if protocol.replies.transaction == TransactionStatus::Open
            || protocol.replies.series_open
        {
            freshness.ask_server(ProbeKind::Catalog, &mut protocol.replies, enforcer, cx);
        } else {
            freshness.stale.catalog = false;
            freshness.stale.awaiting_database = true;
            freshness.reading = CatalogReloadState::Own;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
        DecisionReadiness::Wait
    }
}

impl<G: Gate> ReplyHandler<'_, G> {
    /// Handles one reply to a probe.
    pub(crate) fn probe_reply(&mut self, tag: u8, body: &[u8], cx: &mut StepContext<'_>) {
        let Session { enforcer, protocol, freshness, .. } = self.session;
        match tag {
            b'D' => {
                if let Some(probe) = &mut freshness.probe {
                    probe.rows.push(body.to_vec());
                }
            }
            b'1' | b'2' | b'3' | b'C' => {
                let last = matches!(
                    protocol.replies.pending.pop_front(),
                    Some(PendingReply::Own { last: true })
                );
                if let Some(probe) = &mut freshness.probe {
                    probe.answered += usize::from(tag == b'C');
                }
                if last {
                    self.probe_done(cx);
                }
            }
            b'E' if freshness.is_locking() => {
                freshness.lock_failed(body, &mut protocol.replies, enforcer, cx)
            }
            b'E' => {
                let code = frame::error_field(body, b'C').unwrap_or_default();
                if freshness.asks_again(code, &mut protocol.replies) {
                    return;
                }
                let code = String::from_utf8_lossy(code).into_owned();
                self.session.probe_failed(&format!("the database refused with {code}"), cx);
            }
            _ => {}
        }
    }

    /// Applies the result of a completed probe.
    pub(crate) fn probe_done(&mut self, cx: &mut StepContext<'_>) {
        let Session { gate, enforcer, protocol, freshness, changes, .. } = self.session;
        let asked = freshness.probe.take();
        if asked.as_ref().is_some_and(Probe::locks) {
            return;
        }
        if let Some(probe) = asked.as_ref().filter(|probe| probe.counts_rows()) {
            return approved_rows::on_row(self.session, probe.rows.last().map(Vec::as_slice), cx);
        }
        if let Some(probe) = asked.as_ref().filter(|probe| probe.what == ProbeKind::Data) {
            return changes.data_check.on_row(probe.rows.last().map(Vec::as_slice));
        }
        if let Some(probe) = asked.as_ref().filter(|probe| probe.what == ProbeKind::LoginChange) {
            return match probe.cancelled {
                true => self.session.probe_failed("the query was cancelled", cx),
                false => transfer::on_rows(self.session, &probe.rows, cx),
            };
        }
        if let Some(probe) = asked.as_ref().filter(|probe| probe.cancelled) {
            if probe.is_marked() {
                freshness.ask_server(ProbeKind::Undo, &mut protocol.replies, enforcer, cx);
            }
            return;
        }
        let undone =
            |probe: &Probe| probe.what == ProbeKind::Undo && probe.answered == probe.texts.len();
        if asked.as_ref().is_some_and(undone) {
            return;
        }
        freshness.probes_cancelled = 0;
        let complete = |probe: &Probe| {
            let rows = probe.texts.iter().filter(|text| yields_row(text)).count();
            probe.answered == probe.texts.len() && probe.rows.len() == rows
        };
        let answer = asked.filter(complete).and_then(|Probe { what, mut rows, .. }| {
            (what.answer() < rows.len()).then(|| (what, rows.swap_remove(what.answer())))
        });
        let Some((what, row)) = answer else {
            self.session.probe_failed("the database gave no answer", cx);
            return;
        };
        let taken = frame::data_row(&row)
            .ok_or_else(|| "the answer is malformed".to_owned())
            .and_then(|columns| freshness.take_answer(what, &columns, gate, protocol, cx));
        if let Err(reason) = taken {
            self.session.probe_failed(&reason, cx);
        } else if what == ProbeKind::Catalog
            && freshness.ask_again(gate.own_catalog_has_more(), cx.now)
        {
            // Reload the shared catalog first, so that tables just created by other sessions are
            // classified.
            freshness.stale.awaiting_database = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
    }
}

impl FreshnessTracker {
    /// Returns true if the cached name resolution state is certainly current.
    /// [`Session::ready_to_rule`] does the full check.
    #[inline]
    pub(crate) fn knows_names(&self, gate: &impl Gate) -> bool {
        let FreshnessTracker { stale, probe, .. } = self;
        !(stale.names || stale.catalog || stale.catalog_in_transaction || stale.awaiting_database)
            && probe.is_none()
            && !has_temporary_relations(gate)
    }

    fn ask_server(
        &mut self,
        what: ProbeKind,
        replies: &mut ReplyTracker,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        let in_series = replies.series_open || self.has_locks_to_keep(replies, enforcer);
        // In the middle of a series, the transaction block may already have ended. An implicit
        // transaction lasts only until Sync.
        let texts = what.texts(replies.transaction == TransactionStatus::Open && !in_series);
        send(self, texts, in_series, replies, cx);
        self.probe = Some(Probe { what, texts, rows: vec![], answered: 0, cancelled: false });
    }

    /// Schedules a retry of a probe that was cancelled or hit a conflict, and returns true if it
    /// did. A late client cancel can hit a probe. A retry is safe outside a transaction, and inside
    /// a block after the savepoint.
    fn asks_again(&mut self, code: &[u8], replies: &mut ReplyTracker) -> bool {
        let to_sync =
            replies.pending.iter().any(|pending| matches!(pending, PendingReply::OwnSync));
        let idle = replies.transaction == TransactionStatus::Idle;
        let Some(probe) = self.probe.as_mut().filter(|_| to_sync) else { return false };
        let again = match idle {
            true => code == CANCELLED,
            false => probe.is_marked() && (code == CANCELLED || DISTURBED.contains(&code)),
        };
        if !again || self.probes_cancelled >= PROBES_CANCELLED_MAX {
            return false;
        }
        probe.cancelled = true;
        self.probes_cancelled += 1;
        // The server skips the rest of the probe until Sync.
        while matches!(replies.pending.front(), Some(PendingReply::Own { .. })) {
            replies.pending.pop_front();
        }
        true
    }

    fn take_answer(
        &mut self,
        what: ProbeKind,
        columns: &[Option<&[u8]>],
        gate: &mut impl Gate,
        protocol: &mut ProtocolState,
        cx: &StepContext<'_>,
    ) -> Result<(), String> {
        match what {
            ProbeKind::Names => {
                let names = parse_names(columns).map_err(|e| e.to_string())?;
                protocol.note_charset(&names.client_encoding);
                gate.set_names(names.into());
                self.stale.names = false;
                self.named_at = gate.stamp();
            }
            ProbeKind::Catalog => {
                let json = columns.first().copied().flatten().ok_or("the answer is empty")?;
                let begun = self.begun.moment(cx.now);
                gate.set_own_catalog(Some(LocalCatalogResult { json, begun }))?;
                self.stale.catalog = false;
            }
            ProbeKind::Undo
            | ProbeKind::Lock
            | ProbeKind::RowCounts
            | ProbeKind::LoginChange
            | ProbeKind::Data => {}
        }
        Ok(())
    }
}

pub(crate) fn has_temporary_relations(gate: &impl Gate) -> bool {
    !gate.names().temp_relations.is_empty()
}

/// Returns true if a statement can be decided without a probe, however old the cached state is.
///
/// A probe would take the transaction's snapshot. SET TRANSACTION would then fail, and LOCK
/// would come too late. `own` means that this session changed name resolution, as opposed to
/// other sessions changing definitions.
fn needs_no_answer(
    gate: &mut impl Gate,
    text: &[u8],
    own: bool,
    replies: &ReplyTracker,
    screening: &mut ScreeningState,
    cx: &StepContext<'_>,
) -> bool {
    let begun = replies.transaction == TransactionStatus::Open || replies.series_open;
    if screening.taken().is_some_and(|taken| taken.runs_at_commit()) {
        return false;
    }
    // The meaning of backslashes and of non-ASCII bytes is part of the stale state.
    if !begun || text.len() > NAMELESS_BYTES_MAX || text.contains(&b'\\') || !text.is_ascii() {
        return false;
    }
    let decision = gate.rule(text, cx.now);
    // C4: an approval must be based on current name resolution.
    let held = matches!(decision.policy.verdict, Verdict::Hold(_));
    !held && is_nameless(&decision.facts, !own)
}
