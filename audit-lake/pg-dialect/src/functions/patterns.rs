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
    /// Compiles a PostgreSQL regular expression with the given flags.
    ///
    /// PostgreSQL prefers the longest match, but the regex library prefers the alternative that is
    /// written first: in `ab`, the pattern `a|ab` matches only `a`. A pattern for which this can
    /// matter is compiled a second time, to find the longest match.
    fn new(pattern: &str, flags: &str) -> Result<Self> {
        let translated = translate_regex(pattern, flags)?;
        let compile = |match_kind| {
            let regex = Regex::builder()
                .configure(Config::new().match_kind(match_kind))
                .build(&translated)
                .map_err(|_| invalid_regex_error(pattern))?;

            // A search stores the position of every group for every state of the automaton. A short
            // pattern can thus need much memory, so we estimate that and refuse it early.
            let search_bytes = regex.memory_usage().saturating_mul(regex.captures_len());
            if search_bytes > SEARCH_MEMORY_BYTES_MAX {
                return Err(pg_error(
                    INVALID_REGEX,
                    "regular expression is too complex; write (?:…) for groups that are not needed",
                ));
            }
            Ok(regex)
        };

        // The second regex is needed only if the pattern has alternatives or repeated or optional
        // groups. A lazy quantifier such as `*?` asks for a short match, so it rules that regex
        // out. Escapes are removed first, so that `\*?` is not taken for a lazy quantifier.
        let without_escapes = pattern.replace("\\\\", "").replace("\\*", "").replace("\\+", "");
        let is_lazy = ["*?", "+?", "??", "}?"].iter().any(|lazy| without_escapes.contains(lazy));
        let has_choices = ["|", ")?", ")*", "){"].iter().any(|choice| pattern.contains(choice));

        let needs_longest = has_choices && !is_lazy;
        let longest_match = if needs_longest { Some(compile(MatchKind::All)?) } else { None };
        let first = compile(MatchKind::LeftmostFirst)?;
        Ok(Self { pattern: pattern.to_owned(), flags: flags.to_owned(), first, longest_match })
    }

    fn all_matches(&self, a: &CallArgs<'_>) -> impl Iterator<Item = Captures> {
        self.matches_from_offset(a, 0)
    }

    /// Iterates over the matches in the call's first argument, from byte `offset` on. An empty
    /// match may directly follow another match.
    ///
    /// PostgreSQL prefers the longest match, which `self.first` may not find. For such patterns,
    /// `self.longest_match` searches again from the start of each match.
    fn matches_from_offset(
        &self,
        args: &CallArgs<'_>,
        mut offset: usize,
    ) -> impl Iterator<Item = Captures> {
        let text = args.text(0);
        std::iter::from_fn(move || {
            // After a cancellation, the caller's result is discarded, so it may be incomplete.
            if args.cancel.check_not_cancelled().is_err() || offset > text.len() {
                return None;
            }

            let mut captures = self.first.create_captures();
            let remaining = Input::new(text).range(offset..);
            self.first.search_captures(&remaining, &mut captures);
            let first_span = captures.get_match()?.range();

            // `search_half` finds only where the longest match ends. If that is past the end of the
            // first match, we search that range again to get its capture groups.
            let anchored = Input::new(text).range(first_span.start..).anchored(Anchored::Yes);
            if let Some(longest) = &self.longest_match
                && let Some(end) = longest.search_half(&anchored)
                && end.offset() > first_span.end
            {
                let longest_span = anchored.range(first_span.start..end.offset());
                captures = longest.create_captures();
                longest.search_captures(&longest_span, &mut captures);
            }

            // The next search starts after this match.
            let span = captures.get_match()?.range();
            offset = span.end;
            if span.is_empty() {
                // Skip a character, or the same empty match would be found again.
                offset += text[span.end..].chars().next().map_or(1, char::len_utf8);
            }
            Some(captures)
        })
    }
}

/// Validates a regular expression and translates it to the syntax of `regex_automata` and
/// DataFusion.
pub(crate) fn validate_and_translate_regex(pattern: &str, flags: &str) -> Result<String> {
    CompiledRegex::new(pattern, flags).and_then(|_| translate_regex(pattern, flags))
}

