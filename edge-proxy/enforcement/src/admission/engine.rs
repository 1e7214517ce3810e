//! The interface through which admission calls a database engine.

use std::sync::Arc;

use writ_audit::ProtocolKind;
use writ_model::approval::impact::{DryRunResult, Impact};
use writ_model::{ApprovalId, BasisDigest, BindingDigest, DurationMs, JointDigest, Timestamp};

use crate::admission::enforcer::Enforcer;
use crate::admission::flows::FlowPublication;
use crate::admission::hold::HeldStatement;
use crate::approval::{ApprovalPurpose, ApprovalSubmission, ApproverView, RequestContent};
use crate::decision::{DecisionVersion, EngineDecision};
use crate::diagnostic::DiagnosticMessage;
use crate::recording::{BindValues, Journal};
use crate::usage::Budgets;

/// An engine's session, while it handles one client message. No method has a default (C9).
pub trait Engine {
    /// The engine's decision on a statement.
    type Decision: EngineDecision;
    /// The bind values of an execution.
    type Values: BindValues;
    /// The state that the engine keeps while a statement is metered.
    type MeterState: Default;

    /// Lends admission the session's state and the current message.
    fn context(&mut self) -> EngineContext<'_, Self, impl Budgets>;

    /// Passes an event on to the client or the I/O shell, in order.
    fn emit(&mut self, event: AdmissionEvent);

    /// Returns an error if the statement could reveal more about masked values than its budget has left (E3).
    fn check_leak_budget(&self, decision: &Self::Decision) -> Option<DiagnosticMessage>;

    /// Returns true if the statement reads a column that is masked for the principal.
    fn reads_masked_columns(&self, decision: &Self::Decision) -> bool;

    /// Evaluates a refused statement that is the engine's call to propose a template. Returns the request and
    /// the decision to record, or `None` for any other statement.
    fn proposed_template(
        &mut self,
        decision: &Arc<Self::Decision>,
    ) -> Option<SubmissionResult<Self::Decision>>;

    /// Says whether a statement that policy holds can wait for an approval now.
    fn can_hold(&mut self, decision: &Self::Decision) -> HoldCheck;

    /// Describes the request for a held statement. It may use an approved template only if `may_reuse`.
    fn plan_hold(&mut self, decision: &Self::Decision, may_reuse: bool) -> HoldPlan;

    /// Returns the digest of everything that the decision depends on, from [`crate::SessionInputs::basis`]. A grant is void
    /// once it changes (C4).
    fn basis(&self, decision: &Self::Decision) -> BasisDigest;

    /// Advances the statement's dry run, and returns its result once it is over. Runs with the same `digest` may share a
    /// result, unless `is_recheck`.
    fn dry_run(
        &mut self,
        decision: &Self::Decision,
        digest: JointDigest,
        is_recheck: bool,
    ) -> Option<DryRunResult>;

    /// Advances the final check that an approved statement still means what was approved. Returns `None` while it is pending.
    fn recheck(
        &mut self,
        held: &mut HeldStatement<Self::Decision>,
        decision: &Self::Decision,
    ) -> Option<Result<(), String>>;

    /// Returns the statement's impact report, without a dry run.
    fn impact(&self, decision: &Self::Decision) -> Option<Impact>;

    /// Returns false only if the statement is certain to run inside an explicit transaction, and cannot end it (E6).
    fn may_commit(&self, decision: &Self::Decision) -> bool;

    /// Accounts for what the statement reads and reveals. Called before its intent is written.
    fn on_admitted(&mut self, decision: &Self::Decision, kind: AdmissionKind);
}

/// A template that a client has proposed.
#[derive(Debug)]
pub struct TemplateSubmission<D> {
    /// The content of the approval request.
    pub content: RequestContent,
    /// The decision to record.
    pub decision: Arc<D>,
}

/// A proposed template, or the reason why it is refused.
pub type SubmissionResult<D> = Result<TemplateSubmission<D>, DiagnosticMessage>;

/// The parts of a session that admission uses.
pub struct EngineContext<'a, E: Engine + ?Sized, B> {
    /// The session's enforcement state.
    pub enforcer: &'a mut Enforcer<E::Decision, E::MeterState>,
    /// The session's budgets.
    pub budgets: &'a B,
    /// The sink for audit records.
    pub journal: &'a mut dyn Journal,
    /// The current time.
    pub now: Timestamp,
    /// The current version of the inputs to decisions.
    pub version: DecisionVersion,
    /// The session's database role.
    pub role: &'a str,
    /// The schemas in which the session looks up names.
    pub search_path: &'a [String],
    /// The kind of the current message.
    pub protocol: ProtocolKind,
    /// Its bind values.
    pub values: Option<E::Values>,
}

/// An action that admission needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdmissionEvent {
    /// Send the client a notice.
    Notice(Box<DiagnosticMessage>),
    /// Sync the journal up to this sequence number, then call [`crate::StatementRecorder::on_durable`].
    Sync(u64),
    /// Ask for an approval, and answer with [`crate::Admission::on_approval`].
    RequestApproval(Box<ApprovalSubmission>),
    /// Use a grant, and answer with [`crate::Admission::on_approval`].
    UseGrant {
        /// The statement's number.
        number: u64,
        /// The approval request.
        id: ApprovalId,
        /// The digest of everything that the grant is bound to.
        digest: BindingDigest,
    },
    /// Withdraw an approval request.
    CancelApproval {
        /// The request, or `None` if it has no id yet.
        id: Option<ApprovalId>,
        /// The reason to record.
        reason: &'static str,
    },
    /// Publish flows of sensitive data, and answer with [`crate::Admission::on_approval`].
    PublishFlows(Arc<FlowPublication>),
    /// Stop the dry run, if there is one.
    AbandonDryRun,
}

/// The answer to [`Engine::can_hold`].
#[derive(Debug)]
pub enum HoldCheck {
    /// Request an approval.
    Hold,
    /// The answer depends on replies that have not arrived.
    Wait,
    /// Refuse the statement.
    Refuse(DiagnosticMessage),
    /// The statement is a deployment's, and the objects that it drops are empty.
    DropsNoData,
}

/// The answer to [`Engine::plan_hold`].
#[derive(Debug)]
pub struct HoldPlan {
    /// The kind of approval.
    pub purpose: ApprovalPurpose,
    /// The content shown to approvers.
    pub approver_view: ApproverView,
    /// A digest of anything else that must be equal for a statement to count as identical, such as settings that the view omits.
    pub context: [u8; 32],
    /// The time for which the statement can wait, if that differs from policy's.
    pub expires_after: Option<DurationMs>,
}

/// The grounds on which a statement is admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AdmissionKind {
    /// Policy allows it.
    Allowed,
    /// Its grant was just used.
    Approved,
    /// An earlier approval covers it: its own, or its deployment's.
    Covered,
}
