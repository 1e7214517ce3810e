//! Tracks the server's protocol state: pending replies, the transaction status, and the current
//! series of extended-query messages.

use std::collections::VecDeque;

use super::pending::{PendingReply, UndoRecord};
use crate::session::closing::SeriesProgress;
use crate::session::protocol::transaction_block::BlockChanges;
use crate::session::running::RunningStatement;
use crate::session::{PostgresUsage, StepContext};
use crate::wire::{frame, write};

/// The transaction state that the server last reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionStatus {
    Idle,
    Open,
    Failed,
}

/// The state of COPY FROM STDIN.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyInState {
    No,
    Running,
}

/// The server's protocol state, as of its last reply.
#[derive(Debug)]
pub(crate) struct ReplyTracker {
    /// The forwarded messages that are not answered yet, in order.
    pub(crate) pending: VecDeque<PendingReply>,
    pub(crate) transaction: TransactionStatus,
    pub(crate) block: BlockChanges,
    /// The server ignores everything until Sync.
    pub(crate) skipping_to_sync: bool,
    /// Extended messages were forwarded since the last Sync.
    pub(crate) awaits_sync: bool,
    pub(crate) series: SeriesProgress,
    /// Nothing was forwarded since the last Flush or Sync.
    pub(crate) flushed: bool,
    pub(crate) copy_in: CopyInState,
    /// The open transaction has declared a cursor that reads masked columns. Any statement that commits may compute its rows.
    pub(crate) has_cursor_on_real_values: bool,
}

impl Default for ReplyTracker {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            transaction: TransactionStatus::Idle,
            block: BlockChanges::default(),
            skipping_to_sync: false,
            awaits_sync: false,
            has_cursor_on_real_values: false,
            series: SeriesProgress::default(),
            flushed: true,
            copy_in: CopyInState::No,
        }
    }
}

