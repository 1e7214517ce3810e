//! Tests of the spans that a trace collector receives over gRPC.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTracePartialSuccess, ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tonic::{Request, Response, Status};
use writ_audit::record::{DecisionKind, StatementProfile, TextValue};
use writ_audit::{
    BindValuesRef, EncodedSession, EncodedStatement, IntentRef, OutcomeRef, ProtocolKind,
    SessionProfile, StatementEffect,
};
use writ_model::config::DatabaseEngine;
use writ_model::server::ServerAddress;
use writ_model::sqlstate::SqlState;
use writ_model::{ApprovalId, Epoch, Timestamp};

use super::*;

/// A timeout that no passing test reaches.
const PATIENCE: Duration = Duration::from_secs(20);
const SECRET: &str = "078-05-1120";
const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

/// The requests that a fake collector received, and its configured behaviour.
#[derive(Default)]
struct Collected {
    requests: Mutex<Vec<ExportTraceServiceRequest>>,
    keys: Mutex<Vec<String>>,
    /// The number of requests to refuse before accepting any.
    refusals: AtomicU64,
    /// The number of spans reported as rejected in each request.
    rejected: i64,
}

struct Collector(Arc<Collected>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let refuse = |left: u64| left.checked_sub(1);
        if self.0.refusals.try_update(Ordering::Relaxed, Ordering::Relaxed, refuse).is_ok() {
            return Err(Status::unavailable(SECRET));
        }
        let key = request.metadata().get("api-key").and_then(|key| key.to_str().ok());
        self.0.keys.lock().extend(key.map(str::to_owned));
        self.0.requests.lock().push(request.into_inner());
        let rejected_spans = self.0.rejected;
        let error_message = SECRET.to_owned();
        let partial_success = Some(ExportTracePartialSuccess { rejected_spans, error_message });
        Ok(Response::new(ExportTraceServiceResponse { partial_success }))
    }
}

async fn start_collector(collected: Arc<Collected>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address");
    let service = TraceServiceServer::new(Collector(collected));
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);
    tokio::spawn(
        tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming),
    );
    address
}

/// The edge's side of a test, with a manual clock.
struct World {
    now: Arc<AtomicI64>,
    metrics: EdgeMetrics,
    telemetry: Telemetry,
    exporter: SpanExporter,
}

impl World {
    fn new(settings: &TracingSettings) -> Self {
        let now = Arc::new(AtomicI64::new(1_000_000));
        let clock = Arc::clone(&now);
        let clock: Clock = Arc::new(move || Timestamp(clock.load(Ordering::Relaxed)));
        let count = AtomicU64::new(1);
        let random: TraceIdRandom = Arc::new(move |bytes: &mut [u8]| {
            let next = count.fetch_add(1, Ordering::Relaxed).to_be_bytes();
            bytes.iter_mut().rev().zip(next.iter().rev()).for_each(|(to, from)| *to = *from);
        });
        let metrics = EdgeMetrics::default();
        let started = Telemetry::start(settings, "edge-1", "prod", clock, random, &metrics);
        let (telemetry, exporter) = started.expect("settings");
        Self { now, metrics, telemetry, exporter }
    }

    fn at(&self, micros: i64) -> Timestamp {
        self.now.store(micros, Ordering::Relaxed);
        Timestamp(micros)
    }

    fn session(&self) -> SessionTrace {
        let mut trace = self.telemetry.trace_session(&profile(), DatabaseEngine::Postgresql);
        trace.set_server("orders", &ServerAddress { host: "db1".to_owned(), port: 6543 });
        trace
    }
}

fn settings(address: SocketAddr) -> TracingSettings {
    TracingSettings {
        delay: Duration::from_millis(10),
        ..TracingSettings::new(format!("http://{address}"))
    }
}

fn profile() -> SessionProfile {
    SessionProfile {
        session: "s-1".parse().expect("id"),
        principal: "agent:copilot".parse().expect("id"),
        on_behalf_of: vec!["user:dana".parse().expect("id")],
        client_address: "192.0.2.7:50000".into(),
        application_name: SECRET.into(),
        database: "shop".parse().expect("id"),
        environment: "prod".parse().expect("id"),
        database_role: "app".into(),
        delegation: None,
    }
}

