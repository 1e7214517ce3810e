//! Detects DDL that races with a statement in flight (E3).
//!
//! A statement may be sent just before DDL commits, or wait for that DDL's lock. It was then
//! decided against the old definitions, but the server runs it with the new ones. If this may have
//! happened, the result is withheld until the catalog is reloaded. It is released only if the
//! statement would still be forwarded with the same SQL.

use std::sync::Arc;

use writ_enforcement::{CutoffReason, DiagnosticMessage, StatementDecision};
use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::{DurationMs, StatementFacts, StatementKind, Timestamp, Verdict};

use crate::gate::{CatalogFreshness, Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::compact_timestamp::CompactTimestamp;
use crate::session::ending::SessionEnd;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::race_error::{ddl_race_error, end_on_ddl_race};
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::protocol::transaction_block::is_multi_statement_ending_tx;
use crate::session::{PostgresEnforcer, PostgresUsage, Session, StepContext};
use crate::wire::frame::{self, FrameScan, server_tag};
use writ_model::BasisDigest;

/// A statement that takes longer than this to start answering may have waited for a DDL lock, or
/// for earlier statements in its query string.
const FAST_REPLY_THRESHOLD: DurationMs = DurationMs(20);
/// A catalog check is worthwhile for a result that took this many times as long as a check does.
const REPLY_TO_CHECK_TIME_RATIO: u64 = 10;
/// A result that takes this long to start is always checked, because checks are slowest exactly
/// when DDL is running.
const SLOW_REPLY_THRESHOLD: DurationMs = DurationMs(500);

/// The current treatment of server replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum ReplyHandling {
    #[default]
    Pass,
    /// Replies are withheld while the catalog is checked.
    Looking,
    /// The client was sent an error. Replies are dropped until ReadyForQuery.
    Dropping,
}

/// Whether the result that the server is sending must be withheld.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum Withholding {
    No,
    /// The result waits for a catalog check.
    Yes,
    /// The caller must call `Session::discard_result_if_outdated` before it forwards the result.
    IfOutdated,
}

/// The way in which the client learns that its statement lost a race.
#[must_use]
enum RaceReport {
    /// Nothing is left to do.
    Done,
    /// The metered statement must be cancelled, and fail with this error.
    Cancel(Box<DiagnosticMessage>),
    /// The session must end.
    End(SessionEnd),
}

/// The state of this session's DDL that could invalidate other sessions' decisions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum OwnDdlState {
    #[default]
    No,
    /// The DDL is in an open transaction and is not visible to other sessions.
    Open,
    /// The end of the transaction is in flight, so the DDL may become visible at any moment.
    Ending,
}

/// The state of DDL race detection for a session.
#[derive(Debug, Default)]
pub(crate) struct DdlRaceDetector {
    /// A time at or before which all statements in flight were known to match the database's
    /// catalog.
    verified_at: CompactTimestamp,
    /// The time at which the last catalog check ended.
    resumed_at: CompactTimestamp,
    /// True if the next reply starts a statement's result, so the server has just resolved its
    /// names.
    at_result_start: bool,
    /// True if the statement runs user-defined functions, which can resolve names at any time.
    resolves_late: bool,
    /// True if the catalog was checked for the current result.
    pub(crate) catalog_checked: bool,
    stage: ReplyHandling,
    own_ddl: OwnDdlState,
    /// True if the last catalog check failed.
    check_failed: bool,
    /// True if a newer configuration was loaded while statements decided under the old one were in
    /// flight.
    config_refreshed: bool,
    /// True if such a load has changed the definitions that a statement with uncommitted DDL uses.
    has_changed_dependencies: bool,
    /// True if a change reports its outcome although its objects were redefined.
    pub(crate) has_lost_race: bool,
}

impl DdlRaceDetector {
    /// Returns true if the running statement calls functions that can resolve names at any time.
    pub(crate) fn resolves_names_at_run_time(&self) -> bool {
        self.resolves_late
    }

    /// Returns true before a result starts, and while it is withheld. Most checks happen then.
    #[inline]
    pub(crate) fn may_check_result(&self) -> bool {
        self.at_result_start || self.stage == ReplyHandling::Looking
    }

    #[inline]
    fn catalog_freshness(&self, gate: &impl Gate) -> CatalogFreshness {
        gate.catalog_freshness(self.own_ddl == OwnDdlState::Ending)
    }

