//! `COPY (SELECT …) TO STDOUT`, as psql's `\copy` and drivers take large answers: text or CSV, written as PostgreSQL writes them.

use std::sync::Arc;

use bytes::Bytes;
use datafusion::common::{DFSchema, DFSchemaRef};
use datafusion::prelude::SessionContext;
use datafusion::sql::sqlparser::ast::{
    CopyLegacyCsvOption, CopyLegacyOption, CopyOption, CopySource, Statement,
};
use datafusion_postgres::arrow_pg::datatypes::df;
use datafusion_postgres::hooks::HookClient;
use datafusion_postgres::pgwire::api::portal::Format;
use datafusion_postgres::pgwire::api::results::{CopyResponse, Response};
use datafusion_postgres::pgwire::error::{ErrorInfo, PgWireError, PgWireResult};
use datafusion_postgres::pgwire::messages::copy::CopyData;
use datafusion_postgres::pgwire::messages::data::DataRow;
use futures::StreamExt;
use writ_model::sqlstate::NOT_SUPPORTED;

use super::hooks::{Answer, Hook, Run};

/// The length of NULL.
const NULL: [u8; 4] = (-1_i32).to_be_bytes();

/// How rows are written.
#[derive(Debug, Clone, PartialEq)]
struct Style {
    csv: bool,
    delimiter: Option<char>,
    null: Option<String>,
    quote: char,
    escape: Option<char>,
    header: bool,
}

impl Default for Style {
    fn default() -> Self {
        Self { csv: false, delimiter: None, null: None, quote: '"', escape: None, header: false }
    }
}

fn refused(text: String) -> PgWireError {
    PgWireError::UserError(Box::new(ErrorInfo::new("ERROR".into(), NOT_SUPPORTED.0.into(), text)))
}

impl Style {
    fn read(options: &[CopyOption], legacy: &[CopyLegacyOption]) -> PgWireResult<Self> {
        let mut style = Self::default();
        for option in options {
            match option {
                CopyOption::Format(name) if name.value.eq_ignore_ascii_case("csv") => {
                    style.csv = true
                }
                CopyOption::Format(name) if name.value.eq_ignore_ascii_case("text") => {}
                CopyOption::Delimiter(delimiter) => style.delimiter = Some(*delimiter),
                CopyOption::Null(null) => style.null = Some(null.clone()),
                CopyOption::Header(header) => style.header = *header,
                CopyOption::Quote(quote) => style.quote = *quote,
                CopyOption::Escape(escape) => style.escape = Some(*escape),
                CopyOption::Encoding(name) if is_utf8(name) => {}
                other => return Err(refused(format!("the lake does not know COPY with {other}"))),
            }
        }
        for option in legacy {
            match option {
                CopyLegacyOption::Csv(options) => {
                    style.csv = true;
                    options.iter().try_for_each(|option| style.take_csv(option))?;
                }
                CopyLegacyOption::Header => style.header = true,
                CopyLegacyOption::Delimiter(delimiter) => style.delimiter = Some(*delimiter),
                CopyLegacyOption::Null(null) => style.null = Some(null.clone()),
                other => return Err(refused(format!("the lake does not know COPY with {other}"))),
            }
        }
        Ok(style)
    }

    fn take_csv(&mut self, option: &CopyLegacyCsvOption) -> PgWireResult<()> {
        match option {
            CopyLegacyCsvOption::Header => self.header = true,
            CopyLegacyCsvOption::Quote(quote) => self.quote = *quote,
            CopyLegacyCsvOption::Escape(escape) => self.escape = Some(*escape),
            other => return Err(refused(format!("the lake does not know COPY with {other}"))),
        }
        Ok(())
    }

    /// One line with these values; `None` is NULL.
    fn line(&self, values: &[Option<&str>]) -> String {
        let delimiter = self.delimiter.unwrap_or(if self.csv { ',' } else { '\t' });
        let null = self.null.as_deref().unwrap_or(if self.csv { "" } else { "\\N" });
        let mut line = String::new();
        for (at, value) in values.iter().enumerate() {
            if at > 0 {
                line.push(delimiter);
            }
            match value {
                None => line.push_str(null),
                // Alone in its line it would be the end.
                Some("\\.") if self.csv && values.len() == 1 => line.push_str("\"\\.\""),
                Some(value) if self.csv => self.quoted(value, delimiter, null, &mut line),
                Some(value) => escaped(value, delimiter, &mut line),
            }
        }
        line.push('\n');
        line
    }

