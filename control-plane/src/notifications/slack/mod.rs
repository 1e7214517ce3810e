//! Slack apps: the messages that show requests, and the votes that people cast in them.

mod api;
pub(super) mod blocks;
mod interactions;
mod link_codes;
pub(super) mod posting;
mod request_message;
pub(super) mod socket;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use writ_model::{ChannelName, Timestamp};

pub(super) use self::api::SlackApi;
pub(crate) use self::api::SlackAppTarget;
pub(crate) use self::link_codes::CodeOrigin;

/// The state of all Slack apps that is not in the log.
#[derive(Default)]
pub(crate) struct SlackApps {
    pub(crate) codes: link_codes::LinkCodes,
    clicks: interactions::SeenClicks,
    /// Shared from the posting of a message until the log has it. A click can arrive in between.
    posting: tokio::sync::RwLock<()>,
    /// For each app without a connection, the time since when, and the latest error.
    pub(super) problems: Mutex<BTreeMap<ChannelName, (Timestamp, String)>>,
}
