//! Admission turns a decision into a [`Permit`], after waiting for an approval and a durable audit
//! record if those are required.
//!
//! The client's message stays in the input buffer while admission waits. The session processes it
//! again after each event.

use std::sync::Arc;

use writ_audit::{ProtocolKind, StatementEffect as RecordEffect};
use writ_model::approval::BASIS_CHANGED;
use writ_model::facts::SessionEffect;
use writ_model::{ApprovalId, Denial, Verdict, sqlstate};
use writ_policy::session::EXHAUSTED_RULE;

use super::approval::approval_recheck::RecheckState;
use super::approval::hold::{CHANGED, HeldStatement, HoldKind, HoldStage, approval_ended};
use super::login_change::routing;
use super::recording::IntentParts;
use super::running::RunningStatement;
use super::{Session, StepContext};
use crate::gate::{Gate, Permit, StatementDecision};
use crate::outbox::Effect;
use crate::session::approval::request;
use crate::session::approval::{deployment, dry_run};
use crate::wire::frame::BindParameters;
use crate::wire::write::DiagnosticMessage;

/// The maximum number of times that approval is requested again for a held statement because its
/// basis changed.
pub(super) const ASKED_AGAIN_MAX: u32 = 16;

/// A statement whose admission is not finished.
#[derive(Debug)]
pub(crate) enum PendingAdmission {
    Held(Box<HeldStatement>),
    /// The statement's intent is written, and must be durable before the statement is forwarded
    /// (E6).
    Recorded {
        seq: u64,
        run: RunningStatement,
    },
}

impl PendingAdmission {
    /// Returns true if this admission is for exactly the SQL that `decision` would send (E1).
    fn is_of(&self, decision: &StatementDecision) -> bool {
        match self {
            Self::Held(held) => held.decision.text == decision.text,
            Self::Recorded { run, .. } => {
                let denied = matches!(decision.policy.verdict, Verdict::Deny(_));
                !denied
                    && run.decision.text == decision.text
                    && run.decision.sent() == decision.sent()
            }
        }
    }
}

/// PostgreSQL's error for a statement in a failed transaction.
const FAILED: &str =
    "current transaction is aborted, commands ignored until end of transaction block";

/// The hint of a refusal that imitates a PostgreSQL error exactly. Such a refusal has no hint and
/// no rule.
pub(crate) const AS_THE_SERVER: &str = "";
/// The PostgreSQL routine that reports a missing prepared statement. postgres.js checks for it and
/// prepares the statement again.
const LOOKS_STATEMENTS_UP: &str = "FetchPreparedStatement";

/// Returns the DETAIL field for Writ's errors and notices about a statement.
pub(crate) fn detail(decision: &StatementDecision, request: Option<&ApprovalId>) -> String {
    let rules = decision.rules();
    let epoch = decision.policy.epoch;
    match request {
        Some(id) => format!("rule={rules} request={id} epoch={epoch}"),
        None => format!("rule={rules} epoch={epoch}"),
    }
}

/// The result of an admission attempt.
pub(crate) enum AdmissionOutcome<R = RunningStatement> {
    /// Forward the statement.
    Go(Permit, R),
    /// Refuse the statement. The `RunningStatement` contains the error for the client.
    Refuse(RunningStatement),
    /// Admission is waiting for an event.
    Wait,
}

impl<G: Gate> Session<G> {
    /// Tries to admit the statement at the front of the client's buffer. Called again after each
    /// event.
    pub(crate) fn admit(
        &mut self,
        decision: &Arc<StatementDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        match self.admission_of(decision, cx) {
            None => {
                let number = self.recorder.next_number();
                let enough =
                    self.guessed_enough(decision, cx).or_else(|| self.took_enough(decision, cx));
                match (&decision.policy.verdict, enough) {
                    (Verdict::Allow | Verdict::Hold(_), Some(message)) => {
                        let denied = denied_by_budget(decision, &message);
                        self.withhold(number, &denied, protocol, bind, None, message, cx)
                    }
                    (Verdict::Allow, None) => {
                        self.charge_offered(decision, cx);
                        self.record(number, (decision, decision), protocol, bind, None, cx)
                    }
                    (Verdict::Deny(_), _) => self.refuse(number, decision, protocol, bind, cx),
                    (Verdict::Hold(_), None) => self.hold(number, decision, protocol, bind, cx),
                }
            }
            Some(PendingAdmission::Held(held)) => self.resume(held, decision, protocol, bind, cx),
            Some(PendingAdmission::Recorded { seq, run }) => self.go_when_durable(seq, run, cx),
        }
    }

