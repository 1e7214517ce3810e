//! The sans-IO core of a PostgreSQL session on the edge: bytes in, bytes out.
//!
//! A session asks its gate before it forwards any byte of a statement (E1), has the server itself
//! raise refusals (E4), and writes an audit record for every statement (E6).

pub mod wire;
pub mod auth;
pub mod pre_approval;
pub mod catalog;
pub mod gate;
pub mod hardening;
pub mod usage_ledger;
pub mod message_redaction;
pub mod outbox;
pub mod policy_gate;
pub mod rate_limit;
pub mod screen;
mod secrets;
pub mod session;
pub mod approver_view;
mod stop_session;
pub mod trace_context;

pub use gate::{Gate, StatementDecision, SessionNames, DecisionVersion};
pub use outbox::{
    ApprovalSubmission, ApprovalUpdate, Effect, EndReason, Journal, JournalFull, Outbox, ApprovalPurpose,
};
pub use session::{ActivitySnapshot, BackendStatements, StepContext, SessionState, Session, client_message_bytes_max, is_meaningful};
pub use stop_session::{FIRST_PROCESS_ID, StopRequest};
