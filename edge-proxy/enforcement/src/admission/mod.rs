//! Admission turns a decision into a [`Permit`], after waiting for an approval and a durable audit record if those are
//! required.
//!
//! The client's message stays in the engine's input buffer while admission waits. After each event, the engine calls
//! [`crate::Enforcer::begin_request`], decides the message, and calls [`crate::try_admit_statement`] again.

pub(crate) mod attempt;
pub(crate) mod enforcer;
pub(crate) mod engine;
pub(crate) mod flows;
pub(crate) mod hold;
mod messages;
pub(crate) mod permit;
mod request;
pub(crate) mod start;

use writ_model::ApprovalId;

use crate::admission::engine::AdmissionEvent;
use crate::admission::hold::{HeldStatement, HoldStage};
use crate::admission::permit::Permit;
use crate::approval::ApprovalUpdate;
use crate::decision::EngineDecision;
use crate::diagnostic::DiagnosticMessage;
use crate::metering::row_limit::ApprovedLimits;
use crate::recording::RunningStatement;

/// The result of an admission attempt.
#[derive(Debug)]
pub enum AdmissionOutcome<D, P = Permit, R = RunningStatement<D>> {
    /// Forward the statement.
    Go(P, R),
    /// Refuse the statement with [`RunningStatement::refusal`].
    Refuse(RunningStatement<D>),
    /// Admission is waiting for an event.
    Wait,
}

/// A statement whose admission is not finished.
#[derive(Debug)]
enum PendingAdmission<D> {
    Held(Box<HeldStatement<D>>),
    /// The statement's intent is written. The record `seq` must be durable before the statement is forwarded (E6).
    Recorded {
        seq: u64,
        run: RunningStatement<D>,
    },
}

impl<D: EngineDecision> PendingAdmission<D> {
    /// Returns true if this admission is for exactly the statement that `decision` would send (E1).
    fn is_for_statement(&self, decision: &D) -> bool {
        match self {
            Self::Held(held) => held.decision.text == decision.text,
            Self::Recorded { run, .. } => {
                !decision.is_denied()
                    && run.decision.text == decision.text
                    && run.decision.forwarded_text() == decision.forwarded_text()
            }
        }
    }
}

/// The state of a session's admissions.
#[derive(Debug)]
pub struct Admission<D> {
    pending: Option<PendingAdmission<D>>,
    /// The row limits of the approved statements.
    pub approved: Box<ApprovedLimits>,
    covering: Option<Box<CoveringApproval>>,
    /// `None` until a statement needs new tags. Few sessions have such a statement.
    publications: Option<Box<flows::Publications>>,
}

/// An approval that covers several statements of a session.
#[derive(Debug)]
enum CoveringApproval {
    Deployment(ApprovalId),
    Script(ApprovalId),
}

impl CoveringApproval {
    fn id(&self) -> &ApprovalId {
        match self {
            Self::Deployment(id) | Self::Script(id) => id,
        }
    }
}

impl<D: EngineDecision> Admission<D> {
    /// Makes the session's held statements claim their grants under the script `id`.
    pub fn start_script(&mut self, id: ApprovalId) {
        self.covering = Some(Box::new(CoveringApproval::Script(id)));
    }

    /// Returns true if the session runs an approved script.
    #[must_use]
    pub fn runs_script(&self) -> bool {
        self.script().is_some()
    }

    fn script(&self) -> Option<&ApprovalId> {
        match self.covering.as_deref()? {
            CoveringApproval::Script(id) => Some(id),
            CoveringApproval::Deployment(_) => None,
        }
    }

    fn is_deployment(&self) -> bool {
        matches!(self.covering.as_deref(), Some(CoveringApproval::Deployment(_)))
    }

    /// Returns true if a statement waits for an approval, for new tags or for its record.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        self.pending.is_some() || self.tag_wait().is_some()
    }

    /// Returns the statement that is held for approval.
    #[must_use]
    pub fn held(&self) -> Option<&HeldStatement<D>> {
        let PendingAdmission::Held(held) = self.pending.as_ref()? else { return None };
        Some(held)
    }

    /// Like [`Self::held`].
    pub fn held_mut(&mut self) -> Option<&mut HeldStatement<D>> {
        let PendingAdmission::Held(held) = self.pending.as_mut()? else { return None };
        Some(held)
    }

    /// Returns true if a statement is held and has no grant yet. It needs no connection.
    #[must_use]
    pub fn waits_for_votes(&self) -> bool {
        self.held().is_some_and(HeldStatement::waits_for_votes)
    }

    /// Returns the statement that waits for its record, with the record's sequence number.
    #[must_use]
    pub fn statement_awaiting_durability(&self) -> Option<(u64, &RunningStatement<D>)> {
        let PendingAdmission::Recorded { seq, run } = self.pending.as_ref()? else { return None };
        Some((*seq, run))
    }

    /// Delivers an update on the approval request of statement `number`. Returns a notice for the client.
    pub fn on_approval(
        &mut self,
        number: u64,
        update: ApprovalUpdate,
    ) -> Option<DiagnosticMessage> {
        if let ApprovalUpdate::FlowsPublished(result) = update {
            self.end_tag_wait(number, result);
            return None;
        }

        // C4: an update on an abandoned request does not apply to its replacement.
        self.held_mut().filter(|held| held.number == number)?.apply_update(update)
    }

    /// Ends the wait for a durable record, or for new tags, because the client cancelled it. The next attempt refuses the
    /// statement.
    pub fn cancel_wait_for_record(&mut self) {
        self.cancel_tag_wait();
        if let Some(PendingAdmission::Recorded { run, .. }) = &mut self.pending {
            run.refusal = Some(Box::new(messages::cancelled_before_sync_error()));
            run.is_refused_for_audit = true;
        }
    }

    /// Ends the hold because the client cancelled it. Returns `None` if no statement is held.
    pub fn on_cancel(&mut self) -> Option<AdmissionEvent> {
        let held = self.held_mut()?;
        let reason = "cancelled by the client";
        held.stage = HoldStage::Ended(reason.to_owned());
        Some(AdmissionEvent::CancelApproval { id: held.id.clone(), reason })
    }
}
