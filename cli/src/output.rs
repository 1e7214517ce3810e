//! Prints command output as tables for people or as JSON for programs. Both come from the same
//! rows.

use std::io::{self, ErrorKind, IsTerminal, Write};

use comfy_table::{ContentArrangement, Table, presets};
use serde_json::Value;
use time::OffsetDateTime;

/// Prints a line on standard output like `println!`, but through [`print_line`].
macro_rules! say {
    ($($text:tt)*) => { $crate::output::print_line(&format!($($text)*)) };
}
pub(crate) use say;

/// Prints a line on standard output, escaped by [`escape_unprintable`]. Exits with 0 if the reader has
/// closed the pipe (`… | head`), and with 1 on any other write error.
pub(crate) fn print_line(text: &str) {
    match writeln!(io::stdout(), "{}", escape_unprintable(text)) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => {
            eprintln!("could not write to standard output: {error}");
            std::process::exit(1);
        }
    }
}

/// Prints a note on standard error.
pub(crate) fn print_note(text: &str) {
    eprintln!("{}", escape_unprintable(text));
}

/// Asks a question if standard input is a terminal. Returns true if the answer is yes, or if nobody can answer.
pub(crate) fn confirm(question: &str) -> bool {
    if !io::stdin().is_terminal() {
        return true;
    }
    eprint!("\n{question} [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok()
        && matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

/// A progress reporter that prints at most one line every five seconds.
pub(crate) struct ProgressReporter(std::cell::Cell<std::time::Instant>);

impl ProgressReporter {
    const SAID_EVERY: std::time::Duration = std::time::Duration::from_secs(5);

    pub(crate) fn new() -> Self {
        Self(std::time::Instant::now().into())
    }

    pub(crate) fn report(&self, what: &str, done: u64, all: u64) {
        self.note(&format!("{what} {done} of {all}"));
    }

    /// Prints `text`, unless something was printed a moment ago.
    pub(crate) fn note(&self, text: &str) {
        if self.0.get().elapsed() >= Self::SAID_EVERY {
            self.0.set(std::time::Instant::now());
            print_note(text);
        }
    }
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    /// Tables and sentences, for people.
    Table,
    /// One JSON document, for programs.
    Json,
}

/// The longest cell of a table, in characters; longer ones end in an ellipsis.
pub(crate) const CELL_CHARS_MAX: usize = 72;

/// Prints `rows` (JSON objects) as JSON, or as a table of `columns` (title, key). An empty table is
/// replaced by the message `none`.
pub(crate) fn print_rows(
    format: OutputFormat,
    columns: &[(&str, &str)],
    rows: &[Value],
    none: &str,
) {
    match format {
        OutputFormat::Json => print_json(&Value::Array(rows.to_vec())),
        OutputFormat::Table if rows.is_empty() => say!("{none}"),
        OutputFormat::Table => say!("{}", render_table(columns, rows)),
    }
}

/// Like [`print_rows`], but wraps long cells instead of truncating them. Use it for anything that a
/// reader confirms.
pub(crate) fn print_rows_wrapped(
    format: OutputFormat,
    columns: &[(&str, &str)],
    all: &[Value],
    none: &str,
) {
    match format {
        OutputFormat::Table if !all.is_empty() => {
            say!("{}", render_table_with_formatter(columns, all, format_inline))
        }
        _ => print_rows(format, columns, all, none),
    }
}

/// Prints one object: as JSON, or as `title  value` lines of the `fields` that are not empty.
pub(crate) fn print_object(format: OutputFormat, fields: &[(&str, &str)], value: &Value) {
    match format {
        OutputFormat::Json => print_json(value),
        OutputFormat::Table => say!("{}", render_fields(fields, value)),
    }
}

/// Prints a short sentence for people, or `value` for programs.
pub(crate) fn print_result(format: OutputFormat, text: &str, value: &Value) {
    match format {
        OutputFormat::Json => print_json(value),
        OutputFormat::Table => say!("{text}"),
    }
}

/// Prints a JSON document.
pub(crate) fn print_json(value: &Value) {
    let pretty = serde_json::to_string_pretty(value).unwrap_or_else(|_| value.to_string());
    print_line(&escape_hidden_json_chars(&pretty));
}

/// Prints a JSON document in one line.
pub(crate) fn print_json_line(value: &Value) {
    print_line(&escape_hidden_json_chars(&value.to_string()));
}

/// Replaces characters that a terminal might hide or interpret with JSON `\u` escapes.
fn escape_hidden_json_chars(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for c in text.chars() {
        if c == '\n' || is_safe_to_print(c) {
            plain.push(c);
        } else {
            plain.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}")));
        }
    }
    plain
}

/// Renders a table that is no wider than the terminal. Line breaks in cells are removed, so that a
/// cell cannot forge a row.
pub(crate) fn render_grid(titles: &[&str], cells: Vec<Vec<String>>) -> String {
    // The first column is enough to tell rows apart, so omit the lines between them.
    let style = presets::UTF8_HORIZONTAL_ONLY.row_separator(comfy_table::LineStyle::none());

    let mut table = Table::new();
    table.load_style(style).set_content_arrangement(ContentArrangement::Dynamic).set_header(titles);
    for row in cells {
        table.add_row(row.iter().map(|cell| collapse_to_one_line(cell)));
    }
    table.to_string()
}

fn render_table(columns: &[(&str, &str)], rows: &[Value]) -> String {
    render_table_with_formatter(columns, rows, truncated_cell)
}

fn render_table_with_formatter(
    columns: &[(&str, &str)],
    rows: &[Value],
    cell: fn(Option<&Value>) -> String,
) -> String {
    let titles: Vec<&str> = columns.iter().map(|(title, _)| *title).collect();
    let cells = rows
        .iter()
        .map(|row| columns.iter().map(|(_, key)| cell(row.get(*key))).collect())
        .collect();
    render_grid(&titles, cells)
}

fn render_fields(fields: &[(&str, &str)], value: &Value) -> String {
    let shown: Vec<(&str, String)> = fields
        .iter()
        .map(|(title, key)| (*title, format_json_for_display(value.get(*key))))
        .filter(|(_, text)| !text.is_empty())
        .collect();
    let width = shown.iter().map(|(title, _)| title.len()).max().unwrap_or(0);
    let indent = format!("\n{:width$}  ", "");
    let line =
        |(title, text): &(&str, String)| format!("{title:width$}  {}", text.replace('\n', &indent));
    shown.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn truncated_cell(value: Option<&Value>) -> String {
    let text = format_inline(value);
    if text.chars().count() <= CELL_CHARS_MAX {
        return text;
    }
    let mut short: String = text.chars().take(CELL_CHARS_MAX - 1).collect();
    short.push('…');
    short
}

/// Formats a JSON value for people.
pub(crate) fn format_json_for_display(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => escape_unprintable(text),
        Some(Value::Bool(true)) => "yes".to_owned(),
        Some(Value::Bool(false)) => "no".to_owned(),
        Some(Value::Array(items)) => items
            .iter()
            .map(|item| format_json_for_display(Some(item)))
            .collect::<Vec<_>>()
            .join(", "),
        // Print an estimate of 4001 rows as `4001`, not `4001.0`.
        Some(Value::Number(number)) => match number.as_f64() {
            Some(float) if number.is_f64() => float.to_string(),
            _ => number.to_string(),
        },
        Some(other) => other.to_string(),
    }
}

/// Formats a JSON value on one line. Runs of whitespace are collapsed, so that padding cannot
/// imitate a new line.
pub(crate) fn format_inline(value: Option<&Value>) -> String {
    collapse_to_one_line(&format_json_for_display(value))
}

fn collapse_to_one_line(text: &str) -> String {
    escape_unprintable(text).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Truncates `text` to the terminal's width, if there is a terminal. A wrapped line could be
/// mistaken for a separate record.
pub(crate) fn truncate_to_terminal(text: &str) -> String {
    let width = Table::new().width().map_or(usize::MAX, usize::from);
    truncate_to_width(text, width)
}

fn truncate_to_width(text: &str, width: usize) -> String {
    let mut left = width;
    // Assume that every non-ASCII character is two columns wide, as some are.
    let fits = |c: &char| {
        let columns = if c.is_ascii() { 1 } else { 2 };
        left = left.saturating_sub(columns);
        left > 0
    };
    let mut short: String = text.chars().take_while(fits).collect();
    if short.len() < text.len() {
        short.push('…');
    }
    short
}

/// Escapes control and invisible characters, so that approvers and auditors see exactly what the
/// text contains. All output passes through this function.
pub(crate) fn escape_unprintable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_safe_to_print(c) || matches!(c, '\n' | '\t') {
            out.push(c);
        } else {
            out.extend(c.escape_unicode());
        }
    }
    out
}

