//! Data directories. They contain keys, statements and bind values, so only their owner may access
//! them.
//!
//! A data directory records its format in [`FORMAT_FILE`], which is durable before any other state
//! is written. Call one of the checks here before anything else opens or changes the directory.

use std::path::Path;
use std::{fs, io};

use crate::atomic_file::{FileAccess, PendingFile};
use crate::{NodeError, files, platform};

/// The file in a data directory that holds its format number, as one line of text.
pub const FORMAT_FILE: &str = "writ-format";
/// The format that this version reads and writes.
pub const FORMAT_VERSION: u32 = 1;

/// The paths that show that a server has used a directory. An operator may add others before the
/// first start, such as `ca.pem`, `mask.key` and `keys/checkpoint.key`.
const SERVER_STATE_PATHS: &[&str] = &[
    // The control plane
    "raft",
    "member.json",
    "keys/token.seed",
    // Every other node
    "identity.pb",
    "last-known-good.pb",
    // The lake
    "tables",
    // The edge
    "spool",
    "spool-2",
    "spool-3",
    "spool-4",
    "spool-5",
    "spool-6",
    "spool-7",
    "spool-8",
];

/// The program that uses a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirectoryKind {
    /// A control plane node, an edge, a lake or a worker.
    Server,
    /// `writ dev`. Each of its servers has a subdirectory with its own format file.
    Dev,
}

impl DirectoryKind {
    /// Returns true if this program has used the directory at `path`.
    fn has_state_in(self, path: &Path) -> bool {
        let state_paths = match self {
            Self::Server => SERVER_STATE_PATHS,
            Self::Dev => &["dev.toml"],
        };
        state_paths.iter().any(|name| holds_data(&path.join(name)))
    }

    /// Returns the instructions for replacing a directory that a development build wrote.
    fn replacement_advice(self, path: &Path) -> String {
        let path = path.display();
        match self {
            Self::Server => format!(
                "Move {path} away and set this node up again, or run the build that wrote it"
            ),
            Self::Dev => format!(
                "Choose another directory with --data-dir, or run `writ dev stop --data-dir {path}` and delete {path}"
            ),
        }
    }
}

/// Checks that this version can use the directory at `path`, without changing it. A directory that
/// is missing or holds no state passes.
///
/// # Errors
///
/// Fails if a development build or a newer version wrote the directory, if its format file is
/// damaged or unreadable, or if `writ dev` would take over a server's directory.
pub fn check_format(path: &Path, kind: DirectoryKind) -> Result<(), NodeError> {
    if kind == DirectoryKind::Dev && DirectoryKind::Server.has_state_in(path) {
        return Err(NodeError::ServerDirectory(path.to_owned()));
    }

    // Look for state first. A process that starts at the same time writes the format file before its
    // state, so the opposite order could miss the file and then find the state.
    let has_state = kind.has_state_in(path);

    match read_format(path)? {
        Some(FORMAT_VERSION) => Ok(()),
        Some(found) => Err(NodeError::NewerFormat { path: path.to_owned(), found }),
        None if has_state => Err(NodeError::DevelopmentBuild {
            path: path.to_owned(),
            advice: kind.replacement_advice(path),
        }),
        None => Ok(()),
    }
}

/// Calls [`check_format`], and then creates the directory and its format file if they are missing.
///
/// # Errors
///
/// Fails if the check fails, or if the file cannot be written.
pub fn ensure_format(path: &Path, kind: DirectoryKind) -> Result<(), NodeError> {
    check_format(path, kind)?;
    let file = path.join(FORMAT_FILE);
    if file.exists() {
        return Ok(());
    }

    let text = format!("{FORMAT_VERSION}\n");
    let written = platform::create_private_directory(path)
        .and_then(|()| PendingFile::with_contents(path, text.as_bytes(), FileAccess::Private))
        .and_then(|pending| pending.persist_if_absent(&file));

    match written {
        Ok(()) => Ok(()),
        // Another process was first, and it may be of another version.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && file.exists() => {
            check_format(path, kind)
        }
        Err(source) => Err(NodeError::File { path: path.to_owned(), source }),
    }
}

/// Prepares a server's data directory: calls [`ensure_format`], and then restricts the directory to
/// its owner.
///
/// # Errors
///
/// Fails if the directory has another format, or cannot be written.
pub fn prepare_data_directory(path: &Path) -> Result<(), NodeError> {
    ensure_format(path, DirectoryKind::Server)?;
    ensure_private_directory(path)
        .map_err(|source| NodeError::File { path: path.to_owned(), source })
}

/// Returns the number in the format file of `directory`, or `None` if there is no such file.
fn read_format(directory: &Path) -> Result<Option<u32>, NodeError> {
    let file = directory.join(FORMAT_FILE);
    let Some(bytes) = files::read(&file)? else { return Ok(None) };

    match String::from_utf8_lossy(&bytes).trim().parse::<u32>() {
        Ok(0) | Err(_) => Err(NodeError::DamagedFormatFile(file)),
        Ok(version) => Ok(Some(version)),
    }
}

/// Returns true if `path` exists, unless it is an empty directory such as a newly mounted volume.
fn holds_data(path: &Path) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| entry.file_name() != "lost+found"),
        Err(_) => path.symlink_metadata().is_ok(),
    }
}

