//! Reports the queries that a session runs on the lake, so that they can be audited.
//!
//! The session reports a query, based on its plan, before it sends any result. The relay withholds
//! everything after the report until the query is recorded.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, OrderBy, Query, SetExpr, TableFactor, TableWithJoins, Value,
};
use parking_lot::Mutex;
use pgwire::messages::PgWireBackendMessage;
use pgwire::messages::response::NotificationResponse;
use serde::{Deserialize, Serialize};
use writ_audit::record::{BindValue, BindValues};
use writ_lake_query::plan::read_detection::LakeReadFlag;
use writ_model::crypto::Sha256;

/// The interval after which an identical query is recorded again.
const DEDUP_WINDOW: Duration = Duration::from_secs(3_600);
/// The maximum number of recorded queries that a session remembers for deduplication.
const DEDUP_ENTRIES_MAX: usize = 4_096;
/// The column by which a client tails the audit log: it asks for rows after the last value it has
/// seen.
const LAKE_INDEX_COLUMN: &str = "lake_index";

/// The value of a parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum ReportedValue {
    Null,
    Text(String),
    /// Binary data, hex-encoded.
    Binary(String),
}

/// A query and its parameter values, as a session reports them for auditing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueryReport {
    text: String,
    /// The session's time zone, which affects the meaning of times. Empty means UTC.
    zone: String,
    /// The settings that the query reads, with their values. They can determine which data it
    /// selects.
    settings: Vec<(String, String)>,
    binds: Vec<ReportedValue>,
    /// Set if the query tails the audit log.
    #[serde(skip)]
    tail_position: Option<TailPosition>,
}

/// A query that tails the audit log: a digest of the query without its position, and the position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TailPosition([u8; 32], i64);

impl QueryReport {
    pub(super) fn new(text: &str, values: &[Option<Bytes>], zone: &str) -> Self {
        let is_text = |text: &&str| !text.chars().any(char::is_control);
        let bound = |value: &Option<Bytes>| match value {
            None => ReportedValue::Null,
            Some(value) => match std::str::from_utf8(value).ok().filter(is_text) {
                Some(text) => ReportedValue::Text(text.to_owned()),
                None => ReportedValue::Binary(hex::encode(value)),
            },
        };
        let binds = values.iter().map(bound).collect();
        Self {
            text: text.to_owned(),
            zone: zone.to_owned(),
            settings: Vec::new(),
            binds,
            tail_position: None,
        }
    }

    /// Adds what planning found: the settings that the query reads, and its tail position.
    pub(super) fn set_settings_and_tail_position(
        &mut self,
        settings: Vec<(String, String)>,
        following: Option<TailPosition>,
    ) {
        self.settings = settings;
        self.tail_position = following;
    }

    /// Returns the size in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        let length = |bound: &ReportedValue| {
            if let ReportedValue::Text(value) | ReportedValue::Binary(value) = bound {
                value.len()
            } else {
                0
            }
        };
        self.sql_with_set_statements().len()
            + self.binds.len()
            + self.binds.iter().map(length).sum::<usize>()
    }

    /// Returns the SQL as it is recorded, preceded by `SET` statements for the time zone and the
    /// settings that it reads.
    pub(super) fn sql_with_set_statements(&self) -> String {
        let zone = Some(&self.zone).filter(|zone| !zone.is_empty());
        let zone = zone.map(|zone| format!("SET TIME ZONE '{zone}'; "));
        let set = |(name, value): &(String, String)| {
            let is_plain =
                name.chars().all(|letter| letter.is_ascii_alphabetic() || "_.".contains(letter));
            let name =
                if is_plain { name.clone() } else { format!("\"{}\"", name.replace('"', "\"\"")) };
            format!("SET {name} = '{}'; ", value.replace('\'', "''"))
        };
        zone.into_iter().chain(self.settings.iter().map(set)).chain([self.text.clone()]).collect()
    }

    /// Encodes the query as a `NotificationResponse`, which the relay intercepts and never
    /// forwards.
    fn to_notification_response(&self) -> PgWireBackendMessage {
        let payload = serde_json::to_string(self).unwrap_or_default();
        let notification = NotificationResponse::new(0, String::new(), payload);
        PgWireBackendMessage::NotificationResponse(notification)
    }

    /// Decodes the body of such a message: a process id, an empty channel name, and the query as
    /// JSON.
    pub(super) fn decode(message: &[u8]) -> Option<Self> {
        let json = message.get(size_of::<i32>()..)?.strip_prefix(b"\0")?.strip_suffix(b"\0")?;
        serde_json::from_slice(json).ok()
    }

    /// Returns the parameter values as they are recorded.
    pub(super) fn bind_values(&self) -> BindValues {
        if self.binds.is_empty() {
            return BindValues::None;
        }
        let value = |bound: &ReportedValue| match bound {
            ReportedValue::Null => BindValue::Null,
            ReportedValue::Text(text) => BindValue::Text(text.clone()),
            ReportedValue::Binary(bytes) => {
                BindValue::Binary(hex::decode(bytes).unwrap_or_default())
            }
        };
        BindValues::Clear(self.binds.iter().map(value).collect())
    }
}

