//! The format of a rule's file: settings in its first comment lines, and then one query.

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::FINDING_ROWS_MAX;
use crate::time::DurationMs;

/// The largest file, in bytes.
const RULE_BYTES_MAX: usize = 16 * 1024;
const NAME_BYTES_MAX: usize = 64;
const TITLE_BYTES_MAX: usize = 100;
const INTERVAL_SECONDS: RangeInclusive<u64> = 1..=24 * 60 * 60;
const TIMEOUT_SECONDS: RangeInclusive<u64> = 1..=10 * 60;
const DEFAULT_TIMEOUT: DurationMs = DurationMs::from_seconds(60);
const HISTORY_SECONDS: RangeInclusive<u64> = 60..=366 * 24 * 60 * 60;
/// A statement's intent can precede its outcome by a day.
const DEFAULT_HISTORY: DurationMs = DurationMs::from_seconds(2 * 24 * 60 * 60);
const SETTINGS: [&str; 7] = ["title", "severity", "interval", "key", "on", "timeout", "history"];
/// The variables that a run replaces with lake indexes. psql has the same syntax.
const VARIABLES: [(&str, QueryPart); 3] = [
    (":first_record", QueryPart::FirstRecord),
    (":last_record", QueryPart::LastRecord),
    (":history_record", QueryPart::HistoryRecord),
];
/// The kinds of record that `on` may name.
const RECORD_KINDS: [&str; 15] = [
    "connection_refused",
    "control_event",
    "disclosure",
    "facts",
    "flow",
    "gap",
    "intent",
    "outcome",
    "question",
    "retention",
    "server_roles",
    "server_sessions",
    "session_closed",
    "session_opened",
    "source_started",
];

/// The urgency of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// To be examined when there is time.
    Low,
    /// To be examined within a day.
    Medium,
    /// To be examined now.
    High,
}

impl Severity {
    /// Returns the name used in files and messages.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Low => "low",
            Self::Medium => "medium",
            Self::High => "high",
        }
    }
}

/// A rule as it was applied. This is part of the log format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleFile {
    /// The file's name without `.sql`.
    pub name: String,
    /// The file's text.
    pub text: String,
}

/// The reason why a file is not a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid rule {name}: {problem}")]
pub struct RuleError {
    name: String,
    problem: String,
}

/// A parsed rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DetectionRule {
    /// The rule's name.
    pub name: String,
    /// The title of its alerts.
    pub title: String,
    /// The severity of its alerts.
    pub severity: Severity,
    /// The time between two runs.
    pub interval: DurationMs,
    /// The longest time that one run may take.
    pub timeout: DurationMs,
    /// The period before a run's first record that its query looks back on, if it uses `:history_record`.
    pub history: Option<DurationMs>,
    /// The result columns that identify an alert. Rows with the same values in them are repeats.
    pub key: Vec<String>,
    /// The kinds of record of which one must be new, or else a run is skipped. Empty means that no run is skipped.
    pub record_kinds: Vec<String>,
    /// The query without comments.
    query: Vec<QueryPart>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum QueryPart {
    Text(String),
    FirstRecord,
    LastRecord,
    HistoryRecord,
}

impl DetectionRule {
    /// Parses a file. The SQL itself is checked only by the lake.
    pub fn parse(file: &RuleFile) -> Result<Self, RuleError> {
        Self::parse_text(file).map_err(|problem| RuleError { name: file.name.clone(), problem })
    }

    /// Parses a file's settings and its query. The error describes the first problem.
    fn parse_text(RuleFile { name, text }: &RuleFile) -> Result<Self, String> {
        validate_rule_name(name)?;
        if text.len() > RULE_BYTES_MAX {
            return Err(format!("a file has at most {RULE_BYTES_MAX} bytes"));
        }

        // The settings are the `-- name: value` lines at the top of the file.
        let settings = parse_settings(text)?;

        let title = require_setting(&settings, "title")?;
        if title.len() > TITLE_BYTES_MAX || title.contains(char::is_control) {
            return Err(format!("a title is one line of at most {TITLE_BYTES_MAX} bytes"));
        }

        let record_kinds = match find_setting(&settings, "on") {
            Some(list) => parse_record_kinds(list)?,
            None => Vec::new(),
        };
        let severity = match find_setting(&settings, "severity") {
            Some(severity_name) => parse_severity(severity_name)?,
            None => Severity::Medium,
        };

        let interval_text = require_setting(&settings, "interval")?;
        let interval = parse_duration("interval", interval_text, INTERVAL_SECONDS)?;
        let timeout = match find_setting(&settings, "timeout") {
            Some(timeout_text) => parse_duration("timeout", timeout_text, TIMEOUT_SECONDS)?,
            None => DEFAULT_TIMEOUT,
        };

        let history = match find_setting(&settings, "history") {
            Some(history_text) => parse_duration("history", history_text, HISTORY_SECONDS)?,
            None => DEFAULT_HISTORY,
        };

        let key_columns = require_setting(&settings, "key")?;
        let query = split_query(text)?;
        Ok(Self {
            name: name.clone(),
            title: title.to_owned(),
            severity,
            interval,
            timeout,
            history: query.contains(&QueryPart::HistoryRecord).then_some(history),
            key: split_setting_list(key_columns),
            record_kinds,
            query,
        })
    }

