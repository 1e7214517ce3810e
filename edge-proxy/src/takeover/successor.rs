//! The new process's side of a takeover.

use std::fs::File;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rustix::process::geteuid;
use socket2::SockRef;
use tokio::time::Instant;

use super::wire::TakeoverConnection;
use super::{
    EdgeReadiness, ListenerDescription, ListenerRole, PROTOCOL_VERSIONS, PredecessorMessage,
    READINESS_TIMEOUT, REPLY_TIMEOUT, SuccessorMessage, TakeOverError, control_socket,
};

/// The interval at which this process checks whether it is ready.
const READINESS_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The sockets and lock that a running edge has offered. That edge keeps serving until
/// [`TakeoverOffer::complete_takeover`].
#[derive(Debug)]
pub struct TakeoverOffer {
    wire: TakeoverConnection,
    listeners: Vec<(ListenerDescription, TcpListener)>,
    serving_lock: Option<File>,
    predecessor_readiness: EdgeReadiness,
}

/// Requests a takeover from the edge that uses this data directory. Returns `None` if no edge is
/// running.
pub async fn request_takeover(
    data_dir: &Path,
    edge: &str,
) -> Result<Option<TakeoverOffer>, TakeOverError> {
    request_takeover_as_uid(geteuid().as_raw(), data_dir, edge).await
}

/// Asks the process that serves `data_dir` to hand over its listeners. Returns `None` if no
/// process listens on the control socket. `own_uid` is the user ID of this process.
pub(super) async fn request_takeover_as_uid(
    own_uid: u32,
    data_dir: &Path,
    edge: &str,
) -> Result<Option<TakeoverOffer>, TakeOverError> {
    let socket_error =
        |source| TakeOverError::Socket { path: control_socket::socket_path(data_dir), source };
    let Some(stream) = control_socket::connect(data_dir).await.map_err(socket_error)? else {
        return Ok(None);
    };

    // Only a process of the same user is trusted.
    let mut wire = TakeoverConnection::new(stream);
    let peer_uid = wire.peer_uid().map_err(socket_error)?;
    if own_uid != peer_uid {
        return Err(TakeOverError::Stranger { peer_uid, own_uid });
    }

    send_takeover_request(&mut wire, edge).await?;
    let (reply, descriptors) = receive_takeover_reply(&mut wire).await?;

    // An acceptance comes with file descriptors for the listeners and for the serving lock.
    match reply {
        PredecessorMessage::Accepted { version, listeners, readiness }
            if PROTOCOL_VERSIONS.contains(&version) =>
        {
            let (listeners, serving_lock) =
                match_fds_to_listeners_and_lock(listeners, descriptors)?;
            Ok(Some(TakeoverOffer {
                wire,
                listeners,
                serving_lock: Some(serving_lock),
                predecessor_readiness: readiness,
            }))
        }
        PredecessorMessage::Refused { reason } => Err(TakeOverError::Refused(reason)),
        other => Err(TakeOverError::Protocol(format!("{other:?}"))),
    }
}

/// Asks for the takeover, and states the protocol versions that this process speaks.
async fn send_takeover_request(
    wire: &mut TakeoverConnection,
    edge: &str,
) -> Result<(), TakeOverError> {
    let hello = SuccessorMessage::TakeOver {
        oldest: *PROTOCOL_VERSIONS.start(),
        newest: *PROTOCOL_VERSIONS.end(),
        edge: edge.to_owned(),
        software: env!("CARGO_PKG_VERSION").to_owned(),
    };
    wire.send(&hello, &[]).await.map_err(|error| TakeOverError::Silent(error.to_string()))
}

