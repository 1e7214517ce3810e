//! Opens a session on an edge's PostgreSQL port, for the command's own queries.

use tokio_postgres::Client;
use writ_decision::simulation::{CATALOG_SNAPSHOT_QUERY, CatalogSnapshot};
use writ_model::approval::template::{PROPOSAL_SQL_PREFIX, PROPOSAL_SQL_SUFFIX};
use writ_model::config::DatabaseEngine;
use writ_node::peer::PeerRole;

use super::PostgresEngine;
use crate::edge_route::{edge_target, find_fastest_edge};
use crate::engines::queries::{EdgeQueries, SessionLogin};
use crate::failure::{Failure, Result, decode_error};
use crate::settings::ClientSettings;
use crate::token_exchange::ServiceCredentials;
use crate::{pg_client, token_exchange};

/// Opens a session of the logged-in principal on `database`, through the edge at `HOST:PORT`.
pub(super) async fn open_session(
    settings: &ClientSettings,
    edge: &str,
    database: &str,
) -> Result<Client> {
    let credentials = token_exchange::for_database(settings, database).await?;
    pg_client::connect(&edge_target(settings, edge, &credentials)?, PeerRole::Edge).await
}

#[tonic::async_trait(?Send)]
impl EdgeQueries for PostgresEngine {
    async fn fetch_catalog(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<CatalogSnapshot> {
        let edge = find_fastest_edge(settings, database).await?;
        let session = open_session(settings, &edge, database).await?;

        let rows = pg_client::query_rows(&session, CATALOG_SNAPSHOT_QUERY).await.map_err(|error| {
            Failure::other(format!(
                "could not read the schema of {database}, which takes a member of admins or dba: {error}"
            ))
        })?;
        serde_json::from_str(rows.first().and_then(|row| row.get(0)).unwrap_or_default())
            .map_err(decode_error)
    }

    async fn query_session_login(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<SessionLogin> {
        let edge = match std::env::var("WRIT_EDGE") {
            Ok(edge) => edge,
            Err(_) => find_fastest_edge(settings, database).await?,
        };
        let session = open_session(settings, &edge, database).await?;
        let rows = pg_client::query_rows(&session, "SELECT * FROM writ.session_login()").await?;

        let column = |index| rows.first().and_then(|row| row.get(index)).unwrap_or_default();
        Ok(SessionLogin::new(DatabaseEngine::Postgresql, column(0), column(1), column(2)))
    }

    async fn propose_template(
        &self,
        settings: &ClientSettings,
        _: &str,
        edge: &str,
        credentials: &ServiceCredentials,
        proposal: &str,
    ) -> Result<String> {
        let target = edge_target(settings, edge, credentials)?;
        let session = pg_client::connect(&target, PeerRole::Edge).await?;

        let call =
            format!("{PROPOSAL_SQL_PREFIX}{}{PROPOSAL_SQL_SUFFIX}", proposal.replace('\'', "''"));
        let Err(answer) = session.simple_query(&call).await else {
            return Err(Failure::other("the edge does not support templates; upgrade it"));
        };

        let detail = answer.as_db_error().and_then(|it| it.detail()).unwrap_or_default();
        let id = detail.split_whitespace().find_map(|it| it.strip_prefix("request="));
        id.map(str::to_owned).ok_or_else(|| Failure::other(pg_client::format_error(&answer)))
    }
}
