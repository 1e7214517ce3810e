//! Traces a login: its steps, and whether it resulted in a session.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use writ_audit::SessionProfile;
use writ_model::Timestamp;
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
    began: Instant,
    trace: Option<Box<SampledLogin>>,
}

struct SampledLogin {
    telemetry: Telemetry,
    place: SpanIds,
    client: IpAddr,
    began: Timestamp,
    last: Timestamp,
    parts: Vec<TimedPhase>,
}

impl LoginTrace {
    /// Starts timing the login of a client that has just connected.
    #[must_use]
    pub fn begin(telemetry: Option<&Telemetry>, client: SocketAddr) -> Self {
        let trace = telemetry.and_then(|telemetry| {
            let place = telemetry.place(None)?;
            let now = telemetry.now();
            let (telemetry, client) = (telemetry.clone(), client.ip());
            let parts = Vec::new();
            Some(Box::new(SampledLogin { telemetry, place, client, began: now, last: now, parts }))
        });
        Self { began: Instant::now(), trace }
    }

    /// Returns the time at which the client connected.
    #[must_use]
    pub fn began(&self) -> Instant {
        self.began
    }

    /// Ends `step` and starts the next one.
    pub fn step(&mut self, step: LoginTraceStep) {
        let Some(trace) = &mut self.trace else { return };
        let what = match step {
            LoginTraceStep::Tls => PhaseKind::Tls,
            LoginTraceStep::Authentication => PhaseKind::Authentication,
            LoginTraceStep::Connection => PhaseKind::Connection,
        };
        let now = trace.telemetry.now();
        trace.parts.push(TimedPhase { what, when: TimeInterval { from: trace.last, to: now } });
        trace.last = now;
    }

    /// Ends the trace of a successful login.
    pub fn opened(&mut self, profile: &SessionProfile, method: &str, tls: bool) {
        self.end(|facts| {
            facts.session = Some(Arc::new(profile.into()));
            facts.method = Some(method.to_owned());
            facts.tls = tls;
        });
    }

    /// Ends the trace of a login that was refused with `code`.
    pub fn refused(&mut self, code: SqlState, tls: bool) {
        self.end(|facts| {
            facts.sqlstate = Some(code.0);
            facts.tls = tls;
        });
    }

    fn end(&mut self, how: impl FnOnce(&mut LoginSpanData)) {
        let Some(trace) = self.trace.take() else { return };
        let SampledLogin { telemetry, place, client, began, parts, .. } = *trace;
        let when = TimeInterval { from: began, to: telemetry.now() };
        let mut facts = LoginSpanData {
            place,
            client,
            session: None,
            method: None,
            tls: false,
            sqlstate: None,
            when,
            parts,
        };
        how(&mut facts);
        telemetry.finish(FinishedOperation::Login(Box::new(facts)));
    }
}