    /// Takes the pending admission if it is for this statement, and abandons it otherwise.
    fn admission_of(
        &mut self,
        decision: &StatementDecision,
        cx: &mut StepContext<'_>,
    ) -> Option<PendingAdmission> {
        if self.admission.as_ref().is_some_and(|admission| !admission.is_of(decision)) {
            self.abandon_admission("another statement replaced it", cx);
        }
        self.admission.take()
    }

    /// Cancels an approval request whose basis has changed (C4, E5) and requests a new one. Returns
    /// `None` if the hold ends instead.
    fn void(
        &mut self,
        held: &mut HeldStatement,
        decision: &Arc<StatementDecision>,
        bind: Option<BindParameters<'_>>,
        cx: &mut StepContext<'_>,
    ) -> Option<AdmissionOutcome> {
        cx.out.effects.push(Effect::CancelApproval { id: held.id.clone(), reason: BASIS_CHANGED });
        dry_run::abandon(self, cx);
        // Do not wait for a new approval while holding locks that block other sessions.
        if matches!(decision.policy.verdict, Verdict::Hold(_))
            && held.seal == RecheckState::Open
            && held.asked_again < ASKED_AGAIN_MAX
        {
            // A new statement number makes the session ignore updates for the old request.
            let number = self.recorder.next_number();
            let mut shown = self.shown(decision, bind);
            let purpose = self.purpose(decision, bind, &mut shown);
            let (what, again) = ((purpose, shown), held.asked_again + 1);
            return Some(self.ask(number, decision, bind, what, again, cx));
        }
        held.stage = HoldStage::Ended(CHANGED.to_owned());
        None
    }

    fn resume(
        &mut self,
        mut held: Box<HeldStatement>,
        decision: &Arc<StatementDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        if !matches!(held.stage, HoldStage::Ended(_))
            && !self.still_stands(&mut held.asked_on, decision)
            && let Some(asked) = self.void(&mut held, decision, bind, cx)
        {
            return asked;
        }
        if held.has_no_place() {
            // No pre-approved change or template covers the statement, so it needs its own approval.
            held.explain_unused_template(self.freshness.charset, cx.out);
            let number = self.recorder.next_number();
            let mut shown = self.shown(decision, bind);
            let purpose = self.wait_or_leave(decision, bind, &mut shown);
            return self.ask(number, decision, bind, (purpose, shown), 0, cx);
        }
        if matches!(decision.policy.verdict, Verdict::Deny(_))
            && held.asked != HoldKind::Change
            && !matches!(held.stage, HoldStage::Ended(_))
        {
            // E1: a catalog change or the time can turn a hold into a denial within one epoch. No
            // approval overrides that.
            cx.out.effects.push(Effect::CancelApproval {
                id: held.id.clone(),
                reason: "policy now refuses the statement",
            });
            return self.refuse(held.number, decision, protocol, bind, cx);
        }
        match &held.stage {
            HoldStage::Asked => request::send_when_measured(self, &mut held, decision, bind, cx),
            HoldStage::Waiting | HoldStage::Using => {}
            HoldStage::Granted => {
                if let Some(asked_again) = request::use_grant(self, &mut held, decision, bind, cx) {
                    return asked_again;
                }
            }
            HoldStage::Used => {
                match routing::sealed_on_its_login(self, &mut held, decision, protocol, cx) {
                    None => {}
                    Some(Ok(())) => {
                        return request::record_approved(self, &held, decision, protocol, bind, cx);
                    }
                    Some(Err(reason)) => {
                        let message = not_run(decision, held.id.as_ref(), &reason);
                        let id = held.id.as_ref();
                        return self.withhold(
                            held.number,
                            decision,
                            protocol,
                            bind,
                            id,
                            message,
                            cx,
                        );
                    }
                }
            }
            HoldStage::Left | HoldStage::Ended(_) => {
                let asking = (held.asked == HoldKind::Change).then(|| Arc::clone(&held.decision));
                let (decision, id) = (asking.as_ref().unwrap_or(decision), held.id.as_ref());
                let message = held.last_words(decision);
                return self.withhold(held.number, decision, protocol, bind, id, message, cx);
            }
        }
        self.admission = Some(PendingAdmission::Held(held));
        AdmissionOutcome::Wait
    }

