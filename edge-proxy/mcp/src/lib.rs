//! The MCP server through which agents use databases.
//!
//! The server is a database client of the edge that it runs in, and logs in with the agent's token.
//! It therefore decides nothing about statements: policy, masks, approvals, budgets and audit
//! records are the session's, as for any other client.

mod changes;
pub mod gateway;
mod handler;
mod http;
mod output;
mod refusal;
mod schemas;
pub mod stdio;
mod tools;

use std::time::Duration;

pub use changes::{ChangeKey, ChangeState, Handle, handle_prefix};
pub use http::{ServerSettings, serve};
pub use output::{LIST_CHARS_MAX, QUERY_ROWS_MAX, ResultRows, ToolOutput};
pub use refusal::Refusal;

/// The longest that a call waits for a statement or an approval. Clients give up after 60 seconds,
/// and some proxies after 30.
pub const CALL_TIME_MAX: Duration = Duration::from_secs(20);
