//! Tells the PostgreSQL clients of an agent's program where to connect.

use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::PostgresEngine;
use crate::edge_route::{find_fastest_edge, split_edge_address};
use crate::engines::agent::{AgentConfigurator, AgentLogin, ProgramEnvironment};
use crate::failure::Result;

#[tonic::async_trait(?Send)]
impl AgentConfigurator for PostgresEngine {
    fn overriding_variables(&self) -> &'static [&'static str] {
        &["PGSERVICE", "PGSERVICEFILE", "PGPASSFILE", "PGHOSTADDR", "PGSSLCERT"]
    }

    async fn configure_clients(
        &self,
        login: &AgentLogin<'_>,
        databases: &[v1::Database],
        environment: &mut ProgramEnvironment,
    ) -> Result<()> {
        // PostgreSQL clients read their connection settings from libpq's variables.
        let variables = &mut environment.variables;
        variables.extend([
            ("PGUSER", login.user.to_owned()),
            ("PGPASSWORD", login.token.to_owned()),
            ("PGSSLMODE", "verify-full".to_owned()),
            ("PGSSLROOTCERT", login.ca_file.to_owned()),
        ]);

        // A default database is set only if there is exactly one to choose from.
        if let [database] = databases {
            variables.push(("PGDATABASE", database.name.clone()));
        }

        // The user's choice of edge takes precedence. Otherwise the first database decides.
        let edge = if let Some(chosen_edge) = login.edge {
            chosen_edge.to_owned()
        } else if let Some(database) = databases.first() {
            let reference = qualified_name(&database.environment, &database.name);
            find_fastest_edge(login.settings, &reference).await?
        } else {
            return Ok(());
        };

        let (host, port) = split_edge_address(&edge)?;
        variables.push(("PGHOST", host.to_owned()));
        variables.push(("PGPORT", port.to_string()));
        variables.push(("WRIT_EDGE", edge));
        Ok(())
    }
}
