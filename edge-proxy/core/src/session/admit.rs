//! Admission turns a decision into a [`Permit`], after waiting for an approval and a durable audit
//! record if those are required.
//!
//! The client's message stays in the input buffer while admission waits. The session processes it
//! again after each event.

use std::sync::Arc;

use writ_audit::{StatementEffect as RecordEffect, ProtocolKind};
use writ_model::approval::GrantBinding;
use writ_model::facts::SessionEffect;
use writ_model::sqlstate;
use writ_model::{ApprovalId, BasisDigest, Decision, Verdict};

use super::changes::{self, ChangeAsk};
use super::held::{Asked, CHANGED, Held, Stage, approval_ended};
use super::recording::IntentParts;
use super::running::Running;
use super::seal::Seal;
use super::{Cx, Session};
use crate::frame::Bound;
use crate::gate::{Gate, Permit, Ruling};
use crate::outbox::{ApprovalAsk, Effect, Purpose};
use crate::shown::Shown;
use crate::write::Message;

/// The maximum number of times that approval is requested again for a held statement because its
/// basis changed.
const ASKED_AGAIN_MAX: u32 = 16;

/// A statement whose admission is not finished.
#[derive(Debug)]
pub(crate) enum Admission {
    Held(Box<Held>),
    /// The statement's intent is written, and must be durable before the statement is forwarded
    /// (E6).
    Recorded {
        seq: u64,
        run: Running,
    },
}

