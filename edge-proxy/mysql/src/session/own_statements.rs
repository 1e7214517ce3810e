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
    /// Refuses a function that would report the rows of the edge's own statement.
    pub(super) fn find_overwritten_count(
        &self,
        request: &StatementRequest,
        decision: &MysqlDecision,
    ) -> Option<DiagnosticMessage> {
        // The server keeps the text of a prepared statement or a definition.
        let can_restore =
            matches!(request.form, RequestForm::Query) && decision.facts.ddl.kinds.is_empty();

        let follows_own_savepoint = decision.facts.changes_rows()
            && (decision.is_measured || decision.policy.limits.needs_output_counting())
            && may_need_undo(decision);
        let is_row_count_lost =
            if self.replaced_row_count.is_some() { !can_restore } else { follows_own_savepoint };

        let (reason, hint) = if is_row_count_lost && calls(decision, "row_count") {
            (
                "ROW_COUNT() is not known here, because Writ sends its own statements to measure changes",
                "send SET @n = ROW_COUNT() as a plain query first, or use the row count that the driver reports",
            )
        } else if self.has_own_query && calls(decision, "found_rows") {
            (
                "FOUND_ROWS() is not known, because Writ read the session's settings after the last query",
                "call it directly after the query",
            )
        } else {
            return None;
        };
        Some(DiagnosticMessage::error(sqlstate::NOT_SUPPORTED, reason, hint))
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
