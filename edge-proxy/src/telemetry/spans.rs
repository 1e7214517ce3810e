//! Converts finished logins and statements to OTLP spans.

use std::net::IpAddr;
use std::sync::Arc;

use writ_audit::{ProtocolKind, SessionProfile, StatementEffect};
use writ_model::config::DatabaseEngine;
use writ_model::{PrincipalId, Timestamp};
use writ_proto::otlp::any_value::Value;
use writ_proto::otlp::span::Kind;
use writ_proto::otlp::status::Code;
use writ_proto::otlp::{AnyValue, ArrayValue, KeyValue, Span, Status};

use super::SpanIds;

/// The maximum length of an operation name, in bytes. PostgreSQL's command tags are shorter.
const OPERATION_BYTES_MAX: usize = 40;
/// The minimum duration of a phase that gets its own span, in microseconds.
const PHASE_SPAN_US_MIN: i64 = 100;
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
    pub(super) kind: PhaseKind,
    pub(super) interval: TimeInterval,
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
    pub(super) ids: SpanIds,
    pub(super) session: Arc<SessionSpanData>,
    pub(super) engine: DatabaseEngine,
    pub(super) server: Option<Arc<ServerSpanData>>,
    pub(super) id: String,
    pub(super) interval: TimeInterval,
    pub(super) phases: Vec<TimedPhase>,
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
    pub(super) ids: SpanIds,
    pub(super) client: IpAddr,
    /// `None` if the login was refused.
    pub(super) session: Option<Arc<SessionSpanData>>,
    pub(super) engine: DatabaseEngine,
    pub(super) method: Option<String>,
    pub(super) tls: bool,
    pub(super) sqlstate: Option<&'static str>,
    pub(super) interval: TimeInterval,
    pub(super) phases: Vec<TimedPhase>,
}

/// A finished login or statement, queued for export.
#[derive(Debug)]
pub(super) enum FinishedOperation {
    Statement(Box<StatementSpanData>),
    Login(Box<LoginSpanData>),
}

impl FinishedOperation {
    fn phases(&self) -> &[TimedPhase] {
        match self {
            Self::Statement(facts) => &facts.phases,
            Self::Login(facts) => &facts.phases,
        }
    }

    /// Returns the number of spans that this produces.
    pub(super) fn exported_span_count(&self) -> u64 {
        1 + self.phases().iter().filter(|part| should_export_phase_as_span(part)).count() as u64
    }

    /// Builds the main span, followed by one span per phase. `id` generates span IDs. If `people`
    /// is false, principals and client addresses are omitted.
    pub(super) fn into_spans(self, people: bool, id: impl FnMut() -> [u8; 8]) -> Vec<Span> {
        match self {
            Self::Statement(facts) => statement_spans(*facts, people, id),
            Self::Login(facts) => login_spans(*facts, people, id),
        }
    }
}

/// Returns true if a phase gets its own span. Approval and database phases always do; others only
/// if they took long enough.
fn should_export_phase_as_span(part: &TimedPhase) -> bool {
    let took = part.interval.to.0.saturating_sub(part.interval.from.0);
    matches!(part.kind, PhaseKind::Approval | PhaseKind::Database) || took >= PHASE_SPAN_US_MIN
}

fn statement_spans(
    facts: StatementSpanData,
    people: bool,
    mut id: impl FnMut() -> [u8; 8],
) -> Vec<Span> {
    let operation = command_tag_without_counts(&facts.tag);
    let mut attributes = database_attributes(facts.engine, &facts.session.database, operation);
    attributes.extend(session_attributes(&facts.session, people));
    if let Some(server) = &facts.server {
        attributes.extend(server_attributes(server));
    }
    attributes.extend([
        text_attr("writ.statement.id", facts.id),
        text_attr("writ.decision", facts.decision),
        text_attr("writ.effect", facts.effect.as_str()),
        text_attr("writ.protocol", facts.protocol.as_str()),
        int_attr("writ.epoch", facts.epoch),
        int_attr("writ.rows", facts.rows),
        int_attr("writ.bytes_out", facts.bytes_out),
    ]);
    attributes.extend(facts.approval.map(|approval| text_attr("writ.approval.id", approval)));
    attributes.extend(facts.cancelled.then(|| bool_attr("writ.cancelled", true)));
    let sqlstate = facts.sqlstate.as_deref();
    attributes.extend(error_attributes(sqlstate));

    let name = match operation {
        Some(operation) => format!("{operation} {}", facts.session.database),
        None => facts.session.database.clone(),
    };
    let whole = Span {
        attributes,
        status: error_status(sqlstate),
        ..build_span(facts.ids, name, Kind::Server, facts.interval)
    };

    let mut spans = vec![whole];
    for part in facts.phases.iter().filter(|part| should_export_phase_as_span(part)) {
        let mut span = phase_span(facts.ids, *part, id());
        if part.kind == PhaseKind::Database {
            let dbname = facts.server.as_ref().map_or("", |server| server.dbname.as_str());
            span.kind = Kind::Client.into();
            span.attributes = database_attributes(facts.engine, dbname, operation);
            span.attributes.extend(facts.server.as_deref().into_iter().flat_map(server_attributes));
            span.attributes.extend(error_attributes(sqlstate));
            span.status = error_status(sqlstate);
        }
        spans.push(span);
    }

    spans
}

