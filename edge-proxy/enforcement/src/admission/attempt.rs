//! One attempt to admit a statement.

use std::sync::Arc;

use writ_audit::{ProtocolKind, StatementEffect};
use writ_model::flow::UNPUBLISHED_RULE;
use writ_model::{ApprovalId, Denial, Verdict, sqlstate};
use writ_policy::session::BUDGET_EXHAUSTED_RULE;
use writ_policy::session::READ_UNTRUSTED_TEXT_RULE;

use super::{PendingAdmission, messages};
use crate::admission::AdmissionOutcome;
use crate::admission::engine::{AdmissionEvent, AdmissionKind, Engine, EngineContext};
use crate::admission::flows::TagProgress;
use crate::admission::permit::{Permit, UsedGrant};
use crate::admission::start::ReadyRequest;
use crate::decision::{EngineDecision, StatementDecision};
use crate::diagnostic::DiagnosticMessage;
use crate::inputs::staleness::Staleness;
use crate::metering::cutoff::check_budgets;
use crate::metering::meter::MeterPlan;
use crate::recording::{IntentParts, RunningStatement};
use crate::script;
use crate::usage::Budgets;

pub(super) type Outcome<E> = AdmissionOutcome<<E as Engine>::Decision>;

/// Tries to admit the client's current statement, and starts its meter. Call it again after each event. `decision` must
/// have been made after `request` was issued, or under the same [`crate::DecisionVersion`].
#[inline]
pub fn try_admit_statement<E: Engine>(
    engine: &mut E,
    decision: &Arc<E::Decision>,
    request: ReadyRequest,
    meter: MeterPlan<'_>,
) -> Outcome<E> {
    let mut attempt = AdmissionAttempt { engine, decision };
    let staleness = request.into_staleness();
    if staleness.affects_decisions()
        && let Some(run) = attempt.refuse_if_stale(staleness)
    {
        return AdmissionOutcome::Refuse(run);
    }

    let outcome = attempt.advance();
    attempt.end_request_unless_waiting(&outcome, meter);
    outcome
}

/// Admits a further fetch from a statement whose grant was already used. It is recorded, but needs no new approval.
pub fn admit_fetch_under_used_grant<E: Engine>(
    engine: &mut E,
    decision: &Arc<E::Decision>,
    _: UsedGrant,
    request: ReadyRequest,
    meter: MeterPlan<'_>,
) -> Outcome<E> {
    let mut attempt = AdmissionAttempt { engine, decision };
    if let Some(run) = attempt.refuse_if_stale(request.into_staleness()) {
        return AdmissionOutcome::Refuse(run);
    }

    let outcome = attempt.advance_fetch();
    attempt.end_request_unless_waiting(&outcome, meter);
    outcome
}

/// Records a statement whose decision is a denial. This never yields a permit, so it needs no [`ReadyRequest`]. Returns `None`
/// while a template that the statement proposes is being submitted.
#[cold]
pub fn try_refuse_statement<E: Engine>(
    engine: &mut E,
    decision: &Arc<E::Decision>,
) -> Option<RunningStatement<E::Decision>> {
    let mut attempt = AdmissionAttempt { engine, decision };
    match attempt.advance() {
        AdmissionOutcome::Refuse(run) => {
            attempt.end_request();
            Some(run)
        }
        AdmissionOutcome::Go(..) | AdmissionOutcome::Wait => None,
    }
}

/// Records a statement that the engine cannot run, whatever policy has decided.
pub fn record_unrunnable_statement<E: Engine>(
    engine: &mut E,
    decision: &Arc<E::Decision>,
    error: DiagnosticMessage,
) -> RunningStatement<E::Decision> {
    let mut attempt = AdmissionAttempt { engine, decision };
    attempt.end_request();

    let number = attempt.next_statement_number();
    attempt.record_refusal(number, decision, None, error)
}

