//! Stores the keys of a rotation on this node.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use writ_control_core::ControlState;
use writ_control_core::key_rotation::StagedKeys;

use crate::pki::key_files::KeysError;
use crate::pki::keys::ControlPlaneKeys;

/// The time that a node waits for the log to announce the keys that it received.
const STAGED_EVENT_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason that a node did not store new keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StagingError {
    /// The keys are not the staged ones.
    #[error("the log does not announce these keys")]
    NotAnnounced,
    /// The keys could not be parsed or stored.
    #[error(transparent)]
    Keys(#[from] KeysError),
}

/// Stores keys from the leader, once this node's log announces them as staged.
pub(crate) async fn install_staged_keys(
    keys: &ControlPlaneKeys,
    mut state: watch::Receiver<Arc<ControlState>>,
    stored: &[u8],
) -> Result<(), StagingError> {
    let new = keys.parse_key_generation(stored)?;
    let expected = Some(StagedKeys { ca: new.ca_digest(), token_key_id: new.token.id });
    let announced = state.wait_for(|state| state.log.keys.staged == expected);
    let announced = tokio::time::timeout(STAGED_EVENT_TIMEOUT, announced).await;
    let announced = announced.ok().and_then(Result::ok).map(|state| Arc::clone(&state));
    keys.apply_rotations(announced.as_deref().ok_or(StagingError::NotAnnounced)?)?;
    Ok(keys.store_staged_keys(stored)?)
}