    /// Returns true if the reply is so late that it may have waited for DDL, and is worth a check.
    #[inline]
    fn is_reply_late_enough_to_check(&self, gate: &impl Gate, now: Timestamp) -> bool {
        // A late reply is checked if a check adds little to its delay.
        let waited = self.verified_at.elapsed(now);
        let is_check_cheap = waited > FAST_REPLY_THRESHOLD
            && waited.0 >= gate.catalog_check_time().0.saturating_mul(REPLY_TO_CHECK_TIME_RATIO);

        // A very late reply is checked at any cost. The time spent on checks does not count, or
        // every statement in a long series would wait for one.
        let may_have_resolved_names = self.at_result_start || self.resolves_late;
        let waited_since_check = waited.min(self.resumed_at.elapsed(now));
        let is_slow = may_have_resolved_names && waited_since_check >= SLOW_REPLY_THRESHOLD;

        is_check_cheap || is_slow
    }

    /// Records that the catalog check failed, so the withheld result cannot be validated.
    pub(crate) fn note_catalog_check_failed(&mut self) {
        self.check_failed = self.stage == ReplyHandling::Looking;
    }

    /// Records that the gate has loaded a newer configuration.
    #[cold]
    pub(crate) fn note_config_refreshed(&mut self, replies: &ReplyTracker) {
        self.config_refreshed |= !replies.pending.is_empty();
    }

    /// Records that the gate has loaded other definitions than the running statement was decided against.
    pub(crate) fn note_changed_dependencies(&mut self) {
        self.config_refreshed = true;
        self.has_changed_dependencies = true;
    }

    #[inline]
    fn note_reply_forwarded(&mut self) {
        self.catalog_checked &= !self.at_result_start;
        self.at_result_start = false;
    }

    /// Returns true if replies are neither withheld nor dropped.
    #[inline]
    pub(crate) fn is_forwarding_replies(&self) -> bool {
        self.stage == ReplyHandling::Pass
    }

    /// Returns true if replies are being dropped.
    #[inline]
    pub(crate) fn is_discarding_replies(&self) -> bool {
        self.stage == ReplyHandling::Dropping
    }

    /// Returns true if a message is forwarded even while a result is dropped: a notification or
    /// ReadyForQuery. The statement's notices and parameter values are dropped with its result.
    pub(crate) fn is_forwarded_while_discarding(&mut self, tag: u8) -> Result<bool, SessionEnd> {
        match tag {
            b'Z' => self.stage = ReplyHandling::Pass,
            // The server is waiting for COPY data, but the client was told that the statement
            // failed.
            b'G' => return Err(end_on_ddl_race()),
            _ => {}
        }
        Ok(matches!(tag, b'Z' | b'A'))
    }

    /// Records that a forwarded statement runs code that can resolve names at any time.
    #[inline]
    pub(crate) fn note_run_time_name_resolution(&mut self, facts: &StatementFacts) {
        self.resolves_late |= !facts.functions.is_empty() && facts.may_run_user_code(crate::ENGINE);
    }

    /// Records forwarded DDL. `ends` means that other sessions may see it as soon as it has run.
    pub(crate) fn note_ddl(
        &mut self,
        decision: &PostgresDecision,
        ends: bool,
        cx: &mut StepContext<'_>,
    ) {
        if self.own_ddl == OwnDdlState::No && decision.facts.may_redefine_objects() {
            self.own_ddl = OwnDdlState::Open;
        }
        if ends {
            self.note_possible_commit(cx);
        }
    }

    /// Records a message that may end the transaction. If the transaction has DDL, other sessions
    /// check their results from now on.
    pub(crate) fn note_possible_commit(&mut self, cx: &mut StepContext<'_>) {
        if self.own_ddl == OwnDdlState::Open {
            self.own_ddl = OwnDdlState::Ending;
            cx.out.effects.push(Effect::Redefining);
        }
    }

    /// Handles a transaction status from the server. Once the transaction has ended, its DDL is
    /// either committed or gone.
    #[inline]
    pub(crate) fn on_transaction_status(&mut self, open: bool, cx: &mut StepContext<'_>) {
        if self.own_ddl == OwnDdlState::Ending {
            self.own_ddl = if open { OwnDdlState::Open } else { OwnDdlState::No };
            cx.out.effects.push(Effect::Redefined);
        }
    }
}

