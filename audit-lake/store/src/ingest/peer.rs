//! Maps client certificates to source names, and decides whether a source may ship records.

use writ_audit::stream_names::is_stream_of;
use writ_model::config::EdgeConfig;
use writ_model::ids::EdgeId;
use writ_node::peer::{PeerIdentity, PeerRole};

/// The prefix of control-plane source names. No edge may use it.
pub(crate) const CONTROL_PLANE_PREFIX: &str = "control-plane:";

/// The prefix of the source name under which a lake records its own queries.
pub const LAKE_PREFIX: &str = "lake:";

/// Returns a peer's source name: an edge's name, or `control-plane:ID`. Returns `None` if the peer
/// may not ship records.
pub fn source_name(peer: &PeerIdentity) -> Option<String> {
    match peer.role {
        PeerRole::Edge if !has_reserved_source_prefix(&peer.name) => Some(peer.name.clone()),
        PeerRole::ControlPlane => Some(format!("{CONTROL_PLANE_PREFIX}{}", peer.name)),
        PeerRole::Edge | PeerRole::Lake => None,
    }
}

fn has_reserved_source_prefix(name: &str) -> bool {
    [CONTROL_PLANE_PREFIX, LAKE_PREFIX].iter().any(|prefix| name.starts_with(prefix))
}

/// Returns true if `claimed` is the source `certified` or one of its streams.
///
/// An edge has several streams while one process takes over from another. The control plane gets a
/// new stream when its log is replaced by another copy.
pub fn may_ship_as(certified: &str, claimed: &str) -> bool {
    is_stream_of(claimed, certified)
}

/// The reason why a peer with a valid certificate may not ship records.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ShipRefusal {
    /// The lake has no configuration yet.
    #[error("the lake has no configuration yet and cannot check enrolments; try again")]
    NoConfiguration,
    /// The peer was removed, or its name was enrolled with another key.
    #[error(
        "{0} is not enrolled with this key; a new enrolment reaches the lake within seconds, otherwise see \
         `writ edges list`"
    )]
    NotEnrolled(String),
}

/// Checks that `peer` may currently ship records with this key. Control-plane nodes are not
/// enrolled: only the holder of the CA key can issue their certificates.
pub fn check_may_ship(
    config: &EdgeConfig,
    peer: &PeerIdentity,
    key: &[u8; 32],
) -> Result<(), ShipRefusal> {
    if peer.role == PeerRole::ControlPlane {
        return Ok(());
    }
    if config.epoch.0 == 0 {
        return Err(ShipRefusal::NoConfiguration);
    }

    let enrolled = peer.name.parse::<EdgeId>().ok().and_then(|name| config.nodes.get(&name));
    match enrolled {
        Some(own) if own.key == *key => Ok(()),
        _ => Err(ShipRefusal::NotEnrolled(peer.name.clone())),
    }
}

#[cfg(test)]
mod tests {
    use writ_model::config::EnrolledNode;
    use writ_model::ids::Epoch;

    use super::*;

    #[test]
    fn shipping_requires_enrolment_with_the_matching_key() {
        let edge = |name: &str| PeerIdentity { role: PeerRole::Edge, name: name.to_owned() };
        let mut config = EdgeConfig::default();
        let may = |config: &EdgeConfig, name: &str, key: u8| {
            check_may_ship(config, &edge(name), &[key; 32])
        };
        assert_eq!(may(&config, "a", 1), Err(ShipRefusal::NoConfiguration));
        config.epoch = Epoch(1);
        assert_eq!(may(&config, "a", 1), Err(ShipRefusal::NotEnrolled("a".into())), "no nodes");
        let node = |key| EnrolledNode { key, environment: None };
        config.nodes.insert("a".parse().expect("id"), node([1; 32]));
        assert_eq!(may(&config, "a", 1), Ok(()));
        assert_eq!(may(&config, "a", 2), Err(ShipRefusal::NotEnrolled("a".into())), "another key");
        assert_eq!(may(&config, "c", 1), Err(ShipRefusal::NotEnrolled("c".into())), "removed");
        let control_plane = PeerIdentity { role: PeerRole::ControlPlane, name: "1".into() };
        assert_eq!(check_may_ship(&config, &control_plane, &[9; 32]), Ok(()));
    }

    #[test]
    fn only_edges_and_control_planes_get_a_source_name() {
        let source = |uri: &str| source_name(&PeerIdentity::parse(uri).expect("an identity"));
        assert_eq!(source("writ://edge/edge-1").as_deref(), Some("edge-1"));
        assert_eq!(source("writ://control-plane/1").as_deref(), Some("control-plane:1"));
        for uri in ["writ://lake/l", "writ://edge/control-plane:1", "writ://edge/lake:l"] {
            assert_eq!(source(uri), None, "{uri}");
        }
    }

    #[test]
    fn peer_may_ship_only_its_own_streams() {
        for claimed in ["edge-1", "edge-1#2"] {
            assert!(may_ship_as("edge-1", claimed), "{claimed}");
            assert!(!may_ship_as("edge-2", claimed), "{claimed}");
        }
        for claimed in ["control-plane:1", "control-plane:1#2"] {
            assert!(may_ship_as("control-plane:1", claimed), "{claimed}");
            assert!(!may_ship_as("control-plane:2", claimed), "{claimed}");
        }
        assert!(!may_ship_as("control-plane:1", "control-plane:1#9"), "there are eight");
    }
}
