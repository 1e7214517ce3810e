//! Converts a decoded record into the typed columns that SQL and other engines read. The verifier
//! runs the same code on the canonical bytes, so it detects an edited column (L2).

use std::ops::RangeInclusive;

use serde_json::Value;
use writ_audit::bypass_detection::{ServerDatabase, ServerSessions};
use writ_audit::disclosure::{Disclosure, DisclosureSource};
use writ_audit::facts::RecordedFacts;
use writ_audit::lineage::{FlowEnds, FlowRecord};
use writ_audit::record::{
    BindValue, BindValues, ConnectionRefused, ControlEvent, Intent, LakeQuery, Outcome, Record,
    RecordBody, RelationUse, SessionClosed, SessionOpened, SessionProfile, SourceStarted,
    StatementProfile, TextValue,
};
use writ_model::delegation::RUN_ID_PREFIX;
use writ_model::ids::PrincipalId;
use writ_model::time::Timestamp;

/// One column of one relation that a statement used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ColumnAccessRow {
    /// The schema's exact name.
    pub schema_name: String,
    /// The relation's exact name.
    pub relation_name: String,
    /// The column's exact name; empty where the relation was used without naming a column.
    pub column_name: String,
    /// `read` or `write`.
    pub operation: &'static str,
    /// The column's classification tag, if it has one.
    pub tag: Option<String>,
    /// Whether the principal saw it masked.
    pub masked: bool,
}

