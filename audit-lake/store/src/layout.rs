//! Names of the directories and files in a lake's data directory.

use std::path::Path;

use writ_node::atomic_file;

/// The directory of tables and checkpoints, relative to the data directory. `writ audit verify`
/// reads it.
pub const TABLES_DIRECTORY: &str = "tables";
/// The checkpoint key file, relative to the data directory. The public key is next to it, with the
/// extension `.pub`.
pub const CHECKPOINT_KEY_FILE: &str = "keys/checkpoint.key";
/// The directory, inside the lake's, that holds one log head for each control-plane stream.
pub const LOG_HEADS_DIRECTORY: &str = "heads";

/// Removes the temporary files that a crash left in the lake in `lake`. The caller must hold its lock.
pub fn remove_temporary_files(lake: &Path) {
    atomic_file::remove_temporary_files(lake);
    for directory in crate::bucket::METADATA_DIRECTORIES {
        atomic_file::remove_temporary_files(&lake.join(directory));
    }
}
