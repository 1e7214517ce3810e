//! Atomic and durable file writes. After a crash, a file has either its old or its new contents.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use tempfile::NamedTempFile;

/// The end of a temporary file's name.
const TEMPORARY_SUFFIX: &str = ".tmp";

/// The users who may read a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileAccess {
    /// Only the owner. Use this for keys, tokens and passwords.
    Private,
    /// Everyone whom the process's umask allows.
    Shared,
}

/// Replaces the file at `path` with `bytes`, or creates it. The file is durable when this returns.
pub fn write(path: &Path, bytes: &[u8], access: FileAccess) -> io::Result<()> {
    PendingFile::with_contents(directory_of(path), bytes, access)?.persist_replacing(path)
}

/// Renames a file or directory whose contents are already durable, and makes the new name durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)
}

/// Returns true if `name` is that of a file which is being written, or which a crash left behind.
#[must_use]
pub fn is_temporary(name: &str) -> bool {
    name.ends_with(TEMPORARY_SUFFIX)
}

/// Removes the temporary files that a crash left in `directory`. The caller must be its only writer.
/// Errors are ignored, because readers skip these files.
pub fn remove_temporary_files(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if is_temporary(&entry.file_name().to_string_lossy()) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Returns the directory that contains `path`.
#[must_use]
pub fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync_directory_of(path: &Path) -> io::Result<()> {
    crate::platform::sync_directory(directory_of(path))
}

/// A file that is written under a random name, and gets its real name once it is complete. Dropping
/// it earlier removes it. Several processes can therefore write one path, and the last one wins.
#[derive(Debug)]
pub struct PendingFile(NamedTempFile);

impl PendingFile {
    /// Creates an empty file in `directory`, which must be on the file system of the final path.
    pub fn create(directory: &Path, access: FileAccess) -> io::Result<Self> {
        let mode = match access {
            FileAccess::Private => 0o600,
            FileAccess::Shared => 0o666,
        };
        let mut builder = tempfile::Builder::new();
        builder.prefix(".writ-").suffix(TEMPORARY_SUFFIX);
        if let Some(permissions) = crate::platform::permissions(mode) {
            builder.permissions(permissions);
        }
        builder.tempfile_in(directory).map(Self)
    }

    /// Creates a file in `directory` and writes `bytes` to it.
    pub fn with_contents(directory: &Path, bytes: &[u8], access: FileAccess) -> io::Result<Self> {
        let mut file = Self::create(directory, access)?;
        file.write_all(bytes).map(|()| file)
    }

    /// Makes the file durable as `path`, and replaces any file of that name.
    pub fn persist_replacing(self, path: &Path) -> io::Result<()> {
        self.0.as_file().sync_all()?;
        self.0.persist(path)?;
        sync_directory_of(path)
    }

    /// Makes the file durable as `path`. Fails with `AlreadyExists` if that name is taken.
    pub fn persist_if_absent(self, path: &Path) -> io::Result<()> {
        self.0.as_file().sync_all()?;
        self.0.persist_noclobber(path)?;
        sync_directory_of(path)
    }
}

impl Write for PendingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.as_file_mut().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.as_file_mut().flush()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn file_names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("a directory").flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    #[test]
    fn a_private_file_replaces_a_shared_one_and_its_mode() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("key");
        let mode = |path: &Path| fs::metadata(path).expect("a file").permissions().mode() & 0o777;
        let ordinary = tempfile::tempdir().expect("a directory");
        fs::write(ordinary.path().join("file"), "").expect("written");
        write(&path, b"old", FileAccess::Shared).expect("written");
        assert_eq!(mode(&path), mode(&ordinary.path().join("file")));
        write(&path, b"new", FileAccess::Private).expect("written");
        assert_eq!((fs::read(&path).expect("a file"), mode(&path)), (b"new".to_vec(), 0o600));
        assert_eq!(file_names(directory.path()), ["key"]);
    }

    #[test]
    fn create_new_keeps_an_existing_file_and_leaves_nothing_behind() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("commit");
        let create = |bytes| {
            PendingFile::with_contents(directory.path(), bytes, FileAccess::Shared)?
                .persist_if_absent(&path)
        };
        create(b"first").expect("created");
        assert_eq!(create(b"other").expect_err("it exists").kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("a file"), b"first");
        assert_eq!(file_names(directory.path()), ["commit"]);
    }

    #[test]
    fn cleanup_removes_only_the_files_of_unfinished_writes() {
        let directory = tempfile::tempdir().expect("a directory");
        write(&directory.path().join("state"), b"", FileAccess::Private).expect("written");
        let _unfinished =
            PendingFile::create(directory.path(), FileAccess::Private).expect("a file");
        assert_eq!(file_names(directory.path()).len(), 2);
        remove_temporary_files(directory.path());
        assert_eq!(file_names(directory.path()), ["state"]);
    }
}
