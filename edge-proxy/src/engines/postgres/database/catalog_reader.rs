//! Reads a database's catalog without waiting for locks that clients hold.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use writ_decision::limited_roles::LimitedRole;
use writ_decision::successors::ObjectIds;
use writ_edge_postgres::catalog::{
    BUILT_INS_FINGERPRINT_QUERY, BuiltInObjects, CATALOG_FINGERPRINT_QUERY, DefinitionOids,
    LOCKED_DEFINITIONS_QUERY, ParsedCatalog, catalog_query_without, parse_catalog_with_built_ins,
    parse_locked_definition_oids,
};
use writ_model::Catalog;
use writ_model::config::Database;
use writ_node::Clock;
use writ_postgres::derived_columns;

use super::census::ServerCensus;
use super::roles::{FollowedRoles, grants};
use super::{
    CATALOG_TIMEOUT, PostgresReadError, READER_CONNECT_LIMITS, expect_single_text_value,
    open_internal_connection, run_query,
};
use crate::database::DatabaseView;
use crate::database::census::CensusPorts;
use crate::database::sampler_task::TableSamplerHandle;
use crate::database::tag_keeper::{ClassificationInputs, TagKeeper, TagSources};
use crate::database::view_publisher::ViewPublisher;
use crate::database::watch::{CatalogSource, DatabaseWatch, ServerObservations};
use crate::engines::postgres::upstream::{QueryError, UpstreamConnection};
use crate::upstream::{ConnectTarget, CredentialSources};

/// The number of attempts to read the catalog with all unlocked definitions. After that, it is read
/// without any definitions.
const READ_ATTEMPTS_MAX: u32 = 3;
/// The SQLSTATE of a statement timeout.
const STATEMENT_TIMEOUT_SQLSTATE: &str = "57014";

/// Reads the current catalog. `before` is the previous catalog, and `unread` lists the definitions
/// that could not be read for it. If `built_ins` are given, they are not read again.
pub(super) async fn read_catalog(
    upstream: &mut UpstreamConnection,
    before: Option<Arc<Catalog>>,
    unread: &DefinitionOids,
    built_ins: Option<BuiltInObjects>,
) -> Result<ParsedCatalog, PostgresReadError> {
    // If some definitions were unreadable last time, leave out the locked ones from the start.
    let left_out = if unread.is_empty() {
        DefinitionOids::default()
    } else {
        query_locked_definitions(upstream).await?
    };
    let omits_built_ins = built_ins.is_some();
    let json = query_catalog_json(upstream, left_out, omits_built_ins).await?;

    // A large catalog has megabytes of JSON, so it is not parsed on a thread that serves clients.
    let parsing = tokio::task::spawn_blocking(move || {
        parse_catalog_with_built_ins(&json, before.as_deref(), built_ins.unwrap_or_default())
    });
    let parsed = parsing.await.map_err(|_| PostgresReadError::Shape)?;
    Ok(parsed?)
}

