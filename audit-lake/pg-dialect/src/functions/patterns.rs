//! `LIKE`, `SIMILAR TO` and regular expressions.
//!
//! PostgreSQL patterns are translated for `regex_automata`, where `.`, `\b` and bracket expressions
//! mean something else. PostgreSQL also picks the longest of the leftmost matches, not the first
//! one found.

use std::iter::Peekable;
use std::str::Chars;

use datafusion::error::Result;
use regex_automata::meta::{Config, Regex};
use regex_automata::util::captures::Captures;
use regex_automata::{Anchored, Input, MatchKind};
use writ_model::sqlstate::SqlState;

use super::strings::clamp_to_usize;
use super::{CallArgs, FunctionEntry, ok, per_row};
use crate::error::{INVALID_REGEX, INVALID_VALUE, pg_error, quote_for_error, unsupported};
use crate::values::PgValue;

/// The maximum length of a regular expression, in bytes.
const PATTERN_BYTES_MAX: usize = 64 * 1024;
/// The limit on the automaton's size in bytes times its number of groups. A search stores the
/// position of every group for every state.
const SEARCH_MEMORY_BYTES_MAX: usize = 16 * 1024 * 1024;
/// POSIX character classes and their Unicode-aware translations.
const POSIX_CHAR_CLASSES: [(&str, &str); 13] = [
    ("alpha", r"\p{Alphabetic}"),
    ("upper", r"\p{Uppercase}"),
    ("lower", r"\p{Lowercase}"),
    ("alnum", r"\p{Alphabetic}0-9"),
    ("digit", "0-9"),
    ("xdigit", "[:xdigit:]"),
    ("space", r"\s"),
    ("blank", "[:blank:]"),
    ("punct", r"\p{P}\p{S}"),
    ("cntrl", r"\p{Cc}"),
    ("print", r"\P{Cc}"),
    ("graph", r"[^\p{Cc}\s]"),
    ("word", r"\w"),
];

pub(super) const ALL: &[FunctionEntry] = &[
    per_row("~ regexp_like(text, text) bool", |a| {
        with_cached_regex(a, "", |it| ok(it.first.is_match(a.text(0))))
    }),
    per_row("~*(text, text) bool", |a| {
        with_cached_regex(a, "i", |it| ok(it.first.is_match(a.text(0))))
    }),
    per_row("regexp_like(text, text, text) bool", |a| {
        with_cached_regex(a, require_non_global_flags(a, 2)?, |it| ok(it.first.is_match(a.text(0))))
    }),
    per_row("like_escape(text, text) text", normalize_like_escape).with_growing_result(),
    per_row("similar_to_escape(text) text", similar_to_regex).with_growing_result(),
    per_row("similar_to_escape(text, text) text", similar_to_regex).with_growing_result(),
    per_row("substring(text, text) text", |a| {
        with_cached_regex(a, "", |it| {
            ok(it
                .all_matches(a)
                .next()
                .and_then(|found| capture_group(a, &found, found.group_len().min(2) - 1)))
        })
    }),
    per_row("regexp_match(text, text) text[]", first_match_groups).with_growing_result(),
    per_row("regexp_match(text, text, text) text[]", first_match_groups).with_growing_result(),
    per_row("regexp_matches(text, text) text[]", regexp_matches).with_growing_result(),
    per_row("regexp_matches(text, text, text) text[]", regexp_matches).with_growing_result(),
    per_row("regexp_replace(text, text, text) text", regexp_replace).with_growing_result(),
    per_row("regexp_replace(text, text, text, text) text", regexp_replace).with_growing_result(),
    per_row("regexp_count(text, text) int4", regexp_count),
    per_row("regexp_count(text, text, int4) int4", regexp_count),
    per_row("regexp_count(text, text, int4, text) int4", regexp_count),
    per_row("regexp_substr(text, text) text", nth_match_text_or_position),
    per_row("regexp_substr(text, text, int4) text", nth_match_text_or_position),
    per_row("regexp_substr(text, text, int4, int4) text", nth_match_text_or_position),
    per_row("regexp_instr(text, text) int4", nth_match_text_or_position),
    per_row("regexp_instr(text, text, int4) int4", nth_match_text_or_position),
    per_row("regexp_instr(text, text, int4, int4) int4", nth_match_text_or_position),
    per_row("regexp_split_to_array(text, text) text[]", regexp_split).with_growing_result(),
    per_row("regexp_split_to_array(text, text, text) text[]", regexp_split).with_growing_result(),
];

