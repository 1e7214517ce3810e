//! Numbers a session's statements, and writes their intents and outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;

use smol_str::SmolStr;
use writ_audit::disclosure::DisclosureRef;
use writ_audit::lineage::{FlowEnds, FlowRef};
use writ_audit::{
    BindValueRef, BindValuesRef, EncodedSession, IntentRef, OutcomeRef, ProtocolKind,
    SessionProfile, StatementEffect,
};
use writ_model::{ApprovalId, Timestamp, Verdict};

use crate::decision::{RecordedKeys, StatementDecision};
use crate::diagnostic::DiagnosticMessage;

/// The maximum size of a bind value to record verbatim, in bytes. If any value is larger, only the
/// number of values is recorded.
const RECORDED_BIND_BYTES_MAX: usize = 64 * 1024;

/// The audit spool is full, so the record was not written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JournalFull;

/// An ordered sink for audit records. A written record survives a process crash. A sync
/// also makes it durable on disk.
pub trait Journal {
    /// Writes an intent and returns its sequence number. First writes the facts that it references,
    /// unless they are already written.
    fn write_intent(&mut self, at: Timestamp, intent: &IntentRef<'_>) -> Result<u64, JournalFull>;
    /// Writes an outcome. This cannot fail, because every intent reserves space for its outcome.
    fn write_outcome(&mut self, at: Timestamp, outcome: &OutcomeRef<'_>);
    /// Writes a disclosure. If space is short, a possible disclosure replaces its digests.
    fn write_disclosure(&mut self, at: Timestamp, disclosure: &DisclosureRef<'_>);
    /// Writes a flow of sensitive data, after the intent of its statement. If space is short, a gap record reports its loss.
    fn write_flow(&mut self, at: Timestamp, flow: &FlowRef<'_>);
}

/// The bind values of one execution, in an engine's wire format.
pub trait BindValues: Copy {
    /// Returns the values as received. A grant is bound to these bytes (C4).
    fn as_bytes(&self) -> &[u8];
    /// Returns the number of values.
    fn count(&self) -> u32;
    /// Decodes each value, as text where its type is known.
    fn for_each(&self, visit: impl FnMut(BindValueRef<'_>));
}

/// Encodes the values at the `kept` positions into `buffer`, with a placeholder for each of the others.
fn encode_key_values<'b>(
    values: &impl BindValues,
    kept: &BTreeSet<u32>,
    buffer: &'b mut Vec<u8>,
) -> BindValuesRef<'b> {
    buffer.clear();
    let mut count = 0;

    values.for_each(|value| {
        let is_kept = kept.contains(&count)
            && buffer.len() < RECORDED_BIND_BYTES_MAX
            && match value {
                BindValueRef::Null => true,
                BindValueRef::Text(text) => RecordedKeys::may_keep(text.as_bytes()),
                BindValueRef::Binary(bytes) => RecordedKeys::may_keep(bytes),
            };
        let recorded = if is_kept { value } else { BindValueRef::Text("…") };
        recorded.encode(buffer);
        count += 1;
    });
    BindValuesRef::Clear(count, buffer)
}

/// The values of an engine that has no bind values.
impl BindValues for std::convert::Infallible {
    fn as_bytes(&self) -> &[u8] {
        match *self {}
    }
    fn count(&self) -> u32 {
        match *self {}
    }
    fn for_each(&self, _: impl FnMut(BindValueRef<'_>)) {
        match *self {}
    }
}

/// The fields of an intent that do not come from the decision.
#[derive(Debug)]
pub struct IntentParts<'a, V> {
    /// The statement's number.
    pub number: u64,
    /// The kind of message that carried the statement.
    pub protocol: ProtocolKind,
    /// What the edge does with the statement.
    pub effect: StatementEffect,
    /// The statement's approval request.
    pub approval: Option<&'a ApprovalId>,
    /// The statement's bind values.
    pub values: Option<V>,
    /// See [`crate::EngineDecision::is_masked`].
    pub is_masked: bool,
}

/// The fields of an outcome that the caller of [`StatementRecorder::write_outcome`] determines.
#[derive(Debug)]
pub(crate) struct OutcomeParts<'a> {
    /// The statement's row count, up to the cutoff if there was one.
    pub(crate) rows: u64,
    /// The number of bytes sent to the client.
    pub(crate) bytes_out: u64,
    /// True if the statement was cancelled.
    pub(crate) cancelled: bool,
    /// The command tag, or the rule that reports an exhausted budget.
    pub(crate) command_tag: &'a str,
    /// The measured counts of changed rows, or an empty string if there are none.
    pub(crate) rows_changed: &'a str,
}

/// A statement that admission has recorded, and whose outcome is not written yet.
#[derive(Debug)]
pub struct RunningStatement<D> {
    /// The statement's number in the session.
    pub number: u64,
    /// The time at which it was admitted.
    pub started: Timestamp,
    /// The decision on it.
    pub decision: Arc<D>,
    /// The number of rows that the server has reported.
    pub rows: u64,
    /// The number of rows that the client asked for, or 0 for all.
    pub row_limit: u32,
    /// The SQLSTATE of the server's first error.
    pub sqlstate: Option<String>,
    /// The server's summary of the result.
    pub tag: SmolStr,
    /// The error that the client sees in place of the server's.
    pub refusal: Option<Box<DiagnosticMessage>>,
    /// True if its intent was written, so that it needs an outcome.
    pub(crate) is_recorded: bool,
    /// True if it was refused because its record could not be written, or was not yet durable.
    pub is_refused_for_audit: bool,
    /// True once the edge has asked the server to cancel it for its `@statement_timeout`.
    pub has_timed_out: bool,
}

impl<D> RunningStatement<D> {
    #[inline]
    pub(crate) fn new(number: u64, decision: &Arc<D>, started: Timestamp) -> Self {
        let decision = Arc::clone(decision);
        let tag = SmolStr::default();
        Self {
            number,
            started,
            decision,
            rows: 0,
            row_limit: 0,
            sqlstate: None,
            tag,
            refusal: None,
            is_recorded: true,
            is_refused_for_audit: false,
            has_timed_out: false,
        }
    }

    /// Stores the server's error, unless there was an earlier one.
    pub fn note_error(&mut self, sqlstate: &[u8]) {
        if self.sqlstate.is_none() {
            self.sqlstate = Some(String::from_utf8_lossy(sqlstate).into_owned());
        }
    }

    /// Reports that the server has cancelled the statement. If the edge asked for that, its error says why.
    pub fn note_cancelled_by_server(&mut self) {
        if self.has_timed_out && self.refusal.is_none() {
            self.refusal = Some(Box::new(DiagnosticMessage::error(
                writ_model::sqlstate::CANCELLED,
                "canceling statement due to statement timeout",
                "split the work into shorter statements, or ask an administrator to raise @statement_timeout",
            )));
        }
    }

    /// Stores the summary of one result, which reported this many rows.
    #[inline]
    pub fn note_command_tag(&mut self, tag: &[u8], rows: u64) {
        self.rows = self.rows.saturating_add(rows);
        self.tag = match std::str::from_utf8(tag) {
            Ok(tag) => SmolStr::new(tag),
            Err(_) => SmolStr::new(String::from_utf8_lossy(tag)),
        };
    }

    /// Returns the SQLSTATE that the client got, if the statement failed.
    #[inline]
    #[must_use]
    pub fn error_code(&self) -> Option<&str> {
        self.refusal.as_ref().map(|it| it.code.0).or(self.sqlstate.as_deref())
    }
}

/// Writes a session's audit records to its journal.
#[derive(Debug)]
pub struct StatementRecorder {
    /// Boxed, because it is rarely used.
    profile: Box<SessionProfile>,
    encoded: EncodedSession,
    statement_count: u64,
    /// The sequence number up to which the journal is durable.
    durable_seq: u64,
    /// The sequence number of the last strict intent. Nothing may commit until it is durable.
    pub(crate) last_strict_seq: u64,
    id: StatementIdBuffer,
    /// The encoded bind values. The buffer is reused for every record.
    values: Vec<u8>,
}

impl StatementRecorder {
    pub(crate) fn new(profile: SessionProfile) -> Self {
        let text = format!("{}-", profile.session);
        let id = StatementIdBuffer { prefix_bytes: text.len(), text, number: None };
        Self {
            encoded: EncodedSession::from(&profile),
            profile: Box::new(profile),
            statement_count: 0,
            durable_seq: 0,
            last_strict_seq: 0,
            id,
            values: Vec::new(),
        }
    }

    /// Returns the session's identity and origin.
    #[must_use]
    pub fn profile(&self) -> &SessionProfile {
        &self.profile
    }

    /// Returns the number of statements decided.
    #[must_use]
    pub fn statement_count(&self) -> u64 {
        self.statement_count
    }

    /// Returns true if the record `seq` is known to be durable.
    #[must_use]
    pub fn is_durable(&self, seq: u64) -> bool {
        seq <= self.durable_seq
    }

    /// Reports that the journal is durable up to `seq`.
    pub fn on_durable(&mut self, seq: u64) {
        self.durable_seq = self.durable_seq.max(seq);
    }

    /// Makes later records name `role` as their database role, or the session's own if it is `None`.
    pub fn set_role(&mut self, role: Option<&str>) {
        let database_role = role.unwrap_or(&self.profile.database_role).to_owned();
        self.encoded =
            EncodedSession::from(&SessionProfile { database_role, ..*self.profile.clone() });
    }

    /// Allocates the next statement number.
    #[inline]
    pub fn next_statement_number(&mut self) -> u64 {
        self.statement_count += 1;
        self.statement_count
    }

    pub(crate) fn statement_id(&self, number: u64) -> String {
        format!("{}-{number}", self.profile.session)
    }

    /// Returns the id of a statement, and the session that its records name.
    pub(crate) fn record_keys(&mut self, number: u64) -> (&str, &EncodedSession) {
        (self.id.format(number), &self.encoded)
    }

    /// Writes a statement's intent, which is its audit record from before it runs. Returns the
    /// record's sequence number.
    #[inline]
    pub fn write_intent(
        &mut self,
        decision: &StatementDecision,
        parts: &IntentParts<'_, impl BindValues>,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) -> Result<u64, JournalFull> {
        let key_parameters = decision.recorded_keys.as_deref().map(|keys| &keys.parameters);
        let binds = match &parts.values {
            None => BindValuesRef::None,
            Some(values) if let Some(kept) = key_parameters.filter(|it| !it.is_empty()) => {
                encode_key_values(values, kept, &mut self.values)
            }
            // Of values that are sensitive or too large, only the number is recorded.
            Some(values)
                if decision.redact_binds || values.as_bytes().len() > RECORDED_BIND_BYTES_MAX =>
            {
                BindValuesRef::Redacted(values.count())
            }
            // The values are encoded into a buffer that every record reuses.
            Some(values) => {
                self.values.clear();
                let mut count = 0;
                values.for_each(|value| {
                    count += 1;
                    value.encode(&mut self.values);
                });
                BindValuesRef::Clear(count, &self.values)
            }
        };

        let decision_label = match &decision.policy.verdict {
            Verdict::Allow if parts.is_masked => "mask",
            verdict => verdict.as_str(),
        };
        let intent = IntentRef {
            statement: self.id.format(parts.number),
            session: &self.encoded,
            profile: &decision.profile,
            protocol: parts.protocol,
            effect: parts.effect,
            decision_label,
            epoch: decision.policy.epoch,
            text: &decision.text,
            approval: parts.approval,
            binds,
            inputs: decision.inputs.as_deref(),
        };
        journal.write_intent(now, &intent)
    }

    /// Writes a flow of the statement `number`.
    pub(crate) fn write_flow(
        &mut self,
        number: u64,
        flow: &FlowEnds,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        journal.write_flow(
            now,
            &FlowRef { statement: self.id.format(number), session: &self.encoded, flow },
        );
    }

    /// Writes the audit record of how a statement ended.
    #[inline]
    pub(crate) fn write_outcome<D>(
        &mut self,
        run: &RunningStatement<D>,
        parts: &OutcomeParts<'_>,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        // Without an intent, no space is reserved for an outcome.
        if !run.is_recorded {
            return;
        }

        let outcome = OutcomeRef {
            statement: self.id.format(run.number),
            sqlstate: run.error_code(),
            rows: parts.rows,
            bytes_out: parts.bytes_out,
            duration_us: elapsed_us(run.started, now),
            cancelled: parts.cancelled,
            command_tag: parts.command_tag,
            rows_changed: parts.rows_changed,
        };
        journal.write_outcome(now, &outcome);
    }

    /// Writes the outcome of a dry run. `rows` is the number of rows changed in all tables, if it was measured.
    pub fn write_dry_run_outcome(
        &mut self,
        number: u64,
        started: Timestamp,
        rows: Option<u64>,
        journal: &mut dyn Journal,
        now: Timestamp,
    ) {
        let outcome = OutcomeRef {
            statement: self.id.format(number),
            sqlstate: None,
            rows: rows.unwrap_or(0),
            bytes_out: 0,
            duration_us: elapsed_us(started, now),
            cancelled: rows.is_none(),
            command_tag: "ROLLBACK",
            rows_changed: "",
        };
        journal.write_outcome(now, &outcome);
    }
}

#[inline]
fn elapsed_us(started: Timestamp, now: Timestamp) -> u64 {
    u64::try_from(now.0.saturating_sub(started.0)).unwrap_or(0)
}

/// The id of the last statement. An outcome usually follows its own intent, so the text can be reused.
#[derive(Debug)]
struct StatementIdBuffer {
    text: String,
    prefix_bytes: usize,
    number: Option<u64>,
}

impl StatementIdBuffer {
    #[inline]
    fn format(&mut self, number: u64) -> &str {
        if self.number.replace(number) != Some(number) {
            self.text.truncate(self.prefix_bytes);
            self.text.push_str(itoa::Buffer::new().format(number));
        }
        &self.text
    }
}
