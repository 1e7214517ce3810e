//! The state machine of a session. Each command passes through three phases: it is read (`commands`), admitted
//! (`admission`), and exchanged with the server (`exchange`).

mod admission;
mod answers;
mod closing;
mod commands;
mod exchange;
mod masked_values;
mod measurement;
mod own_statements;
mod queries;
mod replies;
mod retry;
mod view_check;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::BytesMut;
use writ_audit::SessionProfile;
use writ_enforcement::throttle::rate_limit::TokenBucket;
use writ_enforcement::{
    DecisionVersion, DiagnosticMessage, Enforcer, RequestDetails, RunningStatement,
};
use writ_model::facts::measurement::WriteMeasurement;
use writ_model::{ColumnRef, Timestamp};
use writ_mysql::NameScope;

pub use self::closing::{CancelCause, is_doing_long_work};
use self::exchange::{Exchange, SessionFailure};
use self::queries::QuerySplitter;
pub use self::view_check::CatalogCheck;
use self::view_check::ViewCheck;
use crate::gate::MysqlGate;
use crate::gate::decision::MysqlDecision;
use crate::outbox::{MysqlEffect, MysqlStep};
use crate::settings::ReaderSettings;
use crate::wire::error::ErrorPacket;
use crate::wire::handshake::{LoginRequest, capability};
use crate::wire::packet::{PACKET_BYTES_MAX, put_packet};
use crate::wire::parameters::{BoundValues, ParameterState};

type Run = RunningStatement<MysqlDecision>;

/// A decision, and the version of the inputs that it is valid for.
#[derive(Debug, Clone)]
struct VersionedDecision {
    version: DecisionVersion,
    decision: Arc<MysqlDecision>,
}

/// The command that carries a statement.
#[derive(Debug)]
enum RequestForm {
    Query,
    Prepare,
    /// Runs the prepared statement with this id.
    Execute(u32, BoundValues),
}

/// A client's statement, from its arrival until its reply.
#[derive(Debug)]
struct StatementRequest {
    text: Arc<[u8]>,
    form: RequestForm,
    decided: Option<VersionedDecision>,
    /// What it changed in a run that was rolled back for that reason.
    undone: Option<WriteMeasurement>,
    /// The rows of that run, without the estimated rows of cascades.
    own_rows_undone: u64,
    /// True if that run had an approval for fewer rows.
    has_exceeded_approval: bool,
    /// True once the catalog was read again for its sake.
    has_reloaded: bool,
    /// The data check that has run for it, and whether it found no data.
    data_check: Option<(String, bool)>,
    /// True if earlier statements of the same query have run.
    follows_other_statements: bool,
}

/// Returns the size of the SQL that `session` may analyze next, at most. `input` is the client's unread input.
#[must_use]
pub fn undecided_bytes(session: &MysqlSession, input: &[u8]) -> usize {
    let request_bytes = match &session.phase {
        SessionPhase::Admitting(request) => request.text.len(),
        SessionPhase::Idle
        | SessionPhase::Exchanging(_)
        | SessionPhase::Answering(_)
        | SessionPhase::Ended => 0,
    };
    input.len() + request_bytes + session.queries.waiting_bytes()
}

impl StatementRequest {
    fn new(text: Arc<[u8]>, form: RequestForm) -> Self {
        Self {
            text,
            form,
            decided: None,
            undone: None,
            own_rows_undone: 0,
            has_exceeded_approval: false,
            has_reloaded: false,
            data_check: None,
            follows_other_statements: false,
        }
    }

    fn values(&self) -> Option<&BoundValues> {
        match &self.form {
            RequestForm::Execute(_, values) => Some(values),
            RequestForm::Query | RequestForm::Prepare => None,
        }
    }

    /// Returns the default database of the statement. A prepared one keeps the database that it was
    /// prepared under.
    fn default_database<'s>(
        &self,
        prepared: &'s HashMap<u32, PreparedStatement>,
        names: &'s NameScope,
    ) -> Option<&'s String> {
        let statement = match &self.form {
            RequestForm::Execute(id, _) => prepared.get(id),
            RequestForm::Query | RequestForm::Prepare => None,
        };
        statement.map_or(&names.database, |it| &it.scope.0).as_ref()
    }
}

