//! Handles client and server messages, and tracks the session's protocol state.

pub(super) mod bound_settings;
pub(super) mod client;
pub(super) mod client_encoding;
mod describe_close;
pub(super) mod extended_query;
pub(super) mod function_call;
pub(super) mod partial_frames;
pub(super) mod pending;
pub(super) mod prepared_names;
pub(super) mod replies;
pub(super) mod simple_query;
pub(super) mod upstream;
