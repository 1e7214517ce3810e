//! Checks a write against policy by its affected rows, before it commits (E11).
//!
//! The server does not say which rows cascades and triggers have changed. The statement's facts have those tables, and
//! an estimate of their rows.

use std::sync::Arc;

use writ_enforcement::CutoffReason;
use writ_model::approval::impact::{RowChanges, RowCounts};
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::{StatementFacts, StatementKind, Timestamp, Verdict};

use super::exchange::{Exchange, UndoScope};
use super::{MysqlSession, StatementRequest};
use crate::gate::MysqlGate;
use crate::gate::decision::MysqlDecision;
use crate::outbox::MysqlStep;
use crate::wire::reply::duplicate_count;

/// Returns true if policy could refuse a statement for its affected rows.
pub(super) fn may_need_undo(decision: &MysqlDecision) -> bool {
    let limits = &decision.policy.limits;
    let is_limited = limits.rows_affected_max.is_some() || limits.needs_output_counting();
    // A plain INSERT changes no existing row. Without the edge's own commit, it keeps its warnings.
    let first_word = decision.sql.trim_ascii_start().get(..6).unwrap_or_default();
    let only_inserts = first_word.eq_ignore_ascii_case(b"insert") && !decision.facts.rows.upserts;
    let is_approved = matches!(decision.policy.verdict, Verdict::Hold(_));

    is_limited || !(only_inserts || is_approved)
}

/// Splits `affected`, the single row count that MySQL reports for a write, into inserted, updated
/// and deleted rows. `summary` is the last packet of the reply, which may report duplicate keys.
fn classify_rows(decision: &MysqlDecision, affected: u64, summary: &[u8]) -> RowChanges {
    let facts = &decision.facts;
    let inserts = facts.kinds.contains(&StatementKind::Insert);
    let deletes = facts.kinds.contains(&StatementKind::Delete);
    let no_changes = RowChanges::default();

    // A DELETE, an UPDATE or a plain INSERT changes all of its rows in the same way.
    if !inserts && deletes {
        return RowChanges { deleted: affected, ..no_changes };
    }
    if !inserts {
        return RowChanges { updated: affected, ..no_changes };
    }
    if !facts.rows.upserts {
        return RowChanges { inserted: affected, ..no_changes };
    }

    // What remains is an upsert: REPLACE, or INSERT with ON DUPLICATE KEY UPDATE. With RETURNING,
    // the server reports only the rows that it has stored, so all of them count as updated.
    if facts.rows.has_returning {
        return RowChanges { updated: affected, ..no_changes };
    }

    // A row with a duplicate key counts twice in `affected`: as the new row and as the old one. The
    // reported number of duplicates is unusable with IGNORE, because it includes skipped rows.
    // Without a usable number, assume the largest possible one.
    let duplicates = match duplicate_count(summary) {
        Some(reported) if !may_have_ignore_option(&decision.sql) => reported.min(affected),
        // One row of a REPLACE can displace all of the others.
        _ if deletes => affected.saturating_sub(1),
        _ => affected / 2,
    };

    // REPLACE deletes each duplicate, whereas ON DUPLICATE KEY UPDATE updates it.
    let stored = affected - duplicates;
    if deletes {
        return RowChanges { inserted: stored, updated: 0, deleted: duplicates };
    }
    let updated = duplicates.min(stored);
    RowChanges { inserted: stored - updated, updated, deleted: 0 }
}

/// Returns true if `IGNORE` is among the first words of `sql`.
fn may_have_ignore_option(sql: &[u8]) -> bool {
    const LEADING_WORDS: usize = 4;

    let words = sql.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty());
    words.take(LEADING_WORDS).any(|word| word.eq_ignore_ascii_case(b"ignore"))
}

/// Names the tables that a statement changes itself. The server reports one count for all of them.
fn count_by_table(facts: &StatementFacts, changes: RowChanges) -> RowCounts {
    let named = facts.writes.iter().filter(|it| !it.through_view);
    let names: Vec<_> = named.map(|it| format!("{}.{}", it.schema, it.name)).collect();

    let has_rows = !names.is_empty() && changes.total() > 0;
    RowCounts(has_rows.then(|| (names.join(", "), changes)).into_iter().collect())
}

/// Returns the measurement of a write of `rows` rows. Existing rows of the session's temporary
/// tables do not count, unless another table is joined to them and could be the real target.
fn measure_write(facts: &StatementFacts, rows: u64, changes: &RowChanges) -> WriteMeasurement {
    let uses_only_temporary_tables = facts.writes.is_empty() && facts.reads.is_empty();
    let mut measurement = WriteMeasurement { rows, ..WriteMeasurement::default() };
    if !uses_only_temporary_tables {
        measurement.existing_rows = changes.updated.saturating_add(changes.deleted);
    }
    measurement
}

