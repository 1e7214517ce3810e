//! Runs established sessions: their tasks, socket I/O, worker threads and registry.

pub(crate) mod approval;
pub(crate) mod buffer_pool;
pub mod buffered_peer;
pub(crate) mod limits;
pub mod listing;
pub mod mailbox;
pub mod main_login;
pub(crate) mod pooling;
pub(crate) mod read_batching;
pub mod registry;
pub mod task;
pub mod workers;
