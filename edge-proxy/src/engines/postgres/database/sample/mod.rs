//! Samples the tables of a PostgreSQL database.

mod query;
pub(super) mod row_counts;

use writ_model::{Catalog, Relation, RelationKind};

use self::query::{sample_query, tablesample_clause};
use self::row_counts::read_row_statistics;
use super::{
    PostgresReadError, expect_single_text_value, open_read_only_connection, quote_ident, run_query,
};
use crate::database::sample::empty_columns::{
    SEARCHED_ROWS, empty_column_indexes, keep_only_columns,
};
use crate::database::sample::{SAMPLE_ROWS_MAX, SampleConnection, SampleOutcome};
use crate::database::table_growth::RowCounts;
use crate::engines::postgres::upstream::{QueryError, UpstreamConnection};
use crate::upstream::{ConnectTarget, ResultRow};

/// The SQLSTATE of a lock timeout.
const LOCK_TIMEOUT_SQLSTATE: &str = "55P03";
/// The SQLSTATE of a statement timeout.
const STATEMENT_TIMEOUT_SQLSTATE: &str = "57014";

impl SampleConnection for UpstreamConnection {
    type Error = PostgresReadError;

    async fn open(target: ConnectTarget<'_>) -> Result<Self, PostgresReadError> {
        open_read_only_connection(target).await
    }

    async fn row_counts(&mut self, _: &Catalog) -> Result<RowCounts, PostgresReadError> {
        read_row_statistics(self).await
    }

