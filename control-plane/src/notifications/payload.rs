//! Renders a notification for a webhook, for Slack and as plain text.

use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use writ_control_core::notifications::message::Notification;
use writ_model::Timestamp;

use super::slack::blocks;

fn rfc3339(at: Timestamp) -> String {
    let time = OffsetDateTime::from_unix_timestamp(at.seconds()).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_default()
}

/// Returns the title and the summary on one line.
pub(super) fn headline(message: &Notification) -> String {
    format!("{}: {}", message.title, message.summary)
}

/// Returns labelled details, such as "Database: shop".
fn detail_lines(message: &Notification) -> Vec<String> {
    let facts = &message.facts;
    let groups: Vec<&str> = facts.approvers.iter().map(|group| group.as_str()).collect();
    let details = [
        facts.database.as_ref().map(|name| format!("Database: {name}")),
        message.expires_at.map(|_| format!("Approvers: {}", groups.join(" or "))),
        message.expires_at.map(|at| format!("Expires: {}", rfc3339(at))),
        facts.approval_id.as_ref().map(|id| format!("Request: {id}")),
    ];
    details.into_iter().flatten().collect()
}

pub(super) fn webhook_body(message: &Notification, link: Option<&str>) -> Value {
    let mut data = json!(message.facts);
    data["title"] = json!(message.title);
    data["summary"] = json!(message.summary);
    data["url"] = json!(link);
    if let Some(at) = message.expires_at {
        data["expires_at"] = json!(rfc3339(at));
    }
    json!({ "type": message.kind.to_string(), "timestamp": rfc3339(message.at), "data": data })
}

pub(super) fn slack_body(message: &Notification, link: Option<&str>) -> Value {
    let mut parts = vec![blocks::title(&message.title), blocks::paragraph(&message.summary)];
    parts.extend(blocks::footnote(&detail_lines(message)));
    parts.extend(link.map(blocks::console_link));
    blocks::message(&headline(message), parts)
}

pub(super) fn plain_text_body(message: &Notification, link: Option<&str>) -> String {
    let link = link.map(|link| format!("Open in Writ: {link}")).unwrap_or_default();
    let paragraphs = [headline(message), link, detail_lines(message).join("\n")];
    let paragraphs: Vec<String> = paragraphs.into_iter().filter(|it| !it.is_empty()).collect();
    paragraphs.join("\n\n") + "\n"
}
