//! Reads a MySQL database for the report of a deployment.

use std::collections::BTreeSet;

use writ_edge_mysql::MysqlStateSource;
use writ_edge_postgres::deployment_report::{DatabaseSnapshot, SAMPLE_ROWS, VALUE_CHARS_MIN};
use writ_edge_postgres::used_columns::UsedColumns;
use writ_model::ColumnRef;
use writ_mysql::quote_name;

use crate::database::mysql::accounts::read_account_report;
use crate::database::mysql::{CATALOG_TIMEOUT_SECONDS, open_reader, read_listing};
use crate::database::registry::DatabaseHandle;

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

/// Reads the definitions, and samples the sensitive columns and those that `before` lacks.
pub(super) async fn read_definitions_and_samples(
    served: &DatabaseHandle,
    before: Option<&DatabaseSnapshot>,
) -> Result<DatabaseSnapshot, String> {
    let state = served.refresh().await.then(|| served.latest_state()).flatten();
    let tables = &state.as_ref().ok_or("its catalog is not available")?.tables;

    let opened = open_reader(served.main_login_target(), "", CATALOG_TIMEOUT_SECONDS).await;
    let mut connection = opened.map_err(|it| it.to_string())?;
    let listing = read_listing(&mut connection).await.map_err(|it| it.to_string())?;
    let mut snapshot = DatabaseSnapshot::from_objects(
        &tables.catalog.shared,
        tables.sensitive.list(),
        listing.objects(),
    );

    connection.query("SET group_concat_max_len = 1000000").await.map_err(|it| it.to_string())?;
    for column in snapshot.columns_to_sample(before, &UsedColumns::default()).concat() {
        // The main login may be unable to read a table, and then so is the deployment.
        if let Ok(rows) = connection.query(value_hashes_query(&column)).await {
            let rows: Vec<Vec<_>> =
                rows.into_iter().map(|row| row.into_iter().map(Some).collect()).collect();
            snapshot.add_samples(&[column], &rows);
        }
    }

    connection.close().await;
    Ok(snapshot)
}

/// Returns the findings of `writ databases harden --check`, or `None` if the database has no limited account.
pub(super) async fn read_account_problems(
    served: &DatabaseHandle,
) -> Result<Option<BTreeSet<String>>, String> {
    if served.database().writer.is_none() && served.database().restricted.is_none() {
        return Ok(None);
    }
    let problems =
        read_account_report(served.main_login_target()).await.map_err(|it| it.to_string())?.limited;
    let lines =
        problems.iter().map(|it| format!("{}, {}: {}", it.account, it.object, it.description));
    Ok(Some(lines.map(|it| it.replace(char::is_control, "?")).collect()))
}
