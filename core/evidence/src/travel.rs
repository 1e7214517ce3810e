//! What of a record leaves the organisation in a pack. Texts of statements and their values stay unless they are asked for; what would let somebody in
//! stays always. The leaf of the whole record goes along: what is left out is counted.

use serde_json::Value;
use writ_audit::{RecordBody, ControlEvent, Record};

/// Where a database is, and as whom edges log in there.
const PLACE: &[&str] = &[
    "host",
    "port",
    "dbname",
    "username",
    "credential",
    "tls",
    "label",
    "client_certificate",
    "roles",
    "restricted",
];
/// Parts of events that help nobody but an attacker. Where databases are the lake itself shows administrators alone.
const NEVER: &[(&str, &str, &[&str])] =
    &[("password_set", "", &["salt", "keys"]), ("database_set", "/database", PLACE)];
/// Parts of events with statements.
const TEXTS: &[(&str, &str, &[&str])] =
    &[("approval_requested", "/request", &["statement_text", "bind_summary", "ahead"])];

/// Begins the names of the control plane's nodes as sources of records.
const CONTROL_PLANE: &str = "control-plane:";
/// Begins the name under which a lake writes what it was asked.
const LAKE: &str = "lake:";

/// Records that may stand in a pack without a part. Nothing ties what is left of them to the hash of the whole record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unproven {
    /// What clients sent.
    Statement,
    /// What the lake was asked.
    Question,
    /// What somebody asked others to approve.
    ApprovalRequest,
    /// That an account got a password.
    Password,
    /// That a database was added or changed.
    Database,
}

impl Unproven {
    /// One, many, and which fields a pack shows of each.
    pub(crate) fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Statement => (
                "statement",
                "statements",
                "who, for whom, when, where, what was used, the decision, the approval",
            ),
            Self::Question => ("question to the lake", "questions to the lake", "who, when"),
            Self::ApprovalRequest => (
                "request for approval",
                "requests for approval",
                "who, for whom, when, the digest of what was asked for",
            ),
            Self::Password => {
                ("password that was set", "passwords that were set", "whose, by whom, when")
            }
            Self::Database => {
                ("change to a database", "changes to databases", "which, by whom, when")
            }
        }
    }
}

/// What the rest of a record is that stands beside the hash of the whole; `None`: a pack leaves nothing out of such a record, or not this.
pub(crate) fn unproven(left: &Record, with_text: bool) -> Option<Unproven> {
    let writer = [CONTROL_PLANE, LAKE].into_iter().find(|name| left.source.starts_with(name));
    let kind = match (&left.body, writer) {
        (RecordBody::Intent(_), None) if !with_text => Unproven::Statement,
        (RecordBody::Question(_), Some(LAKE)) if !with_text => Unproven::Question,
        (RecordBody::ControlEvent(event), Some(CONTROL_PLANE)) => {
            let texts = TEXTS.iter().filter(|_| !with_text);
            let (kind, path, _) =
                NEVER.iter().chain(texts).find(|(kind, ..)| *kind == event.kind)?;
            let payload: Value = serde_json::from_str(&event.payload).ok()?;
            payload.pointer(path)?.as_object()?;
            match *kind {
                "password_set" => Unproven::Password,
                "database_set" => Unproven::Database,
                _ => Unproven::ApprovalRequest,
            }
        }
        _ => return None,
    };
    partial(left, with_text).is_none().then_some(kind)
}

/// The record without what does not travel; `None`: all of it may.
pub(crate) fn partial(record: &Record, with_text: bool) -> Option<Record> {
    let mut left = record.clone();
    match &mut left.body {
        RecordBody::ControlEvent(event) => {
            strip(event, NEVER);
            if !with_text {
                strip(event, TEXTS);
            }
        }
        RecordBody::Intent(_) | RecordBody::Question(_) if !with_text => left = record.without_quotes(),
        RecordBody::Intent(_)
        | RecordBody::Question(_)
        | RecordBody::SourceStarted(_)
        | RecordBody::Gap(_)
        | RecordBody::SessionOpened(_)
        | RecordBody::SessionClosed(_)
        | RecordBody::ConnectionRefused(_)
        | RecordBody::Outcome(_)
        | RecordBody::Retention(_)
        | RecordBody::Facts(_)
        | RecordBody::ServerSessions(_)
        | RecordBody::ServerRoles(_) => {}
    }
    (left != *record).then_some(left)
}

fn strip(event: &mut ControlEvent, parts: &[(&str, &str, &[&str])]) {
    for (_, path, fields) in parts.iter().filter(|(kind, ..)| *kind == event.kind) {
        let Ok(mut payload) = serde_json::from_str::<Value>(&event.payload) else { continue };
        let Some(Value::Object(object)) = payload.pointer_mut(path) else { continue };
        let removed = fields.iter().filter(|field| object.remove(**field).is_some()).count();
        if removed > 0 {
            event.payload = payload.to_string();
        }
    }
}