/// A compiled regular expression.
pub(crate) struct CompiledRegex {
    pattern: String,
    flags: String,
    first: Regex,
    /// Finds the longest match. Present only if the first match found might not be the longest.
    longest_match: Option<Regex>,
}

fn invalid_regex_error(pattern: &str) -> datafusion::error::DataFusionError {
    pg_error(INVALID_REGEX, format!("invalid regular expression: {}", quote_for_error(pattern)))
}

impl CompiledRegex {
    fn new(pattern: &str, flags: &str) -> Result<Self> {
        let translated = translate_regex(pattern, flags)?;
        let compile = |kind| {
            let regex = Regex::builder()
                .configure(Config::new().match_kind(kind))
                .build(&translated)
                .map_err(|_| invalid_regex_error(pattern))?;

            let search_bytes = regex.memory_usage().saturating_mul(regex.captures_len());
            if search_bytes > SEARCH_MEMORY_BYTES_MAX {
                return Err(pg_error(
                    INVALID_REGEX,
                    "regular expression is too complex; write (?:…) for groups that are not needed",
                ));
            }
            Ok(regex)
        };

        let without_escapes = pattern.replace("\\\\", "").replace("\\*", "").replace("\\+", "");
        let is_lazy = ["*?", "+?", "??", "}?"].iter().any(|lazy| without_escapes.contains(lazy));
        let has_choices = ["|", ")?", ")*", "){"].iter().any(|choice| pattern.contains(choice));

        let longest_match =
            if has_choices && !is_lazy { Some(compile(MatchKind::All)?) } else { None };
        let first = compile(MatchKind::LeftmostFirst)?;
        Ok(Self { pattern: pattern.to_owned(), flags: flags.to_owned(), first, longest_match })
    }

    fn all_matches(&self, a: &CallArgs<'_>) -> impl Iterator<Item = Captures> {
        self.matches_from_offset(a, 0)
    }

    /// Iterates over the matches from byte offset `from`. An empty match may directly follow
    /// another match.
    fn matches_from_offset(
        &self,
        a: &CallArgs<'_>,
        mut from: usize,
    ) -> impl Iterator<Item = Captures> {
        let text = a.text(0);
        std::iter::from_fn(move || {
            if a.cancel.check_not_cancelled().is_err() || from > text.len() {
                return None;
            }

            let mut found = self.first.create_captures();
            self.first.search_captures(&Input::new(text).range(from..), &mut found);
            let first_span = found.get_match()?.range();

            // A longer match from the same start wins.
            let anchored = Input::new(text).range(first_span.start..).anchored(Anchored::Yes);
            if let Some(longest) = &self.longest_match
                && let Some(end) = longest.search_half(&anchored)
                && end.offset() > first_span.end
            {
                found = longest.create_captures();
                longest
                    .search_captures(&anchored.range(first_span.start..end.offset()), &mut found);
            }

            let span = found.get_match()?.range();
            from = span.end;
            if span.is_empty() {
                // Skip a character, or the same empty match would be found again.
                from += text[span.end..].chars().next().map_or(1, char::len_utf8);
            }
            Some(found)
        })
    }
}

/// Validates a regular expression and translates it to the syntax of `regex_automata` and
/// DataFusion.
pub(crate) fn validate_and_translate_regex(pattern: &str, flags: &str) -> Result<String> {
    CompiledRegex::new(pattern, flags).and_then(|_| translate_regex(pattern, flags))
}

