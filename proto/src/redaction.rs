//! Redacts database connection details from events, because only administrators may read them.
//!
//! The control plane redacts them when others follow the log, and the lake when others query it.
//! The stored, signed events are unchanged.

use serde_json::Value;

/// The event kind that contains connection details.
pub const DATABASE_SET_EVENT: &str = "database_set";

/// The database fields that every reader of events may see. This is an allowlist, so new fields are
/// hidden by default.
const PUBLIC_DATABASE_FIELDS: [&str; 7] =
    ["name", "environment", "owner", "tags", "pooling", "session_attrs", "engine"];

/// Returns the payload of a [`DATABASE_SET_EVENT`] event without hosts, ports and credential sources.
#[must_use]
pub fn redact_connection_details(payload: &str) -> String {
    let mut payload: Value = serde_json::from_str(payload).unwrap_or_default();
    if let Some(database) = payload.get_mut("database").and_then(Value::as_object_mut) {
        database.retain(|name, _| PUBLIC_DATABASE_FIELDS.contains(&name.as_str()));
    }
    payload.to_string()
}
