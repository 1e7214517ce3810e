//! Common audit questions and the SQL that answers them. `writ audit ask` prints the SQL with the
//! result, so that users can copy and adapt it.

mod list;

use std::collections::BTreeMap;

use writ_model::DurationMs;

pub use list::QUESTIONS;

/// The name of the parameter that limits the number of rows.
pub const LIMIT_PARAMETER: &str = "limit";

/// A question, and the SQL that answers it.
#[derive(Debug, Clone, Copy)]
pub struct AuditQuestion {
    /// The name that selects the question. Its number also does.
    pub name: &'static str,
    /// The heading that the question is listed under.
    pub group: &'static str,
    /// The question.
    pub title: &'static str,
    /// The parameters that the question accepts.
    pub parameters: &'static [QuestionParameter],
    /// The SQL template. `{name}` is a placeholder for a parameter. A line is omitted if one of its
    /// parameters has no value.
    sql: &'static str,
}

/// A parameter that narrows a question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuestionParameter {
    /// The parameter's name.
    pub name: &'static str,
    kind: ParameterKind,
    /// The default value, or empty if there is none.
    pub default: &'static str,
    /// True if the parameter is required.
    pub is_required: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ParameterKind {
    Text,
    Person,
    Number,
    Time,
}

impl QuestionParameter {
    const fn optional_text(name: &'static str) -> Self {
        Self { name, kind: ParameterKind::Text, default: "", is_required: false }
    }

    const fn optional_person(name: &'static str) -> Self {
        Self { kind: ParameterKind::Person, ..Self::optional_text(name) }
    }

    const fn required_text(name: &'static str) -> Self {
        Self { is_required: true, ..Self::optional_text(name) }
    }

    const fn number_with_default(name: &'static str, default: &'static str) -> Self {
        Self { name, kind: ParameterKind::Number, default, is_required: false }
    }

    const fn time_with_default(name: &'static str, default: &'static str) -> Self {
        Self { name, kind: ParameterKind::Time, default, is_required: false }
    }

    const fn with_default(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    /// Returns the last value given for this parameter, or its default.
    fn value_or_default<'a>(&self, values: &[(&str, &'a str)]) -> &'a str {
        let given = values.iter().rev().find(|(name, _)| *name == self.name);
        given.map_or(self.default, |(_, value)| *value)
    }

    /// Converts `value` to an SQL expression. Fails if it is not of this parameter's kind.
    fn value_to_sql(&self, value: &str) -> Result<String, QuestionError> {
        let invalid =
            |expected| QuestionError::Value { name: self.name, value: value.to_owned(), expected };

        match self.kind {
            ParameterKind::Text => Ok(quote_literal(value)),
            // A name without a prefix such as `agent:` refers to a user.
            ParameterKind::Person if value.contains(':') => Ok(quote_literal(value)),
            ParameterKind::Person => Ok(quote_literal(&format!("user:{value}"))),
            ParameterKind::Number if value.parse::<u32>().is_ok() => Ok(value.to_owned()),
            ParameterKind::Number => Err(invalid("a number")),
            ParameterKind::Time => Self::time_to_sql(value).ok_or_else(|| {
                invalid("a date such as 2026-07-01, or an age such as 12h, 30d or 6months")
            }),
        }
    }

    /// Converts an age or a date to an SQL expression. Returns `None` if `value` is neither.
    fn time_to_sql(value: &str) -> Option<String> {
        if let Some(interval) = age_to_interval(value) {
            return Some(format!("now() - INTERVAL '{interval}'"));
        }
        if !starts_with_iso_date(value) {
            return None;
        }

        // The lake cannot parse a time without seconds, such as `2026-07-01 12:30`.
        let lacks_seconds = value.len() == 16 && value.get(13..14) == Some(":");
        if lacks_seconds {
            return Some(quote_literal(&format!("{value}:00")));
        }
        Some(quote_literal(value))
    }
}

/// The reason that the SQL for a question cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    /// No question has this name or number.
    #[error("there is no question `{0}`; `writ audit ask` lists them")]
    Unknown(String),
    /// A required parameter is missing.
    #[error("missing parameter `{name}`; use: writ audit ask {question} {name}=…")]
    Needed {
        /// The question's name.
        question: &'static str,
        /// The missing parameter's name.
        name: &'static str,
    },
    /// The question has no such parameter.
    #[error("`{question}` has no parameter `{name}`; valid parameters: {valid_names}")]
    Parameter {
        /// The question's name.
        question: &'static str,
        /// The name that was given.
        name: String,
        /// The valid parameter names.
        valid_names: String,
    },
    /// A parameter's value is invalid.
    #[error("{name}={value}: expected {expected}")]
    Value {
        /// The parameter's name.
        name: &'static str,
        /// The value that was given.
        value: String,
        /// A description of the valid values.
        expected: &'static str,
    },
}

