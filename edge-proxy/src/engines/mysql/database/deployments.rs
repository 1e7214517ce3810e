//! Reads a MySQL database for the report of a deployment.

use std::collections::BTreeSet;

use writ_decision::limited_roles::{RoleAction, RoleRequest};
use writ_edge_mysql::MysqlStateSource;
use writ_enforcement::deployment::{DatabaseSnapshot, SAMPLE_ROWS, UsedColumns, VALUE_CHARS_MIN};
use writ_model::ColumnRef;
use writ_mysql::catalog::ExactBodies;
use writ_mysql::quote_name;

use super::served::MysqlDatabase;
use super::{CATALOG_TIMEOUT_SECONDS, open_reader, read_listing};
use crate::database::deployment::{DeploymentConnections, DeploymentReader};
use crate::database::registry::served::refresh_database;
use crate::database::role_setup::RoleManager;

/// Returns a query for the hashes of a column's first values, in the form that [`DatabaseSnapshot::add_samples`] takes.
/// A copy may differ in case.
fn value_hashes_query(ColumnRef { schema, relation, column }: &ColumnRef) -> String {
    let [schema, table, column] = [schema, relation, column].map(|it| quote_name(it));
    let value = format!("LOWER(LEFT(CONVERT({column} USING utf8mb4), 200))");
    format!(
        "SELECT 0, GROUP_CONCAT(DISTINCT CONV(LEFT(SHA2(value, 256), 15), 16, 10) ORDER BY 1) \
         FROM (SELECT {value} AS value FROM {schema}.{table} LIMIT {SAMPLE_ROWS}) AS sample WHERE CHAR_LENGTH(value) >= {VALUE_CHARS_MIN}"
    )
}

#[async_trait::async_trait]
impl DeploymentReader for MysqlDatabase {
    /// Reads the database's objects, and hashes of sample values. Snapshots from before and after a
    /// deployment are compared, to find the columns into which it copied sensitive data.
    ///
    /// `before` is the earlier snapshot, if this is the later one. MySQL sessions do not track the
    /// columns that they use, so this samples the sensitive columns and those that `before` lacks.
    async fn read_snapshot(
        &self,
        before: Option<&DatabaseSnapshot>,
        _used: &UsedColumns,
    ) -> Result<DatabaseSnapshot, String> {
        // The snapshot needs a current catalog.
        let is_refreshed = refresh_database(self).await;
        let state = if is_refreshed { self.latest_state() } else { None };
        let tables = &state.as_ref().ok_or("its catalog is not available")?.tables;

        // Record the objects that the database has now.
        let opened = open_reader(self.main_login_target(), "", CATALOG_TIMEOUT_SECONDS).await;
        let mut connection = opened.map_err(|error| error.to_string())?;
        let listing = read_listing(&mut connection, &mut ExactBodies::default())
            .await
            .map_err(|error| error.to_string())?;
        let mut snapshot = DatabaseSnapshot::from_objects(
            &tables.catalog.shared,
            tables.sensitive.list(),
            &tables.known,
            listing.objects(),
        );

        // Add the hashes of sample values from each column.
        connection
            .query("SET group_concat_max_len = 1000000")
            .await
            .map_err(|error| error.to_string())?;
        let columns = snapshot.columns_to_sample(before, &UsedColumns::default()).concat();
        for column in columns {
            // A failed query is skipped. If the edge's main login cannot read the table, the
            // deployment cannot have read it either.
            let Ok(rows) = connection.query(value_hashes_query(&column)).await else { continue };
            let nullable_rows: Vec<Vec<_>> =
                rows.into_iter().map(|row| row.into_iter().map(Some).collect()).collect();
            snapshot.add_samples(&[column], &nullable_rows);
        }

        connection.close().await;
        Ok(snapshot)
    }

    async fn wait_until_blocking_others(&self, _connections: &DeploymentConnections) -> bool {
        false
    }

    /// Sessions list no connections. Each cancels its own statement when it ends.
    async fn end_connections(&self, _connections: &DeploymentConnections) -> Result<(), String> {
        Ok(())
    }

    async fn read_login_problems(&self) -> Result<Option<BTreeSet<String>>, String> {
        if !self.has_limited_roles() {
            return Ok(None);
        }
        let report = self.answer_role_request(RoleRequest::new(RoleAction::Check)).await;
        let problems = report.map_err(|it| it.to_string())?.problems;
        let lines =
            problems.iter().map(|it| format!("{}, {}: {}", it.role, it.object, it.description));
        Ok(Some(lines.map(|it| it.replace(char::is_control, "?")).collect()))
    }
}
