//! The state machine of a statement's approval request (C4), whether the statement is held or
//! requests pre-approval.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{ApprovalId, HoldTerms, Verdict};
use writ_sql::Charset;

use super::approval_recheck::{ApprovalBasis, RecheckState};
use super::pre_approval;
use crate::gate::StatementDecision;
use crate::outbox::{ApprovalPurpose, ApprovalUpdate, Outbox};
use crate::session::admission::detail;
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
    /// Use of this statement's position in a pre-approved change.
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
            ApprovalPurpose::Approved { .. } => Self::Approved,
            ApprovalPurpose::Ahead(_) => Self::Later,
        }
    }
}

/// A statement that waits for an approval.
#[derive(Debug)]
pub(crate) struct HeldStatement {
    pub(crate) id: Option<ApprovalId>,
    pub(crate) number: u64,
    pub(in crate::session) ruling: Arc<StatementDecision>,
    pub(in crate::session) asked: HoldKind,
    pub(in crate::session) stage: HoldStage,
    /// The number of times that the basis changed while the statement was held.
    pub(in crate::session) asked_again: u32,
    pub(in crate::session) asked_on: ApprovalBasis,
    pub(in crate::session) seal: RecheckState,
}

impl HeldStatement {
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
                if let Verdict::Hold(terms) = &self.ruling.decision.verdict {
                    let notice = notice(&self.ruling, terms, &id, expires.0 / 1_000);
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
    pub(crate) fn ruling(&self) -> &StatementDecision {
        &self.ruling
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
    pub(in crate::session) fn last_words(&self, ruling: &StatementDecision) -> DiagnosticMessage {
        match (&self.stage, &self.id, self.asked) {
            (HoldStage::Ended(reason), id, _) => approval_ended(ruling, id.as_ref(), reason),
            (_, Some(id), HoldKind::Change) => pre_approval::asked(ruling, id),
            (_, Some(id), _) => pre_approval::run_later(ruling, id),
            (_, None, _) => approval_ended(ruling, None, CHANGED),
        }
    }

    pub(crate) fn end(&mut self, reason: &str) {
        self.stage = HoldStage::Ended(reason.to_owned());
    }
}

fn notice(
    ruling: &StatementDecision,
    terms: &HoldTerms,
    id: &ApprovalId,
    seconds: u64,
) -> DiagnosticMessage {
    let (approvers, reason) = (groups(&terms.approvers), &terms.reason);
    let (what, command) = match (terms.confirm, terms.quorum) {
        (false, _) => (format!("approval {id} by {approvers}"), "approve"),
        (true, 0) => (format!("confirmation {id} by the responsible user"), "confirm"),
        (true, _) => (
            format!("confirmation {id} by the responsible user, then approval by {approvers}"),
            "confirm",
        ),
    };
    DiagnosticMessage {
        severity: "NOTICE",
        code: SqlState("00000"),
        message: format!("waiting for {what}, for {seconds} s: {reason}"),
        detail: detail(ruling, Some(id)),
        hint: format!("to {command}: writ approvals {command} {id}; to give up: cancel (Ctrl-C)"),
        routine: "",
    }
}

fn groups(groups: &[writ_model::GroupName]) -> String {
    groups.iter().map(|g| g.as_str()).collect::<Vec<_>>().join(" or ")
}

/// The reason given when an approval is void because its basis changed.
pub(in crate::session) const CHANGED: &str =
    "the statement's effect or its rules changed after approval was requested; run it again";

pub(in crate::session) fn approval_ended(
    ruling: &StatementDecision,
    id: Option<&ApprovalId>,
    reason: &str,
) -> DiagnosticMessage {
    let mut message = DiagnosticMessage::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was not approved: {reason}"),
        "nothing was changed; ask the approvers, then run it again",
    );
    message.detail = detail(ruling, id);
    message
}
