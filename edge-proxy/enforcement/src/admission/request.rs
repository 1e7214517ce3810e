//! Requests approvals, and uses their grants (C4).

use std::sync::Arc;

use writ_model::approval::impact::{DryRunResult, Impact, RowChanges, RowCounts};
use writ_model::approval::template::RULE_PREFIX;
use writ_model::approval::{BASIS_CHANGED_REASON, GrantBinding, MORE_ROWS_REASON, ticket};
use writ_model::{
    ApprovalId, BasisDigest, HoldTerms, JointDigest, StatementFacts, StatementKind, Verdict,
    sqlstate,
};
use writ_policy::session::deployment::APPROVED_RULE;

use super::{PendingAdmission, messages};
use crate::admission::AdmissionOutcome;
use crate::admission::attempt::{AdmissionAttempt, Outcome};
use crate::admission::engine::{AdmissionEvent, AdmissionKind, Engine, HoldCheck, HoldPlan};
use crate::admission::flows::TagProgress;
use crate::admission::hold::{HeldStatement, HoldKind, HoldStage, RecheckState};
use crate::approval::{ApprovalPurpose, ApprovalSubmission, RequestContent};
use crate::decision::EngineDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::metering::row_limit::RowLimit;
use crate::recording::BindValues;

/// The most times that approval is requested again for a held statement because its basis or its effect changed.
const REPEATED_REQUESTS_MAX: u32 = 16;

type Held<E> = HeldStatement<<E as Engine>::Decision>;

