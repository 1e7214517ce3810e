//! Binds the edge's sockets, or inherits them from the process that it replaces.

use std::net::SocketAddr;

use tokio::net::{TcpListener, UnixListener};
use writ_model::DatabaseName;

use crate::accept::listener::ClientListener;
use crate::mcp::McpListener;
use crate::spool::directories::{self};
use crate::start_error::StartError;
use crate::start_error::{control_socket_error, listen_error};
use crate::takeover::ListenerRole;
use crate::takeover::control_socket::PendingControlSocket;
use crate::takeover::predecessor::HandoverDescriptors;
use crate::takeover::successor::{self, TakeoverOffer};

use super::EdgeProcessConfig;

/// The sockets of a starting edge. None of them is served yet.
pub(super) struct EdgeSockets {
    pub(super) clients: ClientListener,
    /// The bound address of `clients`.
    pub(super) address: SocketAddr,
    /// The socket of each MySQL database, and its port.
    pub(super) mysql: Vec<(DatabaseName, ClientListener, u16)>,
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
    pub(super) async fn open(config: &EdgeProcessConfig) -> Result<Self, StartError> {
        let mut offer = match config.restart.take_over {
            true => successor::request_takeover(&config.data_dir, config.name.as_str()).await?,
            false => None,
        };
        let serving = match offer.as_mut().and_then(TakeoverOffer::take_serving_lock) {
            Some(serving) => serving,
            None => directories::try_serving_lock(&config.data_dir)?
                .ok_or_else(|| StartError::Busy(config.data_dir.clone()))?,
        };

        let mut handover = Handover { offer, descriptors: HandoverDescriptors::new(serving) };
        let (clients, address) =
            handover.listen_for_clients(ListenerRole::Clients, config.listen).await?;
        let mut mysql = Vec::new();
        for (database, address) in &config.transport.mysql_listen {
            let (listener, bound) =
                handover.listen_for_clients(ListenerRole::Mysql, *address).await?;
            mysql.push((database.clone(), listener, bound.port()));
        }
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
            .map_err(|e| control_socket_error(&config.data_dir, e))?;
        Ok(Self { clients, address, mysql, metrics, mcp, control, handover })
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
