//! The sans-IO core of a PostgreSQL session on the edge: bytes in, bytes out.
//!
//! A session asks its gate before it forwards any byte of a statement (E1), has the server itself
//! raise refusals (E4), and writes an audit record for every statement (E6).

pub mod approver_view;
pub mod auth;
pub mod catalog;
pub mod deployment_report;
mod disclosure;
pub mod gate;
pub mod message_redaction;
mod omitted_masks;
pub mod outbox;
pub mod policy_gate;
pub mod screen;
pub mod session;
mod stop_session;
pub mod wire;

use writ_enforcement::secrets;

pub use gate::{Gate, PostgresDecision, SessionNames};
pub use outbox::{Effect, Outbox};
pub use session::{
    BackendStatements, Session, StepContext, can_change_sql_meaning, client_message_bytes_max,
    closing, login_change, lost_access_reason, undecided_bytes, write_grace_period,
};

/// The engine whose sessions this crate runs.
const ENGINE: writ_model::config::DatabaseEngine = writ_model::config::DatabaseEngine::Postgresql;
