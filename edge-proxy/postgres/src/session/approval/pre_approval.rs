//! Pre-approval (C4), for a whole change or for a statement that cannot be held because its
//! transaction would block other sessions.
//!
//! A change is an ordered list of statements. When policy holds one of them, the session checks
//! that it has reached that position in the change. The statement's names must resolve to the
//! definitions that were approved, or to those that the change's earlier statements produced. After
//! any other DDL on those objects, even by this session, the statement is held as usual.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use writ_enforcement::{ApprovalPurpose, ApproverView};
use writ_model::facts::SessionEffect;
use writ_model::pre_approval::{
    DEPENDENCIES_MAX, DigestList, PreApproval, STATEMENTS_MAX, VALIDITY_PERIOD,
};
use writ_model::{ApprovalId, Timestamp, Verdict};

use super::change_progress::{
    ChangeProgress, hold_rule_digest_entries, runs_on_main_login_marker, unordered_statement_marker,
};
use super::change_statements::{
    are_settings_harmless_or_approved, is_ordered_in_change, may_hold_blocking_locks,
    runs_on_main_login, statement_digests,
};
use super::settings::MeaningfulSettings;
use crate::gate::{CatalogView, Gate, PostgresDecision};
use crate::pre_approval::ApprovedChange;
use crate::session::approval::dry_run::DryRunStep;
use crate::session::approval::template;
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
use crate::session::{PostgresEnforcer, Session};
use crate::wire::frame::BindParameters;

/// The number of DDL statements to remember in case they belong to a change that the edge has not
/// received yet.
const RECENT_DDL_MAX: usize = 16;

