//! Words the error of a held statement, which its client must run again after the approval.

use writ_enforcement::{DiagnosticMessage, RequestDetails};
use writ_model::{ApprovalStep, Verdict, sqlstate};

use super::{MysqlSession, RequestForm, StatementRequest};
use crate::gate::decision::MysqlDecision;
use crate::wire::error::NEEDS_PREPARE;

impl MysqlSession {
    /// Delivers the details of the approval request that the session has just made.
    pub fn on_request_details(&mut self, details: Box<RequestDetails>) {
        self.latest_request = Some(details);
    }
}

/// Refuses to hold a prepared statement that the server has read under other settings than an approver would see (C4).
pub(super) fn find_changed_parser_settings(
    session: &MysqlSession,
    request: &StatementRequest,
) -> Option<DiagnosticMessage> {
    let RequestForm::Execute(id, _) = &request.form else { return None };
    let has_changed =
        session.prepared.get(id)?.parser_settings != session.server.settings.parser_settings();

    has_changed.then(|| {
        DiagnosticMessage::error(
            NEEDS_PREPARE,
            "the statement needs an approval, but sql_mode or the collation has changed since it was prepared",
            "prepare it again",
        )
    })
}

/// Rewords `error` if it refuses a statement that still waits for an approval. The new text says who
/// must approve, and that the client should run the statement again afterwards. Any other error is
/// left as it is.
///
/// `latest_request` describes the session's latest approval request, whereas `request` is the
/// client's request to run the statement.
pub(super) fn explain_retry(
    latest_request: Option<&RequestDetails>,
    request: Option<&StatementRequest>,
    error: &mut DiagnosticMessage,
    decision: &MysqlDecision,
) {
    if error.code != sqlstate::REFUSED {
        return;
    }
    let Some(cited_decision) = error.decision.as_ref() else { return };
    let Some(id) = cited_decision.request.as_ref() else { return };
    let Verdict::Hold(terms) = &decision.policy.verdict else { return };

    // Without a link to the cited approval request, the message names the command that shows it.
    let details = latest_request.filter(|details| details.id == id.as_str());
    let web_link = details.and_then(|details| details.link.clone());
    let link = web_link.unwrap_or_else(|| format!("writ approvals show {id}"));

    let requirement = if terms.confirm {
        "a confirmation by the responsible user".to_owned()
    } else {
        let approvers = ApprovalStep::describe_all(&terms.steps());
        format!("an approval by {approvers}")
    };

    let was_rolled_back = request.is_some_and(|request| request.has_exceeded_approval);
    error.message = if was_rolled_back {
        format!(
            "the statement was rolled back, because it changed more rows than were approved. It needs {requirement} again: {link}"
        )
    } else {
        format!("the statement did not run, because it needs {requirement}: {link}")
    };

    let earlier_denial = details.and_then(|details| details.earlier_denial.as_ref());
    error.hint = match earlier_denial {
        Some(denial) => format!("this is a new request, because {denial}"),
        None => format!("run it again, unchanged, once it is approved. Reason: {}", terms.reason),
    };
    if let Some(reason) = details.and_then(|details| details.missing_approvers.as_ref()) {
        error.hint.clone_from(reason);
    }
}
