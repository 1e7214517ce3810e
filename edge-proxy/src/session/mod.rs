//! Runs established PostgreSQL sessions.

pub(crate) mod approval;
pub(crate) mod greeting;
pub(crate) mod limits;
pub mod main_login;
pub(crate) mod pooling;
pub mod task;
