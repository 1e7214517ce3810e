//! Tracks data that a session retains in open cursors and temporary tables, in case its access is
//! later reduced.
//!
//! A FETCH is decided with the principal's current access (E3), even though the cursor was opened
//! earlier.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use writ_enforcement::{DecisionVersion, EndReason};
use writ_model::facts::{CursorUse, SessionEffect};
use writ_model::{StatementFacts, Verdict, sqlstate};

use crate::gate::{Gate, PostgresDecision, RetainedColumn};
use crate::session::ending::SessionEnd;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::probe::has_temporary_relations;
use crate::session::masking::screening::ScreeningState;
use crate::session::protocol::replies::ReplyTracker;
use crate::session::{PREPARES_PER_NAME_MAX, PostgresUsage, StepContext};

/// A session's open cursors, and the sensitive columns that it may have stored.
#[derive(Debug, Default)]
pub(crate) struct RetainedData {
    /// Every forwarded DECLARE whose cursor may still be open, by name.
    cursors: HashMap<Box<[u8]>, Vec<OpenCursor>>,
    /// The columns whose values may be in temporary relations, by relation OID and column number.
    stored: BTreeMap<(u32, i16), RetainedColumn>,
    /// The stamp at which `stored` was last checked.
    checked_version: DecisionVersion,
}

#[derive(Debug)]
struct OpenCursor {
    decision: Arc<PostgresDecision>,
    columns: Vec<RetainedColumn>,
    version: DecisionVersion,
    with_hold: bool,
    /// True if the cursor's rows are materialized, so that its functions have already run.
    is_materialized: bool,
}

impl OpenCursor {
    /// Returns true if the cursor can still run user-defined functions.
    fn can_run_user_code(&self) -> bool {
        !self.is_materialized && self.decision.facts.may_run_user_code(crate::ENGINE)
    }

    /// Decides again whether the statement `runner` may run this cursor.
    #[inline]
    fn recheck(
        &self,
        runner: &PostgresDecision,
        gate: &mut impl Gate,
        cx: &StepContext<'_>,
    ) -> CursorAccess {
        let original = &self.decision;
        let fresh = gate.decide_execute(runner, &[Some(Arc::clone(original))], cx.now);
        let is_denied = match fresh.policy.verdict {
            Verdict::Allow => false,
            // A cursor that was allowed outright has no approval to satisfy a new hold.
            Verdict::Hold(_) => matches!(original.policy.verdict, Verdict::Allow),
            Verdict::Deny(_) => true,
        };

        let has_stricter_mask = self.columns.iter().any(|column| gate.is_mask_stricter(column));
        if is_denied || has_stricter_mask {
            CursorAccess::Lost
        } else if self.can_run_user_code() && !gate.may_run_user_code(&original.facts) {
            CursorAccess::CodeForbidden
        } else {
            CursorAccess::Intact
        }
    }
}

impl RetainedData {
    /// Removes the cursors that a completed statement closed.
    pub(crate) fn remove_closed_cursors(&mut self, facts: &StatementFacts) {
        if self.cursors.is_empty() || facts.statements > 1 {
            return;
        }
        for cursor in &facts.cursors {
            match cursor {
                CursorUse::Close(None) => self.cursors.clear(),
                CursorUse::Close(Some(name)) => drop(self.cursors.remove(name.as_bytes())),
                CursorUse::Declare { .. } | CursorUse::Fetch(_) => {}
            }
        }
    }

    /// Returns true if a commit would run user-defined functions by materializing a cursor WITH
    /// HOLD.
    pub(crate) fn runs_code_at_commit(&self) -> bool {
        self.cursors.values().flatten().any(|cursor| cursor.with_hold && cursor.can_run_user_code())
    }

    /// Returns true if a statement fetches from a cursor that runs user-defined functions.
    pub(crate) fn fetch_runs_user_code(&self, facts: &StatementFacts) -> bool {
        self.cursors_fetched_by(facts).any(OpenCursor::can_run_user_code)
    }

