//! Parses a query string into statements.
//!
//! The parser can take hours and gigabytes on a short query, so queries are parsed in a runner, as
//! they are planned there. The session process never holds a syntax tree. It parses only short
//! commands that contain no query, so that a rollback needs no runner.

use datafusion::error::Result;
use datafusion::sql::sqlparser::ast::Query;
use serde::{Deserialize, Serialize};
use writ_lake_pg_dialect::error::pg_error;
use writ_lake_pg_dialect::tokens;
use writ_lake_pg_dialect::tokens::StatementTokens;
use writ_model::sqlstate::TOO_LARGE;

use super::commands::SessionCommand;
use super::limits;

/// The maximum length of a query string that a session parses itself, in bytes.
const LOCAL_PARSE_BYTES_MAX: usize = 4 * 1024;
/// The maximum number of statements in a query string.
const STATEMENTS_MAX: usize = 4_096;

/// One statement of a query string.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ParsedCommand {
    pub(super) text: String,
    pub(super) command: SessionCommand,
}

fn parse_commands(text: &str, pieces: Vec<StatementTokens<'_>>) -> Result<Vec<ParsedCommand>> {
    if pieces.is_empty() {
        return Ok(vec![ParsedCommand { text: text.to_owned(), command: SessionCommand::Empty }]);
    }
    if pieces.len() > STATEMENTS_MAX {
        return Err(pg_error(
            TOO_LARGE,
            format!(
                "a query string may have at most {STATEMENTS_MAX} statements; send them in smaller batches"
            ),
        ));
    }
    let read = |piece: StatementTokens<'_>| {
        Ok(ParsedCommand {
            text: piece.text.to_owned(),
            command: SessionCommand::parse(piece.tokens)?.0,
        })
    };
    pieces.into_iter().map(read).collect()
}

fn check_size_and_split_statements(text: &str) -> Result<Vec<StatementTokens<'_>>> {
    limits::check_query_size_and_complexity(text).and_then(|()| tokens::split_statements(text))
}

/// Parses a query string in the session process. Returns `None` if a runner must parse it.
pub(super) fn parse_unless_runner_needed(text: &str) -> Result<Option<Vec<ParsedCommand>>> {
    limits::check_query_byte_length(text)?;
    if text.len() > LOCAL_PARSE_BYTES_MAX {
        return Ok(None);
    }
    let pieces = check_size_and_split_statements(text)?;
    pieces
        .iter()
        .all(|piece| SessionCommand::is_command_without_query(&piece.tokens))
        .then(|| parse_commands(text, pieces))
        .transpose()
}

/// Parses a query string in a runner. Returns one empty statement if it has none.
pub(super) fn parse_statements(text: &str) -> Result<Vec<ParsedCommand>> {
    parse_commands(text, check_size_and_split_statements(text)?)
}

/// Parses a single statement again in a runner, and returns it with its query.
pub(super) fn reparse_query(text: &str) -> Result<Option<(SessionCommand, Box<Query>)>> {
    let Ok([piece]) = <[_; 1]>::try_from(tokens::split_statements(text)?) else { return Ok(None) };
    let (command, query) = SessionCommand::parse(piece.tokens)?;
    Ok(query.map(|query| (command, query)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_process_leaves_query_parsing_to_the_runner() {
        for text in [
            "",
            "BEGIN; SET x.y = 'select'; FETCH 5 FROM c",
            "start transaction",
            "ROLLBACK TO a",
            "CLOSE ALL",
        ] {
            assert!(parse_unless_runner_needed(text).expect(text).is_some(), "{text}");
        }
        for text in [
            "SELECT 1",
            "(SELECT 1)",
            "TABLE t",
            "BEGIN; SHOW ALL",
            "EXPLAIN SELECT 1",
            "COPY t TO STDOUT",
            "DECLARE c CURSOR FOR SELECT 1",
        ] {
            assert!(parse_unless_runner_needed(text).expect(text).is_none(), "{text}");
            let last = parse_statements(text).expect(text).pop().expect(text);
            assert!(reparse_query(&last.text).expect(text).is_some(), "{text}");
        }
    }

    #[test]
    fn split_statement_keeps_a_trailing_no_break_space() {
        let all = parse_statements("SELECT 1;\n SELECT 1 x\u{a0}").expect("read");
        assert_eq!(all[1].text, "SELECT 1 x\u{a0}");
    }
}
