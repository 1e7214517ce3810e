//! The state machine of a statement's approval request (C4).

use std::sync::Arc;

use writ_model::{ApprovalId, BasisDigest, Verdict};

use super::messages;
use crate::admission::messages::{BASIS_CHANGED_MESSAGE, approval_ended_error};
use crate::approval::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate, ApprovedTemplate};
use crate::decision::{DecisionVersion, EngineDecision, StatementDecision};
use crate::diagnostic::DiagnosticMessage;
use crate::metering::row_limit::RowLimit;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum HoldStage {
    Requested,
    Waiting,
    Granted,
    Using,
    Used,
    /// The request exists, but the session does not wait for it. The statement can be run again
    /// later.
    Left,
    Ended(String),
}

/// The kind of approval that a statement has requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldKind {
    /// Approval of this statement, which is held.
    Waiting,
    /// A grant under an approved template or script.
    Claim,
    /// Approval of a later run of this statement, which cannot wait.
    Retry,
    /// Approval of something that this statement only proposes.
    Proposal,
}

impl From<&ApprovalPurpose> for HoldKind {
    fn from(purpose: &ApprovalPurpose) -> Self {
        use ApprovalPurpose as P;
        match purpose {
            P::Waits => Self::Waiting,
            P::Template(_) | P::InScript(_) | P::StartScript(..) => Self::Claim,
            P::Retry => Self::Retry,
            P::ProposeTemplate(_) | P::ProposeScript(_) => Self::Proposal,
        }
    }
}

/// The state of the final check, which the engine advances.
#[derive(Debug, Default, PartialEq, Eq)]
pub enum RecheckState {
    /// The check has not started.
    #[default]
    Open,
    /// The server is taking the locks.
    Locking,
    /// The locks are held, and the catalog is being read.
    Reading,
    /// The definitions are fixed until the end of the transaction.
    Done,
    /// The check failed for this reason.
    Failed(String),
}

/// A statement that waits for an approval.
#[derive(Debug)]
pub struct HeldStatement<D> {
    pub(super) id: Option<ApprovalId>,
    pub(super) number: u64,
    pub(super) decision: Arc<D>,
    pub(super) kind: HoldKind,
    pub(super) stage: HoldStage,
    /// The number of earlier requests for this statement that became void.
    pub(super) voided_requests: u32,
    /// The basis on which approval was requested.
    pub(super) basis: BasisDigest,
    /// The same, after the statement's own new tags.
    pub(super) expected_basis: BasisDigest,
    /// The version at which the basis was last verified.
    pub(super) version: DecisionVersion,
    /// The state of [`crate::Engine::recheck`].
    pub recheck: RecheckState,
    /// The request, while it waits for its dry run.
    pub(super) unsent_request: Option<Box<ApprovalSubmission>>,
    /// The limit that an approval puts on the statement.
    pub(super) limit: Option<RowLimit>,
}

impl<D: EngineDecision> HeldStatement<D> {
    pub(super) fn new(
        request: &ApprovalSubmission,
        decision: Arc<D>,
        version: DecisionVersion,
    ) -> Self {
        let limit = match &request.purpose {
            ApprovalPurpose::Template(template) => Some(RowLimit::Template(Arc::clone(template))),
            _ => None,
        };

        Self {
            id: None,
            number: request.number,
            decision,
            kind: HoldKind::from(&request.purpose),
            stage: HoldStage::Requested,
            voided_requests: 0,
            basis: request.binding.basis,
            expected_basis: request.binding.basis,
            version,
            recheck: RecheckState::Open,
            unsent_request: None,
            limit,
        }
    }

    /// Returns the id of the request, once the control plane has assigned it.
    #[must_use]
    pub fn id(&self) -> Option<&ApprovalId> {
        self.id.as_ref()
    }

    /// Returns the decision under which approval was requested.
    #[must_use]
    pub fn decision(&self) -> &D {
        &self.decision
    }

    /// Returns the template under which the statement is to run.
    pub(super) fn template(&self) -> Option<&ApprovedTemplate> {
        match self.limit.as_ref()? {
            RowLimit::Template(template) => Some(template),
            RowLimit::Measured(..) | RowLimit::Estimated(_) => None,
        }
    }