/// Returns true if a terminal shows `c` visibly and in place: printable ASCII, and visible letters,
/// marks, numbers, punctuation and symbols of other scripts.
fn is_safe_to_print(c: char) -> bool {
    writ_model::text::is_visible(c) && !writ_model::text::is_invisible_char(c)
}

/// Formats microseconds since the Unix epoch as `2026-11-21 07:10:09Z`. Returns an empty string for
/// 0.
pub(crate) fn format_time(micros: i64) -> String {
    if micros == 0 {
        return String::new();
    }
    let Ok(at) = OffsetDateTime::from_unix_timestamp_nanos(i128::from(micros) * 1_000) else {
        return micros.to_string();
    };
    let date = at.date();
    let (hour, minute, second) = at.to_hms();
    format!("{date} {hour:02}:{minute:02}:{second:02}Z")
}

/// Returns the current time in microseconds since the Unix epoch. The CLI is a composition root, so
/// it may read the clock.
pub(crate) fn now_micros() -> i64 {
    let nanos = OffsetDateTime::now_utc().unix_timestamp_nanos();
    i64::try_from(nanos / 1_000).unwrap_or(i64::MAX)
}

/// Formats `at` relative to `now`, both in microseconds: `in 4 min 10 s`, `now` or `12 s ago`.
pub(crate) fn format_relative(at: i64, now: i64) -> String {
    let seconds = at.saturating_sub(now) / 1_000_000;
    let size = format_seconds(seconds.unsigned_abs());
    match seconds {
        0 => "now".to_owned(),
        ..0 => format!("{size} ago"),
        _ => format!("in {size}"),
    }
}

