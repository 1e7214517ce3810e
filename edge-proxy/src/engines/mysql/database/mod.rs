//! Reads the catalog of a MySQL or MariaDB server. The server has no cheap fingerprint of its definitions, so each poll
//! reads all of them.

mod accounts;
mod census;
mod deployments;
pub(crate) mod estimate;
mod row_peaks;
mod sample;
pub(crate) mod served;
mod view_reader;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use writ_decision::successors::ObjectIds;
use writ_edge_mysql::CatalogSnapshot;
use writ_edge_mysql::accounts::{AccountGrants, GRANTS_QUERY, ServerSchemas};
use writ_edge_mysql::gate::state::ServerDescription;
use writ_model::Catalog;
use writ_model::config::Database;
use writ_model::lineage::generated_columns;
use writ_mysql::ServerVersion;
use writ_mysql::catalog::{
    CatalogListing, ExactBodies, ROW_ESTIMATES_QUERY, SERVER_QUERY, TextRow, catalog_queries,
};
use writ_mysql::decision::build_catalog;
use writ_node::Clock;

use self::census::LoginCensus;
use self::row_peaks::RowPeaks;
use super::upstream::{MysqlConnection, MysqlQueryError};
use crate::database::sample::ClassifierFailed;
use crate::database::sampler_task::TableSamplerHandle;
use crate::database::tag_keeper::{ClassificationInputs, TagKeeper, TagSources};
use crate::database::view_publisher::ViewPublisher;
use crate::database::watch::{CatalogSource, ServerObservations};
use crate::database::{CensusPorts, DatabaseView, DatabaseWatch};
use crate::upstream::{ConnectError, ConnectTarget, CredentialSources};

/// The pause after a poll, as a multiple of its duration. The polls take at most 5 % of one core of the server.
const PAUSE_PER_POLL_DURATION: u32 = 20;
/// The interval at which the tables' sizes are compared with those in the catalog.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The time limit of a query that reads definitions, in seconds.
pub(crate) const CATALOG_TIMEOUT_SECONDS: u32 = 15;
/// The warnings with which `information_schema` leaves out a table that is locked or being altered.
const SKIPPED_TABLE_WARNINGS: [&str; 2] = ["1205", "1684"];
/// The errors with which `SHOW CREATE` refuses an account that lacks a privilege.
const DENIED_ERRORS: [u16; 3] = [1142, 1227, 1345];

/// Selects the databases of users that the current account can see.
const SCHEMAS_QUERY: &str = "SELECT schema_name FROM information_schema.schemata \
    WHERE schema_name NOT IN ('information_schema', 'mysql', 'performance_schema', 'sys') ORDER BY 1";
/// Selects the maximum number of concurrent connections that the edge's account may have.
const CONNECTION_LIMIT_QUERY: &str = "SELECT IF(@@max_user_connections > 0, LEAST(@@max_user_connections, @@max_connections), @@max_connections)";

/// An error while reading a database. The messages are meant for operators.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MysqlReadError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("the catalog could not be read: {0}")]
    Query(#[from] MysqlQueryError),
    #[error("the database returned a result in an unexpected format")]
    Shape,
    #[error(transparent)]
    Classifier(#[from] ClassifierFailed),
    #[error("the catalog could not be read completely: {0}")]
    Incomplete(String),
    #[error(
        "the server has version {0}; Writ needs MySQL 8.0.23 or MariaDB 10.6, or a later version"
    )]
    UnsupportedVersion(String),
}

/// Opens a connection whose statements have a time limit, and that no global setting of the server affects.
pub(crate) async fn open_reader(
    target: ConnectTarget<'_>,
    database: &str,
    timeout_seconds: u32,
) -> Result<MysqlConnection, MysqlReadError> {
    let mut connection = MysqlConnection::open_internal(target, database).await?;
    let specific = match connection.greeting.version.contains("MariaDB") {
        true => format!("max_statement_time = {timeout_seconds}"),
        false => format!(
            "max_execution_time = {timeout_seconds}000, information_schema_stats_expiry = 0"
        ),
    };
    let common = "NAMES utf8mb4, autocommit = 1, sql_mode = 0, sql_big_selects = 1, sql_select_limit = 18446744073709551615, lock_wait_timeout = 1";
    connection.query(format!("SET {common}, {specific}")).await?;
    Ok(connection)
}

