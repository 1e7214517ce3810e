//! Opens the sessions and the gates of clients inside the edge, for MySQL.

use std::sync::Arc;

use tokio::sync::oneshot;
use writ_decision::VisibleColumn;
use writ_edge_mysql::{MysqlGate, MysqlStateSource};
use writ_enforcement::{ApprovedTemplate, ConnectingClient};
use writ_model::{Catalog, DatabaseName, Relation, Timestamp, sqlstate};

use super::MysqlEngine;
use super::accept::MysqlAcceptor;
use super::database::served::MysqlDatabase;
use super::local_client::MysqlClient;
use crate::database::registry::served::{ServedDatabase, downcast_database};
use crate::local_client::caller_gate::{EngineCallerGate, ScriptChecker};
use crate::local_client::results::StatementError;
use crate::local_client::{
    LocalClient, LocalConnector, LocalEngine, LocalLogin, LocalStreams, shutdown_error,
};
use crate::refusal::{ClientRefusal, unreachable_refusal};

#[async_trait::async_trait]
impl LocalEngine for MysqlEngine {
    async fn connect(
        &self,
        connector: &LocalConnector,
        database: &str,
        login: LocalLogin,
        streams: LocalStreams,
    ) -> Result<Box<dyn LocalClient>, StatementError> {
        let name = database.parse::<DatabaseName>().map_err(|_| unreachable_refusal(database))?;
        let LocalStreams { client, reports, session } = streams;
        let acceptor = MysqlAcceptor::new(Arc::clone(&connector.acceptor), name);
        let services = Arc::clone(&connector.acceptor.login.services);

        let (answer, answered) = oneshot::channel();
        connector.spawn_session(acceptor.serve_local_client(login, session, answer))?;
        let key = answered.await.map_err(|_| shutdown_error())??;

        let client: Box<dyn LocalClient> =
            Box::new(MysqlClient::new(client, reports, services, key));
        Ok(client)
    }

    fn connect_gate(
        &self,
        database: &Arc<dyn ServedDatabase>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<Box<dyn EngineCallerGate>, ClientRefusal> {
        let database = downcast_database::<MysqlDatabase>(database)?;
        let source = database as Arc<dyn MysqlStateSource>;

        let (gate, _terms) = MysqlGate::connect(source, client, now)
            .map_err(|it| ClientRefusal::new(sqlstate::REFUSED, it.reason, it.next_step))?;
        Ok(Box::new(MysqlCallerGate { gate, connected_at: now }))
    }

    /// No template can be approved for this engine.
    fn fill_template(&self, _template: &str, _values: &[Option<String>]) -> Option<String> {
        None
    }
}

struct MysqlCallerGate {
    gate: MysqlGate,
    connected_at: Timestamp,
}

#[async_trait::async_trait]
impl EngineCallerGate for MysqlCallerGate {
    fn catalog(&self) -> &Catalog {
        &self.gate.state().tables.catalog.shared
    }

    fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        self.gate.visible_columns(relation, self.connected_at)
    }

    fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>> {
        Vec::new()
    }

    /// No setting of a new session changes how names resolve.
    async fn read_session_names(&mut self) -> Result<(), ClientRefusal> {
        Ok(())
    }

    fn scripts(&mut self) -> &mut dyn ScriptChecker {
        &mut self.gate
    }
}
