//! Binds the edge's sockets, or inherits them from the process that it replaces.

use std::net::SocketAddr;

use tokio::net::{TcpListener, UnixListener};

use super::EdgeProcessConfig;
use crate::accept::listener::ClientListener;
use crate::engines::{self, ClientPort};
use crate::mcp::McpListener;
use crate::spool::directories;
use crate::start_error::{StartError, control_socket_error, listen_error};
use crate::takeover::ListenerRole;
use crate::takeover::control_socket::PendingControlSocket;
use crate::takeover::predecessor::HandoverDescriptors;
use crate::takeover::successor::{self, TakeoverOffer};

/// The sockets of a starting edge. None of them is served yet.
pub(super) struct EdgeSockets {
    /// The ports of database clients, each with its bound address. The main port is first.
    pub(super) clients: Vec<(ClientPort, ClientListener)>,
    /// The bound address of the main port.
    pub(super) address: SocketAddr,
    pub(super) metrics: Option<TcpListener>,
    pub(super) mcp: Option<McpListener>,
    pub(super) control: PendingControlSocket,
    pub(super) handover: Handover,
}

/// The descriptors that pass from one process to the next.
pub(super) struct Handover {
    /// The offer of the process that this one replaces.
    pub(super) offer: Option<TakeoverOffer>,
    /// Duplicates for the process that will replace this one.
    pub(super) descriptors: HandoverDescriptors,
}

impl EdgeSockets {
    /// Locks the data directory, and opens every configured socket.
    ///
    /// In a takeover (a restart without downtime), the lock and the sockets are inherited from the
    /// running process. `Handover` keeps duplicates of them for the next takeover.
    pub(super) async fn open(config: &EdgeProcessConfig) -> Result<Self, StartError> {
        // In a takeover, the running edge offers its lock and its sockets to this process.
        let mut offer = if config.restart.take_over {
            successor::request_takeover(&config.data_dir, config.name.as_str()).await?
        } else {
            None
        };

        // Only one process may serve from a data directory.
        let serving_lock = match offer.as_mut().and_then(TakeoverOffer::take_serving_lock) {
            Some(inherited_lock) => inherited_lock,
            None => directories::try_serving_lock(&config.data_dir)?
                .ok_or_else(|| StartError::Busy(config.data_dir.clone()))?,
        };

        // Each listener is inherited from the running edge if possible, and otherwise bound.
        let mut handover = Handover { offer, descriptors: HandoverDescriptors::new(serving_lock) };
        let mut clients = Vec::new();
        for port in engines::client_ports(config.listen, &config.transport) {
            let role = match port.database {
                Some(_) => ListenerRole::DatabaseClients,
                None => ListenerRole::Clients,
            };
            let (listener, address) = handover.listen_for_clients(role, port.address).await?;
            clients.push((ClientPort { address, ..port }, listener));
        }
        let first_address = clients.first().map_or(config.listen, |(port, _)| port.address);

        let metrics = match config.metrics_listen {
            Some(address) => Some(handover.inherit_or_bind(ListenerRole::Metrics, address).await?),
            None => None,
        };
        let mcp = match &config.mcp {
            Some(mcp) => {
                let socket = handover.inherit_or_bind(ListenerRole::Mcp, mcp.http.listen).await?;
                Some(McpListener::new(socket, mcp)?)
            }
            None => None,
        };

        let control = PendingControlSocket::new(&config.data_dir)
            .map_err(|error| control_socket_error(&config.data_dir, error))?;
        Ok(Self { clients, address: first_address, metrics, mcp, control, handover })
    }
}

impl Handover {
    /// Returns a socket for database clients, and its bound address.
    async fn listen_for_clients(
        &mut self,
        role: ListenerRole,
        address: SocketAddr,
    ) -> Result<(ClientListener, SocketAddr), StartError> {
        let listener = self.inherit_or_bind(role, address).await?;
        let bound = listener.local_addr().map_err(|e| listen_error(address, e))?;
        Ok((ClientListener::new(listener).map_err(|e| listen_error(address, e))?, bound))
    }

    /// Returns the previous process's listener for `address`, or else a new one. Keeps a duplicate for the next takeover.
    async fn inherit_or_bind(
        &mut self,
        role: ListenerRole,
        address: SocketAddr,
    ) -> Result<TcpListener, StartError> {
        let failed = |e| listen_error(address, e);
        let listener =
            match self.offer.as_mut().and_then(|offer| offer.take_listener(role, address)) {
                Some(listener) => TcpListener::from_std(listener).map_err(failed)?,
                None => TcpListener::bind(address).await.map_err(failed)?,
            };
        self.descriptors.add_listener(role, address, &listener).map_err(failed)?;
        Ok(listener)
    }
}

/// Moves the takeover socket to its final path. A failure is only logged, because clients already
/// depend on this process.
pub(super) fn publish_control_socket(control: PendingControlSocket) -> Option<UnixListener> {
    let placed = control.publish();
    let failed = |error: &_| tracing::error!(%error, "could not install the takeover socket; --take-over cannot replace this process");
    placed.inspect_err(failed).ok()
}
