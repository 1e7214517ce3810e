//! Shows the planned changes as text, Markdown or JSON.

use serde_json::{Value, json};
use writ_proto::v1;

use super::plan::{Action, Step};

/// One change, as the user sees it.
pub(super) struct ShownChange {
    pub(super) action: Action,
    pub(super) label: String,
    details: Vec<String>,
    result: v1::ChangeResult,
    remark: &'static str,
}

impl ShownChange {
    pub(super) fn from_step<C>(step: &Step<C>, result: v1::ChangeResult) -> Self {
        let waits = result.needs_approval && step.action != Action::Unknown;
        let remark = if waits { " (needs a second administrator)" } else { "" };
        Self {
            action: step.action,
            label: step.label.clone(),
            details: step.details.clone(),
            result,
            remark,
        }
    }

    pub(super) fn from_template<C>(step: &Step<C>) -> Self {
        let result = v1::ChangeResult { needs_approval: true, ..Default::default() };
        Self { remark: " (needs its own approval)", ..Self::from_step(step, result) }
    }

    pub(super) fn to_text(&self) -> String {
        let sign = match self.action {
            Action::Add => '+',
            Action::Change => '~',
            Action::Remove => '-',
            Action::Unknown => '?',
        };
        let is_secret = self.action == Action::Change && self.details.is_empty();
        let details =
            self.details.iter().map(String::as_str).chain(is_secret.then_some("a secret changes"));
        details.fold(format!("{sign} {}{}", self.label, self.remark), |all, line| {
            all + "\n    " + line
        })
    }

    pub(super) fn to_json(&self) -> Value {
        let action = format!("{:?}", self.action).to_lowercase();
        let result = &self.result;
        json!({ "action": action, "object": self.label, "details": self.details, "needs_approval": result.needs_approval })
    }
}

/// Returns a comment for a pull request.
pub(super) fn pull_request_comment(changes: &[ShownChange], summary: &str) -> String {
    let lines: String = changes.iter().map(|it| it.to_text() + "\n").collect();
    // A sign colors its line only in the first column.
    let lines = lines
        .replace("\n    +", "\n+")
        .replace("\n    -", "\n-")
        .replace("\n    @@", "\n@@")
        .replace("\n     ", "\n ");
    // Text from the file must not be able to close the block.
    let fence = "`".repeat(lines.split(|c| c != '`').map(str::len).max().unwrap_or(0).max(2) + 1);
    let block =
        if changes.is_empty() { String::new() } else { format!("\n\n{fence}diff\n{lines}{fence}") };
    format!("### Changes to Writ\n\n{}{block}", summary.trim())
}
