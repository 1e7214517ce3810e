//! Builds approval requests, and uses their grants (C4).

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_model::approval::impact::{DryRunResult, Impact, RowChanges, RowCounts};
use writ_model::approval::template::{PROPOSAL_START, RULE_PREFIX};
use writ_model::approval::{EFFECT_GREW, GrantBinding};
use writ_model::pre_approval::{REQUEST_END, REQUEST_START};
use writ_model::{BasisDigest, Decision, StatementFacts, StatementKind, Timestamp, Verdict};

use super::dry_run::DryRunStep;
use super::hold::{HeldStatement, HoldKind, HoldStage, notice};
use super::pre_approval::ChangeSubmission;
use crate::approver_view::ApproverView;
use crate::gate::{Gate, StatementDecision};
use crate::outbox::{ApprovalPurpose, ApprovalSubmission, Effect};
use crate::session::admission::{ASKED_AGAIN_MAX, AdmissionOutcome, PendingAdmission, detail};
use crate::session::approval::dry_run;
use crate::session::approval::template;
use crate::session::limits::approved_rows;
use crate::session::limits::approved_rows::RowLimit;
use crate::session::{Session, StepContext};
use crate::wire::frame::BindParameters;
use crate::wire::write::DiagnosticMessage;

impl<G: Gate> Session<G> {
    pub(in crate::session) fn shown(
        &self,
        decision: &StatementDecision,
        bind: Option<BindParameters<'_>>,
    ) -> ApproverView {
        let executes = self.executed_texts(decision);
        let bind = bind.unwrap_or_default();
        let mut shown = ApproverView::new(&decision.text, &executes, bind, decision.redact_binds);
        // Lists move what follows this heading, so only the edge's own may come first.
        if shown.statement.starts_with(writ_model::approval::SETTINGS_HEADING) {
            shown.statement.insert(0, ' ');
        }
        shown.statement.insert_str(0, &self.apart.changes.otherwise.shown());
        shown
    }

    /// Holds a statement, and requests its approval as soon as its dry run is over.
    pub(in crate::session) fn ask(
        &mut self,
        number: u64,
        decision: &Arc<StatementDecision>,
        bind: Option<BindParameters<'_>>,
        (purpose, shown): (ApprovalPurpose, ApproverView),
        asked_again: u32,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let Verdict::Hold(terms) = &decision.policy.verdict else { return AdmissionOutcome::Wait };
        let mut terms = terms.clone();
        if self.gate.deployment().is_some() && self.apart.changes.locks {
            terms.expires = super::deployment::EXPIRES_WITH_LOCKS;
        }
        let asked_on = self.asked_on(decision);
        let binding = self.binding(decision, bind, asked_on.basis);
        let mut held =
            HeldStatement::new(number, Arc::clone(decision), HoldKind::from(&purpose), asked_on);
        held.asked_again = asked_again;
        if let ApprovalPurpose::Template(template) = &purpose {
            held.limit = Some(RowLimit::Template(Arc::clone(template)));
        }
        held.unsent = Some(Box::new(ApprovalSubmission {
            number,
            statement_id: self.recorder.statement_id(number),
            digest: binding.digest(),
            binding,
            sent: decision.sent().to_vec(),
            terms,
            rules: decision.policy.rules.iter().map(ToString::to_string).collect(),
            kinds: decision.facts.kinds.iter().map(|k| k.as_str()).collect(),
            touched: decision.touched.to_vec(),
            objects: decision.facts.changed_objects().collect(),
            shown,
            epoch: decision.policy.epoch,
            purpose,
            impact: None,
        }));
        send_when_measured(self, &mut held, decision, bind, cx);
        self.admission = Some(PendingAdmission::Held(Box::new(held)));
        AdmissionOutcome::Wait
    }