fn translate_regex(pattern: &str, flags: &str) -> Result<String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(unsupported(format!(
            "regular expressions of more than {PATTERN_BYTES_MAX} bytes"
        )));
    }

    let (embedded_flags, body) = split_embedded_flags(pattern);
    let mut ignores_case = false;
    let mut by_lines = false;
    let mut is_literal = false;
    let mut is_spaced = false;
    for flag in flags.chars().chain(embedded_flags.chars()) {
        match flag {
            'i' | 'c' => ignores_case = flag == 'i',
            'n' | 'm' | 's' => by_lines = flag != 's',
            'x' | 't' => is_spaced = flag == 'x',
            'q' => is_literal = true,
            'g' => {}
            'b' | 'e' | 'p' | 'w' => {
                return Err(unsupported(format!("the flag {flag} of regular expressions")));
            }
            _ => {
                let message = format!("invalid regular expression option: \"{flag}\"");
                return Err(pg_error(INVALID_VALUE, message));
            }
        }
    }

    let mut out = String::new();
    if ignores_case {
        out.push_str("(?i)");
    }
    if by_lines {
        out.push_str("(?m)");
    }

    let mut letters = body.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            _ if is_literal => out.push_str(&escape_regex_char(letter)),
            // A comment runs to the end of the line.
            '#' if is_spaced => while letters.next_if(|next| *next != '\n').is_some() {},
            _ if is_spaced && letter.is_whitespace() => {}
            '.' if !by_lines => out.push_str("(?s:.)"),
            '\\' => {
                let escaped = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
                out.push_str(&translate_escape(escaped, &mut letters, pattern)?);
            }
            '[' => out.push_str(&translate_bracket_expr(&mut letters, by_lines, pattern)?),
            '(' if letters.peek() == Some(&'?') && letters.clone().nth(1) != Some(':') => {
                return Err(unsupported(
                    "lookahead, lookbehind and options inside regular expressions",
                ));
            }
            '{' if !letters.peek().is_some_and(char::is_ascii_digit) => out.push_str(r"\{"),
            '*' | '+' if letters.peek().is_some_and(|next| "*+".contains(*next)) => {
                return Err(invalid_regex_error(pattern));
            }
            _ => out.push(letter),
        }
    }

    Ok(out)
}

fn escape_regex_char(letter: char) -> String {
    format!(
        "{}{letter}",
        if letter.is_ascii_punctuation() && !"<>".contains(letter) { "\\" } else { "" }
    )
}

fn translate_escape(
    letter: char,
    letters: &mut Peekable<Chars<'_>>,
    pattern: &str,
) -> Result<String> {
    let mut digits = |most| {
        std::iter::from_fn(|| letters.next_if(char::is_ascii_hexdigit))
            .take(most)
            .collect::<String>()
    };

    Ok(match letter {
        'd' => "[0-9]".to_owned(),
        'D' => "[^0-9]".to_owned(),
        's' | 'S' | 'w' | 'W' | 'a' | 'f' | 'n' | 'r' | 't' | 'v' | 'A' => format!("\\{letter}"),
        'Z' => r"\z".to_owned(),
        'y' => r"\b".to_owned(),
        'Y' => r"\B".to_owned(),
        'm' => r"\b{start}".to_owned(),
        'M' => r"\b{end}".to_owned(),
        'b' => r"\x08".to_owned(),
        'B' => r"\\".to_owned(),
        'e' => r"\x1b".to_owned(),
        'u' => format!("\\x{{{}}}", digits(4)),
        'x' | 'U' => format!("\\x{{{}}}", digits(8)),
        '0'..='9' | 'c' => return Err(unsupported(format!("\\{letter} in regular expressions"))),
        _ if letter.is_alphanumeric() => return Err(invalid_regex_error(pattern)),
        _ => escape_regex_char(letter),
    })
}

/// Translates a bracket expression. `letters` starts after the opening `[`.
fn translate_bracket_expr(
    letters: &mut Peekable<Chars<'_>>,
    by_lines: bool,
    pattern: &str,
) -> Result<String> {
    let is_negated = letters.next_if_eq(&'^').is_some();

    let mut inside = String::new();
    loop {
        let letter = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
        match letter {
            ']' if !inside.is_empty() => break,
            '[' if letters.next_if_eq(&':').is_some() => {
                let name: String = letters.by_ref().take_while(|letter| *letter != ']').collect();
                let wanted = name.strip_suffix(':');
                let class = POSIX_CHAR_CLASSES.iter().find(|(class, _)| Some(*class) == wanted);
                let Some((_, members)) = class else {
                    return Err(unsupported(format!("[:{name}] in regular expressions")));
                };
                inside.push_str(members);
            }
            '[' if letters.peek().is_some_and(|next| ".=".contains(*next)) => {
                return Err(unsupported("collating elements in regular expressions"));
            }
            '\\' => {
                let escaped = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
                inside.push_str(&translate_escape(escaped, letters, pattern)?);
            }
            '-' if !inside.is_empty() && letters.peek() != Some(&']') => inside.push('-'),
            _ => inside.push_str(&escape_regex_char(letter)),
        }
    }

    let negation = if !is_negated {
        ""
    } else if by_lines {
        r"^\n"
    } else {
        "^"
    };
    Ok(format!("[{negation}{inside}]"))
}

