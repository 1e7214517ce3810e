//! Probes are the edge's own queries on the client's connection. They read the session's name
//! resolution state and its uncommitted DDL. The client does not see their results.

use std::sync::LazyLock;

use writ_enforcement::EndReason;
use writ_model::{StatementFacts, StatementKind, Timestamp, Verdict, sqlstate};

use super::{CatalogReloadState, FreshnessTracker};
use crate::catalog::{
    APPLY_PROBE_SETTINGS_SQL, CREATE_SAVEPOINT_SQL, LOCAL_CATALOG_QUERY, NAME_RESOLUTION_QUERY,
    RELEASE_SAVEPOINT_SQL, RESTORE_SETTINGS_SQL, ROLLBACK_TO_SAVEPOINT_SQL,
    SAVE_AND_APPLY_SETTINGS_SQL, parse_name_resolution_row,
};
use crate::gate::{Gate, LocalCatalogResult};
use crate::outbox::Effect;
use crate::session::ending::SessionEnd;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{PostgresEnforcer, Session, StepContext};
use crate::wire::frame::{self, client_tag, target_kind};
use crate::wire::write;

pub(crate) const PROBE_STATEMENT_NAME: &[u8] = b"writ_probe";

/// The number of replies to each probe statement: one each for Parse, Bind, Execute and two Closes.
pub(crate) const REPLIES_PER_PROBE_STATEMENT: usize = 5;

/// The SQLSTATE of a statement that was cancelled.
const CANCELLED_SQLSTATE: &[u8] = b"57014";
/// The SQLSTATEs of a probe that conflicted with another session: a deadlock, the client's
/// `lock_timeout`, and a relation that was dropped while its definition was being read.
const CONFLICT_SQLSTATES: [&[u8]; 3] = [b"40P01", b"55P03", b"XX000"];
/// The maximum number of retries of a probe.
const PROBE_RETRIES_MAX: u8 = 3;
/// The maximum length in bytes of SQL that is checked for using no names. Such statements are
/// short.
const SKIP_PROBE_SQL_BYTES_MAX: usize = 512;

/// The statements that read the session-local catalog in the middle of an extended-query series.
static CATALOG_PROBE_IN_SERIES: LazyLock<[&str; 3]> =
    LazyLock::new(|| [SAVE_AND_APPLY_SETTINGS_SQL, &LOCAL_CATALOG_QUERY, RESTORE_SETTINGS_SQL]);
/// The statements that read the session-local catalog in a transaction block.
static CATALOG_PROBE_IN_TX_BLOCK: LazyLock<[&str; 5]> = LazyLock::new(|| {
    [
        CREATE_SAVEPOINT_SQL,
        APPLY_PROBE_SETTINGS_SQL,
        &LOCAL_CATALOG_QUERY,
        ROLLBACK_TO_SAVEPOINT_SQL,
        RELEASE_SAVEPOINT_SQL,
    ]
});

/// A probe in flight.
#[derive(Debug)]
pub(crate) struct Probe {
    kind: ProbeKind,
    /// The statements that it runs.
    statements: &'static [&'static str],
    /// One row from each statement that returns one.
    rows: Vec<Vec<u8>>,
    answer_count: usize,
    /// True if the probe must be retried after a cancel request, the client's `statement_timeout`
    /// or a conflict.
    needs_retry: bool,
}

impl Probe {
    /// Creates a probe whose statements are prepared only to take their locks, and return nothing.
    pub(crate) fn for_locks() -> Self {
        Self {
            kind: ProbeKind::Lock,
            statements: &[],
            rows: vec![],
            answer_count: 0,
            needs_retry: false,
        }
    }

    /// Creates a probe that reads the counts of changed rows.
    pub(crate) fn for_row_counts() -> Self {
        Self { kind: ProbeKind::RowCounts, ..Self::for_locks() }
    }

    /// Creates a probe that reads or restores the session's state when it changes its login.
    pub(crate) fn for_login_change() -> Self {
        Self { kind: ProbeKind::LoginChange, ..Self::for_locks() }
    }

    pub(crate) fn kind(&self) -> ProbeKind {
        self.kind
    }

    pub(crate) fn rows(&self) -> &[Vec<u8>] {
        &self.rows
    }

    pub(crate) fn needs_retry(&self) -> bool {
        self.needs_retry
    }

