//! Reserves TCP ports for the nodes that a test stops and starts again.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use parking_lot::Mutex;

/// These are below the ephemeral range, so the kernel gives none of them to another socket while a
/// node is stopped. The end-to-end tests use lower ones.
const PORTS: Range<u16> = 20_000..22_000;

static RESERVATIONS: Mutex<Vec<UnixListener>> = Mutex::new(Vec::new());

/// Returns an unused port. It stays reserved until this process exits.
pub(crate) fn reserve_port() -> u16 {
    for port in PORTS {
        // An abstract socket name is a machine-wide lock that the kernel releases with its owner.
        let name = SocketAddr::from_abstract_name(format!("writ-test-port-{port}"));
        let Ok(reservation) = UnixListener::bind_addr(&name.expect("a short name")) else {
            continue;
        };

        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            RESERVATIONS.lock().push(reservation);
            return port;
        }
    }
    panic!("no free port in {PORTS:?}");
}