/// Everything that a catalog is built from.
#[derive(Default, PartialEq, Eq)]
struct CatalogInputs {
    listing: CatalogListing,
    /// The name of each table, and the binary logarithm of its rows. Smaller changes do not cause a new catalog.
    magnitudes: Vec<(TextRow, u32)>,
}

struct MysqlCatalogSource {
    database: Database,
    credentials: Arc<CredentialSources>,
    clock: Clock,
    connection: Option<MysqlConnection>,
    /// The main login's grants when `connection` was opened.
    grants: Vec<TextRow>,
    census: Option<LoginCensus>,
    /// The latest description, and its inputs.
    known: Option<(ServerDescription, Arc<CatalogInputs>)>,
    bodies: ExactBodies,
    sizes_checked_at: Instant,
    peaks: RowPeaks,
    poll_duration: Duration,
    views: ViewPublisher,
    observations: Arc<ServerObservations>,
}

/// Runs a query of `information_schema`, and fails if its result lacks a table.
async fn read_definitions(
    connection: &mut MysqlConnection,
    sql: &str,
) -> Result<Vec<TextRow>, MysqlReadError> {
    let rows = connection.query(sql).await?;
    if connection.warning_count > 0 {
        for warning in connection.query("SHOW WARNINGS").await? {
            if let [_, number, message] = warning.as_slice()
                && SKIPPED_TABLE_WARNINGS.contains(&number.as_str())
            {
                return Err(MysqlReadError::Incomplete(message.clone()));
            }
        }
    }
    Ok(rows)
}

/// Reads the databases of users that the connection's account can see.
async fn read_schemas(connection: &mut MysqlConnection) -> Result<ServerSchemas, MysqlReadError> {
    let setting = connection.query("SHOW GLOBAL VARIABLES LIKE 'partial_revokes'").await?;
    let has_partial_revokes = setting.iter().any(|row| row.last().is_some_and(|it| it == "ON"));

    let names = connection.query(SCHEMAS_QUERY).await?.concat();
    Ok(ServerSchemas { names, has_partial_revokes })
}

