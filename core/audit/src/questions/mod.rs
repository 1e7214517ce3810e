//! Questions that auditors have again and again, each with its SQL: `writ audit ask` shows it beside the answer, to be copied and changed.

mod list;

use std::collections::BTreeMap;

pub use list::QUESTIONS;

/// The parameter that says how many rows are wanted.
pub const LIMIT: &str = "limit";

/// A question, and the SQL that answers it.
#[derive(Debug, Clone, Copy)]
pub struct Question {
    /// What it is asked by, beside its number.
    pub name: &'static str,
    /// What it is about.
    pub group: &'static str,
    /// The question.
    pub title: &'static str,
    /// What may be said with it.
    pub parameters: &'static [Parameter],
    /// `{name}` stands for a parameter. A line with one that has no value is left out.
    sql: &'static str,
}

/// What a question can be narrowed by.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parameter {
    /// Its name.
    pub name: &'static str,
    kind: Kind,
    /// Its value where none is said; empty: none.
    pub default: &'static str,
    /// Whether there is no answer without it.
    pub is_needed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Person,
    Number,
    Time,
}

impl Parameter {
    const fn text(name: &'static str) -> Self {
        Self { name, kind: Kind::Text, default: "", is_needed: false }
    }

    const fn person(name: &'static str) -> Self {
        Self { kind: Kind::Person, ..Self::text(name) }
    }

    const fn needed(name: &'static str) -> Self {
        Self { is_needed: true, ..Self::text(name) }
    }

    const fn number(name: &'static str, default: &'static str) -> Self {
        Self { name, kind: Kind::Number, default, is_needed: false }
    }

    const fn time(name: &'static str, default: &'static str) -> Self {
        Self { name, kind: Kind::Time, default, is_needed: false }
    }

    const fn or(self, default: &'static str) -> Self {
        Self { default, ..self }
    }

    /// What is said of it, or what it is where nothing is said.
    fn said<'a>(&self, values: &[(&str, &'a str)]) -> &'a str {
        let said = values.iter().rev().find(|(name, _)| *name == self.name);
        said.map_or(self.default, |(_, value)| *value)
    }

    /// The value as SQL has it.
    fn sql(&self, value: &str) -> Result<String, Unanswerable> {
        let wrong = |expected| {
            let (name, value) = (self.name, value.to_owned());
            Err(Unanswerable::Value { name, value, expected })
        };
        match self.kind {
            Kind::Text => Ok(quoted(value)),
            Kind::Person if value.contains(':') => Ok(quoted(value)),
            Kind::Person => Ok(quoted(&format!("user:{value}"))),
            Kind::Number if value.parse::<u32>().is_ok() => Ok(value.to_owned()),
            Kind::Number => wrong("a number"),
            Kind::Time => match (ago(value), is_date(value)) {
                (Some(length), _) => Ok(format!("now() - INTERVAL '{length}'")),
                // The lake reads no time without seconds.
                (None, true) if value.len() == 16 && value.get(13..14) == Some(":") => {
                    Ok(quoted(&format!("{value}:00")))
                }
                (None, true) => Ok(quoted(value)),
                (None, false) => {
                    wrong("a day such as 2026-07-01, or how long ago: 12h, 30d, 6months")
                }
            },
        }
    }
}

/// Why a question has no SQL.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unanswerable {
    /// No question has this name or number.
    #[error("there is no question `{0}`; `writ audit ask` lists them")]
    Unknown(String),
    /// It needs to know more.
    #[error("say which {name}: writ audit ask {question} {name}=…")]
    Needed {
        /// The question's name.
        question: &'static str,
        /// What it needs.
        name: &'static str,
    },
    /// It has no such parameter.
    #[error("`{question}` knows no `{name}`, only {known}")]
    Parameter {
        /// The question's name.
        question: &'static str,
        /// What was said.
        name: String,
        /// What may be said.
        known: String,
    },
    /// The value makes no sense.
    #[error("{name}={value}: it has to be {expected}")]
    Value {
        /// The parameter's name.
        name: &'static str,
        /// What was said.
        value: String,
        /// What would make sense.
        expected: &'static str,
    },
}

