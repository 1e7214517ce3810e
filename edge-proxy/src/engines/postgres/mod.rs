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
use writ_model::config::DatabaseEngine;

use self::accept::script_client::serve_session_or_script;
use self::database::served::PostgresDatabase;
use super::{ClientPort, EdgeEngine, PortServices};
use crate::ClientTransport;
use crate::accept::listener::ClientListener;
use crate::database::registry::DatabaseSetup;
use crate::database::registry::served::ServedDatabase;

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
}

fn serve_port(listener: ClientListener, services: PortServices) -> BoxFuture<'static, ()> {
    let PortServices { connector, workers, stopped } = services;
    Box::pin(listener.run(Arc::new(connector), serve_session_or_script, workers, stopped))
}
