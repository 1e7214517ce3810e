//! The state machine of a statement's approval request (C4), whether the statement is held or
//! requests pre-approval.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{ApprovalId, ApprovalStep, HoldTerms, Verdict};
use writ_sql::Charset;

use super::approval_recheck::{ApprovalBasis, RecheckState};
use super::pre_approval;
use crate::approval_support::ApprovedTemplate;
use crate::gate::StatementDecision;
use crate::outbox::{ApprovalPurpose, ApprovalSubmission, ApprovalUpdate, Outbox};
use crate::session::admission::detail;
use crate::session::limits::approved_rows::RowLimit;
use crate::wire::write::DiagnosticMessage;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::session) enum HoldStage {
    Asked,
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
pub(in crate::session) enum HoldKind {
    /// Approval of this statement, which is held.
    Waiting,
    /// Use of this statement's position in a pre-approved change, or of a template.
    Approved,
    /// Pre-approval of this statement, because holding its transaction would block other sessions.
    Later,
    /// Pre-approval of a change that this statement only submits.
    Change,
}

impl From<&ApprovalPurpose> for HoldKind {
    fn from(purpose: &ApprovalPurpose) -> Self {
        match purpose {
            ApprovalPurpose::Waits => Self::Waiting,
            ApprovalPurpose::Approved { .. } | ApprovalPurpose::Template(_) => Self::Approved,
            ApprovalPurpose::Ahead(_) => Self::Later,
            ApprovalPurpose::Proposal(..) => Self::Change,
        }
    }
}

/// A statement that waits for an approval.
#[derive(Debug)]
pub(crate) struct HeldStatement {
    pub(crate) id: Option<ApprovalId>,
    pub(crate) number: u64,
    pub(in crate::session) decision: Arc<StatementDecision>,
    pub(in crate::session) asked: HoldKind,
    pub(in crate::session) stage: HoldStage,
    /// The number of times that the basis changed while the statement was held.
    pub(in crate::session) asked_again: u32,
    pub(in crate::session) asked_on: ApprovalBasis,
    pub(in crate::session) seal: RecheckState,
    /// The request, while it waits for its dry run.
    pub(super) unsent: Option<Box<ApprovalSubmission>>,
    /// The limit that an approval puts on the statement.
    pub(super) limit: Option<RowLimit>,
}

impl HeldStatement {
    pub(super) fn new(
        number: u64,
        decision: Arc<StatementDecision>,
        asked: HoldKind,
        asked_on: ApprovalBasis,
    ) -> Self {
        let (stage, seal) = (HoldStage::Asked, RecheckState::Open);
        Self {
            id: None,
            number,
            decision,
            asked,
            stage,
            asked_again: 0,
            asked_on,
            seal,
            unsent: None,
            limit: None,
        }
    }

    /// Returns the template under which the statement is to run.
    pub(in crate::session) fn template(&self) -> Option<&ApprovedTemplate> {
        match self.limit.as_ref()? {
            RowLimit::Template(template) => Some(template),
            RowLimit::Measured(..) => None,
        }
    }

    /// Tells the client why the template that matches its statement was not used.
    pub(in crate::session) fn explain_unused_template(&self, charset: Charset, out: &mut Outbox) {
        if let (Some(template), HoldStage::Ended(reason)) = (self.template(), &self.stage) {
            let message = format!("template {} does not apply: {reason}", template.terms.name);
            notice(&self.decision, None, message, String::new()).put_in(
                charset,
                b'N',
                &mut out.to_client,
            );
        }
    }

    pub(crate) fn news(&mut self, news: ApprovalUpdate, charset: Charset, out: &mut Outbox) {
        match (&self.stage, news) {
            // `Pending` can arrive again: if a voter saw fewer sessions than are waiting, this
            // session moves to another request.
            (HoldStage::Asked | HoldStage::Waiting, ApprovalUpdate::Pending { id, .. })
                if self.asked != HoldKind::Waiting =>
            {
                self.id = Some(id);
                self.stage = match self.asked {
                    HoldKind::Change => HoldStage::Left,
                    HoldKind::Later | HoldKind::Approved | HoldKind::Waiting => HoldStage::Waiting,
                };
            }
            (HoldStage::Waiting, ApprovalUpdate::NotAtOnce) if self.asked == HoldKind::Later => {
                self.stage = HoldStage::Left;
            }
            (HoldStage::Asked | HoldStage::Waiting, ApprovalUpdate::Pending { id, expires }) => {
                if let Verdict::Hold(terms) = &self.decision.policy.verdict {
                    let notice = waiting(&self.decision, terms, &id, expires.0 / 1_000);
                    notice.put_in(charset, b'N', &mut out.to_client);
                }
                self.id = Some(id);
                self.stage = HoldStage::Waiting;
            }
            (HoldStage::Waiting, ApprovalUpdate::Granted) => self.stage = HoldStage::Granted,
            (HoldStage::Using, ApprovalUpdate::Used) => self.stage = HoldStage::Used,
            (HoldStage::Ended(_), _) => {}
            (_, ApprovalUpdate::Ended(reason)) => self.stage = HoldStage::Ended(reason),
            // Ignore late and duplicate updates (C4: they never lead to an allow).
            _ => {}
        }
    }

    /// Returns the decision on the held statement.
    pub(crate) fn decision(&self) -> &StatementDecision {
        &self.decision
    }

    /// Returns true if the statement is waiting for votes.
    pub(crate) fn waits_for_votes(&self) -> bool {
        matches!(self.stage, HoldStage::Asked | HoldStage::Waiting)
    }

    /// Returns true if the statement was assumed to be part of a pre-approved change, but that
    /// claim was rejected.
    pub(in crate::session) fn has_no_place(&self) -> bool {
        self.asked == HoldKind::Approved
            && self.id.is_none()
            && matches!(self.stage, HoldStage::Ended(_))
    }

    /// Returns the error for the client if the statement does not run.
    pub(in crate::session) fn last_words(&self, decision: &StatementDecision) -> DiagnosticMessage {
        match (&self.stage, &self.id, self.asked) {
            (HoldStage::Ended(reason), id, _) => approval_ended(decision, id.as_ref(), reason),
            (_, Some(id), HoldKind::Change) => pre_approval::asked(decision, id),
            (_, Some(id), _) => pre_approval::run_later(decision, id),
            (_, None, _) => approval_ended(decision, None, CHANGED),
        }
    }

    pub(crate) fn end(&mut self, reason: &str) {
        self.stage = HoldStage::Ended(reason.to_owned());
    }
}

fn waiting(
    decision: &StatementDecision,
    terms: &HoldTerms,
    id: &ApprovalId,
    seconds: u64,
) -> DiagnosticMessage {
    let (approvers, reason) = (ApprovalStep::describe_all(&terms.steps()), &terms.reason);
    let (what, command) = match (terms.confirm, terms.quorum) {
        (false, _) => (format!("approval {id} by {approvers}"), "approve"),
        (true, 0) => (format!("confirmation {id} by the responsible user"), "confirm"),
        (true, _) => (
            format!("confirmation {id} by the responsible user, then approval by {approvers}"),
            "confirm",
        ),
    };
    let hint = format!("to {command}: writ approvals {command} {id}; to give up: cancel (Ctrl-C)");
    notice(decision, Some(id), format!("waiting for {what}, for {seconds} s: {reason}"), hint)
}

pub(super) fn notice(
    decision: &StatementDecision,
    id: Option<&ApprovalId>,
    message: String,
    hint: String,
) -> DiagnosticMessage {
    let detail = detail(decision, id);
    DiagnosticMessage {
        severity: "NOTICE",
        code: SqlState("00000"),
        message,
        detail,
        hint,
        routine: "",
    }
}

/// The reason given when an approval is void because its basis changed.
pub(in crate::session) const CHANGED: &str =
    "the statement's effect or its rules changed after approval was requested; run it again";

pub(in crate::session) fn approval_ended(
    decision: &StatementDecision,
    id: Option<&ApprovalId>,
    reason: &str,
) -> DiagnosticMessage {
    let mut message = DiagnosticMessage::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was not approved: {reason}"),
        super::deployment::next_step(decision).unwrap_or_else(|| {
            format!(
                "nothing was changed; ask the approvers, then run it again{}",
                super::deployment::suggestion(decision)
            )
        }),
    );
    message.detail = detail(decision, id);
    message
}
