//! Runs established sessions. `mysql` has those of MySQL, and the other modules those of PostgreSQL.

pub(crate) mod approval;
pub(crate) mod greeting;
pub(crate) mod limits;
pub mod main_login;
pub(crate) mod mysql;
pub(crate) mod pooling;
pub mod task;
