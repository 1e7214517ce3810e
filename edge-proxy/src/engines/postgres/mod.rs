//! The shell of PostgreSQL. Its clients use the edge's main port, which also takes the scripts of all engines.

pub mod accept;
pub mod database;
mod local_client;
mod local_engine;
pub mod session;
pub mod upstream;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use writ_model::Catalog;
use writ_model::config::{Database, DatabaseEngine};
use writ_model::lineage::DerivedColumn;
use writ_node::Clock;

use self::accept::script_client::serve_session_or_script;
use self::database::served::PostgresDatabase;
use super::{ClientPort, EdgeEngine, PortServices};
use crate::ClientTransport;
use crate::accept::listener::ClientListener;
use crate::database::DatabaseWatch;
use crate::database::registry::DatabaseSetup;
use crate::database::registry::served::ServedDatabase;
use crate::database::tag_keeper::ClassificationInputs;
use crate::upstream::CredentialSources;

const ENGINE: DatabaseEngine = DatabaseEngine::Postgresql;

/// The entry points of this engine.
pub(super) struct PostgresEngine;

impl EdgeEngine for PostgresEngine {
    fn client_ports(&self, main: SocketAddr, _transport: &ClientTransport) -> Vec<ClientPort> {
        vec![ClientPort {
            engine: ENGINE,
            database: None,
            address: main,
            serve: Box::new(serve_port),
        }]
    }

    fn start_serving(&self, setup: &DatabaseSetup<'_>) -> Arc<dyn ServedDatabase> {
        PostgresDatabase::start(setup)
    }

    fn start_reading(
        &self,
        database: Database,
        credentials: Arc<CredentialSources>,
        inputs: ClassificationInputs,
        clock: Clock,
    ) -> DatabaseWatch {
        database::start_reading(database, credentials, inputs, clock)
    }

    fn derived_columns(&self, catalog: &Catalog) -> Vec<DerivedColumn> {
        writ_postgres::derived_columns(catalog)
    }
}

fn serve_port(listener: ClientListener, services: PortServices) -> BoxFuture<'static, ()> {
    let PortServices { connector, workers, stopped } = services;
    Box::pin(listener.run(Arc::new(connector), serve_session_or_script, workers, stopped))
}
