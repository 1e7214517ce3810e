//! Redacts masked values from notifications, notices, errors and reported settings, whose text can
//! come from code in the database. See [`crate::message_redaction`].

use bytes::BytesMut;
use writ_enforcement::DiagnosticMessage;
use writ_model::StatementKind;
use writ_model::sqlstate::SqlState;

use writ_postgres::decision::row_images::is_refusal_of_undo;

use crate::gate::Gate;
use crate::message_redaction::{REDACTION_MARKER, RedactionRules, redact_message, redact_quoted};
use crate::screen::ValueDetector;
use crate::session::ending::SessionEnd;
use crate::session::freshness::FreshnessTracker;
use crate::session::freshness::ddl_race::DdlRaceDetector;
use crate::session::masking::screening::ScreeningState;
use crate::session::protocol::ProtocolState;
use crate::session::protocol::pending::PendingReply;
use crate::session::protocol::replies::{ReplyTracker, send_to_client};
use crate::session::{PostgresEnforcer, PostgresUsage, StepContext};
use crate::wire::frame::{self, field_tag, server_tag};
use crate::wire::write::{self};

/// The reported settings that can hold arbitrary text.
const FREE_TEXT_SETTINGS: [&[u8]; 2] = [b"application_name", b"search_path"];

/// A detector that finds nothing.
struct NoopDetector;

impl ValueDetector for NoopDetector {
    fn tags(&self) -> &[writ_model::Tag] {
        &[]
    }

    fn find(&self, _: &[u8], _: &mut dyn FnMut(usize, std::ops::Range<usize>)) {}
}

/// Returns true if a function, trigger or DO block raised this message. Errors about the client's
/// own COPY or Bind data also have a context, but do not count.
fn is_raised_by_user_code(body: &[u8]) -> bool {
    let field = |name| frame::error_field(body, name).unwrap_or_default();
    let mut context = field(b'W');
    if context.starts_with(b"JSON data, line ") {
        // The JSON parser adds one line, whoever has called it.
        context = context.splitn(2, |it| *it == b'\n').nth(1).unwrap_or_default();
    }

    let of_client = [&b"COPY "[..], b"unnamed portal parameter $", b"portal \""];
    // Code adds its own context line before these.
    let is_clients = of_client.iter().any(|begins| context.starts_with(begins));
    field(b'C').starts_with(b"P0") || !(context.is_empty() || is_clients)
}

/// The message that replaces an error which may quote masked values.
const DETAILS_HIDDEN_MESSAGE: &[u8] = b"the statement failed; the details are hidden because they can contain data that is masked for you";
/// The same for a notice or a warning.
const HIDDEN_NOTICE_MESSAGE: &[u8] =
    b"this message is hidden because it can contain data that is masked for you";
/// The message that replaces the text of stored code that can read masked columns.
const RAISED_TEXT_HIDDEN_MESSAGE: &[u8] =
    b"the message of a trigger or function is hidden because that code can read data that is masked for you";
/// The hint of that message.
const RAISED_TEXT_HIDDEN_HINT: &[u8] =
    b"to see the message, ask an administrator for unmasked access or for the server's log";
/// The SQLSTATEs, or their classes, whose messages are about the session or an object and quote no row.
const SQLSTATES_WITHOUT_ROW_DATA: [&[u8]; 9] =
    [b"00", b"01", b"25", b"40", b"42501", b"42809", b"53", b"55", b"57"];
/// The SQLSTATEs, or their classes, whose messages stay when a mask reads its column. PostgreSQL quotes no value of an
/// expression in them. Rows in constraint violations and the messages of stored code are redacted separately.
const SQLSTATES_WITHOUT_VALUES: [&[u8]; 24] = [
    b"00", b"01", b"08", b"21", b"22001", b"22012", b"23", b"24", b"25", b"26", b"2D", b"34",
    b"40", b"42501", b"42701", b"42803", b"428C9", b"42P10", b"42P18", b"44", b"53", b"55", b"57",
    b"P0",
];

/// The SQLSTATEs of that list whose messages quote a name. Stored code can compute a name from a value.
const SQLSTATES_WITH_NAMES: [&[u8]; 7] = [b"00", b"01", b"08", b"24", b"26", b"34", b"42701"];