/// Gives up on the statement that waits to be forwarded (admitted), if there is one, and records it
/// as cancelled.
///
/// The audit log needs two records for each statement: an intent before it runs, and an outcome
/// afterwards. A `Recorded` statement only waits for its intent to reach the disk. A `Held` one
/// waits for an approval, whose request is cancelled with `reason`. Only for a held statement is an
/// error for the client returned.
pub fn abandon_pending_admission<E: Engine>(
    engine: &mut E,
    reason: &'static str,
) -> Option<DiagnosticMessage> {
    let admission = &mut engine.context().enforcer.admission;
    admission.forget_tag_wait();
    let pending = admission.pending.take()?;
    let is_cancelled = true;
    let held = match pending {
        PendingAdmission::Held(held) => held,
        // This statement already has its intent record, so it needs only an outcome.
        PendingAdmission::Recorded { run, .. } => {
            let run = RunningStatement { refusal: None, is_refused_for_audit: false, ..run };
            let cx = engine.context();
            cx.enforcer.record_outcome_and_charge(
                &run,
                is_cancelled,
                cx.budgets,
                cx.journal,
                cx.now,
            );
            return None;
        }
    };

    engine.emit(AdmissionEvent::AbandonDryRun);
    engine.emit(AdmissionEvent::CancelApproval { id: held.id.clone(), reason });

    // A held statement has no intent record yet, so one is written now. The client has moved on to
    // another message, so the statement's protocol and bind values are no longer available.
    let cx = engine.context();
    let approval = held.id.as_ref();
    let parts = IntentParts {
        number: held.number,
        protocol: ProtocolKind::Simple,
        effect: StatementEffect::Withheld,
        approval,
        values: None::<E::Values>,
        is_masked: held.decision.is_masked(),
    };
    let error = messages::approval_ended_error(&held.decision, approval, reason);
    let written = cx.enforcer.recorder.write_intent(&held.decision, &parts, cx.journal, cx.now);
    if written.is_err() {
        // The audit log is full. Space for an outcome is reserved with the intent, so no outcome
        // can be written either.
        return Some(error);
    }

    let run = RunningStatement {
        refusal: Some(Box::new(error)),
        ..RunningStatement::new(held.number, &held.decision, cx.now)
    };
    cx.enforcer.record_outcome_and_charge(&run, is_cancelled, cx.budgets, cx.journal, cx.now);
    run.refusal.map(|error| *error)
}

/// The current decision on a statement, and the engine that made it.
pub(super) struct AdmissionAttempt<'a, E: Engine> {
    pub(super) engine: &'a mut E,
    pub(super) decision: &'a Arc<E::Decision>,
}

