//! Converts finished logins and statements to OTLP spans.

use std::net::IpAddr;
use std::sync::Arc;

use writ_audit::{ProtocolKind, SessionProfile, StatementEffect};
use writ_model::{PrincipalId, Timestamp};
use writ_proto::otlp::any_value::Value;
use writ_proto::otlp::span::Kind;
use writ_proto::otlp::status::Code;
use writ_proto::otlp::{AnyValue, ArrayValue, KeyValue, Span, Status};

use super::SpanIds;

/// The maximum length of an operation name, in bytes. PostgreSQL's command tags are shorter.
const OPERATION_BYTES_MAX: usize = 40;
/// The minimum duration of a phase that gets its own span, in microseconds.
const PART_US_MIN: i64 = 100;
/// The W3C `sampled` trace flag.
const FLAG_SAMPLED: u32 = 0x01;
/// The flag that marks `FLAG_REMOTE` as valid.
const FLAG_REMOTE_KNOWN: u32 = 0x100;
/// The flag that marks the parent span as being in another process.
const FLAG_REMOTE: u32 = 0x200;

/// A time interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimeInterval {
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
}

/// A timed phase of a login or statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TimedPhase {
    pub(super) what: PhaseKind,
    pub(super) when: TimeInterval,
}

/// The kind of a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PhaseKind {
    /// The TLS handshake and the startup message.
    Tls,
    /// Authenticating the client.
    Authentication,
    /// SQL analysis and policy evaluation, including any database queries that they need.
    Decide,
    /// Waiting for approval.
    Approval,
    /// Waiting for a database connection.
    Connection,
    /// Waiting for the audit record to become durable.
    Record,
    /// Execution in the database.
    Database,
}

impl PhaseKind {
    fn name(self) -> &'static str {
        match self {
            Self::Tls => "tls",
            Self::Authentication => "authenticate",
            Self::Decide => "decide",
            Self::Approval => "wait for approval",
            Self::Connection => "wait for connection",
            Self::Record => "wait for record",
            Self::Database => "database",
        }
    }
}

/// The attributes shared by all spans of a session.
#[derive(Debug)]
pub(super) struct SessionSpanData {
    pub(super) session: String,
    pub(super) principal: PrincipalId,
    pub(super) on_behalf_of: Vec<PrincipalId>,
    pub(super) client: Option<IpAddr>,
    pub(super) database: String,
    pub(super) environment: String,
}

impl From<&SessionProfile> for SessionSpanData {
    fn from(profile: &SessionProfile) -> Self {
        let address = profile.client_address.parse::<std::net::SocketAddr>().ok();
        Self {
            session: profile.session.to_string(),
            principal: profile.principal.clone(),
            on_behalf_of: profile.on_behalf_of.clone(),
            client: address.map(|address| address.ip()),
            database: profile.database.to_string(),
            environment: profile.environment.to_string(),
        }
    }
}

/// The database's server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ServerSpanData {
    pub(super) host: String,
    pub(super) port: u16,
    /// The database's name on that server.
    pub(super) dbname: String,
}

/// A statement with its outcome.
#[derive(Debug)]
pub(super) struct StatementSpanData {
    pub(super) place: SpanIds,
    pub(super) session: Arc<SessionSpanData>,
    pub(super) server: Option<Arc<ServerSpanData>>,
    pub(super) id: String,
    pub(super) when: TimeInterval,
    pub(super) parts: Vec<TimedPhase>,
    pub(super) decision: &'static str,
    pub(super) effect: StatementEffect,
    pub(super) protocol: ProtocolKind,
    pub(super) approval: Option<String>,
    pub(super) epoch: u64,
    /// The server's command tag.
    pub(super) tag: String,
    pub(super) sqlstate: Option<String>,
    pub(super) rows: u64,
    pub(super) bytes_out: u64,
    pub(super) cancelled: bool,
}

/// A login with its outcome.
#[derive(Debug)]
pub(super) struct LoginSpanData {
    pub(super) place: SpanIds,
    pub(super) client: IpAddr,
    /// `None` if the login was refused.
    pub(super) session: Option<Arc<SessionSpanData>>,
    pub(super) method: Option<String>,
    pub(super) tls: bool,
    pub(super) sqlstate: Option<&'static str>,
    pub(super) when: TimeInterval,
    pub(super) parts: Vec<TimedPhase>,
}

