//! The lane of revocations: edges where somebody works whose right has ended hear of it at once, before any configuration is made, and before
//! the rest of the fleet gets that.

use std::sync::Arc;

use tokio::sync::watch;
use writ_control_core::State;
use writ_proto::v1::control_to_edge::Message as ToEdge;
use writ_proto::{grounds, v1};

use crate::fleet::Fleet;
use crate::lines::Lines;

/// Runs for as long as there is a state to tell of.
pub(crate) async fn tell(
    mut state: watch::Receiver<Arc<State>>,
    fleet: Arc<Fleet>,
    lines: Arc<Lines>,
) {
    let mut before = Arc::clone(&state.borrow_and_update());
    while state.changed().await.is_ok() {
        let now = Arc::clone(&state.borrow_and_update());
        let principals = now.ended_since(&before).map(ToString::to_string);
        for ground in principals.chain(now.revoked_since(&before).cloned()) {
            for edge in fleet.resting_on(grounds::digest(&ground)) {
                let revocation = v1::Revocation { ground: ground.clone(), epoch: now.epoch.0 };
                lines.tell(&edge, &ToEdge::Revocation(revocation));
            }
        }
        before = now;
    }
}