/// Translates a PostgreSQL regular expression and its flags to the syntax of `regex_automata`.
fn translate_regex(pattern: &str, flags: &str) -> Result<String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(unsupported(format!(
            "regular expressions of more than {PATTERN_BYTES_MAX} bytes"
        )));
    }

    // The flags inside the pattern come last, so they override the others.
    let (embedded_flags, body) = split_embedded_flags(pattern);
    let options = parse_regex_options(flags.chars().chain(embedded_flags.chars()))?;

    let mut out = String::new();
    if options.ignores_case {
        out.push_str("(?i)");
    }
    if options.by_lines {
        out.push_str("(?m)");
    }

    let mut letters = body.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            _ if options.is_literal => out.push_str(&escape_regex_char(letter)),
            // The expanded syntax ignores whitespace, and comments up to the end of the line.
            '#' if options.is_expanded => while letters.next_if(|next| *next != '\n').is_some() {},
            _ if options.is_expanded && letter.is_whitespace() => {}
            // In PostgreSQL, `.` matches a newline by default.
            '.' if !options.by_lines => out.push_str("(?s:.)"),
            '\\' => {
                let escaped = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
                out.push_str(&translate_escape(escaped, &mut letters, pattern)?);
            }
            '[' => out.push_str(&translate_bracket_expr(&mut letters, options.by_lines, pattern)?),
            // Of the groups that start with `(?`, only the non-capturing `(?:` is supported.
            '(' if letters.peek() == Some(&'?') && letters.clone().nth(1) != Some(':') => {
                return Err(unsupported(
                    "lookahead, lookbehind and options inside regular expressions",
                ));
            }
            // A brace that does not start a bound such as `{2,3}` is an ordinary character.
            '{' if !letters.peek().is_some_and(char::is_ascii_digit) => out.push_str(r"\{"),
            // PostgreSQL does not allow one of these quantifiers to follow another.
            '*' | '+' if letters.peek().is_some_and(|next| "*+".contains(*next)) => {
                return Err(invalid_regex_error(pattern));
            }
            _ => out.push(letter),
        }
    }

    Ok(out)
}

/// The options that the flags of a regular expression select.
#[derive(Default)]
struct RegexOptions {
    ignores_case: bool,
    /// Matching is newline-sensitive.
    by_lines: bool,
    /// All characters of the pattern are ordinary.
    is_literal: bool,
    /// The pattern may contain whitespace and comments.
    is_expanded: bool,
}

