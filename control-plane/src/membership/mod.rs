//! Joining a cluster, and noticing a second process with this node's identity.

pub(crate) mod clone_detection;
pub(crate) mod join;
