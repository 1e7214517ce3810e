//! The sans-IO core of a PostgreSQL session on the edge: bytes in, bytes out.
//!
//! A session asks its gate before it forwards any byte of a statement (E1), has the server itself
//! raise refusals (E4), and writes an audit record for every statement (E6).

pub mod ahead;
pub mod attempts;
mod binary;
pub mod catalog;
pub mod certificate;
pub mod frame;
pub mod gate;
pub mod hardening;
pub mod ledger;
pub mod login;
pub mod messages;
pub mod oauthbearer;
pub mod outbox;
pub mod policy_gate;
pub mod rate;
pub mod scram;
pub mod screen;
mod secrets;
pub mod session;
pub mod shown;
pub mod startup;
mod stop;
pub mod trace_context;
pub mod write;

pub use gate::{Gate, Ruling, SessionNames, Stamp};
pub use outbox::{
    ApprovalAsk, ApprovalNews, Effect, EndReason, Journal, JournalFull, Outbox, Purpose,
};
pub use session::{Activity, Backend, Cx, Doing, Session, client_message_bytes_max, is_meaningful};
pub use stop::{FIRST_PROCESS_ID, Stop};
