//! Tracks the locks and settings of a session, which determine whether a statement can wait for an approval and what
//! its approvers must see (C4).

use writ_enforcement::DiagnosticMessage;
use writ_model::facts::SessionEffect;
use writ_model::{ApprovalId, StatementFacts, StatementKind, sqlstate};

use super::settings::{MeaningfulSettings, reads_session_state};
use super::temporary_tables::may_reference_temp_relation;
use crate::gate::{Gate, PostgresDecision};
use crate::session::Session;
use crate::session::approval::dry_run::DryRunStep;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::wire::frame::BindParameters;

/// The hint for a held statement that cannot run in its transaction, whoever approves it.
pub(in crate::session) const OUTSIDE_TRANSACTION_HINT: &str = "send it by itself in autocommit mode, have the whole transaction \
    approved as a script with `writ approvals request --file`, or run the tool under `writ migrate`";

/// Settings that drivers send automatically. Approvers do not see their usual values.
const DRIVER_SETTINGS: [&str; 3] = ["datestyle", "extra_float_digits", "timezone"];

/// The effects of a session's statements that matter to its approvals.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    /// True if there is any state to track. Most transactions have none.
    is_tracking: bool,
    /// True if the open transaction may hold locks that block other sessions.
    pub(crate) may_hold_locks: bool,
    /// True if the open transaction, or one still in flight, has done more than read.
    pub(crate) has_side_effects: bool,
    /// True if part of the transaction was rolled back or did not run.
    has_rolled_back: bool,
    /// The session settings that change the meaning of statements.
    pub(in crate::session) settings: MeaningfulSettings,
    pub(in crate::session) data_check: Box<super::deployment::DataCheck>,
    pub(crate) dry_run: Option<Box<DryRunStep>>,
}

impl ChangeTracker {
    /// Handles the end of a transaction. `failed` means that it was rolled back, and `settled` that
    /// nothing else is in flight.
    #[inline]
    pub(crate) fn end_transaction(&mut self, failed: bool, settled: bool) {
        if self.is_tracking {
            self.end_tracked_transaction(failed, settled);
        }
    }

    #[cold]
    fn end_tracked_transaction(&mut self, failed: bool, settled: bool) {
        let is_undone = std::mem::take(&mut self.has_rolled_back) || failed;
        if is_undone || settled {
            self.settings.end_transaction(is_undone);
        }

        self.may_hold_locks = false;
        self.has_side_effects &= !settled;
        self.is_tracking = self.has_side_effects;
    }

    /// Records that part of the transaction was rolled back or did not run.
    pub(crate) fn note_rollback(&mut self) {
        self.is_tracking = true;
        self.has_rolled_back = true;
        self.settings.end_transaction(true);
    }

    /// Tracks a statement that is being forwarded.
    pub(crate) fn track_statement(&mut self, decision: &PostgresDecision) {
        let facts = &decision.facts;
        self.is_tracking = true;
        self.has_side_effects = true;
        if facts.session.contains(&SessionEffect::Undo) {
            self.note_rollback();
        }

        self.may_hold_locks = self.may_hold_locks || may_hold_blocking_locks(facts);
        self.settings.track_statement(facts, &decision.text);
    }

    /// Returns true if a held statement must fail with its request, because waiting would block other sessions.
    pub(crate) fn cannot_wait(
        &self,
        decision: &PostgresDecision,
        gate: &impl Gate,
        replies: &ReplyTracker,
    ) -> bool {
        let is_in_transaction =
            replies.transaction == TransactionStatus::Open || replies.awaits_sync;
        // A deployment ends when its tool fails, and a cursor or a prepared statement does not outlive its session.
        let can_be_repeated = gate.deployment().is_none()
            && decision.facts.executes.is_empty()
            && decision.facts.cursors.is_empty();

        is_in_transaction && self.may_hold_locks && can_be_repeated
    }

    /// Checks a statement that needs an approval but cannot wait for it, because its transaction
    /// holds locks. The client must send it again later, and the approval must then mean the same
    /// thing.
    ///
    /// Returns a refusal if the statement's meaning depends on session state that approvers cannot
    /// see, and `None` if it can safely be repeated.
    pub(crate) fn refuse_unrepeatable(
        &self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        gate: &impl Gate,
    ) -> Option<DiagnosticMessage> {
        // Approvers are shown the settings that were set to literal values. Other settings are
        // acceptable only if they do not affect this statement.
        let may_use_time_settings = || gate.may_use_time_settings(decision);
        let has_known_settings = self.settings.are_literal()
            || self.settings.preserves_statement_meaning(decision, bind, may_use_time_settings);

        let dependency = if gate.uses_uncommitted_definitions(decision) {
            "DDL that the transaction has not committed"
        } else if may_reference_temp_relation(gate, decision) {
            "a temporary table, whose rows an approver cannot see"
        } else if !has_known_settings || reads_session_state(&decision.facts) {
            "settings whose values an approver cannot see"
        } else {
            return None;
        };

        let reason = format!(
            "the statement needs an approval, but it cannot wait in this transaction, and it depends on {dependency}"
        );
        let error = DiagnosticMessage::error(sqlstate::REFUSED, reason, OUTSIDE_TRANSACTION_HINT);
        Some(error.with_decision(decision, None))
    }
}

/// Returns true if a statement may leave row or relation locks that block other sessions.
fn may_hold_blocking_locks(facts: &StatementFacts) -> bool {
    /// The kinds of statement that lock existing rows or relations, or that run code which may.
    const BLOCKING_KINDS: [StatementKind; 12] = [
        StatementKind::Update,
        StatementKind::Delete,
        StatementKind::Merge,
        StatementKind::Truncate,
        StatementKind::Alter,
        StatementKind::Drop,
        StatementKind::AlterNew,
        StatementKind::Lock,
        StatementKind::Maintenance,
        StatementKind::Do,
        StatementKind::Call,
        StatementKind::Unknown,
    ];

    // FOR UPDATE and ON CONFLICT lock existing rows.
    let locks_rows = facts.session.contains(&SessionEffect::RowLocks) || facts.rows.upserts;
    let takes_advisory_lock =
        facts.functions.iter().any(|name| name.starts_with("pg_catalog.pg_advisory"));
    if locks_rows || takes_advisory_lock {
        return true;
    }

    // No other session can use this session's temporary tables.
    let writes_only_temporary_tables = !facts.writes.is_empty()
        && facts.writes.iter().all(|write| write.schema.starts_with("pg_temp"));
    if writes_only_temporary_tables {
        return false;
    }

    // Creating an object that references existing relations, such as a foreign key, locks those
    // relations.
    let is_standalone_table =
        facts.reads.is_empty() && facts.ddl.kinds.iter().all(|kind| kind == "table");
    let locks_referenced_relations = facts.kinds.contains(&StatementKind::Create)
        && !facts.kinds.contains(&StatementKind::Select)
        && !is_standalone_table;

    let has_blocking_kind = facts.kinds.iter().any(|kind| BLOCKING_KINDS.contains(kind));
    has_blocking_kind || locks_referenced_relations
}

impl<G: Gate> Session<G> {
    /// Records a startup setting that changes the meaning of statements (`can_change_sql_meaning`).
    pub fn note_startup_setting(&mut self, name: &str, value: &str) {
        let text = format!("SET {name} TO '{}'", value.replace('\'', "''"));
        self.changes.settings.note_startup_parameter(name, &text, DRIVER_SETTINGS.contains(&name));
    }

    /// Makes this the session of the approved script `id`.
    pub fn start_script(&mut self, id: ApprovalId) {
        self.enforcer.admission.start_script(id);
    }
}