    /// Returns the decisions on the cursors that a statement fetches from.
    pub(super) fn fetched_cursors<'a>(
        &'a self,
        facts: &'a StatementFacts,
    ) -> impl Iterator<Item = &'a PostgresDecision> {
        self.cursors_fetched_by(facts).map(|cursor| &*cursor.decision)
    }

    fn cursors_fetched_by<'a>(
        &'a self,
        facts: &'a StatementFacts,
    ) -> impl Iterator<Item = &'a OpenCursor> {
        let opened = facts.cursors.iter().filter_map(|cursor| match cursor {
            CursorUse::Fetch(name) => self.cursors.get(name.as_bytes()),
            CursorUse::Declare { .. } | CursorUse::Close(_) => None,
        });
        opened.flatten()
    }

    /// Returns the names of the cursors that a statement runs. `ends` means that it commits the
    /// transaction.
    fn cursors_run_by(&self, facts: &StatementFacts, ends: bool) -> Vec<Box<[u8]>> {
        let fetched = facts.cursors.iter().filter_map(|cursor| match cursor {
            CursorUse::Fetch(name) => Some(name.as_bytes().into()),
            _ => None,
        });
        let held = self.cursors.iter().filter(|(_, opened)| {
            ends && opened.iter().any(|cursor| cursor.with_hold && cursor.can_run_user_code())
        });
        fetched.chain(held.map(|(name, _)| name.clone())).collect()
    }

    /// Fails if the session's temporary relations hold values that the principal may no longer see. The session must then
    /// end, because the edge cannot tell which statements read them.
    pub(crate) fn end_if_temp_data_revoked(&mut self, gate: &impl Gate) -> Result<(), SessionEnd> {
        let stamp = gate.version();
        if self.stored.is_empty() || std::mem::replace(&mut self.checked_version, stamp) == stamp {
            return Ok(());
        }

        if self.stored.values().any(|column| gate.is_mask_stricter(column)) {
            let why = "this session has temporary tables with values that are now masked for you";
            return Err(SessionEnd::error(sqlstate::REFUSED, why, EndReason::Revoked));
        }
        Ok(())
    }

    /// Drops all cursors except those WITH HOLD at the end of a transaction.
    pub(crate) fn end_transaction(&mut self) {
        if !self.cursors.is_empty() {
            self.cursors.retain(|_, opened| {
                opened.retain(|cursor| cursor.with_hold);
                opened.iter_mut().for_each(|cursor| cursor.is_materialized = true);
                !opened.is_empty()
            });
        }
    }
}

impl ScreeningState {
    /// Removes the cursors that a completed statement closed.
    #[inline]
    pub(crate) fn forget_closed_cursors(
        &mut self,
        facts: &StatementFacts,
        usage: &mut PostgresUsage,
    ) {
        usage.remove_closed_cursors(facts);
        self.retained_data().into_iter().for_each(|taken| taken.remove_closed_cursors(facts));
    }

    /// Drops all cursors except those WITH HOLD at the end of a transaction.
    #[inline]
    pub(crate) fn drop_non_holdable_cursors(&mut self, usage: &mut PostgresUsage) {
        usage.drop_non_holdable_cursors();
        self.retained_data().into_iter().for_each(RetainedData::end_transaction);
    }

