//! The control plane's I/O shell: the replicated event log, certificates and configuration for the
//! fleet, approvals, and the administration API. The state machine is in `writ-control-core`.

pub mod app;
mod approval_expiry;
mod auth;
pub mod backup;
mod bootstrap;
mod config;
mod console;
mod convert;
mod convert_approvals;
mod deployment_leases;
mod detections;
mod event_shipper;
mod federation;
mod fleet;
mod grpc;
mod http;
mod ids;
mod kubernetes;
mod lake_login;
pub mod leader;
mod local_settings;
mod marker_files;
mod membership;
mod monitoring;
mod notifications;
pub mod operations;
pub mod pki;
mod ports;
mod push;
pub mod raft;
mod reviews;
mod rotation;
mod start_error;

pub use auth::machine_proofs::{
    sign_admin_recovery_proof, sign_backup_proof, sign_node_invitation_proof,
    sign_user_invitation_proof,
};
pub use membership::join::has_cluster_data;
pub use membership::join::{JoinError, PendingJoin};
