//! Detects a clone of this node, started from a copy of its disk.
//!
//! Two processes that vote as one node could elect two leaders. The process that is not reachable
//! at the node's registered address stops.

use std::time::Duration;

use writ_proto::v1;
use writ_proto::v1::replication_service_client::ReplicationServiceClient;

use crate::leader::LeaderHandle;
use crate::raft::peer_connector::PeerConnector;

/// Interval at which a node checks which process answers at its own address.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for the reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Detects that another process runs under this node's id, as after a machine was cloned.
///
/// `process` is this process's random id. The node keeps probing the address that the cluster has
/// registered for it. This returns that address once a probe is answered with another id.
pub(crate) async fn wait_for_duplicate_node(
    leader: &LeaderHandle,
    connector: &PeerConnector,
    process: &[u8],
) -> String {
    let mut view_updates = leader.cluster_view();
    let id = connector.identity.id;

    loop {
        // The only node of a cluster does not probe, nor does a node without a usable address. Both
        // wait until the cluster changes.
        let view = view_updates.borrow_and_update().clone();
        let address = if view.is_single_node() { None } else { view.nodes.get(&id) };
        let stamp = connector.current_certificate_stamp();
        let Some(channel) = address.and_then(|address| connector.channel(id, address).ok()) else {
            let _ = view_updates.changed().await;
            continue;
        };

        // Probe the address until it changes, or until the channel's certificate must be replaced.
        // A probe that fails or times out proves nothing.
        while view_updates.borrow().nodes.get(&id) == address
            && connector.is_certificate_stamp_current(&stamp)
        {
            let request = v1::ProbeRequest { call: Some(connector.call_header(id)) };
            let mut client = ReplicationServiceClient::new(channel.clone());
            let timely_result = tokio::time::timeout(PROBE_TIMEOUT, client.probe(request)).await;
            if let Ok(probe_result) = timely_result
                && let Ok(reply) = probe_result
                && reply.get_ref().process != process
            {
                return address.cloned().unwrap_or_default();
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}