    /// Returns the query of one run over the records with these lake indexes. Its comment is what the table
    /// `detection_runs` shows. It returns one row more than a run may have.
    ///
    /// `history_start` is the lake index at which [`Self::history`] begins.
    #[must_use]
    pub fn query_for_records(&self, records: &RangeInclusive<u64>, history_start: u64) -> String {
        let name = &self.name;
        let first = records.start();
        let last = records.end();
        let text = self.query.iter().map(|part| match part {
            QueryPart::Text(text) => text.clone(),
            QueryPart::FirstRecord => first.to_string(),
            QueryPart::LastRecord => last.to_string(),
            QueryPart::HistoryRecord => history_start.to_string(),
        });
        let text = text.collect::<String>();
        let limit = FINDING_ROWS_MAX + 1;
        format!(
            "SELECT /* {name} {first} {last} */ * FROM (\n{}\n) AS findings LIMIT {limit}",
            text.trim()
        )
    }
}

/// Returns the `-- name: value` lines at the top of a file. The first other line ends them.
fn parse_settings(text: &str) -> Result<Vec<(&str, &str)>, String> {
    let mut settings: Vec<(&str, &str)> = Vec::new();
    let lines = text.trim_start().lines().map_while(|it| it.strip_prefix("--")?.split_once(':'));
    for (name, value) in lines.map(|(name, value)| (name.trim(), value.trim())) {
        if !SETTINGS.contains(&name) {
            return Err(format!(
                "unknown setting `{name}`; the settings are {}, and an empty line ends them",
                SETTINGS.join(", ")
            ));
        }
        if settings.iter().any(|it| it.0 == name) {
            return Err(format!("the setting `{name}` is given twice"));
        }
        settings.push((name, value));
    }
    Ok(settings)
}

/// Returns the value of the setting `name`, if the file has it.
fn find_setting<'t>(settings: &[(&str, &'t str)], name: &str) -> Option<&'t str> {
    settings.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
}

/// Returns the value of the setting `name`. Fails if it is missing or empty.
fn require_setting<'t>(settings: &[(&str, &'t str)], name: &str) -> Result<&'t str, String> {
    match find_setting(settings, name) {
        Some(value) if !value.is_empty() => Ok(value),
        _ => Err(format!("the setting `{name}` is missing; add a line `-- {name}: …` at the top")),
    }
}

/// Checks the length and the characters of a rule's name.
fn validate_rule_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(format!(
            "a name has 1 to {NAME_BYTES_MAX} lowercase letters, digits, hyphens and underscores"
        ));
    }
    Ok(())
}

/// Parses the value of the setting `on`, which is a list of kinds of record.
fn parse_record_kinds(list: &str) -> Result<Vec<String>, String> {
    let kinds = split_setting_list(list);
    for kind in &kinds {
        if !RECORD_KINDS.contains(&kind.as_str()) {
            let valid_kinds = RECORD_KINDS.join(", ");
            return Err(format!("unknown kind of record `{kind}`; use {valid_kinds}"));
        }
    }
    Ok(kinds)
}

/// Parses the value of the setting `severity`.
fn parse_severity(name: &str) -> Result<Severity, String> {
    let severities = [Severity::Low, Severity::Medium, Severity::High];
    let severity = severities.into_iter().find(|level| level.as_str() == name);
    severity.ok_or_else(|| format!("unknown severity `{name}`; use low, medium or high"))
}

fn parse_duration(
    name: &str,
    text: &str,
    seconds: RangeInclusive<u64>,
) -> Result<DurationMs, String> {
    let duration: DurationMs = text.parse().map_err(|error| format!("{name}: {error}"))?;
    let [least, most] = [*seconds.start(), *seconds.end()].map(DurationMs::from_seconds);
    (least..=most).contains(&duration).then_some(duration).ok_or_else(|| {
        format!("the {name} must be between {} and {}", least.describe(), most.describe())
    })
}