/// Returns an SQL condition on the column `time`. Each bound is an age such as `30d`, a date, or a time in UTC.
pub fn period_condition(since: Option<&str>, until: Option<&str>) -> Result<String, QuestionError> {
    let bound = |name, operator, value: Option<&str>| match value {
        Some(value) => Ok(format!(
            "time {operator} {}",
            QuestionParameter::time_with_default(name, "").value_to_sql(value)?
        )),
        None => Ok("true".to_owned()),
    };
    Ok(format!("{} AND {}", bound("since", ">=", since)?, bound("until", "<", until)?))
}

/// Finds a question by name, or by its 1-based number in the list.
pub fn find(which: &str) -> Result<&'static AuditQuestion, QuestionError> {
    let by_number = which.parse::<usize>().ok().and_then(|n| QUESTIONS.get(n.checked_sub(1)?));
    let by_name = || QUESTIONS.iter().find(|question| question.name == which);
    by_number.or_else(by_name).ok_or_else(|| QuestionError::Unknown(which.to_owned()))
}

impl AuditQuestion {
    /// Returns the question's SQL for these `(parameter name, value)` pairs.
    pub fn render_sql(&self, values: &[(&str, &str)]) -> Result<String, QuestionError> {
        // Reject a value for a parameter that the question does not have.
        let question = self.name;
        let parameter_names: Vec<&str> =
            self.parameters.iter().map(|parameter| parameter.name).collect();
        for &(name, _) in values {
            if !parameter_names.contains(&name) {
                return Err(QuestionError::Parameter {
                    question,
                    name: name.to_owned(),
                    valid_names: parameter_names.join(", "),
                });
            }
        }

        // Convert each value to an SQL expression. An empty value counts as absent.
        let split_values = self.split_qualified_table(values);
        let mut expressions = BTreeMap::new();
        for parameter in self.parameters {
            let value = parameter.value_or_default(&split_values);
            if !value.is_empty() {
                let expression = parameter.value_to_sql(value)?;
                expressions.insert(parameter.name, expression);
            } else if parameter.is_required {
                return Err(QuestionError::Needed { question, name: parameter.name });
            }
        }

        // A line of the SQL is dropped if it refers to an optional parameter that has no value.
        let mut lines = Vec::new();
        for line in self.sql.trim().lines() {
            if let Some(filled_line) = fill_placeholders(line, &expressions) {
                lines.push(filled_line);
            }
        }
        Ok(lines.join("\n"))
    }

    /// Splits `table=public.customers` into a schema and a table, unless a schema was given.
    fn split_qualified_table<'a>(&self, values: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let has_schema = values.iter().any(|(name, _)| *name == "schema");
        let split = |(name, value): (&'a str, &'a str)| match value.split_once('.') {
            Some((schema, table)) if name == "table" && !has_schema => {
                vec![("schema", schema), (name, table)]
            }
            _ => vec![(name, value)],
        };
        values.iter().copied().flat_map(split).collect()
    }

    /// Returns the row limit for these values, if the question has one.
    #[must_use]
    pub fn row_limit(&self, values: &[(&str, &str)]) -> Option<u32> {
        let limit = self.parameters.iter().find(|parameter| parameter.name == LIMIT_PARAMETER)?;
        limit.value_or_default(values).parse().ok()
    }
}

/// Replaces the placeholders in `line`. Returns `None` if one has no value. Braces inside a value
/// are never expanded.
fn fill_placeholders(line: &str, values: &BTreeMap<&str, String>) -> Option<String> {
    let mut parts = line.split('{');
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        filled.push_str(values.get(name)?);
        filled.push_str(rest);
    }
    Some(filled)
}

/// Quotes text as an SQL string literal.
#[must_use]
pub fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Converts an age such as `30m`, `12 hours` or `6months` to SQL interval syntax.
fn age_to_interval(text: &str) -> Option<String> {
    if let Ok(length) = text.parse::<DurationMs>() {
        return length.0.is_multiple_of(1_000).then(|| length.describe().replace(',', ""));
    }
    // Months and years have no fixed length, so the lake counts them on the calendar.
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let count: u32 = text.strip_suffix(unit)?.parse().ok()?;
    match unit.trim() {
        "month" | "months" => Some(format!("{count} months")),
        "y" | "year" | "years" => Some(format!("{count} years")),
        _ => None,
    }
}

