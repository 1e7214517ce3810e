//! Names of the directories and files in a lake's data directory.

/// The directory of tables and checkpoints, relative to the data directory. `writ audit verify`
/// reads it.
pub const TABLES_DIRECTORY: &str = "tables";
/// The checkpoint key file, relative to the data directory. The public key is next to it, with the
/// extension `.pub`.
pub const CHECKPOINT_KEY_FILE: &str = "keys/checkpoint.key";
/// The directory, inside the lake's, that holds one log head for each control-plane stream.
pub const HEADS: &str = "heads";
