//! Numbers a session's statements and writes their intent records.

use writ_audit::{
    BindValueRef, BindValuesRef, EncodedSession, IntentRef, ProtocolKind, SessionProfile,
    StatementEffect as RecordEffect,
};
use writ_model::{ApprovalId, SessionId};

use super::{RECORDED_BIND_BYTES_MAX, StepContext};
use crate::gate::StatementDecision;
use crate::outbox::JournalFull;
use crate::wire::frame::BindParameters;
use crate::wire::{binary, frame};

/// The fields of an intent that do not come from the `StatementDecision`.
pub(crate) struct IntentParts<'a> {
    pub(crate) protocol: ProtocolKind,
    pub(crate) effect: RecordEffect,
    pub(crate) approval: Option<&'a ApprovalId>,
    pub(crate) bind: Option<BindParameters<'a>>,
}

/// Writes a session's audit records to its journal.
#[derive(Debug)]
pub(crate) struct StatementRecorder {
    /// Boxed, because it is rarely used.
    pub(crate) profile: Box<SessionProfile>,
    encoded: EncodedSession,
    /// The number of statements decided.
    pub(crate) statement_count: u64,
    /// The sequence number up to which the journal is durable.
    pub(crate) durable: u64,
    pub(crate) scratch: RecordBuffers,
}

impl StatementRecorder {
    /// Creates a recorder for the session of `profile`.
    pub(crate) fn new(profile: SessionProfile) -> Self {
        Self {
            encoded: EncodedSession::from(&profile),
            scratch: RecordBuffers::new(&profile.session),
            profile: Box::new(profile),
            statement_count: 0,
            durable: 0,
        }
    }

    /// Makes later records name `role` as their database role, or the session's own if it is `None`.
    pub(crate) fn set_role(&mut self, role: Option<&str>) {
        let database_role = role.unwrap_or(&self.profile.database_role).to_owned();
        self.encoded =
            EncodedSession::from(&SessionProfile { database_role, ..*self.profile.clone() });
    }

    pub(crate) fn statement_id(&self, number: u64) -> String {
        format!("{}-{number}", self.profile.session)
    }

    /// Allocates the next statement number.
    #[inline]
    pub(crate) fn next_number(&mut self) -> u64 {
        self.statement_count += 1;
        self.statement_count
    }

    /// Writes the intent of statement `number`. Returns the record's number.
    #[inline]
    pub(crate) fn write_intent(
        &mut self,
        number: u64,
        decision: &StatementDecision,
        parts: &IntentParts<'_>,
        cx: &mut StepContext<'_>,
    ) -> Result<u64, JournalFull> {
        let scratch = &mut self.scratch;
        scratch.name(number);
        let binds = scratch.encoded.binds(decision.redact_binds, parts.bind);
        let intent = IntentRef {
            statement: &scratch.id,
            session: &self.encoded,
            profile: &decision.profile,
            protocol: parts.protocol,
            effect: parts.effect,
            decided: decision.decided(),
            epoch: decision.policy.epoch,
            text: &decision.text,
            approval: parts.approval,
            binds,
            inputs: decision.inputs.as_deref(),
        };
        cx.journal.intent(cx.now, &intent)
    }
}

/// Buffers that are reused for every record.
#[derive(Debug)]
pub(crate) struct RecordBuffers {
    /// The statement id. It always starts with the session id and a dash.
    pub(crate) id: String,
    prefix_bytes: usize,
    /// The statement number in `id`. An outcome usually follows its own intent, so `id` can be
    /// reused.
    named: Option<u64>,
    encoded: EncodedBinds,
}

#[derive(Debug, Default)]
struct EncodedBinds(Vec<u8>);

impl RecordBuffers {
    /// Creates the buffers for one session.
    pub(crate) fn new(session: &SessionId) -> Self {
        let id = format!("{session}-");
        Self { prefix_bytes: id.len(), id, named: None, encoded: EncodedBinds::default() }
    }

    /// Sets `id` to the id of statement `number`.
    pub(crate) fn name(&mut self, number: u64) {
        if self.named.replace(number) != Some(number) {
            self.id.truncate(self.prefix_bytes);
            self.id.push_str(itoa::Buffer::new().format(number));
        }
    }
}

impl EncodedBinds {
    /// Encodes a Bind message's values for the record.
    fn binds(&mut self, redact: bool, bind: Option<BindParameters<'_>>) -> BindValuesRef<'_> {
        let Some(bound) = bind else { return BindValuesRef::None };
        let tail = bound.tail;
        if redact || tail.len() > RECORDED_BIND_BYTES_MAX {
            let count = frame::walk_values(tail, |_, _| {}).unwrap_or(0);
            return BindValuesRef::Redacted(count);
        }
        self.0.clear();
        let mut count = 0;
        frame::walk_values(tail, |binary, value| {
            let readable = |bytes| binary::text(bound.type_at(count), bytes);
            let readable = value.filter(|_| binary).and_then(readable);
            count += 1;
            let value = match value {
                None => BindValueRef::Null,
                Some(bytes) if binary => match &readable {
                    Some(text) => BindValueRef::Text(text),
                    None => BindValueRef::Binary(bytes),
                },
                Some(bytes) => match std::str::from_utf8(bytes) {
                    Ok(text) => BindValueRef::Text(text),
                    Err(_) => BindValueRef::Binary(bytes),
                },
            };
            value.put(&mut self.0);
        });
        BindValuesRef::Clear(count, &self.0)
    }
}
