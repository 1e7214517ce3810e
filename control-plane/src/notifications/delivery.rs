//! The outcome of the attempts to deliver one message.

use std::collections::BTreeMap;
use std::time::Duration;

/// A failed attempt. The texts contain no secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeliveryError {
    /// A later attempt may succeed. The target asked for at least this pause.
    #[error("{0}")]
    Temporary(String, Duration),
    /// The target will never accept this message, but may accept others.
    #[error("{0}")]
    Refused(String),
}

impl From<String> for DeliveryError {
    fn from(problem: String) -> Self {
        Self::Temporary(problem, Duration::ZERO)
    }
}

/// The recipients that need no further attempt, each with the server's refusal if there was one.
pub(super) type FinishedRecipients = BTreeMap<String, Option<String>>;