/// Tracks which of a session's queries must be reported.
#[derive(Debug)]
pub(super) struct QueryReporter {
    read_flag: Arc<LakeReadFlag>,
    state: Mutex<QueryReporterState>,
}

#[derive(Debug, Default)]
struct QueryReporterState {
    /// The statement that is running.
    current: Option<QueryReport>,
    /// The time at which each query was last reported, and its tail position.
    last_reported: HashMap<[u8; 32], (Instant, i64)>,
}

impl QueryReporter {
    pub(super) fn new(read_flag: Arc<LakeReadFlag>) -> Self {
        Self { read_flag, state: Mutex::default() }
    }

    /// Marks the start of a statement.
    pub(super) fn begin_statement(&self, report: QueryReport) {
        let _of_the_last = self.read_flag.take();
        self.state.lock().current = Some(report);
    }

    /// Marks the end of a statement, after any report for it has been queued.
    pub(super) fn end_statement(&self) {
        self.state.lock().current = None;
    }

    /// Notes that the current statement reads the lake.
    pub(super) fn mark_statement_reads_lake(&self) {
        self.read_flag.set();
    }

    /// Returns the report that must precede any output to the client, if the statement reads the
    /// lake and has not been reported yet.
    pub(super) fn take_pending_report(&self) -> Option<PgWireBackendMessage> {
        if !self.read_flag.take() {
            return None;
        }
        let mut state = self.state.lock();
        let report = state.current.clone()?;
        state
            .remember_unless_recently_reported(&report, Instant::now())
            .then(|| report.to_notification_response())
    }
}

impl QueryReporterState {
    fn remember_unless_recently_reported(&mut self, report: &QueryReport, now: Instant) -> bool {
        let (text, from) = match &report.tail_position {
            Some(TailPosition(digest, from)) => (Ok(digest), *from),
            None => (Err(&report.text), 0),
        };
        let shape = serde_json::to_vec(&(text, &report.zone, &report.settings, &report.binds))
            .unwrap_or_default();
        let shape: [u8; 32] = Sha256::digest(shape);
        let is_known =
            |(at, known): &(Instant, i64)| now.duration_since(*at) < DEDUP_WINDOW && from >= *known;
        if self.last_reported.get(&shape).is_some_and(is_known) {
            return false;
        }
        if self.last_reported.len() >= DEDUP_ENTRIES_MAX {
            self.last_reported.clear();
        }
        self.last_reported.insert(shape, (now, from));
        true
    }
}

/// Recognizes a query that tails the audit log, so that repeated polls can be deduplicated.
///
/// Returns the digest of `WHERE lake_index > 7 AND …` with the 7 replaced by 0, and the position 7.
/// From a later position, the same query covers fewer records. All other numbers remain part of the
/// digest. Returns `None` if `lake_index` might be something other than a record's position.
pub(super) fn detect_log_tailing_query(query: &Query) -> Option<TailPosition> {
    let mut query = Some(query).filter(|query| reads_one_table_in_lake_order(query))?.clone();
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    let number = select.selection.as_mut().and_then(find_lake_index_lower_bound)?;
    let place = std::mem::replace(number, "0".to_owned()).parse().ok()?;
    // Hash the debug form, because two different strings with quotes in them may print as the same
    // SQL.
    Some(TailPosition(Sha256::digest(format!("{query:?}")), place))
}

/// Returns true if a query reads a single table and is either unordered or ordered by `lake_index`.
fn reads_one_table_in_lake_order(query: &Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let is_table = |from: &TableWithJoins| {
        from.joins.is_empty() && matches!(from.relation, TableFactor::Table { alias: None, .. })
    };
    let is_place = |order: &OrderBy| {
        order.to_string().eq_ignore_ascii_case(&format!("ORDER BY {LAKE_INDEX_COLUMN}"))
    };
    query.with.is_none()
        && matches!(select.from.as_slice(), [from] if is_table(from))
        && query.order_by.as_ref().is_none_or(is_place)
}

