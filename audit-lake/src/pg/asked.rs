//! What a session asks the lake. The session itself says it, before any answer and by what it has planned; the way to the client keeps
//! back all that comes after it until it is recorded.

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
use sha2::{Digest, Sha256};
use writ_audit::{BindValue, BindValues};

use crate::asking::Asking;

/// Whoever asks the same again and again is recorded so often.
const AGAIN_AFTER: Duration = Duration::from_secs(3_600);
/// How many questions are known as asked already.
const KNOWN_MAX: usize = 4_096;
/// Whoever follows the record asks for what comes after this column's last value.
const PLACE: &str = "lake_index";

/// The value of a parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Bound {
    Null,
    Text(String),
    /// In hexadecimal.
    Binary(String),
}

/// A question, and the values of its parameters, as a session says them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asked {
    text: String,
    /// The zone that the session has set; empty: UTC. What times say depends on it.
    zone: String,
    /// Those that it reads, each with its value: they can say what it is about.
    settings: Vec<(String, String)>,
    binds: Vec<Bound>,
    /// Where it asks for what comes after a place.
    #[serde(skip)]
    following: Option<Following>,
}

/// What a question is without its place, as a digest, and that place.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Following([u8; 32], i64);

impl Asked {
    pub(super) fn new(text: &str, values: &[Option<Bytes>], zone: &str) -> Self {
        let is_text = |text: &&str| !text.chars().any(char::is_control);
        let bound = |value: &Option<Bytes>| match value {
            None => Bound::Null,
            Some(value) => match std::str::from_utf8(value).ok().filter(is_text) {
                Some(text) => Bound::Text(text.to_owned()),
                None => Bound::Binary(hex::encode(value)),
            },
        };
        let binds = values.iter().map(bound).collect();
        Self {
            text: text.to_owned(),
            zone: zone.to_owned(),
            settings: Vec::new(),
            binds,
            following: None,
        }
    }

    /// It was planned, and reads these.
    pub(super) fn reads(&mut self, settings: Vec<(String, String)>, following: Option<Following>) {
        (self.settings, self.following) = (settings, following);
    }

    /// How long it is.
    pub(super) fn bytes(&self) -> usize {
        let length = |bound: &Bound| {
            if let Bound::Text(value) | Bound::Binary(value) = bound { value.len() } else { 0 }
        };
        self.text().len() + self.binds.len() + self.binds.iter().map(length).sum::<usize>()
    }

    /// The text as records have it.
    pub(super) fn text(&self) -> String {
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

    /// As a message that no client ever gets.
    fn message(&self) -> PgWireBackendMessage {
        let payload = serde_json::to_string(self).unwrap_or_default();
        let notification = NotificationResponse::new(0, String::new(), payload);
        PgWireBackendMessage::NotificationResponse(notification)
    }

    /// Reads the content of such a message: a number, an empty text, and the question.
    pub(super) fn read(message: &[u8]) -> Option<Self> {
        let said = message.get(size_of::<i32>()..)?.strip_prefix(b"\0")?.strip_suffix(b"\0")?;
        serde_json::from_slice(said).ok()
    }

    /// The values as records have them.
    pub(super) fn binds(&self) -> BindValues {
        if self.binds.is_empty() {
            return BindValues::None;
        }
        let value = |bound: &Bound| match bound {
            Bound::Null => BindValue::Null,
            Bound::Text(text) => BindValue::Text(text.clone()),
            Bound::Binary(bytes) => BindValue::Binary(hex::decode(bytes).unwrap_or_default()),
        };
        BindValues::Clear(self.binds.iter().map(value).collect())
    }
}

/// What one session asks.
#[derive(Debug)]
pub(super) struct Questions {
    asking: Arc<Asking>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// What runs now.
    current: Option<Asked>,
    /// When each question was asked, and from which place in the lake on.
    known: HashMap<[u8; 32], (Instant, i64)>,
}

impl Questions {
    pub(super) fn new(asking: Arc<Asking>) -> Self {
        Self { asking, state: Mutex::default() }
    }

    /// A statement begins.
    pub(super) fn begin(&self, asked: Asked) {
        let _of_the_last = self.asking.take();
        self.state.lock().current = Some(asked);
    }

    /// It is over, and all that had to be said of it was.
    pub(super) fn end(&self) {
        self.state.lock().current = None;
    }

    /// It does.
    pub(super) fn reads_the_lake(&self) {
        self.asking.set();
    }

