//! Renders a notification for each kind of channel.

use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use writ_control_core::notifications::NotificationKind;
use writ_control_core::notifications::message::Notification;
use writ_model::Timestamp;
use writ_model::detection::Severity;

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
        facts.alert.as_ref().map(|it| format!("Severity: {}", it.severity.as_str())),
        facts.alert.as_ref().map(|it| format!("Alert: {}", it.number)),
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

/// Returns an Adaptive Card. A `TextRun` is not read as Markdown, so a table's name cannot become a link.
pub(super) fn teams_body(message: &Notification, link: Option<&str>) -> Value {
    let block = |run: Value| json!({ "type": "RichTextBlock", "inlines": [run] });
    let body = [
        block(
            json!({ "type": "TextRun", "text": message.title, "weight": "Bolder", "size": "Medium" }),
        ),
        block(json!({ "type": "TextRun", "text": message.summary })),
    ];
    let details = Some(detail_lines(message).join(" · ")).filter(|it| !it.is_empty());
    let details =
        details.map(|it| block(json!({ "type": "TextRun", "text": it, "isSubtle": true })));
    let actions =
        link.map(|url| json!({ "type": "Action.OpenUrl", "title": "Open in Writ", "url": url }));
    let card = json!({
        "type": "AdaptiveCard", "version": "1.4",
        "body": body.into_iter().chain(details).collect::<Vec<_>>(), "actions": Vec::from_iter(actions),
    });
    json!({ "type": "message", "attachments": [{ "contentType": "application/vnd.microsoft.card.adaptive", "content": card }] })
}

/// Returns an event of PagerDuty's Events API v2. A closed alert and a recovered edge resolve their
/// incident.
pub(super) fn pagerduty_body(
    message: &Notification,
    link: Option<&str>,
    routing_key: &str,
) -> Value {
    use NotificationKind as Kind;
    /// The longest summary that the API accepts, in characters.
    const SUMMARY_CHARS_MAX: usize = 1024;

    let facts = &message.facts;
    let kind = message.kind;

    // Events with the same key belong to one incident: that of an alert, or of a silent edge.
    let dedup_key = match (&facts.alert, &facts.edge, kind) {
        (Some(alert), ..) => format!("writ-alert-{}", alert.number),
        (None, Some(edge), Kind::EdgeSilent | Kind::EdgeRecovered) => {
            format!("writ-edge-{edge:.200}")
        }
        _ => message.id.clone(),
    };

    if matches!(kind, Kind::AlertClosed | Kind::EdgeRecovered) {
        return json!({
            "routing_key": routing_key,
            "event_action": "resolve",
            "dedup_key": dedup_key,
        });
    }

    // An alert has its own severity. Any other message is rated by its kind.
    let alert_severity = facts.alert.as_ref().map(|alert| alert.severity);
    let severity = match (alert_severity, kind) {
        (Some(Severity::High), _) => "critical",
        (None, Kind::EdgeSilent | Kind::AuditGap) => "error",
        (Some(Severity::Medium), _) | (None, Kind::AdministratorRule | Kind::EmergencyAccess) => {
            "warning"
        }
        (Some(Severity::Low) | None, _) => "info",
    };

    let summary: String = headline(message).chars().take(SUMMARY_CHARS_MAX).collect();
    let console_link = link.map(|href| json!({ "href": href, "text": "Open in Writ" }));
    json!({
        "routing_key": routing_key,
        "event_action": "trigger",
        "dedup_key": dedup_key,
        "client": "Writ",
        "links": Vec::from_iter(console_link),
        "payload": {
            "summary": summary,
            "severity": severity,
            "source": facts.database.as_deref().unwrap_or("writ"),
            "timestamp": rfc3339(message.at),
            "class": kind.to_string(),
            "custom_details": facts,
        },
    })
}

pub(super) fn plain_text_body(message: &Notification, link: Option<&str>) -> String {
    let link = link.map(|link| format!("Open in Writ: {link}")).unwrap_or_default();
    let paragraphs = [headline(message), link, detail_lines(message).join("\n")];
    let paragraphs: Vec<String> = paragraphs.into_iter().filter(|it| !it.is_empty()).collect();
    paragraphs.join("\n\n") + "\n"
}
