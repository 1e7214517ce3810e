//! The control plane's I/O shell: the replicated event log, certificates and configuration for the
//! fleet, approvals, and the administration API. The state machine is in `writ-control-core`.

mod admin;
pub mod app;
pub mod backup;
pub mod ca;
mod client_ca;
mod cluster;
mod contact;
mod convert;
mod double;
mod edge_routes;
mod edges;
mod expiry;
mod fleet;
mod head;
mod join;
mod keys;
pub mod leader;
mod leading;
mod lines;
mod member;
mod message_size;
mod nodes;
mod people;
mod push;
pub mod raft;
mod readers;
mod refused;
mod relay;
mod revocations;
mod server;
mod sessions;
mod ship;
mod subscription;
mod tokens;
mod vault;
mod versions;
mod visible;
mod watching;
mod writer;

pub use join::{JoinError, Joining};
pub use people::{backup_proof, machine_proof, node_proof};
