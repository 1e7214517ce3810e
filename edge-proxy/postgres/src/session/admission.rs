//! Plugs PostgreSQL into admission.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_enforcement::{
    AdmissionEvent, AdmissionKind, ApprovalPurpose, Budgets, DiagnosticMessage, Engine,
    EngineContext, HeldStatement, HoldCheck, HoldPlan, MeterPlan, Permit, ReadyRequest,
    SubmissionResult, TemplateSubmission,
};
use writ_model::approval::impact::{DryRunResult, Impact};
use writ_model::approval::template::{PROPOSAL_SQL_PREFIX, PROPOSAL_SQL_SUFFIX};
use writ_model::digest::DigestBuilder;
use writ_model::facts::SessionEffect;
use writ_model::{BasisDigest, Decision, JointDigest, Verdict, sqlstate};

use crate::approver_view::approver_view;
use crate::gate::{Gate, PostgresDecision};
use crate::outbox::Effect;
use crate::session::approval::{deployment, dry_run, template};
use crate::session::limits::metering::MeteredReply;
use crate::session::login_change::routing;
use crate::session::masking::rollback_oracle::charge_guesses_before_forwarding;
use crate::session::protocol::transaction_block::may_commit_transaction_block;
use crate::session::running::RunningStatement;
use crate::session::{Session, StepContext};
use crate::wire::frame::BindParameters;
use crate::wire::write::NO_HINT;

/// PostgreSQL's error for a statement in a failed transaction.
const TRANSACTION_ABORTED_MESSAGE: &str =
    "current transaction is aborted, commands ignored until end of transaction block";

/// The result of admitting a PostgreSQL message.
pub(crate) type AdmissionOutcome<P = Permit, R = RunningStatement> =
    writ_enforcement::AdmissionOutcome<PostgresDecision, P, R>;

/// The client message that admission is working on.
pub(crate) struct CurrentMessage<'a, 'c, G> {
    session: &'a mut Session<G>,
    cx: &'a mut StepContext<'c>,
    protocol: ProtocolKind,
    bind: Option<BindParameters<'a>>,
}

impl<G: Gate> Session<G> {
    #[inline]
    pub(crate) fn admission_engine<'a, 'c>(
        &'a mut self,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'a>>,
        cx: &'a mut StepContext<'c>,
    ) -> CurrentMessage<'a, 'c, G> {
        CurrentMessage { session: self, cx, protocol, bind }
    }

    /// Tries to admit the statement at the front of the client's buffer. Called again after each event.
    pub(crate) fn admit(
        &mut self,
        decision: &Arc<PostgresDecision>,
        protocol: ProtocolKind,
        bind: Option<BindParameters<'_>>,
        ready: ReadyRequest,
        meter: MeterPlan<'_>,
        cx: &mut StepContext<'_>,
    ) -> AdmissionOutcome {
        let mut engine = self.admission_engine(protocol, bind, cx);
        writ_enforcement::try_admit_statement(&mut engine, decision, ready, meter)
    }

    /// See [`writ_enforcement::abandon_pending_admission`].
    pub(crate) fn abandon_admission(
        &mut self,
        reason: &'static str,
        cx: &mut StepContext<'_>,
    ) -> Option<DiagnosticMessage> {
        writ_enforcement::abandon_pending_admission(
            &mut self.admission_engine(ProtocolKind::Simple, None, cx),
            reason,
        )
    }
}

