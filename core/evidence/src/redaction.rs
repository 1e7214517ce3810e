//! Redacts records for export. Credentials and database addresses are always removed, and SQL text and values unless
//! requested. A redacted record keeps its original leaf hash, and the report counts such records.

use serde_json::Value;
use writ_audit::{ControlEvent, Record, RecordBody};

/// The fields with a database's address and login.
const CONNECTION_FIELDS: &[&str] = &[
    "host",
    "port",
    "dbname",
    "username",
    "credential",
    "tls",
    "label",
    "client_certificate",
    "roles",
    "limited_roles",
];
/// Event fields that are always removed because they would help an attacker.
const ALWAYS_REDACTED_FIELDS: &[(&str, &str, &[&str])] =
    &[("password_set", "", &["salt", "keys"]), ("database_set", "/database", CONNECTION_FIELDS)];
/// Event fields that contain SQL text or values.
const SQL_TEXT_FIELDS: &[(&str, &str, &[&str])] =
    &[("approval_requested", "/request", &["statement_text", "bind_summary", "deployment"])];

/// The source name prefix of control plane nodes.
const CONTROL_PLANE_PREFIX: &str = "control-plane:";

/// The kinds of record that may be redacted. Nothing binds a redacted record's content to its leaf hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RedactedKind {
    /// An approval request.
    ApprovalRequest,
    /// A password change.
    Password,
    /// A database configuration change.
    Database,
}

impl RedactedKind {
    /// Returns the singular and plural name of this kind of record.
    pub(crate) fn singular_and_plural(self) -> (&'static str, &'static str) {
        match self {
            Self::ApprovalRequest => ("approval request", "approval requests"),
            Self::Password => ("password change", "password changes"),
            Self::Database => ("database configuration change", "database configuration changes"),
        }
    }
}

/// Classifies a redacted record. Returns `None` if an export would not have redacted the record in this way.
pub(crate) fn classify_redacted_record(left: &Record, with_text: bool) -> Option<RedactedKind> {
    // Any other record is verifiable without its detachable section, so it never needs a separate hash.
    let RecordBody::ControlEvent(event) = &left.body else { return None };
    if !left.source.starts_with(CONTROL_PLANE_PREFIX) {
        return None;
    }

    let texts = if with_text { &[][..] } else { SQL_TEXT_FIELDS };
    let (event_kind, path, _) =
        ALWAYS_REDACTED_FIELDS.iter().chain(texts).find(|(kind, ..)| *kind == event.kind)?;
    let payload: Value = serde_json::from_str(&event.payload).ok()?;
    payload.pointer(path)?.as_object()?;

    let kind = match *event_kind {
        "password_set" => RedactedKind::Password,
        "database_set" => RedactedKind::Database,
        _ => RedactedKind::ApprovalRequest,
    };
    redact_record(left, with_text).is_none().then_some(kind)
}

/// Returns a copy of an audit record without the content that must not be exported, or `None` if
/// the record has no such content. SQL text and values are kept only if `with_text` is true.
pub(crate) fn redact_record(record: &Record, with_text: bool) -> Option<Record> {
    let mut redacted = record.clone();
    match &mut redacted.body {
        RecordBody::ControlEvent(event) => {
            strip_payload_fields(event, ALWAYS_REDACTED_FIELDS);
            if !with_text {
                strip_payload_fields(event, SQL_TEXT_FIELDS);
            }
        }
        // These records keep their text in a detachable section, which can be removed without
        // changing the record's hash.
        RecordBody::Intent(_) | RecordBody::Question(_) => {
            if !with_text {
                redacted = record.without_detachable();
            }
        }
        // Digests are personal data, and no test reads them.
        RecordBody::Disclosure(_) => redacted = record.without_detachable(),
        RecordBody::SourceStarted(_)
        | RecordBody::Gap(_)
        | RecordBody::SessionOpened(_)
        | RecordBody::SessionClosed(_)
        | RecordBody::ConnectionRefused(_)
        | RecordBody::Outcome(_)
        | RecordBody::Retention(_)
        | RecordBody::Facts(_)
        | RecordBody::Flow(_)
        | RecordBody::ServerSessions(_)
        | RecordBody::ServerRoles(_) => {}
    }

    if redacted == *record { None } else { Some(redacted) }
}

fn strip_payload_fields(event: &mut ControlEvent, parts: &[(&str, &str, &[&str])]) {
    for (_, path, fields) in parts.iter().filter(|(kind, ..)| *kind == event.kind) {
        let Ok(mut payload) = serde_json::from_str::<Value>(&event.payload) else { continue };
        let Some(Value::Object(object)) = payload.pointer_mut(path) else { continue };
        let removed = fields.iter().filter(|field| object.remove(**field).is_some()).count();
        if removed > 0 {
            event.payload = payload.to_string();
        }
    }
}
