//! Reads the values that a query string gives to settings.

use super::normalize::normalize_statements;
use super::template::normalized_words;

/// Returns each setting's name and the words of its value, in lower case and without quotes.
/// Returns `None` unless the query string does nothing but assign constants.
#[must_use]
pub fn parse_constant_settings(text: &str) -> Option<Vec<(String, Vec<String>)>> {
    let mut settings = Vec::new();
    for statement in normalize_statements(text).ok()? {
        let lowercase = statement.words.to_ascii_lowercase();
        let words: Vec<&str> = lowercase.split_terminator('\0').collect();

        // A setting is assigned by SET, or by a SELECT that calls `set_config`.
        let (name_words, value_words) = match words.as_slice() {
            ["begin" | "show", ..] => continue,
            ["set", "session" | "local", assignment @ ..] | ["set", assignment @ ..] => {
                parse_assignment(assignment)?
            }
            ["select", "pg_catalog", ".", call @ ..] | ["select", call @ ..] => {
                parse_set_config(call)?
            }
            _ => return None,
        };

        // Only a plain name is accepted, because an escape could spell the name of any setting.
        let name: String = name_words.iter().copied().map(unquote).collect();
        let is_plain_name = name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.'));
        if !is_plain_name {
            return None;
        }

        let value = value_words.iter().copied().map(unquote).collect();
        settings.push((name, value));
    }

    Some(settings)
}

/// Returns `word` without the single or double quotes around it.
fn unquote(word: &str) -> String {
    word.trim_matches(['\'', '"']).to_owned()
}

type Words<'w> = &'w [&'w str];

fn parse_assignment(words: Words<'_>) -> Option<(Words<'_>, Words<'_>)> {
    if let ["time", "zone", value @ ..] = words {
        return Some((&["timezone"], value));
    }
    let at = words.iter().position(|it| matches!(*it, "=" | "to"))?;
    Some((words.get(..at)?, words.get(at + 1..)?))
}

fn parse_set_config(words: Words<'_>) -> Option<(Words<'_>, Words<'_>)> {
    let ["set_config", "(", name, ",", value, ",", "false" | "true", ")", rest @ ..] = words else {
        return None;
    };
    // pgAdmin checks that the setting exists.
    let is_plain = match rest {
        ["from", source @ .., "where", "name", "=", same] => {
            same == name && matches!(source, ["pg_settings"] | ["pg_show_all_settings", "(", ")"])
        }
        other => other.is_empty(),
    };
    (is_plain && name.starts_with('\'') && value.starts_with('\''))
        .then(|| (std::slice::from_ref(name), std::slice::from_ref(value)))
}

/// Returns false if `text` itself reads no date whose meaning depends on the order of day, month and year. `values` are
/// its bind values, if they are known.
#[must_use]
pub fn may_depend_on_date_order(text: &str, values: &[String]) -> bool {
    let Some(words) = normalized_words(text) else { return true };
    let has_values = !values.is_empty();

    values.iter().any(|value| may_be_ambiguous_date(&format!("'{value}'"), has_values))
        || words.iter().any(|word| may_be_ambiguous_date(word, has_values))
        || words.windows(2).any(may_convert_to_date)
}

/// Returns true if `word` may be a date whose meaning depends on the order of its fields.
fn may_be_ambiguous_date(word: &str, has_bind_values: bool) -> bool {
    let is_known_parameter = has_bind_values && !word.ends_with('$');
    if word.starts_with('$') && !is_known_parameter {
        return true;
    }
    if !word.ends_with('\'') {
        return false;
    }

    let numbers = word.split(|c: char| !c.is_ascii_digit()).filter(|digits| !digits.is_empty());
    let digit_counts: Vec<usize> = numbers.map(str::len).collect();
    let is_plain_string = word.starts_with('\'') && !word.contains('\n');
    // A single number has no order, and a date that starts with the year has only one.
    let has_clear_order = matches!(digit_counts[..], [] | [_] | [4, ..]);
    !is_plain_string || !has_clear_order
}

/// Returns true if two adjacent words start a cast or a call that may read a date.
fn may_convert_to_date(pair: &[String]) -> bool {
    match pair {
        [value, cast] if cast == "::" => !value.starts_with(['\'', '$']),
        [name, open] if open == "(" => ["cast", "date", "timestamp", "json", "xml", "range"]
            .iter()
            .any(|part| name.contains(part)),
        _ => false,
    }
}
