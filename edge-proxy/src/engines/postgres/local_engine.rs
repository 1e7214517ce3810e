//! Opens the sessions and the gates of clients inside the edge, for PostgreSQL.

use std::sync::Arc;

use writ_decision::VisibleColumn;
use writ_edge_postgres::SessionNames;
use writ_edge_postgres::auth::scram::ChannelBindingData;
use writ_edge_postgres::gate::approval_support;
use writ_edge_postgres::policy_gate::{DatabaseStateSource, PolicyGate};
use writ_edge_postgres::wire::startup::{ProtocolVersion, StartupMessage};
use writ_enforcement::{ApprovedTemplate, ConnectingClient};
use writ_model::{Catalog, Relation, Timestamp, sqlstate};

use super::accept::PostgresAcceptor;
use super::database::served::PostgresDatabase;
use super::database::session_connection::{ROLE_PARAMETER, connect};
use super::local_client::PostgresClient;
use super::{ENGINE, PostgresEngine};
use crate::database::registry::served::{ServedDatabase, downcast_database};
use crate::local_client::caller_gate::{EngineCallerGate, ScriptChecker};
use crate::local_client::results::StatementError;
use crate::local_client::{LocalClient, LocalConnector, LocalEngine, LocalLogin, LocalStreams};
use crate::refusal::ClientRefusal;
use crate::telemetry::LoginTrace;

#[async_trait::async_trait]
impl LocalEngine for PostgresEngine {
    async fn connect(
        &self,
        connector: &LocalConnector,
        database: &str,
        login: LocalLogin,
        streams: LocalStreams,
    ) -> Result<Box<dyn LocalClient>, StatementError> {
        let startup = startup_message(database, &login);
        let LocalLogin { token, origin, .. } = login;
        let LocalStreams { client, reports, session } = streams;
        let acceptor = PostgresAcceptor { shared: Arc::clone(&connector.acceptor) };
        let services = Arc::clone(&connector.acceptor.login.services);

        connector.spawn_session(async move {
            let telemetry = acceptor.shared.login.services.journal.telemetry();
            let trace = LoginTrace::begin(telemetry, origin.address, ENGINE);
            let origin = Box::new((origin, ChannelBindingData::Unbound));
            acceptor.run_session(session, startup, origin, trace).await;
        })?;

        let client: Box<dyn LocalClient> =
            Box::new(PostgresClient::open(client, reports, &token, services).await?);
        Ok(client)
    }

    fn connect_gate(
        &self,
        database: &Arc<dyn ServedDatabase>,
        client: ConnectingClient,
        now: Timestamp,
    ) -> Result<Box<dyn EngineCallerGate>, ClientRefusal> {
        let database = downcast_database::<PostgresDatabase>(database)?;
        let source = Arc::clone(&database) as Arc<dyn DatabaseStateSource>;

        let gate = PolicyGate::connect(source, client, SessionNames::default(), now)
            .map_err(|it| ClientRefusal::new(sqlstate::REFUSED, it.reason, it.next_step))?;
        Ok(Box::new(PostgresCallerGate { gate, database }))
    }

    fn fill_template(&self, template: &str, values: &[Option<String>]) -> Option<String> {
        approval_support::fill_template(template, values)
    }
}

/// Returns the message with which a client on the network would start this login.
fn startup_message(database: &str, login: &LocalLogin) -> StartupMessage {
    let own = [
        ("user", login.user.as_str()),
        ("database", database),
        ("application_name", login.application),
        ("client_encoding", "UTF8"),
    ];
    let mut parameters = own.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    if let Some(limit) = login.statement_time_max {
        parameters.push(("statement_timeout".to_owned(), limit.as_millis().to_string()));
    }

    StartupMessage { parameters, requested: ProtocolVersion::OLDEST, unknown_options: Vec::new() }
}

struct PostgresCallerGate {
    gate: PolicyGate,
    database: Arc<PostgresDatabase>,
}

#[async_trait::async_trait]
impl EngineCallerGate for PostgresCallerGate {
    fn catalog(&self) -> &Catalog {
        self.gate.catalog()
    }

    fn visible_columns<'a>(&self, relation: &'a Relation) -> Option<Vec<VisibleColumn<'a>>> {
        self.gate.visible_columns(relation)
    }

    fn usable_templates(&self) -> Vec<Arc<ApprovedTemplate>> {
        self.gate.usable_templates()
    }

    async fn read_session_names(&mut self) -> Result<(), ClientRefusal> {
        let role = self.gate.role().map(|it| (ROLE_PARAMETER.to_owned(), it.to_owned()));

        let (connection, names) = connect(&self.database, role.as_slice()).await?;
        connection.close().await;
        self.gate.set_initial_name_resolution(&names, false);
        Ok(())
    }

    fn scripts(&mut self) -> &mut dyn ScriptChecker {
        &mut self.gate
    }
}
