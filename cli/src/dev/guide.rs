//! The short guide that `writ dev` prints when it is ready.

use std::path::Path;

use super::state_files::DevSettings;
use super::targets::HOST;

const POSTGRES_EXAMPLES: &str = r#"    # A developer reads: personal data is masked.
    psql service=developer -c 'SELECT id, full_name, ssn, email, loyalty_tier FROM customers LIMIT 3'
    # An administrator reads the same, unmasked.
    psql service=admin -c 'SELECT id, full_name, ssn, email, loyalty_tier FROM customers LIMIT 3'
    # An analyst only reads, as a database role that has no privilege on the masked columns.
    psql service=analyst -c 'SELECT current_user, id, ssn, loyalty_tier FROM customers LIMIT 3'
    # An agent drops a table: refused, and the session continues.
    psql service=agent -c 'DROP TABLE orders' -c 'SELECT count(*) FROM orders'
    # Connect an AI agent, here Claude Code. `writ mcp config` covers other clients.
    claude mcp add --transport http writ $WRIT_MCP_URL --header "Authorization: Bearer $WRIT_TOKEN_AGENT"
    # A developer deletes everything: it waits for a DBA ...
    psql service=developer -c 'DELETE FROM order_items'
    # ... who sees it and decides, in the console or in a third terminal.
    WRIT_TOKEN=$WRIT_TOKEN_DBA1 writ approvals list
"#;

/// Returns the examples for the MySQL database `name`. Only the sample shop has known tables.
fn mysql_examples(name: &str, is_sample: bool) -> String {
    let sql = if is_sample {
        "SELECT id, full_name, ssn, email FROM customers LIMIT 3"
    } else {
        "SHOW TABLES"
    };
    format!(
        "    # A developer uses MySQL, under the same rules. $WRIT_MYSQL_URL_DEVELOPER is for other clients.\n    WRIT_TOKEN=$WRIT_TOKEN_DEVELOPER writ connect {name} -- -e '{sql}'\n"
    )
}

pub(super) fn getting_started_text(dir: &Path, choices: &DevSettings) -> String {
    let at = dir.join("dev.env");
    let at = at.display();
    let mysql = super::mysql::find_database(dir, choices).ok().flatten();
    let ports = [
        choices.has_postgres().then(|| ("edge", choices.edge_addr())),
        mysql.as_ref().map(|_| ("edge (MySQL)", choices.edge_mysql_addr())),
        Some(("lake", choices.lake_sql_addr())),
        Some(("control plane", choices.control_plane_addr())),
    ];
    let ports: String = ports
        .iter()
        .flatten()
        .map(|(name, address)| format!("    {name:<14} {HOST}:{}\n", address.port()))
        .collect();
    let postgres = if choices.has_postgres() { POSTGRES_EXAMPLES } else { "" };
    let mysql = mysql.map(|(name, _)| mysql_examples(&name, choices.mysql)).unwrap_or_default();
    let console = choices.console_addr();
    let mcp = choices.mcp_addr();
    let single_sign_on = match choices.oidc {
        true => {
            "    # Log in with single sign-on, and open psql as that user.\n    writ login && writ connect shop\n"
        }
        false => "",
    };
    format!(
        r#"
Writ is ready.
    console        http://{console}
    MCP server     http://{mcp}/mcp
{ports}
In another terminal:

    set -a; . {at}; set +a

    # Open the console as a DBA. $WRIT_TOKEN_AUDITOR and $WRIT_TOKEN_ADMIN see more pages.
    WRIT_TOKEN=$WRIT_TOKEN_DBA1 writ console
{single_sign_on}{postgres}{mysql}    # Who read customers.ssn?
    psql service=lake -c "SELECT time, actor_user, masked FROM access WHERE column_name = 'ssn' LIMIT 10"

"#
    )
}
