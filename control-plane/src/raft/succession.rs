//! A leader whose process has ended is replaced sooner than one that is only silent: its machine says so at once, by refusing connections. The
//! others then need not wait out an election's time-out, only the lease that they gave it.

use std::time::Duration;

use openraft::type_config::async_runtime::WatchReceiver;

use super::start::LEASE;
use super::{Network, Raft};
use crate::contact::Contact;

/// How often a node asks for votes then: the others' leases end a moment sooner or later than its own.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// Watches whoever leads, for as long as the log runs. Being wrong does no harm: it begins with a pre-vote, which nobody grants who hears a leader.
pub(super) async fn watch(raft: Raft, network: Network, contact: Contact) {
    let mut metrics = raft.server_metrics();
    loop {
        let leader = {
            let now = metrics.borrow_and_update();
            let members = &now.membership_config;
            let votes = members.voter_ids().any(|id| id == now.id);
            let leader = now.current_leader.filter(|leader| votes && *leader != now.id);
            let found = members.nodes().find(|(id, _)| Some(**id) == leader);
            found.map(|(id, node)| (*id, node.addr.clone()))
        };
        let wait = match leader {
            None => Duration::MAX,
            Some((id, _)) if contact.silence(id) < LEASE => {
                LEASE.saturating_sub(contact.silence(id))
            }
            Some((id, address)) => {
                let is_gone = contact.may_lead() && network.is_gone(id, &address).await;
                // Not where an election began meanwhile.
                let is_last = metrics.borrow_watched().current_leader == Some(id);
                if is_gone && is_last && raft.trigger().elect(true).await.is_err() {
                    return;
                }
                ASK_EVERY
            }
        };
        if let Ok(Err(_)) = tokio::time::timeout(wait, metrics.changed()).await {
            return;
        }
    }
}