    /// Sends the request that [`judge_submission`] has built, or refuses the call.
    pub(in crate::session) fn ask_for_change(
        &mut self,
        number: u64,
        (decision, protocol): (&Arc<StatementDecision>, ProtocolKind),
        judged: Result<ChangeSubmission, DiagnosticMessage>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        match judged {
            Ok(asked) => send_change(self, number, decision, asked, cx),
            Err(mut message) => {
                message.detail = detail(decision, None);
                self.withhold(number, decision, protocol, None, None, message, cx)
            }
        }
    }

    fn binding(
        &self,
        decision: &StatementDecision,
        bind: Option<BindParameters<'_>>,
        basis: BasisDigest,
    ) -> GrantBinding {
        let names = self.gate.names();
        GrantBinding {
            principal: self.recorder.profile.principal.clone(),
            session: self.recorder.profile.session.clone(),
            database: self.recorder.profile.database.clone(),
            role: names.role.clone(),
            search_path: names.search_path.clone(),
            statement: decision.text.to_vec(),
            bind: bind.unwrap_or_default().tail.to_vec(),
            basis,
        }
    }
}

/// Advances the dry run of a request that has not been sent, and then sends it with its impact.
pub(in crate::session) fn send_when_measured<G: Gate>(
    session: &mut Session<G>,
    held: &mut HeldStatement,
    decision: &StatementDecision,
    bind: Option<BindParameters<'_>>,
    cx: &mut StepContext<'_>,
) {
    let Some(mut ask) = held.unsent.take() else { return };
    if held.asked != HoldKind::Approved {
        let (mut dry_run, mut limit) = (None, None);
        if ask.terms.dry_run {
            let digest = ask.binding.joint_digest();
            let Some(mut result) = dry_run::advance(session, decision, bind, (digest, false), cx)
            else {
                held.unsent = Some(ask);
                return;
            };
            if let DryRunResult::Measured { tables } = &mut result {
                // The real run may differ from a dry run for good, as under another time zone.
                if let Some(counts) = session.apart.approved.measured_excess(digest) {
                    tables.raise_to(counts);
                }
                limit = Some(
                    ask.terms
                        .row_margin
                        .unwrap_or_default()
                        .limit(tables, &own_changes(&decision.facts, tables)),
                );
                held.limit = limit.clone().map(|limit| RowLimit::Measured(limit, digest));
            }
            dry_run = Some(result);
        }
        session.apart.approved.forget_excess();
        ask.impact =
            session.gate.impact(&[decision]).map(|impact| Impact { dry_run, limit, ..impact });
    }
    cx.out.effects.push(Effect::RequestApproval(ask));
}

/// Marks the changes that a statement makes to its own tables, if its dry run changed nothing.
fn own_changes(facts: &StatementFacts, measured: &RowCounts) -> RowCounts {
    let has = |kind| u64::from(facts.kinds.contains(&kind));
    let changes = RowChanges {
        inserted: has(StatementKind::Insert),
        updated: has(StatementKind::Update),
        deleted: has(StatementKind::Delete),
    };
    let own = facts.writes.iter().filter(|it| measured.0.is_empty() && !it.columns.is_empty());
    RowCounts(own.map(|it| (format!("{}.{}", it.schema, it.name), changes)).collect())
}