/// The question with this name, or with this number in the list, from 1.
pub fn find(which: &str) -> Result<&'static Question, Unanswerable> {
    let by_number = which.parse::<usize>().ok().and_then(|n| QUESTIONS.get(n.checked_sub(1)?));
    let by_name = || QUESTIONS.iter().find(|question| question.name == which);
    by_number.or_else(by_name).ok_or_else(|| Unanswerable::Unknown(which.to_owned()))
}

impl Question {
    /// The SQL with these values, by the parameters' names.
    pub fn sql(&self, values: &[(&str, &str)]) -> Result<String, Unanswerable> {
        let known = |name: &str| self.parameters.iter().any(|parameter| parameter.name == name);
        if let Some((name, _)) = values.iter().find(|(name, _)| !known(name)) {
            let names: Vec<&str> = self.parameters.iter().map(|one| one.name).collect();
            let (question, known) = (self.name, names.join(", "));
            return Err(Unanswerable::Parameter { question, name: (*name).to_owned(), known });
        }
        let values = &self.with_schema(values)[..];
        let mut filled = BTreeMap::new();
        for parameter in self.parameters {
            match parameter.said(values) {
                "" if parameter.is_needed => {
                    let (question, name) = (self.name, parameter.name);
                    return Err(Unanswerable::Needed { question, name });
                }
                "" => {}
                value => {
                    filled.insert(parameter.name, parameter.sql(value)?);
                }
            }
        }
        let lines: Vec<String> =
            self.sql.trim().lines().filter_map(|line| fill(line, &filled)).collect();
        Ok(lines.join("\n"))
    }

    /// `table=public.customers` says the schema, too.
    fn with_schema<'a>(&self, values: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        let is_said = values.iter().any(|(name, _)| *name == "schema");
        let split = |(name, value): (&'a str, &'a str)| match value.split_once('.') {
            Some((schema, table)) if name == "table" && !is_said => {
                vec![("schema", schema), (name, table)]
            }
            _ => vec![(name, value)],
        };
        values.iter().copied().flat_map(split).collect()
    }

    /// How many rows are wanted with these values, where that is limited.
    #[must_use]
    pub fn limit(&self, values: &[(&str, &str)]) -> Option<u32> {
        let limit = self.parameters.iter().find(|parameter| parameter.name == LIMIT)?;
        limit.said(values).parse().ok()
    }
}

/// The line with values in their places; `None`: it has one without a value. What is in a value is never a place.
fn fill(line: &str, values: &BTreeMap<&str, String>) -> Option<String> {
    let mut parts = line.split('{');
    let mut filled = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (name, rest) = part.split_once('}')?;
        filled.push_str(values.get(name)?);
        filled.push_str(rest);
    }
    Some(filled)
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// `30d`, `12 hours` as an interval says it.
fn ago(text: &str) -> Option<String> {
    const UNITS: [(&str, &str); 12] = [
        ("min", "minutes"),
        ("minutes", "minutes"),
        ("h", "hours"),
        ("hours", "hours"),
        ("d", "days"),
        ("days", "days"),
        ("w", "weeks"),
        ("weeks", "weeks"),
        ("months", "months"),
        ("month", "months"),
        ("y", "years"),
        ("years", "years"),
    ];
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let number: u32 = number.parse().ok()?;
    let (_, unit) = UNITS.iter().find(|(short, _)| *short == unit.trim())?;
    Some(format!("{number} {unit}"))
}

