//! The state of a change, and the result that reports it.

use serde_json::json;

use crate::Refusal;
use crate::gateway::Completed;
use crate::gateway::{HeldRequest, RequestStage};
use crate::output::ToolOutput;
use crate::refusal::truncate_text;

/// The state of one attempt at a change.
#[derive(Debug, Clone, PartialEq)]
pub enum ChangeState {
    /// The statement is being decided or executed.
    Running,
    /// The statement was held for the approval request with this id.
    Held(String),
    /// The statement has committed.
    Done(Completed),
    /// The statement was refused, not approved or rolled back.
    NotRun(Refusal),
    /// The session was lost, and the statement may have committed.
    Unknown,
}

impl ChangeState {
    /// Returns the state of a change that committed, if only its command tag is known.
    pub(super) fn committed(command: String) -> Self {
        Self::Done(Completed { command, ..Completed::default() })
    }

    /// Returns the state that follows from the approval requests of a session, oldest first.
    ///
    /// A session that has been held runs its statement only with a grant. A session that made no
    /// request may have run it at once.
    pub fn from_approval_requests(requests: &[HeldRequest]) -> Self {
        match requests.last() {
            Some(HeldRequest { stage: RequestStage::Open { .. }, id, .. }) => {
                Self::Held(id.clone())
            }
            Some(HeldRequest { stage: RequestStage::Ended(reason), id, .. }) => {
                let message = format!("the change did not run: request {id} has ended: {reason}");
                Self::NotRun(Refusal::not_approved(&message))
            }
            Some(HeldRequest { stage: RequestStage::MayHaveRun, .. }) | None => Self::Unknown,
        }
    }

    /// Returns true if the change is known not to have run.
    pub fn did_not_run(&self) -> bool {
        matches!(self, Self::NotRun(_))
    }

    pub(crate) fn is_final(&self) -> bool {
        !matches!(self, Self::Running | Self::Held(_))
    }

    /// Builds the result. `request` is the latest request of a held change, if it is known, and
    /// `console` is the console's URL.
    pub(crate) fn into_output(
        self,
        request: Option<&HeldRequest>,
        console: Option<&str>,
    ) -> ToolOutput {
        const WAIT: &str = "call wait with this handle";

        // A held change counts as running once its statement may have been sent to the database.
        let may_have_run = request.is_some_and(|request| request.stage == RequestStage::MayHaveRun);
        match self {
            Self::Held(held_id) if !may_have_run => {
                let latest_id = request.map_or(&held_id, |request| &request.id);
                awaiting_approval_output(latest_id, request, console)
            }
            Self::Running | Self::Held(_) => {
                ToolOutput(json!({ "status": "running", "next_step": WAIT }))
            }
            Self::Done(Completed { command, rows }) => {
                let output = if rows.is_empty() { ToolOutput(json!({})) } else { rows.to_output() };
                output.with_fields(json!({ "status": "done", "command": command }))
            }
            Self::NotRun(refusal) => {
                ToolOutput::from(refusal).with_fields(json!({ "status": "not_run" }))
            }
            Self::Unknown => ToolOutput(json!({
                "status": "unknown",
                "next_step": "this edge cannot tell whether the change committed; check the data with query, and propose it with a new idempotency_key only if it is missing",
            })),
        }
    }
}

/// Builds the result for a change that waits for the approval request `id`. `request` has the
/// details of that request, if they are known, and `console` is the console's URL.
fn awaiting_approval_output(
    id: &str,
    request: Option<&HeldRequest>,
    console: Option<&str>,
) -> ToolOutput {
    const REASON_CHARS_MAX: usize = 600;

    // A change may need a confirmation first, and then an approval.
    let confirmer = request.and_then(|request| request.confirmer.as_deref());
    let mut steps = Vec::new();
    if let Some(confirmer) = confirmer {
        steps.push(format!("confirmation by {confirmer}"));
    }
    if let Some(request) = request
        && !request.approvers.is_empty()
    {
        steps.push(format!("approval by {}", request.approvers));
    }
    let waiting_for =
        if steps.is_empty() { "a decision".to_owned() } else { steps.join(", then ") };

    let next_step = match confirmer {
        Some(_) => format!(
            "tell the person you act for to review it in the console, or with `writ approvals show {id}`; then call wait with this handle"
        ),
        None => "call wait with this handle".to_owned(),
    };

    let mut output = ToolOutput(json!({
        "status": "waiting",
        "request": id,
        "waiting_for": waiting_for,
        "next_step": next_step,
    }));

    // The link and the details of the request are added only if they are known.
    if let Some(url) = console {
        output = output.with_fields(json!({ "url": format!("{url}/approvals/{id}") }));
    }
    if let Some(request) = request {
        output = output.with_fields(json!({
            "reason": truncate_text(&request.reason, REASON_CHARS_MAX),
            "expires_in_seconds": request.seconds_left,
            "impact": request.impact,
        }));
    }
    output
}
