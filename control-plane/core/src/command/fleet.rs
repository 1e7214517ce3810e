//! The commands for edges and lakes.

use writ_model::config::EdgeConfig;
use writ_model::{
    DatabaseName, DurationMs, EdgeId, EnvironmentName, EventSeq, PrincipalId, SessionId, Timestamp,
};

use crate::types::actor::NodeKind;
use crate::types::fleet::workloads::VerifiedWorkload;
use crate::types::hash::EventHash;
use crate::types::restore::HeldConfigVersion;

/// A command that acts on edges or lakes.
#[allow(missing_docs)] // the fields carry the model's own names
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum FleetCommand {
    /// Issues a join token. If `replaces` is set, the token is valid only for that node, which may
    /// enrol with a different key.
    IssueJoinToken {
        hash: EventHash,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        expires_at: Timestamp,
        replaces: Option<EdgeId>,
    },
    /// Issues a join token to a verified workload. Only the system may submit this.
    #[serde(skip)]
    AdmitWorkload {
        hash: EventHash,
        workload: VerifiedWorkload,
        members: std::collections::BTreeSet<u64>,
    },
    /// Enrols a node. Here and below, `key` is the SHA-256 of the caller's public key. The caller
    /// has already proved possession of the key.
    Enroll {
        token_hash: EventHash,
        name: EdgeId,
        kind: NodeKind,
        environment: Option<EnvironmentName>,
        host_names: Vec<String>,
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RenewNode {
        certificate_expires_at: Timestamp,
        key: EventHash,
    },
    RemoveNode {
        name: EdgeId,
        /// The event of the drain after which the edge has reported that the lake has all of its records.
        completed_drain: Option<EventSeq>,
    },
    /// Reports that the caller holds an epoch which this control plane signed, but which the log
    /// may lack. `node_config` is the full signed configuration.
    #[serde(skip)]
    PassEpoch {
        node_version: HeldConfigVersion,
        node_config: Option<Box<EdgeConfig>>,
    },
    /// Records that the log was restored from a backup, and that later events are lost. Only the
    /// system may submit this.
    GoOnFromCopy,
    /// Reports the cryptographic modules that the nodes use. Only the system may submit this.
    #[serde(skip)]
    ReportCryptoModules {
        modules: std::collections::BTreeSet<String>,
    },
    /// Reports that a node holds a configuration that the log lacks. `is_declared` is true if an operator has declared a
    /// restore. Only the system may submit this.
    #[serde(skip)]
    NoteNodeAhead {
        node: EdgeId,
        node_version: HeldConfigVersion,
        is_declared: bool,
    },
    /// Reports that the lake's records under the calling node's name differ from the node's own.
    ReportDivergence {
        reason: String,
    },
    /// Reports that the lake's events under the control plane's own name `source` differ from this
    /// log. Only the system may submit this.
    ReportLogDiverged {
        source: EdgeId,
        reason: String,
    },
    /// Ends a session.
    #[serde(skip)]
    KillSession {
        target: SessionToEnd,
        reason: String,
    },
    /// Stops an edge from accepting new sessions. Its existing sessions end by the deadline.
    DrainEdge {
        name: EdgeId,
        deadline: DurationMs,
        reason: String,
    },
    /// Lets a drained edge accept sessions again.
    ResumeEdge {
        name: EdgeId,
    },
}

/// A session to be killed, as described by its edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToEnd {
    /// The session.
    pub session: SessionId,
    /// Its edge.
    pub edge: EdgeId,
    /// The session's principal.
    pub principal: PrincipalId,
    /// The database that it is connected to.
    pub database: DatabaseName,
}