/// A finished login or statement, queued for export.
#[derive(Debug)]
pub(super) enum FinishedOperation {
    Statement(Box<StatementSpanData>),
    Login(Box<LoginSpanData>),
}

impl FinishedOperation {
    fn parts(&self) -> &[TimedPhase] {
        match self {
            Self::Statement(facts) => &facts.parts,
            Self::Login(facts) => &facts.parts,
        }
    }

    /// Returns the number of spans that this produces.
    pub(super) fn count(&self) -> u64 {
        1 + self.parts().iter().filter(|part| shown(part)).count() as u64
    }

    /// Builds the main span, followed by one span per phase. `id` generates span IDs. If `people`
    /// is false, principals and client addresses are omitted.
    pub(super) fn spans(self, people: bool, id: impl FnMut() -> [u8; 8]) -> Vec<Span> {
        match self {
            Self::Statement(facts) => statement(*facts, people, id),
            Self::Login(facts) => login(*facts, people, id),
        }
    }
}

/// Returns true if a phase gets its own span. Approval and database phases always do; others only
/// if they took long enough.
fn shown(part: &TimedPhase) -> bool {
    let took = part.when.to.0.saturating_sub(part.when.from.0);
    matches!(part.what, PhaseKind::Approval | PhaseKind::Database) || took >= PART_US_MIN
}

fn statement(facts: StatementSpanData, people: bool, mut id: impl FnMut() -> [u8; 8]) -> Vec<Span> {
    let operation = operation(&facts.tag);
    let mut attributes = about_database(&facts.session.database, operation);
    attributes.extend(about_session(&facts.session, people));
    if let Some(server) = &facts.server {
        attributes.extend(about_server(server));
    }
    attributes.extend([
        text("writ.statement.id", facts.id),
        text("writ.decision", facts.decision),
        text("writ.effect", facts.effect.as_str()),
        text("writ.protocol", facts.protocol.as_str()),
        number("writ.epoch", facts.epoch),
        number("writ.rows", facts.rows),
        number("writ.bytes_out", facts.bytes_out),
    ]);
    attributes.extend(facts.approval.map(|approval| text("writ.approval.id", approval)));
    attributes.extend(facts.cancelled.then(|| flag("writ.cancelled", true)));
    let sqlstate = facts.sqlstate.as_deref();
    attributes.extend(about_error(sqlstate));
    let name = match operation {
        Some(operation) => format!("{operation} {}", facts.session.database),
        None => facts.session.database.clone(),
    };
    let whole = Span {
        attributes,
        status: status(sqlstate),
        ..span(facts.place, name, Kind::Server, facts.when)
    };
    let mut spans = vec![whole];
    for part in facts.parts.iter().filter(|part| shown(part)) {
        let mut span = child(facts.place, *part, id());
        if part.what == PhaseKind::Database {
            let dbname = facts.server.as_ref().map_or("", |server| server.dbname.as_str());
            span.kind = Kind::Client.into();
            span.attributes = about_database(dbname, operation);
            span.attributes.extend(facts.server.as_deref().into_iter().flat_map(about_server));
            span.attributes.extend(about_error(sqlstate));
            span.status = status(sqlstate);
        }
        spans.push(span);
    }
    spans
}

fn login(facts: LoginSpanData, people: bool, mut id: impl FnMut() -> [u8; 8]) -> Vec<Span> {
    let mut attributes = vec![text("db.system.name", "postgresql"), flag("writ.tls", facts.tls)];
    match &facts.session {
        Some(session) => {
            attributes.push(text("db.namespace", session.database.clone()));
            attributes.extend(about_session(session, people));
        }
        None if people => attributes.push(text("client.address", facts.client.to_string())),
        None => {}
    }
    attributes.extend(facts.method.map(|method| text("writ.authentication", method)));
    attributes.extend(about_error(facts.sqlstate));
    let whole = Span {
        attributes,
        status: status(facts.sqlstate),
        ..span(facts.place, "login".to_owned(), Kind::Server, facts.when)
    };
    let parts = facts.parts.iter().filter(|part| shown(part));
    std::iter::once(whole).chain(parts.map(|part| child(facts.place, *part, id()))).collect()
}

