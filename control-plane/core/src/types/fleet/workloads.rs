//! The workload identities with which nodes enroll, such as those of Kubernetes pods.

use serde::{Deserialize, Serialize};
use writ_model::{EdgeId, EnvironmentName};

use crate::types::hash::EventHash;

/// The kind of node that a workload may become.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WorkloadRole {
    /// A control plane node, which receives all keys.
    ControlPlane {
        /// The workload that created the cluster. It is node 1, and did not enroll.
        first: Option<EdgeId>,
    },
    /// An edge of this environment. The environment is created if it does not exist.
    Edge(EnvironmentName),
    /// A lake.
    Lake,
}

/// A workload whose JWT has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedWorkload {
    /// The role that the matching rule grants.
    pub role: WorkloadRole,
    /// The only name that the node may use. It comes from the JWT.
    pub name: EdgeId,
    /// The JWT's issuer.
    pub issuer: String,
    /// The JWT's subject.
    pub subject: String,
    /// The JWT's issue time, in seconds by the issuer's clock.
    pub issued_at: i64,
}

/// The enrollments under one workload's name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkloadHistory {
    /// The hash of the latest join token.
    pub(crate) hash: EventHash,
    /// The issue time of the JWT that was exchanged for that join token.
    pub(crate) issued_at: i64,
    /// The issue time of the JWT of the latest enrollment.
    pub(crate) last_issued_at: Option<i64>,
    /// The ID that the workload last received as a control plane node.
    pub(crate) member: Option<u64>,
}