/// Waits for the reply to a takeover request. A malformed reply is a protocol error. Any other
/// failure counts as no reply.
async fn receive_takeover_reply(
    wire: &mut TakeoverConnection,
) -> Result<(PredecessorMessage, Vec<OwnedFd>), TakeOverError> {
    let reply = wire.receive::<PredecessorMessage>();
    let Ok(received) = tokio::time::timeout(REPLY_TIMEOUT, reply).await else {
        let reason = format!("timed out after {} s", REPLY_TIMEOUT.as_secs());
        return Err(TakeOverError::Silent(reason));
    };

    match received {
        Ok(Some(reply)) => Ok(reply),
        Ok(None) => Err(TakeOverError::Silent("it closed the connection".to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            Err(TakeOverError::Protocol(error.to_string()))
        }
        Err(error) => Err(TakeOverError::Silent(error.to_string())),
    }
}

type InheritedListeners = Vec<(ListenerDescription, TcpListener)>;

/// Pairs each file descriptor with its listener, and splits off the serving lock.
fn match_fds_to_listeners_and_lock(
    listeners: Vec<ListenerDescription>,
    mut descriptors: Vec<OwnedFd>,
) -> Result<(InheritedListeners, File), TakeOverError> {
    let unexpected = |what: &str| TakeOverError::Protocol(what.to_owned());
    let serving = descriptors.pop().ok_or_else(|| unexpected("no file descriptors"))?;
    if descriptors.len() != listeners.len() {
        return Err(unexpected("the number of sockets does not match the list of listeners"));
    }
    let sockets = listeners.into_iter().zip(descriptors).map(|(listener, descriptor)| {
        if !SockRef::from(&descriptor).is_listener().unwrap_or(false) {
            return Err(unexpected("a descriptor that is not a listening socket"));
        }
        Ok((listener, TcpListener::from(descriptor)))
    });
    Ok((sockets.collect::<Result<_, _>>()?, File::from(serving)))
}

impl TakeoverOffer {
    /// Takes the running edge's serving lock. Both processes hold it until the old one releases it.
    pub fn take_serving_lock(&mut self) -> Option<File> {
        self.serving_lock.take()
    }

    /// Takes the running edge's socket for `role`, if it listens on `address`.
    pub fn take_listener(
        &mut self,
        role: ListenerRole,
        address: SocketAddr,
    ) -> Option<TcpListener> {
        let fits = |(listener, socket): &(ListenerDescription, TcpListener)| {
            let same =
                listener.configured == address || socket.local_addr().is_ok_and(|a| a == address);
            listener.role == role && same
        };
        let found = self.listeners.iter().position(fits)?;
        Some(self.listeners.swap_remove(found).1)
    }

    /// Waits until this process has caught up with the running edge, then completes the handover.
    /// `readiness` reports how far this process is.
    ///
    /// Returns the connection to the old process, which stays open while that process has sessions.
    /// Returns `None` if it has already exited.
    pub async fn complete_takeover(
        mut self,
        readiness: impl Fn() -> EdgeReadiness,
    ) -> Result<Option<TakeoverConnection>, TakeOverError> {
        // Any listener that is still here was not claimed by this process's configuration.
        for (listener, socket) in &self.listeners {
            let address = socket.local_addr().unwrap_or(listener.configured);
            tracing::warn!(%address, "this address will no longer be served: it is not in this process's configuration");
        }

        // Wait until this process is as ready to serve as the old one.
        let deadline = Instant::now() + READINESS_TIMEOUT;
        while let Some(reason) = readiness().why_not_ready_to_take_over(&self.predecessor_readiness)
        {
            if Instant::now() >= deadline {
                return Err(TakeOverError::NotReady(reason));
            }
            tokio::time::sleep(READINESS_POLL_INTERVAL).await;
        }

        // Ask for the handover. If sending fails, the old process is gone, which the read detects.
        let _ = self.wire.send(&SuccessorMessage::Ready, &[]).await;
        let reply = self.wire.receive::<PredecessorMessage>();
        let Ok(received) = tokio::time::timeout(REPLY_TIMEOUT, reply).await else {
            let reason = format!("timed out after {} s", REPLY_TIMEOUT.as_secs());
            return Err(TakeOverError::Silent(reason));
        };
        let message = match received {
            Ok(Some((message, _))) => message,
            Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                return Err(TakeOverError::Protocol(error.to_string()));
            }
            // An old process that keeps serving would have sent a refusal. It has exited, so the
            // sockets are ours.
            Ok(None) | Err(_) => {
                tracing::warn!("the running edge exited during the takeover; serving in its place");
                return Ok(None);
            }
        };

        match message {
            PredecessorMessage::HandedOver => Ok(Some(self.wire)),
            PredecessorMessage::Refused { reason } => Err(TakeOverError::Refused(reason)),
            other => Err(TakeOverError::Protocol(format!("{other:?}"))),
        }
    }
}