    /// Requests approval, unless the statement is too large to show to approvers in full.
    fn hold(
        &mut self,
        number: u64,
        decision: &Arc<StatementDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        if self.replies.has_failed()
            && !decision.facts.session.contains(&SessionEffect::TransactionEnd)
        {
            // Do not request approval for a statement that the server would reject.
            let message =
                DiagnosticMessage::error(sqlstate::FAILED_TRANSACTION, FAILED, AS_THE_SERVER);
            return self.withhold(number, decision, protocol, bind, None, message, cx);
        }
        let Some(allowed) = deployment::allowed_if_empty(self, decision, cx) else {
            return AdmissionOutcome::Wait;
        };
        if let Some(allowed) = allowed {
            return self.record(number, (decision, &allowed), protocol, bind, None, cx);
        }
        if self.follows_changes() && !self.replies.drained(cx) {
            // The statement's position in a change depends on whether the earlier statements have
            // run.
            return AdmissionOutcome::Wait;
        }
        let mut shown = self.shown(decision, bind);
        let purpose = self.purpose(decision, bind, &mut shown);
        match shown.refusal() {
            None => self.ask(number, decision, bind, (purpose, shown), 0, cx),
            Some(mut message) => {
                message.detail = detail(decision, None);
                message.hint =
                    super::approval::deployment::next_step(decision).unwrap_or(message.hint);
                self.withhold(number, decision, protocol, bind, None, message, cx)
            }
        }
    }

    /// Writes the intent, and admits the statement once the record is as durable as its class
    /// requires. The record has the decision `recorded`.
    pub(super) fn record(
        &mut self,
        number: u64,
        (decision, recorded): (&Arc<StatementDecision>, &StatementDecision),
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        approval: Option<&ApprovalId>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let deployment: Option<ApprovalId> =
            self.gate.deployment().and_then(|it| it.id.as_str().parse().ok());
        let parts = IntentParts {
            protocol,
            effect: RecordEffect::Forwarded,
            approval: approval.or(deployment.as_ref()),
            bind,
        };
        let run = self.run(number, decision, None, cx);
        self.gate.note_forwarded(decision, cx.now);
        match self.recorder.write_intent(number, recorded, &parts, cx) {
            Err(_full) => AdmissionOutcome::Refuse(unrecorded(run)),
            // E6: a strict statement waits for its record; an approved one is strict by definition.
            Ok(seq) if decision.policy.strict || approval.is_some() => {
                if seq > self.recorder.durable {
                    cx.out.effects.push(Effect::Sync(seq));
                }
                self.go_when_durable(seq, run, cx)
            }
            Ok(_) => AdmissionOutcome::Go(Permit::grant(), run),
        }
    }

