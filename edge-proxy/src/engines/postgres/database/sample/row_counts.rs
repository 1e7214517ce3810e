//! Reads the statistics from which the sampler learns that a table has grown.

use crate::database::table_growth::{RowCounts, TableRowStats};
use crate::engines::postgres::database::{PostgresReadError, run_query};
use crate::engines::postgres::upstream::UpstreamConnection;
use crate::upstream::ResultRow;

/// Selects each table's OID, its total number of written rows and its number of live rows from the
/// server's statistics, which lag by a few seconds at most. A standby counts no writes, so the
/// planner's estimate stands in there. The fourth column is 1 on a standby. The last one changes when the
/// server loses its statistics.
const ROW_STATS_QUERY: &str = r#"
SELECT c.oid,
  CASE WHEN pg_is_in_recovery() THEN greatest(c.reltuples, 0)::int8
    ELSE pg_stat_get_tuples_inserted(c.oid) + pg_stat_get_tuples_updated(c.oid) END,
  pg_stat_get_live_tuples(c.oid), pg_is_in_recovery()::int4,
  (SELECT concat(d.stats_reset, b.stats_reset) FROM pg_stat_database AS d, pg_stat_bgwriter AS b WHERE d.datname = current_database())
FROM pg_class AS c
WHERE c.oid >= 16384::oid AND c.relkind = ANY ('{r,m}'::"char"[]) AND c.relpersistence <> 't'::"char"
"#;

/// Reads the statistics from the server.
pub(crate) async fn read_row_statistics(
    upstream: &mut UpstreamConnection,
) -> Result<RowCounts, PostgresReadError> {
    let rows = run_query(upstream, ROW_STATS_QUERY).await?;
    let is_standby = rows.first().and_then(|row| row.get(3)?.as_deref()) == Some(b"1");

    Ok(RowCounts {
        by_oid: rows.iter().filter_map(parse_stats_row).collect(),
        is_standby,
        resets: rows.first().and_then(|row| row.get(4)?.clone()),
    })
}

fn parse_stats_row(row: &ResultRow) -> Option<(u32, TableRowStats)> {
    let number =
        |at: usize| std::str::from_utf8(row.get(at)?.as_deref()?).ok()?.parse::<u64>().ok();
    Some((
        u32::try_from(number(0)?).ok()?,
        TableRowStats { written: number(1)?, live_rows: number(2)? },
    ))
}
