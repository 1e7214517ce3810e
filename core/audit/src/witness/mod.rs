//! Witnesses: independent servers that cosign a lake's checkpoints, and only those that extend the previous ones.
//!
//! Somebody who has the lake's key can rewrite or shorten its history, but cannot get the result cosigned (L2). The formats are
//! C2SP's `signed-note`, `tlog-checkpoint`, `tlog-cosignature`, `tlog-witness` and `tlog-policy`, with Ed25519 keys.

mod note;
mod policy;
mod protocol;
#[cfg(test)]
mod tests;
mod verdict;

pub use note::{CheckpointNote, NoteError, VerifierKey};
pub use policy::{Witness, WitnessPolicy, WitnessPolicyError};
pub use protocol::{ConsistencyProver, WitnessReply};
pub use verdict::{CosignedTree, WitnessFinding, WitnessTestimony};
