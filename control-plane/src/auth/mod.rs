//! Authenticates callers.

pub(crate) mod caller;
pub(crate) mod machine_proofs;