impl<G: Gate> Session<G> {
    /// Returns true if a result is withheld for a catalog check. It may contain the server's final
    /// error, so the caller must not report a closed upstream connection until the check ends.
    #[must_use]
    pub fn is_withholding_result(&self) -> bool {
        self.freshness.ddl_race.stage == ReplyHandling::Looking
    }

    /// Checks a result before the client gets it, and replaces it with an error if it may expose
    /// masked data. `input` has the server's bytes from the start of the result.
    ///
    /// The edge masks columns according to the table definitions that it knew when it sent the
    /// statement. If concurrent DDL has changed those since, the statement has "lost the race", and
    /// its result is invalid.
    ///
    /// Returns true if the session has ended, whatever became of the result.
    #[cold]
    pub(crate) fn discard_result_if_outdated(
        &mut self,
        input: &[u8],
        cx: &mut StepContext<'_>,
    ) -> bool {
        let Session { gate, enforcer, protocol, freshness, masking, changes, .. } = self;
        freshness.ddl_race.note_reply_forwarded();
        freshness.ddl_race.catalog_checked = true;
        // Capture the running statements before the gate switches to newer definitions.
        let result = UncheckedResult::new(input, gate, &protocol.replies, freshness);

        // Load the latest catalog and configuration. That can show that the user has lost access,
        // which normally ends the session. Two cases delay the end, because a change that may have
        // committed must not be reported as an error (E10).
        if let Err(revocation) = gate.refresh(cx.now) {
            // Case 1: the answer has no rows, so it is safe to pass on.
            if commits_without_returning_rows(protocol, &result.running, enforcer) {
                freshness.ddl_race.has_lost_race = true;
                return false;
            }

            // Case 2: the answer has rows, but can be shown to be valid.
            let can_validate =
                revocation.leaves_inputs_current() && !freshness.ddl_race.check_failed;
            if can_validate
                && protocol.replies.may_commit_in_flight_write(&enforcer.usage)
                && is_result_valid(gate, &result, &protocol.prepared, cx)
            {
                return false;
            }
        }
        // In every other case, lost access ends the session here.
        if let Err(end) = freshness.refresh_config(gate, enforcer, &protocol.replies, cx.now) {
            self.end(end, cx);
            return true;
        }

        // A result counts as invalid if the catalog could not be read.
        let has_check_failed = std::mem::take(&mut freshness.ddl_race.check_failed);
        let is_valid = !has_check_failed && is_result_valid(gate, &result, &protocol.prepared, cx);
        freshness.ddl_race.config_refreshed = false;
        if is_valid {
            return self.end_reason.is_some();
        }

        // The result is invalid. If it only reports a change that cannot be undone, it is still
        // passed on, because an error would be false and would hide nothing (E10).
        if commits_without_returning_rows(protocol, &result.running, enforcer) {
            freshness.ddl_race.has_lost_race = true;
            return self.end_reason.is_some();
        }

        // Otherwise the client gets an error. Depending on what has run, the statement must also be
        // cancelled, or the session ended.
        let is_alone = result.running.len() == 1;
        match protocol.send_race_error(is_alone, &mut freshness.ddl_race, &enforcer.usage, cx) {
            RaceReport::Done => {}
            RaceReport::Cancel(error) => protocol.replies.cancel_over_limit(
                &CutoffReason::Engine(error),
                &mut masking.guesses,
                changes,
                &mut enforcer.usage,
                cx,
            ),
            RaceReport::End(end) => self.end(end, cx),
        }
        self.end_reason.is_some()
    }
}

