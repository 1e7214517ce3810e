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

/// Writes an option file into `dir`, and returns the variables that make MySQL clients use it. The first database is the
/// default, and each has a group for `--defaults-group-suffix=_NAME`.
async fn write_option_file(
    login: &AgentLogin<'_>,
    databases: &[v1::Database],
    dir: &Path,
) -> Result<Vec<(&'static str, String)>> {
    let AgentLogin { settings, user, token, ca_file, edge: _ } = *login;
    let mut options = format!(
        "[client]\nuser={user}\nssl-ca=\"{}\"\n[client-mariadb]\nssl-verify-server-cert\n",
        ca_file.replace('\\', "/")
    );

    let mut variables = Vec::new();
    for v1::Database { name, environment, .. } in databases {
        let edge = match find_fastest_edge(settings, &qualified_name(environment, name)).await {
            Ok(edge) => edge,
            Err(failure) => {
                print_note(&format!("{name} is not available to the program: {failure}"));
                continue;
            }
        };

        let (host, port) = split_edge_address(&edge)?;
        options += &format!("[client_{name}]\nhost={host}\nport={port}\nprotocol=tcp\n");
        if variables.is_empty() {
            // With the host `localhost`, the clients would otherwise use a socket.
            options += &format!("[client]\nhost={host}\nport={port}\nprotocol=tcp\n");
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
