//! Handles each client and server message. The handlers combine the session's parts, and no part imports them.

pub(super) mod bound_settings;
pub(super) mod client;
mod deferred_execution;
mod describe_close;
pub(crate) mod execute;
pub(super) mod extended_query;
pub(super) mod function_call;
mod probe_replies;
pub(crate) mod server_errors;
pub(super) mod simple_query;
pub(super) mod upstream;
