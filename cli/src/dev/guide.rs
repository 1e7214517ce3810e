//! The short guide that `writ dev` prints when it is ready.

use std::path::Path;

use super::start::HOST;
use super::state_files::DevSettings;

pub(super) fn getting_started_text(dir: &Path, choices: &DevSettings) -> String {
    let at = dir.join("dev.env");
    let at = at.display();
    let ports = [
        ("edge", choices.edge_addr()),
        ("lake", choices.lake_sql_addr()),
        ("control plane", choices.control_plane_addr()),
    ];
    let ports: String = ports
        .iter()
        .map(|(name, address)| format!("    {name:<14} {HOST}:{}\n", address.port()))
        .collect();
    let (console, mcp) = (choices.console_addr(), choices.mcp_addr());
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
{single_sign_on}    # A developer reads: personal data is masked.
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
    # Who read customers.ssn?
    psql service=lake -c "SELECT time, actor_user, masked FROM access WHERE column_name = 'ssn' LIMIT 10"

"#
    )
}
