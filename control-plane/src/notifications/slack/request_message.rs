//! Renders the Slack messages about a request, from its current state.

use serde_json::{Value, json};
use writ_control_core::approvals::summary::{self, principal_label};
use writ_control_core::{Approval, ApprovalRequest, ApprovalStatus, ControlState};
use writ_model::{ApprovalStep, Timestamp};

use super::blocks::{self, escape, markup, paragraph, plain_text};

/// The `action_id` of the Approve button.
pub(super) const APPROVE_ACTION: &str = "approve";
/// The `action_id` of the Deny button.
pub(super) const DENY_ACTION: &str = "deny";
/// The `block_id` and the `action_id` of the field for a reason.
pub(super) const REASON_FIELD: &str = "reason";
/// Slack's limit for the label of a button, in characters.
const LABEL_CHARS_MAX: usize = 75;

fn status_title(approval: &Approval) -> &'static str {
    match approval.status {
        ApprovalStatus::Pending if approval.awaits_review() => "Emergency access needs review",
        ApprovalStatus::Pending => "Approval needed",
        ApprovalStatus::Granted | ApprovalStatus::Used => "Approved",
        ApprovalStatus::Denied => "Denied",
        ApprovalStatus::Expired => "Expired",
        ApprovalStatus::Cancelled => "Cancelled",
        ApprovalStatus::Revoked => "Revoked",
    }
}

/// Returns the message that shows a request to its approvers at the time `at`. `link` opens it in
/// the console.
pub(super) fn render_request(
    state: &ControlState,
    approval: &Approval,
    link: Option<&str>,
    at: Timestamp,
) -> Value {
    let request = &approval.request;
    let title = status_title(approval);
    let is_pending = approval.status == ApprovalStatus::Pending;
    let sentence = if is_pending {
        summary::describe_request(request)
    } else {
        summary::describe_past_request(request)
    };

    let mut parts = vec![blocks::title(title), paragraph(&sentence)];

    // The SQL is shown only if the request can be approved in Slack.
    if request.has_statement() && request.slack_approval_obstacle().is_none() {
        parts.push(blocks::code(&request.statement_text));
        if !request.bind_summary.is_empty() {
            parts.extend([paragraph("Parameter values:"), blocks::code(&request.bind_summary)]);
        }
    }

    // Explain why the request was made. Each fact takes one line.
    let fact = |label: &str, value: &str| paragraph(&single_line(&format!("{label}: {value}")));
    if request.access().is_some() {
        parts.push(fact("Reason", &request.reason));
    }
    if request.has_statement() {
        parts.push(fact("Why it is held", &request.reason));
    }
    if let Some(ticket) = &request.ticket {
        parts.push(fact("Ticket", ticket));
    }

    // List the votes so far. A pending request also gets the controls for voting.
    let mut votes = Vec::new();
    for vote in approval.votes.iter() {
        let verb = if vote.approve { "Approved" } else { "Denied" };
        let origin = if vote.slack.is_some() { " in Slack" } else { "" };
        votes.push(format!("{verb} by {}{origin}", principal_label(&vote.approver)));
    }
    parts.extend(blocks::footnote(&votes));

    if is_pending {
        parts.extend(render_decision(state, approval, at));
    }

    // The footer identifies the request and links to the console.
    let mut references = Vec::new();
    if request.has_statement() || request.deployment().is_some() {
        references.push(format!("Database: {}", request.database));
    }
    references.push(format!("Request: {}", approval.id));
    parts.extend(blocks::footnote(&references));
    if let Some(link) = link {
        parts.push(blocks::console_link(link));
    }

    blocks::message(&format!("{title}: {sentence}"), parts)
}