    pub(crate) fn add_row(&mut self, body: &[u8]) {
        self.rows.push(body.to_vec());
    }

    pub(crate) fn count_completed_statement(&mut self) {
        self.answer_count += 1;
    }

    pub(crate) fn counts_rows(&self) -> bool {
        self.kind == ProbeKind::RowCounts
    }

    pub(crate) fn takes_locks(&self) -> bool {
        self.kind == ProbeKind::Lock
    }

    /// Returns true if the probe's savepoint has been created.
    fn has_savepoint(&self) -> bool {
        self.kind != ProbeKind::Undo
            && self.statements.contains(&CREATE_SAVEPOINT_SQL)
            && self.answer_count > 0
    }

    /// Returns true if every statement has completed, and the row with the result has arrived.
    fn has_full_answer(&self) -> bool {
        let expected_rows = self.statements.iter().filter(|text| yields_row(text)).count();
        self.answer_count == self.statements.len()
            && self.rows.len() == expected_rows
            && self.kind.result_row_index() < expected_rows
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeKind {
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
    fn statements(self, in_block: bool) -> &'static [&'static str] {
        match (self, in_block) {
            (ProbeKind::Names, false) => &[NAME_RESOLUTION_QUERY],
            (ProbeKind::Names, true) => &[
                CREATE_SAVEPOINT_SQL,
                NAME_RESOLUTION_QUERY,
                ROLLBACK_TO_SAVEPOINT_SQL,
                RELEASE_SAVEPOINT_SQL,
            ],
            (ProbeKind::Catalog, false) => &*CATALOG_PROBE_IN_SERIES,
            (ProbeKind::Catalog, true) => &*CATALOG_PROBE_IN_TX_BLOCK,
            (ProbeKind::Undo, _) => &[ROLLBACK_TO_SAVEPOINT_SQL, RELEASE_SAVEPOINT_SQL],
            (
                ProbeKind::Lock | ProbeKind::RowCounts | ProbeKind::LoginChange | ProbeKind::Data,
                _,
            ) => &[],
        }
    }

    /// Returns the index of the row that has the result.
    fn result_row_index(self) -> usize {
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
pub(crate) fn encode_probe_messages(name: &[u8], text: &str, out: &mut bytes::BytesMut) {
    write::parse_frame(name, text.as_bytes(), &[], out);
    write::bind_without_values(name, name, out);
    write::execute_frame(name, out);
    write::close_frame(b'P', name, out);
    write::close_frame(b'S', name, out);
}

/// Sends a "probe": the edge's own SQL statements `texts`, on the client's connection. Each reply
/// is queued in `replies` as the edge's own, so that the client does not see it.
///
/// `in_series` is true if the client has sent extended-query messages without a Sync yet. They form
/// an implicit transaction, which the probe must not end.
fn send_probe(
    freshness: &FreshnessTracker,
    texts: &[&str],
    in_series: bool,
    replies: &mut ReplyTracker,
    cx: &mut StepContext<'_>,
) {
    let out = cx.out.control_buffer();
    let mut reply_count = 0;

    // A failed probe leaves its statement and portal open, because the server skipped its Closes.
    if freshness.probes_cancelled > 0 {
        write::close_frame(target_kind::PORTAL, PROBE_STATEMENT_NAME, out);
        write::close_frame(target_kind::STATEMENT, PROBE_STATEMENT_NAME, out);
        reply_count += 2;
    }

    for text in texts {
        encode_probe_messages(PROBE_STATEMENT_NAME, text, out);
        reply_count += REPLIES_PER_PROBE_STATEMENT;
    }

    // Queue all replies but one. The final one is queued below, because without a Sync it must be
    // marked as the end of the probe.
    for _ in 1..reply_count {
        replies.pending.push_back(PendingReply::Own { last: false });
    }

    if in_series {
        // Sync would end the client's implicit transaction. Flush does not, and it has no reply.
        write::empty_frame(client_tag::FLUSH, out);
        replies.pending.push_back(PendingReply::Own { last: true });
    } else {
        write::empty_frame(client_tag::SYNC, out);
        replies.pending.push_back(PendingReply::Own { last: false });
        replies.pending.push_back(PendingReply::OwnSync);
    }
}

/// Starts the probe of a deployment's guard. No reply may be pending.
pub(in crate::session) fn start_data_loss_probe(
    freshness: &mut FreshnessTracker,
    query: &str,
    replies: &mut ReplyTracker,
    enforcer: &PostgresEnforcer,
    cx: &mut StepContext<'_>,
) {
    let in_series = replies.awaits_sync || freshness.holds_locks_in_implicit_tx(replies, enforcer);
    send_probe(freshness, &[query], in_series, replies, cx);
    freshness.probe = Some(Probe { kind: ProbeKind::Data, ..Probe::for_locks() });
}

/// Returns true if a probe statement returns a row.
fn yields_row(text: &str) -> bool {
    !matches!(text, CREATE_SAVEPOINT_SQL | ROLLBACK_TO_SAVEPOINT_SQL | RELEASE_SAVEPOINT_SQL)
}

/// Returns true if a statement resolves no names and runs no code. With `locks`, this includes
/// LOCK, which resolves names but runs nothing.
pub(in crate::session) fn resolves_no_names(facts: &StatementFacts, locks: bool) -> bool {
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
    /// Makes sure that the edge knows what the names in the next statement refer to. That depends
    /// on the session's role, search path and temporary tables (its "names"), and on the catalog.
    /// If either is stale, this starts to read it, usually with a "probe": the edge's own query.
    ///
    /// Returns `Yes` if the statement can be decided now, and `Wait` if this must be called again
    /// later or the session has ended. `text` is the statement's SQL, if it is known.
    pub(crate) fn refresh_names_and_catalog(
        &mut self,
        text: Option<&[u8]>,
        cx: &mut StepContext<'_>,
    ) -> DecisionReadiness {
        let Session { gate, enforcer, protocol, freshness, masking, .. } = self;
        let replies = &mut protocol.replies;
        if freshness.probe.is_some() || freshness.stale.awaiting_reload {
            return DecisionReadiness::Wait;
        }
        // After a failed reload, the current statement is refused and the next one tries again.
        if freshness.reload == CatalogReloadState::Failed {
            return DecisionReadiness::Yes;
        }

        // Update the stale flags for other sessions' DDL. Such DDL can change the code that this
        // session's temporary tables run, such as their triggers. The result is false if that is
        // the only possible reason for being stale.
        let staleness = freshness.note_changes_of_other_sessions(gate, enforcer, replies, cx.now);
        let is_stale_beyond_temp_code = match staleness {
            Ok(is_stale) => is_stale,
            Err(end) => {
                self.end(end, cx);
                return DecisionReadiness::Wait;
            }
        };

        // In a failed transaction the server rejects probes, and runs only statements that end it.
        let is_stale = freshness.stale.names || freshness.stale.catalog;
        if !is_stale || replies.stays_in_failed_block() {
            return DecisionReadiness::Yes;
        }

        // A statement that uses no names, such as COMMIT, needs no probe. The exception is a
        // session with a cursor whose functions would run at the commit.
        let retained = masking.screening.retained_data();
        let runs_code_at_commit = retained.is_some_and(|retained| retained.runs_code_at_commit());
        if !runs_code_at_commit
            && let Some(text) = text
            && can_skip_probe(gate, text, is_stale_beyond_temp_code, replies, cx)
        {
            // If only the code of temporary tables is in doubt, clear the flag. The check above
            // sets it again for the next statement.
            freshness.stale.names &= is_stale_beyond_temp_code;
            return DecisionReadiness::Yes;
        }

        freshness.start_reading_stale_state(replies, enforcer, cx)
    }
}

impl FreshnessTracker {
    /// Returns true if the cached name resolution state is certainly current.
    /// `Session::refresh_names_and_catalog` does the full check.
    #[inline]
    pub(crate) fn is_name_resolution_current(&self, gate: &impl Gate) -> bool {
        let FreshnessTracker { stale, probe, .. } = self;
        !(stale.names || stale.catalog || stale.catalog_in_transaction || stale.awaiting_reload)
            && probe.is_none()
            && !has_temporary_relations(gate)
    }

    /// Marks the state that other sessions may have changed as stale. Returns true if anything is stale for another reason
    /// than the code behind temporary relations.
    fn note_changes_of_other_sessions(
        &mut self,
        gate: &mut impl Gate,
        enforcer: &mut PostgresEnforcer,
        replies: &ReplyTracker,
        now: Timestamp,
    ) -> Result<bool, SessionEnd> {
        if self.stale.catalog_in_transaction {
            // The session-local catalog is a snapshot, and the transaction may stay open for hours.
            self.refresh_config(gate, enforcer, replies, now)?;
            let changed = gate.is_local_catalog_stale();
            self.stale.catalog |= self.should_probe_again(changed, now);
        }

        let own = self.stale.names || self.stale.catalog;
        if has_temporary_relations(gate) {
            // E5: the code behind temporary relations depends on definitions that other sessions
            // can change, so both must be read for the same state.
            self.refresh_config(gate, enforcer, replies, now)?;
            let changed = gate.version() != self.names_version;
            self.stale.names |= self.should_probe_again(changed, now);
        }
        Ok(own)
    }

    /// Starts to read whichever is out of date: the session's role and search path (its "names"),
    /// or else the catalog. A "probe" reads them with the edge's own query on the client's
    /// connection.
    ///
    /// Returns `Wait` if the current statement must wait, and `Yes` if it can be decided without
    /// them.
    #[inline]
    fn start_reading_stale_state(
        &mut self,
        replies: &mut ReplyTracker,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> DecisionReadiness {
        // A probe can be sent only after all earlier messages are answered.
        if !replies.pending.is_empty() {
            replies.flush(cx);
            return DecisionReadiness::Wait;
        }
        // After an error, the server ignores every message until Sync. That would include the
        // probe, and it includes the current statement.
        if replies.skipping_to_sync {
            return DecisionReadiness::Yes;
        }

        let is_in_transaction =
            replies.transaction == TransactionStatus::Open || replies.awaits_sync;
        if self.stale.names {
            self.start_probe(ProbeKind::Names, replies, enforcer, cx);
        } else if is_in_transaction {
            // Uncommitted DDL is visible only on the session's own connection.
            self.start_probe(ProbeKind::Catalog, replies, enforcer, cx);
        } else {
            // Committed DDL is read into the catalog that all sessions share.
            self.stale.catalog = false;
            self.stale.awaiting_reload = true;
            self.reload = CatalogReloadState::Own;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
        DecisionReadiness::Wait
    }

    fn start_probe(
        &mut self,
        kind: ProbeKind,
        replies: &mut ReplyTracker,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        let in_series = replies.awaits_sync || self.holds_locks_in_implicit_tx(replies, enforcer);
        // In the middle of a series, the transaction block may already have ended. An implicit
        // transaction lasts only until Sync.
        let statements =
            kind.statements(replies.transaction == TransactionStatus::Open && !in_series);
        send_probe(self, statements, in_series, replies, cx);
        self.probe =
            Some(Probe { kind, statements, rows: vec![], answer_count: 0, needs_retry: false });
    }

    /// Handles an error with the SQLSTATE `code` in a probe, which is the edge's own query on the
    /// client's connection. A probe can fail through no fault of its own: a late cancel request
    /// from the client can hit it, or it can conflict with another session.
    ///
    /// Returns true if the probe is marked to be sent again, and false if the error is final.
    pub(crate) fn schedule_probe_retry(&mut self, code: &[u8], replies: &mut ReplyTracker) -> bool {
        // A probe without a Sync of its own ran in the client's implicit transaction. The error has
        // aborted that transaction, which a retry cannot repair.
        let awaits_own_sync =
            replies.pending.iter().any(|pending| matches!(pending, PendingReply::OwnSync));
        if !awaits_own_sync {
            return false;
        }
        let Some(probe) = self.probe.as_mut() else { return false };

        // Outside a transaction, a cancelled probe can simply be repeated. Inside one, the error
        // must first be undone, which requires the probe's savepoint.
        let is_cancelled = code == CANCELLED_SQLSTATE;
        let is_conflict = CONFLICT_SQLSTATES.contains(&code);
        let can_retry = if replies.transaction == TransactionStatus::Idle {
            is_cancelled
        } else {
            probe.has_savepoint() && (is_cancelled || is_conflict)
        };
        if !can_retry || self.probes_cancelled >= PROBE_RETRIES_MAX {
            return false;
        }

        probe.needs_retry = true;
        self.probes_cancelled += 1;

        // The server skips the rest of the probe until Sync, so stop expecting those replies.
        while matches!(replies.pending.front(), Some(PendingReply::Own { .. })) {
            replies.pending.pop_front();
        }
        true
    }

    /// Returns the end of a session whose probe has failed for this `reason`.
    pub(crate) fn on_probe_failed(&self, reason: &str) -> SessionEnd {
        let what = match self.probe.as_ref().map(|probe| probe.kind) {
            Some(ProbeKind::Data) => "the tables that the deployment drops",
            _ => "the session's name resolution state",
        };
        let text = format!("cannot decide statements because {what} could not be read: {reason}");
        SessionEnd::error(sqlstate::UNAVAILABLE, &text, EndReason::Unavailable)
    }

    /// Handles the end of a probe: the edge's own query that reads the session's role and search
    /// path, or its view of the catalog. Passes the answer to `gate`, unless the probe must be
    /// retried.
    ///
    /// Fails if there is no usable answer, which ends the session.
    pub(crate) fn finish_freshness_probe(
        &mut self,
        probe: Option<Probe>,
        gate: &mut impl Gate,
        protocol: &mut ProtocolState,
        enforcer: &PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> Result<(), SessionEnd> {
        if let Some(probe) = &probe {
            // The stale flags are still set, so the probe will be sent again. If it failed inside
            // the client's transaction, an `Undo` probe first rolls back to its savepoint.
            if probe.needs_retry {
                if probe.has_savepoint() {
                    self.start_probe(ProbeKind::Undo, &mut protocol.replies, enforcer, cx);
                }
                return Ok(());
            }
            // A completed `Undo` probe has no answer to apply.
            if probe.kind == ProbeKind::Undo && probe.answer_count == probe.statements.len() {
                return Ok(());
            }
        }

        self.probes_cancelled = 0;
        let Some(Probe { kind, mut rows, .. }) = probe.filter(Probe::has_full_answer) else {
            return Err(self.on_probe_failed("the database gave no answer"));
        };

        let row = rows.swap_remove(kind.result_row_index());
        let Some(columns) = frame::read_data_row(&row) else {
            return Err(self.on_probe_failed("the answer is malformed"));
        };
        if let Err(reason) = self.apply_probe_result(kind, &columns, gate, protocol, cx) {
            return Err(self.on_probe_failed(&reason));
        }

        // The answer may have tables that other sessions have just created. Their sensitive columns
        // are identified only when the catalog shared by all sessions is reloaded, so request that.
        // `should_probe_again` limits how often this is repeated.
        if kind == ProbeKind::Catalog
            && self.should_probe_again(gate.has_unclassified_tables(), cx.now)
        {
            self.stale.awaiting_reload = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
        Ok(())
    }

    /// Passes the row that a probe has returned to the gate, and marks that state as current.
    /// Returns the reason if the row cannot be parsed.
    fn apply_probe_result(
        &mut self,
        kind: ProbeKind,
        columns: &[Option<&[u8]>],
        gate: &mut impl Gate,
        protocol: &mut ProtocolState,
        cx: &StepContext<'_>,
    ) -> Result<(), String> {
        match kind {
            ProbeKind::Names => {
                let names =
                    parse_name_resolution_row(columns).map_err(|error| error.to_string())?;
                protocol.set_probed_encoding(&names.client_encoding);
                gate.set_names(names.into());
                self.stale.names = false;
                self.names_version = gate.version();
            }
            // The only column has the whole catalog as JSON.
            ProbeKind::Catalog => {
                let json = columns.first().copied().flatten().ok_or("the answer is empty")?;
                let transaction_start = self.transaction_start.to_timestamp(cx.now);
                gate.set_local_catalog(Some(LocalCatalogResult { json, transaction_start }))?;
                self.stale.catalog = false;
            }
            // These probes read neither names nor the catalog.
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
fn can_skip_probe(
    gate: &mut impl Gate,
    text: &[u8],
    own: bool,
    replies: &ReplyTracker,
    cx: &StepContext<'_>,
) -> bool {
    let begun = replies.transaction == TransactionStatus::Open || replies.awaits_sync;
    // The meaning of backslashes and of non-ASCII bytes is part of the stale state.
    if !begun || text.len() > SKIP_PROBE_SQL_BYTES_MAX || text.contains(&b'\\') || !text.is_ascii()
    {
        return false;
    }
    let decision = gate.decide(text, cx.now);
    // C4: an approval must be based on current name resolution.
    let held = matches!(decision.policy.verdict, Verdict::Hold(_));
    !held && resolves_no_names(&decision.facts, !own)
}