fn statement_profile(text: &str) -> StatementProfile {
    StatementProfile {
        text: TextValue::Clear(text.to_owned()),
        kinds: vec![],
        reads: vec![],
        writes: vec![],
        functions: vec![],
        opaque: vec![],
        decision: DecisionKind::Allow,
        rules: vec![],
        reason: SECRET.to_owned(),
        epoch: Epoch(7),
        masked_columns: vec![],
        rewritten: false,
    }
}

/// A statement, as the session core reports it to the journal.
struct Statement<'a> {
    id: &'a str,
    text: &'a str,
    decided: &'static str,
    effect: StatementEffect,
    approval: Option<ApprovalId>,
}

impl Default for Statement<'_> {
    fn default() -> Self {
        let text = "SELECT 1";
        let effect = StatementEffect::Forwarded;
        Self { id: "s-1-1", text, decided: "allow", effect, approval: None }
    }
}

impl Statement<'_> {
    fn begin(&self, trace: &mut SessionTrace, at: Timestamp) {
        let intent = IntentRef {
            statement: self.id,
            session: &EncodedSession::from(&profile()),
            profile: &EncodedStatement::from(&statement_profile(self.text)),
            protocol: ProtocolKind::Execute,
            effect: self.effect,
            decision_label: self.decided,
            epoch: Epoch(7),
            text: self.text.as_bytes(),
            approval: self.approval.as_ref(),
            binds: BindValuesRef::Clear(1, SECRET.as_bytes()),
            inputs: None,
        };
        trace.record_intent(at, &intent);
    }

    fn end(&self, trace: &mut SessionTrace, at: Timestamp, how: (&str, Option<&str>, u64)) {
        let (command_tag, sqlstate, duration_us) = how;
        let rows = 3;
        let bytes_out = 300;
        let cancelled = false;
        let statement = self.id;
        let outcome = OutcomeRef {
            rows_changed: "",
            statement,
            sqlstate,
            rows,
            bytes_out,
            duration_us,
            cancelled,
            command_tag,
        };
        trace.record_outcome(at, &outcome);
    }
}

/// Returns all spans that the collector received.
fn spans(collected: &Collected) -> Vec<Span> {
    let requests = collected.requests.lock();
    let scopes = requests.iter().flat_map(|r| &r.resource_spans).flat_map(|r| &r.scope_spans);
    let mut spans: Vec<Span> = scopes.flat_map(|scope| scope.spans.clone()).collect();
    for span in &mut spans {
        // In OTLP, a status with the code "unset" means the same as no status.
        span.status.take_if(|status| status.code == 0);
    }
    spans
}

fn attr_value(span: &Span, key: &str) -> Option<String> {
    let found = span.attributes.iter().find(|attribute| attribute.key == key)?;
    match found.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        other => Some(format!("{other:?}")),
    }
}

fn span_micros(span: &Span) -> (u64, u64) {
    (span.start_time_unix_nano / 1_000, span.end_time_unix_nano / 1_000)
}

