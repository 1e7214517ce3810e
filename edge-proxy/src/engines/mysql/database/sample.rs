//! Samples the tables of a MySQL or MariaDB server. These have no `TABLESAMPLE`, so a sample has the oldest and the
//! newest rows.

use std::collections::HashMap;
use std::time::Instant;

use writ_model::implicit_code::RelationConstraintKind;
use writ_model::{Catalog, Column, Relation};
use writ_mysql::catalog::ROW_ESTIMATES_QUERY;
use writ_mysql::quote_name;

use super::{MysqlReadError, PAUSE_PER_POLL_DURATION, open_reader};
use crate::database::STATEMENT_TIMEOUT;
use crate::database::sample::empty_columns::{
    SEARCHED_ROWS, empty_column_indexes, keep_only_columns,
};
use crate::database::sample::{
    SAMPLE_ROWS_MAX, SAMPLE_VALUE_CHARS_MAX, SampleConnection, SampleOutcome,
};
use crate::database::table_growth::{RowCounts, TableRowStats};
use crate::engines::mysql::upstream::{MysqlConnection, MysqlQueryError};
use crate::upstream::{ConnectTarget, ResultRow};

/// The error for a lock that was not granted in time.
const LOCK_TIMEOUT_ERROR: u16 = 1205;
/// The errors of MySQL and MariaDB for a statement that took too long, and the error for one that was killed.
const INTERRUPTED_ERRORS: [u16; 3] = [3024, 1969, 1317];

/// A connection that samples tables.
pub(super) struct MysqlSampler {
    connection: MysqlConnection,
    /// The latest statistics, by schema and table.
    stats: HashMap<(String, String), TableRowStats>,
    /// The time before which they are not read again.
    stats_valid_until: Instant,
}

/// Returns the expression for a column's sampled value. Geometries and vectors have no text.
fn sampled_value(column: &Column) -> String {
    let has_text = column.type_category != 'U'
        || ["json", "uuid", "blob", "binary"].iter().any(|it| column.type_name.contains(it));
    if has_text {
        format!("LEFT(t.{}, {SAMPLE_VALUE_CHARS_MAX})", quote_name(&column.name))
    } else {
        "NULL".to_owned()
    }
}

/// Returns the `ORDER BY` list that puts the newest rows first, if the table has a primary key.
fn newest_first_order(catalog: &Catalog, relation: &Relation) -> Option<String> {
    let mut keys = catalog.implicit_code().keys.iter();
    let key =
        keys.find(|it| it.relation == relation.oid && it.kind == RelationConstraintKind::Primary)?;
    let first = relation.columns.iter().find(|it| Some(&it.number) == key.columns.first())?;
    Some(format!("t.{} DESC", quote_name(&first.name)))
}

impl MysqlSampler {
    /// Selects sampled values. `from` is the SQL after that keyword, and calls the table `t`.
    async fn select(
        &mut self,
        relation: &Relation,
        from: &str,
    ) -> Result<Vec<ResultRow>, MysqlQueryError> {
        let values: Vec<_> = relation.columns.iter().map(sampled_value).collect();
        let rows = self
            .connection
            .query(format!("SELECT {} FROM {from} LIMIT {SAMPLE_ROWS_MAX}", values.join(", ")))
            .await?;
        let value = |text: String| Some(text.into_bytes()).filter(|it| !it.is_empty());
        Ok(rows.into_iter().map(|row| row.into_iter().map(value).collect()).collect())
    }