impl ProtocolState {
    /// Handles a result that the client must not see, because concurrent DDL has changed the tables
    /// by which its masks were chosen. `is_alone` is true if no other statement is pending.
    ///
    /// In the simplest case, this sends the client an error instead and returns `Done`. Otherwise
    /// it sends nothing, and tells the caller to `Cancel` the statement or to `End` the session.
    fn send_race_error(
        &mut self,
        is_alone: bool,
        ddl_race: &mut DdlRaceDetector,
        usage: &PostgresUsage,
        cx: &mut StepContext<'_>,
    ) -> RaceReport {
        let running = || self.replies.pending.iter().filter_map(PendingReply::running_statement);

        // Effects that survive a rollback, such as an advisory lock, could still reveal a value.
        // Only ending the session removes them.
        if running().any(|run| may_leave_state_after_rollback(&run.decision)) {
            return RaceReport::End(end_on_ddl_race());
        }

        // A statement with a meter (a running check of its row limits) can be cancelled like one
        // that exceeds a limit. That rolls it back, unless it has ended its own transaction.
        if usage.meter.is_some()
            && let Some(run) = running().next()
        {
            let is_undone = !is_multi_statement_ending_tx(&run.decision.facts);
            let error = ddl_race_error(&run.decision, is_undone);
            return RaceReport::Cancel(Box::new(error));
        }

        // The session must end if the client could not tell which statements ran, or if an open
        // transaction keeps their effects, such as row locks.
        let writes_with_transaction_control = running().any(|run| {
            let facts = &run.decision.facts;
            facts.kinds.contains(&StatementKind::Transaction) && facts.may_write()
        });
        let is_self_contained =
            is_alone && !writes_with_transaction_control && !self.replies.series.has_written;
        if !is_self_contained || self.replies.transaction == TransactionStatus::Open {
            return RaceReport::End(end_on_ddl_race());
        }

        // The client gets the error, and the server's replies are dropped.
        let first_statement = self.replies.pending.iter_mut().find_map(|pending| match pending {
            PendingReply::Query(run) | PendingReply::Execute(run) => Some(run),
            _ => None,
        });
        let Some(run) = first_statement else { return RaceReport::Done };

        let is_undone = false;
        let error = ddl_race_error(&run.decision, is_undone);
        cx.out.send_diagnostic(&error, self.charset, server_tag::ERROR);
        run.refusal = Some(Box::new(error));
        ddl_race.stage = ReplyHandling::Dropping;
        RaceReport::Done
    }
}

impl FreshnessTracker {
    /// Records that a statement has completed. If another one follows, the server resolves its
    /// names only now, so its result may have to be withheld.
    #[inline]
    pub(crate) fn note_statement_end(
        &mut self,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &mut StepContext<'_>,
    ) -> Withholding {
        let more = match replies.pending.front() {
            Some(PendingReply::Query(run)) => run.decision.facts.statements > 1,
            // Usually only the following Sync is pending.
            _ => {
                let pending = &replies.pending;
                pending.len() > 1
                    && pending.iter().any(|pending| pending.running_statement().is_some())
            }
        };
        if !more {
            return Withholding::No;
        }

        self.ddl_race.at_result_start = true;
        self.must_withhold_result(gate, replies, cx)
    }

    /// Decides whether the server's next bytes must be withheld.
    #[inline]
    pub(crate) fn must_withhold_result(
        &mut self,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &mut StepContext<'_>,
    ) -> Withholding {
        let DdlRaceDetector {
            stage,
            at_result_start,
            resolves_late,
            verified_at,
            config_refreshed,
            ..
        } = self.ddl_race;
        let decided = !(at_result_start || resolves_late)
            || (verified_at.elapsed(cx.now) <= FAST_REPLY_THRESHOLD
                && !config_refreshed
                && self.ddl_race.catalog_freshness(gate) == CatalogFreshness::Known);
        if stage == ReplyHandling::Pass && decided {
            self.ddl_race.note_reply_forwarded();
            return Withholding::No;
        }
        self.withhold_for_catalog_check(gate, replies, cx)
    }

