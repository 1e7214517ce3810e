//! The state machine of a statement's approval request (C4), whether the statement is held or
//! requests pre-approval.

use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_model::{ApprovalId, Verdict};
use writ_sql::Charset;

use super::admit::detail;
use super::changes;
use super::seal::{AskedOn, Seal};
use crate::gate::Ruling;
use crate::outbox::{ApprovalNews, Outbox, Purpose};
use crate::write::Message;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Stage {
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
pub(super) enum Asked {
    /// Approval of this statement, which is held.
    Waiting,
    /// Use of this statement's position in a pre-approved change.
    Approved,
    /// Pre-approval of this statement, because holding its transaction would block other sessions.
    Later,
    /// Pre-approval of a change that this statement only submits.
    Change,
}

impl From<&Purpose> for Asked {
    fn from(purpose: &Purpose) -> Self {
        match purpose {
            Purpose::Waits => Self::Waiting,
            Purpose::Approved { .. } => Self::Approved,
            Purpose::Ahead(_) => Self::Later,
        }
    }
}

/// A statement that waits for an approval.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) id: Option<ApprovalId>,
    pub(crate) number: u64,
    pub(super) ruling: Arc<Ruling>,
    pub(super) asked: Asked,
    pub(super) stage: Stage,
    /// The number of times that the basis changed while the statement was held.
    pub(super) asked_again: u32,
    pub(super) asked_on: AskedOn,
    pub(super) seal: Seal,
}

impl Held {
    pub(crate) fn news(&mut self, news: ApprovalNews, charset: Charset, out: &mut Outbox) {
        match (&self.stage, news) {
            // `Pending` can arrive again: if a voter saw fewer sessions than are waiting, this
            // session moves to another request.
            (Stage::Asked | Stage::Waiting, ApprovalNews::Pending { id, .. })
                if self.asked != Asked::Waiting =>
            {
                self.id = Some(id);
                self.stage = match self.asked {
                    Asked::Change => Stage::Left,
                    Asked::Later | Asked::Approved | Asked::Waiting => Stage::Waiting,
                };
            }
            (Stage::Waiting, ApprovalNews::NotAtOnce) if self.asked == Asked::Later => {
                self.stage = Stage::Left;
            }
            (Stage::Asked | Stage::Waiting, ApprovalNews::Pending { id, expires }) => {
                let notice = notice(&self.ruling, &id, expires.0 / 1_000);
                notice.put_in(charset, b'N', &mut out.to_client);
                self.id = Some(id);
                self.stage = Stage::Waiting;
            }
            (Stage::Waiting, ApprovalNews::Granted) => self.stage = Stage::Granted,
            (Stage::Using, ApprovalNews::Used) => self.stage = Stage::Used,
            (Stage::Ended(_), _) => {}
            (_, ApprovalNews::Ended(reason)) => self.stage = Stage::Ended(reason),
            // Ignore late and duplicate updates (C4: they never lead to an allow).
            _ => {}
        }
    }

    /// Returns the decision on the held statement.
    pub(crate) fn ruling(&self) -> &Ruling {
        &self.ruling
    }

    /// Returns true if the statement is waiting for votes.
    pub(crate) fn waits_for_votes(&self) -> bool {
        matches!(self.stage, Stage::Asked | Stage::Waiting)
    }

    /// Returns true if the statement was assumed to be part of a pre-approved change, but that
    /// claim was rejected.
    pub(super) fn has_no_place(&self) -> bool {
        self.asked == Asked::Approved && self.id.is_none() && matches!(self.stage, Stage::Ended(_))
    }

    /// Returns the error for the client if the statement does not run.
    pub(super) fn last_words(&self, ruling: &Ruling) -> Message {
        match (&self.stage, &self.id, self.asked) {
            (Stage::Ended(reason), id, _) => approval_ended(ruling, id.as_ref(), reason),
            (_, Some(id), Asked::Change) => changes::asked(ruling, id),
            (_, Some(id), _) => changes::run_later(ruling, id),
            (_, None, _) => approval_ended(ruling, None, CHANGED),
        }
    }

    pub(crate) fn end(&mut self, reason: &str) {
        self.stage = Stage::Ended(reason.to_owned());
    }
}

fn notice(ruling: &Ruling, id: &ApprovalId, seconds: u64) -> Message {
    let (approvers, reason) = match &ruling.decision.verdict {
        Verdict::Hold(terms) => (groups(&terms.approvers), terms.reason.as_str()),
        _ => (String::new(), ""),
    };
    Message {
        severity: "NOTICE",
        code: SqlState("00000"),
        message: format!("waiting for approval {id} by {approvers}, for {seconds} s: {reason}"),
        detail: detail(ruling, Some(id)),
        hint: format!("to approve: writ approvals approve {id}; to give up: cancel (Ctrl-C)"),
        routine: "",
    }
}

fn groups(groups: &[writ_model::GroupName]) -> String {
    groups.iter().map(|g| g.as_str()).collect::<Vec<_>>().join(" or ")
}

/// The reason given when an approval is void because its basis changed.
pub(super) const CHANGED: &str = "the statement's effect or its rules changed after approval was requested; run it again";

pub(super) fn approval_ended(ruling: &Ruling, id: Option<&ApprovalId>, reason: &str) -> Message {
    let mut message = Message::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was not approved: {reason}"),
        "nothing was changed; ask the approvers, then run it again",
    );
    message.detail = detail(ruling, id);
    message
}