impl<'a, G: Gate> Engine for CurrentMessage<'a, '_, G> {
    type Decision = PostgresDecision;
    type Values = BindParameters<'a>;
    type MeterState = MeteredReply;

    #[inline]
    fn context(&mut self) -> EngineContext<'_, Self, impl Budgets> {
        let gate = &self.session.gate;
        EngineContext {
            enforcer: &mut self.session.enforcer,
            budgets: gate.budgets(),
            journal: self.cx.journal,
            now: self.cx.now,
            version: gate.version(),
            role: &gate.names().role,
            search_path: &gate.names().search_path,
            protocol: self.protocol,
            values: self.bind,
        }
    }

    fn emit(&mut self, event: AdmissionEvent) {
        let Self { session, cx, .. } = self;
        let effect = match event {
            AdmissionEvent::Notice(notice) => {
                return cx.out.send_diagnostic(&notice, session.protocol.charset, b'N');
            }
            AdmissionEvent::AbandonDryRun => {
                return dry_run::abandon_dry_run(&mut session.changes, &mut session.enforcer, cx);
            }
            AdmissionEvent::Sync(seq) => Effect::Sync(seq),
            AdmissionEvent::RequestApproval(request) => Effect::RequestApproval(request),
            AdmissionEvent::PublishFlows(publication) => Effect::PublishFlows(publication),
            AdmissionEvent::UseGrant { number, id, digest } => {
                Effect::UseGrant { number, id, digest }
            }
            AdmissionEvent::CancelApproval { id, reason } => Effect::CancelApproval { id, reason },
        };
        cx.out.effects.push(effect);
    }

    #[inline]
    fn check_leak_budget(&self, decision: &PostgresDecision) -> Option<DiagnosticMessage> {
        let Self { session, cx, .. } = self;
        session.masking.guesses.check_leak_budget(decision, &session.gate, cx)
    }

    fn reads_masked_columns(&self, decision: &PostgresDecision) -> bool {
        self.session.gate.reads_masked_columns(decision)
    }

    fn proposed_template(
        &mut self,
        decision: &Arc<PostgresDecision>,
    ) -> Option<SubmissionResult<PostgresDecision>> {
        let Self { session, cx, .. } = self;
        let Session { gate, enforcer, .. } = session;
        let sql = std::str::from_utf8(&decision.text).ok()?;
        let call = sql.trim_end_matches(';').strip_suffix(PROPOSAL_SQL_SUFFIX)?;
        let quoted_json = call.strip_prefix(PROPOSAL_SQL_PREFIX)?;
        let json = quoted_json.replace("''", "'");

        let content = match template::evaluate_proposed_template(gate, &json, cx.now, enforcer) {
            Ok(content) => content,
            Err(error) => return Some(Err(error)),
        };
        let policy = Decision {
            verdict: Verdict::Hold(content.terms.clone()),
            rules: content.rules.iter().filter_map(|rule| rule.parse().ok()).collect(),
            ..Decision::clone(&decision.policy)
        };
        let decision = gate.submission_decision(decision, policy);
        Some(Ok(TemplateSubmission { content, decision }))
    }

    /// Determines what to do with a statement for which policy requires an approval.
    ///
    /// Returns `Hold` if the approval should be requested, `Refuse` if the statement could not run
    /// even with one, `DropsNoData` if it turns out to need none, and `Wait` while that is being
    /// checked.
    fn can_hold(&mut self, decision: &PostgresDecision) -> HoldCheck {
        let Self { session, cx, bind, .. } = self;

        // Do not request approval for a statement that the server would reject.
        let ends_transaction = decision.facts.session.contains(&SessionEffect::TransactionEnd);
        if session.protocol.replies.is_transaction_failed() && !ends_transaction {
            return HoldCheck::Refuse(DiagnosticMessage::error(
                sqlstate::FAILED_TRANSACTION,
                TRANSACTION_ABORTED_MESSAGE,
                NO_HINT,
            ));
        }

        // An approval is also useless if the statement needs a more privileged database role, and
        // the session cannot switch to that role.
        let Session { gate, enforcer, changes, protocol, login, .. } = &**session;
        if let Some(error) =
            routing::refuse_if_approval_cannot_help(login, decision, gate, &protocol.replies)
        {
            return HoldCheck::Refuse(error);
        }

        // A transaction that holds locks must not wait for people, so its statement fails, and the
        // client sends it again after the approval. A script or a template that covers the
        // statement avoids that. The repetition must be recognizable as the same statement, or else
        // it is refused now.
        let needs_retry = changes.cannot_wait(decision, gate, &protocol.replies)
            && !enforcer.admission.runs_script()
            && template::find_matching_template(changes, decision, *bind, gate, enforcer).is_none();
        if needs_retry && let Some(error) = changes.refuse_unrepeatable(decision, *bind, gate) {
            return HoldCheck::Refuse(error);
        }

        // A migration may drop tables and columns without an approval if they hold no data. A query
        // on the server finds that out, and the result is `None` until it has answered.
        let Session { gate, enforcer, protocol, freshness, changes, .. } = session;
        let replies = &mut protocol.replies;
        let data_check = &mut changes.data_check;
        match data_check.poll_destroys_no_data(decision, gate, replies, freshness, enforcer, cx) {
            None => HoldCheck::Wait,
            Some(true) => HoldCheck::DropsNoData,
            Some(false) => HoldCheck::Hold,
        }
    }

    /// Describes the approval request for a statement that policy holds: what approvers see, what
    /// the approval is tied to, and how the statement runs afterwards.
    ///
    /// With `may_reuse`, a template (a statement that was approved in advance) may supply the
    /// approval.
    fn plan_hold(&mut self, decision: &PostgresDecision, may_reuse: bool) -> HoldPlan {
        let Session { gate, enforcer, changes, protocol, .. } = &*self.session;
        let bind = self.bind;
        let parameters = bind.unwrap_or_default();

        // Approvers see the session's settings, the SQL, and the prepared statements that it runs.
        let prepared_sql = protocol.prepared.prepared_sql_executed_by(decision);
        let mut view =
            approver_view(&decision.text, &prepared_sql, parameters, decision.redact_binds);
        // Request lists recognize the settings by their heading. If the client's SQL starts with
        // the same heading, indent it so that it cannot pass for the edge's own.
        if view.statement.starts_with(writ_model::approval::SETTINGS_HEADING) {
            view.statement.insert(0, ' ');
        }
        view.statement.insert_str(0, &changes.settings.approver_preamble());

        // The statement either runs under a template, fails now and is sent again after the
        // approval (`Retry`), or waits in the session.
        let matching_template =
            template::find_matching_template(changes, decision, bind, gate, enforcer);
        let purpose = match matching_template {
            Some(template) if may_reuse => ApprovalPurpose::Template(template),
            _ if changes.cannot_wait(decision, gate, &protocol.replies) => ApprovalPurpose::Retry,
            _ => ApprovalPurpose::Waits,
        };

        // Approvers see neither the types of parameters nor a usual time zone, but both can change
        // the meaning. The digest binds the approval to them.
        let time_zone = changes.settings.startup_time_zone();
        let mut context = DigestBuilder::new("writ postgres hold context v1");
        context.field(&decision.joined_rule_ids()).field(parameters.types).field(time_zone);

        // A migration cannot be retried, so it waits even while its locks block other sessions.
        // That wait is limited.
        let blocks_others = gate.deployment().is_some() && changes.may_hold_locks;
        HoldPlan {
            purpose,
            approver_view: view,
            context: context.finish(),
            expires_after: blocks_others.then_some(deployment::HOLD_TIMEOUT_WITH_LOCKS),
        }
    }

    fn basis(&self, decision: &PostgresDecision) -> BasisDigest {
        let session = &*self.session;
        session.gate.basis(decision, &session.protocol.prepared.prepared_sql_executed_by(decision))
    }

    fn dry_run(
        &mut self,
        decision: &PostgresDecision,
        digest: JointDigest,
        is_recheck: bool,
    ) -> Option<DryRunResult> {
        let Self { session, cx, bind, .. } = self;
        let Session { gate, enforcer, protocol, freshness, changes, .. } = session;
        let subject = dry_run::DryRunSubject { decision, bind: *bind, digest, is_recheck };
        dry_run::advance_dry_run(
            changes,
            subject,
            gate,
            protocol,
            &mut freshness.stale,
            enforcer,
            cx,
        )
    }

    fn recheck(
        &mut self,
        held: &mut HeldStatement<PostgresDecision>,
        decision: &PostgresDecision,
    ) -> Option<Result<(), String>> {
        let Self { session, cx, protocol, .. } = self;
        routing::route_and_recheck_approved(session, held, decision, *protocol, cx)
    }

    fn impact(&self, decision: &PostgresDecision) -> Option<Impact> {
        self.session.gate.impact(&[decision])
    }

    fn may_commit(&self, decision: &PostgresDecision) -> bool {
        let protocol = &self.session.protocol;
        // A statement that was admitted at Bind could commit later, without another admission.
        may_commit_transaction_block(&decision.facts)
            || !protocol.replies.is_inside_transaction_block()
            || protocol.has_recorded_binds()
    }

    #[inline(always)]
    fn on_admitted(&mut self, decision: &PostgresDecision, kind: AdmissionKind) {
        let Self { session, cx, .. } = self;
        let Session { gate, enforcer, protocol, .. } = session;
        if kind != AdmissionKind::Covered {
            charge_guesses_before_forwarding(gate, decision, cx);
        }
        if kind == AdmissionKind::Approved {
            let portals = &protocol.prepared.portals;
            enforcer.admission.approved.retain(|text| {
                portals
                    .values()
                    .any(|portal| portal.grant.is_some() && *portal.decision.text == *text)
            });
        }
        gate.note_forwarded(decision, cx.now);
    }
}