/// Calls `ask` with this row's compiled pattern, reusing the previous row's if it is the same.
fn with_cached_regex<'a>(
    a: &'a CallArgs<'a>,
    flags: &str,
    ask: impl FnOnce(&CompiledRegex) -> Result<PgValue<'a>>,
) -> Result<PgValue<'a>> {
    let mut known = a.pattern.borrow_mut();
    let same = known.take().filter(|known| known.pattern == a.text(1) && known.flags == flags);
    ask(known.insert(same.map_or_else(|| CompiledRegex::new(a.text(1), flags), Ok)?))
}

/// Returns the flags argument of a function that does not accept the `g` flag.
fn require_non_global_flags<'a>(a: &CallArgs<'a>, at: usize) -> Result<&'a str> {
    let wrong = || {
        pg_error(
            INVALID_VALUE,
            format!("{}() does not support the \"global\" option", a.function_name()),
        )
    };
    Some(a.text(at)).filter(|flags| !flags.contains('g')).ok_or_else(wrong)
}

fn capture_group<'a>(a: &CallArgs<'a>, found: &Captures, number: usize) -> Option<&'a str> {
    found.get_group(number).map(|span| &a.text(0)[span.range()])
}

/// Returns the capture groups of a match, or the whole match if the pattern has none.
fn capture_groups<'a>(a: &CallArgs<'a>, found: &Captures) -> Result<PgValue<'a>> {
    a.build_array(
        (found.group_len().min(2) - 1..found.group_len())
            .map(|number| Ok(capture_group(a, found, number))),
    )
}

fn first_match_groups<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    with_cached_regex(a, require_non_global_flags(a, 2)?, |it| {
        it.all_matches(a).next().map_or(Ok(PgValue::Null), |found| capture_groups(a, &found))
    })
}

/// Implements `regexp_matches`. Each match is returned as an array literal, because arrays cannot
/// be nested.
fn regexp_matches<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let most = if a.text(2).contains('g') { usize::MAX } else { 1 };
    let written = |found| {
        Ok(crate::values::text::format(&capture_groups(a, &found)?, a.return_type(), a.zone())?
            .into_owned())
    };
    with_cached_regex(a, a.text(2), |it| a.build_array(it.all_matches(a).take(most).map(written)))
}

fn regexp_replace<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    let flags = a.text(3);
    let matches_max = if flags.contains('g') { usize::MAX } else { 1 };

    with_cached_regex(a, flags, |regex| {
        let mut out = String::new();
        let mut copied_to = 0;
        for found in regex.all_matches(a).take(matches_max) {
            let span = found.get_match().map_or(copied_to..copied_to, |whole| whole.range());
            out.push_str(&text[copied_to..span.start]);

            let mut replacement = a.text(2).chars().peekable();
            while let Some(letter) = replacement.next() {
                let escaped =
                    replacement.next_if(|next| letter == '\\' && "123456789&\\".contains(*next));
                match escaped {
                    None | Some('\\') => out.push(letter),
                    Some(reference) => {
                        // `\&` stands for group 0, the whole match.
                        let group = reference.to_digit(10).unwrap_or(0) as usize;
                        out.push_str(capture_group(a, &found, group).unwrap_or_default());
                    }
                }
                a.check_size_and_cancel(out.len())?;
            }
            copied_to = span.end;
        }

        ok(out + &text[copied_to..])
    })
}

/// Converts a 1-based argument to a 0-based index.
fn arg_to_zero_based_index(a: &CallArgs<'_>, at: usize) -> Result<usize> {
    match a.non_null_value(at).map_or(1, PgValue::int) {
        place @ 1.. => Ok(clamp_to_usize(place - 1)),
        other => Err(pg_error(
            INVALID_VALUE,
            format!("invalid value for a parameter of {}: {other}", a.function_name()),
        )),
    }
}

