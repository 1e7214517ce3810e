//! `writ audit ask`: the predefined audit questions.

use serde_json::{Value, json};
use writ_audit::questions::{self, AuditQuestion, LIMIT_PARAMETER, QUESTIONS, QuestionParameter};

use crate::failure::{Failure, Result};
use crate::output::{OutputFormat, print_json, say};

/// Parameters that nearly every question takes. The list mentions them only once.
const COMMON_PARAMETERS: [&str; 3] = ["since", "until", "limit"];
/// A date before all records.
const EARLIEST_DATE: &str = "1970-01-01";
/// Parameters that filter by an exact name.
const NAME_FILTER_PARAMETERS: [&str; 6] =
    ["table", "schema", "column", "person", "database", "environment"];

/// A question with its parameters filled in.
#[derive(Debug)]
pub(super) struct PreparedQuestion {
    pub(super) question: &'static AuditQuestion,
    /// The SQL shown to the user.
    pub(super) query: String,
    /// The same SQL with the limit raised by one, to detect truncation.
    pub(super) query_with_extra_row: String,
    /// Maximum number of rows to show.
    pub(super) limit: usize,
}

/// Looks up a question by name or number, and fills in `values`, which have the form `name=value`.
pub(super) fn prepare_question(
    name_or_number: &str,
    values: &[String],
) -> Result<PreparedQuestion> {
    let usage = |error: questions::QuestionError| Failure::usage(error.to_string());
    let question = questions::find(name_or_number).map_err(usage)?;

    let mut parameters = Vec::new();
    for value in values {
        let Some(name_and_value) = value.split_once('=') else {
            return Err(Failure::usage(format!("`{value}` is not NAME=VALUE, such as since=30d")));
        };
        parameters.push(name_and_value);
    }

    // The default period (the last 30 days) may start after `until`, which would give a misleading
    // empty result. Invalid parameters are left as they are, and reported below.
    let has_until = parameters.iter().any(|(name, _)| *name == "until");
    let has_since = parameters.iter().any(|(name, _)| *name == "since");
    if has_until && !has_since && question.render_sql(&parameters).is_ok() {
        parameters.push(("since", EARLIEST_DATE));
    }
    let query = question.render_sql(&parameters).map_err(usage)?;

    // A question without a row limit cannot be truncated.
    let Some(row_limit) = question.row_limit(&parameters) else {
        let query_with_extra_row = query.clone();
        return Ok(PreparedQuestion { question, query, query_with_extra_row, limit: usize::MAX });
    };

    // A query for one more row shows whether the limit truncates the answer.
    let raised_limit = row_limit.saturating_add(1).to_string();
    parameters.push((LIMIT_PARAMETER, &raised_limit));
    let query_with_extra_row = question.render_sql(&parameters).map_err(usage)?;

    let limit = usize::try_from(row_limit).unwrap_or(usize::MAX);
    Ok(PreparedQuestion { question, query, query_with_extra_row, limit })
}

/// Returns a hint for an empty result that was filtered by name. Without it, a misspelled name
/// would look like proof that nothing happened.
pub(super) fn empty_result_hint(values: &[String]) -> Option<String> {
    let is_name = |value: &&str| {
        value.split_once('=').is_some_and(|(of, _)| NAME_FILTER_PARAMETERS.contains(&of))
    };
    let names: Vec<&str> = values.iter().map(String::as_str).filter(is_name).collect();
    (!names.is_empty()).then(|| {
        let names = names.join(" ");
        format!("Names must match exactly, including case and prefixes such as `agent:`, and only records that you may read are searched: check {names}, and the period in the SQL below.")
    })
}

/// Prints the list of questions.
pub(super) fn list(format: OutputFormat) {
    match format {
        OutputFormat::Json => {
            let all = QUESTIONS
                .iter()
                .enumerate()
                .map(|(place, question)| question_json(place + 1, question));
            print_json(&Value::Array(all.collect()));
        }
        OutputFormat::Table => say!("{}", format_question_list()),
    }
}

fn question_json(number: usize, question: &AuditQuestion) -> Value {
    let AuditQuestion { name, group, title, parameters, .. } = question;
    let parameter = |one: &QuestionParameter| json!({ "name": one.name, "default": one.default, "needed": one.is_required });
    let parameters: Vec<Value> = parameters.iter().map(parameter).collect();
    json!({ "number": number, "name": name, "group": group, "question": title, "parameters": parameters })
}

