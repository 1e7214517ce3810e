//! Pre-approval (C4), for a whole change or for a statement that cannot be held because its
//! transaction would block other sessions.
//!
//! A change is an ordered list of statements. When policy holds one of them, the session checks
//! that it has reached that position in the change. The statement's names must resolve to the
//! definitions that were approved, or to those that the change's earlier statements produced. After
//! any other DDL on those objects, even by this session, the statement is held as usual.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use writ_enforcement::{
    ApprovalPurpose, ApproverView, ChangeSubmission, DiagnosticMessage, TouchedColumn, changes_rows,
};
use writ_model::facts::{SessionEffect, ValueRetention};
use writ_model::pre_approval::{
    DEPENDENCIES_MAX, DigestList, PreApproval, STATEMENTS_MAX, VALIDITY_PERIOD,
};
use writ_model::{ApprovalId, Decision, HoldTerms, StatementKind, Timestamp, Verdict, sqlstate};

use super::change_progress::{
    ChangeProgress, hold_rule_digest_entries, runs_on_main_login_marker, unordered_statement_marker,
};
use super::change_statements::{
    are_settings_harmless_or_approved, is_ordered_in_change, may_hold_blocking_locks,
    runs_on_main_login, statement_digests,
};
use super::settings::{MeaningfulSettings, can_change_sql_meaning, reads_session_state};
use crate::approver_view::approver_view;
use crate::gate::{CatalogView, Gate, PostgresDecision};
use crate::pre_approval::{ApprovedChange, HalfDigest, statement_digest};
use crate::session::Session;
use crate::session::approval::dry_run::DryRunStep;
use crate::session::approval::template;
use crate::session::login_change::{LoginState, routing};
use crate::session::protocol::replies::{ReplyTracker, TransactionStatus};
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

    /// Like `purpose`, for a statement that no pre-approved change covers. If its transaction
    /// blocks other sessions, pre-approval of the transaction is requested where possible.
    pub(crate) fn choose_new_approval_kind(
        &self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        shown: &mut ApproverView,
        gate: &impl Gate,
        replies: &ReplyTracker,
        login: &LoginState,
    ) -> ApprovalPurpose {
        let begun = replies.transaction == TransactionStatus::Open || replies.series_open;
        // If the transaction has to run again on the main login, all of its statements need the approval.
        let (whole, cannot_wait) = routing::tx_statements_to_approve(login, decision);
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
        let mut footing = gate.dependency_digests(&decisions, CatalogView::Everywhere);
        footing.definitions.extend(held);
        let footing = footing.to_digest_list();
        if statements.len() > STATEMENTS_MAX || footing.0.len() > DEPENDENCIES_MAX {
            return ApprovalPurpose::Waits;
        }
        shown.statement.insert_str(self.settings.approver_preamble().len(), &before);
        ApprovalPurpose::Ahead(Box::new(PreApproval {
            statements: DigestList(statements),
            footing,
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

    /// Chooses the kind of approval to request for a held statement, and completes the content
    /// shown to approvers.
    pub(crate) fn choose_approval_kind(
        &mut self,
        decision: &PostgresDecision,
        bind: Option<BindParameters<'_>>,
        shown: &mut ApproverView,
    ) -> ApprovalPurpose {
        self.changes.granted = self.changes.find_pre_approved_position(decision, bind, &self.gate);
        if let Some((change, places)) = &self.changes.granted
            && let Ok(place) = u32::try_from(places.start)
        {
            let places_after = u32::try_from(places.len().saturating_sub(1)).unwrap_or(u32::MAX);
            return ApprovalPurpose::Approved { change: change.clone(), place, places_after };
        }
        match template::find_matching_template(
            &self.changes,
            decision,
            bind,
            &self.gate,
            &self.enforcer,
        ) {
            Some(template) => ApprovalPurpose::Template(template),
            None => self.changes.choose_new_approval_kind(
                decision,
                bind,
                shown,
                &self.gate,
                &self.protocol.replies,
                &self.login,
            ),
        }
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

/// Evaluates a change without running it. Each statement is decided as if it ran now, assuming
/// that the objects created by earlier statements exist.
pub(crate) fn evaluate_proposed_change(
    gate: &mut impl Gate,
    file: &str,
    now: Timestamp,
    login: &LoginState,
) -> Result<ChangeSubmission, DiagnosticMessage> {
    let refused =
        |what: String, next: &str| DiagnosticMessage::error(sqlstate::REFUSED, what, next);
    let written = writ_sql::normalize_statements(file).map_err(|why| {
        let next = "send plain SQL; psql meta-commands are not supported";
        DiagnosticMessage::error(
            sqlstate::SYNTAX_ERROR,
            format!("could not parse the change: {why}"),
            next,
        )
    })?;
    let mut decisions: Vec<Arc<PostgresDecision>> = Vec::with_capacity(written.len());
    let mut terms: Option<HoldTerms> = None;
    let mut rules: Vec<String> = Vec::new();
    let (mut statements, mut held) = (Vec::new(), Vec::new());
    let mut defines = false;
    for (number, one) in written.iter().enumerate() {
        let text = file.get(one.range.clone()).unwrap_or_default();
        let decision = gate.decide(text.as_bytes(), now);
        let policy = match (&decision.policy.verdict, defines) {
            (Verdict::Deny(_), true) => gate.decide_as_if_defined(&decision),
            _ => Decision::clone(&decision.policy),
        };
        match &policy.verdict {
            Verdict::Allow => {}
            Verdict::Hold(of_one) => {
                merge_hold_terms(&mut terms, of_one.clone());
                rules.extend(policy.rules.iter().map(ToString::to_string));
            }
            Verdict::Deny(denial) => {
                let what = format!(
                    "statement {} of the change would be refused: {}",
                    number + 1,
                    denial.reason
                );
                return Err(refused(what, &denial.next_step));
            }
        }
        if let Some((why, next)) = why_not_pre_approvable(gate, &decision) {
            return Err(refused(format!("statement {} of the change {why}", number + 1), next));
        }
        defines |= decision.facts.session.contains(&SessionEffect::Definitions);
        let digest = statement_digest(&one.words, &[], &[]);
        held.extend(hold_rule_digest_entries(&[digest], &policy));
        if changes_rows(&decision.facts) {
            // A tool may send the whole transaction as one query string, whose rows cannot be counted.
            let framed = gate.decide(format!("BEGIN; {text}; COMMIT").as_bytes(), now);
            held.extend(hold_rule_digest_entries(&[digest], &gate.decide_as_if_defined(&framed)));
        }
        match is_ordered_in_change(&decision.facts) {
            true => statements.push(digest),
            // A listed statement may run any number of times.
            false if policy.verdict != Verdict::Allow => {}
            false => held.push(unordered_statement_marker(&digest)),
        }
        decisions.push(decision);
    }
    let Some(terms) = terms else {
        let what = "nothing in the change needs an approval".to_owned();
        return Err(DiagnosticMessage::error(sqlstate::NO_DATA, what, "run it directly"));
    };
    build_change_submission(gate, file, (statements, held), &decisions, terms, rules, login)
}

/// Returns the reason and a hint if a statement cannot be pre-approved.
fn why_not_pre_approvable(
    gate: &impl Gate,
    decision: &PostgresDecision,
) -> Option<(&'static str, &'static str)> {
    let facts = &decision.facts;
    let changes = is_ordered_in_change(facts);
    // A view over masked columns stores no data, and ALTER is not rewritten with masks, so both
    // can be pre-approved.
    let alters = facts
        .kinds
        .iter()
        .all(|kind| matches!(kind, StatementKind::Alter | StatementKind::AlterNew));
    let defines = (facts.writes.is_empty() || alters) && facts.rows.copies == ValueRetention::No;
    if changes && !defines && gate.reads_masked(facts) {
        return Some((
            "reads columns that are masked for you, and would change data based on the masked values",
            "run it with `writ migrate`, whose sessions see the real values",
        ));
    }
    if !facts.executes.is_empty() || !facts.cursors.is_empty() {
        return Some((
            "refers to a prepared statement or cursor by name",
            "write out the SQL instead",
        ));
    }
    if facts.parameters > 0 && facts.defined.code.is_empty() {
        return Some((
            "has parameters, whose values approvers cannot see",
            "replace them with literal values",
        ));
    }
    if facts.session.contains(&SessionEffect::Undo) {
        return Some((
            "rolls back earlier statements",
            "remove the ROLLBACK; only statements that take effect can be approved",
        ));
    }
    let runs_code = |kind| matches!(kind, &StatementKind::Do | &StatementKind::Call);
    if (changes_rows(facts) || facts.kinds.iter().any(runs_code)) && reads_session_state(facts) {
        return Some((
            "depends on settings of the session that runs it, which approvers cannot see",
            "replace the settings with literal values",
        ));
    }
    let means = facts.settings.iter().any(|name| can_change_sql_meaning(name));
    if means || (!changes && facts.session.contains(&SessionEffect::Names)) {
        return Some((
            "changes the meaning of later statements",
            "remove it, and use schema-qualified names and literal values instead",
        ));
    }
    None
}

/// Builds the pre-approval request for a change whose statements have been evaluated.
fn build_change_submission(
    gate: &impl Gate,
    file: &str,
    (statements, held): (Vec<[u8; 32]>, Vec<(HalfDigest, HalfDigest)>),
    decisions: &[Arc<PostgresDecision>],
    terms: HoldTerms,
    rules: Vec<String>,
    login: &LoginState,
) -> Result<ChangeSubmission, DiagnosticMessage> {
    let all: Vec<&PostgresDecision> = decisions.iter().map(|decision| &**decision).collect();
    let mut footing = gate.dependency_digests(&all, CatalogView::Everywhere);
    footing
        .definitions
        .extend(held.into_iter().chain(login.limited.is_some().then(runs_on_main_login_marker)));
    let footing = footing.to_digest_list();
    if statements.len() > STATEMENTS_MAX || footing.0.len() > DEPENDENCIES_MAX {
        let what = format!(
            "the change has {} statements and {} dependencies; the limits are {STATEMENTS_MAX} and {DEPENDENCIES_MAX}",
            statements.len(),
            footing.0.len()
        );
        return Err(DiagnosticMessage::error(
            sqlstate::TOO_LARGE,
            what,
            "split it into several requests",
        ));
    }
    let shown = approver_view(file.as_bytes(), &[], BindParameters::default(), false);
    if let Some(too_large) = shown.too_long_refusal() {
        return Err(too_large);
    }
    let kinds: BTreeSet<_> =
        all.iter().flat_map(|r| &r.facts.kinds).map(|kind| kind.as_str()).collect();
    let rules: BTreeSet<_> = rules.into_iter().collect();
    let mut touched: Vec<TouchedColumn> = Vec::new();
    for column in all.iter().flat_map(|r| r.touched.iter()) {
        if !touched.contains(column) {
            touched.push(column.clone());
        }
    }
    Ok(ChangeSubmission {
        purpose: ApprovalPurpose::Ahead(Box::new(PreApproval {
            statements: DigestList(statements),
            footing,
        })),
        impact: gate.impact(&all),
        terms,
        rules: rules.into_iter().collect(),
        kinds: kinds.into_iter().collect(),
        touched,
        objects: all.iter().flat_map(|r| r.facts.changed_objects()).collect(),
        approver_view: shown,
    })
}

/// Returns true if a statement stores masked values, or uses them to select the rows to change.
pub(crate) fn write_depends_on_masked_values(decision: &PostgresDecision) -> bool {
    use StatementKind as K;
    let stores =
        |kind: &K| matches!(kind, K::Insert | K::Update | K::Delete | K::Merge | K::Create);
    decision.is_rewritten_for_masking()
        && !decision.facts.reads.is_empty()
        && decision.mask_write_backs.is_empty()
        && decision.facts.kinds.iter().any(stores)
}

/// Merges the terms of several statements into those of one request.
fn merge_hold_terms(all: &mut Option<HoldTerms>, one: HoldTerms) {
    match all {
        Some(all) => all.merge(&one),
        None => *all = Some(one),
    }
}
