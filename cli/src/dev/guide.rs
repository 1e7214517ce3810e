//! The short guide that `writ dev` prints when it is ready.

use std::path::Path;

use super::targets::HOST;
use crate::dev_support::state_files::DevSettings;
use crate::engines;

/// Returns the text that `writ dev` prints when it is ready: its addresses, and commands to try.
pub(super) fn getting_started_text(dir: &Path, settings: &DevSettings) -> String {
    let port_line = |label: &str, port: u16| format!("    {label:<14} {HOST}:{port}\n");

    // Each database contributes its port on the edge, and its own example commands.
    let mut ports = String::new();
    let mut examples = String::new();
    for database in engines::dev::databases_in_use(settings) {
        let edge_port = database.edge_port(settings);
        ports += &port_line(edge_port.label, edge_port.address.port());
        examples += &database.guide_examples(settings);
    }
    ports += &port_line("lake", settings.lake_sql_addr().port());
    ports += &port_line("control plane", settings.control_plane_addr().port());

    let single_sign_on = if settings.oidc {
        "    # Log in with single sign-on, and open psql as that user.\n    writ login && writ connect shop\n"
    } else {
        ""
    };

    let console = settings.console_addr();
    let mcp = settings.mcp_addr();
    let env_path = dir.join("dev.env");
    let env_file = env_path.display();
    format!(
        r#"
Writ is ready.
    console        http://{console}
    MCP server     http://{mcp}/mcp
{ports}
In another terminal:

    set -a; . {env_file}; set +a

    # Open the console as a DBA. $WRIT_TOKEN_AUDITOR and $WRIT_TOKEN_ADMIN see more pages.
    WRIT_TOKEN=$WRIT_TOKEN_DBA1 writ console
{single_sign_on}{examples}    # Who read customers.ssn?
    psql service=lake -c "SELECT time, actor_user, masked FROM access WHERE column_name = 'ssn' LIMIT 10"

"#
    )
}
