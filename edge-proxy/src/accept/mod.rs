//! The parts of accepting a client that all engines share: listeners, the PROXY protocol, TLS and authentication.

pub mod authenticator;
pub(crate) mod closing;
pub(crate) mod listener;
pub mod proxy_protocol;
pub mod tls;

use std::sync::Arc;

use self::authenticator::Authenticator;
use crate::login::LoginService;
use crate::mask_key::MaskKey;
use crate::takeover::cancel_router::CancelRouter;

/// The parts with which every engine accepts its clients.
pub struct ClientAcceptor {
    /// The steps that all engines share.
    pub login: Arc<LoginService>,
    /// TLS with the edge's own certificate.
    pub tls: tls::ServerTlsProvider,
    /// Authenticates clients.
    pub authenticator: Authenticator,
    /// The ways in which clients may connect.
    pub transport: ClientTransport,
    /// Routes cancel requests.
    pub cancels: Arc<CancelRouter>,
    /// The key for hash masks.
    pub mask_key: MaskKey,
}

/// The ways in which clients may connect.
#[derive(Debug, Clone)]
pub struct ClientTransport {
    /// Allows clients to connect without TLS.
    pub plaintext: bool,
    /// The load balancers that announce their clients' addresses.
    pub proxies: writ_node::client_address::ProxyNetworks,
    /// The address on which the clients of each MySQL database connect.
    pub mysql_listen: Vec<(writ_model::DatabaseName, std::net::SocketAddr)>,
}
