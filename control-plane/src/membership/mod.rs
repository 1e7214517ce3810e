//! This node's place in the control plane cluster: its identity, joining, and its view of the other
//! nodes.

pub(crate) mod clone_detection;
pub(crate) mod cluster_view;
pub(crate) mod feature_level;
pub(crate) mod join;
pub(crate) mod member_identity;
pub(crate) mod peer_connector;
pub(crate) mod peer_tracker;
