//! Keeps a statement that copies sensitive data waiting until every edge masks its targets (E12).
//!
//! A run's first read of a tag waits in the same way, because the run may write the data back through another edge.

use std::collections::BTreeSet;
use std::sync::Arc;

use writ_audit::lineage::FlowEnds;
use writ_decision::flows::StatementFlows;
use writ_model::flow::{ColumnFlow, FlowKind};
use writ_model::{DurationMs, PrincipalKind, Tag};

use super::attempt::{AdmissionAttempt, Outcome};
use super::engine::{AdmissionEvent, Engine, HoldPlan};
use super::hold::{HeldStatement, HoldStage};
use super::{Admission, messages};
use crate::approval::ApprovalPurpose;
use crate::decision::EngineDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::usage::Budgets;

/// The time for which the request about an exposure stays open if its statement cannot wait. A job that fails at night is
/// decided the next day.
const UNATTENDED_REQUEST_LIFETIME: DurationMs = DurationMs::from_seconds(24 * 60 * 60);

/// The most flows that a session remembers as recorded. It then starts over, and records some again.
const RECORDED_FLOWS_MAX: usize = 1_024;

/// A request to the control plane to publish flows of sensitive data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowPublication {
    /// The number to answer with. It is not that of a statement.
    pub number: u64,
    /// The flows.
    pub flows: Vec<ColumnFlow>,
    /// True if an approver has decided the flows, so that they must be recorded already.
    pub are_decided: bool,
    /// The tags that the session's run or deployment is about to read, and that the other edges must learn of first.
    pub read_tags: BTreeSet<Tag>,
}

/// The publications of a session.
#[derive(Debug, Default)]
pub(super) struct Publications {
    count: u64,
    current: Option<TagWait>,
    /// The flows that the audit log has for this session.
    recorded: BTreeSet<(FlowKind, ColumnFlow)>,
}

/// The publication that the current statement has asked for.
#[derive(Debug)]
pub(super) struct TagWait {
    publication: Arc<FlowPublication>,
    /// `None` until the control plane has answered.
    result: Option<Result<(), DiagnosticMessage>>,
}

/// Whether a statement's targets are masked on every edge.
pub(super) enum TagProgress {
    Ready,
    Waiting,
    Failed(DiagnosticMessage),
}

impl<D> Admission<D> {
    /// Returns those of a statement's flows that the session has not recorded yet, and counts them as recorded.
    pub(super) fn take_unrecorded_flows(&mut self, flows: &StatementFlows) -> Vec<FlowEnds> {
        let recorded = &mut self.publications.get_or_insert_default().recorded;
        let unrecorded: Vec<_> = flows.lineage.difference(recorded).cloned().collect();
        if !unrecorded.is_empty() && recorded.len() > RECORDED_FLOWS_MAX {
            recorded.clear();
        }

        let ends = unrecorded.iter().map(|(kind, flow)| FlowEnds::new(*kind, flow)).collect();
        recorded.extend(unrecorded);
        ends
    }

    pub(super) fn tag_wait(&self) -> Option<&TagWait> {
        self.publications.as_ref()?.current.as_ref()
    }

    fn tag_wait_mut(&mut self) -> Option<&mut TagWait> {
        self.publications.as_mut()?.current.as_mut()
    }

    pub(super) fn forget_tag_wait(&mut self) {
        if let Some(publications) = &mut self.publications {
            publications.current = None;
        }
    }

    /// Returns true if a statement waits for edges to apply new tags.
    #[must_use]
    pub fn waits_for_tags(&self) -> bool {
        self.tag_wait().is_some_and(|wait| wait.result.is_none())
    }

    /// Delivers the answer to the publication `number`.
    pub(super) fn end_tag_wait(&mut self, number: u64, result: Result<(), String>) {
        if let Some(wait) = self.tag_wait_mut().filter(|it| it.publication.number == number) {
            let FlowPublication { flows, read_tags, .. } = &*wait.publication;
            let result = result.map_err(|reason| match flows.is_empty() {
                true => messages::read_unshared_error(read_tags, &reason),
                false => messages::tags_unconfirmed_error(flows, &reason),
            });
            wait.result.get_or_insert(result);
        }
    }

    /// Ends the wait for tags because the client cancelled it. The next attempt refuses the statement.
    pub(super) fn cancel_tag_wait(&mut self) {
        if let Some(wait) = self.tag_wait_mut() {
            wait.result.get_or_insert_with(|| Err(messages::cancelled_before_tags_error()));
        }
    }
}