/// A session's DDL history and its progress through pre-approved changes.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    /// True if there is any state to track. Most transactions have none.
    is_tracking: bool,
    /// The DDL and held statements of the open transaction, in order.
    ddl_and_held: Vec<Arc<PostgresDecision>>,
    /// True if the open transaction may hold locks that block other sessions.
    pub(crate) may_hold_locks: bool,
    /// True if the open transaction, or one still in flight, has done more than read.
    pub(crate) has_side_effects: bool,
    /// The progress through each available change, newest first.
    pub(super) progress: Vec<ChangeProgress>,
    /// The last DDL statement, until its resulting definitions have been read.
    last_ddl: Option<Arc<PostgresDecision>>,
    /// True if `ran` has been committed, so that other sessions may have run DDL after it.
    is_ddl_committed: bool,
    /// Recent DDL that needed no approval. It may be the start of a change that this edge has not
    /// received yet.
    recent_ddl: VecDeque<(Timestamp, Arc<PostgresDecision>)>,
    /// True if part of the transaction was rolled back or did not run.
    has_rolled_back: bool,
    /// The session settings that change the meaning of statements.
    pub(in crate::session) settings: MeaningfulSettings,
    pub(in crate::session) data_check: Box<super::deployment::DataCheck>,
    pub(crate) dry_run: Option<Box<DryRunStep>>,
    /// The change and position assigned to the held statement.
    granted: Option<(ApprovalId, Range<usize>)>,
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
        self.ddl_and_held.clear();
        self.may_hold_locks = false;
        self.has_side_effects &= !settled;
        if failed || std::mem::take(&mut self.has_rolled_back) {
            self.note_rollback();
            self.has_rolled_back = false;
        } else if settled {
            self.settings.end_transaction(false);
            self.is_ddl_committed = self.last_ddl.is_some();
            self.progress.iter_mut().for_each(ChangeProgress::commit);
        }
        self.is_tracking = self.has_side_effects
            || self.last_ddl.is_some()
            || !(self.progress.is_empty() && self.recent_ddl.is_empty());
    }

    /// Records that part of the transaction was rolled back or did not run. The extent is not
    /// tracked, so all uncommitted progress is discarded.
    pub(crate) fn note_rollback(&mut self) {
        (self.is_tracking, self.has_rolled_back) = (true, true);
        self.last_ddl = None;
        self.recent_ddl.clear();
        self.settings.end_transaction(true);
        self.progress.iter_mut().for_each(ChangeProgress::roll_back);
    }

    /// Returns true if the held statement is part of a change that runs on the main login.
    pub(in crate::session) fn is_granted_on_main_login(&self) -> bool {
        let mut changes = self.progress.iter().filter(runs_on_main_login);
        self.granted.as_ref().is_some_and(|(id, _)| changes.any(|one| one.change.id == *id))
    }

    fn clear_progress(&mut self) {
        self.progress.clear();
        self.last_ddl = None;
    }

    /// Updates the session's progress through each available change. Returns true if there is one.
    pub(crate) fn refresh_change_progress(&mut self, gate: &impl Gate) -> bool {
        self.is_tracking = true;
        let approved = gate.pre_approved_changes();
        if approved.is_empty() {
            self.clear_progress();
            return false;
        }
        if let Some(ran) = self.last_ddl.take() {
            let now = gate.dependency_digests(&[&ran], CatalogView::Here);
            let committed = std::mem::take(&mut self.is_ddl_committed);
            let with_it = self.progress.iter_mut().filter(|one| one.owns_last_statement);
            with_it.for_each(|one| one.record_definitions(&ran, &now, committed));
            if committed {
                self.progress.iter_mut().for_each(ChangeProgress::commit);
            }
        }
        let early = std::mem::take(&mut self.recent_ddl);
        let mut before = std::mem::take(&mut self.progress);
        for change in approved.into_iter().rev() {
            let known = before.iter().position(|one| one.change.id == change.id);
            let known = known.map(|at| before.swap_remove(at));
            self.progress.push(match known {
                Some(known) => known.with_updated_change(change),
                None => initial_change_progress(gate, change, &early),
            });
        }
        self.recent_ddl = early;
        true
    }

    /// Returns the pre-approved change and position that cover a held statement, if any.
    fn find_pre_approved_position(
        &mut self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        gate: &impl Gate,
    ) -> Option<(ApprovalId, Range<usize>)> {
        if !self.refresh_change_progress(gate) {
            return None;
        }
        let statements = statement_digests(decision, bind)?;
        let now = gate.dependency_digests(&[decision], CatalogView::Here);
        self.progress.iter().find_map(|one| {
            let place = one.positions_if_next_in_change(&statements).filter(|_| {
                one.matches_definitions(&now)
                    && are_settings_harmless_or_approved(self, one, decision, gate)
            })?;
            let is_covered = one.was_held_by_rules(&statements, &decision.policy.rules);
            is_covered.then(|| (one.change.id.clone(), place))
        })
    }

    /// Chooses the kind of approval for a statement that no pre-approved change covers. If its transaction
    /// blocks other sessions, pre-approval of the transaction is requested where possible.
    ///
    /// `whole` has the transaction's statements if all of them must run again on the main login.
    pub(crate) fn choose_new_approval_kind(
        &self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        shown: &mut ApproverView,
        gate: &impl Gate,
        replies: &ReplyTracker,
        (whole, cannot_wait): (Option<Vec<Arc<PostgresDecision>>>, bool),
    ) -> ApprovalPurpose {
        let begun = replies.transaction == TransactionStatus::Open || replies.awaits_sync;
        // A deployment ends when its tool fails, so it could not run the transaction again.
        if gate.deployment().is_some() || (!cannot_wait && (!begun || !self.may_hold_locks)) {
            return ApprovalPurpose::Waits;
        }
        let on_main = whole.is_some();
        let defined = whole.unwrap_or_else(|| self.ddl_and_held.clone());
        let mut decisions: Vec<&PostgresDecision> =
            defined.iter().map(|decision| &**decision).collect();
        let (mut statements, mut held) = (Vec::new(), Vec::new());
        let mut before = String::new();
        for decision in &decisions {
            let Some(found) = statement_digests(decision, None) else {
                return ApprovalPurpose::Waits;
            };
            if is_ordered_in_change(&decision.facts) {
                held.extend(hold_rule_digest_entries(&found, &decision.policy));
                statements.extend(found);
            } else if decision.policy.verdict == Verdict::Allow {
                held.extend(found.iter().map(unordered_statement_marker));
            }
            let text = String::from_utf8_lossy(&decision.text);
            before.push_str(text.trim_end_matches([';', ' ', '\n']));
            before.push_str(";\n");
        }
        let Some(found) = statement_digests(decision, bind) else { return ApprovalPurpose::Waits };
        held.extend(hold_rule_digest_entries(&found, &decision.policy));
        statements.extend(found);
        held.extend(on_main.then(runs_on_main_login_marker));
        held.extend(self.settings.digest().as_ref().map(unordered_statement_marker));
        decisions.push(decision);
        let mut dependencies = gate.dependency_digests(&decisions, CatalogView::Everywhere);
        dependencies.definitions.extend(held);
        let dependencies = dependencies.to_digest_list();
        if statements.len() > STATEMENTS_MAX || dependencies.0.len() > DEPENDENCIES_MAX {
            return ApprovalPurpose::Waits;
        }
        shown.statement.insert_str(self.settings.approver_preamble().len(), &before);
        ApprovalPurpose::Ahead(Box::new(PreApproval {
            statements: DigestList(statements),
            dependencies,
        }))
    }

    /// Tracks a statement that is being forwarded.
    pub(crate) fn track_statement(
        &mut self,
        decision: &Arc<PostgresDecision>,
        now: Timestamp,
        gate: &impl Gate,
    ) {
        let facts = &decision.facts;
        self.is_tracking = true;
        self.has_side_effects = true;
        if facts.session.contains(&SessionEffect::Undo) {
            self.note_rollback();
        }
        self.may_hold_locks = self.may_hold_locks || may_hold_blocking_locks(facts);
        self.settings.track_statement(facts, &decision.text);
        if !is_ordered_in_change(facts) {
            return;
        }
        let defines = facts.session.contains(&SessionEffect::Definitions);
        let held = matches!(decision.policy.verdict, Verdict::Hold(_));
        if (defines || held) && self.ddl_and_held.len() <= STATEMENTS_MAX {
            self.ddl_and_held.push(Arc::clone(decision));
        }
        let granted = self.granted.take().filter(|_| held);
        let knows_changes = self.refresh_change_progress(gate);
        if defines && !held {
            let early = &mut self.recent_ddl;
            if early.len() >= RECENT_DDL_MAX {
                early.pop_front();
            }
            early.push_back((now, Arc::clone(decision)));
        }
        if !knows_changes {
            return;
        }
        let Some(statements) = statement_digests(decision, None) else { return };
        let now = gate.dependency_digests(&[decision], CatalogView::Here);
        for one in &mut self.progress {
            let place = match &granted {
                Some((change, place)) if *change == one.change.id => Some(place.clone()),
                _ => one
                    .positions_if_next_in_change(&statements)
                    .filter(|_| one.matches_definitions(&now)),
            };
            one.owns_last_statement = place.is_some();
            one.current.next = place.map_or(one.current.next, |place| place.end);
        }
        self.last_ddl = defines.then(|| Arc::clone(decision));
    }

    /// Returns the approved change or template that covers a held statement, if there is one.
    pub(crate) fn find_existing_approval(
        &mut self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        gate: &impl Gate,
        enforcer: &PostgresEnforcer,
    ) -> Option<ApprovalPurpose> {
        self.granted = self.find_pre_approved_position(decision, bind, gate);
        if let Some((change, places)) = &self.granted
            && let Ok(position) = u32::try_from(places.start)
        {
            let following_count = u32::try_from(places.len().saturating_sub(1)).unwrap_or(u32::MAX);
            return Some(ApprovalPurpose::Approved {
                change: change.clone(),
                position,
                following_count,
            });
        }
        template::find_matching_template(self, decision, bind, gate, enforcer)
            .map(ApprovalPurpose::Template)
    }
}

