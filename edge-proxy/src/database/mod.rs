//! Tracks each database's catalog and column classifications, and gets row estimates from its
//! planner.

mod activity;
mod catalog_reader;
mod census;
pub mod classifier;
pub mod ddl_tracker;
pub(crate) mod dry_run;
mod estimate;
mod grants;
pub(crate) mod mysql;
pub mod override_bindings;
pub mod registry;
pub mod role_setup;
mod sample;
mod sampler_task;
pub(crate) mod session_connection;
mod table_growth;
#[cfg(test)]
mod tests;
mod view_publisher;
mod watch;

use std::sync::Arc;
use std::time::Duration;

pub use activity::{DatabaseClient, WatchSettings};
pub(crate) use census::record_census_end as end_census;
pub use census::{AuditRecordSink, CensusPorts};
pub use estimate::{EstimateRequest, estimate_rows, estimate_rows_without_values};
pub use watch::{DatabaseWatch, RefreshError};
use writ_model::Catalog;
use writ_model::config::{BEHIND_POOLER_REASON, ColumnClassification};

use crate::upstream::{
    ConnectError, ConnectLimits, ConnectTarget, QueryError, ResultRow, UpstreamConnection, connect,
};

/// The client-side timeout for the edge's own queries, in case the server's timeout does not fire.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(30);
/// The `application_name` of the edge's own sessions, as shown in `pg_stat_activity`.
pub(crate) const APPLICATION_NAME: &str = "writ edge";
/// The `statement_timeout` of sessions that read a database.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// The `lock_timeout` of the edge's own sessions.
const LOCK_TIMEOUT: Duration = Duration::from_millis(250);
/// The connect timeout of sessions that read a database.
const READER_CONNECT_LIMITS: ConnectLimits = ConnectLimits { connect: Duration::from_secs(5) };

/// A consistent snapshot of one database's catalog, grants and classifications.
#[derive(Debug, Clone)]
pub struct DatabaseView {
    /// The view's sequence number within this process, starting at 1.
    pub version: u64,
    /// The database's catalog.
    pub catalog: Arc<Catalog>,
    /// The part that only one engine has.
    pub engine: EngineView,
    /// The detected column classifications, ordered by relation OID.
    pub findings: Arc<Vec<ColumnClassification>>,
    /// True if all tables have been sampled. Until then, text columns of unsampled tables count as
    /// sensitive.
    pub is_classified: bool,
}

/// The part of a [`DatabaseView`] that only one engine has.
#[derive(Debug, Clone)]
pub enum EngineView {
    /// The privileges of the restricted role and the writer role, if the database has them.
    Postgresql(grants::PrivilegesByLogin),
    /// The server's definitions and greeting.
    Mysql(writ_edge_mysql::gate::state::ServerDescription),
}

/// One column of a [`TableSample`].
#[derive(Clone, PartialEq, Eq)]
pub struct SampledColumn {
    /// The exact name.
    pub name: String,
    /// The type name, as printed by `format_type`.
    pub type_name: String,
    /// `pg_type.typcategory`.
    pub type_category: char,
    /// The non-NULL values as text, each truncated to 2,000 characters.
    pub values: Vec<String>,
}

impl std::fmt::Debug for SampledColumn {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Values are what the edge exists to protect: they stay out of every log.
        let Self { name, type_name, type_category: _, values } = self;
        write!(f, "SampledColumn({name} {type_name}, {} values)", values.len())
    }
}

/// The sample of one table that a classifier receives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableSample {
    /// The schema's exact name.
    pub schema: String,
    /// The table's exact name.
    pub relation: String,
    /// All its columns.
    pub columns: Vec<SampledColumn>,
}

/// Classifies the columns of sampled tables. Must be pure. May be slow, because it runs on a
/// blocking thread.
pub type ColumnClassifierFn =
    Arc<dyn Fn(&[TableSample]) -> Vec<ColumnClassification> + Send + Sync>;

/// An error while reading a database. The messages are meant for operators.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DatabaseReadError {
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
    #[error("the classifier failed")]
    Classifier,
    #[error("{BEHIND_POOLER_REASON}")]
    Pooler,
    #[error("the catalog could not be read: {0}")]
    Mysql(#[from] crate::upstream::mysql::MysqlQueryError),
    #[error("the catalog could not be read completely: {0}")]
    Incomplete(String),
    #[error(
        "the server has version {0}; Writ needs MySQL 8.0.23 or MariaDB 10.6, or a later version"
    )]
    UnsupportedVersion(String),
}

/// Opens a session of the edge's own: read-only, with only `pg_catalog` in its search path, and with timeouts.
///
/// The settings are startup parameters. A `SET` would stay behind on a pooler's server connection and break its next client.
/// Client sessions depend on startup parameters too, so a server that does not apply them is refused.
async fn open_internal_connection(
    target: ConnectTarget<'_>,
    limits: &ConnectLimits,
    statement_timeout: Duration,
) -> Result<UpstreamConnection, DatabaseReadError> {
    let milliseconds = |timeout: Duration| timeout.as_millis().to_string();
    let startup = [
        ("client_encoding", "UTF8"),
        ("application_name", APPLICATION_NAME),
        ("search_path", "pg_catalog"),
        ("standard_conforming_strings", "on"),
        ("default_transaction_read_only", "on"),
        ("statement_timeout", &milliseconds(statement_timeout)),
        ("lock_timeout", &milliseconds(LOCK_TIMEOUT)),
        // In a large catalog, compiling our queries takes far longer than running them.
        ("jit", "off"),
        ("writ.edge", "on"),
    ];
    let startup = startup.map(|(name, value)| (name.to_owned(), value.to_owned()));

    let mut upstream = match connect(target, &startup, limits).await {
        Err(error) if error.is_from_pooler() => return Err(DatabaseReadError::Pooler),
        connected => connected?,
    };

    let applied = "SELECT COALESCE(pg_catalog.current_setting('writ.edge', true), '')";
    if expect_single_text_value(run_query(&mut upstream, applied).await?)? != "on" {
        upstream.close().await;
        return Err(DatabaseReadError::Pooler);
    }
    Ok(upstream)
}

/// Opens a session that reads a database.
async fn open_read_only_connection(
    target: ConnectTarget<'_>,
) -> Result<UpstreamConnection, DatabaseReadError> {
    open_internal_connection(target, &READER_CONNECT_LIMITS, STATEMENT_TIMEOUT).await
}

/// Runs one simple query with a timeout. After an error, drop the connection unless the error
/// reports it as usable.
async fn run_query(
    upstream: &mut UpstreamConnection,
    sql: &str,
) -> Result<Vec<ResultRow>, DatabaseReadError> {
    match tokio::time::timeout(QUERY_WAIT_MAX, upstream.query(sql)).await {
        Ok(answer) => Ok(answer?),
        Err(_) => Err(DatabaseReadError::Silent),
    }
}

/// Returns the text value of a result that has exactly one row and one column.
fn expect_single_text_value(rows: Vec<ResultRow>) -> Result<String, DatabaseReadError> {
    let [row]: [ResultRow; 1] = rows.try_into().map_err(|_| DatabaseReadError::Shape)?;
    let [value]: [Option<Vec<u8>>; 1] = row.try_into().map_err(|_| DatabaseReadError::Shape)?;
    String::from_utf8(value.ok_or(DatabaseReadError::Shape)?).map_err(|_| DatabaseReadError::Shape)
}

/// Returns `name` as a quoted identifier.
fn quote_ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
