//! The names of a change and of one attempt at it.

use std::fmt;

use sha2::{Digest, Sha256};
use writ_model::{DelegationId, SessionId};

use crate::Refusal;

/// The name of a change. Equal calls of one delegation have the same key. Every lookup includes the
/// delegation, so no handle reaches another delegation's change.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct ChangeKey {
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
fn handle_prefix(delegation: &DelegationId) -> String {
    format!("chg_{}", hex::encode(truncated_sha256::<4>(&[delegation.as_str()])))
}

impl ChangeKey {
    pub(crate) fn new(delegation: &DelegationId, arguments: &[&str]) -> Self {
        Self { delegation: delegation.clone(), call_digest: truncated_sha256(arguments) }
    }

    pub(super) fn file_name(&self) -> String {
        hex::encode(truncated_sha256::<16>(&[
            self.delegation.as_str(),
            &hex::encode(self.call_digest),
        ]))
    }
}

/// The name of one attempt. It contains the session, by which any edge finds the approval request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(super) key: ChangeKey,
    pub(crate) session: SessionId,
}

impl Handle {
    /// Parses a handle of `delegation`.
    pub(crate) fn parse(text: &str, delegation: &DelegationId) -> Result<Self, Refusal> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handle_is_valid_for_its_own_delegation_only() {
        let [own, other] = ["dlg-1", "dlg-2"].map(|id| id.parse::<DelegationId>().expect("an id"));
        let key = |delegation| ChangeKey::new(delegation, &["shop", "DELETE FROM orders"]);
        let handle = Handle { key: key(&own), session: "s_1".parse().expect("an id") };
        assert_eq!(Handle::parse(&handle.to_string(), &own), Ok(handle.clone()));
        assert!(Handle::parse(&handle.to_string(), &other).is_err());
        let forged = handle.to_string().replace(&handle_prefix(&own), &handle_prefix(&other));
        let forged = Handle::parse(&forged, &other).expect("well formed");
        assert_ne!(forged.key.file_name(), handle.key.file_name());
        assert_ne!(key(&own), ChangeKey::new(&own, &["shopDELETE", " FROM orders"]));
    }
}
