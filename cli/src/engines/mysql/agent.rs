//! Tells the MySQL clients of an agent's program where to connect.

use std::path::Path;

use writ_model::database_reference::qualified_name;
use writ_proto::v1;

use crate::commands::auth::split_edge_address;
use crate::commands::connect::find_fastest_edge;
use crate::failure::Result;
use crate::output::print_note;
use crate::pg_client::percent_encode;
use crate::settings::{ClientSettings, write_private};

/// Writes an option file into `dir`, and returns the variables that make MySQL clients use it. The first database is the
/// default, and each has a group for `--defaults-group-suffix=_NAME`.
pub(super) async fn connection_env_vars(
    settings: &ClientSettings,
    databases: &[v1::Database],
    user: &str,
    token: &str,
    dir: &Path,
) -> Result<Vec<(&'static str, String)>> {
    let ca = std::path::absolute(settings.ca_path()?).unwrap_or_default().display().to_string();
    let mut options = format!(
        "[client]\nuser={user}\nssl-ca=\"{}\"\n[client-mariadb]\nssl-verify-server-cert\n",
        ca.replace('\\', "/")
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
                percent_encode(&ca)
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