    /// Adds to `rows`, the first rows of a large table, so that they better show which columns hold
    /// sensitive data. `table` is the table's quoted name with its alias.
    async fn extend_sample(
        &mut self,
        catalog: &Catalog,
        relation: &Relation,
        table: &str,
        rows: &mut Vec<ResultRow>,
    ) -> Result<(), MysqlQueryError> {
        // Recent rows may hold other data than old ones, so add the newest if they can be sorted.
        let mut order = String::new();
        if let Some(sort_key) = newest_first_order(catalog, relation) {
            order = format!(" ORDER BY {sort_key}");
            let newest_rows = self.select(relation, &format!("{table}{order}")).await?;
            rows.extend(newest_rows);
        }

        // A column that has no value in the sample cannot be judged by its contents.
        let empty_columns = empty_column_indexes(relation, rows);
        let has_value_conditions: Vec<_> = empty_columns
            .iter()
            .filter_map(|index| relation.columns.get(*index))
            .map(|column| format!("LENGTH({}) > 0", sampled_value(column)))
            .collect();
        if has_value_conditions.is_empty() {
            return Ok(());
        }

        // Search a limited number of rows for values in those columns. The other columns are
        // already sampled, so they are set to NULL in the added rows.
        let columns: Vec<_> =
            relation.columns.iter().map(|column| quote_name(&column.name)).collect();
        let searched_rows =
            format!("SELECT {} FROM {table}{order} LIMIT {SEARCHED_ROWS}", columns.join(", "));
        let source = format!("({searched_rows}) AS t WHERE {}", has_value_conditions.join(" OR "));
        let matching_rows = self.select(relation, &source).await?;
        rows.extend(matching_rows.into_iter().map(|row| keep_only_columns(row, &empty_columns)));

        Ok(())
    }
}

impl SampleConnection for MysqlSampler {
    type Error = MysqlReadError;

    async fn open(target: ConnectTarget<'_>) -> Result<Self, MysqlReadError> {
        let connection = open_reader(target, "", STATEMENT_TIMEOUT.as_secs() as u32).await?;
        Ok(Self { connection, stats: HashMap::new(), stats_valid_until: Instant::now() })
    }

    /// The server does not count written rows. Each second with a write therefore counts as more rows than a table has.
    async fn row_counts(&mut self, catalog: &Catalog) -> Result<RowCounts, MysqlReadError> {
        let started = Instant::now();
        if started >= self.stats_valid_until {
            let rows = self.connection.query(ROW_ESTIMATES_QUERY).await?;
            self.stats.clear();
            for row in rows {
                let Ok([schema, table, live_rows, written_at]) = <[String; 4]>::try_from(row)
                else {
                    continue;
                };
                let live_rows = live_rows.parse::<u64>().unwrap_or(0);
                let written_at = written_at.parse::<u64>().unwrap_or(0);
                let written = (written_at << 31).saturating_add(live_rows);
                self.stats.insert((schema, table), TableRowStats { written, live_rows });
            }
            self.stats_valid_until = started + started.elapsed() * PAUSE_PER_POLL_DURATION;
        }

        let stats_by_oid = self.stats.iter().filter_map(|((schema, table), stats)| {
            let relation = catalog.relation(schema, table)?;
            Some((relation.oid, *stats))
        });
        Ok(stats_by_oid.collect())
    }

    async fn read_sample(
        &mut self,
        catalog: &Catalog,
        relation: &Relation,
        _: &RowCounts,
    ) -> Result<(SampleOutcome, Vec<ResultRow>), MysqlReadError> {
        let table = format!("{}.{} AS t", quote_name(&relation.schema), quote_name(&relation.name));
        let mut rows = match self.select(relation, &table).await {
            Ok(rows) if rows.is_empty() => return Ok((SampleOutcome::Empty, rows)),
            Ok(rows) => rows,
            // An error from the server concerns only this table, and becomes its outcome.
            Err(MysqlQueryError::Server(error)) => {
                let outcome = match error.number {
                    LOCK_TIMEOUT_ERROR => SampleOutcome::Locked,
                    number if INTERRUPTED_ERRORS.contains(&number) => SampleOutcome::Busy,
                    _ => SampleOutcome::Refused,
                };
                return Ok((outcome, Vec::new()));
            }
            Err(lost @ MysqlQueryError::Lost(_)) => return Err(lost.into()),
        };

        // A full sample may not be representative of a large table, so more rows are added. If the
        // server refuses the further queries, the first rows are the sample.
        if rows.len() >= SAMPLE_ROWS_MAX as usize {
            let extended = self.extend_sample(catalog, relation, &table, &mut rows).await;
            if let Err(lost @ MysqlQueryError::Lost(_)) = extended {
                return Err(lost.into());
            }
        }
        Ok((SampleOutcome::Rows, rows))
    }

    async fn close(self) {
        self.connection.close().await;
    }
}