/// Returns true if `text` appears anywhere in the requests.
fn contains_text(requests: &[ExportTraceServiceRequest], text: &str) -> bool {
    let bytes: Vec<u8> = requests.iter().flat_map(prost::Message::encode_to_vec).collect();
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

#[tokio::test]
async fn held_statement_has_a_child_span_for_each_wait() {
    let collected = Arc::new(Collected::default());
    let world = World::new(&settings(start_collector(Arc::clone(&collected)).await));
    let mut trace = world.session();
    let text = format!("DELETE FROM t WHERE ssn = '{SECRET}' /*traceparent='{PARENT}'*/");
    let approval = Some("apr-9".parse().expect("id"));
    let delete = Statement { text: &text, decided: "hold", approval, ..Statement::default() };
    // The statement is held, is approved, waits for a connection, is recorded, and runs.
    let began = world.at(2_000_000);
    world.at(2_005_000);
    let held = |connection| SessionWaits { input_pending: true, held: true, connection };
    trace.record_loop_iteration(began, held(false));
    trace.record_loop_iteration(world.at(3_000_000), held(false));
    trace.record_loop_iteration(world.at(4_000_000), held(true));
    let looked = world.at(4_500_000);
    world.at(4_500_050);
    delete.begin(&mut trace, looked);
    trace.record_loop_iteration(looked, SessionWaits::default());
    delete.end(&mut trace, world.at(5_000_000), ("DELETE 3", None, 400_000));
    world.exporter.shut_down().await;

    let spans = spans(&collected);
    let seen: Vec<_> = spans.iter().map(|s| (s.name.as_str(), span_micros(s))).collect();
    assert_eq!(
        seen,
        [
            ("DELETE shop", (2_000_000, 5_000_000)),
            ("wait for approval", (2_005_000, 4_000_000)),
            ("wait for connection", (4_000_000, 4_500_000)),
            ("decide", (2_000_000, 2_005_000)),
            ("wait for record", (4_500_050, 4_600_000)),
            ("database", (4_600_000, 5_000_000)),
        ]
    );
    let whole = &spans[0];
    assert_eq!(hex::encode(&whole.trace_id), "0af7651916cd43dd8448eb211c80319c");
    assert_eq!(hex::encode(&whole.parent_span_id), "b7ad6b7169203331");
    assert_eq!(whole.flags & 0x300, 0x300, "its parent is in another process");
    for part in &spans[1..] {
        assert_eq!((&part.trace_id, &part.parent_span_id), (&whole.trace_id, &whole.span_id));
        assert!(part.span_id.len() == 8 && part.span_id != whole.span_id);
    }
    for (key, expected) in [
        ("db.system.name", "postgresql"),
        ("db.namespace", "shop"),
        ("db.operation.name", "DELETE"),
        ("server.address", "db1"),
        ("server.port", "IntValue(6543)"),
        ("client.address", "192.0.2.7"),
        ("writ.principal", "agent:copilot"),
        ("writ.principal.kind", "agent"),
        ("writ.session.id", "s-1"),
        ("writ.statement.id", "s-1-1"),
        ("writ.decision", "hold"),
        ("writ.effect", "forwarded"),
        ("writ.protocol", "execute"),
        ("writ.approval.id", "apr-9"),
        ("writ.epoch", "IntValue(7)"),
        ("writ.rows", "IntValue(3)"),
        ("writ.bytes_out", "IntValue(300)"),
    ] {
        assert_eq!(attr_value(whole, key).as_deref(), Some(expected), "{key}");
    }
    assert!(attr_value(whole, "writ.on_behalf_of").is_some_and(|list| list.contains("user:dana")));
    assert_eq!((whole.status.as_ref(), attr_value(whole, "error.type")), (None, None));
    assert_eq!(attr_value(&spans[5], "db.namespace").as_deref(), Some("orders"), "its name there");
    assert_no_secret_was_exported(&collected);
}

fn assert_no_secret_was_exported(collected: &Collected) {
    let mut requests = collected.requests.lock().clone();
    assert!(!contains_text(&requests, SECRET), "SQL, values and reasons are not exported");
    requests[0].resource_spans[0].scope_spans[0].spans[0].name.push_str(SECRET);
    assert!(contains_text(&requests, SECRET), "control: it would be seen");
}

#[tokio::test]
async fn error_span_exports_only_a_well_formed_sqlstate() {
    let collected = Arc::new(Collected::default());
    let world = World::new(&settings(start_collector(Arc::clone(&collected)).await));
    let mut trace = world.session();
    let refused =
        Statement { decided: "deny", effect: StatementEffect::Withheld, ..Statement::default() };
    refused.begin(&mut trace, world.at(2_000_000));
    refused.end(&mut trace, world.at(2_100_000), ("", Some("42501"), 100_000));
    let strange = Statement { id: "s-1-2", ..Statement::default() };
    strange.begin(&mut trace, world.at(3_000_000));
    strange.end(&mut trace, world.at(3_000_010), (SECRET, Some(SECRET), 10));
    // Neither has the first one's waits, nor is it found twice.
    strange.end(&mut trace, world.at(3_000_020), ("SELECT 1", None, 10));
    world.exporter.shut_down().await;
    let spans = spans(&collected);
    let names: Vec<_> = spans.iter().map(|span| span.name.as_str()).collect();
    assert_eq!(names, ["shop", "shop", "database"], "nothing ran of what was refused");
    assert_eq!(attr_value(&spans[0], "db.response.status_code").as_deref(), Some("42501"));
    assert_eq!(attr_value(&spans[0], "error.type").as_deref(), Some("42501"));
    assert_eq!(spans[0].status.as_ref().map(|status| status.code), Some(2));
    assert_eq!(attr_value(&spans[1], "error.type").as_deref(), Some("_OTHER"));
    assert_eq!(attr_value(&spans[1], "db.response.status_code"), None);
    assert!(!contains_text(&collected.requests.lock(), SECRET));
    assert_ne!(spans[0].trace_id, spans[1].trace_id, "each has a trace of its own");
}

#[tokio::test]
async fn login_span_has_a_child_span_for_each_step() {
    let collected = Arc::new(Collected::default());
    let world = World::new(&settings(start_collector(Arc::clone(&collected)).await));
    let client = SocketAddr::from(([192, 0, 2, 7], 50_000));
    world.at(1_000_000);
    let mut login = LoginTrace::begin(Some(&world.telemetry), client, DatabaseEngine::Postgresql);
    for (at, step) in [
        (1_002_000, LoginTraceStep::Tls),
        (1_010_000, LoginTraceStep::Authentication),
        (1_030_000, LoginTraceStep::Connection),
    ] {
        world.at(at);
        login.finish_step(step);
    }
    world.at(1_031_000);
    login.finish_successful_login(&profile(), "token", true);
    login.finish_refused_login(SqlState("28000"), true);
    let mut refused = LoginTrace::begin(Some(&world.telemetry), client, DatabaseEngine::Postgresql);
    refused.finish_refused_login(SqlState("28P01"), false);
    let mut off = LoginTrace::begin(None, client, DatabaseEngine::Postgresql);
    off.finish_step(LoginTraceStep::Tls);
    off.finish_successful_login(&profile(), "token", true);
    world.exporter.shut_down().await;
    let spans = spans(&collected);
    let seen: Vec<_> = spans.iter().map(|s| (s.name.as_str(), span_micros(s))).collect();
    assert_eq!(
        seen,
        [
            ("login", (1_000_000, 1_031_000)),
            ("tls", (1_000_000, 1_002_000)),
            ("authenticate", (1_002_000, 1_010_000)),
            ("wait for connection", (1_010_000, 1_030_000)),
            ("login", (1_031_000, 1_031_000)),
        ]
    );
    assert_eq!(attr_value(&spans[0], "writ.authentication").as_deref(), Some("token"));
    assert_eq!(attr_value(&spans[0], "writ.principal").as_deref(), Some("agent:copilot"));
    assert_eq!(attr_value(&spans[4], "db.response.status_code").as_deref(), Some("28P01"));
    assert_eq!(attr_value(&spans[4], "client.address").as_deref(), Some("192.0.2.7"));
    assert!(!contains_text(&collected.requests.lock(), SECRET));
}

#[tokio::test]
async fn spans_omit_principals_and_addresses_when_identities_are_disabled() {
    let collected = Arc::new(Collected::default());
    let address = start_collector(Arc::clone(&collected)).await;
    let world = World::new(&TracingSettings { include_identities: false, ..settings(address) });
    let mut trace = world.session();
    let statement = Statement::default();
    statement.begin(&mut trace, world.at(2_000_000));
    statement.end(&mut trace, world.at(2_000_010), ("SELECT 1", None, 10));
    let mut login = LoginTrace::begin(
        Some(&world.telemetry),
        ([192, 0, 2, 7], 1).into(),
        DatabaseEngine::Postgresql,
    );
    login.finish_successful_login(&profile(), "token", true);
    world.exporter.shut_down().await;
    assert_eq!(spans(&collected).len(), 3);
    let requests = collected.requests.lock();
    for who in ["copilot", "dana", "192.0.2.7"] {
        assert!(!contains_text(&requests, who), "{who}");
    }
    assert!(contains_text(&requests, "s-1-1") && contains_text(&requests, "edge-1"), "control");
}

#[tokio::test]
async fn unsampled_statements_are_not_exported() {
    let collected = Arc::new(Collected::default());
    let address = start_collector(Arc::clone(&collected)).await;
    let sampler = Sampler::ParentBased(Box::new(Sampler::AlwaysOff));
    let world = World::new(&TracingSettings { sampler, ..settings(address) });
    let mut trace = world.session();
    let kept = format!("SELECT 1 /*traceparent='{PARENT}'*/");
    let not_kept = kept.replace("-01'", "-00'");
    for (id, text) in [("s-1-1", "SELECT 1"), ("s-1-2", &kept), ("s-1-3", &not_kept)] {
        let statement = Statement { id, text, ..Statement::default() };
        statement.begin(&mut trace, world.at(2_000_000));
        statement.end(&mut trace, world.at(2_000_010), ("SELECT 1", None, 10));
    }
    world.exporter.shut_down().await;
    let spans = spans(&collected);
    let ids: Vec<_> =
        spans.iter().filter_map(|span| attr_value(span, "writ.statement.id")).collect();
    assert_eq!(ids, ["s-1-2"], "the client keeps its trace");
    assert_eq!(world.metrics.spans_dropped.get(), 0);
}

#[tokio::test]
async fn export_retries_a_busy_collector_and_drops_spans_if_it_is_down() {
    let collected = Arc::new(Collected { rejected: 1, ..Collected::default() });
    collected.refusals.store(2, Ordering::Relaxed);
    let address = start_collector(Arc::clone(&collected)).await;
    let headers = vec![("api-key".to_owned(), writ_model::Secret::new("k-1".to_owned()))];
    let world = World::new(&TracingSettings { headers, ..settings(address) });
    let mut trace = world.session();
    let statement = Statement::default();
    statement.begin(&mut trace, world.at(2_000_000));
    statement.end(&mut trace, world.at(2_000_010), ("SELECT 1", None, 10));
    world.exporter.shut_down().await;
    assert_eq!(spans(&collected).len(), 2);
    assert_eq!(*collected.keys.lock(), ["k-1"]);
    let counted = (world.metrics.spans_exported.get(), world.metrics.spans_dropped.get());
    assert_eq!(counted, (1, 1), "one was rejected");

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let away = listener.local_addr().expect("an address");
    drop(listener);
    let world = World::new(&settings(away));
    let mut trace = world.session();
    statement.begin(&mut trace, world.at(2_000_000));
    statement.end(&mut trace, world.at(2_000_010), ("SELECT 1", None, 10));
    tokio::time::timeout(PATIENCE, world.exporter.shut_down()).await.expect("it ends");
    let counted = (world.metrics.spans_exported.get(), world.metrics.spans_dropped.get());
    assert_eq!(counted, (0, 2));
}

#[tokio::test]
async fn alone_full_span_queue_drops_and_counts_spans_without_blocking() {
    // Accepts, and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = silent.local_addr().expect("an address");
    let world = World::new(&settings(address));
    let mut trace = world.session();
    let statement = Statement::default();
    let more = EXPORT_QUEUE_MAX as u64 + 10;
    // Nothing else runs on this thread meanwhile: nothing is taken from the queue.
    for at in 0..more {
        let at = 2_000_000 + i64::try_from(at).expect("small");
        statement.begin(&mut trace, world.at(at));
        statement.end(&mut trace, world.at(at), ("SELECT 1", None, 0));
    }
    assert_eq!(world.metrics.spans_dropped.get(), 20, "ten statements of two spans each");
    let began = std::time::Instant::now();
    tokio::time::timeout(PATIENCE, world.exporter.shut_down()).await.expect("it ends");
    assert!(began.elapsed() < FLUSH_WAIT_MAX + Duration::from_secs(2));
}
