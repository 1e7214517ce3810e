//! The short guide that `writ dev` prints when it is ready.

use std::path::Path;

use super::targets::HOST;
use crate::dev_support::state_files::DevSettings;
use crate::engines;

pub(super) fn getting_started_text(dir: &Path, choices: &DevSettings) -> String {
    let at = dir.join("dev.env");
    let at = at.display();

    let databases = engines::dev::databases_in_use(choices);
    let edge_ports =
        databases.iter().map(|it| it.edge_port(choices)).map(|it| (it.label, it.address));
    let ports: String = edge_ports
        .chain([("lake", choices.lake_sql_addr()), ("control plane", choices.control_plane_addr())])
        .map(|(name, address)| format!("    {name:<14} {HOST}:{}\n", address.port()))
        .collect();
    let examples: String = databases.iter().map(|it| it.guide_examples(choices)).collect();

    let console = choices.console_addr();
    let mcp = choices.mcp_addr();
    let single_sign_on = if choices.oidc {
        "    # Log in with single sign-on, and open psql as that user.\n    writ login && writ connect shop\n"
    } else {
        ""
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
{single_sign_on}{examples}    # Who read customers.ssn?
    psql service=lake -c "SELECT time, actor_user, masked FROM access WHERE column_name = 'ssn' LIMIT 10"

"#
    )
}
