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
    let all = Tokenizer::new(&PostgreSqlDialect {}, text)
        .tokenize_with_location()
        .map_err(|error| syntax_error(error.into()))?;

    let mut pieces = Vec::new();
    let mut tokens = Vec::new();
    let mut begin = 0;
    let mut is_new_line = false;
    let mut places = char_offsets_and_locations(text);
    for TokenWithSpan { token, span } in
        all.into_iter().chain([TokenWithSpan::wrap(Token::SemiColon)])
    {
        match token {
            Token::Whitespace(blank) => {
                is_new_line |=
                    matches!(blank, Whitespace::Newline | Whitespace::SingleLineComment { .. })
            }
            Token::SemiColon => {
                let end = places
                    .find(|(_, place)| *place == span.start)
                    .map_or(text.len(), |(at, _)| at + 1);
                let piece = StatementTokens {
                    text: text[std::mem::replace(&mut begin, end)..end].trim_ascii(),
                    tokens: std::mem::take(&mut tokens),
                };
                pieces.extend(Some(piece).filter(|piece| !piece.tokens.is_empty()));
            }
            token => push_normalized_token(token, &mut tokens, std::mem::take(&mut is_new_line)),
        }
    }

    if let [alone] = &mut pieces[..] {
        alone.text = text;
    }
    Ok(pieces)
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

fn push_normalized_token(token: Token, tokens: &mut Vec<Token>, is_new_line: bool) {
    let is = |token: Option<&Token>, words: &[Keyword]| matches!(token, Some(Token::Word(word)) if words.contains(&word.keyword));
    let words = |words: &'static str| {
        words
            .split(' ')
            .map(|word| if word == "*" { Token::Mul } else { Token::make_keyword(word) })
    };
    let begins_query = matches!(tokens.last(), None | Some(Token::LParen))
        || is(
            tokens.last(),
            &[Keyword::UNION, Keyword::INTERSECT, Keyword::EXCEPT, Keyword::ALL, Keyword::FOR],
        );

    match (token, tokens.last_mut()) {
        // A string literal continues on the next line.
        (Token::SingleQuotedString(rest), Some(Token::SingleQuotedString(text))) if is_new_line => {
            text.push_str(&rest)
        }
        (
            Token::EscapedStringLiteral(text)
            | Token::NationalStringLiteral(text)
            | Token::UnicodeStringLiteral(text),
            _,
        ) => {
            tokens.push(Token::SingleQuotedString(text));
        }
        (Token::DollarQuotedString(text), _) => tokens.push(Token::SingleQuotedString(text.value)),
        (Token::Word(word), _) if word.keyword == Keyword::TABLE && begins_query => {
            tokens.extend(words("SELECT * FROM"))
        }
        (Token::Word(word), last)
            if word.quote_style.is_none()
                && word.value.eq_ignore_ascii_case("isnull")
                && !matches!(last, Some(Token::Period)) =>
        {
            tokens.extend(words("IS NULL"));
        }
        // The parser does not support `trim(LEADING FROM x)`.
        (Token::Word(word), Some(Token::Word(side)))
            if word.keyword == Keyword::FROM
                && [Keyword::LEADING, Keyword::TRAILING, Keyword::BOTH].contains(&side.keyword) =>
        {
            tokens.extend([Token::SingleQuotedString(" ".to_owned()), Token::Word(word)]);
        }
        // `1>-1`: an operator can end in `+` or `-` only if it contains a character that no
        // SQL-standard operator has.
        (Token::CustomBinaryOperator(all), _) if all.bytes().all(|it| b"<>=*/+-".contains(&it)) => {
            let (operator, signs) = all.split_at(all.trim_end_matches(['+', '-']).len());
            let operator = Tokenizer::new(&PostgreSqlDialect {}, operator).tokenize();
            tokens.extend(
                operator.unwrap_or_else(|_| vec![Token::CustomBinaryOperator(all.clone())]),
            );
            tokens.extend(
                signs.bytes().map(|sign| if sign == b'+' { Token::Plus } else { Token::Minus }),
            );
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
