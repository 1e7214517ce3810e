//! Converts a statement to an OCSF 1.3 event: class 6005, Datastore Activity, with the
//! `security_control` profile (schema.ocsf.io).
//!
//! The lake's `ocsf_datastore_activity` view defines the numeric codes. This module maps the view's
//! columns to JSON paths, for its `event` column and for streams.

use std::net::SocketAddr;

use serde_json::{Value, json};

/// The maximum number of characters of SQL in an event. Receivers drop oversized events, and the
/// lake keeps the full SQL.
pub const TEXT_CHARS_MAX: usize = 4_096;

/// The numeric columns and their JSON paths.
const NUMERIC_COLUMNS: [(&str, &str); 12] = [
    ("category_uid", "category_uid"),
    ("class_uid", "class_uid"),
    ("activity_id", "activity_id"),
    ("type_uid", "type_uid"),
    ("severity_id", "severity_id"),
    ("status_id", "status_id"),
    ("disposition_id", "disposition_id"),
    ("action_id", "action_id"),
    ("duration", "duration"),
    ("database_type_id", "database.type_id"),
    ("metadata_sequence", "metadata.sequence"),
    ("unmapped_rows", "unmapped.rows"),
];
/// The string columns and their JSON paths.
const STRING_COLUMNS: [(&str, &str); 11] = [
    ("actor_user_name", "actor.user.name"),
    ("actor_user_type", "actor.user.type"),
    ("actor_authorizations", "actor.invoked_by"),
    ("actor_session_uid", "actor.session.uid"),
    ("app_name", "actor.app_name"),
    ("database_name", "database.name"),
    ("query_info_uid", "query_info.uid"),
    ("status_code", "status_code"),
    ("status_detail", "status_detail"),
    ("unmapped_environment", "unmapped.environment"),
    ("unmapped_decision", "unmapped.decision"),
];

/// The string columns of unbounded length and their JSON paths.
const TRUNCATED_COLUMNS: [(&str, &str); 4] = [
    (SQL_COLUMN, "query_info.query_string"),
    ("unmapped_kinds", "unmapped.kinds"),
    ("unmapped_read", "unmapped.relations_read"),
    ("unmapped_written", "unmapped.relations_written"),
];

/// An extra column that a row must supply: the event time, in milliseconds since the Unix epoch.
pub const TIME_COLUMN: &str = "time";
/// An extra column that a row must supply: the length of [`SQL_COLUMN`] before truncation, in bytes.
pub const SQL_LENGTH_COLUMN: &str = "bytes";
/// The column that contains the SQL.
pub const SQL_COLUMN: &str = "query_info_query_string";
/// The client's address and port.
const CLIENT_ADDRESS_COLUMN: &str = "src_endpoint";

/// Returns the view's columns that an event includes in full.
pub fn untruncated_columns() -> impl Iterator<Item = &'static str> {
    NUMERIC_COLUMNS
        .into_iter()
        .chain(STRING_COLUMNS)
        .map(|(column, _)| column)
        .chain([CLIENT_ADDRESS_COLUMN])
}

/// Returns the view's columns that are truncated to [`TEXT_CHARS_MAX`] characters.
pub fn truncated_columns() -> impl Iterator<Item = &'static str> {
    TRUNCATED_COLUMNS.into_iter().map(|(column, _)| column)
}

fn set_json_path(event: &mut Value, path: &str, value: impl Into<Value>) {
    // Indexing creates missing parent objects.
    *path.split('.').fold(event, |at, name| &mut at[name]) = value.into();
}

/// Builds the OCSF event for a row. `row` returns each column as a string, already truncated.
/// `metadata.uid` is the same each time that the event is built.
pub fn event_from_row<'a>(row: impl Fn(&str) -> Option<&'a str>) -> Value {
    let text = |column: &str| row(column).filter(|text| !text.is_empty());
    let number = |column: &str| text(column)?.parse::<i64>().ok();

    // Every event has these fields.
    let mut event = json!({
        "time": number(TIME_COLUMN),
        "metadata": {
            "version": "1.3.0",
            "profiles": ["security_control"],
            "product": {
                "name": "Writ",
                "vendor_name": "Writ",
                "version": env!("CARGO_PKG_VERSION"),
            },
            "uid": text("query_info_uid"),
        },
        "query_info": {
            "query_string": "",
            "bytes": number(SQL_LENGTH_COLUMN).unwrap_or_default(),
        },
    });

    // The other fields are set only if their column has a value.
    for (column, path) in NUMERIC_COLUMNS {
        if let Some(value) = number(column) {
            set_json_path(&mut event, path, value);
        }
    }
    for (column, path) in STRING_COLUMNS.into_iter().chain(TRUNCATED_COLUMNS) {
        if let Some(value) = text(column) {
            set_json_path(&mut event, path, value);
        }
    }

    // A client without an IP address and port is identified by name.
    let client_address = text(CLIENT_ADDRESS_COLUMN).unwrap_or("unknown");
    event["src_endpoint"] = match client_address.parse::<SocketAddr>() {
        Ok(socket) => json!({ "ip": socket.ip(), "port": socket.port() }),
        Err(_) => json!({ "name": client_address }),
    };

    event
}
