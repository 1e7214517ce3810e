//! Asks an edge to check or set up a database's limited roles.

use writ_decision::limited_roles::{
    ROLES_APPLICATION_NAME, RoleReport, RoleRequest, RoleSetupError,
};
use writ_node::peer::PeerRole;

use crate::edge_route::{edge_target, find_fastest_main_port};
use crate::failure::{Failure, Result, decode_error};
use crate::pg_client::{self, PgTarget};
use crate::settings::ClientSettings;
use crate::token_exchange;

/// An edge's answer to a [`RoleRequest`].
pub(crate) type RoleAnswer = std::result::Result<RoleReport, RoleSetupError>;

impl From<RoleSetupError> for Failure {
    fn from(error: RoleSetupError) -> Self {
        Self::other(error.to_string())
    }
}

/// Sends a request about `database` as the logged-in principal. `edge` is the main port of an edge, and defaults to the fastest.
pub(crate) async fn ask_edge(
    settings: &ClientSettings,
    database: &str,
    edge: Option<&str>,
    request: &RoleRequest,
) -> Result<RoleAnswer> {
    let edge = match edge {
        Some(edge) => edge.to_owned(),
        None => find_fastest_main_port(settings, database).await?,
    };
    let login = token_exchange::for_database(settings, database).await?;
    send_request(&edge_target(settings, &edge, &login)?, request).await
}

/// Sends a request to an edge's main port. The request is the text of a query, and the answer is its only value.
pub(crate) async fn send_request(target: &PgTarget, request: &RoleRequest) -> Result<RoleAnswer> {
    let client =
        pg_client::connect_with_app_name(target, PeerRole::Edge, ROLES_APPLICATION_NAME).await?;
    let text = serde_json::to_string(request).map_err(decode_error)?;

    let rows = pg_client::query_rows(&client, &text).await?;
    let answer = rows.first().and_then(|row| row.get(0)).unwrap_or_default();
    serde_json::from_str(answer).map_err(decode_error)
}
