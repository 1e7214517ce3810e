//! The state of the wire protocol: pending replies, prepared statements, partial frames and the encoding.

pub(super) mod client_encoding;
pub(super) mod partial_frames;
pub(super) mod pending;
pub(super) mod prepared_names;
pub(super) mod replies;
pub(super) mod split_query;
pub(crate) mod transaction_block;

use writ_postgres::Charset;

use crate::session::bind_admission::RecordedBinds;
use crate::session::protocol::partial_frames::PartialFrames;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::{ReplyTracker, send_to_client};
use crate::session::protocol::split_query::SplitQuery;
use crate::session::{PostgresUsage, StepContext};
use crate::wire::frame;

/// The state of the wire protocol between one client and its server.
#[derive(Debug)]
pub(crate) struct ProtocolState {
    pub(crate) replies: ReplyTracker,
    pub(crate) prepared: PreparedNames,
    pub(crate) frames: PartialFrames,
    pub(crate) recorded_binds: RecordedBinds,
    /// The query string that is being run in parts, if any.
    pub(crate) split_query: Option<Box<SplitQuery>>,
    /// The client encoding, as last reported by the server or read by a probe.
    pub(crate) charset: Charset,
    /// True if the server's last report said UTF-8. Unlike a probe's result, this is certain whenever the server is idle.
    has_reported_utf8: bool,
}

impl Default for ProtocolState {
    fn default() -> Self {
        Self {
            replies: ReplyTracker::default(),
            prepared: PreparedNames::default(),
            frames: PartialFrames::default(),
            recorded_binds: RecordedBinds::default(),
            split_query: None,
            charset: Charset::UTF8,
            has_reported_utf8: true,
        }
    }
}

impl ProtocolState {
    /// Forwards the message that completes a statement, unless a split query string withholds it.
    #[inline]
    pub(crate) fn send_command_complete(
        &mut self,
        message: &[u8],
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        if !self.split_query.as_mut().is_some_and(|it| it.withholds_completion(message)) {
            send_to_client(usage, message, cx);
        }
    }

    /// Forwards a ReadyForQuery, unless a split query string goes on. `has_failed` is the outcome of its last query.
    #[inline]
    pub(crate) fn send_ready_for_query(
        &mut self,
        message: &[u8],
        has_failed: bool,
        usage: &mut PostgresUsage,
        cx: &mut StepContext<'_>,
    ) {
        if let Some(split) = &mut self.split_query {
            let is_in_transaction = frame::body(message) != b"I";
            let Some(withheld) = split.finish_query(has_failed, is_in_transaction) else { return };
            send_to_client(usage, &withheld, cx);
            self.split_query = None;
        }
        send_to_client(usage, message, cx);
    }
}