impl Admission {
    /// Returns true if this admission is for exactly the SQL that `ruling` would send (E1).
    fn is_of(&self, ruling: &Ruling) -> bool {
        match self {
            Self::Held(held) => held.ruling.text == ruling.text,
            Self::Recorded { run, .. } => {
                let denied = matches!(ruling.decision.verdict, Verdict::Deny(_));
                !denied && run.ruling.text == ruling.text && run.ruling.sent() == ruling.sent()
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
pub(crate) fn detail(ruling: &Ruling, request: Option<&ApprovalId>) -> String {
    let rules = ruling.rules();
    let epoch = ruling.decision.epoch;
    match request {
        Some(id) => format!("rule={rules} request={id} epoch={epoch}"),
        None => format!("rule={rules} epoch={epoch}"),
    }
}

/// The result of an admission attempt.
pub(crate) enum Admit<R = Running> {
    /// Forward the statement.
    Go(Permit, R),
    /// Refuse the statement. The `Running` contains the error for the client.
    Refuse(Running),
    /// Admission is waiting for an event.
    Wait,
}

impl<G: Gate> Session<G> {
    /// Tries to admit the statement at the front of the client's buffer. Called again after each
    /// event.
    pub(crate) fn admit(
        &mut self,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        match self.admission_of(ruling, cx) {
            None => {
                let number = self.recorder.next_number();
                let enough =
                    self.guessed_enough(ruling, cx).or_else(|| self.took_enough(ruling, cx));
                match (&ruling.decision.verdict, enough) {
                    (Verdict::Allow | Verdict::Hold(_), Some(message)) => {
                        self.withhold(number, ruling, protocol, bind, None, message, cx)
                    }
                    (Verdict::Allow, None) => {
                        self.charge_offered(ruling, cx);
                        self.record(number, ruling, protocol, bind, None, cx)
                    }
                    (Verdict::Deny(_), _) => self.refuse(number, ruling, protocol, bind, cx),
                    (Verdict::Hold(_), None) => self.hold(number, ruling, protocol, bind, cx),
                }
            }
            Some(Admission::Held(held)) => self.resume(held, ruling, protocol, bind, cx),
            Some(Admission::Recorded { seq, run }) => self.go_when_durable(seq, run, cx),
        }
    }

    /// Takes the pending admission if it is for this statement, and abandons it otherwise.
    fn admission_of(&mut self, ruling: &Ruling, cx: &mut Cx<'_>) -> Option<Admission> {
        if self.admission.as_ref().is_some_and(|admission| !admission.is_of(ruling)) {
            self.abandon_admission("another statement replaced it", cx);
        }
        self.admission.take()
    }

    /// Cancels an approval request whose basis has changed (C4, E5) and requests a new one. Returns
    /// `None` if the hold ends instead.
    fn void(
        &mut self,
        held: &mut Held,
        ruling: &Arc<Ruling>,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Option<Admit> {
        cx.out.effects.push(Effect::CancelApproval {
            id: held.id.clone(),
            reason: "the basis of the decision changed",
        });
        // Do not wait for a new approval while holding locks that block other sessions.
        if matches!(ruling.decision.verdict, Verdict::Hold(_))
            && held.seal == Seal::Open
            && held.asked_again < ASKED_AGAIN_MAX
        {
            // A new statement number makes the session ignore updates for the old request.
            let number = self.recorder.next_number();
            let mut shown = self.shown(ruling, bind);
            let purpose = self.purpose(ruling, bind, &mut shown);
            let (what, again) = ((purpose, shown), held.asked_again + 1);
            return Some(self.ask(number, ruling, bind, what, again, cx));
        }
        held.stage = Stage::Ended(CHANGED.to_owned());
        None
    }

    fn resume(
        &mut self,
        mut held: Box<Held>,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        if !matches!(held.stage, Stage::Ended(_))
            && !self.still_stands(&mut held.asked_on, ruling)
            && let Some(asked) = self.void(&mut held, ruling, bind, cx)
        {
            return asked;
        }
        if held.has_no_place() {
            // The statement is not covered by a pre-approved change, so it needs its own approval.
            let number = self.recorder.next_number();
            let mut shown = self.shown(ruling, bind);
            let purpose = self.wait_or_leave(ruling, bind, &mut shown);
            return self.ask(number, ruling, bind, (purpose, shown), 0, cx);
        }
        if matches!(ruling.decision.verdict, Verdict::Deny(_))
            && held.asked != Asked::Change
            && !matches!(held.stage, Stage::Ended(_))
        {
            // E1: a catalog change or the time can turn a hold into a denial within one epoch. No
            // approval overrides that.
            cx.out.effects.push(Effect::CancelApproval {
                id: held.id.clone(),
                reason: "policy now refuses the statement",
            });
            return self.refuse(held.number, ruling, protocol, bind, cx);
        }
        match &held.stage {
            Stage::Asked | Stage::Waiting | Stage::Using => {}
            Stage::Granted => {
                if let Some(id) = held.id.clone() {
                    let digest = self.binding(ruling, bind, held.asked_on.basis).digest();
                    cx.out.effects.push(Effect::UseGrant {
                        number: held.number,
                        id,
                        digest,
                        epoch: held.ruling.decision.epoch,
                    });
                    held.stage = Stage::Using;
                }
            }
            Stage::Used => match self.sealed(&mut held.seal, ruling, protocol, cx) {
                None => {}
                Some(Ok(())) => {
                    self.charge_offered(ruling, cx);
                    return self.record(held.number, ruling, protocol, bind, held.id.as_ref(), cx);
                }
                Some(Err(reason)) => {
                    let message = not_run(ruling, held.id.as_ref(), &reason);
                    let id = held.id.as_ref();
                    return self.withhold(held.number, ruling, protocol, bind, id, message, cx);
                }
            },
            Stage::Left | Stage::Ended(_) => {
                let asking = (held.asked == Asked::Change).then(|| Arc::clone(&held.ruling));
                let (ruling, id) = (asking.as_ref().unwrap_or(ruling), held.id.as_ref());
                let message = held.last_words(ruling);
                return self.withhold(held.number, ruling, protocol, bind, id, message, cx);
            }
        }
        self.admission = Some(Admission::Held(held));
        Admit::Wait
    }

    /// Requests approval, unless the statement is too large to show to approvers in full.
    fn hold(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        if self.replies.has_failed()
            && !ruling.facts.session.contains(&SessionEffect::TransactionEnd)
        {
            // Do not request approval for a statement that the server would reject.
            let message = Message::error(sqlstate::FAILED_TRANSACTION, FAILED, AS_THE_SERVER);
            return self.withhold(number, ruling, protocol, bind, None, message, cx);
        }
        if self.follows_changes() && !self.replies.drained(cx) {
            // The statement's position in a change depends on whether the earlier statements have
            // run.
            return Admit::Wait;
        }
        let mut shown = self.shown(ruling, bind);
        let purpose = self.purpose(ruling, bind, &mut shown);
        match shown.refusal() {
            None => self.ask(number, ruling, bind, (purpose, shown), 0, cx),
            Some(mut message) => {
                message.detail = detail(ruling, None);
                self.withhold(number, ruling, protocol, bind, None, message, cx)
            }
        }
    }

    fn shown(&self, ruling: &Ruling, bind: Option<Bound<'_>>) -> Shown {
        let executes = self.executed_texts(ruling);
        let bind = bind.unwrap_or_default();
        let mut shown = Shown::new(&ruling.text, &executes, bind, ruling.redact_binds);
        shown.statement.insert_str(0, &self.apart.changes.otherwise.shown());
        shown
    }

    fn ask(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        bind: Option<Bound<'_>>,
        (purpose, shown): (Purpose, Shown),
        asked_again: u32,
        cx: &mut Cx<'_>,
    ) -> Admit {
        let Verdict::Hold(terms) = &ruling.decision.verdict else { return Admit::Wait };
        let asked = Asked::from(&purpose);
        let asked_on = self.asked_on(ruling);
        let binding = self.binding(ruling, bind, asked_on.basis);
        let ask = ApprovalAsk {
            number,
            statement_id: self.recorder.statement_id(number),
            digest: binding.digest(),
            binding,
            sent: ruling.sent().to_vec(),
            terms: terms.clone(),
            rules: ruling.decision.rules.iter().map(ToString::to_string).collect(),
            kinds: ruling.facts.kinds.iter().map(|k| k.as_str()).collect(),
            touched: ruling.touched.to_vec(),
            shown,
            epoch: ruling.decision.epoch,
            purpose,
        };
        cx.out.effects.push(Effect::RequestApproval(Box::new(ask)));
        let ruling = Arc::clone(ruling);
        let (stage, seal) = (Stage::Asked, Seal::Open);
        let held = Held { id: None, number, ruling, asked, stage, asked_again, asked_on, seal };
        self.admission = Some(Admission::Held(Box::new(held)));
        Admit::Wait
    }

    /// Requests pre-approval of a change.
    pub(crate) fn send_change(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        change: ChangeAsk,
        cx: &mut Cx<'_>,
    ) -> Admit {
        let asked_on = self.asked_on(ruling);
        let binding = self.binding(ruling, None, asked_on.basis);
        let ChangeAsk { ahead, terms, rules, kinds, touched, shown } = change;
        let decision = Decision {
            verdict: Verdict::Hold(terms.clone()),
            rules: rules.iter().filter_map(|rule| rule.parse().ok()).collect(),
            ..Decision::clone(&ruling.decision)
        };
        cx.out.effects.push(Effect::RequestApproval(Box::new(ApprovalAsk {
            number,
            statement_id: self.recorder.statement_id(number),
            digest: binding.digest(),
            binding,
            sent: Vec::new(),
            terms,
            rules,
            kinds,
            touched,
            shown,
            epoch: ruling.decision.epoch,
            purpose: Purpose::Ahead(ahead),
        })));
        // Record the request as held, not as denied.
        let ruling = self.gate.asking(ruling, decision);
        let (asked, stage, seal) = (Asked::Change, Stage::Asked, Seal::Open);
        let held = Held { id: None, number, ruling, asked, stage, asked_again: 0, asked_on, seal };
        self.admission = Some(Admission::Held(Box::new(held)));
        Admit::Wait
    }

    fn binding(&self, ruling: &Ruling, bind: Option<Bound<'_>>, basis: BasisDigest) -> GrantBinding {
        let names = self.gate.names();
        GrantBinding {
            principal: self.recorder.profile.principal.clone(),
            session: self.recorder.profile.session.clone(),
            database: self.recorder.profile.database.clone(),
            role: names.role.clone(),
            search_path: names.search_path.clone(),
            statement: ruling.text.to_vec(),
            bind: bind.unwrap_or_default().tail.to_vec(),
            basis,
        }
    }

    /// Writes the intent, and admits the statement once the record is as durable as its class
    /// requires.
    fn record(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        approval: Option<&ApprovalId>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        let parts = IntentParts { protocol, effect: RecordEffect::Forwarded, approval, bind };
        let run = self.run(number, ruling, None, cx);
        match self.recorder.write_intent(number, ruling, &parts, cx) {
            Err(_full) => Admit::Refuse(unrecorded(run)),
            // E6: a strict statement waits for its record; an approved one is strict by definition.
            Ok(seq) if ruling.decision.strict || approval.is_some() => {
                if seq > self.recorder.durable {
                    cx.out.effects.push(Effect::Sync(seq));
                }
                self.go_when_durable(seq, run, cx)
            }
            Ok(_) => Admit::Go(Permit::grant(), run),
        }
    }

    /// Admits a further Execute of a statement whose grant was already used. It is recorded, but
    /// needs no new approval.
    pub(crate) fn admit_continuation(
        &mut self,
        ruling: &Arc<Ruling>,
        bind: Bound<'_>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        if let Some(Admission::Recorded { seq, run }) = self.admission_of(ruling, cx) {
            return self.go_when_durable(seq, run, cx);
        }
        let number = self.recorder.next_number();
        match ruling.decision.verdict {
            Verdict::Deny(_) => self.refuse(number, ruling, ProtocolKind::Execute, Some(bind), cx),
            _ => self.record(number, ruling, ProtocolKind::Execute, Some(bind), None, cx),
        }
    }

    fn go_when_durable(&mut self, seq: u64, run: Running, cx: &mut Cx<'_>) -> Admit {
        if seq > self.recorder.durable {
            self.admission = Some(Admission::Recorded { seq, run });
            return Admit::Wait;
        }
        let started = cx.now;
        Admit::Go(Permit::grant(), Running { started, ..run })
    }

    fn refuse(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Admit {
        let Verdict::Deny(denial) = &ruling.decision.verdict else { return Admit::Wait };
        if let Some(change) = changes::asked_for(&ruling.text) {
            return self.ask_for_change(number, (ruling, protocol), &change, cx);
        }
        let mut message =
            Message::error(ruling.sqlstate, denial.reason.clone(), denial.next_step.clone());
        if denial.next_step == AS_THE_SERVER {
            message.routine = LOOKS_STATEMENTS_UP;
        } else {
            message.detail = detail(ruling, None);
        }
        self.withhold(number, ruling, protocol, bind, None, message, cx)
    }

    #[allow(clippy::too_many_arguments)]
    pub(crate) fn withhold(
        &mut self,
        number: u64,
        ruling: &Arc<Ruling>,
        protocol: ProtocolKind,
        bind: Option<Bound<'_>>,
        approval: Option<&ApprovalId>,
        message: Message,
        cx: &mut Cx<'_>,
    ) -> Admit {
        let parts = IntentParts { protocol, effect: RecordEffect::Withheld, approval, bind };
        let run = self.run(number, ruling, Some(message), cx);
        match self.recorder.write_intent(number, ruling, &parts, cx) {
            Ok(_) => Admit::Refuse(run),
            // The statement is refused either way, but the error now reports the full spool.
            Err(_full) => Admit::Refuse(unrecorded(run)),
        }
    }

    fn run(
        &self,
        number: u64,
        ruling: &Arc<Ruling>,
        refusal: Option<Message>,
        cx: &Cx<'_>,
    ) -> Running {
        Running {
            number,
            started: cx.now,
            ruling: Arc::clone(ruling),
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
        cx: &mut Cx<'_>,
    ) -> Option<Message> {
        match self.admission.take() {
            None => None,
            Some(Admission::Recorded { run, .. }) => {
                self.finish(&run, true, cx);
                None
            }
            Some(Admission::Held(held)) => {
                let message = approval_ended(&held.ruling, held.id.as_ref(), reason);
                cx.out.effects.push(Effect::CancelApproval { id: held.id.clone(), reason });
                let parts = IntentParts {
                    protocol: ProtocolKind::Simple,
                    effect: RecordEffect::Withheld,
                    approval: held.id.as_ref(),
                    bind: None,
                };
                let run = self.run(held.number, &held.ruling, Some(message), cx);
                if self.recorder.write_intent(held.number, &held.ruling, &parts, cx).is_ok() {
                    self.finish(&run, true, cx);
                }
                run.refusal.map(|message| *message)
            }
        }
    }
}

/// Returns the error for an approved statement that cannot be forwarded. Its grant is already
/// consumed.
fn not_run(ruling: &Ruling, id: Option<&ApprovalId>, reason: &str) -> Message {
    let mut message = Message::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was approved but did not run: {reason}"),
        "nothing was changed; run it again to ask for another approval",
    );
    message.detail = detail(ruling, id);
    message
}

/// Refuses a statement whose intent did not fit in the spool. It gets no outcome record, because no
/// space was reserved for one.
fn unrecorded(run: Running) -> Running {
    Running { refusal: Some(Box::new(spool_full())), recorded: false, ..run }
}

fn spool_full() -> Message {
    Message::error(
        sqlstate::UNAVAILABLE,
        "the statement cannot be recorded: the edge's audit spool is full, or your quota of it is used up",
        "nothing was sent to the database; ask an operator to restore the audit lake or enlarge the spool",
    )
}
