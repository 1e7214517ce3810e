//! The error of `writ databases harden --apply`, which is the same for every engine.

/// The reason that the roles were not set up.
#[derive(Debug, thiserror::Error)]
pub enum RoleSetupError {
    /// The administrator's login lacks a privilege.
    #[error("{0}")]
    NotPermitted(String),
    /// Anything else.
    #[error("{0}")]
    Failed(String),
}
