//! Reads pack directories, and writes them atomically through a staging directory.

use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use writ_evidence::verify::PackFiles;

use crate::failure::{Failure, Result, file_error};

/// Maximum directory depth when listing a pack.
const DEPTH_MAX: usize = 4;

/// An existing pack on disk.
pub(super) struct PackDirectory(PathBuf);

impl PackDirectory {
    pub(super) fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }
}

/// Appends the relative path of each file under `directory` to `names`. Each path begins with
/// `prefix`. Fails if there are more than `levels_left` levels of directories.
fn collect_file_names(
    directory: &Path,
    prefix: &str,
    levels_left: usize,
    names: &mut Vec<String>,
) -> io::Result<()> {
    if levels_left == 0 {
        return Err(io::Error::other("directories are nested too deeply"));
    }

    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let file_type = entry.file_type()?;
        let name = format!("{prefix}{}", entry.file_name().to_string_lossy());

        if file_type.is_symlink() {
            // A link's target can change after verification, so a link must not pass for a file.
            names.push(format!("{name} (a link)"));
        } else if file_type.is_dir() {
            let child_prefix = format!("{name}/");
            collect_file_names(&entry.path(), &child_prefix, levels_left - 1, names)?;
        } else {
            names.push(name);
        }
    }

    Ok(())
}

impl PackFiles for PackDirectory {
    fn names(&self) -> io::Result<Vec<String>> {
        let mut found = Vec::new();
        collect_file_names(&self.0, "", DEPTH_MAX, &mut found)?;
        Ok(found)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(File::open(self.0.join(name))?))
    }
}

/// A temporary sibling of the output directory. It is removed on drop unless it was committed.
pub(super) struct StagingDirectory {
    destination: PathBuf,
    path: PathBuf,
}

impl StagingDirectory {
    /// Creates the staging directory. Fails unless `place` is empty or does not exist.
    pub(super) fn for_destination(place: &Path) -> Result<Self> {
        let is_free = match fs::read_dir(place) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let name = match place.file_name() {
            Some(name) if is_free => name,
            _ => {
                let place = place.display();
                return Err(Failure::usage(format!(
                    "{place} is not empty or is not a directory; choose a new directory for --out"
                )));
            }
        };
        let unfinished = format!(".{}.unfinished-{}", name.to_string_lossy(), std::process::id());
        let beside = Self { path: place.with_file_name(unfinished), destination: place.to_owned() };
        fs::create_dir_all(&beside.path).map_err(|error| file_error(&beside.path, error))?;
        Ok(beside)
    }

    /// Creates a file in the pack, including its parent directory.
    pub(super) fn create_file(&self, name: &str) -> io::Result<Box<dyn Write>> {
        let path = self.path.join(name);
        if let Some(parent) = path.parent() {
            fs::create_dir_all(parent)?;
        }
        Ok(Box::new(SyncedFile(BufWriter::new(File::create_new(path)?))))
    }

    /// Renames the staging directory to the output directory.
    pub(super) fn move_into_place(self) -> Result<()> {
        writ_node::platform::sync_directory(&self.path)
            .and_then(|()| writ_node::atomic_file::rename(&self.path, &self.destination))
            .map_err(|error| file_error(&self.destination, error))
    }
}

impl Drop for StagingDirectory {
    fn drop(&mut self) {
        // After a commit, the path no longer exists.
        let _gone = fs::remove_dir_all(&self.path);
    }
}

/// A file that is synced to disk on flush.
struct SyncedFile(BufWriter<File>);

impl Write for SyncedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }
    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()?;
        self.0.get_ref().sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pack_appears_at_its_destination_only_when_finished() {
        let directory = tempfile::tempdir().expect("a directory");
        let place = directory.path().join("pack");
        let there = || fs::read_dir(directory.path()).expect("read").count();
        let beside = StagingDirectory::for_destination(&place).expect("free");
        beside.create_file("a/b.txt").expect("made").write_all(b"x").expect("written");
        assert!(!place.exists(), "until it is done");
        drop(beside);
        assert_eq!(there(), 0, "what was given up leaves nothing");
        fs::create_dir(&place).expect("an empty one may be there");
        let beside = StagingDirectory::for_destination(&place).expect("free");
        beside.create_file("a/b.txt").expect("made").write_all(b"x").expect("written");
        beside.move_into_place().expect("in its place");
        assert_eq!(
            (PackDirectory::new(&place).names().expect("read"), there()),
            (vec!["a/b.txt".to_owned()], 1)
        );
        let refused =
            StagingDirectory::for_destination(&place).err().expect("it is taken").to_string();
        assert!(refused.contains("not empty"), "{refused}");
    }
}
