//! The errors and notices about held statements.

use std::collections::BTreeSet;

use writ_model::flow::{ColumnFlow, describe_flows};
use writ_model::{ApprovalId, ApprovalStep, HoldTerms, Tag, Verdict, sqlstate};

use crate::decision::StatementDecision;
use crate::diagnostic::DiagnosticMessage;

/// The reason given when an approval is void because its basis changed.
pub(super) const BASIS_CHANGED_MESSAGE: &str =
    "the statement's effect or its rules changed after approval was requested; run it again";

pub(super) fn waiting_notice(
    decision: &StatementDecision,
    terms: &HoldTerms,
    id: &ApprovalId,
    seconds: u64,
) -> DiagnosticMessage {
    let approvers = ApprovalStep::describe_all(&terms.steps());
    let reason = &terms.reason;
    let (what, command) = match (terms.confirm, terms.quorum) {
        (false, _) => (format!("approval {id} by {approvers}"), "approve"),
        (true, 0) => (format!("confirmation {id} by the responsible user"), "confirm"),
        (true, _) => (
            format!("confirmation {id} by the responsible user, then approval by {approvers}"),
            "confirm",
        ),
    };
    let hint = format!("to {command}: writ approvals {command} {id}; to give up: cancel (Ctrl-C)");
    DiagnosticMessage::notice(format!("waiting for {what}, for {seconds} s: {reason}"), hint)
        .with_decision(decision, Some(id))
}

pub(super) fn approval_ended_error(
    decision: &StatementDecision,
    id: Option<&ApprovalId>,
    reason: &str,
) -> DiagnosticMessage {
    let message = DiagnosticMessage::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was not approved: {reason}"),
        deployment_hint(decision).unwrap_or_else(|| {
            format!(
                "nothing was changed; ask the approvers, then run it again{}",
                migration_hint(decision)
            )
        }),
    );
    message.with_decision(decision, id)
}

/// Returns the error for a statement that needs approval but could not be held.
pub(super) fn rerun_after_approval_error(
    decision: &StatementDecision,
    id: &ApprovalId,
) -> DiagnosticMessage {
    let message = DiagnosticMessage::error(
        sqlstate::REFUSED,
        "the statement did not run: it needs an approval, and waiting in this transaction would block other sessions",
        format!(
            "ROLLBACK, and run the transaction again once {id} is approved: writ approvals show {id}{}",
            migration_hint(decision)
        ),
    );
    message.with_decision(decision, Some(id))
}

/// Returns the error for a statement that does not wait for the decision on its exposures.
pub(super) fn undecided_exposure_error(
    decision: &StatementDecision,
    id: &ApprovalId,
) -> DiagnosticMessage {
    let copies = describe_flows(decision.exposures());
    let message = DiagnosticMessage::error(
        sqlstate::REFUSED,
        format!(
            "the statement would copy {copies}, which lacks that tag; request {id} waits for a decision"
        ),
        format!(
            "a DBA tags the target with `writ approvals approve {id}`, or allows the copy with --harmless; then run it again"
        ),
    );
    message.with_decision(decision, Some(id))
}

/// Returns the error for a statement whose targets some edge might not mask.
pub(super) fn tags_unconfirmed_error(flows: &[ColumnFlow], reason: &str) -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::UNAVAILABLE,
        format!(
            "the statement would copy {}, and every edge needs the new tags first: {reason}",
            describe_flows(flows)
        ),
        "nothing was sent to the database; run the statement again once that is fixed",
    )
}

/// Returns the error for a read that the other edges could not be told of.
pub(super) fn read_unshared_error(tags: &BTreeSet<Tag>, reason: &str) -> DiagnosticMessage {
    let tags: Vec<&str> = tags.iter().map(Tag::as_str).collect();
    DiagnosticMessage::error(
        sqlstate::UNAVAILABLE,
        format!(
            "the statement would give {} to a program, and the edges must know that first: {reason}",
            tags.join(", ")
        ),
        "nothing was sent to the database; run the statement again once that is fixed",
    )
}

pub(super) fn cancelled_before_tags_error() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::CANCELLED,
        "canceling statement due to user request",
        "the statement did not run: it was waiting for the edges to mask the columns that it fills",
    )
}

/// Returns the response to a proposed template.
pub(super) fn proposal_sent_error(
    decision: &StatementDecision,
    id: &ApprovalId,
) -> DiagnosticMessage {
    let message = DiagnosticMessage::error(
        sqlstate::REFUSED,
        format!("approval {id} was requested; nothing has run yet"),
        format!("the template applies once it is approved: writ approvals show {id}"),
    );
    message.with_decision(decision, Some(id))
}

/// Returns the error for an approved statement that cannot be forwarded. Its grant is already
/// consumed.
pub(super) fn approved_but_not_run_error(
    decision: &StatementDecision,
    id: Option<&ApprovalId>,
    reason: &str,
) -> DiagnosticMessage {
    let message = DiagnosticMessage::error(
        sqlstate::APPROVAL_ENDED,
        format!("the statement was approved but did not run: {reason}"),
        "nothing was changed; run it again to ask for another approval",
    );
    message.with_decision(decision, id)
}

pub(super) fn cancelled_before_sync_error() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::CANCELLED,
        "canceling statement due to user request",
        "the statement did not run: it was waiting for the edge's audit disk; roll back any open transaction",
    )
}

pub(super) fn spool_full_error() -> DiagnosticMessage {
    DiagnosticMessage::error(
        sqlstate::UNAVAILABLE,
        "the statement cannot be recorded: the edge's audit spool is full or has failed, or your quota of it is used up",
        "nothing was sent to the database; ask an operator to restore the audit lake, or to check the spool's size and disk",
    )
}

/// Returns the end of a hint for DDL that did not run, which a migration tool may have sent.
pub(super) fn migration_hint(decision: &StatementDecision) -> &'static str {
    if decision.facts.has_permanent_ddl() {
        "; a migration tool needs only one approval under `writ migrate`"
    } else {
        ""
    }
}

/// Returns the hint for a statement that a deployment's guard held in vain.
pub(super) fn deployment_hint(decision: &StatementDecision) -> Option<String> {
    let Verdict::Hold(terms) = &decision.policy.verdict else { return None };
    writ_policy::session::deployment::is_deployment_decision(&decision.policy).then(|| format!("{}; earlier transactions stay committed; correct the migration or the request, and run `writ migrate` again", terms.reason))
}
