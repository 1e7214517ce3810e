//! The names of a change and of one attempt at it.

use std::fmt;

use writ_model::crypto::Sha256;
use writ_model::{DelegationId, SessionId};

use crate::Refusal;

/// The name of a change. Equal calls of one delegation have the same key. Every lookup includes the
/// delegation, so no handle reaches another delegation's change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ChangeKey {
    pub(super) delegation: DelegationId,
    call_digest: [u8; 12],
}

fn truncated_sha256<const N: usize>(parts: &[&str]) -> [u8; N] {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.finalize().first_chunk().copied().unwrap_or([0; N])
}

/// Returns the start of all handles of a delegation.
pub fn handle_prefix(delegation: &DelegationId) -> String {
    format!("chg_{}", hex::encode(truncated_sha256::<4>(&[delegation.as_str()])))
}

impl ChangeKey {
    /// Creates the key of a call with `arguments` under `delegation`.
    pub fn new(delegation: &DelegationId, arguments: &[&str]) -> Self {
        Self { delegation: delegation.clone(), call_digest: truncated_sha256(arguments) }
    }

    /// Returns the name of the change's file.
    pub fn file_name(&self) -> String {
        hex::encode(truncated_sha256::<16>(&[
            self.delegation.as_str(),
            &hex::encode(self.call_digest),
        ]))
    }
}

/// The name of one attempt. It contains the session, by which any edge finds the approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Handle {
    /// The change that is attempted.
    pub key: ChangeKey,
    /// The session of the attempt.
    pub session: SessionId,
}

impl Handle {
    /// Parses a handle of `delegation`.
    pub fn parse(text: &str, delegation: &DelegationId) -> Result<Self, Refusal> {
        let parse = || {
            let (call, session) = text.strip_prefix(&handle_prefix(delegation))?.split_once('_')?;
            let key = ChangeKey {
                delegation: delegation.clone(),
                call_digest: hex::decode(call).ok()?.try_into().ok()?,
            };
            Some(Self { key, session: session.parse().ok()? })
        };
        parse().ok_or_else(|| {
            let next_step =
                "use a handle exactly as propose_change returned it under this delegation";
            Refusal::by_mcp_rule(
                "unknown_handle",
                "42704",
                "this is not a handle of this delegation",
                next_step,
            )
        })
    }
}

impl fmt::Display for Handle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}_{}",
            handle_prefix(&self.key.delegation),
            hex::encode(self.key.call_digest),
            self.session
        )
    }
}