/// Returns true if the server itself raised a message inside stored code, which works on real values.
fn is_server_message_of_stored_code(body: &[u8]) -> bool {
    frame::error_field(body, b'R') != Some(b"exec_stmt_raise") && is_raised_by_user_code(body)
}

/// Returns true if stored code chose the text of a message, or the values in it. Such code can choose any SQLSTATE too.
fn is_text_of_stored_code(body: &[u8]) -> bool {
    let field = |name| frame::error_field(body, name).unwrap_or_default();
    let routine = field(b'R');

    // Class P0 has ASSERT, and the errors of INTO STRICT, which can list the query's parameters.
    routine == b"exec_stmt_raise" || routine.starts_with(b"PLy_") || field(b'C').starts_with(b"P0")
}

/// Returns true if stored code wrote a message and can have seen a masked value (E3). No scan finds a value
/// that the code has joined to other text.
fn may_be_raised_with_masked_value(
    gate: &impl Gate,
    body: &[u8],
    replies: &ReplyTracker,
    ddl_race: &DdlRaceDetector,
) -> bool {
    if !is_text_of_stored_code(body) || gate.redaction_rules().is_none() {
        return false;
    }

    let context = String::from_utf8_lossy(frame::error_field(body, b'W').unwrap_or_default());
    let running = replies.pending.front().and_then(PendingReply::running_statement);
    let statement = running.map(|run| &*run.decision.facts);
    if statement.is_some_and(|facts| is_refusal_of_undo(facts, &context)) {
        return false;
    }
    may_reveal_masked_values(gate, replies, ddl_race)
        || gate.may_raise_masked_value(&context, statement)
}

/// Returns the fields of a message that has the severity and the SQLSTATE of `body`, and Writ's own text.
fn replace_text(body: &[u8], message: &[u8], hint: Option<&[u8]>) -> Vec<u8> {
    let field = |name| frame::error_field(body, name).unwrap_or_default();
    let mut fields =
        [b"S", field(b'S'), b"\0V", field(b'V'), b"\0C", field(b'C'), b"\0M", message].concat();

    if let Some(hint) = hint {
        fields.extend_from_slice(b"\0H");
        fields.extend_from_slice(hint);
    }
    fields.extend_from_slice(b"\0\0");
    fields
}

/// Notes that the running statement has declared a cursor.
#[cold]
pub(crate) fn note_declared_cursor(replies: &mut ReplyTracker) {
    let running = replies.pending.front().and_then(PendingReply::running_statement);
    let reads_real_values = running.is_some_and(|run| run.decision.masking.reads_real_values);
    replies.has_cursor_on_real_values |= reads_real_values;
}

/// Returns true if the running statement reads a masked column, or may continue one that does.
fn reads_real_values(gate: &impl Gate, replies: &ReplyTracker) -> bool {
    if replies.has_cursor_on_real_values {
        return true;
    }

    let may_read = || gate.redaction_rules().is_some_and(|rules| rules.may_read_real_values);
    let Some(run) = replies.pending.front().and_then(PendingReply::running_statement) else {
        // A commit computes the rows of a cursor that outlives its transaction.
        return matches!(replies.pending.front(), Some(PendingReply::Sync)) && may_read();
    };

    let kinds = &run.decision.facts.kinds;
    let continues_cursor =
        kinds.contains(&StatementKind::Cursor) || kinds.contains(&StatementKind::Transaction);
    run.decision.masking.reads_real_values || (continues_cursor && may_read())
}

/// Returns true if a message must get Writ's own text, because it could quote a masked value (E3).
fn may_quote_masked_value(
    gate: &impl Gate,
    body: &[u8],
    replies: &ReplyTracker,
    ddl_race: &DdlRaceDetector,
) -> bool {
    let sqlstate = frame::error_field(body, b'C').unwrap_or_default();
    let is_in = |list: &[&[u8]]| list.iter().any(|code| sqlstate.starts_with(code));
    if may_reveal_masked_values(gate, replies, ddl_race) {
        return !is_in(&SQLSTATES_WITHOUT_ROW_DATA);
    }

    if is_server_message_of_stored_code(body)
        && (sqlstate.starts_with(b"22") || !is_about_submitted_code(replies))
        && gate.redaction_rules().is_some()
    {
        return !is_in(&SQLSTATES_WITHOUT_VALUES) || is_in(&SQLSTATES_WITH_NAMES);
    }

    // Only the parser reports a position, and it runs before any row is read.
    let is_about_sql = frame::error_field(body, b'P').is_some();
    !is_in(&SQLSTATES_WITHOUT_VALUES) && !is_about_sql && reads_real_values(gate, replies)
}