/// Settings that drivers send automatically. They do not prevent a session from running approved
/// changes.
const DRIVER_SETTINGS: [&str; 3] = ["datestyle", "extra_float_digits", "timezone"];

impl<G: Gate> Session<G> {
    /// Records a startup setting that changes the meaning of statements (`can_change_sql_meaning`).
    pub fn note_startup_setting(&mut self, name: &str, value: &str) {
        let text = format!("SET {name} TO '{}'", value.replace('\'', "''"));
        self.changes.settings.note_startup_parameter(name, &text, DRIVER_SETTINGS.contains(&name));
    }
}

/// Computes the session's progress through a change that the edge has just received.
fn initial_change_progress(
    gate: &impl Gate,
    change: Arc<ApprovedChange>,
    early: &VecDeque<(Timestamp, Arc<PostgresDecision>)>,
) -> ChangeProgress {
    let usable_until = change.usable_until;
    let mut begun = ChangeProgress::new(change);
    // Statements that ran before the approval do not count. A backup that they made may be
    // outdated.
    for (_, ran) in early.iter().filter(|(at, _)| at.plus(VALIDITY_PERIOD) >= usable_until) {
        let Some(statements) = statement_digests(ran, None) else { continue };
        let Some(place) = begun.positions_if_next_in_change(&statements) else { continue };
        begun.record_definitions(ran, &gate.dependency_digests(&[ran], CatalogView::Here), true);
        begun.current.next = place.end;
    }
    begun
}
