//! The building blocks of Slack messages.
//!
//! Table names and reasons come from anyone, so they appear only as plain text. They cannot mention or link.

use serde_json::{Value, json};

/// Slack's limit for one text, in characters.
const TEXT_CHARS_MAX: usize = 3_000;

/// Returns a text object that Slack does not interpret.
pub(super) fn plain_text(text: &str) -> Value {
    let text: String = text.chars().take(TEXT_CHARS_MAX).collect();
    json!({ "type": "plain_text", "text": text, "emoji": false })
}

/// Escapes the characters with which markup mentions or links.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

pub(super) fn markup(text: &str) -> Value {
    json!({ "type": "section", "text": { "type": "mrkdwn", "text": text, "verbatim": true } })
}

pub(crate) fn title(text: &str) -> Value {
    markup(&format!("*{}*", escape(text)))
}

pub(crate) fn paragraph(text: &str) -> Value {
    json!({ "type": "section", "text": plain_text(text) })
}

/// Returns a block that shows `text` exactly, in a fixed-width font.
pub(super) fn code(text: &str) -> Value {
    let text = json!({ "type": "text", "text": text.replace("\r\n", "\n") });
    json!({ "type": "rich_text", "elements": [{ "type": "rich_text_preformatted", "elements": [text] }] })
}

/// Returns one line of small print, unless there are no details.
pub(crate) fn footnote(details: &[String]) -> Option<Value> {
    let line = plain_text(&details.join("  ·  "));
    (!details.is_empty()).then(|| json!({ "type": "context", "elements": [line] }))
}

pub(crate) fn console_link(url: &str) -> Value {
    markup(&format!("<{}|Open in Writ>", escape(url)))
}

/// Returns a whole message. Slack shows `headline` in notifications.
pub(crate) fn message(headline: &str, blocks: Vec<Value>) -> Value {
    json!({ "text": escape(headline), "mrkdwn": false, "unfurl_links": false, "blocks": Value::Array(blocks) })
}
