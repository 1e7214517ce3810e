//! Splits a query string into statements without white space and comments, so that a statement is
//! recognised when another tool sends it.

use std::ops::Range;

use pg_query::protobuf::Token;

use crate::syntax_tree::parse;

/// One statement of a query string.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NormalizedStatement {
    /// The statement's byte range in the query string.
    pub range: Range<usize>,
    /// The same, with the comments and whitespace between the statement and the semicolons around it.
    pub range_with_comments: Range<usize>,
    /// The statement's tokens, each followed by a NUL, which cannot occur in SQL.
    pub words: String,
}

/// The reason why a text cannot be split into statements.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NormalizeError {
    /// The text does not parse, or exceeds a limit.
    #[error("{}", .0.detail())]
    Parser(writ_model::OpaqueReason),
    /// The scanner failed with this message.
    #[error("{0}")]
    Scanner(String),
}

/// Splits `text` into statements, and reduces each to its tokens, so that statements which differ
/// only in white space and comments compare equal. Fails if `text` does not parse.
pub fn normalize_statements(text: &str) -> Result<Vec<NormalizedStatement>, NormalizeError> {
    if text.trim().is_empty() {
        // The scanner's bindings do not expect a text without tokens.
        return Ok(Vec::new());
    }

    // The parser finds the boundaries of the statements, and the scanner finds their tokens.
    let ranges = statement_ranges(text).map_err(NormalizeError::Parser)?;
    let all_tokens =
        pg_query::scan_tokens(text).map_err(|error| NormalizeError::Scanner(error.to_string()))?;

    let mut tokens = all_tokens.iter().peekable();
    let mut statements = Vec::with_capacity(ranges.len());
    for range in ranges {
        // `words` gets the statement's tokens, each followed by a NUL. The two offsets span its
        // first to its last token, whereas the parser's `range` includes surrounding comments.
        let mut words = String::new();
        let mut words_start = None;
        let mut words_end = range.start;

        // Each statement consumes the tokens that start before its end.
        while let Some(token) = tokens.next_if(|token| location_to_offset(token.start) < range.end)
        {
            let start = location_to_offset(token.start);
            let end = location_to_offset(token.end);
            let is_between_statements = start < range.start;
            let is_comment = matches!(token.token(), Token::SqlComment | Token::CComment);
            if is_between_statements || is_comment {
                continue;
            }

            words.push_str(text.get(start..end).unwrap_or_default());
            words.push('\0');
            words_start.get_or_insert(start);
            words_end = end;
        }

        let words_range = words_start.unwrap_or(range.start)..words_end;
        statements.push(NormalizedStatement {
            range: words_range,
            range_with_comments: range,
            words,
        });
    }

    Ok(statements)
}

/// Returns the byte range of each statement of `text`, as the parser reports it.
fn statement_ranges(text: &str) -> Result<Vec<Range<usize>>, writ_model::OpaqueReason> {
    parse::with_enough_stack(text, 0, || {
        let tree = parse::parse(text)?;
        let mut ranges = Vec::with_capacity(tree.stmts.len());
        for statement in &tree.stmts {
            let start = usize::try_from(statement.stmt_location).unwrap_or_default();
            let length = usize::try_from(statement.stmt_len).unwrap_or_default();
            // A length of zero means that the statement extends to the end of the text.
            let end = if length == 0 { text.len() } else { start + length };
            ranges.push(start..end);
        }
        Ok(Some(ranges))
    })
}

/// Returns false if every statement of `text` answers with nothing but a command tag or an error.
#[must_use]
pub fn may_return_rows(text: &str) -> bool {
    let check = || {
        let tree = parse::parse(text)?;
        let returns_rows = tree.stmts.iter().any(|raw| statement_returns_rows(raw.stmt.as_deref()));
        Ok(Some(returns_rows))
    };
    parse::with_enough_stack(text, 0, check).unwrap_or(true)
}

