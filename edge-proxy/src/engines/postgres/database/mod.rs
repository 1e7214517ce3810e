//! Reads a PostgreSQL database: its catalog, its samples, its roles, and its planner's estimates.

mod catalog_reader;
mod census;
mod deployments;
pub(super) mod dry_run;
mod dry_run_sample;
mod estimate;
mod roles;
mod row_images;
pub(crate) mod sample;
pub(super) mod served;
pub(super) mod session_connection;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use writ_model::config::{BEHIND_POOLER_REASON, Database};
use writ_node::Clock;

use super::upstream::{QueryError, UpstreamConnection, connect, is_from_pooler};
use crate::database::sample::ClassifierFailed;
use crate::database::tag_keeper::ClassificationInputs;
use crate::database::{DatabaseWatch, STATEMENT_TIMEOUT};
use crate::upstream::{ConnectError, ConnectLimits, ConnectTarget, CredentialSources, ResultRow};

pub use self::estimate::{EstimateRequest, estimate_rows, estimate_rows_without_values};

/// The client-side timeout for the edge's own queries, in case the server's timeout does not fire.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(30);
/// The `statement_timeout` for reading the catalog, which takes about two seconds with 10,000
/// tables.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);
/// The `application_name` of the edge's own sessions, as shown in `pg_stat_activity`.
const APPLICATION_NAME: &str = "writ edge";
/// The `lock_timeout` of the edge's own sessions.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);
/// The connect timeout of sessions that read a database.
const READER_CONNECT_LIMITS: ConnectLimits = ConnectLimits { connect: Duration::from_secs(5) };

/// An error while reading a database. The messages are meant for operators.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostgresReadError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the catalog could not be read: {0}")]
    Query(#[from] QueryError),
    #[error(
        "the database did not answer within {QUERY_WAIT_MAX:?}; check its load and the network"
    )]
    Silent,
    #[error(transparent)]
    Catalog(#[from] writ_edge_postgres::catalog::CatalogError),
    #[error("the database returned a result in an unexpected format")]
    Shape,
    #[error(transparent)]
    Classifier(#[from] ClassifierFailed),
    #[error("{BEHIND_POOLER_REASON}")]
    Pooler,
}

/// Starts to read a database's catalog and samples, without following any roles.
pub(super) fn start_reading(
    database: Database,
    credentials: Arc<CredentialSources>,
    inputs: ClassificationInputs,
    clock: Clock,
) -> DatabaseWatch {
    catalog_reader::start_watching(
        database,
        Default::default(),
        credentials,
        inputs,
        clock,
        None,
        None,
    )
}

/// Opens a session of the edge's own: read-only, with only `pg_catalog` in its search path, and with timeouts.
///
/// The settings are startup parameters. A `SET` would stay behind on a pooler's server connection and break its next client.
/// Client sessions depend on startup parameters too, so a server that does not apply them is refused.
async fn open_internal_connection(
    target: ConnectTarget<'_>,
    limits: &ConnectLimits,
    statement_timeout: Duration,
) -> Result<UpstreamConnection, PostgresReadError> {
    let milliseconds = |timeout: Duration| timeout.as_millis().to_string();
    let settings = [
        ("client_encoding", "UTF8"),
        ("application_name", APPLICATION_NAME),
        ("search_path", "pg_catalog"),
        ("standard_conforming_strings", "on"),
        ("default_transaction_read_only", "on"),
        ("statement_timeout", &milliseconds(statement_timeout)),
        ("lock_timeout", &milliseconds(LOCK_TIMEOUT)),
        // In a large catalog, compiling our queries takes far longer than running them.
        ("jit", "off"),
        // This marker is read back below.
        ("writ.edge", "on"),
    ];
    let startup = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));

    let mut upstream = match connect(target, &startup, limits).await {
        Ok(upstream) => upstream,
        Err(error) if is_from_pooler(&error) => return Err(PostgresReadError::Pooler),
        Err(error) => return Err(error.into()),
    };

    // A pooler may drop startup parameters without an error. The marker is then missing.
    let marker_query = "SELECT COALESCE(pg_catalog.current_setting('writ.edge', true), '')";
    let rows = run_query(&mut upstream, marker_query).await?;
    let marker = expect_single_text_value(rows)?;
    if marker != "on" {
        upstream.close().await;
        return Err(PostgresReadError::Pooler);
    }
    Ok(upstream)
}

/// Opens a session that reads a database.
async fn open_read_only_connection(
    target: ConnectTarget<'_>,
) -> Result<UpstreamConnection, PostgresReadError> {
    open_internal_connection(target, &READER_CONNECT_LIMITS, STATEMENT_TIMEOUT).await
}

/// Runs one simple query with a timeout. After an error, drop the connection unless the error
/// reports it as usable.
async fn run_query(
    upstream: &mut UpstreamConnection,
    sql: &str,
) -> Result<Vec<ResultRow>, PostgresReadError> {
    match tokio::time::timeout(QUERY_WAIT_MAX, upstream.query(sql)).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(PostgresReadError::Silent),
    }
}

/// Returns the text value of a result that has exactly one row and one column.
fn expect_single_text_value(rows: Vec<ResultRow>) -> Result<String, PostgresReadError> {
    let [row]: [ResultRow; 1] = rows.try_into().map_err(|_| PostgresReadError::Shape)?;
    let [value]: [Option<Vec<u8>>; 1] = row.try_into().map_err(|_| PostgresReadError::Shape)?;
    String::from_utf8(value.ok_or(PostgresReadError::Shape)?).map_err(|_| PostgresReadError::Shape)
}

/// Returns `name` as a quoted identifier.
fn quote_ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
