//! Turns the rows of a rule's result into findings, one for each key.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::DetectionRule;
use crate::ids::{EnvironmentName, PrincipalId, SessionId};
use crate::time::Timestamp;

/// The most rows that one run of a rule may return.
pub const FINDING_ROWS_MAX: usize = 1_000;
/// The most records, and the most sessions, that a finding lists.
const LINKS_MAX: usize = 10;
/// The longest summary, and the longest value of a key or a name, in characters.
const SUMMARY_CHARS_MAX: usize = 300;
const VALUE_CHARS_MAX: usize = 130;

/// The rows of a rule that have one key. This is part of the log format.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    /// The values of the rule's key columns.
    pub key: Vec<String>,
    /// One sentence about the latest row.
    pub summary: String,
    /// The principal that acted.
    pub subject: Option<PrincipalId>,
    /// The subjects of all rows, the people behind them, and others whom the rule names. None of them may close the alert.
    pub involved: BTreeSet<PrincipalId>,
    /// The environment.
    pub environment: Option<EnvironmentName>,
    /// The database's name.
    pub database: Option<String>,
    /// The time of the latest row.
    pub at: Timestamp,
    /// The number of occurrences.
    pub count: u64,
    /// The lake indexes of the first record, and of the latest ones.
    pub records: BTreeSet<u64>,
    /// The latest sessions.
    pub sessions: BTreeSet<SessionId>,
}

impl Finding {
    /// Adds `other`, which is a later or earlier occurrence with the same key.
    pub fn merge(&mut self, other: &Self) {
        let Self {
            key: _,
            summary,
            subject,
            involved,
            environment,
            database,
            at,
            count,
            records,
            sessions,
        } = other;

        // These fields describe the latest occurrence.
        if *at >= self.at {
            self.summary = summary.clone();
            self.subject = subject.clone();
            self.at = *at;
            self.environment = environment.clone();
            self.database = database.clone();
        }

        // These fields accumulate over all occurrences.
        self.count = self.count.saturating_add(*count);
        self.involved.extend(involved.iter().cloned());
        self.records.extend(records);
        self.sessions.extend(sessions.iter().cloned());

        // Keep the first record and the latest ones.
        while self.records.len() > LINKS_MAX
            && let Some(&second_oldest) = self.records.iter().nth(1)
        {
            self.records.remove(&second_oldest);
        }
        // Keep the latest sessions. IDs start with their creation time, so the oldest sorts first.
        while self.sessions.len() > LINKS_MAX {
            self.sessions.pop_first();
        }
    }
}

/// Returns the first `chars_max` characters of a column's value, with spaces in place of control
/// characters. NULL gives an empty string.
fn sanitize_text(value: Option<&str>, chars_max: usize) -> String {
    let chars = value.unwrap_or_default().chars().take(chars_max);
    chars.map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Parses a column's value. Returns `None` if it is NULL or invalid.
fn parse_value<T: std::str::FromStr>(value: Option<&str>) -> Option<T> {
    value?.parse().ok()
}

/// A rule's result lacks a column that a finding needs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the result has no column `{0}`")]
pub struct MissingColumnError(String);

/// Collects the findings of one run.
#[derive(Debug)]
pub struct FindingCollector<'r> {
    rule: &'r DetectionRule,
    findings: BTreeMap<Vec<String>, Finding>,
    row_count: usize,
}

impl<'r> FindingCollector<'r> {
    /// Starts a run of `rule`.
    #[must_use]
    pub fn new(rule: &'r DetectionRule) -> Self {
        Self { rule, findings: BTreeMap::new(), row_count: 0 }
    }

    /// Returns true if the run has returned more rows than it may.
    #[must_use]
    pub fn is_over_limit(&self) -> bool {
        self.row_count > FINDING_ROWS_MAX
    }

    /// Fails unless a result with these columns has those that a finding needs.
    pub fn check_columns(&self, columns: &[&str]) -> Result<(), MissingColumnError> {
        let mut needed = self.rule.key.iter().map(String::as_str).chain(["summary"]);
        needed
            .find(|it| !columns.contains(it))
            .map_or(Ok(()), |name| Err(MissingColumnError(name.to_owned())))
    }

    /// Adds one row of a detection rule's query result as a finding at time `at`. Rows with equal
    /// values in the rule's key columns are merged into one finding.
    ///
    /// `value` returns the text of the named column, or `None` if it is NULL or missing.
    pub fn add_row<'v>(&mut self, at: Timestamp, value: impl Fn(&str) -> Option<&'v str>) {
        self.row_count += 1;

        let mut key = Vec::new();
        for column in &self.rule.key {
            key.push(sanitize_text(value(column.as_str()), VALUE_CHARS_MAX));
        }

        // Each of these columns has a list of principals, separated by commas.
        let principal_columns = ["subject", "on_behalf_of", "involved"];
        let principal_lists = principal_columns.into_iter().filter_map(&value);
        let principal_names = principal_lists.flat_map(|list| list.split(','));
        let involved = principal_names.flat_map(str::parse).take(LINKS_MAX).collect();

        // A value that cannot be parsed counts as missing.
        let database = sanitize_text(value("database"), VALUE_CHARS_MAX);
        let finding = Finding {
            key,
            summary: sanitize_text(value("summary"), SUMMARY_CHARS_MAX),
            subject: parse_value(value("subject")),
            involved,
            environment: parse_value(value("environment")),
            database: if database.is_empty() { None } else { Some(database) },
            at,
            count: parse_value(value("occurrences")).unwrap_or(1),
            records: parse_value::<u64>(value("lake_index")).into_iter().collect(),
            sessions: parse_value::<SessionId>(value("session_id")).into_iter().collect(),
        };

        // Rows with the same key are repeats of one finding.
        if let Some(earlier) = self.findings.get_mut(&finding.key) {
            earlier.merge(&finding);
        } else {
            self.findings.insert(finding.key.clone(), finding);
        }
    }

    /// Returns the findings, oldest first.
    #[must_use]
    pub fn finish(self) -> Vec<Finding> {
        let mut findings: Vec<Finding> = self.findings.into_values().collect();
        findings.sort_by_key(|it| it.at);
        findings
    }
}