impl MysqlSession {
    /// Checks the number of rows that a finished statement has changed, before the change commits.
    /// Both policy and an approval can limit that number.
    ///
    /// A statement over a limit is refused and rolled back. If an approval could allow it, the edge
    /// then submits it again itself, because the client may be unable to repeat it in the same
    /// session.
    pub(super) fn check_changed_rows(&mut self, exchange: &mut Exchange, cx: &mut MysqlStep<'_>) {
        let Some(run) = &mut exchange.run else { return };
        let Some(request) = &mut exchange.request else { return };
        let Some(meter) = &mut self.enforcer.usage.meter else { return };
        let facts = &run.decision.facts;
        let has_failed = run.error_code().is_some();
        let needs_row_count = run.decision.is_measured || meter.check.is_some();
        if has_failed || !needs_row_count {
            return;
        }

        // MySQL counts a replaced row twice, so derive the real number from the kinds of change.
        let summary = exchange.last_packet.as_deref().unwrap_or_default();
        let changes = classify_rows(&run.decision, run.rows, summary);
        let written_rows = changes.inserted.saturating_add(changes.updated);
        run.rows = written_rows.max(changes.deleted);
        // `meter.check` is set if the statement was approved for a limited number of rows. Record
        // in it whether the statement stayed within that limit.
        if let Some(check) = &mut meter.check {
            self.enforcer.admission.approved.complete_row_limit_check(check, None, run.rows);
        }

        // The statement may have changed more than predicted, so policy reviews it again. The meter
        // keeps the result for `enforce_row_limits`.
        let measurement = measure_write(facts, run.rows, &changes);
        let review =
            self.gate.review_write(&run.decision, measurement, request.undone.as_ref(), cx.now);
        meter.on_measured(&run.decision, Some(count_by_table(facts, changes)), review);

        // The statement is refused for exceeding a limit only if it can still be undone.
        if exchange.undo != UndoScope::None {
            self.enforce_row_limits(exchange, cx.now);
        }
    }

    /// Refuses a measured statement that has exceeded a limit on its rows. If an approval could
    /// overcome the refusal, the statement is marked to be admitted again after its rollback.
    fn enforce_row_limits(&mut self, exchange: &mut Exchange, now: Timestamp) {
        let Some(run) = &mut exchange.run else { return };
        let Some(request) = &mut exchange.request else { return };
        let Some(meter) = &mut self.enforcer.usage.meter else { return };

        let facts = &run.decision.facts;
        let budgets = self.gate.authorization().accounts();
        let rows_in_new_table = 0;
        let cutoff = meter.on_rows_changed(facts, run.rows, rows_in_new_table, budgets, now);
        let Some(cutoff) = cutoff else { return };
        run.refusal = Some(Box::new(cutoff.message(&run.decision)));

        // An approval may overcome the refusal, unless the client already has a part of the reply.
        let has_exceeded_approval = matches!(cutoff, CutoffReason::Approved(_));
        let is_first_refusal = request.undone.is_none()
            && matches!(cutoff, CutoffReason::Affected { .. } | CutoffReason::NeedsApproval(_));
        if (is_first_refusal || has_exceeded_approval) && !exchange.has_sent_packets {
            request.has_exceeded_approval = has_exceeded_approval;
            request.own_rows_undone = run.rows;
            let undone = meter.measurement();
            exchange.runs_again = self.decide_after_undo(request, undone, now);
        }
    }

    /// Decides a request again, given the changes of its run that is being rolled back. Returns
    /// true if an approval would let it succeed.
    fn decide_after_undo(
        &mut self,
        request: &mut StatementRequest,
        undone: WriteMeasurement,
        now: Timestamp,
    ) -> bool {
        let rows = undone.rows;
        request.undone = Some(undone);
        request.decided = None;
        let policy = Arc::clone(&self.decide(request, now).policy);

        // An approval under the same row limit would end in the same way.
        let is_within_limit = policy.limits.rows_affected_max.is_none_or(|max| rows <= max);
        matches!(policy.verdict, Verdict::Hold(_)) && is_within_limit
    }
}

/// Returns true if a statement changes rows, and the edge can roll that back.
pub(super) fn can_undo(gate: &MysqlGate, decision: &MysqlDecision) -> bool {
    decision.facts.changes_rows()
        && !decision.facts.rows.is_unmeasurable
        && !gate.moves_to_main_login(decision)
}
