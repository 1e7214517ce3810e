//! `COPY (SELECT …) TO STDOUT` in PostgreSQL's text, CSV and binary formats. psql's `\copy` and
//! drivers use it for large results.

use bytes::BytesMut;
use datafusion::error::Result;
use datafusion::sql::sqlparser::tokenizer::Token;
use pgwire::messages::PgWireBackendMessage;
use pgwire::messages::copy::{CopyDone, CopyOutResponse};
use serde::{Deserialize, Serialize};
use writ_lake_pg_dialect::error::{INVALID_VALUE, pg_error, quote_for_error, unsupported};
use writ_lake_pg_dialect::values::PgTimeZone;
use writ_lake_pg_dialect::values::text::parse_bool;
use writ_model::sqlstate::{SYNTAX_ERROR, UNDEFINED_COLUMN};

use super::commands::CommandParser;
use super::rows::{FormatCodes, ResultRows};
use super::runner::SessionConnection;

/// The type byte of `CopyData`.
const COPY_DATA_TYPE: u8 = b'd';
/// The header of the binary format (signature, no flags, no extension) and its trailer.
const BINARY_HEADER_AND_TRAILER: (&[u8], &[u8]) =
    (b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", b"\xff\xff");

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
enum CopyOutFormat {
    #[default]
    Text,
    Csv,
    Binary,
}

/// The options of a `COPY` statement.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct CopyOutOptions {
    format: CopyOutFormat,
    delimiter: Option<char>,
    null: Option<String>,
    quote: Option<char>,
    escape: Option<char>,
    header: bool,
    /// The `FORCE_QUOTE` columns. An empty list means all columns.
    forced: Option<Vec<String>>,
}

impl CopyOutOptions {
    /// Parses the options, in either the parenthesized or the legacy syntax.
    pub(super) fn parse(words: &mut CommandParser<'_>) -> Result<Self> {
        let mut style = Self::default();
        if words.eat_token(&Token::LParen) {
            words.parse_list_and_closing_paren(|words| match words.parse_name()?.as_str() {
                "force_quote" => style.parse_force_quote(words),
                name => style.set_option(name, words.parse_option_value()?.as_deref()),
            })?;
        }
        while let Ok(name) = words.parse_name() {
            match name.as_str() {
                "csv" | "binary" => style.set_option("format", Some(&name))?,
                "header" => style.header = true,
                "force" if words.eat_keywords("quote") => style.parse_force_quote(words)?,
                _ => {
                    words.eat_keywords("as");
                    style.set_option(&name, Some(&words.parse_value()?))?;
                }
            }
        }
        style.validate()
    }

    fn parse_force_quote(&mut self, words: &mut CommandParser<'_>) -> Result<()> {
        self.forced = Some(match words.eat_token(&Token::Mul) {
            true => Vec::new(),
            false if words.eat_token(&Token::LParen) => {
                words.parse_list_and_closing_paren(CommandParser::parse_name)?
            }
            false => words.parse_list(CommandParser::parse_name)?,
        });
        Ok(())
    }

    /// Sets one `COPY` option. `value` is `None` if the option was given without one.
    fn set_option(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let invalid = || {
            let quoted = quote_for_error(value.unwrap_or_default());
            pg_error(INVALID_VALUE, format!("COPY {name} cannot be {quoted}"))
        };

        match (name, value) {
            ("format", Some("text")) => self.format = CopyOutFormat::Text,
            ("format", Some("csv")) => self.format = CopyOutFormat::Csv,
            ("format", Some("binary")) => self.format = CopyOutFormat::Binary,
            ("format", _) => return Err(invalid()),
            ("delimiter", _) => self.delimiter = Some(Self::one_byte_character(name, value)?),
            ("quote", _) => self.quote = Some(Self::one_byte_character(name, value)?),
            ("escape", _) => self.escape = Some(Self::one_byte_character(name, value)?),
            ("null", Some(null)) => self.null = Some(null.to_owned()),
            ("header", None) => self.header = true,
            ("header", Some(word)) => self.header = parse_bool(word).ok_or_else(invalid)?,
            // The output is always UTF-8, so asking for it changes nothing.
            ("encoding", Some(encoding))
                if ["utf8", "utf-8"].contains(&encoding.to_lowercase().as_str()) => {}
            ("encoding", _) => return Err(unsupported("encodings other than UTF8")),
            _ => {
                let message = format!("COPY option {} not recognized", quote_for_error(name));
                return Err(pg_error(SYNTAX_ERROR, message));
            }
        }

        Ok(())
    }

