//! The ordered queue entries for messages that were forwarded and are not answered yet.

use std::sync::Arc;

use writ_enforcement::DiagnosticMessage;
use writ_model::facts::SessionEffect;

use super::prepared_names::{Portal, PreparedStatement};
use crate::session::StepContext;
use crate::session::protocol::ProtocolState;
use crate::session::running::RunningStatement;

/// A record that reverts a message's assumed effect if the server rejects the message.
#[derive(Debug)]
pub(crate) enum UndoRecord {
    Nothing,
    Statement(Box<[u8]>, Option<Box<PreparedStatement>>),
    Portal(Box<[u8]>, Option<Box<Portal>>),
}

impl UndoRecord {
    /// The portal that the message was about.
    pub(crate) fn portal(&self) -> Option<&[u8]> {
        match self {
            Self::Portal(name, _) => Some(name),
            _ => None,
        }
    }

    /// The statement that the message was about.
    pub(crate) fn statement(&self) -> Option<&[u8]> {
        match self {
            Self::Statement(name, _) => Some(name),
            _ => None,
        }
    }
}

/// One forwarded message.
#[derive(Debug)]
pub(crate) enum PendingReply {
    /// A Query (or a refusal in its place): ends at ReadyForQuery.
    Query(RunningStatement),
    /// A Parse. It has a `RunningStatement` if it stands in for a refused message.
    Parse(UndoRecord, Option<RunningStatement>),
    /// A Parse of a statement that the pooled connection already has. A no-op Close was sent
    /// instead.
    Known(UndoRecord),
    Bind(UndoRecord),
    /// A Describe of a prepared statement, or of a portal if `None`.
    Describe(Option<Box<DescribeTarget>>),
    Close(UndoRecord),
    Execute(RunningStatement),
    Sync,
    /// A probe message, whose replies are hidden from the client. `last` marks the end of the
    /// probe.
    Own {
        last: bool,
    },
    /// The Sync of a probe.
    OwnSync,
    /// The edge's own BEGIN, COMMIT or ROLLBACK around a statement.
    Wrap(RunningStatement),
    /// The edge's own Parse or Close before a Bind, which prepares a statement again under a new
    /// configuration.
    Renewal(UndoRecord),
    /// The edge's own Describe before an Execute whose rows are screened or indexed.
    Description,
}

/// A prepared statement that the client has asked to describe.
#[derive(Debug)]
pub(crate) struct DescribeTarget {
    pub(crate) name: Box<[u8]>,
    /// The types that it was parsed with. The name may refer to another statement by the time of
    /// the reply.
    pub(crate) types: Arc<[u8]>,
}

impl PendingReply {
    /// Returns the statement whose outcome must be recorded, if any.
    #[inline]
    pub(crate) fn into_running(self) -> Option<RunningStatement> {
        match self {
            Self::Query(run) | Self::Execute(run) | Self::Wrap(run) | Self::Parse(_, Some(run)) => {
                Some(run)
            }
            _ => None,
        }
    }

    /// Returns the statement that this message runs, if any.
    pub(crate) fn running_statement(&self) -> Option<&RunningStatement> {
        match self {
            Self::Query(run) | Self::Execute(run) | Self::Wrap(run) => Some(run),
            _ => None,
        }
    }

    /// Returns the number of the statement that this message runs.
    pub(crate) fn statement_number(&self) -> Option<u64> {
        self.running_statement().map(|run| run.number)
    }

    /// Returns the error that replaces the server's error, if this message is a refusal.
    pub(crate) fn refusal(&self) -> Option<&DiagnosticMessage> {
        match self {
            Self::Query(run) | Self::Execute(run) | Self::Parse(_, Some(run)) => {
                run.refusal.as_deref()
            }
            _ => None,
        }
    }

    /// Records that the server rejected this message. Even a failed Parse drops the previous
    /// unnamed statement, so it is not restored.
    pub(crate) fn note_server_rejection(&mut self) {
        if let Self::Parse(UndoRecord::Statement(name, before), _) = self
            && name.is_empty()
        {
            *before = None;
        }
    }

    /// Returns true if this message may end the transaction and so drop all portals.
    pub(crate) fn may_end_portals(&self) -> bool {
        let ends = |run: &RunningStatement| {
            run.decision.facts.session.contains(&SessionEffect::TransactionEnd)
        };
        matches!(self, Self::Sync | Self::Query(_)) || self.running_statement().is_some_and(ends)
    }

    /// Returns the undo record for the message's assumed effect.
    pub(crate) fn undo_record(&self) -> Option<&UndoRecord> {
        match self {
            Self::Parse(undo, _)
            | Self::Known(undo)
            | Self::Bind(undo)
            | Self::Close(undo)
            | Self::Renewal(undo) => Some(undo),
            _ => None,
        }
    }

    pub(crate) fn undo_record_mut(&mut self) -> Option<&mut UndoRecord> {
        match self {
            Self::Parse(undo, _)
            | Self::Known(undo)
            | Self::Bind(undo)
            | Self::Close(undo)
            | Self::Renewal(undo) => Some(undo),
            _ => None,
        }
    }

    /// Returns true if the replies to this message are hidden from the client.
    pub(crate) fn is_internal(&self) -> bool {
        matches!(
            self,
            Self::Own { .. }
                | Self::OwnSync
                | Self::Renewal(_)
                | Self::Known(_)
                | Self::Wrap(_)
                | Self::Description
        )
    }
}

/// Returns true if the command tag shows that the transaction ended. ROLLBACK TO has the same tag
/// as ROLLBACK, but keeps older portals.
fn ends_transaction(run: &RunningStatement) -> bool {
    let may_be_to = || run.decision.text.windows(2).any(|two| two.eq_ignore_ascii_case(b"to"));
    match run.tag.as_str() {
        "COMMIT" | "PREPARE TRANSACTION" => true,
        "ROLLBACK" => !may_be_to(),
        _ => false,
    }
}

impl ProtocolState {
    /// Returns true if the portal under `name` depends on pending replies, including one that may
    /// end the transaction.
    #[inline]
    pub(crate) fn is_portal_pending(&mut self, name: &[u8], cx: &mut StepContext<'_>) -> bool {
        let sets = |pending: &PendingReply| match pending {
            PendingReply::Bind(undo) | PendingReply::Close(undo) => undo.portal() == Some(name),
            _ => false,
        };
        match self.replies.pending.iter().rposition(sets) {
            Some(at) => self.replies.awaits_reply_dropping_portals(at, cx),
            None => {
                self.prepared.portals.get(name).is_some()
                    && self.replies.awaits_reply_dropping_portals(0, cx)
            }
        }
    }

    /// Drops all portals if a completed Execute ended their transaction.
    #[inline]
    pub(crate) fn drop_portals_if_tx_ended(&mut self, run: &RunningStatement) {
        let facts = &run.decision.facts;
        if facts.session.contains(&SessionEffect::TransactionEnd) && ends_transaction(run) {
            self.prepared.forget_portals(&mut self.replies.pending);
        }
    }
}
