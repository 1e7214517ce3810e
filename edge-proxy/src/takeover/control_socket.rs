//! The control socket through which the processes of one edge find each other. Only the edge's OS
//! user can access its directory.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;
use tokio::net::{UnixListener, UnixStream};
use writ_node::ensure_private_directory;

/// The name of the socket's directory, inside the edge's data directory.
const SOCKET_DIR_NAME: &str = "control";
/// The file name of the serving process's socket.
const SOCKET_FILE_NAME: &str = "edge.sock";
/// Only the edge's user may connect.
const SOCKET_MODE: u32 = 0o600;

/// An open handle to the socket's directory. Going through its file descriptor avoids the 108-byte
/// limit on socket paths.
struct ControlSocketDir {
    path: PathBuf,
    handle: File,
}

impl ControlSocketDir {
    fn open(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(SOCKET_DIR_NAME);
        let flags = OFlags::DIRECTORY.bits().cast_signed();
        let open = OpenOptions::new().read(true).custom_flags(flags).open(&path)?;
        Ok(Self { path, handle: open })
    }

    fn proc_fd_path(&self, name: &str) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.handle.as_raw_fd())).join(name)
    }
}

/// Returns the path of the control socket.
#[must_use]
pub fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join(SOCKET_DIR_NAME).join(SOCKET_FILE_NAME)
}

/// A control socket that is bound under a temporary name.
pub struct PendingControlSocket {
    directory: ControlSocketDir,
    name: String,
    listener: Option<UnixListener>,
}

impl Drop for PendingControlSocket {
    fn drop(&mut self) {
        // The file no longer exists if it was renamed into place.
        let _ = fs::remove_file(self.directory.path.join(&self.name));
    }
}

impl PendingControlSocket {
    /// Creates the directory and binds a socket in it, next to that of the serving process.
    pub fn new(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(SOCKET_DIR_NAME);
        ensure_private_directory(data_dir)?;
        ensure_private_directory(&path)?;
        let directory = ControlSocketDir::open(data_dir)?;
        let name = format!("edge-{}.sock", std::process::id());
        match fs::remove_file(path.join(&name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let listener = UnixListener::bind(directory.proc_fd_path(&name))?;
        fs::set_permissions(path.join(&name), Permissions::from_mode(SOCKET_MODE))?;
        Ok(Self { directory, name, listener: Some(listener) })
    }

    /// Renames the socket to the path that the next process connects to, replacing any socket
    /// there.
    pub fn publish(mut self) -> io::Result<UnixListener> {
        let path = &self.directory.path;
        fs::rename(path.join(&self.name), path.join(SOCKET_FILE_NAME))?;
        self.listener.take().ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

/// Connects to the serving process. Returns `None` if there is none.
pub async fn connect(data_dir: &Path) -> io::Result<Option<UnixStream>> {
    let connected = match ControlSocketDir::open(data_dir) {
        Ok(directory) => UnixStream::connect(directory.proc_fd_path(SOCKET_FILE_NAME)).await,
        Err(error) => Err(error),
    };
    match connected {
        Ok(stream) => Ok(Some(stream)),
        // No edge ran here yet, or the last one ended.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
