//! Parses and encodes the PostgreSQL wire protocol.

pub(crate) mod binary;
mod bind_values;
pub mod frame;
pub mod startup;
pub mod write;