/// Returns false if a statement answers with nothing but a command tag or an error.
fn statement_returns_rows(statement: Option<&pg_query::Node>) -> bool {
    use pg_query::NodeEnum as N;
    match statement.and_then(|statement| statement.node.as_ref()) {
        Some(N::InsertStmt(insert)) => insert.returning_clause.is_some(),
        Some(N::UpdateStmt(update)) => update.returning_clause.is_some(),
        Some(N::DeleteStmt(delete)) => delete.returning_clause.is_some(),
        Some(N::MergeStmt(merge)) => merge.returning_clause.is_some(),
        Some(N::PrepareStmt(prepare)) => statement_returns_rows(prepare.query.as_deref()),
        Some(N::CopyStmt(copy)) => !copy.is_from,
        Some(
            N::TransactionStmt(_)
            | N::VariableSetStmt(_)
            | N::ConstraintsSetStmt(_)
            | N::LockStmt(_)
            | N::TruncateStmt(_)
            | N::CreateStmt(_)
            | N::CreateTableAsStmt(_)
            | N::CreateSchemaStmt(_)
            | N::CreateSeqStmt(_)
            | N::CreateEnumStmt(_)
            | N::CreateFunctionStmt(_)
            | N::CreateTrigStmt(_)
            | N::CreateDomainStmt(_)
            | N::CompositeTypeStmt(_)
            | N::CreateExtensionStmt(_)
            | N::CreatePolicyStmt(_)
            | N::AlterPolicyStmt(_)
            | N::AlterDomainStmt(_)
            | N::AlterFunctionStmt(_)
            | N::AlterObjectSchemaStmt(_)
            | N::AlterOwnerStmt(_)
            | N::CreateStatsStmt(_)
            | N::IndexStmt(_)
            | N::ViewStmt(_)
            | N::AlterTableStmt(_)
            | N::AlterSeqStmt(_)
            | N::AlterEnumStmt(_)
            | N::RenameStmt(_)
            | N::CommentStmt(_)
            | N::DropStmt(_)
            | N::GrantStmt(_)
            | N::VacuumStmt(_)
            | N::RefreshMatViewStmt(_)
            | N::ReindexStmt(_),
        ) => false,
        // Any statement that is not listed above is assumed to return rows.
        _ => true,
    }
}

fn location_to_offset(at: i32) -> usize {
    usize::try_from(at).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statement_texts(text: &str) -> Vec<&str> {
        normalize_statements(text).expect("read").into_iter().map(|w| &text[w.range]).collect()
    }

    #[test]
    fn a_script_is_split_into_statements() {
        let file = "-- what for\nALTER TABLE a ADD b int; /* and */ DROP TABLE c ;\n\nCREATE FUNCTION f() RETURNS int \
                    BEGIN ATOMIC SELECT 1; SELECT 2; END;\n-- the end";
        let expected = [
            "ALTER TABLE a ADD b int",
            "DROP TABLE c",
            "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END",
        ];
        assert_eq!(statement_texts(file), expected);
        assert_eq!(statement_texts(" \n"), [""; 0]);
        assert_eq!(statement_texts("-- nothing\n;;"), [""; 0]);
        assert!(normalize_statements("ALTER TABLE").is_err());
        assert!(normalize_statements("\\set x 1\nSELECT 1").is_err());
    }

    #[test]
    fn normalization_ignores_only_whitespace_and_comments() {
        let words = |text: &str| normalize_statements(text).expect("read")[0].words.clone();
        let one = words("DELETE FROM a WHERE b = 'x y'");
        for same in
            ["DELETE FROM a\n  WHERE b='x y';", "-- why\nDELETE /* all */ FROM a WHERE b = 'x y'"]
        {
            assert_eq!(words(same), one, "{same}");
        }
        for other in [
            "DELETE FROM a WHERE b = 'xy'",
            "DELETE FROM a WHERE b = 'x  y'",
            "DELETE FROM ab WHERE b = 'x y'",
        ] {
            assert_ne!(words(other), one, "{other}");
        }
        let last = normalize_statements("SELECT 1; DELETE FROM a WHERE b = 'x y'").expect("read")
            [1]
        .words
        .clone();
        assert_eq!(last, one, "wherever it stands");
    }
}