fn login_spans(facts: LoginSpanData, people: bool, mut id: impl FnMut() -> [u8; 8]) -> Vec<Span> {
    let mut attributes =
        vec![text_attr("db.system.name", facts.engine.as_str()), bool_attr("writ.tls", facts.tls)];
    match &facts.session {
        Some(session) => {
            attributes.push(text_attr("db.namespace", session.database.clone()));
            attributes.extend(session_attributes(session, people));
        }
        None if people => attributes.push(text_attr("client.address", facts.client.to_string())),
        None => {}
    }
    attributes.extend(facts.method.map(|method| text_attr("writ.authentication", method)));
    attributes.extend(error_attributes(facts.sqlstate));
    let whole = Span {
        attributes,
        status: error_status(facts.sqlstate),
        ..build_span(facts.ids, "login".to_owned(), Kind::Server, facts.interval)
    };
    let parts = facts.phases.iter().filter(|part| should_export_phase_as_span(part));
    std::iter::once(whole).chain(parts.map(|part| phase_span(facts.ids, *part, id()))).collect()
}

fn phase_span(whole: SpanIds, part: TimedPhase, id: [u8; 8]) -> Span {
    let place = SpanIds { parent: Some(whole.span), span: id, ..whole };
    let span = build_span(place, part.kind.name().to_owned(), Kind::Internal, part.interval);
    Span { flags: FLAG_SAMPLED | FLAG_REMOTE_KNOWN, ..span }
}

fn build_span(place: SpanIds, name: String, kind: Kind, when: TimeInterval) -> Span {
    let remote = if place.parent.is_some() { FLAG_REMOTE } else { 0 };
    Span {
        trace_id: place.trace.to_vec(),
        span_id: place.span.to_vec(),
        parent_span_id: place.parent.map_or_else(Vec::new, |parent| parent.to_vec()),
        name,
        kind: kind.into(),
        start_time_unix_nano: unix_nanos(when.from),
        end_time_unix_nano: unix_nanos(when.to.max(when.from)),
        attributes: Vec::new(),
        status: None,
        flags: FLAG_SAMPLED | FLAG_REMOTE_KNOWN | remote,
    }
}

fn unix_nanos(at: Timestamp) -> u64 {
    u64::try_from(at.0).unwrap_or(0).saturating_mul(1_000)
}

fn database_attributes(
    engine: DatabaseEngine,
    namespace: &str,
    operation: Option<&str>,
) -> Vec<KeyValue> {
    let mut attributes =
        vec![text_attr("db.system.name", engine.as_str()), text_attr("db.namespace", namespace)];
    attributes.extend(operation.map(|operation| text_attr("db.operation.name", operation)));
    attributes
}

fn server_attributes(server: &ServerSpanData) -> [KeyValue; 2] {
    let port = int_attr("server.port", u64::from(server.port));
    [text_attr("server.address", server.host.clone()), port]
}

fn session_attributes(session: &SessionSpanData, people: bool) -> Vec<KeyValue> {
    let mut attributes = vec![
        text_attr("writ.session.id", session.session.clone()),
        text_attr("writ.environment", session.environment.clone()),
        text_attr("writ.principal.kind", session.principal.kind().as_str()),
    ];
    if people {
        attributes.push(text_attr("writ.principal", session.principal.to_string()));
        if !session.on_behalf_of.is_empty() {
            let values =
                session.on_behalf_of.iter().map(|id| string_value(id.to_string())).collect();
            let list = Value::ArrayValue(ArrayValue { values });
            attributes.push(attribute("writ.on_behalf_of", list));
        }
        let address =
            session.client.map(|address| text_attr("client.address", address.to_string()));
        attributes.extend(address);
    }
    attributes
}

/// Returns an error's attributes. Only the SQLSTATE is included, because the message may quote
/// data.
fn error_attributes(sqlstate: Option<&str>) -> Vec<KeyValue> {
    let Some(code) = sqlstate else { return Vec::new() };
    let well_formed = |b: u8| b.is_ascii_digit() || b.is_ascii_uppercase();
    if code.len() != 5 || !code.bytes().all(well_formed) {
        return vec![text_attr("error.type", "_OTHER")];
    }
    vec![text_attr("db.response.status_code", code), text_attr("error.type", code)]
}

fn error_status(sqlstate: Option<&str>) -> Option<Status> {
    sqlstate.map(|_| Status { code: Code::Error.into() })
}

/// Returns a command tag without its counts, such as `INSERT` for `INSERT 0 1`. Returns `None` if
/// `tag` is not a well-formed command tag.
fn command_tag_without_counts(tag: &str) -> Option<&str> {
    let words = tag.trim_end_matches(|c: char| c.is_ascii_digit() || c == ' ');
    let known = |b: u8| b.is_ascii_uppercase() || b == b' ';
    let is_name =
        !words.is_empty() && words.len() <= OPERATION_BYTES_MAX && words.bytes().all(known);
    is_name.then_some(words)
}

fn string_value(value: impl Into<String>) -> AnyValue {
    AnyValue { value: Some(Value::StringValue(value.into())) }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

/// Builds a string attribute.
pub(super) fn text_attr(key: &str, value: impl Into<String>) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(string_value(value)) }
}

fn int_attr(key: &str, value: u64) -> KeyValue {
    attribute(key, Value::IntValue(i64::try_from(value).unwrap_or(i64::MAX)))
}

fn bool_attr(key: &str, value: bool) -> KeyValue {
    attribute(key, Value::BoolValue(value))
}