    /// What has to be said before the client hears anything: the statement reads the lake, and it was not said yet.
    pub(super) fn to_say(&self) -> Option<PgWireBackendMessage> {
        if !self.asking.take() {
            return None;
        }
        let mut state = self.state.lock();
        let asked = state.current.clone()?;
        state.is_new(&asked, Instant::now()).then(|| asked.message())
    }
}

impl State {
    fn is_new(&mut self, asked: &Asked, now: Instant) -> bool {
        let (text, from) = match &asked.following {
            Some(Following(digest, from)) => (Ok(digest), *from),
            None => (Err(&asked.text), 0),
        };
        let shape = serde_json::to_vec(&(text, &asked.zone, &asked.settings, &asked.binds))
            .unwrap_or_default();
        let shape: [u8; 32] = Sha256::digest(shape).into();
        let is_known =
            |(at, known): &(Instant, i64)| now.duration_since(*at) < AGAIN_AFTER && from >= *known;
        if self.known.get(&shape).is_some_and(is_known) {
            return false;
        }
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(shape, (now, from));
        true
    }
}

/// `WHERE lake_index > 7 AND …` as `WHERE lake_index > 0 AND …`, and the 7: from a later place on, the same question is about fewer
/// records. All other numbers count, and this one, too, where `lake_index` may be something else than the place of a record.
pub(super) fn following(query: &Query) -> Option<Following> {
    let mut query = Some(query).filter(|query| is_in_order(query))?.clone();
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    let number = select.selection.as_mut().and_then(place_of)?;
    let place = std::mem::replace(number, "0".to_owned()).parse().ok()?;
    // As SQL, two texts with quotes in them may be printed alike.
    Some(Following(Sha256::digest(format!("{query:?}")).into(), place))
}

/// Whether a query reads one table alone, in no other order than that of its records.
fn is_in_order(query: &Query) -> bool {
    let SetExpr::Select(select) = query.body.as_ref() else { return false };
    let is_table = |from: &TableWithJoins| {
        from.joins.is_empty() && matches!(from.relation, TableFactor::Table { alias: None, .. })
    };
    let is_place =
        |order: &OrderBy| order.to_string().eq_ignore_ascii_case(&format!("ORDER BY {PLACE}"));
    query.with.is_none()
        && matches!(select.from.as_slice(), [from] if is_table(from))
        && query.order_by.as_ref().is_none_or(is_place)
}

/// The number of the one condition that says from where on.
fn place_of(condition: &mut Expr) -> Option<&mut String> {
    let Expr::BinaryOp { left, op, right } = condition else { return None };
    if *op == BinaryOperator::And {
        let found = place_of(left);
        return if found.is_some() { found } else { place_of(right) };
    }
    let is_place = matches!(left.as_ref(), Expr::Identifier(name) if name.value == PLACE);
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
    fn what_is_said_is_read() {
        let values = [None, Some(Bytes::from_static(b"it's")), Some(Bytes::from_static(&[0, 1]))];
        let asked = Asked::new("SELECT 'a\0\u{1}'", &values, "");
        let mut encoded = bytes::BytesMut::new();
        asked.message().encode(&mut encoded).expect("encoded");
        assert_eq!((encoded[0], Asked::read(&encoded[5..])), (b'A', Some(asked.clone())));
        let binary = BindValue::Binary(vec![0, 1]);
        let expected = vec![BindValue::Null, BindValue::Text("it's".into()), binary];
        assert_eq!(asked.binds(), BindValues::Clear(expected));
        assert_eq!(Asked::read(b"\0\0\0\0\0{}\0"), None);
    }

    #[test]
    fn a_question_in_another_zone_is_another() {
        let mut state = State::default();
        let mut is_new =
            |zone: &str| state.is_new(&Asked::new("SELECT now()", &[], zone), Instant::now());
        assert!(is_new("") && is_new("+03:00") && is_new("+00:03"));
        assert!(!is_new("+03:00"), "control");
        assert_eq!(
            Asked::new("SELECT 1", &[], "Asia/Tokyo").text(),
            "SET TIME ZONE 'Asia/Tokyo'; SELECT 1"
        );
    }

    #[test]
    fn a_setting_cannot_pass_for_the_question() {
        let mut asked = Asked::new("SELECT 2", &[], "");
        asked.reads(vec![("a.b\" = 1; --".to_owned(), "'; --".to_owned())], None);
        assert_eq!(asked.text(), r#"SET "a.b"" = 1; --" = '''; --'; SELECT 2"#);
    }

    #[test]
    fn the_same_question_is_new_once_an_hour() {
        let (mut state, begun) = (State::default(), Instant::now());
        let mut is_new = |text: &str, value: &str, after: u64| {
            let mut asked = Asked::new(text, &[Some(Bytes::copy_from_slice(value.as_bytes()))], "");
            asked.reads(Vec::new(), following(&crate::dialect::tokens::query(text).expect(text)));
            state.is_new(&asked, begun + Duration::from_secs(after))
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
