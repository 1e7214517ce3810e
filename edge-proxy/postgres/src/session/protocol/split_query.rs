//! The progress through a query string whose statements are sent one at a time (E11).
//!
//! PostgreSQL runs a query string as one transaction, unless it has BEGIN or COMMIT. The edge adds its own BEGIN and
//! COMMIT to keep that. The client gets the replies to its own statements, and one ReadyForQuery at the end.

use std::collections::VecDeque;
use std::sync::Arc;

use writ_model::sqlstate::{self, SqlState};
use writ_postgres::{QueryPart, TransactionCommand};

use super::replies::TransactionStatus;
use crate::wire::frame;
use crate::wire::write::ErrorPositions;

/// The SQLSTATE of the warning that a transaction is already in progress.
const ACTIVE_TRANSACTION_SQLSTATE: &[u8] = b"25001";
/// The SQLSTATE of a statement that needs a transaction block.
const NO_TRANSACTION_SQLSTATE: SqlState = SqlState("25P01");

/// The role of one query within a split query string.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QueryRole {
    OwnBegin,
    OwnCommit,
    OwnRollback,
    /// A statement of the client, with the number of characters before it.
    Statement {
        transaction: TransactionCommand,
        offset: usize,
    },
}

/// A query that is being admitted or is running.
#[derive(Debug)]
struct CurrentQuery {
    sql: Arc<str>,
    role: QueryRole,
    /// See [`QueryPart::needs_block`].
    needs_block: bool,
    is_sent: bool,
}

/// A query string that is being run in parts.
#[derive(Debug)]
pub(crate) struct SplitQuery {
    remaining: VecDeque<QueryPart>,
    current: Option<CurrentQuery>,
    /// True while the open transaction is the edge's own.
    has_own_transaction: bool,
    has_failed: bool,
    is_cancelled: bool,
    /// The CommandComplete of the last statement. As in PostgreSQL, it is sent only after the commit.
    withheld_completion: Vec<u8>,
}

impl SplitQuery {
    pub(crate) fn new(parts: Vec<QueryPart>) -> Self {
        Self {
            remaining: parts.into(),
            current: None,
            has_own_transaction: false,
            has_failed: false,
            is_cancelled: false,
            withheld_completion: Vec::new(),
        }
    }

    /// Returns the SQL to send now, or `None` while a query is running.
    pub(crate) fn sql_to_send(&mut self, status: TransactionStatus) -> Option<Arc<str>> {
        if self.current.is_none() {
            self.current = self.take_next_query(status);
        }
        let current = self.current.as_ref().filter(|it| !it.is_sent)?;
        Some(Arc::clone(&current.sql))
    }

    /// Returns the length of the client's next statement that has not been sent.
    pub(crate) fn next_part_bytes(&self) -> usize {
        match &self.current {
            Some(current) if !current.is_sent => current.sql.len(),
            _ => self.remaining.front().map_or(0, |part| part.text.len()),
        }
    }

    fn take_next_query(&mut self, status: TransactionStatus) -> Option<CurrentQuery> {
        let own = |sql: &str, role| {
            Some(CurrentQuery { sql: sql.into(), role, needs_block: false, is_sent: false })
        };
        match self.remaining.front() {
            None if self.has_failed => own("ROLLBACK", QueryRole::OwnRollback),
            None => own("COMMIT", QueryRole::OwnCommit),
            Some(next)
                if status == TransactionStatus::Idle
                    && next.transaction == TransactionCommand::None =>
            {
                own("BEGIN", QueryRole::OwnBegin)
            }
            Some(_) => {
                let QueryPart { text, offset, transaction, needs_block } =
                    self.remaining.pop_front()?;
                let role = QueryRole::Statement { transaction, offset };
                Some(CurrentQuery { sql: text.into(), role, needs_block, is_sent: false })
            }
        }
    }

    fn role(&self) -> Option<QueryRole> {
        self.current.as_ref().map(|it| it.role)
    }

    pub(crate) fn note_sent(&mut self) {
        if let Some(current) = &mut self.current {
            current.is_sent = true;
        }
    }

    /// Makes the next query fail. The server ignores a cancel request that arrives between two parts.
    pub(crate) fn note_cancel(&mut self) {
        self.is_cancelled = true;
    }

    /// Returns the error with which the query to send must fail, if any.
    pub(crate) fn forced_error(&self) -> Option<(SqlState, &'static str)> {
        if self.is_cancelled && !self.has_failed {
            return Some((sqlstate::CANCELLED, "canceling statement due to user request"));
        }

        let lacks_block = self.has_own_transaction && self.current.as_ref()?.needs_block;
        lacks_block.then_some((
            NO_TRANSACTION_SQLSTATE,
            "the statement can only be used in transaction blocks",
        ))
    }

    /// Returns true if the client must not get this CommandComplete now.
    pub(crate) fn withholds_completion(&mut self, message: &[u8]) -> bool {
        let Some(QueryRole::Statement { transaction, .. }) = self.role() else { return true };

        let awaits_commit = self.remaining.is_empty()
            && self.has_own_transaction
            && transaction == TransactionCommand::None;
        if awaits_commit {
            self.withheld_completion.extend_from_slice(message);
        }
        awaits_commit
    }

    /// Returns true for a warning that only the edge's own BEGIN has caused.
    pub(crate) fn hides_notice(&self, body: &[u8]) -> bool {
        self.has_own_transaction
            && frame::error_field(body, b'C') == Some(ACTIVE_TRANSACTION_SQLSTATE)
    }

    /// Turns the position of an error in the current statement into its position in the query string.
    pub(crate) fn position_in_query_string(
        &self,
        error: &[u8],
        in_statement: ErrorPositions,
    ) -> ErrorPositions {
        let Some(QueryRole::Statement { offset, .. }) = self.role() else { return in_statement };
        let position = match in_statement {
            ErrorPositions::At(position) => Some(position),
            ErrorPositions::Kept => frame::error_field(error, b'P')
                .and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok()),
            ErrorPositions::LeftOut => None,
        };
        position.map_or(in_statement, |position| ErrorPositions::At(position + offset))
    }

    /// Notes that the server has finished one part of a query string that the edge sends in parts.
    ///
    /// PostgreSQL runs a query string as one transaction, so the edge adds its own BEGIN and
    /// COMMIT. The last CommandComplete is withheld until that commit. Returns the withheld bytes,
    /// which may be empty, once the whole string is over. Returns `None` while parts remain.
    pub(crate) fn finish_query(
        &mut self,
        has_failed: bool,
        is_in_transaction: bool,
    ) -> Option<Vec<u8>> {
        let role = self.current.take()?.role;

        // Decide whether a transaction that is still open is the edge's own, which it must end.
        let owns_transaction = match role {
            QueryRole::OwnBegin => true,
            // The client's BEGIN takes over the transaction.
            QueryRole::Statement { transaction: TransactionCommand::Begin, .. } if !has_failed => {
                false
            }
            QueryRole::Statement { .. } | QueryRole::OwnCommit => self.has_own_transaction,
            // The edge does not retry its ROLLBACK, so the client sees any transaction left.
            QueryRole::OwnRollback => false,
        };
        self.has_own_transaction = is_in_transaction && owns_transaction;

        // An error skips the remaining statements, as it does in PostgreSQL.
        if has_failed {
            self.has_failed = true;
            self.remaining.clear();
            self.withheld_completion.clear();
        }

        let is_over = self.remaining.is_empty() && !self.has_own_transaction;
        if !is_over {
            return None;
        }
        Some(std::mem::take(&mut self.withheld_completion))
    }
}