impl<E: Engine> AdmissionAttempt<'_, E> {
    #[inline(always)]
    fn advance(&mut self) -> Outcome<E> {
        match self.take_matching_admission() {
            None => self.apply_verdict_and_budgets(),
            Some(PendingAdmission::Held(held)) => self.advance_hold(held),
            Some(PendingAdmission::Recorded { seq, run }) => self.permit_if_durable(seq, run),
        }
    }

    fn advance_fetch(&mut self) -> Outcome<E> {
        if let Some(PendingAdmission::Recorded { seq, run }) = self.take_matching_admission() {
            return self.permit_if_durable(seq, run);
        }

        let decision = self.decision;
        let number = self.next_statement_number();
        match &decision.policy.verdict {
            Verdict::Deny(denial) => self.deny_or_propose_template(number, denial),
            Verdict::Allow | Verdict::Hold(_) => {
                self.record_intent_and_admit(number, decision, None, AdmissionKind::Covered)
            }
        }
    }

    /// Starts the meter of an admitted statement, and makes the next request count against the rate limit.
    #[inline(always)]
    fn end_request_unless_waiting(&mut self, outcome: &Outcome<E>, meter: MeterPlan<'_>) {
        match outcome {
            AdmissionOutcome::Go(_, run) => {
                let cx = self.engine.context();
                cx.enforcer.start_meter(run, meter, cx.budgets, cx.now);
            }
            AdmissionOutcome::Refuse(_) => {}
            AdmissionOutcome::Wait => return,
        }
        self.end_request();
    }

    #[inline]
    fn end_request(&mut self) {
        let enforcer = self.engine.context().enforcer;
        enforcer.admission.forget_tag_wait();
        enforcer.throttle.end_request();
    }

    /// Refuses a statement that may not run on stale inputs, unless the engine's decision already does (E5).
    #[cold]
    fn refuse_if_stale(&mut self, staleness: Staleness) -> Option<RunningStatement<E::Decision>> {
        let decision = self.decision;
        if decision.is_denied() {
            return None;
        }
        let refusal = staleness.find_refusal(&decision.facts)?;

        abandon_pending_admission(self.engine, refusal.reason);
        self.end_request();

        let number = self.next_statement_number();
        let denied = decision.overridden_by(refusal.rule, Verdict::Deny(refusal.denial()));
        let error =
            DiagnosticMessage::error(sqlstate::UNAVAILABLE, refusal.reason, refusal.next_step);
        Some(self.record_refusal(number, denied.as_ref().unwrap_or(decision), None, error))
    }

    /// Takes the pending admission if it is for this statement, and abandons it otherwise.
    #[inline]
    fn take_matching_admission(&mut self) -> Option<PendingAdmission<E::Decision>> {
        if !self
            .engine
            .context()
            .enforcer
            .admission
            .pending
            .as_ref()?
            .is_for_statement(self.decision)
        {
            abandon_pending_admission(self.engine, "another statement replaced it");
        }
        self.engine.context().enforcer.admission.pending.take()
    }

    #[inline]
    pub(super) fn next_statement_number(&mut self) -> u64 {
        self.engine.context().enforcer.recorder.next_statement_number()
    }

    #[inline(always)]
    pub(super) fn apply_verdict_and_budgets(&mut self) -> Outcome<E> {
        let decision = self.decision;
        let tags = match decision.policy.verdict {
            Verdict::Allow => self.publish_own_flows(),
            Verdict::Hold(_) | Verdict::Deny(_) => TagProgress::Ready,
        };
        if matches!(tags, TagProgress::Waiting) {
            return AdmissionOutcome::Wait;
        }

        let number = self.next_statement_number();
        if let TagProgress::Failed(error) = tags {
            return self.deny_by_rule(UNPUBLISHED_RULE, number, error);
        }
        if self.engine.context().enforcer.admission.runs_script()
            && let Some(error) = self.check_script_statement()
        {
            return self.record_and_refuse(number, None, error);
        }

        let exhausted = self.engine.check_leak_budget(decision).or_else(|| {
            let cx = self.engine.context();
            check_budgets(decision, cx.budgets, cx.now)
        });
        match (&decision.policy.verdict, exhausted) {
            (Verdict::Deny(denial), _) => self.deny_or_propose_template(number, denial),
            (Verdict::Allow | Verdict::Hold(_), Some(error)) => {
                self.deny_by_rule(BUDGET_EXHAUSTED_RULE, number, error)
            }
            (Verdict::Allow, None) => {
                self.record_intent_and_admit(number, decision, None, AdmissionKind::Allowed)
            }
            (Verdict::Hold(terms), None) => self.hold_for_approval(number, terms),
        }
    }

    /// Repeats the plan's check of masked values, because the plan could not see the script's own views and renames.
    #[cold]
    fn check_script_statement(&self) -> Option<DiagnosticMessage> {
        let decision = self.decision;
        let stores_masks = !decision.is_denied()
            && script::stores_what_it_reads(&decision.facts)
            && self.engine.reads_masked_columns(decision);

        stores_masks.then(|| {
            let reason = format!("the statement {}", script::STORES_MASKS_PROBLEM);
            DiagnosticMessage::error(sqlstate::REFUSED, reason, script::STORES_MASKS_HINT)
        })
    }

    /// Writes the intent of an allowed statement, which is the audit record that precedes its
    /// execution. Returns `Go` if the statement may be forwarded now, `Wait` if the audit log must
    /// reach the disk first, or `Refuse` if the log's buffer (spool) is full.
    ///
    /// `number` is the statement's number in the session. `audited_decision` is the decision that
    /// the record shows, whereas `self.decision` is the one that is enforced.
    #[inline(always)]
    pub(super) fn record_intent_and_admit(
        &mut self,
        number: u64,
        audited_decision: &StatementDecision,
        approval: Option<&ApprovalId>,
        kind: AdmissionKind,
    ) -> Outcome<E> {
        // Account for what the statement reads, and charge it to the user's usage limits.
        let decision = self.decision;
        self.engine.on_admitted(decision, kind);
        let EngineContext { enforcer, budgets, journal, now, protocol, values, .. } =
            self.engine.context();
        budgets.charge_statement(&decision.facts, now);

        // The record names the statement's own approval, or else that of the session's deployment
        // or script.
        let has_own_approval = approval.is_some();
        let session_approval =
            enforcer.admission.covering.as_deref().map(super::CoveringApproval::id);
        let approval = approval.or(session_approval);
        let intent = IntentParts {
            number,
            protocol,
            effect: StatementEffect::Forwarded,
            approval,
            values,
            is_masked: decision.is_masked(),
        };

        let run = RunningStatement::new(number, decision, now);
        let Ok(intent_seq) =
            enforcer.recorder.write_intent(audited_decision, &intent, journal, now)
        else {
            return AdmissionOutcome::Refuse(refuse_for_full_spool(run));
        };

        if let Some(flows) = &decision.flows {
            budgets.note_created_columns(&flows.created, now);
            for flow in enforcer.admission.take_unrecorded_flows(flows) {
                enforcer.recorder.write_flow(number, &flow, journal, now);
            }
        }

        // A disclosure records that the client may have seen sensitive values. Some are known
        // before the statement runs, and the collector finds the others in the reply. It remembers
        // a write, because a deferred constraint can quote the written values later.
        if let Some(plan) = &decision.disclosure {
            plan.write_known_disclosures(number, &mut enforcer.recorder, journal, now);
            let collector = enforcer.disclosures.get_or_insert_default();
            if decision.facts.may_write() {
                collector.add_write(number, plan);
            }
        }

        // An approved statement, or one that policy marks as strict, must not take effect without a
        // record on disk. Nothing in the session may commit until the latest such intent is
        // durable.
        if decision.policy.strict || has_own_approval {
            enforcer.recorder.last_strict_seq = intent_seq;
        }
        let awaited_seq = enforcer.recorder.last_strict_seq;
        if enforcer.recorder.is_durable(awaited_seq) {
            return AdmissionOutcome::Go(Permit::new(decision), run);
        }

        // A statement without an approval need not wait if a crash would roll it back.
        if !has_own_approval && self.may_run_before_intent_durable() {
            return AdmissionOutcome::Go(Permit::new(decision), run);
        }

        // Ask for the log to be synced. The statement waits unless that completes at once.
        self.engine.emit(AdmissionEvent::Sync(awaited_seq));
        self.permit_if_durable(awaited_seq, run)
    }

    /// Returns true if nothing that the statement does can outlast a crash of the edge, which rolls its transaction back (E6).
    fn may_run_before_intent_durable(&self) -> bool {
        let decision = self.decision;
        decision.policy.verdict == Verdict::Allow
            && (!decision.policy.strict || decision.may_sync_at_commit)
            && !self.engine.may_commit(decision)
    }

    fn permit_if_durable(&mut self, seq: u64, run: RunningStatement<E::Decision>) -> Outcome<E> {
        if run.refusal.is_some() {
            return AdmissionOutcome::Refuse(run);
        }
        let cx = self.engine.context();
        if !cx.enforcer.recorder.is_durable(seq) {
            cx.enforcer.admission.pending = Some(PendingAdmission::Recorded { seq, run });
            return AdmissionOutcome::Wait;
        }
        AdmissionOutcome::Go(
            Permit::new(self.decision),
            RunningStatement { started: cx.now, ..run },
        )
    }

    /// Handles a statement that policy denies: writes its audit record, and refuses it with an
    /// error.
    ///
    /// The exception is the special call with which a client proposes a template, a parameterized
    /// statement to be approved for repeated use. That call never runs as SQL, and is submitted for
    /// approval instead.
    #[cold]
    pub(super) fn deny_or_propose_template(&mut self, number: u64, denial: &Denial) -> Outcome<E> {
        let decision = self.decision;

        // The result is `None` for an ordinary statement, and `Some(Err(_))` for an invalid
        // proposal.
        let proposal = self.engine.proposed_template(decision);
        let mut error = match proposal {
            Some(Ok(submission)) => {
                return self.propose_template(number, submission.content, submission.decision);
            }
            Some(Err(error)) => error,
            None => DiagnosticMessage::error(decision.sqlstate, &denial.reason, &denial.next_step),
        };

        // An error without a hint imitates the server's own error, so it must not name a policy
        // rule. Any other error gets the details of the decision.
        if !error.hint.is_empty() {
            error = error.with_decision(decision, None);
        }

        // An AI agent that has read untrusted text may be following instructions hidden in it. If
        // it then attempts something harmful, the audit record names a special rule that alerts
        // look for.
        let cx = self.engine.context();
        let may_do_harm = decision.facts.has_side_effects() || !decision.facts.opaque.is_empty();
        let is_suspicious =
            may_do_harm && !error.hint.is_empty() && cx.budgets.has_read_untrusted_text(cx.now);
        let marked_decision = if is_suspicious {
            decision.overridden_by(READ_UNTRUSTED_TEXT_RULE, Verdict::Deny(denial.clone()))
        } else {
            None
        };

        let audited_decision: &StatementDecision = marked_decision.as_ref().unwrap_or(decision);
        let run = self.record_refusal(number, audited_decision, None, error);
        AdmissionOutcome::Refuse(run)
    }

    /// Refuses a statement that policy allows, and records `rule` as the cause.
    #[cold]
    fn deny_by_rule(&mut self, rule: &str, number: u64, error: DiagnosticMessage) -> Outcome<E> {
        let denial = Denial { reason: error.message.clone(), next_step: error.hint.clone() };
        let denied = self.decision.overridden_by(rule, Verdict::Deny(denial));
        AdmissionOutcome::Refuse(self.record_refusal(
            number,
            denied.as_ref().unwrap_or(self.decision),
            None,
            error,
        ))
    }

    pub(super) fn record_and_refuse(
        &mut self,
        number: u64,
        approval: Option<&ApprovalId>,
        error: DiagnosticMessage,
    ) -> Outcome<E> {
        AdmissionOutcome::Refuse(self.record_refusal(number, self.decision, approval, error))
    }

    /// Writes the audit record (intent) of a statement that will not be forwarded. Returns the
    /// statement's state, with the `error` to send to the client as its `refusal`.
    ///
    /// `audited_decision` is the decision that the record shows, which can differ from
    /// `self.decision`.
    fn record_refusal(
        &mut self,
        number: u64,
        audited_decision: &StatementDecision,
        approval: Option<&ApprovalId>,
        error: DiagnosticMessage,
    ) -> RunningStatement<E::Decision> {
        // A dry run, which measures a statement's effect for its approvers, is no longer needed.
        self.engine.emit(AdmissionEvent::AbandonDryRun);

        let EngineContext { enforcer, journal, now, protocol, values, .. } = self.engine.context();
        let parts = IntentParts {
            number,
            protocol,
            effect: StatementEffect::Withheld,
            approval,
            values,
            is_masked: self.decision.is_masked(),
        };

        let run = RunningStatement::new(number, self.decision, now);
        match enforcer.recorder.write_intent(audited_decision, &parts, journal, now) {
            Ok(_) => RunningStatement { refusal: Some(Box::new(error)), ..run },
            // The audit buffer (spool) is full. The statement is refused either way, but the error
            // now reports that instead.
            Err(_full) => refuse_for_full_spool(run),
        }
    }
}

/// Refuses a statement whose intent did not fit in the spool. It gets no outcome record, because no
/// space was reserved for one.
fn refuse_for_full_spool<D>(run: RunningStatement<D>) -> RunningStatement<D> {
    RunningStatement {
        refusal: Some(Box::new(messages::spool_full_error())),
        is_recorded: false,
        is_refused_for_audit: true,
        ..run
    }
}