/// Splits the SQL of a detection rule into plain text and the variables that limit a run to new
/// records. Comments and the final semicolon are removed.
///
/// Fails if the text has a second statement, or does not use all the variables.
fn split_query(text: &str) -> Result<Vec<QueryPart>, String> {
    let mut parts = Vec::new();
    let mut sql_since_variable = String::new();
    let mut unread = text;
    let mut saw_semicolon = false;

    // Each iteration consumes one token: a comment, a semicolon, a variable, quoted text or a
    // single character.
    while let Some(next_char) = unread.chars().next() {
        let token_length = if let Some((length, whitespace)) = match_comment(unread)? {
            // Whitespace replaces the comment, so that the tokens around it stay separate.
            sql_since_variable.push(whitespace);
            length
        } else if next_char == ';' {
            saw_semicolon = true;
            next_char.len_utf8()
        } else if saw_semicolon && !next_char.is_whitespace() {
            return Err("a rule has exactly one query".to_owned());
        } else if let Some((length, variable)) = match_variable(unread) {
            parts.push(QueryPart::Text(std::mem::take(&mut sql_since_variable)));
            parts.push(variable);
            length
        } else {
            // Quoted text is copied whole, so nothing in it counts as a comment or a variable.
            let length = quoted_text_length(unread)?.unwrap_or(next_char.len_utf8());
            sql_since_variable.push_str(unread.get(..length).unwrap_or_default());
            length
        };
        unread = unread.get(token_length..).unwrap_or_default();
    }
    parts.push(QueryPart::Text(sql_since_variable));

    check_uses_record_range(&parts)?;
    Ok(parts)
}

/// Returns the length of the comment that starts `text`, and the whitespace that replaces it so
/// that the tokens around it stay separate.
fn match_comment(text: &str) -> Result<Option<(usize, char)>, String> {
    if text.starts_with("--") {
        let length = length_through(text, "--", "\n").unwrap_or(text.len());
        Ok(Some((length, '\n')))
    } else if text.starts_with("/*") {
        let length = length_through(text, "/*", "*/").ok_or("a comment is not closed")?;
        Ok(Some((length, ' ')))
    } else {
        Ok(None)
    }
}

/// Returns the length of the variable that starts `text`, and the query part that stands for it.
fn match_variable(text: &str) -> Option<(usize, QueryPart)> {
    let (name, part) = VARIABLES.into_iter().find(|(name, _)| text.starts_with(name))?;
    Some((name.len(), part))
}

/// Returns the length of the quoted string or name that starts `text`, including its quotes.
fn quoted_text_length(text: &str) -> Result<Option<usize>, String> {
    let Some(quote @ ("'" | "\"")) = text.get(..1) else { return Ok(None) };
    let length = length_through(text, quote, quote).ok_or("a quote is not closed")?;
    Ok(Some(length))
}

/// Checks that a query uses the variables that limit a run to the new records.
fn check_uses_record_range(parts: &[QueryPart]) -> Result<(), String> {
    if parts.contains(&QueryPart::FirstRecord) && parts.contains(&QueryPart::LastRecord) {
        return Ok(());
    }
    Err("each run would report the same records; add `lake_index BETWEEN :first_record AND :last_record`".to_owned())
}

/// Splits the value of a setting at its commas, and trims each item.
fn split_setting_list(value: &str) -> Vec<String> {
    value.split(',').map(|item| item.trim().to_owned()).collect()
}

/// Returns the length of `text`, which starts with `opener`, up to and including the first `closer`
/// after that.
fn length_through(text: &str, opener: &str, closer: &str) -> Option<usize> {
    let content_length = text.get(opener.len()..)?.find(closer)?;
    Some(opener.len() + content_length + closer.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: &str = "-- title: Drops\n-- interval: 1m\n-- key: subject\n\n";
    const RANGE: &str = "lake_index BETWEEN :first_record AND :last_record";

    fn parse(text: &str) -> Result<DetectionRule, String> {
        let file = RuleFile { name: "drops".to_owned(), text: text.to_owned() };
        DetectionRule::parse(&file).map_err(|error| error.to_string())
    }

    #[test]
    fn variables_are_replaced_outside_quotes_and_comments() {
        let text =
            format!("{HEADER}SELECT ':last_record;' /* it's */ FROM t WHERE {RANGE}; -- end");
        let query = parse(&text).expect("a rule").query_for_records(&(3..=7), 0);
        let expected = "SELECT /* drops 3 7 */ * FROM (\nSELECT ':last_record;'   FROM t WHERE lake_index BETWEEN 3 AND 7\n) AS findings LIMIT 1001";
        assert_eq!(query, expected);
    }

    #[test]
    fn an_invalid_file_is_refused_with_its_problem() {
        let query = format!("SELECT 1 FROM t WHERE {RANGE}");
        for (text, problem) in [
            (query.clone(), "the setting `title` is missing"),
            (format!("-- every: 1m\n{HEADER}{query}"), "unknown setting `every`"),
            (format!("-- key: a\n{HEADER}{query}"), "given twice"),
            (format!("-- on: intents\n{HEADER}{query}"), "unknown kind of record `intents`"),
            (format!("-- timeout: 1h\n{HEADER}{query}"), "the timeout must be between"),
            (format!("-- severity: urgent\n{HEADER}{query}"), "unknown severity"),
            (format!("{HEADER}{query}; SELECT 2"), "exactly one query"),
            (format!("{HEADER}SELECT 1 -- {RANGE}"), "each run would report the same records"),
        ] {
            let error = parse(&text).expect_err(problem);
            assert!(
                error.starts_with("invalid rule drops: ") && error.contains(problem),
                "{error}"
            );
        }
    }
}
