//! A statement as an event of OCSF 1.3: class 6005, Datastore Activity, with the profile `security_control` (schema.ocsf.io). What its numbers mean
//! is settled by the lake's view `ocsf_datastore_activity`, whose columns get their places here: for its column `event`, and for streams.

use std::net::SocketAddr;

use serde_json::{Value, json};

/// So much of a statement's text is sent, in characters: receivers drop what is too long for them, and the lake has all of it.
pub const TEXT_CHARS_MAX: usize = 4_096;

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
    (TEXT, "query_info.query_string"),
    ("unmapped_kinds", "unmapped.kinds"),
    ("unmapped_read", "unmapped.relations_read"),
    ("unmapped_written", "unmapped.relations_written"),
];

/// What a row is asked for beside the view's columns: when it was, in milliseconds since 1970.
pub const TIME: &str = "time";
/// The same: how long all of [`TEXT`] is, in bytes.
pub const BYTES: &str = "bytes";
/// The column with the statement.
pub const TEXT: &str = "query_info_query_string";
/// The client's address and port.
const ADDRESS: &str = "src_endpoint";

/// The view's columns that an event has whole.
pub fn whole_columns() -> impl Iterator<Item = &'static str> {
    NUMBERS.into_iter().chain(TEXTS).map(|(column, _)| column).chain([ADDRESS])
}

/// Those of which it has the first [`TEXT_CHARS_MAX`] characters.
pub fn cut_columns() -> impl Iterator<Item = &'static str> {
    LONG.into_iter().map(|(column, _)| column)
}

fn put(event: &mut Value, path: &str, value: impl Into<Value>) {
    // What is not there yet becomes an object.
    *path.split('.').fold(event, |at, name| &mut at[name]) = value.into();
}

/// The event of a row, which gives all of these columns as texts, cut already. `metadata.uid` is the same whenever it is made again.
pub fn event<'a>(row: impl Fn(&str) -> Option<&'a str>) -> Value {
    let text = |column: &str| row(column).filter(|text| !text.is_empty());
    let number = |column: &str| text(column)?.parse::<i64>().ok();
    let mut event = json!({
        "time": number(TIME),
        "metadata": {
            "version": "1.3.0",
            "profiles": ["security_control"],
            "product": { "name": "Writ", "vendor_name": "Writ", "version": env!("CARGO_PKG_VERSION") },
            "uid": text("query_info_uid"),
        },
        "query_info": { "query_string": "", "bytes": number(BYTES).unwrap_or_default() },
    });
    for (column, path) in NUMBERS {
        number(column).into_iter().for_each(|number| put(&mut event, path, number));
    }
    for (column, path) in TEXTS.into_iter().chain(LONG) {
        text(column).into_iter().for_each(|text| put(&mut event, path, text));
    }
    let address = text(ADDRESS).unwrap_or("unknown");
    event["src_endpoint"] = match address.parse::<SocketAddr>() {
        Ok(address) => json!({ "ip": address.ip(), "port": address.port() }),
        Err(_) => json!({ "name": address }),
    };
    event
}
