//! Reads the values that a query string gives to settings.

use super::normalize::normalize_statements;
use super::template::normalized_words;

/// Returns each setting's name and the words of its value, in lower case and without quotes. Returns `None` unless
/// the query string does nothing but assign constants.
#[must_use]
pub fn parse_constant_settings(text: &str) -> Option<Vec<(String, Vec<String>)>> {
    let mut found = Vec::new();
    for statement in normalize_statements(text).ok()? {
        let words = statement.words.to_ascii_lowercase();
        let words: Vec<&str> = words.split_terminator('\0').collect();
        let (name, value) = match words.as_slice() {
            ["begin" | "show", ..] => continue,
            ["set", "session" | "local", rest @ ..] | ["set", rest @ ..] => parse_assignment(rest)?,
            ["select", "pg_catalog", ".", call @ ..] | ["select", call @ ..] => {
                parse_set_config(call)?
            }
            _ => return None,
        };

        let unquoted = |word: &str| word.trim_matches(['\'', '"']).to_owned();
        let name = name.iter().map(|it| unquoted(it)).collect::<String>();
        // An escape could spell the name of any setting.
        if !name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '.')) {
            return None;
        }

        found.push((name, value.iter().map(|it| unquoted(it)).collect()));
    }

    Some(found)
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

    let is_ambiguous = |word: &String| {
        let numbers: Vec<usize> =
            word.split(|c: char| !c.is_ascii_digit()).map(str::len).filter(|it| *it > 0).collect();
        let is_clear = word.starts_with('\'')
            && !word.contains('\n')
            && matches!(numbers[..], [] | [_] | [4, ..]);
        let is_bound = !values.is_empty() && !word.ends_with('$');
        (word.starts_with('$') && !is_bound) || (word.ends_with('\'') && !is_clear)
    };

    let converts = |pair: &[String]| match pair {
        [value, cast] if cast == "::" => !value.starts_with(['\'', '$']),
        [name, open] if open == "(" => {
            ["cast", "date", "timestamp", "json", "xml", "range"].iter().any(|it| name.contains(it))
        }
        _ => false,
    };

    values.iter().any(|it| is_ambiguous(&format!("'{it}'")))
        || words.iter().any(is_ambiguous)
        || words.windows(2).any(converts)
}