/// Formats a past time from a clock that may be ahead of ours: `now` or `12 s ago`. Returns an
/// empty string for 0, which means never.
pub(crate) fn format_ago(at: i64, now: i64) -> String {
    if at == 0 { String::new() } else { format_relative(at.min(now), now) }
}

/// Formats a duration given in milliseconds, such as `1 h 0 min`.
pub(crate) fn format_duration(ms: u64) -> String {
    format_seconds(ms / 1_000)
}

/// Formats the time elapsed from `at` to `now`, both in microseconds.
pub(crate) fn format_elapsed(at: i64, now: i64) -> String {
    format_seconds(u64::try_from(now.saturating_sub(at) / 1_000_000).unwrap_or(0))
}

fn format_seconds(seconds: u64) -> String {
    match (seconds / 3_600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s} s"),
        (0, m, s) => format!("{m} min {s} s"),
        (h, m, _) => format!("{h} h {m} min"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_table_shows_the_chosen_columns_and_shortens_cells() {
        let shown = render_table(
            &[("ID", "id"), ("TEXT", "text")],
            &[json!({"id": 7, "text": "x".repeat(99)})],
        );
        assert!(shown.contains("ID") && shown.contains('7') && shown.contains('…'), "{shown}");
        assert!(!shown.contains(&"x".repeat(CELL_CHARS_MAX)), "{shown}");
    }

    #[test]
    fn fields_are_aligned_and_empty_ones_are_omitted() {
        let value = json!({"a": "1\n2", "b": "", "c": [true, null]});
        assert_eq!(
            render_fields(&[("Long", "a"), ("B", "b"), ("C", "c")], &value),
            "Long  1\n      2\nC     yes, "
        );
    }

    #[test]
    fn control_and_invisible_characters_are_escaped() {
        assert_eq!(escape_unprintable("a\u{202e}b\u{1b}[2J"), "a\\u{202e}b\\u{1b}[2J");
        for harmless in ["plain ✓\n", "é e\u{301} ß 日本語 हिन्दी עִבְרִית ไทย 🙂 │ …", "\\ \" ' `\t"]
        {
            assert_eq!(escape_unprintable(harmless), harmless);
        }
        let hidden = "\u{9b}\u{85}\u{ad}\u{61c}\u{200b}\u{2028}\u{2029}\u{2066}\u{feff}\u{3164}\u{e0041}\u{a0}\r\0\u{7f}";
        for c in hidden.chars() {
            assert_eq!(escape_unprintable(&c.to_string()), c.escape_unicode().to_string());
            let json = escape_hidden_json_chars(&json!({ "a": c.to_string() }).to_string());
            assert!(json.chars().all(|c| matches!(c, ' '..='~')), "{json}");
            let read: Value = serde_json::from_str(&json).expect("it is JSON");
            assert_eq!(read["a"], c.to_string());
        }
    }

    #[test]
    fn newlines_and_padding_in_a_cell_cannot_forge_a_row() {
        let cells = vec![vec!["x\nuser:dbora 1 ok".to_owned(), format!("a{}b", " ".repeat(200))]];
        let shown = render_grid(&["WHO", "WHAT"], cells);
        assert!(shown.contains(" x user:dbora 1 ok ") && shown.contains(" a b"), "{shown}");
        assert_eq!(format_inline(Some(&json!("SELECT 1\n\t  -- \r x"))), "SELECT 1 -- \\u{d} x");
        assert_eq!(
            (truncate_to_width("SELECT 1", 9).as_str(), truncate_to_width("SELECT 1", 8).as_str()),
            ("SELECT 1", "SELECT …")
        );
        assert_eq!(truncate_to_width("日本語", 5), "日本…");
    }

    #[test]
    fn times_are_formatted_as_utc_or_relative_to_now() {
        assert_eq!(format_time(1_700_000_000_000_000), "2023-11-14 22:13:20Z");
        assert_eq!(format_relative(250_000_000, 0), "in 4 min 10 s");
        assert_eq!(format_relative(0, 12_000_000), "12 s ago");
        assert_eq!(format_relative(999_999, 0), "now");
        assert_eq!(format_ago(5_000_000, 1_000_000), "now", "another machine's clock");
        assert_eq!(format_ago(1_000_000, 13_000_000), "12 s ago");
        assert_eq!(format_ago(0, 13_000_000), "", "never");
    }

    #[test]
    fn whole_numbers_have_no_fraction() {
        for (value, shown) in [(json!(4001.0), "4001"), (json!(0.5), "0.5"), (json!(7), "7")] {
            assert_eq!(format_json_for_display(Some(&value)), shown);
        }
    }
}
