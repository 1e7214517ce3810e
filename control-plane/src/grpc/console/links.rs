//! The one-time codes that stand for tokens.

use std::collections::HashMap;

use parking_lot::Mutex;
use writ_control_core::EventHash;
use writ_model::{PrincipalId, Secret, Timestamp};

/// An unused sign-in link or OAuth authorization code. It stands for a token.
pub(super) struct PendingLink {
    pub(super) user: PrincipalId,
    pub(super) token: Secret<String>,
    pub(super) token_expires_at: Timestamp,
    pub(super) expires_at: Timestamp,
    /// The digest of the OAuth request that the code is for. Empty for a sign-in link.
    pub(super) oauth_binding: String,
}

/// The unused links, by the hash of their code. Only the leader has them, so a failover voids them.
pub(crate) struct ConsoleLinks {
    /// The URL of this node's console, if it has one.
    pub(super) console_url: Option<String>,
    pub(super) pending: Mutex<HashMap<EventHash, PendingLink>>,
}

impl ConsoleLinks {
    pub(crate) fn new(console_url: Option<String>) -> Self {
        Self { console_url, pending: Mutex::default() }
    }
}
