//! Parses and encodes the PostgreSQL wire protocol.

pub(crate) mod binary;
pub mod frame;
pub mod startup;
pub mod write;
