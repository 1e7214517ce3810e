//! Traces a login: its steps, and whether it resulted in a session.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use writ_audit::SessionProfile;
use writ_model::Timestamp;
use writ_model::config::DatabaseEngine;
use writ_model::sqlstate::SqlState;

use super::spans::{FinishedOperation, LoginSpanData, PhaseKind, TimeInterval, TimedPhase};
use super::{SpanIds, Telemetry};

/// A completed step of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoginTraceStep {
    /// The TLS handshake and the startup message.
    Tls,
    /// Authenticating the client.
    Authentication,
    /// Obtaining a database connection.
    Connection,
}

/// The timing of a login in progress.
pub struct LoginTrace {
    started_at: Instant,
    trace: Option<Box<SampledLogin>>,
}

struct SampledLogin {
    engine: DatabaseEngine,
    telemetry: Telemetry,
    ids: SpanIds,
    client: IpAddr,
    started_at: Timestamp,
    last: Timestamp,
    phases: Vec<TimedPhase>,
}

impl LoginTrace {
    /// Starts timing the login of a client that has just connected.
    #[must_use]
    pub fn begin(
        telemetry: Option<&Telemetry>,
        client: SocketAddr,
        engine: DatabaseEngine,
    ) -> Self {
        let trace = telemetry.and_then(|telemetry| {
            let ids = telemetry.new_span_ids_if_sampled(None)?;
            let now = telemetry.now();
            let telemetry = telemetry.clone();
            let client = client.ip();
            let phases = Vec::new();
            Some(Box::new(SampledLogin {
                engine,
                telemetry,
                ids,
                client,
                started_at: now,
                last: now,
                phases,
            }))
        });
        Self { started_at: Instant::now(), trace }
    }

    /// Returns the time at which the client connected.
    #[must_use]
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Ends `step` and starts the next one.
    pub fn finish_step(&mut self, step: LoginTraceStep) {
        let Some(trace) = &mut self.trace else { return };
        let kind = match step {
            LoginTraceStep::Tls => PhaseKind::Tls,
            LoginTraceStep::Authentication => PhaseKind::Authentication,
            LoginTraceStep::Connection => PhaseKind::Connection,
        };
        let now = trace.telemetry.now();
        trace
            .phases
            .push(TimedPhase { kind, interval: TimeInterval { from: trace.last, to: now } });
        trace.last = now;
    }

    /// Ends the trace of a successful login.
    pub fn finish_successful_login(&mut self, profile: &SessionProfile, method: &str, tls: bool) {
        self.finish_trace(|facts| {
            facts.session = Some(Arc::new(profile.into()));
            facts.method = Some(method.to_owned());
            facts.tls = tls;
        });
    }

    /// Ends the trace of a login that was refused with `code`.
    pub fn finish_refused_login(&mut self, code: SqlState, tls: bool) {
        self.finish_trace(|facts| {
            facts.sqlstate = Some(code.0);
            facts.tls = tls;
        });
    }

    fn finish_trace(&mut self, how: impl FnOnce(&mut LoginSpanData)) {
        let Some(trace) = self.trace.take() else { return };
        let SampledLogin { engine, telemetry, ids, client, started_at, phases, .. } = *trace;
        let interval = TimeInterval { from: started_at, to: telemetry.now() };
        let mut facts = LoginSpanData {
            ids,
            client,
            session: None,
            engine,
            method: None,
            tls: false,
            sqlstate: None,
            interval,
            phases,
        };
        how(&mut facts);
        telemetry.queue_for_export(FinishedOperation::Login(Box::new(facts)));
    }
}
