//! Samples the tables of a PostgreSQL database.

use writ_model::{Catalog, Relation, RelationKind};

use super::query::{sample_query, tablesample_clause};
use super::{SAMPLE_ROWS_MAX, SampleConnection, SampleOutcome, empty_columns};
use crate::database::table_growth::RowCounts;
use crate::database::{
    DatabaseReadError, expect_single_text_value, open_read_only_connection, quote_ident, run_query,
};
use crate::upstream::{ConnectTarget, QueryError, ResultRow, UpstreamConnection};

/// The SQLSTATE of a lock timeout.
const LOCK_TIMEOUT_SQLSTATE: &str = "55P03";
/// The SQLSTATE of a statement timeout.
const STATEMENT_TIMEOUT_SQLSTATE: &str = "57014";

impl SampleConnection for UpstreamConnection {
    async fn open(target: ConnectTarget<'_>) -> Result<Self, DatabaseReadError> {
        open_read_only_connection(target).await
    }

    async fn row_counts(&mut self, _: &Catalog) -> Result<RowCounts, DatabaseReadError> {
        RowCounts::fetch(self).await
    }

    async fn read_sample(
        &mut self,
        catalog: &Catalog,
        relation: &Relation,
        counts: &RowCounts,
    ) -> Result<(SampleOutcome, Vec<ResultRow>), DatabaseReadError> {
        read_sample(
            self,
            relation,
            counts.stats_for(catalog, relation.oid).live_rows,
            counts.is_standby,
        )
        .await
    }

    async fn close(self) {
        Self::close(self).await;
    }
}

/// Reads sample rows. Returns no rows if the server refuses; the table is then classified by column
/// names and types alone.
async fn read_sample(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
    live: u64,
    is_standby: bool,
) -> Result<(SampleOutcome, Vec<ResultRow>), DatabaseReadError> {
    let is_scattered = tablesample_clause(relation, live).is_some();
    // If sampling across the whole table times out, fall back to its first rows.
    for scatter in tablesample_clause(relation, live).into_iter().chain([String::new()]) {
        match run_query(upstream, &sample_query(relation, &scatter)).await {
            Ok(rows) if rows.is_empty() => {}
            Ok(mut rows) => {
                // The table is larger than the server thinks, as after a loss of its statistics.
                if rows.len() >= SAMPLE_ROWS_MAX as usize
                    && !is_scattered
                    && relation.kind != RelationKind::ForeignTable
                {
                    let counted = count_rows_up_to_limit(upstream, relation).await?;
                    if self::tablesample_clause(relation, counted).is_some() {
                        return Box::pin(read_sample(upstream, relation, counted, is_standby))
                            .await;
                    }
                }

                empty_columns::sample_empty_columns(upstream, relation, live, &mut rows).await?;
                return Ok((SampleOutcome::Rows, rows));
            }
            Err(DatabaseReadError::Query(error)) if error.connection_is_usable() => {
                let code = match &error {
                    QueryError::Server(server_error) => server_error.sqlstate.as_str(),
                    _ => "too large",
                };
                if code == STATEMENT_TIMEOUT_SQLSTATE && !scatter.is_empty() {
                    continue;
                }

                let seen = match code {
                    LOCK_TIMEOUT_SQLSTATE => SampleOutcome::Locked,
                    STATEMENT_TIMEOUT_SQLSTATE => SampleOutcome::Busy,
                    _ => SampleOutcome::Refused,
                };
                return Ok((seen, Vec::new()));
            }
            Err(error) => return Err(error),
        }
    }

    Ok((empty_sample_outcome(relation, is_standby), Vec::new()))
}

/// Counts a table's rows, up to a number that is enough to choose a sampling rate. A table that cannot be counted has that many.
async fn count_rows_up_to_limit(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
) -> Result<u64, DatabaseReadError> {
    const ENOUGH: u64 = 1_000_000;
    let schema = quote_ident(&relation.schema);
    let table = quote_ident(&relation.name);
    match run_query(
        upstream,
        &format!(
            "SELECT pg_catalog.count(*) FROM (SELECT FROM {schema}.{table} LIMIT {ENOUGH}) AS t"
        ),
    )
    .await
    {
        Err(DatabaseReadError::Query(error)) if error.connection_is_usable() => Ok(ENOUGH),
        answer => expect_single_text_value(answer?)?.parse().map_err(|_| DatabaseReadError::Shape),
    }
}

/// Returns what a sample without rows means. The statistics count no writes on a standby or to a foreign table.
pub(super) fn empty_sample_outcome(relation: &Relation, is_standby: bool) -> SampleOutcome {
    let is_uncounted = is_standby || relation.kind == RelationKind::ForeignTable;
    if relation.row_security || is_uncounted { SampleOutcome::Hidden } else { SampleOutcome::Empty }
}