impl<E: Engine> AdmissionAttempt<'_, E> {
    /// Handles a statement that policy holds for approval. Usually this requests the approval, but
    /// the engine can also delay or refuse the statement, and a deployment's approval can cover it.
    #[cold]
    pub(super) fn hold_for_approval(&mut self, number: u64, terms: &HoldTerms) -> Outcome<E> {
        // The decision on an exposure does not depend on how the statement would run afterwards.
        if !self.decision.exposures().is_empty() {
            return self.request_approval_if_valid(number, terms);
        }

        match self.engine.can_hold(self.decision) {
            HoldCheck::Wait => AdmissionOutcome::Wait,
            HoldCheck::Refuse(error) => self.record_and_refuse(number, None, error),
            HoldCheck::DropsNoData => self
                .admit_under_deployment(number)
                .unwrap_or_else(|| self.request_approval_if_valid(number, terms)),
            HoldCheck::Hold => self.request_approval_if_valid(number, terms),
        }
    }

    /// Admits a statement that drops only empty objects, which a deployment's own approval covers.
    /// Returns `None` if the statement still needs an approval.
    fn admit_under_deployment(&mut self, number: u64) -> Option<Outcome<E>> {
        let decision = self.decision;
        if self.engine.context().enforcer.admission.is_deployment()
            && let Some(allowed) = decision.overridden_by(APPROVED_RULE, Verdict::Allow)
        {
            match self.publish_own_flows() {
                TagProgress::Ready => {}
                TagProgress::Waiting => return Some(AdmissionOutcome::Wait),
                TagProgress::Failed(error) => {
                    return Some(self.record_and_refuse(number, None, error));
                }
            }

            let own_approval = None;
            let kind = AdmissionKind::Covered;
            return Some(self.record_intent_and_admit(number, &allowed, own_approval, kind));
        }
        None
    }

    /// Requests the statement's first approval, or refuses it if the request would be invalid.
    fn request_approval_if_valid(&mut self, number: u64, terms: &HoldTerms) -> Outcome<E> {
        let may_use_template = true;
        let plan = self.plan_hold(may_use_template);
        if let Some(error) = self.find_request_error(&plan, terms) {
            let error = error.with_decision(self.decision, None);
            return self.record_and_refuse(number, None, error);
        }

        let repeats = 0;
        let earlier_dry_run = None;
        self.request_approval(number, terms, plan, repeats, earlier_dry_run)
    }

    /// Returns an error if the statement is too long to show to approvers in full, or if it lacks a
    /// ticket that `terms` require.
    fn find_request_error(&self, plan: &HoldPlan, terms: &HoldTerms) -> Option<DiagnosticMessage> {
        if let Some(mut error) = plan.approver_view.too_long_refusal() {
            error.hint = messages::deployment_hint(self.decision).unwrap_or(error.hint);
            return Some(error);
        }

        // A statement of an approved script or template has that approval's ticket. The control
        // plane checks all requests again.
        let needs_own_ticket =
            matches!(plan.purpose, ApprovalPurpose::Waits | ApprovalPurpose::Retry);
        if !needs_own_ticket {
            return None;
        }
        let sql = &plan.approver_view.statement;
        let problem = ticket::find_references_in_sql(&terms.ticket_patterns, sql).err()?;
        let text = format!("the statement needs an approval, and {problem}");
        Some(DiagnosticMessage::error(sqlstate::REFUSED, text, ticket::COMMENT_HINT))
    }

    fn plan_hold(&mut self, may_reuse: bool) -> HoldPlan {
        let mut plan = self.engine.plan_hold(self.decision, may_reuse);
        if !self.decision.exposures().is_empty() {
            self.adapt_plan_to_exposure(&mut plan);
        } else if let Some(id) = self.engine.context().enforcer.admission.script() {
            plan.purpose = ApprovalPurpose::InScript(ApprovalId::clone(id));
        }
        plan
    }

    /// Makes statement `number` wait (holds it) and builds the request for its approval. `terms`
    /// are the conditions that policy set, and `plan` holds the engine's details for the request.
    ///
    /// The request is sent after the dry run, a trial that measures the rows which the statement
    /// would change. If given, `earlier_dry_run` is used instead. `voided_requests` is the number
    /// of earlier requests for this statement that became void.
    fn request_approval(
        &mut self,
        number: u64,
        terms: &HoldTerms,
        plan: HoldPlan,
        voided_requests: u32,
        earlier_dry_run: Option<DryRunResult>,
    ) -> Outcome<E> {
        let decision = self.decision;

        // The impact report depends on the dry run, so it is added when the request is sent.
        let content = RequestContent {
            purpose: plan.purpose,
            impact: None,
            terms: HoldTerms {
                expires: plan.expires_after.unwrap_or(terms.expires),
                ..terms.clone()
            },
            rules: decision.policy.rules.iter().map(ToString::to_string).collect(),
            kinds: decision.facts.kinds.iter().map(|kind| kind.as_str()).collect(),
            columns: decision.touched_columns.to_vec(),
            objects: decision.facts.changed_objects().collect(),
            approver_view: plan.approver_view,
        };
        let mut request = self.build_submission(number, content);
        request.set_forwarded_text(decision.forwarded_text(), &plan.context);

        // The dry run may not be over yet. The held statement then keeps the request, and a later
        // event sends it.
        let version = self.engine.context().version;
        let mut held = HeldStatement::new(&request, Arc::clone(decision), version);
        held.voided_requests = voided_requests;
        held.unsent_request = Some(request);
        self.send_request_after_dry_run(&mut held, earlier_dry_run);
        self.keep_waiting(Box::new(held))
    }

    /// Replaces a request. A new statement number makes the session ignore updates for the old one.
    fn replace_approval_request(
        &mut self,
        may_reuse: bool,
        repeats: u32,
        measured: Option<DryRunResult>,
    ) -> Outcome<E> {
        let Verdict::Hold(terms) = &self.decision.policy.verdict else {
            return AdmissionOutcome::Wait;
        };
        let number = self.next_statement_number();
        let plan = self.plan_hold(may_reuse);
        self.request_approval(number, terms, plan, repeats, measured)
    }

    /// Requests the approval of a template that the statement only proposes.
    pub(super) fn propose_template(
        &mut self,
        number: u64,
        content: RequestContent,
        recorded: Arc<E::Decision>,
    ) -> Outcome<E> {
        let request = self.build_submission(number, content);
        let held = HeldStatement::new(&request, recorded, self.engine.context().version);
        self.engine.emit(AdmissionEvent::RequestApproval(request));
        self.keep_waiting(Box::new(held))
    }

    fn build_submission(
        &mut self,
        number: u64,
        content: RequestContent,
    ) -> Box<ApprovalSubmission> {
        let binding = self.grant_binding(self.engine.basis(self.decision));
        let statement_id = self.engine.context().enforcer.recorder.statement_id(number);
        Box::new(ApprovalSubmission::new(
            number,
            statement_id,
            binding,
            self.decision.policy.epoch,
            content,
        ))
    }

    fn grant_binding(&mut self, basis: BasisDigest) -> GrantBinding {
        let cx = self.engine.context();
        let profile = cx.enforcer.recorder.profile();
        GrantBinding {
            principal: profile.principal.clone(),
            session: profile.session.clone(),
            database: profile.database.clone(),
            role: cx.role.to_owned(),
            search_path: cx.search_path.to_vec(),
            statement: self.decision.text.to_vec(),
            bind: cx.values.map(|it| it.as_bytes().to_vec()).unwrap_or_default(),
            basis,
        }
    }

    fn keep_waiting(&mut self, held: Box<Held<E>>) -> Outcome<E> {
        self.engine.context().enforcer.admission.pending = Some(PendingAdmission::Held(held));
        AdmissionOutcome::Wait
    }

    /// Sends the approval request of the `held` statement, with a report of its impact for
    /// approvers.
    ///
    /// Policy can require a dry run first, a trial that counts the rows which the statement would
    /// change. Until that is over, the request stays in `held` and this function must be called
    /// again. `earlier_dry_run` is an earlier result to use instead of a new dry run.
    fn send_request_after_dry_run(
        &mut self,
        held: &mut Held<E>,
        earlier_dry_run: Option<DryRunResult>,
    ) {
        let Some(mut request) = held.unsent_request.take() else { return };

        // A statement that runs under an already approved template or script (a claim) needs no
        // impact report.
        if held.kind == HoldKind::Claim {
            self.engine.emit(AdmissionEvent::RequestApproval(request));
            return;
        }

        // The digest identifies the statement across sessions, so that identical ones can share a
        // dry run.
        let digest = request.binding.digest_without_session();
        let mut dry_run = None;
        if request.terms.dry_run {
            let is_recheck = false;
            dry_run =
                earlier_dry_run.or_else(|| self.engine.dry_run(self.decision, digest, is_recheck));
            if dry_run.is_none() {
                // The dry run is not over yet.
                held.unsent_request = Some(request);
                return;
            }
        }

        // The approval covers only about as many rows as were measured. The limits are shown to the
        // approvers, and kept in `held` to be enforced when the statement runs.
        let mut limit = None;
        if let Some(DryRunResult::Measured { tables, .. }) = &mut dry_run {
            let row_limits = self.derive_row_limits(tables, &request.terms, digest);
            held.limit = Some(RowLimit::Measured(row_limits.clone(), digest));
            limit = Some(row_limits);
        }
        // The counts of an earlier run that exceeded its limit were needed only for those limits.
        self.engine.context().enforcer.admission.approved.forget_over_limit_statement();

        let impact = self.engine.impact(self.decision);
        request.impact = impact.map(|impact| Impact { dry_run, limit, ..impact });

        let exposures = self.decision.exposures();
        if !exposures.is_empty() {
            request.impact.get_or_insert_default().exposures = exposures.to_vec();
        }
        self.engine.emit(AdmissionEvent::RequestApproval(request));
    }

    /// Returns the row limits for the counts of a dry run, which add the margin in `terms`. First
    /// raises `measured` to the counts of an earlier run that exceeded its limit, if there was one.
    fn derive_row_limits(
        &mut self,
        measured: &mut RowCounts,
        terms: &HoldTerms,
        digest: JointDigest,
    ) -> RowCounts {
        // The real run may always differ from a dry run, as under another time zone.
        let approved_limits = &mut self.engine.context().enforcer.admission.approved;
        if let Some(counts) = approved_limits.last_over_limit_row_counts(digest) {
            measured.raise_to_at_least(counts);
        }

        let margin = terms.row_margin.unwrap_or_default();
        let fallback = fallback_counts_for_empty_dry_run(&self.decision.facts, measured);
        margin.row_limits_with_margin(measured, &fallback)
    }

    /// Takes the next step for a statement that waits for an approval (is held), after some event.
    /// The outcome says whether it is now forwarded, is refused, or keeps waiting.
    #[cold]
    pub(super) fn advance_hold(&mut self, mut held: Box<Held<E>>) -> Outcome<E> {
        let decision = self.decision;
        if let Some(outcome) = self.leave_exposure_hold(&held) {
            return outcome;
        }

        // An approval is tied to the policy and definitions under which it was requested (its
        // basis). If those have changed, the request is cancelled, and may be replaced with a new
        // one.
        if let Some(outcome) = self.cancel_if_basis_changed(&mut held) {
            return outcome;
        }

        // The statement was to run under an approved template, but that turned out not to cover it.
        if held.is_template_claim_rejected() {
            return self.request_own_approval(&held);
        }

        // A catalog change or the passage of time can make policy deny the statement outright, and
        // no approval overrides that (E1). A proposal is exempt, because its statement never runs.
        if let Verdict::Deny(denial) = &decision.policy.verdict
            && held.kind != HoldKind::Proposal
            && !matches!(held.stage, HoldStage::Ended(_))
        {
            self.cancel_request(&held, "policy now refuses the statement");
            return self.deny_or_propose_template(held.number, denial);
        }

        match &held.stage {
            // The request may still be unsent, while a dry run measures the statement's effect.
            HoldStage::Requested => {
                let earlier_dry_run = None;
                self.send_request_after_dry_run(&mut held, earlier_dry_run);
                self.keep_waiting(held)
            }
            // These stages wait for an update from the control plane.
            HoldStage::Waiting | HoldStage::Using => self.keep_waiting(held),
            // The approvers have agreed. Consume their grant, unless the statement would now change
            // more rows than they saw.
            HoldStage::Granted => self.use_grant_after_tags(held),
            // The grant is consumed. Forward the statement if it still means what was approved.
            HoldStage::Used => self.admit_after_recheck(held),
            // The session does not wait for this request, or the request ended without a grant.
            HoldStage::Left | HoldStage::Ended(_) => self.refuse_after_hold(&held),
        }
    }

    /// Requests an approval for the statement itself, because its template does not cover it. The
    /// client is told why.
    fn request_own_approval(&mut self, held: &Held<E>) -> Outcome<E> {
        if let Some(template) = held.template()
            && let HoldStage::Ended(reason) = &held.stage
        {
            let text = format!("template {} does not apply: {reason}", template.terms.name);
            let notice = DiagnosticMessage::notice(text, "").with_decision(&held.decision, None);
            self.send_client_notice(notice);
        }

        let may_use_template = false;
        let repeats = 0;
        let earlier_dry_run = None;
        self.replace_approval_request(may_use_template, repeats, earlier_dry_run)
    }

    /// Publishes the flows of an approved statement, and then uses its grant. They wait for the approval, because a swap of
    /// tables masks existing names.
    fn use_grant_after_tags(&mut self, mut held: Box<Held<E>>) -> Outcome<E> {
        // The decision on an exposure gives no grant.
        if !held.decision.exposures().is_empty() {
            return self.keep_waiting(held);
        }

        match self.publish_own_flows() {
            TagProgress::Ready => self.engine.context().enforcer.admission.forget_tag_wait(),
            TagProgress::Waiting => return self.keep_waiting(held),
            TagProgress::Failed(error) => {
                self.cancel_request(&held, "its tags could not be published");
                return self.record_and_refuse(held.number, held.id(), error);
            }
        }

        match self.use_grant_unless_impact_grew(&mut held) {
            Some(outcome) => outcome,
            None => self.keep_waiting(held),
        }
    }

    /// Admits a statement whose grant is consumed, once the engine has confirmed that it still
    /// means what was approved.
    fn admit_after_recheck(&mut self, mut held: Box<Held<E>>) -> Outcome<E> {
        let decision = self.decision;
        match self.engine.recheck(&mut held, decision) {
            None => self.keep_waiting(held),
            Some(Ok(())) => self.record_approved(&held),
            Some(Err(reason)) => {
                let error = messages::approved_but_not_run_error(decision, held.id(), &reason);
                self.record_and_refuse(held.number, held.id(), error)
            }
        }
    }

    /// Refuses a statement whose request has ended, or that does not wait for its request.
    fn refuse_after_hold(&mut self, held: &Held<E>) -> Outcome<E> {
        // A proposal is recorded as held, not as denied.
        let decision = if held.kind == HoldKind::Proposal { &held.decision } else { self.decision };
        let error = held.final_error(decision);
        let mut attempt = AdmissionAttempt { engine: &mut *self.engine, decision };
        attempt.record_and_refuse(held.number, held.id(), error)
    }

    /// Cancels the request if its basis has changed (C4, E5). Returns the outcome of a new request, if there is one.
    fn cancel_if_basis_changed(&mut self, held: &mut Held<E>) -> Option<Outcome<E>> {
        let version = self.engine.context().version;
        if self.is_basis_changed_by_own_tags(held) {
            held.expected_basis = self.engine.basis(self.decision);
        }
        if matches!(held.stage, HoldStage::Ended(_))
            || held.version == version
            || held.expected_basis == self.engine.basis(self.decision)
        {
            held.version = version;
            return None;
        }
        self.cancel_request(held, BASIS_CHANGED_REASON);
        self.engine.emit(AdmissionEvent::AbandonDryRun);
        held.stage = HoldStage::Ended(messages::BASIS_CHANGED_MESSAGE.to_owned());
        // Do not wait for a new approval while holding locks that block other sessions.
        let can_repeat = matches!(self.decision.policy.verdict, Verdict::Hold(_))
            && held.recheck == RecheckState::Open
            && held.voided_requests < REPEATED_REQUESTS_MAX;
        can_repeat.then(|| self.replace_approval_request(true, held.voided_requests + 1, None))
    }

    /// Uses a grant. If a second dry run finds more rows than were approved, requests a new
    /// approval instead and returns the outcome of that. Returns `None` if the hold goes on.
    fn use_grant_unless_impact_grew(&mut self, held: &mut Held<E>) -> Option<Outcome<E>> {
        let id = held.id.clone()?;
        let binding = self.grant_binding(held.basis);

        // This check only spares the client an error, because the run itself is checked before it
        // commits. It is skipped once the request has been repeated too often.
        if let Some(RowLimit::Measured(approved, _)) = &held.limit
            && held.voided_requests < REPEATED_REQUESTS_MAX
        {
            let digest = binding.digest_without_session();
            let is_recheck = true;
            let dry_run = self.engine.dry_run(self.decision, digest, is_recheck)?;
            let has_grown = dry_run.counts().is_some_and(|counts| !counts.is_within(approved));
            if has_grown {
                return Some(self.request_approval_for_more_rows(held, &id, dry_run));
            }
        }

        let number = held.number;
        self.engine.emit(AdmissionEvent::UseGrant { number, id, digest: binding.digest() });
        held.stage = HoldStage::Using;
        None
    }

    /// Replaces the request `id` by one that shows the larger counts of `dry_run`, and tells the
    /// client.
    fn request_approval_for_more_rows(
        &mut self,
        held: &Held<E>,
        id: &ApprovalId,
        dry_run: DryRunResult,
    ) -> Outcome<E> {
        self.cancel_request(held, MORE_ROWS_REASON);

        let text = format!("{MORE_ROWS_REASON}; asking again");
        let hint =
            "nothing was changed; if rows keep arriving, exclude new ones in the WHERE clause";
        let notice = DiagnosticMessage::notice(text, hint).with_decision(self.decision, Some(id));
        self.send_client_notice(notice);

        let may_use_template = false;
        let repeats = held.voided_requests + 1;
        self.replace_approval_request(may_use_template, repeats, Some(dry_run))
    }

    /// Records a statement whose grant is used, and applies the approval's row limit to it.
    fn record_approved(&mut self, held: &Held<E>) -> Outcome<E> {
        let decision = self.decision;
        let rule = held.template().map(|it| format!("{RULE_PREFIX}{}", it.terms.name));
        let allowed = rule.and_then(|rule| decision.overridden_by(&rule, Verdict::Allow));
        let outcome = self.record_intent_and_admit(
            held.number,
            allowed.as_ref().unwrap_or(decision),
            held.id(),
            AdmissionKind::Approved,
        );
        let cx = self.engine.context();
        let values = cx.values.as_ref().map_or(&[][..], BindValues::as_bytes);
        cx.enforcer.admission.approved.set(&decision.text, values, held.limit.clone());
        outcome
    }

    fn cancel_request(&mut self, held: &Held<E>, reason: &'static str) {
        self.engine.emit(AdmissionEvent::CancelApproval { id: held.id.clone(), reason });
    }

    fn send_client_notice(&mut self, notice: DiagnosticMessage) {
        self.engine.emit(AdmissionEvent::Notice(Box::new(notice)));
    }
}

/// Marks the changes that a statement makes to its own tables, if its dry run changed nothing.
fn fallback_counts_for_empty_dry_run(facts: &StatementFacts, measured: &RowCounts) -> RowCounts {
    let has = |kind| u64::from(facts.kinds.contains(&kind));
    let changes = RowChanges {
        inserted: has(StatementKind::Insert),
        updated: has(StatementKind::Update),
        deleted: has(StatementKind::Delete),
    };
    let own = facts.writes.iter().filter(|it| measured.0.is_empty() && !it.columns.is_empty());
    RowCounts(own.map(|it| (format!("{}.{}", it.schema, it.name), changes)).collect())
}
