//! The old process's side of a takeover. It answers on the control socket, and keeps serving
//! normally until the handover is complete.

use std::fs::File;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::geteuid;
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::wire::TakeoverConnection;
use super::{
    EdgeReadiness, ListenerDescription, ListenerRole, PROTOCOL_VERSIONS, PredecessorMessage,
    READINESS_TIMEOUT, REPLY_TIMEOUT, SuccessorMessage,
};

/// The maximum number of concurrent connections to the control socket. Further ones are closed.
const CONTROL_CONNECTIONS_MAX: usize = 8;
/// The delay after a failed `accept` on the control socket.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Duplicates of the file descriptors to hand to the new process. They are closed here after the
/// handover.
pub struct HandoverDescriptors {
    listeners: Vec<(ListenerDescription, OwnedFd)>,
    serving_lock: File,
}

impl HandoverDescriptors {
    /// Creates the set with only the serving lock.
    #[must_use]
    pub fn new(serving_lock: File) -> Self {
        Self { listeners: Vec::new(), serving_lock }
    }

    /// Adds a listening socket.
    pub fn add_listener(
        &mut self,
        role: ListenerRole,
        configured: SocketAddr,
        listener: &TcpListener,
    ) -> std::io::Result<()> {
        let copy = listener.as_fd().try_clone_to_owned()?;
        self.listeners.push((ListenerDescription { role, configured }, copy));
        Ok(())
    }
}

/// Answers takeover requests from new processes.
pub struct TakeoverServer {
    edge: String,
    readiness: Arc<dyn Fn() -> EdgeReadiness + Send + Sync>,
    descriptors: Mutex<Option<Arc<HandoverDescriptors>>>,
    /// Allows one takeover at a time.
    takeover_permit: Semaphore,
    /// The OS user that may take over.
    allowed_uid: u32,
}

impl TakeoverServer {
    /// Creates the server for this edge. `position` returns this process's current readiness.
    pub fn new(
        edge: String,
        descriptors: HandoverDescriptors,
        position: Arc<dyn Fn() -> EdgeReadiness + Send + Sync>,
    ) -> Self {
        let descriptors = Mutex::new(Some(Arc::new(descriptors)));
        Self {
            edge,
            readiness: position,
            descriptors,
            takeover_permit: Semaphore::new(1),
            allowed_uid: geteuid().as_raw(),
        }
    }

    /// Accepts takeovers from a different OS user instead.
    #[cfg(test)]
    pub(super) fn with_allowed_uid(self, allowed_uid: u32) -> Self {
        Self { allowed_uid, ..self }
    }

    /// Serves the control socket until a process has taken over, and returns the connection to it.
    pub async fn serve(self: Arc<Self>, socket: UnixListener) -> TakeoverConnection {
        let mut talks = JoinSet::new();
        loop {
            tokio::select! {
                accepted = socket.accept() => match accepted {
                    Ok((stream, _)) if talks.len() < CONTROL_CONNECTIONS_MAX => {
                        talks.spawn(Arc::clone(&self).handle_connection(stream));
                    }
                    Ok(_) => tracing::warn!("too many connections to the edge's control socket"),
                    Err(error) => {
                        tracing::warn!(%error, "could not accept a connection on the edge's control socket");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                Some(talk) = talks.join_next() => if let Ok(Some(wire)) = talk {
                    return wire;
                },
            }
        }
    }

    async fn handle_connection(self: Arc<Self>, stream: UnixStream) -> Option<TakeoverConnection> {
        let mut wire = TakeoverConnection::new(stream);
        match wire.peer_uid() {
            Ok(theirs) if theirs == self.allowed_uid => {}
            other => {
                tracing::warn!(user = ?other.ok(), "rejected a connection to the edge's control socket from another user");
                return None;
            }
        }
        match self.negotiate_takeover(&mut wire).await {
            Ok(()) => Some(wire),
            Err(reason) => {
                tracing::warn!(%reason, "takeover failed; this process keeps serving");
                // It may be gone, or may not have asked for anything.
                let _ = wire.send(&PredecessorMessage::Refused { reason }, &[]).await;
                None
            }
        }
    }

    async fn negotiate_takeover(&self, wire: &mut TakeoverConnection) -> Result<(), String> {
        let version = self.validate_request(receive_with_timeout(wire, REPLY_TIMEOUT).await?)?;
        let busy = "another process is taking over; wait for it to finish, or stop it";
        let _turn = self.takeover_permit.try_acquire().map_err(|_| busy.to_owned())?;
        let holdings = self.descriptors.lock().clone().ok_or("another process has taken over")?;
        let listeners = holdings.listeners.iter().map(|(listener, _)| *listener).collect();
        let mut descriptors: Vec<BorrowedFd<'_>> =
            holdings.listeners.iter().map(|(_, socket)| socket.as_fd()).collect();
        descriptors.push(holdings.serving_lock.as_fd());
        let accepted =
            PredecessorMessage::Accepted { version, listeners, readiness: (self.readiness)() };
        wire.send(&accepted, &descriptors).await.map_err(|error| error.to_string())?;
        match receive_with_timeout(wire, READINESS_TIMEOUT + REPLY_TIMEOUT).await? {
            SuccessorMessage::Ready => {}
            other => return Err(format!("the new process sent {other:?} before it was ready")),
        }
        // Both processes now accept connections briefly. This one serves those that it accepts to
        // completion.
        wire.send(&PredecessorMessage::HandedOver, &[]).await.map_err(|error| error.to_string())?;
        self.descriptors.lock().take();
        Ok(())
    }

    /// Validates a takeover request, and returns the protocol version to use.
    fn validate_request(&self, message: SuccessorMessage) -> Result<u32, String> {
        let SuccessorMessage::TakeOver { oldest, newest, edge, software } = message else {
            return Err(format!("the new process sent {message:?} before requesting a takeover"));
        };
        if edge != self.edge {
            return Err(format!("this is edge {}, not {edge}; check data_dir", self.edge));
        }
        let version = newest.min(*PROTOCOL_VERSIONS.end());
        if version < oldest || version < *PROTOCOL_VERSIONS.start() {
            return Err(format!(
                "this process supports takeover protocol versions {} to {}, the new one {oldest} to {newest}; stop this process, then start the new one",
                PROTOCOL_VERSIONS.start(),
                PROTOCOL_VERSIONS.end()
            ));
        }
        tracing::info!(%software, "another process is starting to take over from this one");
        Ok(version)
    }
}

async fn receive_with_timeout(
    wire: &mut TakeoverConnection,
    within: Duration,
) -> Result<SuccessorMessage, String> {
    match tokio::time::timeout(within, wire.receive()).await {
        Ok(Ok(Some((message, _)))) => Ok(message),
        Ok(Ok(None)) => Err("the new process exited before it was ready".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("the new process sent nothing for {} s", within.as_secs())),
    }
}