/// The extracted columns of one record. A field is `None` if it does not apply to the record's
/// kind.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordRow {
    /// The record's index among all records of the lake.
    pub lake_index: i64,
    /// The name of the source that wrote the record.
    pub source: String,
    /// The record's sequence number within its source.
    pub seq: i64,
    /// The record's time according to its source, in microseconds since the Unix epoch.
    pub at: i64,
    /// The record's kind, such as `intent` or `outcome`.
    pub kind: &'static str,
    /// The source's chain hash after this record.
    pub chain: [u8; 32],
    /// The record's canonical bytes.
    pub record: Vec<u8>,
    /// The statement's id, or the idempotency key in an approval event.
    pub statement_id: Option<String>,
    /// The session's id.
    pub session_id: Option<String>,
    /// The principal that connected, ran the query, requested approval or voted.
    pub principal: Option<String>,
    /// The principal's kind.
    pub principal_kind: Option<&'static str>,
    /// The principals that the principal acts for, nearest first and comma-separated.
    pub on_behalf_of: Option<String>,
    /// The delegation under which an agent acts.
    pub delegation_id: Option<String>,
    /// The purpose of that delegation.
    pub purpose: Option<String>,
    /// The ticket references of an approval request, comma-separated.
    pub ticket: Option<String>,
    /// The client's network address.
    pub client_address: Option<String>,
    /// The application name that the client reported.
    pub application_name: Option<String>,
    /// The environment's name.
    pub environment: Option<String>,
    /// The database's name.
    pub database_name: Option<String>,
    /// The PostgreSQL role that the session uses.
    pub database_role: Option<String>,
    /// The statement's SQL, or a placeholder if it is redacted, sealed or too large.
    pub statement_text: Option<String>,
    /// The statement's kinds, comma-separated.
    pub statement_kinds: Option<String>,
    /// The protocol message that carried the statement.
    pub protocol: Option<&'static str>,
    /// The policy decision, or the vote in an approval event.
    pub decision: Option<&'static str>,
    /// The statement's effect: forwarded to the database, or withheld.
    pub effect: Option<&'static str>,
    /// The rules that determined the decision, comma-separated.
    pub rules: Option<String>,
    /// The human-readable reason, or a description of the event.
    pub reason: Option<String>,
    /// The epoch under which the statement was decided or the session started.
    pub epoch: Option<i64>,
    /// The id of the approval request.
    pub approval_id: Option<String>,
    /// The masked columns, as comma-separated `schema.relation.column`.
    pub masked_columns: Option<String>,
    /// The relations read, as comma-separated `schema.relation`.
    pub relations_read: Option<String>,
    /// The relations written, as comma-separated `schema.relation`.
    pub relations_written: Option<String>,
    /// The functions called, as comma-separated `schema.name`.
    pub functions: Option<String>,
    /// The parts that analysis could not resolve, as comma-separated `reason(detail)`.
    pub opaque: Option<String>,
    /// True if the SQL was rewritten to apply masks before it was sent.
    pub rewritten: Option<bool>,
    /// The bind values as a JSON array, or a placeholder if they are redacted or sealed.
    pub bind_values: Option<String>,
    /// The columns that the statement reads or writes.
    pub access: Option<Vec<ColumnAccessRow>>,
    /// The SQLSTATE of a failed statement or a refused connection.
    pub sqlstate: Option<String>,
    /// The number of rows sent to the client or affected.
    pub rows: Option<i64>,
    /// The number of bytes sent to the client for the statement.
    pub bytes: Option<i64>,
    /// The duration of the statement or the session, in microseconds.
    pub duration_us: Option<i64>,
    /// True if the client cancelled the statement or disconnected.
    pub cancelled: Option<bool>,
    /// The server's command tag, such as `DELETE 3`, or empty if there was none.
    pub command_tag: Option<String>,
    /// The measured rows of each table, as JSON.
    pub rows_changed: Option<String>,
    /// The authentication method: `token`, `scram`, `certificate` or `oauth`.
    pub authentication: Option<String>,
    /// True if the client's connection is encrypted.
    pub tls: Option<bool>,
    /// The number of statements decided in the session.
    pub statements: Option<i64>,
    /// The control event's sequence number.
    pub event_seq: Option<i64>,
    /// The control event's kind.
    pub event_kind: Option<String>,
    /// The control event's actor, or the unauthenticated user name of a refused connection.
    pub actor: Option<String>,
    /// The control event's payload or the recorded facts, as JSON.
    pub payload: Option<String>,
    /// The control event's hash, in hexadecimal.
    pub event_hash: Option<String>,
    /// The time when the lake received the record, in microseconds since the Unix epoch.
    pub received_at: Option<i64>,
    /// The hexadecimal digest of the facts that a decision used or that this record holds.
    pub facts: Option<String>,
    /// The expected row count that was an input to the policy decision.
    pub rows_expected: Option<i64>,
    /// The columns of a disclosure.
    pub disclosure: Option<Box<DisclosureColumns>>,
    /// A reading of a server's session counter.
    pub server_sessions: Option<Box<ServerSessions>>,
    /// A flow of sensitive data.
    pub flow: Option<Box<FlowEnds>>,
    /// The labels of a run, as a JSON object.
    pub labels: Option<String>,
}

/// The columns that only a disclosure has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisclosureColumns {
    /// The column that the values came from.
    pub source: DisclosureSource,
    /// The groups, comma-separated.
    pub groups: String,
    /// The number of digests, including erased ones.
    pub value_count: i64,
    /// The digests, comma-separated. `None` if there are none.
    pub digests: Option<String>,
}

/// The range of stored times, 1970 to 2261, in microseconds of Unix time. PostgreSQL, its drivers
/// and the lake's functions support all of it. Other times are clamped, because one such value
/// would fail everyone's queries.
const STORED_TIME_RANGE_US: RangeInclusive<i64> = 0..=9_214_646_399_999_999;
/// The largest stored count of rows, bytes or microseconds. Several thousand of these can be summed
/// without overflow.
const COUNT_MAX: i64 = 1 << 50;

/// Clamps a time to the stored range.
pub(super) fn clamp_time(at: Timestamp) -> i64 {
    at.0.clamp(*STORED_TIME_RANGE_US.start(), *STORED_TIME_RANGE_US.end())
}