#[derive(Debug)]
struct PreparedStatement {
    text: Arc<[u8]>,
    /// The decision whose SQL the server has prepared.
    sent: Arc<MysqlDecision>,
    /// The id on the server. It differs from the client's once the edge has prepared the statement again.
    server_id: u32,
    /// The default database and the character set when it was prepared. The server keeps both for it.
    scope: (Option<String>, bool),
    /// True if it was prepared under `ANSI_QUOTES`.
    has_ansi_quotes: bool,
    /// See [`ReaderSettings::parser_settings`].
    parser_settings: [String; 2],
    decided: Option<VersionedDecision>,
    parameters: ParameterState,
}

impl PreparedStatement {
    /// Returns true if the text would have other tokens under `names`. The server prepares a statement again by itself after
    /// DDL, and may then use the session's current settings (E1).
    fn reads_differently_under(&self, names: &NameScope) -> bool {
        let (_, is_latin1) = self.scope;
        (self.has_ansi_quotes != names.has_ansi_quotes && self.text.contains(&b'"'))
            || (is_latin1 != names.is_latin1 && !self.text.is_ascii())
    }
}

enum SessionPhase {
    /// Waiting for a command.
    Idle,
    Admitting(Box<StatementRequest>),
    /// The shell is performing a `KILL` or an edge call.
    Answering(Box<Run>),
    Exchanging(Box<Exchange>),
    Ended,
}

/// The state that the session has on the server.
#[derive(Debug, Default)]
struct ServerSideState {
    settings: ReaderSettings,
    /// The settings at login.
    first_settings: ReaderSettings,
    names: NameScope,
    /// The status flags of the last reply.
    status: u16,
    /// The value of `ROW_COUNT()` after the client's last statement, if the edge's own COMMIT has replaced it.
    replaced_row_count: Option<i64>,
    /// True if the edge's own query came after the client's last one.
    has_own_query: bool,
    /// True from `LOCK TABLES` until `UNLOCK TABLES`.
    has_table_locks: bool,
    /// True once a mask has read its column, so that a warning could quote a value.
    has_read_real_values: bool,
    /// True once stored code may have put a masked value into a warning.
    may_have_signaled_masked_value: bool,
    /// The columns whose real values may be in user variables or temporary tables.
    retained_columns: BTreeSet<ColumnRef>,
    /// The detector tags that were hidden in any statement so far.
    screened_tags: BTreeSet<usize>,
}

/// One client's session.
pub struct MysqlSession {
    gate: MysqlGate,
    enforcer: Enforcer<MysqlDecision, ()>,
    phase: SessionPhase,
    queries: QuerySplitter,
    prepared: HashMap<u32, PreparedStatement>,
    server: ServerSideState,
    /// The sequence number of the next packet to the client.
    sequence: u8,
    latest_request: Option<Box<RequestDetails>>,
    packet_bytes_max: usize,
    /// True if the client expects MariaDB's extended column definitions, whichever connection answers.
    pub has_extended_metadata: bool,
    /// True while the shell reads the catalog or opens a connection.
    waits_for_shell: bool,
    /// The number of cancel requests on their way to the server. One could hit the next statement.
    cancels_in_flight: u32,
    /// The end of a session that waits for the outcome of its last statement.
    closing: Option<Box<SessionFailure>>,
}