/// Returns true if a message is about code that the client has sent: an approved DO block, or a new function's body.
fn is_about_submitted_code(replies: &ReplyTracker) -> bool {
    let Some(run) = replies.pending.front().and_then(PendingReply::running_statement) else {
        return false;
    };

    let facts = &run.decision.facts;
    let only_creates_routine = facts.kinds.iter().eq([&StatementKind::Create])
        && !facts.ddl.kinds.is_empty()
        && facts.ddl.kinds.iter().all(|it| it == "function" || it == "procedure");
    facts.kinds.contains(&StatementKind::Do) || only_creates_routine
}

/// Returns true if the running statement may have used real values of masked columns. REFRESH and ANALYZE evaluate
/// stored expressions on them.
fn may_reveal_masked_values(
    gate: &impl Gate,
    replies: &ReplyTracker,
    ddl_race: &DdlRaceDetector,
) -> bool {
    let front = replies.pending.front().and_then(PendingReply::running_statement);
    let maintains =
        front.is_some_and(|run| run.decision.facts.kinds.contains(&StatementKind::Maintenance));
    (maintains || (front.is_some() && ddl_race.has_lost_race)) && gate.has_masked_data()
}

impl ScreeningState {
    /// Forwards a notification. Its payload is redacted, because another session's code may have
    /// built it from rows.
    pub(crate) fn forward_notification(
        &mut self,
        whole: &[u8],
        gate: &mut impl Gate,
        protocol: &ProtocolState,
        freshness: &mut FreshnessTracker,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) -> Result<(), SessionEnd> {
        // Nothing else refreshes the configuration between statements, and a session may listen for
        // days.
        if protocol.replies.pending.is_empty() {
            freshness.refresh_config(gate, enforcer, &protocol.replies, cx.now)?;
        }

        let Some(rules) = gate.redaction_rules() else {
            send_to_client(&mut enforcer.usage, whole, cx);
            return Ok(());
        };

        let mut unread = frame::body(whole);
        let sender_pid = frame::take_array::<4>(&mut unread).unwrap_or_default();
        let channel = frame::take_cstr(&mut unread).unwrap_or_default();
        let payload = frame::take_cstr(&mut unread).unwrap_or_default();
        let Some(redacted) = redact_bytes(gate, payload, &rules, protocol) else {
            send_to_client(&mut enforcer.usage, whole, cx);
            return Ok(());
        };

        // The first redaction in a session comes with a notice that explains it.
        if !self.sent_mask_notice {
            self.sent_mask_notice = true;
            let len_before = cx.out.to_client.len();
            cx.out.send_diagnostic(&redaction_notice(), protocol.charset, server_tag::NOTICE);
            enforcer.usage.bytes_to_client += (cx.out.to_client.len() - len_before) as u64;
        }

        send_frame_parts(
            &mut enforcer.usage,
            server_tag::NOTIFICATION,
            &[&sender_pid, channel, b"\0", &redacted, b"\0"],
            cx,
        );
        Ok(())
    }
}

/// Forwards a notice, redacted if necessary.
pub(crate) fn forward_notice(
    gate: &impl Gate,
    whole: &[u8],
    body: &[u8],
    protocol: &ProtocolState,
    ddl_race: &DdlRaceDetector,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) {
    // These can print plans with the values of a row, and what VERBOSE would.
    let is_debug = matches!(frame::error_field(body, b'V'), Some(b"DEBUG" | b"LOG"));
    if is_debug && gate.has_masked_data() {
        return;
    }
    match redact_diagnostic_fields(gate, body, protocol, ddl_race) {
        None => send_to_client(usage, whole, cx),
        Some(fields) => send_frame_parts(usage, b'N', &[&fields], cx),
    }
}

