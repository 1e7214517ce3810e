//! Creates a node's secrets.

pub mod random;