/// Returns true if `text` starts with `YYYY-MM-DD`. The lake parses the rest.
fn starts_with_iso_date(text: &str) -> bool {
    let is_like =
        |(at, c): (usize, char)| if matches!(at, 4 | 7) { c == '-' } else { c.is_ascii_digit() };
    text.chars().count() >= 10 && text.chars().take(10).enumerate().all(is_like)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_have_unique_names_and_placeholders_match_their_parameters() {
        let mut names: Vec<&str> = QUESTIONS.iter().map(|question| question.name).collect();
        assert_eq!(names.len(), 26);
        assert_eq!(find("7").map(|question| question.name), Ok(names[6]));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), QUESTIONS.len());
        for question in QUESTIONS {
            let place = |parameter: &QuestionParameter| format!("{{{}}}", parameter.name);
            let used = question.parameters.iter().filter(|one| question.sql.contains(&place(one)));
            assert_eq!(used.count(), question.parameters.len(), "{}", question.name);
            assert_eq!(find(question.name).map(|found| found.title), Ok(question.title));
            let values: Vec<(&str, &str)> = question
                .parameters
                .iter()
                .filter(|one| one.is_required)
                .map(|one| (one.name, "x"))
                .collect();
            let sql = question.render_sql(&values).expect("SQL");
            assert!(!sql.contains(['{', '}']), "{sql}");
        }
        assert_eq!(find("0").map(drop), Err(QuestionError::Unknown("0".to_owned())));
    }

    #[test]
    fn the_reference_page_lists_every_question() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/questions.md");
        let page = std::fs::read_to_string(page).expect("the page");
        for (place, AuditQuestion { name, title, .. }) in QUESTIONS.iter().enumerate() {
            let line = format!("| {} | `{name}` | {title} |", place + 1);
            assert!(page.lines().any(|found| found == line), "{line}");
        }
    }

    #[test]
    fn parameter_values_are_validated_and_cannot_inject_sql() {
        let question = find("readers").expect("a question");
        let sql = question.render_sql(&[("table", "it's"), ("since", "30d")]).expect("SQL");
        assert!(sql.contains("relation_name = 'it''s'") && !sql.contains("column_name ="), "{sql}");
        assert!(sql.contains("now() - INTERVAL '30 days'"), "{sql}");
        for (values, expected) in [
            (vec![], "missing parameter `table`; use: writ audit ask readers table=…"),
            (
                vec![("tabel", "x")],
                "`readers` has no parameter `tabel`; valid parameters: table, column, schema, database, since, until, limit",
            ),
            (
                vec![("table", "x"), ("limit", "1; SELECT 2")],
                "limit=1; SELECT 2: expected a number",
            ),
            (
                vec![("table", "x"), ("since", "' OR 1")],
                "since=' OR 1: expected a date such as 2026-07-01, or an age such as 12h, 30d or 6months",
            ),
        ] {
            assert_eq!(
                question.render_sql(&values).map_err(|error| error.to_string()),
                Err(expected.to_owned())
            );
        }
        // A placeholder inside a value is not expanded, and neither removes nor changes a line.
        let seen = find("seen-by").expect("a question");
        let sql = seen.render_sql(&[("person", "user:x{until}{limit}")]).expect("SQL");
        assert_eq!(sql.matches("'user:x{until}{limit}'").count(), 4, "{sql}");
        let sql =
            question.render_sql(&[("table", "{column}"), ("column", " OR true --")]).expect("SQL");
        assert!(sql.contains("\n  AND relation_name = '{column}'\n"), "{sql}");
        // Both ways of writing are taken.
        let sql =
            question.render_sql(&[("table", "public.customers"), ("since", "2026-07-01 12:00")]);
        let sql = sql.expect("SQL");
        assert!(
            sql.contains("relation_name = 'customers'") && sql.contains("schema_name = 'public'"),
            "{sql}"
        );
        assert!(sql.contains("time >= '2026-07-01 12:00:00'"), "{sql}");
        let sql = seen.render_sql(&[("person", "dana")]).expect("SQL");
        assert!(sql.contains("actor_user = 'user:dana'"), "{sql}");
        assert_eq!(
            (question.row_limit(&[]), question.row_limit(&[("limit", "7")])),
            (Some(100), Some(7))
        );
        let day =
            question.render_sql(&[("table", "x"), ("since", "2026-07-01' OR '")]).expect("SQL");
        assert!(day.contains("time >= '2026-07-01'' OR '''"), "{day}");
    }

    #[test]
    fn an_age_accepts_the_units_of_other_commands_and_calendar_units() {
        let intervals = ["30m", "90s", "2w", "1000d", "6months", "1y", "500ms", "30"]
            .map(|age| age_to_interval(age).unwrap_or_default());
        assert_eq!(
            intervals,
            ["30 minutes", "90 seconds", "14 days", "1000 days", "6 months", "1 years", "", ""]
        );
    }
}