/// Uses a grant. If a second dry run finds more rows than were approved, requests a new approval
/// instead and returns the outcome of that.
pub(in crate::session) fn use_grant<G: Gate>(
    session: &mut Session<G>,
    held: &mut HeldStatement,
    decision: &Arc<StatementDecision>,
    bind: Option<BindParameters<'_>>,
    cx: &mut StepContext<'_>,
) -> Option<AdmissionOutcome> {
    let (id, binding) = (held.id.clone()?, session.binding(decision, bind, held.asked_on.basis));
    // This check only spares the client an error. The run itself is checked before it commits.
    if let Some(RowLimit::Measured(approved, _)) = &held.limit
        && held.asked_again < ASKED_AGAIN_MAX
    {
        let result = dry_run::advance(session, decision, bind, (binding.joint_digest(), true), cx)?;
        if result.counts().is_some_and(|counts| !counts.is_within(approved)) {
            cx.out
                .effects
                .push(Effect::CancelApproval { id: Some(id.clone()), reason: EFFECT_GREW });
            let hint =
                "nothing was changed; if rows keep arriving, exclude new ones in the WHERE clause";
            let message = notice(
                decision,
                Some(&id),
                format!("{EFFECT_GREW}; asking again"),
                hint.to_owned(),
            );
            message.put_in(session.freshness.charset, b'N', &mut cx.out.to_client);
            session.apart.dry_run = Some(Box::new(DryRunStep::Done(result)));
            let (number, what) = (
                session.recorder.next_number(),
                (ApprovalPurpose::Waits, session.shown(decision, bind)),
            );
            return Some(session.ask(number, decision, bind, what, held.asked_again + 1, cx));
        }
    }
    let (number, epoch) = (held.number, held.decision.policy.epoch);
    cx.out.effects.push(Effect::UseGrant { number, id, digest: binding.digest(), epoch });
    held.stage = HoldStage::Using;
    None
}

/// Records a statement whose grant is used, and applies the approval's row limit to it.
pub(in crate::session) fn record_approved<G: Gate>(
    session: &mut Session<G>,
    held: &HeldStatement,
    decision: &Arc<StatementDecision>,
    protocol: ProtocolKind,
    bind: Option<BindParameters<'_>>,
    cx: &mut StepContext<'_>,
) -> AdmissionOutcome {
    session.charge_offered(decision, cx);
    approved_rows::set_limit(session, decision, bind, held.limit.clone());
    let rule =
        held.template().and_then(|it| format!("{RULE_PREFIX}{}", it.terms.name).parse().ok());
    let allowed = rule.and_then(|rule| decision.overridden(rule, Verdict::Allow));
    let decisions = (decision, allowed.as_ref().unwrap_or(decision));
    session.record(held.number, decisions, protocol, bind, held.id.as_ref(), cx)
}

fn send_change<G: Gate>(
    session: &mut Session<G>,
    number: u64,
    decision: &Arc<StatementDecision>,
    change: ChangeSubmission,
    cx: &mut StepContext<'_>,
) -> AdmissionOutcome {
    let asked_on = session.asked_on(decision);
    let binding = session.binding(decision, None, asked_on.basis);
    let ChangeSubmission { purpose, terms, rules, kinds, touched, objects, shown, impact } = change;
    let policy = Decision {
        verdict: Verdict::Hold(terms.clone()),
        rules: rules.iter().filter_map(|rule| rule.parse().ok()).collect(),
        ..Decision::clone(&decision.policy)
    };
    cx.out.effects.push(Effect::RequestApproval(Box::new(ApprovalSubmission {
        number,
        statement_id: session.recorder.statement_id(number),
        digest: binding.digest(),
        sent: Vec::new(),
        epoch: decision.policy.epoch,
        binding,
        terms,
        rules,
        kinds,
        touched,
        objects,
        shown,
        purpose,
        impact,
    })));
    // Record the request as held, not as denied.
    let decision = session.gate.asking(decision, policy);
    let held = HeldStatement::new(number, decision, HoldKind::Change, asked_on);
    session.admission = Some(PendingAdmission::Held(Box::new(held)));
    AdmissionOutcome::Wait
}

/// Evaluates `text` if it is a call that submits a change or a template.
pub(in crate::session) fn judge_submission<G: Gate>(
    session: &mut Session<G>,
    text: &[u8],
    now: Timestamp,
) -> Option<Result<ChangeSubmission, DiagnosticMessage>> {
    let call = std::str::from_utf8(text).ok()?.trim_end_matches(';').strip_suffix(REQUEST_END)?;
    let argument = |start: &str| call.strip_prefix(start).map(|quoted| quoted.replace("''", "'"));
    match argument(REQUEST_START) {
        Some(file) => Some(session.judge_change(&file, now)),
        None => argument(PROPOSAL_START).map(|json| template::judge(session, &json, now)),
    }
}
