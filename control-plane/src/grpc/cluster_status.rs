//! Builds the reply of the `ClusterStatus` call.

use openraft::type_config::async_runtime::WatchReceiver;
use writ_proto::v1;

use crate::event_shipper::ShippingStatus;
use crate::grpc::admin_service::AdminHandler;
use crate::membership::cluster_view::{ReplicationProgress, progress};
use crate::pki::rotation;

impl AdminHandler {
    /// Returns this node's view of the cluster. `is_led` is false if no leader could be reached.
    pub(crate) fn status(&self, is_led: bool) -> v1::ClusterStatusReply {
        let state = self.leader.state();
        let metrics = self.leader.raft().metrics().borrow_watched().clone();
        let ShippingStatus { event: recorded, trouble: unrecorded } =
            self.recording.borrow().clone();
        let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
        let members = metrics.membership_config.nodes().map(|(id, node)| {
            let ReplicationProgress { behind, is_silent } = progress(self.leader.raft(), *id);
            let (address, voter) = (node.addr.clone(), voters.contains(id));
            let said = self.leader.contact().greeting(*id);
            let clock_ahead_ms = if said.clocks_differ() { said.clock_ahead_ms } else { 0 };
            let level = if *id == metrics.id { writ_control_core::LEVEL } else { said.level };
            v1::Member { id: *id, address, voter, silent: is_silent, behind, clock_ahead_ms, level }
        });
        v1::ClusterStatusReply {
            node: metrics.id,
            leader: metrics.current_leader.filter(|_| is_led).unwrap_or_default(),
            term: metrics.current_term,
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            last_event: state.last.0,
            last_event_hash: state.last_hash.0.to_vec(),
            epoch: state.epoch.0,
            members: members.collect(),
            recorded,
            unrecorded,
            diverged: state.log.diverged.clone().unwrap_or_default(),
            level: state.log.level,
            keys: Some(rotation::status(&self.leader, &self.keys, &self.fleet)),
        }
    }
}