/// Parses the flags of a regular expression. A later flag overrides an earlier one.
fn parse_regex_options(flags: impl Iterator<Item = char>) -> Result<RegexOptions> {
    let mut options = RegexOptions::default();
    for flag in flags {
        match flag {
            'i' | 'c' => options.ignores_case = flag == 'i',
            'n' | 'm' | 's' => options.by_lines = flag != 's',
            'x' | 't' => options.is_expanded = flag == 'x',
            'q' => options.is_literal = true,
            // The SQL function itself handles the flag that asks for all matches.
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
    Ok(options)
}

fn escape_regex_char(letter: char) -> String {
    format!(
        "{}{letter}",
        if letter.is_ascii_punctuation() && !"<>".contains(letter) { "\\" } else { "" }
    )
}

/// Translates the escape that consists of a backslash and `letter`. If the escape has digits, they
/// are consumed from `letters`. `pattern` is used only in error messages.
fn translate_escape(
    letter: char,
    letters: &mut Peekable<Chars<'_>>,
    pattern: &str,
) -> Result<String> {
    let mut take_hex_digits = |digits_max| {
        std::iter::from_fn(|| letters.next_if(char::is_ascii_hexdigit))
            .take(digits_max)
            .collect::<String>()
    };

    Ok(match letter {
        'd' => "[0-9]".to_owned(),
        'D' => "[^0-9]".to_owned(),
        's' | 'S' | 'w' | 'W' | 'a' | 'f' | 'n' | 'r' | 't' | 'v' | 'A' => format!("\\{letter}"),
        'Z' => r"\z".to_owned(),
        // PostgreSQL has its own letters for word boundaries.
        'y' => r"\b".to_owned(),
        'Y' => r"\B".to_owned(),
        'm' => r"\b{start}".to_owned(),
        'M' => r"\b{end}".to_owned(),
        // These stand for a backspace, a backslash and the escape character.
        'b' => r"\x08".to_owned(),
        'B' => r"\\".to_owned(),
        'e' => r"\x1b".to_owned(),
        // These give a code point in hexadecimal.
        'u' => format!("\\x{{{}}}", take_hex_digits(4)),
        'x' | 'U' => format!("\\x{{{}}}", take_hex_digits(8)),
        // Back references, octal escapes and control characters are not translated.
        '0'..='9' | 'c' => return Err(unsupported(format!("\\{letter} in regular expressions"))),
        _ if letter.is_alphanumeric() => return Err(invalid_regex_error(pattern)),
        _ => escape_regex_char(letter),
    })
}

/// Translates a bracket expression such as `[^a-z]`. `letters` starts after the opening `[`.
/// `by_lines` selects newline-sensitive matching, and `pattern` is used only in error messages.
fn translate_bracket_expr(
    letters: &mut Peekable<Chars<'_>>,
    by_lines: bool,
    pattern: &str,
) -> Result<String> {
    let is_negated = letters.next_if_eq(&'^').is_some();

    let mut members = String::new();
    loop {
        let letter = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
        match letter {
            // A `]` in the first position is a member, not the end.
            ']' if !members.is_empty() => break,
            // `[:name:]` is a POSIX character class.
            '[' if letters.peek() == Some(&':') => {
                letters.next();
                let name: String = letters.by_ref().take_while(|letter| *letter != ']').collect();
                let class_name = name.strip_suffix(':');
                let class = POSIX_CHAR_CLASSES.iter().find(|(class, _)| Some(*class) == class_name);
                let Some((_, class_members)) = class else {
                    return Err(unsupported(format!("[:{name}] in regular expressions")));
                };
                members.push_str(class_members);
            }
            // `[.x.]` is a collating element, and `[=x=]` is an equivalence class.
            '[' if letters.peek().is_some_and(|next| ".=".contains(*next)) => {
                return Err(unsupported("collating elements in regular expressions"));
            }
            '\\' => {
                let escaped = letters.next().ok_or_else(|| invalid_regex_error(pattern))?;
                members.push_str(&translate_escape(escaped, letters, pattern)?);
            }
            // A `-` forms a range, unless it is the first or the last member.
            '-' if !members.is_empty() && letters.peek() != Some(&']') => members.push('-'),
            _ => members.push_str(&escape_regex_char(letter)),
        }
    }

    // In newline-sensitive matching, a negated expression never matches a newline.
    let negation = match (is_negated, by_lines) {
        (false, _) => "",
        (true, true) => r"^\n",
        (true, false) => "^",
    };
    Ok(format!("[{negation}{members}]"))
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

/// Implements `regexp_replace(text, pattern, replacement [, flags])`. It replaces the first match,
/// or all matches if the flag `g` is given.
fn regexp_replace<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let text = args.text(0);
    let replacement = args.text(2);
    let flags = args.text(3);
    let matches_max = if flags.contains('g') { usize::MAX } else { 1 };

    with_cached_regex(args, flags, |regex| {
        let mut out = String::new();
        let mut copied_to = 0;
        for captures in regex.all_matches(args).take(matches_max) {
            // Copy the text between the previous match and this one.
            let span = match captures.get_match() {
                Some(whole_match) => whole_match.range(),
                None => copied_to..copied_to,
            };
            out.push_str(&text[copied_to..span.start]);

            append_replacement(args, replacement, &captures, &mut out)?;
            copied_to = span.end;
        }

        ok(out + &text[copied_to..])
    })
}

/// Appends `replacement` to `out`. `\1` to `\9` stand for the groups in `captures`, `\&` for the
/// whole match, and `\\` for a backslash.
fn append_replacement(
    args: &CallArgs<'_>,
    replacement: &str,
    captures: &Captures,
    out: &mut String,
) -> Result<()> {
    let mut letters = replacement.chars().peekable();
    while let Some(letter) = letters.next() {
        let escaped = letters.next_if(|next| letter == '\\' && "123456789&\\".contains(*next));
        match escaped {
            None | Some('\\') => out.push(letter),
            Some(reference) => {
                // `\&` stands for group 0, the whole match.
                let group = reference.to_digit(10).unwrap_or(0) as usize;
                out.push_str(capture_group(args, captures, group).unwrap_or_default());
            }
        }
        args.check_size_and_cancel(out.len())?;
    }
    Ok(())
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
fn similar_to_regex<'a>(args: &'a CallArgs<'a>) -> Result<PgValue<'a>> {
    let escape = parse_escape_char_arg(args)?;
    let mut letters = args.text(0).chars();

    // The pattern must match the whole string, so the result is anchored at both ends.
    let mut out = "^(?:".to_owned();
    let mut in_brackets = false;

    while let Some(letter) = letters.next() {
        match letter {
            _ if Some(letter) == escape => match letters.next() {
                // An escaped quote marks the part of the match that `substring` returns.
                Some('"') => return Err(unsupported("markers in the pattern of SIMILAR TO")),
                Some(escaped) => out.extend(['\\', escaped]),
                None => {}
            },
            // A backslash that is not the escape character is an ordinary character.
            '\\' => out.push_str("\\\\"),
            // A bracket expression has the same syntax in both languages.
            _ if in_brackets || letter == '[' => {
                in_brackets = letter != ']';
                out.push(letter);
            }
            '%' => out.push_str(".*"),
            '_' => out.push('.'),
            '(' => out.push_str("(?:"),
            // These characters are special only in a regular expression.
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
