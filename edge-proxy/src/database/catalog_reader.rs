//! Reads a database's catalog without waiting for locks that clients hold.

use std::sync::Arc;

use writ_edge_postgres::catalog::{
    DefinitionOids, LOCKED_QUERY, ParsedCatalog, catalog_query_without, parse_catalog_after,
    parse_definitions,
};
use writ_model::Catalog;

use super::{DatabaseReadError, ask, only_text};
use crate::upstream::{QueryError, UpstreamConnection};

/// The number of attempts to read the catalog with all unlocked definitions. After that, it is read
/// without any definitions.
const TRIES_MAX: u32 = 3;
/// The SQLSTATE of a statement timeout.
const TIMED_OUT: &str = "57014";

/// Reads the current catalog. `before` is the previous catalog, and `unread` lists the definitions
/// that could not be read for it.
pub(super) async fn read_catalog(
    upstream: &mut UpstreamConnection,
    before: Option<Arc<Catalog>>,
    unread: &DefinitionOids,
) -> Result<ParsedCatalog, DatabaseReadError> {
    let mut left_out = DefinitionOids::default();
    if !unread.is_empty() {
        left_out = locked(upstream).await?;
    }
    let mut tries = 0;
    let json = loop {
        let without = (tries < TRIES_MAX).then_some(&left_out);
        match ask(upstream, &catalog_query_without(without)).await {
            Ok(rows) => break only_text(rows)?,
            // An object that a definition references is locked, or was dropped concurrently.
            Err(DatabaseReadError::Query(error))
                if tries < TRIES_MAX && error.connection_is_usable() =>
            {
                tracing::debug!(%error, tries, "retrying the catalog query with fewer definitions");
                tries = if is_timeout(&error) { TRIES_MAX } else { tries + 1 };
                left_out.extend(locked(upstream).await?);
            }
            Err(error) => return Err(error),
        }
    };
    // Megabytes in a large database: not on a thread that serves clients.
    let parsed =
        tokio::task::spawn_blocking(move || parse_catalog_after(&json, before.as_deref())).await;
    Ok(parsed.map_err(|_| DatabaseReadError::Shape)??)
}

/// Returns the definitions that reference objects locked by other sessions.
pub(super) async fn locked(
    upstream: &mut UpstreamConnection,
) -> Result<DefinitionOids, DatabaseReadError> {
    Ok(parse_definitions(&only_text(ask(upstream, LOCKED_QUERY).await?)?)?)
}

fn is_timeout(error: &QueryError) -> bool {
    matches!(error, QueryError::Server(said) if said.sqlstate == TIMED_OUT)
}
