//! Checks a write against policy by its affected rows, before it commits (E11).
//!
//! The server does not say which rows cascades and triggers have changed. The statement's facts have those tables, and
//! an estimate of their rows.

use std::sync::Arc;

use writ_enforcement::CutoffReason;
use writ_model::approval::impact::{RowChanges, RowCounts};
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::{StatementFacts, StatementKind, Verdict};

use super::MysqlSession;
use super::exchange::{Exchange, UndoScope};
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

/// Divides the affected rows by the way in which they changed. `summary` is the last packet of the reply.
fn classify_rows(decision: &MysqlDecision, affected: u64, summary: &[u8]) -> RowChanges {
    let facts = &decision.facts;
    let inserts = facts.kinds.contains(&StatementKind::Insert);
    let deletes = facts.kinds.contains(&StatementKind::Delete);
    let no_changes = RowChanges::default();
    if !inserts && deletes {
        return RowChanges { deleted: affected, ..no_changes };
    }
    if !inserts {
        return RowChanges { updated: affected, ..no_changes };
    }
    if !facts.rows.upserts {
        return RowChanges { inserted: affected, ..no_changes };
    }

    // With RETURNING, the server reports only the rows that it has stored.
    if facts.rows.has_returning {
        return RowChanges { updated: affected, ..no_changes };
    }

    // The affected rows have each duplicate twice: as a new row, and as the old one. With IGNORE, the server's number
    // of duplicates means the skipped rows instead.
    let words =
        decision.sql.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty());
    let may_ignore = words.take(4).any(|word| word.eq_ignore_ascii_case(b"ignore"));
    let duplicates = match duplicate_count(summary) {
        Some(reported) if !may_ignore => reported.min(affected),
        _ if deletes => affected.saturating_sub(1),
        _ => affected / 2,
    };

    let stored = affected - duplicates;
    if deletes {
        return RowChanges { inserted: stored, updated: 0, deleted: duplicates };
    }
    let updated = duplicates.min(stored);
    RowChanges { inserted: stored - updated, updated, deleted: 0 }
}

/// Names the tables that a statement changes itself. The server reports one count for all of them.
fn count_by_table(facts: &StatementFacts, changes: RowChanges) -> RowCounts {
    let named = facts.writes.iter().filter(|it| !it.through_view);
    let names: Vec<_> = named.map(|it| format!("{}.{}", it.schema, it.name)).collect();

    let has_rows = !names.is_empty() && changes.total() > 0;
    RowCounts(has_rows.then(|| (names.join(", "), changes)).into_iter().collect())
}

impl MysqlSession {
    /// Returns true if a statement changes rows, and the edge can roll that back.
    pub(super) fn can_undo(&self, decision: &MysqlDecision) -> bool {
        decision.facts.changes_rows()
            && !decision.facts.rows.is_unmeasurable
            && !self.gate.moves_to_main_login(decision)
    }

    /// Applies policy and its limits to the changed rows. If policy holds a statement for them, it is admitted again at
    /// once, because its client may be unable to repeat it in the same session.
    pub(super) fn check_changed_rows(&mut self, exchange: &mut Exchange, cx: &mut MysqlStep<'_>) {
        let (Some(run), Some(request), Some(meter)) =
            (&mut exchange.run, &mut exchange.request, &mut self.enforcer.usage.meter)
        else {
            return;
        };
        let facts = &run.decision.facts;
        if run.error_code().is_some() || !(run.decision.is_measured || meter.check.is_some()) {
            return;
        }

        let summary = exchange.last_packet.as_deref().unwrap_or_default();
        let changes = classify_rows(&run.decision, run.rows, summary);
        run.rows = changes.inserted.saturating_add(changes.updated).max(changes.deleted);
        if let Some(check) = &mut meter.check {
            self.enforcer.admission.approved.complete_row_limit_check(check, None, run.rows);
        }

        // A session's temporary tables are its own. A table that is joined to them could be the real target.
        let existing_rows = if facts.writes.is_empty() && facts.reads.is_empty() {
            0
        } else {
            changes.updated.saturating_add(changes.deleted)
        };
        let measurement =
            WriteMeasurement { rows: run.rows, existing_rows, ..WriteMeasurement::default() };
        let review =
            self.gate.review_write(&run.decision, measurement, request.undone.as_ref(), cx.now);
        meter.on_measured(&run.decision, Some(count_by_table(facts, changes)), review);
        if exchange.undo == UndoScope::None {
            return;
        }

        let budgets = self.gate.authorization().accounts();
        let Some(cutoff) = meter.on_rows_changed(facts, run.rows, 0, budgets, cx.now) else {
            return;
        };
        run.refusal = Some(Box::new(cutoff.message(&run.decision)));

        let has_exceeded_approval = matches!(cutoff, CutoffReason::Approved(_));
        let is_first_refusal = request.undone.is_none()
            && matches!(cutoff, CutoffReason::Affected { .. } | CutoffReason::NeedsApproval(_));
        if (is_first_refusal || has_exceeded_approval) && !exchange.has_sent_packets {
            request.has_exceeded_approval = has_exceeded_approval;
            let undone = meter.measurement();
            let rows = undone.rows;
            request.undone = Some(undone);
            request.own_rows_undone = run.rows;
            request.decided = None;

            // An approval under the same row limit would end in the same way.
            let policy = Arc::clone(&self.decide(request, cx.now).policy);
            exchange.runs_again = matches!(policy.verdict, Verdict::Hold(_))
                && policy.limits.rows_affected_max.is_none_or(|max| rows <= max);
        }
    }
}