    async fn read_sample(
        &mut self,
        catalog: &Catalog,
        relation: &Relation,
        counts: &RowCounts,
    ) -> Result<(SampleOutcome, Vec<ResultRow>), PostgresReadError> {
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

/// Reads rows of `relation`, from which its sensitive columns are detected. `live_rows` is the best
/// known number of rows in the table.
///
/// The outcome is `Rows` if there are rows. Any other outcome says why there are none, and the
/// table is then classified by column names and types alone.
async fn read_sample(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
    live_rows: u64,
    is_standby: bool,
) -> Result<(SampleOutcome, Vec<ResultRow>), PostgresReadError> {
    // A large table is sampled across all its pages. For a small one, `tablesample` is `None`.
    let tablesample = tablesample_clause(relation, live_rows);
    let (outcome, mut rows) =
        query_sample_or_first_rows(upstream, relation, tablesample.as_deref()).await?;
    // No rows do not always mean an empty table, because row-level security can hide them.
    if outcome == SampleOutcome::Empty {
        return Ok((empty_sample_outcome(relation, is_standby), rows));
    }
    if outcome != SampleOutcome::Rows {
        return Ok((outcome, rows));
    }

    // A full sample of a supposedly small table suggests that the server has lost its statistics.
    // Count the rows, and start again if the table is in fact large.
    let is_full_sample = rows.len() >= SAMPLE_ROWS_MAX as usize;
    let is_known_large = tablesample.is_some();
    if is_full_sample && !is_known_large && relation.kind != RelationKind::ForeignTable {
        let counted_rows = count_rows_up_to_limit(upstream, relation).await?;
        if tablesample_clause(relation, counted_rows).is_some() {
            return Box::pin(read_sample(upstream, relation, counted_rows, is_standby)).await;
        }
    }

    // A column without values in the sample cannot be judged, so search for rows that have some.
    sample_empty_columns(upstream, relation, live_rows, &mut rows).await?;
    Ok((SampleOutcome::Rows, rows))
}

/// Samples a table across all its pages if it has a `tablesample` clause. Without one, or if that
/// query times out or finds nothing, reads the table's first rows.
async fn query_sample_or_first_rows(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
    tablesample: Option<&str>,
) -> Result<(SampleOutcome, Vec<ResultRow>), PostgresReadError> {
    if let Some(clause) = tablesample {
        let (outcome, rows) = run_sample_query(upstream, &sample_query(relation, clause)).await?;
        if !matches!(outcome, SampleOutcome::Busy | SampleOutcome::Empty) {
            return Ok((outcome, rows));
        }
    }
    run_sample_query(upstream, &sample_query(relation, "")).await
}

/// Runs one sample query. An error that leaves the connection usable becomes the outcome.
async fn run_sample_query(
    upstream: &mut UpstreamConnection,
    query: &str,
) -> Result<(SampleOutcome, Vec<ResultRow>), PostgresReadError> {
    let error = match run_query(upstream, query).await {
        Ok(rows) if rows.is_empty() => return Ok((SampleOutcome::Empty, rows)),
        Ok(rows) => return Ok((SampleOutcome::Rows, rows)),
        Err(PostgresReadError::Query(error)) if error.connection_is_usable() => error,
        Err(error) => return Err(error),
    };

    let outcome = match &error {
        QueryError::Server(server_error) => match server_error.sqlstate.as_str() {
            STATEMENT_TIMEOUT_SQLSTATE => SampleOutcome::Busy,
            LOCK_TIMEOUT_SQLSTATE => SampleOutcome::Locked,
            _ => SampleOutcome::Refused,
        },
        _ => SampleOutcome::Refused,
    };
    Ok((outcome, Vec::new()))
}

/// Counts a table's rows, up to a number that is enough to choose a sampling rate. A table that cannot be counted has that many.
async fn count_rows_up_to_limit(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
) -> Result<u64, PostgresReadError> {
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
        Err(PostgresReadError::Query(error)) if error.connection_is_usable() => Ok(ENOUGH),
        answer => expect_single_text_value(answer?)?.parse().map_err(|_| PostgresReadError::Shape),
    }
}

/// Returns what a sample without rows means. The statistics count no writes on a standby or to a foreign table.
pub(crate) fn empty_sample_outcome(relation: &Relation, is_standby: bool) -> SampleOutcome {
    let is_uncounted = is_standby || relation.kind == RelationKind::ForeignTable;
    if relation.row_security || is_uncounted { SampleOutcome::Hidden } else { SampleOutcome::Empty }
}

/// Searches a table for values of the columns that are empty in the sample `rows`, because a rarely
/// used column can still hold sensitive data. The rows found are appended, with NULL in all other
/// columns. `live_rows` is the best known number of rows in the table.
async fn sample_empty_columns(
    upstream: &mut UpstreamConnection,
    relation: &Relation,
    live_rows: u64,
    rows: &mut Vec<ResultRow>,
) -> Result<(), PostgresReadError> {
    // A sample of the whole table has missed nothing. A foreign table has no TABLESAMPLE.
    let empty_columns = empty_column_indexes(relation, rows);
    let is_whole_table = rows.len() < SAMPLE_ROWS_MAX as usize;
    if empty_columns.is_empty() || is_whole_table || relation.kind == RelationKind::ForeignTable {
        return Ok(());
    }

    // Search for rows that have a value in any of the empty columns.
    let conditions: Vec<String> = empty_columns
        .iter()
        .filter_map(|index| relation.columns.get(*index))
        .map(|column| {
            format!("pg_catalog.length(t.{}::pg_catalog.text) > 0", quote_ident(&column.name))
        })
        .collect();

    // Read only as many pages as hold about `SEARCHED_ROWS` rows.
    let table_rows = relation.row_estimate.max(live_rows as f32).max(1.0);
    let percent = (100.0 * SEARCHED_ROWS / table_rows).min(100.0);
    let search =
        format!(" TABLESAMPLE SYSTEM ({percent}) REPEATABLE (0) WHERE {}", conditions.join(" OR "));

    let extra_rows = match run_query(upstream, &sample_query(relation, &search)).await {
        Ok(extra_rows) => extra_rows,
        // A failed search is not fatal. It is repeated after the next write to the table.
        Err(PostgresReadError::Query(error)) if error.connection_is_usable() => return Ok(()),
        Err(error) => return Err(error),
    };
    rows.extend(extra_rows.into_iter().map(|row| keep_only_columns(row, &empty_columns)));
    Ok(())
}