    /// Decides whether the server's next bytes may go to the client. Masks are chosen from the
    /// edge's catalog (its copy of the table definitions), so concurrent DDL can make a result
    /// unsafe.
    ///
    /// Returns `No` if nothing needs to be withheld, and `Yes` while the catalog is being reloaded,
    /// which this function starts if necessary. Returns `IfOutdated` if the catalog is current, but
    /// the caller must still validate the result against it.
    #[cold]
    fn withhold_for_catalog_check(
        &mut self,
        gate: &impl Gate,
        replies: &ReplyTracker,
        cx: &mut StepContext<'_>,
    ) -> Withholding {
        match self.ddl_race.stage {
            // The result has already been replaced by an error, and is being discarded.
            ReplyHandling::Dropping => return Withholding::No,
            // A reload is already under way.
            ReplyHandling::Looking => return self.poll_catalog_check(cx.now),
            ReplyHandling::Pass => {}
        }

        // A slow reply may have waited for the lock of DDL that the edge does not know about.
        let race = &self.ddl_race;
        let is_late = race.is_reply_late_enough_to_check(gate, cx.now);

        // The edge may also know that DDL is in progress, or has not been loaded yet. That causes a
        // reload only at the start of a result, so that long-running DDL does not cause constant
        // ones.
        let catalog_freshness = race.catalog_freshness(gate);
        let is_catalog_unsettled = race.at_result_start
            && matches!(catalog_freshness, CatalogFreshness::Changing | CatalogFreshness::Changed);
        let is_catalog_replaced =
            race.config_refreshed || catalog_freshness == CatalogFreshness::Replaced;

        // A race matters only if a running statement could return masked data.
        let has_running_statement = replies.pending.iter().any(|pending| match pending {
            PendingReply::Query(run) | PendingReply::Execute(run) => run.refusal.is_none(),
            _ => false,
        });
        if has_running_statement && gate.has_masked_data() {
            if is_late || is_catalog_unsettled {
                self.start_catalog_check(cx);
                return Withholding::Yes;
            }
            // The catalog is current, but the statement may have been decided against an older one.
            if is_catalog_replaced {
                return Withholding::IfOutdated;
            }
        }

        self.ddl_race.note_reply_forwarded();
        Withholding::No
    }

    /// Withholds the result until the catalog check has finished.
    fn poll_catalog_check(&mut self, now: Timestamp) -> Withholding {
        if self.stale.awaiting_reload {
            return Withholding::Yes;
        }
        self.ddl_race.stage = ReplyHandling::Pass;
        self.ddl_race.resumed_at = CompactTimestamp::from_timestamp(now);
        Withholding::IfOutdated
    }

    /// Records that a statement message is being forwarded.
    #[inline]
    pub(crate) fn note_statement_sent(&mut self, now: Timestamp, replies: &ReplyTracker) {
        self.ddl_race.at_result_start = true;
        if replies.pending.is_empty() {
            let now = CompactTimestamp::from_timestamp(now);
            self.ddl_race.verified_at = now;
            self.ddl_race.resolves_late = false;
            self.ddl_race.config_refreshed = false;
            self.ddl_race.has_changed_dependencies = false;
            self.ddl_race.has_lost_race = false;
            if replies.transaction == TransactionStatus::Idle {
                self.transaction_start = now;
            }
        }
    }

    pub(crate) fn start_catalog_check(&mut self, cx: &mut StepContext<'_>) {
        // A reload that is already running may have started too early.
        if !self.stale.awaiting_reload {
            self.ddl_race.stage = ReplyHandling::Looking;
            self.ddl_race.verified_at = CompactTimestamp::from_timestamp(cx.now);
            self.stale.awaiting_reload = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
    }

    /// Returns true if the catalog is current enough to decide on. Otherwise starts a reload.
    #[inline]
    pub(crate) fn ensure_catalog_current(
        &mut self,
        gate: &impl Gate,
        cx: &mut StepContext<'_>,
    ) -> bool {
        !gate.is_catalog_outdated() || self.reload_catalog_if_masked(gate, cx)
    }

    #[cold]
    fn reload_catalog_if_masked(&mut self, gate: &impl Gate, cx: &mut StepContext<'_>) -> bool {
        if !gate.has_masked_data() {
            return true;
        }
        if !self.stale.awaiting_reload {
            self.stale.awaiting_reload = true;
            cx.out.effects.push(Effect::RefreshDatabase);
        }
        false
    }
}

/// A result that must be checked against the latest catalog.
struct UncheckedResult<'a> {
    /// The server's bytes, from the start of the result.
    input: &'a [u8],
    /// The decisions on the running statements.
    running: Vec<Arc<PostgresDecision>>,
    /// The digest of their dependencies before the refresh, if the session has uncommitted DDL.
    earlier_digest: Option<BasisDigest>,
    /// True if an earlier refresh has changed that digest already.
    has_changed_dependencies: bool,
}

