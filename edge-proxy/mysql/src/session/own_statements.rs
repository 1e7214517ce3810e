//! Keeps the edge's own statements out of the values that describe a session's last statement (E10).

use std::borrow::Cow;

use writ_enforcement::{DiagnosticMessage, EngineDecision};
use writ_model::facts::MYSQL_BUILT_IN_SCHEMA;
use writ_model::sqlstate;
use writ_mysql::{ServerVersion, replace_row_count};

use super::measurement::may_need_undo;
use super::{RequestForm, ServerSideState, StatementRequest};
use crate::gate::decision::MysqlDecision;

fn calls(decision: &MysqlDecision, function: &str) -> bool {
    decision.facts.functions.contains(&format!("{MYSQL_BUILT_IN_SCHEMA}.{function}"))
}

impl ServerSideState {
    /// Refuses a statement that would get a wrong result from `ROW_COUNT()` or `FOUND_ROWS()`.
    ///
    /// These functions describe the previous statement, but the edge sends statements of its own
    /// between the client's. Returns the error for the client, or `None` if the results are right.
    pub(super) fn find_overwritten_count(
        &self,
        request: &StatementRequest,
        decision: &MysqlDecision,
    ) -> Option<DiagnosticMessage> {
        let facts = &decision.facts;
        let is_row_count_lost = if self.replaced_row_count.is_some() {
            // The edge has saved the client's count, and can write it into the SQL in place of the
            // call. That works only for a plain query, because the server would keep the text of a
            // prepared statement or a definition, and reuse the number later.
            let is_plain_query = matches!(request.form, RequestForm::Query);
            let is_ddl = !facts.ddl.kinds.is_empty();
            !is_plain_query || is_ddl
        } else {
            // The count is still intact, but is lost if the edge sends a SAVEPOINT first. It does
            // so before a write whose rows it counts and may have to roll back.
            let is_counted = decision.is_measured || decision.policy.limits.needs_output_counting();
            facts.changes_rows() && is_counted && may_need_undo(decision)
        };

        if is_row_count_lost && calls(decision, "row_count") {
            return Some(DiagnosticMessage::error(
                sqlstate::NOT_SUPPORTED,
                "ROW_COUNT() is not known here, because Writ sends its own statements to measure changes",
                "send SET @n = ROW_COUNT() as a plain query first, or use the row count that the driver reports",
            ));
        }

        if self.has_own_query && calls(decision, "found_rows") {
            return Some(DiagnosticMessage::error(
                sqlstate::NOT_SUPPORTED,
                "FOUND_ROWS() is not known, because Writ read the session's settings after the last query",
                "call it directly after the query",
            ));
        }

        None
    }
}

/// Returns the SQL to send. It has `row_count`, if there is one, in place of `ROW_COUNT()`.
pub(super) fn restore_row_count<'d>(
    decision: &'d MysqlDecision,
    row_count: Option<i64>,
    version: ServerVersion,
    is_latin1: bool,
) -> Option<Cow<'d, [u8]>> {
    let sql = decision.forwarded_text();
    match row_count {
        Some(count) if calls(decision, "row_count") => {
            replace_row_count(sql, version, is_latin1, count).map(Cow::Owned)
        }
        Some(_) | None => Some(Cow::Borrowed(sql)),
    }
}