/// Clamps a count to the stored range.
pub(super) fn clamp_count(value: u64) -> i64 {
    to_bigint(value).min(COUNT_MAX)
}

/// A number as SQL's bigint; saturates.
pub fn to_bigint(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn describe_source_started(body: &SourceStarted, is_first: bool) -> String {
    let how = match (is_first, body.was_clean_shutdown) {
        (true, _) => "for the first time",
        (false, true) => "after an orderly stop",
        (false, false) => "after a crash",
    };
    format!("writ {} started {how}", body.version)
}

fn comma_separated<T: ToString>(items: impl IntoIterator<Item = T>) -> Option<String> {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    Some(texts.join(","))
}

impl RecordRow {
    /// Extracts the columns of `record`, which has the canonical bytes `bytes` and is at
    /// `lake_index`.
    #[must_use]
    pub fn new(lake_index: u64, record: &Record, bytes: Vec<u8>, chain: &[u8; 32]) -> Self {
        // Every record has these columns.
        let mut row = Self {
            lake_index: to_bigint(lake_index),
            source: record.source.clone(),
            seq: to_bigint(record.seq),
            at: clamp_time(record.at),
            kind: record.body.kind(),
            chain: *chain,
            record: bytes,
            ..Self::default()
        };

        // The other columns depend on the record's kind, and stay empty if they do not apply.
        match &record.body {
            RecordBody::SourceStarted(body) => {
                row.environment = Some(body.environment.clone());
                let is_first_record = record.seq == 1;
                row.reason = Some(describe_source_started(body, is_first_record));
            }
            RecordBody::Gap(body) => row.reason = Some(body.to_string()),
            RecordBody::SessionOpened(body) => row.fill_session_opened(body),
            RecordBody::SessionClosed(body) => row.fill_session_closed(body),
            RecordBody::ConnectionRefused(body) => row.fill_connection_refused(body),
            RecordBody::Intent(body) => row.fill_intent(body),
            RecordBody::Outcome(body) => row.fill_outcome(body),
            RecordBody::ControlEvent(body) => row.fill_control_event(body),
            RecordBody::Question(body) => row.fill_lake_query(body),
            RecordBody::Retention(body) => row.reason = Some(body.to_string()),
            RecordBody::Facts(body) => row.fill_facts(body),
            RecordBody::ServerSessions(body) => {
                row.fill_database_and_reason(&body.database, body);
                row.server_sessions = Some(Box::new(body.clone()));
            }
            RecordBody::Disclosure(body) => row.fill_disclosure(body),
            RecordBody::Flow(body) => row.fill_flow(body),
            RecordBody::ServerRoles(body) => row.fill_database_and_reason(&body.target, body),
        }

        row
    }

    fn fill_database_and_reason(&mut self, place: &ServerDatabase, reason: &impl ToString) {
        self.database_name = Some(place.database.to_string());
        self.environment = Some(place.environment.to_string());
        self.reason = Some(reason.to_string());
    }

    fn fill_principal(&mut self, principal: &PrincipalId) {
        self.principal = Some(principal.to_string());
        self.principal_kind = Some(principal.kind().as_str());
    }

    fn fill_session(&mut self, profile: &SessionProfile) {
        let SessionProfile {
            session,
            principal,
            on_behalf_of,
            client_address,
            application_name,
            database,
            environment,
            database_role,
            delegation,
        } = profile;

        self.delegation_id = delegation.as_ref().map(|it| it.id.to_string());
        self.purpose = delegation.as_ref().map(|it| it.purpose.clone());
        self.fill_principal(principal);
        self.session_id = Some(session.to_string());
        self.on_behalf_of = comma_separated(on_behalf_of);
        self.client_address = Some(client_address.clone());
        self.application_name = Some(application_name.clone());
        self.database_name = Some(database.to_string());
        self.environment = Some(environment.to_string());
        self.database_role = Some(database_role.clone());
    }

    fn fill_session_opened(&mut self, body: &SessionOpened) {
        let SessionOpened { session, authentication, tls, epoch, controls: _ } = body;
        self.fill_session(session);
        self.authentication = Some(authentication.clone());
        self.tls = Some(*tls);
        self.epoch = Some(to_bigint(epoch.0));
    }

    fn fill_session_closed(&mut self, body: &SessionClosed) {
        let SessionClosed { session, reason, statements, duration_us } = body;
        self.session_id = Some(session.to_string());
        self.reason = Some(reason.clone());
        self.statements = Some(clamp_count(*statements));
        self.duration_us = Some(clamp_count(*duration_us));
    }

    fn fill_connection_refused(&mut self, body: &ConnectionRefused) {
        let ConnectionRefused { client_address, user, database, sqlstate, reason } = body;
        self.client_address = Some(client_address.clone());
        // The user is unauthenticated, so it must not look like a principal.
        self.actor = Some(user.clone());
        self.database_name = Some(database.clone());
        self.sqlstate = Some(sqlstate.clone());
        self.reason = Some(reason.clone());
    }

    fn fill_intent(&mut self, body: &Intent) {
        let Intent { statement, session, profile, protocol, effect, approval, binds, inputs } =
            body;
        self.fill_session(session);
        self.statement_id = Some(statement.to_string());
        self.protocol = Some(protocol.as_str());
        self.effect = Some(effect.as_str());
        self.approval_id = approval.as_ref().map(ToString::to_string);
        self.bind_values = format_bind_values(binds);
        self.fill_statement_profile(profile);
        if let Some(inputs) = inputs {
            self.facts = Some(hex::encode(inputs.facts.0));
            self.rows_expected = inputs.rows_expected.map(clamp_count);
        }
    }

    fn fill_disclosure(&mut self, body: &Disclosure) {
        let Disclosure { statement, session, source, value_count, values } = body;
        self.fill_session(session);
        self.statement_id = Some(statement.to_string());
        self.reason = values.possible.map(|it| it.as_str().to_owned());
        self.disclosure = Some(Box::new(DisclosureColumns {
            source: source.clone(),
            groups: source.groups.join(","),
            value_count: clamp_count(*value_count),
            digests: comma_separated(&values.digests).filter(|it| !it.is_empty()),
        }));
    }

    fn fill_flow(&mut self, FlowRecord { statement, session, flow }: &FlowRecord) {
        self.fill_session(session);
        self.statement_id = Some(statement.to_string());
        self.reason = Some(flow.kind.as_str().to_owned());
        self.flow = Some(Box::new(flow.clone()));
    }

    /// Extracts the start or the end of a run from an event about its token. The events of other tokens fill nothing.
    fn fill_run_event(&mut self, payload: &Value) {
        let text = |path: &str| first_text_at(payload, &[path]);
        let id = first_text_at(payload, &["/token/delegation/id", "/id"]);
        if !id.as_ref().is_some_and(|id| id.starts_with(&format!("{RUN_ID_PREFIX}-"))) {
            return;
        }

        self.delegation_id = id;
        self.purpose = text("/token/delegation/job");
        self.principal = text("/token/principal");
        self.environment =
            text("/token/audience").and_then(|it| Some(it.strip_prefix("edge/")?.to_owned()));
        self.labels = payload.pointer("/token/delegation/labels").map(Value::to_string);
        self.reason = payload.pointer("/exit_status").map(Value::to_string);
    }

    fn fill_facts(&mut self, body: &RecordedFacts) {
        self.facts = Some(hex::encode(body.digest().0));
        // Serializing strings and numbers cannot fail.
        self.payload = serde_json::to_string(body).ok();
    }

    /// Fills the columns that describe a statement and the policy's decision on it.
    fn fill_statement_profile(&mut self, profile: &StatementProfile) {
        let StatementProfile {
            text,
            kinds,
            reads,
            writes,
            functions,
            opaque,
            decision,
            rules,
            reason,
            epoch,
            masked_columns,
            rewritten,
        } = profile;

        // These columns hold the result of the statement's analysis.
        self.statement_text = Some(text_or_placeholder(text));
        self.statement_kinds = comma_separated(kinds.iter().map(|kind| kind.as_str()));
        self.relations_read = join_relation_names(reads);
        self.relations_written = join_relation_names(writes);
        self.functions = comma_separated(functions);
        let opaque_parts = opaque.iter().map(|part| format!("{}({})", part.reason, part.detail));
        self.opaque = comma_separated(opaque_parts);

        // These columns hold the decision.
        self.decision = Some(decision.as_str());
        self.rules = comma_separated(rules);
        self.reason = Some(reason.clone());
        self.epoch = Some(to_bigint(epoch.0));
        self.masked_columns = comma_separated(masked_columns);
        self.rewritten = Some(*rewritten);

        // The access list has one entry for each column that is read or written.
        let mut access = Vec::new();
        for relation in reads {
            push_column_accesses(relation, "read", &mut access);
        }
        for relation in writes {
            push_column_accesses(relation, "write", &mut access);
        }
        self.access = Some(access);
    }

    fn fill_outcome(&mut self, body: &Outcome) {
        let Outcome {
            statement,
            sqlstate,
            rows,
            bytes_out,
            duration_us,
            cancelled,
            command_tag,
            rows_changed,
        } = body;
        self.statement_id = Some(statement.to_string());
        self.sqlstate.clone_from(sqlstate);
        self.rows = Some(clamp_count(*rows));
        self.bytes = Some(clamp_count(*bytes_out));
        self.duration_us = Some(clamp_count(*duration_us));
        self.cancelled = Some(*cancelled);
        self.command_tag = Some(command_tag.clone());
        self.rows_changed = (!rows_changed.is_empty()).then(|| rows_changed.clone());
    }

    fn fill_control_event(&mut self, body: &ControlEvent) {
        let ControlEvent { event_seq, kind, actor, payload, hash } = body;
        self.event_seq = Some(to_bigint(*event_seq));
        self.event_kind = Some(kind.clone());
        self.actor = Some(actor.clone());
        self.payload = Some(payload.clone());
        self.event_hash = Some(hex::encode(hash));
        self.reason = body.gap_reason();
        if kind.starts_with(APPROVAL_EVENT_PREFIX)
            && let Ok(payload) = serde_json::from_str::<Value>(payload)
        {
            self.fill_approval_event(&payload);
        }
        if ["token_issued", "token_revoked", "run_ended"].contains(&kind.as_str())
            && let Ok(payload) = serde_json::from_str::<Value>(payload)
        {
            self.fill_run_event(&payload);
        }
    }

    fn fill_lake_query(&mut self, body: &LakeQuery) {
        let LakeQuery { principal, on_behalf_of, client_address, application_name, text, binds } =
            body;
        self.fill_principal(principal);
        self.on_behalf_of = comma_separated(on_behalf_of);
        self.client_address = Some(client_address.clone());
        self.application_name = Some(application_name.clone());
        self.statement_text = Some(text_or_placeholder(text));
        self.bind_values = format_bind_values(binds);
    }

    /// Extracts the request or vote from an approval event. Missing fields stay empty; the payload
    /// column has everything.
    fn fill_approval_event(&mut self, payload: &Value) {
        // The kinds of approval events keep the same fact at different paths.
        let first_text = |paths: &[&str]| first_text_at(payload, paths);
        let text = |path: &str| first_text_at(payload, &[path]);

        self.approval_id = text("/id");
        self.reason = first_text(&["/reason", "/vote/reason", "/request/reason"]);
        self.principal = first_text(&["/request/principal", "/vote/approver"]);
        self.on_behalf_of = joined_texts_at(payload, "/request/on_behalf_of");
        self.delegation_id = text("/request/delegation/id");
        self.purpose = text("/request/delegation/purpose");
        self.ticket = text("/request/ticket");

        // The idempotency key serves as the statement's id.
        self.session_id = first_text(&["/request/session", "/session/session"]);
        self.statement_id = first_text(&["/request/idempotency_key", "/session/idempotency_key"]);
        if self.statement_id.is_none() {
            self.statement_id = text("/key").filter(|key| !key.is_empty());
        }

        self.environment = text("/request/environment");
        self.database_name = text("/request/database");
        self.client_address = first_text(&["/request/client_address", "/session/client_address"]);
        self.application_name =
            first_text(&["/request/application_name", "/session/application_name"]);

        self.statement_text = text("/request/statement_text");
        self.statement_kinds = joined_texts_at(payload, "/request/kinds");
        self.rules = joined_texts_at(payload, "/request/rules");
        self.epoch = payload.pointer("/request/epoch").and_then(Value::as_i64);

        // Only a vote has a decision.
        self.decision = match payload.pointer("/vote/approve").and_then(Value::as_bool) {
            Some(true) => Some("approve"),
            Some(false) => Some("deny"),
            None => None,
        };
    }
}

/// The prefix of all approval event kinds.
const APPROVAL_EVENT_PREFIX: &str = "approval_";

fn join_relation_names(relations: &[RelationUse]) -> Option<String> {
    comma_separated(
        relations.iter().map(|relation| format!("{}.{}", relation.schema, relation.relation)),
    )
}

fn push_column_accesses(
    relation: &RelationUse,
    operation: &'static str,
    out: &mut Vec<ColumnAccessRow>,
) {
    let access = |column_name: &str, tag: Option<String>, masked: bool| ColumnAccessRow {
        schema_name: relation.schema.clone(),
        relation_name: relation.relation.clone(),
        column_name: column_name.to_owned(),
        operation,
        tag,
        masked,
    };
    if relation.columns.is_empty() {
        out.push(access("", None, false));
    }
    for column in &relation.columns {
        let tag = column.tag.as_ref().map(ToString::to_string);
        out.push(access(&column.name, tag, column.masked));
    }
}

fn text_or_placeholder(text: &TextValue) -> String {
    match text {
        TextValue::Clear(text) => text.clone(),
        TextValue::Redacted => "(redacted)".to_owned(),
        TextValue::Sealed(bytes) => format!("(sealed, {} bytes)", bytes.len()),
        TextValue::Digest { sha256, length } => {
            format!("(too large: {length} bytes, SHA-256 {})", hex::encode(sha256))
        }
    }
}

fn format_bind_values(binds: &BindValues) -> Option<String> {
    match binds {
        BindValues::None => None,
        BindValues::Clear(values) => {
            let values = values.iter().map(|value| match value {
                BindValue::Null => Value::Null,
                BindValue::Text(text) => Value::String(text.clone()),
                BindValue::Binary(bytes) => Value::String(format!("\\x{}", hex::encode(bytes))),
            });
            Some(Value::Array(values.collect()).to_string())
        }
        BindValues::Redacted(count) => Some(format!("({count} redacted)")),
        BindValues::Sealed(bytes) => Some(format!("(sealed, {} bytes)", bytes.len())),
    }
}

/// Returns the string at the first of `paths` that has one.
fn first_text_at(payload: &Value, paths: &[&str]) -> Option<String> {
    let text = paths.iter().find_map(|path| payload.pointer(path)?.as_str())?;
    Some(text.to_owned())
}

/// Joins the strings of the array at `path` with commas.
fn joined_texts_at(payload: &Value, path: &str) -> Option<String> {
    let items = payload.pointer(path)?.as_array()?;
    comma_separated(items.iter().filter_map(Value::as_str))
}
