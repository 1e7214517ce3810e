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

    fn set_option(&mut self, name: &str, value: Option<&str>) -> Result<()> {
        let letter = || match value.map(str::as_bytes) {
            Some([letter]) => Ok(Some(char::from(*letter))),
            _ => Err(unsupported(format!("a COPY {name} that is not a single one-byte character"))),
        };
        let invalid = || {
            pg_error(
                INVALID_VALUE,
                format!("COPY {name} cannot be {}", quote_for_error(value.unwrap_or_default())),
            )
        };

        match (name, value) {
            ("format", Some("text")) => self.format = CopyOutFormat::Text,
            ("format", Some("csv")) => self.format = CopyOutFormat::Csv,
            ("format", Some("binary")) => self.format = CopyOutFormat::Binary,
            ("format", _) => return Err(invalid()),
            ("delimiter", _) => self.delimiter = letter()?,
            ("quote", _) => self.quote = letter()?,
            ("escape", _) => self.escape = letter()?,
            ("null", Some(null)) => self.null = Some(null.to_owned()),
            ("header", _) => {
                self.header = value.map_or(Some(true), parse_bool).ok_or_else(invalid)?
            }
            ("encoding", Some(name))
                if ["utf8", "utf-8"].contains(&name.to_lowercase().as_str()) => {}
            ("encoding", _) => return Err(unsupported("encodings other than UTF8")),
            _ => {
                return Err(pg_error(
                    SYNTAX_ERROR,
                    format!("COPY option {} not recognized", quote_for_error(name)),
                ));
            }
        }

        Ok(())
    }

    /// Refuses options whose output could not be read back.
    fn validate(self) -> Result<Self> {
        let (delimiter, null) = self.delimiter_and_null();
        let is_csv = self.format == CopyOutFormat::Csv;
        if !is_csv && (self.quote.or(self.escape).is_some() || self.forced.is_some()) {
            return Err(unsupported("QUOTE, ESCAPE and FORCE_QUOTE in formats other than CSV"));
        }
        if self.format == CopyOutFormat::Binary
            && (self.header || self.delimiter.is_some() || self.null.is_some())
        {
            return Err(unsupported("HEADER, DELIMITER and NULL in the binary format"));
        }

        let is_escape = delimiter.is_ascii_lowercase()
            || delimiter.is_ascii_digit()
            || "\\.".contains(delimiter);
        let is_taken = if is_csv {
            delimiter == self.quote_char() || null.contains(self.quote_char())
        } else {
            is_escape
        };
        if is_taken || "\r\n".contains(delimiter) || null.contains(['\r', '\n', delimiter]) {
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

/// Sends all rows and returns their number.
pub(super) async fn send_rows(
    rows: &mut ResultRows,
    style: &CopyOutOptions,
    zone: PgTimeZone,
    caller: &mut SessionConnection,
) -> Result<u64> {
    let names: Vec<Option<String>> =
        rows.columns.iter().map(|(name, _)| Some(name.clone())).collect();
    for forced_name in style.forced.iter().flatten() {
        if !names.iter().flatten().any(|name| name == forced_name) {
            let message = format!("column {} does not exist", quote_for_error(forced_name));
            return Err(pg_error(UNDEFINED_COLUMN, message));
        }
    }

    // An empty list stands for all columns.
    let is_forced = |name: &String| {
        style.forced.as_ref().is_some_and(|forced| forced.is_empty() || forced.contains(name))
    };
    let forced: Vec<bool> = names.iter().flatten().map(is_forced).collect();

    let is_binary = style.format == CopyOutFormat::Binary;
    let column_formats = vec![is_binary.into(); names.len()];
    let response = CopyOutResponse::new(is_binary.into(), names.len() as i16, column_formats);
    let begin = PgWireBackendMessage::CopyOutResponse(response);
    caller.queue_report_and_get_stream().queue_message(&begin);
    if style.header {
        let line = style.format_line(&names, &[]);
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, line.as_bytes());
    }

    // Drivers expect the binary header in the same message as the first row.
    let (binary_header, binary_trailer) = BINARY_HEADER_AND_TRAILER;
    let mut body = BytesMut::new();
    if is_binary {
        body.extend_from_slice(binary_header);
    }

    let mut count = 0;
    let binary_formats = FormatCodes(vec![1]);
    while let Some(row) = rows.advance_to_next_row(zone, caller).await? {
        if is_binary {
            rows.write_data_row(row, &binary_formats, &mut body)?;
        } else {
            let fields = rows.row_as_text(row)?;
            body.extend_from_slice(style.format_line(&fields, &forced).as_bytes());
        }
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, &body);
        caller.queue_report_and_get_stream().flush_if_full().await?;
        body.clear();
        count += 1;
    }

    if is_binary {
        body.extend_from_slice(binary_trailer);
        caller.queue_report_and_get_stream().queue_raw_message(COPY_DATA_TYPE, &body);
    }
    let done = PgWireBackendMessage::CopyDone(CopyDone::new());
    caller.queue_report_and_get_stream().queue_message(&done);
    Ok(count)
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
