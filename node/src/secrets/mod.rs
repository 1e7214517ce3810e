//! Creates a node's secrets, protects them on its disk, and talks to the services that hold others.

#[cfg(feature = "aws")]
pub mod aws;
pub mod key_files;
pub mod random;
pub mod store;
pub mod vault;
pub mod wrapping;
