//! The edge proxy. It accepts database clients, passes their traffic through the session core,
//! and forwards it to the databases. Audit records go to a local spool, which is shipped to the
//! lake.

pub mod accept;
pub mod app;
mod console_queries;
pub mod control_plane;
pub mod database;
pub mod drain;
pub mod engines;
pub(crate) mod health;
pub mod identity;
pub mod limits;
mod local_client;
pub mod login;
pub mod mask_key;
pub mod mcp;
pub mod open_sessions;
pub mod refusal;
mod role_requests;
mod scripts;
pub mod spool;
mod start_error;
pub mod stream;
pub mod supervision;
pub mod takeover;
pub mod telemetry;
mod thread_number;
pub mod upstream;
pub use accept::ClientTransport;