/// Queries the catalog as JSON, even if other sessions have locked some of its objects.
///
/// Reading a definition needs a lock on the objects that it references, so the definitions in
/// `left_out` are skipped. Each retry also skips those that are locked by then, and the last
/// attempt skips all. `omits_built_ins` leaves out the built-in objects, which the caller has.
async fn query_catalog_json(
    upstream: &mut UpstreamConnection,
    mut left_out: DefinitionOids,
    omits_built_ins: bool,
) -> Result<String, PostgresReadError> {
    let mut failed_attempts = 0;
    loop {
        let is_last_attempt = failed_attempts >= READ_ATTEMPTS_MAX;
        // `None` omits every definition.
        let omitted = if is_last_attempt { None } else { Some(&left_out) };
        let mut query = catalog_query_without(omitted);
        if omits_built_ins {
            query = BuiltInObjects::omit_from_query(&query).into();
        }

        match run_query(upstream, &query).await {
            Ok(rows) => return expect_single_text_value(rows),
            // An object that a definition references is locked, or was dropped concurrently.
            Err(PostgresReadError::Query(error))
                if !is_last_attempt && error.connection_is_usable() =>
            {
                tracing::debug!(%error, tries = failed_attempts, "retrying the catalog query with fewer definitions");
                // After a statement timeout, go straight to the last attempt.
                failed_attempts =
                    if is_timeout(&error) { READ_ATTEMPTS_MAX } else { failed_attempts + 1 };
                let locked = query_locked_definitions(upstream).await?;
                left_out.extend(locked);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns the definitions that reference objects locked by other sessions.
pub(super) async fn query_locked_definitions(
    upstream: &mut UpstreamConnection,
) -> Result<DefinitionOids, PostgresReadError> {
    Ok(parse_locked_definition_oids(&expect_single_text_value(
        run_query(upstream, LOCKED_DEFINITIONS_QUERY).await?,
    )?)?)
}

fn is_timeout(error: &QueryError) -> bool {
    matches!(error, QueryError::Server(server_error) if server_error.sqlstate == STATEMENT_TIMEOUT_SQLSTATE)
}

/// A poll reads one row per column. A database with more columns than this is polled less often than once a second.
const COLUMNS_PER_POLL: u32 = 40_000;

/// Selects the maximum number of concurrent connections that the edge's login may have.
const CONNECTION_LIMIT_QUERY: &str = "
SELECT LEAST(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int,
  (SELECT NULLIF(rolconnlimit, -1) FROM pg_roles WHERE rolname = SESSION_USER),
  (SELECT NULLIF(datconnlimit, -1) FROM pg_database WHERE datname = current_database()))";

/// Reads a PostgreSQL database's catalog, and has its tables sampled.
struct PostgresCatalogSource {
    database: Database,
    credentials: Arc<CredentialSources>,
    clock: Clock,
    connection: Option<UpstreamConnection>,
    /// The catalog fingerprint of the published view. Empty before the first view.
    fingerprint: String,
    /// The fingerprint of the built-in objects in the published view.
    built_ins_fingerprint: String,
    /// The definitions that could not be read for the published view.
    unread: DefinitionOids,
    views: ViewPublisher,
    census: Option<ServerCensus>,
    followed_roles: FollowedRoles,
    /// The privileges of the followed roles in the published view.
    grants: grants::RoleStates,
    observations: Arc<ServerObservations>,
}

impl PostgresCatalogSource {
    /// Returns the current view, reloading it if the database has changed.
    async fn refresh_catalog_view(&mut self) -> Result<Arc<DatabaseView>, PostgresReadError> {
        if let Some(upstream) = self.connection.take() {
            match self.poll_catalog_and_census(upstream).await {
                // A restart or a failover ended the connection since the last poll. A session may be
                // waiting for this catalog, so connect again now.
                Err(PostgresReadError::Query(error)) if !error.connection_is_usable() => {}
                outcome => return outcome,
            }
        }
        let upstream = self.connect().await?;
        self.poll_catalog_and_census(upstream).await
    }

    async fn poll_catalog_and_census(
        &mut self,
        mut upstream: UpstreamConnection,
    ) -> Result<Arc<DatabaseView>, PostgresReadError> {
        let asked = (self.clock)();
        let view = self.reload_if_changed(&mut upstream).await?;
        self.observations.as_of.fetch_max(asked.0, Ordering::Relaxed);
        if let Some(census) = &mut self.census
            && let Err(error) = census.poll_if_due(&mut upstream, asked).await
        {
            tracing::warn!(database = %self.database.name, %error, "could not read the server's session count");
            return Ok(view);
        }
        // Reuse the connection only after success: an error leaves it in an unknown state.
        self.connection = Some(upstream);
        Ok(view)
    }

    async fn connect(&self) -> Result<UpstreamConnection, PostgresReadError> {
        let target = ConnectTarget::new(&self.database, &self.credentials);
        let opened =
            open_internal_connection(target, &READER_CONNECT_LIMITS, CATALOG_TIMEOUT).await;
        let is_pooler = matches!(opened, Err(PostgresReadError::Pooler));
        self.observations.is_behind_pooler.store(is_pooler, Ordering::Relaxed);
        let mut upstream = opened?;
        let connections =
            expect_single_text_value(run_query(&mut upstream, CONNECTION_LIMIT_QUERY).await?)?;
        let connections = connections.parse().map_err(|_| PostgresReadError::Shape)?;
        self.observations.connections_max.store(connections, Ordering::Relaxed);
        Ok(upstream)
    }

    async fn reload_if_changed(
        &mut self,
        upstream: &mut UpstreamConnection,
    ) -> Result<Arc<DatabaseView>, PostgresReadError> {
        // Before the catalog: a change in between then shows as a new fingerprint next time.
        let asked = (self.clock)();
        let mut fingerprint =
            expect_single_text_value(run_query(upstream, CATALOG_FINGERPRINT_QUERY).await?)?;
        let roles = self.followed_roles.list();
        fingerprint += &grants::roles_fingerprint(upstream, &roles).await?;
        // Only this is timed. Sessions check less often when checks are slow, and a full reading says nothing about the next check.
        let took = (self.clock)().0.saturating_sub(asked.0);
        self.observations.check_micros.store(took, Ordering::Relaxed);
        let known = self.views.latest();
        let unchanged = if fingerprint == self.fingerprint { known.clone() } else { None };
        let catalog = match &unchanged {
            Some(view) => self.retry_unread_definitions(upstream, &view.catalog).await?,
            None => self.reload_catalog(upstream, known.as_deref(), &roles).await?,
        };
        self.fingerprint = fingerprint;
        Ok(self.views.publish(catalog, || self.grants.clone()))
    }

    /// Reloads the catalog after the database has changed. `previous_view` is the view that was
    /// last published.
    async fn reload_catalog(
        &mut self,
        upstream: &mut UpstreamConnection,
        previous_view: Option<&DatabaseView>,
        roles: &[Arc<LimitedRole>],
    ) -> Result<Arc<Catalog>, PostgresReadError> {
        // Reuse the built-in objects of the previous catalog if their fingerprint is unchanged.
        let rows = run_query(upstream, BUILT_INS_FINGERPRINT_QUERY).await?;
        let built_ins_fingerprint = expect_single_text_value(rows)?;
        let built_ins = match previous_view {
            Some(view) if built_ins_fingerprint == self.built_ins_fingerprint => {
                BuiltInObjects::from_catalog(&view.catalog)
            }
            _ => None,
        };

        // `self.unread` has the definitions that the previous read had to leave out.
        let previous_catalog = previous_view.map(|view| Arc::clone(&view.catalog));
        let reading = read_catalog(upstream, previous_catalog, &self.unread, built_ins).await?;

        // New stored code, such as a trigger, may copy masked values, and analyzing it can take
        // seconds. Sessions with masks must wait for that, as they do after DDL through this edge
        // (E3).
        let versions = &reading.catalog.implicit_code().versions;
        let has_new_code =
            previous_view.is_some_and(|view| view.catalog.implicit_code().versions != *versions);
        if has_new_code && self.observations.ddl.is_catalog_current() {
            // Taking and dropping this guard looks like a DDL transaction that has ended. That
            // marks the catalog as outdated, which makes those sessions wait.
            drop(self.observations.ddl.mark_transaction_ending());
        }

        // Reread the roles' privileges, and sample the new catalog's tables for sensitive columns.
        self.grants = grants::read_privileges(upstream, &self.database, roles).await?;
        self.unread = reading.omitted;
        let catalog = Arc::new(reading.catalog);
        self.views.sample_new_catalog(&catalog).await;
        self.built_ins_fingerprint = built_ins_fingerprint;
        Ok(catalog)
    }

    /// Retries the definitions that could not be read earlier. Returns the same catalog if none has
    /// become readable.
    async fn retry_unread_definitions(
        &mut self,
        upstream: &mut UpstreamConnection,
        catalog: &Arc<Catalog>,
    ) -> Result<Arc<Catalog>, PostgresReadError> {
        if self.unread.is_empty()
            || self.unread.is_subset(&query_locked_definitions(upstream).await?)
        {
            return Ok(Arc::clone(catalog));
        }
        let built_ins = BuiltInObjects::from_catalog(catalog);
        let reading =
            read_catalog(upstream, Some(Arc::clone(catalog)), &self.unread, built_ins).await?;
        if reading.omitted == self.unread {
            return Ok(Arc::clone(catalog));
        }
        self.unread = reading.omitted;
        let catalog = Arc::new(reading.catalog);
        self.views.sample_new_catalog(&catalog).await;
        Ok(catalog)
    }
}

/// Starts watching a PostgreSQL database. Requires a tokio runtime. Errors are logged, and the task
/// retries indefinitely.
///
/// With `census`, the task also records the server's session count and login roles.
pub(super) fn start_watching(
    database: Database,
    followed_roles: FollowedRoles,
    credentials: Arc<CredentialSources>,
    classification: ClassificationInputs,
    clock: Clock,
    census: Option<CensusPorts>,
    idle_after: Option<Duration>,
) -> DatabaseWatch {
    let ClassificationInputs { classifier, configured } = classification;
    let tag_keeper =
        TagKeeper::new(configured, TagSources { derived_columns, ids: ObjectIds::Stable });
    let sampler = TableSamplerHandle::start::<UpstreamConnection>(
        database.clone(),
        Arc::clone(&credentials),
        classifier,
    );

    DatabaseWatch::spawn(database.name.clone(), idle_after, |publish, observations| {
        let census = census
            .map(|ports| ServerCensus::new(ports, database.clone(), Arc::clone(&credentials)));
        PostgresCatalogSource {
            census,
            database,
            credentials,
            clock,
            connection: None,
            fingerprint: String::new(),
            built_ins_fingerprint: String::new(),
            unread: DefinitionOids::default(),
            views: ViewPublisher::new(sampler, tag_keeper, publish),
            followed_roles,
            grants: grants::RoleStates::new(),
            observations,
        }
    })
}

impl CatalogSource for PostgresCatalogSource {
    async fn current_view(&mut self) -> Result<Arc<DatabaseView>, String> {
        self.refresh_catalog_view().await.map_err(|error| error.to_string())
    }

    fn pause_after_poll(&self, catalog: &Catalog) -> Duration {
        let columns: usize =
            catalog.relations().iter().map(|relation| relation.columns.len()).sum();
        Duration::from_secs(columns as u64) / COLUMNS_PER_POLL
    }

    fn sampler(&mut self) -> &mut TableSamplerHandle {
        &mut self.views.sampler
    }

    async fn disconnect(&mut self) {
        if let Some(mut upstream) = self.connection.take() {
            if let Some(census) = &mut self.census {
                census.record_census_before_disconnect(&mut upstream, (self.clock)()).await;
            }
            upstream.close().await;
        }
    }
}
