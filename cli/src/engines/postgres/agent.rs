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
        let variables = &mut environment.variables;
        variables.extend([
            ("PGUSER", login.user.to_owned()),
            ("PGPASSWORD", login.token.to_owned()),
            ("PGSSLMODE", "verify-full".to_owned()),
            ("PGSSLROOTCERT", login.ca_file.to_owned()),
        ]);
        if let [only] = databases {
            variables.push(("PGDATABASE", only.name.clone()));
        }

        let edge = match (login.edge, databases.first()) {
            (Some(edge), _) => edge.to_owned(),
            (None, Some(database)) => {
                let reference = qualified_name(&database.environment, &database.name);
                find_fastest_edge(login.settings, &reference).await?
            }
            (None, None) => return Ok(()),
        };

        let (host, port) = split_edge_address(&edge)?;
        variables.extend([("PGHOST", host.to_owned()), ("PGPORT", port.to_string())]);
        variables.push(("WRIT_EDGE", edge));
        Ok(())
    }
}