    /// Remembers the sensitive data that a statement leaves in the session, in a cursor or possibly
    /// in a temporary table. The user's access can be reduced later, and the edge must then keep
    /// the session from reading that data.
    pub(crate) fn track_retained_data(
        &mut self,
        decision: &Arc<PostgresDecision>,
        gate: &impl Gate,
        freshness: &FreshnessTracker,
    ) {
        let facts = &decision.facts;

        // For each cursor, record the columns that it reads and how they are masked now.
        for cursor in &facts.cursors {
            let CursorUse::Declare { name, hold } = cursor else { continue };
            let opened = OpenCursor {
                decision: Arc::clone(decision),
                columns: gate.retained_columns(facts),
                version: gate.version(),
                with_hold: *hold,
                is_materialized: false,
            };
            // A DECLARE can fail, so any of several cursors may be the one that has this name.
            let cursors = &mut self.ensure_retained_data().cursors;
            let same_name_cursors = cursors.entry(name.as_bytes().into()).or_default();
            if same_name_cursors.len() < PREPARES_PER_NAME_MAX {
                same_name_cursors.push(opened);
            }
        }

        // Any write that also reads tables might copy their values into a temporary table. If the
        // edge's list of temporary tables is stale, assume that there are some.
        let may_have_temp_relations = freshness.stale.names || has_temporary_relations(gate);
        let may_store_reads = may_have_temp_relations
            && !facts.reads.is_empty()
            && facts.kinds.iter().any(|kind| kind.is_modifying());
        if may_store_reads {
            for column in gate.retained_columns(facts) {
                // Track only sensitive columns that the principal was allowed to read unmasked.
                if column.sensitive && column.mask.is_none() {
                    let key = (column.relation, column.column);
                    self.ensure_retained_data().stored.insert(key, column);
                }
            }
        }
    }

    /// Checks the open cursors that a statement would run. A cursor keeps the masks that applied
    /// when it was opened, and policy may have become stricter since.
    ///
    /// Returns a refusal if a cursor would show more than the user may now see, or would call
    /// functions that are no longer allowed. Otherwise returns `None`.
    pub(crate) fn refuse_outdated_cursor(
        &mut self,
        decision: &PostgresDecision,
        gate: &mut impl Gate,
        replies: &ReplyTracker,
        cx: &StepContext<'_>,
    ) -> Option<Arc<PostgresDecision>> {
        let version = gate.version();

        // A commit also runs the cursors WITH HOLD, because the server then stores their rows.
        let is_lone_rollback =
            decision.facts.statements == 1 && decision.facts.session.contains(&SessionEffect::Undo);
        let may_commit = decision.facts.session.contains(&SessionEffect::TransactionEnd)
            && !is_lone_rollback
            && !replies.stays_in_failed_block();

        let cursor_names = self.retained_data()?.cursors_run_by(&decision.facts, may_commit);
        for name in cursor_names {
            // A DECLARE can fail, so several cursors may be recorded under one name. All must pass.
            let cursors = self.retained_data().and_then(|retained| retained.cursors.get_mut(&name));
            let Some(cursors) = cursors else { continue };

            let access = recheck_cursors(cursors, decision, version, gate, cx);
            let name = String::from_utf8_lossy(&name);
            let reason = match access {
                CursorAccess::Intact => continue,
                CursorAccess::Lost => {
                    format!("the cursor {name} was opened when you were permitted to see more")
                }
                CursorAccess::CodeForbidden => format!(
                    "the cursor {name} calls functions that may not run under the current names and definitions"
                ),
            };
            return Some(gate.refuse(sqlstate::REFUSED, &reason, "close it and open it again"));
        }

        None
    }
}

/// Whether an open cursor may still run. A worse result sorts later.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CursorAccess {
    Intact,
    /// It calls functions that may no longer run.
    CodeForbidden,
    /// It may have been opened with wider access than the principal has now.
    Lost,
}

/// Checks those `cursors` of one name that have not been checked under the configuration `version`.
/// `runner` is the statement that runs them. Returns the worst result.
#[inline]
fn recheck_cursors(
    cursors: &mut [OpenCursor],
    runner: &PostgresDecision,
    version: DecisionVersion,
    gate: &mut impl Gate,
    cx: &StepContext<'_>,
) -> CursorAccess {
    // At the limit, further cursors with this name were not tracked.
    let is_at_limit = cursors.len() >= PREPARES_PER_NAME_MAX;
    let mut worst = if is_at_limit { CursorAccess::Lost } else { CursorAccess::Intact };

    for opened in cursors.iter_mut().filter(|opened| opened.version != version) {
        let access = opened.recheck(runner, gate, cx);
        if access == CursorAccess::Intact {
            opened.version = version;
        }
        worst = worst.max(access);
    }
    worst
}
