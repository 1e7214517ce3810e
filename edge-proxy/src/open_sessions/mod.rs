//! The registry of open sessions, and the mailboxes through which other tasks reach them.

pub mod listing;
pub mod mailbox;
pub mod registry;