fn child(whole: SpanIds, part: TimedPhase, id: [u8; 8]) -> Span {
    let place = SpanIds { parent: Some(whole.span), span: id, ..whole };
    let span = span(place, part.what.name().to_owned(), Kind::Internal, part.when);
    Span { flags: FLAG_SAMPLED | FLAG_REMOTE_KNOWN, ..span }
}

fn span(place: SpanIds, name: String, kind: Kind, when: TimeInterval) -> Span {
    let remote = if place.parent.is_some() { FLAG_REMOTE } else { 0 };
    Span {
        trace_id: place.trace.to_vec(),
        span_id: place.span.to_vec(),
        parent_span_id: place.parent.map_or_else(Vec::new, |parent| parent.to_vec()),
        name,
        kind: kind.into(),
        start_time_unix_nano: nanoseconds(when.from),
        end_time_unix_nano: nanoseconds(when.to.max(when.from)),
        attributes: Vec::new(),
        status: None,
        flags: FLAG_SAMPLED | FLAG_REMOTE_KNOWN | remote,
    }
}

fn nanoseconds(at: Timestamp) -> u64 {
    u64::try_from(at.0).unwrap_or(0).saturating_mul(1_000)
}

fn about_database(namespace: &str, operation: Option<&str>) -> Vec<KeyValue> {
    let mut attributes =
        vec![text("db.system.name", "postgresql"), text("db.namespace", namespace)];
    attributes.extend(operation.map(|operation| text("db.operation.name", operation)));
    attributes
}

fn about_server(server: &ServerSpanData) -> [KeyValue; 2] {
    let port = number("server.port", u64::from(server.port));
    [text("server.address", server.host.clone()), port]
}

fn about_session(session: &SessionSpanData, people: bool) -> Vec<KeyValue> {
    let mut attributes = vec![
        text("writ.session.id", session.session.clone()),
        text("writ.environment", session.environment.clone()),
        text("writ.principal.kind", session.principal.kind().as_str()),
    ];
    if people {
        attributes.push(text("writ.principal", session.principal.to_string()));
        if !session.on_behalf_of.is_empty() {
            let values = session.on_behalf_of.iter().map(|id| string(id.to_string())).collect();
            let list = Value::ArrayValue(ArrayValue { values });
            attributes.push(attribute("writ.on_behalf_of", list));
        }
        let address = session.client.map(|address| text("client.address", address.to_string()));
        attributes.extend(address);
    }
    attributes
}

/// Returns an error's attributes. Only the SQLSTATE is included, because the message may quote
/// data.
fn about_error(sqlstate: Option<&str>) -> Vec<KeyValue> {
    let Some(code) = sqlstate else { return Vec::new() };
    let well_formed = |b: u8| b.is_ascii_digit() || b.is_ascii_uppercase();
    if code.len() != 5 || !code.bytes().all(well_formed) {
        return vec![text("error.type", "_OTHER")];
    }
    vec![text("db.response.status_code", code), text("error.type", code)]
}

fn status(sqlstate: Option<&str>) -> Option<Status> {
    sqlstate.map(|_| Status { code: Code::Error.into() })
}

/// Returns a command tag without its counts, such as `INSERT` for `INSERT 0 1`. Returns `None` if
/// `tag` is not a well-formed command tag.
fn operation(tag: &str) -> Option<&str> {
    let words = tag.trim_end_matches(|c: char| c.is_ascii_digit() || c == ' ');
    let known = |b: u8| b.is_ascii_uppercase() || b == b' ';
    let is_name =
        !words.is_empty() && words.len() <= OPERATION_BYTES_MAX && words.bytes().all(known);
    is_name.then_some(words)
}

fn string(value: impl Into<String>) -> AnyValue {
    AnyValue { value: Some(Value::StringValue(value.into())) }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

/// Builds a string attribute.
pub(super) fn text(key: &str, value: impl Into<String>) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(string(value)) }
}

fn number(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)))
}

fn flag(key: &str, value: bool) -> KeyValue {
    attribute(key, Value::BoolValue(value))
}
