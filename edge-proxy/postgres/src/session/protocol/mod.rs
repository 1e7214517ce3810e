//! The state of the wire protocol: pending replies, prepared statements, partial frames and the encoding.

pub(super) mod client_encoding;
pub(super) mod partial_frames;
pub(super) mod pending;
pub(super) mod prepared_names;
pub(super) mod replies;
pub(crate) mod transaction_block;

use writ_sql::Charset;

use crate::session::bind_admission::RecordedBinds;
use crate::session::protocol::partial_frames::PartialFrames;
use crate::session::protocol::prepared_names::PreparedNames;
use crate::session::protocol::replies::ReplyTracker;

/// The state of the wire protocol between one client and its server.
#[derive(Debug)]
pub(crate) struct ProtocolState {
    pub(crate) replies: ReplyTracker,
    pub(crate) prepared: PreparedNames,
    pub(crate) frames: PartialFrames,
    pub(crate) recorded_binds: RecordedBinds,
    /// The client encoding, as last reported by the server.
    pub(crate) charset: Charset,
}

impl Default for ProtocolState {
    fn default() -> Self {
        Self {
            replies: ReplyTracker::default(),
            prepared: PreparedNames::default(),
            frames: PartialFrames::default(),
            recorded_binds: RecordedBinds::default(),
            charset: Charset::UTF8,
        }
    }
}