    /// Returns the value of the option `name`, which must be a single one-byte character.
    fn one_byte_character(name: &str, value: Option<&str>) -> Result<char> {
        match value.map(str::as_bytes) {
            Some([byte]) => Ok(char::from(*byte)),
            _ => Err(unsupported(format!("a COPY {name} that is not a single one-byte character"))),
        }
    }

    /// Refuses options whose output could not be read back.
    fn validate(self) -> Result<Self> {
        let is_csv = self.format == CopyOutFormat::Csv;
        let has_csv_options =
            self.quote.is_some() || self.escape.is_some() || self.forced.is_some();
        if has_csv_options && !is_csv {
            return Err(unsupported("QUOTE, ESCAPE and FORCE_QUOTE in formats other than CSV"));
        }

        let has_text_options = self.header || self.delimiter.is_some() || self.null.is_some();
        if has_text_options && self.format == CopyOutFormat::Binary {
            return Err(unsupported("HEADER, DELIMITER and NULL in the binary format"));
        }

        // A reader must be able to tell the delimiter and the NULL string from all other syntax.
        let (delimiter, null) = self.delimiter_and_null();
        let conflicts_with_escaping = if is_csv {
            delimiter == self.quote_char() || null.contains(self.quote_char())
        } else {
            // In the text format, these characters are reserved for escape sequences.
            delimiter.is_ascii_lowercase()
                || delimiter.is_ascii_digit()
                || "\\.".contains(delimiter)
        };
        let delimiter_ends_line = "\r\n".contains(delimiter);
        let null_contains_separator = null.contains(['\r', '\n', delimiter]);
        if conflicts_with_escaping || delimiter_ends_line || null_contains_separator {
            return Err(pg_error(
                INVALID_VALUE,
                "the COPY delimiter, quote and NULL string must not conflict with each other, with escape sequences or with line endings",
            ));
        }

        Ok(self)
    }

    /// Returns the delimiter and the NULL string.
    fn delimiter_and_null(&self) -> (char, &str) {
        let (delimiter, null) =
            if self.format == CopyOutFormat::Csv { (',', "") } else { ('\t', "\\N") };
        (self.delimiter.unwrap_or(delimiter), self.null.as_deref().unwrap_or(null))
    }

    fn quote_char(&self) -> char {
        self.quote.unwrap_or('"')
    }

    /// Formats one line. `None` is NULL. `forced` marks the columns that are always quoted.
    fn format_line(&self, values: &[Option<String>], forced: &[bool]) -> String {
        let (delimiter, null) = self.delimiter_and_null();
        let mut line = String::new();
        for (at, value) in values.iter().enumerate() {
            line.extend((at > 0).then_some(delimiter));
            match value {
                None => line.push_str(null),
                // `\.` alone on a line would mark the end of the data.
                Some(value) if self.format == CopyOutFormat::Csv => {
                    self.write_csv_field(
                        value,
                        forced.get(at) == Some(&true) || value == "\\." && values.len() == 1,
                        &mut line,
                    );
                }
                Some(value) => write_escaped_field(value, delimiter, &mut line),
            }
        }
        line + "\n"
    }

    fn write_csv_field(&self, value: &str, is_forced: bool, line: &mut String) {
        let (delimiter, null) = self.delimiter_and_null();
        let special = |c| c == delimiter || c == self.quote_char() || c == '\n' || c == '\r';
        if !is_forced && value != null && !value.contains(special) {
            return line.push_str(value);
        }
        let escape = self.escape.unwrap_or(self.quote_char());
        line.push(self.quote_char());
        for letter in value.chars() {
            if letter == self.quote_char() || letter == escape {
                line.push(escape);
            }
            line.push(letter);
        }
        line.push(self.quote_char());
    }
}

fn write_escaped_field(value: &str, delimiter: char, line: &mut String) {
    for letter in value.chars() {
        match letter {
            '\\' => line.push_str("\\\\"),
            '\n' => line.push_str("\\n"),
            '\r' => line.push_str("\\r"),
            '\t' => line.push_str("\\t"),
            '\u{8}' => line.push_str("\\b"),
            '\u{b}' => line.push_str("\\v"),
            '\u{c}' => line.push_str("\\f"),
            other => {
                if other == delimiter {
                    line.push('\\');
                }
                line.push(other);
            }
        }
    }
}