/// Reads all definitions on a connection from [`open_reader`]. `bodies` saves queries if it has been used before.
pub(crate) async fn read_listing(
    connection: &mut MysqlConnection,
    bodies: &mut ExactBodies,
) -> Result<CatalogListing, MysqlReadError> {
    let server = connection.query(SERVER_QUERY).await?.pop().ok_or(MysqlReadError::Shape)?;
    let text = server.first().ok_or(MysqlReadError::Shape)?;
    let version = ServerVersion::parse(text).filter(|it| it.is_supported());
    let version = version.ok_or_else(|| MysqlReadError::UnsupportedVersion(text.clone()))?;
    let mut listing = CatalogListing { server, ..CatalogListing::default() };
    for (rows, sql) in listing.definitions.iter_mut().zip(catalog_queries(version)) {
        *rows = read_definitions(connection, &sql).await?;
    }

    let grants = connection.query(GRANTS_QUERY).await?;
    let schemas = read_schemas(connection).await?;
    listing.schemas_with_hidden_triggers =
        AccountGrants::new("", &grants).schemas_with_hidden_triggers(&schemas);

    for missing in bodies.missing_bodies(&listing) {
        match connection.query(&missing.query).await {
            Ok(result) => bodies.add(missing, &result),
            Err(MysqlQueryError::Server(error)) if DENIED_ERRORS.contains(&error.number) => {
                bodies.add(missing, &[]);
            }
            // The object was dropped since it was listed, or is locked. It counts as hidden until the next poll.
            Err(MysqlQueryError::Server(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    bodies.apply(&mut listing);
    Ok(listing)
}

/// Reads the definitions and the sizes of the tables now, for `writ policy`.
pub(crate) async fn read_catalog_snapshot(
    target: ConnectTarget<'_>,
) -> Result<CatalogSnapshot, MysqlReadError> {
    let mut connection = open_reader(target, "", CATALOG_TIMEOUT_SECONDS).await?;
    let listing = read_listing(&mut connection, &mut ExactBodies::default()).await?;
    let estimates = connection.query(ROW_ESTIMATES_QUERY).await?;
    connection.close().await;
    writ_mysql::decision::catalog_snapshot(&listing, &estimates, target.database)
        .ok_or(MysqlReadError::Shape)
}

impl MysqlCatalogSource {
    async fn refresh_view(&mut self) -> Result<Arc<DatabaseView>, MysqlReadError> {
        if let Some(connection) = self.take_current_connection().await {
            match self.poll(connection).await {
                // A restart ended the connection since the last poll, and a session may be waiting for this catalog.
                Err(MysqlReadError::Query(MysqlQueryError::Lost(_))) => {}
                outcome => return outcome,
            }
        }
        let target = ConnectTarget::new(&self.database, &self.credentials);
        let mut connection =
            open_reader(target, &self.database.dbname, CATALOG_TIMEOUT_SECONDS).await?;
        self.grants = connection.query(GRANTS_QUERY).await?;
        let limit = connection.query(CONNECTION_LIMIT_QUERY).await?;
        let limit =
            limit.first().and_then(|row| row.first()?.parse().ok()).ok_or(MysqlReadError::Shape)?;
        self.observations.connections_max.store(limit, Ordering::Relaxed);
        self.poll(connection).await
    }

    /// Returns the connection of the last poll, unless new sessions would now go to another server, or have other
    /// privileges. A connection keeps some of those that it started with.
    async fn take_current_connection(&mut self) -> Option<MysqlConnection> {
        let mut connection = self.connection.take()?;
        if connection.query(GRANTS_QUERY).await.ok()? != self.grants {
            connection.close().await;
            return None;
        }

        let servers = self.database.servers().unwrap_or_default();
        let Some(chosen) = self.credentials.chosen_servers.get(&servers) else {
            return Some(connection);
        };

        if chosen == connection.server && connection.is_writable().await.ok()? {
            return Some(connection);
        }
        connection.close().await;
        None
    }

    async fn poll(
        &mut self,
        mut connection: MysqlConnection,
    ) -> Result<Arc<DatabaseView>, MysqlReadError> {
        let asked = (self.clock)();
        let started = Instant::now();
        let listing = read_listing(&mut connection, &mut self.bodies).await?;
        let inputs = CatalogInputs { listing, magnitudes: Vec::new() };
        self.poll_duration = started.elapsed();

        let is_redefined =
            self.known.as_ref().is_none_or(|(_, known)| known.listing != inputs.listing);
        if is_redefined || self.sizes_checked_at.elapsed() >= SIZE_CHECK_INTERVAL {
            self.rebuild_if_changed(&mut connection, inputs).await?;
        }

        let (server, _) = self.known.as_ref().ok_or(MysqlReadError::Shape)?;
        let view = self.views.publish(Arc::clone(&server.catalog.shared), || server.clone());
        self.observations.as_of.fetch_max(asked.0, Ordering::Relaxed);

        if let Some(census) = &mut self.census {
            let target = ConnectTarget::new(&self.database, &self.credentials);
            match census.poll_if_due(&mut connection, target, asked).await {
                // A server without these counters still has a catalog. An evidence pack reports the missing readings.
                Ok(()) | Err(MysqlReadError::Query(MysqlQueryError::Server(_))) => {}
                Err(error) => return Err(error),
            }
        }

        // Reuse the connection only after success: an error leaves it in an unknown state.
        self.connection = Some(connection);
        Ok(view)
    }

    /// Builds a new catalog if the server's objects, or the order of magnitude of a table's size,
    /// have changed. `inputs` has the current list of objects, and this adds the sizes.
    ///
    /// `self.known` holds the last catalog and the inputs that it was built from.
    async fn rebuild_if_changed(
        &mut self,
        connection: &mut MysqlConnection,
        mut inputs: CatalogInputs,
    ) -> Result<(), MysqlReadError> {
        let mut estimates = connection.query(ROW_ESTIMATES_QUERY).await?;
        self.sizes_checked_at = Instant::now();
        // InnoDB's estimate often stays too low after a rolled-back DELETE. Row limits depend on
        // it, so each estimate is raised to its recent peak.
        self.peaks.raise_estimates(&mut estimates, self.sizes_checked_at);

        // A row has the schema, the table's name and its estimated rows. Only the binary logarithm
        // of the estimate is compared, so that a small change does not cause a new catalog.
        let table_magnitude = |row: &TextRow| {
            let [schema, table, row_estimate, ..] = row.as_slice() else { return None };
            let magnitude = row_estimate.parse::<u64>().ok()?.checked_ilog2()?;
            Some((vec![schema.clone(), table.clone()], magnitude))
        };
        inputs.magnitudes = estimates.iter().filter_map(table_magnitude).collect();

        let is_unchanged =
            self.known.as_ref().is_some_and(|(_, last_inputs)| **last_inputs == inputs);
        if is_unchanged {
            return Ok(());
        }

        // Build the catalog on a blocking thread, so that it does not delay other tasks.
        let inputs = Arc::new(inputs);
        let previous_catalog = self.known.as_ref().map(|(server, _)| Arc::clone(&server.catalog));
        let task_inputs = Arc::clone(&inputs);
        let build =
            move || build_catalog(&task_inputs.listing, &estimates, previous_catalog.as_deref());
        let built = tokio::task::spawn_blocking(build).await;
        let catalog = built.ok().flatten().ok_or(MysqlReadError::Shape)?;

        // The tables of the new catalog must be sampled for sensitive columns.
        self.views.sample_new_catalog(&catalog.shared).await;
        let server = ServerDescription {
            catalog: Arc::new(catalog),
            greeting: Arc::new(connection.greeting.clone()),
        };
        self.known = Some((server, inputs));
        Ok(())
    }
}

impl CatalogSource for MysqlCatalogSource {
    async fn current_view(&mut self) -> Result<Arc<DatabaseView>, String> {
        self.refresh_view().await.map_err(|error| error.to_string())
    }

    fn pause_after_poll(&self, _: &Catalog) -> Duration {
        self.poll_duration * PAUSE_PER_POLL_DURATION
    }

    fn sampler(&mut self) -> &mut TableSamplerHandle {
        &mut self.views.sampler
    }

    async fn disconnect(&mut self) {
        let Some(mut connection) = self.connection.take() else { return };
        if let Some(census) = &mut self.census {
            let target = ConnectTarget::new(&self.database, &self.credentials);
            census.record_before_disconnect(&mut connection, target, (self.clock)()).await;
        }
        connection.close().await;
    }
}

/// Starts watching a MySQL or MariaDB server. Errors are logged, and the task retries indefinitely.
pub(super) fn start_watching(
    database: Database,
    credentials: Arc<CredentialSources>,
    classification: ClassificationInputs,
    census: Option<CensusPorts>,
    clock: Clock,
    idle_after: Option<Duration>,
) -> DatabaseWatch {
    let ClassificationInputs { classifier, configured } = classification;
    let sampler = TableSamplerHandle::start::<sample::MysqlSampler>(
        database.clone(),
        Arc::clone(&credentials),
        classifier,
    );

    let derived_columns = |it: &Catalog| Vec::from_iter(generated_columns(it.implicit_code()));
    let tag_keeper =
        TagKeeper::new(configured, TagSources { derived_columns, ids: ObjectIds::ByName });

    DatabaseWatch::spawn(database.name.clone(), idle_after, |views, observations| {
        MysqlCatalogSource {
            database,
            credentials,
            clock,
            connection: None,
            grants: Vec::new(),
            census: census.map(LoginCensus::new),
            known: None,
            bodies: ExactBodies::default(),
            sizes_checked_at: Instant::now(),
            peaks: RowPeaks::default(),
            poll_duration: Duration::ZERO,
            views: ViewPublisher::new(sampler, tag_keeper, views),
            observations,
        }
    })
}