/// Returns the redacted fields of an error or notice, or `None` if they need no redaction.
pub(crate) fn redact_diagnostic_fields(
    gate: &impl Gate,
    body: &[u8],
    protocol: &ProtocolState,
    ddl_race: &DdlRaceDetector,
) -> Option<Vec<u8>> {
    let field = |name| frame::error_field(body, name).unwrap_or_default();

    // If the text may contain the real value of a masked column, all of it is replaced.
    if may_be_raised_with_masked_value(gate, body, &protocol.replies, ddl_race) {
        return Some(replace_text(body, RAISED_TEXT_HIDDEN_MESSAGE, Some(RAISED_TEXT_HIDDEN_HINT)));
    }
    if may_quote_masked_value(gate, body, &protocol.replies, ddl_race) {
        let is_notice = matches!(field(field_tag::SEVERITY), b"NOTICE" | b"WARNING");
        let message = if is_notice { HIDDEN_NOTICE_MESSAGE } else { DETAILS_HIDDEN_MESSAGE };
        return Some(replace_text(body, message, None));
    }

    if !needs_field_redaction(body, &protocol.replies) {
        return None;
    }
    let rules = gate.redaction_rules()?;
    redact_each_field(gate, body, &rules, protocol)
}

/// Returns true if user code raised the message, or if it is a data error of a screened statement.
/// Such an error can quote a value that screening would hide in a result.
#[inline]
fn needs_field_redaction(body: &[u8], replies: &ReplyTracker) -> bool {
    // Class 22 has the data exceptions.
    let sqlstate = frame::error_field(body, field_tag::SQLSTATE).unwrap_or_default();
    let is_data_error = sqlstate.starts_with(b"22");
    is_raised_by_user_code(body) || (is_data_error && is_running_statement_screened(replies))
}

/// Returns the `body` of an error or notice with its possibly sensitive values redacted, or `None`
/// if no field needs redaction.
///
/// Stored code, such as a function or trigger, works on unmasked values, so its messages can quote
/// data that the client may not see.
#[inline]
fn redact_each_field(
    gate: &impl Gate,
    body: &[u8],
    rules: &RedactionRules,
    protocol: &ProtocolState,
) -> Option<Vec<u8>> {
    let field = |name| frame::error_field(body, name).unwrap_or_default();

    // When the server itself reports an error inside stored code, it can quote the values that the
    // code used. SQLSTATE class P0 is excluded: it has PL/pgSQL's own errors, as from RAISE.
    let is_plpgsql_error = field(field_tag::SQLSTATE).starts_with(b"P0");
    let is_from_server = is_server_message_of_stored_code(body) && !is_plpgsql_error;
    // Class 23 is an integrity constraint violation, and 44000 a violated WITH CHECK OPTION.
    let is_constraint_violation = matches!(field(field_tag::SQLSTATE), [b'2', b'3', ..] | b"44000");

    replace_fields(body, |code, value| match code {
        // The detail of a violated constraint or check option has the row that the code built.
        field_tag::DETAIL if is_from_server && is_constraint_violation => {
            Some(REDACTION_MARKER.as_bytes().to_vec())
        }
        // These fields quote the code's SQL. Dynamic SQL can have a value even in a name, so only
        // the lines that give a function and a line number are kept.
        field_tag::CONTEXT | field_tag::INTERNAL_QUERY
            if has_dynamic_sql(field(field_tag::CONTEXT)) || is_from_server =>
        {
            rewrite_in_client_encoding(protocol, value, |text| Some(keep_function_lines(text)))
        }
        // Other SQL can have values in its literals.
        field_tag::CONTEXT | field_tag::INTERNAL_QUERY => {
            rewrite_in_client_encoding(protocol, value, |text| redact_quoted(text, '\''))
        }
        // Code can put any text in these fields, even in those meant for names, so each is searched
        // for sensitive values.
        field_tag::MESSAGE
        | field_tag::DETAIL
        | field_tag::HINT
        | field_tag::SCHEMA
        | field_tag::TABLE
        | field_tag::COLUMN
        | field_tag::DATA_TYPE
        | field_tag::CONSTRAINT => redact_bytes(gate, value, rules, protocol),
        _ => None,
    })
}

