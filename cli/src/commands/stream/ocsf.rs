//! A statement as an event of OCSF 1.3: class 6005, Datastore Activity, with the profile `security_control` (schema.ocsf.io). What its numbers mean
//! is settled by the lake's view `ocsf_datastore_activity`, whose columns get their places here.

use std::net::SocketAddr;

use serde_json::{Value, json};

/// So much of a statement's text is sent, in characters: receivers drop what is too long for them, and the lake has all of it.
const TEXT_CHARS_MAX: usize = 4_096;

/// Columns that are numbers, and where they stand.
const NUMBERS: [(&str, &str); 12] = [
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
/// The same for texts.
const TEXTS: [(&str, &str); 11] = [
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

/// The same for texts that may be of any length.
const LONG: [(&str, &str); 4] = [
    ("query_info_query_string", "query_info.query_string"),
    ("unmapped_kinds", "unmapped.kinds"),
    ("unmapped_read", "unmapped.relations_read"),
    ("unmapped_written", "unmapped.relations_written"),
];

/// The rows that events are made of, for a [`Cursor`](crate::commands::audit::Cursor).
pub(super) fn rows() -> String {
    let whole = NUMBERS.iter().chain(&TEXTS).map(|(column, _)| (*column).to_owned());
    let cut = LONG.map(|(column, _)| format!("left({column}, {TEXT_CHARS_MAX}) AS {column}"));
    format!(
        "SELECT * FROM (SELECT metadata_sequence AS lake_index, floor(extract(epoch FROM time) * 1000) AS time, src_endpoint, \
         octet_length(query_info_query_string) AS bytes, {} FROM ocsf_datastore_activity) events",
        whole.chain(cut).collect::<Vec<_>>().join(", ")
    )
}

fn put(event: &mut Value, path: &str, value: impl Into<Value>) {
    // What is not there yet becomes an object.
    *path.split('.').fold(event, |at, name| &mut at[name]) = value.into();
}

/// The event of one of them. `metadata.uid` is the same whenever it is sent again.
pub(super) fn event(row: &Value) -> Value {
    let text = |column: &str| row[column].as_str().filter(|text| !text.is_empty());
    let number = |column: &str| text(column)?.parse::<i64>().ok();
    let mut event = json!({
        "time": number("time"),
        "metadata": {
            "version": "1.3.0",
            "profiles": ["security_control"],
            "product": { "name": "Writ", "vendor_name": "Writ", "version": env!("CARGO_PKG_VERSION") },
            "uid": text("query_info_uid"),
        },
        "query_info": { "query_string": "", "bytes": number("bytes").unwrap_or_default() },
    });
    for (column, path) in NUMBERS {
        number(column).into_iter().for_each(|number| put(&mut event, path, number));
    }
    for (column, path) in TEXTS.into_iter().chain(LONG) {
        text(column).into_iter().for_each(|text| put(&mut event, path, text));
    }
    let address = text("src_endpoint").unwrap_or("unknown");
    event["src_endpoint"] = match address.parse::<SocketAddr>() {
        Ok(address) => json!({ "ip": address.ip(), "port": address.port() }),
        Err(_) => json!({ "name": address }),
    };
    event
}
