//! The shell of MySQL and MariaDB. Each database has a port of its own.

mod accept;
mod database;
mod local_client;
mod local_engine;
mod session;
mod upstream;

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use writ_model::Catalog;
use writ_model::DatabaseName;
use writ_model::config::{Database, DatabaseEngine};
use writ_model::lineage::DerivedColumn;
use writ_node::Clock;

use self::accept::MysqlAcceptor;
use self::database::served::MysqlDatabase;
use super::{ClientPort, EdgeEngine, PortServices};
use crate::ClientTransport;
use crate::accept::listener::ClientListener;
use crate::database::DatabaseWatch;
use crate::database::registry::DatabaseSetup;
use crate::database::registry::served::ServedDatabase;
use crate::database::tag_keeper::ClassificationInputs;
use crate::upstream::CredentialSources;

const ENGINE: DatabaseEngine = DatabaseEngine::Mysql;

/// The entry points of this engine.
pub(super) struct MysqlEngine;

impl EdgeEngine for MysqlEngine {
    fn client_ports(&self, _main: SocketAddr, transport: &ClientTransport) -> Vec<ClientPort> {
        let ports = transport.mysql_listen.iter();
        ports.map(|(database, address)| database_port(database.clone(), *address)).collect()
    }

    fn start_serving(&self, setup: &DatabaseSetup<'_>) -> Arc<dyn ServedDatabase> {
        MysqlDatabase::start(setup)
    }

    fn start_reading(
        &self,
        database: Database,
        credentials: Arc<CredentialSources>,
        inputs: ClassificationInputs,
        clock: Clock,
    ) -> DatabaseWatch {
        database::start_watching(database, credentials, inputs, None, clock, None)
    }

    fn derived_columns(&self, catalog: &Catalog) -> Vec<DerivedColumn> {
        Vec::from_iter(writ_model::lineage::generated_columns(catalog.implicit_code()))
    }
}

fn database_port(database: DatabaseName, address: SocketAddr) -> ClientPort {
    ClientPort {
        engine: ENGINE,
        database: Some(database.clone()),
        address,
        serve: Box::new(move |listener, services| serve_port(database, listener, services)),
    }
}

fn serve_port(
    database: DatabaseName,
    listener: ClientListener,
    services: PortServices,
) -> BoxFuture<'static, ()> {
    let PortServices { connector, workers, stopped } = services;
    let acceptor = Arc::new(MysqlAcceptor::new(connector.acceptor, database));
    Box::pin(listener.run(acceptor, MysqlAcceptor::serve_connection, workers, stopped))
}
