//! Admission: from a ruling to a [`Permit`], by way of an approval and a durable record where those are due.
//!
//! The client's message stays in its buffer while its admission waits; each event makes the session look at it again.

use std::sync::Arc;

use writ_audit::{Effect as RecordEffect, ProtocolKind};
use writ_model::approval::Binding;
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

/// A statement that waits is asked about again after this many changes of what it was decided on, at most.
const ASKED_AGAIN_MAX: u32 = 16;

/// A statement whose admission is not finished.
#[derive(Debug)]
pub(crate) enum Admission {
    Held(Box<Held>),
    /// Its intent is written and has to be durable before it goes on (E6).
    Recorded {
        seq: u64,
        run: Running,
    },
}

impl Admission {
    /// E1: whether what was admitted so far is what would be sent now, for this text and no other.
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

/// What the server says to everything in a failed transaction but to its end.
const FAILED: &str =
    "current transaction is aborted, commands ignored until end of transaction block";

/// The next step of a refusal that says what the server would say, word for word: none, and no rule either.
pub(crate) const AS_THE_SERVER: &str = "";
/// The server's function that says so of a prepared statement. postgres.js goes by it to prepare again.
const LOOKS_STATEMENTS_UP: &str = "FetchPreparedStatement";

/// The DETAIL of everything that Writ says about a statement.
pub(crate) fn detail(ruling: &Ruling, request: Option<&ApprovalId>) -> String {
    let rules = ruling.rules();
    let epoch = ruling.decision.epoch;
    match request {
        Some(id) => format!("rule={rules} request={id} epoch={epoch}"),
        None => format!("rule={rules} epoch={epoch}"),
    }
}

/// How an admission stands.
pub(crate) enum Admit<R = Running> {
    /// It goes on.
    Go(Permit, R),
    /// It does not; the run carries what the client will see.
    Refuse(Running),
    /// Not known yet.
    Wait,
}

impl<G: Gate> Session<G> {
    /// Decides how the statement at the front of the client's buffer goes on. Called again after each event.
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

    /// What is known of the admission of the statement that `ruling` is about.
    fn admission_of(&mut self, ruling: &Ruling, cx: &mut Cx<'_>) -> Option<Admission> {
        if self.admission.as_ref().is_some_and(|admission| !admission.is_of(ruling)) {
            self.abandon_admission("another statement came in its place", cx);
        }
        self.admission.take()
    }

    /// C4, E5: what was approved stands as long as what it was decided on, and no longer. Asks again; `None`: it is over.
    fn void(
        &mut self,
        held: &mut Held,
        ruling: &Arc<Ruling>,
        bind: Option<Bound<'_>>,
        cx: &mut Cx<'_>,
    ) -> Option<Admit> {
        cx.out.effects.push(Effect::CancelApproval {
            id: held.id.clone(),
            reason: "what the statement was decided on changed",
        });
        // With locks that others wait for nobody is asked.
        if matches!(ruling.decision.verdict, Verdict::Hold(_))
            && held.seal == Seal::Open
            && held.asked_again < ASKED_AGAIN_MAX
        {
            // What was said about the old request is void; the new one is a statement of its own.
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
            // It waits like any other.
            let number = self.recorder.next_number();
            let mut shown = self.shown(ruling, bind);
            let purpose = self.wait_or_leave(ruling, bind, &mut shown);
            return self.ask(number, ruling, bind, (purpose, shown), 0, cx);
        }
        if matches!(ruling.decision.verdict, Verdict::Deny(_))
            && held.asked != Asked::Change
            && !matches!(held.stage, Stage::Ended(_))
        {
            // E1: the catalog or the time may refuse under the same epoch what was held, and no approval lets that pass.
            cx.out.effects.push(Effect::CancelApproval {
                id: held.id.clone(),
                reason: "policy refuses the statement now",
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

    /// Asks for an approval, where approvers can be shown all that would run.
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
            // Nobody is asked for what the server would refuse.
            let message = Message::error(sqlstate::FAILED_TRANSACTION, FAILED, AS_THE_SERVER);
            return self.withhold(number, ruling, protocol, bind, None, message, cx);
        }
        if self.follows_changes() && !self.replies.drained(cx) {
            // Its place in a change depends on whether what comes before it has run.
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

    /// Asks for a change that runs another time.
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
        // Nobody was refused anything: the record says that it is held.
        let ruling = self.gate.asking(ruling, decision);
        let (asked, stage, seal) = (Asked::Change, Stage::Asked, Seal::Open);
        let held = Held { id: None, number, ruling, asked, stage, asked_again: 0, asked_on, seal };
        self.admission = Some(Admission::Held(Box::new(held)));
        Admit::Wait
    }

    fn binding(&self, ruling: &Ruling, bind: Option<Bound<'_>>, basis: BasisDigest) -> Binding {
        let names = self.gate.names();
        Binding {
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

    /// Writes the intent, and lets the statement go on once it is as durable as its class asks for.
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

    /// More of a statement whose approval was used before: recorded, and not asked again.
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
            // It is refused either way; without room, the refusal says so.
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

    /// A statement that waits will not go on any more: its record says so, and nobody is asked about it. Returns what is to
    /// be said of its approval.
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

/// An approved statement that cannot go on. Its grant is used up.
fn not_run(ruling: &Ruling, id: Option<&ApprovalId>, reason: &str) -> Message {
    let mut message = Message::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was approved and did not run: {reason}"),
        "nothing was changed; run it again to ask for another approval",
    );
    message.detail = detail(ruling, id);
    message
}

/// There was no room for its intent: it is refused, and has no outcome either, for which no room was left.
fn unrecorded(run: Running) -> Running {
    Running { refusal: Some(Box::new(spool_full())), recorded: false, ..run }
}

fn spool_full() -> Message {
    Message::error(
        sqlstate::UNAVAILABLE,
        "the statement cannot be recorded: the edge's audit spool is full, or your share of it",
        "nothing was sent to the database; an operator has to bring the audit lake back or give the spool more room",
    )
}
