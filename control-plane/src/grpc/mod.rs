//! The gRPC services for users, edges and control plane nodes, with their listener, authentication
//! and leader forwarding.

mod access_overview;
pub(crate) mod admin_handler;
pub(crate) mod admin_service;
mod apply;
mod approvals;
mod channels;
pub(crate) mod cluster_service;
pub(crate) mod cluster_status;
mod config_changes;
pub(crate) mod console;
pub(crate) mod delegations;
pub(crate) mod edge_router;
pub(crate) mod edge_service;
pub(crate) mod federation;
pub(crate) mod guard;
mod join_tokens;
pub(crate) mod leader_forwarding;
pub(crate) mod listener;
pub(crate) mod login;
mod monitoring;
mod reviews;
pub(crate) mod sessions;
pub(crate) mod stream_limits;
pub(crate) mod tokens;
pub(crate) mod visibility;
pub(crate) mod watch_streams;
