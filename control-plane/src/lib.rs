//! The control plane's I/O shell: the replicated event log, certificates and configuration for the
//! fleet, approvals, and the administration API. The state machine is in `writ-control-core`.

pub mod app;
mod approval_expiry;
pub mod backup;
mod bootstrap;
mod config;
mod event_shipper;
mod federation;
mod fleet;
mod grpc;
mod http;
mod kubernetes;
pub mod leader;
mod membership;
mod monitoring;
mod notifications;
pub mod pki;
mod push;
pub mod raft;
mod start_error;

pub use grpc::login::{backup_proof, machine_proof, node_proof};
pub use membership::join::{JoinError, PendingJoin};
pub use membership::member_identity::has_cluster_data;