impl MysqlSession {
    /// Creates the session of a client that has logged in. `settings` must have passed their check, and `status` has
    /// the server's status flags.
    #[must_use]
    pub fn new(
        gate: MysqlGate,
        profile: SessionProfile,
        settings: ReaderSettings,
        status: u16,
        login: &LoginRequest,
    ) -> Self {
        let mut session = Self {
            enforcer: Enforcer::new(profile, gate.authorization().deployment()),
            gate,
            phase: SessionPhase::Idle,
            queries: QuerySplitter::new(login.capabilities & capability::MULTI_STATEMENTS != 0),
            has_extended_metadata: login.has_extended_metadata,
            prepared: HashMap::new(),
            server: ServerSideState {
                first_settings: settings.clone(),
                status,
                ..ServerSideState::default()
            },
            sequence: 1,
            latest_request: None,
            packet_bytes_max: PACKET_BYTES_MAX,
            waits_for_shell: false,
            cancels_in_flight: 0,
            closing: None,
        };

        session.apply_settings(settings);
        session
    }

    fn apply_settings(&mut self, settings: ReaderSettings) {
        self.server.names.database = settings.database.clone();
        self.server.names.is_latin1 = settings.is_latin1();
        self.server.names.has_ansi_quotes = settings.has_sql_mode("ANSI_QUOTES");
        self.server.names.reads_empty_string_as_null =
            settings.has_sql_mode("EMPTY_STRING_IS_NULL");
        self.server.names.literal_collation.clone_from(&settings.collation);
        self.server.names.skips_foreign_keys = settings.is_off("foreign_key_checks");
        self.server.names.skips_unique_keys = settings.is_off("unique_checks");
        self.server.names.lock_wait_max = self.gate.lock_timeout.map(|it| it.0.div_ceil(1_000));
        self.server.settings = settings;
        self.gate.note_names_changed();
    }

    /// Consumes as much of both inputs as the session can handle now. Call it after every event.
    pub fn advance(
        &mut self,
        from_client: &mut BytesMut,
        from_server: &mut BytesMut,
        cx: &mut MysqlStep<'_>,
    ) {
        while !self.waits_for_shell {
            let has_advanced = match std::mem::replace(&mut self.phase, SessionPhase::Idle) {
                SessionPhase::Idle => self.read_command(from_client, cx),
                SessionPhase::Admitting(request) => self.admit(request, cx),
                SessionPhase::Exchanging(exchange) => {
                    self.advance_exchange(exchange, from_server, cx)
                }
                waiting @ (SessionPhase::Answering(_) | SessionPhase::Ended) => {
                    self.phase = waiting;
                    false
                }
            };
            if !has_advanced {
                return;
            }
        }
    }

    /// Returns the session's identity and origin.
    #[must_use]
    pub fn profile(&self) -> &SessionProfile {
        self.enforcer.recorder.profile()
    }

    /// Returns the session's gate.
    #[must_use]
    pub fn gate(&self) -> &MysqlGate {
        &self.gate
    }

    /// Returns the number of statements decided.
    #[must_use]
    pub fn statement_count(&self) -> u64 {
        self.enforcer.recorder.statement_count()
    }

    /// Applies the principal's statement rate limit.
    pub fn set_rate(&mut self, rate: Option<Arc<TokenBucket>>) {
        self.enforcer.throttle.set_rate(rate);
    }

    /// Makes this the session of the approved script `id`.
    pub fn start_script(&mut self, id: writ_model::ApprovalId) {
        self.enforcer.admission.start_script(id);
    }

    /// Lowers the size limit of the client's packets, while the edge is short of memory.
    pub fn set_packet_size_limit(&mut self, bytes: usize) {
        self.packet_bytes_max = bytes.min(PACKET_BYTES_MAX);
    }

    /// Returns true if the session waits for a command.
    #[must_use]
    pub fn wants_command(&self) -> bool {
        matches!(self.phase, SessionPhase::Idle)
    }

    /// Returns true if the session waits for the server's reply.
    #[must_use]
    pub fn wants_reply(&self) -> bool {
        !self.waits_for_shell && matches!(self.phase, SessionPhase::Exchanging(_))
    }

