//! The shell of each database engine, and the only place in this crate that chooses between them.
//!
//! The other directories define the traits that an engine implements, and `app` connects the two.

pub mod mysql;
pub mod postgres;
pub mod scan;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::watch;
use writ_model::Catalog;
use writ_model::DatabaseName;
use writ_model::config::{Database, DatabaseEngine};
use writ_model::lineage::DerivedColumn;
use writ_node::Clock;

use crate::ClientTransport;
use crate::accept::listener::ClientListener;
use crate::database::DatabaseWatch;
use crate::database::registry::DatabaseSetup;
use crate::database::registry::served::ServedDatabase;
use crate::database::tag_keeper::ClassificationInputs;
use crate::local_client::{LocalConnector, LocalEngine};
use crate::supervision::workers::SessionWorkers;
use crate::upstream::CredentialSources;

/// The protocol that a client of the main port may ask for in its TLS handshake.
pub(crate) const ALPN_PROTOCOL: &[u8] = writ_edge_postgres::wire::startup::ALPN;

/// The entry points of an engine's shell. No method has a default (C9).
trait EdgeEngine: LocalEngine {
    /// Returns the ports of the engine's clients. `main` is the address of the edge's main port.
    fn client_ports(&self, main: SocketAddr, transport: &ClientTransport) -> Vec<ClientPort>;

    /// Starts to watch a database.
    fn start_serving(&self, setup: &DatabaseSetup<'_>) -> Arc<dyn ServedDatabase>;

    /// Starts to read a database's catalog and samples, without serving it or changing its roles.
    fn start_reading(
        &self,
        database: Database,
        credentials: Arc<CredentialSources>,
        inputs: ClassificationInputs,
        clock: Clock,
    ) -> DatabaseWatch;

    /// Returns the columns that the schema fills from others.
    fn derived_columns(&self, catalog: &Catalog) -> Vec<DerivedColumn>;
}

fn select_engine(engine: DatabaseEngine) -> &'static dyn EdgeEngine {
    match engine {
        DatabaseEngine::Postgresql => &postgres::PostgresEngine,
        DatabaseEngine::Mysql => &mysql::MysqlEngine,
    }
}

/// Returns the task that accepts the clients of a bound port.
pub(crate) type PortServer =
    Box<dyn FnOnce(ClientListener, PortServices) -> BoxFuture<'static, ()> + Send>;

/// A port on which the edge accepts the clients of one engine.
pub(crate) struct ClientPort {
    pub(crate) engine: DatabaseEngine,
    /// The only database of the port, or `None` for the main port.
    pub(crate) database: Option<DatabaseName>,
    pub(crate) address: SocketAddr,
    pub(crate) serve: PortServer,
}

/// The parts of the edge that every port uses.
#[derive(Clone)]
pub(crate) struct PortServices {
    pub(crate) connector: LocalConnector,
    pub(crate) workers: Arc<SessionWorkers>,
    /// Becomes true when the edge no longer accepts clients.
    pub(crate) stopped: watch::Receiver<bool>,
}

/// Returns the ports of all engines. `main` is the address of the main port, which comes first.
pub(crate) fn client_ports(main: SocketAddr, transport: &ClientTransport) -> Vec<ClientPort> {
    let engines = DatabaseEngine::ALL.into_iter().map(select_engine);
    let mut ports: Vec<_> = engines.flat_map(|it| it.client_ports(main, transport)).collect();

    ports.sort_by_key(|port| port.database.is_some());
    ports
}

/// Starts to serve a database with the code of its engine.
pub(crate) fn start_serving(setup: &DatabaseSetup<'_>) -> Arc<dyn ServedDatabase> {
    select_engine(setup.database.engine).start_serving(setup)
}

/// Returns an engine's code for clients inside the edge.
pub(crate) fn local_engine(engine: DatabaseEngine) -> &'static dyn LocalEngine {
    select_engine(engine)
}
