//! Tells the MySQL clients of an agent's program where to connect.

use std::path::Path;

use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use super::MysqlEngine;
use crate::edge_route::{find_fastest_edge, split_edge_address};
use crate::engines::agent::{AgentConfigurator, AgentLogin, ProgramEnvironment};
use crate::failure::{Failure, Result};
use crate::output::print_note;
use crate::pg_client::percent_encode;
use crate::settings::write_private;

#[tonic::async_trait(?Send)]
impl AgentConfigurator for MysqlEngine {
    fn overriding_variables(&self) -> &'static [&'static str] {
        &[]
    }

    async fn configure_clients(
        &self,
        login: &AgentLogin<'_>,
        databases: &[v1::Database],
        environment: &mut ProgramEnvironment,
    ) -> Result<()> {
        if databases.is_empty() {
            return Ok(());
        }

        let directory = tempfile::tempdir().map_err(|error| {
            Failure::other(format!("could not create a temporary directory: {error}"))
        })?;
        let variables = write_option_file(login, databases, directory.path()).await?;

        environment.variables.extend(variables);
        environment.directories.push(directory);
        Ok(())
    }
}

/// Writes `my.cnf` into `dir`, so that an agent's MySQL clients connect through an edge (Writ's
/// proxy). Each database with an edge gets a group that `--defaults-group-suffix=_NAME` selects.
///
/// Returns the environment variables that make the clients use the file. There are none if no
/// database has an edge.
async fn write_option_file(
    login: &AgentLogin<'_>,
    databases: &[v1::Database],
    dir: &Path,
) -> Result<Vec<(&'static str, String)>> {
    let AgentLogin { settings, user, token, ca_file, edge: _ } = *login;

    // The user and the TLS settings are the same for all databases.
    let ca_path = ca_file.replace('\\', "/");
    let mut options = format!("[client]\nuser={user}\nssl-ca=\"{ca_path}\"\n");
    options += "[client-mariadb]\nssl-verify-server-cert\n";

    let mut variables = Vec::new();
    for v1::Database { name, environment, .. } in databases {
        let reference = qualified_name(environment, name);
        let edge = match find_fastest_edge(settings, &reference).await {
            Ok(edge) => edge,
            Err(failure) => {
                print_note(&format!("{name} is not available to the program: {failure}"));
                continue;
            }
        };

        // Without `protocol=tcp`, the clients would use a socket for the host `localhost`.
        let (host, port) = split_edge_address(&edge)?;
        let address_options = format!("host={host}\nport={port}\nprotocol=tcp\n");
        options += &format!("[client_{name}]\n{address_options}");

        // The first available database is also the default. Only this branch sets `variables`, so
        // it is empty until then.
        let is_first_available = variables.is_empty();
        if is_first_available {
            options += &format!("[client]\n{address_options}");
            let url = format!(
                "mysql://{}:{token}@{edge}/{name}?ssl-mode=VERIFY_IDENTITY&ssl-ca={}",
                percent_encode(user),
                percent_encode(ca_file)
            );
            variables = vec![
                ("MYSQL_HOME", dir.display().to_string()),
                ("MYSQL_PWD", token.to_owned()),
                ("WRIT_MYSQL_URL", url),
            ];
        }
    }

    write_private(&dir.join("my.cnf"), &options)?;
    Ok(variables)
}