    /// Returns true if a statement is held for approval.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.enforcer.admission.held().is_some()
    }

    fn running_statement(&self) -> Option<&Run> {
        match &self.phase {
            SessionPhase::Exchanging(exchange) => exchange.run.as_ref(),
            SessionPhase::Answering(run) => Some(run),
            SessionPhase::Idle | SessionPhase::Admitting(_) | SessionPhase::Ended => {
                self.enforcer.admission.statement_awaiting_durability().map(|it| it.1)
            }
        }
    }

    /// Returns true if the statement with this number is admitted and has not finished.
    #[must_use]
    pub fn is_running(&self, number: u64) -> bool {
        self.running_statement().is_some_and(|run| run.number == number)
    }

    /// Returns the sequence number of the record that must be durable before the session continues (E6).
    #[must_use]
    pub fn awaited_record_seq(&self) -> Option<u64> {
        self.enforcer
            .admission
            .statement_awaiting_durability()
            .map(|it| it.0)
            .filter(|seq| !self.enforcer.recorder.is_durable(*seq))
    }

    /// Reports that the journal is durable up to `seq`.
    pub fn on_durable(&mut self, seq: u64) {
        self.enforcer.recorder.on_durable(seq);
    }

    /// Reports the end of a reload of the catalog, or of a check of views.
    pub fn on_catalog_checked(&mut self, check: CatalogCheck) {
        self.waits_for_shell = false;
        if check == CatalogCheck::ViewsUnconfirmed
            && let SessionPhase::Exchanging(exchange) = &mut self.phase
        {
            exchange.view_check = ViewCheck::Failed;
        }
    }

    /// Reports that a timer has elapsed.
    pub fn on_wake(&mut self) {
        self.enforcer.throttle.on_wake();
    }

    fn send_to_client(&mut self, payload: &[u8], cx: &mut MysqlStep<'_>) {
        let before = cx.out.to_client.len();
        put_packet(&mut cx.out.to_client, &mut self.sequence, payload);
        self.enforcer.usage.bytes_to_client += (cx.out.to_client.len() - before) as u64;
    }

    fn send_error(&mut self, error: &DiagnosticMessage, cx: &mut MysqlStep<'_>) {
        self.queries.discard_rest();
        if self.gate.has_local_client() {
            cx.out.effects.push(MysqlEffect::Report(Box::new(error.clone())));
        }
        self.send_to_client(&ErrorPacket::from(error).encode(), cx);
    }

    fn record_outcome(&mut self, run: &Run, is_cancelled: bool, cx: &mut MysqlStep<'_>) {
        self.enforcer.record_outcome_and_charge(
            run,
            is_cancelled,
            self.gate.authorization().accounts(),
            cx.journal,
            cx.now,
        );
    }

    /// Returns policy's decision on the statement of `request`, and caches it there. The decision
    /// of a prepared statement is also cached for its later executions.
    fn decide(&mut self, request: &mut StatementRequest, now: Timestamp) -> Arc<MysqlDecision> {
        // The version changes whenever an input of decisions does, such as policy or the catalog.
        let version = self.gate.version();
        if let Some(decided) = &request.decided
            && decided.version == version
        {
            return Arc::clone(&decided.decision);
        }

        // The server resolves the names in a prepared statement with the default database and the
        // character set that it was prepared under, so the edge must do the same.
        let prepared = match &request.form {
            RequestForm::Execute(id, _) => self.prepared.get_mut(id),
            RequestForm::Query | RequestForm::Prepare => None,
        };
        let prepared_names = prepared.as_ref().map(|prepared| {
            let (database, is_latin1) = prepared.scope.clone();
            let has_ansi_quotes = prepared.has_ansi_quotes;
            NameScope { database, is_latin1, has_ansi_quotes, ..self.server.names.clone() }
        });
        let names = prepared_names.as_ref().unwrap_or(&self.server.names);

        let decision = self.gate.decide(&request.text, names, request.undone.as_ref(), now);
        request.decided = Some(VersionedDecision { version, decision: Arc::clone(&decision) });

        // If this execution was rolled back (`undone`), the decision reflects the rows that it
        // changed. Such a decision does not apply to later executions.
        if request.undone.is_none()
            && let Some(prepared) = prepared
        {
            prepared.decided.clone_from(&request.decided);
        }

        decision
    }
}