    /// Advances a statement's approval request after an `update` from the control plane, which
    /// manages approvals. Returns a notice for the client if its statement now waits for approvers.
    ///
    /// The usual stages are `Requested`, `Waiting` (for votes), `Granted`, `Using` (the grant is
    /// being consumed) and `Used`. `Left` means that the request stays open, but the session does
    /// not wait for it.
    pub(super) fn apply_update(&mut self, update: ApprovalUpdate) -> Option<DiagnosticMessage> {
        let mut notice = None;
        match (&self.stage, update) {
            // An earlier approval covers the statement, so no votes are needed.
            (HoldStage::Requested, ApprovalUpdate::Covered(id)) => {
                self.id = Some(id);
                self.stage = HoldStage::Granted;
            }
            // The request now exists and waits for votes. This can arrive again, if the session is
            // moved to another request.
            (
                HoldStage::Requested | HoldStage::Waiting,
                ApprovalUpdate::Pending { id, expires },
            ) => {
                // Only a client that waits for the approval of this very statement is told.
                if self.kind == HoldKind::Waiting
                    && let Verdict::Hold(terms) = &self.decision.policy.verdict
                {
                    let seconds_left = expires.0 / 1_000;
                    notice =
                        Some(messages::waiting_notice(&self.decision, terms, &id, seconds_left));
                }
                self.id = Some(id);
                self.stage = match self.kind {
                    // A proposed template or script does not run now, so nothing waits for it.
                    HoldKind::Proposal => HoldStage::Left,
                    HoldKind::Retry | HoldKind::Claim | HoldKind::Waiting => HoldStage::Waiting,
                };
            }
            (HoldStage::Waiting, ApprovalUpdate::LacksApprovers(reason)) => {
                notice = Some(DiagnosticMessage::notice(reason, "to give up: cancel (Ctrl-C)"));
            }
            // The request was not decided at once. A `Retry` statement cannot wait, so it fails now
            // and the client runs it again after the approval.
            (HoldStage::Waiting, ApprovalUpdate::NotAtOnce) if self.kind == HoldKind::Retry => {
                self.stage = HoldStage::Left;
            }
            (HoldStage::Waiting, ApprovalUpdate::Granted) => self.stage = HoldStage::Granted,
            // The grant is consumed. If the approvers saw an estimated row limit, it now applies.
            (HoldStage::Using, ApprovalUpdate::Used { rows_max }) => {
                self.stage = HoldStage::Used;
                if let Some(rows_max) = rows_max {
                    self.limit = Some(RowLimit::Estimated(rows_max));
                }
            }
            // A request that has ended keeps its first reason.
            (HoldStage::Ended(_), _) => {}
            (_, ApprovalUpdate::Ended(reason)) => self.stage = HoldStage::Ended(reason),
            // Any other update is late or a duplicate. It is ignored, so it can never allow a
            // statement (C4).
            _ => {}
        }

        notice
    }

    /// Returns true if the statement is waiting for votes.
    pub(super) fn waits_for_votes(&self) -> bool {
        matches!(self.stage, HoldStage::Requested | HoldStage::Waiting)
    }

    /// Returns true if the control plane has found that the statement's template does not cover it.
    pub(super) fn is_template_claim_rejected(&self) -> bool {
        self.template().is_some() && self.id.is_none() && matches!(self.stage, HoldStage::Ended(_))
    }

    /// Returns the error for the client if the statement does not run.
    pub(super) fn final_error(&self, decision: &StatementDecision) -> DiagnosticMessage {
        match (&self.stage, &self.id, self.kind) {
            (HoldStage::Ended(reason), id, _) => {
                approval_ended_error(decision, id.as_ref(), reason)
            }
            (_, Some(id), HoldKind::Proposal) => messages::proposal_sent_error(decision, id),
            (_, Some(id), _) if !self.decision.exposures().is_empty() => {
                messages::undecided_exposure_error(&self.decision, id)
            }
            (_, Some(id), _) => messages::rerun_after_approval_error(decision, id),
            (_, None, _) => approval_ended_error(decision, None, BASIS_CHANGED_MESSAGE),
        }
    }
}
