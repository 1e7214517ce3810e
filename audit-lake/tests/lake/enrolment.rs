//! Tests of the enrolment check on ingest streams.

use std::sync::Arc;

use tokio::sync::watch;
use writ_audit_lake::check_peer_enrolled;
use writ_model::Epoch;
use writ_model::config::{EdgeConfig, EnrolledNode};
use writ_node::peer::PeerIdentity;

#[test]
fn open_ingest_stream_is_denied_once_its_node_is_removed() {
    let mut config = EdgeConfig { epoch: Epoch(1), ..EdgeConfig::default() };
    let node = |key| EnrolledNode { key: [key; 32], environment: None };
    config.nodes.insert("edge-1".parse().expect("id"), node(1));
    config.nodes.insert("lake-1".parse().expect("id"), node(2));
    let (followed, seen) = watch::channel(Arc::new(config.clone()));
    let peer = PeerIdentity::parse("writ://edge/edge-1").expect("an identity");
    check_peer_enrolled(&seen, &peer, &[1; 32]).expect("enrolled");
    config.nodes.remove(&"edge-1".parse().expect("id"));
    followed.send_replace(Arc::new(config));
    let refused = check_peer_enrolled(&seen, &peer, &[1; 32]).expect_err("removed");
    assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{refused}");
}