impl<E: Engine> AdmissionAttempt<'_, E> {
    /// Publishes the flows that the statement needs, unless they are published already.
    #[inline]
    pub(super) fn publish_own_flows(&mut self) -> TagProgress {
        let decision = self.decision;
        let Some(flows) = &decision.flows else { return TagProgress::Ready };

        let cx = self.engine.context();
        let read_tags = cx.budgets.note_program_read(&flows.returned_tags, cx.now);
        let are_decided = false;
        self.publish_flows(&flows.unpublished, read_tags, are_decided)
    }

    #[cold]
    fn publish_flows(
        &mut self,
        flows: &[ColumnFlow],
        read_tags: BTreeSet<Tag>,
        are_decided: bool,
    ) -> TagProgress {
        if flows.is_empty() && read_tags.is_empty() {
            return TagProgress::Ready;
        }

        let cx = self.engine.context();
        let admission = &mut cx.enforcer.admission;
        if let Some(TagWait { publication, result }) = admission.tag_wait() {
            // Tags can arrive before the answer does, so the statement may need fewer flows by now.
            let is_included =
                |flow| publication.flows.iter().any(|it: &ColumnFlow| it.covers(flow));
            let is_covered =
                flows.iter().all(is_included) && read_tags.is_subset(&publication.read_tags);

            match result {
                None => return TagProgress::Waiting,
                Some(Err(error)) => return TagProgress::Failed(error.clone()),
                Some(Ok(())) if is_covered => {
                    cx.budgets.note_reads_shared(&read_tags);
                    return TagProgress::Ready;
                }
                Some(Ok(())) => {}
            }
        }

        let publications = admission.publications.get_or_insert_default();
        publications.count += 1;
        let number = publications.count;
        let flows = flows.to_vec();
        let publication = Arc::new(FlowPublication { number, flows, are_decided, read_tags });
        publications.current =
            Some(TagWait { publication: Arc::clone(&publication), result: None });
        self.engine.emit(AdmissionEvent::PublishFlows(publication));
        TagProgress::Waiting
    }

    /// Adapts the plan of a hold to an exposure. No template or script covers one, and a service does not wait for it.
    pub(super) fn adapt_plan_to_exposure(&mut self, plan: &mut HoldPlan) {
        let enforcer = self.engine.context().enforcer;
        let is_service = enforcer.recorder.profile().principal.kind() == PrincipalKind::Service;
        let is_unattended = is_service && !enforcer.admission.is_deployment();

        if is_unattended
            || plan.purpose == ApprovalPurpose::Retry
            || enforcer.admission.runs_script()
        {
            plan.purpose = ApprovalPurpose::Retry;
            plan.expires_after = Some(UNATTENDED_REQUEST_LIFETIME);
        } else {
            plan.purpose = ApprovalPurpose::Waits;
        }
    }

    /// Starts over with a statement whose exposures are decided, or have become others. Returns `None` while the request of
    /// `held` is still what the statement waits for.
    pub(super) fn leave_exposure_hold(
        &mut self,
        held: &HeldStatement<E::Decision>,
    ) -> Option<Outcome<E>> {
        let asked = held.decision.exposures();
        if asked.is_empty() || matches!(held.stage, HoldStage::Ended(_) | HoldStage::Left) {
            return None;
        }

        if self.decision.exposures() == asked {
            if held.stage != HoldStage::Granted {
                return None;
            }

            // The decision arrives before the configuration that has its effect.
            let are_decided = true;
            let error = match self.publish_flows(asked, BTreeSet::new(), are_decided) {
                TagProgress::Waiting => return None,
                TagProgress::Failed(error) => error,
                TagProgress::Ready => messages::tags_unconfirmed_error(
                    asked,
                    "this edge has not received the decision yet",
                ),
            };
            return Some(self.record_and_refuse(held.number, held.id(), error));
        }

        let reason = "the columns of the copy were classified in the meantime";
        self.engine.emit(AdmissionEvent::CancelApproval { id: held.id.clone(), reason });
        Some(self.apply_verdict_and_budgets())
    }

    /// Returns true if the statement's own new tags explain a change of its basis. Everything else about it must be the same.
    pub(super) fn is_basis_changed_by_own_tags(
        &mut self,
        held: &HeldStatement<E::Decision>,
    ) -> bool {
        held.stage == HoldStage::Granted
            && self.engine.context().enforcer.admission.tag_wait().is_some()
            && held.decision.facts == self.decision.facts
            && held.decision.policy.verdict == self.decision.policy.verdict
            && held.decision.forwarded_text() == self.decision.forwarded_text()
    }
}
