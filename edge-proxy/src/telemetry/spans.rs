//! Converts finished logins and statements to OpenTelemetry spans.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{Array, InstrumentationScope, KeyValue, StringValue, Value};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use writ_audit::{ProtocolKind, SessionProfile, StatementEffect};
use writ_model::config::DatabaseEngine;
use writ_model::{PrincipalId, Timestamp};

use super::SpanIds;

/// The maximum length of an operation name, in bytes. PostgreSQL's command tags are shorter.
const OPERATION_BYTES_MAX: usize = 40;
/// The minimum duration of a phase that gets its own span, in microseconds.
const PHASE_SPAN_US_MIN: i64 = 100;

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
    pub(super) fn into_spans(self, people: bool, id: impl FnMut() -> [u8; 8]) -> Vec<SpanData> {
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

/// Builds the span of a statement, followed by the spans of its phases. Principals and client
/// addresses appear only with `include_identities`.
fn statement_spans(
    facts: StatementSpanData,
    include_identities: bool,
    mut new_span_id: impl FnMut() -> [u8; 8],
) -> Vec<SpanData> {
    // The root span describes the session, the decision and the result.
    let operation = command_tag_without_counts(&facts.tag);
    let mut attributes = database_attributes(facts.engine, &facts.session.database, operation);
    attributes.extend(session_attributes(&facts.session, include_identities));
    if let Some(server) = &facts.server {
        attributes.extend(server_attributes(server));
    }
    attributes.extend([
        KeyValue::new("writ.statement.id", facts.id),
        KeyValue::new("writ.decision", facts.decision),
        KeyValue::new("writ.effect", facts.effect.as_str()),
        KeyValue::new("writ.protocol", facts.protocol.as_str()),
        int_attr("writ.epoch", facts.epoch),
        int_attr("writ.rows", facts.rows),
        int_attr("writ.bytes_out", facts.bytes_out),
    ]);
    if let Some(approval) = facts.approval {
        attributes.push(KeyValue::new("writ.approval.id", approval));
    }
    if facts.cancelled {
        attributes.push(KeyValue::new("writ.cancelled", true));
    }
    let sqlstate = facts.sqlstate.as_deref();
    attributes.extend(error_attributes(sqlstate));

    let name = match operation {
        Some(operation) => format!("{operation} {}", facts.session.database),
        None => facts.session.database.clone(),
    };
    let root_span = SpanData {
        attributes,
        status: error_status(sqlstate),
        ..build_span(facts.ids, name, SpanKind::Server, facts.interval)
    };

    // Add a child span for each phase. The one spent in the database gets its own attributes.
    let mut spans = vec![root_span];
    for phase in facts.phases.iter().filter(|phase| should_export_phase_as_span(phase)) {
        let mut span = phase_span(facts.ids, *phase, new_span_id());
        if phase.kind == PhaseKind::Database {
            let server = facts.server.as_deref();
            describe_database_call(&mut span, facts.engine, server, operation, sqlstate);
        }
        spans.push(span);
    }

    spans
}

/// Makes `span` describe a call to the database server, in which the edge is the client.
fn describe_database_call(
    span: &mut SpanData,
    engine: DatabaseEngine,
    server: Option<&ServerSpanData>,
    operation: Option<&str>,
    sqlstate: Option<&str>,
) {
    let dbname = server.map_or("", |server| server.dbname.as_str());
    span.span_kind = SpanKind::Client;
    span.attributes = database_attributes(engine, dbname, operation);
    if let Some(server) = server {
        span.attributes.extend(server_attributes(server));
    }
    span.attributes.extend(error_attributes(sqlstate));
    span.status = error_status(sqlstate);
}

/// Builds the span of a login, followed by the spans of its phases. Principals and client
/// addresses appear only with `include_identities`.
fn login_spans(
    facts: LoginSpanData,
    include_identities: bool,
    mut new_span_id: impl FnMut() -> [u8; 8],
) -> Vec<SpanData> {
    let mut attributes = vec![
        KeyValue::new("db.system.name", facts.engine.as_str()),
        KeyValue::new("writ.tls", facts.tls),
    ];
    match &facts.session {
        Some(session) => {
            attributes.push(KeyValue::new("db.namespace", session.database.clone()));
            attributes.extend(session_attributes(session, include_identities));
        }
        // A refused login has no session, so only the client's address is known.
        None if include_identities => {
            attributes.push(KeyValue::new("client.address", facts.client.to_string()))
        }
        None => {}
    }
    if let Some(method) = facts.method {
        attributes.push(KeyValue::new("writ.authentication", method));
    }
    attributes.extend(error_attributes(facts.sqlstate));
    let root_span = SpanData {
        attributes,
        status: error_status(facts.sqlstate),
        ..build_span(facts.ids, "login".to_owned(), SpanKind::Server, facts.interval)
    };

    let mut spans = vec![root_span];
    for phase in &facts.phases {
        if should_export_phase_as_span(phase) {
            spans.push(phase_span(facts.ids, *phase, new_span_id()));
        }
    }
    spans
}

fn phase_span(whole: SpanIds, part: TimedPhase, id: [u8; 8]) -> SpanData {
    let ids = SpanIds { parent: Some(whole.span), span: SpanId::from_bytes(id), ..whole };
    let span = build_span(ids, part.kind.name().to_owned(), SpanKind::Internal, part.interval);
    SpanData { parent_span_is_remote: false, ..span }
}

fn build_span(ids: SpanIds, name: String, kind: SpanKind, interval: TimeInterval) -> SpanData {
    let context =
        SpanContext::new(ids.trace, ids.span, TraceFlags::SAMPLED, false, TraceState::NONE);
    let scope = InstrumentationScope::builder("writ").with_version(env!("CARGO_PKG_VERSION"));
    SpanData {
        span_context: context,
        parent_span_id: ids.parent.unwrap_or(SpanId::INVALID),
        parent_span_is_remote: ids.parent.is_some(),
        span_kind: kind,
        name: name.into(),
        start_time: system_time(interval.from),
        end_time: system_time(interval.to.max(interval.from)),
        attributes: Vec::new(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: Status::Unset,
        instrumentation_scope: scope.build(),
    }
}

fn system_time(at: Timestamp) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(u64::try_from(at.0).unwrap_or(0))
}

fn database_attributes(
    engine: DatabaseEngine,
    namespace: &str,
    operation: Option<&str>,
) -> Vec<KeyValue> {
    let mut attributes = vec![
        KeyValue::new("db.system.name", engine.as_str()),
        KeyValue::new("db.namespace", namespace.to_owned()),
    ];
    attributes.extend(
        operation.map(|operation| KeyValue::new("db.operation.name", operation.to_owned())),
    );
    attributes
}

fn server_attributes(server: &ServerSpanData) -> [KeyValue; 2] {
    let port = int_attr("server.port", u64::from(server.port));
    [KeyValue::new("server.address", server.host.clone()), port]
}

fn session_attributes(session: &SessionSpanData, people: bool) -> Vec<KeyValue> {
    let mut attributes = vec![
        KeyValue::new("writ.session.id", session.session.clone()),
        KeyValue::new("writ.environment", session.environment.clone()),
        KeyValue::new("writ.principal.kind", session.principal.kind().as_str()),
    ];
    if people {
        attributes.push(KeyValue::new("writ.principal", session.principal.to_string()));
        if !session.on_behalf_of.is_empty() {
            let names: Vec<StringValue> =
                session.on_behalf_of.iter().map(|id| id.to_string().into()).collect();
            attributes.push(KeyValue::new("writ.on_behalf_of", Value::Array(Array::String(names))));
        }
        let address =
            session.client.map(|address| KeyValue::new("client.address", address.to_string()));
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
        return vec![KeyValue::new("error.type", "_OTHER")];
    }
    vec![
        KeyValue::new("db.response.status_code", code.to_owned()),
        KeyValue::new("error.type", code.to_owned()),
    ]
}

fn error_status(sqlstate: Option<&str>) -> Status {
    if sqlstate.is_some() { Status::error("") } else { Status::Unset }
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

fn int_attr(key: &'static str, value: u64) -> KeyValue {
    KeyValue::new(key, i64::try_from(value).unwrap_or(i64::MAX))
}
