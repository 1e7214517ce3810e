//! The ticket references that `@ticket("PATTERN")` requires.

use regex_lite::{Regex, RegexBuilder};

use crate::text::is_visible;

/// The maximum length of a pattern, in bytes.
const PATTERN_BYTES_MAX: usize = 200;
/// The maximum size of a compiled pattern, in bytes. Together with the size of a request, it bounds the time of a search.
const COMPILED_BYTES_MAX: usize = 32 * 1024;
/// The maximum number of patterns that apply to one request.
const PATTERNS_MAX: usize = 16;
/// The number of characters at the start of a comment or a reason that are searched.
const SEARCHED_CHARS_MAX: usize = 1_000;
/// The maximum length of a reference, in bytes.
const REFERENCE_BYTES_MAX: usize = 100;

/// The reason why a pattern cannot identify a ticket.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The pattern is too long.
    #[error("it has more than {PATTERN_BYTES_MAX} bytes")]
    TooLong,
    /// The pattern does not compile.
    #[error("{0}")]
    Regex(regex_lite::Error),
    /// The pattern matches an empty text.
    #[error("it matches an empty text")]
    MatchesEmptyText,
}

/// The reason why the ticket references of a request were not found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    /// Too many patterns apply to the request.
    #[error("more than {PATTERNS_MAX} ticket patterns apply")]
    TooManyPatterns,
    /// A pattern is invalid.
    #[error(transparent)]
    InvalidPattern(#[from] PatternError),
    /// Nothing in the text matches this pattern.
    #[error("a ticket reference that matches {0} is required")]
    MissingReference(String),
}

fn compile(pattern: &str) -> Result<Regex, PatternError> {
    let build = |text: &str| {
        RegexBuilder::new(text).size_limit(COMPILED_BYTES_MAX).build().map_err(PatternError::Regex)
    };
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(PatternError::TooLong);
    }
    // Compiling it alone also rejects a pattern that would close the group below.
    if build(pattern)?.is_match("") {
        return Err(PatternError::MatchesEmptyText);
    }
    build(&format!(r"\b{{start-half}}(?:{pattern})\b{{end-half}}"))
}

/// Checks that `pattern` is a regular expression that can identify a ticket. An error says what is wrong with it.
pub fn validate_pattern(pattern: &str) -> Result<(), PatternError> {
    compile(pattern).map(drop)
}

/// Returns one reference from `text` for each pattern, separated by commas, or `None` if there are no patterns.
///
/// A reference consists of whole words. Fails with a sentence that names the first pattern without a match.
pub fn find_references(patterns: &[String], text: &str) -> Result<Option<String>, TicketError> {
    if patterns.len() > PATTERNS_MAX {
        return Err(TicketError::TooManyPatterns);
    }
    let text: String = text.chars().take(SEARCHED_CHARS_MAX + REFERENCE_BYTES_MAX + 1).collect();
    let is_reference = |it: &regex_lite::Match<'_>| {
        (1..=REFERENCE_BYTES_MAX).contains(&it.len())
            && it.start() < SEARCHED_CHARS_MAX
            && it.as_str().chars().all(is_visible)
    };
    let mut references: Vec<&str> = Vec::new();
    for pattern in patterns {
        let found = compile(pattern)?.find_iter(&text).find(is_reference).map(|it| it.as_str());
        let found = found.ok_or_else(|| TicketError::MissingReference(pattern.clone()))?;
        references.extend(Some(found).filter(|it| !references.contains(it)));
    }
    Ok(Some(references.join(",")).filter(|it| !it.is_empty()))
}

/// Like [`find_references`], in the comments at the start of a request's SQL.
pub fn find_references_in_sql(
    patterns: &[String],
    sql: &str,
) -> Result<Option<String>, TicketError> {
    find_references(patterns, &super::leading_comments(sql).join("\n"))
}

/// The advice for a statement without a reference.
pub const COMMENT_HINT: &str =
    "start the SQL with a comment that has the reference, as in /* REFERENCE */ DELETE …";

#[cfg(test)]
mod tests {
    use super::*;

    fn find(patterns: &[&str], sql: &str) -> Option<String> {
        let patterns: Vec<String> = patterns.iter().map(|it| (*it).to_owned()).collect();
        find_references_in_sql(&patterns, sql).ok().flatten()
    }

    #[test]
    fn a_reference_is_a_whole_word_in_a_leading_comment() {
        let settings = format!(
            "{}SET a = 'CHG9';\n\n/* CHG12 */ DELETE FROM t",
            crate::approval::SETTINGS_HEADING
        );
        for sql in
            ["/* CHG12 */ DELETE FROM t", "-- cleanup\n-- see CHG12.\nDELETE FROM t", &settings]
        {
            assert_eq!(find(&["CHG[0-9]+"], sql).as_deref(), Some("CHG12"), "{sql}");
        }
        let far = format!("/* {} CHG12 */ SELECT 1", "x".repeat(SEARCHED_CHARS_MAX));
        let long = format!("/* CHG{} */ SELECT 1", "1".repeat(REFERENCE_BYTES_MAX));
        for sql in [
            "DELETE FROM t -- CHG12",
            "SELECT 'CHG12'",
            "/* XCHG12 */",
            "/* CHG12x */",
            "/* CHG12",
            &far,
            &long,
        ] {
            assert_eq!(find(&["CHG[0-9]+"], sql), None, "{sql}");
        }
    }

    #[test]
    fn each_pattern_needs_its_own_match() {
        let patterns = ["CHG[0-9]+", "#[0-9]+", "CHG.*?7"];
        assert_eq!(find(&patterns, "/* #4, CHG7 */ SELECT 1").as_deref(), Some("CHG7,#4"));
        assert_eq!(find(&patterns, "/* CHG7 */ SELECT 1"), None);
        assert_eq!(find_references(&[], "CHG7"), Ok(None));
    }

    #[test]
    fn empty_unbalanced_and_huge_patterns_are_invalid() {
        for pattern in ["", "[0-9]*", "a)|(b", "(", "(a{999}){999}"] {
            assert!(validate_pattern(pattern).is_err(), "{pattern}");
        }
        assert_eq!(validate_pattern(r"(CHG|INC)-\d{4,7}"), Ok(()));
    }
}
