//! The command's own queries to an edge's MySQL port.

use writ_decision::simulation::CatalogSnapshot;
use writ_edge_mysql::EdgeCall;
use writ_model::config::DatabaseEngine;

use super::MysqlEngine;
use super::connect::call_edge;
use crate::engines::queries::{EdgeQueries, SessionLogin};
use crate::failure::{Failure, Result};
use crate::settings::ClientSettings;
use crate::token_exchange::ServiceCredentials;

#[tonic::async_trait(?Send)]
impl EdgeQueries for MysqlEngine {
    async fn fetch_catalog(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<CatalogSnapshot> {
        let snapshot: Result<CatalogSnapshot> =
            call_edge(settings, database, None, EdgeCall::CatalogSnapshot).await;
        snapshot.map_err(|error| {
            Failure::other(format!("could not read the schema of {database}: {error}"))
        })
    }

    async fn query_session_login(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<SessionLogin> {
        let [kind, role, reads_masked]: [String; 3] =
            call_edge(settings, database, None, EdgeCall::SessionLogin).await?;
        Ok(SessionLogin::new(DatabaseEngine::Mysql, &kind, &role, &reads_masked))
    }

    async fn propose_template(
        &self,
        _: &ClientSettings,
        database: &str,
        _: &str,
        _: &ServiceCredentials,
        _: &str,
    ) -> Result<String> {
        Err(Failure::usage(format!(
            "{database} is a MySQL database, and this command supports only PostgreSQL so far"
        )))
    }
}
