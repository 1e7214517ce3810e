//! Watches the locks of a deployment, and reads a PostgreSQL database for its report.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use writ_edge_postgres::deployment_report::{
    OBJECTS_QUERY, copy_source_query, role_hardening_problems, sample_query, snapshot_from_rows,
};
use writ_edge_postgres::policy_gate::DatabaseStateSource;
use writ_enforcement::deployment::{DatabaseSnapshot, UsedColumns};

use super::APPLICATION_NAME;
use super::served::PostgresDatabase;
use super::session_connection::connect;
use crate::database::deployment::{DeploymentConnections, DeploymentReader, OUTCOME_WAIT_MAX};
use crate::database::registry::served::refresh_database;
use crate::engines::postgres::upstream::UpstreamConnection;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The number of checks during which the edge may still be granting on new tables.
const GRANT_CHECKS_MAX: usize = 20;
/// The settings of the connection. A locked table is skipped.
const CONNECTION_SETTINGS: [(&str, &str); 6] = [
    ("application_name", APPLICATION_NAME),
    ("search_path", "pg_catalog"),
    ("client_encoding", "UTF8"),
    ("default_transaction_read_only", "on"),
    ("lock_timeout", "2s"),
    ("statement_timeout", "60s"),
];

async fn open_connection(served: &PostgresDatabase) -> Result<UpstreamConnection, String> {
    let settings = CONNECTION_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Ok(Box::pin(connect(served, &settings)).await.map_err(|refusal| refusal.reason)?.0)
}

/// Returns a query for the process ids of the deployment's backends. A later backend may reuse an id.
fn backend_pids_query(connections: &DeploymentConnections) -> String {
    let backends = connections.list();
    let rows: String =
        backends.iter().map(|(id, at)| format!(", ({id}, {})", at.elapsed().as_secs())).collect();

    format!(
        "SELECT pid FROM pg_stat_activity JOIN (VALUES (0, 0){rows}) AS own (pid, age) USING (pid) \
         WHERE usename = session_user AND extract(epoch FROM now() - backend_start) BETWEEN age AND age + 120"
    )
}

#[async_trait::async_trait]
impl DeploymentReader for PostgresDatabase {
    /// Reads the database's objects, and samples of column values. Snapshots from before and after
    /// a deployment are compared, to find the columns into which it copied sensitive data.
    ///
    /// `before` is the earlier snapshot, if this is the later one. `used` has the columns that the
    /// deployment's statements have used.
    async fn read_snapshot(
        &self,
        before: Option<&DatabaseSnapshot>,
        used: &UsedColumns,
    ) -> Result<DatabaseSnapshot, String> {
        // The snapshot must be based on a current catalog.
        let is_refreshed = refresh_database(self).await;
        let current_state = if is_refreshed { self.state() } else { None };
        let state = current_state.ok_or("its catalog is not available")?;

        let mut connection = open_connection(self).await?;
        let rows = connection.query(OBJECTS_QUERY).await.map_err(|error| error.to_string())?;
        let mut snapshot = snapshot_from_rows(&state, &rows);

        // Sample the sensitive, written and new columns. A table that the main login cannot read
        // is skipped, because the deployment cannot read it either.
        for columns in snapshot.columns_to_sample(before, used) {
            if let Ok(rows) = connection.query(&sample_query(&columns)).await {
                snapshot.add_samples(&columns, &rows);
            }
        }

        // The samples of a large table and of its copy need not overlap, so also search the
        // sensitive columns for the values of possible copies.
        for search in snapshot.copy_source_searches(used) {
            if let Ok(rows) = connection.query(&copy_source_query(&search)).await {
                snapshot.add_samples(&search.columns, &rows);
            }
        }

        connection.close().await;
        Ok(snapshot)
    }

    async fn wait_until_blocking_others(&self, connections: &DeploymentConnections) -> bool {
        let Ok(mut connection) = open_connection(self).await else { return false };

        loop {
            let query = format!(
                "SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE NOT granted AND locktype <> 'advisory' \
                 AND application_name <> '{APPLICATION_NAME}' AND pg_blocking_pids(pid) && ARRAY({})",
                backend_pids_query(connections)
            );
            let Ok(blocked) = connection.query(&query).await else { return false };
            if !blocked.is_empty() {
                connection.close().await;
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Terminates the backends that are left, and waits until they are gone. Code can ignore a cancel request.
    async fn end_connections(&self, connections: &DeploymentConnections) -> Result<(), String> {
        let mut connection = open_connection(self).await?;
        let started = Instant::now();

        loop {
            let action = if started.elapsed() < OUTCOME_WAIT_MAX {
                "pid"
            } else {
                "pg_terminate_backend(pid)"
            };
            let query =
                format!("SELECT {action} FROM ({}) AS own", backend_pids_query(connections));
            if connection.query(&query).await.map_err(|error| error.to_string())?.is_empty() {
                connection.close().await;
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn read_login_problems(&self) -> Result<Option<BTreeSet<String>>, String> {
        let problems = || self.state().and_then(|state| role_hardening_problems(&state));
        for _ in 0..GRANT_CHECKS_MAX {
            if problems().is_none_or(|it| it.is_empty()) {
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            refresh_database(self).await;
        }

        Ok(problems())
    }
}