/// Copies the fields of an error or notice, with the values that `replacement_for` returns in place
/// of the original ones. Returns `None` if no field was replaced.
#[inline]
fn replace_fields(
    body: &[u8],
    replacement_for: impl Fn(u8, &[u8]) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    // Each field is a type code and a null-terminated value. A zero code ends the list.
    let mut unread = body;
    let mut out = Vec::with_capacity(body.len());
    let mut is_changed = false;
    while let Some([code]) = frame::take_array(&mut unread)
        && code != 0
    {
        let Some(value) = frame::take_cstr(&mut unread) else { break };
        let replacement = replacement_for(code, value);
        is_changed |= replacement.is_some();
        out.push(code);
        out.extend_from_slice(replacement.as_deref().unwrap_or(value));
        out.push(0);
    }

    out.push(0);
    is_changed.then_some(out)
}

fn has_dynamic_sql(context: &[u8]) -> bool {
    let endings = [&b"at EXECUTE"[..], b"over EXECUTE statement", b"at OPEN", b"at RETURN QUERY"];
    context.split(|it| *it == b'\n').any(|line| endings.iter().any(|it| line.ends_with(it)))
}

/// Returns the lines of a context that name a function and a line number.
fn keep_function_lines(context: &str) -> String {
    let lines: Vec<&str> =
        context.lines().filter(|it| it.starts_with("PL/pgSQL function ")).collect();
    lines.join("\n")
}

fn is_running_statement_screened(replies: &ReplyTracker) -> bool {
    let front = replies.pending.front().and_then(PendingReply::running_statement);
    front.is_some_and(|run| run.decision.screening.is_some())
}

/// Returns the redacted value of a reported setting, or `None` if it needs no redaction. A
/// value that the client sets itself is not redacted.
pub(crate) fn redact_setting(
    gate: &impl Gate,
    name: &[u8],
    value: &[u8],
    protocol: &ProtocolState,
) -> Option<Vec<u8>> {
    let own = |settings: &std::collections::BTreeSet<String>| {
        settings.iter().any(|setting| setting.as_bytes() == name)
    };
    let front = protocol.replies.pending.front().and_then(PendingReply::running_statement);
    if !FREE_TEXT_SETTINGS.contains(&name)
        || front.is_none_or(|run| own(&run.decision.facts.settings))
    {
        return None;
    }
    redact_bytes(gate, value, &*gate.redaction_rules()?, protocol)
}

/// Sends the client a message whose body is the concatenation of `parts`.
pub(crate) fn send_frame_parts(
    usage: &mut PostgresUsage,
    tag: u8,
    parts: &[&[u8]],
    cx: &mut StepContext<'_>,
) {
    let start = cx.out.to_client.len();
    let all = |out: &mut BytesMut| parts.iter().for_each(|part| out.extend_from_slice(part));
    write::framed(tag, &mut cx.out.to_client, all);
    usage.bytes_to_client += (cx.out.to_client.len() - start) as u64;
}

fn redact_bytes(
    gate: &impl Gate,
    text: &[u8],
    hidden: &RedactionRules,
    protocol: &ProtocolState,
) -> Option<Vec<u8>> {
    let detect = gate.detector().unwrap_or(&NoopDetector);
    rewrite_in_client_encoding(protocol, text, |text| redact_message(text, hidden, detect))
}

/// Applies `rewrite` to text in the client's encoding. Text that cannot be decoded is redacted
/// entirely.
fn rewrite_in_client_encoding(
    protocol: &ProtocolState,
    text: &[u8],
    rewrite: impl FnOnce(&str) -> Option<String>,
) -> Option<Vec<u8>> {
    let read = protocol.charset.decode(text);
    match read.as_deref().map(std::str::from_utf8) {
        Ok(Ok(text)) => rewrite(text).map(|text| protocol.charset.encode(&text)),
        _ => Some(REDACTION_MARKER.as_bytes().to_vec()),
    }
}

/// Returns the notice about redacted notifications, which is sent once per session.
fn redaction_notice() -> DiagnosticMessage {
    DiagnosticMessage {
        severity: "NOTICE",
        code: SqlState("00000"),
        message: "notifications contain values that are masked for you; they are replaced by ***".into(),
        detail: String::new(),
        hint: "send ids in notifications and read the rows by them, or ask an administrator for unmasked access".into(),
decision: None,    }
}