    fn quoted(&self, value: &str, delimiter: char, null: &str, line: &mut String) {
        let special = |c| c == delimiter || c == self.quote || c == '\n' || c == '\r';
        if value != null && !value.contains(special) {
            return line.push_str(value);
        }
        let escape = self.escape.unwrap_or(self.quote);
        line.push(self.quote);
        for letter in value.chars() {
            if letter == self.quote || letter == escape {
                line.push(escape);
            }
            line.push(letter);
        }
        line.push(self.quote);
    }
}

fn is_utf8(name: &str) -> bool {
    matches!(name.to_lowercase().as_str(), "utf8" | "utf-8")
}

fn escaped(value: &str, delimiter: char, line: &mut String) {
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

/// The values of a row as they are sent: each with its length before it.
fn values(row: &DataRow) -> Vec<Option<&str>> {
    let (mut rest, mut values) = (&row.data[..], Vec::new());
    while let Some((length, after)) = rest.split_first_chunk::<4>() {
        let length =
            if *length == NULL { None } else { Some(u32::from_be_bytes(*length) as usize) };
        let (value, after) = after.split_at_checked(length.unwrap_or(0)).unwrap_or((after, &[]));
        values.push(length.map(|_| std::str::from_utf8(value).unwrap_or_default()));
        rest = after;
    }
    values
}

/// Answers COPY to the client. Whether it only reads was asked before.
#[derive(Debug)]
pub(super) struct CopyOut;

async fn copy(statement: &Statement, context: &SessionContext) -> Option<PgWireResult<Response>> {
    let Statement::Copy { source, options, legacy_options, .. } = statement else { return None };
    let query = match source {
        CopySource::Query(query) => query.to_string(),
        CopySource::Table { table_name, columns } if columns.is_empty() => {
            format!("SELECT * FROM {table_name}")
        }
        CopySource::Table { table_name, columns } => {
            let columns: Vec<String> = columns.iter().map(ToString::to_string).collect();
            format!("SELECT {} FROM {table_name}", columns.join(", "))
        }
    };
    let run = async {
        let style = Style::read(options, legacy_options)?;
        let frame = context.sql(&query).await.map_err(|e| PgWireError::ApiError(e.into()))?;
        let answer = df::encode_dataframe(frame, &Format::UnifiedText, None).await?;
        let names: Vec<&str> = answer.row_schema.iter().map(|field| field.name()).collect();
        let header =
            style.header.then(|| style.line(&names.into_iter().map(Some).collect::<Vec<_>>()));
        let columns = answer.row_schema.len();
        let rows = answer.data_rows.map(move |row| Ok(style.line(&values(&row?))));
        let lines = futures::stream::iter(header.map(Ok)).chain(rows);
        let lines = lines.map(|line: PgWireResult<String>| Ok(CopyData::new(Bytes::from(line?))));
        Ok(Response::CopyOut(CopyResponse::new(0, columns, lines)))
    };
    Some(run.await)
}

impl Hook for CopyOut {
    fn describe(&self, statement: &Statement) -> Option<PgWireResult<DFSchemaRef>> {
        matches!(statement, Statement::Copy { .. }).then(|| Ok(Arc::new(DFSchema::empty())))
    }

    fn answer<'a>(&'a self, run: Run<'a>, _: &'a mut dyn HookClient) -> Answer<'a> {
        Box::pin(copy(run.statement, run.context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_as_postgresql_writes_them() {
        let values = [Some("a,b"), None, Some(""), Some("\"x\"\n"), Some("t\tab\\"), Some("\\.")];
        let line = |style: Style| style.line(&values);
        assert_eq!(line(Style::default()), "a,b\t\\N\t\t\"x\"\\n\tt\\tab\\\\\t\\\\.\n");
        let csv = Style { csv: true, ..Style::default() };
        assert_eq!(csv.line(&[Some("\\.")]), "\"\\.\"\n");
        assert_eq!(line(csv.clone()), "\"a,b\",,\"\",\"\"\"x\"\"\n\",t\tab\\,\\.\n");
        let other = Style { delimiter: Some(';'), null: Some("NULL".into()), ..csv };
        assert_eq!(line(other), "a,b;NULL;;\"\"\"x\"\"\n\";t\tab\\;\\.\n");
    }
}
