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
    /// Returns the findings of `rule` in these records. A row without a `time` counts as found at `now`.
    pub async fn run_rule(
        &self,
        rule: &DetectionRule,
        records: &RangeInclusive<u64>,
        now: Timestamp,
    ) -> Result<Vec<Finding>, RunError> {
        let failed = |error: tokio_postgres::Error| LakeError(format_error(&error));
        let query = rule.query_for_records(records);
        let mut answer = pin!(self.client.simple_query_raw(&query).await.map_err(failed)?);

        let mut findings = FindingCollector::new(rule);
        while let Some(message) = answer.try_next().await.map_err(failed)? {
            match message {
                SimpleQueryMessage::RowDescription(described) => {
                    let names: Vec<&str> = described.iter().map(|it| it.name()).collect();
                    findings.check_columns(&names).map_err(|error| LakeError(error.to_string()))?;
                }
                SimpleQueryMessage::Row(row) => {
                    // An edge's clock can be ahead.
                    let at = columns::parse_timestamp(&row, "time").map_or(now, |at| at.min(now));
                    findings.add_row(at, |column| row.try_get(column).ok().flatten());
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
