//! Accepts client connections: TLS, the startup handshake, authentication and admission.

pub mod acceptor;
pub mod authentication;
pub(crate) mod client_certificates;
pub mod handshake;
pub(crate) mod listener;
pub(crate) mod startup_parameters;
pub mod tls;
