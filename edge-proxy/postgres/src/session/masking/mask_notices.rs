//! Notices that tell the client when a statement writes back, stores or computes on masked values
//! (docs/concepts/masking.md).

use writ_enforcement::DiagnosticMessage;
use writ_model::StatementKind;
use writ_model::sqlstate::{self, SqlState};
use writ_postgres::{
    DOCUMENT_OVERWRITE_ERROR, MASK_INSERT_ERROR, MASK_OVERWRITE_ERROR, MASKED_KEY_ERROR,
    MaskWriteBack,
};

use crate::gate::{Gate, PostgresDecision};
use crate::session::masking::MaskingState;
use crate::session::protocol::ProtocolState;
use crate::session::{PostgresEnforcer, PostgresUsage, Session, StepContext};
use crate::wire::frame;

/// The substring that identifies a mask whose text differs from row to row.
const MASK_SUBSTRING: &str = "****";
/// The `application_name` of pg_dump.
const PG_DUMP_APPLICATION_NAME: &str = "pg_dump";
/// The maximum number of columns named in a notice.
const NOTICE_COLUMNS_MAX: usize = 8;

impl WrittenBackValues<'_> {
    fn is_assigned_value_a_mask(&self, back: &MaskWriteBack) -> bool {
        let Some(number) = back.parameter else { return true };
        let at = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
        let Some(Some(value)) = at.and_then(|at| self.0.get(at)) else { return false };
        let Ok(value) = std::str::from_utf8(value) else { return false };
        match &back.mask {
            Some(mask) => value == mask,
            None => value.contains(MASK_SUBSTRING),
        }
    }
}

/// The values of a Bind message.
struct WrittenBackValues<'b>(Vec<Option<&'b [u8]>>);

impl<G: Gate> Session<G> {
    /// Warns the client that [`crate::Effect::Stop`] found no session to stop.
    pub fn warn_no_session_to_stop(&mut self, process_id: i32, cx: &mut StepContext<'_>) {
        let notice = DiagnosticMessage {
            severity: "WARNING",
            code: SqlState("01000"),
            message: format!("nothing was stopped: you have no session {process_id} at this edge"),
            detail: String::new(),
            hint: "a DBA can stop other sessions by their pid in pg_stat_activity".into(),
            decision: None,
        };
        send_notice(&self.protocol, &notice, &mut self.enforcer.usage, cx);
    }
}

impl MaskingState {
    /// Sends the notices that explain how masking affects a statement. A mask is the placeholder
    /// that the client sees instead of a sensitive value. `bind` has the formats and values of the
    /// statement's Bind message, if it has one.
    #[inline]
    pub(crate) fn warn_mask_write_back(
        &mut self,
        decision: &PostgresDecision,
        bind: &[u8],
        protocol: &ProtocolState,
        enforcer: &mut PostgresEnforcer,
        cx: &mut StepContext<'_>,
    ) {
        // Only a statement that was rewritten, or that may write back a mask, gets a notice.
        if decision.rewritten.is_none() && decision.mask_write_backs.is_empty() {
            return;
        }
        // The statement reads masks, so warn if it stores them or computes a result from them.
        if decision.is_rewritten_for_masking() {
            warn_masks_stored(protocol, decision, enforcer, cx);
            self.warn_computed_on_masks(decision, protocol, &mut enforcer.usage, cx);
        }

        // A client that saves a whole row may write back a mask that it was shown. The edge skips
        // such an assignment, so that the real value survives, and names those columns here.
        if decision.mask_write_backs.is_empty() {
            return;
        }
        let unchanged_columns = columns_left_unchanged(decision, bind);
        if unchanged_columns.is_empty() {
            return;
        }

        let notice = DiagnosticMessage {
            severity: "NOTICE",
            code: SqlState("00000"),
            message: format!("left unchanged: {}", unchanged_columns.join(", ")),
            detail: "the new value is the mask that you are shown in place of the real one".into(),
            hint: "omit masked columns, or write a different value to change them".into(),
            decision: None,
        };
        send_notice(protocol, &notice, &mut enforcer.usage, cx);
    }

    /// Warns once per session and column that a result is computed from masks, because
    /// `avg(salary) = 0` looks like an answer.
    fn warn_computed_on_masks(
        &mut self,
        decision: &PostgresDecision,
        protocol: &ProtocolState,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        let Some(columns) = decision.masking.computed_on.as_deref() else { return };
        // Writes already get a notice every time.
        if write_depends_on_masked_values(decision) {
            return;
        }

        for column in columns {
            let warned_columns = &mut self.on_demand.get_or_insert_default().warned_columns;
            if warned_columns.contains(column) {
                continue;
            }
            warned_columns.insert(column.clone());

            let notice = DiagnosticMessage {
                severity: "NOTICE",
                code: SqlState("00000"),
                message: format!(
                    "column {column} is masked: filters, joins and aggregates use the masked values"
                ),
                detail: String::new(),
                hint: "ask an administrator for unmasked access if you need the true result".into(),
                decision: None,
            };
            send_notice(protocol, &notice, usage, cx);
        }
    }
}

