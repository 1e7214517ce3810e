//! Accepts client connections: TLS, the startup handshake, authentication and admission.

pub mod acceptor;
pub mod authentication;
pub mod handshake;
pub(crate) mod listener;
pub(crate) mod mysql;
pub mod proxy_protocol;
pub(crate) mod script_client;
pub(crate) mod startup_parameters;
pub mod tls;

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