/// Returns the number in the first `lake_index > n` conjunct of `condition`.
fn find_lake_index_lower_bound(condition: &mut Expr) -> Option<&mut String> {
    let Expr::BinaryOp { left, op, right } = condition else { return None };
    if *op == BinaryOperator::And {
        let found = find_lake_index_lower_bound(left);
        return if found.is_some() { found } else { find_lake_index_lower_bound(right) };
    }
    let is_place =
        matches!(left.as_ref(), Expr::Identifier(name) if name.value == LAKE_INDEX_COLUMN);
    let Expr::Value(number) = right.as_mut() else { return None };
    match &mut number.value {
        Value::Number(number, _) if is_place && *op == BinaryOperator::Gt => Some(number),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_report_round_trips_through_its_message() {
        let values = [None, Some(Bytes::from_static(b"it's")), Some(Bytes::from_static(&[0, 1]))];
        let report = QueryReport::new("SELECT 'a\0\u{1}'", &values, "");
        let mut encoded = bytes::BytesMut::new();
        report.to_notification_response().encode(&mut encoded).expect("encoded");
        assert_eq!((encoded[0], QueryReport::decode(&encoded[5..])), (b'A', Some(report.clone())));
        let binary = BindValue::Binary(vec![0, 1]);
        let expected = vec![BindValue::Null, BindValue::Text("it's".into()), binary];
        assert_eq!(report.bind_values(), BindValues::Clear(expected));
        assert_eq!(QueryReport::decode(b"\0\0\0\0\0{}\0"), None);
    }

    #[test]
    fn same_query_in_another_time_zone_is_reported_again() {
        let mut state = QueryReporterState::default();
        let mut is_new = |zone: &str| {
            state.remember_unless_recently_reported(
                &QueryReport::new("SELECT now()", &[], zone),
                Instant::now(),
            )
        };
        assert!(is_new("") && is_new("+03:00") && is_new("+00:03"));
        assert!(!is_new("+03:00"), "control");
        assert_eq!(
            QueryReport::new("SELECT 1", &[], "Asia/Tokyo").sql_with_set_statements(),
            "SET TIME ZONE 'Asia/Tokyo'; SELECT 1"
        );
    }

    #[test]
    fn settings_are_quoted_so_they_cannot_forge_the_recorded_sql() {
        let mut report = QueryReport::new("SELECT 2", &[], "");
        report.set_settings_and_tail_position(
            vec![("a.b\" = 1; --".to_owned(), "'; --".to_owned())],
            None,
        );
        assert_eq!(report.sql_with_set_statements(), r#"SET "a.b"" = 1; --" = '''; --'; SELECT 2"#);
    }

    #[test]
    fn repeated_query_is_reported_once_an_hour() {
        let mut state = QueryReporterState::default();
        let begun = Instant::now();
        let mut is_new = |text: &str, value: &str, after: u64| {
            let mut report =
                QueryReport::new(text, &[Some(Bytes::copy_from_slice(value.as_bytes()))], "");
            report.set_settings_and_tail_position(
                Vec::new(),
                detect_log_tailing_query(
                    &writ_lake_pg_dialect::tokens::parse_query(text).expect(text),
                ),
            );
            state.remember_unless_recently_reported(&report, begun + Duration::from_secs(after))
        };
        assert!(is_new("SELECT * FROM access", "user:dana", 0));
        assert!(!is_new("SELECT * FROM access", "user:dana", 60));
        assert!(is_new("SELECT * FROM access", "user:u1002", 60));
        assert!(is_new("SELECT * FROM access", "user:dana", 3_600));
        // Whoever follows the record asks from a later place each time.
        let tail = |place| {
            format!("SELECT * FROM records WHERE kind = 'gap' AND lake_index > {place} LIMIT 5")
        };
        assert!(is_new(&tail(70), "", 0));
        assert!(!is_new(&tail(80), "", 1) && !is_new(&tail(900), "", 2));
        assert!(is_new(&tail(69), "", 3), "there are others before that");
        for far in ["1e18", "999999.0", "99999999999999999999"] {
            let ask =
                |place: &str| format!("SELECT '{far}' FROM records WHERE lake_index > {place}");
            assert!(is_new(&ask(far), "", 3) && is_new(&ask("0"), "", 3), "{far} is no place");
        }
        // Other numbers may be names.
        for text in [
            "SELECT * FROM access WHERE actor_user = chr(110)",
            "SELECT * FROM access WHERE actor_user = chr(111)",
            "SELECT * FROM access WHERE actor_user = chr(100 + (lake_index > 5)::int)",
            "SELECT * FROM access WHERE actor_user = chr(100 + (lake_index > 6)::int)",
        ] {
            assert!(is_new(text, "", 4), "{text}");
        }
        // A place that is none.
        for place in [5, 15, 25] {
            let query = format!(
                "SELECT w FROM (SELECT actor_user w, 1 AS lake_index FROM access) x WHERE lake_index > {place} LIMIT 1"
            );
            assert!(is_new(&query, "", 5), "{query}");
            let query =
                format!("SELECT * FROM access WHERE lake_index > {place} ORDER BY time LIMIT 1");
            assert!(is_new(&query, "", 5), "{query}");
        }
    }
}