/// Creates a directory that only its owner can access, or restricts an existing one. This also
/// protects its contents, whatever their own modes.
pub fn ensure_private_directory(path: &Path) -> io::Result<()> {
    platform::create_private_directory(path)?;
    let (true, Some(private)) = (platform::is_open_to_others(path)?, platform::permissions(0o700))
    else {
        return Ok(());
    };
    match fs::set_permissions(path, private) {
        // A writable volume may belong to another user. That works, so only warn.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let path = path.display();
            tracing::warn!(
                "other users on this machine can access {path}, which belongs to another user; run `chmod 700 {path}` as its owner"
            );
            Ok(())
        }
        closed => closed,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("there").permissions().mode() & 0o777
    }

    #[test]
    fn new_and_existing_data_directories_get_mode_0700() {
        let parent = std::env::temp_dir().join(format!("writ-directory-{}", std::process::id()));
        let path = parent.join("data");
        ensure_private_directory(&path).expect("made");
        assert_eq!(mode(&path), 0o700);
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("opened");
        fs::write(path.join("kept"), "x").expect("a file");
        ensure_private_directory(&path).expect("closed");
        assert_eq!(mode(&path), 0o700);
        assert_eq!(fs::read_to_string(path.join("kept")).expect("read"), "x");
        fs::remove_dir_all(&parent).expect("gone");
    }

    /// Returns a directory that others can read, with a file at each of `names`.
    fn directory_with(names: &[&str]) -> tempfile::TempDir {
        let directory = tempfile::tempdir().expect("a directory");
        for name in names {
            files::write(&directory.path().join(name), b"x").expect("written");
        }
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).expect("opened");
        directory
    }

    /// Returns the message with which `path` is refused, and asserts that it stays as it was.
    fn refusal(path: &Path) -> String {
        let modified = || fs::metadata(path).and_then(|it| it.modified()).expect("a time");
        let entry_count = || fs::read_dir(path).expect("a directory").count();
        let modified_before = modified();
        let entry_count_before = entry_count();

        let message = prepare_data_directory(path).expect_err("refused").to_string();

        assert_eq!(modified(), modified_before);
        assert_eq!(entry_count(), entry_count_before);
        assert_eq!(mode(path), 0o755);
        assert!(message.contains(&path.display().to_string()), "{message}");
        assert!(message.contains("Nothing was changed"), "{message}");
        message
    }

    #[test]
    fn a_new_directory_gets_a_format_file_and_opens_again() {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("data");
        check_format(&path, DirectoryKind::Server).expect("missing");
        assert!(!path.exists(), "a check creates nothing");

        prepare_data_directory(&path).expect("created");
        assert_eq!(fs::read_to_string(path.join(FORMAT_FILE)).expect("read"), "1\n");
        prepare_data_directory(&path).expect("after a crash before the first state");

        fs::write(path.join("identity.pb"), "x").expect("written");
        prepare_data_directory(&path).expect("with state");
    }

    #[test]
    fn files_from_before_the_first_start_are_not_state() {
        let directory = directory_with(&[
            "lost+found/1",
            "spool/lost+found/1",
            "keys/checkpoint.key",
            "mask.key",
            "ca.pem",
            "edge.toml",
            ".writ-unfinished.tmp",
        ]);
        fs::create_dir(directory.path().join("raft")).expect("a mount point");

        prepare_data_directory(directory.path()).expect("accepted");
        assert!(directory.path().join(FORMAT_FILE).exists());
        assert_eq!(mode(directory.path()), 0o700);
    }

    #[test]
    fn state_without_a_format_file_is_refused() {
        for name in ["raft/CURRENT", "identity.pb", "spool/state", "spool-8/state", "tables/term"] {
            let message = refusal(directory_with(&[name]).path());
            assert!(message.contains("development build"), "{name}: {message}");
        }

        let dev = directory_with(&["dev.toml"]);
        let error = ensure_format(dev.path(), DirectoryKind::Dev).expect_err("refused");
        assert!(error.to_string().contains("--data-dir"), "{error}");

        let server = directory_with(&["identity.pb"]);
        let error = ensure_format(server.path(), DirectoryKind::Dev).expect_err("refused");
        assert!(matches!(error, NodeError::ServerDirectory(_)), "{error}");
        assert!(!server.path().join(FORMAT_FILE).exists());
    }

    #[test]
    fn a_newer_or_damaged_format_file_is_refused() {
        for (text, reason) in [("2\n", "newer version"), ("0\n", "damaged"), ("", "damaged")] {
            let directory = directory_with(&[]);
            let file = directory.path().join(FORMAT_FILE);
            fs::write(&file, text).expect("written");

            let message = refusal(directory.path());
            assert!(message.contains(reason), "{message}");
            assert_eq!(fs::read_to_string(&file).expect("read"), text);
        }
    }

    #[test]
    fn servers_that_start_at_once_all_accept_a_new_directory() {
        const SERVERS: usize = 8;
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("data");
        let barrier = std::sync::Barrier::new(SERVERS);

        std::thread::scope(|scope| {
            for _ in 0..SERVERS {
                scope.spawn(|| {
                    barrier.wait();
                    prepare_data_directory(&path).expect("accepted");
                    fs::write(path.join("identity.pb"), "x").expect("written");
                });
            }
        });

        assert_eq!(fs::read_dir(&path).expect("a directory").count(), 2);
    }
}
