//! Splits a query string into the statements that the server would run.

use super::normalize::normalize_statements;

/// One statement of a query string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueryPart {
    /// The statement, with the comments before it.
    pub text: String,
    /// The number of characters before `text` in the query string.
    pub offset: usize,
    /// The statement's effect on the transaction.
    pub transaction: TransactionCommand,
    /// True for a command on savepoints, and for `AND CHAIN`. The server accepts these only after the client's own BEGIN.
    pub needs_block: bool,
}

/// The effect of a statement on the transaction block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransactionCommand {
    /// BEGIN or START TRANSACTION.
    Begin,
    /// COMMIT, ROLLBACK, or one of their synonyms.
    End,
    /// Any other statement.
    None,
}

/// Splits `text` into its statements, and notes how each affects the transaction. Returns `None` if
/// it does not parse.
#[must_use]
pub fn split_query_string(text: &str) -> Option<Vec<QueryPart>> {
    let mut parts = Vec::new();
    // Both offsets mark the end of the previous statement. Slicing needs bytes, but the `offset` of
    // a part is counted in characters.
    let mut byte_offset = 0;
    let mut char_offset = 0;

    for statement in normalize_statements(text).ok()? {
        // A part includes the comments before its statement, but not the separator before them.
        let with_separator = text.get(byte_offset..statement.range.end)?;
        let part = with_separator.trim_start_matches([';', ' ', '\t', '\r', '\n']);
        let separator_length = with_separator.len() - part.len();
        // The separator is ASCII, so its length in bytes is also its length in characters.
        let offset = char_offset + separator_length;

        // The words of a normalized statement are separated by NUL.
        let words = statement.words.to_ascii_lowercase();
        let first_word = words.split('\0').next()?;
        let transaction = match first_word {
            "begin" | "start" => TransactionCommand::Begin,
            "commit" | "end" | "rollback" | "abort" => TransactionCommand::End,
            _ => TransactionCommand::None,
        };

        // Savepoints, ROLLBACK TO and AND CHAIN are valid only in a transaction block.
        let stays_in_block = words.contains("\0to\0") || words.contains("\0and\0chain");
        let needs_block = matches!(first_word, "savepoint" | "release")
            || (transaction == TransactionCommand::End && stays_in_block);

        parts.push(QueryPart { text: part.to_owned(), offset, transaction, needs_block });
        char_offset = offset + part.chars().count();
        byte_offset = statement.range.end;
    }
    Some(parts)
}
