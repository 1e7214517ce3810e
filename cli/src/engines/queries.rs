//! The queries that commands send to an edge in an engine's protocol, and that the edge answers itself.

use writ_decision::simulation::CatalogSnapshot;
use writ_model::config::{DatabaseEngine, LoginKind};

use crate::failure::Result;
use crate::settings::ClientSettings;
use crate::token_exchange::ServiceCredentials;

/// Queries an edge in a session of the logged-in principal. `database` is `NAME` or `ENVIRONMENT/NAME`.
#[tonic::async_trait(?Send)]
pub(crate) trait EdgeQueries: Sync {
    /// Returns the catalog that the database's edges decide with.
    async fn fetch_catalog(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<CatalogSnapshot>;

    /// Returns the database login of the principal's sessions.
    async fn query_session_login(
        &self,
        settings: &ClientSettings,
        database: &str,
    ) -> Result<SessionLogin>;

    /// Sends a proposed template, as JSON, to the edge at `HOST:PORT`. Returns the id of its request.
    async fn propose_template(
        &self,
        settings: &ClientSettings,
        database: &str,
        edge: &str,
        credentials: &ServiceCredentials,
        proposal: &str,
    ) -> Result<String>;
}

/// The login with which the edge connects a principal's sessions to a database.
pub(crate) struct SessionLogin {
    /// The name of the role or the account.
    pub(crate) role: String,
    /// A description of what protects masked columns.
    pub(crate) barrier: String,
}

impl SessionLogin {
    /// Describes a login of this `kind`. `reads_masked` has the masked columns that the role can read.
    pub(crate) fn new(engine: DatabaseEngine, kind: &str, role: &str, reads_masked: &str) -> Self {
        let both = format!("{kind}: the edge and {} both enforce masks", engine.properties().label);
        let barrier = if kind == LoginKind::Main.as_str() {
            format!("{kind}: only the edge enforces masks")
        } else if reads_masked.is_empty() {
            both
        } else {
            format!("{both}, except that the role reads {reads_masked}")
        };
        Self { role: role.to_owned(), barrier }
    }
}