/// Sends a notice if a statement writes masks (placeholders for sensitive values) to a table or a
/// dump, or selects the rows to change by them. The user might otherwise take the result for real
/// data. The caller has checked that the statement reads masks.
fn warn_masks_stored(
    protocol: &ProtocolState,
    decision: &PostgresDecision,
    enforcer: &mut PostgresEnforcer,
    cx: &mut StepContext<'_>,
) {
    let is_dump = decision.facts.kinds.contains(&StatementKind::CopyOut)
        && enforcer.recorder.profile().application_name == PG_DUMP_APPLICATION_NAME;
    let (message, hint) = if write_depends_on_masked_values(decision) {
        (
            "the statement operates on masked values, not on the real ones",
            "have someone with unmasked access run it",
        )
    } else if is_dump {
        (
            "the dump contains masked values and cannot be used as a backup",
            "run the dump as a principal with unmasked access",
        )
    } else {
        return;
    };

    // The notice lists the first few sensitive (tagged) columns that the statement only reads.
    let read_columns: Vec<String> = decision
        .touched_columns
        .iter()
        .filter(|column| !column.tag.is_empty() && !column.written)
        .take(NOTICE_COLUMNS_MAX)
        .map(|column| format!("{}.{}.{}", column.schema, column.relation, column.column))
        .collect();
    // In an upsert, `excluded.column` looks like a read of a masked column, but it is the client's
    // own value. If no other such column is read, there is nothing to warn about.
    if decision.facts.rows.upserts && read_columns.is_empty() {
        return;
    }

    let notice = DiagnosticMessage {
        severity: "NOTICE",
        code: SqlState("00000"),
        message: message.into(),
        detail: read_columns.join(", "),
        hint: hint.into(),
        decision: None,
    };
    send_notice(protocol, &notice, &mut enforcer.usage, cx);
}

/// Returns the columns that a statement leaves unchanged because their new value is their mask.
/// `bind` has the statement's formats and values.
#[inline]
fn columns_left_unchanged<'d>(decision: &'d PostgresDecision, bind: &[u8]) -> Vec<&'d str> {
    let mut bind_values = Vec::new();
    frame::for_each_bind_value(bind, |_, value| bind_values.push(value));
    let values = WrittenBackValues(bind_values);
    let written_masks: Vec<&MaskWriteBack> = decision
        .mask_write_backs
        .iter()
        .filter(|write_back| values.is_assigned_value_a_mask(write_back))
        .collect();

    // A mask that is also an ordinary value, such as 0, leaves its column unchanged only if the
    // statement writes other masks too.
    let has_several_masks = written_masks.len() > 1;
    written_masks
        .iter()
        .filter(|write_back| !write_back.is_ordinary_value || has_several_masks)
        .map(|write_back| write_back.column.as_str())
        .collect()
}

fn send_notice(
    protocol: &ProtocolState,
    notice: &DiagnosticMessage,
    usage: &mut PostgresUsage,
    cx: &mut StepContext<'_>,
) {
    let start = cx.out.to_client.len();
    cx.out.send_diagnostic(notice, protocol.charset, b'N');
    usage.bytes_to_client += (cx.out.to_client.len() - start) as u64;
}

/// Returns the error that replaces the server's if it rejected a row that contains masks.
pub(in crate::session) fn masked_row_rejected_error(body: &[u8]) -> Option<DiagnosticMessage> {
    let message = frame::error_field(body, b'M')?;
    let has = |marker: &str| message.windows(marker.len()).any(|part| part == marker.as_bytes());
    if has(MASK_OVERWRITE_ERROR) {
        return Some(DiagnosticMessage::error(
            sqlstate::REFUSED,
            "the statement would overwrite a real value with its mask",
            "leave the masked columns out of the SET list, or supply real values; to store 0, false or NULL, update that column alone, as in SET total = (SELECT 0)",
        ));
    }
    if has(DOCUMENT_OVERWRITE_ERROR) {
        return Some(DiagnosticMessage::error(
            sqlstate::REFUSED,
            "the statement would overwrite a real document with a copy that lacks its masked keys",
            "leave the column out, or change one key of a jsonb column, as in SET settings['beta'] = 'true'; to replace a document on purpose, store 'null' first",
        ));
    }
    if has(MASKED_KEY_ERROR) {
        return Some(DiagnosticMessage::error(
            sqlstate::REFUSED,
            "the statement would give a wrong answer, because a JSON key that it uses is masked in some rows",
            "a harmless key is masked where its value is very long or has an unusual form; select the document to find those rows, and exclude them by their keys, or ask for unmasked access",
        ));
    }
    has(MASK_INSERT_ERROR).then(|| {
        DiagnosticMessage::error(
            sqlstate::REFUSED,
            "cannot insert masked values into a table that holds real values",
            "omit masked columns, supply real values, or ask someone with unmasked access to copy the row",
        )
    })
}

/// Returns true if a statement stores masked values, or uses them to select the rows to change.
pub(crate) fn write_depends_on_masked_values(decision: &PostgresDecision) -> bool {
    use StatementKind as K;
    let stores =
        |kind: &K| matches!(kind, K::Insert | K::Update | K::Delete | K::Merge | K::Create);
    decision.is_rewritten_for_masking()
        && !decision.facts.reads.is_empty()
        && decision.mask_write_backs.is_empty()
        && decision.facts.kinds.iter().any(stores)
}
