//! The control plane's I/O shell: the replicated event log, certificates and configuration for the
//! fleet, approvals, and the administration API. The state machine is in `writ-control-core`.

mod grpc;
mod membership;
pub mod pki;
pub mod app;
pub mod backup;
mod approval_expiry;
mod fleet;
pub mod leader;
mod push;
pub mod raft;
mod event_shipper;

pub use membership::join::{JoinError, PendingJoin};
pub use grpc::login::{backup_proof, machine_proof, node_proof};