/// Keeps a requester's text from imitating further lines of the message.
fn single_line(text: &str) -> String {
    text.split(|it: char| it == ' ' || !writ_model::text::is_visible(it))
        .filter(|it| !it.is_empty())
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the warnings, the field for a reason and the buttons of a pending request.
fn render_decision(state: &ControlState, approval: &Approval, at: Timestamp) -> Vec<Value> {
    let request = &approval.request;
    let mut parts = Vec::new();

    // Warn of a dangerous request, and of other people who could be acting as a requester.
    if let Some(danger) = summary::describe_danger(request) {
        parts.push(paragraph(&format!("⚠ {danger}")));
    }
    for requester in [&request.principal].into_iter().chain(&approval.excluded_voters) {
        for holders in state.describe_credential_holders(requester, at) {
            parts.push(paragraph(&format!("⚠ {holders}")));
        }
    }

    // Say whose approval is needed next, and until when. A request for a review does not expire.
    let next_step = state.first_incomplete_step(request, &state.valid_approvers(approval, at));
    let awaited = next_step.map(|(_, step)| ApprovalStep::describe(&step)).unwrap_or_default();
    let mut waiting = format!("Waits for {}", escape(&awaited));
    if !approval.awaits_review() {
        // Slack shows this in each reader's time zone.
        let seconds = approval.expires_at.seconds();
        waiting +=
            &format!(" until <!date^{seconds}^{{date_short_pretty}} at {{time}}|it expires>");
    }
    parts.push(markup(&format!("{waiting}.")));

    // Point out the limits of approving in Slack.
    let mut notes = Vec::new();
    if let Some(obstacle) = request.slack_approval_obstacle() {
        notes.push(format!("Approve it in Writ, because {obstacle}."));
    } else if approval.waiters.count_with_status(ApprovalStatus::Pending) > 1 {
        notes
            .push("Several sessions are waiting. Approving here covers only the first.".to_owned());
    }
    parts.extend(blocks::footnote(&notes));

    // The voter can enter a reason, and then clicks one of the buttons.
    let reason_field = json!({
        "type": "plain_text_input",
        "action_id": REASON_FIELD,
        "max_length": 1_000,
    });
    parts.push(json!({
        "type": "input",
        "block_id": REASON_FIELD,
        "optional": true,
        "label": plain_text("Reason, shown to the requester"),
        "element": reason_field,
    }));

    let deny = json!({ "type": "button", "action_id": DENY_ACTION, "text": plain_text("Deny") });
    let buttons: Vec<Value> = approve_button(request).into_iter().chain([deny]).collect();
    parts.push(json!({ "type": "actions", "block_id": "decision", "elements": buttons }));
    parts
}

fn approve_button(request: &ApprovalRequest) -> Option<Value> {
    if request.slack_approval_obstacle().is_some() {
        return None;
    }
    let label = Some(format!("Approve: {}", summary::describe_effect(request)));
    let label = label
        .filter(|it| it.chars().count() <= LABEL_CHARS_MAX)
        .unwrap_or_else(|| "Approve".to_owned());
    let mut button = json!({ "type": "button", "action_id": APPROVE_ACTION, "text": plain_text(&label), "style": "primary" });
    if let Some(danger) = summary::describe_danger(request) {
        button["style"] = json!("danger");
        button["confirm"] = json!({
            "title": plain_text("Approve this request?"), "text": plain_text(&danger), "style": "danger",
            "confirm": plain_text("Approve"), "deny": plain_text("Cancel"),
        });
    }
    Some(button)
}

/// Returns the direct message that tells a requester the outcome. `title` says what happened, such as "Denied by lee".
pub(super) fn render_outcome(approval: &Approval, title: &str, link: Option<&str>) -> Value {
    let sentence = summary::describe_past_request(&approval.request);
    let reasons = approval.votes.iter().filter(|it| !it.reason.is_empty());
    let reasons = reasons.map(|it| {
        paragraph(&single_line(&format!("{}: {}", principal_label(&it.approver), it.reason)))
    });
    let parts = [blocks::title(title), paragraph(&sentence)].into_iter().chain(reasons);
    blocks::message(
        &format!("{title}: {sentence}"),
        parts.chain(link.map(blocks::console_link)).collect(),
    )
}
