//! An engine's part of `writ connect` and `writ migrate`: its client program, and the login at a local port.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::edge_route::EdgeRoute;
use crate::failure::Result;

/// Connects an engine's clients to an edge.
#[tonic::async_trait]
pub(crate) trait ClientConnector: Sync {
    /// Describes the interactive client, for a user who has not installed it.
    fn client_program(&self) -> ClientProgram;

    /// Returns the command of a client that logs in at the edge with the route's token, or `None` if the client needs a
    /// local port.
    async fn direct_client_command(&self, route: &EdgeRoute) -> Result<Option<Command>>;

    /// Returns the command of a client that connects to a local port.
    fn local_client_command(&self, route: &EdgeRoute, port: u16, password: &str) -> Command;

    /// Returns the variables that tell a migration tool where to connect. The local port replaces the user's name.
    fn migration_variables(
        &self,
        database: &str,
        port: u16,
        password: &str,
    ) -> Vec<(&'static str, String)>;

    /// Checks a client of a local port against `access`, and logs it in at the edge. Returns the connection to the edge, or
    /// `None` if the client was refused.
    async fn log_in(
        &self,
        client: &mut TcpStream,
        route: &EdgeRoute,
        access: &LocalAccess,
    ) -> Option<TlsStream<TcpStream>>;
}

/// An engine's interactive client.
pub(crate) struct ClientProgram {
    pub(crate) name: &'static str,
    /// The packages that contain it.
    pub(crate) packages: &'static str,
}

/// The conditions for using a local port.
pub(crate) struct LocalAccess {
    pub(crate) password: String,
    /// True if other users of this machine may connect. They can capture a stored password, by
    /// opening the port while Writ is not running.
    pub(crate) allows_any_user: bool,
    /// Set once a client has given the password.
    pub(crate) was_used: Arc<AtomicBool>,
}

pub(super) const OTHER_USER_MESSAGE: &str = "this port accepts only the user who runs `writ connect`; \
    to accept other users of this machine, add --any-local-user";
pub(super) const WRONG_PASSWORD_MESSAGE: &str =
    "wrong local password; use the one that `writ connect` printed";

impl LocalAccess {
    /// Returns true if the user of this machine who has connected may use the port.
    pub(super) async fn admits(&self, client: &TcpStream) -> bool {
        self.allows_any_user || writ_node::platform::is_this_user_or_root(client).await
    }
}