/// Returns the byte offset at which the search starts.
fn search_start_byte_offset(a: &CallArgs<'_>) -> Result<usize> {
    let text = a.text(0);
    Ok(text
        .char_indices()
        .map(|(at, _)| at)
        .chain([text.len()])
        .nth(arg_to_zero_based_index(a, 2)?)
        .unwrap_or(usize::MAX))
}

fn regexp_count<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    with_cached_regex(a, require_non_global_flags(a, 3)?, |it| {
        ok(it.matches_from_offset(a, search_start_byte_offset(a)?).count())
    })
}

fn nth_match_text_or_position<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    with_cached_regex(a, "", |it| {
        let span = it
            .matches_from_offset(a, search_start_byte_offset(a)?)
            .nth(arg_to_zero_based_index(a, 3)?)
            .and_then(|found| found.get_match());
        match a.function_name() {
            "regexp_substr" => ok(span.map(|span| &a.text(0)[span.range()])),
            _ => ok(span.map_or(0, |span| a.text(0)[..span.start()].chars().count() + 1)),
        }
    })
}

fn regexp_split<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = a.text(0);
    with_cached_regex(a, require_non_global_flags(a, 2)?, |it| {
        let mut done = 0;
        let spans = it.all_matches(a).filter_map(|found| Some(Some(found.get_match()?.range())));
        // An empty match does not split at either end of the string, or directly after another
        // match.
        a.build_array(spans.chain([None]).filter_map(|span| match span {
            Some(span) if span.start == text.len() || span.end == done => None,
            Some(span) => Some(Ok(&text[std::mem::replace(&mut done, span.end)..span.start])),
            None => Some(Ok(&text[done..])),
        }))
    })
}

/// Returns the `ESCAPE` character, or `None` if escaping is disabled.
fn parse_escape_char_arg(a: &CallArgs<'_>) -> Result<Option<char>> {
    let mut letters = a.non_null_value(1).map_or("\\", PgValue::text).chars();
    match (letters.next(), letters.next()) {
        (letter, None) => Ok(letter),
        _ => Err(pg_error(
            SqlState("22025"),
            "invalid escape string: it must be empty or one character",
        )),
    }
}

/// Rewrites a `LIKE` pattern to use backslash as its escape character.
fn normalize_like_escape<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let escape = parse_escape_char_arg(a)?;
    let mut letters = a.text(0).chars();
    let mut out = String::new();
    while let Some(letter) = letters.next() {
        match letter {
            _ if Some(letter) == escape => {
                let ends = || {
                    pg_error(SqlState("22025"), "LIKE pattern must not end with escape character")
                };
                out.extend(['\\', letters.next().ok_or_else(ends)?]);
            }
            '\\' => out.push_str("\\\\"),
            _ => out.push(letter),
        }
    }
    ok(out)
}

/// Translates a `SIMILAR TO` pattern to a regular expression.
fn similar_to_regex<'a>(a: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let escape = parse_escape_char_arg(a)?;
    let mut letters = a.text(0).chars();
    let mut out = "^(?:".to_owned();
    let mut in_brackets = false;

    while let Some(letter) = letters.next() {
        match letter {
            _ if Some(letter) == escape => match letters.next() {
                Some('"') => return Err(unsupported("markers in the pattern of SIMILAR TO")),
                Some(escaped) => out.extend(['\\', escaped]),
                None => {}
            },
            '\\' => out.push_str("\\\\"),
            _ if in_brackets || letter == '[' => {
                in_brackets = letter != ']';
                out.push(letter);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            '.' | '^' | '$' => out.extend(['\\', letter]),
            _ => out.push(letter),
        }
    }

    ok(out + ")$")
}

/// Splits a pattern into the flags that its prefix sets, and the rest.
fn split_embedded_flags(pattern: &str) -> (&str, &str) {
    if let Some(group) = pattern.strip_prefix("(?")
        && let Some((flags, body)) = group.split_once(')')
        && flags.chars().all(|flag| flag.is_ascii_lowercase())
    {
        return (flags, body);
    }

    match pattern.strip_prefix("***=") {
        Some(literal) => ("q", literal),
        None => ("", pattern.trim_start_matches("***:")),
    }
}