impl ReplyTracker {
    /// Returns true if no reply is pending, and no transaction or series is open.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.transaction == TransactionStatus::Idle && !self.awaits_sync
    }

    /// Returns true if the server would ignore a message of this type, because its series has failed
    /// or ends in a refusal. Such a message is neither decided nor recorded.
    #[inline]
    pub(crate) fn would_server_skip_message(&self, tag: u8) -> bool {
        if self.skipping_to_sync {
            return !matches!(tag, b'S' | b'X');
        }
        matches!(self.pending.back(), Some(PendingReply::Parse(_, Some(_))))
            && matches!(tag, b'P' | b'B' | b'D' | b'E' | b'C')
    }

    /// Sends Flush if the server may be buffering replies.
    #[inline]
    pub(crate) fn flush(&mut self, cx: &mut StepContext<'_>) {
        if !self.flushed {
            write::empty_frame(b'H', cx.out.control_buffer());
            self.flushed = true;
        }
    }

    /// Returns true if every forwarded message has been answered. Otherwise flushes. A simple query
    /// starts only after this.
    #[inline]
    pub(crate) fn check_all_answered_or_flush(&mut self, cx: &mut StepContext<'_>) -> bool {
        if self.pending.is_empty() {
            return true;
        }
        self.flush(cx);
        false
    }

    /// Records that an extended-query message was forwarded.
    #[inline]
    pub(crate) fn mark_series_open(&mut self) {
        self.awaits_sync = true;
        self.flushed = false;
    }

    /// Records that a Sync or a Query was sent.
    #[inline]
    pub(crate) fn end_series(&mut self) {
        self.awaits_sync = false;
        self.flushed = true;
        self.block.is_open_until_sync = false;
    }

    /// Records a forwarded Query or FunctionCall, which ends the current series. Later messages
    /// start a new series even before it is answered.
    #[inline]
    pub(crate) fn push_query(&mut self, run: RunningStatement) {
        self.pending.push_back(PendingReply::Query(run));
        self.end_series();
    }

    /// Returns true if a statement is in flight, and so may request COPY data or return rows.
    #[inline]
    pub(crate) fn has_statement_in_flight(&self) -> bool {
        let runs = |p: &PendingReply| {
            matches!(p, PendingReply::Query(_) | PendingReply::Execute(_) | PendingReply::Wrap(_))
        };
        self.pending.iter().any(runs)
    }

    /// Returns true if the transaction is known to have failed.
    pub(crate) fn is_transaction_failed(&self) -> bool {
        self.stays_in_failed_block() && !self.is_transaction_status_pending()
    }

    /// Returns true if a message in flight may end the transaction or make it fail.
    pub(crate) fn is_transaction_status_pending(&self) -> bool {
        self.pending.iter().any(|p| matches!(p, PendingReply::Sync | PendingReply::Query(_)))
    }

    /// Returns true if the transaction has failed or its status is not known yet.
    pub(crate) fn may_be_in_failed_transaction(&self) -> bool {
        self.transaction == TransactionStatus::Failed || self.is_transaction_status_pending()
    }

    /// Returns true if a pending message from an earlier series redefines the name (E1).
    ///
    /// The server may reject or skip that message, so only its reply settles the name. A message in
    /// the same series does not count, because a failure also skips everything after it.
    #[inline]
    pub(crate) fn is_name_redefinition_pending(&self, names: impl Fn(&UndoRecord) -> bool) -> bool {
        let sets = |pending: &PendingReply| pending.undo_record().is_some_and(&names);
        let Some(at) = self.pending.iter().rposition(sets) else { return false };
        self.pending.iter().skip(at).any(|pending| matches!(pending, PendingReply::Sync))
    }

    /// Calls `is_name_redefinition_pending` for the name of a prepared statement.
    #[inline]
    pub(crate) fn is_statement_pending(&self, name: &[u8]) -> bool {
        self.is_name_redefinition_pending(|undo| undo.statement() == Some(name))
    }

    /// Returns true if a pending reply decides which statement has this name. Makes sure that the
    /// server sends it.
    pub(crate) fn awaits_statement_definition(
        &mut self,
        name: &str,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let mut running = self.pending.iter().filter_map(PendingReply::running_statement);
        let awaits = running.any(|run| run.decision.facts.prepares.contains(name))
            || self.is_statement_pending(name.as_bytes());
        if awaits {
            self.flush(cx);
        }
        awaits
    }

    /// Returns true if a pending message at index `at` or later may drop portals. Makes sure that
    /// the server sends its reply.
    #[inline]
    pub(crate) fn awaits_reply_dropping_portals(
        &mut self,
        at: usize,
        cx: &mut StepContext<'_>,
    ) -> bool {
        let last = self.pending.iter().skip(at).rfind(|pending| pending.may_end_portals());
        match last {
            None => return false,
            // These messages flush the server's output.
            Some(PendingReply::Sync | PendingReply::Query(_)) => {}
            Some(_) => self.flush(cx),
        }
        true
    }

    /// Removes the pending Syncs when COPY FROM STDIN starts. The server ignores them, so their
    /// series stays open.
    pub(crate) fn drop_syncs_ignored_by_copy(&mut self) {
        let before = self.pending.len();
        self.pending.retain(|pending| !matches!(pending, PendingReply::Sync));
        self.awaits_sync |= before != self.pending.len();
    }
}

#[inline]
pub(crate) fn send_to_client(usage: &mut PostgresUsage, whole: &[u8], cx: &mut StepContext<'_>) {
    usage.bytes_to_client += whole.len() as u64;
    cx.out.to_client.extend_from_slice(whole);
}

/// Returns the command tag in the body of a message of type `tag`. Only CommandComplete has one.
#[inline]
pub(crate) fn command_tag(tag: u8, mut body: &[u8]) -> &[u8] {
    if tag == b'C' { frame::take_cstr(&mut body).unwrap_or_default() } else { b"" }
}

/// Returns the number of changed rows in a command tag.
pub(crate) fn rows_affected(tag: &[u8]) -> u64 {
    let changes = [&b"INSERT "[..], b"UPDATE ", b"DELETE ", b"MERGE ", b"COPY "];
    if changes.iter().any(|word| tag.starts_with(word)) {
        frame::command_tag_row_count(tag)
    } else {
        0
    }
}