/// Sends all rows as the output of `COPY`, and returns their number.
pub(super) async fn send_rows(
    rows: &mut ResultRows,
    options: &CopyOutOptions,
    zone: PgTimeZone,
    caller: &mut SessionConnection,
) -> Result<u64> {
    let names: Vec<Option<String>> =
        rows.columns.iter().map(|(name, _)| Some(name.clone())).collect();
    let force_quote = force_quote_flags(options, &names)?;

    // Announce the format, and send the column names if the client asked for them.
    let is_binary = options.format == CopyOutFormat::Binary;
    let column_formats = vec![is_binary.into(); names.len()];
    let response = CopyOutResponse::new(is_binary.into(), names.len() as i16, column_formats);
    let begin = PgWireBackendMessage::CopyOutResponse(response);
    caller.queue_report_and_get_stream().queue_message(&begin);
    if options.header {
        let line = options.format_line(&names, &[]);
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, line.as_bytes());
    }

    let count = if is_binary {
        send_binary_rows(rows, zone, caller).await?
    } else {
        send_text_rows(rows, options, &force_quote, zone, caller).await?
    };

    let done = PgWireBackendMessage::CopyDone(CopyDone::new());
    caller.queue_report_and_get_stream().queue_message(&done);
    Ok(count)
}

/// Sends each row as one line of text or CSV in a `CopyData` message, and returns their number.
async fn send_text_rows(
    rows: &mut ResultRows,
    options: &CopyOutOptions,
    force_quote: &[bool],
    zone: PgTimeZone,
    caller: &mut SessionConnection,
) -> Result<u64> {
    let mut count = 0;
    while let Some(row) = rows.advance_to_next_row(zone, caller).await? {
        let line = options.format_line(&rows.row_as_text(row)?, force_quote);
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, line.as_bytes());
        drop(line);
        caller.queue_report_and_get_stream().flush_if_full().await?;
        count += 1;
    }
    Ok(count)
}

/// Sends each row in the binary format in a `CopyData` message, and returns their number.
async fn send_binary_rows(
    rows: &mut ResultRows,
    zone: PgTimeZone,
    caller: &mut SessionConnection,
) -> Result<u64> {
    // Drivers expect the header in the same message as the first row.
    let (header, trailer) = BINARY_HEADER_AND_TRAILER;
    let mut body = BytesMut::new();
    body.extend_from_slice(header);

    let mut count = 0;
    let binary_format_code = 1;
    let formats = FormatCodes(vec![binary_format_code]);
    while let Some(row) = rows.advance_to_next_row(zone, caller).await? {
        rows.write_data_row(row, &formats, &mut body)?;
        // If the query has read the lake, the notice for the audit log must precede its rows.
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, &body);
        caller.queue_report_and_get_stream().flush_if_full().await?;
        body.clear();
        count += 1;
    }

    // If there were no rows, the header is still in `body` and goes out with the trailer.
    body.extend_from_slice(trailer);
    caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, &body);
    Ok(count)
}

/// Returns whether `FORCE_QUOTE` applies to each column. Fails if it names an unknown column.
fn force_quote_flags(options: &CopyOutOptions, names: &[Option<String>]) -> Result<Vec<bool>> {
    for forced_name in options.forced.iter().flatten() {
        if !names.iter().flatten().any(|name| name == forced_name) {
            let message = format!("column {} does not exist", quote_for_error(forced_name));
            return Err(pg_error(UNDEFINED_COLUMN, message));
        }
    }

    // An empty list stands for all columns.
    let is_forced = |name: &String| {
        options.forced.as_ref().is_some_and(|forced| forced.is_empty() || forced.contains(name))
    };
    Ok(names.iter().flatten().map(is_forced).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_text_and_csv_lines_match_postgresql() {
        let values = [Some("a,b"), None, Some(""), Some("\"x\"\n"), Some("t\tab\\"), Some("\\.")];
        let line = |style: CopyOutOptions| {
            style.format_line(&values.map(|value| value.map(str::to_owned)), &[])
        };
        assert_eq!(line(CopyOutOptions::default()), "a,b\t\\N\t\t\"x\"\\n\tt\\tab\\\\\t\\\\.\n");
        let csv = CopyOutOptions { format: CopyOutFormat::Csv, ..CopyOutOptions::default() };
        assert_eq!(csv.format_line(&[Some("\\.".to_owned())], &[]), "\"\\.\"\n");
        assert_eq!(line(csv.clone()), "\"a,b\",,\"\",\"\"\"x\"\"\n\",t\tab\\,\\.\n");
        let other = CopyOutOptions { delimiter: Some(';'), null: Some("NULL".into()), ..csv };
        assert_eq!(line(other), "a,b;NULL;;\"\"\"x\"\"\n\";t\tab\\;\\.\n");
    }
}
