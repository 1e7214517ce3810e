//! Splits SQL into statements and tokens, and adjusts the tokens that `sqlparser` would read
//! differently from PostgreSQL.

use datafusion::error::{DataFusionError, Result};
use datafusion::sql::sqlparser::ast::Query;
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::ParserError;
use datafusion::sql::sqlparser::tokenizer::{
    Location, Token, TokenWithSpan, Tokenizer, Whitespace,
};
use writ_model::sqlstate::{SYNTAX_ERROR, TOO_LARGE};

use super::BoundedDialect;
use super::error::pg_error;

/// One statement of a query string.
#[derive(Debug)]
pub struct StatementTokens<'t> {
    /// The statement's SQL, including the comments before it.
    pub text: &'t str,
    /// The tokens, without whitespace and comments. All string literals are converted to the
    /// single-quoted form.
    pub tokens: Vec<Token>,
}

/// Converts a parser error into an error with a SQLSTATE.
pub fn syntax_error(error: ParserError) -> DataFusionError {
    match error {
        ParserError::RecursionLimitExceeded => pg_error(
            TOO_LARGE,
            "the statement has too many levels of parentheses, or a syntax error deep inside them; write its parts with WITH",
        ),
        ParserError::ParserError(text) | ParserError::TokenizerError(text) => {
            pg_error(SYNTAX_ERROR, format!("syntax error: {text}"))
        }
    }
}

/// Splits a query string into statements. If there is only one, its `text` is the whole string.
pub fn split_statements(text: &str) -> Result<Vec<StatementTokens<'_>>> {
    let input_tokens = Tokenizer::new(&PostgreSqlDialect {}, text)
        .tokenize_with_location()
        .map_err(|error| syntax_error(error.into()))?;
    // An added semicolon ends the last statement.
    let terminated = input_tokens.into_iter().chain([TokenWithSpan::wrap(Token::SemiColon)]);

    let mut statements = Vec::new();
    let mut tokens = Vec::new();
    let mut statement_start = 0;
    let mut is_new_line = false;
    let mut locations = char_offsets_and_locations(text);
    for TokenWithSpan { token, span } in terminated {
        match token {
            // Whitespace is dropped, but a line break can join two string literals.
            Token::Whitespace(Whitespace::Newline | Whitespace::SingleLineComment { .. }) => {
                is_new_line = true;
            }
            Token::Whitespace(_) => {}
            Token::SemiColon => {
                // Tokens have only a line and a column, which must be mapped to a byte offset. The
                // added semicolon has no location, so it maps to the end.
                let semicolon = locations.find(|(_, location)| *location == span.start);
                let end = semicolon.map_or(text.len(), |(offset, _)| offset + 1);

                // An empty statement is skipped.
                if !tokens.is_empty() {
                    statements.push(StatementTokens {
                        text: text[statement_start..end].trim_ascii(),
                        tokens: std::mem::take(&mut tokens),
                    });
                }
                statement_start = end;
            }
            token => {
                push_normalized_token(token, &mut tokens, is_new_line);
                is_new_line = false;
            }
        }
    }

    if let [only_statement] = &mut statements[..] {
        only_statement.text = text;
    }
    Ok(statements)
}

/// Yields the byte offset and the tokenizer's line and column for each character.
fn char_offsets_and_locations(text: &str) -> impl Iterator<Item = (usize, Location)> {
    text.char_indices().scan(Location::new(1, 1), |next, (at, letter)| {
        let behind = if letter == '\n' {
            Location::new(next.line + 1, 1)
        } else {
            Location::new(next.line, next.column + 1)
        };
        Some((at, std::mem::replace(next, behind)))
    })
}

/// Appends `token` to `tokens`, rewritten if `sqlparser` would read it differently from PostgreSQL.
/// `is_new_line` is true if a line break precedes it.
fn push_normalized_token(token: Token, tokens: &mut Vec<Token>, is_new_line: bool) {
    let begins_query = match tokens.last() {
        None | Some(Token::LParen) => true,
        Some(Token::Word(previous)) => matches!(
            previous.keyword,
            Keyword::UNION | Keyword::INTERSECT | Keyword::EXCEPT | Keyword::ALL | Keyword::FOR
        ),
        Some(_) => false,
    };

    match (token, tokens.last_mut()) {
        // A string literal continues on the next line.
        (Token::SingleQuotedString(continuation), Some(Token::SingleQuotedString(text)))
            if is_new_line =>
        {
            text.push_str(&continuation)
        }
        // All other kinds of string literal become the single-quoted kind.
        (
            Token::EscapedStringLiteral(text)
            | Token::NationalStringLiteral(text)
            | Token::UnicodeStringLiteral(text),
            _,
        ) => {
            tokens.push(Token::SingleQuotedString(text));
        }
        (Token::DollarQuotedString(text), _) => tokens.push(Token::SingleQuotedString(text.value)),
        // `TABLE t` is short for `SELECT * FROM t`.
        (Token::Word(word), _) if word.keyword == Keyword::TABLE && begins_query => {
            tokens.extend([Token::make_keyword("SELECT"), Token::Mul, Token::make_keyword("FROM")])
        }
        // `x ISNULL` means `x IS NULL`. If it is quoted or follows a period, it is a name.
        (Token::Word(word), previous)
            if word.quote_style.is_none()
                && word.value.eq_ignore_ascii_case("isnull")
                && !matches!(previous, Some(Token::Period)) =>
        {
            tokens.extend([Token::make_keyword("IS"), Token::make_keyword("NULL")]);
        }
        // The parser does not support `trim(LEADING FROM x)`, so the default space is inserted.
        (Token::Word(word), Some(Token::Word(side)))
            if word.keyword == Keyword::FROM
                && [Keyword::LEADING, Keyword::TRAILING, Keyword::BOTH].contains(&side.keyword) =>
        {
            tokens.extend([Token::SingleQuotedString(" ".to_owned()), Token::Word(word)]);
        }
        // `1>-1`: an operator can end in `+` or `-` only if it contains a character that no
        // SQL-standard operator has.
        (Token::CustomBinaryOperator(text), _)
            if text.bytes().all(|byte| b"<>=*/+-".contains(&byte)) =>
        {
            push_operator_and_signs(&text, tokens);
        }
        (token, _) => tokens.push(token),
    }
}

/// Parses a string that holds exactly one query.
pub fn parse_query(text: &str) -> Result<Query> {
    let Ok([one]) = <[_; 1]>::try_from(split_statements(text)?) else {
        return Err(pg_error(SYNTAX_ERROR, "expected exactly one query"));
    };
    let grammar = BoundedDialect::default();
    let mut parser = grammar.parser_with_step_budget(one.tokens);
    let query = parser.parse_query().map_err(syntax_error)?;
    parser.expect_token(&Token::EOF).map(|_| *query).map_err(syntax_error)
}

/// Pushes an operator, and then each `+` or `-` at its end as a token of its own.
fn push_operator_and_signs(text: &str, tokens: &mut Vec<Token>) {
    let operator = text.trim_end_matches(['+', '-']);
    match Tokenizer::new(&PostgreSqlDialect {}, operator).tokenize() {
        Ok(operator_tokens) => tokens.extend(operator_tokens),
        Err(_) => tokens.push(Token::CustomBinaryOperator(text.to_owned())),
    }

    for sign in text.bytes().skip(operator.len()) {
        tokens.push(if sign == b'+' { Token::Plus } else { Token::Minus });
    }
}