    /// Admits a further Execute of a statement whose grant was already used. It is recorded, but
    /// needs no new approval.
    pub(crate) fn admit_continuation(
        &mut self,
        decision: &Arc<StatementDecision>,
        bind: BindParameters<'_>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        if let Some(PendingAdmission::Recorded { seq, run }) = self.admission_of(decision, cx) {
            return self.go_when_durable(seq, run, cx);
        }
        let number = self.recorder.next_number();
        match decision.policy.verdict {
            Verdict::Deny(_) => {
                self.refuse(number, decision, ProtocolKind::Execute, Some(bind), cx)
            }
            _ => self.record(
                number,
                (decision, decision),
                ProtocolKind::Execute,
                Some(bind),
                None,
                cx,
            ),
        }
    }

    fn go_when_durable(
        &mut self,
        seq: u64,
        run: RunningStatement,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        if seq > self.recorder.durable {
            self.admission = Some(PendingAdmission::Recorded { seq, run });
            return AdmissionOutcome::Wait;
        }
        let started = cx.now;
        AdmissionOutcome::Go(Permit::grant(), RunningStatement { started, ..run })
    }

    fn refuse(
        &mut self,
        number: u64,
        decision: &Arc<StatementDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let Verdict::Deny(denial) = &decision.policy.verdict else { return AdmissionOutcome::Wait };
        if let Some(change) = request::judge_submission(self, &decision.text, cx.now) {
            return self.ask_for_change(number, (decision, protocol), change, cx);
        }
        let mut message = DiagnosticMessage::error(
            decision.sqlstate,
            denial.reason.clone(),
            denial.next_step.clone(),
        );
        if denial.next_step == AS_THE_SERVER {
            message.routine = LOOKS_STATEMENTS_UP;
        } else {
            message.detail = detail(decision, None);
        }
        self.withhold(number, decision, protocol, bind, None, message, cx)
    }

    #[allow(clippy::too_many_arguments)]
    pub(crate) fn withhold(
        &mut self,
        number: u64,
        decision: &Arc<StatementDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        approval: Option<&ApprovalId>,
        message: DiagnosticMessage,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        dry_run::abandon(self, cx);
        let parts = IntentParts { protocol, effect: RecordEffect::Withheld, approval, bind };
        let run = self.run(number, decision, Some(message), cx);
        match self.recorder.write_intent(number, decision, &parts, cx) {
            Ok(_) => AdmissionOutcome::Refuse(run),
            // The statement is refused either way, but the error now reports the full spool.
            Err(_full) => AdmissionOutcome::Refuse(unrecorded(run)),
        }
    }

    fn run(
        &self,
        number: u64,
        decision: &Arc<StatementDecision>,
        refusal: Option<DiagnosticMessage>,
        cx: &StepContext<'_>,
    ) -> RunningStatement {
        RunningStatement {
            number,
            started: cx.now,
            decision: Arc::clone(decision),
            rows: 0,
            row_limit: 0,
            sqlstate: None,
            tag: smol_str::SmolStr::default(),
            refusal: refusal.map(Box::new),
            recorded: true,
        }
    }

    /// Abandons the pending admission, records this, and cancels its approval request. Returns the
    /// error for the client if the statement was held.
    pub(crate) fn abandon_admission(
        &mut self,
        reason: &'static str,
        cx: &mut StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        match self.admission.take() {
            None => None,
            Some(PendingAdmission::Recorded { run, .. }) => {
                self.finish(&run, true, cx);
                None
            }
            Some(PendingAdmission::Held(held)) => {
                dry_run::abandon(self, cx);
                let message = approval_ended(&held.decision, held.id.as_ref(), reason);
                cx.out.effects.push(Effect::CancelApproval { id: held.id.clone(), reason });
                let parts = IntentParts {
                    protocol: ProtocolKind::Simple,
                    effect: RecordEffect::Withheld,
                    approval: held.id.as_ref(),
                    bind: None,
                };
                let run = self.run(held.number, &held.decision, Some(message), cx);
                if self.recorder.write_intent(held.number, &held.decision, &parts, cx).is_ok() {
                    self.finish(&run, true, cx);
                }
                run.refusal.map(|message| *message)
            }
        }
    }
}

/// Returns the decision to record for a statement that an exhausted budget stops.
#[cold]
fn denied_by_budget(
    decision: &Arc<StatementDecision>,
    error: &DiagnosticMessage,
) -> Arc<StatementDecision> {
    let denial = Denial { reason: error.message.clone(), next_step: error.hint.clone() };
    let denied = EXHAUSTED_RULE
        .parse()
        .ok()
        .and_then(|rule| decision.overridden(rule, Verdict::Deny(denial)));
    denied.map_or_else(|| Arc::clone(decision), Arc::new)
}

/// Returns the error for an approved statement that cannot be forwarded. Its grant is already
/// consumed.
fn not_run(
    decision: &StatementDecision,
    id: Option<&ApprovalId>,
    reason: &str,
) -> DiagnosticMessage {
    let mut message = DiagnosticMessage::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was approved but did not run: {reason}"),
        "nothing was changed; run it again to ask for another approval",
    );
    message.detail = detail(decision, id);
    message
}

/// Refuses a statement whose intent did not fit in the spool. It gets no outcome record, because no
/// space was reserved for one.
fn unrecorded(run: RunningStatement) -> RunningStatement {
    RunningStatement { refusal: Some(Box::new(spool_full())), recorded: false, ..run }
}

fn spool_full() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::UNAVAILABLE,
        "the statement cannot be recorded: the edge's audit spool is full, or your quota of it is used up",
        "nothing was sent to the database; ask an operator to restore the audit lake or enlarge the spool",
    )
}
