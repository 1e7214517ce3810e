//! Runs a detection rule over a range of the lake's records.

use std::ops::RangeInclusive;
use std::pin::pin;

use futures::TryStreamExt;
use tokio_postgres::SimpleQueryMessage;
use writ_model::detection::{DetectionRule, FINDING_ROWS_MAX, Finding, FindingCollector};
use writ_model::{DurationMs, Timestamp};

use crate::{LakeError, LakeReader, columns, format_error};

/// The reason why a run of a rule has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The lake refused the query, or its result lacks a column.
    #[error(transparent)]
    Failed(#[from] LakeError),
    /// The result has more than [`FINDING_ROWS_MAX`] rows.
    #[error("it returned more than {FINDING_ROWS_MAX} rows; group them by the rule's key")]
    TooManyRows,
    /// The run took longer than the rule's timeout.
    #[error("it did not finish within {}; make it faster, or raise its timeout", .0.describe())]
    TimedOut(DurationMs),
}

impl RunError {
    /// Returns a phrase that completes "the rule". Unlike the lake's error, it cannot quote a record.
    #[must_use]
    pub fn summary(&self) -> &'static str {
        match self {
            Self::Failed(_) => "ended with an error",
            Self::TooManyRows => "returned too many rows",
            Self::TimedOut(_) => "did not finish in time",
        }
    }
}

impl LakeReader {
    /// Returns the lake index of the last record that arrived at least `period` before the record `first`. The search starts
    /// at the index `known`, an earlier result, so that it reads no older files.
    pub async fn find_history_start(
        &self,
        first: u64,
        period: DurationMs,
        known: u64,
    ) -> Result<u64, LakeError> {
        let seconds = period.0 / 1_000;
        let query = format!(
            "SELECT max(lake_index) FROM records WHERE lake_index >= {known} AND lake_index < {first} \
             AND received_at < (SELECT max(received_at) FROM records WHERE lake_index = {first}) - INTERVAL '{seconds} seconds'"
        );
        Ok(self.query_number(&query).await?.unwrap_or(known))
    }

    /// Runs `rule` on the records in this range of lake indexes and returns its findings. A row
    /// without a `time` counts as found at `now`. `history_start` comes from [`Self::find_history_start`].
    pub async fn run_rule(
        &self,
        rule: &DetectionRule,
        records: &RangeInclusive<u64>,
        history_start: u64,
        now: Timestamp,
    ) -> Result<Vec<Finding>, RunError> {
        let to_lake_error = |error: tokio_postgres::Error| LakeError(format_error(&error));
        let query = rule.query_for_records(records, history_start);
        let mut messages = pin!(self.client.simple_query_raw(&query).await.map_err(to_lake_error)?);

        // Rows are processed as they arrive, so a rule that returns too many is stopped early.
        let mut findings = FindingCollector::new(rule);
        while let Some(message) = messages.try_next().await.map_err(to_lake_error)? {
            match message {
                SimpleQueryMessage::RowDescription(result_columns) => {
                    let names: Vec<&str> =
                        result_columns.iter().map(|column| column.name()).collect();
                    findings.check_columns(&names).map_err(|error| LakeError(error.to_string()))?;
                }
                SimpleQueryMessage::Row(row) => {
                    // An edge's clock can be ahead, so no finding is dated later than `now`.
                    let row_time = columns::parse_timestamp(&row, "time").unwrap_or(now);
                    let found_at = row_time.min(now);
                    findings.add_row(found_at, |column| row.try_get(column).ok().flatten());
                }
                _ => {}
            }

            if findings.is_over_limit() {
                return Err(RunError::TooManyRows);
            }
        }

        Ok(findings.finish())
    }
}
