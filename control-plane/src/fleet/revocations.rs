//! The fast path for revocations. An edge with a session whose access was revoked is notified
//! immediately, before the new configuration is built and sent to the fleet.

use std::sync::Arc;

use tokio::sync::watch;
use writ_control_core::ControlState;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::{session_credentials, v1};

use crate::fleet::FleetTracker;
use crate::fleet::edge_connections::EdgeConnections;

/// Sends revocations to the affected edges until the state channel closes.
pub(crate) async fn push_revocations(
    mut state: watch::Receiver<Arc<ControlState>>,
    fleet: Arc<FleetTracker>,
    lines: Arc<EdgeConnections>,
) {
    let mut before = Arc::clone(&state.borrow_and_update());
    while state.changed().await.is_ok() {
        let now = Arc::clone(&state.borrow_and_update());
        let principals = now.principals_revoked_since(&before).map(ToString::to_string);
        for credential in principals.chain(now.tokens_revoked_since(&before).cloned()) {
            for edge in fleet.edges_using_credential(session_credentials::fnv1a_hash(&credential)) {
                let revocation =
                    v1::Revocation { credential: credential.clone(), epoch: now.epoch.0 };
                lines.send_to_edge(&edge, &ToEdge::Revocation(revocation));
            }
        }
        before = now;
    }
}
