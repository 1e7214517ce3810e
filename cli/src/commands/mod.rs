//! The client commands. Most send a request to a server and print the response.

pub(crate) mod approvals;
pub(crate) mod audit;
mod script_approvals;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod databases;
pub(crate) mod edges;
pub(crate) mod environments;
pub(crate) mod evidence;
pub(crate) mod harden;
pub(crate) mod identities;
pub(crate) mod auth;
pub(crate) mod passwords;
pub(crate) mod policy;
mod policy_names;
mod questions;
mod access_reviews;
mod policy_visibility;
mod sessions;
mod stream;
mod verify;