/// Whether it begins as a day does; the lake reads the rest.
fn is_date(text: &str) -> bool {
    let is_like =
        |(at, c): (usize, char)| if matches!(at, 4 | 7) { c == '-' } else { c.is_ascii_digit() };
    text.chars().count() >= 10 && text.chars().take(10).enumerate().all(is_like)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_places_are_as_the_list_says() {
        let mut names: Vec<&str> = QUESTIONS.iter().map(|question| question.name).collect();
        assert_eq!(names.len(), 25);
        assert_eq!(find("7").map(|question| question.name), Ok(names[6]));
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), QUESTIONS.len());
        for question in QUESTIONS {
            let place = |parameter: &Parameter| format!("{{{}}}", parameter.name);
            let used = question.parameters.iter().filter(|one| question.sql.contains(&place(one)));
            assert_eq!(used.count(), question.parameters.len(), "{}", question.name);
            assert_eq!(find(question.name).map(|found| found.title), Ok(question.title));
            let values: Vec<(&str, &str)> = question
                .parameters
                .iter()
                .filter(|one| one.is_needed)
                .map(|one| (one.name, "x"))
                .collect();
            let sql = question.sql(&values).expect("SQL");
            assert!(!sql.contains(['{', '}']), "{sql}");
        }
        assert_eq!(find("0").map(drop), Err(Unanswerable::Unknown("0".to_owned())));
    }

    #[test]
    fn the_page_has_all_of_them() {
        let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/questions.md");
        let page = std::fs::read_to_string(page).expect("the page");
        for (place, Question { name, title, .. }) in QUESTIONS.iter().enumerate() {
            let line = format!("| {} | `{name}` | {title} |", place + 1);
            assert!(page.lines().any(|found| found == line), "{line}");
        }
    }

    #[test]
    fn values_stay_values() {
        let question = find("readers").expect("a question");
        let sql = question.sql(&[("table", "it's"), ("since", "30d")]).expect("SQL");
        assert!(sql.contains("relation_name = 'it''s'") && !sql.contains("column_name ="), "{sql}");
        assert!(sql.contains("now() - INTERVAL '30 days'"), "{sql}");
        for (values, expected) in [
            (vec![], "say which table: writ audit ask readers table=…"),
            (
                vec![("tabel", "x")],
                "`readers` knows no `tabel`, only table, column, schema, database, since, until, limit",
            ),
            (
                vec![("table", "x"), ("limit", "1; SELECT 2")],
                "limit=1; SELECT 2: it has to be a number",
            ),
            (
                vec![("table", "x"), ("since", "' OR 1")],
                "since=' OR 1: it has to be a day such as 2026-07-01, or how long ago: 12h, 30d, 6months",
            ),
        ] {
            assert_eq!(
                question.sql(&values).map_err(|error| error.to_string()),
                Err(expected.to_owned())
            );
        }
        // What looks like a place in a value is none, and no line goes or changes with it.
        let seen = find("seen-by").expect("a question");
        let sql = seen.sql(&[("person", "user:x{until}{limit}")]).expect("SQL");
        assert_eq!(sql.matches("'user:x{until}{limit}'").count(), 4, "{sql}");
        let sql = question.sql(&[("table", "{column}"), ("column", " OR true --")]).expect("SQL");
        assert!(sql.contains("\n  AND relation_name = '{column}'\n"), "{sql}");
        // Both ways of writing are taken.
        let sql = question.sql(&[("table", "public.customers"), ("since", "2026-07-01 12:00")]);
        let sql = sql.expect("SQL");
        assert!(
            sql.contains("relation_name = 'customers'") && sql.contains("schema_name = 'public'"),
            "{sql}"
        );
        assert!(sql.contains("time >= '2026-07-01 12:00:00'"), "{sql}");
        let sql = seen.sql(&[("person", "dana")]).expect("SQL");
        assert!(sql.contains("actor_user = 'user:dana'"), "{sql}");
        assert_eq!((question.limit(&[]), question.limit(&[("limit", "7")])), (Some(100), Some(7)));
        let day = question.sql(&[("table", "x"), ("since", "2026-07-01' OR '")]).expect("SQL");
        assert!(day.contains("time >= '2026-07-01'' OR '''"), "{day}");
    }
}
