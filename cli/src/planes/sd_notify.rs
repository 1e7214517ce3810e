//! Signals readiness to systemd (`Type=notify`), so that `systemctl start` returns only once the
//! plane is ready. Also replaces the edge's process for `systemctl reload`.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;

use crate::failure::{CommandOutcome, Failure, Result};

/// The variable that holds the notification socket's address. It is set only under systemd.
const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// Notifies the service manager that this process is ready. A failure is only logged, because the
/// service manager times out by itself.
pub(super) fn notify_ready() {
    notify("READY=1\n");
}

/// Starts an edge that takes over from the running one, and makes it the service's main process. The
/// old process stays in the service until its sessions have ended.
pub(super) async fn replace_edge(config: Option<&Path>) -> Result<CommandOutcome> {
    let failed =
        |error: io::Error| Failure::other(format!("could not start the new edge: {error}"));
    let directory = tempfile::tempdir().map_err(failed)?;
    let path = directory.path().join("notify");
    let readiness = tokio::net::UnixDatagram::bind(&path).map_err(failed)?;
    let mut edge = tokio::process::Command::new(std::env::current_exe().map_err(failed)?);
    edge.args(["edge", "--take-over"]).env(SOCKET_VARIABLE, &path);
    if let Some(config) = config {
        edge.arg("--config").arg(config);
    }
    let mut edge = edge.spawn().map_err(failed)?;
    let mut message = [0; 64];
    let pid = edge.id().unwrap_or_default();
    tokio::select! {
        ready = readiness.recv(&mut message) => ready.map_err(failed)?,
        _ = edge.wait() => return Err(Failure::other("the new edge did not start, and the old one keeps serving; the log says why")),
    };
    notify(&format!("MAINPID={pid}\n"));
    Ok(CommandOutcome::Done)
}

fn notify(message: &str) {
    let Some(socket) = std::env::var(SOCKET_VARIABLE).ok().filter(|socket| !socket.is_empty())
    else {
        return;
    };
    if let Err(error) = send_to_socket(&socket, message) {
        tracing::warn!(%error, socket, "could not notify the service manager");
    }
}

fn send_to_socket(socket: &str, message: &str) -> io::Result<()> {
    let address = match socket.strip_prefix('@') {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifications_reach_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("notify");
        let name = format!("writ-notify-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).expect("a name");
        for (address, manager) in [
            (path.to_string_lossy().into_owned(), UnixDatagram::bind(&path).expect("bound")),
            (format!("@{name}"), UnixDatagram::bind_addr(&abstract_name).expect("bound")),
        ] {
            send_to_socket(&address, "READY=1\n").expect("told");
            let mut buffer = [0; 64];
            let length = manager.recv(&mut buffer).expect("heard");
            assert_eq!(&buffer[..length], b"READY=1\n");
        }
        assert!(send_to_socket("/no/such/socket", "READY=1\n").is_err());
    }
}
