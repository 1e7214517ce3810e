//! The results of submitting a command.

use writ_control_core::{ChainError, Event, Refusal};
use writ_model::{ApprovalId, Epoch, EventSeq};

/// The result of a successful command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutcome {
    /// The command's events. Empty if the command changed nothing.
    pub events: Vec<Event>,
    /// The last event in the log after the command.
    pub last: EventSeq,
    /// The epoch after the command.
    pub epoch: Epoch,
    /// The request for a second administrator's approval that the command made or found.
    pub awaited_approval: Option<ApprovalId>,
}

/// An error from submitting a command.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SubmitError {
    /// The state machine refused the command.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This node cannot write now.
    #[error("the control plane cannot write now: {0}; try again")]
    Unavailable(String),
    /// The command may or may not have been applied.
    #[error("outcome unknown: {0}; check whether the command was applied before retrying")]
    Unknown(String),
    /// The events could not be added to the hash chain.
    #[error(transparent)]
    Chain(#[from] ChainError),
}

impl CommandOutcome {
    /// Returns the logged expiry of a new invitation or join token. A retried call must report that of its first attempt.
    pub(crate) fn invitation_or_token_expiry(&self) -> Option<writ_model::Timestamp> {
        self.events.iter().find_map(|event| match event {
            Event::InvitationIssued { expires_at, .. }
            | Event::JoinTokenIssued { expires_at, .. } => Some(*expires_at),
            _ => None,
        })
    }
}
