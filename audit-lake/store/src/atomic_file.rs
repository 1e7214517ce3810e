//! Atomic replacement of small files. A crash leaves either the old or the new contents.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The suffix of a file that is being written.
pub(crate) const UNFINISHED: &str = ".new";

/// Atomically replaces the file's contents with `bytes`.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(UNFINISHED);
    let beside = PathBuf::from(beside);
    let mut file = File::create(&beside)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    std::fs::rename(&beside, path)
}