impl<'a> UncheckedResult<'a> {
    /// Captures the running statements. Call it before the gate is refreshed.
    #[inline]
    fn new(
        input: &'a [u8],
        gate: &impl Gate,
        replies: &ReplyTracker,
        freshness: &FreshnessTracker,
    ) -> Self {
        let running = running_decisions(replies);

        // Uncommitted DDL is only in the session-local catalog, which cannot be read now. Compare
        // other sessions' definitions in the shared catalog instead. Such a session runs one
        // statement at a time.
        let has_uncommitted_ddl = freshness.stale.catalog_in_transaction;
        let earlier_digest =
            if has_uncommitted_ddl { Some(dependency_digest(gate, &running)) } else { None };
        let has_changed_dependencies = freshness.ddl_race.has_changed_dependencies;
        Self { input, running, earlier_digest, has_changed_dependencies }
    }
}

/// Returns true if the client may see `result`, although the catalog (the edge's copy of the table
/// definitions) may have changed since its statements were checked and masked. `gate` must already
/// have the latest catalog.
fn is_result_valid(
    gate: &mut impl Gate,
    result: &UncheckedResult<'_>,
    prepared: &PreparedNames,
    cx: &StepContext<'_>,
) -> bool {
    let running = result.running.as_slice();
    // A single DDL statement changes the catalog itself, which must not be mistaken for a
    // concurrent change by another session.
    if let [decision] = running {
        // The objects of approved DDL were locked and checked before it ran, so any change to them
        // is its own (C4). Functions cannot be locked, so this holds only if it calls none.
        if is_approved_ddl_under_locks(decision) && !gate.calls_user_functions(decision) {
            return true;
        }
        // DDL whose only output is CommandComplete reveals no data.
        if is_pure_ddl(&decision.facts) && completes_without_rows(result.input) {
            return true;
        }
    }

    // Normally, each statement is decided again to see whether anything differs. That is not
    // possible if the session has uncommitted DDL. `earlier_digest` is then set, and the
    // definitions that the statements use must still have the same digest.
    match result.earlier_digest {
        Some(digest) => {
            !result.has_changed_dependencies && digest == dependency_digest(gate, running)
        }
        None => running.iter().all(|decision| is_decision_unchanged(gate, decision, prepared, cx)),
    }
}

/// Returns the decisions on the client's statements that are in flight and were not refused.
fn running_decisions(replies: &ReplyTracker) -> Vec<Arc<PostgresDecision>> {
    let mut decisions = Vec::new();
    for pending in &replies.pending {
        if let PendingReply::Query(run) | PendingReply::Execute(run) = pending
            && run.refusal.is_none()
        {
            decisions.push(Arc::clone(&run.decision));
        }
    }
    decisions
}

/// Returns the digest of the committed definitions that the `running` statements use.
pub(in crate::session) fn dependency_digest(
    gate: &impl Gate,
    running: &[Arc<PostgresDecision>],
) -> BasisDigest {
    let running: Vec<&PostgresDecision> = running.iter().map(|decision| &**decision).collect();
    gate.dependency_digest(&running)
}

/// Decides a running statement again under the latest table definitions, and returns true if its
/// result is still safe to show. For an EXECUTE, this checks the prepared statements that it runs.
///
/// The result is safe if the server would get the same SQL, including the rewriting that masks
/// columns, and if no more of the result would be screened (scanned for sensitive values).
fn is_decision_unchanged(
    gate: &mut impl Gate,
    decision: &Arc<PostgresDecision>,
    prepared: &PreparedNames,
    cx: &StepContext<'_>,
) -> bool {
    let statements = statements_run_by(prepared, decision);
    let names = Arc::clone(gate.names());

    statements.iter().all(|original| {
        let fresh = gate.decide_with_names(original, &names, cx.now);

        // Rules may depend on the time, so a denial alone does not prove that a definition has
        // changed. The result stands if the statement still uses the same objects and columns.
        if matches!(fresh.policy.verdict, Verdict::Deny(_)) {
            return fresh.facts == original.facts
                && fresh.touched_columns == original.touched_columns;
        }

        // A column can be reclassified as harmless at any time, so needing less screening is fine.
        let is_screened_enough = match (fresh.screening.as_deref(), original.screening.as_deref()) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(needed), Some(applied)) => applied.includes(needed),
        };
        is_screened_enough && fresh.sql_to_send() == original.sql_to_send()
    })
}