/// Returns the numbered list of the predefined questions, with a heading for each group.
fn format_question_list() -> String {
    // Each column is as wide as its longest entry.
    let mut name_width = 0;
    let mut title_width = 0;
    for question in QUESTIONS {
        name_width = question.name.chars().count().max(name_width);
        title_width = question.title.chars().count().max(title_width);
    }

    let mut lines = Vec::new();
    let mut current_group = "";
    for (index, question) in QUESTIONS.iter().enumerate() {
        if question.group != current_group {
            current_group = question.group;
            lines.push(format!("\n{current_group}"));
        }

        let AuditQuestion { name, title, parameters, .. } = question;
        let number = index + 1;
        let usage = format_parameters(parameters);
        let line = format!("{number:>4}  {name:name_width$}  {title:title_width$}  {usage}");
        lines.push(line.trim_end().to_owned());
    }

    lines.push(
        "\nAsk by name or number:  writ audit ask readers table=customers column=ssn since=90d\n\
         Nearly all questions accept since, until and limit. Parameters in brackets are optional."
            .to_owned(),
    );

    // The first heading needs no blank line above it.
    lines.join("\n").trim_start().to_owned()
}

/// Formats a question's parameters, except the common ones: `table=… [column, schema, database]`.
fn format_parameters(parameters: &[QuestionParameter]) -> String {
    let own = parameters.iter().filter(|one| !COMMON_PARAMETERS.contains(&one.name));
    let (needed, others): (Vec<&QuestionParameter>, Vec<&QuestionParameter>) =
        own.partition(|one| one.is_required);
    let mut words: Vec<String> = needed.iter().map(|one| format!("{}=…", one.name)).collect();
    let other = |one: &&QuestionParameter| match one.default {
        "" => one.name.to_owned(),
        default => format!("{}={default}", one.name),
    };
    let others: Vec<String> = others.iter().map(other).collect();
    words.extend((!others.is_empty()).then(|| format!("[{}]", others.join(", "))));
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_question_list_shows_parameters_and_fits_120_columns() {
        let text = format_question_list();
        assert!(text.starts_with("Who saw what\n   1  readers "), "{text}");
        let first = text.lines().nth(1).unwrap_or_default();
        assert!(first.contains("Who read a table, or a column of it?"), "{first}");
        assert!(first.ends_with("  table=… [column, schema, database]"), "{first}");
        assert!(text.lines().all(|line| line.chars().count() <= 120), "{text}");
    }

    #[test]
    fn a_question_fetches_one_row_beyond_its_limit() {
        let prepared = prepare_question("gaps", &["limit=7".to_owned()]).expect("a question");
        assert!(
            prepared.query.ends_with("\nLIMIT 7")
                && prepared.query_with_extra_row.ends_with("\nLIMIT 8")
        );
        assert_eq!(prepared.limit, 7);
    }

    #[test]
    fn until_without_since_has_no_lower_time_bound() {
        let has_until = |one: &&AuditQuestion| one.parameters.iter().any(|it| it.name == "until");
        for question in QUESTIONS.iter().filter(has_until) {
            let needed = question.parameters.iter().filter(|one| one.is_required);
            let needed = needed.map(|one| format!("{}=x", one.name));
            let values: Vec<String> = needed.chain(["until=2026-01-01".to_owned()]).collect();
            let query = prepare_question(question.name, &values).expect("a question").query;
            assert!(query.contains(EARLIEST_DATE), "{query}");
        }
    }

    #[test]
    fn an_empty_result_filtered_by_name_gets_a_spelling_hint() {
        let values = ["since=1d".to_owned(), "table=custmers".to_owned()];
        assert!(
            empty_result_hint(&values)
                .is_some_and(|hint| hint.contains("check table=custmers, and"))
        );
        assert_eq!(empty_result_hint(&values[..1]), None);
    }

    #[test]
    fn unknown_questions_and_malformed_parameters_are_explained() {
        let failed = |which: &str, values: &[&str]| {
            let values: Vec<String> = values.iter().map(|value| (*value).to_owned()).collect();
            prepare_question(which, &values).map(drop).map_err(|failure| failure.to_string())
        };
        assert_eq!(failed("7", &["since=30d"]), Ok(()));
        let expected = "`30d` is not NAME=VALUE, such as since=30d".to_owned();
        assert_eq!(failed("7", &["30d"]), Err(expected));
        let expected = "there is no question `what`; `writ audit ask` lists them".to_owned();
        assert_eq!(failed("what", &[]), Err(expected));
    }
}
