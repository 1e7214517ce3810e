//! The client commands. Most send a request to a server and print the response.

pub(crate) mod agents;
pub(crate) mod approvals;
pub(crate) mod audit;
pub(crate) mod auth;
pub(crate) mod changes;
pub(crate) mod channels;
mod classification;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod connect;
pub(crate) mod databases;
pub(crate) mod edges;
pub(crate) mod environments;
pub(crate) mod evidence;
pub(crate) mod harden;
mod harden_report;
pub(crate) mod identities;
pub(crate) mod identity_providers;
mod key_rotation;
pub(crate) mod lineage;
pub(crate) mod monitoring;
pub(crate) mod passwords;
pub(crate) mod policy;
mod questions;

#[cfg(feature = "edge")]
pub(crate) mod scan;
mod sessions;
mod stream;
pub(crate) mod verify;