/// Returns the prepared statements that an EXECUTE runs, or else the statement itself.
pub(in crate::session) fn statements_run_by(
    prepared: &PreparedNames,
    decision: &Arc<PostgresDecision>,
) -> Vec<Arc<PostgresDecision>> {
    let mut all = Vec::new();
    for name in decision.facts.executes.iter().map(String::as_bytes) {
        all.extend(prepared.candidates_for_execute(name));
    }
    if all.is_empty() { vec![Arc::clone(decision)] } else { all }
}

/// Returns true if the `running` statements change something that the edge cannot roll back, and
/// return no rows.
fn commits_without_returning_rows(
    protocol: &ProtocolState,
    running: &[Arc<PostgresDecision>],
    enforcer: &PostgresEnforcer,
) -> bool {
    if !commits_beyond_undo(protocol, running, enforcer) {
        return false;
    }

    // Session state such as a sequence value can reveal data, just as a row can.
    for decision in running {
        for statement in statements_run_by(&protocol.prepared, decision) {
            if may_leave_state_after_rollback(&statement) {
                return false;
            }
            let sql = String::from_utf8_lossy(&statement.text);
            if writ_postgres::may_return_rows(&sql) {
                return false;
            }
        }
    }
    true
}

/// Returns true if the `running` statements end their transaction, or may change something that the
/// edge cannot roll back.
#[inline]
fn commits_beyond_undo(
    protocol: &ProtocolState,
    running: &[Arc<PostgresDecision>],
    enforcer: &PostgresEnforcer,
) -> bool {
    let mut ends_transaction = false;
    let mut may_write = false;
    for decision in running {
        ends_transaction |= decision.facts.session.contains(&SessionEffect::TransactionEnd);
        may_write |= decision.facts.may_write();
    }

    // A change can be undone in the client's transaction, or in the one that the edge opens to
    // enforce a row limit.
    let has_row_limit = |decision: &Arc<PostgresDecision>| {
        decision.policy.limits.rows_affected_max.is_some()
            || enforcer.has_approved_row_limit(decision)
    };
    let is_in_transaction = protocol.replies.transaction == TransactionStatus::Open;
    let is_metered = enforcer.usage.meter.is_some();
    let can_undo = is_in_transaction || (is_metered && running.iter().any(has_row_limit));

    ends_transaction || (may_write && !can_undo)
}

/// Returns true for approved DDL whose objects stay locked until its last result.
fn is_approved_ddl_under_locks(decision: &PostgresDecision) -> bool {
    let unlocks = |it: &writ_postgres::NormalizedStatement| {
        let first = it.words.split('\0').next().unwrap_or_default().to_ascii_lowercase();
        matches!(&*first, "commit" | "end" | "rollback" | "abort" | "prepare")
    };
    let StatementDecision { facts, policy, text, .. } = &decision.common;
    facts.has_permanent_ddl()
        && matches!(policy.verdict, Verdict::Hold(_))
        && facts.executes.is_empty()
        && facts.cursors.is_empty()
        && writ_postgres::normalize_statements(&String::from_utf8_lossy(text))
            .is_ok_and(|all| !all.iter().rev().skip(1).any(unlocks))
}

/// Returns true if the SQL consists only of CREATE, ALTER and DROP, and copies no rows.
fn is_pure_ddl(facts: &StatementFacts) -> bool {
    use StatementKind::{Alter, AlterNew, Create, Drop};
    facts.rows.retention == ValueRetention::No
        && facts.kinds.iter().all(|kind| matches!(kind, Create | Alter | AlterNew | Drop))
}

/// Returns true if `input` reaches CommandComplete without any result rows or errors.
fn completes_without_rows(mut input: &[u8]) -> bool {
    while let FrameScan::Frame(header) = frame::scan_header(input) {
        match header.tag {
            b'C' => return true,
            b'1' | b'2' | b'3' | b'N' | b'n' | b't' => {}
            _ => return false,
        }
        input = input.get(header.total_len..).unwrap_or_default();
    }
    false
}

/// Returns true if a statement may leave session state that survives ROLLBACK and could reveal a
/// value: an advisory lock, a sequence value or a random seed.
fn may_leave_state_after_rollback(decision: &PostgresDecision) -> bool {
    let lasts = |name: &String| {
        name.strip_prefix("pg_catalog.").is_some_and(|name| {
            matches!(name, "nextval" | "set_config" | "setseed" | "setval")
                || name.contains("_advisory_")
        })
    };
    decision.facts.functions.iter().any(lasts)
}
